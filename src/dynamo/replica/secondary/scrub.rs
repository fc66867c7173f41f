//! Finds the missing and surplus entries of a built index on a reader thread, and corrects them on the storage threads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::super::shard::Shard;
use super::super::{Place, ReplicaError};
use super::upkeep::{STEP, decode_or_quarantine, read_record, weight_of};
use super::{IndexPhase, Indexed, LocalIndex, LocalIndexes, RecordCursor};
use crate::platform::storage::{Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::ring::Grid;
use crate::protocol::types::PartitionId;

/// A key whose entries may be wrong.
struct Suspect {
    place: Place,
    /// An entry that may be surplus. Without one, any may be missing.
    surplus: Option<Bytes>,
}

/// The suspects of one step, and the start of the next.
type Step<Cursor> = Result<(Vec<Suspect>, Option<Cursor>), StorageError>;

impl LocalIndex {
    fn expected(&self, place: &Place, object: &Object) -> Indexed {
        self.derive(&self.tally(place.partition), &place.stored, object)
    }

    fn needs_entry(&self, place: &Place, object: &Object, entry: &[u8]) -> bool {
        let has_entries =
            self.keeps_expired_entries() || !self.tally(place.partition).has_expired(&place.stored, object);
        has_entries && self.codec.has_entry(object, entry)
    }

    pub(super) fn lacks_entry(&self, storage: &dyn Storage, expected: &Indexed) -> bool {
        expected.entries.iter().any(|entry| storage.get(Keyspace::Meta, &self.row_of(entry)) == Ok(None))
    }

    fn find_missing(&self, storage: &dyn Storage, grid: Grid, cursor: RecordCursor) -> Step<RecordCursor> {
        let mut suspects = Vec::new();
        let next = self.scan_records(storage, grid, cursor, &mut |place, record| {
            if decode_object(record).is_ok_and(|object| self.lacks_entry(storage, &self.expected(&place, &object))) {
                suspects.push(Suspect { place, surplus: None });
            }
        })?;
        Ok((suspects, next))
    }

    fn find_surplus(&self, storage: &dyn Storage, grid: Grid, after: Bytes) -> Step<Bytes> {
        let chunk = self.rows().after(&after).read(storage, Keyspace::Meta, STEP)?;
        let mut suspects = Vec::new();
        let mut bytes = 0;
        for (row, _) in chunk.items {
            let entry = Self::entry_in(&row);
            let Some(place) = self.codec.key_of(&entry).map(|key| self.place_of(grid, key)) else { continue };
            let Ok(record) = read_record(storage, &place) else { continue };
            bytes += record.as_ref().map_or(0, weight_of);
            let Ok(object) = record.map(decode_object).transpose() else { continue };
            if !self.needs_entry(&place, &object.unwrap_or_default(), &entry) {
                suspects.push(Suspect { place, surplus: Some(entry) });
            }
            if bytes >= STEP.bytes {
                return Ok((suspects, Some(row)));
            }
        }
        Ok((suspects, chunk.next))
    }

    /// Corrects the entries of keys on their storage thread. Returns the number of keys whose entries it has changed.
    fn correct(&self, shard: &Shard, suspects: Vec<(PartitionId, Suspect)>) -> Result<u64, ReplicaError> {
        if self.phase() == IndexPhase::Dropped {
            return Ok(0);
        }

        let storage = &*shard.storage;
        let mut changes = shard.changes();
        let mut corrected = 0;
        for (_, Suspect { place, surplus }) in &suspects {
            let expected = self.expected(place, &decode_or_quarantine(shard, place, read_record(storage, place))?);
            match surplus {
                Some(entry) if expected.entries.contains(&entry[..]) => continue,
                Some(entry) => changes.batch.delete(Keyspace::Meta, self.row_of(entry)),
                None if !self.lacks_entry(storage, &expected) => continue,
                None if shard.health.disk_space().is_below_reserve() => return Err(ReplicaError::NoRoom),
                None => self.write_difference(&mut changes, &Indexed::default(), &expected),
            }
            corrected += 1;
        }

        changes.commit(Durability::Os).map(|()| corrected)
    }
}

impl LocalIndexes<'_> {
    pub(super) async fn remove_surplus(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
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
        while let Some(cursor) = next
            && index.phase() == IndexPhase::Built
        {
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
        let suspects = suspects.into_iter().map(|suspect| (suspect.place.partition, suspect)).collect();
        Ok((self.on_storage_threads(index, suspects, LocalIndex::correct).await?.into_iter().sum(), next))
    }
}
