//! Counts a partition's tombstones by bucket and age, in memory. After a start they are loaded from the due index.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::dynamo::replica::place::bucket_name_of;
use crate::protocol::types::{Bucket, Wall};

/// Maximum number of age groups per partition.
const MAX_AGE_GROUPS: usize = 64;

/// The number of tombstones in some buckets of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TombstoneCount {
    pub(crate) total: u64,
    /// A lower bound of those past the grace period, because ages are rounded.
    pub(crate) ripe: u64,
    /// Whether the scan has finished. Until then the numbers are too low.
    pub(crate) is_complete: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tombstones {
    /// The last row of the due index that is loaded, or `None` if all are.
    pub(super) loaded_through: Option<Bytes>,
    by_bucket: BTreeMap<Vec<u8>, u64>,
    ages: Ages,
}

impl Tombstones {
    pub(super) fn unloaded() -> Self {
        Self { loaded_through: Some(Bytes::new()), ..Self::default() }
    }

    pub(super) fn is_loaded(&self, row: &Bytes) -> bool {
        self.loaded_through.as_ref().is_none_or(|last| row <= last)
    }

    pub(super) fn add(&mut self, stored: &[u8], grace_start: Wall) {
        let bucket = bucket_name_of(stored).unwrap_or_default();
        match self.by_bucket.get_mut(bucket) {
            Some(count) => *count += 1,
            None => drop(self.by_bucket.insert(bucket.to_vec(), 1)),
        }
        self.ages.add(grace_start);
    }

    pub(super) fn remove(&mut self, stored: &[u8], grace_start: Wall) {
        decrement(&mut self.by_bucket, bucket_name_of(stored).unwrap_or_default());
        self.ages.remove(grace_start);
    }

    pub(super) fn has_bucket_of(&self, stored: &[u8]) -> bool {
        self.by_bucket.contains_key(bucket_name_of(stored).unwrap_or_default())
    }

    pub(super) fn count(&self, before: Wall, includes: impl Fn(&Bucket) -> bool) -> TombstoneCount {
        let is_included = |name: &[u8]| {
            let bucket = std::str::from_utf8(name).ok().and_then(|name| Bucket::or_hidden(name).ok());
            bucket.is_some_and(|bucket| includes(&bucket))
        };
        let total: u64 = self.by_bucket.iter().filter(|(name, _)| is_included(name)).map(|(_, count)| count).sum();
        let excluded = self.by_bucket.values().sum::<u64>() - total;
        let ripe = self.ages.count_through(before).saturating_sub(excluded).min(total);
        TombstoneCount { total, ripe, is_complete: self.loaded_through.is_none() }
    }
}

/// A histogram of times, whose groups widen as needed to bound its size.
#[derive(Clone, Debug, Default)]
struct Ages {
    /// A group spans `2^shift` milliseconds.
    shift: u32,
    groups: BTreeMap<u64, u64>,
}

impl Ages {
    fn add(&mut self, at: Wall) {
        *self.groups.entry(at.0 >> self.shift).or_default() += 1;
        while self.groups.len() > MAX_AGE_GROUPS {
            self.shift += 1;
            for (group, count) in std::mem::take(&mut self.groups) {
                *self.groups.entry(group >> 1).or_default() += count;
            }
        }
    }

    fn remove(&mut self, at: Wall) {
        decrement(&mut self.groups, &(at.0 >> self.shift));
        if self.groups.is_empty() {
            self.shift = 0;
        }
    }

    /// Counts the times in the groups that end no later than `limit`.
    fn count_through(&self, limit: Wall) -> u64 {
        self.groups.range(..limit.0.saturating_add(1) >> self.shift).map(|(_, count)| count).sum()
    }
}

fn decrement<K: Ord + std::borrow::Borrow<Q>, Q: Ord + ?Sized>(counts: &mut BTreeMap<K, u64>, key: &Q) {
    match counts.get_mut(key) {
        Some(1) => drop(counts.remove(key)),
        Some(count) => *count -= 1,
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_stay_bounded_and_never_count_a_later_time() {
        let mut ages = Ages::default();
        let times = || (0..10_000).map(|step| Wall(1_000_000 + 7 * step));
        times().for_each(|at| ages.add(at));
        assert!(ages.groups.len() <= MAX_AGE_GROUPS);
        for limit in (990_000..1_080_000).step_by(1234).map(Wall) {
            let exact = times().filter(|at| *at <= limit).count() as u64;
            assert!((exact.saturating_sub(10_000 / 31)..=exact).contains(&ages.count_through(limit)), "{limit:?}");
        }
        times().for_each(|at| ages.remove(at));
        assert!(ages.groups.is_empty() && ages.shift == 0);
    }
}
