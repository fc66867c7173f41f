//! Local reads for anti-entropy: a partition's Merkle leaves and the keys under them.
//!
//! They run on the partition's storage thread between batches, so they never see a partial write.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use tracing::warn;

use super::class::bucket_prefix_of;
use super::delete::ScanCursor;
use super::index::index_digest;
use super::place::{Place, leaf_key, name_of, range_of};
use super::shard::Shard;
use super::{Replica, ReplicaError};
use crate::platform::storage::Keyspace;
use crate::protocol::merkle::{
    CompareParams, MerkleEntry, MerkleReadPlan, MerkleReadResult, MerkleScan, NO_EXPIRY_HOUR, Tree, first_hour,
};
use crate::protocol::types::PartitionId;

/// Maximum Merkle trees read per storage job.
const TREES: usize = 16;
/// Maximum keys scanned per storage job.
const CHUNK: usize = 4096;

impl Replica {
    /// Returns the earliest expiry hour that anti-entropy still compares, by this node's clock.
    #[must_use]
    pub fn first_hour(&self) -> u32 {
        first_hour(self.now())
    }

    /// Returns the partitions' Merkle trees, omitting unsynced or unreadable partitions.
    pub async fn trees(
        &self,
        partitions: &[PartitionId],
        params: &CompareParams,
    ) -> Result<Vec<(PartitionId, Tree)>, ReplicaError> {
        let mut by_thread: BTreeMap<u32, Vec<PartitionId>> = BTreeMap::new();
        let threads = u32::try_from(self.inner.queues.len()).unwrap_or(1).max(1);
        for partition in partitions.iter().filter(|partition| self.can_compare(**partition)) {
            by_thread.entry(partition.0 % threads).or_default().push(*partition);
        }
        let mut trees = Vec::with_capacity(partitions.len());
        for some in by_thread.values().flat_map(|group| group.chunks(TREES)) {
            let (requested, terms) = (some.to_vec(), params.clone());
            let read = move |shard: &Shard| -> Vec<(PartitionId, Tree)> {
                requested.into_iter().filter_map(|at| Some((at, shard.tree_or_warn(at, &terms)?))).collect()
            };
            trees.extend(self.run(some[0], read).await?);
        }
        trees.sort_unstable_by_key(|(partition, _)| *partition);
        Ok(trees)
    }

    /// Reads the tree and keys that one anti-entropy step needs, or `None` if the partition is unsynced. Works in
    /// chunks so that client requests can interleave.
    pub async fn merkle_scan(
        &self,
        wanted: MerkleReadPlan,
        params: &CompareParams,
    ) -> Result<Option<MerkleReadResult>, ReplicaError> {
        let partition = wanted.partition;
        if !self.can_compare(partition) {
            return Ok(None);
        }
        let mut read = MerkleReadResult::default();
        if wanted.tree {
            let params = params.clone();
            read.tree = Some(self.run(partition, move |shard| shard.tree(partition, &params)).await??);
        }
        if !wanted.nodes.is_empty() {
            let (mut survey, mut after) = (wanted.start_scan(params), Some(Bytes::new()));
            while let Some(from) = after {
                (survey, after) =
                    self.run(partition, move |shard| shard.merkle_scan(partition, survey, &from)).await??;
            }
            read.survey = Some(survey);
        }
        Ok(Some(read))
    }

    /// Returns whether the startup identity check has passed and the partition is synced.
    fn can_compare(&self, partition: PartitionId) -> bool {
        self.inner.identity.may_vote() && self.inner.health.is_synced(partition)
    }
}

impl Shard {
    fn tree(&self, partition: PartitionId, params: &CompareParams) -> Result<Tree, ReplicaError> {
        let mut tree = Tree::new();
        for class in &params.classes {
            let from = leaf_key(partition, *class, params.first, 0);
            let to = leaf_key(partition, *class, NO_EXPIRY_HOUR, u8::MAX);
            for leaf in self.storage.scan(Keyspace::Merkle, Included(&from[..]), Included(&to[..])) {
                let (key, sum) = leaf.map_err(ReplicaError::from)?;
                let (Some(hour), Some(leaf)) = (key.get(6..10), key.get(10)) else { continue };
                let hour = hour.try_into().map_or(NO_EXPIRY_HOUR, u32::from_be_bytes);
                let sum = sum.as_ref().try_into().map_or(0, u128::from_le_bytes);
                tree.add(params, *class, hour, *leaf, sum);
            }
        }
        Ok(tree)
    }

    fn tree_or_warn(&self, partition: PartitionId, params: &CompareParams) -> Option<Tree> {
        self.tree(partition, params)
            .inspect_err(
                |error| warn!(%partition, fault = %error, "cannot read the Merkle tree; anti-entropy skips this partition"),
            )
            .ok()
    }

    /// Adds one chunk of a partition's keys to `survey` and returns the key to resume after.
    fn merkle_scan(
        &self,
        partition: PartitionId,
        mut survey: MerkleScan,
        after: &Bytes,
    ) -> Result<(MerkleScan, Option<Bytes>), ReplicaError> {
        let (grid, now) = (self.grid(), self.env.clock.now());
        let (first, end) = range_of(partition);
        let from = if after.is_empty() { Included(&first[..]) } else { Excluded(&after[..]) };
        let end = end.as_ref().map_or(Unbounded, |end| Excluded(&end[..]));
        let mut scanned = ScanCursor::default();
        for entry in self.storage.scan(Keyspace::Index, from, end).take(CHUNK) {
            let (stored, entry) = entry.map_err(ReplicaError::from)?;
            scanned.record_key(stored.clone());
            let (Some((digest, hour)), Some((id, generation))) = (index_digest(&entry), name_of(&stored)) else {
                continue;
            };
            let leaf = Place::of(grid, &id, generation).leaf;
            if survey.needs_leaf(leaf) {
                let class = self.classes.of(&bucket_prefix_of(&stored));
                let is_fresh = self.was_written_recently(now, &stored);
                survey.offer(&MerkleEntry { stored, digest, leaf, class, hour, is_fresh });
            }
        }
        Ok((survey, scanned.next(CHUNK)))
    }
}
