//! Model of TTL expiry on two replicas, with missed overwrites, delayed messages and maximum clock skew. Each replica
//! may drop an object after its horizon, the latest expiry time of any write that its context covers.
//!
//! A superseded value must never be read again, and a value that has not expired on any clock must stay readable.

use std::collections::BTreeSet;

use quorate::protocol::causality::{
    Dot, Horizon, MergeRules, Object, Payload, Supersedes, VersionVector, Write, decode_object, encode_object, write,
};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, QUICK_STATES, assert_finds_bug, assert_safe, quick_or_full};

const DRIFT: u64 = 10;
const LAST: u64 = 50;
const WRITES: usize = 3;
const FRAMES: usize = 4;

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// An object is dropped when its siblings expire, regardless of the values that they superseded.
    NoHorizon,
    /// A coordinator that lacks the superseded values uses the new write's expiry instead of an infinite horizon.
    WhatIsNotHeldExpires,
    /// A merge keeps the earlier horizon.
    TheEarlierHorizon,
    /// Objects are dropped without allowing for clock skew.
    NoDrift,
}

struct Expiry {
    bug: Option<Bug>,
    /// The replica whose clock is ahead by the maximum skew.
    ahead: usize,
}

#[derive(Clone, Hash)]
struct State {
    now: u64,
    replicas: [Object; 2],
    /// Sent objects, which can be delivered at any later time.
    frames: Vec<Object>,
    /// The context of the client's latest read.
    held: VersionVector,
    /// The dot and expiry time of each write.
    written: Vec<(Dot, Option<u64>)>,
    superseded: BTreeSet<Dot>,
}

#[derive(Clone, Debug)]
enum Action {
    /// The client reads from this replica and keeps the context.
    Read(usize),
    /// The client writes to this replica with its context and the given TTL.
    Write(usize, Option<u64>),
    /// This replica sends its object in a message that may be delayed or lost.
    Send(usize),
    /// A frame arrives.
    Deliver(usize, usize),
    Tick,
    Drop(usize),
}

/// Returns the object with another horizon, by patching the field that follows the record's version byte.
fn with_horizon(object: &Object, horizon: Horizon) -> Object {
    let record = encode_object(object);
    let rest = if record[1] == 2 { 10 } else { 2 };
    let head = match horizon {
        Horizon::NOTHING => vec![record[0], 0],
        Horizon::INFINITE => vec![record[0], 1],
        Horizon(at) => [&[record[0], 2][..], &at.to_be_bytes()].concat(),
    };
    decode_object([&head[..], &record[rest..]].concat().into()).unwrap()
}

impl Expiry {
    fn wall(&self, state: &State, index: usize) -> u64 {
        state.now + if index == self.ahead { DRIFT } else { 0 }
    }

    fn merge(&self, into: &Object, other: &Object) -> Object {
        let mut merged = into.clone();
        merged.merge(other, &MergeRules::default());
        if self.bug == Some(Bug::TheEarlierHorizon) && !into.is_empty() && !other.is_empty() {
            merged = with_horizon(&merged, into.horizon().min(other.horizon()));
        }
        merged
    }

    fn may_drop(&self, state: &State, index: usize) -> bool {
        let (object, wall) = (&state.replicas[index], self.wall(state, index));
        let drift = if self.bug == Some(Bug::NoDrift) { 0 } else { DRIFT };
        let due = match self.bug {
            Some(Bug::NoHorizon) => {
                let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
                payloads.map(|payload| payload.expires_at.map_or(u64::MAX, |at| at.0)).max().unwrap_or(u64::MAX)
            }
            _ => object.horizon().0,
        };
        !object.is_empty() && due.saturating_add(drift) <= wall
    }
}

impl Model for Expiry {
    type State = State;
    type Action = Action;
    const LARGE: bool = true;

    fn start(&self) -> State {
        State {
            now: 0,
            replicas: [Object::new(), Object::new()],
            frames: Vec::new(),
            held: VersionVector::new(),
            written: Vec::new(),
            superseded: BTreeSet::new(),
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        if state.now < LAST {
            actions.push(Action::Tick);
        }
        for index in 0..2 {
            let object = &state.replicas[index];
            if state.written.len() < WRITES {
                actions.extend([None, Some(10), Some(15)].map(|ttl| Action::Write(index, ttl)));
                if *object.context() != state.held {
                    actions.push(Action::Read(index));
                }
            }
            if !object.is_empty() && !state.frames.contains(object) && state.frames.len() < FRAMES {
                actions.push(Action::Send(index));
            }
            actions.extend((0..state.frames.len()).map(|frame| Action::Deliver(frame, index)));
            if self.may_drop(state, index) {
                actions.push(Action::Drop(index));
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Read(index) => next.held = state.replicas[index].context().clone(),
            Action::Write(index, ttl) => {
                let (local, wall) = (&state.replicas[index], self.wall(state, index));
                let expires = ttl.map(|ttl| wall + ttl);
                let payload = Payload {
                    value: Some(vec![u8::try_from(state.written.len()).unwrap()].into()),
                    expires_at: expires.map(Wall),
                    ..Payload::default()
                };
                let is_missing = !local.context().covers_all(&state.held);
                let supersedes = Supersedes::Covered(state.held.clone());
                let actor = ActorId(index as u64 + 1);
                // The node's clock is strictly increasing.
                let reading = Stamp::at(Wall(wall)).0 + state.written.len() as u64;
                let request = Write { payload, supersedes, request: None };
                let minted = write(local, request, actor, Stamp(reading), Stamp(0), &MergeRules::default());
                let mut object = minted.object;
                if is_missing && self.bug == Some(Bug::WhatIsNotHeldExpires) {
                    let own = expires.map_or(Horizon::INFINITE, Horizon);
                    object = with_horizon(&object, local.horizon().max(own));
                }
                next.superseded.extend(state.written.iter().map(|(dot, _)| *dot).filter(|dot| state.held.covers(*dot)));
                next.written.push((minted.dot, expires));
                next.replicas[index] = object;
            }
            Action::Send(index) => next.frames.push(state.replicas[index].clone()),
            Action::Deliver(frame, index) => {
                next.replicas[index] = self.merge(&state.replicas[index], &state.frames[frame])
            }
            Action::Tick => next.now += 5,
            Action::Drop(index) => next.replicas[index] = Object::new(),
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let both = self.merge(&state.replicas[0], &state.replicas[1]);
        // Read with the slower clock, for which the fewest values have expired.
        let behind = Wall(state.now);
        let mut read = both.siblings().iter().filter(|sibling| sibling.is_live(behind)).map(|sibling| sibling.dot);
        if let Some(resurrected) = read.find(|dot| state.superseded.contains(dot)) {
            return Some(format!("superseded write {resurrected} was read again"));
        }
        let alive = |expires: &Option<u64>| expires.is_none_or(|at| at > state.now + DRIFT);
        let mut wanted = state.written.iter().filter(|(dot, at)| alive(at) && !state.superseded.contains(dot));
        let lost = wanted.find(|(dot, _)| both.siblings().iter().all(|sibling| sibling.dot != *dot));
        lost.map(|(dot, _)| format!("write {dot} was dropped before it expired"))
    }

    fn max_states(&self) -> usize {
        1_500_000
    }

    fn allows_partial_search(&self) -> bool {
        true
    }
}

#[test]
fn expiry_neither_resurrects_values_nor_drops_them_early() {
    for ahead in 0..2 {
        assert!(assert_safe("expiry", &Expiry { bug: None, ahead }) >= quick_or_full(QUICK_STATES, 100_000));
    }
}

#[test]
fn every_rule_of_expiry_is_needed() {
    let assert_detected = |name: &str, bug| assert_finds_bug(name, &Expiry { bug: Some(bug), ahead: 0 });
    assert_detected("expiry without a horizon", Bug::NoHorizon);
    assert_detected("finite horizon for unknown superseded values", Bug::WhatIsNotHeldExpires);
    assert_detected("a merge keeps the earlier horizon", Bug::TheEarlierHorizon);
    assert_detected("a clock that is ahead drops at once", Bug::NoDrift);
}
