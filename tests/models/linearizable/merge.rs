//! Checks the real `Object::merge` and `write` against the record that the other models assume: the highest sibling that
//! a node has received, and the highest proposal. Merge drops outranked siblings but keeps their dots in the context, and
//! such a context must never remove a sibling that still matters.

use quorate::protocol::causality::{Dot, MergeRules, Object, Payload, Supersedes, VersionVector, Write, write};
use quorate::protocol::types::{ActorId, Stamp};

use crate::explore::{Model, Shared, assert_finds_bug, assert_safe, quick_or_full};

/// The reserved metadata entry of `src/protocol/causality/register.rs`.
const BALLOT: &str = "\0ballot";
/// Each node's clock reading. Two are equal, so that ballots can tie, and one is far ahead.
const CLOCKS: [u64; 3] = [1, 1, 10];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// A promise supersedes tombstones, as a blind write does.
    PromiseSupersedesDeletes,
    /// A proposal supersedes the object of an acceptor that refused the promise.
    AdoptsFromRefusal,
}

struct Merges {
    bug: Bug,
    siblings: u8,
}

/// The ballot's timestamp, the actor, and the sibling's own timestamp.
type Rank = (Stamp, ActorId, Stamp);

#[derive(Clone, Hash, Default)]
struct Record {
    object: Object,
    highest: Option<Rank>,
    proposal: Option<Rank>,
}

#[derive(Clone, Hash)]
struct State {
    nodes: [Shared<Record>; 3],
    siblings: u8,
}

#[derive(Clone, Debug)]
enum Action {
    Promise(usize),
    /// Proposes a delete that supersedes the node's own object and that of `voter`.
    Propose {
        node: usize,
        voter: usize,
    },
    Merge {
        from: usize,
        to: usize,
    },
}

fn actor(node: usize) -> ActorId {
    ActorId(node as u64 + 1)
}

/// Adds a promise, or a proposal under `ballot`.
fn add_sibling(local: &Record, node: usize, ballot: Option<Stamp>, supersedes: Supersedes) -> Record {
    let entry = ballot.map_or_else(String::new, |ballot| format!("{:016x}{:032x}", ballot.0, 1));
    let payload = Payload { meta: [(BALLOT.to_owned(), entry)].into(), ..Payload::default() };
    let (request, clock) = (Write { payload, supersedes, request: None }, Stamp(CLOCKS[node]));
    let added = write(&local.object, request, actor(node), clock, Stamp(0), &MergeRules::default());
    let rank = Some((ballot.unwrap_or(added.dot.stamp), actor(node), added.dot.stamp));
    Record { object: added.object, highest: rank, proposal: if ballot.is_some() { rank } else { local.proposal } }
}

impl Model for Merges {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State { nodes: std::array::from_fn(|_| Shared::new(Record::default())), siblings: 0 }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for (node, local) in state.nodes.iter().enumerate() {
            actions.extend((0..3).filter(|from| *from != node).map(|from| Action::Merge { from, to: node }));
            if state.siblings == self.siblings {
                continue;
            }
            actions.push(Action::Promise(node));
            if local.highest.is_some_and(|(_, author, _)| author == actor(node)) {
                let voted = |voter: &usize| state.nodes[*voter].highest == local.highest;
                let voters = (0..3).filter(|voter| voted(voter) || self.bug == Bug::AdoptsFromRefusal);
                actions.extend(voters.map(|voter| Action::Propose { node, voter }));
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let (node, record) = match *action {
            Action::Promise(node) => {
                let supersedes = match self.bug {
                    Bug::PromiseSupersedesDeletes => Supersedes::Tombstones,
                    _ => Supersedes::Covered(VersionVector::new()),
                };
                (node, add_sibling(&state.nodes[node], node, None, supersedes))
            }
            Action::Propose { node, voter } => {
                let (local, mut adopted) = (&state.nodes[node], state.nodes[voter].object.clone());
                adopted.merge(&local.object, &MergeRules::default());
                let ballot = local.highest.map(|(ballot, ..)| ballot);
                (node, add_sibling(local, node, ballot, Supersedes::Covered(adopted.context().clone())))
            }
            Action::Merge { from, to } => {
                let (incoming, mut record) = (&state.nodes[from], Record::clone(&state.nodes[to]));
                record.object.merge(&incoming.object, &MergeRules::default());
                record.highest = record.highest.max(incoming.highest);
                record.proposal = record.proposal.max(incoming.proposal);
                (to, record)
            }
        };
        let mut next = state.clone();
        next.nodes[node] = Shared::new(record);
        next.siblings += u8::from(!matches!(action, Action::Merge { .. }));
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        state.nodes.iter().enumerate().find_map(|(node, record)| {
            let ranks = [record.highest, record.proposal].into_iter().flatten();
            let mut expected: Vec<Dot> = ranks.map(|(_, actor, stamp)| Dot::new(actor, stamp)).collect();
            expected.sort();
            expected.dedup();
            let stored: Vec<Dot> = record.object.siblings().iter().map(|sibling| sibling.dot).collect();
            (stored != expected).then(|| format!("node {node} stores {stored:?} instead of {expected:?}"))
        })
    }

    fn max_states(&self) -> usize {
        5_000_000
    }
}

#[test]
fn merge_keeps_the_highest_sibling_and_the_highest_proposal() {
    assert_safe("merge", &Merges { bug: Bug::None, siblings: quick_or_full(4, 6) });
    for bug in [Bug::PromiseSupersedesDeletes, Bug::AdoptsFromRefusal] {
        assert_finds_bug(&format!("merge, {bug:?}"), &Merges { bug, siblings: 4 });
    }
}
