//! Stores stranded keys: values that a bucket's creation or purge has hidden because it could not reach this node, and
//! those of hints that a rollback has made undeliverable.
//!
//! The workers that delete old generations copy such values to [`Keyspace::Meta`] first, where no repair or layout change
//! touches them. They stay until an operator discards them. A copy needs no flush, because the log has it before the delete.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use tracing::warn;

use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::upkeep::class::bucket_prefix;
use crate::dynamo::replica::{Replica, ReplicaError, name_of};
use crate::kv::{SiblingView, payload_of, views};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::{MergeRules, Object, Payload, decode_object, encode_object};
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, ObjectId, PartitionId, Wall};

const PAGE_KEYS: usize = 256;
const PAGE_BYTES: usize = 1 << 20;

/// How far a client has listed a bucket's keys since this node started or found another key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::dynamo::replica) enum Export {
    Pending,
    Begun,
    Done,
}

pub(in crate::dynamo::replica) type StrandedBuckets = Arc<Mutex<BTreeMap<Bucket, Export>>>;

/// An old generation of a bucket that may have values to keep.
#[derive(Clone, Copy)]
pub(crate) struct Source {
    pub(crate) generation: u64,
    cause: Cause,
}

#[derive(Clone, Copy)]
enum Cause {
    Creation,
    /// This node wrote to the generation from this time on, without knowing whether it had ended.
    IsolatedSince(Wall),
}

/// Keys and their records, in byte order.
#[derive(Default)]
pub(crate) struct RecordPage {
    pub(crate) records: Vec<(Bytes, Bytes)>,
    pub(crate) has_more: bool,
}

impl RecordPage {
    fn read(storage: &dyn Storage, keyspace: Keyspace, after: &[u8], end: &[u8]) -> Result<Self, StorageError> {
        let mut page = Self::default();
        let mut bytes = 0;
        for entry in storage.scan(keyspace, Excluded(after), Excluded(end)) {
            page.has_more = page.records.len() == PAGE_KEYS || bytes >= PAGE_BYTES;
            if page.has_more {
                break;
            }
            let (key, record) = entry?;
            bytes += record.len();
            page.records.push((key, record));
        }
        Ok(page)
    }

    /// Reads a page of an old generation. A damaged record is returned empty, because no other replica can restore it.
    fn read_objects(storage: &dyn Storage, after: &[u8], end: &[u8]) -> Result<Self, StorageError> {
        match Self::read(storage, Keyspace::Objects, after, end) {
            Err(StorageError::Corrupt { .. }) => {}
            result => return result,
        }

        let mut page = Self::read(storage, Keyspace::Index, after, end)?;
        let mut bytes = 0;
        let mut count = 0;
        for (stored, record) in &mut page.records {
            if bytes >= PAGE_BYTES {
                page.has_more = true;
                break;
            }
            *record = match storage.get(Keyspace::Objects, stored) {
                Err(StorageError::Corrupt { .. }) => {
                    let bucket = name_of(stored).map(|(id, _)| tracing::field::display(id.bucket));
                    warn!(bucket, "cannot keep a key that its bucket's creation or purge hid, because it is damaged");
                    Bytes::new()
                }
                found => found?.unwrap_or_default(),
            };
            bytes += record.len();
            count += 1;
        }
        page.records.truncate(count);
        Ok(page)
    }
}

fn key_of(bucket: &Bucket, key: &[u8]) -> Vec<u8> {
    [meta_keys::STRANDED, bucket.as_str().as_bytes(), b"/", key].concat()
}

fn end_of(bucket: &[u8]) -> Vec<u8> {
    [meta_keys::STRANDED, bucket, b"0"].concat()
}

pub(in crate::dynamo::replica) fn load(storage: &dyn Storage) -> Result<StrandedBuckets, StorageError> {
    let mut buckets = BTreeMap::new();
    let mut from = meta_keys::STRANDED.to_vec();
    loop {
        let first = storage
            .scan(
                Keyspace::Meta,
                Included(&from[..]),
                Excluded(&crate::dynamo::replica::upkeep::scan::end_of(meta_keys::STRANDED)),
            )
            .next()
            .transpose()?;
        let Some((key, _)) = first else { return Ok(Arc::new(Mutex::new(buckets))) };
        let name = key[meta_keys::STRANDED.len()..].split(|byte| *byte == b'/').next().unwrap_or_default();
        buckets.extend(Bucket::new(&String::from_utf8_lossy(name)).ok().map(|bucket| (bucket, Export::Pending)));
        from = end_of(name);
    }
}

/// Converts an object to its visible values. The same key of another generation may be stranded too, and may be of another
/// kind, so each must remain as a sibling. So must two states of a counter, set or map, whose values cannot be merged.
fn detach(object: &Object, generation: u64, now: Wall) -> Object {
    let state = if object.is_mergeable() { u128::from_be_bytes(object.digest().0) as u64 } else { 0 };
    let payload = |view: SiblingView| {
        (view.dot, Payload { expires_at: view.expires_at, ..payload_of(view.value, view.written_at) })
    };
    object.detached(state ^ !generation, views(object, now).into_iter().map(payload))
}

fn advance(buckets: &StrandedBuckets, bucket: &Bucket, from: Export, to: Export) {
    if let Some(export) = buckets.lock().get_mut(bucket).filter(|export| **export == from) {
        *export = to;
    }
}

/// The stranded keys of a replica. The thread of the first partition makes every change.
#[derive(Clone, Copy)]
pub(crate) struct StrandedKeys<'a>(pub(crate) &'a Replica);

impl StrandedKeys<'_> {
    /// Returns the buckets that have stranded keys, or are about to.
    pub(crate) fn buckets(self) -> Vec<Bucket> {
        let mut buckets = self.0.isolated_writes().pending_buckets();
        buckets.extend(self.0.inner.stranded.lock().keys().cloned());
        buckets.into_iter().collect()
    }

    /// Returns the old generations of a bucket with these `settings` that may have values to keep.
    pub(crate) fn sources(self, bucket: &Bucket, settings: &BucketSettings) -> Vec<Source> {
        let replaced = settings.replaced_generations().into_iter().map(|generation| (generation, Cause::Creation));
        let marked = self.0.isolated_writes().ended_generations(bucket, settings.generation);
        let marked = marked.into_iter().map(|(generation, since)| (generation, Cause::IsolatedSince(since)));
        replaced.chain(marked).map(|(generation, cause)| Source { generation, cause }).collect()
    }

    /// Keeps the values of a partition that the creation of a bucket with these `settings` has hidden.
    pub(crate) async fn keep_hidden(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        settings: &BucketSettings,
    ) -> Result<(), ReplicaError> {
        let mut sources = self.sources(bucket, settings);
        sources.retain(|source| matches!(source.cause, Cause::Creation));
        self.keep_partition(partition, bucket, &sources).await
    }

    /// Keeps the values that this node wrote in isolation to the generations that `layout` has ended.
    pub(crate) async fn keep_isolated_writes(self, layout: &Layout) -> Result<(), ReplicaError> {
        for bucket in self.0.isolated_writes().pending_buckets() {
            let settings = layout.settings(&bucket);
            let sources = self.sources(&bucket, settings);
            for partition in layout.grid().partitions() {
                self.0.retry_if_overloaded(|| self.keep_partition(partition, &bucket, &sources)).await?;
            }
            self.0.isolated_writes().set_kept(&bucket, settings.generation);
        }
        Ok(())
    }

    async fn keep_partition(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        sources: &[Source],
    ) -> Result<(), ReplicaError> {
        let start_of =
            |generation: u64| Bytes::from([&bucket_prefix(partition, bucket)[..], &generation.to_be_bytes()].concat());
        'sources: for &source in sources {
            let mut next = Some(start_of(source.generation));
            while let Some(after) = next.take() {
                let end = start_of(source.generation + 1);
                let read = move |storage: &dyn Storage| RecordPage::read_objects(storage, &after, &end);
                let page = self.0.run_read(partition, read).await??;
                for (stored, record) in page.records {
                    let Some((id, _)) = name_of(&stored) else { continue };
                    if !self.keep(source, id, record).await? {
                        continue 'sources;
                    }
                    next = page.has_more.then_some(stored);
                }
            }
        }
        Ok(())
    }

    /// Keeps a record of the `source`, if it has a value to keep. Returns `false` if no record of the source can have one.
    pub(crate) async fn keep(self, source: Source, id: ObjectId, record: Bytes) -> Result<bool, ReplicaError> {
        let Ok(object) = decode_object(record) else { return Ok(true) };
        match source.cause {
            // A purge has ended this generation, and not the creation.
            Cause::Creation if object.is_register() || object.is_mergeable() => Ok(false),
            Cause::IsolatedSince(since) if object.greatest_stamp().unwrap_or_default().wall() < since => Ok(true),
            _ => {
                let now = self.0.identity().clock().time().earliest();
                self.keep_object(id, detach(&object, source.generation, now)).await.map(|()| true)
            }
        }
    }

    /// Keeps the values of an object that another cluster has written.
    pub(crate) async fn keep_foreign(self, id: ObjectId, object: &Object) -> Result<(), ReplicaError> {
        self.keep_object(id, detach(object, 0, self.0.identity().clock().time().earliest())).await
    }

    /// Keeps an object of any kind, if it has a value.
    pub(crate) async fn keep_object(self, id: ObjectId, mut object: Object) -> Result<(), ReplicaError> {
        if !object.is_live(self.0.identity().clock().time().earliest()) {
            return Ok(());
        }

        let buckets = Arc::clone(&self.0.inner.stranded);
        let store = move |shard: &Shard| {
            let key = key_of(&id.bucket, id.key.as_bytes());
            if let Some(Ok(earlier)) = shard.storage.get(Keyspace::Meta, &key)?.map(decode_object) {
                object.merge(&earlier, &MergeRules::default());
            }
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, key, encode_object(&object));
            shard.commit_now(batch, Durability::Os)?;
            if buckets.lock().insert(id.bucket.clone(), Export::Pending).is_none() {
                warn!(bucket = %id.bucket, "this node has keys that the bucket cannot read; see `quorate bucket stranded`");
            }
            Ok(())
        };
        self.0.run(PartitionId(0), store).await?
    }

    /// Returns a page of the bucket's stranded keys after the key `after`.
    pub(crate) async fn page(self, bucket: Bucket, after: Bytes) -> Result<RecordPage, ReplicaError> {
        let buckets = Arc::clone(&self.0.inner.stranded);
        let read = move |shard: &Shard| {
            let end = end_of(bucket.as_str().as_bytes());
            let mut page = RecordPage::read(&*shard.storage, Keyspace::Meta, &key_of(&bucket, &after), &end)?;
            page.records.iter_mut().for_each(|(key, _)| *key = key.slice(end.len()..));
            if after.is_empty() {
                advance(&buckets, &bucket, Export::Pending, Export::Begun);
            }
            Ok(page)
        };
        self.0.run(PartitionId(0), read).await?
    }

    /// Records that a listing of all members' keys has ended.
    pub(crate) fn finish_export(self, bucket: &Bucket) {
        advance(&self.0.inner.stranded, bucket, Export::Begun, Export::Done);
    }

    pub(crate) fn is_exported(self, bucket: &Bucket) -> bool {
        self.0.inner.stranded.lock().get(bucket).is_none_or(|export| *export == Export::Done)
    }

    /// Deletes the bucket's stranded keys, a page at a time. Returns `false`, and keeps the rest, if it has a key that no
    /// client has read.
    pub(crate) async fn discard(self, bucket: Bucket) -> Result<bool, ReplicaError> {
        let mut after = Bytes::from(key_of(&bucket, b""));
        loop {
            let buckets = Arc::clone(&self.0.inner.stranded);
            let bucket = bucket.clone();
            match self.0.run(PartitionId(0), move |shard| discard_page(shard, &buckets, &bucket, &after)).await?? {
                ControlFlow::Continue(last) => after = last,
                ControlFlow::Break(is_discarded) => return Ok(is_discarded),
            }
        }
    }
}

/// Deletes the page after the storage key `after`. Returns the key to continue after, or whether all keys are gone.
fn discard_page(
    shard: &Shard,
    buckets: &StrandedBuckets,
    bucket: &Bucket,
    after: &[u8],
) -> Result<ControlFlow<bool, Bytes>, ReplicaError> {
    let export = buckets.lock().get(bucket).copied();
    if export != Some(Export::Done) {
        return Ok(ControlFlow::Break(export.is_none()));
    }

    let page = RecordPage::read(&*shard.storage, Keyspace::Meta, after, &end_of(bucket.as_str().as_bytes()))?;
    let mut batch = Batch::new();
    page.records.iter().for_each(|(key, _)| batch.delete(Keyspace::Meta, key.clone()));
    if let Some((last, _)) = page.records.last()
        && page.has_more
    {
        shard.commit_now(batch, Durability::Os)?;
        return Ok(ControlFlow::Continue(last.clone()));
    }
    shard.commit_now(batch, Durability::Flush)?;
    buckets.lock().remove(bucket);
    Ok(ControlFlow::Break(true))
}
