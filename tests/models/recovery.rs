//! Checks that Paxos chooses at most one layout when rolled-back acceptors recover and vote again. Uses the real code
//! with three acceptors and two competing proposers.
//!
//! Requests may be delayed, duplicated or lost, even after their sender has aborted or crashed. Up to a majority of
//! acceptors lose their state and ask all nodes to abort their proposals. A value counts as chosen only once a proposer
//! has learned it. Proposers are not rolled back, because a layout that every node has forgotten cannot be recovered.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::protocol::paxos::{
    Acceptor, AcceptorRecovery, AcceptorStep, Decided, DecisionId, Electorate, ProposalId, Proposals, Proposer,
    ProposerStep, Record, Reply, Request, Value, ValueHash,
};
use quorate::protocol::types::{NodeId, StoreId};

use super::explore::{Model, Shared, assert_finds_bug, assert_safe};

const DECISION: DecisionId = DecisionId([7; 32]);
const STORES: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// A rolled-back acceptor votes immediately.
    VotesImmediately,
    /// A rolled-back acceptor votes after only one node has aborted its proposals.
    OneIsEnough,
    /// A proposer still counts replies from before it aborted.
    CountsOldReplies,
    /// A proposer confirms an abort after learning the decision but before persisting it.
    ConcludedRenounces,
    /// The recovered acceptor starts without a promise.
    NoInitialPromise,
}

/// Starting state of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scenario {
    /// No request has been delivered.
    Fresh,
    /// The second proposer has sent an accept, and an acceptor that promised has been rolled back.
    AcceptInFlight,
    /// As above, but the proposer has that acceptor's acceptance and needs only one more.
    OneAccepted,
    /// The proposer has two acceptances but has not persisted the decision. Both acceptors have been rolled back.
    Concluded,
}

#[derive(Clone, Copy)]
struct AcceptorRecoveryModel {
    bug: Bug,
    scenario: Scenario,
    /// Maximum number of acceptor rollbacks.
    rollbacks: u8,
    retries: [u8; 2],
    /// Whether the first proposer may restart with another value.
    restarts: bool,
    /// Whether the second proposer has anything to propose.
    both: bool,
}

/// A node that proposes.
#[derive(Clone, Hash)]
struct Node {
    proposer: Shared<Proposer>,
    proposals: Proposals,
    ticket: ProposalId,
    /// ID of the latest proposal.
    bits: u64,
    /// The decision that the node has learned, and whether it is persisted.
    concluded: Option<(Decided, bool)>,
}

#[derive(Clone, Hash)]
struct State {
    /// `None` for an acceptor that is recovering and may not vote.
    stores: [Option<Shared<Acceptor>>; STORES as usize],
    disks: [Shared<Record>; STORES as usize],
    recoveries: BTreeMap<u8, AcceptorRecovery>,
    nodes: [Node; 2],
    rollbacks: u8,
    retries: [u8; 2],
    restarted: bool,
    /// Every request sent so far. Any of them can be delivered to any acceptor.
    requests: BTreeSet<Request>,
    decided: BTreeSet<ValueHash>,
}

#[derive(Clone, Debug)]
enum Action {
    Ask { store: u8, request: Request, heard: bool },
    RollBack { store: u8 },
    Renounce { store: u8, by: u8 },
    Remember { node: u8 },
    Retry { node: u8 },
    Restart,
}

fn store_id(store: u8) -> StoreId {
    StoreId::from_bits(100 + u128::from(store))
}

fn node_id(node: u8) -> NodeId {
    NodeId::from_bits(1 + u128::from(node))
}

fn electorate() -> Electorate {
    Electorate::new((0..STORES).map(store_id)).unwrap()
}

fn acceptor(store: u8, record: Record) -> Shared<Acceptor> {
    Shared::new(Acceptor::new(store_id(store), DECISION, &electorate(), record).unwrap())
}

/// Starts a new proposal on a node.
fn begin(of: u8, before: Option<&Node>, value: &'static str, forgotten: bool) -> Node {
    let bits = before.map_or(10 * (1 + u64::from(of)), |node| node.bits + 1);
    let mut proposals = before.filter(|_| !forgotten).map(|node| node.proposals.clone()).unwrap_or_default();
    let ticket = proposals.begin(DECISION);
    assert!(proposals.start_attempt(ticket, 1));
    let proposer = Proposer::new(DECISION, electorate(), node_id(of), bits, Value::new(value));
    Node { proposer: Shared::new(proposer), proposals, ticket, bits, concluded: None }
}

fn value_of(node: u8) -> &'static str {
    if node == 0 { "a" } else { "b" }
}

impl AcceptorRecoveryModel {
    /// Restarts a proposal that was aborted.
    fn restart_proposal(state: &mut State, of: u8) {
        let node = begin(of, Some(&state.nodes[usize::from(of)]), value_of(of), false);
        state.requests.extend(node.proposer.request());
        state.nodes[usize::from(of)] = node;
    }

    fn deliver_reply(&self, state: &mut State, store: u8, reply: Reply) {
        let (Reply::Promised { ballot, .. } | Reply::Accepted { ballot, .. } | Reply::Refused { ballot, .. }) = &reply
        else {
            return;
        };
        let proposer_index = u8::from(ballot.node == node_id(1));
        let node = &mut state.nodes[usize::from(proposer_index)];
        let mut proposer = (*node.proposer).clone();
        let progress = proposer.on_reply(store_id(store), reply);
        node.proposer = Shared::new(proposer);
        match progress {
            ProposerStep::Send(request) => {
                state.requests.insert(request);
            }
            ProposerStep::Over(outcome) => {
                if node.proposals.conclude(node.ticket) || self.bug == Bug::CountsOldReplies {
                    node.concluded = Some((outcome.decided().clone(), false));
                    state.decided.insert(outcome.decided().value.hash());
                } else {
                    Self::restart_proposal(state, proposer_index);
                }
            }
            ProposerStep::Wait | ProposerStep::Beaten { .. } => {}
        }
    }

    fn abort_proposals(&self, state: &mut State, store: u8, by: u8) {
        let known = state.nodes.get(usize::from(by)).and_then(|node| node.concluded.clone());
        if let Some((decided, true)) = known {
            state.recoveries.remove(&store);
            let mut reply = (*acceptor(store, (*state.disks[usize::from(store)]).clone())).clone();
            reply.learn(decided);
            state.stores[usize::from(store)] = Some(Shared::new(reply));
            return;
        }
        let tried = match state.nodes.get_mut(usize::from(by)) {
            Some(node) => node.proposals.abort(DECISION),
            // This node is not a proposer.
            None => Some(0),
        };
        let Some(tried) = tried.or((self.bug == Bug::ConcludedRenounces).then_some(0)) else { return };
        let promised = state.disks[usize::from(by)].promised.map_or(0, |ballot| ballot.round);
        let Some(recovery) = state.recoveries.get_mut(&store) else { return };
        recovery.record_abort(store_id(by), tried.max(promised));
        if self.bug == Bug::OneIsEnough {
            (0..STORES).for_each(|other| recovery.record_abort(store_id(other), 0));
        }
        if let Some(record) = recovery.record(node_id(store), Bytes::from_static(b"had")) {
            let record = if self.bug == Bug::NoInitialPromise { Record::default() } else { record };
            state.recoveries.remove(&store);
            state.disks[usize::from(store)] = Shared::new(record.clone());
            state.stores[usize::from(store)] = Some(acceptor(store, record));
        }
    }
}

impl Model for AcceptorRecoveryModel {
    type State = State;
    type Action = Action;
    const LARGE: bool = true;

    fn start(&self) -> State {
        let nodes = [0, 1].map(|proposer_index| begin(proposer_index, None, value_of(proposer_index), false));
        let back = match self.scenario {
            Scenario::Fresh => 0,
            Scenario::AcceptInFlight | Scenario::OneAccepted => 1,
            Scenario::Concluded => 2,
        };
        let callers = nodes.iter().take(if self.both { 2 } else { 1 });
        let mut state = State {
            stores: [0, 1, 2].map(|store| Some(acceptor(store, Record::default()))),
            disks: [0, 1, 2].map(|_| Shared::new(Record::default())),
            recoveries: BTreeMap::new(),
            requests: callers.filter_map(|node| node.proposer.request()).collect(),
            nodes,
            rollbacks: self.rollbacks + back,
            retries: self.retries,
            restarted: !self.restarts,
            decided: BTreeSet::new(),
        };
        let deliver_reply = |state: &mut State, stores: &[u8]| {
            for store in stores {
                let request = state.nodes[1].proposer.request().unwrap();
                *state = self.step(state, &Action::Ask { store: *store, request, heard: true });
            }
        };
        if self.scenario != Scenario::Fresh {
            deliver_reply(&mut state, &[0, 2]);
        }
        match self.scenario {
            Scenario::Fresh | Scenario::AcceptInFlight => {}
            Scenario::OneAccepted => deliver_reply(&mut state, &[0]),
            Scenario::Concluded => deliver_reply(&mut state, &[0, 2]),
        }
        for store in [0, 2].into_iter().take(usize::from(back)) {
            state = self.step(&state, &Action::RollBack { store });
        }
        state
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for store in (0..STORES).filter(|store| state.stores[usize::from(*store)].is_some()) {
            for request in &state.requests {
                let make_request = |heard| Action::Ask { store, request: request.clone(), heard };
                actions.extend([true, false].map(make_request));
            }
            actions.extend((state.rollbacks > 0).then_some(Action::RollBack { store }));
        }
        for (store, recovery) in &state.recoveries {
            let pending = (0..STORES).filter(|by| recovery.pending().contains(&store_id(*by)));
            actions.extend(pending.map(|by| Action::Renounce { store: *store, by }));
        }
        let nodes = || (0..2).zip(&state.nodes);
        let forgets = |(_, node): &(u8, &Node)| matches!(node.concluded, Some((_, false)));
        actions.extend(nodes().filter(forgets).map(|(node, _)| Action::Remember { node }));
        let tries = nodes().filter(|(node, _)| state.retries[usize::from(*node)] > 0);
        actions.extend(tries.map(|(node, _)| Action::Retry { node }));
        actions.extend((!state.restarted).then_some(Action::Restart));
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match action {
            Action::Ask { store, request, heard } => {
                let at = usize::from(*store);
                let Some(before) = next.stores[at].as_ref().map(|acceptor| (**acceptor).clone()) else { return next };
                let (after, reply) = match before.receive(request, || Bytes::from_static(b"no")) {
                    AcceptorStep::Answer(after, reply) => (after, reply),
                    AcceptorStep::Flush(unflushed) => {
                        next.disks[at] = Shared::new(unflushed.record().clone());
                        unflushed.flushed()
                    }
                };
                next.stores[at] = Some(Shared::new(after));
                if *heard {
                    self.deliver_reply(&mut next, *store, reply);
                }
            }
            Action::RollBack { store } => {
                let at = usize::from(*store);
                next.rollbacks -= 1;
                next.disks[at] = Shared::new(Record::default());
                next.stores[at] = (self.bug == Bug::VotesImmediately).then(|| acceptor(*store, Record::default()));
                if self.bug != Bug::VotesImmediately {
                    next.recoveries.insert(*store, AcceptorRecovery::new(DECISION, (0..STORES).map(store_id)));
                }
            }
            Action::Renounce { store, by } => self.abort_proposals(&mut next, *store, *by),
            Action::Remember { node } => {
                if let Some((_, remembered)) = &mut next.nodes[usize::from(*node)].concluded {
                    *remembered = true;
                }
                let Node { proposals, ticket, .. } = &mut next.nodes[usize::from(*node)];
                proposals.end(*ticket);
            }
            Action::Retry { node } => {
                let at = usize::from(*node);
                next.retries[at] -= 1;
                let Node { proposer, proposals, ticket, .. } = &mut next.nodes[at];
                let mut again = (**proposer).clone();
                let request = again.retry();
                if !proposals.start_attempt(*ticket, again.round()) {
                    Self::restart_proposal(&mut next, *node);
                } else {
                    *proposer = Shared::new(again);
                    next.requests.extend(request);
                }
            }
            Action::Restart => {
                next.restarted = true;
                if next.nodes[0].concluded.is_none() {
                    let again = begin(0, Some(&next.nodes[0]), "c", true);
                    next.requests.extend(again.proposer.request());
                    next.nodes[0] = again;
                }
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        (state.decided.len() > 1).then(|| format!("{} values were decided", state.decided.len()))
    }

    fn max_states(&self) -> usize {
        600_000
    }

    fn allows_partial_search(&self) -> bool {
        true
    }
}

const FRESH: AcceptorRecoveryModel = AcceptorRecoveryModel {
    bug: Bug::None,
    scenario: Scenario::Fresh,
    rollbacks: 1,
    retries: [0, 0],
    restarts: false,
    both: true,
};
/// Bounds with two retries for the first proposer: one after the abort, and one to exceed the recovered promise.
const LATER: AcceptorRecoveryModel = AcceptorRecoveryModel { rollbacks: 0, retries: [2, 0], ..FRESH };

#[test]
fn one_value_is_chosen_despite_acceptor_rollback() {
    assert!(assert_safe("recovery: one acceptor rollback", &FRESH) > 1_000);
    for scenario in [Scenario::AcceptInFlight, Scenario::OneAccepted, Scenario::Concluded] {
        assert!(assert_safe(&format!("recovery: {scenario:?}"), &AcceptorRecoveryModel { scenario, ..LATER }) > 1_000);
    }
}

#[test]
fn one_value_is_chosen_when_a_proposer_forgets_its_ballot() {
    let crash = AcceptorRecoveryModel { restarts: true, ..FRESH };
    assert!(
        assert_safe("recovery: proposer restart", &AcceptorRecoveryModel { both: false, rollbacks: 2, ..crash })
            > 1_000
    );
    let crash = AcceptorRecoveryModel { scenario: Scenario::AcceptInFlight, rollbacks: 0, ..crash };
    assert!(assert_safe("recovery: proposer restart with an accept in flight", &crash) > 1_000);
}

#[test]
fn removing_any_recovery_rule_lets_two_values_be_chosen() {
    use Bug::{ConcludedRenounces, CountsOldReplies, NoInitialPromise, OneIsEnough, VotesImmediately};
    let scenario_for = |bug| match bug {
        VotesImmediately => FRESH,
        NoInitialPromise => AcceptorRecoveryModel { scenario: Scenario::AcceptInFlight, retries: [0, 0], ..LATER },
        ConcludedRenounces => AcceptorRecoveryModel { scenario: Scenario::Concluded, ..LATER },
        _ => AcceptorRecoveryModel { scenario: Scenario::OneAccepted, ..LATER },
    };
    for bug in [VotesImmediately, OneIsEnough, CountsOldReplies, ConcludedRenounces, NoInitialPromise] {
        assert_finds_bug(&format!("recovery: {bug:?}"), &AcceptorRecoveryModel { bug, ..scenario_for(bug) });
    }
}
