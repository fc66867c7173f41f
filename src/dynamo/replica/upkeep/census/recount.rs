//! The scans that bring a partition's census up to date.

use std::time::Duration;

use bytes::Bytes;

use super::super::leaves::Suspects;
use super::super::scan::{Chunk, Limit, Span};
use super::rows::Table;
use super::{Contribution, Tally, Task, due};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::decode_object;
use crate::protocol::types::{PartitionId, Wall};

const KEYS_PER_STEP: usize = 1024;

impl Upkeep<'_> {
    /// Returns the partitions whose census needs a scan.
    pub(crate) fn uncounted_partitions(self) -> Vec<PartitionId> {
        self.replica
            .inner
            .census
            .iter()
            .filter(|(_, tally)| tally.lock().needs_scan())
            .map(|(partition, _)| partition)
            .collect()
    }

    /// Completes when a partition has come to need a scan since the last call.
    pub(crate) async fn wait_for_uncounted_partition(self) {
        self.replica.inner.census.scan_needed.notified().await;
    }

    /// Runs the scans that a partition's census needs. Calls `rest` with the time of each step.
    pub(crate) async fn complete_census<R: Future<Output = ()>>(
        self,
        partition: PartitionId,
        rest: impl Fn(Duration) -> R,
    ) -> Result<(), ReplicaError> {
        let census = &self.replica.inner.census;
        let cursor = |select: fn(&Tally) -> &Option<Bytes>| select(&*census.tally(partition)?).clone();
        loop {
            let mut began = self.replica.inner.clock.now();
            if census.doubts_leaves(partition) {
                self.correct_leaves(partition, Suspects::All, &rest).await?;
                began = self.replica.inner.clock.now();
            } else if let Some(after) = cursor(|tally| &tally.tombstones.loaded_through) {
                self.load_tombstones(partition, after).await?;
            } else if let Some(after) = cursor(|tally| &tally.counted_through) {
                self.count_objects(partition, after).await?;
            } else {
                return Ok(());
            }
            rest(self.replica.inner.clock.now().since(began)).await;
        }
    }

    /// Reads the rows of a partition's census, and starts a recount if one is damaged. Calls `rest` with the time of each
    /// step but the last.
    pub(crate) async fn scrub_census<R: Future<Output = ()>>(
        self,
        partition: PartitionId,
        rest: impl Fn(Duration) -> R,
    ) -> Result<(), ReplicaError> {
        for table in Table::BY_GENERATION {
            let mut after = Bytes::new();
            loop {
                let began = self.replica.inner.clock.now();
                let span = table.span(&Span::of(partition)).after(&after);
                let read =
                    move |storage: &dyn Storage| span.read(storage, Keyspace::Merkle, Limit::keys(KEYS_PER_STEP));
                match self.replica.run_read(partition, read).await? {
                    Ok(Chunk { next: Some(next), .. }) => after = next,
                    Ok(_) => break,
                    Err(error) => {
                        return self
                            .replica
                            .run(partition, move |shard| shard.recount_after(partition, &error))
                            .await?;
                    }
                }
                rest(self.replica.inner.clock.now().since(began)).await;
            }
        }
        Ok(())
    }

    async fn count_objects(self, partition: PartitionId, after: Bytes) -> Result<(), ReplicaError> {
        let step = self.scan_step(Span::of(partition).after(&after), read_contributions, move |shard, chunk| {
            shard.check_writable()?;
            let Chunk { items, next } = chunk?;
            match shard.census.tally(partition) {
                Some(mut tally) if tally.counted_through == Some(after) => tally.counted_through = next.clone(),
                _ => return Ok(()),
            }

            let mut changes = shard.changes();
            for (stored, contribution) in items {
                changes.count(partition, &stored, Contribution::default(), contribution);
            }
            match next {
                Some(next) => changes.batch.put(Keyspace::Merkle, Table::Cursors.row_of(partition), next),
                None => changes.batch.delete(Keyspace::Merkle, Table::Cursors.row_of(partition)),
            }
            changes.commit(Durability::Os)
        });
        step.await
    }

    async fn load_tombstones(self, partition: PartitionId, after: Bytes) -> Result<(), ReplicaError> {
        let span = Table::Due.span(&Span::of(partition)).after(&after);
        let read = |storage: &dyn Storage, span: &Span| {
            due::read(storage, span, KEYS_PER_STEP, |key| key.due.task == Task::Collect)
        };
        let step = self.scan_step(span, read, move |shard, chunk| {
            let Chunk { items, next } = shard.recount_if_corrupt(partition, chunk)?;
            if let Some(mut tally) = shard.census.tally(partition)
                && tally.tombstones.loaded_through == Some(after)
            {
                tally.tombstones.loaded_through = next;
                items.selected.iter().for_each(|key| tally.tombstones.add(&key.stored, Wall(key.due.time)));
            }
            Ok(())
        });
        step.await
    }
}

/// Reads the contributions of the first objects. Leaves a damaged one out, because its recovery starts a recount.
fn read_contributions(storage: &dyn Storage, span: &Span) -> Result<Chunk<Vec<(Bytes, Contribution)>>, StorageError> {
    let records = span.read_records(storage, Limit::keys(KEYS_PER_STEP))?;
    let mut items = Vec::with_capacity(records.items.len());
    for (stored, record) in records.items {
        match record.map(decode_object) {
            Ok(Ok(object)) => {
                let contribution = Contribution::of(&stored, &object);
                items.push((stored, contribution));
            }
            Ok(Err(_)) | Err(StorageError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Chunk { items, next: records.next })
}

impl Shard {
    /// Discards a partition's census, and has it counted again. No `Changes` may be open.
    pub(in crate::dynamo::replica) fn recount(&self, partition: PartitionId) -> Result<(), ReplicaError> {
        self.indexes.load().recount(self, partition)?;
        match self.census.tally(partition) {
            Some(mut tally) if tally.counted_through != Some(Bytes::new()) => {
                let Tally { doubts_leaves, changes, .. } = *tally;
                *tally = Tally { counted_through: Some(Bytes::new()), doubts_leaves, changes, ..Tally::default() };
            }
            _ => return Ok(()),
        }

        self.census.scan_needed.notify_one();
        let mut changes = self.changes();
        for table in Table::BY_GENERATION {
            changes.delete_rows(table.span(&Span::of(partition)));
        }
        changes.batch.put(Keyspace::Merkle, Table::Cursors.row_of(partition), Bytes::new());
        changes.commit(Durability::Os)
    }

    /// Passes on the result of reading the census's rows, and starts a recount if they are damaged.
    pub(super) fn recount_if_corrupt<T>(
        &self,
        partition: PartitionId,
        result: Result<T, StorageError>,
    ) -> Result<T, ReplicaError> {
        if let Err(error) = &result {
            self.recount_after(partition, error)?;
        }
        Ok(result?)
    }

    fn recount_after(&self, partition: PartitionId, error: &StorageError) -> Result<(), ReplicaError> {
        // A corrupt block stays in its file until a salvage, so every later read would start another recount.
        let needs_salvage = self.storage.maintenance().is_some_and(|files| files.damage().is_some());
        if matches!(error, StorageError::Corrupt { .. }) && !needs_salvage { self.recount(partition) } else { Ok(()) }
    }

    /// Records that all leaves of a partition are right again.
    pub(in crate::dynamo::replica) fn end_doubt(&self, partition: PartitionId) -> Result<(), ReplicaError> {
        self.census.tally(partition).iter_mut().for_each(|tally| tally.doubts_leaves = false);
        let mut changes = self.changes();
        self.census.store_doubt(partition, false, &mut changes.batch);
        changes.commit(Durability::Os)
    }
}
