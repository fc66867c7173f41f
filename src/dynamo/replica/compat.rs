//! Adapters and hidden aliases that keep released names compiling. New code must not use them.

use std::time::Duration;

use super::{LocalWrite, Place};
use crate::protocol::causality::{self, ExpiryChange, MergeRules};
use crate::protocol::types::{Mono, StoreId};

#[doc(hidden)]
pub use crate::dynamo::replica::{
    BucketFn as OfBucket, ClientWriteRequest as MintRequest, DiskSpaceTracker as Room, GcCandidates as Deletions,
    HintStats as HintBook, HintedObject as Kept, InvalidInventory as NoInventory, LocalListEntry as Listed,
    LocalListQuery as ListWanted, MergeCause as Cause, PendingWrite as Minting, ReplicaError as Fault,
    TargetHintStats as Waiting, ValueHintRequest as KeepRequest, VersionedWrite as Coordinated,
    WriteBlockReason as Bar,
};

/// A client write that this node is to assign a version (dot) and store.
#[derive(Clone, Debug)]
pub struct ClientWriteRequest {
    /// The object's storage location.
    pub place: Place,
    /// The new value and the versions it supersedes.
    pub write: causality::Write,
    /// The bucket's merge rules.
    pub rules: MergeRules,
    /// Placement class of the bucket ([`Layout::class_of`](crate::protocol::ring::Layout::class_of)).
    pub class: u16,
    /// Sibling limit, enforced only if the write increases the count.
    pub max_siblings: usize,
    /// Maximum size of the resulting record in bytes.
    pub max_object: usize,
    /// Time after which the write is rejected if it has not started.
    pub deadline: Mono,
    /// Whether to flush before replying, regardless of the node's durability setting.
    pub flush: bool,
    /// The replica that this node is a fallback for, or `None` if this node is itself a replica.
    pub stands_for: Option<StoreId>,
}

impl From<ClientWriteRequest> for LocalWrite {
    fn from(request: ClientWriteRequest) -> Self {
        Self {
            place: request.place,
            change: request.write,
            rules: request.rules,
            class: request.class,
            max_siblings: request.max_siblings,
            max_object: request.max_object,
            deadline: request.deadline,
            flush: request.flush,
            fallback_for: request.stands_for,
            replaces: None,
            first_attempt: None,
            expiry: ExpiryChange::Replace,
            behind: Duration::ZERO,
        }
    }
}

#[doc(hidden)]
impl crate::dynamo::replica::Health {
    pub fn is_well(&self) -> bool {
        self.is_healthy()
    }
    pub fn room(&self) -> &crate::dynamo::replica::DiskSpaceTracker {
        self.disk_space()
    }
    pub fn doubt(&self, partition: crate::protocol::types::PartitionId) -> Option<u64> {
        self.resync_token(partition)
    }
    pub fn is_forgetful(&self, partition: crate::protocol::types::PartitionId) -> bool {
        self.is_rolled_back(partition)
    }
}

#[doc(hidden)]
impl crate::dynamo::replica::Identity {
    pub const fn last_life(&self) -> crate::protocol::causality::PreviousRun {
        self.previous_run()
    }
    pub fn barred(&self) -> Option<crate::dynamo::replica::WriteBlockReason> {
        self.write_block_reason()
    }
    pub fn clock_is_right(&self) -> bool {
        self.is_clock_confirmed()
    }
    pub fn began_ahead(&self, apart: std::time::Duration) -> bool {
        self.is_lease_ahead(apart)
    }
    pub fn clock_started_ahead(&self, apart: std::time::Duration) -> bool {
        self.is_lease_ahead(apart)
    }
    pub fn disowns(&self, generation: u64, boot: u64) -> bool {
        self.is_foreign_run(generation, boot)
    }
    pub fn settle(
        &self,
        start: crate::protocol::causality::StartupDecision,
    ) -> Result<(), crate::platform::storage::StorageError> {
        self.apply_startup_decision(start)
    }
    pub fn new_tenure(
        &self,
        partition: crate::protocol::types::PartitionId,
    ) -> Result<(), crate::platform::storage::StorageError> {
        self.renew_ownership_id(partition)
    }
    pub fn new_tenures(
        &self,
        partitions: &[crate::protocol::types::PartitionId],
    ) -> Result<(), crate::platform::storage::StorageError> {
        self.renew_ownership_ids(partitions)
    }
    pub fn acts_as(&self, partition: crate::protocol::types::PartitionId) -> crate::protocol::types::ActorId {
        self.actor_id(partition)
    }
    pub fn bar(&self, why: crate::dynamo::replica::WriteBlockReason) -> bool {
        self.block_writes(why)
    }
    pub fn lift(&self, why: crate::dynamo::replica::WriteBlockReason) -> bool {
        self.unblock_writes(why)
    }
}

#[doc(hidden)]
impl crate::dynamo::replica::Replica {
    pub fn read_at_once(
        &self,
        place: &crate::dynamo::replica::Place,
    ) -> Option<Result<Option<bytes::Bytes>, crate::dynamo::replica::ReplicaError>> {
        self.read_cached(place)
    }
    pub async fn settle_threads(&self) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.wait_for_queued_operations().await
    }
    pub async fn weigh(
        &self,
        partitions: u32,
        buckets: Vec<crate::protocol::types::Bucket>,
    ) -> Option<(u64, Vec<u64>)> {
        self.estimate_sizes(partitions, buckets).await
    }
    pub fn mint(
        &self,
        request: ClientWriteRequest,
    ) -> Result<crate::dynamo::replica::PendingWrite, crate::dynamo::replica::ReplicaError> {
        self.submit_write(request)
    }
    pub async fn keep_hint(
        &self,
        request: crate::dynamo::replica::ValueHintRequest,
    ) -> Result<bool, crate::dynamo::replica::ReplicaError> {
        self.store_value_hint(request).await
    }
    pub async fn kept(
        &self,
        place: crate::dynamo::replica::Place,
        rules: crate::protocol::causality::MergeRules,
    ) -> Result<Option<(bytes::Bytes, u64)>, crate::dynamo::replica::ReplicaError> {
        self.read_value_hints(place, rules).await
    }
    pub async fn end_hint(
        &self,
        target: crate::protocol::types::StoreId,
        stored: bytes::Bytes,
        revision: crate::protocol::types::Digest,
        why: crate::dynamo::replica::HintEnd,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.remove_hint(target, stored, revision, why).await
    }
    pub async fn leave_hints(
        &self,
        place: crate::dynamo::replica::Place,
        revision: crate::protocol::types::Digest,
        targets: Vec<crate::protocol::types::StoreId>,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.store_reference_hints(place, revision, targets).await
    }
    pub async fn leave_hints_since(
        &self,
        place: crate::dynamo::replica::Place,
        revision: crate::protocol::types::Digest,
        targets: Vec<crate::protocol::types::StoreId>,
        since: Option<crate::protocol::types::Wall>,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.store_reference_hints_since(place, revision, targets, since).await
    }
    pub fn leftover_epoch(&self, partition: crate::protocol::types::PartitionId) -> crate::protocol::gc::Epoch {
        self.unowned_epoch(partition)
    }
    pub fn forget_dropped(
        &self,
        place: &crate::dynamo::replica::Place,
        shown: &mut crate::protocol::causality::VersionVector,
    ) {
        self.strip_collected_dots(place, shown)
    }
    pub fn has_vote(&self, partition: crate::protocol::types::PartitionId) -> bool {
        self.counts_toward_quorum(partition)
    }
    pub fn is_behind(
        &self,
        partition: crate::protocol::types::PartitionId,
        sealed: crate::protocol::gc::Epoch,
    ) -> bool {
        self.missed_sealed_epoch(partition, sealed)
    }
    pub async fn start_over(
        &self,
        partition: crate::protocol::types::PartitionId,
        transfer: crate::protocol::gc::GcStateTransfer,
        sealed: crate::protocol::gc::Epoch,
        shared: crate::dynamo::replica::BucketFn<bool>,
    ) -> Result<u64, crate::dynamo::replica::ReplicaError> {
        self.reset_partition(partition, transfer, sealed, shared).await
    }
    pub fn holds_nothing(
        &self,
        partition: crate::protocol::types::PartitionId,
    ) -> Result<bool, crate::dynamo::replica::ReplicaError> {
        self.is_partition_empty(partition)
    }
    pub async fn new_tenures(
        &self,
        partitions: Vec<crate::protocol::types::PartitionId>,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.renew_ownership_ids(partitions).await
    }
    pub async fn forget_covered(
        &self,
        partition: crate::protocol::types::PartitionId,
        covered: Vec<(bytes::Bytes, crate::protocol::types::Digest)>,
        spared: crate::dynamo::replica::BucketFn<bool>,
    ) -> Result<u64, crate::dynamo::replica::ReplicaError> {
        self.delete_if_unchanged(partition, covered, spared).await
    }
    pub fn went_back(&self) -> Result<bool, crate::dynamo::replica::ReplicaError> {
        self.needs_rollback_recovery()
    }
    pub async fn survey(
        &self,
        wanted: crate::protocol::merkle::MerkleReadPlan,
        params: &crate::protocol::merkle::CompareParams,
    ) -> Result<Option<crate::protocol::merkle::MerkleReadResult>, crate::dynamo::replica::ReplicaError> {
        self.merkle_scan(wanted, params).await
    }
    pub async fn hung_elsewhere(
        &self,
        partition: crate::protocol::types::PartitionId,
        wanted: std::sync::Arc<std::collections::BTreeMap<crate::Bucket, u16>>,
    ) -> Result<Vec<crate::Bucket>, crate::dynamo::replica::ReplicaError> {
        self.misclassified_buckets(partition, wanted).await
    }
    pub async fn hang(
        &self,
        partition: crate::protocol::types::PartitionId,
        bucket: &crate::Bucket,
        class: u16,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.reclassify(partition, bucket, class).await
    }
    pub fn heard(&self, partition: crate::protocol::types::PartitionId) -> crate::protocol::gc::Epoch {
        self.highest_known_sealed(partition)
    }
    pub async fn hear(
        &self,
        partition: crate::protocol::types::PartitionId,
        sealed: crate::protocol::gc::Epoch,
        drained: crate::protocol::gc::Epoch,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.record_peer_epochs(partition, sealed, drained).await
    }
    pub fn still_takes_out(&self, partition: crate::protocol::types::PartitionId) -> bool {
        self.still_filters_dots(partition)
    }
    pub fn begins_under(&self, version: u64) -> (bytes::Bytes, bytes::Bytes) {
        self.set_first_layout(version)
    }
    pub async fn begin_anew(
        &self,
        partition: crate::protocol::types::PartitionId,
        layout: u64,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.begin_ownership(partition, layout).await
    }
    pub async fn keeps_nothing(
        &self,
        partition: crate::protocol::types::PartitionId,
    ) -> Result<bool, crate::dynamo::replica::ReplicaError> {
        self.has_no_hinted_objects(partition).await
    }
    pub fn lesson(
        &self,
        partition: crate::protocol::types::PartitionId,
    ) -> Option<crate::protocol::gc::GcStateTransfer> {
        self.export_gc_state(partition)
    }
    pub async fn learn(
        &self,
        partition: crate::protocol::types::PartitionId,
        lesson: crate::protocol::gc::GcStateTransfer,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.import_gc_state(partition, lesson).await
    }
    pub async fn distrust(
        &self,
        partition: crate::protocol::types::PartitionId,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.flag_rollback(partition).await
    }
    pub fn looks_for_deletions(&self, partition: crate::protocol::types::PartitionId) {
        self.begin_gc_scan(partition)
    }
    pub fn keeps_deletions(&self, partition: crate::protocol::types::PartitionId) {
        self.request_gc_scan(partition)
    }
    pub async fn unremember(&self, keys: Vec<bytes::Bytes>) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.delete_meta(keys).await
    }
    pub async fn heeded_going_back(&self) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.clear_rollback_flag().await
    }
    pub fn takes_nothing_back(&self) -> bool {
        self.snapshot_in_progress()
    }
    pub fn hears_of_snapshot(&self) {
        self.record_snapshot_contact()
    }
    pub fn silence_of_snapshot(&self) -> std::time::Duration {
        self.time_since_snapshot_contact()
    }
    pub async fn read_to_mend(
        &self,
        place: crate::dynamo::replica::Place,
    ) -> Result<Option<bytes::Bytes>, crate::dynamo::replica::ReplicaError> {
        self.read_for_recovery(place).await
    }
    pub async fn suspect(&self, place: crate::dynamo::replica::Place) {
        self.quarantine_key(place).await
    }
    pub async fn remember(
        &self,
        entries: Vec<(bytes::Bytes, bytes::Bytes)>,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.persist_meta(entries).await
    }
    pub async fn unmark(
        &self,
        partition: crate::protocol::types::PartitionId,
        mark_count: u64,
    ) -> Result<(), crate::dynamo::replica::ReplicaError> {
        self.clear_mark_if_unchanged(partition, mark_count).await
    }
}

#[doc(hidden)]
impl crate::dynamo::replica::DiskSpaceTracker {
    pub fn is_short(&self) -> bool {
        self.is_below_reserve()
    }
    pub fn keep_back(&self, reserve: crate::dynamo::replica::Reserve) {
        self.set_reserve(reserve)
    }
}

#[doc(hidden)]
impl crate::dynamo::replica::HintStats {
    pub fn owed(&self) -> u64 {
        self.quorum_counted()
    }
    pub fn left_by(&self, target: crate::protocol::types::StoreId, at: crate::protocol::types::Wall) -> u64 {
        self.count_created_until(target, at)
    }
}

#[doc(hidden)]
impl crate::dynamo::replica::PendingWrite {
    pub async fn minted(
        &mut self,
    ) -> Result<crate::dynamo::replica::VersionedWrite, crate::dynamo::replica::ReplicaError> {
        self.versioned().await
    }
}
