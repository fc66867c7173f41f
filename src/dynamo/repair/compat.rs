//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::dynamo::repair::{
    DataLossPermit as Accepted, GcBacklog as Waits, GcBlockingNode as HeldUp, HandoffStage as Stage,
    RecoveryState as Mending, SnapshotRoundProgress as Made, SnapshotWaitReason as Before, StoredSnapshots as Kept,
    WorkerRegistry as Roster, WorkerStatus as Log, execute_gc_step as take_step, handle_snapshot_request as take_part,
};

#[doc(hidden)]
impl crate::dynamo::repair::AntiEntropy {
    pub async fn repair_and_tell(
        &self,
        scope: &crate::dynamo::repair::Scope,
        on_progress: &(dyn Fn(&crate::dynamo::repair::Repaired) + Send + Sync),
    ) -> (crate::dynamo::repair::Repaired, Option<String>) {
        self.repair_with_progress(scope, on_progress).await
    }
}

#[doc(hidden)]
impl crate::dynamo::repair::Worker {
    pub fn about(&self) -> &'static str {
        self.description()
    }
    pub fn allow(&self, rate: u64) {
        self.set_rate(rate)
    }
}

#[doc(hidden)]
impl crate::dynamo::repair::Reaper {
    pub fn linger(&self) -> std::time::Duration {
        self.grace_period()
    }
    pub fn waits(
        &self,
    ) -> std::collections::BTreeMap<crate::protocol::types::PartitionId, crate::dynamo::repair::GcBacklog> {
        self.backlog()
    }
}

#[doc(hidden)]
impl crate::dynamo::repair::Hints {
    pub fn carried(&self) -> u64 {
        self.bytes_in_flight()
    }
}
