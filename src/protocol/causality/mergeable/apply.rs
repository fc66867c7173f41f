//! Applies an update to the coordinator's copy of a counter, set or map.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::entry::{Entry, Head, LONG_AGO};
use super::fold::Fold;
use super::ledger::{Increment, Item, Request};
use super::state::{Lifetime, State, Stored};
use super::{DataType, Update, context};
use crate::protocol::causality::{
    Dot, Horizon, MintedWrite, Object, Payload, RecordError, Sibling, Supersedes, VersionVector, Write, stamp_of_retry,
};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{ActorId, Stamp, Wall};

/// Maximum members or fields of one key. Concurrent updates can exceed it together.
pub(crate) const MAX_ENTRIES: usize = 10_000;

/// Metadata entries of a write that is an update: the [`Command`] as JSON, and its data type. Neither is stored.
const COMMAND: &str = "\0update";
const COMMAND_TYPE: &str = "\0update-type";

/// An update with its options. It travels to the coordinating replica as the payload of an ordinary write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) data_type: DataType,
    pub(crate) update: Update,
    /// Whether a key that has a value keeps its expiry. The write's own then applies only to a new key.
    pub(crate) keeps_expiry: bool,
    /// Whether a remove that leaves no entry deletes the key, and an absent key stays absent unless it gets one.
    pub(crate) deletes_if_empty: bool,
    /// Maximum size of the value as JSON.
    pub(crate) max_value: u64,
    /// Whether a set or map may exceed [`MAX_ENTRIES`], and a counter 64 bits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignores_limits: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fold: Option<Fold>,
}

/// The actor that applies an update, and its clocks.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) actor: ActorId,
    /// The lowest timestamp that the actor may assign.
    pub(crate) stamp: Stamp,
    pub(crate) now: Wall,
    pub(crate) idempotency_window: Duration,
    /// Set if another attempt of the update may have been applied.
    pub(crate) first_attempt: Option<FirstAttempt>,
    /// A timestamp below that of any such attempt.
    pub(crate) below_attempts: Stamp,
    /// Expired entries are dropped only if they were written before this time. The others stay hidden, and count again if
    /// another replica turns out to have extended their lifetime (I-TOUCH).
    pub(crate) drops_expired_before: Wall,
}

/// The result of an update that was not rejected.
#[derive(Debug)]
pub(crate) enum Applied {
    /// The new object, and the dot of its head.
    Written(MintedWrite),
    /// The object has this request already. The dot is that of its newest head.
    Replayed(Dot),
}

/// The reason why an update changed nothing.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Rejection {
    #[error("cannot increment field {0:?}: its value is not an integer")]
    NotAnInteger(String),
    #[error("cannot increment: the result does not fit in a signed 64-bit integer")]
    Overflow,
    #[error("the key has changed too much since the context was read; read it again, or send no context")]
    ContextOutdated,
    #[error("the key would have {0} members or fields, which exceeds the limit of {MAX_ENTRIES}; split it")]
    TooManyEntries(usize),
    #[error("the value would have {bytes} bytes, which exceeds the bucket's max_value of {limit}")]
    ValueTooLarge { bytes: usize, limit: u64 },
    #[error("the Idempotency-Key was already used for a different request; use a new key")]
    KeyReused,
    #[error("the key may have forgotten an earlier attempt")]
    RetryTooOld,
    #[error("the key has no value")]
    NoValue,
    #[error(transparent)]
    Unreadable(#[from] RecordError),
}

impl Command {
    /// Encodes the command. If it only removes, the payload has no value, so that a full disk accepts it as a delete.
    pub(crate) fn to_payload(&self, written_at: Wall) -> Payload {
        let json = serde_json::to_string(self).unwrap_or_default();
        let meta = [(COMMAND.to_owned(), json), (COMMAND_TYPE.to_owned(), self.data_type.name().to_owned())].into();
        Payload { value: self.update.adds().then(Bytes::new), meta, written_at, ..Payload::default() }
    }

    pub(crate) fn is_in(payload: &Payload) -> bool {
        payload.meta.contains_key(COMMAND)
    }

    /// Returns the command that only replaces the heads it sees, and so gives the key the most recently set expiry.
    pub(crate) fn adopt_expiry(data_type: DataType) -> Self {
        Self {
            data_type,
            update: Update::new(),
            keeps_expiry: true,
            deletes_if_empty: true,
            max_value: u64::MAX,
            ignores_limits: true,
            fold: None,
        }
    }

    /// Returns the data type if a write carries a command.
    pub(crate) fn data_type_of(payload: &Payload) -> Option<DataType> {
        DataType::named(payload.meta.get(COMMAND_TYPE)?)
    }

    /// Decodes the command that a write carries. Returns `None` for an ordinary write.
    pub(crate) fn of(payload: &Payload) -> Option<Result<Self, RecordError>> {
        let json = payload.meta.get(COMMAND)?;
        Some(serde_json::from_str(json).map_err(|_| RecordError::Malformed("invalid update")))
    }

    /// Applies the command to `local`. Removes cover the write's context, or all of `local` if it has none.
    ///
    /// The context is never joined into the object's, which would remove every entry that `local` has yet to receive.
    pub(crate) fn apply(&self, local: &Object, write: &Write, writer: Writer) -> Result<Applied, Rejection> {
        let state = State::decode(local, self.data_type, writer.now)?;
        let request = write.request.map(Request::from);
        if let Some(request) = request
            && state.ledger.requests_with(request.id).next().is_some()
        {
            let is_retry = state.ledger.requests_with(request.id).any(|logged| logged == request);
            return if is_retry { Ok(Applied::Replayed(state.newest.0)) } else { Err(Rejection::KeyReused) };
        }
        if let Some(first) = writer.first_attempt
            && first.may_be_forgotten(
                writer.now,
                writer.idempotency_window,
                state.ledger.evicted_until(writer.below_attempts),
            )
        {
            return Err(Rejection::RetryTooOld);
        }
        let covered = match &write.supersedes {
            Supersedes::Covered(context) if self.update.uses_context() => {
                context::expand(context, local).ok_or(Rejection::ContextOutdated)?
            }
            _ => std::borrow::Cow::Borrowed(local.context()),
        };
        let added = self.update.add.len() + self.update.set.len() + self.update.increments().count();
        let may_exceed_limit = state.entries.len() + added > MAX_ENTRIES && !self.ignores_limits;
        let max_names = if may_exceed_limit { Some(state.count_names().max(MAX_ENTRIES)) } else { None };
        let previous = state.lifetime;
        let was_deleted = previous.is_none() || state.has_outlived_delete();
        let next_stamp = writer.stamp.max(local.greatest_stamp().unwrap_or_default().next());
        let mut edit = Edit { state, writer, request, next_stamp, added: Vec::new() };
        edit.remove(&self.update, &covered)?;
        if let Some(fold) = self.fold.as_ref().filter(|fold| fold.folder == writer.actor.0) {
            // A horizon has only milliseconds, and must exclude every context so far.
            edit.next_stamp = Stamp::at(next_stamp.wall() + Duration::from_millis(1));
            edit.state.fold(&fold.retired, edit.next_stamp, writer.idempotency_window);
        }

        // The expired entries that remain must be older than the lifetime, whatever their writers' clocks showed.
        let expired = edit.state.entries.iter().filter(|stored| !edit.state.is_current(stored));
        let now = expired.map(|stored| stored.written_at + Duration::from_millis(1)).fold(writer.now, Wall::max);
        edit.writer.now = now;

        let began = previous.map_or(now, |lifetime| lifetime.began.min(now));
        let expiry_set = if self.keeps_expiry { Stamp(0) } else { next_stamp };
        let mut lifetime = match edit.state.inherited {
            Some(inherited) if self.keeps_expiry => Lifetime { began, ..inherited },
            _ => Lifetime { began, expires_at: write.payload.expires_at, expiry_set },
        };
        edit.state.lifetime = Some(lifetime);
        let fields = self.update.set.iter().map(|(name, json)| Entry::Field { name, json: json.0.get() });
        for entry in self.update.add.iter().map(|member| Entry::Member(member)).chain(fields) {
            edit.add(entry);
        }
        edit.increment(self)?;

        let is_empty = edit.state.current_entries().next().is_none();
        if let Some(max_names) = max_names {
            let names = edit.state.count_names();
            if names > max_names {
                return Err(Rejection::TooManyEntries(names));
            }
        }
        if self.update.adds() && self.data_type != DataType::Counter {
            let bytes = edit.state.to_json().len();
            if bytes as u64 > self.max_value {
                return Err(Rejection::ValueTooLarge { bytes, limit: self.max_value });
            }
        }
        let stays_absent = was_deleted && (self.deletes_if_empty || self.update.removes());
        if is_empty && (stays_absent || self.deletes_if_empty && self.update.removes()) {
            lifetime.expires_at = Some(LONG_AGO);
        }
        Ok(Applied::Written(edit.finish(local, self, lifetime)))
    }
}

/// An update in progress.
struct Edit<'a> {
    state: State<'a>,
    writer: Writer,
    request: Option<Request>,
    next_stamp: Stamp,
    /// The siblings of the new entries.
    added: Vec<Sibling>,
}

impl<'a> Edit<'a> {
    /// Drops the entries that the update removes or replaces, and the expired ones that the writer may drop.
    fn remove(&mut self, update: &Update, covered: &VersionVector) -> Result<(), Rejection> {
        let read_at = covered.greatest_stamp().unwrap_or_default().wall();
        let mut kept = Vec::with_capacity(self.state.entries.len() + 1);
        for stored in std::mem::take(&mut self.state.entries) {
            let Stored { dot, entry, .. } = stored;
            let name = entry.name();
            let is_replaced = update.add.contains(name) || update.set.contains_key(name);
            let is_removed = is_replaced || update.clear || update.remove.contains(name);
            let removed_through = match entry {
                _ if !self.state.is_current(&stored) => {
                    (is_removed || stored.written_at < self.writer.drops_expired_before).then_some(dot.stamp)
                }
                Entry::Member(_) | Entry::Field { .. } if is_replaced => Some(dot.stamp),
                _ if is_removed => {
                    if self.state.horizon_of(&stored).is_some_and(|horizon| read_at < horizon) {
                        return Err(Rejection::ContextOutdated);
                    }
                    covered.get(dot.actor)
                }
                _ => None,
            };

            if let (Entry::Share { first, total, .. }, Some(through)) = (entry, removed_through) {
                self.reset_share(dot, first, total, through)?;
            }
            if removed_through.is_none_or(|through| through < dot.stamp) {
                kept.push(stored);
            }
        }

        self.state.entries = kept;
        Ok(())
    }

    /// Cancels the increments of a share up to the timestamp `through`, by undoing the later ones from the log.
    fn reset_share(&mut self, mut last: Dot, first: Stamp, mut total: i128, through: Stamp) -> Result<(), Rejection> {
        if through < first {
            return Ok(());
        }
        while last.stamp > through {
            let increment = self.state.ledger.increment_at(last).filter(|increment| increment.previous < last.stamp);
            let Increment { previous, amount, .. } = increment.ok_or(Rejection::ContextOutdated)?;
            last.stamp = previous;
            total = total.wrapping_sub(amount.into());
        }
        self.state.ledger.reset(Dot::new(last.actor, first), last.stamp, total, self.writer.now);
        Ok(())
    }

    fn next_dot(&mut self) -> Dot {
        let dot = Dot::new(self.writer.actor, self.next_stamp);
        self.next_stamp = self.next_stamp.next();
        dot
    }

    fn add(&mut self, entry: Entry<'a>) -> Dot {
        let dot = self.next_dot();
        let written_at = self.writer.now;
        self.state.entries.push(Stored { dot, entry, written_at });
        self.added.push(Sibling::new(dot, entry.into_payload(written_at)));
        dot
    }

    /// Adds the update's amounts to the writer's own shares.
    fn increment(&mut self, Command { update, ignores_limits, .. }: &'a Command) -> Result<(), Rejection> {
        let names: BTreeSet<&str> = update.increments().map(|(name, _)| name).collect();
        if names.is_empty() {
            return Ok(());
        }

        let fields = self.state.fields(|name| names.contains(name));
        let actor = self.writer.actor;
        for (name, amount) in update.increments() {
            let before = fields.get(name).map_or(Some(0), |field| field.integer());
            let before = before.ok_or_else(|| Rejection::NotAnInteger(name.to_owned()))?;
            let after = before.wrapping_add(amount.into());
            // Concurrent increments can leave the range together. An increment toward it is allowed.
            if i64::try_from(after).is_err() && after.unsigned_abs() > before.unsigned_abs() && !ignores_limits {
                return Err(Rejection::Overflow);
            }

            let is_own_share = |stored: &Stored<'_>| {
                stored.dot.actor == actor
                    && matches!(stored.entry, Entry::Share { name: own, .. } if own == name)
                    && self.state.is_current(stored)
            };
            let own = self.state.entries.iter().position(is_own_share).map(|at| self.state.entries.remove(at));
            if self.writer.first_attempt.is_some() {
                self.next_stamp = stamp_of_retry(self.next_stamp);
            }

            let (first, previous, total) = match own {
                Some(Stored { dot, entry: Entry::Share { first, total, .. }, .. }) => (first, dot.stamp, total),
                _ => (self.next_stamp, self.next_stamp, 0),
            };

            let Dot { stamp, .. } = self.add(Entry::Share { name, first, total: total.wrapping_add(amount.into()) });
            let increment = Some(Increment { first, previous, amount });
            self.state.ledger.append(Item { stamp, actor, request: self.request, increment });
        }
        Ok(())
    }

    /// Builds the new object: the remaining entries of `local`, the new ones and one head.
    fn finish(mut self, local: &Object, command: &Command, lifetime: Lifetime) -> MintedWrite {
        let needs_item = self.request.is_some() && command.update.increments().next().is_none();
        if needs_item && self.writer.first_attempt.is_some() {
            self.next_stamp = stamp_of_retry(self.next_stamp);
        }

        let dot = self.next_dot();
        let Writer { actor, now, idempotency_window, .. } = self.writer;
        let State { mut ledger, entries, .. } = self.state;
        if needs_item {
            ledger.append(Item { stamp: dot.stamp, actor, request: self.request, increment: None });
        }
        let share_id = |stored: &Stored<'_>| match stored.entry {
            Entry::Share { first, .. } => Some(Dot::new(stored.dot.actor, first)),
            Entry::Member(_) | Entry::Field { .. } => None,
        };
        let shares: BTreeSet<Dot> = entries.iter().filter_map(share_id).collect();
        ledger.trim_log(now, idempotency_window);
        ledger.trim_deductions(|share| shares.contains(&share), actor);
        let Lifetime { began, expires_at, expiry_set } = lifetime;
        let head = Head { began, expiry_set, ledger }.into_payload(command.data_type, now, expires_at);

        let kept: BTreeSet<Dot> = entries.iter().map(|stored| stored.dot).collect();
        let mut siblings: Vec<_> = local.siblings.iter().filter(|old| kept.contains(&old.dot)).cloned().collect();
        let head = Sibling::new(dot, head);
        // Like a tombstone, a deleted key's head needs a GC round.
        let horizon = if head.was_never_live() { Horizon::INFINITE } else { Horizon::of(&head.payloads[0]) };
        let at = siblings.partition_point(|other| other.dot < dot);
        siblings.splice(at..at, self.added.into_iter().chain([head]));
        let mut context = local.context.clone();
        context.add(dot);
        let object = Object { context, siblings, horizon: local.horizon.max(horizon), ..Object::new() };
        MintedWrite { object, dot }
    }
}
