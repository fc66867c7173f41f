//! Exhaustive model checks of I-OVERLAP, I-MONO and I-SESSION against the real [`PutCore`] and [`GetCore`].
//!
//! A model state consists of N replicas, the messages in flight and the state machine. The search tries every delivery
//! order, with each message lost, rejected or answered. Every [`ModelBug`] must be detected, which shows that the
//! checks can fail.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use super::testing::{digest, ids, includes, one_layout, overwrite};
use super::{
    GetAction, GetCore, Level, NoVote, PutAction, PutCore, QuorumRead, ReadFloor, ReadPlan, Repair, ReplicaReply,
    Requirement,
};
use crate::protocol::causality::{MergeRules, Object};
use crate::protocol::types::{Mono, StoreId};

/// An execution that violates the invariant being checked.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Counterexample(String);

/// A deliberate bug that the model must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ModelBug {
    None,
    /// A read returns after R - 1 responses.
    ReadsOneLess,
    /// A write succeeds after W - 1 acks.
    WritesOneLess,
    /// An error counts as "not found".
    ErrorIsNotFound,
    /// A refusal counts as "same".
    RefusalIsSame,
    /// A read repair counts as complete when it is sent.
    RepairNotAwaited,
    /// A failed replica write counts as an ack.
    FailureIsAck,
    /// The session floor is ignored.
    NoFloor,
    /// An unmet floor counts as met after R responses.
    NotWidened,
    /// An owner that did not respond is assumed to lack the floor's version.
    TimeoutIsNotFound,
}

/// Returns the level that requires `need` replicas, or one fewer if `bug` is set.
fn level(need: usize, bug: bool) -> Level {
    Level::Count(u8::try_from(need - usize::from(bug)).unwrap())
}

fn plan(n: u128, votes: Requirement, hold: Requirement, own: u128) -> ReadPlan {
    let rules = MergeRules::default();
    let candidates = ids((0..n).map(|at| (own + at) % n));
    let beside = None;
    let own = Some(StoreId::from_bits(own));
    ReadPlan { votes, hold, candidates, beside, own, rules, repair: Repair::Sync, floor: None, digest }
}

fn replica_index(id: StoreId) -> usize {
    usize::try_from(id.bits()).unwrap()
}

/// A model state: a read in progress, the replicas and the messages in flight.
#[derive(Clone)]
struct ReadState {
    replicas: Vec<Object>,
    core: GetCore,
    queries: Vec<(StoreId, Option<crate::protocol::types::Digest>)>,
    /// Writes in flight. The flag is `true` for this read's repairs, whose acks are delivered to it.
    writes: Vec<(StoreId, Arc<Object>, bool)>,
    hedges: usize,
    found: Option<QuorumRead>,
}

impl ReadState {
    fn begin(replicas: Vec<Object>, writes: Vec<(StoreId, Arc<Object>, bool)>, plan: ReadPlan, bug: ModelBug) -> Self {
        let mut core = GetCore::new(plan, None);
        let actions = core.start(Mono(0));
        let mut reading = Self { replicas, core, queries: Vec::new(), writes, hedges: 1, found: None };
        reading.perform(actions, bug);
        reading
    }

    fn perform(&mut self, actions: Vec<GetAction>, bug: ModelBug) {
        for action in actions {
            match action {
                GetAction::Ask { to, have } => self.queries.push((to, have)),
                GetAction::Repair { to, object, .. } => {
                    let reports_ack = bug == ModelBug::RepairNotAwaited;
                    self.writes.push((to, object, !reports_ack));
                    if reports_ack {
                        let more = self.core.on_repair_ack(Mono(0), to, true);
                        self.perform(more, bug);
                    }
                }
                GetAction::Answer(found) => {
                    assert!(self.found.is_none(), "answered twice");
                    self.found = Some(found);
                }
                GetAction::Fail { .. } => assert!(self.found.is_none(), "answered and failed"),
            }
        }
    }

    /// Returns all successor states.
    fn next(&self, bug: ModelBug, failures: &[NoVote]) -> Vec<Self> {
        let mut worlds = Vec::new();
        for index in 0..self.queries.len() {
            let mut base = self.clone();
            let (from, have) = base.queries.remove(index);
            let stored = &self.replicas[replica_index(from)];
            let honest = match stored {
                stored if stored.is_empty() => ReplicaReply::Nothing,
                stored if have == Some(digest(stored)) => ReplicaReply::Same,
                stored => ReplicaReply::Record(stored.clone(), digest(stored)),
            };
            for reply in std::iter::once(honest).chain(failures.iter().map(|reason| ReplicaReply::NoVote(*reason))) {
                let reply = match (reply, bug) {
                    (ReplicaReply::NoVote(NoVote::Failed), ModelBug::ErrorIsNotFound) => ReplicaReply::Nothing,
                    (ReplicaReply::NoVote(_), ModelBug::TimeoutIsNotFound) => ReplicaReply::Nothing,
                    (ReplicaReply::NoVote(NoVote::Refused), ModelBug::RefusalIsSame) => ReplicaReply::Same,
                    (reply, _) => reply,
                };
                let mut world = base.clone();
                let actions = world.core.on_reply(Mono(0), from, reply);
                world.perform(actions, bug);
                worlds.push(world);
            }
        }
        for index in 0..self.writes.len() {
            let mut base = self.clone();
            let (to, object, reports_ack) = base.writes.remove(index);
            // Three outcomes: stored and acknowledged, stored with the ack lost, or not stored.
            for (arrives, answered) in [(true, reports_ack), (true, false), (false, false)] {
                let mut world = base.clone();
                if arrives {
                    world.replicas[replica_index(to)].merge(&object, &MergeRules::default());
                }
                if reports_ack {
                    let actions = world.core.on_repair_ack(Mono(0), to, answered);
                    world.perform(actions, bug);
                }
                worlds.push(world);
            }
        }
        if self.hedges > 0 && !self.core.is_decided() {
            let mut world = self.clone();
            world.hedges -= 1;
            let actions = world.core.on_hedge(Mono(0));
            world.perform(actions, bug);
            worlds.push(world);
        }
        worlds
    }

    /// Returns a hash for detecting states that were already visited.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.replicas.iter().for_each(|stored| digest(stored).hash(&mut hasher));
        let mut in_flight: Vec<_> =
            self.writes.iter().map(|(to, object, reports_ack)| (*to, digest(object), *reports_ack)).collect();
        in_flight.sort();
        let mut asks = self.queries.clone();
        asks.sort();
        (in_flight, asks, self.hedges, self.found.is_some()).hash(&mut hasher);
        self.core.hash_into(&mut hasher);
        hasher.finish()
    }

    /// Visits every reachable state and returns their number. `visit` returns `false` to skip a state's successors.
    fn explore(self, bug: ModelBug, failures: &[NoVote], mut visit: impl FnMut(&Self) -> bool) -> usize {
        let mut seen = BTreeSet::new();
        let mut open = vec![self];
        while let Some(world) = open.pop() {
            if seen.insert(world.fingerprint()) && visit(&world) {
                open.extend(world.next(bug, failures));
            }
        }
        seen.len()
    }
}

/// Returns every possible result of an acknowledged write: the replicas that have it and those to which it is in
/// flight.
fn acknowledged_writes(n: u128, w: usize, own: u128, bug: ModelBug) -> BTreeSet<(Vec<bool>, Vec<StoreId>)> {
    #[derive(Clone)]
    struct Writing {
        core: PutCore,
        has: Vec<bool>,
        sent: Vec<StoreId>,
    }
    let requirement = one_layout(level(w, bug == ModelBug::WritesOneLess && w > 1), n);
    let mut core = PutCore::new(requirement, [], 0, Some(StoreId::from_bits(own)), None);
    let sends = core.start(Mono(0));
    let mut sent: Vec<_> =
        sends.into_iter().filter_map(|a| if let PutAction::Send { to, .. } = a { Some(to) } else { None }).collect();
    sent.push(StoreId::from_bits(own));
    let mut found = BTreeSet::new();
    let mut open = vec![Writing { core, has: vec![false; usize::try_from(n).unwrap()], sent }];
    let mut seen = BTreeSet::new();
    while let Some(world) = open.pop() {
        let states: Vec<_> = world.core.states().map(|(_, state)| state).collect();
        if !seen.insert((world.has.clone(), world.sent.clone(), states)) {
            continue;
        }
        for index in 0..world.sent.len() {
            let to = world.sent[index];
            // Three outcomes: acknowledged, stored with the ack lost, or rejected. A lost request stays in flight.
            for (stores, acks) in [(true, true), (true, false), (false, false)] {
                let mut world = world.clone();
                world.sent.remove(index);
                world.has[replica_index(to)] = stores;
                let action = if acks || bug == ModelBug::FailureIsAck {
                    world.core.on_ack(Mono(0), to, &[1], true)
                } else {
                    world.core.on_failed(Mono(0), to, NoVote::TimedOut)
                };
                match action {
                    Some(PutAction::Answer(_)) => drop(found.insert((world.has, world.sent))),
                    Some(_) => {}
                    None => open.push(world),
                }
            }
        }
    }
    found
}

/// I-OVERLAP: every read at R that begins after a write was acknowledged at W, R + W > N, returns it.
fn check_overlap(n: u128, r: usize, w: usize, bug: ModelBug, failures: &[NoVote]) -> Result<usize, Counterexample> {
    let old = overwrite(&Object::new(), 1, "old");
    let mut worlds = 0;
    // To bound the search, five replicas are checked only without hedging and on a new key.
    for blank in if n > 3 { vec![true] } else { vec![true, false] } {
        let before = if blank { Object::new() } else { old.clone() };
        let new = overwrite(&before, 2, "new");
        // One late copy may still arrive while the read goes on; the others never do.
        let ends =
            acknowledged_writes(n, w, 0, bug).into_iter().map(|(has, in_flight)| (has, in_flight.first().copied()));
        for (has, late) in ends.collect::<BTreeSet<_>>() {
            let replicas: Vec<_> = has.iter().map(|has| if *has { new.clone() } else { before.clone() }).collect();
            let late = late.map(|to| (to, Arc::new(new.clone()), false));
            for own in [0, n - 1] {
                let hold = one_layout(level(r, false), n);
                let plan = plan(n, one_layout(level(r, bug == ModelBug::ReadsOneLess && r > 1), n), hold, own);
                let mut stale = None;
                let mut reading = ReadState::begin(replicas.clone(), late.clone().into_iter().collect(), plan, bug);
                reading.hedges = usize::from(n <= 3);
                worlds += reading.explore(bug, failures, |world| {
                    let returns_it =
                        |found: &QuorumRead| found.object.as_ref().is_some_and(|object| includes(object, &new));
                    if let Some(found) = world.found.as_ref().filter(|found| !returns_it(found)) {
                        stale = Some(format!("N={n} R={r} W={w}: has {has:?}, read through {own} found {found:?}"));
                    }
                    world.found.is_none() && stale.is_none()
                });
                if let Some(stale) = stale {
                    return Err(Counterexample(stale));
                }
            }
        }
    }
    Ok(worlds)
}

/// Checks I-MONO: of two consecutive reads with 2R > N, from any replica state, the second returns everything that the
/// first did. The first read's repairs may arrive at any time or never. Hedging is off to bound the search.
fn check_monotonic_reads(n: u128, r: usize, bug: ModelBug) -> Result<usize, Counterexample> {
    let old = overwrite(&Object::new(), 1, "old");
    let states = [Object::new(), old.clone(), overwrite(&old, 2, "new"), overwrite(&Object::new(), 3, "rival")];
    let count = usize::try_from(n).unwrap();
    let failures = [NoVote::TimedOut];
    let mut worlds = 0;
    let mut violation = None;
    let mut seconds = BTreeSet::new();
    for code in 0..states.len().pow(u32::try_from(n).unwrap()) {
        let replicas: Vec<_> =
            (0..count).map(|at| states[code / states.len().pow(at as u32) % states.len()].clone()).collect();
        let need = level(r, bug == ModelBug::ReadsOneLess);
        let plan_of = |own| plan(n, one_layout(need, n), one_layout(level(r, false), n), own);
        let mut first = ReadState::begin(replicas, Vec::new(), plan_of(0), bug);
        let mut begin = Vec::new();
        first.hedges = 0;
        worlds += first.explore(bug, &failures, |world| {
            let Some(found) = &world.found else { return true };
            if let Some(object) = &found.object {
                // The first read's repairs may still arrive, but their acks are ignored.
                let in_flight: Vec<_> =
                    world.writes.iter().map(|(to, object, _)| (*to, object.clone(), false)).collect();
                let stored: Vec<_> = world.replicas.iter().map(digest).collect();
                let coming: Vec<_> = in_flight.iter().map(|(to, object, _)| (*to, digest(object))).collect();
                if seconds.insert((stored, coming, digest(object))) {
                    begin.push((world.replicas.clone(), in_flight, object.clone()));
                }
            }
            false
        });
        for (replicas, in_flight, object) in begin {
            let mut second = ReadState::begin(replicas, in_flight, plan_of(n - 1), bug);
            second.hedges = 0;
            worlds += second.explore(bug, &failures, |world| {
                let Some(found) = &world.found else { return violation.is_none() };
                if !found.object.as_ref().is_some_and(|later| includes(later, &object)) {
                    violation = Some(format!("N={n} R={r}: first {object:?}, then {:?}", found.object));
                }
                false
            });
            if let Some(violation) = violation {
                return Err(Counterexample(violation));
            }
        }
    }
    Ok(worlds)
}

/// Checks I-SESSION: for any replica state and floor, a successful read covers the floor. The exception is a version
/// that no owner has; the read then succeeds only if all owners respond.
fn check_session_floor(n: u128, r: usize, bug: ModelBug) -> Result<usize, Counterexample> {
    let old = overwrite(&Object::new(), 1, "old");
    let rival = overwrite(&Object::new(), 3, "rival");
    let states = [Object::new(), old.clone(), overwrite(&old, 2, "new"), rival.clone()];
    let mut both = states[2].clone();
    both.merge(&rival, &MergeRules::default());
    let gone = overwrite(&Object::new(), 9, "held by nobody");
    let count = usize::try_from(n).unwrap();
    let mut worlds = 0;
    for code in 0..states.len().pow(u32::try_from(n).unwrap()) {
        let replicas: Vec<_> =
            (0..count).map(|at| states[code / states.len().pow(at as u32) % states.len()].clone()).collect();
        let mut stored = Object::new();
        for object in &replicas {
            stored.merge(object, &MergeRules::default());
        }
        for seen in [&old, &states[2], &rival, &both, &gone].map(Object::context) {
            let is_present = stored.context().covers_all(seen);
            let owners = if bug == ModelBug::NotWidened { Vec::new() } else { ids(0..n) };
            let floor = (bug != ModelBug::NoFloor).then(|| ReadFloor { seen: seen.clone(), owners });
            let need = one_layout(level(r, false), n);
            let plan = ReadPlan { repair: Repair::Async, floor, ..plan(n, need.clone(), need, 0) };
            let mut reading = ReadState::begin(replicas.clone(), Vec::new(), plan, bug);
            reading.hedges = usize::from(n <= 3);
            let mut violation = None;
            let mut answered = false;
            worlds += reading.explore(bug, &[NoVote::TimedOut], |world| {
                let Some(found) = &world.found else { return violation.is_none() };
                answered = true;
                let covers = found.object.as_ref().map_or(seen.is_empty(), |object| object.context().covers_all(seen));
                if !covers && (is_present || usize::try_from(found.counted.answered).unwrap() < count) {
                    violation = Some(format!("N={n} R={r} {replicas:?}: {seen:?} was seen, found {found:?}"));
                }
                false
            });
            if !answered {
                violation = violation.or_else(|| Some(format!("N={n} R={r} {replicas:?}: {seen:?} is never answered")));
            }
            if let Some(violation) = violation {
                return Err(Counterexample(violation));
            }
        }
    }
    Ok(worlds)
}

const FAILURES: [NoVote; 3] = [NoVote::Failed, NoVote::Refused, NoVote::TimedOut];

fn overlapping_quorums(n: usize) -> impl Iterator<Item = (usize, usize)> {
    (1..=n).flat_map(move |r| (n + 1 - r..=n).map(move |w| (r, w)))
}

#[test]
fn i_overlap_holds_in_every_order_of_messages() {
    let mut worlds = 0;
    for (r, w) in overlapping_quorums(3) {
        worlds += check_overlap(3, r, w, ModelBug::None, &FAILURES).unwrap();
    }
    assert!(worlds > 5_000, "{worlds} worlds: the model has shrunk");
    println!("I-OVERLAP, N = 3: {worlds} worlds");
}

#[test]
fn i_overlap_holds_for_five_replicas() {
    let worlds = check_overlap(5, 3, 3, ModelBug::None, &[NoVote::TimedOut]).unwrap();
    println!("I-OVERLAP, N = 5: {worlds} worlds");
}

#[test]
fn i_mono_holds_in_every_order_of_messages() {
    let worlds = check_monotonic_reads(3, 2, ModelBug::None).unwrap();
    assert!(worlds > 5_000, "{worlds} worlds: the model has shrunk");
    println!("I-MONO: {worlds} worlds");
}

#[test]
fn i_session_holds_in_every_order_of_messages() {
    let worlds: usize = (1..=3).map(|r| check_session_floor(3, r, ModelBug::None).unwrap()).sum();
    assert!(worlds > 5_000, "{worlds} worlds: the model has shrunk");
    println!("I-SESSION: {worlds} worlds");
}

#[test]
fn every_planted_bug_is_caught() {
    let bugs = [
        ModelBug::ReadsOneLess,
        ModelBug::WritesOneLess,
        ModelBug::ErrorIsNotFound,
        ModelBug::RefusalIsSame,
        ModelBug::FailureIsAck,
    ];
    for bug in bugs {
        assert!(check_overlap(3, 2, 2, bug, &FAILURES).is_err(), "{bug:?} went unnoticed");
    }
    for bug in [ModelBug::RepairNotAwaited, ModelBug::ReadsOneLess] {
        assert!(check_monotonic_reads(3, 2, bug).is_err(), "{bug:?} went unnoticed");
    }
    for bug in [ModelBug::NoFloor, ModelBug::NotWidened, ModelBug::TimeoutIsNotFound] {
        assert!(check_session_floor(3, 1, bug).is_err(), "{bug:?} went unnoticed");
    }
    assert!(
        check_overlap(3, 1, 2, ModelBug::None, &FAILURES).is_err(),
        "the model must find a stale read when R + W = N"
    );
}
