//! Recovery of quarantined keys and unsynced partitions from the other replicas.
//!
//! Recovery needs *every* other replica, because a write acknowledged by this node and one peer may be unknown to the
//! rest. Until then, reads fail rather than report "not found" (I-ACK, I-OVERLAP). A replica whose own copy is damaged
//! counts as having replied. If no readable copy exists in that case, an operator must accept the loss
//! ([`RecoveryState::accept_loss`]), after which the key reads as never written.
//!
//! Before any copy is read, all replicas, including this one, finish their open quorums for the partition
//! (`Ask::Settle`). An acknowledgement must not count after its data was lost (model: `tests/models/replica_recovery.rs`).
//!
//! Each source is copied once per resync, since later writes arrive by normal replication. If the partition is flagged
//! unsynced again, all sources are copied again. Otherwise a copy resumes after its last page, also after a restart.
//! Sources leave out the objects that this node already has.
//!
//! Limits: one 1 MiB page in flight per source, and retries every 250 ms to 5 s. Request deadlines bound
//! the wait for open quorums.

mod cursors;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, info, warn};

use self::cursors::Cursors;
use super::error::RepairError;
use super::failures::Failures;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::{Peers, Rank, target_of};
use crate::dynamo::replica::{MergeCause, MergeRequest, Place, Quarantined, Replica, ReplicaError, name_of};
use crate::platform::env::join::join_all;
use crate::platform::env::{Bug, Env};
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::rpc::Rpc;
use crate::platform::transport::messages::{
    BarrierRequest, CopyStatus, Fetch, Page, PageEntry, Read, RefusalCode, Target,
};
use crate::protocol::causality::{Object, decode_object, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::ring::Layout;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::sync::placements;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Incarnation, Key, ObjectId, PartitionId, StoreId};

const RPC_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE: u32 = 1 << 20;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The recovery worker's counters and the operator's permissions to lose data.
#[derive(Debug, Default)]
pub(crate) struct RecoveryState {
    /// Keys released from quarantine.
    pub(crate) keys: AtomicU64,
    /// Partitions completely synced.
    pub(crate) partitions: AtomicU64,
    /// Keys discarded because no readable copy exists.
    pub(crate) given_up: AtomicU64,
    /// Number of active data-loss permits per partition.
    accepted: Mutex<BTreeMap<PartitionId, usize>>,
}

impl RecoveryState {
    /// Allows recovery to discard a partition's unrecoverable data while any returned guard for it exists.
    #[must_use]
    pub(crate) fn accept_loss(self: &Arc<Self>, partition: PartitionId) -> DataLossPermit {
        *self.accepted().entry(partition).or_insert(0) += 1;
        DataLossPermit { recovery: Arc::clone(self), partition }
    }

    fn accepts_loss(&self, partition: PartitionId) -> bool {
        self.accepted().contains_key(&partition)
    }

    fn accepted(&self) -> MutexGuard<'_, BTreeMap<PartitionId, usize>> {
        self.accepted.lock()
    }
}

/// Guard that permits data loss during a partition's recovery until dropped.
#[derive(Debug)]
pub(crate) struct DataLossPermit {
    recovery: Arc<RecoveryState>,
    partition: PartitionId,
}

impl Drop for DataLossPermit {
    fn drop(&mut self) {
        let mut accepted = self.recovery.accepted();
        if let Some(count) = accepted.get_mut(&self.partition) {
            *count -= 1;
            if *count == 0 {
                accepted.remove(&self.partition);
            }
        }
    }
}

struct RecoveryWorker {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    window: Duration,
    worker: Worker,
    done: Arc<RecoveryState>,
    copied: Mutex<ResyncProgress>,
}

/// The sources fully copied for each unsynced partition, with its resync token. Valid only for one incarnation and set
/// of live layouts.
#[derive(Debug)]
struct ResyncProgress {
    incarnation: Incarnation,
    live: Vec<u64>,
    completed_sources: BTreeMap<PartitionId, (u64, BTreeSet<StoreId>)>,
}

/// Another replica's reply to a recovery read.
enum PeerCopy {
    /// The replica's object, with its read epoch and sealed epoch.
    Object(Object, [Epoch; 2]),
    Nothing([Epoch; 2]),
    /// The replica's copy is unreadable.
    Damaged,
    /// The request failed.
    Unknown,
}

impl PeerCopy {
    fn epochs(&self) -> Option<[Epoch; 2]> {
        match self {
            Self::Object(_, epochs) | Self::Nothing(epochs) => Some(*epochs),
            Self::Damaged | Self::Unknown => None,
        }
    }
}

/// Starts the worker that recovers quarantined keys and unsynced partitions.
pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry, window: Duration) -> Arc<RecoveryState> {
    let NodeContext { env, replica, peers, layout_manager, .. } = context.clone();
    let done = Arc::new(RecoveryState::default());
    let incarnation = replica.identity().incarnation();
    let copied = Mutex::new(ResyncProgress { incarnation, live: Vec::new(), completed_sources: BTreeMap::new() });
    let description = "Recovers unreadable keys and unsynced partitions from the other replicas.";
    let worker = registry.register("mending", description, None);
    let recovery_worker =
        RecoveryWorker { env, replica, peers, layout_manager, window, worker, done: Arc::clone(&done), copied };
    context.env.tasks.spawn(recovery_worker.run());
    done
}

impl ResyncProgress {
    fn record_source(&mut self, partition: PartitionId, resync_token: u64, store: StoreId) {
        let (since, whole) = self.completed_sources.entry(partition).or_default();
        if *since != resync_token {
            *since = resync_token;
            *whole = BTreeSet::new();
        }
        whole.insert(store);
    }
}

impl RecoveryWorker {
    async fn run(self) {
        let mut changes = self.replica.health().watch();
        let mut signal = self.worker.run_signal();
        let mut again = MIN_RETRY_DELAY;
        loop {
            self.worker.wait_if_paused().await;
            changes.mark_unchanged();

            let before = (self.done.keys.load(Ordering::Relaxed), self.done.partitions.load(Ordering::Relaxed));
            {
                let _run = if self.replica.health().is_healthy() { None } else { Some(self.worker.begin()) };
                self.round().await;
            }

            let after = (self.done.keys.load(Ordering::Relaxed), self.done.partitions.load(Ordering::Relaxed));
            if after != before {
                info!(
                    keys = after.0 - before.0,
                    partitions = after.1 - before.1,
                    "finished recovering keys and partitions"
                );
            }

            if self.replica.health().is_healthy() {
                again = MIN_RETRY_DELAY;
                // The replica outlives this task, so the sender is never gone while it waits.
                if changes.changed().await.is_err() {
                    return;
                }
            } else {
                again = if before == after { (again * 2).min(MAX_RETRY_DELAY) } else { MIN_RETRY_DELAY };
                self.worker.wait_for_next_run(&mut signal, again).await;
            }
        }
    }

    async fn round(&self) {
        let unsynced = self.replica.health().unsynced();
        let quarantined = self.replica.health().quarantined();
        let total = (unsynced.len() + quarantined.len()) as u64;
        let mut tried = 0;
        let mut next = async || {
            self.worker.progress(tried, total);
            tried += 1;
            self.worker.wait_if_paused().await;
        };

        let mut failures = Failures::default();
        for partition in self.healthy_sources_first(unsynced) {
            next().await;
            if let Err(reason) = self.resync_partition(partition).await {
                self.worker.record_error(format!("partition {partition}: {reason}"));
                failures.add(partition, reason.to_string());
            }
        }
        failures.log("cannot resync partitions; will retry");

        let mut keys: BTreeMap<PartitionId, Vec<Bytes>> = BTreeMap::new();
        for (partition, stored) in self.replica.health().quarantined() {
            keys.entry(partition).or_default().push(stored);
        }
        let mut failures = Failures::default();
        let partitions = self.healthy_sources_first(keys.keys().copied());
        for partition in partitions {
            let keys = keys.remove(&partition).unwrap_or_default();
            let settled = self.wait_for_open_quorums(partition).await;
            for stored in keys {
                next().await;
                if let Err(reason) = self.recover_key(partition, stored, &settled).await {
                    self.worker.record_error(format!("cannot recover a key of partition {partition}: {reason}"));
                    failures.add(partition, reason.to_string());
                }
            }
        }
        failures.log("cannot recover quarantined keys; will retry");
    }

    /// Moves the partitions that need a degraded replica to the end, so that they do not delay the others.
    fn healthy_sources_first(&self, partitions: impl IntoIterator<Item = PartitionId>) -> Vec<PartitionId> {
        let up = self.peers.up();
        let mut partitions = partitions.into_iter().collect::<Vec<_>>();
        partitions.sort_by_cached_key(|partition| {
            self.other_replicas(*partition).into_iter().any(|store| up.rank(store) == Rank::Degraded)
        });
        partitions
    }

    /// Waits until every replica has finished its open quorums for a partition, since they may count acknowledgements
    /// for data that this node has lost. Returns the outcome per peer.
    async fn wait_for_open_quorums(&self, partition: PartitionId) -> BTreeMap<StoreId, Result<(), RepairError>> {
        let others = self.other_replicas(partition);
        if !self.env.buggify.injects(Bug::RecoverySkipsLocalBarrier) {
            let in_flight = self.layout_manager.in_flight();
            in_flight.wait_for_quorums(partition, in_flight.latest_sequence(partition)).await;
        }

        if self.env.buggify.injects(Bug::RecoverySkipsPeerBarrier) {
            return others.into_iter().map(|store| (store, Ok(()))).collect();
        }

        let query = async |store: StoreId| -> Result<(), RepairError> {
            let mut until = 0;
            loop {
                let barrier = self.call(store, &BarrierRequest { partition: partition.0, until }).await?;
                if !barrier.counting {
                    return Ok(());
                }
                until = barrier.until;
            }
        };
        let settled = join_all(others.iter().map(|store| query(*store))).await;
        others.into_iter().zip(settled).collect_map()
    }

    /// Returns the nodes that share any bucket of the partition with this node in any live layout, except removed
    /// nodes.
    fn other_replicas(&self, partition: PartitionId) -> Vec<StoreId> {
        let Some(snapshot) = self.layout_manager.snapshot() else { return Vec::new() };
        let mut others = BTreeSet::new();
        for bucket in placements(snapshot.chain.live()) {
            let owners = snapshot.live_owners(partition, bucket.as_ref());
            if owners.contains(&snapshot.me) {
                others.extend(owners);
            }
        }
        others.retain(|store| *store != snapshot.me && !snapshot.is_removed(*store));
        others.into_iter().collect()
    }

    /// Returns a bucket's replicas in a partition, across all live layouts.
    fn owners(&self, partition: PartitionId, bucket: &Bucket) -> BTreeSet<StoreId> {
        self.layout_manager.snapshot().map(|snapshot| snapshot.live_owners(partition, Some(bucket))).unwrap_or_default()
    }

    /// Returns the other replicas in the oldest live layout. Only they are sure to be fully populated; replicas added
    /// later may still be empty.
    fn established_replicas(&self, partition: PartitionId, bucket: &Bucket) -> BTreeSet<StoreId> {
        let Some(snapshot) = self.layout_manager.snapshot() else { return BTreeSet::new() };
        let mut owners: BTreeSet<StoreId> =
            replicas_of(&snapshot.chain.live()[0], partition, Some(bucket)).stores().collect();
        owners.retain(|store| *store != snapshot.me && !snapshot.is_removed(*store));
        owners
    }

    /// Prefixes an error with the name of the peer that caused it.
    fn peer_error(&self, store: StoreId, error: RepairError) -> RepairError {
        RepairError::Peer(self.layout_manager.name(store), Box::new(error))
    }

    /// Calls a peer, and names it in the error.
    async fn call<M: Rpc>(&self, store: StoreId, message: &M) -> Result<M::Reply, RepairError> {
        self.peers.call(store, message, RPC_TIMEOUT).await.map_err(|error| self.peer_error(store, error.into()))
    }

    fn live(&self) -> Vec<u64> {
        self.layout_manager.snapshot().map(|snapshot| snapshot.live()).unwrap_or_default()
    }

    fn newest(&self) -> Result<Layout, RepairError> {
        self.layout_manager.newest().ok_or(RepairError::NotInCluster)
    }

    async fn resync_partition(&self, partition: PartitionId) -> Result<(), RepairError> {
        let Some(resync_token) = self.replica.health().resync_token(partition) else { return Ok(()) };

        let live = self.live();
        let others = self.other_replicas(partition);
        let missing: Vec<StoreId> = {
            let mut copied = self.copied();
            let incarnation = self.replica.identity().incarnation();
            if (copied.incarnation, &copied.live) != (incarnation, &live) {
                *copied = ResyncProgress { incarnation, live: live.clone(), completed_sources: BTreeMap::new() };
            }
            let whole = copied
                .completed_sources
                .get(&partition)
                .filter(|(since, _)| *since == resync_token)
                .map(|(_, whole)| whole);
            others.iter().copied().filter(|store| whole.is_none_or(|whole| !whole.contains(store))).collect()
        };

        if !missing.is_empty() {
            self.wait_for_open_quorums(partition).await.into_values().collect::<Result<(), _>>()?;
            let gc_sources = self.adopt_sealed_epoch(partition, &others).await?;
            if !gc_sources.is_empty() {
                self.discard_rolled_back_copy(partition, &gc_sources).await?;
                return Err(RepairError::RolledBack);
            }
        }

        let cursors = Cursors::load(&self.replica, partition, resync_token, &live).await?;
        let results = join_all(missing.iter().map(|store| self.copy(partition, *store, &cursors))).await;
        let mut failed = None;
        for (result, store) in results.into_iter().zip(missing) {
            match result {
                Ok(()) => self.copied().record_source(partition, resync_token, store),
                Err(reason) => failed = Some(reason),
            }
        }
        if let Some(reason) = failed {
            return Err(reason);
        }

        if self.live() != live {
            return Err(RepairError::LayoutChanged);
        }
        let promises = !self.env.buggify.injects(Bug::RolledBackNodeActsAsFallback);
        if promises && self.replica.health().is_rolled_back(partition) {
            self.relearn_fallback_epochs(partition).await?;
        }

        if !self.replica.recovery().mark_synced(partition, resync_token).await? {
            return Err(RepairError::ResyncRestarted);
        }
        self.copied().completed_sources.remove(&partition);
        self.done.partitions.fetch_add(1, Ordering::Relaxed);
        debug!(%partition, sources = others.len(), "resynced a partition");
        Ok(())
    }

    fn copied(&self) -> MutexGuard<'_, ResyncProgress> {
        self.copied.lock()
    }

    /// Fetches one page of a partition from a replica, starting after key `after`.
    async fn page(&self, partition: PartitionId, from: StoreId, after: Bytes) -> Result<Page, RepairError> {
        // The local copy may be unreadable.
        let inventory = self.replica.recovery().inventory(partition, after.clone(), PAGE as usize).await;
        let held = inventory.map(|(inventory, _)| inventory.encode()).unwrap_or_default();
        self.call(from, &Fetch { partition: partition.0, after, max_bytes: PAGE, held }).await
    }

    /// Merges a replica's whole copy of a partition, even if that copy is unsynced.
    async fn copy(&self, partition: PartitionId, from: StoreId, cursors: &Cursors<'_>) -> Result<(), RepairError> {
        let mut after = cursors.of(from);
        let mut has_skipped = false;
        loop {
            self.replica.recovery().wait_for_compaction().await;
            // Register as in flight, which delays acknowledging newer layouts.
            let _guard = self.layout_manager.in_flight().take();

            let page = self.page(partition, from, after).await?;
            if self.replica.gc().missed_sealed_epoch(partition, Epoch(page.sealed)) {
                return Err(RepairError::RolledBack);
            }
            if !page.unreadable.is_empty() {
                // The unreadable keys may contain acknowledged writes, so the source must recover first.
                return Err(self.peer_error(from, RepairError::SourceDamaged(page.unreadable.len())));
            }
            if page.epoch < self.replica.gc().sealed(partition).0 {
                return Err(self.peer_error(from, RepairError::SourceMissedGcRound));
            }

            let requests =
                merge_requests(&self.newest()?, self.window, page.entries, Epoch(page.epoch), MergeCause::Anew)?;
            // Quarantined keys are recovered separately. A restart forgets them, so the cursor must not pass one.
            has_skipped |= self.replica.recovery().merge_many(&requests).await? != Quarantined(0);

            let Some(next) = page.next else { return Ok(()) };
            if !has_skipped {
                cursors.advance(from, &next).await?;
            }
            after = next;
        }
    }

    async fn recover_key(
        &self,
        partition: PartitionId,
        stored: Bytes,
        settled: &BTreeMap<StoreId, Result<(), RepairError>>,
    ) -> Result<(), RepairError> {
        let Some((id, generation)) = name_of(&stored) else { return Err(RepairError::MalformedKey) };
        let live = self.live();
        let others = self.other_replicas(partition);
        let complete = self.established_replicas(partition, &id.bucket);
        let owners = self.owners(partition, &id.bucket);
        let accepts = self.done.accepts_loss(partition);
        if complete.is_empty() && !accepts {
            return Err(RepairError::NoOtherReplica(partition));
        }

        let target = target_of(&id, generation);
        let copies = join_all(others.iter().map(|store| self.read_from_peer(*store, target.clone()))).await;
        let seals = copies.iter().filter_map(PeerCopy::epochs).map(|[_, sealed]| sealed);
        let sealed = seals.fold(self.replica.gc().sealed(partition), Epoch::max);
        // When loss is accepted, ignore rolled-back replicas too: their copies may have been garbage-collected.
        let behind = if accepts {
            self.rolled_back_replicas(partition, &others, &copies, sealed).await?
        } else {
            BTreeSet::new()
        };

        let layout = self.newest()?;
        let rules = layout.settings(&id.bucket).kind().merge_rules(self.window);
        let mut merged = Object::new();
        let mut old = Vec::new();
        let mut found = false;
        let mut damaged = false;
        // A merged object has the lowest epoch of its inputs.
        let mut min = self.replica.gc().epoch(partition);

        for (theirs, from) in copies.into_iter().zip(&others) {
            // Replicas of this bucket must have finished their open quorums, unless they are unreachable and loss is
            // accepted.
            match settled.get(from) {
                Some(Ok(())) => {}
                _ if !owners.contains(from) || (accepts && matches!(theirs, PeerCopy::Unknown)) => {}
                Some(Err(reason)) => return Err(reason.clone()),
                None => return Err(RepairError::LayoutChanged),
            }
            match theirs {
                _ if behind.contains(from) => damaged = true,
                PeerCopy::Object(object, [epoch, _]) if epoch >= sealed => {
                    merged.merge(&object, &rules);
                    found = true;
                    min = min.min(epoch);
                }
                PeerCopy::Object(object, [epoch, _]) => old.push((object, epoch)),
                PeerCopy::Nothing([epoch, _]) if epoch >= sealed => min = min.min(epoch),
                PeerCopy::Nothing([epoch, _]) => old.push((Object::new(), epoch)),
                PeerCopy::Damaged => damaged = true,
                PeerCopy::Unknown if !complete.contains(from) => {}
                PeerCopy::Unknown => return Err(self.peer_error(*from, RepairError::SourceUnavailable)),
            }
        }

        if self.live() != live {
            return Err(RepairError::LayoutChanged);
        }

        // A copy read before the last seal may contain collected data. Ignore it if it adds nothing, because its
        // replica may itself be waiting for this key.
        for (object, epoch) in old {
            if !found || merged.clone().merge(&object, &rules).changed {
                merged.merge(&object, &rules);
                found = found || object != Object::new();
                min = min.min(epoch);
            }
        }

        if min < sealed {
            if self.replica.gc().missed_sealed_epoch(partition, sealed) {
                self.replica.gc().flag_rollback(partition).await?;
            }
            // A copy predates a sealed GC round, so merging it could resurrect deleted data.
            return Err(RepairError::StaleCopy(partition));
        }

        self.replica.gc().refuse_before(partition, sealed).await?;
        if damaged && !found && !accepts {
            return Err(RepairError::NoReadableCopy(partition));
        }

        let lost = (damaged || complete.is_empty()) && !found;
        merge_into(&self.replica, &self.newest()?, self.window, target, encode_object(&merged), min, MergeCause::Mend)
            .await?;
        self.done.keys.fetch_add(1, Ordering::Relaxed);
        if lost {
            self.done.given_up.fetch_add(1, Ordering::Relaxed);
            warn!(%partition, "discarded a key with no readable copy, because an operator accepted the data loss");
        } else {
            debug!(%partition, "recovered a quarantined key");
        }
        Ok(())
    }

    async fn read_from_peer(&self, store: StoreId, target: Target) -> PeerCopy {
        match self.peers.call(store, &Read::for_recovery(target, None), RPC_TIMEOUT).await {
            Ok(copy) => {
                let epoch = [Epoch(copy.epoch), Epoch(copy.sealed)];
                match (copy.held(), copy.record.map(decode_object)) {
                    (CopyStatus::Object, Some(Ok(object))) => PeerCopy::Object(object, epoch),
                    (CopyStatus::Nothing, _) => PeerCopy::Nothing(epoch),
                    _ => PeerCopy::Unknown,
                }
            }
            Err(RpcError::Refused(refused)) if refused.why() == RefusalCode::Damaged => PeerCopy::Damaged,
            _ => PeerCopy::Unknown,
        }
    }
}

/// Merges another replica's record, read under `epoch`, into the local store.
pub(super) async fn merge_into(
    replica: &Replica,
    layout: &Layout,
    window: Duration,
    target: Target,
    record: Bytes,
    epoch: Epoch,
    cause: MergeCause,
) -> Result<(), ReplicaError> {
    for request in merge_requests(layout, window, vec![PageEntry { target, record }], epoch, cause)? {
        replica.merge(request).await?;
    }
    Ok(())
}

/// Builds the requests that merge records read under `epoch`. Leaves out those of purged or deleted buckets.
pub(super) fn merge_requests(
    layout: &Layout,
    window: Duration,
    entries: Vec<PageEntry>,
    epoch: Epoch,
    cause: MergeCause,
) -> Result<Vec<MergeRequest>, ReplicaError> {
    let malformed = |error: &dyn std::error::Error| ReplicaError::Malformed(error.to_string());
    let mut requests = Vec::with_capacity(entries.len());
    for same_bucket in entries.chunk_by(|one, next| one.target.bucket == next.target.bucket) {
        let bucket = Bucket::or_hidden(&same_bucket[0].target.bucket).map_err(|error| malformed(&error))?;
        let settings = layout.settings(&bucket);
        let rules = settings.kind().merge_rules(window);
        let class = layout.class_of(settings);
        for PageEntry { target, record } in same_bucket {
            let key = Key::new(target.key.clone()).map_err(|error| malformed(&error))?;
            if target.generation >= settings.generation {
                let place = Place::of(layout.grid(), &ObjectId::new(bucket.clone(), key), target.generation);
                requests.push(MergeRequest { place, record: record.clone(), rules, class, flush: false, cause, epoch });
            }
        }
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_loss_is_permitted_until_all_permits_are_dropped() {
        let recovery = Arc::new(RecoveryState::default());
        let first = recovery.accept_loss(PartitionId(3));
        let second = recovery.accept_loss(PartitionId(3));
        assert!(!recovery.accepts_loss(PartitionId(4)));
        drop(first);
        assert!(recovery.accepts_loss(PartitionId(3)), "the second permit is still active");
        drop(second);
        assert!(!recovery.accepts_loss(PartitionId(3)));
    }
}
