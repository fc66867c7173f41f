//! The worker that builds the layout's secondary indexes on this node, and deletes the entries that they no longer need.
//!
//! It needs no other node. The indexes take turns, so that a small one does not wait for a large or failing one.

use std::time::Duration;

use super::pacer::Priority;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::NodeContext;
use crate::dynamo::replica::{IndexPhase, LocalIndexes, ReplicaError};

/// Delay after a failure, and between checks for expired values and for an index that the replica wants rebuilt.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry) {
    let worker =
        registry.register("indexes", "Builds secondary indexes, and deletes the entries of dropped ones.", None);
    context.env.tasks.spawn(run(context.clone(), worker));
}

async fn run(context: NodeContext, worker: Worker) {
    let mut changes = context.layout_manager.changes();
    let mut signal = worker.run_signal();
    loop {
        changes.mark_unchanged();
        let result = work(&context, &worker).await;
        match &result {
            Ok(()) => {}
            Err(ReplicaError::Stopping) => return,
            Err(error) => worker.record_error(error.to_string()),
        }

        let needs_recheck = result.is_err() || !LocalIndexes(&context.replica).all().is_empty();
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() { return },
            () = signal.triggered() => {}
            () = async { context.env.clock.sleep(RECHECK_INTERVAL).await }, if needs_recheck => {}
        }
    }
}

/// Runs steps until no index needs one, or all of them fail.
async fn work(context: &NodeContext, worker: &Worker) -> Result<(), ReplicaError> {
    let NodeContext { env, replica, layout_manager, metrics, .. } = context;
    let indexes = LocalIndexes(replica);
    let mut running = None;
    while let Some(layout) = layout_manager.newest() {
        replica.retry_if_overloaded(|| indexes.follow(&layout)).await?;

        let mut due = indexes.all();
        due.retain(|index| indexes.has_work(index));
        let passed = due.iter().filter_map(|index| match index.phase() {
            IndexPhase::Building(cursor) => Some(u64::from(cursor.partition)),
            IndexPhase::Built | IndexPhase::Dropped => None,
        });
        let passed: Vec<u64> = passed.collect();
        metrics.indexes.building.set(passed.len() as i64);

        if due.is_empty() || worker.is_paused() {
            break;
        }

        running.get_or_insert_with(|| worker.begin());
        worker.progress(passed.iter().sum(), passed.len() as u64 * u64::from(layout.grid().q()));

        let mut has_advanced = false;
        for index in &due {
            let began = env.clock.now();
            match replica.retry_if_overloaded(|| indexes.step(index)).await {
                Ok(()) => has_advanced = true,
                Err(error) => worker.record_error(format!("cannot index bucket {}: {error}", index.bucket)),
            }
            worker.rest(Priority::High, env.clock.now().since(began)).await;
        }
        if !has_advanced {
            break;
        }
    }
    Ok(())
}
