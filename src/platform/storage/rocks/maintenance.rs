//! Flushing, stepwise compaction and corruption handling for RocksDB.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rocksdb::{
    BottommostLevelCompaction, CompactOptions, Error, ErrorKind, LiveFile, WriteBatch, WriteOptions, properties,
};
use tracing::warn;

use super::tuning::{MAX_LEVEL0_FILES, last_level_settings};
use super::{RocksStorage, successor, tables, write_error};
use crate::platform::storage::{
    CompactionPlan, CompactionStep, Keyspace, Maintenance, Storage, StorageError, TableFile, Urgency, Usage,
};

/// Table files of the last level, of about 64 MiB each, per compaction step.
const FILES_PER_STEP: usize = 2;

impl Maintenance for RocksStorage {
    fn flush_buffers(&self) -> Result<(), StorageError> {
        self.writable()?;
        self.has_buffered_range_deletes.store(false, Ordering::Relaxed);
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
        self.check_with(tables::check(&self.db, &self.path))
    }

    fn poll_garbage(&self) -> Result<u64, StorageError> {
        self.sync_deletions();
        self.check_next_tables().map(|()| self.garbage_bytes())
    }

    fn plan_compaction(&self, urgency: Urgency) -> Result<Option<CompactionPlan>, StorageError> {
        self.plan(urgency)
    }

    fn plan_for_scans(&self) -> Option<CompactionPlan> {
        let steps = std::mem::take(&mut *self.deleted_runs.lock());
        let total = self.property(steps.first()?.keyspace, properties::LIVE_SST_FILES_SIZE);
        Some(CompactionPlan { steps, usage: Usage { total, garbage: 0 } })
    }

    fn is_compaction_behind(&self) -> bool {
        let level0_files = properties::num_files_at_level(0);
        let is_behind = |keyspace| self.property(keyspace, &level0_files) >= u64::from(MAX_LEVEL0_FILES) * 2 / 3;
        // A damaged store neither compacts nor stops its writes.
        self.damage().is_none() && Keyspace::ALL.into_iter().any(is_behind)
    }

    fn enable_zstd(&self) -> Result<(), StorageError> {
        self.compress_last_level("kZSTD").map(|()| self.uses_zstd.store(true, Ordering::Relaxed))
    }

    fn can_ingest(&self) -> bool {
        // With zstd, no older release can start, which would ignore an unfinished ingestion.
        self.uses_zstd.load(Ordering::Relaxed) && self.damage().is_none()
    }

    fn create_table(&self, keyspace: Keyspace) -> Result<Box<dyn TableFile>, StorageError> {
        self.create_staged_file(keyspace)
    }

    fn ingest(&self, keyspace: Keyspace, file: &Path) -> Result<(), StorageError> {
        self.ingest_staged_file(keyspace, file)
    }

    fn usage(&self) -> Usage {
        let total = self.figures().map_or(0, |stats| stats.tables + stats.buffers);
        Usage { total, garbage: self.garbage_bytes().min(total) }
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
        self.flush_buffers()?;
        let files = self.db.live_files().map_err(|error| write_error(&error))?;
        Ok(Keyspace::ALL.into_iter().flat_map(|keyspace| steps(keyspace, &files)).collect())
    }

    fn compact_step(&self, step: &CompactionStep) -> Result<(), StorageError> {
        self.check_next_tables()?;
        let garbage = &self.garbage[step.keyspace as usize];
        let deleted = garbage.lock().begin_step(step);
        let size = |from: &[u8], to: &[u8]| self.size_in_tables(step.keyspace, from, to);
        let remaining = deleted.iter().flat_map(|range| range.outside(step, size)).collect();
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // By default, a file that is merely moved to the last level keeps its deletion markers.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let errors = self.background_errors();
        self.db.compact_range_cf_opt(self.family(step.keyspace)?, step.first.as_ref(), step.last.as_ref(), &options);
        self.check_next_tables()?;
        if self.background_errors() > errors {
            return Err(StorageError::Io(format!("a compaction failed; {}/LOG has the cause", self.path.display())));
        }
        garbage.lock().finish_step(remaining);
        Ok(())
    }
}

impl RocksStorage {
    fn check_next_tables(&self) -> Result<(), StorageError> {
        self.check_with(tables::check_next(&self.db, &self.path, &mut self.unchecked_tables.lock()))
    }

    /// Completes a check of the store, given the result for its table files.
    fn check_with(&self, tables: Result<(), StorageError>) -> Result<(), StorageError> {
        let probe = if self.background_errors() > 0 {
            self.probe().map_err(|error| write_error(self.observe(&error)))
        } else {
            Ok(())
        };
        if let Err(StorageError::Corrupt { detail, .. }) = &tables {
            self.record_damage(detail);
        }
        self.damage().map_or(probe.and(tables), |detail| {
            Err(StorageError::Io(format!("a data file is corrupt ({detail}); stop the node and run `quorate salvage`")))
        })
    }

    /// Fails and changes nothing if RocksDB was built without the algorithm.
    fn compress_last_level(&self, algorithm: &str) -> Result<(), StorageError> {
        [Keyspace::Index, Keyspace::Objects].into_iter().try_for_each(|keyspace| {
            let settings = last_level_settings(keyspace, algorithm);
            self.db.set_options_cf(self.family(keyspace)?, &settings).map_err(|error| write_error(&error))
        })
    }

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
pub(super) fn steps(keyspace: Keyspace, files: &[LiveFile]) -> Vec<CompactionStep> {
    let files = || files.iter().filter(|file| file.column_family_name == keyspace.name());
    let level = files().map(|file| file.level).max().unwrap_or(0);
    // Level-0 files overlap, so they have no useful boundaries.
    let last_level = files().filter(|file| level > 0 && file.level == level);
    let mut ends: Vec<Vec<u8>> = last_level.filter_map(|file| file.end_key.clone()).collect();
    ends.sort();
    ends.dedup();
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
    use std::path::Path;

    use bytes::Bytes;

    use super::*;
    use crate::platform::env::Entropy;
    use crate::platform::storage::rocks::RocksOptions;
    use crate::platform::storage::{Batch, Copies, Durability};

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
        let dir = tempfile::tempdir().unwrap();
        let entropy = Entropy::seeded(1);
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
        let dir = tempfile::tempdir().unwrap();
        let entropy = Entropy::seeded(1);
        let store = RocksStorage::open(dir.path(), &RocksOptions::default()).unwrap();
        for (number, values) in [256, 1, 1, 1, 1].into_iter().enumerate() {
            write(&store, &entropy, values);
            store.make(&number.to_string()).unwrap();
            store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
            assert!(store.shared_bytes() > 1 << 20, "snapshot {number} started a compaction");
        }
    }

    fn key(n: u32) -> Bytes {
        Bytes::copy_from_slice(&n.to_be_bytes())
    }

    /// Opens a store that compacts only on request. It is scaled down, so that 32 MiB is a large store.
    fn open_with_small_files(dir: &Path) -> RocksStorage {
        let store = RocksStorage::open(dir, &RocksOptions::default()).unwrap();
        let options = [
            ("target_file_size_base", "262144"),
            ("max_bytes_for_level_base", "4194304"),
            ("max_compaction_bytes", "2097152"),
            ("disable_auto_compactions", "true"),
        ];
        store.db.set_options_cf(store.family(Keyspace::Objects).unwrap(), &options).unwrap();
        store
    }

    /// Creates a store with 8,192 consecutive keys and 32 MiB in its last level.
    fn filled(dir: &Path) -> RocksStorage {
        let store = open_with_small_files(dir);
        let entropy = Entropy::seeded(1);
        let mut batch = Batch::new();
        for n in 0..8192 {
            batch.put(Keyspace::Objects, key(n), Vec::from_iter((0..512).flat_map(|_| entropy.u64().to_le_bytes())));
        }
        store.commit(batch, Durability::Os).unwrap();
        store.compact().unwrap();
        store
    }

    fn delete_keys(store: &RocksStorage, keys: impl Iterator<Item = u32>) {
        let mut batch = Batch::new();
        keys.for_each(|n| batch.delete(Keyspace::Objects, key(n)));
        store.commit(batch, Durability::Os).unwrap();
    }

    /// Runs an automatic compaction, and checks the bytes that it frees and the most that it may replace.
    fn assert_reclaims(store: &RocksStorage, freed: usize, replaced: usize) {
        store.poll_garbage().unwrap();
        let before = store.db.live_files().unwrap();
        let plan = store.plan_compaction(Urgency::Normal).unwrap().unwrap();
        store.flush_buffers().unwrap();
        plan.steps.iter().for_each(|step| store.compact_step(step).unwrap());
        let after = store.db.live_files().unwrap();
        let only_in = |files: &[LiveFile], others: &[LiveFile]| -> usize {
            files.iter().filter(|file| others.iter().all(|other| other.name != file.name)).map(|file| file.size).sum()
        };
        let read = only_in(&before, &after);
        let written = only_in(&after, &before);
        assert!(read <= replaced && read >= written + freed, "replaced {read} bytes by {written}");
        assert_eq!(store.plan_compaction(Urgency::Normal), Ok(None));
    }

    #[test]
    fn only_deleted_ranges_are_compacted_even_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let store = filled(dir.path());
        for n in (1000..1500).chain(7000..7100).step_by(50) {
            let range = (Keyspace::Objects, key(n), key(n + 50));
            store.commit_with_range_deletes(&[range], Batch::new(), Durability::Os).unwrap();
        }
        drop(store);
        let store = open_with_small_files(dir.path());
        assert_reclaims(&store, 2 << 20, 5 << 20);
    }

    #[test]
    fn deleted_keys_are_compacted_only_where_they_are_dense() {
        let dir = tempfile::tempdir().unwrap();
        let store = filled(dir.path());
        delete_keys(&store, 1000..1600);
        assert_reclaims(&store, 2 << 20, 4 << 20);
        (2000..8000).step_by(20).for_each(|n| delete_keys(&store, n..=n));
        assert_eq!(store.plan_compaction(Urgency::Normal), Ok(None));
        assert!(store.plan_compaction(Urgency::DiskFilling).unwrap().is_some());
    }

    #[test]
    fn deletions_of_an_older_release_are_compacted() {
        let dir = tempfile::tempdir().unwrap();
        delete_keys(&filled(dir.path()), 0..4096);
        std::fs::remove_file(dir.path().join("store/DELETED-objects")).unwrap();
        assert_reclaims(&open_with_small_files(dir.path()), 15 << 20, 33 << 20);
    }

    #[test]
    fn range_deleted_from_the_buffers_asks_for_a_flush() {
        let dir = tempfile::tempdir().unwrap();
        let store = open_with_small_files(dir.path());
        write(&store, &Entropy::seeded(1), 1024);
        assert_eq!(store.plan_compaction(Urgency::Normal), Ok(None));
        let all = (Keyspace::Objects, key(0), key(u32::MAX));
        store.commit_with_range_deletes(&[all], Batch::new(), Durability::Os).unwrap();
        assert!(store.plan_compaction(Urgency::Normal).unwrap().is_some());
        store.flush_buffers().unwrap();
        assert!(store.usage().total < 1 << 20);
    }

    #[test]
    fn polls_check_a_few_table_files_each_and_all_in_turn() {
        let dir = tempfile::tempdir().unwrap();
        let store = filled(dir.path());
        store.unchecked_tables.lock().clear();
        let files = store.db.live_files().unwrap();
        std::fs::remove_file(store.path.join(&files[0].name[1..])).unwrap();
        let polls = (1..100).find(|_| store.poll_garbage().is_err()).unwrap();
        assert!(polls > 1 && polls == files.len().div_ceil(tables::FILES_PER_POLL), "{polls}");
    }

    #[test]
    fn compaction_counts_as_behind_well_before_writes_stop() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStorage::open(directory.path(), &RocksOptions::default()).unwrap();
        store
            .db
            .set_options_cf(store.family(Keyspace::Index).unwrap(), &[("disable_auto_compactions", "true")])
            .unwrap();
        let files = (1..MAX_LEVEL0_FILES).find(|_| {
            let mut batch = Batch::new();
            batch.put(Keyspace::Index, "k", "v");
            store.commit(batch, Durability::Os).unwrap();
            store.flush_buffers().unwrap();
            store.is_compaction_behind()
        });
        assert_eq!(files, Some(24));
        store.compact().unwrap();
        assert!(!store.is_compaction_behind());
    }

    #[test]
    fn zstd_shrinks_json_records_and_an_unlinked_algorithm_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStorage::open(dir.path(), &RocksOptions::default()).unwrap();
        let entropy = Entropy::seeded(1);
        let mut batch = Batch::new();
        for _ in 0..20_000 {
            let id = format!("{:016x}", entropy.u64());
            let [user, time, total] = [1_000_000, 100_000_000, 100_000].map(|limit| entropy.below(limit));
            let json =
                format!(r#"{{"id":"{id}","email":"user{user}@example.com","created":17{time},"total":{total}}}"#);
            batch.put(Keyspace::Objects, id, json);
        }
        store.commit(batch, Durability::Os).unwrap();
        let compacted_size = || store.compact().map(|()| store.figures().unwrap().tables).unwrap();
        let lz4 = compacted_size();
        // Only Windows has this algorithm.
        assert!(store.compress_last_level("kXpressCompression").is_err());
        assert!(compacted_size().abs_diff(lz4) < lz4 / 100);
        store.enable_zstd().unwrap();
        let zstd = compacted_size();
        assert!(zstd < lz4 * 8 / 10, "{zstd} of {lz4}");
    }
}
