//! Decides what an undo does to each key (I-UNDO).
//!
//! It reverts a change only if the key's history proves that the change lies in the period, and that none has followed.
//! Touches are not reverted, and keep no value from being reverted.
//!
//! Times cannot tell which changes belong to one transaction. In a bucket with transactions, it therefore reverts all
//! changes between two points. Both have only whole transactions, and so has the result if no key is skipped.

use super::history::{Event, EventKind, Expiry, KeyHistory, Period};
use super::row::KeyState;
use super::timeline::Timeline;
use crate::kv::Transactions;
use crate::kv::wire::date::rfc3339;
use crate::platform::storage::StorageError;
use crate::protocol::types::Wall;

/// The reason that a full undo can revert no key.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the bucket may have been purged before --from: the purge was between {} and {}", rfc3339(.0.from), rfc3339(.0.to))]
    PurgeAtStart(Period),
    #[error("the bucket may have been purged after --to: the purge was between {} and {}", rfc3339(.0.from), rfc3339(.0.to))]
    PurgeAtEnd(Period),
    #[error("a release before 0.9.0 has archived this period, so the undo could revert a part of a transaction")]
    UncheckedTransactions,
    #[error("transactions are running and no restore point follows --to, so the undo could revert a part of one")]
    RunningTransactions,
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
    /// The target with its expired values, which a further touch would have kept.
    untrimmed: KeyState,
}

impl KeyPlan {
    /// Takes over the touches that a read of the key shows, and its history lacks.
    pub(crate) fn follow_touches(&mut self, current: &KeyState) {
        if current.has_contents_of(&self.expected)
            && current.values != self.expected.values
            && let Some((_, expires_at)) = current.values.first()
        {
            self.target = self.untrimmed.clone();
            self.target.values.iter_mut().for_each(|(_, expiry)| *expiry = *expires_at);
            self.expected = current.clone();
        }
    }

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
    /// Whether each key is reverted by itself, even if that splits a transaction.
    pub(crate) accepts_partial_transactions: bool,
}

impl Undo {
    /// Returns whether the undo must revert either every key of the period or none.
    pub(crate) const fn is_all_or_nothing(&self, timeline: &Timeline<'_>) -> bool {
        timeline.has_transactions && !self.only_deleted && !self.accepts_partial_transactions
    }

    /// Returns the purges that may lie in the period.
    pub(crate) fn purges(&self, timeline: &Timeline<'_>) -> Vec<Period> {
        timeline.purges().filter(|purge| purge.overlaps(self.period)).collect()
    }

    /// Checks what concerns every key: that no purge may be outside the period as well as inside, and that no transaction
    /// may be split. Bringing back deleted keys destroys nothing, and needs neither.
    pub(crate) fn check(&self, timeline: &Timeline<'_>) -> Result<(), Refusal> {
        if self.only_deleted {
            return Ok(());
        }

        let purges = self.purges(timeline);
        if let Some(purge) = purges.iter().find(|purge| purge.to > self.period.to) {
            return Err(Refusal::PurgeAtEnd(*purge));
        }
        if let Some(purge) = purges.iter().find(|purge| purge.from < self.period.from && !self.accepts_gaps) {
            return Err(Refusal::PurgeAtStart(*purge));
        }

        let boundaries = [timeline.opening, timeline.closing].into_iter().flatten();
        for boundary in boundaries.filter(|_| self.is_all_or_nothing(timeline)) {
            match boundary.transactions {
                Transactions::None | Transactions::Whole => {}
                Transactions::Partial => return Err(Refusal::RunningTransactions),
                Transactions::Unchecked => return Err(Refusal::UncheckedTransactions),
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
        let planned = match timeline.closing {
            _ if self.only_deleted => self.bring_back(history, now)?,
            Some(closing) if self.is_all_or_nothing(timeline) => self.revert_until(closing.covers, history, now)?,
            _ => self.revert(history, now)?,
        };
        let Some((mut verdict, untrimmed)) = planned else { return Ok(None) };
        let target = unexpired(&untrimmed, now);
        let expected = unexpired(&history.newest, now);

        // An absent key does not show whether it was written and deleted again.
        let may_hide_delete = expected.values.is_empty() && timeline.unrecorded_until > self.period.to;
        if verdict == Verdict::Revert && may_hide_delete && !self.accepts_gaps {
            verdict = Verdict::Unproven(Period { to: timeline.unrecorded_until, ..self.period });
        }
        Ok(Some(KeyPlan { verdict, target, expected, untrimmed }))
    }

    /// Returns a key's events without the touches, each with its position and the time of its change. A touch that has
    /// shortened the key's life in the period stays.
    fn changes(&self, events: &[Event]) -> Vec<(usize, Event)> {
        let change = |(at, event): (usize, &Event)| {
            let is_shortened = at > 0 && event.expiry() < events[at - 1].expiry() && event.time.overlaps(self.period);
            let time = event.value_time.or(is_shortened.then_some(event.time))?;
            Some((at, event.clone().at(time)))
        };
        events.iter().enumerate().filter_map(change).collect()
    }

    /// Returns the state after the first `count` events, with the expiry that the touches among the others give it.
    fn touched_state(&self, history: &KeyHistory<'_>, count: usize) -> Result<KeyState, StorageError> {
        let (earlier, later) = history.events.split_at(count);
        let mut state = history.state_after(earlier.last())?;

        // A touch revives nothing.
        if let Some(next) = later.first() {
            state.remove_expired(next.unchanged_until);
        }
        for (event, touch) in later.iter().filter_map(|event| Some((event, event.touch()?))) {
            for (_, expires_at) in &mut state.values {
                let is_after_period = event.time.from > self.period.to;
                *expires_at = if is_after_period { touch } else { touch.max(Expiry::from(*expires_at)) }.into();
            }
        }
        Ok(state)
    }

    /// Returns the state that a key would have without the events from `first` to `last`, unless that is the same.
    fn state_without(
        &self,
        history: &KeyHistory<'_>,
        [first, last]: [usize; 2],
        now: Wall,
    ) -> Result<Option<KeyState>, StorageError> {
        let target = self.touched_state(history, first)?;
        let result = unexpired(&self.touched_state(history, last + 1)?, now);
        Ok((result.values != unexpired(&target, now).values || result.is_omitted()).then_some(target))
    }

    fn revert(&self, history: &KeyHistory<'_>, now: Wall) -> Result<Option<(Verdict, KeyState)>, StorageError> {
        let (positions, changes): (Vec<_>, Vec<_>) = self.changes(&history.events).into_iter().unzip();
        let first = changes.iter().position(|event| event.time.to >= self.period.from).unwrap_or(changes.len());
        let (earlier, later) = changes.split_at(first);

        let Some(last) = later.iter().rposition(|event| event.time.overlaps(self.period)) else {
            let target = self.touched_state(history, positions.get(first).copied().unwrap_or(history.events.len()))?;
            // A change soon after the period may stand for one inside it too.
            if later.first().is_some_and(|event| event.unchanged_until <= self.period.to) {
                let differs = history.newest.values != unexpired(&target, now).values;
                return Ok(differs.then_some((Verdict::ChangedSince, target)));
            }
            // The user may have meant a change that is just before the period.
            let is_recent = later.is_empty() && earlier.last().is_some_and(|event| event.unchanged_until > Wall(0));
            return Ok(is_recent.then_some((Verdict::ChangedBefore, target)));
        };

        // The first event may stand for an earlier write too, which would be lost.
        let target = self.state_without(history, [positions[first], positions[first + last]], now)?;
        Ok(target.map(|target| (self.judge(later, later[0].unchanged_until), target)))
    }

    /// Reverts the changes between the timeline's first point and the one that `covers` this time.
    fn revert_until(
        &self,
        covers: Wall,
        history: &KeyHistory<'_>,
        now: Wall,
    ) -> Result<Option<(Verdict, KeyState)>, StorageError> {
        let changes = self.changes(&history.events).into_iter().filter(|(_, event)| event.unchanged_until > Wall(0));
        let (inside, after): (Vec<_>, Vec<_>) = changes.partition(|(_, event)| event.unchanged_until < covers);
        let (positions, inside): (Vec<_>, Vec<_>) = inside.into_iter().unzip();
        let Some((first, last)) = positions.first().zip(positions.last()) else { return Ok(None) };

        let verdict =
            if after.is_empty() { self.prove(&inside, inside[0].unchanged_until) } else { Verdict::ChangedSince };
        Ok(self.state_without(history, [*first, *last], now)?.map(|target| (verdict, target)))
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

        // A purge that may lie in the period counts as inside it.
        let placed = |event: &Event| {
            let is_inside = event.kind == EventKind::Purged && event.time.overlaps(self.period);
            event.clone().at(if is_inside { self.period } else { event.time })
        };
        let since_removal: Vec<_> = events[removal..].iter().map(placed).collect();
        Ok(Some((self.judge(&since_removal, self.period.from), target)))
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
        self.prove(events, unchanged_until)
    }

    /// Like [`Self::judge`], but a change after the period is only a gap.
    fn prove(&self, events: &[Event], unchanged_until: Wall) -> Verdict {
        let mut needed = Period { from: self.period.from.min(unchanged_until), ..self.period };
        for event in events {
            needed = Period { from: needed.from.min(event.time.from), to: needed.to.max(event.time.to) };
        }
        if needed == self.period || self.accepts_gaps { Verdict::Revert } else { Verdict::Unproven(needed) }
    }
}

fn unexpired(state: &KeyState, now: Wall) -> KeyState {
    let mut state = state.clone();
    state.remove_expired(now);
    state
}
