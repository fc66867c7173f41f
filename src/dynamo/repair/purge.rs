//! The worker that deletes old generations of purged or deleted buckets, and moves objects to the right Merkle tree
//! after a bucket's N changes.
//!
//! Deleting is not urgent, because old generations are never read and writes to them are rejected. A move suspends its
//! partition's anti-entropy, so it has a task of its own, which a pause does not stop. Both work in steps of a few
//! thousand keys, with rests (see `pacer`).
//!
//! It starts once this node has acknowledged the layout, so no write under an older one is in flight. Reads do not
//! delay that, but check the newest layout before read repair. Progress is stored as one entry per finished bucket, so
//! a restart continues with what is left of the current one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::{info, warn};

use super::pacer::Priority;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::replica::StrandedKeys;
use crate::dynamo::replica::{PurgeCursor, Replica, ReplicaError};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::storage::{StorageError, meta_keys};
use crate::protocol::ring::Layout;
use crate::protocol::types::Bucket;

/// Delay between polls of a running snapshot or move, and initial backoff after a failed round.
const RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The generation and placement class that a bucket's stored data has been brought to.
type PurgeState = (u64, u16);

struct Purger {
    env: Env,
    replica: Replica,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    worker: Worker,
    done: BTreeMap<Bucket, PurgeState>,
    /// The last layout version fully processed. Avoids a recheck, which costs one job per partition.
    completed_layout: u64,
}

/// Starts the bucket purge worker.
pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry) -> Result<(), StorageError> {
    let NodeContext { env, replica, layout_manager, metrics, .. } = context.clone();
    let mut done = BTreeMap::new();
    for entry in meta_keys::scan(replica.storage().as_ref(), meta_keys::PURGED) {
        let (key, value) = entry?;
        let bucket = std::str::from_utf8(&key[meta_keys::PURGED.len()..]).ok().and_then(|name| Bucket::new(name).ok());
        let generation = value.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
        let class = value.last_chunk().map(|bytes| u16::from_be_bytes(*bytes));
        // A bucket with a malformed entry is processed again.
        if let (Some(bucket), Some(generation), Some(class)) = (bucket, generation, class) {
            done.insert(bucket, (generation, class));
        }
    }

    let description = "Deletes the data of purged buckets, and updates Merkle trees after a bucket's n changes.";
    let worker = registry.register("purging", description, None);
    context.env.tasks.spawn(finish_moves(context.clone(), worker.clone()));
    let purger = Purger { env, replica, layout_manager, metrics, worker, done, completed_layout: 0 };
    context.env.tasks.spawn(purger.run());
    Ok(())
}

impl Purger {
    async fn run(mut self) {
        let mut changes = self.layout_manager.changes();
        let mut again = RETRY_DELAY;
        let mut signal = self.worker.run_signal();
        loop {
            self.worker.wait_if_paused().await;
            changes.mark_unchanged();
            if let Err(error) = self.round().await {
                self.worker.record_error(error.to_string());
                warn!(fault = %error, "cannot delete the data of purged buckets; will retry");
                self.worker.wait_for_next_run(&mut signal, again).await;
                again = (2 * again).min(MAX_RETRY_DELAY);
                continue;
            }

            again = RETRY_DELAY;
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                // A manual run forces a recheck.
                () = signal.triggered() => self.completed_layout = 0,
            }
        }
    }

    /// Returns the buckets that need work under `layout`. Also checks finished ones: if N changed and changed back,
    /// writes may have left them under the interim class.
    async fn pending_buckets(&self, layout: &Layout) -> Result<Vec<(Bucket, PurgeState)>, ReplicaError> {
        let untouched = (layout.spec().default_bucket.generation, 0);
        let buckets = layout.spec().buckets.iter();
        let wanted: Vec<(Bucket, PurgeState)> = buckets
            .map(|(bucket, settings)| (bucket.clone(), (settings.generation, layout.class_of(settings))))
            .collect();

        let mut classes: BTreeMap<Bucket, u16> = BTreeMap::new();
        // A placeholder's N cannot change without a new generation.
        let may_differ = |(bucket, wanted): &&(Bucket, PurgeState)| {
            layout.settings(bucket).is_configured() || self.done.get(bucket) != Some(wanted)
        };
        for (bucket, (_, class)) in wanted.iter().filter(may_differ) {
            classes.insert(bucket.clone(), *class);
            if layout.settings(bucket).has_transactions() {
                classes.insert(bucket.hidden(), *class);
            }
        }

        let classes = Arc::new(classes);
        let mut elsewhere = BTreeSet::new();
        if !classes.is_empty() {
            for partition in layout.grid().partitions() {
                let find = || self.replica.upkeep().misclassified_buckets(partition, Arc::clone(&classes));
                let found = self.replica.retry_if_overloaded(find).await?;
                elsewhere.extend(found.into_iter().map(|bucket| bucket.parent().unwrap_or(bucket)));
            }
        }

        let is_due = |(bucket, wanted): &(Bucket, PurgeState)| {
            self.done.get(bucket).unwrap_or(&untouched) != wanted || elsewhere.contains(bucket)
        };
        Ok(wanted.into_iter().filter(is_due).collect())
    }

    async fn round(&mut self) -> Result<(), ReplicaError> {
        let Some(snapshot) = self.layout_manager.snapshot() else { return Ok(()) };
        let layout = snapshot.newest();
        if snapshot.view().own().ack < layout.version() || self.completed_layout == layout.version() {
            return Ok(());
        }

        // An operator waits for these, and deleting is slow.
        StrandedKeys(&self.replica).keep_isolated_writes(layout).await?;
        let due = self.pending_buckets(layout).await?;

        let left = &self.metrics.replica.purging;
        left.set(i64::try_from(due.len()).unwrap_or(i64::MAX));
        let _run = if due.is_empty() { None } else { Some(self.worker.begin()) };
        let total = due.len() as u64;

        for (bucket, (generation, class)) in &due {
            // An old generation is cheaper to delete than to move.
            let earlier = self.done.get(bucket).map_or(layout.spec().default_bucket.generation, |done| done.0);
            if earlier == *generation {
                self.begin_moves(layout, bucket, *class).await?;
            }
        }

        for (done, (bucket, wanted)) in (0..).zip(due) {
            self.worker.progress(done, total);
            let mut dropped = self.purge_bucket(layout, &bucket, wanted.0).await?;
            // A deleted bucket no longer says whether it had transactions.
            if wanted.0 > 1 || layout.settings(&bucket).has_transactions() {
                dropped += self.purge_bucket(layout, &bucket.hidden(), wanted.0).await?;
            }

            self.begin_moves(layout, &bucket, wanted.1).await?;
            self.env
                .no_deadline()
                .wait_until(RETRY_DELAY, || self.replica.upkeep().next_moving_bucket().is_none())
                .await;

            let key = Bytes::from([meta_keys::PURGED, bucket.as_str().as_bytes()].concat());
            let value = [&wanted.0.to_be_bytes()[..], &wanted.1.to_be_bytes()].concat();
            self.replica.persist_meta(vec![(key, value.into())]).await?;
            if dropped > 0 {
                info!(%bucket, dropped, generation = wanted.0, "deleted a purged bucket's old data");
            }
            self.done.insert(bucket, wanted);
            self.metrics.replica.purging.dec();
        }
        self.completed_layout = layout.version();
        Ok(())
    }

    async fn purge_bucket(&self, layout: &Layout, bucket: &Bucket, generation: u64) -> Result<u64, ReplicaError> {
        let mut dropped = 0;
        for partition in layout.grid().partitions() {
            self.worker.wait_if_paused().await;
            self.env.no_deadline().wait_until(RETRY_DELAY, || !self.replica.recovery().snapshot_in_progress()).await;

            if bucket.parent().is_none() {
                let stranded = StrandedKeys(&self.replica);
                self.replica
                    .retry_if_overloaded(|| stranded.keep_hidden(partition, bucket, layout.settings(bucket)))
                    .await?;
            }

            let mut next = Some(PurgeCursor::default());
            while let Some(cursor) = next {
                let began = self.env.clock.now();
                let step = || self.replica.upkeep().purge(partition, bucket, generation, cursor.clone());
                let some;
                (some, next) = self.replica.retry_if_overloaded(step).await?;
                dropped += some;
                self.metrics.replica.purged.inc_by(some);
                if some > 0 {
                    self.worker.rest_or_pause(Priority::Low, self.env.clock.now().since(began)).await;
                }
            }
        }
        Ok(dropped)
    }

    /// Moves a bucket to the Merkle tree of `class` where it has few keys, and marks it as moving elsewhere.
    async fn begin_moves(&self, layout: &Layout, bucket: &Bucket, class: u16) -> Result<(), ReplicaError> {
        let hidden = layout.settings(bucket).has_transactions().then(|| bucket.hidden());
        for bucket in [bucket].into_iter().chain(&hidden) {
            for partition in layout.grid().partitions() {
                self.replica
                    .retry_if_overloaded(|| self.replica.upkeep().begin_reclassification(partition, bucket, class))
                    .await?;
            }
        }
        Ok(())
    }
}

/// Moves each bucket that is marked as moving to its Merkle tree in the newest layout.
async fn finish_moves(context: NodeContext, worker: Worker) {
    let NodeContext { env, replica, layout_manager, .. } = context;
    let rest = |worked| worker.rest(Priority::High, worked);
    let mut delay = RETRY_DELAY;
    loop {
        let Some(((partition, bucket), layout)) = replica.upkeep().next_moving_bucket().zip(layout_manager.newest())
        else {
            replica.upkeep().wait_for_moving_bucket().await;
            continue;
        };
        let class = layout.class_of(layout.settings(&bucket));
        match replica.retry_if_overloaded(|| replica.upkeep().reclassify(partition, &bucket, class, rest)).await {
            Ok(()) => delay = RETRY_DELAY,
            Err(error) => {
                worker.record_error(format!("cannot reindex bucket {bucket} in partition {partition}: {error}"));
                env.clock.sleep(delay).await;
                delay = (2 * delay).min(MAX_RETRY_DELAY);
            }
        }
    }
}
