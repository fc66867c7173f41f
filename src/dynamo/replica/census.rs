//! Running counts for each partition: the objects that await tombstone GC, by bucket and age, and the buckets' sizes.
//!
//! The counts are kept in memory. One scan of the index establishes them after a start, and each write adjusts them if
//! that scan has passed its key. Both happen on the partition's storage thread, so no object is missed or counted twice.
//! A partition is scanned again only if damage hides what a key contributed.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tokio::sync::Notify;

use super::delete::ScanCursor;
use super::index::{gc_flags, needs_tombstone_gc};
use super::place::{bucket_name_of, range_of};
use super::shard::Shard;
use super::sizes::{BucketSizes, Size, SizeScan, StoredBucket};
use super::{Replica, ReplicaError};
use crate::platform::storage::Keyspace;
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId, Wall};

/// Maximum index entries scanned per storage job.
const CHUNK: usize = 1024;
/// Maximum records read per storage job.
const MAX_RECORDS_PER_JOB: usize = 64;
/// Record bytes after which a job yields the storage thread.
const MAX_BYTES_PER_JOB: usize = 4 << 20;
/// Maximum number of age groups per partition.
const MAX_AGE_GROUPS: usize = 64;

/// Returns the time from which an object's GC grace period runs, or `None` if it does not await tombstone GC.
fn grace_start(object: &Object) -> Option<Wall> {
    if object.is_empty() || !needs_tombstone_gc(object) {
        return None;
    }
    let written = object.context().greatest_stamp().map(|stamp| stamp.wall() + object.extra_gc_grace());
    let values =
        object.siblings().iter().flat_map(|sibling| &sibling.payloads).filter(|payload| !payload.is_tombstone());
    Some(values.filter_map(|payload| payload.expires_at).chain(written).max().unwrap_or_default())
}

/// One object's contribution to the counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Contribution {
    /// The [`grace_start`], if it awaits tombstone GC.
    pub(super) tombstone: Option<Wall>,
    pub(super) size: Size,
}

impl Contribution {
    pub(super) fn of(stored: &[u8], object: &Object) -> Self {
        Self { tombstone: grace_start(object), size: Size::of(stored, object) }
    }
}

/// The number of tombstones in some buckets of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TombstoneCount {
    pub(crate) total: u64,
    /// A lower bound of those past the grace period, because ages are rounded.
    pub(crate) ripe: u64,
    /// Whether the scan has finished. Until then the numbers are too low.
    pub(crate) is_complete: bool,
}

/// A histogram of times, whose groups widen as needed to bound its size.
#[derive(Debug, Default)]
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

/// The counts of one partition.
#[derive(Debug)]
struct Tally {
    /// The last key that the scan has passed, or `None` once it has finished.
    scanned_through: Option<Bytes>,
    by_bucket: BTreeMap<Vec<u8>, u64>,
    ages: Ages,
    sizes: BucketSizes,
    size_scan: SizeScan,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            scanned_through: Some(Bytes::new()),
            by_bucket: BTreeMap::new(),
            ages: Ages::default(),
            sizes: BucketSizes::default(),
            size_scan: SizeScan::default(),
        }
    }
}

impl Tally {
    fn add(&mut self, stored: &[u8], grace_start: Wall) {
        let bucket = bucket_name_of(stored).unwrap_or_default();
        match self.by_bucket.get_mut(bucket) {
            Some(count) => *count += 1,
            None => drop(self.by_bucket.insert(bucket.to_vec(), 1)),
        }
        self.ages.add(grace_start);
    }

    fn remove(&mut self, stored: &[u8], grace_start: Wall) {
        decrement(&mut self.by_bucket, bucket_name_of(stored).unwrap_or_default());
        self.ages.remove(grace_start);
    }
}

/// The counts of all partitions.
#[derive(Debug, Default)]
pub(super) struct Census {
    tallies: Vec<Mutex<Tally>>,
    restarted: Notify,
}

impl Census {
    pub(super) fn new(partitions: u32) -> Self {
        Self { tallies: (0..partitions).map(|_| Mutex::default()).collect(), restarted: Notify::new() }
    }

    fn tally(&self, partition: PartitionId) -> Option<&Mutex<Tally>> {
        self.tallies.get(partition.0 as usize)
    }

    /// Records that a key changes.
    pub(super) fn record_change(&self, partition: PartitionId, stored: &Bytes, old: Contribution, new: Contribution) {
        let Some(tally) = self.tally(partition).filter(|_| old != new) else { return };
        let mut tally = tally.lock();
        if tally.scanned_through.as_ref().is_some_and(|last| stored > last) {
            return;
        }
        if let Some(old) = old.tombstone {
            tally.remove(stored, old);
        }
        if let Some(new) = new.tombstone {
            tally.add(stored, new);
        }
        if tally.sizes.replace(stored, old.size, new.size) && tally.scanned_through.is_none() {
            drop(tally);
            self.restart(partition);
        }
    }

    /// Stops counting the size of a key's bucket generation, so that deleting it needs no reads.
    pub(super) fn forget_size(&self, partition: PartitionId, stored: &[u8]) {
        self.tally(partition).inspect(|tally| tally.lock().sizes.forget_bucket_of(stored));
    }

    /// Discards a partition's counts, and has it scanned again.
    pub(super) fn restart(&self, partition: PartitionId) {
        if let Some(tally) = self.tally(partition) {
            *tally.lock() = Tally::default();
            self.restarted.notify_one();
        }
    }
}

impl Replica {
    /// Returns the current number of tombstones in the buckets that `includes` selects. Those whose grace period began
    /// no later than `before` are ripe.
    pub(crate) fn count_tombstones(
        &self,
        partition: PartitionId,
        before: Wall,
        includes: impl Fn(&Bucket) -> bool,
    ) -> TombstoneCount {
        let Some(tally) = self.inner.census.tally(partition) else {
            return TombstoneCount { total: 0, ripe: 0, is_complete: false };
        };
        let tally = tally.lock();
        let by_bucket = tally.by_bucket.clone();
        let all_ripe = tally.ages.count_through(before);
        let is_complete = tally.scanned_through.is_none();
        drop(tally);
        let is_included = |name: &[u8]| {
            let bucket = std::str::from_utf8(name).ok().and_then(|name| Bucket::or_hidden(name).ok());
            bucket.is_some_and(|bucket| includes(&bucket))
        };
        let total: u64 = by_bucket.iter().filter(|(name, _)| is_included(name)).map(|(_, count)| count).sum();
        let excluded = by_bucket.values().sum::<u64>() - total;
        TombstoneCount { total, ripe: all_ripe.saturating_sub(excluded).min(total), is_complete }
    }

    /// Calls `visit` with the size of each bucket in a partition. Returns whether the scan has finished.
    pub(crate) fn visit_sizes(&self, partition: PartitionId, mut visit: impl FnMut(StoredBucket<'_>, Size)) -> bool {
        let Some(tally) = self.inner.census.tally(partition).map(Mutex::lock) else { return false };
        tally.sizes.iter().for_each(|(bucket, size)| visit(bucket, size));
        tally.scanned_through.is_none()
    }

    /// Waits until some partitions still have to be counted, and returns those partitions.
    pub(crate) async fn wait_for_uncounted_partitions(&self) -> Vec<PartitionId> {
        let census = &self.inner.census;
        loop {
            let tallies = (0..).map(PartitionId).zip(&census.tallies);
            let uncounted: Vec<PartitionId> =
                tallies.filter(|(_, tally)| tally.lock().scanned_through.is_some()).map(|(at, _)| at).collect();
            if !uncounted.is_empty() {
                return uncounted;
            }
            census.restarted.notified().await;
        }
    }

    /// Counts the next chunk of a partition. Returns whether more chunks remain.
    pub(crate) async fn continue_census(&self, partition: PartitionId) -> Result<bool, ReplicaError> {
        self.run(partition, move |shard| shard.continue_census(partition)).await?
    }
}

impl Shard {
    fn continue_census(&self, partition: PartitionId) -> Result<bool, ReplicaError> {
        let Some(tally) = self.census.tally(partition) else { return Ok(false) };
        let Some(after) = tally.lock().scanned_through.clone() else { return Ok(false) };
        let (first, end) = range_of(partition);
        let after = after.max(first);
        let mut scanned = ScanCursor::default();
        let mut found = Vec::new();
        let mut records = 0;
        let mut bytes = 0;
        let mut yielded_at = None;
        let to = end.as_deref().map_or(Unbounded, Excluded);
        // A failed job must leave the state of the scan as it was.
        let mut size_scan = tally.lock().size_scan.clone();
        let salt = self.identity.store().bits() as u64;
        for entry in self.storage.scan(Keyspace::Index, Excluded(&after[..]), to).take(CHUNK) {
            let (stored, entry) = entry.map_err(ReplicaError::from)?;
            scanned.record_key(stored.clone());
            let is_sampled = size_scan.add_entry(&stored, &entry, salt);
            if !is_sampled && !is_flagged(&entry) {
                continue;
            }
            // An unreadable record is left out. The recovery of a tombstone restarts the count.
            let Some(record) = self.read_uncached(&stored) else { continue };
            records += 1;
            bytes += record.len();
            if let Ok(object) = decode_object(record) {
                found.extend(grace_start(&object).filter(|_| is_flagged(&entry)).map(|at| (stored.clone(), at)));
                if is_sampled {
                    size_scan.add_record(Size::of(&stored, &object));
                }
            }
            if records >= MAX_RECORDS_PER_JOB || bytes >= MAX_BYTES_PER_JOB {
                yielded_at = Some(stored);
                break;
            }
        }
        let mut tally = tally.lock();
        found.into_iter().for_each(|(stored, at)| tally.add(&stored, at));
        size_scan.apply(&mut tally.sizes);
        tally.size_scan = size_scan;
        tally.scanned_through = yielded_at.or_else(|| scanned.next(CHUNK));
        Ok(tally.scanned_through.is_some())
    }

    /// Takes a key that is about to be deleted out of the counts. `entry` is its index entry.
    pub(super) fn uncount_deleted(&self, partition: PartitionId, stored: &Bytes, entry: Option<&[u8]>) {
        let Some((tally, entry)) = self.census.tally(partition).zip(entry) else { return };
        if !is_flagged(entry) && !tally.lock().sizes.counts_bucket_of(stored) {
            return;
        }
        let old = match self.read_uncached(stored).map(decode_object) {
            Some(Ok(object)) => Contribution::of(stored, &object),
            _ if is_flagged(entry) => return self.census.restart(partition),
            _ => Contribution { tombstone: None, size: Size::of_entry(entry) },
        };
        self.census.record_change(partition, stored, old, Contribution::default());
    }

    /// Reads a record without adding it to the record cache, which `multi_get` bypasses.
    fn read_uncached(&self, stored: &Bytes) -> Option<Bytes> {
        self.storage.multi_get(Keyspace::Objects, std::slice::from_ref(stored)).pop()?.ok()?
    }
}

/// Returns whether the object of an index entry may await tombstone GC.
pub(super) fn is_flagged(entry: &[u8]) -> bool {
    gc_flags(entry).is_some_and(|flags| flags.deletion)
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

    #[test]
    fn writes_count_only_behind_the_scan() {
        let census = Census::new(1);
        let key = |name: u8| Bytes::from(vec![0, 0, 0, 0, 1, b'b', name]);
        let total = || census.tallies[0].lock().by_bucket.values().sum::<u64>();
        let at = |at| Contribution { tombstone: Some(Wall(at)), ..Contribution::default() };
        census.tallies[0].lock().scanned_through = Some(key(5));
        for name in [4, 5, 6] {
            census.record_change(PartitionId(0), &key(name), Contribution::default(), at(1));
        }
        assert_eq!(total(), 2);
        census.record_change(PartitionId(0), &key(4), at(1), at(2));
        census.record_change(PartitionId(0), &key(5), at(1), Contribution::default());
        assert_eq!(total(), 1);
        census.restart(PartitionId(0));
        assert_eq!(total(), 0);
    }
}
