//! The keys and bytes of each bucket in one partition, as the census keeps them.
//!
//! Writes adjust the counts exactly. After a start, the index gives the keys, and the bytes come from the records: from
//! all of a small bucket's, and from a sample of a large one's that thins out as the scan proceeds. The error of a sample
//! does not shrink with the bucket, so one that has lost half of its bytes is counted again.

use std::collections::BTreeMap;

use super::index::{ListVisibility, index_digest, index_visibility};
use super::place::generation_and_key_of;
use crate::protocol::causality::Object;
use crate::protocol::types::Bucket;

/// Maximum number of buckets that are counted in one partition.
const MAX_BUCKETS: usize = 10_000;
/// Number of reads after which a scan samples half as many records.
const READS_PER_HALVING: u64 = 256;
/// Bytes of a record that cost as much as one more read.
const BYTES_PER_READ: u64 = 16 << 10;

/// A number of keys that have a value, and the bytes of those keys and values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Size {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl Size {
    pub(super) fn of(stored: &[u8], object: &Object) -> Self {
        // A deleted counter, set or map keeps such siblings.
        if object.siblings().iter().all(|sibling| sibling.was_never_live() || sibling.is_tombstone()) {
            return Self::default();
        }
        let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
        let values = payloads.filter_map(|payload| Some(payload.value.as_ref()?.len())).reduce(|sum, len| sum + len);
        values.map_or_else(Self::default, |values| Self { keys: 1, bytes: (key_len(stored) + values) as u64 })
    }

    /// Returns what the index alone tells of an object.
    pub(super) fn of_entry(entry: &[u8]) -> Self {
        let has_value = index_visibility(entry).is_some_and(|(_, shown)| shown != ListVisibility::Dead);
        Self { keys: has_value.into(), bytes: 0 }
    }
}

fn key_len(stored: &[u8]) -> usize {
    generation_and_key_of(stored).map_or(0, |(_, key)| key.len())
}

/// Returns the part of a storage key that names its bucket and generation.
fn bucket_part(stored: &[u8]) -> &[u8] {
    stored.get(4..stored.len() - key_len(stored)).unwrap_or_default()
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

#[derive(Debug, Default)]
pub(super) struct BucketSizes(BTreeMap<Box<[u8]>, Counted>);

#[derive(Debug)]
struct Counted {
    size: Size,
    /// The bytes that a sample gave, or zero if the count is exact.
    estimated_bytes: u64,
}

impl BucketSizes {
    pub(super) fn iter(&self) -> impl Iterator<Item = (StoredBucket<'_>, Size)> {
        self.0.iter().map(|(bucket, counted)| (StoredBucket(bucket), counted.size))
    }

    pub(super) fn counts_bucket_of(&self, stored: &[u8]) -> bool {
        self.0.contains_key(bucket_part(stored))
    }

    pub(super) fn forget_bucket_of(&mut self, stored: &[u8]) {
        self.0.remove(bucket_part(stored));
    }

    /// Replaces `old` by `new` in the size of a key's bucket. Returns whether the bucket must be counted again.
    pub(super) fn replace(&mut self, stored: &[u8], old: Size, new: Size) -> bool {
        let bucket = bucket_part(stored);
        let Some(Counted { size, estimated_bytes }) = self.0.get_mut(bucket) else {
            if new.keys > 0 && self.0.len() < MAX_BUCKETS {
                self.0.insert(bucket.into(), Counted { size: new, estimated_bytes: 0 });
            }
            return false;
        };
        size.keys = (size.keys + new.keys).saturating_sub(old.keys);
        size.bytes = (size.bytes + new.bytes).saturating_sub(old.bytes);
        let has_halved = size.bytes < *estimated_bytes / 2;
        if size.keys == 0 {
            self.0.remove(bucket);
        }
        has_halved
    }
}

/// The state of a scan through a partition's buckets, in key order.
#[derive(Clone, Debug, Default)]
pub(super) struct SizeScan {
    sample: Sample,
    /// The samples of earlier buckets that are still to be applied.
    finished: Vec<Sample>,
}

/// A stratified sample of one bucket. Each stratum reads half as large a share of its keys as the one before.
#[derive(Clone, Debug, Default)]
struct Sample {
    /// A storage key of the bucket.
    first_key: Vec<u8>,
    /// The estimate for the earlier strata, and their number.
    earlier: Size,
    halvings: u32,
    stratum: Stratum,
    has_skipped: bool,
    applied: Size,
}

#[derive(Clone, Copy, Debug, Default)]
struct Stratum {
    entries: u64,
    records: u64,
    /// The sum of the records' sizes.
    size: Size,
}

impl Sample {
    fn estimate(&self) -> Size {
        let Stratum { entries, records, size } = self.stratum;
        let scaled = |sum: u64| (sum as f64 * entries as f64 / records.max(1) as f64).round() as u64;
        Size { keys: self.earlier.keys + scaled(size.keys), bytes: self.earlier.bytes + scaled(size.bytes) }
    }

    fn apply(&mut self, sizes: &mut BucketSizes) {
        let estimate = self.estimate();
        if estimate != self.applied {
            sizes.replace(&self.first_key, self.applied, estimate);
            self.applied = estimate;
        }
        if let Some(counted) = self.has_skipped.then(|| sizes.0.get_mut(bucket_part(&self.first_key))).flatten() {
            counted.estimated_bytes = estimate.bytes;
        }
    }
}

impl SizeScan {
    /// Counts an index entry. Returns whether its record belongs to the sample, and must be passed to [`Self::add_record`].
    /// A different `salt` on each node makes their errors independent.
    pub(super) fn add_entry(&mut self, stored: &[u8], entry: &[u8], salt: u64) -> bool {
        if Size::of_entry(entry).keys == 0 {
            return false;
        }
        if bucket_part(stored) != bucket_part(&self.sample.first_key) {
            let next = Sample { first_key: stored.to_vec(), ..Sample::default() };
            self.finished.push(std::mem::replace(&mut self.sample, next));
        }
        let Sample { stratum, halvings, has_skipped, .. } = &mut self.sample;
        stratum.entries += 1;
        let digest = index_digest(entry).map_or(0, |(digest, _)| u128::from_be_bytes(digest.0) as u64);
        let is_sampled = stratum.records == 0 || (digest ^ salt).trailing_zeros() >= *halvings;
        *has_skipped |= !is_sampled;
        is_sampled
    }

    pub(super) fn add_record(&mut self, size: Size) {
        let sample = &mut self.sample;
        sample.stratum.records += 1;
        sample.stratum.size.keys += size.keys;
        sample.stratum.size.bytes += size.bytes;
        if sample.stratum.records + sample.stratum.size.bytes / BYTES_PER_READ >= READS_PER_HALVING {
            sample.earlier = sample.estimate();
            sample.halvings += 1;
            sample.stratum = Stratum::default();
        }
    }

    /// Brings `sizes` up to date with the entries so far.
    pub(super) fn apply(&mut self, sizes: &mut BucketSizes) {
        self.finished.drain(..).for_each(|mut sample| sample.apply(sizes));
        self.sample.apply(sizes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(bucket: u8, key: u64) -> Vec<u8> {
        [&[0, 0, 0, 0, 1, bucket][..], &[0; 8], &key.to_be_bytes()].concat()
    }

    /// Scans a bucket whose objects have the sizes that `bytes` gives. Returns the estimate's ratio and the records read.
    fn scan(keys: u64, bytes: impl Fn(u64) -> u64) -> (f64, u64) {
        let (mut scan, mut sizes) = (SizeScan::default(), BucketSizes::default());
        let mut reads = 0;
        for key in 0..keys {
            let entry =
                [&[2], &blake3::hash(&key.to_be_bytes()).as_bytes()[..16], &[0x20, 0, 0, 1], &[0xff; 8]].concat();
            if scan.add_entry(&stored(b'b', key), &entry, 7) {
                scan.add_record(Size { keys: 1, bytes: bytes(key) });
                reads += 1;
            }
            if key % 1000 == 0 {
                scan.apply(&mut sizes);
            }
        }
        scan.apply(&mut sizes);
        let (bucket, size) = sizes.iter().next().unwrap();
        assert_eq!((bucket.parse(), size.keys), (Some((Bucket::new("b").unwrap(), 0)), keys));
        (size.bytes as f64 / (0..keys).map(bytes).sum::<u64>() as f64, reads)
    }

    #[test]
    fn small_bucket_is_exact_and_a_large_one_needs_few_reads() {
        assert_eq!(scan(200, |key| 10 + key), (1.0, 200));
        let mixes: [fn(u64) -> u64; 4] =
            [|_| 20, |_| 1 << 20, |key| if key % 4 == 0 { 4000 } else { 20 }, |key| 10 + key / 100];
        for bytes in mixes {
            let (ratio, reads) = scan(100_000, bytes);
            assert!((0.8..1.2).contains(&ratio) && reads < 2500, "{ratio} from {reads} reads");
        }
        assert!(scan(100_000, |_| 1 << 20).1 < 100);
        // The small values after a few large ones are not priced at the mean of both.
        assert!((0.99..1.01).contains(&scan(100, |key| if key < 4 { 1 << 20 } else { 5 }).0));
    }

    #[test]
    fn estimate_is_counted_again_once_it_has_halved() {
        let (key, size) = (stored(b'b', 1), Size { keys: 1, bytes: 100 });
        for (has_skipped, deletes) in [(true, Some(5)), (false, None)] {
            let (earlier, mut sizes) = (Size { keys: 10, bytes: 1000 }, BucketSizes::default());
            Sample { first_key: key.clone(), earlier, has_skipped, ..Sample::default() }.apply(&mut sizes);
            assert_eq!((0..10).position(|_| sizes.replace(&key, size, Size::default())), deletes);
        }
    }

    #[test]
    fn bucket_without_keys_has_no_bytes() {
        let mut sizes = BucketSizes::default();
        sizes.replace(&stored(b'b', 1), Size::default(), Size { keys: 1, bytes: 500 });
        sizes.replace(&stored(b'b', 1), Size { keys: 1, bytes: 20 }, Size::default());
        assert_eq!(sizes.iter().count(), 0);
    }
}
