//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::membership::{
    DigestEntry as Known, DigestScope as Scope, GossipEvent as Event, GossipState as State, GossipView as View,
    Liveness as Opinion, ProcessRun as Life, SetValueError as Unset,
};

#[doc(hidden)]
impl crate::protocol::membership::FailureDetector {
    pub fn broke(&mut self, peer: crate::protocol::types::StoreId) -> bool {
        self.connection_failed(peer)
    }
    pub fn judge(&mut self, now: crate::protocol::types::Mono) -> Vec<crate::protocol::types::StoreId> {
        self.detect_failures(now)
    }
    pub fn opinion(&self, peer: crate::protocol::types::StoreId) -> crate::protocol::membership::Liveness {
        self.liveness(peer)
    }
}

#[doc(hidden)]
impl crate::protocol::membership::GossipView {
    pub fn life(&self) -> crate::protocol::membership::ProcessRun {
        self.process_run()
    }
    pub fn reborn(&mut self, generation: u64) {
        self.start_new_run(generation)
    }
    pub fn keep(
        &mut self,
        members: std::collections::BTreeSet<crate::protocol::types::NodeId>,
        now: crate::protocol::types::Mono,
    ) -> Vec<crate::protocol::types::NodeId> {
        self.expire_non_members(members, now)
    }
}

#[doc(hidden)]
impl crate::protocol::membership::GossipState {
    pub const fn life(&self) -> crate::protocol::membership::ProcessRun {
        self.process_run()
    }
}
