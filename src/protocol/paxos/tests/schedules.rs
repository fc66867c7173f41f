//! Property test of Paxos under lost, duplicated and delayed messages, crashes before a flush, and proposer restarts.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// A cluster in which a schedule of random numbers decides what happens next.
struct World {
    acceptors: Vec<Acceptor>,
    proposers: Vec<Proposer>,
    /// Proposal counter, from which nonces and values are derived.
    proposals: u64,
    /// Requests in flight, with the index of the target store.
    requests: Vec<(usize, Request)>,
    replies: Vec<(usize, Ballot, Reply)>,
    accepted: BTreeMap<(Ballot, ValueHash), BTreeSet<usize>>,
    attested: Vec<Option<Bytes>>,
    outcomes: Vec<Outcome>,
}

impl World {
    fn new(stores: usize, proposers: usize) -> Self {
        let acceptor = |n| Acceptor::new(store(n), CHAIN, &electorate(stores), Record::default()).unwrap();
        let mut world = Self {
            acceptors: (0..stores).map(acceptor).collect(),
            proposers: Vec::new(),
            proposals: 0,
            requests: Vec::new(),
            replies: Vec::new(),
            accepted: BTreeMap::new(),
            attested: vec![None; stores],
            outcomes: Vec::new(),
        };
        (0..proposers).for_each(|at| world.propose(at));
        world
    }

    /// Starts or restarts proposer `index` with a new value.
    fn propose(&mut self, index: usize) {
        self.proposals += 1;
        let value = Value::new(format!("value {}", self.proposals));
        let node = NodeId::from_bits(index as u128 + 1);
        let proposer = Proposer::new(CHAIN, electorate(self.acceptors.len()), node, self.proposals, value);
        self.send(proposer.request());
        match self.proposers.get_mut(index) {
            Some(before) => *before = proposer,
            None => self.proposers.push(proposer),
        }
    }

    fn send(&mut self, request: Option<Request>) {
        let stores = 0..self.acceptors.len();
        self.requests
            .extend(request.into_iter().flat_map(|request| stores.clone().map(move |to| (to, request.clone()))));
    }

    /// Delivers a request. With `crash`, a state change and its reply are lost before the flush.
    fn deliver_request(&mut self, to: usize, request: &Request, crash: bool) {
        let before = self.acceptors[to].clone();
        let attestation = Bytes::from(format!("{to} at {}", self.proposals));
        let reply = match before.clone().receive(request, || attestation) {
            AcceptorStep::Answer(after, reply) => {
                assert_eq!(after, before, "state must not change without a flush");
                reply
            }
            AcceptorStep::Flush(_) if crash => return,
            AcceptorStep::Flush(unflushed) => {
                let read = Record::decode(&unflushed.record().encode()).unwrap();
                let stores = electorate(self.acceptors.len());
                let (after, reply) = unflushed.flushed();
                assert_eq!(Some(&after), Acceptor::new(store(to), CHAIN, &stores, read).as_ref());
                self.acceptors[to] = after;
                reply
            }
        };
        if let Reply::Accepted { ballot, value, attestation } = &reply {
            self.accepted.entry((*ballot, *value)).or_default().insert(to);
            let first = self.attested[to].get_or_insert_with(|| attestation.clone());
            assert_eq!(first, attestation, "an attestation never changes");
        }
        self.replies.push((to, request.ballot(), reply));
    }

    fn deliver_reply(&mut self, from: usize, to: Ballot, reply: Reply) {
        let at = usize::try_from(to.node.bits()).unwrap() - 1;
        match self.proposers[at].on_reply(store(from), reply) {
            ProposerStep::Wait | ProposerStep::Beaten { .. } => {}
            ProposerStep::Send(request) => self.send(Some(request)),
            ProposerStep::Over(outcome) => self.outcomes.push(outcome),
        }
    }

    /// Runs one randomly selected event.
    fn step(&mut self, what: u8, choice: prop::sample::Index, outcome: u8) {
        let repeat = outcome & 1 == 1;
        match what % 32 {
            0 => {
                let at = choice.index(self.proposers.len());
                let again = self.proposers[at].retry();
                self.send(again);
            }
            1 if self.proposals < 6 => {
                let at = choice.index(self.proposers.len());
                self.propose(at);
            }
            2..=15 if !self.requests.is_empty() => {
                let at = choice.index(self.requests.len());
                let (to, request) = self.requests[at].clone();
                if !repeat {
                    self.requests.swap_remove(at);
                }
                if outcome % 8 != 2 {
                    self.deliver_request(to, &request, outcome % 8 == 4);
                }
            }
            _ if !self.replies.is_empty() => {
                let at = choice.index(self.replies.len());
                let (from, to, reply) = self.replies[at].clone();
                if !repeat {
                    self.replies.swap_remove(at);
                }
                if outcome % 8 != 2 {
                    self.deliver_reply(from, to, reply);
                }
            }
            _ => {}
        }
    }

    fn decided(&self) -> BTreeSet<ValueHash> {
        let enough = self.acceptors.len() / 2 + 1;
        let majority = self.accepted.iter().filter(|(_, stores)| stores.len() >= enough).map(|((_, value), _)| *value);
        majority.chain(self.outcomes.iter().map(|outcome| outcome.decided().value.hash())).collect()
    }

    /// Delivers all messages and retries one proposer until a value is chosen.
    fn run_to_decision(&mut self) -> Outcome {
        for _ in 0..20 {
            while let Some((to, request)) = self.requests.pop() {
                self.deliver_request(to, &request, false);
                while let Some((from, to, reply)) = self.replies.pop() {
                    self.deliver_reply(from, to, reply);
                }
            }
            if let Some(outcome) = self.proposers[0].outcome() {
                return outcome.clone();
            }
            let again = self.proposers[0].retry();
            self.send(again);
        }
        panic!("an uncontested proposer did not finish in 20 attempts");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn any_schedule_chooses_exactly_one_value(
        size in 1usize..6, rivals in 1usize..4,
        steps in vec((any::<u8>(), any::<prop::sample::Index>(), any::<u8>()), 0..250),
    ) {
        let mut world = World::new(size, rivals);
        for (what, choice, delivery) in steps {
            world.step(what, choice, delivery);
            prop_assert!(world.decided().len() <= 1, "{:?}", world.decided());
        }
        let decided = world.decided();
        let outcome = world.run_to_decision();
        prop_assert!(decided.iter().all(|value| *value == outcome.decided().value.hash()), "a chosen value never changes");
        prop_assert_eq!(world.decided().len(), 1);
        prop_assert!(outcome.decided().attestations.len() > size / 2, "a majority sent attestations");
    }
}
