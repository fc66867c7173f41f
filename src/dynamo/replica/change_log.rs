//! The change logs: for each bucket with `changes=true`, the keys that this store has changed, in order.
//!
//! A batch adds one record to a log, atomically with its objects. Tombstone GC, expiry and the cleanup of partitions
//! are not changes. See `docs/internals/changes.md`.

mod read;
mod record;
#[cfg(test)]
mod tests;
mod trim;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::Notify;

use super::identity::partition_key;
use super::place::{bucket_name_of, generation_and_key_of};
use super::{Replica, ReplicaError};
use crate::platform::env::{Bug, Buggify};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::platform::transport::messages::changes::LogPosition;
use crate::protocol::gc::Epoch;
use crate::protocol::ring::{FeedId, Layout};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{PartitionId, Wall};
use record::{Record, StoredLog};

/// Bytes by which a log moves on if its end is unreadable. No log is that large.
const DAMAGE_SKIP: u64 = 1 << 48;

/// All change logs of a store.
#[derive(Default)]
pub(super) struct ChangeLogs {
    /// The logs of the newest layout's feeds, by bucket name.
    active: ArcSwap<BTreeMap<Bytes, Arc<ChangeLog>>>,
    /// Also has the logs of ended feeds, until they are deleted.
    all: Mutex<BTreeMap<FeedId, Arc<ChangeLog>>>,
    /// The version of the newest layout.
    layout: AtomicU64,
    /// The position at which a log without records starts.
    origin: LogPosition,
    missed_gc: Mutex<BTreeMap<PartitionId, u64>>,
    /// The time at which the logs were opened, which identifies this process.
    run: u64,
    max_clock_drift: Duration,
}

struct ChangeLog {
    feed: FeedId,
    state: Mutex<LogState>,
    grown: Notify,
}

struct LogState {
    /// The end of the newest deleted record.
    trimmed: LogPosition,
    /// The end of the newest record that readers may see.
    head: LogPosition,
    /// The records after `head`. Storage threads commit out of order, and a reader must not pass an uncommitted one.
    pending: VecDeque<PendingRecord>,
}

struct PendingRecord {
    end: LogPosition,
    layout: u64,
    is_committed: bool,
}

/// The records of one batch, as their logs and end offsets.
#[derive(Default)]
pub(super) struct Appended(Vec<(Arc<ChangeLog>, u64)>);

impl ChangeLog {
    fn new(feed: FeedId, trimmed: LogPosition, head: LogPosition) -> Arc<Self> {
        let state = Mutex::new(LogState { trimmed, head, pending: VecDeque::new() });
        Arc::new(Self { feed, state, grown: Notify::new() })
    }
}

impl ChangeLogs {
    pub(super) fn open(storage: &dyn Storage, now: Wall, max_clock_drift: Duration) -> Result<Self, StorageError> {
        let origin = load_origin(storage, now)?;
        let mut all = BTreeMap::new();
        for feed in record::stored_feeds(storage)? {
            let stored = StoredLog { storage, feed };
            let mut trimmed = stored.trimmed()?.unwrap_or(origin);
            let head = match stored.last_record_where(trimmed, u64::MAX, |_| true) {
                Err(StorageError::Corrupt { .. }) => {
                    trimmed = LogPosition { offset: trimmed.offset + DAMAGE_SKIP, time: trimmed.time.max(now.0) };
                    let mut batch = Batch::new();
                    batch.put(Keyspace::Meta, record::key_of(feed, 0), record::encode_trimmed(trimmed));
                    storage.commit(batch, Durability::Flush).map(|_| trimmed)?
                }
                head => head?,
            };
            all.insert(feed, ChangeLog::new(feed, trimmed, head));
        }

        let missed_gc = super::identity::per_partition(storage, meta_keys::MISSED_GC)?.into_iter().collect();
        Ok(Self {
            all: Mutex::new(all),
            origin,
            missed_gc: Mutex::new(missed_gc),
            run: now.0,
            max_clock_drift,
            ..Self::default()
        })
    }

    pub(super) fn has_log(&self, bucket: &[u8]) -> bool {
        self.active.load().contains_key(bucket)
    }

    fn active_log(&self, feed: FeedId) -> Option<Arc<ChangeLog>> {
        self.active.load().values().find(|log| log.feed == feed).cloned()
    }

    /// Adds to `batch` the records for the changed objects with these storage keys.
    pub(super) fn append<'a>(
        &self,
        changed: impl Iterator<Item = &'a Bytes>,
        now: impl FnOnce() -> Wall,
        batch: &mut Batch,
    ) -> Appended {
        let active = self.active.load();
        if active.is_empty() {
            return Appended::default();
        }

        let logged = changed.filter_map(|stored| {
            let log = active.get(bucket_name_of(stored)?)?;
            let (generation, key) = generation_and_key_of(stored)?;
            (generation == log.feed.generation).then_some((log, key))
        });
        let mut logged: Vec<_> = logged.collect();
        if logged.is_empty() {
            return Appended::default();
        }
        logged.sort_by_key(|(log, _)| log.feed);

        let now = now();
        let records = logged.chunk_by(|a, b| a.0.feed == b.0.feed);
        Appended(records.map(|keys| self.add_record(keys[0].0, keys.iter().map(|(_, key)| *key), now, batch)).collect())
    }

    fn add_record<'a>(
        &self,
        log: &Arc<ChangeLog>,
        keys: impl Iterator<Item = &'a [u8]> + Clone,
        now: Wall,
        batch: &mut Batch,
    ) -> (Arc<ChangeLog>, u64) {
        let mut state = log.state.lock();
        let last = state.pending.back().map_or(state.head, |record| record.end);
        let time = last.time.max(now.0);
        let layout = self.layout.load(Ordering::Acquire);
        let end = LogPosition { offset: last.offset + Record::size_of(keys.clone()), time };
        state.pending.push_back(PendingRecord { end, layout, is_committed: false });
        drop(state);
        batch.put(Keyspace::Meta, record::key_of(log.feed, end.offset), Record::encode(time, layout, keys));
        (Arc::clone(log), end.offset)
    }
}

impl Appended {
    /// Shows the records to readers, once their batch has been committed.
    pub(super) fn publish(self, buggify: &Buggify) {
        for (log, end) in self.0 {
            let mut state = log.state.lock();
            state.pending.iter_mut().filter(|record| record.end.offset == end).for_each(|own| own.is_committed = true);
            let skips = |record: &PendingRecord| record.end.offset < end && buggify.injects(Bug::FeedPassesUncommitted);
            while let Some(record) = state.pending.pop_front_if(|record| record.is_committed || skips(record)) {
                state.head = record.end;
            }
            drop(state);
            log.grown.notify_waiters();
        }
    }
}

/// Returns the position at which logs start. After a salvage it is a trimmed one, which expires all earlier cursors.
fn load_origin(storage: &dyn Storage, now: Wall) -> Result<LogPosition, StorageError> {
    let Some(stored) = storage.get(Keyspace::Meta, meta_keys::LOGS_SALVAGED)? else {
        return Ok(LogPosition::default());
    };
    let time = stored.first_chunk().map_or(now.0, |time| u64::from_be_bytes(*time));
    if stored.is_empty() {
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::LOGS_SALVAGED, time.to_be_bytes().to_vec());
        storage.commit(batch, Durability::Flush)?;
    }
    Ok(LogPosition { offset: 1, time })
}

impl Replica {
    pub(crate) fn max_clock_drift(&self) -> Duration {
        self.inner.change_logs.max_clock_drift
    }

    /// Returns the bytes that have been appended to the logs of the current feeds, including those deleted since.
    pub(crate) fn logged_bytes(&self) -> u64 {
        self.inner.change_logs.active.load().values().map(|log| log.state.lock().head.offset).sum()
    }

    /// Starts and ends logs according to the newest layout. Call it before any request can use that layout.
    pub(crate) fn follow_feeds(&self, layout: &Layout) {
        let logs = &self.inner.change_logs;
        if logs.layout.load(Ordering::Acquire) == layout.version() {
            return;
        }

        let mut all = logs.all.lock();
        let active = layout.feeds().map(|(bucket, feed)| {
            let log = all.entry(feed).or_insert_with(|| ChangeLog::new(feed, logs.origin, logs.origin));
            (Bytes::copy_from_slice(bucket.as_str().as_bytes()), Arc::clone(log))
        });
        logs.active.store(Arc::new(active.collect()));
        logs.layout.store(layout.version(), Ordering::Release);
    }

    /// Records that the other owners of a gained partition have collected tombstones, which no log here has.
    pub(super) async fn record_missed_gc(&self, partition: PartitionId, sealed: Epoch) -> Result<(), ReplicaError> {
        let logs = &self.inner.change_logs;
        let layout = sealed.layout();
        let recorded = logs.missed_gc.lock().get(&partition).copied().unwrap_or(0);
        // A round that this store sealed too may have covered a bucket that it did not own then.
        let took_part =
            sealed <= self.gc().sealed(partition) && self.inner.buggify.injects(Bug::FeedTrustsOtherBucketsGc);
        if logs.active.load().is_empty() || took_part || layout <= recorded {
            return Ok(());
        }

        let entry =
            (partition_key(meta_keys::MISSED_GC, partition).into(), Bytes::copy_from_slice(&layout.to_be_bytes()));
        self.persist_meta(vec![entry]).await?;
        logs.missed_gc.lock().insert(partition, layout);
        Ok(())
    }

    /// Adds an entry to each log which reports that a rollback has erased earlier ones.
    pub(super) async fn record_lost_entries(&self, partition: PartitionId) -> Result<(), ReplicaError> {
        if self.inner.change_logs.active.load().is_empty() || self.inner.buggify.injects(Bug::FeedHidesRollback) {
            return Ok(());
        }
        self.run(partition, |shard| {
            let logs = &shard.change_logs;
            let now = shard.env.clock.wall();
            let mut batch = Batch::new();
            let empty_key = std::iter::once(&[][..]);
            let active = logs.active.load();
            let records = active.values().map(|log| logs.add_record(log, empty_key.clone(), now, &mut batch));
            let appended = Appended(records.collect());
            shard.commit_now(batch, Durability::Flush).map(|()| appended.publish(&shard.env.buggify))
        })
        .await?
    }
}
