//! Exclusive access to a store directory. RocksDB's own lock does not cover read-only opens.

use std::fs::{File, TryLockError};
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::platform::storage::StorageError;
use crate::platform::storage::directories::with_path;

/// A lock on a store directory, released on drop.
pub(super) struct StoreLock(File);

impl StoreLock {
    pub(super) fn acquire(store: &Path) -> Result<Self, StorageError> {
        let lock = Self(with_path(store, File::open(store))?);
        let in_use = match lock.0.try_lock() {
            Ok(()) => has_rocksdb_lock(store),
            Err(TryLockError::WouldBlock) => true,
            // Some file systems cannot lock a directory. RocksDB still keeps a second writer out.
            Err(TryLockError::Error(_)) => false,
        };
        if in_use { Err(StorageError::Locked(format!("{} is locked", store.display()))) } else { Ok(lock) }
    }
}

impl Drop for StoreLock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child still shares the descriptor.
        let _ = self.0.unlock();
    }
}

/// Detects a process that has only RocksDB's lock, such as version 0.1.0. The store must not be open in this process,
/// because closing a file releases all of the process's POSIX locks on it.
fn has_rocksdb_lock(store: &Path) -> bool {
    File::open(store.join("LOCK")).is_ok_and(|file| {
        matches!(fcntl_lock(&file, FlockOperation::NonBlockingLockShared), Err(Errno::AGAIN | Errno::ACCESS))
    })
}
