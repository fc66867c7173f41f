//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::snapshot::{
    SnapshotDriver as Drive, SnapshotParticipant as Part, SnapshotRoundId as RoundId, SnapshotStep as Step,
    SnapshotStepStatus as Said, is_valid_name as is_name,
};

#[doc(hidden)]
impl crate::snapshot::SnapshotParticipant {
    pub fn ask(
        &mut self,
        round: crate::snapshot::SnapshotRoundId,
        step: crate::snapshot::SnapshotStep,
        opening: u64,
    ) -> crate::snapshot::SnapshotStepStatus {
        self.request_step(round, step, opening)
    }
    pub fn ended(
        &mut self,
        round: crate::snapshot::SnapshotRoundId,
        step: crate::snapshot::SnapshotStep,
        how: Result<(), String>,
    ) -> bool {
        self.complete_step(round, step, how)
    }
}

#[doc(hidden)]
impl crate::snapshot::SnapshotDriver {
    pub const fn waits(&self) -> &std::collections::BTreeSet<crate::types::StoreId> {
        self.pending_stores()
    }
}
