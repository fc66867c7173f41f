//! Checks that Paxos chooses at most one layout, using the real code with three acceptors and two competing proposers.
//!
//! Requests may be delayed, duplicated or lost. Replies may be lost, and one at a time may be delayed indefinitely. An
//! acceptor may crash before a flush, one disk may be wiped, and a proposer may restart with another value. A value is
//! chosen once a majority has accepted it under one ballot, even if no proposer learns of that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::protocol::paxos::{
    Acceptor, AcceptorStep, Ballot, DecisionId, Electorate, Outcome, Proposer, ProposerStep, Record, Reply, Request,
    Value, ValueHash,
};
use quorate::protocol::types::{NodeId, StoreId};

use super::explore::{Model, Shared, assert_finds_bug, assert_safe};

const DECISION: DecisionId = DecisionId([7; 32]);
const STORES: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// The acceptor's reply leaves before its record is flushed.
    AnswersBeforeFlush,
    /// The acceptor forgets its promise but remembers its accepted value.
    IgnoresPromise,
    /// Promises omit the previously accepted value.
    HidesAccepted,
    /// One store is counted as a majority.
    MinorityDecides,
    /// A wiped disk votes under its old store ID. This is equivalent to a rollback to an empty disk.
    OtherStoreVotes,
    /// A restarted proposer reuses its proposal ID, and therefore its ballots.
    BallotUsedAgain,
}

#[derive(Clone, Copy)]
struct Paxos {
    bug: Bug,
    /// Number of retries allowed for each proposer.
    retries: [u8; 2],
    /// Whether the third store's disk is wiped at some time.
    wipe: bool,
    /// Whether the first proposer may restart with another value.
    restarts: bool,
    /// Whether replies may be late.
    late: bool,
}

#[derive(Clone, Hash)]
struct State {
    /// `None` for a store that may not vote.
    stores: [Option<Shared<Acceptor>>; STORES as usize],
    /// Each acceptor's durable record.
    disks: [Shared<Record>; STORES as usize],
    proposers: [Shared<Proposer>; 2],
    retries: [u8; 2],
    wiped: bool,
    restarted: bool,
    /// Every request sent so far. Any of them can be delivered to any acceptor.
    requests: BTreeSet<Request>,
    /// The delayed reply and its sender.
    late: Option<(u8, Reply)>,
    /// The acceptors that have accepted each ballot and value.
    accepts: BTreeMap<(Ballot, ValueHash), BTreeSet<u8>>,
}

/// Delivery outcome of a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Delivery {
    Arrives,
    IsLost,
    IsLate,
    /// The acceptor crashes before flushing its record.
    Crash,
}

#[derive(Clone, Debug)]
enum Action {
    Ask { store: u8, request: Request, reply: Delivery },
    LateReply,
    Wipe,
    Retry { proposer: u8 },
    Restart,
}

fn store_id(store: u8) -> StoreId {
    StoreId::from_bits(100 + u128::from(store))
}

fn node_id(proposer: u8) -> NodeId {
    NodeId::from_bits(1 + u128::from(proposer))
}

fn electorate() -> Electorate {
    Electorate::new((0..STORES).map(store_id)).unwrap()
}

fn acceptor(store: u8, record: Record) -> Acceptor {
    Acceptor::new(store_id(store), DECISION, &electorate(), record).unwrap()
}

impl Paxos {
    fn proposer(&self, proposer: u8, proposal: u64, value: &'static str) -> Proposer {
        // With this bug, a single acceptor is the proposer's whole electorate.
        let counted = match self.bug {
            Bug::MinorityDecides => Electorate::new([store_id(proposer)]).unwrap(),
            _ => electorate(),
        };
        Proposer::new(DECISION, counted, node_id(proposer), proposal, Value::new(value))
    }

    /// Delivers a request to an acceptor and returns its reply, if any.
    fn deliver_request(&self, state: &mut State, store: u8, request: &Request, crash: bool) -> Option<Reply> {
        let at = usize::from(store);
        let mut before = (**state.stores[at].as_ref()?).clone();
        if self.bug == Bug::IgnoresPromise {
            before = acceptor(store, Record { promised: None, ..(*state.disks[at]).clone() });
        }
        let (after, mut reply) = match before.receive(request, || Bytes::from_static(b"no")) {
            AcceptorStep::Answer(after, reply) => (after, reply),
            AcceptorStep::Flush(unflushed) if !crash => {
                state.disks[at] = Shared::new(unflushed.record().clone());
                unflushed.flushed()
            }
            AcceptorStep::Flush(unflushed) => {
                state.stores[at] = Some(Shared::new(acceptor(store, (*state.disks[at]).clone())));
                return (self.bug == Bug::AnswersBeforeFlush).then(|| unflushed.flushed().1);
            }
        };
        state.stores[at] = Some(Shared::new(after));
        if self.bug == Bug::HidesAccepted
            && let Reply::Promised { accepted, .. } = &mut reply
        {
            *accepted = None;
        }
        Some(reply)
    }

    fn deliver_reply(&self, state: &mut State, store: u8, reply: Reply) {
        let (Reply::Promised { ballot, .. } | Reply::Accepted { ballot, .. } | Reply::Refused { ballot, .. }) = &reply
        else {
            return;
        };
        let to = usize::from(ballot.node == node_id(1));
        if matches!(reply, Reply::Refused { .. }) && state.retries[to] == 0 {
            return;
        }
        let mut proposer = (*state.proposers[to]).clone();
        if let ProposerStep::Send(request) = proposer.on_reply(store_id(store), reply) {
            state.requests.insert(request);
        }
        state.proposers[to] = Shared::new(proposer);
    }
}

impl Model for Paxos {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let proposers = [self.proposer(0, 10, "a"), self.proposer(1, 20, "b")];
        State {
            stores: [0, 1, 2].map(|store| Some(Shared::new(acceptor(store, Record::default())))),
            disks: [0, 1, 2].map(|_| Shared::new(Record::default())),
            requests: proposers.iter().filter_map(Proposer::request).collect(),
            proposers: proposers.map(Shared::new),
            retries: self.retries,
            wiped: !self.wipe,
            restarted: !self.restarts,
            late: None,
            accepts: BTreeMap::new(),
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for store in (0..STORES).filter(|store| state.stores[usize::from(*store)].is_some()) {
            for request in &state.requests {
                let make_request = |reply| Action::Ask { store, request: request.clone(), reply };
                actions.extend([Delivery::Arrives, Delivery::Crash].map(make_request));
                // Without retries, a reply to an accept triggers no request, so its loss need not be explored.
                let proposer = usize::from(request.ballot().node == node_id(1));
                let leads_on = matches!(request, Request::Prepare(_)) || self.retries[proposer] > 0;
                if leads_on {
                    actions.push(make_request(Delivery::IsLost));
                }
                if leads_on && self.late && state.late.is_none() {
                    actions.push(make_request(Delivery::IsLate));
                }
            }
        }
        actions.extend(state.late.iter().map(|_| Action::LateReply));
        let tries = (0..2).filter(|proposer| state.retries[usize::from(*proposer)] > 0);
        actions.extend(tries.map(|proposer| Action::Retry { proposer }));
        actions.extend((!state.wiped).then_some(Action::Wipe));
        actions.extend((!state.restarted).then_some(Action::Restart));
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match action {
            Action::Ask { store, request, reply: outcome } => {
                let Some(reply) = self.deliver_request(&mut next, *store, request, *outcome == Delivery::Crash) else {
                    return next;
                };
                if let Reply::Accepted { ballot, value, .. } = &reply {
                    next.accepts.entry((*ballot, *value)).or_default().insert(*store);
                }
                match outcome {
                    Delivery::IsLost => {}
                    Delivery::IsLate => next.late = Some((*store, reply)),
                    Delivery::Arrives | Delivery::Crash => self.deliver_reply(&mut next, *store, reply),
                }
            }
            Action::LateReply => {
                if let Some((store, reply)) = next.late.take() {
                    self.deliver_reply(&mut next, store, reply);
                }
            }
            Action::Wipe => {
                next.wiped = true;
                let name = if self.bug == Bug::OtherStoreVotes { store_id(2) } else { store_id(12) };
                next.disks[2] = Shared::new(Record::default());
                next.stores[2] = Acceptor::new(name, DECISION, &electorate(), Record::default()).map(Shared::new);
            }
            Action::Retry { proposer } => {
                let at = usize::from(*proposer);
                next.retries[at] -= 1;
                let mut again = (*state.proposers[at]).clone();
                next.requests.extend(again.retry());
                next.proposers[at] = Shared::new(again);
            }
            Action::Restart => {
                next.restarted = true;
                let bits = if self.bug == Bug::BallotUsedAgain { 10 } else { 11 };
                let again = self.proposer(0, bits, "c");
                next.requests.extend(again.request());
                next.proposers[0] = Shared::new(again);
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let majority = state.accepts.iter().filter(|(_, stores)| stores.len() > usize::from(STORES / 2));
        let mut decided: BTreeSet<ValueHash> = majority.map(|((_, value), _)| *value).collect();
        let outcomes: Vec<&Outcome> = state.proposers.iter().filter_map(|proposer| proposer.outcome()).collect();
        decided.extend(outcomes.iter().map(|outcome| outcome.decided().value.hash()));
        if decided.len() > 1 {
            return Some(format!("{} values were decided", decided.len()));
        }
        let wins = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Won(_))).count();
        (wins > 1).then(|| "two proposers think they won".to_owned())
    }
}

const PLAIN: Paxos = Paxos { bug: Bug::None, retries: [0, 0], wipe: false, restarts: false, late: false };

#[test]
fn one_value_is_chosen_despite_lost_duplicate_or_late_messages() {
    assert!(assert_safe("paxos: late replies", &Paxos { late: true, ..PLAIN }) > 1_000);
    assert!(assert_safe("paxos: one retry", &Paxos { retries: [1, 0], ..PLAIN }) > 1_000);
}

#[test]
fn one_value_is_chosen_despite_wiped_disk() {
    assert!(assert_safe("paxos: a wiped disk", &Paxos { wipe: true, late: true, ..PLAIN }) > 1_000);
}

#[test]
fn one_value_is_chosen_despite_proposer_restart() {
    assert!(assert_safe("paxos: proposer restart", &Paxos { restarts: true, ..PLAIN }) > 1_000);
}

#[test]
fn removing_any_rule_lets_two_values_be_chosen() {
    for bug in [Bug::AnswersBeforeFlush, Bug::IgnoresPromise, Bug::HidesAccepted, Bug::MinorityDecides] {
        assert_finds_bug(&format!("paxos: {bug:?}"), &Paxos { bug, ..PLAIN });
    }
    assert_finds_bug("paxos: another store votes", &Paxos { bug: Bug::OtherStoreVotes, wipe: true, ..PLAIN });
    assert_finds_bug("paxos: a ballot used again", &Paxos { bug: Bug::BallotUsedAgain, restarts: true, ..PLAIN });
}
