//! The content of a proposal: a key's value, version, history and replies.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use prost::Message;

use super::history::{History, RequestRecord, UNDATED, UnreadableHistory};
use super::replies::Replies;
use super::{Action, Applied, Change, Entry, Operation, Rejection, Version};
use crate::datatypes::btree::{LARGE_BACKLOG, Pages};
use crate::datatypes::redis::paged::backlog_of;
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::causality::{LOCK_META, Object, Payload, ROOT_META};
use crate::protocol::types::lock::Lock;
use crate::protocol::types::{Stamp, Wall};

/// Reserved metadata entry that holds the encoded [`History`] in base64.
const HISTORY: &str = "\0history";
/// Reserved metadata entry that holds the encoded [`Replies`] in base64.
pub(super) const REPLIES: &str = "\0replies";

/// The proposer's surroundings when it executes a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) now: Wall,
    /// Whether the members have confirmed that time.
    pub(crate) is_time_known: bool,
    /// The partition's GC epoch, read after the state was adopted.
    pub(crate) gc_epoch: u64,
    /// A further lower bound on the upper half of new versions; see [`Version::floor_after_restore`].
    pub(crate) version_floor: u64,
    /// Time for which the results of requests with an idempotency key are kept.
    pub(crate) idempotency_window: Duration,
    /// Whether an expired value stays until GC removes it, so that one wrong clock cannot end a transaction's receipt early.
    pub(crate) keeps_expired: bool,
}

/// The state of one key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Register {
    pub(crate) entry: Option<Entry>,
    pub(crate) version: Version,
    pub(crate) lock: Option<Lock>,
    pub(super) history: History,
    pub(super) replies: Replies,
    /// The time at which the key lost its value, or zero. Unlike a proposal's ballot, a failed operation does not change it.
    pub(crate) deleted_at: Wall,
}

impl Register {
    /// Returns the state in the object's highest proposal, or the initial state if it has none.
    pub(crate) fn of(object: &Object) -> Result<Self, UnreadableHistory> {
        let Some(payload) = proposed_payload(object) else { return Ok(Self::default()) };
        let decode = |name: &str| STANDARD_NO_PAD.decode(payload.meta.get(name)?).ok().map(Bytes::from);
        let history = History::decode(decode(HISTORY).ok_or(UnreadableHistory)?)?;
        let proposed_at = || object.proposal().map_or(UNDATED, |proposal| proposal.dot.stamp.wall());
        let replies = decode(REPLIES).and_then(|encoded| Replies::decode(encoded).ok());
        let replies = replies.unwrap_or_else(|| Replies::forgotten_until(proposed_at()));

        let state = Self { history, replies, ..Self::to_read(object) };
        if state.lock.is_some() == object.is_locked() { Ok(state) } else { Err(UnreadableHistory) }
    }

    /// Like [`Register::of`], but skips the history and the replies, which only writes need.
    pub(crate) fn to_read(object: &Object) -> Self {
        let Some(payload) = proposed_payload(object) else { return Self::default() };
        let mut meta = payload.client_meta();
        meta.extend(payload.meta.get_key_value(ROOT_META).map(|(name, root)| (name.clone(), root.clone())));
        let entry = payload.value.clone().map(|value| Entry {
            value,
            content_type: payload.content_type.clone(),
            meta,
            written_at: payload.written_at,
            expires_at: payload.expires_at,
        });
        let lock = payload.meta.get(LOCK_META).and_then(|text| Lock::decode(&STANDARD_NO_PAD.decode(text).ok()?));
        Self {
            entry,
            version: Version(payload.proposed_version().unwrap_or_default()),
            lock,
            history: History::default(),
            replies: Replies::default(),
            deleted_at: if payload.value.is_none() { payload.written_at } else { Wall(0) },
        }
    }

    /// Encodes the state as a proposal under the promise with timestamp `ballot`.
    pub(crate) fn into_proposal(self, ballot: Stamp) -> Payload {
        let absent = Payload { written_at: self.deleted_at, ..Payload::default() };
        let mut payload = self.entry.map_or(absent, |entry| {
            let Entry { value, content_type, meta, written_at, expires_at } = entry;
            Payload { value: Some(value), content_type, meta, written_at, expires_at }
        });
        payload.meta.insert(HISTORY.to_owned(), STANDARD_NO_PAD.encode(self.history.encode()));
        payload.meta.insert(REPLIES.to_owned(), STANDARD_NO_PAD.encode(self.replies.encode_to_vec()));
        payload.meta.extend(self.lock.map(|lock| (LOCK_META.to_owned(), STANDARD_NO_PAD.encode(lock.encode()))));
        payload.into_proposal(ballot, self.version.0)
    }

    /// Executes operations in order. Each comes with a hash of its route through the cluster.
    pub(crate) fn execute_all<'a>(
        &mut self,
        operations: impl IntoIterator<Item = (&'a Operation, u16)>,
        moment: Moment,
        pages: &Pages,
    ) -> Vec<Applied> {
        self.trim(moment);
        let operations: Vec<_> = operations.into_iter().collect();
        let mut results: Vec<Applied> = Vec::new();
        for group in operations.chunk_by(|first, second| first.0.can_share_run(second.0)) {
            if group.len() > 1
                && let Some(shared) = self.execute_together(group, moment, pages)
            {
                results.extend(shared);
            } else {
                results.extend(group.iter().map(|(operation, route)| self.execute(operation, *route, moment, pages)));
            }
        }
        // One caller is enough to flush a small backlog.
        let backlog = self.entry.as_ref().map_or(0, backlog_of);
        let mut is_last = true;
        for (_, applied) in
            operations.iter().zip(&mut results).rev().filter(|((own, _), _)| matches!(own.action, Action::Redis(_)))
        {
            if std::mem::take(&mut is_last) || backlog >= LARGE_BACKLOG || applied.output.is_err() {
                applied.backlog = backlog;
            }
        }
        self.trim(moment);
        results
    }

    fn trim(&mut self, moment: Moment) {
        let now = moment.is_time_known.then_some(moment.now);
        self.history.trim(now, moment.idempotency_window);
        self.replies.trim(now, moment.idempotency_window);
    }

    /// Returns whether the operations would set or apply an expiry, by running them at a time when nothing has expired.
    pub(crate) fn uses_expiry<'a>(
        mut self,
        operations: impl IntoIterator<Item = (&'a Operation, u16)>,
        moment: Moment,
        pages: &Pages,
    ) -> bool {
        if moment.keeps_expired {
            return false;
        }
        let has_expiry = |state: &Self| state.entry.as_ref().is_some_and(|entry| entry.expires_at.is_some());
        for (operation, route) in operations {
            let is_blind = match &operation.action {
                Action::Put(..) | Action::Delete => operation.condition.is_none(),
                Action::Redis(program) => program.only_overwrites(),
                _ => false,
            };
            if has_expiry(&self) && !is_blind {
                return true;
            }
            self.execute(operation, route, Moment { now: LONG_AGO, ..moment }, pages);
            if has_expiry(&self) {
                return true;
            }
        }
        false
    }

    /// Expiry is committed as a delete, so that a node with a slower clock cannot see the value again. A transaction relies
    /// on the value of a key that it has locked.
    fn expire(&mut self, moment: Moment) {
        if !moment.keeps_expired
            && self.lock.is_none()
            && let Some(expired) = self.entry.as_ref().filter(|entry| entry.is_expired(moment.now))
        {
            self.change(Change::Delete, self.next_version(moment), expired.expires_at.unwrap_or(moment.now));
        }
    }

    fn change(&mut self, change: Change, next: Version, time: Wall) {
        match change {
            Change::Keep | Change::Invalidate => {}
            Change::Put(entry) => (self.entry, self.version, self.deleted_at) = (Some(entry), next, Wall(0)),
            Change::Delete => (self.entry, self.version, self.deleted_at) = (None, next, time),
        }
    }

    /// Executes Redis programs as one change. Returns `None` if each has to run alone.
    fn execute_together(&mut self, group: &[(&Operation, u16)], moment: Moment, pages: &Pages) -> Option<Vec<Applied>> {
        self.expire(moment);
        let mut ids = group.iter().filter_map(|(operation, _)| operation.write_id);
        if self.lock.is_some() || ids.any(|id| self.replies.find(&id).is_some()) {
            return None;
        }

        let operations: Vec<_> = group.iter().map(|(operation, _)| *operation).collect();
        let (change, outputs) = Operation::apply_together(&operations, self.entry.as_ref(), moment.now, pages)?;
        let before = self.version;
        self.change(change, self.next_version(moment), moment.now);

        let results: Vec<_> = outputs.into_iter().map(|output| self.result(Ok(output))).collect();
        for (operation, applied) in operations.into_iter().zip(&results) {
            self.keep_reply(operation, applied, before);
        }
        Some(results)
    }

    fn execute(&mut self, operation: &Operation, route: u16, moment: Moment, pages: &Pages) -> Applied {
        self.expire(moment);
        if let Some(request) = operation.idempotency
            && let Some(earlier) = self.history.request(request.id)
        {
            return if earlier.request == request {
                let unchanged = self.entry.as_ref().filter(|_| earlier.applied.version == self.version);
                let entry = operation.shown_entry(&earlier.applied, unchanged);
                Applied { replayed: true, entry, ..earlier.applied.clone() }
            } else {
                self.result(Err(Rejection::KeyReused))
            };
        }
        if let Some(earlier) = operation.write_id.and_then(|id| self.replies.find(&id)) {
            return Applied { replayed: true, ..self.result(earlier) };
        }
        // Only the history evicts by number.
        let evicted_until = || operation.idempotency.and_then(|_| self.history.evicted_until());
        if let Some(first) = operation.first_attempt
            && first.may_be_forgotten(moment.now, moment.idempotency_window, evicted_until())
        {
            return self.result(Err(Rejection::RetryTooOld));
        }

        let before = self.version;
        let current = self.entry.as_ref();
        let next = self.next_version(moment);
        let version = if operation.expects_absence { self.version.or_epoch(moment.gc_epoch) } else { self.version };
        let output = operation.apply_with_lock(current, [version, next], &mut self.lock, moment.now, pages);
        let output = output.map(|(change, output)| {
            self.change(change, next, moment.now);
            output
        });
        let applied = self.result(output);

        self.keep_reply(operation, &applied, before);
        if let Some(request) = operation.idempotency
            && applied.blocker().is_none()
        {
            let at = if moment.is_time_known { moment.now } else { UNDATED };
            let record = RequestRecord { request, route, at, applied: applied.clone() };
            match operation.first_attempt {
                Some(_) => self.history.add_retry(record),
                None => self.history.add_request(record),
            }
        }
        let entry = if operation.returns_entry(self.version) {
            self.entry.clone()
        } else {
            operation.shown_entry(&applied, self.entry.as_ref())
        };
        Applied { entry, gc_epoch: operation.step().map_or(0, |_| moment.gc_epoch), ..applied }
    }

    /// Stores the reply of a listener's write, which has found the key at version `before`.
    ///
    /// A first attempt that changed nothing can simply run again. A repeat is stored in any case: if a pop has found
    /// nothing, its late first attempt must not take an element.
    fn keep_reply(&mut self, operation: &Operation, applied: &Applied, before: Version) {
        let Some(id) = &operation.write_id else { return };
        if applied.blocker().is_none() && (applied.version != before || operation.first_attempt.is_some()) {
            self.replies.add(id, &applied.output);
        }
        self.replies.drop_finished(id);
    }

    /// Returns the version of the next change. Locking fixes it, so that a transaction knows it before it commits.
    fn next_version(&self, moment: Moment) -> Version {
        self.lock.map_or_else(|| self.version.next(moment.gc_epoch.max(moment.version_floor)), |lock| lock.next)
    }

    fn result(&self, output: Result<Bytes, Rejection>) -> Applied {
        Applied { lock: self.lock.map(Box::new), ..Applied::new(output, self.version, self.entry.as_ref()) }
    }

    /// Returns the result of a read of this state.
    pub(crate) fn into_read(self) -> Applied {
        let result = self.result(Ok(Bytes::new()));
        Applied { entry: self.entry, ..result }
    }
}

fn proposed_payload(object: &Object) -> Option<&Payload> {
    object.proposal()?.payloads.first()
}
