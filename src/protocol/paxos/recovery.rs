//! Recovery of an acceptor that has lost its promises.
//!
//! A rollback (a restored backup, a disk that ignores flushes) can erase promises and accepts in an open instance. The
//! store must stop voting, or it could help choose a second value. Without recovery, a majority of such stores would
//! block all decisions forever.
//!
//! Lost replies matter only to proposers that have received them or still may. The store therefore asks *every*
//! possible proposer to abort ("renounce") its running proposals and discard their replies. Once all have done so and
//! none knows a decision, nothing depends on the lost state and the store can vote again.
//!
//! Without any one of these rules, two values can be chosen (`tests/models/recovery.rs`):
//!
//! 1. **Ask every proposer.** One that is left out may have a majority of accepts.
//! 2. **Never abort a concluded proposal.** Its node reports the decision instead, and recovery waits while that is
//!    being stored.
//! 3. **Discard old replies.** A proposal started after the abort uses new ballots.
//! 4. **Promise above all earlier ballots.** Aborted requests may still be in transit, so the store promises
//!    [`ROUND_MARGIN`] rounds above the highest known. That also covers crashed proposers, since each attempt adds only
//!    one round.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Ballot, DecisionId, Record};
use crate::protocol::types::{NodeId, StoreId};

/// A number of rounds larger than any proposer can use between two recoveries.
const ROUND_MARGIN: u64 = 1 << 20;
/// Number of recent Paxos instances for which the highest attempted round is kept.
const TRACKED_INSTANCES: usize = 4;

/// Progress of a rolled-back acceptor in getting all proposers to abort their proposals.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AcceptorRecovery {
    decision: DecisionId,
    pending: BTreeSet<StoreId>,
    highest: u64,
}

impl AcceptorRecovery {
    /// Starts recovery. `proposers` lists every store that may propose, including the local one.
    #[must_use]
    pub fn new(decision: DecisionId, proposers: impl IntoIterator<Item = StoreId>) -> Self {
        Self { decision, pending: proposers.into_iter().collect(), highest: 0 }
    }

    /// Returns the id of the Paxos instance.
    #[must_use]
    pub(crate) const fn decision(&self) -> DecisionId {
        self.decision
    }

    /// Returns the proposers that have not confirmed the abort yet.
    #[must_use]
    pub const fn pending(&self) -> &BTreeSet<StoreId> {
        &self.pending
    }

    /// Records that `by` aborted its proposals after the rollback and has seen no round above `highest`.
    pub fn record_abort(&mut self, by: StoreId, highest: u64) {
        self.pending.remove(&by);
        self.highest = self.highest.max(highest);
    }

    /// Returns the record to flush before voting again, once every proposer has aborted. `attestation` replaces any
    /// that was lost.
    #[must_use]
    pub fn record(&self, node: NodeId, attestation: Bytes) -> Option<Record> {
        let round = self.highest.saturating_add(ROUND_MARGIN);
        let promised = Some(Ballot { round, node, proposal: 0 });
        self.pending.is_empty().then_some(Record { promised, accepted: None, attestation: Some(attestation) })
    }
}

/// Node-local id of a running proposal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ProposalId(u64);

/// Register of a node's running proposals, so that they can be aborted. Kept in memory, since a crash aborts them too.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Proposals {
    next: u64,
    open: BTreeMap<ProposalId, OpenProposal>,
    /// The highest round attempted in each of the last [`TRACKED_INSTANCES`] instances.
    highest: Vec<(DecisionId, u64)>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct OpenProposal {
    decision: DecisionId,
    /// Whether a value was chosen and is being stored.
    concluded: bool,
}

impl Proposals {
    /// Registers a new proposal.
    pub fn begin(&mut self, decision: DecisionId) -> ProposalId {
        let ticket = ProposalId(self.next);
        self.next += 1;
        self.open.insert(ticket, OpenProposal { decision, concluded: false });
        ticket
    }

    /// Records an attempt's round; call before sending its requests. Returns `false` if the proposal was aborted and
    /// must be restarted.
    #[must_use]
    pub fn start_attempt(&mut self, ticket: ProposalId, round: u64) -> bool {
        let Some(open) = self.open.get(&ticket) else { return false };
        match self.highest.iter_mut().find(|(candidate, _)| *candidate == open.decision) {
            Some((_, highest)) => *highest = round.max(*highest),
            None => {
                self.highest.push((open.decision, round));
                let past = self.highest.len().saturating_sub(TRACKED_INSTANCES);
                self.highest.drain(..past);
            }
        }
        true
    }

    /// Marks a proposal as having reached a decision. Returns `false` if it was aborted and must be restarted.
    #[must_use]
    pub fn conclude(&mut self, ticket: ProposalId) -> bool {
        let open = self.open.get_mut(&ticket);
        open.map(|open| open.concluded = true).is_some()
    }

    /// Unregisters a proposal that has stored its decision or given up.
    pub fn end(&mut self, ticket: ProposalId) {
        self.open.remove(&ticket);
    }

    /// Aborts the running proposals for `decision` and returns the highest round attempted. Returns `None` while a
    /// concluded proposal is storing its result; retry later. The caller must check separately for an already stored
    /// decision.
    #[must_use]
    pub fn abort(&mut self, decision: DecisionId) -> Option<u64> {
        self.open.retain(|_, open| open.decision != decision || open.concluded);
        let highest = self.highest.iter().find(|(candidate, _)| *candidate == decision).map_or(0, |(_, round)| *round);
        self.open.values().all(|open| open.decision != decision).then_some(highest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: DecisionId = DecisionId([1; 32]);
    const OTHER: DecisionId = DecisionId([2; 32]);

    #[test]
    fn acceptor_recovers_once_every_proposer_has_aborted() {
        let stores = [1, 2, 3].map(StoreId::from_bits);
        let node = NodeId::from_bits(9);
        let word = Bytes::from_static(b"had");
        let mut recovery = AcceptorRecovery::new(ONE, stores);
        recovery.record_abort(stores[0], 4);
        recovery.record_abort(stores[0], 4);
        recovery.record_abort(stores[2], 7);
        assert_eq!(recovery.record(node, word.clone()), None, "a duplicate confirmation counts once");
        recovery.record_abort(stores[1], 0);
        let record = recovery.record(node, word.clone()).unwrap();
        assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(&record), "the record round-trips");
        assert_eq!((record.accepted, record.attestation), (None, Some(word)));
        assert_eq!(record.promised.map(|ballot| ballot.round), Some(7 + ROUND_MARGIN));
        assert_eq!(recovery.decision(), ONE);
    }

    #[test]
    fn abort_and_conclusion_are_mutually_exclusive() {
        let mut proposals = Proposals::default();
        let first = proposals.begin(ONE);
        let second = proposals.begin(ONE);
        let other = proposals.begin(OTHER);
        assert!(
            proposals.start_attempt(first, 1)
                && proposals.start_attempt(second, 3)
                && proposals.start_attempt(first, 2)
        );
        assert!(proposals.conclude(second));
        assert_eq!(proposals.abort(ONE), None, "the decision is not stored yet");
        assert!(!proposals.start_attempt(first, 4) && !proposals.conclude(first));
        proposals.end(second);
        assert_eq!(proposals.abort(ONE), Some(3));
        assert!(proposals.start_attempt(other, 1) && proposals.conclude(other), "other instances are unaffected");
        let again = proposals.begin(ONE);
        assert!(again > second && proposals.conclude(again));
    }
}
