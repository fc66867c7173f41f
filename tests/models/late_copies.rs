//! I-LATE and I-ONCE: a late copy of an overwrite changes nothing, although a first attempt usually skips its lookup.
//!
//! A request has two copies: a first attempt and its retry in either order, or a first attempt that a proxy repeats. Once
//! one has succeeded, another client writes the key or its value expires. Any owner may coordinate, however stale it is.
//!
//! The model assumes what `docs/guides/consistency.md` lists as limits:
//!
//! - An owner that misses a write for as long as the key takes to forget it, or the value to expire, notices the cut.
//! - If neither copy is a retry, the nodes keep their logs while the key is busy.
//! - An attempt that is stranded on its coordinator while the key is busy was followed by a retry.
//!
//! Here, the coordinator of an abandoned attempt has given up by the time that the call returns. In `slow_attempts.rs` it has not.

use std::time::Duration;

use bytes::Bytes;
use quorate::protocol::causality::{
    Dot, Fingerprint, MergeRules, Object, Payload, RequestId, Supersedes, VersionVector, Write, stamp_of_retry, write,
};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, Shared, assert_finds_bug, assert_safe};

const REQUEST: RequestId = RequestId([0; 16]);
const FIRST: &str = "first";
const LATER: &str = "later";
/// Number of requests after which a key forgets one.
const REMEMBERED: u8 = 64;
/// The timestamp of the key's original value, which is older than the idempotency window.
const LONG_AGO: Stamp = Stamp(1);
const TTL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// A busy key keeps its retries.
    KeepsRetries,
    /// A key refuses a retry whose first attempt it may have forgotten.
    RefusesForgotten,
    /// A node logs the requests that it has stored.
    LogsRequests,
    /// A node that was cut off reads the key.
    ReadsAfterCut,
    /// It also asks for the other owners' logs.
    AsksAfterCut,
    /// An expired object stays for the idempotency window.
    KeepsExpired,
    /// A coordinator reads if its context covers a version whose request it lacks.
    KnowsCoveredRequests,
    /// It reads if no quorum has confirmed a sibling that it wrote.
    ConfirmsOwnSiblings,
    /// It reads if another owner wrote a sibling, and a quorum can do without both.
    DistrustsOtherSiblings,
    /// An ack reports another attempt of the write as unseen, even if the merge has dropped it.
    AckShowsOtherAttempt,
    /// A first attempt that finds another copy takes no second round.
    CopyStopsAfterOneRound,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Attempt {
    First,
    Retry,
}

/// The event that follows the request's success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Later {
    Overwrite,
    Delete,
    /// A put with the context of a quorum read.
    Update,
    /// A put that adds a sibling.
    Blind,
    /// More overwrites than the key remembers.
    Busy,
    Expiry,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    owners: usize,
    /// The copies, in the order of their arrival.
    copies: [Attempt; 2],
    is_delete: bool,
    later: Later,
    without: Option<Rule>,
}

/// A write that has its version.
#[derive(Clone, Hash)]
struct Sent {
    /// `None` for the later write.
    attempt: Option<Attempt>,
    at: usize,
    dot: Dot,
    object: Shared<Object>,
    /// A bitmask of the owners that have stored it.
    holders: u8,
    /// Those whose acks showed a sibling that it had not seen.
    differing: u8,
    /// The versions that those had before.
    predecessors: VersionVector,
    is_replay: bool,
    /// Whether it has succeeded, once it has ended.
    has_succeeded: Option<bool>,
}

#[derive(Clone, Hash)]
struct State {
    replicas: Vec<Shared<Object>>,
    sent: Vec<Sent>,
    arrived: usize,
    now: Wall,
    /// Bitmasks of the owners whose logs have the request, and of those that have noticed a cut.
    logged: u8,
    were_cut: u8,
    unconfirmed: Vec<Dot>,
    has_later_begun: bool,
    has_later_ended: bool,
}

#[derive(Clone, Debug)]
enum Action {
    /// `quorum` answers the lookup, if there is one.
    Copy {
        at: usize,
        quorum: u8,
    },
    Later {
        at: usize,
        quorum: u8,
    },
    Deliver {
        sent: usize,
        to: usize,
    },
    /// Ends a write that has its quorum, after a second round if it needs one.
    Finish {
        sent: usize,
    },
    RestartAll,
}

fn members(mask: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |owner| mask & (1 << owner) != 0)
}

fn merged(one: &Object, other: &Object) -> Object {
    let mut object = one.clone();
    object.merge(other, &MergeRules::default());
    object
}

fn change(value: Option<&'static str>, supersedes: Supersedes, request: Option<u8>) -> Write {
    let request = request.map(|id| (RequestId([id; 16]), Fingerprint([0; 16])));
    Write { payload: Payload { value: value.map(Bytes::from), ..Payload::default() }, supersedes, request }
}

/// Returns the version of the request that the object lists.
fn listed_attempt(object: &Object) -> Option<Dot> {
    object.recent().find(REQUEST, Wall(0), Duration::ZERO).map(|found| found.dot)
}

impl State {
    fn read(&self, quorum: u8) -> Object {
        members(quorum).fold(Object::new(), |all, owner| merged(&all, &self.replicas[owner]))
    }

    fn store(&mut self, owner: usize, object: &Object) {
        self.replicas[owner] = Shared::new(merged(&self.replicas[owner], object));
        self.logged |= u8::from(listed_attempt(object).is_some()) << owner;
    }

    fn assign(&mut self, at: usize, change: Write, marks_retry: bool) -> Dot {
        self.now = self.now + Duration::from_millis(10);
        let stamp = if marks_retry { stamp_of_retry(Stamp::at(self.now)) } else { Stamp::at(self.now) };
        let minted = write(&self.replicas[at], change, ActorId(at as u64), stamp, Stamp(0), &MergeRules::default());
        self.store(at, &minted.object);
        minted.dot
    }

    fn send(&mut self, attempt: Option<Attempt>, at: usize, dot: Dot, is_replay: bool) {
        if !is_replay {
            self.unconfirmed.push(dot);
        }
        self.sent.push(Sent {
            attempt,
            at,
            dot,
            object: self.replicas[at].clone(),
            holders: 1 << at,
            differing: 0,
            predecessors: VersionVector::new(),
            is_replay,
            has_succeeded: None,
        });
    }

    fn has_succeeded(&self, attempt: Attempt) -> bool {
        self.sent.iter().any(|sent| sent.attempt == Some(attempt) && sent.has_succeeded == Some(true))
    }

    /// Lets so much time pass that every owner which lacks the request notices its cut.
    fn pass_time(&mut self) {
        self.now = self.now + 2 * TTL;
        self.were_cut = !self.logged;
        self.has_later_ended = true;
    }
}

impl Scenario {
    const fn new(copies: [Attempt; 2], later: Later) -> Self {
        Self { owners: 3, copies, is_delete: false, later, without: None }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn quorums(&self) -> impl Iterator<Item = u8> {
        (0..1_u8 << self.owners).filter(|mask| mask.count_ones() as usize == self.owners / 2 + 1)
    }

    fn request(&self, supersedes: Supersedes, request: Option<u8>, now: Wall) -> Write {
        let mut write = change((!self.is_delete).then_some(FIRST), supersedes, request);
        write.payload.expires_at = (self.later == Later::Expiry).then(|| now + TTL);
        write
    }

    fn may_skip_lookup(&self, state: &State, at: usize) -> bool {
        let (local, own) = (&state.replicas[at], ActorId(at as u64));
        let is_confirmed = |dot: Dot| {
            if dot.actor == own {
                !state.unconfirmed.contains(&dot) || !self.has(Rule::ConfirmsOwnSiblings)
            } else {
                self.owners == 3 || !self.has(Rule::DistrustsOtherSiblings)
            }
        };
        local.siblings().iter().all(|sibling| sibling.dot.stamp <= LONG_AGO || is_confirmed(sibling.dot))
            && (local.knows_covered_requests(own, |dot| dot.stamp <= LONG_AGO) || !self.has(Rule::KnowsCoveredRequests))
    }

    fn coordinate_copy(&self, state: &mut State, at: usize, quorum: u8) {
        let attempt = self.copies[state.arrived];
        state.arrived += 1;

        let was_cut = state.were_cut & (1 << at) != 0;
        if attempt == Attempt::Retry || was_cut && self.has(Rule::ReadsAfterCut) || !self.may_skip_lookup(state, at) {
            let found = state.read(quorum);
            state.store(at, &found);
        }
        let logs = if was_cut && self.has(Rule::AsksAfterCut) { quorum } else { 1 << at };
        let is_logged = state.logged & logs != 0 && self.has(Rule::LogsRequests);

        let local = &state.replicas[at];
        if let Some(dot) = listed_attempt(local) {
            return state.send(Some(attempt), at, dot, true);
        }
        let is_full = local.recent().as_slice().len() >= REMEMBERED.into();
        let is_retry = attempt == Attempt::Retry || is_logged;
        if is_retry && is_full && self.has(Rule::RefusesForgotten) {
            return;
        }

        let request = self.request(Supersedes::Seen, Some(REQUEST.0[0]), state.now);
        let dot = state.assign(at, request, is_retry && self.has(Rule::KeepsRetries));
        state.send(Some(attempt), at, dot, false);
    }

    fn begin_later(&self, state: &mut State, at: usize, quorum: u8) {
        state.has_later_begun = true;
        state.sent.iter_mut().for_each(|sent| _ = sent.has_succeeded.get_or_insert(false));

        let (value, supersedes) = match self.later {
            Later::Overwrite => (Some(LATER), Supersedes::Seen),
            Later::Delete => (None, Supersedes::Seen),
            Later::Update => (Some(LATER), Supersedes::Covered(state.read(quorum).context().clone())),
            Later::Blind => (Some(LATER), Supersedes::Tombstones),
            Later::Busy => {
                state.pass_time();
                let found = state.read(quorum);
                state.store(at, &found);
                for id in 1..=REMEMBERED {
                    state.assign(at, change(Some(LATER), Supersedes::Seen, Some(id)), false);
                }
                let result = state.replicas[at].clone();
                return members(quorum).for_each(|owner| state.store(owner, &result));
            }
            Later::Expiry => {
                state.pass_time();
                if !self.has(Rule::KeepsExpired) {
                    state.replicas.fill(Shared::new(Object::new()));
                }
                return;
            }
        };

        let dot = state.assign(at, change(value, supersedes, Some(1)), false);
        state.send(None, at, dot, false);
    }

    /// Runs the second round of an overwrite, and returns whether the write has succeeded.
    fn replace_unseen(&self, state: &mut State, sent: &Sent) -> bool {
        let found = state.read(sent.differing);
        state.store(sent.at, &found);
        let local = state.replicas[sent.at].clone();

        let others = local.siblings().iter().map(|sibling| sibling.dot).filter(|dot| *dot != sent.dot);
        let is_replaced = others.clone().count() == local.siblings().len();
        // A write that has been replaced, or may have succeeded long ago, replaces only what came before it.
        let is_earlier = |dot: &Dot| sent.predecessors.covers(*dot) && dot.stamp < sent.dot.stamp;
        let unseen: VersionVector = others.filter(|dot| !is_replaced && !sent.is_replay || is_earlier(dot)).collect();

        if !unseen.is_empty() {
            let is_copy = sent.is_replay || local.has_several_attempts(REQUEST);
            if sent.attempt == Some(Attempt::First) && is_copy && self.has(Rule::CopyStopsAfterOneRound) {
                return false;
            }
            let supersedes = if is_replaced { Supersedes::Covered(unseen) } else { Supersedes::Seen };
            let second = match sent.attempt {
                Some(_) => self.request(supersedes, None, state.now),
                None => change((self.later != Later::Delete).then_some(LATER), supersedes, None),
            };
            state.assign(sent.at, second, false);
        }

        let result = state.replicas[sent.at].clone();
        members(sent.holders).for_each(|owner| state.store(owner, &result));
        true
    }

    fn may_begin_later(&self, state: &State) -> bool {
        let is_stranded = state.sent.iter().any(|sent| sent.holders.count_ones() as usize <= self.owners / 2);
        let has_retry = state.sent.iter().any(|sent| sent.attempt == Some(Attempt::Retry) && !sent.is_replay);
        let may_be_busy = !is_stranded || has_retry && state.has_succeeded(Attempt::Retry);
        // The client waits for its retry, so a later write that follows only the first attempt is concurrent with the call.
        let has_returned = match self.copies {
            [Attempt::First, Attempt::Retry] => state.arrived == 1 || state.has_succeeded(Attempt::Retry),
            _ => true,
        };
        !state.has_later_begun
            && (state.has_succeeded(Attempt::First) || state.has_succeeded(Attempt::Retry))
            && has_returned
            && (self.later != Later::Busy || may_be_busy)
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn max_states(&self) -> usize {
        1_000_000
    }

    fn start(&self) -> State {
        let original = change(Some("original"), Supersedes::Seen, None);
        let original = write(&Object::new(), original, ActorId(9), LONG_AGO, Stamp(0), &MergeRules::default()).object;
        State {
            replicas: vec![Shared::new(original); self.owners],
            sent: Vec::new(),
            arrived: 0,
            now: Wall(0),
            logged: 0,
            were_cut: 0,
            unconfirmed: Vec::new(),
            has_later_begun: false,
            has_later_ended: false,
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        // Five owners have too many orders, so there the second copy comes last, and no write reaches more than a quorum.
        let is_small = self.owners == 3;

        for (at, quorum) in self.quorums().flat_map(|quorum| members(quorum).map(move |at| (at, quorum))) {
            // The owners are alike, so the first copy needs only one of them.
            if state.arrived == 0 && at == 0 || state.arrived == 1 && (is_small || state.has_later_ended) {
                actions.push(Action::Copy { at, quorum });
            }
            if self.may_begin_later(state) {
                actions.push(Action::Later { at, quorum });
            }
        }

        for (index, sent) in state.sent.iter().enumerate() {
            let has_quorum = sent.holders.count_ones() as usize > self.owners / 2;
            if has_quorum && sent.has_succeeded.is_none() {
                actions.push(Action::Finish { sent: index });
            }
            let lacking = (0..self.owners).filter(|to| sent.holders & (1 << to) == 0);
            let lacking = lacking.filter(|to| is_small || !has_quorum && (index > 0 || *to < 3));
            actions.extend(lacking.map(|to| Action::Deliver { sent: index, to }));
        }

        if state.has_later_ended && (self.copies.contains(&Attempt::Retry) || self.later != Later::Busy) {
            actions.push(Action::RestartAll);
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Copy { at, quorum } => self.coordinate_copy(&mut next, at, quorum),
            Action::Later { at, quorum } => self.begin_later(&mut next, at, quorum),
            Action::RestartAll => next.logged = 0,
            Action::Deliver { sent, to } => {
                let object = &state.sent[sent].object;
                next.store(to, object);

                let has_unseen = next.replicas[to].siblings().iter().any(|other| !object.context().covers(other.dot));
                let is_repeat = state.sent[sent].attempt.is_some() && next.replicas[to].has_several_attempts(REQUEST);
                let has_unseen = has_unseen || is_repeat && self.has(Rule::AckShowsOtherAttempt);
                let sent = &mut next.sent[sent];
                sent.holders |= 1 << to;
                if has_unseen && sent.has_succeeded.is_none() {
                    sent.differing |= 1 << to;
                    sent.predecessors.join(state.replicas[to].context());
                }
            }
            Action::Finish { sent: index } => {
                let sent = &state.sent[index];
                let overwrites = sent.attempt.is_some() || matches!(self.later, Later::Overwrite | Later::Delete);
                let has_succeeded = sent.differing == 0 || !overwrites || self.replace_unseen(&mut next, sent);

                if has_succeeded && (sent.differing == 0 || overwrites) {
                    next.unconfirmed.retain(|dot| *dot != sent.dot);
                }
                next.sent[index].has_succeeded = Some(has_succeeded);
                next.has_later_ended |= sent.attempt.is_none();
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if !state.has_later_ended {
            return None;
        }

        self.quorums().find_map(|quorum| {
            let read = state.read(quorum);
            let payloads = read.siblings().iter().map(|sibling| &sibling.payloads[0]);
            let live = payloads.filter(|payload| !payload.is_expired(state.now));
            let mut values: Vec<_> = live.filter_map(|payload| payload.value.clone()).collect();
            values.sort();

            let is_right = match self.later {
                Later::Delete | Later::Expiry => values.is_empty(),
                Later::Blind => values == [FIRST, LATER] || self.is_delete && values == [LATER],
                Later::Overwrite | Later::Update | Later::Busy => values == [LATER],
            };
            (!is_right).then(|| format!("a read from the owners {quorum:b} returns {values:?}"))
        })
    }
}

const LATE_FIRST: [Attempt; 2] = [Attempt::Retry, Attempt::First];
const RETRIED: [Attempt; 2] = [Attempt::First, Attempt::Retry];
const REPEATED: [Attempt; 2] = [Attempt::First, Attempt::First];

#[test]
fn late_copy_changes_nothing() {
    for later in [Later::Overwrite, Later::Delete, Later::Update, Later::Blind, Later::Busy, Later::Expiry] {
        for copies in [LATE_FIRST, RETRIED, REPEATED] {
            let put = Scenario::new(copies, later);
            for scenario in [put, Scenario { is_delete: true, ..put }] {
                assert!(assert_safe(&format!("{scenario:?}"), &scenario) > 100);
            }
        }
    }
}

#[test]
fn late_copy_changes_nothing_among_five_owners() {
    for later in [Later::Overwrite, Later::Update, Later::Blind] {
        let scenario = Scenario { owners: 5, ..Scenario::new(REPEATED, later) };
        assert!(assert_safe(&format!("{scenario:?}"), &scenario) > 100);
    }
}

#[test]
fn late_copy_changes_the_key_without_each_rule() {
    for (rule, scenario) in [
        (Rule::KeepsRetries, Scenario::new(LATE_FIRST, Later::Busy)),
        (Rule::RefusesForgotten, Scenario::new(RETRIED, Later::Busy)),
        (Rule::LogsRequests, Scenario::new(REPEATED, Later::Busy)),
        (Rule::ReadsAfterCut, Scenario::new(LATE_FIRST, Later::Expiry)),
        (Rule::AsksAfterCut, Scenario::new(REPEATED, Later::Busy)),
        (Rule::KeepsExpired, Scenario::new(LATE_FIRST, Later::Expiry)),
        (Rule::KnowsCoveredRequests, Scenario::new(LATE_FIRST, Later::Update)),
        (Rule::ConfirmsOwnSiblings, Scenario::new(LATE_FIRST, Later::Blind)),
        (Rule::DistrustsOtherSiblings, Scenario { owners: 5, ..Scenario::new(REPEATED, Later::Blind) }),
        (Rule::AckShowsOtherAttempt, Scenario { owners: 5, ..Scenario::new(REPEATED, Later::Update) }),
        (Rule::CopyStopsAfterOneRound, Scenario::new(LATE_FIRST, Later::Blind)),
    ] {
        assert_finds_bug(&format!("{rule:?}"), &Scenario { without: Some(rule), ..scenario });
    }
}
