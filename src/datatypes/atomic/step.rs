//! The operations on one key or slot from which transactions are built.

use bytes::Bytes;

use super::{Action, Change, Entry, Rejection, Version};
use crate::protocol::causality::FREES_META;
use crate::protocol::types::Wall;
use crate::protocol::types::lock::{AttemptId, Lock};

/// One step of a transaction. A result omits the entry if its version is the `known` one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Reads a key and its lock, without waiting for that.
    Peek { known: Option<Version> },
    /// Locks a key, and reads it. If it `yields`, it also waits for a younger transaction.
    Lock { lock: Lock, known: Option<Version>, yields: bool },
    /// Applies the change and unlocks the key, if the attempt has its lock.
    Release { attempt: AttemptId, change: Change },
    /// Raises a slot's version if that is `from`, or in any case if `from` is `None`. Keeps and reads its record.
    Raise { from: Option<Version> },
    /// Stores a record in a slot that has version `at`. A full store accepts it only if it `frees_space`.
    Commit { at: Version, record: Bytes, frees_space: bool },
}

impl From<Step> for Action {
    fn from(step: Step) -> Self {
        Self::Step(Box::new(step))
    }
}

impl Step {
    /// Computes the change, and updates the key's lock. `next` is the version that a change would get now.
    pub(super) fn apply(
        &self,
        current: Option<&Entry>,
        [version, next]: [Version; 2],
        held: &mut Option<Lock>,
        now: Wall,
    ) -> Result<Change, Rejection> {
        Ok(match self {
            Self::Lock { .. } if held.is_some() => return Err(Rejection::Locked),
            Self::Lock { lock, .. } => {
                *held = Some(Lock { taken_at: now, next, ..*lock });
                Change::Keep
            }
            Self::Release { attempt, change } => {
                held.take_if(|held| held.attempt == *attempt).map_or(Change::Keep, |_| change.clone())
            }
            Self::Raise { from } if from.is_none_or(|from| from == version) => {
                put_record(current.map(|slot| slot.value.clone()).unwrap_or_default(), true)
            }
            Self::Commit { at, .. } if *at != version => return Err(Rejection::ConditionFailed),
            Self::Commit { record, frees_space, .. } => put_record(record.clone(), *frees_space),
            Self::Peek { .. } | Self::Raise { .. } => Change::Keep,
        })
    }

    /// Returns whether the result includes an entry that has `version`.
    pub(super) fn returns_entry(&self, version: Version) -> bool {
        match self {
            Self::Peek { known } | Self::Lock { known, .. } => *known != Some(version),
            Self::Raise { .. } => true,
            Self::Release { .. } | Self::Commit { .. } => false,
        }
    }

    /// Returns whether the step may be sent again although it may have been applied. A second lock could follow the
    /// release of the first, and have the write applied twice.
    pub(crate) const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Lock { .. } | Self::Commit { .. })
    }

    /// Returns the name in `explain` and in traces.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Peek { .. } => "read a key",
            Self::Lock { .. } => "lock a key",
            Self::Release { .. } => "release a key",
            Self::Raise { .. } => "claim a slot",
            Self::Commit { .. } => "commit the transaction",
        }
    }

    pub(crate) const fn is_on_slot(&self) -> bool {
        matches!(self, Self::Raise { .. } | Self::Commit { .. })
    }
}

fn put_record(value: Bytes, even_if_full: bool) -> Change {
    let meta = even_if_full.then(|| (FREES_META.to_owned(), String::new())).into_iter().collect();
    Change::Put(Entry { value, meta, ..Entry::default() })
}
