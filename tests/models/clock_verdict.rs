//! One wrong clock gives no node a wrong time, in any order of steps, heartbeats, silences, restarts and an operator's
//! confirmations (I-CLOCK).
//!
//! Node 0 has the faulty clock. The nodes judge their clocks with the production rules.

use std::time::Duration;

use quorate::protocol::causality::ClockSample;
use quorate::protocol::causality::clock_verdict::{ClockEvidence, ClockVerdict};

use crate::explore::{Model, assert_finds_bug, assert_safe};

const HOUR_MS: i64 = 3_600_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    MajorityOfReachable,
    VerdictSurvivesStep,
    ReadingsSurviveStep,
    AnyPeerVouches,
    SilenceVoidsVerdict,
}

#[derive(Clone, Hash, Default)]
struct Node {
    error_ms: i64,
    verdict: ClockVerdict,
    /// Each peer's lead and verdict in its last reply.
    readings: [Option<(i64, ClockVerdict)>; 3],
    /// Whether the node has had a verdict since its last start or step.
    was_judged: bool,
}

#[derive(Clone, Debug)]
enum Action {
    Step { to_ms: i64 },
    Reply { node: usize, peer: usize },
    Silence { node: usize, peer: usize },
    Restart(usize),
    Vouch(usize),
}

struct Clocks(Option<Bug>);

fn evidence(members: usize, readings: impl IntoIterator<Item = (i64, ClockVerdict)>) -> ClockEvidence {
    let peers = readings.into_iter().map(|(ahead_ms, verdict)| (ClockSample { ahead_ms, error_ms: 1 }, verdict));
    ClockEvidence { max_clock_drift: Duration::from_millis(500), members, is_member: true, peers: peers.collect() }
}

impl Clocks {
    fn has(&self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    fn judge(&self, node: &mut Node) {
        let readings = node.readings.into_iter().flatten();
        let members = if self.has(Bug::MajorityOfReachable) { 1 + readings.clone().count() } else { 3 };
        let held = if self.has(Bug::SilenceVoidsVerdict) { ClockVerdict::Unknown } else { node.verdict };
        node.verdict = evidence(members, readings).judge(held).unwrap_or(held);
        node.was_judged |= node.verdict != ClockVerdict::Unknown;
    }
}

impl Model for Clocks {
    type State = [Node; 3];
    type Action = Action;

    fn start(&self) -> Self::State {
        Default::default()
    }

    fn actions(&self, _: &Self::State) -> Vec<Action> {
        let mut actions = Vec::from([-HOUR_MS, 0, HOUR_MS].map(|to_ms| Action::Step { to_ms }));
        for node in 0..3 {
            actions.extend([Action::Restart(node), Action::Vouch(node)]);
            for peer in (0..3).filter(|peer| *peer != node) {
                actions.extend([Action::Reply { node, peer }, Action::Silence { node, peer }]);
            }
        }
        actions
    }

    fn step(&self, state: &Self::State, action: &Action) -> Self::State {
        let mut next = state.clone();
        match *action {
            Action::Step { to_ms } => {
                next[0] = Node { error_ms: to_ms, ..Node::default() };
                if self.has(Bug::VerdictSurvivesStep) {
                    next[0].verdict = state[0].verdict;
                }
                if self.has(Bug::ReadingsSurviveStep) {
                    next[0].readings = state[0].readings;
                }
            }
            Action::Restart(node) => next[node] = Node { error_ms: state[node].error_ms, ..Node::default() },
            Action::Vouch(node) => {
                // The operator checks the clock first.
                let is_allowed = evidence(3, state[node].readings.into_iter().flatten()).allows_vouching();
                if is_allowed && state[node].error_ms == 0 {
                    next[node].verdict = ClockVerdict::Right;
                    next[node].was_judged = true;
                }
            }
            Action::Reply { node, peer } => {
                let verdict = match state[peer].verdict {
                    _ if self.has(Bug::AnyPeerVouches) => ClockVerdict::Right,
                    ClockVerdict::Wrong { .. } => ClockVerdict::Unknown,
                    verdict => verdict,
                };
                next[node].readings[peer] = Some((state[peer].error_ms - state[node].error_ms, verdict));
                self.judge(&mut next[node]);
            }
            Action::Silence { node, peer } => {
                next[node].readings[peer] = None;
                self.judge(&mut next[node]);
            }
        }
        next
    }

    fn violation(&self, state: &Self::State) -> Option<String> {
        let is_sound = |node: &Node| match node.verdict {
            ClockVerdict::Right => node.error_ms == 0,
            ClockVerdict::Wrong { ahead_ms } => node.error_ms == ahead_ms,
            ClockVerdict::Unknown => !node.was_judged && node.readings.iter().flatten().count() < 2,
            ClockVerdict::Disputed => false,
        };
        let node = state.iter().find(|node| !is_sound(node))?;
        Some(format!("a clock that is {} ms ahead has the verdict {:?}", node.error_ms, node.verdict))
    }
}

#[test]
fn one_wrong_clock_gives_no_node_a_wrong_time_and_takes_no_verdict_away() {
    assert_safe("clock verdicts", &Clocks(None));
}

#[test]
fn every_rule_is_needed() {
    use Bug::{AnyPeerVouches, MajorityOfReachable, ReadingsSurviveStep, SilenceVoidsVerdict, VerdictSurvivesStep};
    for bug in [MajorityOfReachable, VerdictSurvivesStep, ReadingsSurviveStep, AnyPeerVouches, SilenceVoidsVerdict] {
        assert_finds_bug(&format!("{bug:?}"), &Clocks(Some(bug)));
    }
}

#[test]
fn minority_that_agrees_needs_a_peer_whose_clock_is_right() {
    use ClockVerdict::{Right, Unknown};
    assert_eq!(evidence(5, [(0, Unknown)]).judge(Unknown), None);
    assert_eq!(evidence(4, [(0, Unknown), (HOUR_MS, Unknown), (HOUR_MS, Unknown)]).judge(Unknown), None);
    assert_eq!(evidence(5, [(0, Right)]).judge(Unknown), Some(Right));
    assert_eq!(evidence(1, []).judge(Unknown), Some(Right));
}

#[test]
fn clocks_that_part_without_a_step_are_both_disputed_until_a_majority_decides() {
    use ClockVerdict::{Disputed, Right, Unknown, Wrong};
    assert_eq!(evidence(3, [(400, Right)]).judge(Right), None);
    assert_eq!(evidence(3, [(HOUR_MS, Right)]).judge(Right), Some(Disputed));
    assert_eq!(evidence(3, [(-HOUR_MS, Disputed)]).judge(Right), Some(Disputed));
    assert_eq!(evidence(3, [(HOUR_MS, Right)]).judge(Disputed), None);
    assert_eq!(evidence(3, [(HOUR_MS, Disputed), (0, Unknown)]).judge(Disputed), Some(Right));
    let majority = evidence(3, [(HOUR_MS, Disputed), (HOUR_MS, Unknown)]);
    assert_eq!(majority.judge(Disputed), Some(Wrong { ahead_ms: -HOUR_MS }));
}
