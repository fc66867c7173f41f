//! Writes table files beside the store, and adds them to it.
//!
//! RocksDB gives a staged file a second name, and records that name in its manifest. If the manifest's sync fails, RocksDB
//! removes the name, although the record may have reached the disk. The staged file is then kept, so that the next start
//! can restore the name.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};
use tracing::warn;

use super::open::open_leniently;
use super::tuning::last_level_options;
use super::{RocksStorage, write_error};
use crate::platform::storage::directories::{sync, with_path};
use crate::platform::storage::file_steps::STEP_BYTES;
use crate::platform::storage::{Keyspace, StorageError, TableFile};

/// The error of a file whose range has keys in a memtable. RocksDB has no error kind for that.
const NEEDS_FLUSH: &str = "requires flush";
const EXTENSION: &str = "staged";

/// Indexed by keyspace. A writer borrows its options.
static OPTIONS: LazyLock<[Options; Keyspace::ALL.len()]> = LazyLock::new(|| Keyspace::ALL.map(last_level_options));

struct StagedFile {
    writer: SstFileWriter<'static>,
    /// A second handle, because the writer syncs only the finished file.
    handle: fs::File,
    synced_bytes: u64,
    path: PathBuf,
    is_kept: Arc<AtomicBool>,
}

impl TableFile for StagedFile {
    fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<(), StorageError> {
        self.writer.put(key, value).map_err(|error| write_error(&error))?;
        if self.writer.file_size() >= self.synced_bytes + STEP_BYTES {
            self.synced_bytes = self.writer.file_size();
            with_path(&self.path, self.handle.sync_data())?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), StorageError> {
        self.writer.finish().map_err(|error| write_error(&error))
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // An ingested file has been moved, and the next start removes any other.
        if !self.is_kept.load(Ordering::Acquire) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl RocksStorage {
    pub(super) fn create_staged_file(&self, keyspace: Keyspace) -> Result<Box<dyn TableFile>, StorageError> {
        let number = self.staged_files.fetch_add(1, Ordering::Relaxed);
        let path = self.path.join(format!("{}-{number}.{EXTENSION}", keyspace.name()));
        // A file that a crash has left may be a second link to a live table file, which must not be overwritten.
        let handle = with_path(&path, fs::File::create_new(&path))?;
        let writer = SstFileWriter::create(&OPTIONS[keyspace as usize]);
        let file = StagedFile { writer, handle, synced_bytes: 0, path, is_kept: Arc::clone(&self.keeps_staged_files) };
        file.writer.open(&file.path).map_err(|error| write_error(&error))?;
        Ok(Box::new(file))
    }

    pub(super) fn ingest_staged_file(&self, keyspace: Keyspace, path: &Path) -> Result<(), StorageError> {
        self.writable()?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        // RocksDB would stop all writes for its own flush.
        options.set_allow_blocking_flush(false);
        let family = self.family(keyspace)?;
        let ingest = || self.db.ingest_external_file_cf_opts(family, &options, vec![path]);
        let result = match ingest() {
            Err(error) if error.as_ref().contains(NEEDS_FLUSH) => self.db.flush_cf(family).and_then(|()| ingest()),
            result => result,
        };
        // A failed write of the manifest also stops all other writes.
        if result.is_err() && self.probe().is_err() {
            self.keeps_staged_files.store(true, Ordering::Release);
        }
        result.map_err(|error| write_error(&error))
    }
}

/// Lists the files that an earlier process was writing.
pub(super) fn staged_files(store: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let mut staged = Vec::new();
    for entry in with_path(store, fs::read_dir(store))? {
        let path = with_path(store, entry)?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            staged.push(path);
        }
    }
    Ok(staged)
}

/// Restores each missing table file from a staged file of its keyspace and size. RocksDB checks the file's ID when it
/// opens it. Any other damage is left to the checks of a start.
pub(super) fn restore_tables(store: &Path, staged: &[PathBuf]) -> Result<(), StorageError> {
    if staged.is_empty() {
        return Ok(());
    }
    let tables = open_leniently(store).ok().and_then(|db| db.live_files().ok());
    for table in tables.unwrap_or_default() {
        let path = store.join(table.name.trim_start_matches('/'));
        let is_match = |file: &&PathBuf| {
            file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&table.column_family_name))
                && file.metadata().is_ok_and(|found| found.len() == table.size as u64)
        };
        if !path.exists()
            && let Some(file) = staged.iter().find(is_match)
        {
            warn!(path = %path.display(), "restoring a table file whose ingestion had failed");
            with_path(&path, fs::hard_link(file, &path))?;
            sync(store)?;
        }
    }
    Ok(())
}
