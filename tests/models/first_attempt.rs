//! I-ONCE: two copies of one request take effect once, whichever replicas coordinate them and in whatever order.
//!
//! Three replicas, R = W = 2. The copies are a first attempt and its retry, or a request that a proxy has repeated. Once
//! either is acknowledged, the client writes a later value. The model shows that a bucket with siblings needs no read
//! before the write, and that three ways to spare that read fail in an `lww` bucket.

use std::time::Duration;

use bytes::Bytes;
use quorate::protocol::causality::{Fingerprint, MergeRules, Object, Payload, RequestId, Supersedes, Write, write};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, Shared, assert_finds_bug, assert_safe};

const REQUEST: RequestId = RequestId([1; 16]);
const FIRST: &str = "first";
const LATER: &str = "later";
const QUORUMS: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];

/// How the cluster recognises the second copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Design {
    /// The coordinator reads a quorum first, and a merge keeps both versions.
    Lookup,
    /// A merge treats both versions as one.
    Merge,
    /// Only a coordinator that has the other copy recognises it.
    Nothing,
    /// A replica refuses a write whose request it has under another dot.
    ReplicasRefuse,
    /// The client gives both copies one timestamp. The client of the later value has a slower clock.
    ClientTimestamps,
}

struct Copies {
    design: Design,
    rules: MergeRules,
    /// The timestamps by which each replica's clock leads.
    skew: [u64; 3],
}

#[derive(Clone, Hash)]
struct Sent {
    object: Shared<Object>,
    is_later: bool,
    /// A bitmask of the replicas that have stored it.
    holders: u8,
}

#[derive(Clone, Hash)]
struct State {
    replicas: [Shared<Object>; 3],
    sent: Vec<Sent>,
}

impl State {
    fn count(&self, is_later: bool) -> usize {
        self.sent.iter().filter(|sent| sent.is_later == is_later).count()
    }

    fn is_acknowledged(&self, is_later: bool) -> bool {
        self.sent.iter().any(|sent| sent.is_later == is_later && sent.holders.count_ones() >= 2)
    }
}

#[derive(Clone, Debug)]
enum Action {
    /// `other` completes the quorum of the lookup, if there is one.
    Copy {
        at: usize,
        other: usize,
    },
    Later {
        at: usize,
        quorum: [usize; 2],
    },
    Deliver {
        sent: usize,
        to: usize,
    },
}

fn put(value: &'static str, supersedes: Supersedes) -> Write {
    Write { payload: Payload { value: Some(Bytes::from(value)), ..Payload::default() }, supersedes, request: None }
}

fn has_request(object: &Object) -> bool {
    object.recent().find(REQUEST, Wall(0), Duration::from_secs(1)).is_some()
}

impl Copies {
    fn new(design: Design, last_write_wins: bool) -> Self {
        Self { design, rules: MergeRules { last_write_wins, ..MergeRules::default() }, skew: [0; 3] }
    }

    fn merged(&self, one: &Object, other: &Object) -> Object {
        let mut object = one.clone();
        object.merge(other, &self.rules);
        object
    }

    fn original(&self) -> Object {
        write(&Object::new(), put("original", Supersedes::Seen), ActorId(9), Stamp(1), Stamp(0), &self.rules).object
    }

    /// Assigns a version at the time of the next write, or at the client's time.
    fn assign(&self, state: &State, at: usize, local: &Object, change: Write, client_time: u64) -> Object {
        let node_time = 10 * (state.sent.len() as u64 + 1) + self.skew[at];
        let time = if self.design == Design::ClientTimestamps { client_time } else { node_time };
        write(local, change, ActorId(at as u64), Stamp(time), Stamp(0), &self.rules).object
    }

    fn coordinate_copy(&self, state: &State, at: usize, other: usize) -> Object {
        let mut local = (*state.replicas[at]).clone();
        let is_overtaken = self.design == Design::ClientTimestamps && local.greatest_stamp() > Some(Stamp(1));
        if self.design == Design::Lookup || is_overtaken {
            local = self.merged(&local, &state.replicas[other]);
        }
        if has_request(&local) {
            return local;
        }

        // A merge takes versions with different fingerprints for different requests.
        let fingerprint = if self.design == Design::Merge { 0 } else { state.sent.len() as u8 };
        let request = Some((REQUEST, Fingerprint([fingerprint; 16])));
        let change = Write { request, ..put(FIRST, Supersedes::Covered(self.original().context().clone())) };
        self.assign(state, at, &local, change, 10)
    }

    fn coordinate_later(&self, state: &State, at: usize, [one, other]: [usize; 2]) -> Object {
        let read = self.merged(&state.replicas[one], &state.replicas[other]);
        let supersedes = if self.rules.last_write_wins {
            Supersedes::Tombstones
        } else {
            Supersedes::Covered(read.context().clone())
        };
        self.assign(state, at, &state.replicas[at], put(LATER, supersedes), 9)
    }

    fn refuses(&self, replica: &Object, incoming: &Object) -> bool {
        self.design == Design::ReplicasRefuse
            && has_request(replica)
            && has_request(incoming)
            && replica.recent() != incoming.recent()
    }
}

impl Model for Copies {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State { replicas: [(); 3].map(|()| Shared::new(self.original())), sent: Vec::new() }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for at in 0..3 {
            if state.count(false) < 2 {
                actions.extend((0..3).filter(|other| *other != at).map(|other| Action::Copy { at, other }));
            }
            if state.is_acknowledged(false) && state.count(true) == 0 {
                actions.extend(QUORUMS.map(|quorum| Action::Later { at, quorum }));
            }
            actions.extend((0..state.sent.len()).map(|sent| Action::Deliver { sent, to: at }));
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        let (at, object, is_later) = match *action {
            Action::Copy { at, other } => (at, self.coordinate_copy(state, at, other), false),
            Action::Later { at, quorum } => (at, self.coordinate_later(state, at, quorum), true),
            Action::Deliver { sent, to } => {
                if !self.refuses(&state.replicas[to], &state.sent[sent].object) {
                    next.replicas[to] = Shared::new(self.merged(&state.replicas[to], &state.sent[sent].object));
                    next.sent[sent].holders |= 1 << to;
                }
                return next;
            }
        };

        next.replicas[at] = Shared::new(object);
        next.sent.push(Sent { object: next.replicas[at].clone(), is_later, holders: 1 << at });
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if !state.is_acknowledged(false) {
            return None;
        }

        QUORUMS.into_iter().find_map(|[one, other]| {
            let read = self.merged(&state.replicas[one], &state.replicas[other]);
            let values: Vec<_> =
                read.siblings().iter().filter_map(|sibling| sibling.payloads[0].value.clone()).collect();
            let is_right = values == [LATER] || values == [FIRST] && !state.is_acknowledged(true);
            (!is_right).then(|| format!("a read from replicas {one} and {other} returns {values:?}"))
        })
    }
}

#[test]
fn write_with_a_context_applies_once_without_a_read_whatever_the_clocks_show() {
    for skew in [[0, 0, 0], [0, 100, 200], [200, 0, 100]] {
        assert!(assert_safe("merged attempts", &Copies { skew, ..Copies::new(Design::Merge, false) }) > 1_000);
    }
    assert_finds_bug("no merge of attempts", &Copies::new(Design::Nothing, false));
    assert_finds_bug("a lookup misses an attempt in flight", &Copies::new(Design::Lookup, false));
}

#[test]
fn last_write_wins_needs_a_read_to_apply_a_write_once() {
    assert!(assert_safe("lookup", &Copies::new(Design::Lookup, true)) > 1_000);
    assert_finds_bug("a merge of attempts", &Copies::new(Design::Merge, true));
    assert_finds_bug("replicas refuse the second copy", &Copies::new(Design::ReplicasRefuse, true));
    assert_finds_bug("the client's timestamp", &Copies::new(Design::ClientTimestamps, true));
}
