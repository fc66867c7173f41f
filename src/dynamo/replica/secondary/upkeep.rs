//! Builds, counts and removes an index in bounded steps.
//!
//! A reader thread finds the keys that need work. Each key's storage thread then reads its record again, so that no write
//! comes between that and the change to its entries.

use std::sync::Arc;

use bytes::Bytes;

use super::super::shard::Shard;
use super::super::{Place, ReplicaError};
use super::tally::Totals;
use super::{IndexPhase, Indexed, LocalIndex, LocalIndexes, RecordCursor, estimate_entries};
use crate::dynamo::replica::upkeep::scan::{Limit, Span};
use crate::platform::env::join::join_all;
use crate::platform::storage::{Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::ring::Grid;
use crate::protocol::types::PartitionId;

/// The records of one step.
pub(super) const STEP: Limit = Limit { keys: 1024, bytes: 256 << 10 };
pub(super) const PARTITIONS_PER_STEP: usize = 64;
const REMOVED_PER_STEP: usize = 4096;

/// Returns the bytes for which a record counts in a [`STEP`].
pub(super) fn weight_of(record: &Bytes) -> usize {
    record.len() + STEP.weight_of_entries(estimate_entries(record))
}

/// Reads a record without adding it to the cache.
pub(super) fn read_record(storage: &dyn Storage, place: &Place) -> Result<Option<Bytes>, StorageError> {
    storage.multi_get(Keyspace::Objects, std::slice::from_ref(&place.stored)).pop().unwrap_or(Ok(None))
}

/// Decodes a record, or quarantines its key and fails. Quarantine ends with a restart, so a step that skipped a damaged key
/// could leave it out permanently.
pub(super) fn decode_or_quarantine(
    shard: &Shard,
    place: &Place,
    record: Result<Option<Bytes>, StorageError>,
) -> Result<Object, ReplicaError> {
    let record = record.map_err(|error| shard.quarantine(place, &error.to_string()))?;
    let object = record.map(decode_object).transpose().map_err(|error| shard.quarantine(place, &error.to_string()))?;
    Ok(object.unwrap_or_default())
}

impl LocalIndex {
    /// Calls `visit` with each readable record of one step, and returns the start of the next step.
    pub(super) fn scan_records(
        &self,
        storage: &dyn Storage,
        grid: Grid,
        mut cursor: RecordCursor,
        visit: &mut dyn FnMut(Place, Bytes),
    ) -> Result<Option<RecordCursor>, StorageError> {
        let mut left = STEP;
        for partition in (cursor.partition..grid.q()).take(PARTITIONS_PER_STEP).map(PartitionId) {
            let span = self.keys_in(partition).after(&cursor.after.into());
            let chunk = span.read_indexed_records(storage, left, &|_, record| estimate_entries(record))?;
            for (stored, record) in chunk.items {
                left.keys = left.keys.saturating_sub(1);
                left.bytes = left.bytes.saturating_sub(stored.len() + record.as_ref().map_or(0, weight_of));
                if let Ok(record) = record {
                    visit(Place { partition, leaf: 0, stored }, record);
                }
            }
            if let Some(after) = chunk.next {
                return Ok(Some(RecordCursor { partition: partition.0, after: after.into() }));
            }
            cursor = RecordCursor { partition: partition.0 + 1, after: Vec::new() };
        }
        Ok(Some(cursor).filter(|cursor| cursor.partition < grid.q()))
    }

    /// Counts a partition's next keys, up to `last` if that is given, and writes their entries.
    fn count(&self, shard: &Shard, partition: PartitionId, last: Option<Bytes>) -> Result<(), ReplicaError> {
        let mut tally = self.tally(partition);
        let Some(after) = &tally.counted_through else { return Ok(()) };
        if last.as_ref().is_some_and(|last| last <= after) {
            return Ok(());
        }

        // After an upgrade, only the tallies are missing.
        let has_entries = self.phase() == IndexPhase::Built && self.keeps_expired_entries();
        let span = self.keys_in(partition).after(after).through(last.as_ref());
        let chunk = span.read_indexed_records(&*shard.storage, STEP, &|_, record| estimate_entries(record))?;
        if !has_entries && !chunk.items.is_empty() && shard.health.disk_space().is_below_reserve() {
            return Err(ReplicaError::NoRoom);
        }

        let mut changes = shard.changes();
        for (stored, record) in chunk.items {
            let place = Place { partition, leaf: 0, stored };
            let indexed = self.derive(&tally, &place.stored, &decode_or_quarantine(shard, &place, record.map(Some))?);
            tally.totals.replace(Totals::default(), indexed.totals);
            if !has_entries {
                self.write_difference(&mut changes, &Indexed::default(), &indexed);
            }
        }

        tally.counted_through = chunk.next.or(last);
        self.tallies.lock().set(partition, tally, &mut changes.batch);
        changes.commit(Durability::Os)
    }
}

impl LocalIndexes<'_> {
    /// Returns whether the index worker has a step to run.
    pub(crate) fn has_work(self, index: &LocalIndex) -> bool {
        index.phase() != IndexPhase::Built
            || !index.is_counted(self.0.inner.grid)
            || index.surplus_cursor.lock().is_some()
            || self.needs_expiry(index)
    }

    /// Runs the next step of each kind of work that an index needs.
    pub(crate) async fn step(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        match index.phase() {
            IndexPhase::Building(_) => self.build(index).await,
            IndexPhase::Built => {
                // A damaged key that stops one kind of work must not stop the others.
                let counted = self.count(index).await;
                let expired = self.expire(index).await;
                self.remove_surplus(index).await.and(counted).and(expired)
            }
            IndexPhase::Dropped => self.remove(index).await,
        }
    }

    async fn build(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        self.count(index).await?;
        let grid = self.0.inner.grid;
        let store_progress = move |index: &LocalIndex, storage: &dyn Storage| {
            let phase = || index.tallies.lock().first_uncounted(grid).map_or(IndexPhase::Built, IndexPhase::Building);
            index.advance(storage, || Some(phase()))
        };
        self.change_state(index, store_progress).await
    }

    async fn count(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        let grid = self.0.inner.grid;
        let Some(cursor) = index.tallies.lock().first_uncounted(grid) else { return Ok(()) };
        let first = cursor.partition;
        let scanned = Arc::clone(index);
        let find_end = move |storage: &dyn Storage| scanned.scan_records(storage, grid, cursor, &mut |_, _| {});
        let end = self.0.run_read(PartitionId(0), find_end).await??;

        let whole = first..end.as_ref().map_or(grid.q(), |end| end.partition);
        let partial = end.map(|end| (PartitionId(end.partition), Some(Bytes::from(end.after))));
        let parts = whole.map(|partition| (PartitionId(partition), None)).chain(partial).collect();
        let count = |index: &LocalIndex, shard: &Shard, parts: Vec<_>| {
            parts.into_iter().try_for_each(|(partition, last)| index.count(shard, partition, last))
        };
        self.on_storage_threads(index, parts, count).await.map(drop)
    }

    /// Runs one job on each storage thread that has some of `items`.
    pub(super) async fn on_storage_threads<T: Send + 'static, R: Send + 'static>(
        self,
        index: &Arc<LocalIndex>,
        items: Vec<(PartitionId, T)>,
        job: impl Fn(&LocalIndex, &Shard, Vec<(PartitionId, T)>) -> Result<R, ReplicaError> + Copy + Send + 'static,
    ) -> Result<Vec<R>, ReplicaError> {
        let threads = self.0.storage_threads();
        let mut by_thread: Vec<_> = std::iter::repeat_with(Vec::new).take(threads).collect();
        for (partition, item) in items {
            by_thread[partition.0 as usize % threads].push((partition, item));
        }
        by_thread.retain(|items| !items.is_empty());

        let jobs = by_thread.into_iter().map(|items| {
            let index = Arc::clone(index);
            self.0.run(items[0].0, move |shard| shard.check_writable().and_then(|()| job(&index, shard, items)))
        });
        join_all(jobs).await.into_iter().map(Result::flatten).collect()
    }

    /// Deletes the first entries of a dropped index, and its state with the last ones.
    async fn remove(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        // A batch that was prepared before the drop could add an entry afterwards.
        self.0.wait_for_prepared_commits().await?;

        let dropped = Arc::clone(index);
        let job = move |shard: &Shard| {
            shard.check_writable()?;
            let rows = dropped.rows();
            // A store with files deletes a range of any size at once.
            let chunk = shard
                .storage
                .maintenance()
                .is_none()
                .then(|| rows.read(&*shard.storage, Keyspace::Meta, Limit::keys(REMOVED_PER_STEP)));
            let last = chunk.and_then(|chunk| chunk.ok()?.next);
            let Span { after, end, .. } = rows.through(last.as_ref());

            let mut changes = shard.changes();
            changes.ranges.push((Keyspace::Meta, after, end));
            if last.is_none() {
                changes.batch.delete(Keyspace::Meta, dropped.state_row());
                let tallies = dropped.tallies.lock().rows();
                changes.ranges.push((Keyspace::Meta, tallies.after, tallies.end));
            }
            changes.commit(Durability::Os).map(|()| last.is_none())
        };

        if self.0.run(PartitionId(0), job).await?? {
            let others = self.all().into_iter().filter(|other| other.id != index.id);
            self.0.inner.indexes.store(Arc::new(others.collect()));
        }
        Ok(())
    }
}
