//! Gets an operation past a lock, by waiting for the lock's attempt or by ending it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OnceCell;

use super::registers::Registers;
use crate::datatypes::atomic::{Change, Step, Version};
use crate::datatypes::transactions::{CommitRecord, Isolation, Writes};
use crate::features::atomic::{AtomicPlan, AtomicResult};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Bug;
use crate::protocol::types::lock::{AttemptId, Lock, SlotId};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, ObjectId};

/// The patience from which a lock's attempt may have very many keys.
const LONG_PATIENCE: Duration = Duration::from_secs(2);
const MAX_OUTCOMES: usize = 4;

/// The writes of an attempt that has ended. It has none unless it has committed.
type SharedWrites = Arc<OnceCell<Writes>>;

/// The outcomes of the large attempts that this node has just settled, so that it reads a record once for all keys.
#[derive(Default)]
pub(super) struct Outcomes(Mutex<VecDeque<(Bucket, AttemptId, SharedWrites)>>);

impl Outcomes {
    fn of(&self, bucket: &Bucket, attempt: AttemptId) -> SharedWrites {
        let mut all = self.0.lock();
        if let Some((.., writes)) = all.iter().find(|(own, known, _)| own == bucket && *known == attempt) {
            return Arc::clone(writes);
        }
        let writes = SharedWrites::default();
        all.push_front((bucket.clone(), attempt, Arc::clone(&writes)));
        all.truncate(MAX_OUTCOMES);
        writes
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Registers {
    /// Applies an operation to a key that may be locked.
    pub(crate) async fn apply(&self, id: &ObjectId, plan: AtomicPlan) -> Result<AtomicResult, Error> {
        let began = self.transactor.env.clock.now();
        let result = self.send(id, plan.clone()).await?;
        if result.applied.blocker().is_none() {
            return Ok(result);
        }
        Box::pin(self.apply_past_locks(id, plan, result, began)).await
    }

    /// Continues an operation that was sent at `sent`, and whose `result` is that the key is locked.
    async fn apply_past_locks(
        &self,
        id: &ObjectId,
        mut plan: AtomicPlan,
        mut result: AtomicResult,
        mut sent: Mono,
    ) -> Result<AtomicResult, Error> {
        let clock = &self.transactor.env.clock;
        let mut uncertain = None;
        let mut first_met = None;
        let error = loop {
            let Some(&lock) = result.applied.blocker() else { return Ok(result) };
            let own_doubt = result.uncertain.take();
            if !plan.operation.is_read() {
                uncertain = uncertain.or(own_doubt);
            }
            plan.operation.first_attempt = plan.operation.first_attempt.or(result.first_attempt);

            first_met.take_if(|(attempt, _)| *attempt != lock.attempt);
            let (_, since) = *first_met.get_or_insert((lock.attempt, sent));
            if plan.operation.outranks(&lock) || self.is_overdue(&lock, since) {
                if let Err(error) = self.settle(id, &lock).await {
                    break blocked_error(id, &plan, &format!("whose outcome is unknown ({})", error.detail));
                }
            } else if self.isolation() == Isolation::Lock {
                // A cache's owner does not queue operations.
                self.transactor.metrics.transactions.waits.inc();
                self.pause(1).await;
            }

            if !self.pause(0).await {
                break blocked_error(id, &plan, "which did not finish in time");
            }
            sent = clock.now();
            result = match self.send(id, AtomicPlan { timeout: self.step_timeout(), ..plan.clone() }).await {
                Ok(result) => result,
                Err(error) => break error,
            };
        };
        Err(uncertain.map_or(error, |earlier| *earlier))
    }

    /// Returns whether an operation that has waited `since` then should end the lock's attempt.
    pub(super) fn is_overdue(&self, lock: &Lock, since: Mono) -> bool {
        let transactor = &self.transactor;
        let holder = lock.attempt.slot.store;
        lock.patience_left(transactor.env.clock.wall()).is_zero()
            || transactor.env.clock.now().since(since) >= lock.patience
            || holder != transactor.replica.identity().store() && !transactor.peers.up().is_up(holder)
    }

    /// Returns whether a lock's attempt is large. In a cache none counts as that, because its IDs can repeat.
    pub(super) fn is_large(&self, lock: &Lock) -> bool {
        lock.patience > LONG_PATIENCE && self.isolation() == Isolation::Validate
    }

    /// Returns whether an attempt has not committed and never will, as after a restart of its node.
    pub(super) async fn is_over(&self, attempt: AttemptId) -> Result<bool, Error> {
        let slot = self.step(&self.slot(attempt.slot), Step::Peek { known: Some(attempt.version) }).await?;
        let record = slot.entry.and_then(|entry| CommitRecord::decode(&self.bucket, entry.value));
        Ok(slot.version != attempt.version && record.is_none_or(|record| record.attempt != attempt.version))
    }

    /// Aborts an attempt unless it has committed, and returns its writes.
    async fn end(&self, attempt: AttemptId) -> Result<Writes, Error> {
        let injects = |bug| self.transactor.env.buggify.injects(bug);
        let from = if injects(Bug::SettleWithoutRaise) { Version(u128::MAX) } else { attempt.version };
        let (_, record) = self.raise(attempt.slot, Some(from)).await?;
        let is_committed = record.attempt == attempt.version && !injects(Bug::SettleDropsWrite);
        Ok(if is_committed { record.writes } else { Writes::new() })
    }

    /// Ends the attempt of a lock on `id`, and releases that.
    pub(super) async fn settle(&self, id: &ObjectId, lock: &Lock) -> Result<(), Error> {
        let attempt = lock.attempt;
        let outcome;
        let writes = if self.is_large(lock) {
            outcome = self.transactor.outcomes.of(&self.bucket, attempt);
            let ended = self.transactor.env.timeout(self.time_left(), outcome.get_or_try_init(|| self.end(attempt)));
            ended.await.map_err(|_| Error::refused(ErrorCode::WriteTimeout, "its slot did not respond in time"))??
        } else {
            &self.end(attempt).await?
        };
        // The release of a hidden key must follow that of all others.
        let due = if id.bucket == self.bucket { writes.range(id..=id) } else { writes.range::<ObjectId, _>(..) };
        let mut keys: Vec<_> = due.map(|(written, entry)| (written.clone(), Change::to(entry.clone()))).collect();
        if keys.iter().all(|(written, _)| written != id) {
            keys.push((id.clone(), Change::Keep));
        }
        self.transactor.metrics.transactions.settled.inc();
        self.release(attempt, keys).await
    }

    /// Raises a slot's version, which keeps an undecided attempt from committing. Returns its version and record.
    pub(super) async fn raise(&self, slot: SlotId, from: Option<Version>) -> Result<(Version, CommitRecord), Error> {
        let raised = self.insist(&self.slot(slot), Step::Raise { from }).await?;
        let record = CommitRecord::decode(&self.bucket, raised.entry.map_or_else(Bytes::new, |entry| entry.value));
        let damaged = "a transaction's commit record is damaged or was written by a newer release";
        Ok((raised.version, record.ok_or_else(|| Error::refused(ErrorCode::Internal, damaged))?))
    }
}

fn blocked_error(id: &ObjectId, plan: &AtomicPlan, why: &str) -> Error {
    let code = if plan.operation.is_read() { ErrorCode::ReadTimeout } else { ErrorCode::WriteTimeout };
    Error::new(code, Outcome::NotApplied, format!("{id} is locked by a transaction {why}; retry"))
}
