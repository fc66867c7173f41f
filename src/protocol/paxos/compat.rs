//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::paxos::{
    AcceptorRecovery as Recovery, AcceptorStep as Step, ProposalId as Ticket, ProposerStep as Progress,
    successor_voters as deciders,
};

#[doc(hidden)]
impl crate::protocol::paxos::Proposals {
    pub fn tries(&mut self, ticket: crate::protocol::paxos::ProposalId, round: u64) -> bool {
        self.start_attempt(ticket, round)
    }
    pub fn renounce(&mut self, decision: crate::protocol::paxos::DecisionId) -> Option<u64> {
        self.abort(decision)
    }
}

#[doc(hidden)]
impl crate::protocol::paxos::AcceptorRecovery {
    pub const fn unheard(&self) -> &std::collections::BTreeSet<crate::protocol::types::StoreId> {
        self.pending()
    }
    pub fn renounced(&mut self, by: crate::protocol::types::StoreId, highest: u64) {
        self.record_abort(by, highest)
    }
}
