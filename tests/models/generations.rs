//! Model of gossip generations: a node's current process wins over its earlier runs, even after a rollback, and never
//! adopts their state from peers.
//!
//! One node publishes a new value in each run, and gossips with two peers using the real views. The node may restart or
//! be rolled back, and a peer may restart with an empty view.
//!
//! In every state, a running peer's view never regresses, each value matches the run and version that published it, and
//! no clone is reported falsely. From every state, gossip converges on the current process's value.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::protocol::membership::{GossipEvent, GossipView, Name, ProcessRun, next_generation};
use quorate::protocol::types::{Mono, NodeId};

use super::explore::{Model, Shared, assert_finds_bug, assert_safe};

const NODE: usize = 0;
const NOW: Mono = Mono(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// A restart reuses the generation and boot nonce.
    SameLifeAgain,
    /// The node does not raise its generation when peers know a higher one.
    IgnoresWhatIsHeard,
    /// The node matches the generation known to peers instead of exceeding it.
    NotAbove,
    /// A raised generation is used before it is flushed.
    RaisedBeforeFlush,
    /// The node adopts its own older state from a peer.
    TakesOlderSelf,
}

struct Generations {
    bug: Bug,
    /// Maximum number of rollbacks.
    restores: u8,
}

#[derive(Clone, Hash)]
struct State {
    views: [Shared<GossipView>; 3],
    /// The generation on disk. `copy` is the one in the backup.
    disk: u64,
    copy: u64,
    /// Whether a raised generation is unflushed. Set only with `Bug::RaisedBeforeFlush`.
    unflushed: bool,
    starts: u8,
    restores: u8,
    peer_starts: u8,
    /// The latest published value. `more` is the number of updates left, besides the one at each start.
    published: u8,
    more: u8,
    /// Published values by process run and version.
    history: BTreeMap<(ProcessRun, u64), u8>,
    violation: Option<&'static str>,
}

#[derive(Clone, Debug)]
enum Action {
    /// The node restarts, cleanly or not.
    Start,
    Copy,
    /// The node restarts from the backup.
    Restore,
    PeerStarts(usize),
    Publish,
    Flush,
    /// The first node starts a gossip exchange with the second.
    Exchange(usize, usize),
}

fn node_id(n: usize) -> NodeId {
    NodeId::from_bits(1 + n as u128)
}

fn attribute_name() -> Name {
    Name::new("said").unwrap()
}

fn published(view: &GossipView) -> Option<(ProcessRun, u64, Option<u8>)> {
    let state = view.get(node_id(NODE))?;
    Some((state.process_run(), state.version(), state.get(&attribute_name()).and_then(|bytes| bytes.first().copied())))
}

impl Generations {
    fn publish_next_value(state: &mut State) {
        state.published += 1;
        let mut view = (*state.views[NODE]).clone();
        view.set(attribute_name(), Bytes::from(vec![state.published])).unwrap();
        Self::publish(state, view);
    }

    fn publish(state: &mut State, view: GossipView) {
        if let Some((run, version, Some(value))) = published(&view) {
            state.history.insert((run, version), value);
        }
        state.views[NODE] = Shared::new(view);
    }

    fn start(&self, state: &mut State) {
        state.unflushed = false;
        // The tens digit distinguishes runs before and after the rollback.
        let mut boot = 100 + u64::from(state.starts) + 10 * u64::from(state.restores);
        if self.bug == Bug::SameLifeAgain {
            (state.disk, boot) = (1, 100);
        } else {
            state.disk = next_generation(state.disk, None);
        }
        state.views[NODE] =
            Shared::new(GossipView::new(node_id(NODE), ProcessRun { generation: state.disk, boot }, NOW));
        Self::publish_next_value(state);
    }

    fn handle_events(&self, state: &mut State, node_index: usize, events: Vec<GossipEvent>) {
        for event in events {
            match event {
                GossipEvent::Surpassed { heard, raise_to } if node_index == NODE => {
                    let mut view = (*state.views[NODE]).clone();
                    match self.bug {
                        Bug::IgnoresWhatIsHeard => continue,
                        Bug::NotAbove => view.start_new_run(heard.generation),
                        _ => view.start_new_run(raise_to),
                    }
                    if self.bug == Bug::RaisedBeforeFlush {
                        state.unflushed = true;
                    } else {
                        state.disk = state.disk.max(view.process_run().generation);
                    }
                    Self::publish(state, view);
                }
                // Two runs may share a generation only if a rollback separates them.
                GossipEvent::Twins { lives: [one, other], .. } if one.boot / 10 == other.boot / 10 => {
                    state.violation = Some("a cloned node was reported although none exists");
                }
                _ => {}
            }
        }
    }

    fn exchange(&self, state: &mut State, a: usize, b: usize) {
        let (mut opens, mut answers) = ((*state.views[a]).clone(), (*state.views[b]).clone());
        let Some(digest) = answers.answer_hash(opens.hash(), 0, NOW) else { return };
        let (push, mut events_a) = opens.answer_digest(&digest, 0, NOW);
        let (delta, events_b) = answers.answer_push(&push, 0, NOW);
        events_a.extend(opens.apply(&delta, NOW));
        for (node_index, view, events) in [(a, opens, events_a), (b, answers, events_b)] {
            state.views[node_index] = Shared::new(view);
            self.handle_events(state, node_index, events);
        }
        if self.bug == Bug::TakesOlderSelf && a == NODE {
            let observed =
                published(&state.views[b]).and_then(|(_, _, value)| value).map(|value| Bytes::from(vec![value]));
            let mut view = (*state.views[NODE]).clone();
            if let Some(value) = observed {
                view.set(attribute_name(), value).unwrap();
            }
            Self::publish(state, view);
        }
    }

    /// Returns whether gossip converges on the current process's value.
    fn converges(&self, state: &State) -> bool {
        let mut calm = state.clone();
        let value = published(&calm.views[NODE]).and_then(|(_, _, value)| value);
        let all_hold_it = |state: &State| {
            let mut stored = state.views.iter().map(|view| published(view).and_then(|(_, _, stored)| stored));
            stored.all(|stored| stored == Some(state.published))
        };
        for (a, b) in [(0, 1), (1, 2), (2, 0), (0, 1), (1, 2), (2, 0)] {
            if !all_hold_it(&calm) {
                self.exchange(&mut calm, a, b);
            }
        }
        value == Some(state.published) && all_hold_it(&calm)
    }
}

impl Model for Generations {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let view =
            |n: usize| Shared::new(GossipView::new(node_id(n), ProcessRun { generation: 1, boot: n as u64 }, NOW));
        let mut state = State {
            views: [view(0), view(1), view(2)],
            disk: 0,
            copy: 0,
            unflushed: false,
            starts: 2,
            restores: self.restores,
            peer_starts: 1,
            published: 0,
            more: 1,
            history: BTreeMap::new(),
            violation: None,
        };
        self.start(&mut state);
        state
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let pairs = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2)];
        let mut actions: Vec<Action> = pairs.into_iter().map(|(a, b)| Action::Exchange(a, b)).collect();
        actions.extend((state.starts > 0).then_some(Action::Start));
        if state.restores > 0 {
            actions.extend((state.copy != state.disk).then_some(Action::Copy));
            actions.extend((state.copy > 0).then_some(Action::Restore));
        }
        if state.peer_starts > 0 {
            actions.extend([Action::PeerStarts(1), Action::PeerStarts(2)]);
        }
        actions.extend((state.more > 0).then_some(Action::Publish));
        actions.extend(state.unflushed.then_some(Action::Flush));
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Start => {
                next.starts -= 1;
                self.start(&mut next);
            }
            Action::Copy => next.copy = state.disk,
            Action::Restore => {
                (next.restores, next.disk) = (state.restores - 1, state.copy);
                self.start(&mut next);
            }
            Action::PeerStarts(peer) => {
                next.peer_starts -= 1;
                next.views[peer] =
                    Shared::new(GossipView::new(node_id(peer), ProcessRun { generation: 2, boot: 20 }, NOW));
            }
            Action::Publish => {
                next.more -= 1;
                Self::publish_next_value(&mut next);
            }
            Action::Flush => {
                (next.unflushed, next.disk) = (false, state.views[NODE].process_run().generation);
            }
            Action::Exchange(a, b) => self.exchange(&mut next, a, b),
        }
        for peer in [1, 2] {
            let restarted = matches!(action, Action::PeerStarts(started) if *started == peer);
            let position = |state: &State| published(&state.views[peer]).map(|(run, version, _)| (run, version));
            if !restarted && position(&next) < position(state) {
                next.violation = Some("a peer's view regressed");
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if let Some(violation) = state.violation {
            return Some(violation.to_owned());
        }
        for view in &state.views {
            if let Some((run, version, Some(value))) = published(view)
                && state.history.get(&(run, version)) != Some(&value)
            {
                return Some(format!(
                    "a view has value {value} for version {version} of {run:?}, which published a different value"
                ));
            }
        }
        (!self.converges(state)).then(|| "gossip does not converge on the current process's value".to_owned())
    }
}

#[test]
fn gossip_converges_on_the_latest_process() {
    assert!(assert_safe("generations", &Generations { bug: Bug::None, restores: 0 }) > 500);
    assert!(assert_safe("generations, rollback", &Generations { bug: Bug::None, restores: 1 }) > 5_000);
}

#[test]
fn every_generation_rule_is_needed() {
    for (bug, restores) in [
        (Bug::SameLifeAgain, 0),
        (Bug::IgnoresWhatIsHeard, 1),
        (Bug::NotAbove, 1),
        (Bug::RaisedBeforeFlush, 1),
        (Bug::TakesOlderSelf, 1),
    ] {
        assert_finds_bug(&format!("generations: {bug:?}"), &Generations { bug, restores });
    }
}
