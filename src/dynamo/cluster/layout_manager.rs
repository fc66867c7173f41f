//! The layout manager: owns the layout history and all members' trackers, and publishes them as a [`LayoutSnapshot`].
//!
//! `ring` defines the rules. This module flushes state before using or advertising it, and holds the progress lock
//! throughout each change on disk. The tracker therefore cannot advance between an acceptor's attestation and its
//! flush, and no layout can arrive between deleting stale data and storing the history that required the deletion.
//!
//! The manager reacts to new layouts, trackers and finished transfers, and also polls four times a second.
//! `layout_exchange` fetches layouts from peers, and `layout_adoption` stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::watch;
use tracing::{error, info};

use super::checkpoints::{checkpoint_key, load_checkpoints};
use super::confirmations::ConfirmationState;
use super::enrolment::Enrolment;
use super::fences::{FenceTable, WriteFences};
use super::in_flight::InFlightOps;
use super::layout_snapshot::LayoutSnapshot;
use super::transfer_activity::TransferActivity;
use super::{DirectoryContents, JoinState};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::env::{Bug, Env};
use crate::platform::metrics::Metrics;
use crate::platform::storage::{Keyspace, Storage, meta_keys};
use crate::protocol::paxos::Proposals;
use crate::protocol::ring::sync::FinishedTransfers;
use crate::protocol::ring::trackers::{OwnTracker, TrackerUpdate};
use crate::protocol::ring::{Chain, Layout, Tracker, Trackers};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, PartitionId, StoreId};

/// Interval at which layout progress is checked in the absence of events.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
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
    pub(super) last_fetch: tokio::sync::Mutex<BTreeMap<StoreId, Mono>>,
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
                && !inner.in_flight.needs_layout_before(version)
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

    /// Encodes the fence as a metadata key and value.
    pub(super) fn sync_ack_fence_entry(version: u64) -> (Bytes, Bytes) {
        (Bytes::from_static(meta_keys::SYNC_ACK_FENCE), Bytes::copy_from_slice(&version.to_be_bytes()))
    }
}
