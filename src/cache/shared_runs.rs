//! Lets the Redis commands on a hot collection share one decoding, one encoding and one delivery.
//!
//! Commands that arrive while a delivery is in flight wait for the next. Each counts against the limit of its connection.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::catalog::Target;
use super::invalidate::{Required, owner_wait};
use super::state::Cache;
use crate::atomic::{Applied, Operation, Rejection};
use crate::env::compute::compute;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::quorum::Level;
use crate::tree::Pages;
use crate::types::{Mono, ObjectId};

const MAX_BATCH: usize = 128;

struct Waiting {
    target: Target,
    operation: Operation,
    level: Level,
    deadline: Mono,
    /// Gets `None` if the operation was not applied, and has to run alone.
    reply: oneshot::Sender<Option<Result<Applied, Error>>>,
}

/// The waiting operations of each key that has a batch in flight.
#[derive(Default)]
pub(super) struct SharedRuns(Mutex<BTreeMap<ObjectId, VecDeque<Waiting>>>);

/// Makes a key idle if its task panics, so that later operations start a new one.
struct ReleaseOnPanic<'a>(&'a SharedRuns, &'a ObjectId);

impl Drop for ReleaseOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.queues().remove(self.1);
        }
    }
}

impl SharedRuns {
    fn queues(&self) -> MutexGuard<'_, BTreeMap<ObjectId, VecDeque<Waiting>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies an operation in the key's next batch. Returns `None` if it has to run alone.
    pub(super) async fn apply(
        cache: &Arc<Cache>,
        (id, target): (ObjectId, &Target),
        operation: &Operation,
        (level, deadline): (Level, Mono),
    ) -> Option<Result<Applied, Error>> {
        let (reply, replied) = oneshot::channel();
        let waiting = Waiting { target: target.clone(), operation: operation.clone(), level, deadline, reply };
        let is_idle = {
            let mut queues = cache.shared_runs.queues();
            let is_idle = !queues.contains_key(&id);
            queues.entry(id.clone()).or_default().push_back(waiting);
            is_idle
        };
        if is_idle {
            let cache = Arc::clone(cache);
            cache.env.tasks.clone().spawn(async move {
                let _release = ReleaseOnPanic(&cache.shared_runs, &id);
                while let Some(batch) = cache.shared_runs.next_batch(&id, cache.env.clock.now()) {
                    run_batch(&cache, batch).await;
                }
            });
        }
        let late = || Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, "timed out behind other writes to the key");
        let replied = cache.env.timeout(deadline.since(cache.env.clock.now()), replied).await;
        replied.ok().and_then(Result::ok).unwrap_or_else(|| Some(Err(late())))
    }

    /// Removes the leading operations that can share a run. If there are none, the key becomes idle.
    fn next_batch(&self, id: &ObjectId, now: Mono) -> Option<Vec<Waiting>> {
        let mut queues = self.queues();
        let queue = queues.get_mut(id)?;
        queue.retain(|waiting| waiting.deadline > now && !waiting.reply.is_closed());
        let Some(first) = queue.front() else { return queues.remove(id).and(None) };
        let fits = |other: &&Waiting| {
            // A purge or a layout change replaces the bucket.
            Arc::ptr_eq(&other.target.bucket, &first.target.bucket)
                && other.level == first.level
                && other.operation.can_share_run(&first.operation)
        };
        let count = queue.iter().take(MAX_BATCH).take_while(fits).count().max(1);
        Some(queue.drain(..count).collect())
    }
}

async fn run_batch(cache: &Arc<Cache>, batch: Vec<Waiting>) {
    let (now, level, target) = (cache.env.clock.now(), batch[0].level, &batch[0].target.clone());
    let deadline = batch.iter().map(|waiting| waiting.deadline).max().unwrap_or(now);
    let (operations, mut outputs): (Vec<_>, _) = (batch.iter().map(|waiting| &waiting.operation).collect(), None);
    let execute = || {
        cache.execute(target, operations[0], deadline.since(now), |current, _, lock, wall| {
            let ran = lock.is_none().then(|| Operation::apply_together(&operations, current, wall, &Pages::default()));
            let (change, all) = ran.flatten().ok_or(Rejection::Locked)?;
            outputs = Some(all);
            Ok((change, Bytes::new()))
        })
    };
    let ran = match Required::new(target, &cache.region, level) {
        Ok(required) => compute(true, execute).await.map(|ran| (required, ran)),
        Err(error) => Err(error),
    };
    let Ok((required, (applied, delivery))) = ran else {
        return batch.into_iter().for_each(|waiting| drop(waiting.reply.send(None)));
    };
    let confirmed = match delivery {
        Some(mut delivery) => {
            cache.confirm(target, &mut delivery, &required, (now + owner_wait(deadline.since(now)), deadline)).await
        }
        None => Ok(()),
    };
    let mut outputs = outputs.into_iter().flatten();
    for waiting in batch {
        let result = |output| confirmed.clone().map(|()| Applied { output: Ok(output), ..applied.clone() });
        let _ = waiting.reply.send(outputs.next().map(result));
    }
}
