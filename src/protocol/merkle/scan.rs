//! Single-pass scan of a partition's keys for selected tree nodes.
//!
//! For each node it computes the children's sums, and lists the keys if there are few. Keys may arrive in any order. A
//! node whose list would exceed the [`MAX_SCAN_BYTES`] budget is flagged instead.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::leaf::{LEAVES, leaf_element};
use super::messages::{CompareParams, KeyFingerprint};
use super::node::{MAX_DEPTH, MerkleNode, Position};
use super::salt::{EXCLUDED, Salt};
use super::tree::Tree;
use crate::protocol::types::{Digest, PartitionId};

/// Maximum bytes of keys buffered by a scan, including per-key overhead.
pub(crate) const MAX_SCAN_BYTES: usize = 4 << 20;
const PER_KEY_OVERHEAD: usize = 64;

/// Key index entry, the input of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MerkleEntry {
    /// The stored key.
    pub(crate) stored: Bytes,
    /// The object's digest.
    pub(crate) digest: Digest,
    /// The key's Merkle leaf.
    pub(crate) leaf: u8,
    /// Placement class under which the key is indexed.
    pub(crate) class: u16,
    /// Expiry hour under which the key is indexed.
    pub(crate) hour: u32,
    /// Whether the key is excluded because it was written so recently that replication may be in flight.
    pub(crate) is_fresh: bool,
}

/// Data to read from one partition for a comparison step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MerkleReadPlan {
    /// The partition.
    pub(crate) partition: PartitionId,
    /// Whether the partition's stored leaves are needed.
    pub(crate) tree: bool,
    /// Tree nodes whose keys must be scanned, each with the maximum number to list. Empty if no scan is needed.
    pub(crate) nodes: Vec<(MerkleNode, usize)>,
}

/// Data read for a [`MerkleReadPlan`].
#[derive(Clone, Debug, Default)]
pub(crate) struct MerkleReadResult {
    /// Stored leaves included in the comparison, if requested.
    pub(crate) tree: Option<Tree>,
    /// Completed scan of the partition's keys, if requested.
    pub(crate) survey: Option<MerkleScan>,
}

#[derive(Clone, Debug)]
pub(super) struct ScannedKey {
    pub(super) fingerprint: KeyFingerprint,
    pub(super) stored: Bytes,
}

/// A key with its hashes under one salt.
#[derive(Debug)]
pub(super) struct HashedKey {
    pub(super) position: Position,
    pub(super) stored: Bytes,
    element: u128,
    fingerprint: KeyFingerprint,
}

impl HashedKey {
    pub(super) fn new(salt: &Salt, entry: &MerkleEntry) -> Self {
        let element = leaf_element(&entry.stored, &entry.digest);
        let (path, key) = salt.key(&entry.stored);
        let fingerprint =
            KeyFingerprint { key, element: if entry.is_fresh { EXCLUDED } else { salt.element(element) } };
        Self { position: Position::new(entry.leaf, path), stored: entry.stored.clone(), element, fingerprint }
    }
}

/// Key list of a scanned tree node.
#[derive(Clone, Debug)]
pub(super) enum Keys {
    /// The complete list.
    Listed(Vec<ScannedKey>),
    /// The node exceeds its key limit.
    TooMany,
    /// The scan's memory budget ran out.
    OverBudget,
}

/// Scan result for one tree node.
#[derive(Clone, Debug)]
pub(super) struct ScannedNode {
    pub(super) children: [u128; 4],
    pub(super) keys: Keys,
    max_keys: usize,
}

/// Accumulator of child sums and key lists for selected tree nodes.
#[derive(Clone, Debug)]
pub(crate) struct MerkleScan {
    terms: CompareParams,
    salt: Salt,
    nodes: BTreeMap<MerkleNode, ScannedNode>,
    depths: Vec<u32>,
    leaves: [bool; LEAVES],
    bytes_left: usize,
}

impl MerkleReadPlan {
    /// Creates an empty scan for the planned nodes.
    #[must_use]
    pub(crate) fn start_scan(&self, params: &CompareParams) -> MerkleScan {
        MerkleScan::new(params, &self.nodes, MAX_SCAN_BYTES)
    }
}

impl MerkleScan {
    pub(super) fn new(params: &CompareParams, nodes: &[(MerkleNode, usize)], capacity: usize) -> Self {
        let mut leaves = [false; LEAVES];
        nodes.iter().for_each(|(node, _)| leaves[node.leaves()].fill(true));
        let mut depths: Vec<u32> = nodes.iter().map(|(node, _)| node.depth()).collect();
        depths.sort_unstable();
        depths.dedup();
        let empty = |max: usize| ScannedNode { children: [0; 4], keys: Keys::Listed(Vec::new()), max_keys: max };
        let nodes = nodes.iter().map(|(node, max)| (*node, empty(*max))).collect();
        Self { terms: params.clone(), salt: params.salt(), nodes, depths, leaves, bytes_left: capacity }
    }

    /// Returns whether the scan needs keys from this leaf. The caller may skip other leaves.
    #[must_use]
    pub(crate) const fn needs_leaf(&self, leaf: u8) -> bool {
        self.leaves[leaf as usize]
    }

    /// Adds a key if the comparison includes it and it belongs to a selected node.
    pub(crate) fn offer(&mut self, entry: &MerkleEntry) {
        if !self.needs_leaf(entry.leaf) || !self.terms.includes(entry.class, entry.hour) {
            return;
        }
        let key = HashedKey::new(&self.salt, entry);
        for depth in &self.depths {
            if let Some(node) = self.nodes.get_mut(&key.position.at(*depth)) {
                node.add(*depth, &key, &mut self.bytes_left);
            }
        }
    }

    /// Completes the scan from keys that are already grouped by node.
    pub(super) fn fill<'a>(&mut self, keys_of: impl Fn(MerkleNode) -> &'a [HashedKey]) {
        for (id, node) in &mut self.nodes {
            keys_of(*id).iter().for_each(|key| node.add(id.depth(), key, &mut self.bytes_left));
        }
    }

    pub(super) fn node(&self, node: MerkleNode) -> Option<&ScannedNode> {
        self.nodes.get(&node)
    }
}

const fn memory_cost(stored: &Bytes) -> usize {
    stored.len() + PER_KEY_OVERHEAD
}

impl ScannedNode {
    fn add(&mut self, depth: u32, key: &HashedKey, capacity: &mut usize) {
        if depth < MAX_DEPTH {
            let child = &mut self.children[key.position.at(depth + 1).index()];
            *child = child.wrapping_add(key.element);
        }
        self.list(key.fingerprint, &key.stored, capacity);
    }

    fn list(&mut self, fingerprint: KeyFingerprint, stored: &Bytes, capacity: &mut usize) {
        let Keys::Listed(keys) = &mut self.keys else { return };
        let full = keys.len() >= self.max_keys;
        if !full && memory_cost(stored) <= *capacity {
            *capacity -= memory_cost(stored);
            keys.push(ScannedKey { fingerprint, stored: stored.clone() });
        } else {
            *capacity += keys.iter().map(|key| memory_cost(&key.stored)).sum::<usize>();
            self.keys = if full { Keys::TooMany } else { Keys::OverBudget };
        }
    }
}
