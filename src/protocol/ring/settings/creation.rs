//! Rules for creating a bucket that cannot read the keys which were stored under its name before.
//!
//! That is a cache, a linearizable or mergeable bucket, or one with `order_by` or `group_by`. Its kind or order starts a
//! generation, and so does its delimiter.

use std::collections::BTreeSet;

use super::bucket_id::Generation;
use crate::protocol::ring::{BucketSettings, Chain};
use crate::protocol::types::{Bucket, StoreId};

impl BucketSettings {
    /// Returns whether the bucket cannot use the objects of an unconfigured one.
    pub(super) const fn starts_generation(&self) -> bool {
        self.kind().is_cache() || self.kind().special_mode().is_some() || self.order_by.is_some()
    }

    fn generations_at_creation(&self) -> u64 {
        u64::from(self.starts_generation()) + u64::from(self.delimiter().is_some())
    }

    /// Returns whether the bucket was created since it had the settings `before`, and cannot read the keys of that time.
    pub(crate) fn hides(&self, before: &Self) -> bool {
        !before.is_configured() && self.generations_at_creation() > 0
    }

    /// Returns the generation that the bucket's creation has ended, in each form that it may have had. After a purge, the
    /// result instead holds objects of the bucket's own kind, or none.
    pub(crate) fn replaced_generations(&self) -> Vec<u64> {
        let steps = self.generations_at_creation();
        if steps == 0 {
            return Vec::new();
        }

        let Some(count) = self.generation_count().checked_sub(steps) else { return Vec::new() };
        [false, true].map(|is_wide| Generation { count, delimiter: None, is_wide }.encode()).into()
    }
}

impl Chain {
    /// Returns a region in which the `absent` stores alone could have acknowledged a `local_quorum` write to the bucket.
    /// Stores that have a `quorum` have that in some region too.
    pub(crate) fn region_with_quorum_of(&self, absent: &BTreeSet<StoreId>, bucket: &Bucket) -> Option<&str> {
        for layout in self.live() {
            for partition in layout.grid().partitions() {
                for (region, owners) in layout.owners(partition, layout.settings(bucket)) {
                    let missing = owners.iter().filter(|owner| absent.contains(&layout.member(**owner).store));
                    if 2 * missing.count() > owners.len() {
                        return Some(region);
                    }
                }
            }
        }
        None
    }
}
