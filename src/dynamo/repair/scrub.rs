//! The scrub worker: slowly rereads all local data to find corruption while other replicas still have good copies.
//!
//! The storage threads quarantine damaged keys for recovery and rebuild index entries and Merkle leaves
//! (`replica::scrub`). This worker visits all partitions, owned or not, once per interval at a limited rate. It
//! persists its progress and the time its schedule began, so frequent restarts do not prevent a pass.
//!
//! Scrub misses corruption that is masked by the OS or RocksDB cache (until a later pass), and a well-formed record
//! with a matching index entry.
//!
//! It reads 256 keys or 256 KiB at a time and rests after each chunk (see `pacer`).

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::pacer::Priority;
use super::rate::RateLimiter;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::replica::{Leaves, LocalIndexes, Replica, ReplicaError, Scrubbed};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::storage::{Keyspace, StorageError, meta_keys};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{PartitionId, Setting, Wall};

/// Delay between polls of a pending recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a failed pass, and maximum wait for recovery.
const RETRY: Duration = Duration::from_secs(60);
/// Maximum sleep before checking whether the interval has changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Interval at which progress is persisted.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum delay before resuming an interrupted pass after a restart.
const MAX_RESUME_DELAY: Duration = Duration::from_secs(60);
/// Maximum damaged keys per pass whose recovery is tracked.
const MAX_TRACKED_KEYS: usize = 10_000;

/// Configuration of the scrub worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ScrubOptions {
    /// Interval between passes.
    pub(crate) interval: Duration,
    /// Maximum bytes read per second; 0 is unlimited.
    pub(crate) rate: u64,
}

/// Results of the current or most recent scrub pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// Start time, or `None` before the first pass.
    pub began: Option<Wall>,
    /// End time, or `None` if the pass has not finished.
    pub ended: Option<Wall>,
    /// The next partition to scrub.
    next: u32,
    /// Keys read.
    pub keys: u64,
    /// Bytes of records read.
    pub bytes: u64,
    /// Keys found damaged.
    pub found: u64,
    /// Damaged keys that still await recovery.
    pub waiting: u64,
    /// Unreadable or missing index entries that were rebuilt.
    pub index: u64,
    /// Index entries rebuilt because they did not match their records.
    #[serde(default)]
    pub disagreed: u64,
    /// Merkle leaves recomputed.
    pub leaves: u64,
    /// Partitions with a range in which even the keys were unreadable.
    pub gaps: u64,
}

/// The scrub state persisted across restarts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct ScrubCheckpoint {
    #[serde(flatten)]
    report: Report,
    #[serde(flatten)]
    ahead: PendingScrub,
}

/// Scrub work that is still pending.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct PendingScrub {
    /// Time from which the first pass is scheduled. Set once, so that restarts do not postpone it.
    #[serde(default)]
    since: Option<Wall>,
    /// Partitions with unreadable ranges, to be scrubbed again after their resync.
    #[serde(default)]
    again: BTreeSet<u32>,
}

/// A cloneable handle to the scrub worker.
#[derive(Clone)]
pub struct Scrub {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    interval: Setting<Duration>,
    rate: RateLimiter,
    worker: Worker,
    report: Mutex<Report>,
    ahead: Mutex<PendingScrub>,
    /// Keys that the last pass found damaged.
    found: Mutex<BTreeSet<Bytes>>,
}

impl std::fmt::Debug for Scrub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Scrub").field(&self.report()).finish()
    }
}

impl Scrub {
    /// Starts the scrub worker, resuming any interrupted pass.
    pub(crate) fn spawn(
        context: &NodeContext,
        registry: &WorkerRegistry,
        options: ScrubOptions,
    ) -> Result<Self, StorageError> {
        let NodeContext { env, replica, layout_manager, metrics, .. } = context.clone();
        let ScrubOptions { interval, rate } = options;
        let interval = interval.into();
        let description = "Rereads all local data to find corruption and triggers its recovery.";
        let worker = registry.register("scrub", description, Some(rate));

        let remembered = replica.storage().get(Keyspace::Meta, meta_keys::SCRUB_REPORT)?;
        // Treat a malformed checkpoint as absent.
        let kept: Option<ScrubCheckpoint> = remembered.and_then(|kept| serde_json::from_slice(&kept).ok());
        let ScrubCheckpoint { mut report, ahead } = kept.unwrap_or_default();
        if report.waiting > 0 {
            // Quarantine is not persisted, so restart the pass to find the unrecovered keys again.
            report = Report { began: report.began, ..Report::default() };
        }

        let rate = RateLimiter::new(&env, &worker, |rate| rate.max(1 << 20));
        let inner = Inner {
            env,
            replica,
            layout_manager,
            metrics,
            interval,
            rate,
            worker,
            report: Mutex::new(report),
            ahead: Mutex::new(ahead),
            found: Mutex::default(),
        };
        let this = Self { inner: Arc::new(inner) };
        context.env.tasks.spawn(this.clone().run());
        Ok(this)
    }

    /// Returns the results of the current or most recent pass.
    #[must_use]
    pub fn report(&self) -> Report {
        let health = self.inner.replica.health();
        let waiting = {
            let found = self.inner.found.lock();
            found.iter().filter(|stored| health.is_quarantined(stored)).count() as u64
        };
        Report { waiting, ..*self.lock() }
    }

    fn lock(&self) -> MutexGuard<'_, Report> {
        self.inner.report.lock()
    }

    /// Persists the time from which the first pass is scheduled, unless already set.
    async fn schedule_first_pass(&self) -> Result<(), ReplicaError> {
        if self.lock().began.is_some() || self.inner.ahead.lock().since.is_some() {
            return Ok(());
        }
        self.inner.ahead.lock().since = Some(self.inner.env.clock.wall());
        self.save_checkpoint().await
    }

    async fn run(self) {
        let Inner { env, worker, .. } = &*self.inner;
        let mut signal = worker.run_signal();
        let mut retry = false;
        match self.schedule_first_pass().await {
            Ok(()) => {}
            Err(ReplicaError::Stopping) => return,
            // Retried at the next start.
            Err(error) => worker.record_error(error.to_string()),
        }

        loop {
            let rest =
                if retry { RETRY.min(self.inner.interval.get()) } else { self.time_until_next_pass(env.clock.wall()) };
            if !worker.wait_for_next_run(&mut signal, rest.min(RECHECK_INTERVAL)).await && rest > RECHECK_INTERVAL {
                continue;
            }

            if self.inner.layout_manager.newest().is_none() {
                // Before joining a cluster there is no data to check.
                retry = true;
                continue;
            }

            let pass = {
                let _run = worker.begin();
                self.pass().await
            };
            retry = match pass {
                Ok(()) => false,
                Err(ReplicaError::Stopping) => return,
                Err(error) => {
                    warn!(fault = %error, "the scrub pass failed; will retry");
                    worker.record_error(error.to_string());
                    true
                }
            };
        }
    }

    /// Sets the interval between scrub passes.
    pub(crate) fn set_interval(&self, interval: Duration) {
        self.inner.interval.set(interval);
    }

    /// Returns an offset within the interval, derived from the store ID, that staggers the nodes' passes.
    fn schedule_offset(&self) -> Duration {
        let Inner { interval, replica, .. } = &*self.inner;
        let millis = u64::try_from(interval.get().as_millis()).unwrap_or(u64::MAX).max(1);
        Duration::from_millis((replica.identity().store().bits() % u128::from(millis)) as u64)
    }

    fn time_until_next_pass(&self, now: Wall) -> Duration {
        let interval = self.inner.interval.get();
        let own = self.schedule_offset();
        let Report { began, ended, .. } = *self.lock();
        // A future time was written by a fast clock. Its real age is unknown, so treat it as overdue.
        let passed = |since: Wall| now.0.checked_sub(since.0).map_or(Duration::MAX, Duration::from_millis);
        match (began, ended) {
            (None, _) => own.saturating_sub(self.inner.ahead.lock().since.map_or(Duration::ZERO, passed)),
            // A restart interrupted the pass.
            (Some(_), None) => (own / 64).min(MAX_RESUME_DELAY),
            (Some(_), Some(ended)) => (interval - own / 16).saturating_sub(passed(ended)),
        }
    }

    async fn pass(&self) -> Result<(), ReplicaError> {
        let Inner { env, replica, layout_manager, metrics, worker, .. } = &*self.inner;
        let Some(layout) = layout_manager.newest() else { return Ok(()) };

        let first = {
            let report = *self.lock();
            if report.ended.is_none() { report.next } else { 0 }
        };
        if first == 0 {
            *self.lock() = Report { began: Some(env.clock.wall()), ..Report::default() };
            self.inner.found.lock().clear();
            *self.inner.ahead.lock() = PendingScrub::default();
            // Persist the start, so that a restart resumes this pass.
            self.save_checkpoint().await?;
        }

        let q = layout.grid().q();
        let mut remembered = env.clock.now();
        for partition in (first..q).map(PartitionId) {
            worker.progress(u64::from(partition.0), u64::from(q));
            if self.scrub(partition).await? {
                self.inner.ahead.lock().again.insert(partition.0);
            }
            self.lock().next = partition.0 + 1;
            if env.clock.now().since(remembered) >= CHECKPOINT_INTERVAL {
                self.save_checkpoint().await?;
                remembered = env.clock.now();
            }
        }

        // A resync restores the keys of unreadable ranges, so those partitions can then be scrubbed fully.
        let deadline = env.deadline_in(RETRY);
        loop {
            // Remove the entry only after success, so that a failure retries it.
            let Some(partition) = self.inner.ahead.lock().again.first().copied().map(PartitionId) else { break };
            deadline.wait_until(POLL_INTERVAL, || replica.health().is_synced(partition)).await;
            self.scrub(partition).await?;
            self.inner.ahead.lock().again.remove(&partition.0);
        }

        self.scrub_secondary_indexes().await?;
        {
            let mut report = self.lock();
            report.ended = Some(env.clock.wall());
            report.next = 0;
        }
        self.save_checkpoint().await?;

        metrics.scrub.passes.inc();
        let report = self.report();
        match report.found + report.index + report.disagreed + report.leaves + report.gaps {
            0 => info!(keys = report.keys, bytes = report.bytes, "scrub finished and found no damage"),
            _ => warn!(?report, "scrub finished and found damaged data"),
        }

        // Wait for recovery and record it, so that a restart does not repeat the pass.
        env.deadline_in(RETRY).wait_until(replica.health().watch(), || self.report().waiting == 0).await;
        if report.waiting > 0 { self.save_checkpoint().await } else { Ok(()) }
    }

    async fn scrub_secondary_indexes(&self) -> Result<(), ReplicaError> {
        let Inner { replica, metrics, worker, .. } = &*self.inner;
        for index in LocalIndexes(replica).all() {
            let bucket = &index.bucket;
            match LocalIndexes(replica).scrub(&index, |worked| worker.rest_or_pause(Priority::Low, worked)).await {
                Ok(0) => {}
                Ok(corrections) => {
                    metrics.indexes.corrected.inc_by(corrections);
                    warn!(%bucket, corrections, "scrub corrected entries of a secondary index");
                }
                // Repeating the pass would not help.
                Err(ReplicaError::Damaged) => {
                    worker.record_error(format!("cannot check an index of bucket {bucket}: stored data is damaged"))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn save_checkpoint(&self) -> Result<(), ReplicaError> {
        let kept = ScrubCheckpoint { report: self.report(), ahead: self.inner.ahead.lock().clone() };
        let value = serde_json::to_vec(&kept).map_err(|error| ReplicaError::Malformed(error.to_string()))?;
        let entry = (Bytes::from_static(meta_keys::SCRUB_REPORT), Bytes::from(value));
        self.inner.replica.retry_if_overloaded(|| self.inner.replica.persist_meta(vec![entry.clone()])).await
    }

    /// Scrubs a partition. Returns whether it has a range in which even the keys are unreadable.
    async fn scrub(&self, partition: PartitionId) -> Result<bool, ReplicaError> {
        let Inner { env, replica, metrics, worker, rate, .. } = &*self.inner;
        let mut sums = Leaves::new();
        let mut unknown = BTreeSet::new();
        let mut gap = false;
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            worker.wait_if_paused().await;
            let began = env.clock.now();
            let chunk = replica.retry_if_overloaded(|| replica.upkeep().scrub(partition, after.clone())).await?;

            self.record_chunk(&chunk);
            if chunk.gap && !gap {
                gap = true;
                self.lock().gaps += 1;
                metrics.scrub.gaps.inc();
            }
            for (leaf, sum) in chunk.leaves {
                let leaf_sum = sums.entry(leaf).or_default();
                *leaf_sum = leaf_sum.wrapping_add(sum);
            }
            unknown.extend(chunk.unknown);

            worker.rest(Priority::Low, env.clock.now().since(began)).await;
            rate.pace(chunk.bytes).await;
            next = chunk.next;
        }

        let rest = |worked| worker.rest_or_pause(Priority::Low, worked);
        replica.retry_if_overloaded(|| replica.upkeep().scrub_census(partition, rest)).await?;
        if gap {
            return Ok(true);
        }

        let current = replica.retry_if_overloaded(|| replica.upkeep().leaves(partition)).await?;
        let suspects = mismatched_leaves(&current, &sums, &unknown);
        if suspects.is_empty() {
            return Ok(false);
        }

        let mismatched =
            replica.retry_if_overloaded(|| replica.upkeep().recompute_paced(partition, suspects.clone(), rest)).await?;
        metrics.scrub.leaves.inc_by(mismatched);
        self.lock().leaves += mismatched;
        Ok(false)
    }

    /// Adds a chunk's findings to the metrics and the report.
    fn record_chunk(&self, chunk: &Scrubbed) {
        let Scrubbed { keys, bytes, index_mended, disagreed, leaves_mended, ref damaged, .. } = *chunk;
        let metrics = &self.inner.metrics.scrub;
        metrics.keys.inc_by(keys);
        metrics.bytes.inc_by(bytes);
        metrics.damaged.inc_by(damaged.len() as u64);
        metrics.index.inc_by(index_mended);
        metrics.disagreed.inc_by(disagreed);
        metrics.leaves.inc_by(leaves_mended);

        let mut report = self.lock();
        report.keys += keys;
        report.bytes += bytes;
        report.found += damaged.len() as u64;
        report.index += index_mended;
        report.disagreed += disagreed;
        report.leaves += leaves_mended;
        drop(report);

        let mut found = self.inner.found.lock();
        let capacity = MAX_TRACKED_KEYS.saturating_sub(found.len());
        found.extend(damaged.iter().take(capacity).cloned());
    }
}

/// Returns the Merkle leaves that differ from the scanned sums. Concurrent writes cause false positives, so the replica
/// rechecks them.
fn mismatched_leaves(current: &Leaves, sums: &Leaves, unknown: &BTreeSet<u8>) -> BTreeSet<Bytes> {
    let sum_of = |leaves: &Leaves, leaf: &Bytes| leaves.get(leaf).copied().unwrap_or_default();
    let all = current.keys().chain(sums.keys());
    let known = all.filter(|leaf| leaf.last().is_none_or(|number| !unknown.contains(number)));
    known.filter(|leaf| sum_of(sums, leaf) != sum_of(current, leaf)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_round_trips_and_decodes_without_pending_fields() {
        let report = Report { began: Some(Wall(5)), next: 7, found: 3, ..Report::default() };
        let ahead = PendingScrub { since: Some(Wall(9)), again: BTreeSet::from([2, 5]) };
        let kept = ScrubCheckpoint { report, ahead };
        let read: ScrubCheckpoint = serde_json::from_slice(&serde_json::to_vec(&kept).unwrap()).unwrap();
        assert_eq!(read, kept);
        let old: ScrubCheckpoint = serde_json::from_slice(&serde_json::to_vec(&report).unwrap()).unwrap();
        assert_eq!(old, ScrubCheckpoint { report, ahead: PendingScrub::default() });
    }

    fn leaves(sums: &[(u8, u128)]) -> Leaves {
        sums.iter().map(|(leaf, sum)| (Bytes::copy_from_slice(&[0, *leaf]), *sum)).collect()
    }

    #[test]
    fn leaves_that_differ_from_scanned_sums_are_reported() {
        let current = leaves(&[(1, 10), (2, 21), (3, 30), (5, 50), (6, 60)]);
        let sums = leaves(&[(1, 10), (2, 20), (3, 31), (4, 40), (5, 51)]);
        let found = mismatched_leaves(&current, &sums, &BTreeSet::from([5]));
        let found: Vec<u8> = found.iter().filter_map(|leaf| leaf.last().copied()).collect();
        assert_eq!(found, [2, 3, 4, 6], "leaf 5 cannot be verified");
    }
}
