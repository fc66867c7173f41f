//! Tracks the placement class under which each bucket is indexed in each partition's Merkle trees.
//!
//! A placement class identifies the replica positions that store a bucket, and anti-entropy compares one tree per
//! class. Changing a bucket's N changes its class, so its objects must move between trees. The move is atomic per
//! partition, and happens with the first write under the new class or at a background worker's request. The recorded
//! class therefore always matches the stored leaves.
//!
//! Class 0, the cluster default, is not recorded, so there is at most one entry per configured bucket and partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::index::index_digest;
use super::place::{Place, leaf_key, name_of};
use super::shard::Shard;
use super::{Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::merkle::leaf_element;
use crate::protocol::ring::Grid;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId};

const PREFIX: &[u8] = b"merkle/class/";
const END: &[u8] = b"merkle/class0";

/// Returns the partition and bucket prefix of a storage key.
pub(super) fn bucket_prefix_of(stored: &Bytes) -> Bytes {
    let bucket = stored.get(4).map_or(0, |len| usize::from(*len));
    stored.slice(..stored.len().min(5 + bucket))
}

/// Builds the storage key prefix of a bucket in a partition.
pub(super) fn bucket_prefix(partition: PartitionId, bucket: &Bucket) -> Bytes {
    let (name, at) = (bucket.as_str().as_bytes(), partition.0.to_be_bytes());
    [&at[..], &[u8::try_from(name.len()).unwrap_or(u8::MAX)], name].concat().into()
}

/// Loads the non-default placement classes, by bucket prefix.
pub(super) fn load_classes(storage: &dyn Storage) -> Result<BTreeMap<Bytes, u16>, StorageError> {
    let mut recorded = BTreeMap::new();
    for entry in storage.scan(Keyspace::Meta, Included(PREFIX), Excluded(END)) {
        let (key, value) = entry?;
        if let Ok(class) = <[u8; 2]>::try_from(&value[..]) {
            recorded.insert(key.slice(PREFIX.len()..), u16::from_be_bytes(class));
        }
    }
    Ok(recorded)
}

/// The placement class of each bucket prefix.
#[derive(Debug, Default)]
pub(super) struct Classes(Mutex<BTreeMap<Bytes, u16>>);

impl Classes {
    pub(super) const fn new(recorded: BTreeMap<Bytes, u16>) -> Self {
        Self(Mutex::new(recorded))
    }

    /// Returns whether all buckets use the default class.
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns the placement class of a bucket prefix.
    pub(super) fn of(&self, front: &Bytes) -> u16 {
        self.0.lock().get(front).copied().unwrap_or(0)
    }

    /// Returns the placement classes that may be in use in a partition.
    pub(super) fn in_partition(&self, partition: PartitionId) -> BTreeSet<u16> {
        let front = partition.0.to_be_bytes();
        let recorded = self.0.lock();
        let others = recorded.range(Bytes::copy_from_slice(&front)..).take_while(|(key, _)| key.starts_with(&front));
        others.map(|(_, class)| *class).chain([0]).collect()
    }

    /// Adds to `batch` the changes that move a bucket prefix to the Merkle tree of `class`. Does nothing if the index
    /// is unreadable.
    pub(super) fn reclassify(&self, storage: &dyn Storage, grid: Grid, front: &Bytes, class: u16, batch: &mut Batch) {
        let before = self.of(front);
        if before == class {
            return;
        }
        let mut sums: BTreeMap<(u32, u8), u128> = BTreeMap::new();
        let end = prefix_end(front);
        let to = end.as_deref().map_or(Unbounded, Excluded);
        for entry in storage.scan(Keyspace::Index, Included(front), to) {
            let Ok((stored, entry)) = entry else { return };
            if let (Some((digest, hour)), Some((id, generation))) = (index_digest(&entry), name_of(&stored)) {
                let leaf = Place::of(grid, &id, generation).leaf;
                let sum = sums.entry((hour, leaf)).or_default();
                *sum = sum.wrapping_add(leaf_element(&stored, &digest));
            }
        }
        let partition = front.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        for ((hour, leaf), sum) in sums {
            let at = |class| leaf_key(PartitionId(partition), class, hour, leaf);
            batch.add(Keyspace::Merkle, at(before), sum.wrapping_neg());
            batch.add(Keyspace::Merkle, at(class), sum);
        }
        let key = [PREFIX, front].concat();
        if class == 0 {
            batch.delete(Keyspace::Meta, key);
            self.0.lock().remove(front);
        } else {
            batch.put(Keyspace::Meta, key, class.to_be_bytes().to_vec());
            self.0.lock().insert(front.clone(), class);
        }
    }
}

/// Returns the smallest key above all keys with this prefix, if one exists.
pub(super) fn prefix_end(front: &[u8]) -> Option<Vec<u8>> {
    let last = front.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut after = front[..=last].to_vec();
    after[last] += 1;
    Some(after)
}

impl Shard {
    pub(super) fn grid(&self) -> Grid {
        Grid::new(self.partitions).unwrap_or_default()
    }
}

impl Replica {
    /// Returns the buckets whose placement class in this partition differs from `wanted`.
    pub async fn misclassified_buckets(
        &self,
        partition: PartitionId,
        wanted: Arc<BTreeMap<Bucket, u16>>,
    ) -> Result<Vec<Bucket>, ReplicaError> {
        self.run(partition, move |shard| {
            let elsewhere =
                wanted.iter().filter(|(bucket, class)| shard.classes.of(&bucket_prefix(partition, bucket)) != **class);
            elsewhere.map(|(bucket, _)| bucket.clone()).collect()
        })
        .await
    }

    /// Moves a bucket's objects in a partition to the Merkle tree of placement class `class`, if necessary.
    pub async fn reclassify(&self, partition: PartitionId, bucket: &Bucket, class: u16) -> Result<(), ReplicaError> {
        let front = bucket_prefix(partition, bucket);
        self.run(partition, move |shard| {
            let mut batch = Batch::new();
            shard.classes.reclassify(&*shard.storage, shard.grid(), &front, class, &mut batch);
            if batch.is_empty() {
                return Ok(());
            }
            shard.storage.commit(batch, Durability::Os).map(|_| ()).map_err(|error| {
                shard.enter_read_only(&error);
                ReplicaError::ReadOnly(error.to_string())
            })
        })
        .await?
    }
}
