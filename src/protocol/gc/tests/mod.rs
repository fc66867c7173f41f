//! Randomized interleavings of three owners and two GC drivers. They check the properties of the bounded model
//! (`tests/models/gc/`) on the real code, with several keys and reloads of the encoded state.

mod laws;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::protocol::causality::{Dot, MergeRules, Object, Payload, Supersedes, VersionVector, Write, write};
use crate::protocol::types::{ActorId, Digest, Stamp, StoreId, Wall};

const OWNERS: usize = 3;
const KEYS: usize = 2;
const LAYOUT: u64 = 7;

/// One step of a history. The fields are indices of owners, keys, frames or drivers.
#[derive(Clone, Debug)]
enum Op {
    Put {
        at: usize,
        key: usize,
    },
    Delete {
        at: usize,
        key: usize,
    },
    /// Overwrites all local siblings.
    Over {
        at: usize,
        key: usize,
    },
    /// A client reads the key and keeps its context.
    Show {
        at: usize,
        key: usize,
    },
    /// The client writes with its saved context, however stale.
    OverShown {
        at: usize,
        key: usize,
    },
    Push {
        from: usize,
        to: usize,
    },
    Send {
        from: usize,
        key: usize,
    },
    Deliver {
        frame: usize,
        to: usize,
    },
    /// A fallback stores a hint for owner 0.
    Hint {
        from: usize,
        key: usize,
    },
    HandOff,
    /// A driver sends one request, or plans its next round.
    Drive {
        driver: usize,
        target: usize,
    },
    /// A driver loses its in-memory state.
    Restart(usize),
    /// An owner reloads its GC state from the encoded form.
    Reload(usize),
    Abandon(usize),
}

fn op() -> impl Strategy<Value = Op> {
    let at = 0..OWNERS;
    let to = 0..OWNERS;
    let key = 0..KEYS;
    prop_oneof![
        2 => (at.clone(), key.clone()).prop_map(|(at, key)| Op::Put { at, key }),
        3 => (at.clone(), key.clone()).prop_map(|(at, key)| Op::Delete { at, key }),
        2 => (at.clone(), key.clone()).prop_map(|(at, key)| Op::Over { at, key }),
        1 => (at.clone(), key.clone()).prop_map(|(at, key)| Op::Show { at, key }),
        1 => (at.clone(), key.clone()).prop_map(|(at, key)| Op::OverShown { at, key }),
        12 => (at.clone(), to.clone()).prop_map(|(from, to)| Op::Push { from, to }),
        3 => (at.clone(), key.clone()).prop_map(|(from, key)| Op::Send { from, key }),
        4 => (any::<usize>(), to).prop_map(|(frame, to)| Op::Deliver { frame, to }),
        1 => (at.clone(), key).prop_map(|(from, key)| Op::Hint { from, key }),
        1 => Just(Op::HandOff),
        60 => (0..2_usize, any::<usize>()).prop_map(|(driver, whom)| Op::Drive { driver, target: whom }),
        1 => (0..2_usize).prop_map(Op::Restart),
        1 => at.clone().prop_map(Op::Reload),
        1 => at.prop_map(Op::Abandon),
    ]
}

#[derive(Clone, Default)]
struct Owner {
    objects: [Object; KEYS],
    gc_state: GcState,
    floor: Stamp,
    clock: u64,
}

#[derive(Clone)]
struct Frame {
    key: usize,
    object: Object,
    epoch: Epoch,
}

#[derive(Default)]
struct World {
    owners: [Owner; OWNERS],
    frames: Vec<Frame>,
    hints: Vec<Frame>,
    holder: GcState,
    drives: [Option<(GcDriver, GcRound)>; 2],
    rounds: BTreeMap<GcRoundId, GcRound>,
    /// Per write: whether it is a delete, and the dots it superseded.
    written: BTreeMap<(usize, Dot), (bool, BTreeSet<Dot>)>,
    /// The client's last read of each key.
    shown: [Object; KEYS],
    collected: BTreeSet<(usize, Dot)>,
    retired: usize,
}

enum WriteKind {
    /// Blind write, which keeps the existing values.
    Value,
    Deletion,
    /// Write that supersedes this context.
    Over(VersionVector),
}

fn stored(key: usize) -> Bytes {
    Bytes::copy_from_slice(&key.to_be_bytes())
}

fn key_of(stored: &Bytes) -> usize {
    (0..KEYS).find(|key| *stored == super::tests::stored(*key)).unwrap()
}

fn store(index: usize) -> StoreId {
    StoreId::from_bits(index as u128 + 1)
}

fn fallback() -> StoreId {
    StoreId::from_bits(99)
}

fn dots_of(object: &Object) -> BTreeSet<Dot> {
    object.siblings().iter().map(|sibling| sibling.dot).collect()
}

/// Returns the digest and dots of an object that contains only tombstones.
fn deletions(object: &Object) -> Option<(Digest, Vec<Dot>)> {
    let gone = !object.is_empty() && object.siblings().iter().all(|sibling| sibling.is_tombstone());
    gone.then(|| (object.digest(), object.siblings().iter().map(|sibling| sibling.dot).collect()))
}

impl World {
    fn read(&self, from: usize, key: usize) -> Frame {
        let Owner { objects, gc_state, .. } = &self.owners[from];
        let object = gc_state.strip_outgoing(&stored(key), &objects[key]).unwrap_or_else(|| objects[key].clone());
        Frame { key, object, epoch: gc_state.epoch() }
    }

    fn receive(&mut self, to: usize, frame: &Frame) -> bool {
        let Owner { objects, gc_state, .. } = &mut self.owners[to];
        if frame.epoch < gc_state.sealed() {
            return false;
        }
        let stripped = gc_state.strip_incoming(&stored(frame.key), &frame.object);
        objects[frame.key].merge(stripped.as_ref().unwrap_or(&frame.object), &MergeRules::default());
        true
    }

    fn apply_write(&mut self, index: usize, key: usize, kind: WriteKind) {
        let owner = &mut self.owners[index];
        let delete = matches!(kind, WriteKind::Deletion);
        let mut before = dots_of(&owner.objects[key]);
        let supersedes = match kind {
            WriteKind::Value => Supersedes::Tombstones,
            WriteKind::Deletion => Supersedes::Seen,
            WriteKind::Over(context) => {
                before.extend(dots_of(&self.shown[key]).into_iter().filter(|dot| context.covers(*dot)));
                Supersedes::Covered(context)
            }
        };
        owner.clock += 1;
        // One owner's clock is far ahead.
        let reading = Stamp(owner.clock + if index == 0 { 1000 } else { 0 });
        let payload = Payload {
            value: (!delete).then(|| Bytes::from_static(b"v")),
            written_at: Wall(self.written.len() as u64),
            ..Payload::default()
        };
        let write_op = Write { payload, supersedes, request: None };
        let minted =
            write(&owner.objects[key], write_op, ActorId(index as u64), reading, owner.floor, &MergeRules::default());
        let after = dots_of(&minted.object);
        let past = before
            .difference(&after)
            .flat_map(|dot| self.written[&(key, *dot)].1.iter().copied().chain([*dot]))
            .collect();
        assert!(self.written.insert((key, minted.dot), (delete, past)).is_none(), "a dot was assigned twice");
        owner.objects[key] = owner.gc_state.strip_outgoing(&stored(key), &minted.object).unwrap_or(minted.object);
    }

    /// Runs one step of a driver.
    fn drive(&mut self, driver: usize, target: usize) {
        let Some((mut drive, round)) = self.drives[driver].take() else { return self.plan_round(driver) };
        let Some(step) = drive.step() else { return };
        let waits: Vec<StoreId> = drive.pending_stores().iter().copied().collect();
        let from = waits[target % waits.len()];
        let done = if from == fallback() {
            self.drain(round.id().epoch)
        } else {
            let at = (0..OWNERS).find(|at| store(*at) == from).unwrap();
            self.run_owner_step(at, step, &round)
        };
        match done {
            Some(true) => drive.done(from, step),
            Some(false) => {}
            // Drop the round; the driver will plan again from the owners' status.
            None => return,
        }
        self.drives[driver] = Some((drive, round));
    }

    fn drain(&mut self, epoch: Epoch) -> Option<bool> {
        self.holder.drain(epoch);
        Some(self.hints.iter().all(|hint| hint.epoch >= epoch))
    }

    /// Runs a step on an owner. Returns whether it is done, or `None` if it can never succeed.
    fn run_owner_step(&mut self, index: usize, step: GcStep, round: &GcRound) -> Option<bool> {
        let Owner { objects, gc_state, floor, .. } = &mut self.owners[index];
        match step {
            GcStep::Mark => {
                let agrees = |listed: &GcCandidate| {
                    let object = &objects[key_of(&listed.stored)];
                    let unused: Vec<Dot> = object.unused_entries().collect();
                    match listed.digest {
                        Some(digest) => deletions(object) == Some((digest, listed.dots.clone())),
                        None => listed.dots.iter().all(|entry| unused.contains(entry)),
                    }
                };
                gc_state.mark(round, Some(LAYOUT), agrees).ok().map(|()| true)
            }
            GcStep::Drain => {
                gc_state.drain(round.id().epoch);
                Some(true)
            }
            GcStep::Seal => gc_state.seal(round.id()).ok().map(|()| true),
            GcStep::Drop => {
                for (stored, dots) in gc_state.drop_round(round.id()).ok()? {
                    let object = &mut objects[key_of(stored)];
                    *floor = dots.iter().map(|dot| dot.stamp).fold(*floor, Stamp::max);
                    if let Some(left) = object.without(dots, dots) {
                        if left.is_empty() {
                            *floor = object.greatest_stamp().unwrap_or_default().max(*floor);
                        }
                        self.retired += usize::from(left.siblings() == object.siblings());
                        *object = left;
                    }
                    self.collected.extend(dots.iter().map(|dot| (key_of(stored), *dot)));
                }
                Some(true)
            }
        }
    }

    fn plan_round(&mut self, driver: usize) {
        let owners: BTreeSet<StoreId> = (0..OWNERS).map(store).collect();
        let holders = owners.iter().copied().chain([fallback()]).collect();
        let statuses: Vec<GcStatus> = self.owners.iter().map(|owner| owner.gc_state.status()).collect();
        let (drive, round) = match plan(&statuses, LAYOUT) {
            GcPlan::Finish(id) => (GcDriver::resume(id, owners, holders), self.rounds[&id].clone()),
            GcPlan::Forget(id) => return self.owners.iter_mut().for_each(|owner| owner.gc_state.forget(id, false)),
            GcPlan::Begin { epoch, after } => {
                let first = &self.owners[0].objects;
                let same = |key: usize| self.owners.iter().all(|owner| owner.objects[key] == first[key]);
                let listed = (0..KEYS).filter_map(|key| {
                    // An owner refuses to mark entries it lacks, so the driver omits them until a later round.
                    let unused_by_all = |entry: &Dot| {
                        self.owners.iter().all(|owner| owner.objects[key].unused_entries().any(|own| own == *entry))
                    };
                    let unused = || first[key].unused_entries().filter(unused_by_all).collect::<Vec<_>>();
                    let stored = stored(key);
                    match deletions(&first[key]) {
                        Some((digest, dots)) => same(key).then_some(GcCandidate { stored, digest: Some(digest), dots }),
                        None => (!unused().is_empty()).then(|| GcCandidate { stored, digest: None, dots: unused() }),
                    }
                });
                let round = GcRound::new(epoch, self.rounds.len() as u64, listed.collect(), after);
                self.rounds.insert(round.id(), round.clone());
                (GcDriver::begin(round.id(), owners, holders), round)
            }
            GcPlan::Exhausted => unreachable!("there are four billion epochs"),
        };
        self.drives[driver] = Some((drive, round));
    }

    fn hand_off(&mut self) -> bool {
        let hints = std::mem::take(&mut self.hints);
        self.hints = hints.into_iter().filter(|hint| !self.receive(0, hint)).collect();
        self.hints.is_empty()
    }

    fn step(&mut self, op: &Op) {
        match *op {
            Op::Put { at, key } => self.apply_write(at, key, WriteKind::Value),
            Op::Delete { at, key } => self.apply_write(at, key, WriteKind::Deletion),
            Op::Over { at, key } => {
                let seen = self.owners[at].objects[key].context().clone();
                self.apply_write(at, key, WriteKind::Over(seen));
            }
            Op::Show { at, key } => self.shown[key] = self.read(at, key).object,
            Op::OverShown { at, key } => self.apply_write(at, key, WriteKind::Over(self.shown[key].context().clone())),
            Op::Push { from, to } => {
                for key in 0..KEYS {
                    self.receive(to, &self.read(from, key));
                }
            }
            Op::Send { from, key } => self.frames.push(self.read(from, key)),
            Op::Deliver { frame, to } => {
                if let Some(frame) = self.frames.get(frame % self.frames.len().max(1)).cloned() {
                    self.receive(to, &frame);
                }
            }
            Op::Hint { from, key } => {
                let hint = self.read(from, key);
                if self.holder.check_new_hint(hint.epoch).is_ok() {
                    self.hints.push(hint);
                }
            }
            Op::HandOff => {
                self.hand_off();
            }
            Op::Drive { driver, target } => self.drive(driver, target),
            Op::Restart(driver) => self.drives[driver] = None,
            Op::Reload(index) => {
                let gc_state = &mut self.owners[index].gc_state;
                *gc_state = GcState::decode(gc_state.encode()).unwrap();
            }
            Op::Abandon(index) => self.owners[index].gc_state.abandon(),
        }
    }

    /// Asserts that no value has been lost or resurrected.
    fn assert_invariants(&self) {
        for key in 0..KEYS {
            let mut all = Object::new();
            let hints = self.hints.iter().filter(|hint| hint.key == key).map(|hint| &hint.object);
            for object in self.owners.iter().map(|owner| &owner.objects[key]).chain(hints) {
                all.merge(object, &MergeRules::default());
            }
            let written = || self.written.iter().filter(|((candidate, _), _)| *candidate == key);
            let past: BTreeSet<Dot> = written().flat_map(|(_, (_, past))| past.iter().copied()).collect();
            for ((_, dot), _) in written().filter(|(_, (delete, _))| !delete) {
                let stored = all.siblings().iter().any(|sibling| sibling.dot == *dot);
                assert!(!(stored && past.contains(dot)), "superseded value {dot} was resurrected");
                assert!(stored || past.contains(dot), "live value {dot} was lost");
            }
        }
    }

    /// Runs handoff, repair and GC without faults until idle, and asserts that everything was collected.
    fn run_to_quiescence(&mut self) {
        self.frames.clear();
        self.drives = [None, None];
        assert!(self.hand_off(), "a hint is permanently rejected");
        let mut quiet = 0;
        for _ in 0..2000 {
            for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1), (1, 2)] {
                (0..KEYS).for_each(|key| assert!(self.receive(to, &self.read(from, key)), "a fresh read was rejected"));
            }
            self.drive(0, 0);
            let idle = self.drives[0]
                .as_ref()
                .is_none_or(|(drive, round)| drive.step().is_none() && round.candidates().is_empty());
            quiet += usize::from(idle && self.owners.iter().all(|owner| owner.gc_state.status().rounds.len() <= 1));
            if quiet > 3 {
                break;
            }
        }
        assert!(quiet > 3, "GC never became idle");
        self.assert_invariants();
        for (at, key) in (0..OWNERS).flat_map(|at| (0..KEYS).map(move |key| (at, key))) {
            let object = &self.owners[at].objects[key];
            assert_eq!(object, &self.owners[0].objects[key], "the owners never agree");
            assert_eq!(deletions(object), None, "a deletion is never collected");
            assert_eq!(object.unused_entries().next(), None, "a context entry was never pruned");
            let left = object.siblings().iter().find(|sibling| self.collected.contains(&(key, sibling.dot)));
            assert_eq!(left, None, "a collected tombstone remains as a sibling");
        }
    }
}

/// Runs a history. Returns the number of dots collected during it, and the total number of prunings.
fn run(ops: &[Op]) -> (usize, usize) {
    let mut world = World::default();
    for op in ops {
        world.step(op);
        world.assert_invariants();
    }
    let collected = world.collected.len();
    world.run_to_quiescence();
    (collected, world.retired)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn gc_never_resurrects_values_and_eventually_collects_all(ops in proptest::collection::vec(op(), 1..300)) {
        run(&ops);
    }
}

#[test]
fn generated_histories_exercise_gc_and_pruning() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let histories = proptest::collection::vec(op(), 250..300);
    let ran: Vec<_> = (0..200).map(|_| run(&histories.new_tree(&mut runner).unwrap().current())).collect();
    let collected = ran.iter().filter(|(collected, _)| *collected > 0).count();
    assert!(collected > 20, "{collected} of 200 collected anything before faults ended");
    let retired = ran.iter().filter(|(_, retired)| *retired > 0).count();
    assert!(retired > 20, "only {retired} of 200 histories pruned an entry");
}
