//! Addressing of Merkle tree nodes. Each has four children, and the 256 leaves are at depth 4.
//!
//! Only leaves are stored. A node above them is the sum of its leaves. A large leaf that differs is split on demand by
//! a salted hash of its keys, so the traffic needed to find a difference does not depend on leaf size.

use std::ops::Range;

use super::leaf::LEAVES;

/// The depth of the leaves.
pub(crate) const LEAF_DEPTH: u32 = 4;
/// Maximum depth, which uses 32 hash bits below a leaf.
pub(crate) const MAX_DEPTH: u32 = LEAF_DEPTH + 16;

/// ID of a tree node: a leading 1 bit, then two bits per level below the root.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MerkleNode(u64);

/// A key's position in the tree: the ID of its node at [`MAX_DEPTH`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Position(u64);

impl Position {
    pub(super) fn new(leaf: u8, path: u32) -> Self {
        Self(1 << 40 | u64::from(leaf) << 32 | u64::from(path))
    }

    /// Returns the node at `depth` that contains this position.
    pub(super) const fn at(self, depth: u32) -> MerkleNode {
        MerkleNode(self.0 >> (2 * (MAX_DEPTH - depth)))
    }
}

impl MerkleNode {
    /// Root node, which spans the whole partition.
    pub(crate) const ROOT: Self = Self(1);

    /// Decodes a node ID, or returns `None` if it is invalid.
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        let zeros = number.leading_zeros();
        if number != 0 && zeros % 2 == 1 && (63 - zeros) / 2 <= MAX_DEPTH { Some(Self(number)) } else { None }
    }

    /// Returns the node's ID as sent on the wire.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Returns the number of levels below the root.
    #[must_use]
    pub const fn depth(self) -> u32 {
        (63 - self.0.leading_zeros()) / 2
    }

    /// Returns whether the node is above the leaves, so that its children can be summed without scanning keys.
    #[must_use]
    pub(crate) const fn is_above_leaves(self) -> bool {
        self.depth() < LEAF_DEPTH
    }

    /// Returns the four children in order, or `None` at the maximum depth.
    #[must_use]
    pub const fn children(self) -> Option<[Self; 4]> {
        let first = self.0 << 2;
        if self.depth() == MAX_DEPTH {
            None
        } else {
            Some([Self(first), Self(first + 1), Self(first + 2), Self(first + 3)])
        }
    }

    /// Returns the node's index among its parent's children.
    pub(super) const fn index(self) -> usize {
        (self.0 & 3) as usize
    }

    /// Returns the leaves that the node spans, or the leaf that contains it.
    #[must_use]
    pub fn leaves(self) -> Range<usize> {
        let depth = self.depth();
        let path = self.0 ^ 1 << (2 * self.depth());
        let span = LEAVES >> (2 * depth.min(LEAF_DEPTH));
        let first = (path >> (2 * depth.saturating_sub(LEAF_DEPTH))) as usize * span;
        first..first + span
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn invalid_node_ids_are_rejected() {
        for number in [0, 2, 3, 8, 1 << 42, u64::MAX] {
            assert_eq!(MerkleNode::new(number), None, "{number}");
        }
        assert_eq!(MerkleNode::new(1), Some(MerkleNode::ROOT));
        assert_eq!(MerkleNode::new(1 << 40).map(MerkleNode::depth), Some(MAX_DEPTH));
        assert_eq!(MerkleNode::new(1 << 40).and_then(MerkleNode::children), None);
        assert_eq!(MerkleNode::ROOT.leaves(), 0..LEAVES);
    }

    proptest! {
        #[test]
        fn key_belongs_to_exactly_one_child_at_each_depth(leaf: u8, path: u32, depth in 0..MAX_DEPTH) {
            let position = Position::new(leaf, path);
            let node = position.at(depth);
            let below = position.at(depth + 1);
            prop_assert_eq!(MerkleNode::new(node.number()), Some(node));
            prop_assert_eq!(node.depth(), depth);
            prop_assert!(node.leaves().contains(&usize::from(leaf)));
            prop_assert_eq!(node.children().unwrap()[below.index()], below);
            prop_assert_eq!(node.children().unwrap().iter().filter(|child| **child == below).count(), 1);
            let under: usize = node.children().unwrap().iter().map(|child| child.leaves().len()).sum();
            prop_assert_eq!(under, if depth < LEAF_DEPTH { node.leaves().len() } else { 4 });
        }
    }
}
