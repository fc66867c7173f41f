//! Permanent deletion of local data: of a purged bucket, of a partition that was rolled back, or of one whose new owners
//! have all its keys.
//!
//! Each step deletes a chunk of objects, as ranges where it can, in one batch with their index entries and derived rows.
//! A purge reads no records. It leaves the census of the old generations alone, and removes that with their last key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::census::Contribution;
use super::class::{bucket_prefix, bucket_prefix_of};
use super::derived::{Changes, MIN_RANGE_KEYS};
use super::leaves::Element;
use super::scan::{Chunk, Limit, Span, end_of, successor};
use crate::dynamo::replica::index::index_digest;
use crate::dynamo::replica::place::bucket_of;
use crate::dynamo::replica::secondary::IndexSet;
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::ring::Grid;
use crate::protocol::types::{Bucket, Digest, PartitionId};

const STEP: Limit = Limit::keys(1024);
const PURGED_KEYS_PER_STEP: usize = 4096;
/// Maximum buckets that one step of a search skips.
const SEEKS_PER_STEP: usize = 64;

/// A shared function of a bucket name, typically a filter.
pub(crate) type BucketFn<T> = Arc<dyn Fn(&Bucket) -> T + Send + Sync>;

/// One page of a partition's storage keys and object digests.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DigestPage {
    /// Pairs of storage key and digest.
    pub entries: Vec<(Bytes, Digest)>,
    /// Key to resume after, or `None` on the last page.
    pub next: Option<Bytes>,
}

/// The position of a purge in a partition. The default is its start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct PurgeCursor(Bytes);

/// An object that may be deleted, with what it has added to the derived rows. `None` is an unreadable part.
pub(in crate::dynamo::replica) struct Deletion {
    stored: Bytes,
    indexed_digest: Option<Digest>,
    element: Option<Element>,
    counted: Option<Contribution>,
    /// The record whose entries leave the secondary indexes. A purge needs none, because it drops whole indexes.
    record: Option<Bytes>,
}

impl Deletion {
    pub(in crate::dynamo::replica) fn new(
        storage: &dyn Storage,
        grid: Grid,
        stored: Bytes,
        entry: Option<&[u8]>,
        counted: Option<Contribution>,
    ) -> Self {
        let indexed = entry.and_then(index_digest);
        let element = Element::load(storage, grid, &stored, indexed);
        Self { stored, indexed_digest: indexed.map(|(digest, _)| digest), element, counted, record: None }
    }

    pub(super) fn with_record(self, record: Option<Bytes>) -> Self {
        Self { record, ..self }
    }

    /// Reads the first keys of a span, including those that lack a record or an index entry.
    fn read(
        storage: &dyn Storage,
        grid: Grid,
        span: &Span,
        indexes: &IndexSet,
    ) -> Result<Chunk<Vec<Self>>, StorageError> {
        let records =
            span.read_indexed_records(storage, STEP, &|stored, record| indexes.estimate_entries(stored, record))?;

        let mut found = BTreeMap::new();
        for (stored, record) in records.items {
            let record = record.ok();
            let object = record.clone().and_then(|record| decode_object(record).ok());
            let counted = object.map(|object| Contribution::of(&stored, &object));
            found.insert(stored, (None, counted, record));
        }
        for entry in span.through(records.next.as_ref()).scan(storage, Keyspace::Index) {
            let (stored, entry) = entry?;
            found.entry(stored).or_default().0 = Some(entry);
        }

        let items = found.into_iter().map(|(stored, (entry, counted, record))| {
            Self::new(storage, grid, stored, entry.as_deref(), counted).with_record(record)
        });
        Ok(Chunk { items: items.collect(), next: records.next })
    }
}

impl Upkeep<'_> {
    /// Assigns new ownership IDs, and thus actor IDs, to partitions in one flush. Dots of the old actors may then be
    /// deleted safely.
    pub async fn renew_ownership_ids(self, partitions: Vec<PartitionId>) -> Result<(), ReplicaError> {
        self.replica
            .run(PartitionId(0), move |shard| {
                shard.identity.renew_ownership_ids(&partitions).map_err(|error| shard.commit_failed(&error))
            })
            .await?
    }

    /// Durably deletes a partition's objects in the buckets selected by `filter`, and returns their number.
    pub async fn forget(self, partition: PartitionId, filter: BucketFn<bool>) -> Result<u64, ReplicaError> {
        let mut next = Some(Bytes::new());
        let mut deleted = 0;
        while let Some(after) = next
            && let Some(after) = self.skip_to_bucket(partition, after, &filter).await?
        {
            let count;
            (count, next) = self.delete_chunk(Span::of(partition).after(&after), Arc::clone(&filter), |_| true).await?;
            deleted += count;
        }
        Ok(deleted)
    }

    /// Skips the buckets after key `after` that `filter` does not select, with one seek each. Returns the position
    /// before the next selected key, if there is one.
    pub(crate) async fn skip_to_bucket(
        self,
        partition: PartitionId,
        mut after: Bytes,
        filter: &BucketFn<bool>,
    ) -> Result<Option<Bytes>, ReplicaError> {
        loop {
            let filter = Arc::clone(filter);
            let read = move |storage: &dyn Storage, span: &Span| {
                let mut rest = span.clone();
                for _ in 0..SEEKS_PER_STEP {
                    let Some((stored, _)) = rest.scan(storage, Keyspace::Index).next().transpose()? else {
                        return Ok(Chunk { items: None, next: None });
                    };
                    let prefix = bucket_prefix_of(&stored);
                    if bucket_of(&stored).is_some_and(|bucket| filter(&bucket)) {
                        return Ok(Chunk { items: Some(prefix.max(rest.after)), next: Some(stored) });
                    }
                    rest.after = end_of(&prefix);
                }
                Ok(Chunk { items: None, next: Some(rest.after) })
            };
            match self.scan_step(Span::of(partition).after(&after), read, |_, chunk| Ok(chunk?)).await? {
                Chunk { items: None, next: Some(next) } => after = next,
                Chunk { items, .. } => return Ok(items),
            }
        }
    }

    /// Deletes those of a span's first objects that both filters select on the storage thread. Returns their number and
    /// the key to resume after.
    async fn delete_chunk(
        self,
        span: Span,
        buckets: BucketFn<bool>,
        objects: impl Fn(&Deletion) -> bool + Send + 'static,
    ) -> Result<(u64, Option<Bytes>), ReplicaError> {
        let partition = span.partition;
        let grid = self.replica.inner.grid;
        let indexes = self.replica.inner.indexes.load_full();
        let read = move |storage: &dyn Storage, span: &Span| Deletion::read(storage, grid, span, &indexes);

        let step = self.scan_step(span, read, move |shard, chunk| {
            let Chunk { items, next } = chunk?;
            let by_bucket = items.chunk_by(|one, next| bucket_prefix_of(&one.stored) == bucket_prefix_of(&next.stored));
            let selected = by_bucket.filter(|same| bucket_of(&same[0].stored).is_some_and(|bucket| buckets(&bucket)));
            let runs: Vec<_> = selected.flat_map(|same| same.split(|object| !objects(object))).collect();
            let deleted = shard.delete(partition, &runs, shard.changes())?;
            shard.metrics.replica.forgotten.inc_by(deleted);
            Ok((deleted, next))
        });
        step.await
    }

    /// Deletes the listed objects whose digests are unchanged, except in buckets selected by `spared`. Both checks run
    /// on the storage thread, so they cannot race with writes.
    pub async fn delete_if_unchanged(
        self,
        partition: PartitionId,
        covered: Vec<(Bytes, Digest)>,
        spared: BucketFn<bool>,
    ) -> Result<u64, ReplicaError> {
        let covered = Arc::new(BTreeMap::from_iter(covered));
        let buckets: BucketFn<bool> = Arc::new(move |bucket| !spared(bucket));
        let whole = Span::of(partition).through(covered.keys().next_back());

        let mut next = Some(Bytes::new());
        let mut deleted = 0;
        while let Some(after) = next
            && let Some((first, _)) = covered.range(successor(&after)..).next()
        {
            let span = whole.after(&after).after(&shortly_before(first));
            let covered = Arc::clone(&covered);
            let is_unchanged = move |object: &Deletion| {
                object.indexed_digest.is_some_and(|digest| covered.get(&object.stored) == Some(&digest))
            };
            let count;
            (count, next) = self.delete_chunk(span, Arc::clone(&buckets), is_unchanged).await?;
            deleted += count;
        }
        Ok(deleted)
    }

    /// Durably deletes one chunk of a bucket's objects from generations before `generation`, from `cursor` on. Returns the
    /// number deleted and the next cursor, or `None` if no object remains.
    pub(crate) async fn purge(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        generation: u64,
        cursor: PurgeCursor,
    ) -> Result<(u64, Option<PurgeCursor>), ReplicaError> {
        let prefix = bucket_prefix(partition, bucket);
        let old = Span { partition, end: [&prefix[..], &generation.to_be_bytes()].concat().into(), after: prefix };
        let grid = self.replica.inner.grid;
        let read = move |storage: &dyn Storage, span: &Span| {
            let Chunk { items, next } = span.read(storage, Keyspace::Index, Limit::keys(PURGED_KEYS_PER_STEP))?;
            let uncounted = Some(Contribution::default());
            let items =
                items.into_iter().map(|(stored, entry)| Deletion::new(storage, grid, stored, Some(&entry), uncounted));
            Ok(Chunk { items: items.collect::<Vec<_>>(), next })
        };

        let step = self.scan_step(old.after(&cursor.0), read, move |shard, chunk| {
            let Chunk { items, next } = chunk?;
            // Only a step from the start proves that no key has arrived behind the cursor.
            let is_last = next.is_none() && cursor == PurgeCursor::default();
            let mut changes = shard.changes();
            if is_last {
                changes.uncount_generations(&old);
            }
            let deleted = shard.delete(partition, &[&items], changes)?;
            shard.metrics.replica.forgotten.inc_by(deleted);
            Ok((deleted, (!is_last).then(|| PurgeCursor(next.unwrap_or_default()))))
        });
        step.await
    }

    /// Returns one page of keys and digests in `(after, to]`; an empty bound is open. Omits keys with unreadable
    /// digests, so they are never treated as replicated.
    pub async fn digests(
        self,
        partition: PartitionId,
        after: Bytes,
        to: Bytes,
        max: usize,
    ) -> Result<DigestPage, ReplicaError> {
        let span = Span::of(partition).after(&after).through(Some(&to).filter(|to| !to.is_empty()));
        let read = move |storage: &dyn Storage, span: &Span| span.read(storage, Keyspace::Index, Limit::keys(max));
        let Chunk { items, next } = self.scan_step(span, read, |_, chunk| Ok(chunk?)).await?;
        let entries = items.into_iter().filter_map(|(stored, entry)| Some((stored, index_digest(&entry)?.0)));
        Ok(DigestPage { entries: entries.collect(), next })
    }

    /// Syncs all commits so far to disk.
    pub(crate) async fn flush(self) -> Result<(), ReplicaError> {
        self.replica
            .run(PartitionId(0), |shard| shard.storage.flush().map(|_| ()).map_err(|error| shard.commit_failed(&error)))
            .await?
    }

    /// Durably removes entries from [`Keyspace::Meta`].
    pub(crate) async fn delete_meta(self, keys: Vec<Bytes>) -> Result<(), ReplicaError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.replica
            .run(PartitionId(0), move |shard| {
                let mut batch = Batch::new();
                keys.into_iter().for_each(|key| batch.delete(Keyspace::Meta, key));
                shard.commit_now(batch, Durability::Flush)
            })
            .await?
    }

    /// Returns whether a rollback was detected and the promises it may have erased still need recovery.
    pub fn needs_rollback_recovery(self) -> Result<bool, ReplicaError> {
        Ok(self.replica.storage().get(Keyspace::Meta, meta_keys::ROLLBACK_PENDING)?.is_some())
    }

    /// Clears the pending-rollback flag after recovery.
    pub(crate) async fn clear_rollback_flag(self) -> Result<(), ReplicaError> {
        self.delete_meta(vec![Bytes::from_static(meta_keys::ROLLBACK_PENDING)]).await
    }
}

/// Adds the pending-rollback flag to `batch`.
pub(in crate::dynamo::replica) fn set_rollback_flag(batch: &mut Batch) {
    batch.put(Keyspace::Meta, meta_keys::ROLLBACK_PENDING, vec![1]);
}

/// Returns a position before `key`, with few keys in between if any.
fn shortly_before(key: &[u8]) -> Bytes {
    match key {
        [] => Bytes::new(),
        [front @ .., 0] => Bytes::copy_from_slice(front),
        [front @ .., last] => [front, &[last - 1], &[u8::MAX; 8]].concat().into(),
    }
}

impl Shard {
    /// Durably deletes objects together with `changes`, which must have counted nothing yet, and returns their number. No
    /// other key may sort between those of one run.
    pub(in crate::dynamo::replica) fn delete(
        &self,
        partition: PartitionId,
        runs: &[&[Deletion]],
        mut changes: Changes<'_>,
    ) -> Result<u64, ReplicaError> {
        let all = || runs.iter().copied().flatten();
        if all().any(|object| object.counted.is_none()) {
            self.recount(partition)?;
        }

        let indexes = self.indexes.load();
        for Deletion { stored, element, counted, record, .. } in all() {
            indexes.update(&mut changes, partition, stored, record.as_ref(), &Object::new());
            changes.replace(partition, stored, counted.unwrap_or_default(), Contribution::default());
            match element {
                Some(element) => changes.add_to_leaf(partition, stored, element.negated()),
                None => changes.doubt_leaves(partition, stored),
            }
        }

        for run in runs {
            if let [first, .., last] = run
                && run.len() >= MIN_RANGE_KEYS
            {
                changes.delete_objects(&first.stored, &successor(&last.stored));
                continue;
            }
            for Deletion { stored, record, .. } in *run {
                changes.batch.delete(Keyspace::Index, stored.clone());
                changes.batch.delete(Keyspace::Objects, stored.clone());
                record.iter().for_each(|record| changes.batch.report_replaced_record(stored, record.len(), 0));
            }
        }
        changes.commit(Durability::Flush)?;

        let keys = all().map(|object| &object.stored);
        let quarantined: Vec<Bytes> = keys.filter(|stored| self.health.is_quarantined(stored)).cloned().collect();
        if !quarantined.is_empty() {
            self.health.release(&quarantined);
        }
        Ok(all().count() as u64)
    }
}
