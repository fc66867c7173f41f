//! One run: objects of one bucket generation, their table files, and what they add to the leaves and the census.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::super::census::{Contribution, generation_prefix};
use super::super::class::bucket_prefix_of;
use super::super::derived::Changes;
use super::super::index::index_entry;
use super::super::leaves::Element;
use super::super::place::bucket_name_of;
use super::super::scan::{end_of, successor};
use super::super::shard::{Loaded, Shard};
use super::super::{MergeRequest, ReplicaError};
use super::INTENTS;
use crate::platform::storage::{Batch, Durability, Keyspace, Maintenance, Storage, StorageError, TableFile};
use crate::protocol::gc::{Epoch, GcState};
use crate::protocol::merkle::hour_of;
use crate::protocol::types::PartitionId;

const KEYSPACES: [Keyspace; 2] = [Keyspace::Objects, Keyspace::Index];
/// Number of leaves and due keys at which a run ends, because one job commits them all.
const MAX_DERIVED_ROWS: usize = 2048;

/// A storage key with its value in each of the `KEYSPACES`.
pub(super) type Row = (Bytes, [Bytes; 2]);

/// The reason that a run was not ingested.
#[derive(Debug, Error)]
pub(super) enum Refusal {
    #[error("the range has changed, or a snapshot has begun")]
    Outdated,
    #[error(transparent)]
    Storage(StorageError),
}

/// The state of a partition on which the checks of its incoming objects depend.
#[derive(PartialEq)]
struct CheckedState {
    gc: Option<Arc<GcState>>,
    epoch: Epoch,
    resync_token: Option<u64>,
}

impl CheckedState {
    fn of(shard: &Shard, partition: PartitionId) -> Self {
        Self {
            gc: shard.gc_states.of(partition),
            epoch: shard.epoch(partition),
            resync_token: shard.health.resync_token(partition),
        }
    }
}

pub(super) struct Run {
    partition: PartitionId,
    class: u16,
    first: Bytes,
    last: Bytes,
    checked: CheckedState,
    /// One for each of the `KEYSPACES`, from the first page on.
    files: Vec<Box<dyn TableFile>>,
    bytes: usize,
    /// Sums by expiry hour and leaf.
    leaves: BTreeMap<(u32, u8), u128>,
    /// The contributions of the first key and the due keys. They include the sizes of all other keys.
    counted: Vec<(Bytes, Contribution)>,
}

impl Run {
    pub(super) fn begin(shard: &Shard, first: &MergeRequest) -> Self {
        Self {
            partition: first.place.partition,
            class: first.class,
            first: first.place.stored.clone(),
            last: first.place.stored.clone(),
            checked: CheckedState::of(shard, first.place.partition),
            files: Vec::new(),
            bytes: 0,
            leaves: BTreeMap::new(),
            counted: Vec::new(),
        }
    }

    pub(super) const fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_full(&self, max_bytes: usize) -> bool {
        self.bytes >= max_bytes || self.leaves.len() + self.counted.len() >= MAX_DERIVED_ROWS
    }

    pub(super) fn can_take(&self, shard: &Shard, page: &[MergeRequest]) -> bool {
        page.last().is_some_and(|last| self.can_cover(shard, &last.place.stored))
    }

    /// Returns whether ingesting the run, extended to the key `last`, would now have the same effect as merging it.
    fn can_cover(&self, shard: &Shard, last: &Bytes) -> bool {
        let is_watched = |bucket| shard.observers.any_observes(bucket) || shard.change_logs.has_log(bucket);
        let is_empty = |keyspace| shard.storage.scan(keyspace, Included(&self.first), Included(last)).next().is_none();
        last.starts_with(generation_prefix(&self.first))
            && !bucket_name_of(last).is_some_and(is_watched)
            && !shard.indexes.load().covers(last)
            && self.checked == CheckedState::of(shard, self.partition)
            && !shard.health.is_damaged(self.partition)
            && shard.census.is_counted(self.partition)
            // A copy of the store could have the files without the commit that follows them, or the reverse.
            && !shard.snapshotting.is_open()
            && KEYSPACES.into_iter().all(is_empty)
    }

    /// Merges each request into an empty object, and returns the rows to write.
    pub(super) fn add(&mut self, shard: &Shard, requests: &[MergeRequest]) -> Result<Vec<Row>, ReplicaError> {
        let mut rows = Vec::with_capacity(requests.len());
        let mut loaded = BTreeMap::new();
        for request in requests {
            loaded.insert(request.place.stored.clone(), Loaded::default());
            shard.merge(&mut loaded, request)?;
            let Some((stored, entry)) = loaded.pop_first() else { continue };
            let Some((record, digest)) = entry.new_record() else { continue };

            let element = Element::new(&stored, request.place.leaf, digest, hour_of(entry.object.horizon()));
            let sum = self.leaves.entry((element.hour, element.leaf)).or_default();
            *sum = sum.wrapping_add(element.value);
            let contribution = Contribution::of(&stored, &entry.object);
            if !self.counted.last_mut().is_some_and(|(_, earlier)| earlier.absorb(contribution)) {
                self.counted.push((stored.clone(), contribution));
            }
            self.bytes += stored.len() + record.len();
            shard.metrics.replica.bytes_written.inc_by(record.len() as u64);
            rows.push((stored, [record.clone(), index_entry(digest, &entry.object)]));
        }
        if let Some((last, _)) = rows.last() {
            self.last = last.clone();
        }
        Ok(rows)
    }

    pub(super) fn write(&mut self, store: &dyn Maintenance, rows: &[Row]) -> Result<(), StorageError> {
        if self.files.is_empty() {
            self.files =
                KEYSPACES.into_iter().map(|keyspace| store.create_table(keyspace)).collect::<Result<_, _>>()?;
        }
        for (at, file) in self.files.iter_mut().enumerate() {
            rows.iter().try_for_each(|(stored, values)| file.put(stored, &values[at]))?;
        }
        Ok(())
    }

    pub(super) fn finish_files(&mut self) -> Result<(), StorageError> {
        self.files.iter_mut().try_for_each(|file| file.finish())
    }

    /// Adds the finished run to the store. It runs on the storage thread, which holds the range's writes meanwhile.
    pub(super) fn ingest(&self, shard: &Shard) -> Result<Result<(), Refusal>, ReplicaError> {
        shard.check_writable()?;
        let Some(store) = shard.storage.maintenance().filter(|_| self.can_cover(shard, &self.last)) else {
            return Ok(Err(Refusal::Outdated));
        };
        shard.identity.advance_progress().map_err(|error| shard.commit_failed(&error))?;
        let intent = Bytes::from([INTENTS, &self.first].concat());
        let mut changes = Changes::new(shard, Batch::new());
        shard.begin_move(self.partition, bucket_prefix_of(&self.first), self.class, &mut changes.batch);
        changes.batch.put(Keyspace::Meta, intent.clone(), self.last.clone());
        changes.commit(Durability::Flush)?;

        shard.chunk_reads.invalidate_partition(self.partition);
        shard.spoil_scans(&self.first);
        shard.next_keys.forget_all(self.partition);
        let mut files = KEYSPACES.into_iter().zip(&self.files);
        if let Err(error) = files.try_for_each(|(keyspace, file)| store.ingest(keyspace, file.path())) {
            undo(&*shard.storage, intent, &self.last).map_err(|error| shard.commit_failed(&error))?;
            return Ok(Err(Refusal::Storage(error)));
        }

        let mut changes = Changes::new(shard, Batch::new());
        changes.batch.delete(Keyspace::Meta, intent);
        for (&(hour, leaf), &value) in &self.leaves {
            changes.add_to_leaf(self.partition, &self.first, Element { hour, leaf, value });
        }
        for (stored, contribution) in &self.counted {
            changes.replace(self.partition, stored, Contribution::default(), *contribution);
        }
        changes.commit(Durability::Flush).map(Ok)
    }
}

/// Removes what a crash has left of any run. Its range was empty before, and no checkpoint covers it.
pub(in crate::dynamo::replica) fn undo_unfinished(storage: &dyn Storage) -> Result<(), StorageError> {
    if storage.maintenance().is_none() {
        return Ok(());
    }
    let mut intents = storage.scan(Keyspace::Meta, Included(INTENTS), Excluded(&end_of(INTENTS)));
    intents.try_for_each(|entry| entry.and_then(|(intent, last)| undo(storage, intent, &last)))
}

fn undo(storage: &dyn Storage, intent: Bytes, last: &[u8]) -> Result<(), StorageError> {
    let ranges = KEYSPACES.map(|keyspace| (keyspace, intent.slice(INTENTS.len()..), successor(last)));
    let mut batch = Batch::new();
    batch.delete(Keyspace::Meta, intent);
    storage.commit_with_range_deletes(&ranges, batch, Durability::Flush).map(drop)
}
