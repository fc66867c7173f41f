//! I-ONCE: an abandoned overwrite that its node still coordinates never replaces a write which has followed its retry.
//!
//! Owner 0 coordinates the first attempt, and each of its messages can take any time. Meanwhile the retry succeeds, and
//! another client then writes the key. A copy is reduced to the versions that it has.

use super::explore::{Model, assert_finds_bug, assert_safe};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// Before its second round, an attempt asks a quorum whether another has succeeded.
    AsksForSuccess,
    /// An owner that has restarted since the attempt began does not count in that quorum.
    DistrustsRestartedOwner,
    /// The second round replaces only what the attempt had fetched before it asked.
    ReplacesOnlyFetched,
    /// After a read, an attempt spares an unconfirmed sibling that its node has written since.
    SparesOwnSibling,
    /// It spares a sibling whose context covers a request that the copy lacks.
    KnowsCoveredRequests,
    /// It spares another owner's new sibling, if a quorum can do without both.
    SparesOtherSibling,
    /// With such quorums, it also repeats a read that has brought news.
    ReadsAgain,
}

/// The versions that a copy has.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Versions {
    first: bool,
    retry: bool,
    later: bool,
}

impl Versions {
    fn merge(&mut self, other: Self) {
        *self =
            Self { first: self.first | other.first, retry: self.retry | other.retry, later: self.later | other.later };
    }
}

/// The step of the first attempt.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Reading,
    ReadingAgain,
    Assigning,
    Replicating,
    Fetching,
    Asking,
    Replacing,
    Ended,
}

#[derive(Clone, Hash)]
struct State {
    copies: Vec<Versions>,
    /// Bitmasks of the owners that have the retry's report, and of those that have restarted.
    reported: u8,
    restarted: u8,

    phase: Phase,
    /// The owners that have yet to reply in this phase.
    pending: u8,
    /// The merged replies of the first read, or of the fetch.
    found: Versions,
    /// Whether a second read has found the retry.
    finds_retry: bool,

    has_returned: bool,
    later_at: Option<usize>,
    is_later_confirmed: bool,
    has_replaced_later: bool,
}

#[derive(Clone, Debug)]
enum Action {
    Reply {
        from: usize,
    },
    /// The first attempt goes on to its next phase, in which `quorum` replies.
    Advance {
        quorum: u8,
    },
    Retry {
        quorum: u8,
    },
    Later {
        at: usize,
    },
    ConfirmLater {
        quorum: u8,
    },
    Replicate {
        from: usize,
        to: usize,
    },
    Restart {
        owner: usize,
    },
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    owners: usize,
    /// Whether the first attempt begins with a read, in which case it takes no second round.
    reads: bool,
    /// Whether the later write has a context that covers the retry. Its acks then show nothing unseen.
    later_has_context: bool,
    without: Option<Rule>,
}

fn members(mask: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |owner| mask & (1 << owner) != 0)
}

impl Scenario {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn quorums(&self) -> impl Iterator<Item = u8> {
        (0..1_u8 << self.owners).filter(|mask| mask.count_ones() as usize == self.owners / 2 + 1)
    }

    /// The owners are alike, so the first attempt always hears from the first ones.
    fn first_quorum(&self) -> u8 {
        (1 << (self.owners / 2 + 1)) - 1
    }

    fn reply(&self, state: &mut State, from: usize) {
        state.pending &= !(1 << from);
        match state.phase {
            Phase::Reading | Phase::Fetching => state.found.merge(state.copies[from]),
            Phase::ReadingAgain => state.finds_retry |= state.copies[from].retry,
            Phase::Replicating => state.copies[from].first = true,
            _ => {
                let is_unsure = state.restarted & (1 << from) != 0 && self.has(Rule::DistrustsRestartedOwner);
                if is_unsure || state.reported & (1 << from) != 0 {
                    (state.phase, state.pending) = (Phase::Ended, 0);
                }
            }
        }
    }

    /// Returns whether an attempt that has read spares the later write, which its read has not returned.
    fn spares_later(&self, state: &State) -> bool {
        let lacks_request = self.later_has_context && self.has(Rule::KnowsCoveredRequests);
        let is_doubtful = match state.later_at {
            Some(0) => !state.is_later_confirmed && self.has(Rule::SparesOwnSibling),
            _ => self.owners > 3 && self.has(Rule::SparesOtherSibling),
        };
        lacks_request || is_doubtful
    }

    fn advance(&self, state: &mut State, quorum: u8) {
        let local = state.copies[0];
        // The coordinator's log is the last one that it consults.
        let others = quorum & !1;

        (state.phase, state.pending) = match state.phase {
            Phase::Reading if state.found.later && self.owners > 3 && self.has(Rule::ReadsAgain) => {
                (Phase::ReadingAgain, quorum)
            }
            Phase::Reading | Phase::ReadingAgain => (Phase::Assigning, 0),
            Phase::Assigning => {
                let is_replay = local.retry || state.found.retry || state.finds_retry;
                state.has_replaced_later =
                    !is_replay && (state.found.later || local.later && !self.spares_later(state));
                (Phase::Ended, 0)
            }
            Phase::Replicating => (Phase::Fetching, self.first_quorum() & !1),
            Phase::Fetching if self.has(Rule::AsksForSuccess) => (Phase::Asking, others),
            Phase::Asking if state.reported & 1 != 0 => (Phase::Ended, 0),
            Phase::Fetching | Phase::Asking => (Phase::Replacing, 0),
            Phase::Replacing | Phase::Ended => {
                state.has_replaced_later = state.found.later || local.later && !self.has(Rule::ReplacesOnlyFetched);
                (Phase::Ended, 0)
            }
        };
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn max_states(&self) -> usize {
        1_000_000
    }

    fn start(&self) -> State {
        let mut copies = vec![Versions::default(); self.owners];
        copies[0].first = !self.reads;
        State {
            copies,
            reported: 0,
            restarted: 0,
            phase: if self.reads { Phase::Reading } else { Phase::Replicating },
            pending: self.first_quorum() & !1,
            found: Versions::default(),
            finds_retry: false,
            has_returned: false,
            later_at: None,
            is_later_confirmed: false,
            has_replaced_later: false,
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        if state.phase == Phase::Ended {
            return Vec::new();
        }

        let mut actions: Vec<_> = members(state.pending).map(|from| Action::Reply { from }).collect();
        if state.pending == 0 {
            actions.extend(self.quorums().filter(|quorum| quorum & 1 != 0).map(|quorum| Action::Advance { quorum }));
        }

        match state.later_at {
            None if state.has_returned => actions.extend((0..self.owners).map(|at| Action::Later { at })),
            None => actions.extend(self.quorums().map(|quorum| Action::Retry { quorum })),
            Some(from) => {
                actions.extend(members(self.first_quorum()).map(|to| Action::Replicate { from, to }));
                if from == 0 {
                    let quorums = self.quorums().filter(|quorum| quorum & 1 != 0);
                    actions.extend(quorums.map(|quorum| Action::ConfirmLater { quorum }));
                }
            }
        }
        if state.restarted == 0 {
            actions.extend(members(state.reported & !1).map(|owner| Action::Restart { owner }));
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Reply { from } => self.reply(&mut next, from),
            Action::Advance { quorum } => self.advance(&mut next, quorum),
            Action::Retry { quorum } => {
                let is_replay = members(quorum).any(|owner| state.copies[owner].first);
                let version = Versions { first: is_replay, retry: !is_replay, later: false };
                members(quorum).for_each(|owner| next.copies[owner].merge(version));
                (next.reported, next.has_returned) = (quorum, true);
            }
            Action::Later { at } => (next.copies[at].later, next.later_at) = (true, Some(at)),
            Action::ConfirmLater { quorum } => {
                let has_unseen = !state.copies[0].retry && members(quorum).any(|owner| state.copies[owner].retry);
                next.is_later_confirmed |= self.later_has_context || !has_unseen;
            }
            Action::Replicate { from, to } => next.copies[to].merge(state.copies[from]),
            Action::Restart { owner } => (next.reported, next.restarted) = (state.reported & !(1 << owner), 1 << owner),
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        state.has_replaced_later.then(|| "the abandoned attempt has replaced the later write".to_owned())
    }
}

#[test]
fn abandoned_attempt_spares_a_later_write() {
    for owners in [3, 5] {
        for (reads, later_has_context) in [(false, false), (true, false), (true, true)] {
            let scenario = Scenario { owners, reads, later_has_context, without: None };
            assert!(assert_safe(&format!("{scenario:?}"), &scenario) > 50);
        }
    }
}

#[test]
fn abandoned_attempt_replaces_a_later_write_without_each_rule() {
    for (rule, owners, reads, later_has_context) in [
        (Rule::AsksForSuccess, 3, false, false),
        (Rule::DistrustsRestartedOwner, 3, false, false),
        (Rule::ReplacesOnlyFetched, 3, false, false),
        (Rule::SparesOwnSibling, 3, true, false),
        (Rule::KnowsCoveredRequests, 3, true, true),
        (Rule::SparesOtherSibling, 5, true, false),
        (Rule::ReadsAgain, 5, true, false),
    ] {
        assert_finds_bug(&format!("{rule:?}"), &Scenario { owners, reads, later_has_context, without: Some(rule) });
    }
}
