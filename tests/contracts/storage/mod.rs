//! The `Storage` contract suite, run on every implementation, and implementation-specific tests.
//!
//! Disk faults are injected from seeds for the in-memory store, and with real files, a full disk and `kill -9` for
//! RocksDB.

mod memory_faults;
mod model;
#[cfg(feature = "rocksdb")]
mod rocks_files;
#[cfg(feature = "rocksdb")]
mod rocks_processes;
mod suite;

use std::sync::Arc;

use quorate::platform::env::Entropy;
use quorate::platform::metrics::Metrics;
use quorate::platform::storage::memory::MemoryDisk;
use quorate::platform::storage::records::RecordCache;
use quorate::platform::storage::{Storage, StorageError};

/// A disk or directory on which a store can be opened repeatedly.
trait Backend {
    fn open(&self) -> Result<Box<dyn Storage>, StorageError>;

    /// Restores the named snapshot to a new location and opens it.
    fn open_copy(&self, name: &str) -> Box<dyn Storage>;
}

/// A backend with a record cache on top, small enough to evict constantly.
#[derive(Default)]
struct Cached<B>(B);

impl<B: Backend> Backend for Cached<B> {
    fn open(&self) -> Result<Box<dyn Storage>, StorageError> {
        let store: Arc<dyn Storage> = Arc::from(self.0.open()?);
        Ok(Box::new(RecordCache::new(store, 16 << 10, 1, &Arc::new(Metrics::new()))))
    }

    fn open_copy(&self, name: &str) -> Box<dyn Storage> {
        self.0.open_copy(name)
    }
}

struct Memory(MemoryDisk);

impl Default for Memory {
    fn default() -> Self {
        Self(MemoryDisk::new(Arc::new(Entropy::seeded(1))))
    }
}

impl Backend for Memory {
    fn open(&self) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(self.0.open()?))
    }

    fn open_copy(&self, name: &str) -> Box<dyn Storage> {
        let (copy, _) = self.0.copy_made(name).unwrap();
        Box::new(MemoryDisk::cloned_from(&copy, Arc::new(Entropy::seeded(2))).open().unwrap())
    }
}

#[cfg(feature = "rocksdb")]
struct Rocks(tempfile::TempDir);

#[cfg(feature = "rocksdb")]
impl Default for Rocks {
    fn default() -> Self {
        Self(tempfile::tempdir().unwrap())
    }
}

#[cfg(feature = "rocksdb")]
impl Backend for Rocks {
    fn open(&self) -> Result<Box<dyn Storage>, StorageError> {
        let storage = quorate::platform::storage::rocks::RocksStorage::open(self.0.path(), &rocks_files::small())?;
        Ok(Box::new(storage))
    }

    fn open_copy(&self, name: &str) -> Box<dyn Storage> {
        use quorate::platform::storage::directories::{STORE, restore_copy, verify};
        use quorate::platform::storage::rocks::{COPIES, RocksStorage};

        let copy = self.0.path().join(COPIES).join(name);
        verify(&copy).unwrap();
        let to = self.0.path().join("copy-of").join(name);
        restore_copy(&copy, &to.join(STORE)).unwrap();
        Box::new(RocksStorage::open(&to, &rocks_files::small()).unwrap())
    }
}

macro_rules! contract {
    ($($case:ident),* $(,)?) => {
        mod on_memory {
            $(#[test] fn $case() { super::suite::$case(&super::Memory::default()); })*
        }
        mod on_memory_with_a_cache_of_records {
            $(#[test] fn $case() { super::suite::$case(&super::Cached::<super::Memory>::default()); })*
        }
        #[cfg(feature = "rocksdb")]
        mod on_rocksdb {
            $(#[test] fn $case() { super::suite::$case(&super::Rocks::default()); })*
        }
        #[cfg(feature = "rocksdb")]
        mod on_rocksdb_with_a_cache_of_records {
            $(#[test] fn $case() { super::suite::$case(&super::Cached::<super::Rocks>::default()); })*
        }
    };
}

contract![
    keyspaces_are_isolated,
    keys_are_ordered_bytes,
    scans_keep_their_bounds,
    scans_read_a_consistent_snapshot,
    scans_see_whole_batches,
    changes_apply_in_order,
    range_deletes_are_half_open_and_precede_the_batch,
    range_deletes_are_atomic_for_readers,
    sums_wrap_around,
    sums_start_from_the_stored_value,
    reopening_keeps_everything,
    values_of_eight_mebibytes,
    empty_keys_values_and_batches,
    multi_get_preserves_request_order,
    the_cache_agrees_with_the_disk,
    second_open_fails_with_locked,
    snapshots_are_consistent_under_writes,
    snapshots_can_be_annotated_listed_and_removed,
];
