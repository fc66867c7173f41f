//! Aliases that keep released import paths compiling.

#[doc(hidden)]
pub use super::admin::{
    Addresses, BLIND_WRITES, BucketAdmin, BucketRules, BucketSpec as BucketWish, BucketValues, BucketView, Buckets,
    ChangeView, DrainAdmin, DrainView, FaultAdmin, FaultKind, FaultRequest, FaultView, FaultsView,
    GcBlocker as HolderUp, GossipedSettings as Settings, HealthWarning as Attention, HintAdmin, HintTarget, HintsLeft,
    HintsView, HintsWaited, LARGEST_OBJECT, LayoutAdmin, LevelValue as Word, MemberView, Members, NodeView, OlderRing,
    OwnerView, Owners, PartitionView, Precondition as Guard, READ_ONLY_FIELDS as ANSWERED, REPAIR_ID, RepairAdmin,
    RepairBegun, RepairRequest, RepairView, RingView, SNAPSHOT_ID, ScrubView, SettingsTable, SnapshotAdmin,
    SnapshotBegun, SnapshotMember, SnapshotRequest, SnapshotView, SnapshotsView, Status, TombstoneAdmin,
    TombstonesView, UnreachableMember as Unheard, VALUES_MAX, WorkerAdmin, WorkerCommand as Steer, WorkerView,
    WorkersView, blind_writes_name as blind_word, layouts, no_faults, parse_blind_writes as read_blind, plans,
    progress, unknown_repair, unknown_snapshot, unknown_worker,
};
#[doc(hidden)]
pub use super::wire::date;

#[doc(hidden)]
pub use crate::kv::{MAX_PAGE_KEYS as LIST_MOST, MAX_PREFIX_BYTES as PREFIX_MOST};

pub(super) mod admin_layouts_aliases {
    #[doc(hidden)]
    pub use crate::kv::admin::layouts::LayoutChangeStarted as Begun;
}

pub(super) mod admin_plans_aliases {
    #[doc(hidden)]
    pub use crate::kv::admin::plans::{PlanCache as Plans, awaited_name as awaited_word, change_started as begun};
}

pub(super) mod admin_progress_aliases {
    #[doc(hidden)]
    pub use crate::kv::admin::progress::{
        LocalObservations as Beside, blocker_views as waits, stage_name as stage_word,
    };
}

pub(super) mod batch_aliases {
    #[doc(hidden)]
    pub use crate::kv::batch::{BatchResult as Done, MAX_BATCH_BYTES as BODY_MOST, MAX_BATCH_OPS as OPS_MOST};
}

pub(super) mod mock_aliases {
    #[doc(hidden)]
    pub use crate::kv::mock::MockDecision as Decides;
}

pub(super) mod wire_batch_aliases {
    #[doc(hidden)]
    pub use crate::kv::wire::batch::{
        BatchDefaults as Unsaid, OPERATION_FIELDS as MEMBERS, derive_idempotency_key as key_of,
    };
}

#[doc(hidden)]
impl crate::kv::admin::BucketValues {
    pub fn out_of_reach(&self, replicas: usize) -> Vec<(&'static str, crate::Level)> {
        self.unsatisfiable_levels(replicas)
    }
}

#[doc(hidden)]
impl crate::kv::ListCursor {
    pub fn behind(bucket: &crate::Bucket, prefix: &[u8], key: &[u8]) -> Self {
        Self::after(bucket, prefix, key)
    }
    pub fn place(&self, bucket: &crate::Bucket, prefix: &[u8]) -> Result<bytes::Bytes, crate::Error> {
        self.start_after(bucket, prefix)
    }
}

#[doc(hidden)]
impl crate::ListOptions {
    pub fn place(&self, bucket: &crate::Bucket) -> Result<bytes::Bytes, crate::Error> {
        self.start_after(bucket)
    }
}

#[doc(hidden)]
impl<K> crate::Session<K> {
    pub const MOST: usize = Self::DEFAULT_CAPACITY;
}

#[doc(hidden)]
impl crate::kv::admin::plans::PlanCache {
    pub const MOST: usize = Self::CAPACITY;
}

#[doc(hidden)]
impl crate::kv::admin::BucketSpec {
    pub fn wanted(
        &self,
        now: &crate::protocol::ring::BucketSettings,
        default: &crate::protocol::ring::BucketSettings,
    ) -> Result<crate::protocol::ring::buckets::BucketLayoutSpec, crate::kv::Error> {
        self.layout_settings(now, default)
    }
}

#[doc(hidden)]
impl crate::kv::mock::MockKv {
    pub fn fail_next_after_doing_it(&self, error: crate::kv::Error) {
        self.fail_next_after_applying(error)
    }
}

#[doc(hidden)]
impl<K> crate::kv::Session<K> {
    pub fn timed_by(self, clock: std::sync::Arc<dyn crate::platform::env::Clock>) -> Self {
        self.with_clock(clock)
    }
    pub fn remembering(self, capacity: usize) -> Self {
        self.with_capacity(capacity)
    }
    pub fn keeping_contexts(self) -> Self {
        self.with_context_tracking()
    }
    pub fn forgotten(&self) -> u64 {
        self.evictions()
    }
}
