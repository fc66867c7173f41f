//! Gives each write of one key an ID, and repeats it while its outcome is unknown (I-RETRY).
//!
//! A Redis client cannot do that: if it resends a command, the command applies again, and a pop whose reply is lost has
//! lost its element. A transaction needs no ID, because its slot shows whether it has committed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;

use super::database::Database;
use super::failure::Failure;
use super::outage;
use crate::datatypes::atomic::{Action, Applied, Operation, Rejection};
use crate::datatypes::redis::{Program, Protocol};
use crate::kv::atomic::AtomicKv;
use crate::kv::keyspace::KeyspaceKind;
use crate::kv::{Error, ErrorReason, Kv, Outcome, WriteAnswer, WriteRequest};
use crate::protocol::types::ObjectId;
use crate::protocol::types::retry::AttemptLookup;

impl Database<'_> {
    /// Applies a program to its key. A repeat returns the output of the attempt that took effect.
    pub(super) async fn apply_once(&self, key: &ObjectId, operation: impl Fn() -> Operation) -> Result<Applied, Error> {
        let node = &self.server.node;
        if !node.accepts_write_ids() {
            return node.apply(key.clone(), operation(), self.write_timeout()).await;
        }

        let pending = self.server.write_ids.begin(key, node.first_attempt_now());
        let id = pending.id;
        let attempt = |age: Option<Duration>| {
            let operation = Operation { write_id: Some(id), first_attempt: age.map(|_| id.began), ..operation() };
            node.apply(key.clone(), operation, self.write_timeout()).and_then(|applied| {
                let is_undecided = applied.output == Err(Rejection::RetryTooOld);
                std::future::ready(if is_undecided { Err(Error::retry_too_old()) } else { Ok(applied) })
            })
        };
        let applied = self.repeat_while_unknown(attempt).await?;

        if pending.finish(applied.output.as_ref().map_or(0, Bytes::len)) && !self.kind.is_cache() {
            self.remove_outputs(key.clone());
        }
        Ok(applied)
    }

    /// Submits a write to a bucket without atomic operations.
    pub(super) async fn submit_once(&self, mut request: WriteRequest) -> Result<WriteAnswer, Error> {
        request.options.idempotency_key = Some(format!("{:032x}", self.server.env.entropy.u128()).into());
        // No proxy can copy this request, and its repeats have their age, so a first attempt needs no read. An increment
        // does, because its command has read nothing, and its coordinator may have missed an `EXPIRE`.
        let is_increment = matches!(self.kind, KeyspaceKind::Mergeable(_)) && request.options.context.is_none();
        request.lookup = if is_increment { AttemptLookup::UnlessMerged } else { AttemptLookup::Never };

        let attempt = |retry_age| self.server.node.submit(WriteRequest { retry_age, ..request.clone() });
        self.repeat_while_unknown(attempt).await
    }

    /// Runs `attempt`, and repeats it if it may have been applied. A repeat is given the time since the first attempt.
    async fn repeat_while_unknown<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn(Option<Duration>) -> F,
    ) -> Result<T, Error> {
        let clock = &self.server.env.clock;
        let began = clock.now();
        let age = || clock.now().since(began);
        let unknown = match attempt(None).await {
            Err(error) if error.outcome == Outcome::Unknown && !is_final(&error) && age() < self.server.timeout => {
                error
            }
            result => return result,
        };

        // This ignores `retry_time`: a waiter can run its command again only as a new write.
        let time = self.server.timeout.saturating_sub(age());
        let repeat = |_| {
            outage::run_attempt(true, attempt(Some(age())))
                .map_err(|error| if is_final(&error) { Failure::of_write(error) } else { Failure::of_read(error) })
        };
        let repeated = Box::pin(outage::retry(self.server, self.client, time, repeat)).await;

        // Even if the last repeat had no effect, an earlier attempt may have had one.
        repeated
            .map_err(|last| Error { detail: format!("{}; its repeat failed too: {last}", unknown.detail), ..unknown })
    }

    /// Sends a write that changes nothing in the background, so that the key drops the outputs of the earlier ones.
    fn remove_outputs(&self, key: ObjectId) {
        let node = self.server.node.clone();
        let ids = Arc::clone(&self.server.write_ids);
        let timeout = self.limits.timeout;
        self.server.env.tasks.spawn(async move {
            loop {
                let pending = ids.begin(&key, node.first_attempt_now());
                let program = Program::single(vec!["exists".into(), key.key.as_bytes().clone()], Protocol::Resp2, 0);
                let operation = Operation { write_id: Some(pending.id), ..Operation::new(Action::Redis(program)) };

                // After a failure, the key drops the outputs when they are old.
                let _ = node.apply(key.clone(), operation, timeout).await;
                if !pending.finish(0) {
                    return;
                }
            }
        });
    }
}

/// Returns whether no further attempt can get the write's reply.
fn is_final(error: &Error) -> bool {
    error.outcome == Outcome::Applied || error.reason() == Some(ErrorReason::RetryTooOld)
}
