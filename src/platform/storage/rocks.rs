//! The RocksDB storage backend. No other module depends on RocksDB.
//!
//! Each keyspace is a column family, and all share one write-ahead log (WAL). A [`Batch`] is one WAL record, so it is
//! atomic. [`Durability::Flush`] syncs the WAL before the batch becomes readable; [`Durability::Os`] only writes it.
//! [`Change::Add`] uses a merge operator and needs no read.
//!
//! **Recovery.** After a power loss the unsynced WAL tail may be truncated, lack pages or contain zeros. No RocksDB
//! recovery mode distinguishes that from corruption of synced data:
//! - `AbsoluteConsistency` rejects any incomplete record, and so any crash during a write.
//! - `TolerateCorruptedTailRecords` accepts a truncated record, but rejects one whose pages were written out of order,
//!   which a power loss also causes. It misses a gap between two logs, and treats a corrupt length in the last block as
//!   the end, silently dropping acknowledged writes.
//! - `PointInTime` recovers a consistent past state and checks that no SST file is ahead of the WAL, but also silently
//!   drops everything after a corrupt record. It needs `track_and_verify_wals` to stop at a gap between two logs.
//!
//! This module uses `PointInTime` and detects loss separately. After each sync it writes (without syncing) the highest
//! synced sequence number to the file `SYNCED`. If the recovered WAL ends earlier, opening fails with
//! [`StorageError::Corrupt`] unless [`RocksOptions::accept_loss`] is set. The number is never too high, so a torn tail
//! always opens. After a power loss it may be a few seconds old and then detects only older losses. Every mode skips a
//! run of zeros *inside* the WAL; anti-entropy or a scrub repairs that.

mod cache_policy;
mod damage;
mod directory_id;
mod full_disk;
mod garbage;
mod ingest;
mod lock;
mod maintenance;
mod open;
mod reclaim;
mod reopen;
mod scan;
mod tables;
mod tuning;
#[cfg(feature = "cli")]
pub(crate) mod wal_check;
mod watermark;

use std::fs::{self, File};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use rocksdb::{
    ColumnFamily, DB, Direction, Error, ErrorKind, LiveFile, Range, ReadOptions, WriteBatch, WriteOptions,
    checkpoint::Checkpoint, properties,
};

use self::scan::{Caching, Scan, successor};
use tracing::warn;

use super::directories::{self, Directories};
use super::{
    Batch, Change, Committed, Copies, CopyFile, CopySize, Durability, EngineStats, Keyspace, Maintenance, ScanEntries,
    Space, Storage, StorageError,
};
use crate::protocol::types::sync::Mutex;
use cache_policy::CachePolicy;
use damage::DamageMarker;
use garbage::Garbage;
use lock::StoreLock;
#[cfg(feature = "cli")]
pub(crate) use open::read_all;
use watermark::SyncWatermark;

/// The directory of the store inside a node's data directory.
pub const DIRECTORY: &str = directories::STORE;
/// Default directory for store copies, inside the data directory. See [`RocksOptions::copies`].
pub const COPIES: &str = "snapshots";

/// RocksDB resource limits. The defaults suit a small machine: under 64 MiB resident when idle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RocksOptions {
    /// Block cache size in bytes, shared by the uncompressed blocks, indexes and filters of all keyspaces. Default 32
    /// MiB; raise it if memory allows.
    pub block_cache: usize,
    /// Maximum total memtable size in bytes, allocated on demand. Default 64 MiB. A larger value means less compaction
    /// but a longer WAL replay at startup.
    pub write_buffers: usize,
    /// Threads that write and compact table files. Default 2.
    pub background_jobs: i32,
    /// Table files kept open. Default 512.
    pub max_open_files: i32,
    /// Whether to open a store whose WAL has lost synced writes. Default false. The caller must treat the store as
    /// rolled back: it must not count toward quorums until resynced from the other replicas.
    pub accept_loss: bool,
    /// Directory for store copies. Defaults to one in the data directory. On another file system each copy takes its
    /// full size.
    pub copies: Option<PathBuf>,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            block_cache: 32 << 20,
            write_buffers: 64 << 20,
            background_jobs: 2,
            max_open_files: 512,
            accept_loss: false,
            copies: None,
        }
    }
}

/// A store backed by RocksDB.
pub struct RocksStorage {
    db: DB,
    /// Declared after `db`, so that it is released once RocksDB has closed.
    _lock: StoreLock,
    path: PathBuf,
    copies: Directories,
    /// `None` if the store was opened read-only, as is `damage`.
    synced: Option<SyncWatermark>,
    damage: Option<DamageMarker>,
    /// Indexed by keyspace.
    garbage: [Mutex<Garbage>; Keyspace::ALL.len()],
    /// The long runs of deleted entries that scans of secondary indexes have met.
    deleted_runs: Mutex<Vec<super::CompactionStep>>,
    /// Whether a range was deleted since the last [`Maintenance::flush_buffers`].
    has_buffered_range_deletes: AtomicBool,
    uses_zstd: AtomicBool,
    /// Number of table files begun for ingestion.
    staged_files: AtomicUsize,
    /// Whether the next start may need a staged file, because the manifest may name it. See `ingest`.
    keeps_staged_files: Arc<AtomicBool>,
    /// The table files that the current round of polls has yet to check.
    unchecked_tables: Mutex<Vec<LiveFile>>,
    /// The first commit error. Once set, the store is read-only.
    failed: OnceLock<String>,
    /// Counts the commits that wait for free space. `None` if they fail instead.
    space_waiters: Mutex<Option<Arc<AtomicUsize>>>,
    /// Indexed by keyspace.
    cache_policies: [CachePolicy; Keyspace::ALL.len()],
    read: ReadOptions,
    read_cached: ReadOptions,
    read_without_fill: ReadOptions,
    write: WriteOptions,
    write_sync: WriteOptions,
}

impl std::fmt::Debug for RocksStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksStorage")
            .field("path", &self.path)
            .field("failed", &self.failed.get())
            .finish_non_exhaustive()
    }
}

impl RocksStorage {
    /// Flushes all memtables and runs a full compaction. Slow, and never needed for correctness.
    ///
    /// # Errors
    /// Any disk error.
    pub fn compact(&self) -> Result<(), StorageError> {
        self.begin_compaction()?.iter().try_for_each(|step| self.compact_step(step))
    }

    fn mark_synced(&self, sequence_number: u64) {
        if let Some(watermark) = &self.synced {
            watermark.advance(sequence_number);
        }
    }

    fn family(&self, keyspace: Keyspace) -> Result<&ColumnFamily, StorageError> {
        self.db
            .cf_handle(keyspace.name())
            .ok_or_else(|| StorageError::Io(format!("column family {} is not open", keyspace.name())))
    }

    fn writable(&self) -> Result<(), StorageError> {
        self.failed.get().map_or(Ok(()), |reason| Err(StorageError::ReadOnly(reason.clone())))
    }

    /// Makes the store read-only. RocksDB may recover by itself, but the caller has been told that its commit failed.
    fn fail(&self, error: &Error) -> StorageError {
        let error = write_error(self.observe(error));
        // Only the first reason is kept.
        let _ = self.failed.set(error.to_string());
        error
    }
}

impl RocksStorage {
    /// Writes a batch, polling during write stalls. RocksDB's own stall blocks the head of the writer queue, which
    /// deadlocks with its recovery from a full disk.
    fn write_with_stall_retry(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: &Batch,
        options: &WriteOptions,
    ) -> Result<(), StorageError> {
        let mut stall = Stall::default();
        loop {
            match self.db.write_opt(self.to_write_batch(ranges, batch)?, options) {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Incomplete && stall.should_retry() => {
                    std::thread::sleep(STALL_STEP);
                    let property = |name| self.db.property_int_value(name).ok().flatten().unwrap_or_default();
                    stall.record_wait(
                        property(properties::NUM_RUNNING_COMPACTIONS),
                        property(properties::BACKGROUND_ERRORS),
                    );
                }
                Err(error) => {
                    let retry = || Ok(self.db.write_opt(self.to_write_batch(ranges, batch)?, options));
                    return self.retry_when_space_is_free(error, retry);
                }
            }
        }
    }

    fn to_write_batch(&self, ranges: &[(Keyspace, Bytes, Bytes)], batch: &Batch) -> Result<WriteBatch, StorageError> {
        let mut record = WriteBatch::with_capacity_bytes(record_size(batch));
        for (keyspace, from, to) in ranges {
            record.delete_range_cf(self.family(*keyspace)?, from, to);
        }
        // Finding a column family compares names, so each is looked up once.
        let mut families: [Option<&ColumnFamily>; _] = [None; Keyspace::ALL.len()];
        for change in batch.changes() {
            let (Change::Put(keyspace, ..) | Change::Delete(keyspace, _) | Change::Add(keyspace, ..)) = change;
            let family = match &mut families[*keyspace as usize] {
                Some(family) => *family,
                unknown => *unknown.insert(self.family(*keyspace)?),
            };
            match change {
                Change::Put(_, key, value) => record.put_cf(family, key, value),
                Change::Delete(_, key) => record.delete_cf(family, key),
                Change::Add(_, key, delta) => record.merge_cf(family, key, delta.to_le_bytes()),
            }
        }
        Ok(record)
    }
}

impl Storage for RocksStorage {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        // The other keyspaces have many keys per block, so their blocks are likely to be read again.
        let fills = keyspace != Keyspace::Objects || self.cache_policies[keyspace as usize].should_fill();
        let options = if fills { &self.read } else { &self.read_without_fill };
        let found = self.db.get_pinned_cf_opt(self.family(keyspace)?, key, options);
        found
            .map(|value| value.map(|value| Bytes::copy_from_slice(&value)))
            .map_err(|error| read_error(keyspace, self.observe(&error)))
    }

    fn multi_get(&self, keyspace: Keyspace, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StorageError>> {
        let family = match self.family(keyspace) {
            Ok(family) => family,
            Err(error) => return vec![Err(error); keys.len()],
        };
        let found = self.db.batched_multi_get_cf_opt(family, keys, false, &self.read);
        let answer = |value: Result<Option<rocksdb::DBPinnableSlice<'_>>, Error>| match value {
            Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            Err(error) => Err(read_error(keyspace, self.observe(&error))),
        };
        found.into_iter().map(answer).collect()
    }

    fn get_cached(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, StorageError>> {
        // Any error is either `Incomplete` (a cache miss) or one that the uncached read will report.
        let search = || self.db.get_pinned_cf_opt(self.family(keyspace).ok()?, key, &self.read_cached).ok();
        let value = self.cache_policies[keyspace as usize].search(search)?;
        Some(Ok(value.map(|value| Bytes::copy_from_slice(&value))))
    }

    fn scan(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
        Scan::open(self, keyspace, from, to, Direction::Forward, Caching::of_long_scan(keyspace))
    }

    fn scan_reverse(&self, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> ScanEntries<'_> {
        Scan::open(self, keyspace, from, to, Direction::Reverse, Caching::of_long_scan(keyspace))
    }

    fn scan_records(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, reverse: bool) -> ScanEntries<'_> {
        let direction = if reverse { Direction::Reverse } else { Direction::Forward };
        Scan::open(self, Keyspace::Objects, from, to, direction, Caching::Fill)
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.commit_with_range_deletes(&[], batch, durability)
    }

    fn commit_with_range_deletes(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: Batch,
        durability: Durability,
    ) -> Result<Committed, StorageError> {
        self.writable()?;
        // An inverted range would stop RocksDB's writes.
        let ranges: Vec<_> = ranges.iter().filter(|(_, from, to)| from < to).cloned().collect();
        let changes = ranges.len() + batch.changes().len();
        if changes == 0 {
            return if durability == Durability::Flush { self.flush() } else { Ok(Committed::default()) };
        }
        self.record_deletions(&ranges, &batch);
        if durability == Durability::Os {
            self.write_with_stall_retry(&ranges, &batch, &self.write)?;
        } else {
            // Each change takes a sequence number, so this batch ends at `covered`, or later with concurrent commits.
            let covered = self.db.latest_sequence_number() + u64::try_from(changes).unwrap_or(0);
            self.write_with_stall_retry(&ranges, &batch, &self.write_sync)?;
            self.mark_synced(covered);
        }
        if !ranges.is_empty() {
            self.has_buffered_range_deletes.store(true, Ordering::Relaxed);
        }
        Ok(Committed::default())
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.writable()?;
        let covered = self.db.latest_sequence_number();
        // Syncing a log that another thread could not write is an error from which RocksDB does not recover.
        if let Err(error) = self.probe().and_then(|()| self.db.flush_wal(true)) {
            // A second sync would not report the data that the first has lost, so write the memtables out instead.
            let families = Keyspace::ALL.into_iter().map(|keyspace| self.family(keyspace));
            let families: Vec<_> = families.collect::<Result<_, _>>()?;
            self.retry_when_space_is_free(error, || {
                Ok(families.iter().try_for_each(|family| self.db.flush_cf(family)))
            })?;
        }
        self.mark_synced(covered);
        Ok(Committed::default())
    }

    fn space(&self) -> Option<Space> {
        disk_space(&self.path)
    }

    fn sizes(&self, keyspace: Keyspace, ranges: &[(Bytes, Bytes)]) -> Option<Vec<u64>> {
        let ranges: Vec<Range<'_>> = ranges.iter().map(|(from, to)| Range::new(from, to)).collect();
        Some(self.db.get_approximate_sizes_cf(self.family(keyspace).ok()?, &ranges))
    }

    fn figures(&self) -> Option<EngineStats> {
        let read_property = |keyspace: Keyspace, name| {
            let property = self.db.property_int_value_cf(self.family(keyspace).ok()?, name);
            property.ok().flatten()
        };
        let sum = |name| Keyspace::ALL.into_iter().filter_map(|keyspace| read_property(keyspace, name)).sum();
        // The cache and thread pool are shared, so any column family reports the total.
        let one = |name| read_property(Keyspace::Objects, name).unwrap_or_default();
        Some(EngineStats {
            tables: sum(properties::LIVE_SST_FILES_SIZE),
            buffers: sum(properties::SIZE_ALL_MEM_TABLES),
            cached: one(properties::BLOCK_CACHE_USAGE),
            behind: sum(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            compactions: one(properties::NUM_RUNNING_COMPACTIONS),
            stopped: one(properties::IS_WRITE_STOPPED) > 0,
        })
    }

    fn directory_id(&self) -> Option<Bytes> {
        directory_id::read(&self.path)
    }

    fn copies(&self) -> Option<&dyn Copies> {
        Some(self)
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        Some(self)
    }
}

/// Copies are RocksDB checkpoints: memtables are flushed, then SST files are hard-linked.
impl Copies for RocksStorage {
    fn make(&self, name: &str) -> Result<(), StorageError> {
        // A copy of a damaged store could not be restored in full, yet would displace the older, intact ones.
        self.check()?;
        self.writable()?;
        self.copies.make(name, |path| {
            let covered = self.db.latest_sequence_number();
            let checkpoint = Checkpoint::new(&self.db).map_err(|error| write_error(&error))?;
            // The error names the same table whether this disk or the destination failed, so it does not prove damage.
            checkpoint
                .create_checkpoint(path)
                .map_err(|error| self.check().err().unwrap_or_else(|| write_error(&error)))?;
            // Lets the copy detect a truncated WAL, as the store itself does.
            SyncWatermark::create(path, covered).map(drop)
        })
    }

    fn weigh(&self, name: &str) -> Result<CopySize, StorageError> {
        self.copies.write_checksums(name)
    }

    fn note(&self, name: &str, note: &[u8]) -> Result<(), StorageError> {
        self.copies.write_manifest(name, note)
    }

    fn list(&self) -> Result<Vec<(String, Option<Bytes>)>, StorageError> {
        self.copies.list()
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        self.copies.remove(name)
    }

    fn files(&self, name: &str) -> Result<Vec<CopyFile>, StorageError> {
        self.copies.files(name)
    }

    fn read(&self, name: &str, file: &str, offset: u64, length: u64) -> Result<Bytes, StorageError> {
        self.copies.read(name, file, offset, length)
    }
}

/// Delay between retries of a stalled write.
const STALL_STEP: Duration = Duration::from_millis(2);
/// Time without compaction progress after which a stalled write fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// State of a stalled write. The write waits indefinitely while compactions run and none fails. Failures are checked
/// because a compaction that keeps failing also appears to be running.
#[derive(Debug, Default)]
struct Stall {
    waited: Duration,
    /// Time spent without compaction progress.
    stuck: Duration,
    /// RocksDB's background error count at the start of the stall.
    failures: Option<u64>,
}

impl Stall {
    fn should_retry(&self) -> bool {
        self.stuck < STALL_TIMEOUT
    }

    /// Records one retry interval, given the number of running compactions and the total of background errors.
    fn record_wait(&mut self, compactions: u64, failures: u64) {
        let is_healthy = compactions > 0 && *self.failures.get_or_insert(failures) == failures;
        self.stuck = if is_healthy { Duration::ZERO } else { self.stuck + STALL_STEP };
        self.waited += STALL_STEP;
        if self.waited == STALL_TIMEOUT {
            warn!(
                "a write has been stalled on compaction for {STALL_TIMEOUT:?}; check whether the disk is slow or full"
            );
        }
    }
}

/// Estimates the size of a batch's WAL record.
fn record_size(batch: &Batch) -> usize {
    let size = |change: &Change| match change {
        Change::Put(_, key, value) => key.len() + value.len() + 12,
        Change::Delete(_, key) => key.len() + 7,
        Change::Add(_, key, _) => key.len() + 24,
    };
    12 + batch.changes().iter().map(size).sum::<usize>()
}

fn disk_space(path: &Path) -> Option<Space> {
    let disk = rustix::fs::statvfs(path).ok()?;
    Some(Space {
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
        total: disk.f_blocks.saturating_mul(disk.f_frsize),
    })
}

/// Creates a directory and syncs its parent, so that it survives a power loss.
fn create_durably(path: &Path) -> std::io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_durably(parent)?;
    match fs::create_dir(path) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    File::open(parent)?.sync_all()
}

fn open_error(error: &Error) -> StorageError {
    let message: &str = error.as_ref();
    if message.contains("lock hold by current process") || message.contains("While lock file") {
        return StorageError::Locked(message.to_owned());
    }
    if message.contains("No such file or directory") {
        return StorageError::Corrupt { keyspace: Keyspace::Meta, detail: message.to_owned() };
    }
    read_error(Keyspace::Meta, error)
}

fn read_error(keyspace: Keyspace, error: &Error) -> StorageError {
    // A damaged footer can claim a format that does not exist.
    if matches!(error.kind(), ErrorKind::Corruption | ErrorKind::NotSupported) || tables::is_missing(error) {
        return StorageError::Corrupt { keyspace, detail: error.as_ref().to_owned() };
    }
    write_error(error)
}

/// Classifies a write error. RocksDB has no error kind for a full disk, so this matches the OS error text.
fn write_error(error: &Error) -> StorageError {
    let message: &str = error.as_ref();
    let full = ["No space left on device", "Disk quota exceeded"].iter().any(|words| message.contains(words));
    if full { StorageError::Full(message.to_owned()) } else { StorageError::Io(message.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the retries until a stalled write fails, up to five minutes' worth.
    fn retries_until_failure(compactions: u64, failures: impl Fn(u32) -> u64) -> u32 {
        let mut stall = Stall::default();
        let mut steps = 0;
        while stall.should_retry() && steps < 5 * MINUTE {
            stall.record_wait(compactions, failures(steps));
            steps += 1;
        }
        steps
    }

    const MINUTE: u32 = 30_000;

    #[test]
    fn stalled_write_waits_only_while_compactions_succeed() {
        assert_eq!(retries_until_failure(1, |_| 7), 5 * MINUTE, "errors before the stall are ignored");
        assert_eq!(retries_until_failure(0, |_| 0), MINUTE, "no compaction is running");
        assert_eq!(
            retries_until_failure(1, |step| u64::from(step / 500)),
            MINUTE + 500,
            "a compaction fails every second"
        );
    }
}
