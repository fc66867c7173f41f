//! Model of a key in a bucket with `order_by` (I-ORDER). Two owners and a fallback accept writes without hearing from each
//! other, as in a cut between regions. The first owner's clock is ahead. Messages are delayed, repeated or lost.
//!
//! Once the copies meet, they must show the highest step, and nothing after a delete or the expiry of that step. GC may
//! forget an expired key, but never a delete in this bucket, which has no `ttl`.

use quorate::protocol::causality::{MergeRules, Object, Payload, Supersedes, Write, write};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, assert_finds_bug, assert_safe, quick_or_full};

const FALLBACK: usize = 2;
const WRITES: usize = 3;
const EXPIRY: Wall = Wall(1);
const DELETE: u8 = u8::MAX;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Bug {
    /// The later timestamp wins, as in any other `lww` bucket.
    TimestampsDecide,
    /// A delete has the order of the value that it removes.
    DeleteHasOrderOfValue,
    /// A write treats an expired value as absent.
    ExpiryEndsRank,
    /// GC removes a delete like any other tombstone.
    GcRemovesDelete,
    /// GC does not wait for the fallback's hint.
    GcSkipsDrain,
}

struct Ordered(Option<Bug>);

#[derive(Clone, Hash, Default)]
struct State {
    now: Wall,
    copies: [Object; 3],
    /// Sent objects, which can reach an owner at any later time.
    frames: Vec<Object>,
    writes: usize,
    /// The step of each write that the key must remember, and whether it expires.
    remembered: Vec<(u8, bool)>,
}

#[derive(Clone, Debug)]
enum Action {
    Write {
        at: usize,
        step: u8,
        expires: bool,
    },
    Send(usize),
    Deliver {
        frame: usize,
        to: usize,
    },
    /// The fallback gives its hint to an owner, and removes it.
    HandOff(usize),
    Expire,
    /// A whole GC round, whose seal refuses all earlier frames.
    Collect,
}

fn rules() -> MergeRules {
    MergeRules { last_write_wins: true, ..MergeRules::default() }
}

fn join<'a>(copies: impl IntoIterator<Item = &'a Object>) -> Object {
    let mut joined = Object::new();
    copies.into_iter().for_each(|copy| _ = joined.merge(copy, &rules()));
    joined
}

fn step_in(object: &Object) -> Option<u8> {
    Some(object.siblings().first()?.payloads[0].value.as_ref()?[0])
}

impl Ordered {
    fn has(&self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    fn write(&self, state: &State, at: usize, step: u8, expires: bool) -> Object {
        let mut local = state.copies[at].clone();
        let value = (step != DELETE).then(|| vec![step].into());
        let mut payload = Payload { value, expires_at: expires.then_some(EXPIRY), ..Payload::default() };
        match step {
            DELETE if self.has(Bug::DeleteHasOrderOfValue) => payload.set_order(&[step_in(&local).unwrap_or(0)]),
            DELETE => payload.set_final(None),
            _ if self.has(Bug::TimestampsDecide) => {}
            _ => payload.set_order(&[step]),
        }

        if self.has(Bug::ExpiryEndsRank) && step_in(&local).is_some() && !local.is_live(state.now) {
            local = Object::new();
        }
        if local.outranking(&payload).is_some() {
            return local;
        }
        let reading = Stamp(state.writes as u64 + if at == 0 { 100 } else { 1 });
        // A fallback has a new actor for each hint. New ones for the owners stand for the GC watermark.
        let actor = ActorId((10 * at + state.writes) as u64);
        let change = Write { payload, supersedes: Supersedes::Seen, request: None };
        write(&local, change, actor, reading, Stamp(0), &rules()).object
    }

    fn may_collect(&self, State { copies: [first, second, hint], now, .. }: &State) -> bool {
        first == second
            && !first.is_empty()
            && !first.is_live(*now)
            && (hint.is_empty() || self.has(Bug::GcSkipsDrain))
            && (!first.is_permanent_delete() || self.has(Bug::GcRemovesDelete))
    }
}

impl Model for Ordered {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for (at, copy) in state.copies.iter().enumerate() {
            if state.writes < WRITES {
                let kinds = [(1, false), (2, false), (2, true), (DELETE, false)];
                let kinds = kinds.into_iter().filter(|(_, expires)| !expires || state.now < EXPIRY);
                actions.extend(kinds.map(|(step, expires)| Action::Write { at, step, expires }));
            }
            if at == FALLBACK {
                continue;
            }
            if !copy.is_empty() && !state.frames.contains(copy) && state.frames.len() < quick_or_full(1, 2) {
                actions.push(Action::Send(at));
            }
            actions.extend((0..state.frames.len()).map(|frame| Action::Deliver { frame, to: at }));
            actions.extend((!state.copies[FALLBACK].is_empty()).then_some(Action::HandOff(at)));
        }
        let may_expire = state.now < EXPIRY && state.remembered.iter().any(|(_, expires)| *expires);
        actions.extend(may_expire.then_some(Action::Expire));
        actions.extend(self.may_collect(state).then_some(Action::Collect));
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Write { at, step, expires } => {
                next.copies[at] = self.write(state, at, step, expires);
                next.writes += 1;
                next.remembered.push((step, expires));
                next.remembered.sort_unstable();
            }
            Action::Send(at) => next.frames.push(state.copies[at].clone()),
            Action::Deliver { frame, to } => next.copies[to] = join([&state.copies[to], &state.frames[frame]]),
            Action::HandOff(to) => {
                next.copies[to] = join([&state.copies[to], &std::mem::take(&mut next.copies[FALLBACK])]);
            }
            Action::Expire => next.now = EXPIRY,
            Action::Collect => {
                next.copies[..FALLBACK].fill(Object::new());
                next.frames.clear();
                next.remembered.retain(|(step, _)| *step == DELETE);
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let met = join(&state.copies);
        if met != join(state.frames.iter().chain(state.copies.iter().rev())) {
            return Some("the result depends on the order of arrival".to_owned());
        }

        let shown = step_in(&met).filter(|_| met.is_live(state.now));
        let highest = state.remembered.iter().map(|(step, _)| *step).max();
        // Timestamps choose among the writes of the highest step.
        let shows =
            |&(step, expires): &(u8, bool)| (step != DELETE && !(expires && state.now >= EXPIRY)).then_some(step);
        let mut winners = state.remembered.iter().filter(|(step, _)| Some(*step) == highest).map(shows);
        let is_right = if highest.is_some() { winners.any(|winner| winner == shown) } else { shown.is_none() };
        (!is_right).then(|| format!("the key shows {shown:?} after the writes {:?}", state.remembered))
    }

    fn max_states(&self) -> usize {
        300_000
    }
}

#[test]
fn highest_step_wins_and_no_write_undoes_a_delete() {
    assert!(assert_safe("ordered", &Ordered(None)) >= quick_or_full(10_000, 200_000));
}

#[test]
fn every_rule_of_ordered_buckets_is_needed() {
    use Bug::{DeleteHasOrderOfValue, ExpiryEndsRank, GcRemovesDelete, GcSkipsDrain, TimestampsDecide};
    for bug in [TimestampsDecide, DeleteHasOrderOfValue, ExpiryEndsRank, GcRemovesDelete, GcSkipsDrain] {
        assert_finds_bug(&format!("{bug:?}"), &Ordered(Some(bug)));
    }
}
