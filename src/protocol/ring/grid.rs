//! Division of the ring of 2^64 tokens into Q equal partitions (Dynamo paper, strategy 3).
//!
//! Placement, Merkle trees, transfers and backups share this grid. It is fixed at cluster bootstrap.

use std::ops::RangeInclusive;

use thiserror::Error;

use crate::protocol::types::{PartitionId, Token};

/// Division of the token ring into Q = 2^bits equal partitions.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Grid {
    bits: u32,
}

/// Error for an unsupported number of partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the number of partitions must be a power of two from 1 to {max}, got {0}", max = Grid::MAX)]
pub struct InvalidGrid(pub u32);

impl Grid {
    /// Default number of partitions.
    pub const DEFAULT: u32 = 1024;
    /// Maximum number of partitions.
    pub const MAX: u32 = 65_536;

    /// Creates a grid of `q` partitions.
    pub const fn new(q: u32) -> Result<Self, InvalidGrid> {
        if q.is_power_of_two() && q <= Self::MAX { Ok(Self { bits: q.trailing_zeros() }) } else { Err(InvalidGrid(q)) }
    }

    /// Returns the number of partitions.
    #[must_use]
    pub const fn q(self) -> u32 {
        1 << self.bits
    }

    /// Returns a token's partition, given by its upper bits.
    #[must_use]
    pub const fn partition(self, token: Token) -> PartitionId {
        // Shift in two steps, because a single shift by 64 bits (Q = 1) would overflow.
        PartitionId((token.0 >> 1 >> (63 - self.bits)) as u32)
    }

    /// Returns a partition's token range.
    ///
    /// # Panics
    /// If the grid has no such partition.
    #[must_use]
    pub const fn range(self, partition: PartitionId) -> RangeInclusive<Token> {
        assert!(partition.0 < self.q(), "no such partition");
        let low = 63 - self.bits;
        let first = (partition.0 as u64) << low << 1;
        Token(first)..=Token(first | (((1 << low) - 1) << 1 | 1))
    }

    /// Iterates over all partitions in order.
    pub fn partitions(self) -> impl ExactSizeIterator<Item = PartitionId> + Clone {
        (0..self.q()).map(PartitionId)
    }
}

impl Default for Grid {
    fn default() -> Self {
        Self { bits: Self::DEFAULT.trailing_zeros() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn q_is_a_power_of_two_up_to_65536() {
        for bad in [0, 3, 1000, 65_537, 131_072] {
            assert_eq!(Grid::new(bad), Err(InvalidGrid(bad)));
        }
        assert_eq!(Grid::new(1024), Ok(Grid::default()));
    }

    #[test]
    fn partitions_cover_the_ring_without_gap_or_overlap() {
        for bits in 0..=16 {
            let grid = Grid::new(1 << bits).unwrap();
            let mut next = Some(0u64);
            for partition in grid.partitions() {
                let range = grid.range(partition);
                assert_eq!(next, Some(range.start().0));
                next = range.end().0.checked_add(1);
            }
            assert_eq!(next, None, "the last partition ends the ring");
        }
    }

    #[test]
    fn token_to_partition_mapping_is_stable() {
        let grid = Grid::default();
        assert_eq!(grid.partition(Token(0xe99f_35dc_dbdd_838a)), PartitionId(934));
        assert_eq!(Grid::new(1).unwrap().partition(Token(u64::MAX)), PartitionId(0));
        assert_eq!(Grid::new(65_536).unwrap().partition(Token(u64::MAX)), PartitionId(65_535));
    }

    proptest! {
        #[test]
        fn a_token_lies_in_its_partition(token: u64, bits in 0u32..=16) {
            let grid = Grid::new(1 << bits).unwrap();
            prop_assert!(grid.range(grid.partition(Token(token))).contains(&Token(token)));
        }
    }
}
