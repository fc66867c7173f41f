//! Mapping of objects to Merkle leaves and their contribution to a leaf's sum.
//!
//! This is part of the on-disk format: the write path maintains the sums, and trees are never rebuilt. Golden tests pin
//! the arithmetic; changing it would require a new keyspace.

use crate::protocol::types::{Digest, Token};

/// Number of leaves per tree.
pub const LEAVES: usize = 256;

/// Returns a key's leaf: the eight token bits after those that select the partition.
#[must_use]
pub(crate) fn leaf_of(token: Token, partition_bits: u32) -> u8 {
    (token.0.checked_shl(partition_bits).unwrap_or(0) >> 56) as u8
}

/// Returns an object's contribution to its leaf: the first 16 bytes, little-endian, of the BLAKE3 hash of its stored
/// key and digest.
///
/// A leaf is the wrapping sum of these elements, so a write can update it without reading the leaf's other keys.
#[must_use]
pub fn leaf_element(stored: &[u8], digest: &Digest) -> u128 {
    // Copying the input costs less than an incremental hash.
    let hash = blake3::hash(&[stored, &digest.0].concat());
    let mut half = [0; 16];
    half.copy_from_slice(&hash.as_bytes()[..16]);
    u128::from_le_bytes(half)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaf_indices_match_golden_values() {
        let leaves = |bits| [0, 0x1234_5678_9abc_def0, u64::MAX].map(|token| leaf_of(Token(token), bits));
        assert_eq!(leaves(0), [0x00, 0x12, 0xff]);
        assert_eq!(leaves(4), [0x00, 0x23, 0xff]);
        assert_eq!(leaves(10), [0x00, 0xd1, 0xff]);
        assert_eq!(leaves(64), [0, 0, 0]);
    }

    #[test]
    fn leaf_elements_match_golden_values() {
        assert_eq!(leaf_element(b"", &Digest([0; 16])), 187_865_834_431_272_200_187_033_854_712_991_412_965);
        assert_eq!(
            leaf_element(b"\0\0\0\x07\x01b\0\0\0\0\0\0\0\x01key", &Digest(*b"0123456789abcdef")),
            326_775_342_588_618_969_089_961_757_783_816_030_719
        );
    }
}
