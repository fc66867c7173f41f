//! The worker that removes fully expired objects from disk. Reads hide expired data without waiting for it.
//!
//! It covers all partitions, owned or not, because expired data needs no handoff.
//!
//! Each partition is checked about once a minute, in chunks of 256 expired objects with a rest after each (see
//! `pacer`).

use std::time::Duration;

use bytes::Bytes;
use tracing::{info, warn};

use super::failures::Failures;
use super::pacer::Priority;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::NodeContext;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::env::Env;
use crate::protocol::types::PartitionId;

/// Average interval between expiry passes.
const ROUND: Duration = Duration::from_secs(60);

/// Starts the expiry worker.
pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry) {
    let NodeContext { env, replica, layout_manager, .. } = context.clone();
    let this = Expiry { env, replica };
    let worker = registry.register("expiry", "Removes expired objects from disk.", None);
    let mut signal = worker.run_signal();
    context.env.tasks.spawn(async move {
        loop {
            // Jitter keeps nodes from running at the same time.
            let pause = ROUND / 2 + Duration::from_millis(this.env.entropy.below(60_000));
            worker.wait_for_next_run(&mut signal, pause).await;
            let Some(newest) = layout_manager.newest() else { continue };
            let _run = worker.begin();
            let mut dropped = 0;
            let mut failures = Failures::default();
            for partition in newest.grid().partitions() {
                worker.progress(u64::from(partition.0), u64::from(newest.grid().q()));
                worker.wait_if_paused().await;
                match this.expire(&worker, partition).await {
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
            log_failures(failures);
            if dropped > 0 {
                info!(dropped, "removed expired objects");
            }
        }
    });
}

struct Expiry {
    env: Env,
    replica: Replica,
}

impl Expiry {
    async fn expire(&self, worker: &Worker, partition: PartitionId) -> Result<u64, ReplicaError> {
        let mut after = Bytes::new();
        let mut dropped = 0;
        loop {
            let began = self.env.clock.now();
            let (some, next) = self.replica.expire_counted(partition, after).await?;
            dropped += some;
            if some > 0 || next.is_some() {
                worker.rest(Priority::High, self.env.clock.now().since(began)).await;
            }
            match next {
                Some(next) => after = next,
                None => return self.replica.deduct_expired(partition, |_| true).await.map(|()| dropped),
            }
        }
    }
}

/// Like [`Failures::log`], but with the log target and field names that this warning was released with.
fn log_failures(failures: Failures) {
    for (reason, partition, count) in failures.reasons {
        warn!(%partition, count, fault = reason, "cannot remove expired objects; will retry");
    }
    if failures.others > 0 {
        warn!(count = failures.others, "cannot remove expired objects; will retry (other reasons)");
    }
}
