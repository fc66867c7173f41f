//! Lets the Redis commands on a hot collection share one decoding, one encoding and one delivery.
//!
//! Commands that arrive while a delivery is in flight wait for the next. Each counts against the limit of its connection.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::catalog::Target;
use super::redeliver::{Reach, Redelivery};
use super::state::Cache;
use crate::datatypes::atomic::{Applied, Operation, Rejection};
use crate::datatypes::btree::Pages;
use crate::features::atomic::KeyQueues;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::compute::compute;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, ObjectId};

const MAX_BATCH: usize = 128;

struct Waiting {
    target: Target,
    operation: Operation,
    level: Level,
    deadline: Mono,
    /// Gets `None` if the operation was not applied, and has to run alone.
    reply: oneshot::Sender<Option<Result<Applied, Error>>>,
}

#[derive(Default)]
pub(super) struct SharedRuns(KeyQueues<Waiting>);

impl SharedRuns {
    /// Applies an operation in the key's next batch. Returns `None` if it has to run alone.
    pub(super) async fn apply(
        cache: &Arc<Cache>,
        id: ObjectId,
        target: &Target,
        operation: &Operation,
        level: Level,
        deadline: Mono,
    ) -> Option<Result<Applied, Error>> {
        let (reply, replied) = oneshot::channel();
        let waiting = Waiting { target: target.clone(), operation: operation.clone(), level, deadline, reply };
        if cache.shared_runs.0.push(&id, waiting, |waiting| waiting.reply.is_closed()) {
            let cache = Arc::clone(cache);
            cache.env.tasks.clone().spawn(async move {
                for batch in cache.shared_runs.0.batches(&id, |queue| select_batch(queue, cache.env.clock.now())) {
                    run_batch(&cache, batch).await;
                }
            });
        }
        let late = || Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, "timed out behind other writes to the key");
        let replied = cache.env.timeout(deadline.since(cache.env.clock.now()), replied).await;
        replied.ok().and_then(Result::ok).unwrap_or_else(|| Some(Err(late())))
    }
}

/// Selects the leading operations that can share a run.
fn select_batch(queue: &mut VecDeque<Waiting>, now: Mono) -> Option<usize> {
    queue.retain(|waiting| waiting.deadline > now && !waiting.reply.is_closed());
    let first = queue.front()?;
    let fits = |other: &&Waiting| {
        // A purge or a layout change replaces the bucket.
        Arc::ptr_eq(&other.target.bucket, &first.target.bucket)
            && other.level == first.level
            && other.operation.can_share_run(&first.operation)
    };
    Some(queue.iter().take(MAX_BATCH).take_while(fits).count().max(1))
}

async fn run_batch(cache: &Arc<Cache>, batch: Vec<Waiting>) {
    let now = cache.env.clock.now();
    let level = batch[0].level;
    let target = &batch[0].target.clone();
    let deadline = batch.iter().map(|waiting| waiting.deadline).max().unwrap_or(now);
    let operations: Vec<_> = batch.iter().map(|waiting| &waiting.operation).collect();

    let mut outputs = None;
    let execute = || {
        cache.execute(target, operations[0], &operations[1..], deadline.since(now), |current, _, lock, wall| {
            let ran = lock.is_none().then(|| Operation::apply_together(&operations, current, wall, &Pages::default()));
            let (change, all) = ran.flatten().ok_or(Rejection::Locked)?;
            outputs = Some(all);
            Ok((change, Bytes::new()))
        })
    };
    let Ok((applied, delivery)) = compute(true, execute).await else {
        return batch.into_iter().for_each(|waiting| drop(waiting.reply.send(None)));
    };

    let confirmed = match delivery {
        Some(mut delivery) => {
            Redelivery::new(cache, level, Reach::AllRegions, now, deadline)
                .confirm(&mut target.clone(), &mut delivery)
                .await
        }
        None => Ok(()),
    };

    let mut outputs = outputs.into_iter().flatten();
    for waiting in batch {
        let result = |output| confirmed.clone().map(|()| Applied { output: Ok(output), ..applied.clone() });
        let _ = waiting.reply.send(outputs.next().map(result));
    }
}
