//! This store's secondary indexes, and the changes to their entries that go into the batch of each record.
//!
//! **A built index may have surplus entries, but lacks none of a live value**, except in a partition whose tally has
//! a truncated value, which refuses queries. Writes maintain an index from before its build
//! begins, and its state loads before the first write after a restart. `upkeep` builds and removes an index, `expiry` and
//! `scrub` delete surplus entries, `tally` counts entries, and `query` reads them.
//!
//! Both kinds of row are in [`Keyspace::Meta`]: [`meta_keys::INDEX_STATES`] | index ID has an [`IndexState`] as JSON, and [`meta_keys::INDEX_ENTRIES`] |
//! index ID | entry is empty.
//!
//! `node::buckets::indexes` creates an index, `protocol::ring::settings::indexes` defines it, and
//! `dynamo::repair::indexes` builds it. A query runs in `node::requests::query` and `dynamo::coordinator::list::query`.

mod check;
mod expiry;
mod query;
mod scrub;
mod tally;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) use self::check::audit_indexes;
use self::tally::{Tallies, Tally, Totals};
use super::place::{bucket_name_of, generation_and_key_of};
use super::shard::Shard;
use super::upkeep::census::{ExpiryPosition, Size, StoredBucket};
use super::upkeep::class::bucket_prefix;
use super::upkeep::derived::Changes;
use super::upkeep::scan::{Span, end_of};
use super::{Place, Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::index::{EntryCodec, IndexId, IndexSpec, IndexVersion, MAX_ELEMENTS, Skipped};
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::ring::{Grid, Layout};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, ObjectId, PartitionId};

/// The bytes of a row before its entry.
const ROW_PREFIX_LEN: usize = meta_keys::INDEX_ENTRIES.len() + size_of::<IndexId>();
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
    #[serde(default)]
    version: IndexVersion,
    /// The number of times that the build has started.
    #[serde(default)]
    build: u64,
}

/// The part of an index that derives from one object.
#[derive(Default)]
struct Indexed {
    entries: BTreeSet<Vec<u8>>,
    totals: Totals,
    skipped_elements: u64,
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
    tallies: Mutex<Tallies>,
}

impl LocalIndex {
    fn new(bucket: Bucket, state: IndexState) -> Arc<Self> {
        let IndexState { id, generation, spec, phase, version, build, .. } = state;
        Arc::new(Self {
            codec: EntryCodec::new(&spec, version, Delimiter::of(generation).map(Delimiter::byte)),
            phase: Mutex::new(phase),
            committing: Mutex::default(),
            surplus_cursor: Mutex::default(),
            tallies: Mutex::new(Tallies::new(id, build)),
            id,
            bucket,
            generation,
            spec,
        })
    }

    fn decode(state: &[u8]) -> Option<Arc<Self>> {
        let state: IndexState = serde_json::from_slice(state).ok()?;
        Some(Self::new(Bucket::new(&state.bucket).ok()?, state))
    }

    pub(crate) fn phase(&self) -> IndexPhase {
        self.phase.lock().clone()
    }

    /// Returns the totals of the keys that this store has counted.
    pub(crate) fn totals(&self) -> Totals {
        self.tallies.lock().sum()
    }

    pub(crate) fn is_counted(&self, grid: Grid) -> bool {
        self.tallies.lock().first_uncounted(grid).is_none()
    }

    fn tally(&self, partition: PartitionId) -> Tally {
        self.tallies.lock().get(partition)
    }

    /// Returns whether expired values keep their entries, as the rules of version 1 have it.
    fn keeps_expired_entries(&self) -> bool {
        self.codec.version == IndexVersion::V1
    }

    /// Has the partitions counted again in which release 0.8.0 may have passed over a value with two arrays.
    fn recount_for_two_arrays(&self, batch: &mut Batch) {
        let fields = &self.spec.fields;
        if fields.len() < 2 || self.phase() == IndexPhase::Dropped {
            return;
        }

        // Such a value counted as not indexed, unless its arrays are within an element of another.
        let may_be_nested = fields.iter().filter(|field| field.contains('*')).count() > 1;
        self.tallies.lock().recount(|totals| may_be_nested || totals.not_indexed > 0, batch);
    }

    /// Stores the phase that `next` returns, if any.
    fn advance(&self, storage: &dyn Storage, next: impl FnOnce() -> Option<IndexPhase>) -> Result<(), StorageError> {
        let _committing = self.committing.lock();
        let build = self.tallies.lock().build;
        next().map_or(Ok(()), |phase| self.store_state(storage, phase, build))
    }

    /// Starts the build again, unless the index is dropped.
    fn rebuild(&self, storage: &dyn Storage) -> Result<(), StorageError> {
        let _committing = self.committing.lock();
        if self.phase() == IndexPhase::Dropped {
            return Ok(());
        }

        let build = self.tallies.lock().build + 1;
        // The state comes first in the log, because writes stop maintaining the old tallies.
        let stored = self.store_state(storage, IndexPhase::default(), build);
        *self.tallies.lock() = Tallies::new(self.id, build);
        stored
    }

    /// Needs no flush, because the log has the entries first.
    fn store_state(&self, storage: &dyn Storage, phase: IndexPhase, build: u64) -> Result<(), StorageError> {
        let Self { id, generation, .. } = *self;
        let bucket = self.bucket.to_string();
        let state =
            IndexState { id, bucket, generation, spec: self.spec.clone(), phase, version: self.codec.version, build };
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, self.state_row(), serde_json::to_vec(&state).expect("the state has no maps"));
        *self.phase.lock() = state.phase;
        storage.commit(batch, Durability::Os).map(drop)
    }

    fn state_row(&self) -> Vec<u8> {
        [meta_keys::INDEX_STATES, &self.id.0.to_be_bytes()].concat()
    }

    fn row_of(&self, entry: &[u8]) -> Bytes {
        [meta_keys::INDEX_ENTRIES, &self.id.0.to_be_bytes(), entry].concat().into()
    }

    fn entry_in(row: &Bytes) -> Bytes {
        row.slice(ROW_PREFIX_LEN..)
    }

    fn rows(&self) -> Span {
        Span::of_prefix(PartitionId(0), self.row_of(&[]))
    }

    /// Returns the storage keys that the index covers in a partition.
    fn keys_in(&self, partition: PartitionId) -> Span {
        let prefix = [&bucket_prefix(partition, &self.bucket)[..], &self.generation.to_be_bytes()].concat();
        Span::of_prefix(partition, prefix.into())
    }

    fn place_of(&self, grid: Grid, key: Key) -> Place {
        Place::of(grid, &ObjectId::new(self.bucket.clone(), key), self.generation)
    }

    fn covers(&self, stored: &[u8]) -> bool {
        bucket_name_of(stored) == Some(self.bucket.as_str().as_bytes())
            && generation_and_key_of(stored).is_some_and(|(generation, _)| generation == self.generation)
            && *self.phase.lock() != IndexPhase::Dropped
    }

    /// Returns the entries and totals that an object must have, given the progress of expiry in `tally`.
    fn derive(&self, tally: &Tally, stored: &Bytes, object: &Object) -> Indexed {
        let is_expired = tally.has_expired(stored, object);
        if is_expired && !self.keeps_expired_entries() {
            return Indexed::default();
        }

        let (_, key) = generation_and_key_of(stored).unwrap_or_default();
        let mut skipped = Skipped::default();
        let entries = self.codec.entries(key, object, &mut skipped);
        let bytes = entries.iter().map(|entry| (ROW_PREFIX_LEN + entry.len()) as u64).sum();
        let totals = Totals { bytes, not_indexed: skipped.values, truncated: skipped.truncated };
        Indexed {
            entries,
            totals: if is_expired { Totals::default() } else { totals },
            skipped_elements: skipped.elements,
        }
    }

    /// Adds to `changes` the difference between the entries of two states of a key.
    fn write_difference(&self, changes: &mut Changes<'_>, old: &Indexed, new: &Indexed) {
        let Changes { batch, shard, .. } = changes;
        old.entries.difference(&new.entries).for_each(|entry| batch.delete(Keyspace::Meta, self.row_of(entry)));
        new.entries
            .difference(&old.entries)
            .for_each(|entry| batch.put(Keyspace::Meta, self.row_of(entry), Bytes::new()));
        shard.metrics.indexes.skipped_values.inc_by(new.totals.not_indexed.saturating_sub(old.totals.not_indexed));
        shard.metrics.indexes.skipped_elements.inc_by(new.skipped_elements.saturating_sub(old.skipped_elements));
    }

    /// Adds to `changes` the entries and the tally that go with replacing an object.
    fn update(&self, changes: &mut Changes<'_>, partition: PartitionId, stored: &Bytes, old: &Object, new: &Object) {
        let mut tally = self.tally(partition);
        let expiry = ExpiryPosition::of(stored, new);
        // Promises, locks and pruning change no value.
        if tally.has_counted(stored) && values_of(old).eq(values_of(new)) && ExpiryPosition::of(stored, old) == expiry {
            return;
        }

        let mut old = self.derive(&tally, stored, old);
        let new = self.derive(&tally, stored, new);
        if tally.has_counted(stored) {
            tally.totals.replace(old.totals, new.totals);
        } else {
            // Any entry of the old object may be missing, so write all the new ones.
            old.entries.retain(|entry| !new.entries.contains(entry));
        }

        self.write_difference(changes, &old, &new);
        tally.next_expiry = expiry.map_or(tally.next_expiry, |expiry| expiry.at.min(tally.next_expiry));
        self.tallies.lock().set(partition, tally, &mut changes.batch);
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
    /// Loads the indexes with their tallies, and discards those if an earlier release has run on the store.
    pub(super) fn open(storage: &dyn Storage, boot: u64) -> Result<Self, StorageError> {
        let set = Self::load(storage)?;
        if set.0.is_empty() {
            return Ok(set);
        }

        let is_current = |marker: &[u8]| -> Result<bool, StorageError> {
            Ok(storage.get(Keyspace::Meta, marker)?.is_some_and(|last| last[..] == boot.to_be_bytes()))
        };
        if !is_current(meta_keys::INDEX_TALLIES_RUN)? {
            let all = (Keyspace::Meta, Bytes::from_static(meta_keys::INDEX_TALLIES), end_of(meta_keys::INDEX_TALLIES));
            storage.commit_with_range_deletes(&[all], mark_tallies_current(boot), Durability::Os)?;
        }

        for index in set.iter() {
            let is_readable = index.tallies.lock().load(storage);
            if !is_readable {
                index.rebuild(storage)?;
            }
        }

        if !is_current(meta_keys::INDEX_ARRAYS_RUN)? {
            let mut batch = mark_tallies_current(boot);
            set.iter().for_each(|index| index.recount_for_two_arrays(&mut batch));
            storage.commit(batch, Durability::Os)?;
        }
        Ok(set)
    }

    pub(super) fn load(storage: &dyn Storage) -> Result<Self, StorageError> {
        let malformed =
            || StorageError::Corrupt { keyspace: Keyspace::Meta, detail: "an index's state is malformed".into() };
        let rows = meta_keys::scan(storage, meta_keys::INDEX_STATES);
        rows.map(|row| LocalIndex::decode(&row?.1).ok_or_else(malformed)).collect()
    }

    fn iter(&self) -> impl Iterator<Item = Arc<LocalIndex>> {
        self.0.values().flatten().cloned()
    }

    /// Iterates over the indexes of a key's bucket, in any generation.
    fn of_bucket(&self, stored: &[u8]) -> impl Iterator<Item = &Arc<LocalIndex>> {
        bucket_name_of(stored).and_then(|bucket| self.0.get(bucket)).into_iter().flatten()
    }

    fn covering(&self, stored: &[u8]) -> impl Iterator<Item = &Arc<LocalIndex>> {
        self.of_bucket(stored).filter(|index| index.covers(stored))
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
        self.of_bucket(stored).for_each(|index| *index.surplus_cursor.lock() = Some(Bytes::new()));
    }

    /// Clears the totals of a key's bucket, which has no records in the partition after `batch`.
    pub(super) fn uncount_bucket(&self, partition: PartitionId, stored: &[u8], batch: &mut Batch) {
        for index in self.of_bucket(stored).filter(|index| index.phase() != IndexPhase::Dropped) {
            let mut tally = index.tally(partition);
            tally.totals = Totals::default();
            index.tallies.lock().set(partition, tally, batch);
        }
    }

    /// Has a partition counted again, because damage hides what a key had contributed.
    pub(super) fn recount(&self, shard: &Shard, partition: PartitionId) -> Result<(), ReplicaError> {
        let mut changes = shard.changes();
        for index in self.iter().filter(|index| index.phase() != IndexPhase::Dropped) {
            let mut tally = index.tally(partition);
            tally.counted_through = Some(Bytes::new());
            tally.totals = Totals::default();
            index.tallies.lock().set(partition, tally, &mut changes.batch);
        }
        changes.commit(Durability::Os)
    }

    /// Calls `visit` with the size of each index in a partition.
    pub(super) fn visit_sizes(&self, partition: PartitionId, visit: &mut dyn FnMut(StoredBucket<'_>, Size)) {
        for index in self.0.values().flatten() {
            let bytes = index.tally(partition).totals.bytes;
            if bytes > 0 {
                visit(StoredBucket(&index.keys_in(partition).after[size_of::<u32>()..]), Size { keys: 0, bytes });
            }
        }
    }

    /// Adds to `changes` the entries and tallies that go with replacing the record `old`.
    pub(super) fn update(
        &self,
        changes: &mut Changes<'_>,
        partition: PartitionId,
        stored: &Bytes,
        old: Option<&Bytes>,
        new: &Object,
    ) {
        if self.covers(stored) {
            let old = old.and_then(|record| decode_object(record.clone()).ok()).unwrap_or_default();
            self.covering(stored).for_each(|index| index.update(changes, partition, stored, &old, new));
        }
    }

    /// Starts all builds again, because the store may have lost entries.
    pub(super) fn rebuild(&self, storage: &dyn Storage) -> Result<(), StorageError> {
        self.iter().try_for_each(|index| index.rebuild(storage))
    }
}

fn mark_tallies_current(boot: u64) -> Batch {
    let mut batch = Batch::new();
    batch.put(Keyspace::Meta, meta_keys::INDEX_TALLIES_RUN, boot.to_be_bytes().to_vec());
    batch.put(Keyspace::Meta, meta_keys::INDEX_ARRAYS_RUN, boot.to_be_bytes().to_vec());
    batch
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
                self.change_state(&local, |index, storage| index.advance(storage, || Some(IndexPhase::Dropped)))
                    .await?;
            }
        }

        for index in layout.indexes() {
            if self.get(&index.bucket, index.id).is_none() {
                let state = IndexState {
                    id: index.id,
                    bucket: index.bucket.to_string(),
                    generation: layout.settings(&index.bucket).generation,
                    spec: index.spec.clone(),
                    phase: IndexPhase::default(),
                    version: index.version,
                    build: 0,
                };
                let local = LocalIndex::new(index.bucket.clone(), state);
                let marker = mark_tallies_current(self.0.identity().boot());
                let store = |index: &LocalIndex, storage: &dyn Storage| {
                    storage.commit(marker, Durability::Os).and_then(|_| index.rebuild(storage))
                };
                self.change_state(&local, store).await?;
                self.0.inner.indexes.store(Arc::new(self.all().into_iter().chain([local]).collect()));
            }
        }
        Ok(())
    }

    async fn change_state(
        self,
        index: &Arc<LocalIndex>,
        change: impl FnOnce(&LocalIndex, &dyn Storage) -> Result<(), StorageError> + Send + 'static,
    ) -> Result<(), ReplicaError> {
        let index = Arc::clone(index);
        let job = move |shard: &Shard| {
            shard.check_writable()?;
            change(&index, &*shard.storage).map_err(|error| shard.commit_failed(&error))
        };
        self.0.run(PartitionId(0), job).await?
    }
}
