//! Model of the refusal of clear text (I-ENCRYPTED), with the real [`all_can_encrypt`].
//!
//! Three members are upgraded in any order, restart, and gossip their releases. Once, all are stopped and downgraded, and the
//! upgrade starts again. No node may refuse clear text while a member needs it, or stop refusing unless it is downgraded.

use quorate::protocol::membership::all_can_encrypt;

use super::explore::{Model, assert_finds_bug, assert_safe};

const MEMBERS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    UnknownCountsAsUpgraded,
    Withdrawn,
    NotStored,
    OutlastsOldRelease,
}

/// A member's release as gossip carries it: the number of its changes, and whether it encrypts.
type Report = Option<(u8, bool)>;

#[derive(Clone, Copy, Hash, Default)]
struct Node {
    changes: u8,
    encrypts: bool,
    reports: [Report; MEMBERS],
    refuses: bool,
    has_ever_refused: bool,
}

#[derive(Clone, Hash, Default)]
struct State {
    nodes: [Node; MEMBERS],
    has_downgraded: bool,
}

#[derive(Clone, Debug)]
enum Action {
    Upgrade(usize),
    Restart(usize),
    /// The first node learns what the second knows.
    Gossip(usize, usize),
    DowngradeAll,
}

impl Bug {
    fn start(self, state: &mut State, index: usize, encrypts: bool) {
        let node = &mut state.nodes[index];
        node.changes += u8::from(node.encrypts != encrypts);
        node.encrypts = encrypts;
        node.has_ever_refused &= encrypts;
        node.reports = Default::default();
        node.reports[index] = Some((node.changes, encrypts));
        node.refuses &= self != Self::NotStored && (encrypts || self == Self::OutlastsOldRelease);
        self.decide(node);
    }

    fn decide(self, node: &mut Node) {
        if !node.encrypts {
            return;
        }
        let known = node.reports.map(|report| report.map(|(_, encrypts)| encrypts));
        node.refuses = match self {
            Self::UnknownCountsAsUpgraded => all_can_encrypt(node.refuses, known.map(|it| it.or(Some(true)))),
            Self::Withdrawn => all_can_encrypt(node.refuses && !known.contains(&Some(false)), known),
            _ => all_can_encrypt(node.refuses, known),
        };
        node.has_ever_refused |= node.refuses;
    }
}

impl Model for Bug {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let mut state = State::default();
        (0..MEMBERS).for_each(|index| Bug::start(*self, &mut state, index, false));
        state
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for (index, node) in state.nodes.iter().enumerate() {
            actions.push(Action::Restart(index));
            actions.extend((!node.encrypts).then_some(Action::Upgrade(index)));
            actions.extend((0..MEMBERS).filter(|other| *other != index).map(|other| Action::Gossip(index, other)));
        }
        actions.extend((!state.has_downgraded).then_some(Action::DowngradeAll));
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Upgrade(index) => Bug::start(*self, &mut next, index, true),
            Action::Restart(index) => Bug::start(*self, &mut next, index, state.nodes[index].encrypts),
            Action::Gossip(index, other) => {
                let node = &mut next.nodes[index];
                node.reports =
                    std::array::from_fn(|member| node.reports[member].max(state.nodes[other].reports[member]));
                self.decide(node);
            }
            Action::DowngradeAll => (0..MEMBERS).for_each(|index| Bug::start(*self, &mut next, index, false)),
        }
        next.has_downgraded |= matches!(action, Action::DowngradeAll);
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let is_needed = state.nodes.iter().any(|member| !member.encrypts);
        state.nodes.iter().filter(|node| node.encrypts).find_map(|node| match node.refuses {
            true if is_needed => Some("a node refuses a member".to_owned()),
            false if node.has_ever_refused => Some("a node accepts clear text again".to_owned()),
            _ => None,
        })
    }
}

#[test]
fn clear_text_is_refused_exactly_when_no_member_needs_it() {
    assert_safe("encryption", &Bug::None);
}

#[test]
fn each_rule_is_needed() {
    use Bug::*;
    for bug in [UnknownCountsAsUpgraded, Withdrawn, NotStored, OutlastsOldRelease] {
        assert_finds_bug(&format!("{bug:?}"), &bug);
    }
}
