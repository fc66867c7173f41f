//! The keys and bytes of each bucket in one partition.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::scan::Span;
use super::expired::Expired;
use super::rows::generation_prefix;
use crate::dynamo::replica::place::bucket_name_of;
use crate::protocol::causality::Object;
use crate::protocol::types::Bucket;

/// Maximum number of buckets whose sizes are kept in memory for one partition.
pub(super) const MAX_BUCKETS: usize = 10_000;

/// A number of keys that have a value, and the bytes of those keys and values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Size {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl Size {
    pub(super) fn of(stored: &[u8], object: &Object) -> Self {
        let key = &stored[generation_prefix(stored).len()..];
        // Clients cannot delete the records of transactions, so those must not fill a bucket.
        if bucket_name_of(stored).is_some_and(Bucket::is_hidden_name)
            && !key.starts_with(Bucket::PAGE_PREFIX.as_bytes())
        {
            return Self::default();
        }
        // A deleted counter, set or map keeps such siblings.
        if object.siblings().iter().all(|sibling| sibling.was_never_live() || sibling.is_tombstone()) {
            return Self::default();
        }
        let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
        let values = payloads.filter_map(|payload| Some(payload.value.as_ref()?.len())).reduce(|sum, len| sum + len);
        values.map_or_else(Self::default, |values| Self { keys: 1, bytes: (key.len() + values) as u64 })
    }

    /// Packs the size into one number, so that sizes are added and subtracted as wrapping sums.
    pub(super) fn to_sum(self) -> u128 {
        u128::from(self.keys) << 64 | u128::from(self.bytes)
    }

    /// Unpacks a sum. One that damage has made negative counts as zero.
    fn of_sum(sum: u128) -> Self {
        let half = |half: u128| u64::try_from(half as i64).unwrap_or_default();
        Self { keys: half(sum >> 64), bytes: half(sum) }
    }
}

/// One generation of a bucket, as it appears in storage keys.
#[derive(Clone, Copy)]
pub(crate) struct StoredBucket<'a>(pub(crate) &'a [u8]);

impl StoredBucket<'_> {
    pub(crate) fn parse(self) -> Option<(Bucket, u64)> {
        let (name, generation) = self.0.get(1..)?.split_last_chunk()?;
        Some((Bucket::or_hidden(std::str::from_utf8(name).ok()?).ok()?, u64::from_be_bytes(*generation)))
    }
}

/// A copy in memory of a partition's stored sizes.
#[derive(Debug, Default)]
pub(super) struct BucketSizes {
    /// Sums by generation prefix.
    sums: BTreeMap<Bytes, u128>,
    /// Whether a stored size did not fit.
    has_overflowed: bool,
}

impl BucketSizes {
    pub(super) fn prefixes(&self) -> impl Iterator<Item = Bytes> {
        self.sums.keys().cloned()
    }

    /// Returns the sizes without the expired values.
    pub(super) fn without(&self, expired: &Expired) -> impl Iterator<Item = (StoredBucket<'_>, Size)> {
        self.sums.iter().map(|(prefix, sum)| {
            (StoredBucket(&prefix[size_of::<u32>()..]), Size::of_sum(sum.wrapping_sub(expired.sum(prefix))))
        })
    }

    /// Returns whether there is room for a generation whose stored size may not have fitted earlier.
    pub(super) fn must_load(&self, prefix: &[u8]) -> bool {
        self.has_overflowed && self.sums.len() < MAX_BUCKETS && !self.sums.contains_key(prefix)
    }

    /// Adds to a generation's size. Returns whether it is known to be zero now.
    pub(super) fn add(&mut self, prefix: &[u8], change: u128) -> bool {
        let has_room = self.sums.len() < MAX_BUCKETS;
        let sum = match self.sums.get_mut(prefix) {
            Some(sum) => sum,
            None if has_room => self.sums.entry(Bytes::copy_from_slice(prefix)).or_default(),
            None => {
                self.has_overflowed = true;
                return false;
            }
        };
        *sum = sum.wrapping_add(change);
        *sum == 0 && self.sums.remove(prefix).is_some()
    }

    pub(super) fn count_keys(&self, generations: &Span) -> u64 {
        let sums = self.sums.range(generations.after.clone()..generations.end.clone());
        sums.map(|(_, sum)| Size::of_sum(*sum).keys).sum()
    }

    pub(super) fn remove(&mut self, generations: &Span) {
        self.sums.retain(|prefix, _| !generations.contains(prefix));
    }
}
