//! Stores batches of rows without creating siblings.
//!
//! Each attempt reads the keys, and [`OnExisting`] decides about those that have a value. The write has the read's context, so
//! a client's write between the two fails it in a linearizable bucket, and stays as a sibling in one that keeps them. An interrupted import may still have writes in flight,
//! so idempotency keys are derived from the write itself: a second import that reads the same context repeats that
//! write instead of racing with it. If a key ends up with extra siblings anyway, its row is stored again.
//!
//! The siblings of an exported key are written in turn with one context, which makes them concurrent again.
//!
//! A counter, set or map is cleared and refilled in one update. Concurrent attempts would add up, so that always has the
//! derived idempotency key, and is repeated unchanged until it succeeds or is refused. One that exceeds the limits of a
//! client takes further updates. If the key cannot tell whether it has applied a repeated update, the row starts again.

use std::time::Duration;

use bytes::Bytes;

use super::existing::{Found, OnExisting};
use super::progress::Progress;
use super::row::{Expiry, Row, Version};
use super::source::{BATCH_BYTES, Batch};
use crate::cli::retry::{BACKOFF, insist, retry_delay};
use crate::client::{Client, is_rate_limited, is_worth_retrying};
use crate::kv::batch::{BatchItem, BatchResult, Operation, run_items};
use crate::kv::{
    ContextToken, Error, ErrorCode, ErrorReason, Kv, Outcome, Patch, ReadAnswer, ReadOptions, SiblingView, Update,
    WriteOptions, WriteRequest,
};
use crate::platform::env::Env;
use crate::protocol::index::OrderBy;
use crate::protocol::types::{Bucket, Key, Mono, ObjectId};

/// Number of repeats after which a row is written without an idempotency key, and so can race with another import.
const MAX_REPLAYS: u8 = 3;

pub(crate) struct Loader<'a> {
    pub(crate) client: Client,
    pub(crate) bucket: Bucket,
    pub(crate) read: ReadOptions,
    pub(crate) write: WriteOptions,
    pub(crate) retry_for: Duration,
    pub(crate) on_existing: OnExisting,
    /// The bucket's order, if a row is to replace a lower value without `OnExisting::Overwrite`.
    pub(crate) order_by: Option<OrderBy>,
    pub(crate) env: &'a Env,
    pub(crate) progress: &'a Progress,
}

/// A row that is not stored yet.
struct PendingRow {
    line: u64,
    row: Row,
    step: Step,
    /// The writes that were recognized as repeats. The original may have expired since, so the row is written again.
    replays: u8,
    /// Set once this run has begun to write the key.
    has_begun: bool,
    /// The time of the first attempt that may have applied the step's update.
    first_attempt: Option<Mono>,
}

enum Step {
    Read,
    Write { context: ContextToken, version: usize, has_value: bool },
}

/// The way in which a key's value differs from its row.
#[derive(Clone, Copy)]
pub(super) enum Difference {
    Value,
    Expiry,
}

impl Loader<'_> {
    /// Stores or rejects every row. Fails on an error that would affect all rows, or after `retry_for` without progress.
    pub(crate) async fn store(&self, batch: Batch) -> Result<(), Error> {
        self.store_counting(batch).await.map(drop)
    }

    /// Like [`Self::store`], but returns the number of rows that it has written.
    pub(super) async fn store_counting(&self, batch: Batch) -> Result<usize, Error> {
        let clock = &self.env.clock;
        let mut rows: Vec<_> = batch
            .into_iter()
            .map(|(line, row)| PendingRow {
                line,
                row,
                step: Step::Read,
                replays: 0,
                has_begun: false,
                first_attempt: None,
            })
            .collect();

        // Progress extends the deadline.
        let mut deadline = self.env.deadline_in(self.retry_for);
        let mut failures = 0;
        let mut window = rows.len();
        let mut written = 0;
        while !rows.is_empty() {
            let before = updates_left(&rows);
            let deferred = rows.split_off(window.min(rows.len()));
            let is_alone = rows.len() == 1;
            let result = self.advance(&mut rows, &mut written).await;
            rows.extend(deferred);
            if updates_left(&rows) < before {
                deadline = self.env.deadline_in(self.retry_for);
                failures = 0;
            }

            let Err(error) = result else { continue };
            if is_rate_limited(&error) {
                clock.sleep(error.retry_after.unwrap_or(BACKOFF.base)).await;
                deadline = self.env.deadline_in(self.retry_for);
            } else if is_worth_retrying(&error) && !deadline.has_passed() {
                clock.sleep(retry_delay(self.env, &error, failures)).await;
                failures += 1;
                // A node that is too slow for the whole batch would time out on every retry.
                window = window.div_ceil(4);
            } else if self.can_skip_key(&error) {
                // One key can fail a whole request, so only a row that failed alone is rejected.
                if is_alone {
                    self.reject(&rows.remove(0), &error);
                    deadline = self.env.deadline_in(self.retry_for);
                }
                window = 1;
            } else {
                return Err(error);
            }
        }
        Ok(written)
    }

    /// Returns whether this is a restore, and its other keys may succeed although one has finally failed with `error`.
    pub(crate) fn can_skip_key(&self, error: &Error) -> bool {
        use ErrorCode::{BadContext, BadParameter, IdempotencyInFlight, ObjectTooLarge, ValueTooLarge};
        self.progress.is_restore()
            && matches!(error.code, BadContext | BadParameter | IdempotencyInFlight | ObjectTooLarge | ValueTooLarge)
    }

    fn reject(&self, pending: &PendingRow, error: &Error) {
        let position = format!("{}: ", self.progress.position(pending.line, &pending.row.key));
        let reason = error.detail.strip_prefix(position.as_str()).unwrap_or(&error.detail);
        self.progress.reject_key(pending.line, &pending.row.key, &reason);
    }

    /// Adds a row to the collection that the rows before it have built.
    pub(super) async fn append(&self, line: u64, row: Row, offset: u64) -> Result<(), Error> {
        if self.progress.is_dry_run() {
            return Ok(());
        }

        let id = ObjectId::new(self.bucket.clone(), row.key.clone());
        let clock = &self.env.clock;
        let value = row.values().next().cloned().unwrap_or_default();
        let has_expired =
            || row.versions.iter().any(|version| matches!(version.expiry, Expiry::At(at) if at <= clock.wall()));
        let append = async || {
            let appended = self.client.append_elements(id.clone(), value.clone(), offset, self.write.timeout).await;
            appended.or_else(|error| if has_expired() { Ok(()) } else { Err(error) })
        };
        self.insist(append).await.map_err(|error| Error { detail: format!("line {line}: {}", error.detail), ..error })
    }

    /// Replaces only the versions that a read has shown with a row. Returns whether the key also has a client's new value.
    /// `changed_at` is the time of the change that it reverts.
    #[cfg(feature = "backup")]
    pub(crate) async fn replace(
        &self,
        row: Row,
        read: &ReadAnswer,
        changed_at: crate::protocol::types::Wall,
    ) -> Result<bool, Error> {
        let pending = PendingRow { line: 0, row, step: Step::Read, replays: 0, has_begun: true, first_attempt: None };
        let mut siblings = 0;
        for version in 0..pending.row.writes() {
            let mut request = self.write_request(&pending, &read.context, version, !read.siblings.is_empty());
            // Two undos of one change repeat one write. The time tells them from an earlier one, because every absent key of
            // a linearizable bucket has the same context.
            if let Some(derived) = &mut request.options.idempotency_key {
                *derived = [format!("undo/{}/", changed_at.0).as_bytes(), derived].concat().into();
            }
            let first_attempt = std::cell::Cell::new(None);
            let write = async || {
                let now = self.env.clock.now();
                let retry_age = first_attempt.get().map(|first| now.since(first));
                let request = WriteRequest { retry_age, ..request.clone() };
                let written = Box::pin(self.client.submit(request)).await;
                if written.as_ref().is_err_and(|error| !error.was_refused()) {
                    first_attempt.set(first_attempt.get().or(Some(now)));
                }
                written
            };
            siblings = self.insist(write).await?.sibling_count as usize;
        }
        Ok(siblings > pending.row.versions.len())
    }

    /// Repeats a request for up to `retry_for` while it fails for a reason that may pass.
    pub(crate) async fn insist<T>(&self, request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        insist(self.env, self.retry_for, request, || self.progress.add_retries(1)).await
    }

    /// Runs the next step of every row and removes the finished ones. Returns the most serious error.
    async fn advance(&self, rows: &mut Vec<PendingRow>, written: &mut usize) -> Result<(), Error> {
        let sent_at = self.env.clock.now();
        let results = match self.send(rows.iter().map(|row| self.operation(row)).collect()).await {
            Ok(results) => results,
            Err(error) => {
                rows.iter_mut().for_each(|row| row.prepare_retry(&error, sent_at));
                self.progress.add_retries(if is_worth_retrying(&error) { rows.len() } else { 0 });
                return Err(error);
            }
        };
        let mut errors = Vec::new();
        for (mut row, result) in std::mem::take(rows).into_iter().zip(results) {
            if let BatchResult::Read(Ok(ReadAnswer { siblings, .. })) = &result
                && !self.admits(&row, siblings)
            {
                continue;
            }
            if matches!(&result, BatchResult::Wrote(Ok(answer)) if answer.superseded) {
                self.progress.add_superseded();
                continue;
            }
            match row.next_step(result) {
                Ok(Some(step)) if !self.progress.is_dry_run() => {
                    rows.push(PendingRow { step, has_begun: true, first_attempt: None, ..row });
                }
                Ok(_) => {
                    self.progress.add_imported(1);
                    *written += 1;
                }
                // After a rejected first part, the other parts would be added to the key's old value.
                Err(error) if is_caused_by_row(&error, &row.row) && row.row.offset.is_none() => {
                    self.progress.reject_key(row.line, &row.row.key, &error.detail)
                }
                Err(error) => {
                    self.progress.add_retries(is_worth_retrying(&error).into());
                    let position = self.progress.position(row.line, &row.row.key);
                    row.prepare_retry(&error, sent_at);
                    errors.push(Error { detail: format!("{position}: {}", error.detail), ..error });
                    rows.push(row);
                }
            }
        }
        errors.into_iter().min_by_key(|error| (is_worth_retrying(error), is_rate_limited(error))).map_or(Ok(()), Err)
    }

    /// Returns whether to write a row whose key has `siblings`. If not, it reports the row.
    fn admits(&self, pending: &PendingRow, siblings: &[SiblingView]) -> bool {
        let PendingRow { line, row, has_begun, .. } = pending;
        if let Some(order_by) = &self.order_by {
            match row.is_above(order_by, siblings) {
                Err(error) => {
                    self.progress.reject_key(*line, &row.key, &error);
                    return false;
                }
                _ if self.on_existing != OnExisting::Reject => {}
                Ok(true) => return true,
                // An equal order would win by its timestamp, although the key's value may be the newer.
                Ok(false) if row.compare(siblings) == Found::Other => {
                    self.progress.add_superseded();
                    return false;
                }
                Ok(false) => {}
            }
        }
        if self.on_existing == OnExisting::Overwrite {
            return true;
        }

        match row.compare(siblings) {
            Found::Nothing | Found::RepeatedRow => return true,
            // This run's own write may have reached too few replicas.
            Found::Row | Found::Part if *has_begun => return true,
            Found::Conflict if *has_begun => self.progress.add_conflict(&row.key),
            // An interrupted run and a client that has resolved the conflict leave the same siblings.
            Found::Part => {
                let source = if self.progress.is_restore() { "backup" } else { "row" };
                let detail = format!(
                    "it has only some of the {source}'s siblings or entries, and was left as it is; to restore all of \
                     them, delete the key and run the command again"
                );
                self.progress.reject_key(*line, &row.key, &detail);
            }
            Found::Row if row.has_expiries_of(siblings) => self.keep_existing(*line, &row.key, None),
            Found::Row => self.keep_existing(*line, &row.key, Some(Difference::Expiry)),
            Found::Conflict | Found::Other => self.keep_existing(*line, &row.key, Some(Difference::Value)),
        }
        false
    }

    /// Reports a row that is not written, because its key has a value.
    pub(super) fn keep_existing(&self, line: u64, key: &Key, difference: Option<Difference>) {
        match difference {
            _ if self.on_existing == OnExisting::Skip => self.progress.add_skipped(),
            None => self.progress.add_imported(1),
            Some(Difference::Value) => self.progress.reject_different(line, key, "a different value"),
            Some(Difference::Expiry) => self.progress.reject_different(line, key, "a different expiry"),
        }
    }

    async fn send(&self, items: Vec<BatchItem>) -> Result<Vec<BatchResult>, Error> {
        match &items[..] {
            // A bucket may allow values that exceed the size limit of a batch.
            [BatchItem::Write(request)] if request_size(request) > BATCH_BYTES => {
                run_items(&self.client, &*self.env.clock, items).await
            }
            _ => self.client.send_items(items).await,
        }
    }

    fn operation(&self, pending: &PendingRow) -> BatchItem {
        let id = ObjectId::new(self.bucket.clone(), pending.row.key.clone());
        let Step::Write { context, version: position, has_value } = &pending.step else {
            return Operation::Get(id, self.read.clone()).into();
        };
        let request = self.write_request(pending, context, *position, *has_value);
        if request.value.is_none() && request.patch.is_none() {
            Operation::Delete(id, request.options).into()
        } else {
            BatchItem::Write(request)
        }
    }

    /// Builds the write of a row's version or update at `position`.
    fn write_request(
        &self,
        pending: &PendingRow,
        context: &ContextToken,
        position: usize,
        has_value: bool,
    ) -> WriteRequest {
        let row = &pending.row;
        let id = ObjectId::new(self.bucket.clone(), row.key.clone());
        let version = &row.versions[if row.updates.is_empty() { position } else { 0 }];
        let idempotency_key = (pending.replays < MAX_REPLAYS || !row.updates.is_empty())
            .then(|| idempotency_key(context, row, version, position));
        let options = WriteOptions { context: Some(context.clone()), idempotency_key, ..self.write.clone() };
        let request = match (row.updates.get(position).cloned(), version.value.clone()) {
            (Some(update), _) if position > 0 => WriteRequest::update(id, update),
            // Clearing an absent key would leave it absent, instead of empty.
            (Some(contents), _) if !has_value && contents == Update::new() => WriteRequest::update(id, contents),
            (Some(contents), _) => WriteRequest::update(id, contents.clear()),
            (None, Some(value)) => WriteRequest::put(id, value),
            (None, None) => return WriteRequest::delete(id).with_options(options),
        };
        let retry_age = pending.first_attempt.map(|at| self.env.clock.now().since(at));
        let request = WriteRequest { retry_age, ignores_limits: row.exceeds_limits, ..request };
        match version.expiry {
            Expiry::After(ttl) => request.with_options(WriteOptions { ttl, ..options }),
            Expiry::At(at) => request.with_options(options).with_expiry(at),
        }
    }
}

impl PendingRow {
    fn prepare_retry(&mut self, error: &Error, sent_at: Mono) {
        // Reading again would use up the rate that the write needs.
        if is_rate_limited(error) {
            return;
        }
        if self.row.updates.is_empty() {
            self.step = Step::Read;
        } else if !error.was_refused() {
            self.first_attempt.get_or_insert(sent_at);
        }
    }

    /// Returns the step that follows `result`, or `None` if the row is stored.
    fn next_step(&mut self, result: BatchResult) -> Result<Option<Step>, Error> {
        let written = match result {
            BatchResult::Read(read) => {
                let ReadAnswer { context, siblings, .. } = read?;
                return Ok(Some(Step::Write { context, version: 0, has_value: !siblings.is_empty() }));
            }
            BatchResult::Wrote(written) => written,
        };
        // The same value with another expiry or other metadata counts as a reuse of the idempotency key.
        // A first attempt is too old if its key has forgotten an earlier import of the row.
        let is_repeat = |error: &Error| {
            error.code == ErrorCode::IdempotencyReused
                || error.reason() == Some(ErrorReason::RetryTooOld) && self.first_attempt.is_none()
        };
        if written.as_ref().map_or_else(is_repeat, |answer| answer.replayed)
            && self.replays < MAX_REPLAYS
            && self.row.updates.is_empty()
        {
            self.replays += 1;
            return Ok(Some(Step::Read));
        }
        // In a linearizable bucket the context is a condition. Its failure is remembered under the idempotency key. An
        // update's key counts as reused until a read sees the earlier import.
        if let Err(error) = &written
            && (matches!(error.code, ErrorCode::PreconditionFailed | ErrorCode::IdempotencyReused)
                || error.reason() == Some(ErrorReason::RetryTooOld))
        {
            self.replays = MAX_REPLAYS;
            self.step = Step::Read;
            let detail = "the key keeps changing; stop other writers";
            return Err(Error::new(ErrorCode::IdempotencyInFlight, error.outcome, detail));
        }
        let stored = written?.sibling_count as usize;
        let expected = self.row.versions.len();
        match &self.step {
            Step::Write { context, version, has_value } if version + 1 < self.row.writes() => {
                Ok(Some(Step::Write { context: context.clone(), version: version + 1, has_value: *has_value }))
            }
            _ if stored > expected => {
                let detail = "the key keeps gaining siblings; stop other writers or raise -r";
                Err(Error::new(ErrorCode::IdempotencyInFlight, Outcome::Applied, detail))
            }
            _ => Ok(None),
        }
    }
}

/// Counts a row as one, unless it takes several updates.
fn updates_left(rows: &[PendingRow]) -> usize {
    let left = |pending: &PendingRow| match pending.step {
        Step::Write { version, .. } => pending.row.updates.len().saturating_sub(version),
        Step::Read => pending.row.updates.len(),
    };
    rows.iter().map(|pending| left(pending).max(1)).sum()
}

fn request_size(request: &WriteRequest) -> usize {
    match &request.patch {
        Some(Patch::Update(update)) => update.size() as usize,
        _ => request.value.as_ref().map_or(0, |value| value.bytes.len()),
    }
}

fn idempotency_key(context: &ContextToken, row: &Row, version: &Version, position: usize) -> Bytes {
    let mut hasher = blake3::Hasher::new();
    hasher.update(context.0.as_bytes()).update(row.key.as_bytes());
    if let Some(value) = &version.value {
        hasher.update(&value.bytes);
    }
    format!("import/{position}/{}", hasher.finalize().to_hex()).into()
}

fn is_caused_by_row(error: &Error, row: &Row) -> bool {
    use ErrorCode::{BadParameter, ContextTooLarge, ObjectTooLarge, TooManySiblings, Unauthorized, ValueTooLarge};
    // Exceeding the limits needs the manage right, and nodes that are upgraded.
    if row.exceeds_limits && matches!(error.code, BadParameter | Unauthorized) {
        return true;
    }
    matches!(error.code, ContextTooLarge | ObjectTooLarge | TooManySiblings | ValueTooLarge)
}
