//! The keys and slots of one bucket, as one request uses them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};

use super::time_budget::{TimeBudget, Timing};
use super::{BACKOFF, Transactor};
use crate::datatypes::atomic::{Action, Applied, Change, Operation, Step};
use crate::datatypes::btree::TreeId;
use crate::datatypes::transactions::Isolation;
use crate::features::atomic::{AtomicPlan, AtomicResult};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::request;
use crate::protocol::types::lock::{AttemptId, SlotId};
use crate::protocol::types::{Bucket, ObjectId, TraceId};

/// Maximum number of a transaction's steps in flight.
pub(super) const STEPS_IN_FLIGHT: usize = 64;

#[derive(Clone)]
pub(crate) struct Registers {
    pub(super) transactor: Arc<Transactor>,
    /// A linearizable bucket, or a cache without a source.
    pub(super) bucket: Bucket,
    is_cache: bool,
    pub(super) budget: TimeBudget,
    /// Number of replicas that must flush each step.
    durable: u32,
    trace: Option<TraceId>,
}

impl Registers {
    pub(crate) fn new(transactor: &Arc<Transactor>, bucket: Bucket, timeout: Duration) -> Self {
        let is_cache = transactor.cache.bucket(&bucket).is_some();
        let now = transactor.env.clock.now();
        Self {
            transactor: Arc::clone(transactor),
            bucket,
            is_cache,
            budget: TimeBudget::new(now, timeout),
            durable: 0,
            trace: None,
        }
    }

    pub(crate) fn with(self, durable: u32, trace: Option<TraceId>) -> Self {
        Self { durable, trace, ..self }
    }

    pub(crate) const fn with_timing(mut self, timing: Timing) -> Self {
        self.budget.timing = timing;
        self
    }

    /// Returns the registers for a commit that starts now.
    pub(super) fn for_commit(&self) -> Self {
        Self { budget: self.budget.of_commit(self.transactor.env.clock.now()), ..self.clone() }
    }

    pub(super) const fn isolation(&self) -> Isolation {
        if self.is_cache { Isolation::Lock } else { Isolation::Validate }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.budget.at().since(self.transactor.env.clock.now())
    }

    pub(super) fn step_timeout(&self) -> Duration {
        self.budget.step_timeout(self.transactor.env.clock.now())
    }

    /// Waits before a retry, and returns `false` instead if there is no time for one.
    pub(super) async fn pause(&self, retries: u32) -> bool {
        let env = &self.transactor.env;
        env.deadline(self.budget.at()).pause(env.backoff(BACKOFF, retries)).await
    }

    /// A cache's owners keep slots apart from the entries, so it needs no hidden bucket.
    pub(super) fn slot(&self, slot: SlotId) -> ObjectId {
        ObjectId::new(if self.is_cache { self.bucket.clone() } else { self.bucket.hidden() }, slot.key())
    }

    /// Sends an operation once. The result can be that the key is locked.
    pub(super) async fn send(&self, id: &ObjectId, plan: AtomicPlan) -> Result<AtomicResult, Error> {
        let Transactor { env, proposer, cache, .. } = &*self.transactor;
        let timed = plan.operation.step().map(|step| request::Step::start(step.name(), env.clock.now()));
        let bucket = if self.is_cache { cache.bucket(&id.bucket) } else { None };
        let result = match bucket {
            None => proposer.apply(id, plan).await,
            Some(bucket) => {
                let applied = cache.apply_operation(&bucket, &id.key, &plan.operation, plan.level, plan.timeout);
                Box::pin(applied).await.map(|(applied, counted)| AtomicResult::new(applied, counted, None))
            }
        };
        timed.into_iter().for_each(|timed| timed.end(env.clock.now()));
        result
    }

    pub(super) fn plan(&self, action: impl Into<Action>) -> Result<AtomicPlan, Error> {
        let operation = Operation::new(action.into());
        let timeout = self.step_timeout();
        if timeout.is_zero() {
            return Err(Error::refused(ErrorCode::WriteTimeout, "the request timed out"));
        }
        let durable = if operation.is_read() { 0 } else { self.durable };
        let level = self.transactor.cache.write_level(&self.bucket);
        Ok(AtomicPlan { operation, level, durable, timeout, explain: false, trace: self.trace })
    }

    /// Performs a step that never waits for a lock.
    pub(crate) async fn step(&self, id: &ObjectId, step: Step) -> Result<Applied, Error> {
        Ok(self.send(id, self.plan(step)?).await?.applied)
    }

    /// Repeats a step until it succeeds or the time is up.
    pub(super) async fn insist(&self, id: &ObjectId, step: Step) -> Result<Applied, Error> {
        let may_pass = |error: &Error| {
            is_transient(error) || (self.budget.is_persistent() && error.code == ErrorCode::QuorumUnavailable)
        };
        let mut retries = 0;
        loop {
            match self.step(id, step.clone()).await {
                Err(error) if may_pass(&error) && self.pause(retries).await => retries += 1,
                result => return result,
            }
        }
    }

    /// Releases an attempt's locks. Receipts and gates come last, so the next attempt to get one finds the writes in place.
    pub(super) async fn release(&self, attempt: AttemptId, keys: Vec<(ObjectId, Change)>) -> Result<(), Error> {
        self.budget.allow_for(keys.len());
        let is_receipt = |id: &ObjectId| id.bucket != self.bucket && !TreeId::is_part(&id.key);
        let (receipts, keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(|(id, _)| is_receipt(id));
        for group in [keys, receipts] {
            let release = |(id, change): (ObjectId, Change)| async move {
                self.insist(&id, Step::Release { attempt, change }).await.err()
            };
            let first = |earlier: Option<Error>, failure| std::future::ready(earlier.or(failure));
            concurrently(group, release).fold(None, first).await.map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}

/// Runs a step for each item, with a bounded number in flight, and yields their results as they end.
pub(super) fn concurrently<T, F: Future>(items: Vec<T>, step: impl FnMut(T) -> F) -> impl Stream<Item = F::Output> {
    stream::iter(items).map(step).buffer_unordered(STEPS_IN_FLIGHT)
}

/// Returns whether a step that failed may succeed within the same request.
pub(super) fn is_transient(error: &Error) -> bool {
    error.outcome != Outcome::NotApplied
        || matches!(
            error.code,
            ErrorCode::WriteTimeout
                | ErrorCode::ReplicasFailed
                | ErrorCode::Overloaded
                | ErrorCode::NotServing
                | ErrorCode::ClockDrift
        )
}
