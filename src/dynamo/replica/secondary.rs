//! This store's secondary indexes, and the changes to their entries that go into the batch of each record.
//!
//! **A built index may have surplus entries, but lacks none.** Writes maintain an index from before its build begins, and
//! its state loads before the first write after a restart. `upkeep` builds, scrubs and removes entries, and `query` reads
//! them.
//!
//! Both kinds of row are in [`Keyspace::Meta`]: [`STATES`] | index ID has an [`IndexState`] as JSON, and [`INDEX_ENTRIES`] |
//! index ID | entry is empty.

mod query;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::place::{bucket_name_of, generation_and_key_of};
use super::scan::end_of;
use super::shard::Shard;
use super::{Place, Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, INDEX_ENTRIES, Keyspace, Storage, StorageError};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::index::{EntryCodec, IndexId, IndexSpec, MAX_ELEMENTS, Skipped};
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::ring::{Grid, Layout};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, ObjectId, PartitionId};

const STATES: &[u8] = b"index/";
/// The estimated number of entries at which a job or batch of a storage thread ends.
pub(super) const ENTRIES_PER_JOB: usize = 8192;

/// Returns how many of the first `items` fit in one job, given their entries. The last may exceed the limit.
pub(super) fn job_len<T>(items: &[T], entries: impl Fn(&T) -> usize) -> usize {
    let mut total = 0;
    let is_last = |item: &T| {
        total += entries(item);
        total >= ENTRIES_PER_JOB
    };
    items.iter().position(is_last).map_or(items.len(), |last| last + 1)
}

/// Estimates a record's entries in one index without parsing it. Each further element of an array follows a comma.
fn estimate_entries(record: &[u8]) -> usize {
    let arrays = memchr::memchr(b'[', record).zip(memchr::memrchr(b']', record));
    let arrays = arrays.and_then(|(first, last)| record.get(first..last)).unwrap_or_default();
    1 + memchr::memchr_iter(b',', arrays).count().min(MAX_ELEMENTS)
}

/// A position among a bucket's records.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RecordCursor {
    pub(crate) partition: u32,
    /// The last storage key passed, or empty.
    after: Vec<u8>,
}

/// The phase of an index on this store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum IndexPhase {
    Building(RecordCursor),
    Built,
    /// The layout no longer has the index, and its entries are being deleted.
    Dropped,
}

impl Default for IndexPhase {
    fn default() -> Self {
        Self::Building(RecordCursor::default())
    }
}

/// The stored form of a [`LocalIndex`].
#[derive(Serialize, Deserialize)]
struct IndexState {
    id: IndexId,
    bucket: String,
    generation: u64,
    spec: IndexSpec,
    phase: IndexPhase,
}

pub(crate) struct LocalIndex {
    pub(crate) id: IndexId,
    pub(crate) bucket: Bucket,
    generation: u64,
    spec: IndexSpec,
    codec: EntryCodec,
    phase: Mutex<IndexPhase>,
    /// Held while the phase is committed, so that memory and disk change in the same order.
    committing: Mutex<()>,
    /// The position of a running search for surplus entries. After a restart, scrub finds the rest.
    surplus_cursor: Mutex<Option<Bytes>>,
    pub(crate) skipped_values: AtomicU64,
}

impl LocalIndex {
    fn new(id: IndexId, bucket: Bucket, generation: u64, spec: IndexSpec, phase: IndexPhase) -> Arc<Self> {
        Arc::new(Self {
            codec: EntryCodec::new(&spec, Delimiter::of(generation).map(Delimiter::byte)),
            phase: Mutex::new(phase),
            committing: Mutex::default(),
            surplus_cursor: Mutex::default(),
            skipped_values: AtomicU64::new(0),
            id,
            bucket,
            generation,
            spec,
        })
    }

    fn decode(state: &[u8]) -> Option<Arc<Self>> {
        let IndexState { id, bucket, generation, spec, phase } = serde_json::from_slice(state).ok()?;
        Some(Self::new(id, Bucket::new(&bucket).ok()?, generation, spec, phase))
    }

    pub(crate) fn phase(&self) -> IndexPhase {
        self.phase.lock().clone()
    }

    /// Returns whether the index worker has a step to run.
    pub(crate) fn has_work(&self) -> bool {
        self.phase() != IndexPhase::Built || self.surplus_cursor.lock().is_some()
    }

    /// Stores the next phase if the current one is still expected. That needs no flush, because the log has the entries
    /// first.
    fn advance(
        &self,
        storage: &dyn Storage,
        is_expected: impl FnOnce(&IndexPhase) -> bool,
        phase: IndexPhase,
    ) -> Result<(), StorageError> {
        let _committing = self.committing.lock();
        if !is_expected(&self.phase()) {
            return Ok(());
        }
        let Self { id, generation, .. } = *self;
        let state = IndexState { id, bucket: self.bucket.to_string(), generation, spec: self.spec.clone(), phase };
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, self.state_row(), serde_json::to_vec(&state).expect("the state has no maps"));
        *self.phase.lock() = state.phase;
        storage.commit(batch, Durability::Os).map(drop)
    }

    fn state_row(&self) -> Vec<u8> {
        [STATES, &self.id.0.to_be_bytes()].concat()
    }

    fn row_of(&self, entry: &[u8]) -> Bytes {
        [INDEX_ENTRIES, &self.id.0.to_be_bytes(), entry].concat().into()
    }

    fn entry_in(row: &Bytes) -> Bytes {
        row.slice(INDEX_ENTRIES.len() + size_of::<IndexId>()..)
    }

    fn place_of(&self, grid: Grid, key: Key) -> Place {
        Place::of(grid, &ObjectId::new(self.bucket.clone(), key), self.generation)
    }

    fn covers(&self, stored: &[u8]) -> bool {
        bucket_name_of(stored) == Some(self.bucket.as_str().as_bytes())
            && generation_and_key_of(stored).is_some_and(|(generation, _)| generation == self.generation)
            && *self.phase.lock() != IndexPhase::Dropped
    }

    fn entries(&self, stored: &[u8], object: &Object) -> (BTreeSet<Vec<u8>>, Skipped) {
        let (_, key) = generation_and_key_of(stored).unwrap_or_default();
        let mut skipped = Skipped::default();
        (self.codec.entries(key, object, &mut skipped), skipped)
    }

    /// Adds to `batch` the difference between the entries of two states of a key.
    fn write_difference(&self, shard: &Shard, stored: &[u8], old: &Object, new: &Object, batch: &mut Batch) {
        let (old, counted) = self.entries(stored, old);
        let (new, skipped) = self.entries(stored, new);
        old.difference(&new).for_each(|entry| batch.delete(Keyspace::Meta, self.row_of(entry)));
        new.difference(&old).for_each(|entry| batch.put(Keyspace::Meta, self.row_of(entry), Bytes::new()));
        let values = skipped.values.saturating_sub(counted.values);
        self.skipped_values.fetch_add(values, Ordering::Relaxed);
        shard.metrics.indexes.skipped_values.inc_by(values);
        shard.metrics.indexes.skipped_elements.inc_by(skipped.elements.saturating_sub(counted.elements));
    }
}

/// The indexes of a store, by the name of their bucket.
#[derive(Clone, Default)]
pub(super) struct IndexSet(BTreeMap<Vec<u8>, Vec<Arc<LocalIndex>>>);

/// The [`IndexSet`] that all storage threads share. Only the index worker changes it.
pub(super) type SharedIndexes = Arc<ArcSwap<IndexSet>>;

impl FromIterator<Arc<LocalIndex>> for IndexSet {
    fn from_iter<I: IntoIterator<Item = Arc<LocalIndex>>>(indexes: I) -> Self {
        let mut set = Self::default();
        indexes.into_iter().for_each(|index| set.0.entry(index.bucket.as_str().into()).or_default().push(index));
        set
    }
}

impl IndexSet {
    pub(super) fn load(storage: &dyn Storage) -> Result<Self, StorageError> {
        let malformed =
            || StorageError::Corrupt { keyspace: Keyspace::Meta, detail: "an index's state is malformed".into() };
        let rows = storage.scan(Keyspace::Meta, Included(STATES), Excluded(&end_of(STATES)));
        rows.map(|row| LocalIndex::decode(&row?.1).ok_or_else(malformed)).collect()
    }

    fn iter(&self) -> impl Iterator<Item = Arc<LocalIndex>> {
        self.0.values().flatten().cloned()
    }

    fn covering(&self, stored: &[u8]) -> impl Iterator<Item = &Arc<LocalIndex>> {
        let of_bucket = bucket_name_of(stored).and_then(|bucket| self.0.get(bucket));
        of_bucket.into_iter().flatten().filter(|index| index.covers(stored))
    }

    pub(super) fn covers(&self, stored: &[u8]) -> bool {
        !self.0.is_empty() && self.covering(stored).next().is_some()
    }

    /// Estimates the entries of a record or value. An array counts once, even if several indexes cover it.
    pub(super) fn estimate_entries(&self, stored: &[u8], record: &[u8]) -> usize {
        if self.covers(stored) { self.covering(stored).count() + estimate_entries(record) } else { 0 }
    }

    /// Starts a search for surplus entries in the indexes of a key's bucket, whose records were deleted unread.
    pub(super) fn expect_surplus(&self, stored: &[u8]) {
        let of_bucket = bucket_name_of(stored).and_then(|bucket| self.0.get(bucket));
        of_bucket.into_iter().flatten().for_each(|index| *index.surplus_cursor.lock() = Some(Bytes::new()));
    }

    /// Adds to `batch` the changes to entries that go with replacing the record `old`. Without that, it writes all entries.
    pub(super) fn update(&self, shard: &Shard, stored: &[u8], old: Option<&Bytes>, new: &Object, batch: &mut Batch) {
        if !self.covers(stored) {
            return;
        }
        let old = old.and_then(|record| decode_object(record.clone()).ok()).unwrap_or_default();
        // Promises, locks and pruning change no value.
        if values_of(&old).ne(values_of(new)) {
            self.covering(stored).for_each(|index| index.write_difference(shard, stored, &old, new, batch));
        }
    }

    /// Starts all builds again, because the store may have lost entries.
    pub(super) fn rebuild(&self, storage: &dyn Storage) -> Result<(), StorageError> {
        let is_in_use = |phase: &IndexPhase| *phase != IndexPhase::Dropped;
        self.iter().try_for_each(|index| index.advance(storage, is_in_use, IndexPhase::default()))
    }
}

fn values_of(object: &Object) -> impl Iterator<Item = (&Bytes, &Option<String>)> {
    let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
    payloads.filter_map(|payload| Some((payload.value.as_ref()?, &payload.content_type)))
}

/// The operations on a replica's secondary indexes.
#[derive(Clone, Copy)]
pub(crate) struct LocalIndexes<'a>(pub(crate) &'a Replica);

impl LocalIndexes<'_> {
    pub(crate) fn all(self) -> Vec<Arc<LocalIndex>> {
        self.0.inner.indexes.load().iter().collect()
    }

    pub(crate) fn get(self, bucket: &Bucket, id: IndexId) -> Option<Arc<LocalIndex>> {
        self.0.inner.indexes.load().0.get(bucket.as_str().as_bytes())?.iter().find(|index| index.id == id).cloned()
    }

    /// Starts to maintain the layout's new indexes, and marks those that it lacks as dropped.
    pub(crate) async fn follow(self, layout: &Layout) -> Result<(), ReplicaError> {
        for local in self.all() {
            if local.phase() != IndexPhase::Dropped && layout.indexes().iter().all(|index| index.id != local.id) {
                self.advance(&local, |_| true, IndexPhase::Dropped).await?;
            }
        }
        for index in layout.indexes() {
            if self.get(&index.bucket, index.id).is_none() {
                let generation = layout.settings(&index.bucket).generation;
                let local = LocalIndex::new(
                    index.id,
                    index.bucket.clone(),
                    generation,
                    index.spec.clone(),
                    IndexPhase::default(),
                );
                self.advance(&local, |_| true, IndexPhase::default()).await?;
                self.0.inner.indexes.store(Arc::new(self.all().into_iter().chain([local]).collect()));
            }
        }
        Ok(())
    }

    async fn advance(
        self,
        index: &Arc<LocalIndex>,
        is_expected: impl FnOnce(&IndexPhase) -> bool + Send + 'static,
        phase: IndexPhase,
    ) -> Result<(), ReplicaError> {
        let index = Arc::clone(index);
        let job = move |shard: &Shard| {
            shard.check_writable()?;
            index.advance(&*shard.storage, is_expected, phase).map_err(|error| shard.commit_failed(&error))
        };
        self.0.run(PartitionId(0), job).await?
    }
}
