//! Model of a cluster snapshot round (`quorate::protocol::snapshot`), with two owners and a hint holder. One value may be
//! written, deleted and garbage-collected, and a layout change may remove the second owner. Members may restart or
//! abandon the round, and the driver may die.
//!
//! A complete snapshot must reflect everything acknowledged before it began (I-ACK, I-DELETE), and a restored cluster
//! must not reuse a dot (I-MINT). A round whose driver has died must not block the cluster permanently.

use std::collections::BTreeSet;

use quorate::protocol::snapshot::{
    SnapshotDriver, SnapshotParticipant, SnapshotRoundId, SnapshotStep, SnapshotStepStatus,
};
use quorate::protocol::types::StoreId;

use super::explore::{Model, assert_finds_bug, assert_safe};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// Tombstone GC continues while a round is open.
    Collects,
    /// A hint is delivered and deleted while a round is open.
    EndsHints,
    /// A layout change completes while a round is open.
    LetsGo,
    /// A member opens a round though it reads in a newer layout.
    AnyLayout,
    /// A member copies as soon as it has opened the round.
    CopiesAtOnce,
    /// A member's part in the round ends before it has copied.
    EndsEarly,
    /// A member that has lost the round reports success.
    Unnoticed,
    /// A delayed request to open the round is mistaken for the original.
    OpensAgain,
    /// Restored nodes keep their actor IDs.
    SameActors,
    /// A member never abandons a round.
    NeverGivesUp,
}

/// The state of the key on one member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
enum Held {
    Nothing,
    Value,
    Tombstone,
}

const MEMBERS: usize = 3;
/// The member that owns nothing, and keeps a hint for owner 0.
const HINT_HOLDER: usize = 2;
const ROUND: SnapshotRoundId = SnapshotRoundId(1);
/// Opening ID of the driver's request. `LATE` is that of a delayed request.
const FIRST: u64 = 1;
const LATE: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Copy {
    held: Held,
    minted: u8,
}

#[derive(Clone, Hash)]
struct State {
    held: [Held; MEMBERS],
    /// Number of dots that each member has issued.
    minted: [u8; MEMBERS],
    /// Whether GC has marked and drained the tombstone, so that each owner may drop it.
    collecting: bool,
    /// Per owner, whether it reads from the layout that removes owner 1. `None` before that layout exists.
    moved: Option<[bool; 2]>,
    /// The state of the key on the new owner.
    joined: Held,
    parts: [SnapshotParticipant; MEMBERS],
    copies: [Option<Copy>; MEMBERS],
    /// The opening ID that each member reported to the driver.
    openings: [u64; MEMBERS],
    drive: Option<SnapshotDriver>,
    /// The acknowledged state of the key when the snapshot began, and whether it had ever been written.
    before: Option<(Held, bool)>,
    dead: bool,
    faults: u8,
}

#[derive(Clone, Debug)]
enum Action {
    Put(usize),
    Delete(usize),
    Exchange,
    HandOff,
    Collect,
    Drop(usize),
    Move,
    SyncAck(usize),
    LetGo,
    Begin,
    Ask(usize),
    Restart(usize),
    GiveUp(usize),
    /// A delayed request to open the round arrives.
    LateOpen(usize),
    DriverDies,
}

struct Snapshot(Bug);

fn store(member: usize) -> StoreId {
    StoreId::from_bits(member as u128 + 1)
}

/// Returns whether all members have copied their data, which fixes the snapshot's contents.
fn is_copied(drive: &SnapshotDriver) -> bool {
    drive.step().is_none_or(|step| step > SnapshotStep::Copy)
}

impl Snapshot {
    fn open(&self, state: &State, member: usize) -> bool {
        let others = state.copies.iter().any(Option::is_some);
        state.parts[member].is_open() && !(self.0 == Bug::EndsEarly && others)
    }

    fn step_of(&self, next: &mut State, member: usize, step: SnapshotStep) {
        match step {
            SnapshotStep::Copy => {
                // Track this only for the bug that needs it, to reduce the state space.
                let minted = if self.0 == Bug::SameActors { next.minted[member] } else { 0 };
                next.copies[member] = Some(Copy { held: next.held[member], minted });
            }
            SnapshotStep::Open if self.0 == Bug::CopiesAtOnce => self.step_of(next, member, SnapshotStep::Copy),
            _ => {}
        }
    }

    fn ask(&self, next: &mut State, member: usize) {
        let Some(step) = next.drive.as_ref().and_then(SnapshotDriver::step) else { return };
        let reads_in_newer = next.moved.is_some_and(|acked| acked.get(member) == Some(&true));
        if step == SnapshotStep::Open && reads_in_newer && self.0 != Bug::AnyLayout {
            next.dead = true;
            return;
        }
        let known = if self.0 == Bug::OpensAgain { next.parts[member].opening() } else { next.openings[member] };
        let opening = if step == SnapshotStep::Open { FIRST } else { known };
        let done = match next.parts[member].request_step(ROUND, step, opening) {
            SnapshotStepStatus::Begin => {
                if !(self.0 == Bug::CopiesAtOnce && step == SnapshotStep::Copy) {
                    self.step_of(next, member, step);
                }
                next.parts[member].complete_step(ROUND, step, Ok(()))
            }
            SnapshotStepStatus::Done => true,
            SnapshotStepStatus::Lost => self.0 == Bug::Unnoticed,
            SnapshotStepStatus::Working | SnapshotStepStatus::Failed(_) | SnapshotStepStatus::Busy => false,
        };
        if step == SnapshotStep::Open {
            next.openings[member] = next.parts[member].opening();
        }
        match &mut next.drive {
            Some(drive) if done => drive.done(store(member), step),
            // The snapshot fails.
            _ => next.dead = true,
        }
    }
}

impl Model for Snapshot {
    type State = State;
    type Action = Action;
    const LARGE: bool = true;

    fn start(&self) -> State {
        State {
            held: [Held::Nothing; MEMBERS],
            minted: [0; MEMBERS],
            collecting: false,
            moved: None,
            joined: Held::Nothing,
            parts: Default::default(),
            copies: [None; MEMBERS],
            openings: [0; MEMBERS],
            drive: None,
            before: None,
            dead: false,
            faults: 0,
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        let (held, open) = (state.held, |member| self.open(state, member));
        if state.minted == [0; MEMBERS] {
            actions.extend([Action::Put(0), Action::Put(1), Action::Put(HINT_HOLDER)]);
        }
        let deleted = state.minted.iter().sum::<u8>() > 1;
        let owners = if state.moved.is_some() { 0..1 } else { 0..2 };
        actions.extend(owners.filter(|index| held[*index] == Held::Value && !deleted).map(Action::Delete));
        if !state.collecting {
            actions.push(Action::Exchange);
            if held[HINT_HOLDER] != Held::Nothing && (!open(HINT_HOLDER) || self.0 == Bug::EndsHints) {
                actions.push(Action::HandOff);
            }
            let marked = held == [Held::Tombstone, Held::Tombstone, Held::Nothing] && state.moved.is_none();
            if marked && ((0..MEMBERS).all(|member| !open(member)) || self.0 == Bug::Collects) {
                actions.push(Action::Collect);
            }
            if state.moved.is_none() {
                actions.push(Action::Move);
            }
        }
        for owner in 0..2 {
            if state.collecting && held[owner] != Held::Nothing && (!open(owner) || self.0 == Bug::Collects) {
                actions.push(Action::Drop(owner));
            }
            if state.moved.is_some_and(|acked| !acked[owner]) && (!open(owner) || self.0 == Bug::LetsGo) {
                actions.push(Action::SyncAck(owner));
            }
        }
        if state.moved == Some([true; 2]) && held[1] != Held::Nothing {
            actions.push(Action::LetGo);
        }
        match &state.drive {
            // A snapshot can start only while a single layout is live.
            None if state.moved.is_none() => actions.push(Action::Begin),
            Some(drive) if !state.dead && !is_copied(drive) => {
                actions.extend(
                    (0..MEMBERS).filter(|member| drive.pending_stores().contains(&store(*member))).map(Action::Ask),
                );
                actions.push(Action::DriverDies);
            }
            _ => {}
        }
        for member in 0..MEMBERS {
            if state.drive.is_some() && state.faults > 0 && !state.dead && state.parts[member].round().is_none() {
                actions.push(Action::LateOpen(member));
            }
            if state.parts[member].is_open() {
                if state.faults < 1 {
                    actions.push(Action::Restart(member));
                }
                if (state.faults < 1 || state.dead) && self.0 != Bug::NeverGivesUp {
                    actions.push(Action::GiveUp(member));
                }
            }
        }
        actions
    }

    fn max_states(&self) -> usize {
        3_000_000
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Put(index) => (next.held[index], next.minted[index]) = (Held::Value, 1),
            Action::Delete(index) => (next.held[index], next.minted[index]) = (Held::Tombstone, next.minted[index] + 1),
            Action::Exchange => {
                let both = next.held[0].max(next.held[1]);
                let gone = next.moved == Some([true; 2]) && next.held[1] == Held::Nothing;
                next.joined = if next.moved.is_some() { both.max(next.joined) } else { Held::Nothing };
                next.held[0] = both.max(next.joined);
                next.held[1] = if gone { Held::Nothing } else { next.held[0] };
            }
            Action::HandOff => {
                next.held[0] = next.held[0].max(next.held[HINT_HOLDER]);
                next.held[HINT_HOLDER] = Held::Nothing;
            }
            Action::Collect => next.collecting = true,
            Action::Drop(owner) => {
                next.held[owner] = Held::Nothing;
                next.collecting = next.held[..2] != [Held::Nothing; 2];
            }
            // The new owner merges from both old owners before it serves reads.
            Action::Move => (next.moved, next.joined) = (Some([false; 2]), next.held[0].max(next.held[1])),
            Action::SyncAck(owner) => next.moved.iter_mut().for_each(|acked| acked[owner] = true),
            Action::LetGo => {
                next.joined = next.joined.max(next.held[1]);
                next.held[1] = Held::Nothing;
            }
            Action::Begin => {
                next.drive = Some(SnapshotDriver::new((0..MEMBERS).map(store).collect::<BTreeSet<_>>()));
                let held = state.held.into_iter().max().unwrap_or(Held::Nothing);
                next.before = Some((held, state.minted != [0; MEMBERS]));
            }
            Action::Ask(member) => self.ask(&mut next, member),
            Action::Restart(member) => {
                next.parts[member] = SnapshotParticipant::default();
                next.faults += 1;
            }
            Action::GiveUp(member) => {
                next.parts[member].forget(ROUND);
                next.faults = (next.faults + 1).min(1);
            }
            Action::LateOpen(member) => {
                next.parts[member].request_step(ROUND, SnapshotStep::Open, LATE);
                next.parts[member].complete_step(ROUND, SnapshotStep::Open, Ok(()));
            }
            Action::DriverDies => next.dead = true,
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let stuck = state.dead && (0..MEMBERS).any(|member| self.open(state, member));
        if stuck && !self.actions(state).iter().any(|action| matches!(action, Action::GiveUp(_))) {
            return Some("a round without a driver stays open permanently".into());
        }
        if state.dead || !state.drive.as_ref().is_some_and(is_copied) {
            return None;
        }
        let copies: Vec<Copy> = state.copies.iter().flatten().copied().collect();
        if copies.len() < MEMBERS {
            return Some("a complete snapshot lacks one member's copy".into());
        }
        let restored = copies.iter().map(|copy| copy.held).max().unwrap_or(Held::Nothing);
        let deleted = state.minted.iter().sum::<u8>() > 1;
        match state.before {
            Some((Held::Value, _)) if restored == Held::Nothing && !deleted => {
                return Some("the snapshot lacks an earlier acknowledged write".into());
            }
            Some((Held::Tombstone, _) | (Held::Nothing, true)) if restored == Held::Value => {
                return Some("the snapshot resurrects a deleted value".into());
            }
            _ => {}
        }
        let again = |member: usize| copies[member].minted < state.minted[member];
        (self.0 == Bug::SameActors && (0..MEMBERS).any(again)).then(|| "a restored node would reuse a dot".into())
    }
}

#[test]
fn complete_snapshot_contains_all_earlier_acknowledged_writes() {
    assert!(assert_safe("snapshot", &Snapshot(Bug::None)) > 5_000);
}

#[test]
fn each_rule_of_the_round_is_needed() {
    let bugs = [
        Bug::Collects,
        Bug::EndsHints,
        Bug::LetsGo,
        Bug::AnyLayout,
        Bug::CopiesAtOnce,
        Bug::EndsEarly,
        Bug::Unnoticed,
        Bug::OpensAgain,
        Bug::SameActors,
        Bug::NeverGivesUp,
    ];
    for bug in bugs {
        assert_finds_bug(&format!("snapshot, {bug:?}"), &Snapshot(bug));
    }
}
