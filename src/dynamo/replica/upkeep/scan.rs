//! Scans in bounded steps: a reader thread reads a chunk, and the partition's storage thread acts on it.
//!
//! **The storage thread acts only on a current chunk.** It watches the scanned range from before the read, and reads the
//! chunk again itself if a write has changed it since. That is rare in a large partition, and cheap in a small one.

use std::ops::Bound::Excluded;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::class::bucket_prefix_of;
use crate::dynamo::replica::place::range_of;
use crate::dynamo::replica::secondary::ENTRIES_PER_JOB;
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Entry, Keyspace, Storage, StorageError};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{PartitionId, prefix_end};

/// The keys between `after` and `end`, without those two.
#[derive(Clone, Debug)]
pub(in crate::dynamo::replica) struct Span {
    pub(in crate::dynamo::replica) partition: PartitionId,
    pub(in crate::dynamo::replica) after: Bytes,
    pub(in crate::dynamo::replica) end: Bytes,
}

impl Span {
    /// Returns the span of a partition's storage keys.
    pub(in crate::dynamo::replica) fn of(partition: PartitionId) -> Self {
        Self::of_prefix(partition, range_of(partition).0)
    }

    /// Returns the span of the keys that extend `prefix`.
    pub(in crate::dynamo::replica) fn of_prefix(partition: PartitionId, prefix: Bytes) -> Self {
        Self { partition, end: end_of(&prefix), after: prefix }
    }

    /// Returns the part of the span after `key`, which may be empty.
    pub(in crate::dynamo::replica) fn after(&self, key: &Bytes) -> Self {
        Self { after: key.max(&self.after).clone(), ..self.clone() }
    }

    /// Returns the part of the span up to and including `last`, or all of it for `None`.
    pub(in crate::dynamo::replica) fn through(&self, last: Option<&Bytes>) -> Self {
        Self { end: last.map_or(self.end.clone(), |last| successor(last).min(self.end.clone())), ..self.clone() }
    }

    pub(in crate::dynamo::replica) fn contains(&self, key: &Bytes) -> bool {
        *key > self.after && *key < self.end
    }

    pub(in crate::dynamo::replica) fn scan<'a>(
        &self,
        storage: &'a dyn Storage,
        keyspace: Keyspace,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        storage.scan(keyspace, Excluded(&self.after), Excluded(&self.end))
    }

    /// Reads the first entries of a keyspace.
    pub(in crate::dynamo::replica) fn read(
        &self,
        storage: &dyn Storage,
        keyspace: Keyspace,
        limit: Limit,
    ) -> Result<Chunk<Vec<(Bytes, Bytes)>>, StorageError> {
        limit.collect(self.scan(storage, keyspace), Bytes::len)
    }

    /// Reads the first records. If one is unreadable, follows the index instead, so that it hides no other.
    pub(super) fn read_records(&self, storage: &dyn Storage, limit: Limit) -> Result<Chunk<Records>, StorageError> {
        self.read_indexed_records(storage, limit, &|_, _| 0)
    }

    /// Like [`Self::read_records`], but each record's `entries` in secondary indexes count toward the limit too.
    pub(in crate::dynamo::replica) fn read_indexed_records(
        &self,
        storage: &dyn Storage,
        limit: Limit,
        entries: &dyn Fn(&[u8], &[u8]) -> usize,
    ) -> Result<Chunk<Records>, StorageError> {
        let size = |stored: &Bytes, record: &Result<Bytes, _>| {
            record.as_ref().map_or(0, |record| record.len() + limit.weight_of_entries(entries(stored, record)))
        };
        let records = self.scan(storage, Keyspace::Objects).map(|entry| entry.map(|(key, record)| (key, Ok(record))));
        limit.collect_by(records, size).or_else(|_| {
            let load = |(stored, _): (Bytes, Bytes)| {
                storage.get(Keyspace::Objects, &stored).transpose().map(|record| (stored, record))
            };
            limit.collect_by(self.scan(storage, Keyspace::Index).filter_map(|entry| entry.map(load).transpose()), size)
        })
    }
}

/// Storage keys, each with its record or the reason that it is unreadable.
pub(in crate::dynamo::replica) type Records = Vec<(Bytes, Result<Bytes, StorageError>)>;

/// Returns the smallest key greater than `key`.
pub(in crate::dynamo::replica) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Returns the end of the keys that start with `prefix`. No stored key has a prefix that is all ones.
pub(in crate::dynamo::replica) fn end_of(prefix: &[u8]) -> Bytes {
    prefix_end(prefix).unwrap_or_default().into()
}

/// Returns the position between the bucket of a storage key and the next bucket.
pub(crate) fn end_of_bucket(stored: &Bytes) -> Bytes {
    end_of(&bucket_prefix_of(stored))
}

/// The size at which a chunk ends.
#[derive(Clone, Copy)]
pub(in crate::dynamo::replica) struct Limit {
    pub(in crate::dynamo::replica) keys: usize,
    /// Bytes of keys and values. The last entry may exceed it.
    pub(in crate::dynamo::replica) bytes: usize,
}

impl Limit {
    pub(in crate::dynamo::replica) const fn keys(keys: usize) -> Self {
        Self { keys, bytes: 4 << 20 }
    }

    /// Returns the bytes for which entries of secondary indexes count, so that a job's worth of them reaches the limit.
    pub(in crate::dynamo::replica) const fn weight_of_entries(self, entries: usize) -> usize {
        entries * self.bytes.div_ceil(ENTRIES_PER_JOB)
    }

    pub(in crate::dynamo::replica) fn collect<T, E>(
        self,
        entries: impl Iterator<Item = Result<(Bytes, T), E>>,
        size_of: impl Fn(&T) -> usize,
    ) -> Result<Chunk<Vec<(Bytes, T)>>, E> {
        self.collect_by(entries, |_, value| size_of(value))
    }

    fn collect_by<T, E>(
        self,
        entries: impl Iterator<Item = Result<(Bytes, T), E>>,
        size_of: impl Fn(&Bytes, &T) -> usize,
    ) -> Result<Chunk<Vec<(Bytes, T)>>, E> {
        let mut items = Vec::new();
        let mut bytes = 0;
        for entry in entries {
            let (key, value) = entry?;
            bytes += key.len() + size_of(&key, &value);
            let next = (items.len() + 1 >= self.keys || bytes >= self.bytes).then(|| key.clone());
            items.push((key, value));
            if next.is_some() {
                return Ok(Chunk { items, next });
            }
        }
        Ok(Chunk { items, next: None })
    }
}

/// The result of reading the start of a span.
pub(in crate::dynamo::replica) struct Chunk<T> {
    pub(in crate::dynamo::replica) items: T,
    /// The key to resume after, or `None` if the chunk covers the whole span.
    pub(in crate::dynamo::replica) next: Option<Bytes>,
}

/// The scans that are running on a shard. Each ends when its owner drops it.
pub(in crate::dynamo::replica) struct Running<T>(Mutex<Vec<Weak<Mutex<T>>>>);

impl<T> Default for Running<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Running<T> {
    pub(in crate::dynamo::replica) fn add(&self, scan: T) -> Arc<Mutex<T>> {
        let scan = Arc::new(Mutex::new(scan));
        let mut scans = self.0.lock();
        scans.retain(|scan| scan.strong_count() > 0);
        scans.push(Arc::downgrade(&scan));
        scan
    }

    pub(in crate::dynamo::replica) fn for_each(&self, mut visit: impl FnMut(&mut T)) {
        self.0.lock().retain(|scan| scan.upgrade().map(|scan| visit(&mut scan.lock())).is_some());
    }
}

/// A read of a span, whose end moves down to the first key that has changed since the read began.
pub(in crate::dynamo::replica) struct ChunkRead(Span);

impl Running<ChunkRead> {
    /// Records that the storage thread changes a key.
    pub(super) fn invalidate_key(&self, key: &Bytes) {
        self.for_each(|ChunkRead(unchanged)| {
            if unchanged.contains(key) {
                unchanged.end = key.clone();
            }
        });
    }

    /// Records a change that can affect any chunk of a partition.
    pub(in crate::dynamo::replica) fn invalidate_partition(&self, partition: PartitionId) {
        self.for_each(|ChunkRead(unchanged)| {
            if unchanged.partition == partition {
                unchanged.end = Bytes::new();
            }
        });
    }
}

impl Upkeep<'_> {
    /// Runs one step of a scan. `apply` runs on the storage thread, and gets what `read` would return at that moment.
    pub(in crate::dynamo::replica) async fn scan_step<T: Send + 'static, U: Send + 'static>(
        self,
        span: Span,
        read: impl Fn(&dyn Storage, &Span) -> Result<Chunk<T>, StorageError> + Send + 'static,
        apply: impl FnOnce(&Shard, Result<Chunk<T>, StorageError>) -> Result<U, ReplicaError> + Send + 'static,
    ) -> Result<U, ReplicaError> {
        let partition = span.partition;
        let watched = ChunkRead(span.clone());
        let watched = self.replica.run(partition, move |shard| shard.chunk_reads.add(watched)).await?;
        let (chunk, read, span) =
            self.replica.run_read(partition, move |storage| (read(storage, &span), read, span)).await?;

        let step = move |shard: &Shard| {
            let is_outdated = |chunk: &Chunk<T>| watched.lock().0.end < span.through(chunk.next.as_ref()).end;
            let chunk = if chunk.as_ref().is_ok_and(is_outdated) { read(&*shard.storage, &span) } else { chunk };
            drop(watched);
            apply(shard, chunk)
        };
        self.replica.run(partition, step).await?
    }
}
