//! Tracks the placement class under which each bucket is indexed in each partition's Merkle trees.
//!
//! A placement class identifies the replica positions that store a bucket, and anti-entropy compares one tree per
//! class. Changing a bucket's N changes its class, so its objects must move between trees. The first write under the
//! new class moves a few keys itself. More are left to a background task, and the partition is not compared meanwhile.
//!
//! That task sums the bucket's leaves, records the new class, and moves the sums in steps, which commute with later writes.
//! A restart between those steps recomputes the partition's leaves.
//!
//! Class 0, the cluster default, is not recorded, so there is at most one entry per configured bucket and partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

use super::derived::Changes;
use super::leaves::{Element, LEAVES_PER_JOB, LeafSums};
use super::scan::{Chunk, Span};
use crate::dynamo::replica::place::{bucket_of, leaf_key};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::ring::Grid;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId};

/// Number of keys from which a move is left to the background worker.
const MAX_KEYS_MOVED_AT_ONCE: usize = LEAVES_PER_JOB / 8;

/// Returns the partition and bucket prefix of a storage key.
pub(in crate::dynamo::replica) fn bucket_prefix_of(stored: &Bytes) -> Bytes {
    let bucket = stored.get(4).map_or(0, |len| usize::from(*len));
    stored.slice(..stored.len().min(5 + bucket))
}

/// Builds the storage key prefix of a bucket in a partition.
pub(crate) fn bucket_prefix(partition: PartitionId, bucket: &Bucket) -> Bytes {
    let name = bucket.as_str().as_bytes();
    let at = partition.0.to_be_bytes();
    [&at[..], &[u8::try_from(name.len()).unwrap_or(u8::MAX)], name].concat().into()
}

/// Loads the non-default placement classes, by bucket prefix.
pub(in crate::dynamo::replica) fn load_classes(storage: &dyn Storage) -> Result<BTreeMap<Bytes, u16>, StorageError> {
    let mut recorded = BTreeMap::new();
    for entry in meta_keys::scan(storage, meta_keys::MERKLE_CLASSES) {
        let (key, value) = entry?;
        if let Ok(class) = <[u8; 2]>::try_from(&value[..]) {
            recorded.insert(key.slice(meta_keys::MERKLE_CLASSES.len()..), u16::from_be_bytes(class));
        }
    }
    Ok(recorded)
}

/// The sums that a bucket has left in the Merkle tree of its former class.
struct Move {
    partition: PartitionId,
    from: u16,
    to: u16,
    sums: LeafSums,
}

impl Move {
    /// Moves up to [`LEAVES_PER_JOB`] of the sums.
    fn step(&mut self, batch: &mut Batch) {
        for Element { hour, leaf, value } in std::iter::from_fn(|| self.sums.pop()).take(LEAVES_PER_JOB) {
            batch.add(Keyspace::Merkle, leaf_key(self.partition, self.from, hour, leaf), value.wrapping_neg());
            batch.add(Keyspace::Merkle, leaf_key(self.partition, self.to, hour, leaf), value);
        }
    }
}

/// The placement class of each bucket prefix.
pub(in crate::dynamo::replica) struct Classes {
    recorded: Mutex<BTreeMap<Bytes, u16>>,
    /// The bucket prefixes that wait for the background worker.
    moving: Mutex<BTreeSet<Bytes>>,
    move_needed: Arc<Notify>,
    unfinished: Mutex<Vec<Move>>,
}

impl Classes {
    pub(in crate::dynamo::replica) fn new(recorded: BTreeMap<Bytes, u16>, move_needed: Arc<Notify>) -> Self {
        Self { recorded: Mutex::new(recorded), move_needed, moving: Mutex::default(), unfinished: Mutex::default() }
    }

    /// Returns the placement class of a bucket prefix.
    pub(in crate::dynamo::replica) fn of(&self, front: &Bytes) -> u16 {
        self.recorded.lock().get(front).copied().unwrap_or(0)
    }

    /// Returns the placement classes that may be in use in a partition.
    pub(super) fn in_partition(&self, partition: PartitionId) -> BTreeSet<u16> {
        let front = partition.0.to_be_bytes();
        let recorded = self.recorded.lock();
        let others = recorded.range(Bytes::copy_from_slice(&front)..).take_while(|(key, _)| key.starts_with(&front));
        others.map(|(_, class)| *class).chain([0]).collect()
    }

    /// Returns whether a bucket of the partition is known to be in the wrong Merkle tree.
    pub(in crate::dynamo::replica) fn is_moving(&self, partition: PartitionId) -> bool {
        let front = partition.0.to_be_bytes();
        self.moving.lock().range(Bytes::copy_from_slice(&front)..).next().is_some_and(|key| key.starts_with(&front))
    }

    /// Records a bucket's new class in `batch`, and returns the move of its leaves, which are `sums`.
    fn switch(&self, bucket: &Span, sums: LeafSums, class: u16, batch: &mut Batch) -> Move {
        let front = &bucket.after;
        let from = self.of(front);
        let key = [meta_keys::MERKLE_CLASSES, front].concat();
        if class == 0 {
            batch.delete(Keyspace::Meta, key);
            self.recorded.lock().remove(front);
        } else {
            batch.put(Keyspace::Meta, key, class.to_be_bytes().to_vec());
            self.recorded.lock().insert(Bytes::copy_from_slice(front), class);
        }
        Move { partition: bucket.partition, from, to: class, sums }
    }
}

impl Shard {
    pub(in crate::dynamo::replica) fn grid(&self) -> Grid {
        Grid::new(self.partitions).unwrap_or_default()
    }

    /// Commits the next step of an unfinished move in the partition. Returns false if there is none.
    pub(super) fn continue_move(&self, partition: PartitionId) -> Result<bool, ReplicaError> {
        let next = self.classes.unfinished.lock().extract_if(.., |next| next.partition == partition).next();
        next.map_or(Ok(false), |next| self.commit_move_step(next, Batch::new()).map(|()| true))
    }

    fn commit_move_step(&self, mut next: Move, mut batch: Batch) -> Result<(), ReplicaError> {
        let partition = next.partition;
        next.step(&mut batch);
        let mut unfinished = self.classes.unfinished.lock();
        if !next.sums.is_empty() {
            unfinished.push(next);
        }
        self.census.store_doubt(partition, unfinished.iter().any(|other| other.partition == partition), &mut batch);
        Changes::new(self, batch).commit(Durability::Os)
    }

    /// Moves a bucket prefix to the Merkle tree of `class` in `batch`, or leaves that to the background worker.
    pub(in crate::dynamo::replica) fn begin_move(
        &self,
        partition: PartitionId,
        front: Bytes,
        class: u16,
        batch: &mut Batch,
    ) {
        if self.classes.of(&front) == class || self.classes.moving.lock().contains(&front) {
            return;
        }
        let bucket = Span::of_prefix(partition, front);
        match LeafSums::read(&*self.storage, &self.health, self.grid(), &bucket, MAX_KEYS_MOVED_AT_ONCE) {
            Ok(Chunk { items, next: None }) => self.classes.switch(&bucket, items, class, batch).step(batch),
            _ => {
                self.classes.moving.lock().insert(bucket.after);
                self.classes.move_needed.notify_one();
            }
        }
    }
}

impl Upkeep<'_> {
    /// Returns the buckets whose placement class in this partition differs from `wanted`.
    pub async fn misclassified_buckets(
        self,
        partition: PartitionId,
        wanted: Arc<BTreeMap<Bucket, u16>>,
    ) -> Result<Vec<Bucket>, ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                let elsewhere = wanted
                    .iter()
                    .filter(|(bucket, class)| shard.classes.of(&bucket_prefix(partition, bucket)) != **class);
                elsewhere.map(|(bucket, _)| bucket.clone()).collect()
            })
            .await
    }

    /// Moves a bucket's objects in a partition to the Merkle tree of placement class `class`, if necessary. Calls `rest`
    /// with the time of each step.
    pub(crate) async fn reclassify<R: Future<Output = ()>>(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        class: u16,
        rest: impl Fn(Duration) -> R,
    ) -> Result<(), ReplicaError> {
        let span = Span::of_prefix(partition, bucket_prefix(partition, bucket));
        while !self.begin_reclassification(partition, bucket, class).await? {
            let scan = self.sum_leaves(&span, &rest).await?;
            let span = span.clone();
            let switch = move |shard: &Shard| {
                let Some(sums) = scan.lock().take_sums() else { return Ok(()) };
                let mut batch = Batch::new();
                shard.commit_move_step(shard.classes.switch(&span, sums, class, &mut batch), batch)
            };
            self.replica.run(partition, switch).await??;
        }

        while self.replica.run(partition, move |shard| shard.continue_move(partition)).await?? {}
        self.replica.recovery().key_facts(partition).classes.moving.lock().remove(&span.after);
        Ok(())
    }

    /// Moves a bucket that has few keys in the partition, and returns true. Otherwise only suspends the partition's
    /// comparison.
    pub(crate) async fn begin_reclassification(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        class: u16,
    ) -> Result<bool, ReplicaError> {
        let front = bucket_prefix(partition, bucket);
        self.replica
            .run(partition, move |shard| {
                let mut changes = shard.changes();
                shard.begin_move(partition, front.clone(), class, &mut changes.batch);
                changes.commit(Durability::Os)?;
                Ok(shard.classes.of(&front) == class)
            })
            .await?
    }

    /// Returns a partition and bucket that wait for [`Self::reclassify`].
    pub(crate) fn next_moving_bucket(self) -> Option<(PartitionId, Bucket)> {
        let front =
            self.replica.inner.key_facts.iter().find_map(|facts| facts.classes.moving.lock().first().cloned())?;
        Some((PartitionId(u32::from_be_bytes(*front.first_chunk()?)), bucket_of(&front)?))
    }

    /// Completes when a bucket has come to wait for [`Self::reclassify`] since the last call.
    pub(crate) async fn wait_for_moving_bucket(self) {
        self.replica.inner.move_needed.notified().await;
    }
}
