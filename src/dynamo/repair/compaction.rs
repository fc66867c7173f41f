//! The worker that returns the space of deleted data to the file system.
//!
//! The storage engine compacts only in response to writes, and deletions are too small to prompt it. This worker
//! compacts the key ranges of which a tenth is deleted data, or less if the disk is filling. A run that an operator starts
//! compacts the whole store. It works in steps, which bound the temporary space and the delay of a pause or shutdown.

use std::time::Duration;

use thiserror::Error;
use tracing::{info, warn};

use super::pacer::Priority;
use super::worker::{RunSignal, Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::replica::{LocalIndexes, Replica};
use crate::platform::env::Env;
use crate::platform::storage::{COMPACTION_INPUT, CompactionPlan, StorageError, Urgency, Usage};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum polls to wait for ongoing deletions to finish.
const MAX_DEFERRALS: u32 = 20;
/// Interval after a run as a multiple of its working time. It limits how often data is rewritten, even on an idle node.
const INTERVAL_FACTOR: u32 = 4;
/// Least interval after a failed run, because each attempt checks every table file.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, PartialEq, Eq, Error)]
enum CompactionError {
    #[error("the disk has no space for rewriting files that snapshots share; delete snapshots or enlarge the disk")]
    SharedWithSnapshots,
    #[error("compaction needs about {} MiB of temporary disk space; free some or enlarge the disk", .0.div_ceil(1 << 20))]
    NoSpace(u64),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Starts the compaction worker, if the store keeps its data in files.
pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry) {
    let NodeContext { env, replica, layout_manager, .. } = context;
    if replica.storage().maintenance().is_some() {
        let worker = registry.register("compaction", "Frees the disk space of deleted data.", None);
        let signal = worker.run_signal();
        let compactor = Compactor {
            env: env.clone(),
            replica: replica.clone(),
            worker,
            garbage: 0,
            deferrals: 0,
            declined: None,
            busy: Duration::ZERO,
        };
        env.tasks.spawn(compactor.run(signal));
        env.tasks.spawn(enable_zstd(replica.clone(), layout_manager.clone()));
    }
}

/// Turns zstd on with format version 5. Until then, the store must stay readable for the release that wrote it.
async fn enable_zstd(replica: Replica, manager: LayoutManager) {
    let mut changes = manager.changes();
    while manager.newest().and_then(|layout| layout.lowest_release()).is_none() {
        if changes.changed().await.is_err() {
            return;
        }
    }

    match replica.upkeep().maintain(|store| store.enable_zstd()).await {
        Ok(()) => info!("compactions into the last level use zstd"),
        Err(error) => warn!(%error, "cannot turn zstd on; the store keeps using LZ4, which takes more disk space"),
    }
}

/// The extent of a run.
enum Scope {
    WholeStore,
    Ranges(CompactionPlan),
    /// The deleted entries that queries of secondary indexes have had to skip.
    SkippedEntries(CompactionPlan),
}

struct Compactor {
    env: Env,
    replica: Replica,
    worker: Worker,
    /// The garbage estimate at the previous poll.
    garbage: u64,
    /// Consecutive polls at which deletions were continuing.
    deferrals: u32,
    /// The garbage estimate and urgency for which no range was worth compacting.
    declined: Option<(u64, Urgency)>,
    /// Time spent compacting in the last run.
    busy: Duration,
}

impl Compactor {
    async fn run(mut self, mut signal: RunSignal) {
        // A salvage needs the node's identity and first layout, so move them out of the write-ahead log.
        if let Err(error) = self.replica.upkeep().maintain(|store| store.flush_buffers()).await {
            self.worker.record_error(error.to_string());
        }

        let mut last_error = None;
        let mut interval = POLL_INTERVAL;
        loop {
            let is_requested = self.worker.wait_for_next_run(&mut signal, interval).await;
            interval = POLL_INTERVAL;
            let scope = if is_requested { Some(Scope::WholeStore) } else { self.due_scope().await };
            let Some(scope) = scope else { continue };

            let _run = self.worker.begin();
            let failed = self.compact(scope).await.err();
            interval = interval.max(std::mem::take(&mut self.busy) * INTERVAL_FACTOR);
            if let Some(error) = &failed {
                interval = interval.max(RETRY_INTERVAL);
                self.worker.record_error(error.to_string());
                if failed != last_error {
                    warn!(%error, "cannot free the disk space of deleted data");
                }
            }
            last_error = failed;
        }
    }

    /// Returns the store's usage, unless it cannot be compacted. Also notices corruption found in the background.
    async fn usage(&self) -> Result<Usage, StorageError> {
        self.replica.upkeep().maintain(|store| store.check().map(|()| store.usage())).await
    }

    /// Returns the free disk space and the reserve.
    fn space(&self) -> (u64, u64) {
        self.replica.health().disk_space().space().map_or((u64::MAX, 0), |(space, reserve)| (space.free, reserve))
    }

    fn is_disk_filling(&self) -> bool {
        let (free, reserve) = self.space();
        free / 2 < reserve
    }

    async fn due_scope(&mut self) -> Option<Scope> {
        match self.poll().await {
            Some(plan) => Some(Scope::Ranges(plan)),
            None if LocalIndexes(&self.replica).all().is_empty() => None,
            None => self
                .replica
                .upkeep()
                .maintain(|store| Ok(store.plan_for_scans()))
                .await
                .ok()?
                .map(Scope::SkippedEntries),
        }
    }

    /// Returns the compaction that is due, if any. Planning lists every table file, so it waits for a change.
    async fn poll(&mut self) -> Option<CompactionPlan> {
        let garbage = self.replica.upkeep().maintain(|store| store.poll_garbage()).await.ok()?;
        let is_growing = garbage > std::mem::replace(&mut self.garbage, garbage);
        if is_growing && self.deferrals < MAX_DEFERRALS {
            self.deferrals += 1;
            return None;
        }

        self.deferrals = 0;
        let urgency = if self.is_disk_filling() { Urgency::DiskFilling } else { Urgency::Normal };
        if self.declined == Some((garbage, urgency)) {
            return None;
        }

        let plan = self.replica.upkeep().maintain(move |store| store.plan_compaction(urgency)).await.ok()?;
        self.declined = plan.is_none().then_some((garbage, urgency));
        plan
    }

    /// Fails if a run could fill the disk, which would make the node read-only.
    async fn check_space(&self, usage: Usage) -> Result<(), CompactionError> {
        let (shared, overlapping) =
            self.replica.upkeep().maintain(|store| Ok((store.shared_bytes(), store.overlapping_bytes()))).await?;
        let (free, reserve) = self.space();
        // A run writes the live data that it reads, and frees only the unshared files.
        if free.saturating_sub(reserve) < shared.min(usage.total).saturating_sub(usage.garbage) {
            return Err(CompactionError::SharedWithSnapshots);
        }

        let needed = temporary_space(usage, overlapping);
        if free < needed { Err(CompactionError::NoSpace(needed)) } else { Ok(()) }
    }

    async fn compact(&mut self, scope: Scope) -> Result<(), CompactionError> {
        let before = self.usage().await?;
        let steps = match scope {
            Scope::WholeStore => {
                self.check_space(before).await?;
                self.replica.upkeep().maintain(|store| store.begin_compaction()).await?
            }
            Scope::SkippedEntries(plan) => self.check_space(plan.usage).await.map(|()| plan.steps)?,
            Scope::Ranges(plan) => {
                self.check_space(plan.usage).await?;
                self.replica.upkeep().maintain(|store| store.flush_buffers()).await?;
                plan.steps
            }
        };

        let total = steps.len() as u64;
        for (done, step) in (0..).zip(steps) {
            self.worker.progress(done, total);
            self.worker.wait_if_paused().await;
            let began = self.env.clock.now();
            let result = self.replica.upkeep().maintain(move |store| store.compact_step(&step)).await;
            let worked = self.env.clock.now().since(began);
            self.busy += worked;
            result?;
            let priority = if self.is_disk_filling() { Priority::High } else { Priority::Low };
            self.worker.rest(priority, worked).await;
        }

        let after = self.usage().await?;
        info!(bytes_before = before.total, bytes_after = after.total, "compacted the store");
        Ok(())
    }
}

/// Estimates the output of the largest compaction step, assuming that deleted data is spread evenly.
fn temporary_space(Usage { total, garbage }: Usage, overlapping: u64) -> u64 {
    let input = COMPACTION_INPUT.max(overlapping).min(total);
    let live_share = total.saturating_sub(garbage) as f64 / total.max(1) as f64;
    (input as f64 * live_share) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_space_is_the_live_part_of_the_largest_step() {
        for [total, garbage, overlapping, needed] in
            [[0, 0, 0, 0], [100, 75, 100, 25], [1000, 250, 0, 384], [8000, 4000, 2000, 1000]]
        {
            let usage = Usage { total: total << 20, garbage: garbage << 20 };
            assert_eq!(temporary_space(usage, overlapping << 20), needed << 20, "{usage:?}");
        }
    }
}
