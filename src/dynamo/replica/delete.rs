//! Permanent deletion of local data, when this node starts owning a partition afresh or the new owners have all keys of
//! a partition it gave up.
//!
//! The object, index entry and Merkle delta change in one batch. Work is chunked so that client requests on the same
//! storage thread can interleave.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;

use super::class::{bucket_prefix, bucket_prefix_of};
use super::index::index_digest;
use super::place::{self, name_of, range_of};
use super::shard::Shard;
use super::{Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, Keyspace};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::types::{Bucket, Digest, PartitionId};

/// Maximum objects deleted per storage job.
const CHUNK: usize = 256;
const ROLLBACK_PENDING: &[u8] = b"replica/went-back";

/// A shared function of a bucket name, typically a filter.
pub type BucketFn<T> = Arc<dyn Fn(&Bucket) -> T + Send + Sync>;

/// One page of a partition's storage keys and object digests.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DigestPage {
    /// Pairs of storage key and digest.
    pub entries: Vec<(Bytes, Digest)>,
    /// Key to resume after, or `None` on the last page.
    pub next: Option<Bytes>,
}

impl Replica {
    /// Assigns new ownership IDs, and thus actor IDs, to partitions in one flush. Dots of the old actors may then be
    /// deleted safely.
    pub async fn renew_ownership_ids(&self, partitions: Vec<PartitionId>) -> Result<(), ReplicaError> {
        self.run(PartitionId(0), move |shard| {
            shard.identity.renew_ownership_ids(&partitions).map_err(|error| {
                shard.enter_read_only(&error);
                ReplicaError::ReadOnly(error.to_string())
            })
        })
        .await?
    }

    /// Durably deletes a partition's objects in the buckets selected by `filter`, and returns their number.
    pub async fn forget(&self, partition: PartitionId, filter: BucketFn<bool>) -> Result<u64, ReplicaError> {
        let (mut after, mut deleted) = (Bytes::new(), 0);
        loop {
            let (from, filter) = (after.clone(), Arc::clone(&filter));
            let step = self.run(partition, move |shard| {
                let page = digests_of(shard, partition, &from, &Bytes::new(), CHUNK)?;
                let named =
                    |(stored, _): &&(Bytes, Option<Digest>)| name_of(stored).is_some_and(|(id, _)| filter(&id.bucket));
                let keys: Vec<Bytes> = page.0.iter().filter(named).map(|(stored, _)| stored.clone()).collect();
                shard.delete(partition, &keys, &shard.metrics.replica.forgotten).map(|deleted| (deleted, page.1))
            });
            let (some, next) = step.await??;
            deleted += some;
            match next {
                Some(next) => after = next,
                None => return Ok(deleted),
            }
        }
    }

    /// Deletes the listed objects whose digests are unchanged, except in buckets selected by `spared`. Both checks run
    /// on the storage thread, so they cannot race with writes.
    pub async fn delete_if_unchanged(
        &self,
        partition: PartitionId,
        covered: Vec<(Bytes, Digest)>,
        spared: BucketFn<bool>,
    ) -> Result<u64, ReplicaError> {
        self.run(partition, move |shard| {
            let unchanged = |(stored, digest): &&(Bytes, Digest)| {
                let local = shard.storage.get(Keyspace::Index, stored).ok().flatten();
                let same = local.as_deref().and_then(index_digest).is_some_and(|(stored, _)| stored == *digest);
                same && name_of(stored).is_some_and(|(id, _)| !spared(&id.bucket))
            };
            let keys: Vec<Bytes> = covered.iter().filter(unchanged).map(|(stored, _)| stored.clone()).collect();
            shard.delete(partition, &keys, &shard.metrics.replica.forgotten)
        })
        .await?
    }

    /// Durably deletes one chunk of a bucket's objects from generations before `generation`. Returns the number deleted
    /// and whether none remains.
    pub async fn drop_before(
        &self,
        partition: PartitionId,
        bucket: &Bucket,
        generation: u64,
    ) -> Result<(u64, bool), ReplicaError> {
        let from = bucket_prefix(partition, bucket);
        let to = Bytes::from([&from[..], &generation.to_be_bytes()].concat());
        self.run(partition, move |shard| {
            let mut keys = Vec::new();
            for entry in
                shard.storage.scan(Keyspace::Index, Bound::Included(&from[..]), Bound::Excluded(&to[..])).take(CHUNK)
            {
                keys.push(entry.map_err(ReplicaError::from)?.0);
            }
            keys.iter().for_each(|stored| shard.census.forget_size(partition, stored));
            Ok((shard.delete(partition, &keys, &shard.metrics.replica.forgotten)?, keys.len() < CHUNK))
        })
        .await?
    }

    /// Returns one page of keys and digests in `(after, to]`; an empty bound is open. Omits keys with unreadable
    /// digests, so they are never treated as replicated.
    pub async fn digests(
        &self,
        partition: PartitionId,
        after: Bytes,
        to: Bytes,
        max: usize,
    ) -> Result<DigestPage, ReplicaError> {
        let page = self.run(partition, move |shard| digests_of(shard, partition, &after, &to, max)).await??;
        let entries = page.0.into_iter().filter_map(|(stored, digest)| Some((stored, digest?)));
        Ok(DigestPage { entries: entries.collect(), next: page.1 })
    }

    /// Syncs all commits so far to disk.
    pub async fn flush(&self) -> Result<(), ReplicaError> {
        self.run(PartitionId(0), |shard| {
            shard.storage.flush().map(|_| ()).map_err(|error| {
                shard.enter_read_only(&error);
                ReplicaError::ReadOnly(error.to_string())
            })
        })
        .await?
    }

    /// Durably removes entries from [`Keyspace::Meta`].
    pub async fn delete_meta(&self, keys: Vec<Bytes>) -> Result<(), ReplicaError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.run(PartitionId(0), move |shard| {
            let mut batch = Batch::new();
            keys.into_iter().for_each(|key| batch.delete(Keyspace::Meta, key));
            shard.storage.commit(batch, Durability::Flush).map(|_| ()).map_err(|error| {
                shard.enter_read_only(&error);
                ReplicaError::ReadOnly(error.to_string())
            })
        })
        .await?
    }

    /// Returns whether a rollback was detected and the promises it may have erased still need recovery.
    pub fn needs_rollback_recovery(&self) -> Result<bool, ReplicaError> {
        Ok(self.storage().get(Keyspace::Meta, ROLLBACK_PENDING)?.is_some())
    }

    /// Clears the pending-rollback flag after recovery.
    pub async fn clear_rollback_flag(&self) -> Result<(), ReplicaError> {
        self.delete_meta(vec![Bytes::from_static(ROLLBACK_PENDING)]).await
    }
}

/// Adds the pending-rollback flag to `batch`.
pub(super) fn set_rollback_flag(batch: &mut Batch) {
    batch.put(Keyspace::Meta, ROLLBACK_PENDING, vec![1]);
}

/// Position and entry count of one chunk of a scan.
#[derive(Default)]
pub(super) struct ScanCursor {
    last: Option<Bytes>,
    count: usize,
}

impl ScanCursor {
    pub(super) fn record_key(&mut self, stored: Bytes) {
        self.last = Some(stored);
        self.count += 1;
    }

    /// Returns the key to resume after, or `None` if the chunk was not full.
    pub(super) fn next(self, chunk: usize) -> Option<Bytes> {
        self.last.filter(|_| self.count >= chunk)
    }
}

/// Storage keys with their digests (`None` if unreadable), and the key to resume after.
type DigestChunk = (Vec<(Bytes, Option<Digest>)>, Option<Bytes>);

fn digests_of(
    shard: &Shard,
    partition: PartitionId,
    after: &Bytes,
    to: &Bytes,
    max: usize,
) -> Result<DigestChunk, ReplicaError> {
    let (first, end) = range_of(partition);
    let from = if after.is_empty() { Bound::Included(&first[..]) } else { Bound::Excluded(&after[..]) };
    let end = match (to.is_empty(), &end) {
        (false, _) => Bound::Included(&to[..]),
        (true, Some(end)) => Bound::Excluded(&end[..]),
        (true, None) => Bound::Unbounded,
    };
    let mut entries = Vec::new();
    for entry in shard.storage.scan(Keyspace::Index, from, end) {
        let (stored, entry) = entry.map_err(ReplicaError::from)?;
        entries.push((stored.clone(), index_digest(&entry).map(|(digest, _)| digest)));
        if entries.len() >= max.max(1) {
            return Ok((entries, Some(stored)));
        }
    }
    Ok((entries, None))
}

impl Shard {
    /// Deletes objects with their index entries and Merkle contributions.
    fn delete(&self, partition: PartitionId, keys: &[Bytes], count: &Counter) -> Result<u64, ReplicaError> {
        self.delete_with_batch(partition, keys, Batch::new(), count)
    }

    /// Like [`Shard::delete`], but commits atomically with `batch`.
    pub(super) fn delete_with_batch(
        &self,
        partition: PartitionId,
        keys: &[Bytes],
        mut batch: Batch,
        count: &Counter,
    ) -> Result<u64, ReplicaError> {
        if keys.is_empty() {
            return Ok(0);
        }
        let grid = self.grid();
        for stored in keys {
            let entry = self.storage.get(Keyspace::Index, stored).ok().flatten();
            self.uncount_deleted(partition, stored, entry.as_deref());
            let known = entry.as_deref().and_then(index_digest).or_else(|| {
                let record = self.storage.get(Keyspace::Objects, stored).ok().flatten()?;
                let digest = digest_of_record(&record);
                Some((digest, hour_of(decode_object(record).ok()?.horizon())))
            });
            if let (Some((digest, hour)), Some((id, generation))) = (known, name_of(stored)) {
                let leaf = place::Place::of(grid, &id, generation).leaf;
                let leaf = place::leaf_key(partition, self.classes.of(&bucket_prefix_of(stored)), hour, leaf);
                batch.add(Keyspace::Merkle, leaf, leaf_element(stored, &digest).wrapping_neg());
            }
            batch.delete(Keyspace::Index, stored.clone());
            batch.delete(Keyspace::Objects, stored.clone());
        }
        self.storage.commit(batch, Durability::Flush).map_err(|error| {
            self.enter_read_only(&error);
            ReplicaError::ReadOnly(error.to_string())
        })?;
        self.health.release(keys);
        count.inc_by(keys.len() as u64);
        Ok(keys.len() as u64)
    }
}
