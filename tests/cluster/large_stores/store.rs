//! A RocksDB store that counts reads, and lets a test act between the steps of a scan.

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::platform::storage::{
    Batch, Change, Committed, CompactionPlan, CompactionStep, Durability, Entry, Keyspace, Maintenance, Storage,
    StorageError, TableFile, Urgency, Usage,
};

/// Work on records and index entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) reads: u64,
    /// The reads on a thread that also commits writes.
    pub(super) blocking_reads: u64,
    /// The reads that were not part of a scan.
    pub(super) lookups: u64,
    pub(super) single_deletes: u64,
    /// The most changes in one commit, in any keyspace.
    pub(super) largest_commit: usize,
    pub(super) ingested_files: u64,
    pub(super) flushed_commits: u64,
    /// Commits that delete ranges.
    pub(super) range_commits: u64,
}

/// A step in the life of a table file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ingestion {
    Create(Keyspace),
    Add(Keyspace),
}

type IngestionHook = Box<dyn Fn(&Store, Ingestion) -> bool + Send + Sync>;

type Hook = Arc<dyn Fn() + Send + Sync>;

pub(super) struct Store {
    pub(super) rocks: RocksStorage,
    counts: Mutex<Counts>,
    /// Commits of objects or derived rows after which nothing more reaches the disk, as if the process were killed.
    pub(super) steps_left: AtomicU64,
    /// Runs after a reader thread has begun a scan, which therefore misses any write that the hook makes.
    pub(super) during_scans: Mutex<Option<Hook>>,
    before_ingestion: OnceLock<IngestionHook>,
}

pub(super) fn is_on_thread(prefix: &str) -> bool {
    std::thread::current().name().is_some_and(|name| name.starts_with(prefix))
}

impl Store {
    pub(super) fn open(directory: &Path) -> Arc<Self> {
        let rocks = RocksStorage::open(directory, &RocksOptions::default()).unwrap();
        Arc::new(Self {
            rocks,
            counts: Mutex::default(),
            steps_left: u64::MAX.into(),
            during_scans: Mutex::default(),
            before_ingestion: OnceLock::new(),
        })
    }

    pub(super) fn enable_ingestion(&self, hook: impl Fn(&Self, Ingestion) -> bool + Send + Sync + 'static) {
        self.before_ingestion.get_or_init(|| Box::new(hook));
    }

    fn admit_step(&self, step: Ingestion) -> Result<(), StorageError> {
        self.before_ingestion.get().unwrap()(self, step).then_some(()).ok_or(StorageError::Io("injected".into()))
    }

    /// Returns the counts since the last call.
    pub(super) fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.counts.lock().unwrap())
    }

    pub(super) fn is_killed(&self) -> bool {
        self.steps_left.load(SeqCst) == 0
    }

    fn count_read(&self, keyspace: Keyspace, is_lookup: bool) {
        if matches!(keyspace, Keyspace::Objects | Keyspace::Index) {
            let mut counts = self.counts.lock().unwrap();
            counts.reads += 1;
            counts.blocking_reads += u64::from(is_on_thread("storage-"));
            counts.lookups += u64::from(is_lookup);
        }
    }

    fn admit(&self, batch: &Batch, durability: Durability) -> Result<(), StorageError> {
        if self.is_killed() {
            return Err(StorageError::Io("killed".into()));
        }
        let changes = || batch.changes().iter();
        let is_step = |change: &Change| match change {
            Change::Put(_, key, _) => key.starts_with(b"~index/"),
            other => matches!(other, Change::Add(..)),
        };
        self.steps_left.fetch_sub(changes().any(is_step).into(), SeqCst);
        let deletes = changes().filter(|change| matches!(change, Change::Delete(Keyspace::Objects, _)));
        let mut counts = self.counts.lock().unwrap();
        counts.flushed_commits += u64::from(durability == Durability::Flush);
        counts.single_deletes += deletes.count() as u64;
        counts.largest_commit = counts.largest_commit.max(changes().len());
        Ok(())
    }
}

impl Storage for Store {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.count_read(keyspace, true);
        self.rocks.get(keyspace, key)
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        let entries = self.rocks.scan(keyspace, from, to);
        let hook = self.during_scans.lock().unwrap().clone();
        if let Some(hook) = hook.filter(|_| is_on_thread("reader-")) {
            hook();
        }
        Box::new(entries.inspect(move |_| self.count_read(keyspace, false)))
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.admit(&batch, durability)?;
        self.rocks.commit(batch, durability)
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        self.before_ingestion.get().map(|_| self as &dyn Maintenance)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.rocks.flush()
    }

    fn commit_with_range_deletes(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: Batch,
        durability: Durability,
    ) -> Result<Committed, StorageError> {
        self.admit(&batch, durability)?;
        self.counts.lock().unwrap().range_commits += 1;
        self.rocks.commit_with_range_deletes(ranges, batch, durability)
    }
}

impl Maintenance for Store {
    fn flush_buffers(&self) -> Result<(), StorageError> {
        self.rocks.flush_buffers()
    }

    fn damage(&self) -> Option<&str> {
        self.rocks.damage()
    }

    fn check(&self) -> Result<(), StorageError> {
        self.rocks.check()
    }

    fn usage(&self) -> Usage {
        self.rocks.usage()
    }

    fn shared_bytes(&self) -> u64 {
        self.rocks.shared_bytes()
    }

    fn overlapping_bytes(&self) -> u64 {
        self.rocks.overlapping_bytes()
    }

    fn begin_compaction(&self) -> Result<Vec<CompactionStep>, StorageError> {
        self.rocks.begin_compaction()
    }

    fn compact_step(&self, step: &CompactionStep) -> Result<(), StorageError> {
        self.rocks.compact_step(step)
    }

    fn poll_garbage(&self) -> Result<u64, StorageError> {
        self.rocks.poll_garbage()
    }

    fn plan_compaction(&self, urgency: Urgency) -> Result<Option<CompactionPlan>, StorageError> {
        self.rocks.plan_compaction(urgency)
    }

    fn plan_for_scans(&self) -> Option<CompactionPlan> {
        self.rocks.plan_for_scans()
    }

    fn is_compaction_behind(&self) -> bool {
        self.rocks.is_compaction_behind()
    }

    fn enable_zstd(&self) -> Result<(), StorageError> {
        self.rocks.enable_zstd()
    }

    fn wait_for_space(&self, waiters: Option<Arc<std::sync::atomic::AtomicUsize>>) {
        self.rocks.wait_for_space(waiters);
    }

    fn recovers_by_reopening(&self) -> bool {
        self.rocks.recovers_by_reopening()
    }

    fn can_ingest(&self) -> bool {
        true
    }

    fn create_table(&self, keyspace: Keyspace) -> Result<Box<dyn TableFile>, StorageError> {
        self.admit_step(Ingestion::Create(keyspace))?;
        self.rocks.create_table(keyspace)
    }

    fn ingest(&self, keyspace: Keyspace, file: &Path) -> Result<(), StorageError> {
        self.admit_step(Ingestion::Add(keyspace))?;
        self.rocks.ingest(keyspace, file)?;
        self.counts.lock().unwrap().ingested_files += 1;
        Ok(())
    }
}
