//! Model of stale hints (I-ACK, I-DELETE), covering cases 2 to 4 of Riak's kv679 bug family. An old hint reaches an
//! owner that has newer data, cannot read its copy, or has collected the tombstone. There are two owners and one hint.

use bytes::Bytes;
use quorate::protocol::causality::{MergeRules, Object, Payload, Supersedes, Write, write};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, Shared, assert_finds_bug, assert_safe};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    None,
    /// Case 2: a hint replaces the owner's object instead of merging with it.
    Replaces,
    /// Case 3: an unreadable object is treated as absent.
    UnreadableIsAbsent,
    /// Case 4: tombstones are collected while a hint is pending.
    NoDrain,
    /// Case 4, with timestamps that also ignore the GC watermark, so that later writes are lost.
    NoDrainNoFloor,
}

struct Handoff(Bug);

#[derive(Clone, Hash)]
struct State {
    owners: [Shared<Object>; 2],
    hint: Option<Shared<Object>>,
    unreadable: bool,
    floor: Stamp,
    /// Per write: its causal past, and whether it is a delete.
    written: Vec<(u8, bool)>,
    collected: bool,
}

#[derive(Clone, Debug)]
enum Action {
    Put {
        at: usize,
    },
    /// Deletes all of the owner's siblings.
    Delete {
        at: usize,
    },
    /// A fallback stores owner 0's object as a hint for owner 1.
    Hint,
    HandOff,
    Exchange,
    ReadsFail(bool),
    Collect,
}

fn held(object: &Object) -> u8 {
    object.siblings().iter().fold(0, |mask, sibling| mask | 1 << sibling.payloads[0].written_at.0)
}

fn merged(a: &Object, b: &Object) -> Shared<Object> {
    let mut a = a.clone();
    a.merge(b, &MergeRules::default());
    Shared::new(a)
}

impl Model for Handoff {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let empty = || Shared::new(Object::new());
        State {
            owners: [empty(), empty()],
            hint: None,
            unreadable: false,
            floor: Stamp(0),
            written: Vec::new(),
            collected: false,
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = vec![Action::Hint, Action::ReadsFail(!state.unreadable)];
        for at in 0..2 {
            if state.written.len() < 3 && !(at == 1 && state.unreadable) {
                actions.extend([Action::Put { at }, Action::Delete { at }]);
            }
        }
        if state.hint.is_some() && (!state.unreadable || self.0 == Bug::UnreadableIsAbsent) {
            actions.push(Action::HandOff);
        }
        if !state.unreadable {
            actions.push(Action::Exchange);
            let [a, b] = &state.owners;
            let gone = !a.is_empty() && **a == **b && a.siblings().iter().all(|s| s.is_tombstone());
            let drained = state.hint.is_none() || matches!(self.0, Bug::NoDrain | Bug::NoDrainNoFloor);
            if gone && drained {
                actions.push(Action::Collect);
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Put { at } | Action::Delete { at } => {
                let delete = matches!(action, Action::Delete { .. });
                let local = &state.owners[at];
                let supersedes = if delete { Supersedes::Seen } else { Supersedes::Tombstones };
                let seen = held(local);
                let followed = state.written.iter().enumerate().filter(|(n, _)| delete && seen & 1 << n != 0);
                let past = followed.fold(if delete { seen } else { 0 }, |mask, (_, (past, _))| mask | past);
                let payload = Payload {
                    value: (!delete).then(Bytes::new),
                    written_at: Wall(state.written.len() as u64),
                    ..Payload::default()
                };
                let floor = if self.0 == Bug::NoDrainNoFloor { Stamp(0) } else { state.floor };
                let request = Write { payload, supersedes, request: None };
                let actor = ActorId(at as u64 + 1);
                let minted = write(local, request, actor, Stamp(0), floor, &MergeRules::default());
                next.owners[at] = Shared::new(minted.object);
                next.written.push((past, delete));
            }
            Action::Hint => {
                let older = state.hint.as_deref().cloned().unwrap_or_default();
                next.hint = Some(merged(&older, &state.owners[0])).filter(|hint| !hint.is_empty());
            }
            Action::HandOff => {
                let Some(hint) = next.hint.take() else { return next };
                let replaces = self.0 == Bug::Replaces || state.unreadable;
                next.owners[1] = if replaces { hint } else { merged(&state.owners[1], &hint) };
                next.unreadable = false;
            }
            Action::Exchange => {
                let both = merged(&state.owners[0], &state.owners[1]);
                next.owners = [both.clone(), both];
            }
            Action::ReadsFail(fail) => next.unreadable = fail,
            Action::Collect => {
                next.floor = state.floor.max(state.owners[0].greatest_stamp().unwrap_or_default());
                next.owners = [Shared::new(Object::new()), Shared::new(Object::new())];
                next.collected = true;
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let all = merged(&state.owners[0], &state.owners[1]);
        let stored = held(&all);
        let followed = state.written.iter().fold(0, |mask, (past, _)| mask | past);
        let value = |n: usize| !state.written[n].1;
        if let Some(n) = (0..state.written.len()).find(|n| value(*n) && (stored | followed) & 1 << n == 0) {
            return Some(format!("write {n} was acknowledged and is gone"));
        }
        if self.0 == Bug::NoDrainNoFloor {
            // Ignore resurrection, which would end the search before it finds the lost write.
            return None;
        }
        // No tombstone remains after GC, so no owner may store a deleted value.
        let resurrected =
            (0..state.written.len()).find(|n| state.collected && value(*n) && stored & followed & 1 << n != 0);
        resurrected.map(|n| format!("deleted write {n} was resurrected after GC"))
    }
}

#[test]
fn an_old_hint_changes_nothing() {
    assert!(assert_safe("hand-off", &Handoff(Bug::None)) > 500);
}

#[test]
fn handoff_without_merge_loses_writes() {
    assert_finds_bug("(2) a hand-off replaces", &Handoff(Bug::Replaces));
}

#[test]
fn handoff_onto_unreadable_object_loses_writes() {
    assert_finds_bug("(3) an unreadable object is treated as absent", &Handoff(Bug::UnreadableIsAbsent));
}

#[test]
fn gc_before_hint_drain_resurrects_values() {
    assert_finds_bug("(4) no drain", &Handoff(Bug::NoDrain));
}

#[test]
fn write_below_gc_watermark_is_lost() {
    assert_finds_bug("(4) no drain, no watermark", &Handoff(Bug::NoDrainNoFloor));
}
