//! Opens a store. A read-write open deletes the write-ahead log (WAL) after replaying it, including intact records
//! behind a corrupt one, so a read-only open first checks that nothing would be lost.

use std::path::Path;
use std::sync::OnceLock;

use rocksdb::{DB, IteratorMode, Options, ReadOptions, ReadTier, WriteOptions};

use super::damage::DamageMarker;
use super::garbage::Garbage;
use super::lock::StoreLock;
use super::tuning::{can_verify_logs, db_options, families};
use super::watermark::SyncWatermark;
use super::{COPIES, DIRECTORY, RocksOptions, RocksStorage, create_durably, disk_space, ingest, open_error, tables};
use crate::platform::storage::directories::{self, Directories, with_path};
use crate::platform::storage::{Keyspace, StorageError, meta_keys};
use crate::protocol::types::sync::Mutex;

impl RocksStorage {
    /// Opens the store in `data_dir`, creating it if necessary.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if it is already open, [`StorageError::Corrupt`] if its files are inconsistent or
    /// synced writes were lost, and [`StorageError::Full`] or [`StorageError::Io`] otherwise. A corrupt store is left
    /// unchanged.
    pub fn open(data_dir: &Path, options: &RocksOptions) -> Result<Self, StorageError> {
        Self::open_with_reserve(data_dir, options, |_| 0)
    }

    /// Opens the store of a node that keeps `reserve(disk size)` bytes free, which allows larger compactions.
    pub(crate) fn open_with_reserve(
        data_dir: &Path,
        options: &RocksOptions,
        reserve: impl FnOnce(u64) -> u64,
    ) -> Result<Self, StorageError> {
        reject_snapshot(data_dir)?;
        let path = data_dir.join(DIRECTORY);
        directories::finish_salvage(data_dir)?;
        with_path(&path, create_durably(&path))?;
        directories::make_private(data_dir, options.copies.as_deref());
        let lock = StoreLock::acquire(&path)?;
        let staged = ingest::staged_files(&path)?;
        ingest::restore_tables(&path, &staged)?;
        if !options.accept_loss {
            verify(&path, options)?;
        }
        // The copy of an abandoned salvage becomes outdated now, and must not be installed if the store is reset later.
        directories::remove_if_present(&data_dir.join(directories::SALVAGED))?;
        staged.iter().try_for_each(|file| with_path(file, std::fs::remove_file(file)))?;
        let damage = DamageMarker::load(&path);
        let reserve = disk_space(&path).map_or(0, |disk| reserve(disk.total));
        let open = |options: &RocksOptions| {
            let families = families(options, reserve, damage.get().is_none());
            DB::open_cf_descriptors(&db_options(options, &path), &path, families).map_err(|error| open_error(&error))
        };
        if !can_verify_logs(options, &path) {
            // This leaves one intact log. The next power cut needs the check, which cannot be turned on later.
            drop(open(options)?);
        }
        let db = open(&RocksOptions { accept_loss: false, ..options.clone() })?;
        let synced = SyncWatermark::create(&path, db.latest_sequence_number())?;
        let store = Self { synced: Some(synced), damage: Some(damage), ..Self::new(db, lock, data_dir, options) };
        store.record_earlier_deletions();
        Ok(store)
    }

    /// Opens a damaged store read-only, as it was before the first corrupt part of its WAL. Changes no file. RocksDB stops
    /// there only with its paranoid checks, so this can fail if a table file is lost.
    #[cfg(feature = "cli")]
    pub(crate) fn open_before_damage(data_dir: &Path) -> Result<Self, StorageError> {
        let options = RocksOptions::default();
        let path = data_dir.join(DIRECTORY);
        let lock = StoreLock::acquire(&path)?;
        let mut db = db_options(&options, &path);
        db.set_wal_recovery_mode(rocksdb::DBRecoveryMode::PointInTime);
        Ok(Self::new(open_read_only(&path, &db, &options)?, lock, data_dir, &options))
    }

    /// Opens a damaged store read-only, skipping corrupt parts of its WAL. Changes no file.
    #[cfg(feature = "cli")]
    pub(crate) fn open_damaged(data_dir: &Path) -> Result<Self, StorageError> {
        reject_snapshot(data_dir)?;
        let path = data_dir.join(DIRECTORY);
        let lock = StoreLock::acquire(&path)?;
        Ok(Self::new(open_leniently(&path)?, lock, data_dir, &RocksOptions::default()))
    }

    /// Opens the store in a member's part of a snapshot read-only, with little memory and few open files.
    #[cfg(feature = "backup")]
    pub(crate) fn open_copy(part: &Path) -> Result<Self, StorageError> {
        let options = RocksOptions { block_cache: 8 << 20, max_open_files: 32, ..RocksOptions::default() };
        let path = part.join(DIRECTORY);
        let lock = StoreLock::acquire(&path)?;
        Ok(Self::new(open_read_only(&path, &db_options(&options, &path), &options)?, lock, part, &options))
    }

    /// Returns the reason that [`RocksStorage::open`] would refuse this store, if any.
    #[cfg(feature = "cli")]
    pub(crate) fn refusal(&self) -> Option<StorageError> {
        verify(&self.path, &RocksOptions::default()).err()
    }

    fn new(db: DB, lock: StoreLock, data_dir: &Path, options: &RocksOptions) -> Self {
        let mut read_cached = ReadOptions::default();
        read_cached.set_read_tier(ReadTier::BlockCache);
        let mut read_without_fill = ReadOptions::default();
        read_without_fill.fill_cache(false);
        let write_options = |sync| {
            let mut write = WriteOptions::default();
            write.set_no_slowdown(true);
            write.set_sync(sync);
            write
        };
        Self {
            db,
            _lock: lock,
            path: data_dir.join(DIRECTORY),
            copies: Directories::new(options.copies.clone().unwrap_or_else(|| data_dir.join(COPIES)))
                .staging_in(data_dir),
            synced: None,
            damage: None,
            deleted_runs: Mutex::default(),
            garbage: Keyspace::ALL.map(|keyspace| Mutex::new(Garbage::load(&data_dir.join(DIRECTORY), keyspace))),
            has_buffered_range_deletes: Default::default(),
            uses_zstd: Default::default(),
            staged_files: Default::default(),
            keeps_staged_files: Default::default(),
            unchecked_tables: Default::default(),
            failed: OnceLock::new(),
            space_waiters: Default::default(),
            cache_policies: Default::default(),
            read: ReadOptions::default(),
            read_cached,
            read_without_fill,
            write: write_options(false),
            write_sync: write_options(true),
        }
    }
}

fn reject_snapshot(data_dir: &Path) -> Result<(), StorageError> {
    if !data_dir.join(directories::NOTE).exists() {
        return Ok(());
    }
    Err(StorageError::Io(format!(
        "{} is part of a snapshot, not a data directory; run `quorate restore` to create a data directory from it",
        data_dir.display()
    )))
}

fn open_read_only(path: &Path, db: &Options, options: &RocksOptions) -> Result<DB, StorageError> {
    DB::open_cf_descriptors_read_only(db, path, families(options, 0, false), false).map_err(|error| open_error(&error))
}

/// Opens a store read-only, even if it lacks table files or parts of its WAL.
pub(super) fn open_leniently(path: &Path) -> Result<DB, StorageError> {
    let options = RocksOptions::default();
    // WAL tracking stays on: without it, RocksDB 11 crashes in a read-only open of a store that has tracked WALs.
    let mut lenient = db_options(&options, path);
    lenient.set_paranoid_checks(false);
    lenient.set_wal_recovery_mode(rocksdb::DBRecoveryMode::SkipAnyCorruptedRecord);
    open_read_only(path, &lenient, &options)
}

/// Checks that the store has every table file and synced write, and that its node state is readable. Changes no file.
fn verify(path: &Path, options: &RocksOptions) -> Result<(), StorageError> {
    match SyncWatermark::read(path)? {
        0 => Ok(()),
        synced => open_and_read(path, options, synced, &[Keyspace::Meta], Some(meta_keys::CHANGE_LOGS)),
    }
}

/// Checks the closed store in `path` as a start would, and reads all of its data. Changes no file.
#[cfg(feature = "cli")]
pub(crate) fn read_all(path: &Path) -> Result<(), StorageError> {
    open_and_read(path, &RocksOptions::default(), SyncWatermark::read(path)?, &Keyspace::ALL, None)
}

/// Reads the keys of `keyspaces` that sort before `end`.
pub(super) fn open_and_read(
    path: &Path,
    options: &RocksOptions,
    synced: u64,
    keyspaces: &[Keyspace],
    end: Option<&[u8]>,
) -> Result<(), StorageError> {
    let db = open_read_only(path, &db_options(options, path), options)?;
    tables::check(&db, path)?;
    let recovered = db.latest_sequence_number();
    if recovered < synced {
        let detail = format!(
            "the write-ahead log is readable up to sequence number {recovered}, but writes were acknowledged up to {synced}"
        );
        return Err(StorageError::Corrupt { keyspace: Keyspace::Meta, detail });
    }
    let mut families = keyspaces.iter().filter_map(|keyspace| db.cf_handle(keyspace.name()));
    let unreadable = families.find_map(|family| {
        let mut read = rocksdb::ReadOptions::default();
        end.iter().for_each(|end| read.set_iterate_upper_bound(*end));
        db.iterator_cf_opt(family, read, IteratorMode::Start).find_map(Result::err)
    });
    unreadable.map_or(Ok(()), |error| Err(open_error(&error)))
}
