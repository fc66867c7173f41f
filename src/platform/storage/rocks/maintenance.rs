//! Flushing, stepwise compaction and corruption handling for RocksDB.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use rocksdb::{
    BottommostLevelCompaction, CompactOptions, Error, ErrorKind, LiveFile, WriteBatch, WriteOptions, properties,
};
use tracing::warn;

use super::{RocksStorage, successor, tables, write_error};
use crate::platform::storage::{Batch, Change, CompactionStep, Keyspace, Maintenance, Storage, StorageError, Usage};

/// Table files of the last level, of about 64 MiB each, per compaction step.
const FILES_PER_STEP: usize = 2;

impl Maintenance for RocksStorage {
    fn flush_buffers(&self) -> Result<(), StorageError> {
        self.writable()?;
        Keyspace::ALL.into_iter().try_for_each(|keyspace| {
            self.db.flush_cf(self.family(keyspace)?).map_err(|error| write_error(self.observe(&error)))
        })
    }

    fn wait_for_space(&self, waiters: Option<Arc<AtomicUsize>>) {
        *self.space_waiters.lock() = waiters;
    }

    fn recovers_by_reopening(&self) -> bool {
        self.has_passing_failure() && self.has_all_commits_on_disk()
    }

    fn damage(&self) -> Option<&str> {
        self.damage.as_ref()?.get()
    }

    fn check(&self) -> Result<(), StorageError> {
        let probe = if self.background_errors() > 0 {
            self.probe().map_err(|error| write_error(self.observe(&error)))
        } else {
            Ok(())
        };
        let tables = tables::check(&self.db, &self.path);
        if let Err(StorageError::Corrupt { detail, .. }) = &tables {
            self.record_damage(detail);
        }
        self.damage().map_or(probe.and(tables), |detail| {
            Err(StorageError::Io(format!("a data file is corrupt ({detail}); stop the node and run `quorate salvage`")))
        })
    }

    fn usage(&self) -> Usage {
        let estimates = self
            .garbage
            .iter()
            .filter_map(|(keyspace, garbage)| Some(garbage.estimate(&self.db, self.family(*keyspace).ok()?)));
        let total = self.figures().map_or(0, |stats| stats.tables + stats.buffers);
        Usage { total, garbage: estimates.sum::<u64>().min(total) }
    }

    fn shared_bytes(&self) -> u64 {
        let files = std::fs::read_dir(&self.path).into_iter().flatten();
        files
            .filter_map(|file| file.ok()?.metadata().ok())
            .filter(|file| file.is_file() && file.nlink() > 1)
            .map(|file| file.len())
            .sum()
    }

    fn overlapping_bytes(&self) -> u64 {
        let files = self.db.live_files().unwrap_or_default();
        // Level 0 is compacted into the base level, which is empty after a full compaction of a large store.
        let base_level = self.family(Keyspace::Objects).ok().and_then(|family| {
            i32::try_from(self.db.property_int_value_cf(family, properties::BASE_LEVEL).ok()??).ok()
        });
        let tables: u64 = files
            .iter()
            .filter(|file| file.column_family_name == Keyspace::Objects.name() && file.level <= base_level.unwrap_or(0))
            .map(|file| file.size as u64)
            .sum();
        tables + self.figures().map_or(0, |stats| stats.buffers)
    }

    fn begin_compaction(&self) -> Result<Vec<CompactionStep>, StorageError> {
        self.garbage.iter().for_each(|(_, garbage)| garbage.reset());
        self.flush_buffers()?;
        let files = self.db.live_files().map_err(|error| write_error(&error))?;
        Ok(Keyspace::ALL.into_iter().flat_map(|keyspace| steps(keyspace, &files)).collect())
    }

    fn compact_step(&self, step: &CompactionStep) -> Result<(), StorageError> {
        self.check()?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // By default, a file that is merely moved to the last level keeps its deletion markers.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let errors = self.background_errors();
        self.db.compact_range_cf_opt(self.family(step.keyspace)?, step.first.as_ref(), step.last.as_ref(), &options);
        self.check()?;
        if self.background_errors() > errors {
            return Err(StorageError::Io(format!("a compaction failed; {}/LOG has the cause", self.path.display())));
        }
        Ok(())
    }
}

impl RocksStorage {
    /// Records `error` as damage if it reports corruption or an unreadable table file.
    pub(super) fn observe<'e>(&self, error: &'e Error) -> &'e Error {
        if self.damage().is_none() && (error.kind() == ErrorKind::Corruption || tables::is_unreadable(&self.db, error))
        {
            self.record_damage(error.as_ref());
        }
        error
    }

    /// Records damage and turns compaction off: RocksDB stops all writes once a compaction fails to read a file.
    fn record_damage(&self, detail: &str) {
        if self.damage.as_ref().is_some_and(|marker| marker.record(detail)) {
            for family in Keyspace::ALL.into_iter().filter_map(|keyspace| self.family(keyspace).ok()) {
                if let Err(error) = self.db.set_options_cf(family, &[("disable_auto_compactions", "true")]) {
                    warn!(%error, "cannot turn compaction off; this node may become read-only");
                }
            }
        }
    }

    /// Adds a batch's deletions to the garbage estimates. Call before committing it.
    pub(super) fn sample_deletions(&self, batch: &Batch) -> Result<(), StorageError> {
        for (keyspace, garbage) in &self.garbage {
            let deleted = batch.changes().iter().filter_map(|change| match change {
                Change::Delete(changed, key) if changed == keyspace => Some(&key[..]),
                _ => None,
            });
            garbage.sample(&self.db, self.family(*keyspace)?, deleted);
        }
        Ok(())
    }

    fn background_errors(&self) -> u64 {
        self.db.property_int_value(properties::BACKGROUND_ERRORS).ok().flatten().unwrap_or(0)
    }

    /// Writes an empty batch, because RocksDB's C API reveals a background error only to a writer.
    pub(super) fn probe(&self) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.set_no_slowdown(true);
        options.disable_wal(true);
        match self.db.write_opt(WriteBatch::default(), &options) {
            Err(error) if error.kind() != ErrorKind::Incomplete => Err(error),
            _ => Ok(()),
        }
    }
}

/// Divides a keyspace at the file boundaries of its last level.
fn steps(keyspace: Keyspace, files: &[LiveFile]) -> Vec<CompactionStep> {
    let files = || files.iter().filter(|file| file.column_family_name == keyspace.name());
    let Some(level) = files().map(|file| file.level).max() else { return Vec::new() };
    // Level-0 files overlap, so they have no useful boundaries.
    let last_level = files().filter(|file| level > 0 && file.level == level);
    let mut ends: Vec<Vec<u8>> = last_level.filter_map(|file| file.end_key.clone()).collect();
    ends.sort();
    ends.pop();
    let ends = ends.into_iter().skip(FILES_PER_STEP - 1).step_by(FILES_PER_STEP).map(Some).chain([None]);
    let mut next = None;
    ends.map(|last| {
        let first = std::mem::replace(&mut next, last.as_deref().map(successor));
        CompactionStep { keyspace, first, last }
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::env::Entropy;
    use crate::platform::storage::rocks::RocksOptions;
    use crate::platform::storage::{Copies, Durability};

    /// Writes `count` incompressible values of 4 KiB under random keys.
    fn write(store: &RocksStorage, entropy: &Entropy, count: usize) {
        let mut batch = Batch::new();
        for _ in 0..count {
            let value: Vec<u8> = (0..512).flat_map(|_| entropy.u64().to_le_bytes()).collect();
            batch.put(Keyspace::Objects, entropy.u64().to_be_bytes().to_vec(), value);
        }
        store.commit(batch, Durability::Os).unwrap();
    }

    #[test]
    fn last_level_of_a_large_store_does_not_count_as_overlapping() {
        let (dir, entropy) = (tempfile::tempdir().unwrap(), Entropy::seeded(1));
        let store = RocksStorage::open(dir.path(), &RocksOptions::default()).unwrap();
        // Scaled down, so that 8 MiB is a large store.
        let objects = store.family(Keyspace::Objects).unwrap();
        let options = [("max_bytes_for_level_base", "1048576"), ("disable_auto_compactions", "true")];
        store.db.set_options_cf(objects, &options).unwrap();
        write(&store, &entropy, 2048);
        store.flush_buffers().unwrap();
        assert!(store.overlapping_bytes() > 8 << 20, "level 0 counts");
        store.compact().unwrap();
        write(&store, &entropy, 1);
        store.flush_buffers().unwrap();
        assert!((4096..1 << 20).contains(&store.overlapping_bytes()), "{}", store.overlapping_bytes());
    }

    #[test]
    fn successive_snapshots_share_files_even_without_a_disk_reserve() {
        let (dir, entropy) = (tempfile::tempdir().unwrap(), Entropy::seeded(1));
        let store = RocksStorage::open(dir.path(), &RocksOptions::default()).unwrap();
        for (number, values) in [256, 1, 1, 1, 1].into_iter().enumerate() {
            write(&store, &entropy, values);
            store.make(&number.to_string()).unwrap();
            store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
            assert!(store.shared_bytes() > 1 << 20, "snapshot {number} started a compaction");
        }
    }
}
