//! A partition's Merkle tree for one comparison: 256 sums over the included placement classes and expiry hours.
//!
//! Leaves are stored per class and hour, so that a comparison can select the shared classes and skip expired hours. The
//! selected leaves are added into a single tree. A key that the replicas index under different classes or hours (after
//! a change of N or TTL) therefore appears as at most one difference.

use std::fmt;

use super::leaf::LEAVES;
use super::messages::CompareParams;
use super::node::MerkleNode;

/// A partition's leaves.
#[derive(Clone, PartialEq, Eq)]
pub struct Tree {
    sums: Box<[u128; LEAVES]>,
}

/// Root hash of a tree: the first 16 bytes of the BLAKE3 hash of its little-endian leaf sums. An empty leaf counts as
/// 0, whether or not it is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Root(pub [u8; 16]);

impl fmt::Display for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Root({self})")
    }
}

impl Default for Tree {
    fn default() -> Self {
        Self { sums: Box::new([0; LEAVES]) }
    }
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tree").field(&self.root()).finish()
    }
}

impl Tree {
    /// Creates an empty tree.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a stored leaf if the comparison includes its class and hour.
    pub fn add(&mut self, params: &CompareParams, class: u16, hour: u32, leaf: u8, sum: u128) {
        if params.includes(class, hour) {
            let local = &mut self.sums[usize::from(leaf)];
            *local = local.wrapping_add(sum);
        }
    }

    /// Computes the root hash.
    #[must_use]
    pub fn root(&self) -> Root {
        let mut hasher = blake3::Hasher::new();
        for sum in self.sums.iter() {
            hasher.update(&sum.to_le_bytes());
        }
        let mut half = [0; 16];
        half.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Root(half)
    }

    pub(super) fn leaf(&self, leaf: u8) -> u128 {
        self.sums[usize::from(leaf)]
    }

    /// Returns the sum of the leaves under `node`, which must be at or above leaf depth.
    pub(super) fn sum(&self, node: MerkleNode) -> u128 {
        self.sums[node.leaves()].iter().fold(0, |sum, leaf| sum.wrapping_add(*leaf))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::merkle::hour::NO_EXPIRY_HOUR;

    fn terms() -> CompareParams {
        CompareParams { salt: 1, width: super::super::FingerprintWidth::Full, first: 10, classes: vec![0, 3] }
    }

    #[test]
    fn roots_match_golden_values() {
        let mut tree = Tree::new();
        assert_eq!(tree.root().to_string(), "b6fb73fc46938c981e2b0b4b1ef282ad");
        tree.add(&terms(), 0, NO_EXPIRY_HOUR, 7, 1);
        assert_eq!(tree.root().to_string(), "c14aa162e32c9bdca1e319f104e3d84c");
        tree.add(&terms(), 0, NO_EXPIRY_HOUR, 7, u128::MAX);
        assert_eq!(tree, Tree::new(), "subtracting an element must restore the empty tree");
    }

    #[test]
    fn tree_sums_only_included_classes_and_hours() {
        let mut tree = Tree::new();
        let mut other = Tree::new();
        tree.add(&terms(), 0, 10, 9, 5);
        tree.add(&terms(), 3, NO_EXPIRY_HOUR, 9, 7);
        tree.add(&terms(), 0, 9, 9, 1000);
        tree.add(&terms(), 1, NO_EXPIRY_HOUR, 9, 1000);
        other.add(&terms(), 3, 11, 9, 12);
        assert_eq!(tree.root(), other.root());
        assert_eq!(tree.sum(MerkleNode::ROOT), 12);
        other.add(&terms(), 3, 11, 10, 12);
        assert_ne!(tree.root(), other.root());
    }
}
