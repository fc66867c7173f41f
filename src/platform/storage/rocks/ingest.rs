//! Writes table files beside the store, and adds them to it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};

use super::tuning::last_level_options;
use super::{RocksStorage, write_error};
use crate::platform::storage::directories::with_path;
use crate::platform::storage::{Keyspace, StorageError, TableFile};

const EXTENSION: &str = "staged";

/// Indexed by keyspace. A writer borrows its options.
static OPTIONS: LazyLock<[Options; Keyspace::ALL.len()]> = LazyLock::new(|| Keyspace::ALL.map(last_level_options));

struct StagedFile {
    writer: SstFileWriter<'static>,
    path: PathBuf,
}

impl TableFile for StagedFile {
    fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<(), StorageError> {
        self.writer.put(key, value).map_err(|error| write_error(&error))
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
        let _ = fs::remove_file(&self.path);
    }
}

impl RocksStorage {
    pub(super) fn create_staged_file(&self, keyspace: Keyspace) -> Result<Box<dyn TableFile>, StorageError> {
        let number = self.staged_files.fetch_add(1, Ordering::Relaxed);
        let path = self.path.join(format!("{}-{number}.{EXTENSION}", keyspace.name()));
        // A file that a crash has left may be a second link to a live table file, which must not be overwritten.
        with_path(&path, fs::File::create_new(&path))?;
        let file = StagedFile { writer: SstFileWriter::create(&OPTIONS[keyspace as usize]), path };
        file.writer.open(&file.path).map_err(|error| write_error(&error))?;
        Ok(Box::new(file))
    }

    pub(super) fn ingest_staged_file(&self, keyspace: Keyspace, path: &Path) -> Result<(), StorageError> {
        self.writable()?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        // Such a flush would stop all writes. Only recent deletions in the file's range can require it.
        options.set_allow_blocking_flush(false);
        self.db
            .ingest_external_file_cf_opts(self.family(keyspace)?, &options, vec![path])
            .map_err(|error| write_error(&error))
    }
}

/// Removes the files that an earlier process was writing.
pub(super) fn remove_staged_files(store: &Path) -> Result<(), StorageError> {
    for entry in with_path(store, fs::read_dir(store))? {
        let path = with_path(store, entry)?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            with_path(&path, fs::remove_file(&path))?;
        }
    }
    Ok(())
}
