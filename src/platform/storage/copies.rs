//! Named point-in-time copies (checkpoints) of a store. A cluster snapshot consists of one copy per node.
//!
//! A copy contains every commit that returned before it was requested, whatever its durability, and only whole batches.
//! Unchanged files are shared, so a copy takes only the space of the changes since the previous one. A copy is complete
//! once it has a *note* (its manifest); one without may be removed when the store is opened.

use bytes::Bytes;

use super::StorageError;

/// Disk usage of a store copy, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopySize {
    /// Total size of the copy's files.
    pub bytes: u64,
    /// Size of the files not shared with another copy.
    pub new_bytes: u64,
}

/// A file of a store copy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CopyFile {
    /// The name, without a directory.
    pub name: String,
    /// The size.
    pub bytes: u64,
    /// The BLAKE3 hash, in hex.
    pub checksum: String,
}

/// Point-in-time copies of a store. Calls block on disk I/O, but delay commits for no longer than a flush.
pub trait Copies: Send + Sync {
    /// Creates a copy named `name`.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the name is taken, or any disk error. A failed copy leaves no files behind.
    fn make(&self, name: &str) -> Result<(), StorageError>;

    /// Writes the checksums of a copy's files and returns its size. Reuses the checksums of files shared with earlier
    /// copies.
    fn weigh(&self, name: &str) -> Result<CopySize, StorageError>;

    /// Durably writes a copy's manifest, which marks the copy complete.
    fn note(&self, name: &str, note: &[u8]) -> Result<(), StorageError>;

    /// Lists all copies by name, with their manifests.
    fn list(&self) -> Result<Vec<(String, Option<Bytes>)>, StorageError>;

    /// Removes a copy if it exists.
    fn remove(&self, name: &str) -> Result<(), StorageError>;

    /// Lists the files of a complete copy. The default implementation fails.
    fn files(&self, _name: &str) -> Result<Vec<CopyFile>, StorageError> {
        Err(no_files())
    }

    /// Reads `length` bytes from a file of a complete copy, or fewer at its end. The default implementation fails.
    fn read(&self, _name: &str, _file: &str, _offset: u64, _length: u64) -> Result<Bytes, StorageError> {
        Err(no_files())
    }
}

fn no_files() -> StorageError {
    StorageError::Io("the node keeps no data in files, so it cannot be backed up; give it a data directory".to_owned())
}
