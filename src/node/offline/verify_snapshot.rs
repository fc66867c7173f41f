//! Offline check that one node's part of a snapshot is intact and can be restored.

use std::os::unix::fs::symlink;
use std::path::Path;

use super::restore::{RestoreError, read_layout, read_manifest};
use crate::node::lifecycle::builder::read_whole_store;
use crate::platform::storage::StorageError;
use crate::platform::storage::directories::{STORE, listed_files, verify_file, with_path};
use crate::protocol::snapshot::Manifest;

/// The result of checking a part of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    /// `None` if the manifest is unreadable.
    pub(crate) manifest: Option<Manifest>,
    /// Number and total size of the files whose checksums match.
    pub(crate) files: usize,
    pub(crate) bytes: u64,
    /// Empty if the part is intact.
    pub(crate) problems: Vec<RestoreError>,
}

/// Checks the part of a snapshot in `part`, without changing it. `scratch` is an empty directory.
///
/// Matching checksums show only that no file has changed since the snapshot. A file may have been damaged before, so
/// this also opens the store and reads every record.
pub(crate) fn verify_snapshot(part: &Path, scratch: &Path) -> Verification {
    let mut found = Verification::default();
    match read_manifest(part) {
        Ok(manifest) => found.problems.extend(read_layout(found.manifest.insert(manifest)).err()),
        Err(error) => found.problems.push(error),
    }

    let files = listed_files(part).unwrap_or_else(|error| {
        found.problems.push(error.into());
        Vec::new()
    });
    for (name, checksum) in &files {
        match verify_file(part, name, checksum) {
            Ok(bytes) => (found.files, found.bytes) = (found.files + 1, found.bytes + bytes),
            Err(error) => found.problems.push(error.into()),
        }
    }

    if found.problems.is_empty() {
        let names = files.iter().map(|(name, _)| name.as_str());
        found.problems.extend(read_records(part, names, scratch).err().map(Into::into));
    }
    found
}

/// Reads the store through links in `scratch`, so that, as in a restore, it consists of the listed files only.
fn read_records<'a>(part: &Path, names: impl Iterator<Item = &'a str>, scratch: &Path) -> Result<(), StorageError> {
    let store = with_path(part, std::path::absolute(part.join(STORE)))?;
    for name in names {
        with_path(scratch, symlink(store.join(name), scratch.join(name)))?;
    }
    read_whole_store(scratch).map_err(|error| match error {
        StorageError::Corrupt { keyspace, detail } => StorageError::Corrupt {
            keyspace,
            detail: detail.replace(&*scratch.to_string_lossy(), &store.to_string_lossy()),
        },
        other => other,
    })
}
