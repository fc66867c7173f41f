//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::gc::{
    GcCandidate as Listed, GcDriver as Drive, GcMarkError as NotMarked, GcPlan as Plan, GcRound as Round,
    GcRoundId as RoundId, GcStage as Stage, GcState as Book, GcStateError as BookError, GcStateTransfer as Lesson,
    GcStatus as Status, GcStep as Step, MAX_GC_ROUNDS as HELD_MAX, MAX_KEYS_PER_ROUND as LISTED_MAX,
    StaleEpochError as TooOld, UnfinishedGcRound as Unfinished,
};

#[doc(hidden)]
impl crate::protocol::gc::GcState {
    pub fn listed(&self, id: crate::protocol::gc::GcRoundId) -> impl Iterator<Item = &bytes::Bytes> {
        self.candidate_keys(id)
    }
    pub fn judge(&self, read: crate::protocol::gc::Epoch) -> Result<(), crate::protocol::gc::StaleEpochError> {
        self.check_epoch(read)
    }
    pub fn heard(&self) -> crate::protocol::gc::Epoch {
        self.highest_known_sealed()
    }
    pub fn hear(&mut self, sealed: crate::protocol::gc::Epoch, drained: crate::protocol::gc::Epoch) {
        self.observe_epochs(sealed, drained)
    }
    pub fn judge_kept(&self, read: crate::protocol::gc::Epoch) -> Result<(), crate::protocol::gc::StaleEpochError> {
        self.check_stored_hint(read)
    }
    pub fn judge_hint(&self, read: crate::protocol::gc::Epoch) -> Result<(), crate::protocol::gc::StaleEpochError> {
        self.check_new_hint(read)
    }
    pub fn takes_out_any(&self) -> bool {
        self.strips_any_key()
    }
    pub fn takes_out(&self, stored: &bytes::Bytes) -> bool {
        self.strips_key(stored)
    }
    pub fn lists(&self, stored: &bytes::Bytes) -> bool {
        self.is_pending_candidate(stored)
    }
    pub fn strip(
        &self,
        stored: &bytes::Bytes,
        object: &crate::protocol::causality::Object,
    ) -> Option<crate::protocol::causality::Object> {
        self.strip_incoming(stored, object)
    }
    pub fn send(
        &self,
        stored: &bytes::Bytes,
        object: &crate::protocol::causality::Object,
    ) -> Option<crate::protocol::causality::Object> {
        self.strip_outgoing(stored, object)
    }
    pub fn take_out_of(&self, stored: &bytes::Bytes, shown: &mut crate::protocol::causality::VersionVector) {
        self.strip_client_vector(stored, shown)
    }
    pub fn begin_anew(&mut self, layout: u64) {
        self.begin_ownership(layout)
    }
    pub fn still_takes_out(&self) -> bool {
        self.has_dropped_dots()
    }
    pub fn lesson(&self) -> Result<crate::protocol::gc::GcStateTransfer, crate::protocol::gc::UnfinishedGcRound> {
        self.to_transfer()
    }
    pub fn learn(&mut self, arg1: crate::protocol::gc::GcStateTransfer) {
        self.apply_transfer(arg1)
    }
}

#[doc(hidden)]
impl crate::protocol::gc::GcDriver {
    pub const fn waits(&self) -> &std::collections::BTreeSet<crate::protocol::types::StoreId> {
        self.pending_stores()
    }
}

#[doc(hidden)]
impl crate::protocol::gc::Epoch {
    pub fn next_under(self, layout: u64) -> Option<Self> {
        self.next_in_layout(layout)
    }
}

#[doc(hidden)]
impl crate::protocol::gc::GcRound {
    pub fn listed(&self) -> &[crate::protocol::gc::GcCandidate] {
        self.candidates()
    }
}
