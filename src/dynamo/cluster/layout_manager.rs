//! The layout manager: owns the layout history and all members' trackers, and publishes them as a [`LayoutSnapshot`].
//!
//! `ring` defines the rules. This module flushes state before using or advertising it, and holds the progress lock
//! throughout each change on disk. The tracker therefore cannot advance between an acceptor's attestation and its
//! flush, and no layout can arrive between deleting stale data and storing the history that required the deletion.
//!
//! The manager reacts to new layouts, trackers and finished transfers, and also polls four times a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::watch;
use tracing::{debug, error, info, warn};

use super::checkpoints::{Checkpoint, checkpoint_key, load_checkpoints};
use super::confirmations::ConfirmationState;
use super::enrolment::Enrolment;
use super::fences::{FenceTable, WriteFences};
use super::in_flight::InFlightOps;
use super::layout_snapshot::LayoutSnapshot;
use super::transfer_activity::TransferActivity;
use super::{DirectoryContents, JoinState};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{BucketFn, Replica, ReplicaError, remove_old_copies};
use crate::platform::env::join::join_all;
use crate::platform::env::{Bug, Env};
use crate::platform::metrics::Metrics;
use crate::platform::storage::{Keyspace, Storage, meta_keys};
use crate::platform::transport::messages::layouts::{Layouts, LayoutsReply, WireTracker};
use crate::platform::transport::{Hello, RpcError};
use crate::protocol::paxos::Proposals;
use crate::protocol::ring::fleet::is_foreign_removal;
use crate::protocol::ring::sync::{FinishedTransfers, must_clear_partition, placements};
use crate::protocol::ring::trackers::{OwnTracker, TrackerUpdate};
use crate::protocol::ring::{Chain, ChainError, Layout, Tracker, Trackers};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, PartitionId, StoreId};

/// Interval at which layout progress is checked in the absence of events.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for fetching layouts from a peer.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// Retention time of the record of the last fetch from each peer.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Number of new partitions whose GC state is reset at once.
const CONCURRENT_PARTITIONS: usize = 128;
/// The rest after a record of finished transfers, as a multiple of the time that it took to publish, and its limit.
const RECORD_REST_FACTOR: u32 = 40;
const MAX_RECORD_REST: Duration = Duration::from_millis(200);

/// This node's layout progress and the newest layout version it has accepted. Guarded by the progress lock,
/// `Inner::progress`.
#[derive(Debug, Default)]
pub(super) struct LocalProgress {
    pub(super) own: OwnTracker,
    /// This store has promised not to `sync_ack` a layout older than this version. Accepting in Paxos raises it.
    pub(super) sync_ack_fence: u64,
    pub(super) confirmations: ConfirmationState,
    /// The newest layout's version, and the time at which this node first acted on it.
    pub(super) newest_since: (u64, Mono),
}

/// Owner of this node's layout state. Clones share state.
#[derive(Clone)]
pub struct LayoutManager {
    pub(super) inner: Arc<Inner>,
}

type HistoryObserver = Box<dyn Fn(&LayoutSnapshot) + Send + Sync>;

pub(super) struct Inner {
    pub(super) env: Env,
    pub(super) replica: Replica,
    pub(super) peers: Peers,
    pub(super) metrics: Arc<Metrics>,
    pub(super) me: StoreId,
    snapshot: ArcSwapOption<LayoutSnapshot>,
    /// Serializes updates of the snapshot.
    publishing: Mutex<()>,
    pub(super) progress: tokio::sync::Mutex<LocalProgress>,
    in_flight: InFlightOps,
    pub(super) fences: FenceTable,
    /// Copy of `LocalProgress::sync_ack_fence` for lock-free reads.
    sync_ack_fence: AtomicU64,
    /// Whether Paxos voting is suspended after a rollback; cached for lock-free reads.
    pub(super) voting_suspended: AtomicBool,
    /// This node's running layout proposals.
    pub(super) proposals: Mutex<Proposals>,
    transfer_activity: TransferActivity,
    join_state: watch::Sender<JoinState>,
    changes: watch::Sender<u64>,
    history_observer: OnceLock<HistoryObserver>,
    guest_region: OnceLock<Arc<str>>,
    /// Time of the last layout fetch from each peer. The lock allows one fetch at a time.
    last_fetch: tokio::sync::Mutex<BTreeMap<StoreId, Mono>>,
}

/// Error from fetching or adopting a peer's layout history.
#[derive(Debug, thiserror::Error)]
pub enum AdoptChainError {
    /// The history does not extend the local one.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The history could not be flushed.
    #[error("cannot store the layout history: {0}")]
    Fault(#[from] ReplicaError),
    /// The peer did not return its history.
    #[error("{0}")]
    Unheard(String),
}

/// Reads the stored layout history. Returns `None` if the store has never joined a cluster.
///
/// # Errors
/// Fails on a storage error or if the history cannot be decoded.
pub(crate) fn stored_chain(storage: &dyn Storage) -> Result<Option<Chain>, ReplicaError> {
    let Some(bytes) = storage.get(Keyspace::Meta, meta_keys::LAYOUT_CHAIN)? else { return Ok(None) };
    Chain::decode(&bytes)
        .map(Some)
        .map_err(|error| ReplicaError::Malformed(format!("cannot decode the stored layouts: {error}")))
}

impl std::fmt::Debug for LayoutManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LayoutKeeper").field("standing", &*self.inner.join_state.borrow()).finish_non_exhaustive()
    }
}

impl LayoutManager {
    /// Creates a manager with no active layout.
    #[must_use]
    pub fn new(env: &Env, replica: Replica, peers: Peers, metrics: Arc<Metrics>) -> Self {
        let inner = Inner {
            env: env.clone(),
            peers,
            metrics,
            me: replica.identity().store(),
            replica,
            snapshot: ArcSwapOption::empty(),
            publishing: Mutex::default(),
            progress: tokio::sync::Mutex::default(),
            in_flight: InFlightOps::default(),
            fences: FenceTable::default(),
            sync_ack_fence: AtomicU64::new(0),
            voting_suspended: AtomicBool::new(false),
            proposals: Mutex::default(),
            transfer_activity: TransferActivity::default(),
            join_state: watch::channel(JoinState::Starting).0,
            changes: watch::channel(0).0,
            history_observer: OnceLock::new(),
            guest_region: OnceLock::new(),
            last_fetch: tokio::sync::Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Checks whether the data directory contains layouts, only data, or nothing.
    pub fn directory(&self) -> Result<DirectoryContents, ReplicaError> {
        use std::ops::Bound::Unbounded;
        let storage = self.inner.replica.storage();
        if let Some(chain) = stored_chain(&**storage)? {
            return Ok(DirectoryContents::Ring(chain));
        }
        match storage.scan(Keyspace::Objects, Unbounded, Unbounded).next() {
            None => Ok(DirectoryContents::Fresh),
            Some(_) => Ok(DirectoryContents::DataOnly),
        }
    }

    /// Flushes this node's initial layout history. Must finish before the history is sent to any peer.
    pub async fn flush(&self, chain: &Chain) -> Result<(), ReplicaError> {
        let replica = &self.inner.replica;
        let since = replica.gc().set_first_layout(chain.newest().version());
        let mut entries = vec![(Bytes::from_static(meta_keys::LAYOUT_CHAIN), chain.encode()), since];
        let enrolment = Enrolment::new(chain, self.inner.me, self.inner.env.clock.wall());
        entries.extend(enrolment.as_ref().map(Enrolment::to_entry));

        replica.persist_meta(entries).await
    }

    /// Activates a flushed layout history, loading the stored tracker, `sync_ack` fence and transfer checkpoints.
    pub async fn begin(&self, chain: Chain) -> Result<(), ReplicaError> {
        let inner = &self.inner;
        let mut progress = inner.progress.lock().await;
        let storage = inner.replica.storage();
        let bad = |what: &str| ReplicaError::Malformed(format!("the stored {what} cannot be read"));

        let own = match storage.get(Keyspace::Meta, meta_keys::TRACKER)? {
            Some(bytes) => Tracker::decode(&bytes).map_err(|_| bad("tracker"))?,
            // Layout 1 has no predecessor to sync from, so it is complete immediately.
            None if chain.newest().version() == 1 => {
                let tracker = Tracker { ack: 1, synced: [1].into(), sync_ack: 1 };
                inner.replica.persist_meta(vec![(Bytes::from_static(meta_keys::TRACKER), tracker.encode())]).await?;
                tracker
            }
            None => Tracker::default(),
        };
        let pledged = match storage.get(Keyspace::Meta, meta_keys::SYNC_ACK_FENCE)? {
            Some(bytes) => u64::from_be_bytes(bytes.as_ref().try_into().map_err(|_| bad("sync_ack fence"))?),
            None => 0,
        };

        let mut merged = FinishedTransfers::default();
        for point in load_checkpoints(&**storage, meta_keys::FINISHED_TRANSFERS)? {
            merged.record(point.partition, point.source, point.layout);
        }

        let mut trackers = Trackers::default();
        trackers.set_own(inner.me, &own);
        let confirmations = ConfirmationState::load(&**storage, &chain, &own)?;
        confirmations.own.merge_into(&mut trackers, inner.me, chain.live_from());

        let newest_since = (chain.newest().version(), inner.env.clock.now());
        *progress =
            LocalProgress { own: OwnTracker::stored(own), sync_ack_fence: pledged, confirmations, newest_since };
        inner.sync_ack_fence.store(pledged, Ordering::Release);
        WriteFences(self).load()?;
        self.publish(|_| LayoutSnapshot::new(Arc::new(chain), Arc::new(trackers), Arc::new(merged), inner.me));
        Ok(())
    }

    /// Stores and activates a history that does not list this node.
    pub(super) async fn begin_as_guest(&self, chain: Chain, region: &str) -> Result<(), ReplicaError> {
        self.inner.guest_region.get_or_init(|| region.into());
        self.flush(&chain).await?;
        self.begin(chain).await
    }

    /// Returns the current layout snapshot, or `None` before this node has joined a cluster.
    #[must_use]
    pub fn snapshot(&self) -> Option<Arc<LayoutSnapshot>> {
        self.inner.snapshot.load_full()
    }

    /// Returns the current layout snapshot, if this node is a member of its newest layout.
    pub(crate) fn member_snapshot(&self) -> Option<Arc<LayoutSnapshot>> {
        self.snapshot().filter(|snapshot| snapshot.is_member())
    }

    /// Borrows the layout snapshot without cloning its `Arc`. Hold the guard only briefly.
    pub(crate) fn borrow_snapshot(&self) -> arc_swap::Guard<Option<Arc<LayoutSnapshot>>> {
        self.inner.snapshot.load()
    }

    /// Returns the member's name, or the store id if no live layout lists it.
    #[must_use]
    pub fn name(&self, store: StoreId) -> String {
        self.borrow_snapshot().as_ref().map_or_else(|| store.to_string(), |snapshot| snapshot.chain.name(store))
    }

    /// Returns the newest layout, or `None` before this node has joined a cluster.
    #[must_use]
    pub fn newest(&self) -> Option<Layout> {
        self.borrow_snapshot().as_ref().map(|snapshot| snapshot.newest().clone())
    }

    /// Returns the newest layout's version, or 0 before this node has joined a cluster.
    pub(crate) fn newest_version(&self) -> u64 {
        self.newest().map_or(0, |layout| layout.version())
    }

    pub(super) fn is_fleet(&self) -> bool {
        self.newest().is_some_and(|layout| layout.fleet().is_some())
    }

    /// Returns the members that report partitions needing recovery.
    pub(super) fn members_needing_recovery(&self, snapshot: &LayoutSnapshot) -> BTreeSet<StoreId> {
        let up = self.inner.peers.up();
        let needs_recovery = |store: &StoreId| {
            if *store == snapshot.me {
                !self.inner.replica.health().unsynced().is_empty()
            } else {
                up.get(*store).is_some_and(|peer| peer.flags.needs_recovery)
            }
        };
        snapshot.member_stores().filter(needs_recovery).collect()
    }

    /// Returns the register of this node's running operations.
    #[must_use]
    pub fn in_flight(&self) -> &InFlightOps {
        &self.inner.in_flight
    }

    pub(crate) fn transfer_activity(&self) -> &TransferActivity {
        &self.inner.transfer_activity
    }

    /// Sets the join state. `Refused` is final until the process restarts.
    pub(crate) fn set_join_state(&self, join_state: JoinState) {
        self.inner.join_state.send_if_modified(|current| {
            let changed = *current != join_state && !matches!(current, JoinState::Refused(_));
            if changed {
                *current = join_state;
            }
            changed
        });
    }

    /// Returns this node's join state.
    #[must_use]
    pub fn join_state(&self) -> JoinState {
        self.inner.join_state.borrow().clone()
    }

    /// Subscribes to changes of the join state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<JoinState> {
        self.inner.join_state.subscribe()
    }

    /// Subscribes to changes of the layout snapshot.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changes.subscribe()
    }

    /// Calls `observer` with each new layout history, just before publishing it; [`Self::changes`] can skip histories.
    /// The observer runs under the publishing lock, so it must not update this manager. Only the first one is kept.
    pub(crate) fn observe_history(&self, observer: impl Fn(&LayoutSnapshot) + Send + Sync + 'static) {
        self.inner.history_observer.get_or_init(|| Box::new(observer));
    }

    /// Derives a new snapshot from the current one and publishes it.
    fn publish(&self, next: impl FnOnce(Option<&LayoutSnapshot>) -> LayoutSnapshot) {
        let inner = &self.inner;
        let _lock = inner.publishing.lock();
        let mut next = next(inner.snapshot.load().as_deref());
        next.guest_region = inner.guest_region.get().cloned();
        let next = Arc::new(next);
        let head = next.newest().version();

        let same = inner.snapshot.load().as_ref().is_some_and(|before| Arc::ptr_eq(&before.chain, &next.chain));
        if !same {
            inner.replica.isolated_writes().follow_layout(next.newest());
            // Update the peers first, so that every member in the snapshot can be called.
            inner.peers.set_members(Arc::clone(&next.chain));
            if let Some(observer) = inner.history_observer.get() {
                observer(&next);
            }
        }

        inner.metrics.layout.newest.set(i64::try_from(head).unwrap_or(i64::MAX));
        inner.metrics.layout.live.set(i64::try_from(next.chain.live().len()).unwrap_or(i64::MAX));
        // The history is flushed. Update the replica first, so that users of the snapshot read under its epoch.
        let gained = if next.is_member() {
            next.view().pending_transfers(&next.merged).into_iter().map(|gain| gain.partition).collect()
        } else {
            BTreeSet::new()
        };
        inner.replica.gc().follow_layout(head, gained);
        inner.replica.follow_feeds(next.newest());
        if !inner.env.buggify.injects(Bug::ExpireLwwAlone) {
            inner.replica.upkeep().expiry_holds().follow_layout(next.newest());
        }

        inner.snapshot.store(Some(next));
        // Must follow the snapshot: a write registered under the new version has to see that layout.
        inner.in_flight.on_layout_published(head);
        inner.changes.send_modify(|count| *count += 1);
    }

    /// Atomically replaces the parts of the snapshot for which `change` returns `Some`.
    pub(super) fn update_snapshot(
        &self,
        change: impl FnOnce(&LayoutSnapshot) -> (Option<Chain>, Option<Trackers>, Option<FinishedTransfers>),
    ) {
        self.publish(|before| {
            let Some(before) = before else { unreachable!("a layout snapshot is published before any update") };
            let (chain, trackers, merged) = change(before);
            LayoutSnapshot::new(
                chain.map_or_else(|| Arc::clone(&before.chain), Arc::new),
                trackers.map_or_else(|| Arc::clone(&before.trackers), Arc::new),
                merged.map_or_else(|| Arc::clone(&before.merged), Arc::new),
                before.me,
            )
        });
    }

    /// Publishes a snapshot whose trackers `change` has edited. It also gets the current layout history.
    pub(super) fn update_trackers(&self, change: impl FnOnce(&mut Trackers, &Chain)) {
        self.update_snapshot(|snapshot| {
            let mut trackers = Trackers::clone(&snapshot.trackers);
            change(&mut trackers, &snapshot.chain);
            (None, Some(trackers), None)
        });
    }

    /// Merges `tracker` into this node's tracker, then flushes and publishes it. Returns whether it advanced.
    async fn advance_tracker(&self, progress: &mut LocalProgress, tracker: &Tracker) -> Result<bool, ReplicaError> {
        let Some(raised) = progress.own.raise(tracker).cloned() else { return Ok(false) };
        if let Err(error) =
            self.inner.replica.persist_meta(vec![(Bytes::from_static(meta_keys::TRACKER), raised.encode())]).await
        {
            progress.own.not_flushed();
            return Err(error);
        }
        progress.own.flushed();

        info!(ack = raised.ack, synced = ?raised.synced, sync_ack = raised.sync_ack, "layout progress advanced");
        self.update_trackers(|trackers, _| trackers.set_own(self.inner.me, progress.own.durable()));
        Ok(true)
    }

    /// Starts the tasks that advance layout changes, fetch newer layouts and recover the Paxos acceptor.
    pub fn drive(&self) {
        let tasks = &self.inner.env.tasks;
        tasks.spawn(self.clone().run_acceptor_recovery());
        tasks.spawn(self.clone().run_layout_changes());
        tasks.spawn(self.clone().fetch_newer_layouts());
    }

    async fn run_layout_changes(self) {
        let mut changes = self.changes();
        loop {
            changes.mark_unchanged();
            if let Err(error) = self.advance_layout_change().await {
                error!(fault = %error, "failed to store this node's layout state");
            }
            let _ = self.inner.env.timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }

    async fn fetch_newer_layouts(self) {
        let mut ahead = self.inner.peers.ahead();
        loop {
            let reported = *ahead.borrow_and_update();
            if let Some(other) = reported
                && self.newest().is_some_and(|newest| newest.version() < other.head)
                && let Err(reason) = self.catch_up(other.store, other.head).await
            {
                warn!(store = %other.store, head = other.head, why = %reason, "failed to fetch a newer layout; retrying");
                if self.is_fleet() {
                    // The peer may be on another branch, whose versions this node will never reach.
                    self.inner.peers.forget_newer_layout();
                }
            }
            let _ = self.inner.env.timeout(POLL_INTERVAL, ahead.changed()).await;
        }
    }

    /// Takes every step now allowed: ack a layout, report it synced, confirm it, `sync_ack` it, or drop older layouts.
    async fn advance_layout_change(&self) -> Result<(), ReplicaError> {
        let inner = &self.inner;
        loop {
            let mut progress = inner.progress.lock().await;
            let Some(snapshot) = self.snapshot() else { return Ok(()) };
            if self.update_optional_members(&mut progress, &snapshot) {
                continue;
            }

            let view = snapshot.view();
            if let Some(version) = view.may_drop_before() {
                let mut chain = (*snapshot.chain).clone();
                chain.drop_before(version);
                info!(version, "dropping older layouts: reads use this version or a later one");
                self.adopt_chain(&snapshot, chain).await?;
                progress.own.forget_before(version);
                continue;
            }

            if !snapshot.is_member() {
                return Ok(());
            }
            let mut by = view.own().clone();
            if let Some(version) = view.may_ack(inner.in_flight.oldest()) {
                by.ack = version;
            }
            let mut claims = view.newly_synced_versions(&snapshot.merged);
            if inner.env.buggify.injects(Bug::ClaimSyncedBeforeTransfer) {
                claims.extend(snapshot.live().iter().filter(|version| !by.synced.contains(version)));
            }
            if !claims.is_empty() {
                // Transferred data must be on disk before `synced` is reported, regardless of `durability`.
                inner.replica.upkeep().flush().await?;
                by.synced.extend(&claims);
            }

            if let Some(version) = view.may_sync_ack(self.min_sync_ack_version(&progress, snapshot.newest())?)
                && !self.would_leave_with_writes(&snapshot)
                // Withholding `sync_ack` keeps the older layout live while its owners are copied for a snapshot.
                && !inner.replica.recovery().snapshot_in_progress()
            {
                by.sync_ack = version;
            }

            if !self.advance_tracker(&mut progress, &by).await?
                && !self.advance_confirmations(&mut progress, &snapshot).await?
            {
                return Ok(());
            }
        }
    }

    /// Returns whether this node is leaving and still stores quorum-counted hints, or the writes after a missed purge. The
    /// layout change waits for their delivery or discard, because peers reject a node that has left. No new hints arrive,
    /// since a leaving node is not a fallback.
    fn would_leave_with_writes(&self, snapshot: &LayoutSnapshot) -> bool {
        let newest = snapshot.newest();
        let leaves = newest.leaving().any(|member| member.store == self.inner.me);
        let waits = !self.inner.env.buggify.injects(Bug::LeaveWithPendingHints);
        let replica = &self.inner.replica;
        // A member of a fleet stops in any case, so waiting would also risk its other data.
        let has_missed_purge = || newest.fleet().is_none() && replica.isolated_writes().has_missed_purge();
        leaves && waits && (replica.hints().quorum_counted() > 0 || has_missed_purge())
    }

    /// Adopts a layout history that extends the local one. The caller holds the progress lock.
    ///
    /// Newly assigned partitions get new ownership IDs and their stale data is deleted before the history is flushed,
    /// so a crash in between repeats the work. Data that this node owns according to its local history is kept, even if
    /// that history is outdated.
    async fn adopt_chain(&self, snapshot: &LayoutSnapshot, chain: Chain) -> Result<(), ReplicaError> {
        let inner = &self.inner;
        let version = chain.newest().version();
        let is_newer = version > snapshot.newest().version();
        let member = chain.newest().member_by_store(inner.me).is_some();
        if member && has_missed_transfers(snapshot, &chain) {
            error!("data directory rollback detected: this node lacks data that it copied for a completed layout");
            inner.replica.recovery().roll_back().await?;
        }

        let fresh: BTreeSet<PartitionId> = if is_newer {
            let classes = placements(chain.live());
            let given = |partition: &PartitionId| {
                classes.iter().any(|bucket| is_newly_assigned(snapshot, &chain, *partition, bucket.as_ref()))
            };
            chain.newest().grid().partitions().filter(given).collect()
        } else {
            BTreeSet::new()
        };

        let mut obsolete = Vec::new();
        if !fresh.is_empty() || chain.live_from() != snapshot.chain.live_from() {
            // Discard checkpoints of completed layouts and of partitions about to be cleared.
            let is_past = |point: &Checkpoint| point.layout <= chain.live_from() || fresh.contains(&point.partition);
            for prefix in [meta_keys::FINISHED_TRANSFERS, meta_keys::TRANSFER_POSITIONS] {
                let points = load_checkpoints(&**inner.replica.storage(), prefix)?;
                obsolete.extend(points.into_iter().filter(is_past).map(|point| point.key));
            }
        }
        inner.replica.upkeep().delete_meta(obsolete).await?;

        if is_newer {
            inner.replica.gc().close_rounds(version).await?;
        }
        if !fresh.is_empty() {
            prepare_partitions(&inner.replica, snapshot, &chain, &fresh).await?;
        }

        // This also flushes the changes to all those partitions.
        inner.replica.persist_meta(vec![(Bytes::from_static(meta_keys::LAYOUT_CHAIN), chain.encode())]).await?;
        let hash = chain.newest().hash();
        if is_newer {
            info!(version, members = chain.newest().members().len(), %hash, "adopted a newer layout");
        }

        self.update_snapshot(|snapshot| {
            let mut trackers = (*snapshot.trackers).clone();
            let mut merged = (*snapshot.merged).clone();
            trackers.prune(&chain);
            merged.prune(&chain, &fresh);
            (Some(chain), Some(trackers), Some(merged))
        });
        if !member && !self.snapshot().is_some_and(|current| current.is_guest()) {
            self.refuse_as_removed(version);
        }
        Ok(())
    }

    /// Stops serving because the data directory predates changes in which this node took part. They cannot be replayed,
    /// so the node must rejoin with an empty directory.
    fn refuse_as_outdated(&self, newest: u64, live_from: u64) {
        self.refuse_to_serve(format!(
            "this node's data directory is outdated: its newest layout is {newest}, and the cluster has dropped \
             all layouts before {live_from}. Stop the node, move the directory away and start it with an empty \
             one; it then rejoins under the same name and gets its data from the other replicas"
        ));
    }

    fn refuse_as_removed(&self, version: u64) {
        let reason = format!("this node was removed from the cluster in layout {version} or earlier");
        if self.is_fleet() {
            // The node has left, or warns of the reason when it rejoins.
            return self.set_join_state(JoinState::Refused(reason));
        }
        self.refuse_to_serve(format!("{reason}; stop it. To rejoin as a new node, start it with an empty directory"));
    }

    fn refuse_to_serve(&self, reason: String) {
        if !matches!(self.join_state(), JoinState::Refused(_)) {
            warn!(why = reason, "this node refuses to serve requests");
        }
        self.set_join_state(JoinState::Refused(reason));
    }

    /// Merges a peer's layout history into the local one. Returns whether anything changed.
    pub(crate) async fn merge_chain(&self, other: &Chain) -> Result<bool, AdoptChainError> {
        let _progress = self.inner.progress.lock().await;
        let Some(snapshot) = self.snapshot() else { return Ok(false) };
        if is_foreign_removal(snapshot.view(), other) && !self.inner.env.buggify.injects(Bug::AdoptForeignRemoval) {
            return Err(ChainError::Fork { version: other.newest().version() }.into());
        }

        let mut chain = (*snapshot.chain).clone();
        match chain.merge(other) {
            Ok(false) => Ok(false),
            Ok(true) => {
                self.adopt_chain(&snapshot, chain).await?;
                Ok(true)
            }
            Err(error) => {
                if matches!(error, ChainError::Fork { .. }) {
                    error!(bad = %error, "rejected a conflicting layout history; find out which nodes have the wrong \
                        layouts before making any other change");
                }

                let ours = other.newest().cluster() == snapshot.newest().cluster();
                let gap = matches!(error, ChainError::Gap { .. }) && other.live_from() > snapshot.newest().version();
                if ours && other.removed_stores().contains(&self.inner.me) {
                    self.refuse_as_removed(other.newest().version());
                } else if ours && gap && (snapshot.is_guest() || was_bystander(&snapshot, other)) {
                    info!(
                        from = snapshot.newest().version(),
                        "catching up with layouts that moved none of this node's data"
                    );
                    self.adopt_chain(&snapshot, other.clone()).await?;
                    return Ok(true);
                } else if ours && gap {
                    self.refuse_as_outdated(snapshot.newest().version(), other.live_from());
                }
                Err(error.into())
            }
        }
    }

    /// Merges received trackers. If this node's own is ahead of the local copy, the data directory was rolled back and
    /// recovery starts.
    pub(crate) async fn merge_trackers(&self, reported: impl IntoIterator<Item = (StoreId, Tracker)>) {
        let mut rolled_back = None;
        if let Some(before) = self.snapshot() {
            let me = self.inner.me;
            let mut trackers = Trackers::clone(&before.trackers);
            let mut has_news = false;
            for (store, tracker) in reported.into_iter().filter(|(store, _)| before.chain.member(*store).is_some()) {
                match trackers.merge_received(me, before.chain.live_from(), store, &tracker) {
                    TrackerUpdate::Known => {}
                    TrackerUpdate::News => has_news = true,
                    TrackerUpdate::WentBack => rolled_back = Some(tracker),
                }
            }

            if has_news {
                // Merge again, to keep trackers that were published concurrently.
                self.update_trackers(|current, chain| {
                    for (store, tracker) in trackers.iter().filter(|(store, _)| *store != me) {
                        current.merge_received(me, chain.live_from(), store, tracker);
                    }
                    current.prune(chain);
                });
            }
        }

        if let Some(tracker) = rolled_back {
            self.recover_own_tracker(&tracker).await;
        }
    }

    /// Handles a rollback revealed by a peer's copy of this node's tracker. Marks every partition for resync and
    /// restores the tracker, because peers have already acted on it.
    async fn recover_own_tracker(&self, reported: &Tracker) {
        error!(said = ?reported,
            "data directory rollback detected: peers have seen layout progress from this node that it has no record \
         of"
        );
        let mut progress = self.inner.progress.lock().await;
        let live_from = self.borrow_snapshot().as_ref().map_or(0, |snapshot| snapshot.chain.live_from());
        if progress.own.durable().covers(reported, live_from) {
            return;
        }

        if let Err(error) = self.inner.replica.recovery().roll_back().await {
            return error!(fault = %error, "failed to start recovery after detecting a data directory rollback");
        }
        if let Err(error) = self.advance_tracker(&mut progress, reported).await {
            error!(fault = %error, "failed to restore layout progress after a data directory rollback");
        }
    }

    /// Returns this node's `sync_ack` version and durably promises, as an acceptor would, not to `sync_ack` any layout
    /// older than the next one. The data loss check for skipping members relies on this.
    pub async fn fence_sync_acks(&self) -> Result<(StoreId, u64), ReplicaError> {
        let mut progress = self.inner.progress.lock().await;
        let Some(snapshot) = self.snapshot() else { return Ok((self.inner.me, u64::MAX)) };
        let pledged = progress.sync_ack_fence.max(snapshot.newest().version() + 1);
        self.inner.replica.persist_meta(vec![Self::sync_ack_fence_entry(pledged)]).await?;
        self.set_sync_ack_fence(&mut progress, pledged);
        Ok((self.inner.me, self.attested_sync_ack(&progress, snapshot.newest())?))
    }

    /// Sets the fence in memory. Safe before the flush, because it only restricts this node.
    pub(super) fn set_sync_ack_fence(&self, progress: &mut LocalProgress, version: u64) {
        progress.sync_ack_fence = version;
        self.inner.sync_ack_fence.store(version, Ordering::Release);
    }

    /// Returns the oldest layout version that this node may still `sync_ack`.
    #[must_use]
    pub fn sync_ack_fence(&self) -> u64 {
        self.inner.sync_ack_fence.load(Ordering::Acquire)
    }

    /// Records finished transfers as (partition, source) pairs, flushing the transferred data with the record. Each
    /// source must have acked `layout` or a later one before it was read.
    ///
    /// Returns `false` if `layout` is no longer the newest, because the data may have been deleted since.
    pub(crate) async fn record_transfers(
        &self,
        pairs: &[(PartitionId, StoreId)],
        layout: u64,
    ) -> Result<bool, ReplicaError> {
        if pairs.is_empty() {
            return Ok(true);
        }
        let progress = self.inner.progress.lock().await;
        if self.newest().is_none_or(|newest| newest.version() != layout) {
            return Ok(false);
        }

        let version = Bytes::copy_from_slice(&layout.to_be_bytes());
        let entry = |(partition, source): &(PartitionId, StoreId)| {
            (checkpoint_key(meta_keys::FINISHED_TRANSFERS, *partition, *source), version.clone())
        };
        self.inner.replica.persist_meta(pairs.iter().map(entry).collect()).await?;

        let clock = &self.inner.env.clock;
        let began = clock.now();
        self.update_snapshot(|snapshot| {
            let mut merged = (*snapshot.merged).clone();
            pairs.iter().for_each(|(partition, source)| merged.record(*partition, *source, layout));
            (None, None, Some(merged))
        });
        drop(progress);

        // Each new snapshot makes this node and its watchers examine every partition. A store in memory has no flush that
        // would group the transfers, so without a rest that work would exceed the copying.
        let rest = (clock.now().since(began) * RECORD_REST_FACTOR).min(MAX_RECORD_REST);
        if !rest.is_zero() {
            clock.sleep(rest).await;
        }
        Ok(true)
    }

    /// Returns the layouts and trackers to send to a node whose newest layout is `since`.
    #[must_use]
    pub(crate) fn layouts_since(&self, since: u64) -> LayoutsReply {
        let Some(snapshot) = self.snapshot() else { return LayoutsReply::default() };
        let trackers =
            snapshot.trackers.iter().map(|(store, tracker)| WireTracker::new(store, tracker.encode())).collect();
        LayoutsReply { chain: Some(snapshot.chain.since(since.max(1)).encode()), trackers }
    }

    /// Fetches and adopts a member's layouts, one fetch at a time. Skips the fetch if `head` is already known or a
    /// concurrent call has just queried that member.
    pub async fn catch_up(&self, from: StoreId, head: u64) -> Result<(), AdoptChainError> {
        let since = self.inner.env.clock.now();
        let mut last_fetch = self.inner.last_fetch.lock().await;
        let newest = self.newest_version();
        if newest >= head && head > 0 || last_fetch.get(&from).is_some_and(|at| *at >= since) {
            return Ok(());
        }

        last_fetch.retain(|_, at| since.since(*at) < FORGET_AFTER);
        last_fetch.insert(from, self.inner.env.clock.now());
        self.inner.metrics.layout.catch_ups.inc();

        let peers = &self.inner.peers;
        let request = Layouts { since: newest };
        let answer = match peers.address_of_unknown_member(from) {
            Some(address) => peers.call_address(&address, Some(from), &request, FETCH_TIMEOUT).await,
            None => peers.call_for_answer(from, &request, FETCH_TIMEOUT).await,
        };
        let reply = answer.map_err(RpcError::from).and_then(|answer| answer.reply);
        self.apply_layouts_reply(&reply.map_err(|error| AdoptChainError::Unheard(error.detail()))?).await
    }

    /// Tries to fetch the sender's layouts if they are newer. Call before validating its request.
    pub(crate) async fn catch_up_with_sender(&self, from: &Hello, head: u64) {
        let behind = self.borrow_snapshot().as_ref().is_some_and(|snapshot| {
            snapshot.newest().version() < head
                && from.cluster.is_none_or(|cluster| cluster == snapshot.newest().handshake_id())
        });
        if behind && let Err(reason) = Box::pin(self.catch_up(from.store, head)).await {
            debug!(name = from.name, head, why = %reason, "failed to fetch newer layouts from the sender of a request");
        }
    }

    /// Merges the layout history and trackers in a peer's reply.
    async fn apply_layouts_reply(&self, reply: &LayoutsReply) -> Result<(), AdoptChainError> {
        let readable = |reported: &WireTracker| {
            Some((StoreId::from_slice(&reported.store)?, Tracker::decode(&reported.tracker).ok()?))
        };
        let reported: Vec<(StoreId, Tracker)> = reply.trackers.iter().filter_map(readable).collect();
        // Check this node's own tracker first, so that a rollback is detected before it votes under the new layouts.
        self.merge_trackers(reported.iter().filter(|(store, _)| *store == self.inner.me).cloned()).await;
        if let Some(chain) = &reply.chain {
            self.merge_chain(&Chain::decode(chain)?).await?;
        }
        self.merge_trackers(reported).await;
        Ok(())
    }

    /// Encodes the fence as a metadata key and value.
    pub(super) fn sync_ack_fence_entry(version: u64) -> (Bytes, Bytes) {
        (Bytes::from_static(meta_keys::SYNC_ACK_FENCE), Bytes::copy_from_slice(&version.to_be_bytes()))
    }
}

/// Gives the partitions that `chain` newly assigns to this node new ownership IDs, and removes their old copies and GC
/// rounds. The caller must flush afterwards.
async fn prepare_partitions(
    replica: &Replica,
    snapshot: &LayoutSnapshot,
    chain: &Chain,
    partitions: &BTreeSet<PartitionId>,
) -> Result<(), ReplicaError> {
    replica.upkeep().renew_ownership_ids(partitions.iter().copied().collect()).await?;
    let histories = Arc::new((snapshot.clone(), chain.clone()));
    let with_filter = |&partition: &PartitionId| {
        let histories = Arc::clone(&histories);
        let is_rolled_back = replica.health().is_rolled_back(partition);
        let is_old: BucketFn<bool> = Arc::new(move |bucket| {
            let (previous, next) = &*histories;
            is_newly_assigned(previous, next, partition, Some(bucket))
                && (is_rolled_back || !may_have_only_copy(next.newest(), bucket))
                && !majority_of_owners_removed(previous, next, partition, bucket)
        });
        (partition, is_old)
    };
    remove_old_copies(replica, partitions.iter().map(with_filter).collect()).await?;

    let classes = placements(snapshot.chain.live());
    let was_unowned = |at: &PartitionId| classes.iter().all(|bucket| snapshot.view().may_delete(*at, bucket.as_ref()));
    let unowned: Vec<PartitionId> = partitions.iter().copied().filter(was_unowned).collect();
    for chunk in unowned.chunks(CONCURRENT_PARTITIONS) {
        let prepared = join_all(chunk.iter().map(|at| replica.gc().begin_ownership(*at, chain.newest().version())));
        prepared.await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// Returns whether the cluster has completed a layout, unknown to this node, that waited for it to copy data.
fn has_missed_transfers(snapshot: &LayoutSnapshot, chain: &Chain) -> bool {
    chain.live_from() > snapshot.newest().version()
        && snapshot.view().has_missed_transfers(&snapshot.merged, &chain.live()[0])
}

/// Returns whether this node may adopt `later` without the layouts in between, because it had no part in them.
fn was_bystander(snapshot: &LayoutSnapshot, later: &Chain) -> bool {
    let is_member = later.newest().member_by_store(snapshot.me).is_some();
    let has_lost_layouts = snapshot.view().own().ack > snapshot.newest().version();
    is_member && !has_lost_layouts && !has_missed_transfers(snapshot, later)
}

/// Returns whether `chain` assigns this node a partition that it did not own before, in either `chain` or the local
/// history.
fn is_newly_assigned(
    snapshot: &LayoutSnapshot,
    chain: &Chain,
    partition: PartitionId,
    bucket: Option<&Bucket>,
) -> bool {
    must_clear_partition(chain, snapshot.newest().version(), snapshot.me, partition, bucket)
        && !snapshot.live_replicas(partition, bucket).any(|set| set.contains(snapshot.me))
}

/// Returns whether a former owner may have writes to the bucket that no transfer has copied. A bucket change can pass
/// over an owner that is cut off. Keeping its copy resurrects nothing, because GC waits for former owners.
fn may_have_only_copy(layout: &Layout, bucket: &Bucket) -> bool {
    layout.spec().buckets.contains_key(bucket)
}

/// Returns whether a majority of the partition's owners in some live layout were permanently removed. An operator has
/// then accepted data loss. A former owner's copy may be the last one, so it must not be deleted.
fn majority_of_owners_removed(
    snapshot: &LayoutSnapshot,
    chain: &Chain,
    partition: PartitionId,
    bucket: &Bucket,
) -> bool {
    snapshot.live_replicas(partition, Some(bucket)).any(|set| {
        2 * set.stores().filter(|owner| chain.removed_stores().contains(owner)).count() > set.stores().count()
    })
}
