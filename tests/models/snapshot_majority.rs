//! The snapshot round of a backup, which leaves members out (I-BACKUP). Three members own two keys and the slots. An
//! absent member may be dead or only cut off from the driver, so it keeps acknowledging writes and running transactions.
//!
//! The merge of the copies must have a write that a quorum acknowledged before the round, and all or none of a
//! transaction. `snapshot` models the faults of the members that take part, and the removal of data.
//!
//! The model fails without rule 1, the releases of rule 3, or rule 4 of `docs/internals/backups.md`.

use quorate::protocol::snapshot::{SnapshotDriver, SnapshotParticipant, SnapshotRoundId, SnapshotStep};
use quorate::protocol::types::StoreId;

use super::explore::{Model, assert_finds_bug, assert_safe};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// The round begins although a majority is absent.
    AnyAttendance,
    /// The driver does not release the writes of a committed transaction.
    NoRelease,
    /// The driver does not read the slots again.
    NoCheck,
    /// The driver reads them again before every copy is made.
    ChecksEarly,
    /// The check ignores a slot that did not exist before the round.
    IgnoresNewSlot,
}

const MEMBERS: usize = 3;
/// The member that runs the transaction. It is always absent.
const COORDINATOR: usize = 2;
const ROUND: SnapshotRoundId = SnapshotRoundId(1);
/// The keys of the transaction are 0 and 1.
const PLAIN_KEY: usize = 2;

/// Whether a member has the new value of each key.
type Values = [bool; 3];

/// The chosen state of the coordinator's slot. Version 0 means that it does not exist.
#[derive(Clone, Copy, Hash, Default)]
struct Slot {
    version: u8,
    is_committed: bool,
}

#[derive(Clone, Hash, Default)]
struct State {
    values: [Values; MEMBERS],
    slot: Slot,
    /// The slot version at which the coordinator's attempt can commit.
    attempt: Option<u8>,
    attempts: u8,
    /// The keys that a majority has written.
    chosen: Values,
    /// The slot's version after the driver's reset, which may still have to release the keys.
    noted: Option<u8>,
    must_release: bool,
    driver: Option<SnapshotDriver>,
    parts: [SnapshotParticipant; MEMBERS],
    copies: [Option<Values>; MEMBERS],
    was_acknowledged: bool,
    /// The result of the driver's check.
    is_accepted: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Every member but one stores the key's new value: a plain write, or the release of a lock.
    Write {
        key: usize,
        except: usize,
    },
    /// The coordinator resets its slot and takes its locks.
    Attempt,
    Commit,
    Reset,
    /// The round begins with this many members.
    Begin(usize),
    Ask(usize),
    Check,
}

struct Backup(Bug);

fn store(member: usize) -> StoreId {
    StoreId::from_bits(member as u128 + 1)
}

impl Model for Backup {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for key in (0..3).filter(|key| !state.chosen[*key] && (*key == PLAIN_KEY || state.slot.is_committed)) {
            actions.extend((0..MEMBERS).map(|except| Action::Write { key, except }));
        }
        if !state.slot.is_committed && state.attempts < 2 {
            actions.push(Action::Attempt);
        }
        if state.attempt == Some(state.slot.version) {
            actions.push(Action::Commit);
        }
        match (&state.driver, state.noted) {
            (_, None) => actions.push(Action::Reset),
            (None, _) if state.must_release && state.chosen[..2] != [true; 2] => {}
            (None, _) => {
                actions.push(Action::Begin(COORDINATOR));
                actions.extend((self.0 == Bug::AnyAttendance).then_some(Action::Begin(1)));
            }
            (Some(driver), _) => {
                let is_copied = driver.step() == Some(SnapshotStep::Weigh);
                let pending =
                    (0..MEMBERS).filter(|member| !is_copied && driver.pending_stores().contains(&store(*member)));
                actions.extend(pending.map(Action::Ask));
                if state.is_accepted.is_none() && (is_copied || self.0 == Bug::ChecksEarly) {
                    actions.push(Action::Check);
                }
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Write { key, except } => {
                (0..MEMBERS).filter(|member| *member != except).for_each(|member| next.values[member][key] = true);
                next.chosen[key] = true;
            }
            Action::Attempt => {
                next.slot.version += 1;
                (next.attempt, next.attempts) = (Some(next.slot.version), next.attempts + 1);
            }
            Action::Commit => {
                (next.slot, next.attempt) = (Slot { version: state.slot.version + 1, is_committed: true }, None)
            }
            Action::Reset => {
                next.slot.version += u8::from(state.slot.version > 0);
                next.noted = Some(next.slot.version);
                next.must_release = state.slot.is_committed && self.0 != Bug::NoRelease;
            }
            Action::Begin(members) => {
                next.driver = Some(SnapshotDriver::new((0..members).map(store).collect()));
                next.was_acknowledged = state.chosen[PLAIN_KEY];
            }
            Action::Ask(member) => {
                let driver = next.driver.as_mut().unwrap();
                let step = driver.step().unwrap();
                next.parts[member].request_step(ROUND, step, 1);
                assert!(next.parts[member].complete_step(ROUND, step, Ok(())));
                next.copies[member] = (step == SnapshotStep::Copy).then_some(state.values[member]);
                driver.done(store(member), step);
            }
            Action::Check => {
                let is_ignored = self.0 == Bug::NoCheck || self.0 == Bug::IgnoresNewSlot && state.noted == Some(0);
                next.is_accepted = Some(is_ignored || state.noted == Some(state.slot.version));
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if state.is_accepted != Some(true) || state.driver.as_ref()?.step() != Some(SnapshotStep::Weigh) {
            return None;
        }
        let has = |key: usize| state.copies.iter().flatten().any(|copy| copy[key]);
        if state.was_acknowledged && !has(PLAIN_KEY) {
            return Some("the backup lacks a write that a quorum acknowledged".into());
        }
        (has(0) != has(1)).then(|| "the backup has half of a transaction".into())
    }
}

#[test]
fn snapshot_of_a_majority_has_quorum_writes_and_whole_transactions() {
    assert!(assert_safe("snapshot of a majority", &Backup(Bug::None)) > 500);
}

#[test]
fn each_rule_for_absent_members_is_needed() {
    for bug in [Bug::AnyAttendance, Bug::NoRelease, Bug::NoCheck, Bug::ChecksEarly, Bug::IgnoresNewSlot] {
        assert_finds_bug(&format!("snapshot of a majority, {bug:?}"), &Backup(bug));
    }
}
