//! The census: each bucket's size, and an index of the keys that are due for expiry or GC.
//!
//! Its rows change in the same batch as their objects, so they are exact after any restart. A partition is counted again,
//! by a scan, only if an earlier release has run on the store, or damage hides what a key contributed. The rows then cover
//! the keys up to the scan's stored cursor, and a write changes them only if the scan has passed its key.

mod check;
mod due;
mod expired;
mod recount;
mod rows;
mod sizes;
mod tombstones;

use bytes::Bytes;
use tokio::sync::Notify;
use tracing::{info, warn};

pub(in crate::dynamo::replica) use self::check::audit_rows;
use self::due::Due;
pub(in crate::dynamo::replica) use self::due::{DueKey, DueKeys, Task, first_expiry_row, is_expiry_row};
pub(in crate::dynamo::replica) use self::expired::ExpiryPosition;
use self::expired::{Expired, Expiring};
use self::rows::Table;
pub(in crate::dynamo::replica) use self::rows::{ROWS, generation_prefix};
use self::sizes::BucketSizes;
pub(crate) use self::sizes::{Size, StoredBucket};
use self::tombstones::{TombstoneCount, Tombstones};
use super::derived::Changes;
use super::leaves::decode_sum;
use super::scan::Span;
use crate::dynamo::replica::Upkeep;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::Object;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId, Wall};

/// One object's contribution to the census.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::dynamo::replica) struct Contribution {
    due: [Option<Due>; 3],
    size: Size,
    expiring: Option<Expiring>,
}

impl Contribution {
    pub(in crate::dynamo::replica) fn of(stored: &[u8], object: &Object) -> Self {
        let size = Size::of(stored, object);
        Self { due: Due::of(object), size, expiring: Expiring::of(object, size) }
    }

    /// Adds the contribution of another object of the same bucket generation, unless that needs a row of its own.
    pub(in crate::dynamo::replica) fn absorb(&mut self, other: Self) -> bool {
        let has_no_row = other.due.iter().all(Option::is_none) && other.expiring.is_none();
        if has_no_row {
            self.size.keys += other.size.keys;
            self.size.bytes += other.size.bytes;
        }
        has_no_row
    }
}

/// The state of one partition. Only its storage thread changes it.
#[derive(Debug, Default)]
struct Tally {
    /// The last storage key that the rows cover, or `None` if they cover all.
    counted_through: Option<Bytes>,
    /// Whether damage has left the Merkle leaves wrong.
    doubts_leaves: bool,
    sizes: BucketSizes,
    expired: Expired,
    tombstones: Tombstones,
    /// Number of changes to objects since the node started.
    changes: u64,
}

impl Tally {
    fn needs_scan(&self) -> bool {
        self.counted_through.is_some() || self.doubts_leaves || self.tombstones.loaded_through.is_some()
    }
}

/// The state of all partitions.
#[derive(Debug)]
pub(in crate::dynamo::replica) struct Census {
    tallies: Vec<Mutex<Tally>>,
    scan_needed: Notify,
}

impl Census {
    /// Loads the census, after discarding its rows if they are outdated or damaged.
    pub(in crate::dynamo::replica) fn open(
        storage: &dyn Storage,
        boot: u64,
        partitions: u32,
    ) -> Result<Self, StorageError> {
        let boot = boot.to_be_bytes();
        let load = |is_current: bool| is_current.then(|| Self::load(storage, partitions)).transpose();
        match rows::are_current(storage, &boot).and_then(load) {
            Ok(Some(census)) => return Ok(census),
            Ok(None) => {}
            Err(error) => warn!(%error, "cannot read the stored bucket sizes"),
        }

        let census = Self::empty(partitions);
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::CENSUS_RUN, boot.to_vec());
        batch.put(Keyspace::Merkle, rows::PRESENT, Bytes::new());
        let all = std::ops::Bound::Unbounded;
        if storage.scan(Keyspace::Merkle, all, all).next().is_none() {
            return storage.commit(batch, Durability::Os).map(|_| census);
        }

        info!("counting the stored keys in the background; bucket sizes, expiry and tombstone GC follow that scan");
        for (partition, tally) in census.iter() {
            let mut tally = tally.lock();
            tally.counted_through = Some(Bytes::new());
            batch.put(Keyspace::Merkle, Table::Cursors.row_of(partition), Bytes::new());
            let doubt = Table::DoubtedLeaves.row_of(partition);
            if storage.get(Keyspace::Merkle, &doubt) != Ok(None) {
                tally.doubts_leaves = true;
                batch.put(Keyspace::Merkle, doubt, Bytes::new());
            }
        }
        storage.commit_with_range_deletes(&[rows::whole_range()], batch, Durability::Os).map(|_| census)
    }

    fn empty(partitions: u32) -> Self {
        Self { tallies: (0..partitions).map(|_| Mutex::default()).collect(), scan_needed: Notify::new() }
    }

    fn load(storage: &dyn Storage, partitions: u32) -> Result<Self, StorageError> {
        let census = Self::empty(partitions);

        let load = |table: Table, apply: fn(&mut Tally, &[u8], Bytes)| {
            table.all().scan(storage, Keyspace::Merkle).try_for_each(|entry| {
                let (row, value) = entry?;
                if let Some(mut tally) = rows::partition_of(&row).and_then(|partition| census.tally(partition)) {
                    apply(&mut tally, &row[Table::PREFIX_LEN..], value);
                }
                Ok::<_, StorageError>(())
            })
        };
        load(Table::Cursors, |tally, _, cursor| tally.counted_through = Some(cursor))?;
        load(Table::DoubtedLeaves, |tally, _, _| tally.doubts_leaves = true)?;
        load(Table::Sizes, |tally, prefix, sum| _ = tally.sizes.add(prefix, decode_sum(&sum)))?;

        if Table::Due.all().scan(storage, Keyspace::Merkle).next().is_some() {
            census.tallies.iter().for_each(|tally| tally.lock().tombstones = Tombstones::unloaded());
        }
        if Table::Expiring.all().scan(storage, Keyspace::Merkle).next().is_some() {
            for mut tally in census.tallies.iter().map(Mutex::lock) {
                tally.expired = Expired::unread(tally.sizes.prefixes());
            }
        }
        Ok(census)
    }

    fn iter(&self) -> impl Iterator<Item = (PartitionId, &Mutex<Tally>)> {
        (0..).map(PartitionId).zip(&self.tallies)
    }

    fn tally(&self, partition: PartitionId) -> Option<std::sync::MutexGuard<'_, Tally>> {
        self.tallies.get(partition.0 as usize).map(Mutex::lock)
    }

    /// Stores whether a restart must recompute the partition's leaves, as it must while they are half moved.
    pub(super) fn store_doubt(&self, partition: PartitionId, is_half_moved: bool, batch: &mut Batch) {
        let row = Table::DoubtedLeaves.row_of(partition);
        if is_half_moved || self.doubts_leaves(partition) {
            batch.put(Keyspace::Merkle, row, Bytes::new());
        } else {
            batch.delete(Keyspace::Merkle, row);
        }
    }

    /// Returns the number of keys with a value in some generations of one bucket.
    pub(super) fn count_keys(&self, generations: &Span) -> u64 {
        self.tally(generations.partition).map_or(0, |tally| tally.sizes.count_keys(generations))
    }

    pub(in crate::dynamo::replica) fn is_counted(&self, partition: PartitionId) -> bool {
        self.tally(partition).is_some_and(|tally| tally.counted_through.is_none())
    }

    pub(super) fn doubts_leaves(&self, partition: PartitionId) -> bool {
        self.tally(partition).is_some_and(|tally| tally.doubts_leaves)
    }
}

/// The change of one bucket generation's size in a batch.
pub(in crate::dynamo::replica) struct SizeChange {
    partition: PartitionId,
    row: Bytes,
    sum: u128,
}

impl Changes<'_> {
    /// Replaces an object's contribution. A batch must pass the keys of one bucket generation together.
    pub(in crate::dynamo::replica) fn count(
        &mut self,
        partition: PartitionId,
        stored: &Bytes,
        old: Contribution,
        new: Contribution,
    ) {
        let shard = self.shard;
        let Some(mut tally) = shard.census.tally(partition) else { return };
        tally.changes += 1;
        if tally.counted_through.as_ref().is_some_and(|last| stored > last) {
            return;
        }

        if new.due.iter().flatten().any(|due| due.task != Task::Expire) {
            shard.gc_states.flag_candidates(partition);
        }
        for (old, new) in old.due.into_iter().zip(new.due).filter(|(old, new)| old != new) {
            let mut row_of = |due: Due, adjust: fn(&mut Tombstones, &[u8], Wall)| {
                let row = due.row(stored);
                shard.chunk_reads.invalidate_key(&row);
                if due.task == Task::Collect && tally.tombstones.is_loaded(&row) {
                    adjust(&mut tally.tombstones, stored, Wall(due.time));
                }
                row
            };
            if let Some(old) = old {
                self.batch.delete(Keyspace::Merkle, row_of(old, Tombstones::remove));
            }
            if let Some(new) = new {
                self.batch.put(Keyspace::Merkle, row_of(new, Tombstones::add), Bytes::new());
            }
        }

        if old.expiring != new.expiring {
            self.replace_expiring(&mut tally.expired, stored, old.expiring, new.expiring);
        }
        drop(tally);

        if old.size == new.size {
            return;
        }
        let prefix = generation_prefix(stored);
        if self.size.as_ref().is_some_and(|size| size.row[Table::PREFIX_LEN..] != *prefix) {
            self.write_size();
        }
        let size = self.size.get_or_insert_with(|| SizeChange { partition, row: Table::Sizes.row(prefix), sum: 0 });
        size.sum = size.sum.wrapping_add(new.size.to_sum()).wrapping_sub(old.size.to_sum());
    }

    /// Adds the pending change of a size to the batch.
    pub(super) fn write_size(&mut self) {
        let Some(SizeChange { partition, row, sum }) = self.size.take() else { return };
        let tally = || self.shard.census.tally(partition);
        let prefix = &row[Table::PREFIX_LEN..];
        let unloaded = if tally().is_some_and(|tally| tally.sizes.must_load(prefix)) {
            self.shard.storage.get(Keyspace::Merkle, &row).ok().map(|sum| sum.as_ref().map_or(0, decode_sum))
        } else {
            Some(0)
        };

        let is_zero = unloaded.and_then(|unloaded| Some(tally()?.sizes.add(prefix, unloaded.wrapping_add(sum))));
        if is_zero == Some(true) {
            self.batch.delete(Keyspace::Merkle, row);
        } else {
            self.batch.add(Keyspace::Merkle, row, sum);
        }
    }

    /// Removes the rows of some generations of one bucket, which have no keys left after this batch.
    pub(super) fn uncount_generations(&mut self, generations: &Span) {
        for table in Table::BY_GENERATION {
            self.delete_rows(table.span(generations));
        }
        let Some(mut tally) = self.shard.census.tally(generations.partition) else { return };
        tally.sizes.remove(generations);
        tally.expired.remove(generations);
        if tally.tombstones.has_bucket_of(&generations.after) && !(self.batch.is_empty() && self.ranges.is_empty()) {
            tally.tombstones = Tombstones::unloaded();
            self.shard.census.scan_needed.notify_one();
        }
    }

    /// Has a partition's Merkle leaves recomputed, because a key changes whose old element is unknown.
    pub(in crate::dynamo::replica) fn doubt_leaves(&mut self, partition: PartitionId, stored: &Bytes) {
        self.shard.spoil_scans(stored);
        let Some(mut tally) = self.shard.census.tally(partition) else { return };
        tally.doubts_leaves = true;
        self.batch.put(Keyspace::Merkle, Table::DoubtedLeaves.row_of(partition), Bytes::new());
        self.shard.census.scan_needed.notify_one();
    }
}

impl Upkeep<'_> {
    /// Returns the current number of tombstones in the buckets that `includes` selects. Those whose grace period began
    /// no later than `before` are ripe.
    pub(crate) fn count_tombstones(
        self,
        partition: PartitionId,
        before: Wall,
        includes: impl Fn(&Bucket) -> bool,
    ) -> TombstoneCount {
        let Some(tally) = self.replica.inner.census.tally(partition) else {
            return TombstoneCount { total: 0, ripe: 0, is_complete: false };
        };
        let is_counted = tally.counted_through.is_none();
        let tombstones = tally.tombstones.clone();
        drop(tally);
        let count = tombstones.count(before, includes);
        TombstoneCount { is_complete: count.is_complete && is_counted, ..count }
    }

    /// Calls `visit` with the size of each bucket in a partition, and again with that of each of its secondary indexes.
    /// Returns whether all keys are counted.
    pub(crate) fn visit_sizes(self, partition: PartitionId, mut visit: impl FnMut(StoredBucket<'_>, Size)) -> bool {
        self.replica.inner.indexes.load().visit_sizes(partition, &mut visit);
        let Some(tally) = self.replica.inner.census.tally(partition) else { return false };
        tally.sizes.without(&tally.expired).for_each(|(bucket, size)| visit(bucket, size));
        tally.counted_through.is_none()
    }

    /// Returns a number that grows whenever an object of the partition is written.
    pub(crate) fn change_count(self, partition: PartitionId) -> u64 {
        self.replica.inner.census.tally(partition).map_or(0, |tally| tally.changes)
    }
}
