//! The storage interface: ordered keyspaces, atomic batches and their failure semantics.
//!
//! The interface is synchronous: `replica`'s storage threads call it, and simulations call it inline. A batch is
//! atomic, ordered, and not readable until it has the requested durability. After a commit or flush fails, all later
//! ones fail with [`StorageError::ReadOnly`] until the store is reopened.
//!
//! Only `rocks` depends on RocksDB. `memory.rs` can simulate lost writes, I/O errors, a full disk and corruption.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

use crate::protocol::types::Digest;

mod copies;
#[cfg(feature = "rocksdb")]
pub mod directories;
#[cfg(feature = "rocksdb")]
mod file_steps;
pub(crate) mod flush_delay;
mod maintenance;
pub mod memory;
pub(crate) mod meta_keys;
#[cfg(any(feature = "rocksdb", feature = "cli"))]
pub(crate) mod privacy;
pub mod records;
#[cfg(feature = "rocksdb")]
pub mod rocks;
mod wrapper;

pub use copies::Copies;
pub(crate) use copies::{CopyFile, CopySize};
pub(crate) use maintenance::COMPACTION_INPUT;
pub use maintenance::{CompactionPlan, CompactionStep, Maintenance, TableFile, Urgency, Usage};

/// One of the store's ordered maps (a column family in RocksDB).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Keyspace {
    /// Node state: identity, recovery flags, timestamp leases and layouts.
    Meta,
    /// Encoded objects (records).
    Objects,
    /// Each object's digest, sibling count and maximum expiry time, for queries that need no values.
    Index,
    /// Merkle leaves: wrapping sums, changed by [`Batch::add`].
    Merkle,
    /// Hints for other owners.
    Hints,
}

impl Keyspace {
    /// All keyspaces.
    pub const ALL: [Self; 5] = [Self::Meta, Self::Objects, Self::Index, Self::Merkle, Self::Hints];

    /// Returns the stable on-disk name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Objects => "objects",
            Self::Index => "index",
            Self::Merkle => "merkle",
            Self::Hints => "hints",
        }
    }
}

/// One change of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Stores a value under a key.
    Put(Keyspace, Bytes, Bytes),
    /// Removes a key if it exists.
    Delete(Keyspace, Bytes),
    /// Adds to the 128-bit wrapping sum under a key (little endian, absent = 0). A zero sum may read as absent. An
    /// existing value is truncated or zero-padded to 16 bytes.
    Add(Keyspace, Bytes, u128),
}

/// A list of changes applied atomically and in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    changes: Vec<Change>,
    /// The keys of records that the batch deletes or shrinks, each with the bytes that a compaction can then free.
    garbage: Vec<(Bytes, u64)>,
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub const fn new() -> Self {
        Self { changes: Vec::new(), garbage: Vec::new() }
    }

    /// Stores `value` under `key`.
    pub fn put(&mut self, keyspace: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes.push(Change::Put(keyspace, key.into(), value.into()));
    }

    /// Removes `key`.
    pub fn delete(&mut self, keyspace: Keyspace, key: impl Into<Bytes>) {
        self.changes.push(Change::Delete(keyspace, key.into()));
    }

    /// Adds `delta` to the sum under `key`.
    pub fn add(&mut self, keyspace: Keyspace, key: impl Into<Bytes>, delta: u128) {
        self.changes.push(Change::Add(keyspace, key.into(), delta));
    }

    /// Adds the changes of `other` after this batch's own.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.changes.append(&mut other.changes);
        self.garbage.append(&mut other.garbage);
    }

    /// Reports that the batch replaces a record of `old_bytes` by one of `new_bytes`, or deletes it if that is 0. An
    /// overwrite of a similar size does not count, because its own bytes prompt the storage engine to compact.
    pub(crate) fn report_replaced_record(&mut self, key: &Bytes, old_bytes: usize, new_bytes: usize) {
        if new_bytes <= old_bytes / 3 {
            self.garbage.push((key.clone(), (key.len() + old_bytes) as u64));
        }
    }

    /// Returns the changes in order.
    #[must_use]
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Returns whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

/// The durability a commit has reached when it returns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Durability {
    /// Written to the operating system. Survives a process crash but not a power loss.
    Os,
    /// Synced to disk. Survives a power loss.
    Flush,
}

/// The result of a successful commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Committed {
    /// Simulated disk latency to wait before acknowledging the commit. Zero on a real disk.
    pub stall: Duration,
}

/// A failed storage operation.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StorageError {
    /// A checksum failed. The caller should quarantine the data.
    #[error("stored data in keyspace {keyspace} is damaged: {detail}", keyspace = .keyspace.name())]
    Corrupt {
        /// The affected keyspace.
        keyspace: Keyspace,
        /// The storage engine's error message.
        detail: String,
    },
    /// An I/O error. If a commit or flush failed, its data is not readable and the store becomes read-only.
    #[error("storage error: {0}")]
    Io(String),
    /// The disk is full. If a commit failed, its data is not readable and the store becomes read-only.
    #[error("the disk is full: {0}")]
    Full(String),
    /// An earlier commit or flush failed. Fix the disk and restart the node.
    #[error("the store is read-only because an earlier commit failed: {0}")]
    ReadOnly(String),
    /// Another process has locked the data directory.
    #[error("the data directory is in use by another process: {0}")]
    Locked(String),
}

/// One entry of a scan.
pub type Entry = Result<(Bytes, Bytes), StorageError>;

/// The entries of a scan.
type ScanEntries<'a> = Box<dyn Iterator<Item = Entry> + 'a>;

/// A record and, if known, its digest, which both nodes of a quorum read need.
type Record = (Bytes, Option<Digest>);

/// An ordered, durable set of keyspaces.
pub trait Storage: Send + Sync + 'static {
    /// Returns the value of `key`.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Returns the values of `keys` in order. Each lookup can fail independently.
    fn multi_get(&self, keyspace: Keyspace, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StorageError>> {
        keys.iter().map(|key| self.get(keyspace, key)).collect()
    }

    /// Looks up `key` without disk I/O. Returns `None` on a cache miss, or if one is likely; then call [`Storage::get`]
    /// on a storage thread.
    fn get_cached(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, StorageError>> {
        let _ = (keyspace, key);
        None
    }

    /// Like [`Storage::get_cached`] for a record. Also returns its digest if that is known without hashing.
    fn get_cached_record(&self, key: &[u8]) -> Option<Result<Option<Record>, StorageError>> {
        Some(self.get_cached(Keyspace::Objects, key)?.map(|found| found.map(|record| (record, None))))
    }

    /// Iterates over a range in key order, as of the time of the call. An error ends the scan early. An inverted range
    /// is empty.
    fn scan(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_>;

    /// Like [`Storage::scan`], from the highest key down. The default implementation first reads the whole range.
    fn scan_reverse(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
        match self.scan(keyspace, from, to).collect::<Result<Vec<_>, _>>() {
            Ok(entries) => Box::new(entries.into_iter().rev().map(Ok)),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    /// Scans a few records that clients are likely to read again, so that they are worth caching.
    fn scan_records(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, reverse: bool) -> ScanEntries<'_> {
        if reverse { self.scan_reverse(Keyspace::Objects, from, to) } else { self.scan(Keyspace::Objects, from, to) }
    }

    /// Applies a batch atomically and in order. The batch becomes readable, and the call returns, only once it has the
    /// requested durability.
    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError>;

    /// Like [`Storage::commit`], but first deletes the half-open `ranges`, atomically with the batch. An inverted range is
    /// empty. No other thread may write in the ranges during the call.
    ///
    /// The default implementation scans the ranges, and commits nothing if that fails.
    fn commit_with_range_deletes(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: Batch,
        durability: Durability,
    ) -> Result<Committed, StorageError> {
        let mut combined = Batch::new();
        for (keyspace, from, to) in ranges {
            for entry in self.scan(*keyspace, Bound::Included(from), Bound::Excluded(to)) {
                combined.delete(*keyspace, entry?.0);
            }
        }
        combined.append(batch);
        self.commit(combined, durability)
    }

    /// Makes every commit so far as durable as [`Durability::Flush`].
    fn flush(&self) -> Result<Committed, StorageError>;

    /// Returns the free and total space, if the store is on a disk or has a memory limit.
    fn space(&self) -> Option<Space> {
        None
    }

    /// Returns whether [`Storage::space`] describes a memory limit. That call then never blocks on I/O.
    fn has_memory_limit(&self) -> bool {
        false
    }

    /// Estimates the on-disk size of each half-open key range, if supported. May read from disk.
    fn sizes(&self, keyspace: Keyspace, ranges: &[(Bytes, Bytes)]) -> Option<Vec<u64>> {
        let _ = (keyspace, ranges);
        None
    }

    /// Returns storage engine statistics, if supported. Does no disk I/O.
    fn figures(&self) -> Option<EngineStats> {
        None
    }

    /// Returns a value that identifies the store's files, if supported. It survives a restart and a reboot, and differs
    /// for a copy of the files. A block-level clone of the disk may keep it.
    fn directory_id(&self) -> Option<Bytes> {
        None
    }

    /// Returns the interface for point-in-time copies, if supported.
    fn copies(&self) -> Option<&dyn Copies> {
        None
    }

    /// Returns the interface for flushing and compaction, if the store keeps its data in files.
    fn maintenance(&self) -> Option<&dyn Maintenance> {
        None
    }

    /// Returns the virtual time that a simulated replica waits before each commit that flushes. Unlike
    /// [`Committed::stall`], it passes before the data becomes readable, as on a real disk.
    fn simulated_flush_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Returns the virtual time that a simulated disk takes for the reads of one batch.
    fn simulated_read_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
}

/// Decodes a stored value as a 128-bit sum.
fn sum(value: Option<&[u8]>) -> u128 {
    let mut bytes = [0; size_of::<u128>()];
    if let Some(value) = value {
        let len = value.len().min(bytes.len());
        bytes[..len].copy_from_slice(&value[..len]);
    }
    u128::from_le_bytes(bytes)
}

/// Returns whether the range is empty or inverted. Ordered maps reject or mishandle such ranges.
fn is_empty_range(from: Bound<&[u8]>, to: Bound<&[u8]>) -> bool {
    match (from, to) {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Excluded(to))
        | (Bound::Excluded(from), Bound::Included(to)) => from >= to,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

/// Storage engine statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EngineStats {
    /// Bytes of table files.
    pub tables: u64,
    /// Bytes of writes that are not in table files yet.
    pub buffers: u64,
    /// Bytes of blocks, indexes and filters in memory.
    pub cached: u64,
    /// Estimated bytes of pending compaction.
    pub behind: u64,
    /// Number of running compactions.
    pub compactions: u64,
    /// Whether writes are stalled until compaction catches up.
    pub stopped: bool,
}

/// Disk space, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Space available to an unprivileged process.
    pub free: u64,
    /// The size of the file system.
    pub total: u64,
}
