//! Local reads for anti-entropy: a partition's Merkle leaves and the keys under them.
//!
//! They run on the reader threads, so they never delay a commit. A write during a read can cause a spurious difference,
//! which is harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use tracing::warn;

use super::last_writes::LastWrites;
use super::recent::RecentWrites;
use crate::dynamo::replica::index::index_digest;
use crate::dynamo::replica::place::{leaf_key, leaf_of_key, parse_leaf_key, range_of};
use crate::dynamo::replica::upkeep::class::{Classes, bucket_prefix_of};
use crate::dynamo::replica::upkeep::leaves::decode_sum;
use crate::dynamo::replica::{Recovery, ReplicaError};
use crate::platform::storage::{Keyspace, Storage};
use crate::protocol::merkle::{
    Candidates, CompareParams, LeafSet, MerkleEntry, MerkleReadPlan, MerkleReadResult, MerkleScan, NO_EXPIRY_HOUR,
    Slice, SliceBudget, SliceBuilder, SliceRange, Tree, first_hour,
};
use crate::protocol::types::PartitionId;
use crate::protocol::types::sync::Mutex;

/// Maximum Merkle trees read per job.
const TREES: usize = 16;
/// Maximum keys scanned per job. Point reads on the same thread wait for it.
const CHUNK: usize = 1024;

/// What a shard knows about its keys besides their index entries.
#[derive(Clone)]
pub(in crate::dynamo::replica) struct KeyFacts {
    pub(in crate::dynamo::replica) classes: Arc<Classes>,
    pub(in crate::dynamo::replica) recent: Arc<Mutex<RecentWrites>>,
    pub(in crate::dynamo::replica) last_writes: Arc<Mutex<LastWrites>>,
}

/// A receiver of one partition's keys, in key order.
trait KeySink: Send + 'static {
    /// Returns false to end the scan before this key.
    fn advance(&mut self, stored: &Bytes) -> bool;
    fn needs_leaf(&self, partition: PartitionId, leaf: u8) -> bool;
    fn offer(&mut self, partition: PartitionId, entry: &MerkleEntry);
}

impl KeySink for MerkleScan {
    fn advance(&mut self, _: &Bytes) -> bool {
        true
    }

    fn needs_leaf(&self, _: PartitionId, leaf: u8) -> bool {
        self.needs_leaf(leaf)
    }

    fn offer(&mut self, _: PartitionId, entry: &MerkleEntry) {
        self.offer(entry);
    }
}

impl KeySink for SliceBuilder {
    fn advance(&mut self, stored: &Bytes) -> bool {
        self.advance(stored)
    }

    fn needs_leaf(&self, partition: PartitionId, leaf: u8) -> bool {
        self.needs_leaf(partition, leaf)
    }

    fn offer(&mut self, partition: PartitionId, entry: &MerkleEntry) {
        self.offer(partition, entry);
    }
}

/// The keys of a partition in `(after, through]`. The bounds may lie in other partitions.
#[derive(Clone)]
struct KeySpan {
    partition: PartitionId,
    after: Bytes,
    through: Option<Bytes>,
}

impl<'a> Recovery<'a> {
    /// Returns the earliest expiry hour that anti-entropy still compares, by this node's clock.
    pub(crate) fn first_hour(self) -> u32 {
        first_hour(self.replica.now())
    }

    /// Returns the partitions' Merkle trees, omitting unsynced or unreadable partitions.
    pub(crate) async fn trees(
        self,
        partitions: &[PartitionId],
        params: &CompareParams,
    ) -> Result<Vec<(PartitionId, Tree)>, ReplicaError> {
        let comparable: Vec<PartitionId> = partitions.iter().copied().filter(|at| self.can_compare(*at)).collect();
        let mut trees = BTreeMap::new();
        for some in comparable.chunks(TREES) {
            let requested = some.to_vec();
            let params = params.clone();
            let read = move |storage: &dyn Storage| -> Vec<(PartitionId, Tree)> {
                requested.into_iter().filter_map(|at| Some((at, read_tree_or_warn(storage, at, &params)?))).collect()
            };
            trees.extend(self.replica.run_read(some[0], read).await?);
        }
        Ok(trees.into_iter().collect())
    }

    /// Reads the tree and keys that one anti-entropy step needs, or `None` if the partition is unsynced. Any node below
    /// the leaves takes a scan of the whole partition.
    pub(crate) async fn merkle_scan(
        self,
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
            read.tree =
                Some(self.replica.run_read(partition, move |storage| read_tree(storage, partition, &params)).await??);
        }
        if !wanted.nodes.is_empty() {
            let span = KeySpan { partition, after: Bytes::new(), through: None };
            let (survey, result) = self.scan_keys(span, wanted.start_scan(params)).await?;
            result?;
            read.survey = Some(survey);
        }
        Ok(Some(read))
    }

    /// Returns about `max_bytes` of the keys that this node wrote last under some leaves.
    pub(crate) fn last_written(self, partition: PartitionId, leaves: LeafSet, max_bytes: usize) -> BTreeSet<Bytes> {
        self.key_facts(partition).last_writes.lock().under(partition, leaves, max_bytes)
    }

    /// Looks up `keys` and the sum of their `leaves`. Returns `None` if this node cannot compare the partition.
    pub(crate) async fn read_candidates(
        self,
        partition: PartitionId,
        leaves: LeafSet,
        keys: BTreeSet<Bytes>,
        params: &CompareParams,
    ) -> Result<Option<Candidates>, ReplicaError> {
        if !self.can_compare(partition) || self.first_hour() > params.first {
            return Ok(None);
        }

        let replica = self.replica.clone();
        let params = params.clone();
        let read = move |storage: &dyn Storage| -> Result<Candidates, ReplicaError> {
            let tree = read_tree(storage, partition, &params)?;
            let mut entries = BTreeMap::new();
            for stored in keys {
                replica.inner.metrics.upkeep.repair_scanned.inc();
                let indexed = storage.get(Keyspace::Index, &stored)?;
                let found = indexed.zip(leaf_of_key(replica.inner.grid, &stored));
                let entry = found
                    .and_then(|(indexed, leaf)| replica.recovery().entry(partition, stored.clone(), leaf, &indexed));
                entries.insert(stored, entry);
            }
            Ok(Candidates::new(&params, &tree, leaves, entries))
        };
        self.replica.run_read(partition, read).await?.map(Some)
    }

    /// Scans as much of `range` as the budget allows. The slice omits unsynced or unreadable partitions.
    pub(crate) async fn read_slice(
        self,
        range: &SliceRange,
        params: &CompareParams,
        budget: SliceBudget,
    ) -> Result<Slice, ReplicaError> {
        let mut builder = SliceBuilder::new(params, range.clone(), budget);
        for partition in range.leaves.keys().copied() {
            if builder.is_full() {
                break;
            }
            if !self.can_compare(partition) {
                builder.skip(partition);
                continue;
            }
            let span = KeySpan { partition, after: range.after.clone(), through: range.through.clone() };
            let (filled, result) = self.scan_keys(span, builder).await?;
            builder = filled;
            if let Err(error) = result {
                warn!(%partition, fault = %error, "cannot read the key index; anti-entropy skips this partition");
                builder.skip(partition);
            }
        }
        Ok(builder.finish())
    }

    /// Passes the keys of `span` to `sink`, in chunks so that client reads can interleave. The inner error means that
    /// the index is unreadable.
    async fn scan_keys<S: KeySink>(
        self,
        mut span: KeySpan,
        mut sink: S,
    ) -> Result<(S, Result<(), ReplicaError>), ReplicaError> {
        loop {
            let chunk = span.clone();
            let replica = self.replica.clone();
            let job = move |storage: &dyn Storage| {
                let next = replica.recovery().scan_chunk(storage, &chunk, &mut sink);
                (sink, next)
            };
            let (filled, next) = self.replica.run_read(span.partition, job).await?;
            sink = filled;
            match next {
                Ok(Some(last)) => span.after = last,
                end => return Ok((sink, end.map(drop))),
            }
        }
    }

    /// Passes one chunk of keys to `sink`, and returns the key to resume after.
    fn scan_chunk(
        self,
        storage: &dyn Storage,
        span: &KeySpan,
        sink: &mut impl KeySink,
    ) -> Result<Option<Bytes>, ReplicaError> {
        let KeySpan { partition, after, through } = span;
        let (first, end) = range_of(*partition);
        // No key is just a partition number, so it can be excluded too.
        let after = after.max(&first);
        let is_before_end = |key: &Bytes| end.as_ref().is_none_or(|end| key < end);
        if !is_before_end(after) || through.as_ref().is_some_and(|through| through <= after) {
            return Ok(None);
        }

        let to = match through {
            Some(through) if is_before_end(through) => Included(&through[..]),
            _ => end.as_deref().map_or(Unbounded, Excluded),
        };

        let mut next = None;
        for (count, entry) in (1..=CHUNK).zip(storage.scan(Keyspace::Index, Excluded(&after[..]), to)) {
            let (stored, entry) = entry?;
            if !sink.advance(&stored) {
                return Ok(None);
            }
            self.replica.inner.metrics.upkeep.repair_scanned.inc();
            next = (count == CHUNK).then(|| stored.clone());

            let leaf = leaf_of_key(self.replica.inner.grid, &stored).filter(|leaf| sink.needs_leaf(*partition, *leaf));
            if let Some(entry) = leaf.and_then(|leaf| self.entry(*partition, stored, leaf, &entry)) {
                sink.offer(*partition, &entry);
            }
        }
        Ok(next)
    }

    /// Completes a key's index entry for a comparison, unless it is malformed.
    fn entry(self, partition: PartitionId, stored: Bytes, leaf: u8, indexed: &[u8]) -> Option<MerkleEntry> {
        let (digest, hour) = index_digest(indexed)?;
        let facts = self.key_facts(partition);
        let class = facts.classes.of(&bucket_prefix_of(&stored));
        let is_fresh = facts.recent.lock().has(self.replica.inner.clock.now(), &stored);
        Some(MerkleEntry { stored, digest, leaf, class, hour, is_fresh })
    }

    pub(in crate::dynamo::replica) fn key_facts(self, partition: PartitionId) -> &'a KeyFacts {
        &self.replica.inner.key_facts[partition.0 as usize % self.replica.inner.key_facts.len()]
    }

    /// Returns whether the partition counts toward quorums, and its buckets are in the right Merkle trees.
    fn can_compare(self, partition: PartitionId) -> bool {
        self.replica.can_serve_partition(partition) && !self.key_facts(partition).classes.is_moving(partition)
    }
}

fn read_tree(storage: &dyn Storage, partition: PartitionId, params: &CompareParams) -> Result<Tree, ReplicaError> {
    let mut tree = Tree::new();
    for class in &params.classes {
        let from = leaf_key(partition, *class, params.first, 0);
        let to = leaf_key(partition, *class, NO_EXPIRY_HOUR, u8::MAX);
        for leaf in storage.scan(Keyspace::Merkle, Included(&from[..]), Included(&to[..])) {
            let (key, sum) = leaf?;
            let Some((_, hour, leaf)) = parse_leaf_key(&key) else { continue };
            tree.add(params, *class, hour, leaf, decode_sum(&sum));
        }
    }
    Ok(tree)
}

fn read_tree_or_warn(storage: &dyn Storage, partition: PartitionId, params: &CompareParams) -> Option<Tree> {
    read_tree(storage, partition, params)
        .inspect_err(
            |error| warn!(%partition, fault = %error, "cannot read the Merkle tree; anti-entropy skips this partition"),
        )
        .ok()
}
