//! Model of tombstone GC (I-DELETE, I-ACK; see `docs/internals/algorithm.md`).
//!
//! Two drivers run rounds of mark, drain, seal and drop over two owners while a client writes, deletes and reads.
//! Messages and hints may be delayed indefinitely. An owner may crash, be wiped and replaced, suffer corruption or be
//! rolled back. The hint holder may also be rolled back, and rounds may be abandoned for an ownership change.
//!
//! Every state is checked for:
//! - Safety: no value superseded by an acknowledged write is stored or read again, and no acknowledged write is lost.
//! - Liveness: once faults stop, all tombstones are collected, the owners agree, and no collected tombstone remains as
//!   a sibling.
//!
//! The full bounds are one key, three writes, two rounds, two delayed messages and one crash or wipe, with one or two
//! other kinds of fault at a time. Every step of a round at each owner is a separate transition. Separate runs cover
//! context pruning, with owners that keep writing and clients that use old contexts. Not modelled: TTLs (see `expiry`),
//! replacements that are not one for one, a third owner, and a fallback as coordinator.
//!
//! Notes on three rules:
//! - Drops wait for all seals. These bounds do not need that rule, because an owner that has marked already covers all
//!   old objects. It is kept because it costs nothing.
//! - An owner keeps sending tombstones after sealing, because a damaged replica has no other source for them. Owners
//!   that have sealed ignore them.
//! - Epochs jump after a layout change. Otherwise an epoch known only to a lost owner is reused, and a hint read under
//!   it passes the next drain (`Bug::EpochReused`).

mod bug;
mod liveness;
mod rules;
mod state;

use quorate::protocol::causality::{self, MergeRules, Object, Payload, Supersedes, VersionVector};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, assert_finds_bug, assert_safe, quick_or_full};
use bug::Bug;
use state::{Action, Frame, Obj, Owner, Round, State, WRITES, Written, set_bits};

/// Bounds, enabled faults and injected bugs of one run.
#[derive(Clone, Copy)]
struct GcModel {
    bugs: &'static [Bug],
    /// Actions applied before the search starts.
    before: &'static [Action],
    writes: usize,
    rounds: usize,
    frames: usize,
    /// The owner whose clock is ahead.
    fast: usize,
    /// Whether drivers may start a round with outdated epochs.
    late: bool,
    concurrent_puts: bool,
    hints: bool,
    reads: bool,
    crashes: bool,
    wipes: bool,
    damages: bool,
    /// Whether owner 1 may be rolled back. The next field does the same for the hint holder.
    rollbacks: bool,
    holder_rollbacks: bool,
    /// Whether rounds may be abandoned for an ownership change.
    abandons: bool,
    /// Whether to check only stored data and ignore read results.
    ignore_reads: bool,
    /// Whether the run overwrites values and prunes contexts instead of deleting.
    prunes: bool,
    /// Whether a client may write with an old context.
    clients: bool,
}

/// One round, one late frame, one write and its deletion.
const SMALL: GcModel = GcModel {
    bugs: &[],
    before: &[],
    writes: 2,
    rounds: 1,
    frames: 1,
    fast: 1,
    late: false,
    concurrent_puts: false,
    hints: false,
    reads: false,
    crashes: false,
    wipes: false,
    damages: false,
    rollbacks: false,
    holder_rollbacks: false,
    abandons: false,
    ignore_reads: false,
    prunes: false,
    clients: false,
};
/// Like [`SMALL`], with two rounds.
const ROUNDS: GcModel = GcModel { rounds: 2, ..SMALL };
/// One value overwrites another, whose context entry is then pruned.
const PRUNING: GcModel = GcModel { prunes: true, ..SMALL };
const READS: GcModel = GcModel { reads: true, ..SMALL };
const HINTS: GcModel = GcModel { hints: true, ..SMALL };
const CRASH: GcModel = GcModel { crashes: true, ..SMALL };
const WIPE: GcModel = GcModel { wipes: true, ..SMALL };
const ABANDONS: GcModel = GcModel { abandons: true, ..SMALL };
const DAMAGE: GcModel = GcModel { damages: true, ..SMALL };
const ROLLBACK: GcModel = GcModel { rollbacks: true, ..SMALL };
const HOLDER_ROLLBACK: GcModel = GcModel { hints: true, holder_rollbacks: true, ..SMALL };
/// Both owners have a value when a disk is lost.
const REPLACED: GcModel = GcModel { hints: true, wipes: true, before: &[Action::Put(0), Action::Push(0)], ..ROUNDS };

impl GcModel {
    /// Checks the stored data for resurrected or lost writes.
    fn check_stored_data(&self, state: &State) -> Option<String> {
        let [a, mut b] = state.owners.map(|owner| owner.now.object);
        if self.rollbacks && Self::has_forgotten(state) {
            // A stale owner's data is neither accepted by peers nor counted in reads.
            b = Obj::default();
        }
        let sealed = state.owners.map(|owner| owner.now.sealed).into_iter().max().unwrap_or_default();
        let taken = |hint: &Frame| !self.holder_rollbacks || hint.epoch >= sealed;
        let hint = state.hint.filter(taken).map_or(Obj::default(), |hint| hint.object);
        let all = state.merge(state.merge(a, b), hint);
        let (taken, values) = (state.strictly | state.sloppily, !state.tombstones(state.all()));
        if all.stored & values & state.superseded_by(taken) != 0 {
            return Some("a deleted value was resurrected".into());
        }
        let lost = taken & values & !state.superseded_by(state.all()) & !all.stored;
        (lost != 0).then(|| "an acknowledged write was lost".into())
    }
}

impl Model for GcModel {
    type State = State;
    type Action = Action;
    const LARGE: bool = true;

    fn start(&self) -> State {
        let nothing = State {
            owners: [0, 1].map(|actor| Owner { actor, ..Owner::default() }),
            frames: [None; 2],
            hint: None,
            holder: 0,
            forgetful: false,
            stale: false,
            backup: None,
            read: None,
            written: [Written::default(); WRITES],
            writes: 0,
            rounds: [Round::default(); state::ROUNDS],
            started: 0,
            strictly: 0,
            sloppily: 0,
            failed: false,
            misread: 0,
            missed: 0,
            client: None,
            false_rollback: false,
        };
        self.before.iter().fold(nothing, |state, action| self.step(&state, action))
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        self.all_actions(state)
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = *state;
        self.apply_action(&mut next, action);
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if state.misread != 0 && !self.ignore_reads {
            return Some("a read returned a value that was deleted before the read began".into());
        }
        if state.missed != 0 && !self.ignore_reads {
            return Some("a read missed a write that was acknowledged before the read began".into());
        }
        if state.false_rollback {
            return Some("an owner detected a rollback that did not happen".into());
        }
        self.check_stored_data(state).or_else(|| self.check_liveness(state))
    }

    fn max_states(&self) -> usize {
        3_000_000
    }
}

/// Checks a scenario, which must have more than `full_states` states at its full bounds.
///
/// The default run allows at most one delayed message, and none if there are two rounds. This lets the search get
/// further into the rounds within its state limit.
fn check_gc(name: &str, full: &GcModel, full_states: usize) {
    let quick = GcModel { frames: full.frames.min(usize::from(full.rounds == 1)), ..*full };
    let (model, min_states) = quick_or_full((&quick, 500), (full, full_states));
    assert!(assert_safe(name, model) > min_states, "{name}: too few states were explored");
}

#[test]
fn delayed_messages_do_not_resurrect_deleted_values() {
    check_gc("GC, three writes", &GcModel { writes: 3, frames: 2, fast: 0, ..SMALL }, 200_000);
    check_gc("GC, two rounds", &GcModel { frames: 2, late: true, ..ROUNDS }, 500_000);
    check_gc("GC, siblings", &GcModel { writes: 3, concurrent_puts: true, ..SMALL }, 50_000);
}

#[test]
fn reads_during_gc_do_not_return_deleted_values() {
    check_gc("GC, a read", &GcModel { frames: 2, ..READS }, 300_000);
}

#[test]
fn hints_do_not_resurrect_deleted_values() {
    check_gc("GC, a hint", &GcModel { rounds: 2, ..HINTS }, 500_000);
}

#[test]
fn acknowledged_gc_steps_survive_a_crash() {
    check_gc("GC, a crash", &GcModel { rounds: 2, ..CRASH }, 500_000);
}

#[test]
fn damaged_replica_recovers_from_a_sealed_owner() {
    check_gc("GC, a damaged copy", &GcModel { rounds: 2, ..DAMAGE }, 500_000);
    let assert_detected = |name: &str, bugs, run: GcModel| assert_finds_bug(name, &GcModel { bugs, ..run });
    assert_detected("sealed tombstones are not sent", &[Bug::HidesSealed], DAMAGE);
    assert_detected("a damaged copy is sealed", &[Bug::SealsDamaged], DAMAGE);
}

#[test]
fn gc_is_safe_when_an_owner_is_replaced() {
    check_gc("GC, a lost disk", &GcModel { rounds: 2, ..WIPE }, 500_000);
    check_gc("GC, rounds abandoned", &GcModel { rounds: 2, ..ABANDONS }, 300_000);
    check_gc("GC, a lost disk and a hint", &REPLACED, 100_000);
}

#[test]
fn rollback_does_not_resurrect_deleted_values() {
    check_gc("GC, owner rollback", &GcModel { frames: 1, ..ROLLBACK }, 100_000);
    check_gc("GC, owner rollback, two rounds", &GcModel { rounds: 2, frames: 0, ..ROLLBACK }, 50_000);
    check_gc("GC, owner rollback, reads", &GcModel { reads: true, frames: 0, ..ROLLBACK }, 10_000);
    check_gc("GC, hint holder rollback", &HOLDER_ROLLBACK, 100_000);
}

#[test]
fn every_rollback_rule_is_needed() {
    let assert_detected = |name: &str, bugs, run: GcModel| assert_finds_bug(name, &GcModel { bugs, ..run });
    assert_detected("rolled-back owner continues", &[Bug::IgnoresRollback], ROLLBACK);
    assert_detected("rolled-back owner keeps old data", &[Bug::KeepsStaleData], ROLLBACK);
    assert_detected(
        "rolled-back owner marks a round",
        &[Bug::MarksUnheard],
        GcModel { rounds: 2, frames: 0, ..ROLLBACK },
    );
    assert_detected("rolled-back hint holder continues", &[Bug::HolderIgnoresRollback], HOLDER_ROLLBACK);
}

#[test]
fn context_pruning_does_not_resurrect_values() {
    assert_safe("pruning", &PRUNING);
    assert_safe("pruning, three writes", &GcModel { writes: 3, ..PRUNING });
    assert_safe("pruning, two rounds", &GcModel { rounds: 2, ..PRUNING });
    assert_safe("pruning, a client with an old context", &GcModel { writes: 3, clients: true, ..PRUNING });
}

#[test]
fn context_pruning_is_safe_under_faults() {
    assert_safe("pruning, a read", &GcModel { reads: true, ..PRUNING });
    assert_safe("pruning, a hint", &GcModel { hints: true, ..PRUNING });
    assert_safe("pruning, a crash", &GcModel { crashes: true, ..PRUNING });
    assert_safe("pruning, a damaged copy", &GcModel { damages: true, ..PRUNING });
    assert_safe("pruning, a lost disk", &GcModel { wipes: true, ..PRUNING });
    assert_safe("pruning, owner rollback", &GcModel { rollbacks: true, ..PRUNING });
}

#[test]
fn every_pruning_rule_is_needed() {
    let assert_detected = |name: &str, bugs, run: GcModel| assert_finds_bug(name, &GcModel { bugs, ..run });
    assert_detected("pruning without checking the object", &[Bug::Unchecked], PRUNING);
    assert_detected("pruning an entry in use", &[Bug::PrunesUsedEntry], GcModel { writes: 3, ..PRUNING });
    assert_detected("pruning while accepting old epochs", &[Bug::NoRefusal], PRUNING);
    assert_detected("pruning without a hint drain", &[Bug::NoDrain], GcModel { hints: true, ..PRUNING });
    assert_detected(
        "pruning without a watermark",
        &[Bug::PrunesWithoutWatermark],
        GcModel { writes: 3, clients: true, ..PRUNING },
    );
}

#[test]
fn every_rule_of_a_round_is_needed() {
    let assert_detected = |name: &str, bugs, run: GcModel| assert_finds_bug(name, &GcModel { bugs, ..run });
    assert_detected("marks on gossip", &[Bug::Gossip], SMALL);
    assert_detected("marks without checking the object", &[Bug::Unchecked], SMALL);
    assert_detected("steps are not flushed", &[Bug::Unflushed], CRASH);
    assert_detected("a mark raises no epoch", &[Bug::SameEpoch], SMALL);
    assert_detected("an epoch belongs to two rounds", &[Bug::SharedEpoch], GcModel { late: true, ..ROUNDS });
    assert_detected("rounds replace one another", &[Bug::Replaced], ROUNDS);
    assert_detected("another driver's round is left unfinished", &[Bug::LeavesForeign], ROUNDS);
    assert_detected("no drain", &[Bug::NoDrain], HINTS);
    assert_detected("hints are taken after the drain", &[Bug::TakesAfterDrain], HINTS);
    assert_detected("old epochs are taken", &[Bug::NoRefusal], SMALL);
    assert_detected("old epochs are accepted locally", &[Bug::OwnStore], SMALL);
    assert_detected("epoch taken at send time", &[Bug::WhenSent], SMALL);
    assert_detected("a read counts across a seal", &[Bug::CountsAcross], READS);
    assert_detected("no watermark", &[Bug::NoFloor], GcModel { writes: 3, fast: 0, ..SMALL });
    assert_detected("no tombstone filter", &[Bug::NoStrip], SMALL);
    assert_detected("tombstone filter ends at any seal", &[Bug::StripUntilAnySeal], ROUNDS);
}

/// Two rules each suffice to protect stored data: merges keep the oldest epoch, and reads discard replies from before a
/// seal. This test disables the second to show that the first works.
#[test]
fn merged_object_must_keep_the_oldest_epoch() {
    let across = GcModel { ignore_reads: true, bugs: &[Bug::CountsAcross], ..READS };
    assert_safe("GC, stored data when reads span a seal", &across);
    assert_finds_bug(
        "the greatest epoch of a merge",
        &GcModel { bugs: &[Bug::CountsAcross, Bug::GreatestEpoch], ..across },
    );
}

#[test]
fn every_rule_of_a_replacement_is_needed() {
    let assert_detected = |name: &str, bugs, run: GcModel| assert_finds_bug(name, &GcModel { bugs, ..run });
    assert_detected("a new store learns no epoch", &[Bug::NoEpochLearnt], WIPE);
    assert_detected("a new store does not learn the sealed epoch", &[Bug::NoSealLearnt], WIPE);
    assert_detected("a new store inherits marks", &[Bug::MarksInherited], WIPE);
    assert_detected("an owner is replaced while a round is sealed", &[Bug::ReplacedWhileSealed], WIPE);
    assert_detected("an owner abandons what it has sealed", &[Bug::AbandonsSealed], ABANDONS);
    assert_detected("an abandoned round stays sealed", &[Bug::KeepsAbandoned], ABANDONS);
    assert_detected("an epoch is reused", &[Bug::EpochReused], REPLACED);
}

/// Applies the same random writes and merges to the model's objects and to real ones.
#[test]
fn model_object_matches_real_object() {
    let rules = MergeRules::default();
    let model = SMALL;
    let mut seed = 1_u64;
    let mut below = |n: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from((seed >> 33) % n).unwrap()
    };
    for _ in 0..3000 {
        let mut state = model.start();
        let mut objects = [Object::new(), Object::new()];
        for _ in 0..12 {
            let (at, what) = (below(2), below(5));
            let number = u64::from(state.writes);
            if what < 3 && (state.writes as usize) < WRITES {
                let (tombstone, supersedes) = match what {
                    0 => (false, Supersedes::Tombstones),
                    1 => (false, Supersedes::Covered(VersionVector::new())),
                    _ => (true, Supersedes::Seen),
                };
                model.apply_action(&mut state, &[Action::Put(at), Action::PutBeside(at), Action::Delete(at)][what]);
                let stamp = state.written[usize::try_from(number).unwrap()].stamp;
                let payload = Payload {
                    value: (!tombstone).then(Default::default),
                    written_at: Wall(number),
                    ..Payload::default()
                };
                let request = causality::Write { payload, supersedes, request: None };
                let reading = Stamp(u64::from(state.owners[at].ticks) + if at == model.fast { 10 } else { 0 });
                let minted = causality::write(&objects[at], request, ActorId(at as u64), reading, Stamp(0), &rules);
                assert_eq!(minted.dot.stamp, Stamp(u64::from(stamp)));
                objects[at] = minted.object;
            } else {
                model.apply_action(&mut state, &Action::Push(at));
                let from = objects[at].clone();
                objects[1 - at].merge(&from, &rules);
            }
            for (object, owner) in objects.iter().zip(state.owners) {
                let stored: Vec<u64> =
                    object.siblings().iter().map(|sibling| sibling.payloads[0].written_at.0).collect();
                let mut spelled: Vec<u64> = set_bits(owner.now.object.stored).map(|n| n as u64).collect();
                spelled.sort_by_key(|n| (state.written[*n as usize].actor, state.written[*n as usize].stamp));
                assert_eq!(stored, spelled);
                for actor in 0..state::ACTORS {
                    let seen = object.context().get(ActorId(actor as u64)).map_or(0, |stamp| stamp.0);
                    assert_eq!(seen, u64::from(owner.now.object.context[actor]));
                }
            }
        }
    }
}
