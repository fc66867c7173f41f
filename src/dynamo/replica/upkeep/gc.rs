//! The replica side of tombstone GC: persists each partition's GC state ([`GcState`]) and executes the steps of a round.
//!
//! Each step runs on the partition's storage thread, sees all earlier writes, and is flushed in one batch with its
//! object changes before the reply. The flush covers earlier commits too, so marked tombstones are as durable as the
//! mark. Other threads look up the read epoch *before* reading data and the sealed epoch *after*, so data is never
//! labelled newer than it is.
//!
//! **Layout changes.** A node that has flushed a layout reads under that layout's first epoch or later. Before flushing
//! a newer layout it abandons unsealed rounds and stops marking rounds of older layouts. While a gained partition
//! awaits transfer, the node rejects data read before the new layout was known. It receives the GC state with the first
//! page from each source, and a source withholds that until its sealed rounds are dropped. If an owner that is down
//! prevents that, the gainer takes the sealed round over.
//!
//! **Rollback.** If another replica has sealed an epoch that this node has no record of marking, and this node's
//! ownership did not begin later, its data directory was rolled back and may contain values whose tombstones are gone.
//! The node then marks no rounds and reads under its last recorded epoch regardless of newer layouts, so peers reject
//! its data. It deletes its copy of the partition and resyncs from all other replicas.
//!
//! The GC fields needed on every read are mirrored in atomics.

mod bucket_round;
mod candidates;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLockReadGuard};

use bytes::Bytes;

use self::bucket_round::BucketRounds;
pub(crate) use self::candidates::GcCandidates;
use super::class::bucket_prefix_of;
use super::delete::BucketFn;
use crate::dynamo::replica::health::Health;
use crate::dynamo::replica::identity::partition_key;
use crate::dynamo::replica::index::must_outlast_gc;
use crate::dynamo::replica::place::{Place, name_of, range_of};
use crate::dynamo::replica::shard::{Loaded, Shard};
use crate::dynamo::replica::{MergeCause, Replica, ReplicaError};
use crate::platform::env::Bug;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::{
    Dot, Horizon, Object, RecordHead, VersionVector, decode_head, decode_object, digest_of_record, encode_object,
};
use crate::protocol::gc::{
    Epoch, GcCandidate, GcMarkError, GcRound, GcRoundId, GcStage, GcState, GcStateTransfer, GcStatus, NoSuchRound,
    StaleEpochError,
};
use crate::protocol::types::sync::RwLock;
use crate::protocol::types::{PartitionId, Stamp, Wall};

/// Tombstone GC state of all partitions.
#[derive(Debug, Default)]
pub(in crate::dynamo::replica) struct GcStates {
    any: AtomicBool,
    /// Lock-free summaries, indexed by partition.
    summaries: Vec<GcSummary>,
    states: RwLock<BTreeMap<PartitionId, Arc<GcState>>>,
    /// The version of the newest layout, once it is flushed.
    layout: AtomicU64,
    /// The first layout version this data directory saw.
    first_layout: AtomicU64,
    /// Rounds of layouts older than this version are no longer marked.
    closed: AtomicU64,
    gains: AtomicBool,
    /// Partitions gained in the newest layout that still await transfer.
    gained: RwLock<BTreeSet<PartitionId>>,
    /// Per partition: set if the last scan left no GC candidates and none was written since.
    no_candidates: Vec<AtomicBool>,
    bucket_rounds: BucketRounds,
}

/// The parts of a partition's GC state that every read needs, accessible without a lock.
#[derive(Debug, Default)]
struct GcSummary {
    epoch: AtomicU64,
    sealed: AtomicU64,
    filters_dots: AtomicBool,
}

impl GcStates {
    /// Loads the GC state. Corruption fails startup, because the store would otherwise accept stale data it must
    /// reject.
    pub(in crate::dynamo::replica) fn open(storage: &dyn Storage, partitions: u32) -> Result<Self, StorageError> {
        let mut states = BTreeMap::new();
        for entry in meta_keys::scan(storage, meta_keys::GC_STATES) {
            let (key, value) = entry?;
            let Ok(partition) = key[meta_keys::GC_STATES.len()..].try_into() else { continue };
            let partition = PartitionId(u32::from_be_bytes(partition));
            let gc_state = GcState::decode(value).map_err(|bad| {
                let detail = format!(
                    "cannot decode the tombstone GC state of partition {partition}: {bad}; empty the data \
                     directory to rebuild this node from its peers"
                );
                StorageError::Io(detail)
            })?;
            states.insert(partition, Arc::new(gc_state));
        }

        let since = match storage.get(Keyspace::Meta, meta_keys::GC_SINCE)? {
            None => 0,
            Some(version) => u64::from_be_bytes(version.as_ref().try_into().map_err(|_| {
                StorageError::Io(
                    "the stored first layout version is corrupt; empty the data directory to rebuild this node from \
                 its peers"
                        .into(),
                )
            })?),
        };

        let this = Self {
            any: AtomicBool::new(!states.is_empty()),
            summaries: (0..partitions).map(|_| GcSummary::default()).collect(),
            states: RwLock::new(states),
            first_layout: AtomicU64::new(since),
            no_candidates: (0..partitions).map(|_| AtomicBool::new(false)).collect(),
            ..Self::default()
        };
        this.read().iter().for_each(|(partition, gc_state)| this.update_summary(*partition, gc_state));
        Ok(this)
    }

    fn update_summary(&self, partition: PartitionId, gc_state: &GcState) {
        let Some(summary) = self.summaries.get(partition.0 as usize) else { return };
        summary.filters_dots.store(gc_state.strips_any_key(), Ordering::Release);
        summary.sealed.store(gc_state.sealed().0, Ordering::Release);
        summary.epoch.store(gc_state.epoch().0, Ordering::Release);
    }

    fn sealed(&self, partition: PartitionId) -> Epoch {
        Epoch(self.with_summary(partition, |summary| summary.sealed.load(Ordering::Acquire)))
    }

    fn with_summary<T: Default>(&self, partition: PartitionId, select: impl FnOnce(&GcSummary) -> T) -> T {
        self.summaries.get(partition.0 as usize).map(select).unwrap_or_default()
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, Arc<GcState>>> {
        self.states.read()
    }

    /// Returns a partition's GC state, if it has any.
    pub(in crate::dynamo::replica) fn of(&self, partition: PartitionId) -> Option<Arc<GcState>> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        self.read().get(&partition).cloned()
    }

    fn set(&self, partition: PartitionId, gc_state: GcState) {
        let gc_state = Arc::new(gc_state);
        self.states.write().insert(partition, Arc::clone(&gc_state));
        self.update_summary(partition, &gc_state);
        self.any.store(true, Ordering::Release);
    }

    /// Returns the first GC epoch of the newest layout.
    fn layout_epoch(&self) -> Epoch {
        Epoch::of_layout(self.layout.load(Ordering::Acquire))
    }

    fn epoch(&self, partition: PartitionId) -> Epoch {
        self.marked_epoch(partition).max(self.layout_epoch())
    }

    /// Returns the latest epoch in which this data directory marked a round or began owning the partition. Ignores the
    /// newest layout, because learning a layout does not make rolled-back data current.
    fn marked_epoch(&self, partition: PartitionId) -> Epoch {
        let since = Epoch::of_layout(self.first_layout.load(Ordering::Acquire));
        Epoch(self.with_summary(partition, |summary| summary.epoch.load(Ordering::Acquire))).max(since)
    }

    /// Returns the GC epoch that labels reads of a partition. Ignores the newest layout after a rollback.
    fn read_epoch(&self, partition: PartitionId, health: &Health) -> Epoch {
        if health.is_rolled_back(partition) { self.marked_epoch(partition) } else { self.epoch(partition) }
    }

    /// Rejects an incoming object that was read under too old a GC epoch.
    fn check_read_epoch(&self, place: &Place, read: Epoch, cause: MergeCause) -> Result<(), StaleEpochError> {
        let partition = place.partition;
        let sealed = self.sealed(partition).max(self.bucket_rounds.of(&place.stored).sealed);
        if read < sealed {
            return Err(StaleEpochError { read, sealed });
        }
        if matches!(cause, MergeCause::Anew | MergeCause::Mend) {
            return Ok(());
        }
        let sealed = self.layout_epoch();
        let gained = || self.gained.read().contains(&partition);
        if self.gains.load(Ordering::Acquire) && read < sealed && gained() {
            return Err(StaleEpochError { read, sealed });
        }
        Ok(())
    }

    /// Records that the partition contains a current or future GC candidate.
    pub(super) fn flag_candidates(&self, partition: PartitionId) {
        if let Some(none) = self.no_candidates.get(partition.0 as usize) {
            none.store(false, Ordering::Release);
        }
    }

    /// Removes garbage-collected dots from an object using `strip`. Also returns whether the object is unchanged.
    pub(in crate::dynamo::replica) fn strip_collected(
        &self,
        place: &Place,
        object: Object,
        strip: impl Fn(&GcState, &Bytes, &Object) -> Option<Object>,
    ) -> (Object, bool) {
        if !self.filters_dots(place.partition) {
            return (object, true);
        }
        let left = self.of(place.partition).and_then(|gc_state| strip(&gc_state, &place.stored, &object));
        left.map_or((object, true), |left| (left, false))
    }

    /// Removes garbage-collected dots from a client's context. See [`GcState::strip_client_vector`].
    pub(in crate::dynamo::replica) fn strip_context(&self, place: &Place, shown: &mut VersionVector) {
        if self.filters_dots(place.partition)
            && let Some(gc_state) = self.of(place.partition)
        {
            gc_state.strip_client_vector(&place.stored, shown);
        }
    }

    /// Returns whether the partition's stored records may still contain garbage-collected dots.
    pub(in crate::dynamo::replica) fn filters_dots(&self, partition: PartitionId) -> bool {
        self.with_summary(partition, |summary| summary.filters_dots.load(Ordering::Acquire))
    }

    /// Removes garbage-collected dots from an outgoing record. Returns `None` if nothing remains.
    pub(in crate::dynamo::replica) fn filter_outgoing(
        &self,
        partition: PartitionId,
        stored: &Bytes,
        record: Bytes,
    ) -> Option<Bytes> {
        if !self.filters_dots(partition) {
            return Some(record);
        }
        let Some(gc_state) = self.of(partition).filter(|gc_state| gc_state.strips_key(stored)) else {
            return Some(record);
        };
        // Pass a corrupt record through; the reader detects it.
        let Ok(object) = decode_object(record.clone()) else { return Some(record) };
        match gc_state.strip_outgoing(stored, &object) {
            None => Some(record),
            Some(left) => (!left.is_empty()).then(|| encode_object(&left)),
        }
    }
}

/// The replica's GC epochs, and its steps of a GC round.
#[derive(Clone, Copy)]
pub struct Gc<'a> {
    pub(in crate::dynamo::replica) replica: &'a Replica,
    pub(in crate::dynamo::replica) states: &'a GcStates,
}

impl Gc<'_> {
    /// Returns the GC epoch that labels reads of a partition. Call it before reading the data.
    pub fn epoch(self, partition: PartitionId) -> Epoch {
        self.states.read_epoch(partition, &self.replica.inner.health)
    }

    /// Returns the read epoch for a partition no longer owned. Ignores newer layouts, because such data gets no
    /// rollback check.
    pub(crate) fn unowned_epoch(self, partition: PartitionId) -> Epoch {
        self.states.marked_epoch(partition)
    }

    /// Returns the oldest GC epoch from which a partition accepts data. Call it after reading the data for a reply.
    pub fn sealed(self, partition: PartitionId) -> Epoch {
        self.states.sealed(partition)
    }

    /// Returns the highest GC epoch that any replica of the partition is known to have sealed.
    pub(crate) fn highest_known_sealed(self, partition: PartitionId) -> Epoch {
        self.states.of(partition).map_or(Epoch::FIRST, |gc_state| gc_state.highest_known_sealed())
    }

    /// Records the GC epochs that a partition's replicas have sealed and may have drained. As their fallback, this node
    /// then rejects older hints.
    pub(crate) async fn record_peer_epochs(
        self,
        partition: PartitionId,
        sealed: Epoch,
        drained: Epoch,
    ) -> Result<(), ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                shard.check_writable()?;
                shard.record_peer_epochs(partition, sealed, drained)
            })
            .await?
    }

    /// Returns the partition's GC status, which the GC coordinator requests before any other step.
    pub fn rounds(self, partition: PartitionId) -> GcStatus {
        let epoch = self.states.epoch(partition);
        GcStatus { epoch, ..self.states.of(partition).map_or_else(GcStatus::default, |gc_state| gc_state.status()) }
    }

    /// Returns the partitions with a GC round that still has to be completed.
    pub fn unfinished_rounds(self) -> Vec<PartitionId> {
        let states = self.states.read();
        states.iter().filter(|(_, gc_state)| gc_state.is_sealing()).map(|(partition, _)| *partition).collect()
    }

    /// Removes garbage-collected dots from a client's context or session token. Reads need not wait for them, and no
    /// replica still stores a value they superseded.
    pub(crate) fn strip_collected_dots(self, place: &Place, shown: &mut VersionVector) {
        self.states.strip_context(place, shown);
    }

    /// Returns whether collected dots are still filtered from incoming objects. Another GC round, even an empty one,
    /// ends that.
    pub fn still_filters_dots(self, partition: PartitionId) -> bool {
        self.states.of(partition).is_some_and(|gc_state| gc_state.has_dropped_dots())
    }

    /// Adopts a layout that has been flushed. `gained` lists its partitions that still await transfer.
    pub(crate) fn follow_layout(self, version: u64, gained: BTreeSet<PartitionId>) {
        let states = self.states;
        let gains = !gained.is_empty() && !self.replica.inner.buggify.injects(Bug::NewOwnerSkipsGcState);
        // Update the rejection rules before publishing the layout version that they compare against.
        states.closed.fetch_max(version, Ordering::AcqRel);
        *states.gained.write() = gained;
        states.gains.store(gains, Ordering::Release);
        states.layout.fetch_max(version, Ordering::AcqRel);
    }

    /// Abandons unsealed GC rounds and stops marking rounds of layouts before `version`. Call it before flushing that
    /// layout.
    pub(crate) async fn close_rounds(self, version: u64) -> Result<(), ReplicaError> {
        self.states.closed.fetch_max(version, Ordering::AcqRel);
        // An in-flight mark may have missed the update, so wait for each storage thread's queue.
        self.replica.recovery().wait_for_queued_operations().await?;

        let marked: Vec<PartitionId> = {
            let states = self.states.read();
            states.iter().filter(|(_, gc_state)| gc_state.is_marked()).map(|(partition, _)| *partition).collect()
        };
        for partition in marked {
            self.update_gc_state(partition, |_, gc_state| gc_state.abandon()).await?;
        }
        Ok(())
    }

    /// Sets this data directory's first layout version and returns the entry to persist with it. Epochs sealed earlier
    /// do not indicate a rollback.
    pub(crate) fn set_first_layout(self, version: u64) -> (Bytes, Bytes) {
        self.states.first_layout.fetch_max(version, Ordering::AcqRel);
        (Bytes::from_static(meta_keys::GC_SINCE), Bytes::copy_from_slice(&version.to_be_bytes()))
    }

    /// Resets the GC rounds of a partition gained in `layout`, discarding any from earlier ownership. The caller must flush
    /// before it adopts the layout.
    pub(crate) async fn begin_ownership(self, partition: PartitionId, layout: u64) -> Result<(), ReplicaError> {
        self.change_gc_state(partition, Durability::Os, move |_, gc_state| gc_state.begin_ownership(layout)).await
    }

    /// Returns whether this node's replies for a partition count toward quorums.
    pub(crate) fn counts_toward_quorum(self, partition: PartitionId) -> bool {
        self.replica.can_serve_partition(partition)
    }

    /// Marks a GC round if the local objects match its list exactly. `live` is the newest layout version, if all live
    /// layouts give the partition the same replicas.
    /// `owns` returns whether this node replicates a bucket in the partition.
    pub async fn mark(
        self,
        partition: PartitionId,
        round: GcRound,
        live: Option<u64>,
        owns: BucketFn<bool>,
    ) -> Result<Result<(), GcMarkError>, ReplicaError> {
        if !self.replica.can_serve_partition(partition) {
            return Err(ReplicaError::Syncing);
        }
        self.update_gc_state(partition, move |shard, gc_state| {
            let closed = shard.gc_states.closed.load(Ordering::Acquire);
            let live = live.filter(|live| *live >= closed);
            gc_state.mark(&round, live, |listed| shard.matches_gc_entry(partition, listed, &owns))
        })
        .await
    }

    /// Stops accepting hints read before `epoch` and returns whether none remains. Reference hints do not count,
    /// because their data is read at delivery.
    pub async fn drain(self, partition: PartitionId, epoch: Epoch) -> Result<bool, ReplicaError> {
        self.update_gc_state(partition, move |_, gc_state| gc_state.drain(epoch)).await?;
        self.replica.run(partition, move |shard| shard.has_no_hints_before(partition, epoch)).await?
    }

    /// Returns whether this node stores no hinted objects for the partition.
    pub(crate) async fn has_no_hinted_objects(self, partition: PartitionId) -> Result<bool, ReplicaError> {
        self.replica.run(partition, move |shard| shard.has_no_hints_before(partition, Epoch(u64::MAX))).await?
    }

    /// Seals a marked GC round. Fails while the partition is unsynced or a listed key is quarantined, because the
    /// marked tombstones may have been lost.
    pub async fn seal(self, partition: PartitionId, id: GcRoundId) -> Result<Result<(), NoSuchRound>, ReplicaError> {
        let sealed = self.update_gc_state(partition, move |shard, gc_state| {
            if gc_state.status().rounds.get(&id) == Some(&GcStage::Marked)
                && !shard.env.buggify.injects(Bug::SealWithoutVerifying)
            {
                if !shard.health.is_synced(partition) {
                    return Err(ReplicaError::Syncing);
                }
                if gc_state.candidate_keys(id).any(|stored| shard.health.is_quarantined(stored)) {
                    return Err(ReplicaError::Damaged);
                }
            }
            Ok(gc_state.seal(id))
        });
        sealed.await?
    }

    /// Discards a GC round that another replica can no longer mark. `abandoned` means only that the GC coordinator did
    /// not see all marks; a replica that has sealed the round then keeps it.
    pub(crate) async fn forget_round(
        self,
        partition: PartitionId,
        id: GcRoundId,
        abandoned: bool,
    ) -> Result<(), ReplicaError> {
        self.update_gc_state(partition, move |_, gc_state| gc_state.forget(id, abandoned)).await
    }

    /// Returns the GC state to send to a node that syncs this partition. Returns `None` during an unfinished round or
    /// after a rollback. Other unsynced partitions qualify, because GC state is always flushed.
    pub(crate) fn export_gc_state(self, partition: PartitionId) -> Option<GcStateTransfer> {
        if self.replica.inner.health.is_rolled_back(partition) {
            return None;
        }
        self.states.of(partition).unwrap_or_default().to_transfer().ok()
    }

    /// Like [`Self::export_gc_state`], but includes an unfinished round, in which the receiver takes this node's place.
    pub(crate) fn export_unfinished_gc_state(self, partition: PartitionId) -> Option<GcStateTransfer> {
        let gc_state = self.states.of(partition).unwrap_or_default();
        (!self.replica.inner.health.is_rolled_back(partition)).then(|| gc_state.to_unfinished_transfer())
    }

    /// Applies another replica's GC state; call it before merging that replica's data. If the state reveals a local
    /// rollback, marks the partition rolled back and fails instead, since applying it would make the stale data look
    /// current.
    pub(crate) async fn import_gc_state(
        self,
        partition: PartitionId,
        transfer: GcStateTransfer,
    ) -> Result<(), ReplicaError> {
        if self.missed_sealed_epoch(partition, transfer.sealed())
            && !self.replica.inner.buggify.injects(Bug::StaleReplicaAdoptsGcState)
        {
            self.flag_rollback(partition).await?;
            return Err(ReplicaError::Syncing);
        }
        self.replica.record_missed_gc(partition, transfer.sealed()).await?;
        self.update_gc_state(partition, move |_, gc_state| gc_state.apply_transfer(transfer)).await
    }

    /// Returns whether this store has no record of marking an epoch that another replica has sealed, which proves a
    /// rollback. An in-memory store has no older copy, and can have missed the round of a bucket that it did not own.
    pub(crate) fn missed_sealed_epoch(self, partition: PartitionId, sealed: Epoch) -> bool {
        sealed > self.states.marked_epoch(partition) && !self.replica.health().disk_space().is_memory()
    }

    /// Marks a partition as rolled back, excluding it from quorums until it is resynced from all other replicas.
    pub async fn flag_rollback(self, partition: PartitionId) -> Result<(), ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                if shard.health.is_rolled_back(partition) {
                    return Ok(());
                }
                shard.metrics.replica.rollback_proofs.inc();
                shard.mark_rolled_back(partition)
            })
            .await?
    }

    /// Starts rejecting data read before an epoch that another replica has sealed. Does nothing if this store missed
    /// that epoch; it needs [`Self::reset_partition`] instead.
    pub(crate) async fn refuse_before(self, partition: PartitionId, sealed: Epoch) -> Result<(), ReplicaError> {
        if sealed <= self.sealed(partition) || self.missed_sealed_epoch(partition, sealed) {
            return Ok(());
        }
        self.update_gc_state(partition, move |_, gc_state| gc_state.refuse_before(sealed)).await
    }

    /// Marks a partition as rolled back even if it already is, which invalidates any resync progress.
    async fn restart_resync(self, partition: PartitionId) -> Result<(), ReplicaError> {
        if self.replica.inner.buggify.injects(Bug::ResetKeepsRecoveryProgress) {
            return self.flag_rollback(partition).await;
        }
        self.replica.run(partition, move |shard| shard.mark_rolled_back(partition)).await?
    }

    /// Resets a rolled-back partition: assigns a new ownership ID, deletes the buckets that have other replicas, and
    /// applies a peer's GC state. Returns the number of keys deleted.
    ///
    /// `sealed` is the highest epoch any replica is known to have sealed. Any resync restarts, because the data merged
    /// so far is deleted too. After a crash midway, the rollback is detected again.
    pub(crate) async fn reset_partition(
        self,
        partition: PartitionId,
        transfer: GcStateTransfer,
        sealed: Epoch,
        shared: BucketFn<bool>,
    ) -> Result<u64, ReplicaError> {
        self.restart_resync(partition).await?;
        self.replica.record_lost_entries(partition).await?;

        // Data merged from now on is kept, so reject stale data first. The marked epoch is unchanged, so a crash does
        // not hide the rollback.
        if !self.replica.inner.buggify.injects(Bug::ResetAcceptsSealedEpochs) {
            let sealed = sealed.max(transfer.sealed());
            self.update_gc_state(partition, move |_, gc_state| gc_state.refuse_before(sealed)).await?;
        }

        self.replica.upkeep().renew_ownership_ids(vec![partition]).await?;
        let deleted = self.replica.upkeep().forget(partition, shared).await?;
        self.update_gc_state(partition, move |_, gc_state| gc_state.apply_transfer(transfer)).await?;
        Ok(deleted)
    }

    /// Removes the tombstones of a sealed GC round and returns the number of keys changed. Later writes get timestamps
    /// above all removed ones.
    pub async fn drop_round(
        self,
        partition: PartitionId,
        id: GcRoundId,
    ) -> Result<Result<u64, NoSuchRound>, ReplicaError> {
        self.replica.run(partition, move |shard| shard.drop_round(partition, id)).await?
    }

    /// Returns whether the partition has no local objects.
    pub(crate) fn is_partition_empty(self, partition: PartitionId) -> Result<bool, ReplicaError> {
        let (first, end) = range_of(partition);
        let to = end.as_ref().map_or(Unbounded, |end| Excluded(&end[..]));
        match self.replica.inner.storage.scan(Keyspace::Index, Included(&first[..]), to).next() {
            None => Ok(true),
            Some(entry) => entry.map(|_| false).map_err(ReplicaError::from),
        }
    }

    /// Returns whether a partition needs a scan for GC candidates.
    pub(crate) fn may_hold_deletions(self, partition: PartitionId) -> bool {
        self.states.no_candidates.get(partition.0 as usize).is_none_or(|none| !none.load(Ordering::Acquire))
    }

    /// Clears the partition's needs-scan flag before a GC scan. Later deletes set it again.
    pub(crate) fn begin_gc_scan(self, partition: PartitionId) {
        if let Some(none) = self.states.no_candidates.get(partition.0 as usize) {
            none.store(true, Ordering::Release);
        }
    }

    /// Flags a partition for another GC scan because candidates remain.
    pub(crate) fn request_gc_scan(self, partition: PartitionId) {
        self.states.flag_candidates(partition);
    }

    /// Runs `step` on a partition's GC state and flushes any change.
    async fn update_gc_state<T: Send + 'static>(
        self,
        partition: PartitionId,
        step: impl FnOnce(&Shard, &mut GcState) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.change_gc_state(partition, Durability::Flush, step).await
    }

    async fn change_gc_state<T: Send + 'static>(
        self,
        partition: PartitionId,
        durability: Durability,
        step: impl FnOnce(&Shard, &mut GcState) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                shard.check_writable()?;
                let before = shard.gc_states.of(partition).unwrap_or_default();
                let mut gc_state = (*before).clone();
                let result = step(shard, &mut gc_state);
                // An unchanged state is already on disk, as when a step is retried after a lost reply.
                if gc_state != *before {
                    shard.commit_gc_state(partition, gc_state, Batch::new(), durability)?;
                }
                Ok(result)
            })
            .await?
    }
}

impl Shard {
    fn mark_rolled_back(&self, partition: PartitionId) -> Result<(), ReplicaError> {
        self.health
            .mark_rolled_back(&*self.storage, &[partition], Batch::new())
            .map_err(|error| self.commit_failed(&error))
    }

    fn commit_gc_state(
        &self,
        partition: PartitionId,
        gc_state: GcState,
        mut batch: Batch,
        durability: Durability,
    ) -> Result<(), ReplicaError> {
        let unflushed = self.env.buggify.injects(Bug::GcStepSkipsFlush);
        batch.put(Keyspace::Meta, partition_key(meta_keys::GC_STATES, partition), gc_state.encode());
        let durability = if unflushed { Durability::Os } else { durability };
        self.commit_now(batch, durability)?;

        self.gc_states.set(partition, gc_state);
        self.chunk_reads.invalidate_partition(partition);
        // Advance the progress counter so that peers can detect a rollback to before this step.
        self.identity.advance_progress().map_err(|error| self.commit_failed(&error))
    }

    /// Returns whether local data matches a GC round's entry: the same object, the listed version-vector entries all
    /// unused, or no object if this node does not replicate the bucket.
    fn matches_gc_entry(&self, partition: PartitionId, listed: &GcCandidate, owns: &BucketFn<bool>) -> bool {
        let Some((id, generation)) = name_of(&listed.stored) else { return false };
        let place = Place::of(self.grid(), &id, generation);
        if place.partition != partition || place.stored != listed.stored {
            return false;
        }
        match self.read(&place) {
            // Pruning rewrites whole records, and reclaiming the old ones by compaction also needs disk space.
            Ok(Some(_)) if listed.digest.is_none() && self.health.disk_space().is_below_reserve() => false,
            Ok(Some(record)) if listed.digest.is_none() => {
                let unused = |object: Object| {
                    let unused: Vec<Dot> = object.unused_entries().collect();
                    listed.dots.iter().all(|entry| unused.contains(entry))
                };
                decode_object(record).is_ok_and(unused) || self.env.buggify.injects(Bug::PruneUncoveredEntry)
            }
            Ok(Some(record)) => {
                self.gc_entry(listed.stored.clone(), &record).is_some_and(|(stored, _)| stored == *listed)
            }
            Ok(None) => !owns(&id.bucket),
            Err(_) => false,
        }
    }

    /// Builds a GC entry, with the time of the last write or expiry, if all siblings are tombstones or have expired on
    /// every node's clock.
    fn gc_entry(&self, stored: Bytes, record: &Bytes) -> Option<(GcCandidate, Wall)> {
        let RecordHead { siblings, context, .. } = decode_head(record).ok()?;
        let now = self.env.clock.wall();
        let expired = |at: Wall| self.identity.is_clock_confirmed() && Horizon(at.0).is_past(now, self.drift);
        let gone = siblings.iter().all(|sibling| sibling.is_tombstone || sibling.expires_at.is_some_and(expired));
        if !gone {
            return None;
        }

        let object = decode_object(record.clone()).ok().filter(|object| !must_outlast_gc(object))?;
        let written = context.greatest_stamp().map(|stamp| stamp.wall() + object.extra_gc_grace());
        let since = siblings.iter().filter_map(|sibling| sibling.expires_at).chain(written).max();
        let dots = siblings.iter().map(|sibling| sibling.dot).collect();
        Some((GcCandidate { stored, digest: Some(digest_of_record(record)), dots }, since.unwrap_or_default()))
    }

    fn drop_round(&self, partition: PartitionId, id: GcRoundId) -> Result<Result<u64, NoSuchRound>, ReplicaError> {
        self.check_writable()?;
        let before = self.gc_states.of(partition).unwrap_or_default();
        let mut gc_state = (*before).clone();
        let Ok(listed) = gc_state.drop_round(id).cloned() else { return Ok(Err(NoSuchRound)) };
        if gc_state == *before {
            return Ok(Ok(0));
        }
        self.remove_dots(partition, &listed, gc_state).map(Ok)
    }

    /// Removes the `listed` dots in one batch with `gc_state`, and returns the number of keys changed.
    fn remove_dots(
        &self,
        partition: PartitionId,
        listed: &BTreeMap<Bytes, Vec<Dot>>,
        gc_state: GcState,
    ) -> Result<u64, ReplicaError> {
        let (mut loaded, mut floor): (BTreeMap<Bytes, Loaded>, Stamp) = Default::default();
        let mut dropped = 0;
        let mut retired = 0;
        for (stored, dots) in listed {
            let Some((name, generation)) = name_of(stored) else { continue };
            let place = Place::of(self.grid(), &name, generation);
            floor = dots.iter().map(|dot| dot.stamp).fold(floor, Stamp::max);
            // An unreadable record is recovered from other replicas, which have dropped or filter these dots.
            let Ok(entry) = self.load(&mut loaded, &place) else { continue };
            let Some(left) = entry.object.without(dots, dots) else { continue };
            if left.is_empty() {
                floor = floor.max(entry.object.greatest_stamp().unwrap_or_default());
            }
            if left.siblings().len() < entry.object.siblings().len() {
                dropped += 1;
            } else {
                retired += (entry.object.context().len() - left.context().len()) as u64;
            }
            let class = self.classes.of(&bucket_prefix_of(stored));
            self.charge_space(entry.put(left, &place, class));
        }

        let floor = if self.env.buggify.injects(Bug::DropKeepsWatermark) { Stamp::default() } else { floor };
        self.forget_requests(floor);
        let touched = loaded.values().filter(|entry| entry.is_dirty()).count() as u64;
        let mut batch = self.batch_of(loaded, Batch::new());
        if let Some((key, value)) = self.identity.gc_watermark_entry(partition, floor) {
            batch.put(Keyspace::Meta, key, value);
        }
        self.commit_gc_state(partition, gc_state, batch, Durability::Flush)?;

        self.identity.raise_gc_watermark(partition, floor);
        self.metrics.collect.dropped.inc_by(dropped);
        self.metrics.collect.retired.inc_by(retired);
        Ok(touched)
    }

    /// Returns the GC epoch that labels this thread's reads of a partition.
    pub(in crate::dynamo::replica) fn epoch(&self, partition: PartitionId) -> Epoch {
        self.gc_states.read_epoch(partition, &self.health)
    }

    /// Returns the GC epoch for a write that this node versions as a fallback and stores only as a hint.
    pub(in crate::dynamo::replica) fn hint_epoch(&self, place: &Place) -> Epoch {
        let drained = self.gc_states.of(place.partition).map_or(Epoch::FIRST, |gc_state| gc_state.drained());
        self.gc_states.epoch(place.partition).max(drained).max(self.gc_states.bucket_rounds.of(&place.stored).drained)
    }

    pub(in crate::dynamo::replica) fn record_peer_epochs(
        &self,
        partition: PartitionId,
        sealed: Epoch,
        drained: Epoch,
    ) -> Result<(), ReplicaError> {
        let before = self.gc_states.of(partition).unwrap_or_default();
        let mut gc_state = (*before).clone();
        gc_state.observe_epochs(sealed, drained);
        if gc_state == *before {
            Ok(())
        } else {
            self.commit_gc_state(partition, gc_state, Batch::new(), Durability::Flush)
        }
    }

    /// Rejects a hint whose object was read under too old a GC epoch.
    pub(in crate::dynamo::replica) fn check_hint_epoch(&self, place: &Place, read: Epoch) -> Result<(), ReplicaError> {
        let drained = self.gc_states.bucket_rounds.of(&place.stored).drained;
        if read < drained {
            return self.count_rejection(Err(StaleEpochError { read, sealed: drained }));
        }
        let gc_state = self.gc_states.of(place.partition);
        self.count_rejection(gc_state.map_or(Ok(()), |gc_state| gc_state.check_new_hint(read)))
    }

    /// Checks that this node may act as a fallback for a partition and add to an existing hint of epoch `kept`. Fails
    /// after a rollback, which loses the record of drained epochs.
    pub(in crate::dynamo::replica) fn check_fallback_allowed(
        &self,
        partition: PartitionId,
        kept: Option<Epoch>,
    ) -> Result<(), ReplicaError> {
        if self.env.buggify.injects(Bug::RolledBackNodeActsAsFallback) {
            return Ok(());
        }
        if self.health.is_rolled_back(partition) {
            return Err(ReplicaError::Syncing);
        }
        let gc_state = kept.and_then(|kept| Some((kept, self.gc_states.of(partition)?)));
        self.count_rejection(gc_state.map_or(Ok(()), |(kept, gc_state)| gc_state.check_stored_hint(kept)))
    }

    fn count_rejection(&self, validation: Result<(), StaleEpochError>) -> Result<(), ReplicaError> {
        validation.map_err(|old| {
            self.metrics.collect.refused.inc();
            ReplicaError::TooOld(old)
        })
    }

    /// Checks an incoming object's GC epoch and strips collected dots. Also returns whether the object is unchanged.
    pub(in crate::dynamo::replica) fn filter_incoming(
        &self,
        place: &Place,
        read: Epoch,
        cause: MergeCause,
        incoming: Object,
    ) -> Result<(Object, bool), ReplicaError> {
        if !self.env.buggify.injects(Bug::AcceptSealedEpoch) {
            self.count_rejection(self.gc_states.check_read_epoch(place, read, cause))?;
        }
        Ok(self.gc_states.strip_collected(place, incoming, GcState::strip_incoming))
    }
}
