//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::quorum::{
    QuorumRead as Found, QuorumVerdict as Verdict, ReadFloor as Floor, ReplicaDescription as Described,
};

pub(super) mod list_aliases {
    #[doc(hidden)]
    pub use crate::protocol::quorum::list::{
        KeyRangeReply as Answer, KeyRangeRequest as Asking, MergeStep as Next, PageBounds as Wanted,
    };
}

#[doc(hidden)]
impl crate::protocol::quorum::PutCore {
    pub fn note_hinted(&mut self, owners: &[crate::protocol::types::StoreId]) {
        self.record_hinted(owners)
    }
    pub fn others_flush(&self, me: crate::protocol::types::StoreId) -> bool {
        self.needs_remote_flush(me)
    }
    pub fn acked_in_part(&self, owner: crate::protocol::types::StoreId) -> bool {
        self.is_partially_acked(owner)
    }
    pub fn hinted_in_part(&self, fallback: crate::protocol::types::StoreId) -> bool {
        self.is_partially_hinted(fallback)
    }
    pub fn is_settled(&self) -> bool {
        self.is_finished()
    }
    pub fn stands_for(&self, fallback: crate::protocol::types::StoreId) -> Option<crate::protocol::types::StoreId> {
        self.owner_replaced_by(fallback)
    }
    pub fn stand_in(
        &mut self,
        now: crate::protocol::types::Mono,
        owners: &[crate::protocol::types::StoreId],
    ) -> Vec<crate::protocol::quorum::PutAction> {
        self.assign_fallbacks(now, owners)
    }
    pub fn unheard_stand_ins(&self) -> impl Iterator<Item = crate::protocol::types::StoreId> + '_ {
        self.pending_fallbacks()
    }
    pub fn unheard(&self) -> impl Iterator<Item = crate::protocol::types::StoreId> + '_ {
        self.pending_owners()
    }
}

#[doc(hidden)]
impl crate::protocol::quorum::Requirement {
    pub fn with_stand_ins(
        &self,
        stands: &[(crate::protocol::types::StoreId, crate::protocol::types::StoreId)],
    ) -> Self {
        self.with_fallbacks(stands)
    }
}

#[doc(hidden)]
impl crate::protocol::quorum::Tally {
    pub fn carried_into(&self, requirement: crate::protocol::quorum::Requirement) -> Self {
        self.with_requirement(requirement)
    }
    pub fn yes(&mut self, member: crate::protocol::types::StoreId) {
        self.record_success(member)
    }
    pub fn is_hopeless(&self) -> bool {
        self.is_unsatisfiable()
    }
    pub fn wants(
        &self,
        member: crate::protocol::types::StoreId,
        pending: impl Fn(crate::protocol::types::StoreId) -> bool,
    ) -> bool {
        self.needs_response_from(member, pending)
    }
    pub fn needs_flushes_beside(&self, member: crate::protocol::types::StoreId) -> bool {
        self.needs_other_flushes(member)
    }
    pub fn has_all_of(&self, member: crate::protocol::types::StoreId) -> bool {
        self.is_fully_acked(member)
    }
}

#[doc(hidden)]
impl<T> crate::protocol::quorum::list::Merge<T> {
    pub fn whole_to(&self, at: usize) -> Option<&bytes::Bytes> {
        self.complete_up_to(at)
    }
}

#[doc(hidden)]
impl crate::protocol::quorum::Recorder {
    pub fn brief(began: crate::protocol::types::Mono) -> Self {
        Self::without_versions(began)
    }
}

#[doc(hidden)]
impl crate::protocol::quorum::Level {
    pub fn counts_alike(self, one: &str, other: &str) -> bool {
        self.selects_same_replicas(one, other)
    }
}

#[doc(hidden)]
impl crate::protocol::quorum::GetCore {
    pub fn is_settled(&self) -> bool {
        self.is_finished()
    }
}
