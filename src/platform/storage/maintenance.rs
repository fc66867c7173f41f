//! Upkeep of stores that keep their data in files: flushing, compaction and corruption reports.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;

use super::{Keyspace, StorageError};

/// Bytes that one compaction reads at most, unless more files [overlap](Maintenance::overlapping_bytes).
pub(crate) const COMPACTION_INPUT: u64 = 512 << 20;

/// Least amount of deleted data that starts an automatic compaction.
const MIN_GARBAGE: u64 = 1 << 20;

/// File-level operations of a store. All but [`Maintenance::damage`] may block on the disk for seconds.
pub trait Maintenance {
    /// Moves all buffered writes into table files, so that no data depends on the write-ahead log.
    fn flush_buffers(&self) -> Result<(), StorageError>;

    /// Returns the first corruption found in the store's files, by this process or an earlier one.
    fn damage(&self) -> Option<&str>;

    /// Fails if the store is damaged, lacks a table file, or has stopped its writes after a background error.
    fn check(&self) -> Result<(), StorageError>;

    /// Estimates the size of the store and of the deleted data in it.
    fn usage(&self) -> Usage;

    /// Returns the size of the table files that snapshots share. Rewriting them frees no space.
    fn shared_bytes(&self) -> u64;

    /// Returns the size of the buffers and files that span all keys, and that one compaction step therefore rewrites.
    fn overlapping_bytes(&self) -> u64;

    /// Flushes the buffers and divides a full compaction into steps.
    fn begin_compaction(&self) -> Result<Vec<CompactionStep>, StorageError>;

    /// Rewrites one key range without its deleted and overwritten data.
    fn compact_step(&self, step: &CompactionStep) -> Result<(), StorageError>;

    /// Returns the estimated bytes of deleted data, and does a part of [`Maintenance::check`]. It is called every few
    /// seconds, so its cost should not grow with the store.
    fn poll_garbage(&self) -> Result<u64, StorageError>;

    /// Plans a compaction of the ranges with enough deleted data, if there are any.
    fn plan_compaction(&self, urgency: Urgency) -> Result<Option<CompactionPlan>, StorageError>;

    /// Plans a compaction of the deleted keys that have slowed scans down since the last call. It needs no flush first.
    fn plan_for_scans(&self) -> Option<CompactionPlan>;

    /// Returns whether bulk writes should wait for compaction, because the store would soon stop all writes. Does not block.
    fn is_compaction_behind(&self) -> bool;

    /// Compresses the last level with zstd until the store is closed. Releases before 0.6.0 may be unable to read that.
    fn enable_zstd(&self) -> Result<(), StorageError>;

    /// Returns whether the store takes table files now. Does not block.
    fn can_ingest(&self) -> bool;

    /// Starts a table file, which is removed when it is dropped.
    fn create_table(&self, keyspace: Keyspace) -> Result<Box<dyn TableFile>, StorageError>;

    /// Moves a finished table file into the store, durably and atomically. Its entries replace the store's. No other
    /// thread may write in the file's range during the call.
    fn ingest(&self, keyspace: Keyspace, file: &Path) -> Result<(), StorageError>;

    /// Makes a commit on a full disk wait for space instead of failing, and counts it in `waiters` meanwhile. `None`
    /// ends that, also for the commits that are waiting. Does not block.
    fn wait_for_space(&self, waiters: Option<Arc<AtomicUsize>>);

    /// Returns whether the store has stopped its writes for a cause that reopening it now ends, with no commit lost.
    fn recovers_by_reopening(&self) -> bool;
}

/// A table file that is not yet part of its store.
pub trait TableFile: Send {
    /// Appends an entry. Fails unless its key is greater than the last one.
    fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<(), StorageError>;

    /// Completes and syncs the file.
    fn finish(&mut self) -> Result<(), StorageError>;

    /// Returns the path to pass to [`Maintenance::ingest`].
    fn path(&self) -> &Path;
}

/// An estimate of a store's size, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// Table files and buffered writes.
    pub total: u64,
    /// The part of `total` that is deleted data.
    pub garbage: u64,
}

impl Usage {
    /// Returns whether the share of deleted data justifies rewriting the rest.
    pub(super) fn has_enough_garbage(self, urgency: Urgency) -> bool {
        self.garbage > if urgency == Urgency::DiskFilling { 0 } else { self.total / 10 }
    }

    pub(super) fn is_worth_compacting(self, urgency: Urgency) -> bool {
        self.garbage >= MIN_GARBAGE && self.has_enough_garbage(urgency)
    }
}

/// The need for the space of deleted data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Urgency {
    /// A range is compacted once a tenth of it is deleted.
    Normal,
    /// Every range with deleted data is compacted.
    DiskFilling,
}

/// A compaction of some ranges, which begins with [`Maintenance::flush_buffers`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct CompactionPlan {
    pub(crate) steps: Vec<CompactionStep>,
    /// The data that the steps read.
    pub(crate) usage: Usage,
}

/// A key range to compact.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CompactionStep {
    /// The keyspace of the range.
    pub keyspace: Keyspace,
    /// The first key, or `None` for the start of the keyspace.
    pub first: Option<Vec<u8>>,
    /// The last key, or `None` for the end of the keyspace.
    pub last: Option<Vec<u8>>,
}
