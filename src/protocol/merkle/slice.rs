//! Slices: the key ranges in which a comparison descends below the leaves.
//!
//! The index is in key order, but a tree node's keys are spread by hash, so reading any node takes a scan of its whole
//! partition. A comparison therefore first finds the leaves that differ, and then cuts their partitions into key ranges
//! that fit in memory. Each side scans a range once, keeps the keys of those leaves, and answers all of the range's
//! queries from them. One slice spans many small partitions, so those still share their messages.
//!
//! The initiator chooses where a slice ends. The responder has twice its budget, and shortens the slice if that is not
//! enough. Only then is a part of a range scanned again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::leaf::LEAVES;
use super::messages::CompareParams;
use super::node::MerkleNode;
use super::salt::Salt;
use super::scan::{HashedKey, MAX_SCAN_BYTES, MerkleEntry, MerkleReadPlan, MerkleReadResult};
use crate::protocol::types::PartitionId;

/// A set of one tree's leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LeafSet(pub(crate) [u8; LEAVES / 8]);

impl LeafSet {
    pub(crate) const fn insert(&mut self, leaf: u8) {
        self.0[leaf as usize / 8] |= 1 << (leaf % 8);
    }

    pub(crate) const fn contains(&self, leaf: u8) -> bool {
        self.0[leaf as usize / 8] >> (leaf % 8) & 1 == 1
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |leaf| self.contains(*leaf))
    }
}

impl FromIterator<u8> for LeafSet {
    fn from_iter<I: IntoIterator<Item = u8>>(numbers: I) -> Self {
        let mut leaves = Self::default();
        numbers.into_iter().for_each(|leaf| leaves.insert(leaf));
        leaves
    }
}

/// The leaves that differ, by partition.
pub(crate) type DifferingLeaves = BTreeMap<PartitionId, LeafSet>;

/// The stored keys in `(after, through]` that belong to some leaves. A stored key begins with its partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SliceRange {
    pub(crate) leaves: DifferingLeaves,
    pub(crate) after: Bytes,
    /// `None` if the range extends to the end of its last partition.
    pub(crate) through: Option<Bytes>,
}

impl SliceRange {
    /// Returns the range of all keys in `leaves`.
    pub(crate) fn whole(leaves: DifferingLeaves) -> Self {
        Self { leaves, ..Self::default() }
    }

    /// Returns the part of this range after key `last`.
    pub(crate) fn rest_after(mut self, last: Bytes) -> Self {
        self.leaves.retain(|partition, _| Some(*partition) >= partition_of(&last));
        Self { after: last, ..self }
    }

    /// Returns whether ending at key `last` would make the range shorter, but not empty.
    pub(crate) fn can_end_at(&self, last: &Bytes) -> bool {
        let is_inside = self.after < *last && self.through.as_ref().is_none_or(|through| last < through);
        is_inside && partition_of(last).is_some_and(|partition| self.leaves.contains_key(&partition))
    }

    fn end_at(&mut self, last: Bytes) {
        self.leaves.retain(|partition, _| Some(*partition) <= partition_of(&last));
        self.through = Some(last);
    }
}

fn partition_of(stored: &[u8]) -> Option<PartitionId> {
    stored.first_chunk().map(|prefix| PartitionId(u32::from_be_bytes(*prefix)))
}

/// The limits at which a slice ends. It may exceed `bytes` by one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SliceBudget {
    /// Memory for keys.
    pub(crate) bytes: usize,
    /// Index entries to scan, which bounds the time that a request takes.
    pub(crate) entries: usize,
}

impl SliceBudget {
    pub(crate) const INITIATOR: Self = Self { bytes: MAX_SCAN_BYTES / 2, entries: 1 << 17 };
    pub(crate) const RESPONDER: Self = Self { bytes: 2 * Self::INITIATOR.bytes, entries: 2 * Self::INITIATOR.entries };
}

/// Collects a slice from the index entries of a range, which must arrive in key order.
#[derive(Debug)]
pub(crate) struct SliceBuilder {
    slice: Slice,
    salt: Salt,
    budget: SliceBudget,
    scanned: usize,
    last: Bytes,
    is_full: bool,
}

impl SliceBuilder {
    pub(crate) fn new(params: &CompareParams, range: SliceRange, budget: SliceBudget) -> Self {
        let slice = Slice { params: params.clone(), range, keys: BTreeMap::new(), skipped: BTreeSet::new(), bytes: 0 };
        Self { slice, salt: params.salt(), budget, scanned: 0, last: Bytes::new(), is_full: false }
    }

    /// Returns whether the budget has ended the slice before the end of its range.
    pub(crate) const fn is_full(&self) -> bool {
        self.is_full
    }

    /// Moves on to the next key of the index. Returns false if the slice ends before it.
    pub(crate) fn advance(&mut self, stored: &Bytes) -> bool {
        self.is_full |= self.scanned >= self.budget.entries || self.slice.bytes >= self.budget.bytes;
        if !self.is_full {
            self.scanned += 1;
            self.last = stored.clone();
        }
        !self.is_full
    }

    /// Returns whether the slice needs the keys of a leaf.
    pub(crate) fn needs_leaf(&self, partition: PartitionId, leaf: u8) -> bool {
        self.slice.range.leaves.get(&partition).is_some_and(|leaves| leaves.contains(leaf))
    }

    /// Adds the current key, if the comparison includes it.
    pub(crate) fn offer(&mut self, partition: PartitionId, entry: &MerkleEntry) {
        if self.needs_leaf(partition, entry.leaf) && self.slice.params.includes(entry.class, entry.hour) {
            self.slice.bytes += size_of::<HashedKey>() + entry.stored.len();
            self.slice.keys.entry(partition).or_default().push(HashedKey::new(&self.salt, entry));
        }
    }

    /// Records that a partition cannot be compared.
    pub(crate) fn skip(&mut self, partition: PartitionId) {
        self.slice.skipped.insert(partition);
    }

    pub(crate) fn finish(mut self) -> Slice {
        if self.is_full {
            self.slice.range.end_at(self.last);
        }
        for keys in self.slice.keys.values_mut() {
            keys.sort_unstable_by_key(|key| key.position);
            keys.shrink_to_fit();
        }
        self.slice
    }
}

/// One side's keys in a range, as of their scan.
#[derive(Debug)]
pub(crate) struct Slice {
    params: CompareParams,
    range: SliceRange,
    /// In the order of the tree, so that the keys of a node are adjacent.
    keys: BTreeMap<PartitionId, Vec<HashedKey>>,
    skipped: BTreeSet<PartitionId>,
    bytes: usize,
}

impl Slice {
    pub(crate) const fn params(&self) -> &CompareParams {
        &self.params
    }

    pub(crate) const fn range(&self) -> &SliceRange {
        &self.range
    }

    /// Returns the memory that the scan used for keys.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the keys after `last`, because the peer cannot hold its own.
    pub(crate) fn end_at(&mut self, last: Bytes) {
        self.keys.values_mut().for_each(|keys| keys.retain(|key| key.stored <= last));
        self.range.end_at(last);
    }

    /// Reads tree nodes at or below the leaves. Returns `None` if the slice lacks the partition.
    pub(crate) fn read(&self, plan: &MerkleReadPlan) -> Option<MerkleReadResult> {
        if !self.range.leaves.contains_key(&plan.partition) || self.skipped.contains(&plan.partition) {
            return None;
        }
        let keys = self.keys.get(&plan.partition).map_or(&[][..], Vec::as_slice);
        let mut scan = plan.start_scan(&self.params);
        scan.fill(|node: MerkleNode| {
            let from = keys.partition_point(|key| key.position.at(node.depth()) < node);
            let to = keys.partition_point(|key| key.position.at(node.depth()) <= node);
            &keys[from..to]
        });
        Some(MerkleReadResult { tree: None, survey: Some(scan) })
    }
}
