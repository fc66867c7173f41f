//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::ring::ChainView as View;
#[doc(hidden)]
pub use crate::protocol::ring::changes::bootstrap as founding;
#[doc(hidden)]
pub use crate::protocol::ring::changes::validation as judge;

pub(super) mod auto_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::auto::{
        AutoChangeInputs as Seen, AutoChangeReason as Why, JoinDeclined as Declined, idle_members as idle,
        next_auto_change as wish,
    };
}

pub(super) mod buckets_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::settings::buckets::BucketLayoutSpec as Wanted;
}

pub(super) mod change_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::change::{
        SuccessorError as NotNow, SuccessorKind as Kind, check_buckets_keep_owners as keeps_owners,
        classify_successor as judge_successor, repeat_newest as same_again,
    };
}

pub(super) mod bootstrap_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::bootstrap::{
        Bootstrap as Founding, BootstrapParams as Terms, BootstrapStep as Step, DirectoryContents as Directory,
        ProbeAnswer as Tell, ProbeResult as Heard, bootstrapped_by_mistake as founded_aside,
        single_node_warning as lonely,
    };
}

pub(super) mod validation_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::validation::{
        LayoutRejection as Refusal, LayoutRejectionReason as Unfit, RequestLayouts as Named,
    };
}

pub(super) mod live_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::live::{
        ChainView as View, LayoutReplicaSet as LayoutHolders, PendingStep as Awaited, RegionReplicaSet as HoldersIn,
        replicas_of as holders,
    };
}

pub(super) mod operations_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::operations::progress as follow;
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::operations::{
        MemberTransition as Change, PartitionMoves as Moved, PlanError as Refused, PlanImpact as Report,
        PlanInputs as Facts, data_loss_of_successor as loses,
    };
}

pub(super) mod operations_progress_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::operations::progress::LayoutChangeStage as Stage;
}

pub(super) mod planner_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::planning::planner::initial_layout as found;
}

pub(super) mod report_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::planning::report::PlacementStatsAtN as FiguresAtN;
}

pub(super) mod restored_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::restored::{AddressOverrides as Moved, RestoredLayouts as Restored};
}

pub(super) mod risk_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::risk::{
        ReplicaShortfall as Short, data_loss_risks as may_lose, unavailable_partitions as too_thin,
    };
}

pub(super) mod sync_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::sync::{
        FinishedTransfers as Merged, PendingTransfer as Gain, must_clear_partition as starts_afresh,
        must_resync as merges_anew,
    };
}

pub(super) mod trackers_aliases {
    #[doc(hidden)]
    pub use crate::protocol::ring::changes::trackers::TrackerUpdate as HeardTracker;
}

#[doc(hidden)]
impl crate::protocol::ring::BucketSettings {
    pub const fn only_remembers(&self) -> bool {
        self.is_placeholder()
    }
    pub fn kept_in(&self, layout: &crate::protocol::ring::Layout) -> usize {
        self.effective_n(layout)
    }
}

#[doc(hidden)]
impl crate::protocol::ring::Chain {
    pub fn founded(first: crate::protocol::ring::Layout) -> Self {
        Self::bootstrapped(first)
    }
    pub const fn ended(&self) -> &std::collections::BTreeSet<crate::protocol::types::StoreId> {
        self.removed_stores()
    }
    pub fn deciders(&self) -> Vec<(crate::protocol::types::NodeId, crate::protocol::types::StoreId)> {
        self.voters()
    }
    pub fn some_do_not_decide(&self) -> bool {
        self.has_non_voters()
    }
    pub fn follows(&self, next: &crate::protocol::ring::Layout) -> Result<(), crate::protocol::ring::ChainError> {
        self.check_successor(next)
    }
}

#[doc(hidden)]
impl crate::protocol::ring::Mode {
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::protocol::ring::Role {
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::protocol::ring::Trackers {
    pub fn hear(
        &mut self,
        me: crate::protocol::types::StoreId,
        live_from: u64,
        store: crate::protocol::types::StoreId,
        tracker: &crate::protocol::ring::Tracker,
    ) -> crate::protocol::ring::changes::trackers::TrackerUpdate {
        self.merge_received(me, live_from, store, tracker)
    }
}

#[doc(hidden)]
impl crate::protocol::ring::ChainView<'_> {
    pub fn judge_write(
        &self,
        named: crate::protocol::ring::changes::validation::RequestLayouts<'_>,
        partition: crate::protocol::types::PartitionId,
        bucket: Option<&crate::Bucket>,
    ) -> Result<Vec<u64>, crate::protocol::ring::changes::validation::LayoutRejection> {
        self.validate_write(named, partition, bucket)
    }
    pub fn judge_hint(
        &self,
        named: crate::protocol::ring::changes::validation::RequestLayouts<'_>,
        partition: crate::protocol::types::PartitionId,
        bucket: Option<&crate::Bucket>,
        owner: crate::protocol::types::StoreId,
    ) -> Result<Vec<u64>, crate::protocol::ring::changes::validation::LayoutRejection> {
        self.validate_hint(named, partition, bucket, owner)
    }
    pub fn judge_read(
        &self,
        named: crate::protocol::ring::changes::validation::RequestLayouts<'_>,
        merged: &crate::protocol::ring::changes::sync::FinishedTransfers,
        partition: crate::protocol::types::PartitionId,
        bucket: Option<&crate::Bucket>,
    ) -> Result<u64, crate::protocol::ring::changes::validation::LayoutRejection> {
        self.validate_read(named, merged, partition, bucket)
    }
    pub fn behind(&self) -> crate::protocol::ring::changes::validation::LayoutRejection {
        self.reject_outdated()
    }
    pub fn to_merge(
        &self,
        merged: &crate::protocol::ring::changes::sync::FinishedTransfers,
    ) -> Vec<crate::protocol::ring::changes::sync::PendingTransfer> {
        self.pending_transfers(merged)
    }
    pub fn may_claim(
        &self,
        merged: &crate::protocol::ring::changes::sync::FinishedTransfers,
    ) -> std::collections::BTreeSet<u64> {
        self.newly_synced_versions(merged)
    }
    pub fn holds(
        &self,
        merged: &crate::protocol::ring::changes::sync::FinishedTransfers,
        version: u64,
        partition: crate::protocol::types::PartitionId,
        bucket: Option<&crate::Bucket>,
    ) -> bool {
        self.is_synced_owner(merged, version, partition, bucket)
    }
}

#[doc(hidden)]
impl<'a> crate::protocol::ring::ChainView<'a> {
    pub fn waits_for(
        &self,
    ) -> Vec<(crate::protocol::types::StoreId, crate::protocol::ring::changes::live::PendingStep)> {
        self.pending_steps()
    }
    pub fn written_to(
        &self,
        partition: crate::protocol::types::PartitionId,
        bucket: Option<&crate::Bucket>,
    ) -> Vec<crate::protocol::ring::changes::live::LayoutReplicaSet<'a>> {
        self.write_replica_sets(partition, bucket)
    }
}

#[doc(hidden)]
impl crate::protocol::ring::changes::bootstrap::Bootstrap {
    pub fn on_heard(
        &mut self,
        round: u64,
        seed: &str,
        heard: crate::protocol::ring::changes::bootstrap::ProbeResult,
    ) -> crate::protocol::ring::changes::bootstrap::BootstrapStep {
        self.on_probe_result(round, seed, heard)
    }
    pub fn on_asked(&mut self, asker: &str) -> crate::protocol::ring::changes::bootstrap::ProbeAnswer {
        self.on_probe(asker)
    }
}

#[doc(hidden)]
impl crate::protocol::ring::changes::trackers::OwnTracker {
    pub const fn told(&self) -> &crate::protocol::ring::Tracker {
        self.durable()
    }
}

#[doc(hidden)]
impl crate::protocol::ring::Layout {
    pub fn lists(&self, node: crate::protocol::types::NodeId, store: crate::protocol::types::StoreId) -> bool {
        self.has_member(node, store)
    }
}
