//! The worker that removes fully expired objects from disk. Reads hide expired data without waiting for it.
//!
//! It covers all partitions, owned or not, because expired data needs no handoff.
//!
//! Each partition is checked about once a minute, in chunks of 256 expired objects with a rest after each (see
//! `pacer`).

use std::time::Duration;

use bytes::Bytes;
use tracing::info;

use super::failures::Failures;
use super::pacer::Priority;
use super::worker::{RunSignal, Worker, WorkerRegistry};
use crate::dynamo::cluster::NodeContext;
use crate::dynamo::replica::ReplicaError;
use crate::protocol::types::PartitionId;

/// Average interval between expiry passes.
const ROUND: Duration = Duration::from_secs(60);

/// Starts the expiry worker.
pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry) {
    let worker = registry.register("expiry", "Removes expired objects from disk.", None);
    let signal = worker.run_signal();
    context.env.tasks.spawn(run(context.clone(), worker, signal));
}

async fn run(node: NodeContext, worker: Worker, mut signal: RunSignal) {
    loop {
        // Jitter keeps nodes from running at the same time.
        let pause = ROUND / 2 + Duration::from_millis(node.env.entropy.below(60_000));
        worker.wait_for_next_run(&mut signal, pause).await;
        let Some(newest) = node.layout_manager.newest() else { continue };

        let _run = worker.begin();
        let mut dropped = 0;
        let mut failures = Failures::default();
        for partition in newest.grid().partitions() {
            worker.progress(u64::from(partition.0), u64::from(newest.grid().q()));
            worker.wait_if_paused().await;
            match expire(&node, &worker, partition).await {
                Ok(some) => dropped += some,
                // Yield to clients when overloaded. A read-only store is reported elsewhere.
                Err(ReplicaError::Overloaded | ReplicaError::ReadOnly(_)) => {}
                Err(ReplicaError::Stopping) => return,
                Err(error) => {
                    failures.add(partition, error.to_string());
                    worker.record_error(format!("partition {partition}: {error}"));
                }
            }
        }

        failures.log("cannot remove expired objects; will retry");
        if dropped > 0 {
            info!(dropped, "removed expired objects");
        }
    }
}

async fn expire(node: &NodeContext, worker: &Worker, partition: PartitionId) -> Result<u64, ReplicaError> {
    let NodeContext { env, replica, .. } = node;
    let mut after = Bytes::new();
    let mut dropped = 0;
    loop {
        let began = env.clock.now();
        let (some, next) = replica.upkeep().expire(partition, after).await?;
        dropped += some;
        if some > 0 || next.is_some() {
            worker.rest(Priority::High, env.clock.now().since(began)).await;
        }

        match next {
            Some(next) => after = next,
            None => return replica.upkeep().deduct_expired(partition, |_| true).await.map(|()| dropped),
        }
    }
}
