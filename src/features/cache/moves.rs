//! The layout version in which each partition of a bucket last changed its owners, or their regions.

use std::sync::Arc;

use crate::protocol::ring::{Chain, Layout};
use crate::protocol::types::{Bucket, PartitionId};

/// A version for each partition. It is too high where this node has not seen the history.
#[derive(Clone)]
pub(super) struct Moves(Arc<[u64]>);

impl Moves {
    /// Returns the moves of a bucket whose history is unknown.
    pub(super) fn unknown(layout: &Layout) -> Self {
        Self(layout.grid().partitions().map(|_| layout.version()).collect())
    }

    /// Adds the moves from `known`, the layout that these describe, to the newest one in `chain`.
    pub(super) fn advance(&self, bucket: &Bucket, known: &Layout, chain: &Chain) -> Self {
        let mut moves = self.clone();
        let mut before = known;
        for version in known.version() + 1..=chain.newest().version() {
            // A layout that this node has skipped may have had any owners.
            let Some(after) = chain.get(version) else { return Self::unknown(chain.newest()) };
            let moved_in = |partition| {
                if has_same_owners_by_region(before, after, bucket, partition) { moves.of(partition) } else { version }
            };
            moves = Self(after.grid().partitions().map(moved_in).collect());
            before = after;
        }
        moves
    }

    pub(super) fn of(&self, partition: PartitionId) -> u64 {
        self.0[partition.0 as usize]
    }

    pub(super) fn latest(&self) -> u64 {
        self.0.iter().copied().max().unwrap_or(0)
    }
}

fn has_same_owners_by_region(before: &Layout, after: &Layout, bucket: &Bucket, partition: PartitionId) -> bool {
    before.has_same_owners(after, bucket, partition)
        && after.owner_stores(bucket, partition).all(|owner| before.region_of(owner) == after.region_of(owner))
}
