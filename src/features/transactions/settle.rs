//! Gets an operation past a lock, by waiting for the lock's attempt or by ending it.

use bytes::Bytes;

use super::registers::Registers;
use crate::datatypes::atomic::{Change, Step, Version};
use crate::datatypes::transactions::{CommitRecord, Isolation};
use crate::features::atomic::{AtomicPlan, AtomicResult};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::unstable;
use crate::protocol::types::lock::{AttemptId, Lock, SlotId};
use crate::protocol::types::{Mono, ObjectId};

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
        plan: AtomicPlan,
        mut result: AtomicResult,
        mut sent: Mono,
    ) -> Result<AtomicResult, Error> {
        let (clock, mut uncertain, mut first_met) = (&self.transactor.env.clock, None, None);
        let error = loop {
            let Some(&lock) = result.applied.blocker() else { return Ok(result) };
            uncertain = uncertain.or(result.uncertain.take().filter(|_| !plan.operation.is_read()));
            first_met.take_if(|(attempt, _)| *attempt != lock.attempt);
            let (_, since) = *first_met.get_or_insert((lock.attempt, sent));
            if plan.operation.outranks(&lock) || self.is_overdue(&lock, since) {
                if let Err(error) = self.settle(id, lock.attempt).await {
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
            result = match self.send(id, AtomicPlan { timeout: self.time_left(), ..plan.clone() }).await {
                Ok(result) => result,
                Err(error) => break error,
            };
        };
        Err(uncertain.map_or(error, |earlier| *earlier))
    }

    /// Returns whether an operation that has waited `since` then should end the lock's attempt.
    pub(super) fn is_overdue(&self, lock: &Lock, since: Mono) -> bool {
        let (transactor, holder) = (&self.transactor, lock.attempt.slot.store);
        lock.patience_left(transactor.env.clock.wall()).is_zero()
            || transactor.env.clock.now().since(since) >= lock.patience
            || holder != transactor.replica.identity().store() && !transactor.peers.up().is_up(holder)
    }

    /// Aborts an attempt unless it has committed, and releases its lock on `id`.
    pub(super) async fn settle(&self, id: &ObjectId, attempt: AttemptId) -> Result<(), Error> {
        let breaks = |rule| self.transactor.env.buggify.breaks(rule);
        let from = if breaks(unstable::SETTLE_WITHOUT_RAISE) { Version(u128::MAX) } else { attempt.version };
        let (_, record) = self.raise(attempt.slot, Some(from)).await?;
        let is_committed = record.attempt == attempt.version && !breaks(unstable::SETTLE_DROPS_WRITE);
        let is_due = |written: &ObjectId| is_committed && (written == id || id.bucket != self.bucket);
        let writes = record.writes.into_iter().filter(|(written, _)| is_due(written));
        let mut keys: Vec<_> = writes.map(|(written, entry)| (written, Change::to(entry))).collect();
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
