//! Upkeep of stores that keep their data in files: flushing, compaction and corruption reports.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use super::{Keyspace, StorageError};

/// Bytes that one compaction reads at most, unless more files [overlap](Maintenance::overlapping_bytes).
pub(crate) const COMPACTION_INPUT: u64 = 512 << 20;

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

    /// Makes a commit on a full disk wait for space instead of failing, and counts it in `waiters` meanwhile. `None`
    /// ends that, also for the commits that are waiting. Does not block.
    #[doc(hidden)]
    fn wait_for_space(&self, waiters: Option<Arc<AtomicUsize>>) {
        let _ = waiters;
    }

    /// Returns whether the store has stopped its writes for a cause that reopening it now ends, with no commit lost.
    #[doc(hidden)]
    fn recovers_by_reopening(&self) -> bool {
        false
    }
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
