//! The changes of one key, each with the period in which it must have happened.

use std::time::Duration;

use bytes::Bytes;

use super::row::{KeyState, ROWS, changed_row_error};
use crate::platform::storage::{Storage, StorageError};
use crate::protocol::types::{Key, Wall};

/// The difference up to which a follower takes its clock and the cluster's for equal.
const MAX_SKEW: Duration = Duration::from_secs(2);

/// The times from `from` to `to`, both included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Period {
    pub(crate) from: Wall,
    pub(crate) to: Wall,
}

impl Period {
    /// Returns the time of a write that became visible in this period. A write from long before it was slow to reach a
    /// majority, or was timed by a wrong clock.
    fn narrowed_to(self, written: Wall) -> Self {
        if written > self.to + MAX_SKEW {
            self
        } else if written + MAX_SKEW < self.from {
            Self { from: written, ..self }
        } else {
            Self { from: written, to: written }
        }
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.from <= other.to && other.from <= self.to
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventKind {
    /// The key got values, of which the last expires at this time.
    Written(Option<Wall>),
    Deleted,
    Purged,
}

/// The end of a value's life. A greater one is later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Expiry {
    At(Wall),
    Never,
}

impl From<Option<Wall>> for Expiry {
    fn from(expires_at: Option<Wall>) -> Self {
        expires_at.map_or(Self::Never, Self::At)
    }
}

impl From<Expiry> for Option<Wall> {
    fn from(expiry: Expiry) -> Self {
        if let Expiry::At(at) = expiry { Some(at) } else { None }
    }
}

/// A change that the archive has seen. It stands for all since the previous one.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) kind: EventKind,
    /// The time of the last of those changes.
    pub(crate) time: Period,
    /// The time of the last that was no touch, if there was one.
    pub(super) value_time: Option<Period>,
    /// The time before which there was none of them. It is zero for the state at a timeline's first point.
    pub(crate) unchanged_until: Wall,
    /// The key of its row in the temporary store. Values stay there, because a key can have many.
    row: Option<Bytes>,
}

impl Event {
    pub(super) fn at(self, time: Period) -> Self {
        Self { time, ..self }
    }

    /// Returns the expiry that the last of the changes has set, if that was a touch.
    pub(super) fn touch(&self) -> Option<Expiry> {
        self.expiry().filter(|_| self.value_time != Some(self.time))
    }

    pub(super) fn expiry(&self) -> Option<Expiry> {
        if let EventKind::Written(expires_at) = self.kind { Some(expires_at.into()) } else { None }
    }

    pub(super) fn has_value_at(&self, time: Wall) -> bool {
        matches!(self.kind, EventKind::Written(expires_at) if expires_at.is_none_or(|at| at > time))
    }
}

pub(crate) struct KeyHistory<'a> {
    storage: &'a dyn Storage,
    /// Oldest first. The key is absent before the first.
    pub(crate) events: Vec<Event>,
    /// The state after the last event.
    pub(crate) newest: KeyState,
}

impl<'a> KeyHistory<'a> {
    pub(super) const fn new(storage: &'a dyn Storage, key: Key) -> Self {
        Self { storage, events: Vec::new(), newest: KeyState::absent(key) }
    }

    pub(super) fn add_purge(&mut self, time: Period) {
        self.events.push(Event {
            kind: EventKind::Purged,
            time,
            value_time: Some(time),
            unchanged_until: time.from,
            row: None,
        });
        self.newest = KeyState::absent(self.newest.key.clone());
    }

    /// Adds a state that was read at the end of `period`, unless it shows no change. Without a row the key is absent.
    pub(super) fn add(&mut self, row: Option<(KeyState, Bytes)>, period: Period) {
        let (state, row) = row.unzip();
        let state = state.unwrap_or_else(|| KeyState::absent(self.newest.key.clone()));
        let Some(time) = time_of_change(&self.newest, &state, period) else { return };

        let last_expiry = state.values.iter().try_fold(Wall(0), |last, (_, at)| Some(last.max((*at)?)));
        let kind = if state.values.is_empty() { EventKind::Deleted } else { EventKind::Written(last_expiry) };
        let value_time = time_of_values(&self.newest, &state, period, time);
        self.events.push(Event { kind, time, value_time, unchanged_until: period.from, row });
        self.newest = state;
    }

    /// Returns the state after an event, or before the first.
    pub(crate) fn state_after(&self, event: Option<&Event>) -> Result<KeyState, StorageError> {
        match self.row_of(event)? {
            Some(line) => KeyState::decode(&line).ok_or_else(changed_row_error),
            None => Ok(KeyState::absent(self.newest.key.clone())),
        }
    }

    /// Returns that state in the export format.
    pub(crate) fn export_of(&self, event: Option<&Event>) -> Result<serde_json::Value, StorageError> {
        let Some(line) = self.row_of(event)? else { return Ok(serde_json::Value::Null) };
        let mut row: serde_json::Value = serde_json::from_slice(&line).map_err(|_| changed_row_error())?;
        Ok(row["export"].take())
    }

    fn row_of(&self, event: Option<&Event>) -> Result<Option<Bytes>, StorageError> {
        let Some(stored) = event.and_then(|event| event.row.as_ref()) else { return Ok(None) };
        self.storage.get(ROWS, stored)?.ok_or_else(changed_row_error).map(Some)
    }
}

/// Returns when the values changed, given that the last change in `period` was at `time`. Returns `None` for mere touches.
fn time_of_values(before: &KeyState, after: &KeyState, period: Period, time: Period) -> Option<Period> {
    // A touch leaves out the siblings that have expired.
    let has_same_contents = [period.from, time.from].into_iter().any(|at| {
        let mut lasting = before.clone();
        lasting.remove_expired(at);
        lasting.has_contents_of(after)
    });
    let is_same_write = match before.assigned.zip(after.assigned) {
        Some((earlier, later)) => later <= earlier,
        // Nothing tells a touch from a write of the same value with another expiry. A write that forgets its TTL is a
        // common mistake, and a touch seldom removes one.
        None => before.values != after.values && after.values.iter().all(|(_, expires_at)| expires_at.is_some()),
    };
    if has_same_contents && is_same_write {
        return None;
    }

    let is_touched_write = |assigned: &Wall| before.assigned < Some(*assigned) && Some(*assigned) < after.written;
    // An earlier row may only lack the time.
    let is_comparable = before.assigned.is_some() || before.written < after.assigned;
    let assigned = after.assigned.filter(|assigned| is_comparable && is_touched_write(assigned));
    Some(assigned.map_or(time, |assigned| period.narrowed_to(assigned)))
}

/// Returns when `before` became `after`, which was read at the end of `period`. Returns `None` if the row only repeats the
/// state, or shows that values have expired.
fn time_of_change(before: &KeyState, after: &KeyState, period: Period) -> Option<Period> {
    let lasting_at = |time| {
        let mut lasting = before.clone();
        lasting.remove_expired(time);
        lasting.values
    };

    if let Some(written) = after.written.filter(|written| Some(*written) > before.written) {
        // A linearizable bucket commits an expiry as a delete, at the time of the expiry.
        let is_expiry = after.values.is_empty() && before.values.iter().any(|(_, at)| *at == Some(written));
        return if is_expiry { None } else { Some(period.narrowed_to(written)) };
    }
    if after.values == before.values || after.values == lasting_at(period.to) {
        return None;
    }

    // The row has no time for a touch, for the removal of one sibling, or for an old write that arrives late.
    let has_new_value = after.values.iter().any(|(value, _)| before.values.iter().all(|(old, _)| old != value));
    Some(match after.written {
        Some(written) if has_new_value && after.values.len() == 1 => period.narrowed_to(written),
        _ if has_new_value => Period { from: Wall(0), ..period },
        _ => period,
    })
}
