//! The Paxos proposer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::{Accept, Accepted, Ballot, Decided, DecisionId, Electorate, Prepare, Reply, Request, Value};
use crate::protocol::types::{NodeId, StoreId};

/// Result of a proposal. All proposers see the same chosen value.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// This proposer's value was chosen.
    Won(Decided),
    /// A different value was chosen.
    Conflict(Decided),
}

impl Outcome {
    /// Returns the decision.
    #[must_use]
    pub const fn decided(&self) -> &Decided {
        match self {
            Self::Won(decided) | Self::Conflict(decided) => decided,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Won(decided) => write!(f, "decided: {}", decided.value.hash()),
            Self::Conflict(decided) => write!(f, "conflict: decided value is {}", decided.value.hash()),
        }
    }
}

/// The caller's next action after passing a reply to the proposer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[must_use]
pub enum ProposerStep {
    /// Do nothing: more replies are needed, or the reply was irrelevant.
    Wait,
    /// Send this to the whole electorate.
    Send(Request),
    /// The ballot was preempted. Back off with jitter, then call [`Proposer::retry`].
    Beaten {
        /// The highest competing ballot.
        by: Ballot,
    },
    /// A value has been chosen.
    Over(Outcome),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Preparing(BTreeMap<StoreId, Option<Accepted>>),
    Accepting(Value, BTreeMap<StoreId, Bytes>),
    Preempted,
    Finished(Outcome),
}

/// State machine of one Paxos proposal. It needs no durable state, because a restarted proposer uses new ballots.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Proposer {
    decision: DecisionId,
    electorate: Electorate,
    value: Value,
    ballot: Ballot,
    /// The highest ballot seen.
    highest: Ballot,
    refused: BTreeSet<StoreId>,
    phase: Phase,
}

impl Proposer {
    /// Creates a proposer; `proposal` is a fresh random nonce. Send [`Proposer::request`] to the whole electorate,
    /// including the local store, and pass the replies to [`Proposer::on_reply`].
    #[must_use]
    pub fn new(decision: DecisionId, electorate: Electorate, node: NodeId, proposal: u64, value: Value) -> Self {
        let ballot = Ballot { round: 1, node, proposal };
        let phase = Phase::Preparing(BTreeMap::new());
        Self { decision, electorate, value, ballot, highest: ballot, refused: BTreeSet::new(), phase }
    }

    /// Returns the current phase's request, which may be resent. Returns `None` between attempts and after the
    /// decision.
    #[must_use]
    pub fn request(&self) -> Option<Request> {
        let decision = self.decision;
        let ballot = self.ballot;
        match &self.phase {
            Phase::Preparing(_) => Some(Request::Prepare(Prepare { decision, ballot })),
            Phase::Accepting(value, _) => Some(Request::Accept(Accept { decision, ballot, value: value.clone() })),
            Phase::Preempted | Phase::Finished(_) => None,
        }
    }

    /// Returns the round of the current or last attempt.
    #[must_use]
    pub const fn round(&self) -> u64 {
        self.ballot.round
    }

    /// Returns the outcome once a value has been chosen.
    #[must_use]
    pub const fn outcome(&self) -> Option<&Outcome> {
        match &self.phase {
            Phase::Finished(outcome) => Some(outcome),
            _ => None,
        }
    }

    /// Starts an attempt above every ballot seen. Call after preemption or a timeout; calling early only wastes the
    /// current attempt. Returns `None` after the decision.
    #[must_use]
    pub fn retry(&mut self) -> Option<Request> {
        if self.outcome().is_some() {
            return None;
        }
        // Stop on overflow: reusing a ballot could attach two values to it.
        let round = self.highest.round.checked_add(1)?;
        self.ballot.round = round;
        self.highest = self.ballot;
        self.refused.clear();
        self.phase = Phase::Preparing(BTreeMap::new());
        self.request()
    }

    /// Handles a decision learned from a source other than an acceptor's reply.
    pub fn learn(&mut self, decided: Decided) -> ProposerStep {
        if decided.decision != self.decision || self.outcome().is_some() {
            return ProposerStep::Wait;
        }
        self.finish(decided)
    }

    /// Handles a reply from `from`, whose identity the transport has checked. Replies from non-voters are ignored.
    pub fn on_reply(&mut self, from: StoreId, reply: Reply) -> ProposerStep {
        if !self.electorate.has(from) {
            return ProposerStep::Wait;
        }
        match reply {
            Reply::Promised { ballot, accepted } if ballot == self.ballot => self.on_promise(from, accepted),
            Reply::Accepted { ballot, value, attestation } if ballot == self.ballot => match &mut self.phase {
                Phase::Accepting(proposed, accepts) if proposed.hash() == value => {
                    accepts.insert(from, attestation);
                    self.finish_if_majority_accepted()
                }
                Phase::Finished(Outcome::Won(decided) | Outcome::Conflict(decided))
                    if decided.value.hash() == value =>
                {
                    // Keep attestations that arrive after the majority.
                    decided.attestations.entry(from).or_insert(attestation);
                    ProposerStep::Wait
                }
                _ => ProposerStep::Wait,
            },
            Reply::Refused { ballot, highest } => self.on_rejection(from, ballot, highest),
            Reply::Decided(decided) => self.learn(decided),
            // Stale or irrelevant replies.
            Reply::Promised { .. } | Reply::Accepted { .. } | Reply::OtherDecision | Reply::Renounced { .. } => {
                ProposerStep::Wait
            }
        }
    }

    fn on_promise(&mut self, from: StoreId, accepted: Option<Accepted>) -> ProposerStep {
        let Phase::Preparing(promises) = &mut self.phase else { return ProposerStep::Wait };
        promises.insert(from, accepted);
        if promises.len() < self.electorate.majority() {
            return ProposerStep::Wait;
        }
        // Only the value with the highest accepted ballot can already have been chosen.
        let carried = promises.values().flatten().max_by_key(|accepted| accepted.ballot);
        let value = carried.map_or_else(|| self.value.clone(), |accepted| accepted.value.clone());
        self.phase = Phase::Accepting(value, BTreeMap::new());
        self.request().map_or(ProposerStep::Wait, ProposerStep::Send)
    }

    fn finish_if_majority_accepted(&mut self) -> ProposerStep {
        let Phase::Accepting(value, accepts) = &self.phase else { return ProposerStep::Wait };
        if accepts.len() < self.electorate.majority() {
            return ProposerStep::Wait;
        }
        let decided = Decided { decision: self.decision, value: value.clone(), attestations: accepts.clone() };
        self.finish(decided)
    }

    fn on_rejection(&mut self, from: StoreId, ballot: Ballot, highest: Ballot) -> ProposerStep {
        self.highest = self.highest.max(highest);
        let in_progress = matches!(self.phase, Phase::Preparing(_) | Phase::Accepting(..));
        if ballot != self.ballot || !in_progress {
            return ProposerStep::Wait;
        }
        self.refused.insert(from);
        if self.refused.len() <= self.electorate.tolerated_rejections() {
            return ProposerStep::Wait;
        }
        self.phase = Phase::Preempted;
        ProposerStep::Beaten { by: self.highest }
    }

    fn finish(&mut self, decided: Decided) -> ProposerStep {
        let won = decided.value == self.value;
        let outcome = if won { Outcome::Won(decided) } else { Outcome::Conflict(decided) };
        self.phase = Phase::Finished(outcome.clone());
        ProposerStep::Over(outcome)
    }
}
