//! Checks that the table files of a store are present and whole. RocksDB opens most of them only when a read needs
//! them, so it can run for a long time without one.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rocksdb::{DB, Error, LiveFile};

use super::open_error;
use crate::platform::storage::{Keyspace, StorageError};

/// Texts of the errors that come from a lack of resources rather than from the file that they name.
const RESOURCE_ERRORS: [&str; 4] =
    ["Too many open files", "Cannot allocate memory", "No space left on device", "Disk quota exceeded"];

pub(super) const FILES_PER_POLL: usize = 64;

/// Fails with [`StorageError::Corrupt`] if a live table file in `directory` is missing or has the wrong size.
pub(super) fn check(db: &DB, directory: &Path) -> Result<(), StorageError> {
    check_files(db, directory, live_files(db)?)
}

/// Like [`check`], for the next few of the `unchecked` files. Lists the files again once none is left.
pub(super) fn check_next(db: &DB, directory: &Path, unchecked: &mut Vec<LiveFile>) -> Result<(), StorageError> {
    if unchecked.is_empty() {
        *unchecked = live_files(db)?;
    }
    check_files(db, directory, unchecked.split_off(unchecked.len().saturating_sub(FILES_PER_POLL)))
}

fn live_files(db: &DB) -> Result<Vec<LiveFile>, StorageError> {
    db.live_files().map_err(|error| open_error(&error))
}

fn check_files(db: &DB, directory: &Path, files: Vec<LiveFile>) -> Result<(), StorageError> {
    let mut damaged = Vec::new();
    for file in files {
        damaged.extend(describe_damage(directory, &file)?.map(|detail| (file.name, detail)));
    }
    if !damaged.is_empty() {
        // A compaction may have replaced a file since the first listing.
        let live = live_files(db)?;
        damaged.retain(|(name, _)| live.iter().any(|file| file.name == *name));
    }
    let detail = match &damaged[..] {
        [] => return Ok(()),
        [(_, only)] => only.clone(),
        [(_, first), ..] => format!("{first}; {} table files are missing or have the wrong size", damaged.len()),
    };
    Err(StorageError::Corrupt { keyspace: Keyspace::Meta, detail })
}

fn describe_damage(directory: &Path, file: &LiveFile) -> Result<Option<String>, StorageError> {
    let name = file.name.trim_start_matches('/');
    let expected = file.size as u64;
    let path = directory.join(name);
    match fs::metadata(&path).map(|found| found.len()) {
        Ok(size) => Ok((size != expected).then(|| format!("table file {name} has {size} bytes instead of {expected}"))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(format!("table file {name} is missing"))),
        Err(error) => Err(StorageError::Io(format!("{}: {error}", path.display()))),
    }
}

/// Returns whether `error` is a failure to read a live table file. RocksDB names the file only in the error's text.
pub(super) fn is_unreadable(db: &DB, error: &Error) -> bool {
    let message: &str = error.as_ref();
    error.kind() == rocksdb::ErrorKind::IOError
        && message.contains(".sst")
        && !RESOURCE_ERRORS.iter().any(|text| message.contains(text))
        && db.live_files().is_ok_and(|files| files.iter().any(|file| message.contains(&file.name)))
}

/// Returns whether `error` reports that a table file does not exist.
pub(super) fn is_missing(error: &Error) -> bool {
    let message: &str = error.as_ref();
    message.contains(".sst") && message.contains("No such file or directory")
}
