//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::snapshot::{
    SnapshotDriver as Drive, SnapshotParticipant as Part, SnapshotRoundId as RoundId, SnapshotStep as Step,
    SnapshotStepStatus as Said, is_valid_name as is_name,
};

#[doc(hidden)]
impl crate::protocol::snapshot::SnapshotParticipant {
    pub fn ask(
        &mut self,
        round: crate::protocol::snapshot::SnapshotRoundId,
        step: crate::protocol::snapshot::SnapshotStep,
        opening: u64,
    ) -> crate::protocol::snapshot::SnapshotStepStatus {
        self.request_step(round, step, opening)
    }
    pub fn ended(
        &mut self,
        round: crate::protocol::snapshot::SnapshotRoundId,
        step: crate::protocol::snapshot::SnapshotStep,
        how: Result<(), String>,
    ) -> bool {
        self.complete_step(round, step, how)
    }
}

#[doc(hidden)]
impl crate::protocol::snapshot::SnapshotDriver {
    pub const fn waits(&self) -> &std::collections::BTreeSet<crate::protocol::types::StoreId> {
        self.pending_stores()
    }
}
