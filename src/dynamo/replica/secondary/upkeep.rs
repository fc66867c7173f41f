//! Builds, scrubs and removes an index in bounded steps.
//!
//! A reader thread finds the keys that need work. Each key's storage thread then reads its record again, so that no write
//! comes between that and the change to its entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::super::class::bucket_prefix;
use super::super::derived::Changes;
use super::super::scan::{Limit, Span};
use super::super::shard::Shard;
use super::super::{Place, ReplicaError};
use super::{IndexPhase, LocalIndex, LocalIndexes, RecordCursor, estimate_entries};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::ring::Grid;
use crate::protocol::types::PartitionId;

/// The records of one step.
const STEP: Limit = Limit { keys: 1024, bytes: 256 << 10 };
const PARTITIONS_PER_STEP: usize = 64;
const REMOVED_PER_STEP: usize = 4096;

/// A key whose entries may be wrong.
#[derive(Clone)]
struct Suspect {
    place: Place,
    /// An entry that may be surplus. Without one, any may be missing.
    surplus: Option<Bytes>,
}

/// The suspects of one step, and the start of the next.
type Step<Cursor> = Result<(Vec<Suspect>, Option<Cursor>), StorageError>;

/// Reads a record without adding it to the cache.
fn read_record(storage: &dyn Storage, place: &Place) -> Result<Option<Bytes>, StorageError> {
    storage.multi_get(Keyspace::Objects, std::slice::from_ref(&place.stored)).pop().unwrap_or(Ok(None))
}

impl LocalIndex {
    fn rows(&self) -> Span {
        Span::of_prefix(PartitionId(0), self.row_of(&[]))
    }

    /// Reads the next records, and selects among them. `is_suspect` gets no record for an unreadable key.
    fn scan_records(
        &self,
        storage: &dyn Storage,
        grid: Grid,
        mut cursor: RecordCursor,
        is_suspect: impl Fn(&Bytes, Option<Bytes>) -> bool,
    ) -> Step<RecordCursor> {
        let mut suspects = Vec::new();
        let mut left = STEP;
        for partition in (cursor.partition..grid.q()).take(PARTITIONS_PER_STEP).map(PartitionId) {
            let prefix = [&bucket_prefix(partition, &self.bucket)[..], &self.generation.to_be_bytes()].concat();
            let span = Span::of_prefix(partition, prefix.into()).after(&cursor.after.into());
            let chunk = span.read_indexed_records(storage, left, &|_, record| estimate_entries(record))?;
            for (stored, record) in chunk.items {
                let size = |record: &Bytes| record.len() + STEP.weight_of_entries(estimate_entries(record));
                left.keys = left.keys.saturating_sub(1);
                left.bytes = left.bytes.saturating_sub(stored.len() + record.as_ref().map_or(0, size));
                if is_suspect(&stored, record.ok()) {
                    suspects.push(Suspect { place: Place { partition, leaf: 0, stored }, surplus: None });
                }
            }
            if let Some(after) = chunk.next {
                return Ok((suspects, Some(RecordCursor { partition: partition.0, after: after.into() })));
            }
            cursor = RecordCursor { partition: partition.0 + 1, after: Vec::new() };
        }
        Ok((suspects, Some(cursor).filter(|cursor| cursor.partition < grid.q())))
    }

    fn lacks_entry(&self, storage: &dyn Storage, stored: &[u8], object: &Object) -> bool {
        let (entries, _) = self.entries(stored, object);
        entries.iter().any(|entry| storage.get(Keyspace::Meta, &self.row_of(entry)) == Ok(None))
    }

    fn find_missing(&self, storage: &dyn Storage, grid: Grid, cursor: RecordCursor) -> Step<RecordCursor> {
        self.scan_records(storage, grid, cursor, |stored, record| {
            let object = record.and_then(|record| decode_object(record).ok());
            object.is_some_and(|object| self.lacks_entry(storage, stored, &object))
        })
    }

    fn find_surplus(&self, storage: &dyn Storage, grid: Grid, after: Bytes) -> Step<Bytes> {
        let chunk = self.rows().after(&after).read(storage, Keyspace::Meta, STEP)?;
        let mut suspects = Vec::new();
        let mut bytes = 0;
        for (row, _) in chunk.items {
            let entry = Self::entry_in(&row);
            let Some(place) = self.codec.key_of(&entry).map(|key| self.place_of(grid, key)) else { continue };
            let Ok(record) = read_record(storage, &place) else { continue };
            bytes += record.as_ref().map_or(0, Bytes::len);
            let Ok(object) = record.map(decode_object).transpose() else { continue };
            if !self.codec.has_entry(&object.unwrap_or_default(), &entry) {
                suspects.push(Suspect { place, surplus: Some(entry) });
            }
            if bytes >= STEP.bytes {
                return Ok((suspects, Some(row)));
            }
        }
        Ok((suspects, chunk.next))
    }

    /// Corrects the entries of keys on their storage thread. Returns the number of keys whose entries it has changed.
    fn correct(&self, shard: &Shard, suspects: &[Suspect]) -> Result<u64, ReplicaError> {
        shard.check_writable()?;
        let phase = self.phase();
        let storage = &*shard.storage;
        let mut changes = Changes::new(shard, Batch::new());
        let mut corrected = 0;
        for Suspect { place, surplus } in suspects.iter().filter(|_| phase != IndexPhase::Dropped) {
            // Quarantine ends with a restart, so a build that skipped a damaged key could leave it out permanently.
            let record = read_record(storage, place).map_err(|error| shard.quarantine(place, &error.to_string()))?;
            let object =
                record.map(decode_object).transpose().map_err(|error| shard.quarantine(place, &error.to_string()))?;
            let object = object.unwrap_or_default();
            match surplus {
                Some(entry) if self.codec.has_entry(&object, entry) => continue,
                Some(entry) => changes.batch.delete(Keyspace::Meta, self.row_of(entry)),
                None if phase == IndexPhase::Built && !self.lacks_entry(storage, &place.stored, &object) => continue,
                None if shard.health.disk_space().is_below_reserve() => return Err(ReplicaError::NoRoom),
                None => self.write_difference(shard, &place.stored, &Object::new(), &object, &mut changes.batch),
            }
            corrected += 1;
        }
        changes.commit(Durability::Os).map(|()| corrected)
    }
}

impl LocalIndexes<'_> {
    /// Runs the next step of an index's build, search for surplus entries, or removal.
    pub(crate) async fn step(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        match index.phase() {
            IndexPhase::Building(cursor) => self.build(index, cursor).await,
            IndexPhase::Built => self.remove_surplus(index).await,
            IndexPhase::Dropped => self.remove(index).await,
        }
    }

    async fn build(self, index: &Arc<LocalIndex>, cursor: RecordCursor) -> Result<(), ReplicaError> {
        if cursor == RecordCursor::default() {
            // The scan must see every batch that was prepared without the index.
            self.0.wait_for_prepared_commits().await?;
        }
        let find_all = |index: &LocalIndex, storage: &dyn Storage, grid, cursor| {
            index.scan_records(storage, grid, cursor, |_, _| true)
        };
        let (_, next) = self.find_and_correct(index, find_all, cursor.clone()).await?;
        let next = next.map_or(IndexPhase::Built, IndexPhase::Building);
        self.advance(index, |phase| *phase == IndexPhase::Building(cursor), next).await
    }

    async fn remove_surplus(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        let Some(cursor) = index.surplus_cursor.lock().take() else { return Ok(()) };
        let result = self.find_and_correct(index, LocalIndex::find_surplus, cursor.clone()).await;
        let next = result.as_ref().map_or(Some(cursor), |(_, next)| next.clone());
        // A search that has been requested meanwhile starts again.
        let mut current = index.surplus_cursor.lock();
        *current = current.take().or(next);
        result.map(drop)
    }

    /// Adds the missing entries of a built index and deletes the surplus ones. Calls `rest` with the time of each step,
    /// and returns the number of corrections.
    pub(crate) async fn scrub<R: Future<Output = ()>>(
        self,
        index: &Arc<LocalIndex>,
        rest: impl Fn(Duration) -> R,
    ) -> Result<u64, ReplicaError> {
        let added = self.scrub_pass(index, LocalIndex::find_missing, &rest).await?;
        Ok(added + self.scrub_pass(index, LocalIndex::find_surplus, &rest).await?)
    }

    async fn scrub_pass<C: Clone + Default + Send + 'static, R: Future<Output = ()>>(
        self,
        index: &Arc<LocalIndex>,
        find: fn(&LocalIndex, &dyn Storage, Grid, C) -> Step<C>,
        rest: &impl Fn(Duration) -> R,
    ) -> Result<u64, ReplicaError> {
        let clock = &self.0.inner.clock;
        let mut total = 0;
        let mut next = Some(C::default());
        while let Some(cursor) = next.filter(|_| index.phase() == IndexPhase::Built) {
            let began = clock.now();
            let corrected;
            (corrected, next) =
                self.0.retry_if_overloaded(|| self.find_and_correct(index, find, cursor.clone())).await?;
            total += corrected;
            rest(clock.now().since(began)).await;
        }
        Ok(total)
    }

    async fn find_and_correct<C: Send + 'static>(
        self,
        index: &Arc<LocalIndex>,
        find: fn(&LocalIndex, &dyn Storage, Grid, C) -> Step<C>,
        cursor: C,
    ) -> Result<(u64, Option<C>), ReplicaError> {
        let grid = self.0.inner.grid;
        let scanned = Arc::clone(index);
        let (suspects, next) =
            self.0.run_read(PartitionId(0), move |storage| find(&scanned, storage, grid, cursor)).await??;
        let mut by_thread = BTreeMap::<usize, Vec<Suspect>>::new();
        for suspect in suspects {
            by_thread.entry(suspect.place.partition.0 as usize % self.0.storage_threads()).or_default().push(suspect);
        }
        let jobs = by_thread.into_values().map(|suspects| {
            let index = Arc::clone(index);
            self.0.run(suspects[0].place.partition, move |shard| index.correct(shard, &suspects))
        });
        Ok((try_join_all(jobs).await?.into_iter().sum::<Result<_, _>>()?, next))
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
            let mut changes = Changes::new(shard, Batch::new());
            changes.ranges.push((Keyspace::Meta, after, end));
            if last.is_none() {
                changes.batch.delete(Keyspace::Meta, dropped.state_row());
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
