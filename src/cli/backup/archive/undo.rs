//! Decides what an undo does to each key (I-UNDO).
//!
//! It reverts a change only if the key's history proves that the change lies in the period, and that none has followed.

use super::history::{Event, EventKind, KeyHistory, Period};
use super::row::KeyState;
use super::timeline::Timeline;
use crate::kv::wire::date::rfc3339;
use crate::platform::storage::StorageError;
use crate::protocol::types::Wall;

/// A purge that may lie inside or outside the period.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum UnplacedPurge {
    #[error("the bucket may have been purged before --from: the purge was between {} and {}", rfc3339(.0.from), rfc3339(.0.to))]
    AtStart(Period),
    #[error("the bucket may have been purged after --to: the purge was between {} and {}", rfc3339(.0.from), rfc3339(.0.to))]
    AtEnd(Period),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Revert,
    ChangedBefore,
    ChangedSince,
    /// The key was deleted in the period, and has a value again.
    HasValue,
    /// The key may have changed outside the period too. This period would include those changes.
    Unproven(Period),
}

/// The plan for one key. Its states have no expired values.
pub(crate) struct KeyPlan {
    pub(crate) verdict: Verdict,
    /// The state to give the key.
    pub(crate) target: KeyState,
    /// The state that the key must still have.
    pub(crate) expected: KeyState,
}

impl KeyPlan {
    /// Returns whether a read of the key shows no change that its history lacks.
    pub(crate) fn is_current(&self, current: &KeyState) -> bool {
        // Tombstone GC can change an ETag without a write.
        let is_same_write = current.values == self.expected.values && current.written <= self.expected.written;
        current.etag == self.expected.etag || is_same_write && !current.is_omitted()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Undo {
    pub(crate) period: Period,
    /// Whether it only gives a value back to the keys that have lost theirs.
    pub(crate) only_deleted: bool,
    /// Whether a change counts as inside the period if it may be.
    pub(crate) accepts_gaps: bool,
}

impl Undo {
    /// Fails if a purge, which concerns every key, may be outside the period as well as inside.
    pub(crate) fn check_purges(&self, timeline: &Timeline<'_>) -> Result<(), UnplacedPurge> {
        for purge in timeline.purges().filter(|purge| purge.overlaps(self.period)) {
            if purge.to > self.period.to {
                return Err(UnplacedPurge::AtEnd(purge));
            }
            if purge.from < self.period.from && !self.accepts_gaps {
                return Err(UnplacedPurge::AtStart(purge));
            }
        }
        Ok(())
    }

    /// Returns `None` if the period has left the key as it was.
    pub(crate) fn plan(
        &self,
        timeline: &Timeline<'_>,
        history: &KeyHistory<'_>,
        now: Wall,
    ) -> Result<Option<KeyPlan>, StorageError> {
        let planned = if self.only_deleted { self.bring_back(history, now)? } else { self.revert(history, now)? };
        let Some((mut verdict, target)) = planned else { return Ok(None) };
        let mut expected = history.newest.clone();
        expected.remove_expired(now);

        // An absent key does not show whether it was written and deleted again.
        let may_hide_delete = expected.values.is_empty() && timeline.unrecorded_until > self.period.to;
        if verdict == Verdict::Revert && may_hide_delete && !self.accepts_gaps {
            verdict = Verdict::Unproven(Period { to: timeline.unrecorded_until, ..self.period });
        }
        Ok(Some(KeyPlan { verdict, target, expected }))
    }

    fn revert(&self, history: &KeyHistory<'_>, now: Wall) -> Result<Option<(Verdict, KeyState)>, StorageError> {
        let events = &history.events;
        let first = events.iter().position(|event| event.time.to >= self.period.from).unwrap_or(events.len());
        let (earlier, later) = events.split_at(first);
        let mut target = history.state_after(earlier.last())?;
        target.remove_expired(now);

        let Some(last) = later.iter().rfind(|event| event.time.overlaps(self.period)) else {
            // A change soon after the period may stand for one inside it too.
            if later.first().is_some_and(|event| event.unchanged_until <= self.period.to) {
                return Ok((history.newest.values != target.values).then_some((Verdict::ChangedSince, target)));
            }
            // The user may have meant a change that is just before the period.
            let is_recent = later.is_empty() && earlier.last().is_some_and(|event| event.unchanged_until > Wall(0));
            return Ok(is_recent.then_some((Verdict::ChangedBefore, target)));
        };
        let mut result = history.state_after(Some(last))?;
        result.remove_expired(now);
        if result.values == target.values && !result.is_omitted() {
            return Ok(None);
        }

        // The first event may stand for an earlier write too, which would be lost.
        Ok(Some((self.judge(later, later[0].unchanged_until), target)))
    }

    fn bring_back(&self, history: &KeyHistory<'_>, now: Wall) -> Result<Option<(Verdict, KeyState)>, StorageError> {
        let events = &history.events;
        let Some((removal, newest, lasting)) = (0..events.len()).rev().find_map(|at| self.removal_at(events, at, now))
        else {
            return Ok(None);
        };

        let mut target = history.state_after(Some(newest))?;
        if !newest.has_value_at(now)
            && let EventKind::Written(expires_at) = lasting.kind
        {
            target.values.iter_mut().for_each(|(_, expiry)| *expiry = expires_at);
        }
        target.remove_expired(now);

        if events.last().is_some_and(|event| event.has_value_at(now)) {
            return Ok(Some((Verdict::HasValue, target)));
        }
        Ok(Some((self.judge(&events[removal..], self.period.from), target)))
    }

    /// If the event `at` may be in the period, and has taken away a value that would still last, returns its position, the
    /// newest event with a value, and the event with the expiry to use.
    fn removal_at<'e>(&self, events: &'e [Event], at: usize, now: Wall) -> Option<(usize, &'e Event, &'e Event)> {
        if events[at].has_value_at(now) || !events[at].time.overlaps(self.period) {
            return None;
        }

        let is_written = |event: &Event| matches!(event.kind, EventKind::Written(_));
        let newest = if is_written(&events[at]) { at } else { at.checked_sub(1)? };
        for event in events[..=newest].iter().rev() {
            if event.has_value_at(now) {
                return Some((at, &events[newest], event));
            }
            // Only an expiry that was shortened in the period is taken back.
            if !is_written(event) || event.time.to < self.period.from {
                break;
            }
        }
        None
    }

    /// Decides whether all of `events`, and anything else since `unchanged_until`, lie in the period.
    fn judge(&self, events: &[Event], unchanged_until: Wall) -> Verdict {
        if events.iter().any(|event| event.time.from > self.period.to) {
            return Verdict::ChangedSince;
        }

        let mut needed = Period { from: self.period.from.min(unchanged_until), ..self.period };
        for event in events {
            needed = Period { from: needed.from.min(event.time.from), to: needed.to.max(event.time.to) };
        }
        if needed == self.period || self.accepts_gaps { Verdict::Revert } else { Verdict::Unproven(needed) }
    }
}
