//! Hidden aliases that keep released names compiling. New code must not use them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::platform::storage::{Copies, CopySize};
use crate::protocol::causality::{MergeRules, PreviousRun, StartupDecision, VersionVector};
use crate::protocol::gc::{Epoch, GcMarkError, GcRound, GcRoundId, GcStateTransfer, GcStatus, NoSuchRound};
use crate::protocol::merkle::{CompareParams, MerkleReadPlan, MerkleReadResult, Tree};
use crate::protocol::snapshot::SnapshotParticipant;
use crate::protocol::types::{ActorId, Bucket, Digest, StoreId, Wall};

#[doc(hidden)]
pub use crate::dynamo::replica::{
    BucketFn as OfBucket, ClientWriteRequest as MintRequest, DiskSpaceTracker as Room, GcCandidates as Deletions,
    HintStats as HintBook, HintedObject as Kept, InvalidInventory as NoInventory, LocalListEntry as Listed,
    LocalListQuery as ListWanted, MergeCause as Cause, PendingWrite as Minting, ReplicaError as Fault,
    TargetHintStats as Waiting, ValueHintRequest as KeepRequest, VersionedWrite as Coordinated,
    WriteBlockReason as Bar,
};

#[doc(hidden)]
impl Health {
    pub fn is_well(&self) -> bool {
        self.is_healthy()
    }
    pub fn room(&self) -> &DiskSpaceTracker {
        self.disk_space()
    }
    pub fn doubt(&self, partition: PartitionId) -> Option<u64> {
        self.resync_token(partition)
    }
    pub fn is_forgetful(&self, partition: PartitionId) -> bool {
        self.is_rolled_back(partition)
    }
}

#[doc(hidden)]
impl Identity {
    pub const fn last_life(&self) -> PreviousRun {
        self.previous_run()
    }
    pub fn barred(&self) -> Option<WriteBlockReason> {
        self.write_block_reason()
    }
    pub fn clock_is_right(&self) -> bool {
        self.is_clock_confirmed()
    }
    pub fn began_ahead(&self, apart: Duration) -> bool {
        self.is_lease_ahead(apart)
    }
    pub fn clock_started_ahead(&self, apart: Duration) -> bool {
        self.is_lease_ahead(apart)
    }
    pub fn disowns(&self, generation: u64, boot: u64) -> bool {
        self.is_foreign_run(generation, boot)
    }
    pub fn settle(&self, start: StartupDecision) -> Result<(), StorageError> {
        self.apply_startup_decision(start)
    }
    pub fn new_tenure(&self, partition: PartitionId) -> Result<(), StorageError> {
        self.renew_ownership_id(partition)
    }
    pub fn new_tenures(&self, partitions: &[PartitionId]) -> Result<(), StorageError> {
        self.renew_ownership_ids(partitions)
    }
    pub fn acts_as(&self, partition: PartitionId) -> ActorId {
        self.actor_id(partition)
    }
    pub fn bar(&self, why: WriteBlockReason) -> bool {
        self.block_writes(why)
    }
    pub fn lift(&self, why: WriteBlockReason) -> bool {
        self.unblock_writes(why)
    }
}

#[doc(hidden)]
impl Replica {
    pub fn snapshot_part<T>(&self, change: impl FnOnce(&mut SnapshotParticipant) -> T) -> T {
        self.recovery().snapshot_part(change)
    }
    pub async fn with_copies<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn Copies) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.recovery().with_copies(job).await
    }
    pub fn read_at_once(&self, place: &Place) -> Option<Result<Option<Bytes>, ReplicaError>> {
        self.read_cached(place)
    }
    pub fn mint(&self, request: ClientWriteRequest) -> Result<PendingWrite, ReplicaError> {
        self.submit_write(request)
    }
    pub async fn keep_hint(&self, request: ValueHintRequest) -> Result<bool, ReplicaError> {
        self.store_value_hint(request).await
    }
    pub async fn kept(&self, place: Place, rules: MergeRules) -> Result<Option<(Bytes, u64)>, ReplicaError> {
        self.read_value_hints(place, rules).await
    }
    pub async fn end_hint(
        &self,
        target: StoreId,
        stored: Bytes,
        revision: Digest,
        why: HintEnd,
    ) -> Result<(), ReplicaError> {
        self.remove_hint(target, stored, revision, why).await
    }
    pub async fn leave_hints(&self, place: Place, revision: Digest, targets: Vec<StoreId>) -> Result<(), ReplicaError> {
        self.store_reference_hints(place, revision, targets).await
    }
    pub async fn leave_hints_since(
        &self,
        place: Place,
        revision: Digest,
        targets: Vec<StoreId>,
        since: Option<Wall>,
    ) -> Result<(), ReplicaError> {
        self.store_reference_hints_since(place, revision, targets, since).await
    }
    pub async fn read_to_mend(&self, place: Place) -> Result<Option<Bytes>, ReplicaError> {
        self.read_for_recovery(place).await
    }
    pub async fn suspect(&self, place: Place) {
        self.quarantine_key(place).await
    }
    pub async fn remember(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), ReplicaError> {
        self.persist_meta(entries).await
    }
    pub async fn unmark(&self, partition: PartitionId, mark_count: u64) -> Result<(), ReplicaError> {
        self.clear_mark_if_unchanged(partition, mark_count).await
    }
}

#[doc(hidden)]
impl DiskSpaceTracker {
    pub fn is_short(&self) -> bool {
        self.is_below_reserve()
    }
    pub fn keep_back(&self, reserve: Reserve) {
        self.set_reserve(reserve)
    }
}

#[doc(hidden)]
impl HintStats {
    pub fn owed(&self) -> u64 {
        self.quorum_counted()
    }
    pub fn left_by(&self, target: StoreId, at: Wall) -> u64 {
        self.count_created_until(target, at)
    }
}

#[doc(hidden)]
impl PendingWrite {
    pub async fn minted(&mut self) -> Result<VersionedWrite, ReplicaError> {
        self.versioned().await
    }
}

/// Keeps the released names of methods that now belong to a part of the replica. The first name is the current one.
macro_rules! forward {
    ($part:ident; $($kind:ident $method:ident $(, $alias:ident)* ($($arguments:tt)*) $(-> $result:ty)?;)*) => {
        #[doc(hidden)]
        impl Replica {
            $(forward!(@each $kind $part $method [$method $($alias)*] (($($arguments)*) $($result)?));)*
        }
    };
    (@each $kind:ident $part:ident $method:ident [$($name:ident)*] $signature:tt) => {
        $(forward!(@$kind $part $method $name $signature);)*
    };
    (@fn $part:ident $method:ident $name:ident (($($argument:ident: $type:ty),*) $($result:ty)?)) => {
        pub fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.$part().$method($($argument),*)
        }
    };
    (@async $part:ident $method:ident $name:ident (($($argument:ident: $type:ty),*) $result:ty)) => {
        pub async fn $name(&self, $($argument: $type),*) -> $result {
            self.$part().$method($($argument),*).await
        }
    };
}

forward! {
    upkeep;
    async misclassified_buckets, hung_elsewhere(partition: PartitionId, wanted: Arc<BTreeMap<Bucket, u16>>) -> Result<Vec<Bucket>, ReplicaError>;
    async reclassify, hang(partition: PartitionId, bucket: &Bucket, class: u16) -> Result<(), ReplicaError>;
    async renew_ownership_ids, new_tenures(partitions: Vec<PartitionId>) -> Result<(), ReplicaError>;
    async forget(partition: PartitionId, filter: BucketFn<bool>) -> Result<u64, ReplicaError>;
    async delete_if_unchanged, forget_covered(partition: PartitionId, covered: Vec<(Bytes, Digest)>, spared: BucketFn<bool>) -> Result<u64, ReplicaError>;
    async drop_before(partition: PartitionId, bucket: &Bucket, generation: u64) -> Result<(u64, bool), ReplicaError>;
    async digests(partition: PartitionId, after: Bytes, to: Bytes, max: usize) -> Result<DigestPage, ReplicaError>;
    async flush() -> Result<(), ReplicaError>;
    async delete_meta, unremember(keys: Vec<Bytes>) -> Result<(), ReplicaError>;
    fn needs_rollback_recovery, went_back() -> Result<bool, ReplicaError>;
    async clear_rollback_flag, heeded_going_back() -> Result<(), ReplicaError>;
    async expire(partition: PartitionId, after: Bytes) -> Result<(u64, Option<Bytes>), ReplicaError>;
    async leaves(partition: PartitionId) -> Result<Leaves, ReplicaError>;
    async recompute(partition: PartitionId, leaves: BTreeSet<Bytes>) -> Result<u64, ReplicaError>;
    async scrub(partition: PartitionId, after: Bytes) -> Result<Scrubbed, ReplicaError>;
}

forward! {
    gc;
    fn epoch(partition: PartitionId) -> Epoch;
    fn unowned_epoch, leftover_epoch(partition: PartitionId) -> Epoch;
    fn sealed(partition: PartitionId) -> Epoch;
    fn highest_known_sealed, heard(partition: PartitionId) -> Epoch;
    async record_peer_epochs, hear(partition: PartitionId, sealed: Epoch, drained: Epoch) -> Result<(), ReplicaError>;
    fn rounds(partition: PartitionId) -> GcStatus;
    fn unfinished_rounds() -> Vec<PartitionId>;
    fn strip_collected_dots, forget_dropped(place: &Place, shown: &mut VersionVector);
    fn still_filters_dots, still_takes_out(partition: PartitionId) -> bool;
    fn follow_layout(version: u64, gained: BTreeSet<PartitionId>);
    async close_rounds(version: u64) -> Result<(), ReplicaError>;
    fn set_first_layout, begins_under(version: u64) -> (Bytes, Bytes);
    async begin_ownership, begin_anew(partition: PartitionId, layout: u64) -> Result<(), ReplicaError>;
    fn counts_toward_quorum, has_vote(partition: PartitionId) -> bool;
    async mark(partition: PartitionId, round: GcRound, live: Option<u64>, owns: BucketFn<bool>) -> Result<Result<(), GcMarkError>, ReplicaError>;
    async drain(partition: PartitionId, epoch: Epoch) -> Result<bool, ReplicaError>;
    async has_no_hinted_objects, keeps_nothing(partition: PartitionId) -> Result<bool, ReplicaError>;
    async seal(partition: PartitionId, id: GcRoundId) -> Result<Result<(), NoSuchRound>, ReplicaError>;
    async forget_round(partition: PartitionId, id: GcRoundId, abandoned: bool) -> Result<(), ReplicaError>;
    fn export_gc_state, lesson(partition: PartitionId) -> Option<GcStateTransfer>;
    async import_gc_state, learn(partition: PartitionId, transfer: GcStateTransfer) -> Result<(), ReplicaError>;
    fn missed_sealed_epoch, is_behind(partition: PartitionId, sealed: Epoch) -> bool;
    async flag_rollback, distrust(partition: PartitionId) -> Result<(), ReplicaError>;
    async refuse_before(partition: PartitionId, sealed: Epoch) -> Result<(), ReplicaError>;
    async reset_partition, start_over(partition: PartitionId, transfer: GcStateTransfer, sealed: Epoch, shared: BucketFn<bool>) -> Result<u64, ReplicaError>;
    async drop_round(partition: PartitionId, id: GcRoundId) -> Result<Result<u64, NoSuchRound>, ReplicaError>;
    fn is_partition_empty, holds_nothing(partition: PartitionId) -> Result<bool, ReplicaError>;
    fn may_hold_deletions(partition: PartitionId) -> bool;
    fn begin_gc_scan, looks_for_deletions(partition: PartitionId);
    fn request_gc_scan, keeps_deletions(partition: PartitionId);
    async deletions(partition: PartitionId, after: Bytes, before: Wall, few: Option<usize>, includes_bucket: BucketFn<bool>) -> Result<GcCandidates, ReplicaError>;
}

forward! {
    recovery;
    fn first_hour() -> u32;
    async trees(partitions: &[PartitionId], params: &CompareParams) -> Result<Vec<(PartitionId, Tree)>, ReplicaError>;
    async merkle_scan, survey(wanted: MerkleReadPlan, params: &CompareParams) -> Result<Option<MerkleReadResult>, ReplicaError>;
    async page(partition: PartitionId, after: Bytes, max_bytes: usize, inventory: Inventory) -> Result<PartitionPage, ReplicaError>;
    async inventory(partition: PartitionId, after: Bytes, max_bytes: usize) -> Result<(Inventory, usize), ReplicaError>;
    async mark_synced(partition: PartitionId, resync_token: u64) -> Result<bool, ReplicaError>;
    async roll_back() -> Result<(), ReplicaError>;
    fn snapshot_in_progress, takes_nothing_back() -> bool;
    fn record_snapshot_contact, hears_of_snapshot();
    fn time_since_snapshot_contact, silence_of_snapshot() -> Duration;
    fn copy_weight() -> CopySize;
    fn note_copy_weight(weight: CopySize);
    async wait_for_queued_operations, settle_threads() -> Result<(), ReplicaError>;
    async estimate_sizes, weigh(partitions: u32, buckets: Vec<Bucket>) -> Option<(u64, Vec<u64>)>;
}
