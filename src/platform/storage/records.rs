//! A row cache in front of a store. RocksDB caches only blocks, so even a hit there costs a search in every SST file.
//!
//! **The cache never returns a stale record.** A key is marked from before its commit begins until after it has been
//! evicted, and reads of a marked key bypass the cache. As a result:
//! - a read during a commit never returns an older value than the store has already returned;
//! - a read that fetched the old value before the commit cannot insert it afterwards, because eviction removed its
//!   placeholder.
//!
//! `tests/models/records.rs` checks every interleaving and shows that each step is necessary.
//!
//! A range deletion does not know its keys. It marks the *groups* that the range touches, and then advances their
//! generations. A group is the keys that share their first four bytes, which are the partition. An entry is valid only in
//! the generation in which its read began.
//!
//! After a failed commit its keys stay marked, so the now read-only store serves them. Only `get_cached` fills the
//! cache, so writes and transfers do not evict hot records. On-disk corruption of a cached record is detected after
//! eviction, or by a scan.

use std::hash::{BuildHasher, DefaultHasher, Hasher};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use quick_cache::{OptionsBuilder, Weighter};

use super::wrapper::forward_to_store;
use super::{
    Batch, Change, Committed, Copies, Durability, EngineStats, Keyspace, Maintenance, Record, ScanEntries, Space,
    Storage, StorageError,
};
use crate::platform::metrics::Metrics;
use crate::protocol::causality::digest_of_record;

/// Number of counters of in-flight commits. Each key hashes to one.
const MARKS: usize = 4096;
/// Number of key groups. Further partitions share them.
const GROUPS: usize = 1024;
/// Number of cache shards, each with its own lock and capacity. A record larger than a shard is not cached.
const CACHE_SHARDS: usize = 8;
/// Bytes used by a cache entry in addition to its key and value.
const OVERHEAD: usize = 192;
/// Size above which a record is not hashed when it is cached. Digest reads of such a record use the key index.
const MAX_HASHED_BYTES: usize = 64 << 10;

/// The range deletions in a group of keys.
#[derive(Default)]
struct Group {
    begun: AtomicU64,
    /// The group's generation. The group is marked while this is less than `begun`.
    finished: AtomicU64,
}

#[derive(Clone)]
struct Cached {
    record: Record,
    generation: u64,
}

/// Returns the first four bytes of a key, padded with zeros, as a number. It preserves the order of keys.
fn prefix(key: &[u8]) -> usize {
    u32::from_be_bytes([0, 1, 2, 3].map(|at| key.get(at).copied().unwrap_or(0))) as usize
}

/// A store wrapper that caches recently read records.
pub struct RecordCache {
    store: Arc<dyn Storage>,
    cache: Cache<Bytes, Cached, Size, Seeded, DefaultLifecycle<Bytes, Cached>>,
    marks: Box<[AtomicU32]>,
    groups: Box<[Group]>,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for RecordCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordCache").field("bytes", &self.cache.weight()).finish_non_exhaustive()
    }
}

impl RecordCache {
    /// Wraps `store` in a cache of at most `bytes`. `seed` must be secret, so that clients cannot choose colliding
    /// keys.
    #[must_use]
    pub fn new(store: Arc<dyn Storage>, bytes: usize, seed: u64, metrics: &Arc<Metrics>) -> Self {
        let mut options = OptionsBuilder::new();
        options.shards(CACHE_SHARDS).weight_capacity(bytes as u64).estimated_items_capacity(bytes / 1024);
        let options = options.build().expect("both required cache capacities are set");
        let cache = Cache::with_options(options, Size, Seeded(seed), DefaultLifecycle::default());
        let marks = (0..MARKS).map(|_| AtomicU32::new(0)).collect();
        let groups = (0..GROUPS).map(|_| Group::default()).collect();
        Self { store, cache, marks, groups, metrics: Arc::clone(metrics) }
    }

    fn mark(&self, key: &[u8]) -> &AtomicU32 {
        &self.marks[crc32fast::hash(key) as usize % MARKS]
    }

    /// Returns the generation of `key`, or `None` if an in-flight commit may change it, so that reads must bypass the cache.
    fn generation(&self, key: &[u8]) -> Option<u64> {
        let group = &self.groups[prefix(key) % GROUPS];
        let finished = group.finished.load(Ordering::SeqCst);
        let is_marked = group.begun.load(Ordering::SeqCst) > finished || self.mark(key).load(Ordering::SeqCst) > 0;
        (!is_marked).then_some(finished)
    }

    /// Returns the cached record of this generation, and evicts one of any other.
    fn lookup(&self, key: &[u8], generation: u64) -> Option<Record> {
        let kept = self.cache.get(key)?;
        if kept.generation != generation {
            self.cache.remove(key);
            return None;
        }
        Some(kept.record)
    }

    fn groups_in<'a>(&'a self, ranges: &'a [(Keyspace, Bytes, Bytes)]) -> impl Iterator<Item = &'a Group> {
        let objects = ranges.iter().filter(|(keyspace, ..)| *keyspace == Keyspace::Objects);
        let prefixes = objects.flat_map(|(_, from, to)| (prefix(from)..=prefix(to)).take(GROUPS));
        prefixes.map(|prefix| &self.groups[prefix % GROUPS])
    }

    /// Runs `commit` while the keys of `batch` are marked, and evicts them.
    fn commit_and_evict(
        &self,
        batch: Batch,
        commit: impl FnOnce(Batch) -> Result<Committed, StorageError>,
    ) -> Result<Committed, StorageError> {
        let changed = Self::changed_keys(&batch);
        for key in &changed {
            self.mark(key).fetch_add(1, Ordering::SeqCst);
        }
        let committed = commit(batch)?;
        for key in &changed {
            self.cache.remove(key);
            self.mark(key).fetch_sub(1, Ordering::SeqCst);
        }
        Ok(committed)
    }

    /// Returns the object keys that a batch changes.
    fn changed_keys(batch: &Batch) -> Vec<Bytes> {
        let object = |change: &Change| match change {
            Change::Put(Keyspace::Objects, key, _)
            | Change::Delete(Keyspace::Objects, key)
            | Change::Add(Keyspace::Objects, key, _) => Some(key.clone()),
            _ => None,
        };
        batch.changes().iter().filter_map(object).collect()
    }
}

impl Storage for RecordCache {
    forward_to_store!();

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if keyspace == Keyspace::Objects
            && let Some(generation) = self.generation(key)
            && let Some((kept, _)) = self.lookup(key, generation)
        {
            return Ok(Some(kept));
        }
        self.store.get(keyspace, key)
    }

    fn get_cached(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, StorageError>> {
        if keyspace != Keyspace::Objects {
            return self.store.get_cached(keyspace, key);
        }
        Some(self.get_cached_record(key)?.map(|found| found.map(|(record, _)| record)))
    }

    fn get_cached_record(&self, key: &[u8]) -> Option<Result<Option<Record>, StorageError>> {
        let Some(generation) = self.generation(key) else { return self.store.get_cached_record(key) };
        if let Some(kept) = self.lookup(key, generation) {
            self.metrics.replica.cache_hits.inc();
            return Some(Ok(Some(kept)));
        }
        self.metrics.replica.cache_misses.inc();
        // Copy the key: it may be a slice that would keep a whole message buffer alive.
        match self.cache.get_value_or_guard(&Bytes::copy_from_slice(key), Some(Duration::ZERO)) {
            // Another reader is loading this key, or has just done so.
            GuardResult::Timeout | GuardResult::Value(_) => self.store.get_cached_record(key),
            GuardResult::Guard(place) => {
                let mut found = self.store.get_cached_record(key)?;
                if let Ok(Some((record, digest))) = &mut found {
                    *digest = (record.len() <= MAX_HASHED_BYTES).then(|| digest_of_record(record));
                    // Fails if a commit removed the placeholder in the meantime.
                    let _ = place.insert(Cached { record: (record.clone(), *digest), generation });
                }
                Some(found)
            }
        }
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.commit_and_evict(batch, |batch| self.store.commit(batch, durability))
    }

    fn commit_with_range_deletes(
        &self,
        ranges: &[(Keyspace, Bytes, Bytes)],
        batch: Batch,
        durability: Durability,
    ) -> Result<Committed, StorageError> {
        for group in self.groups_in(ranges) {
            group.begun.fetch_add(1, Ordering::SeqCst);
        }
        let committed =
            self.commit_and_evict(batch, |batch| self.store.commit_with_range_deletes(ranges, batch, durability))?;
        for group in self.groups_in(ranges) {
            group.finished.fetch_add(1, Ordering::SeqCst);
        }
        Ok(committed)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.store.flush()
    }

    fn simulated_flush_time(&self) -> Duration {
        self.store.simulated_flush_time()
    }
}

/// Cache weigher that estimates an entry's memory use.
#[derive(Clone, Copy, Debug)]
struct Size;

impl Weighter<Bytes, Cached> for Size {
    fn weight(&self, key: &Bytes, cached: &Cached) -> u64 {
        (key.len() + cached.record.0.len() + OVERHEAD) as u64
    }
}

/// A seeded hasher whose output clients cannot predict.
#[derive(Clone, Copy, Debug)]
struct Seeded(u64);

impl BuildHasher for Seeded {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.0);
        hasher
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::platform::env::Entropy;
    use crate::platform::storage::memory::{Faults, MemoryDisk};

    const KEY: &[u8] = b"key";

    fn cache_over(disk: &MemoryDisk, bytes: usize) -> (Arc<RecordCache>, Arc<Metrics>) {
        let metrics = Arc::new(Metrics::new());
        (Arc::new(RecordCache::new(Arc::new(disk.open().unwrap()), bytes, 7, &metrics)), metrics)
    }

    fn disk() -> MemoryDisk {
        MemoryDisk::new(Arc::new(Entropy::seeded(1)))
    }

    fn put(cache: &RecordCache, key: &'static [u8], value: Vec<u8>) -> Result<Committed, StorageError> {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, key, value);
        cache.commit(batch, Durability::Flush)
    }

    fn read(cache: &RecordCache, key: &[u8]) -> Option<Bytes> {
        cache.get_cached(Keyspace::Objects, key)?.unwrap()
    }

    #[test]
    fn record_stays_cached_until_a_commit_changes_it() {
        let (cache, metrics) = cache_over(&disk(), 1 << 20);
        put(&cache, KEY, b"one".to_vec()).unwrap();
        assert_eq!(read(&cache, KEY).as_deref(), Some(&b"one"[..]));
        assert_eq!(metrics.replica.cache_hits.get(), 0, "writes do not fill the cache");
        assert_eq!(read(&cache, KEY).as_deref(), Some(&b"one"[..]));
        assert_eq!(cache.get(Keyspace::Objects, KEY).unwrap().as_deref(), Some(&b"one"[..]));
        assert_eq!(metrics.replica.cache_hits.get(), 1, "lookups by the write path are not counted");
        put(&cache, KEY, b"two".to_vec()).unwrap();
        assert_eq!(read(&cache, KEY).as_deref(), Some(&b"two"[..]));
        let mut batch = Batch::new();
        batch.delete(Keyspace::Objects, KEY);
        cache.commit(batch, Durability::Os).unwrap();
        assert_eq!(read(&cache, KEY), None);
        assert_eq!(metrics.replica.cache_hits.get(), 1);
    }

    #[test]
    fn range_deletion_keeps_other_groups_cached_and_its_own_cacheable() {
        let (cache, metrics) = cache_over(&disk(), 1 << 20);
        for key in [b"aaaa1", b"aaaa2", b"aaab1"] {
            put(&cache, key, vec![1]).unwrap();
            read(&cache, key).unwrap();
        }
        let range = (Keyspace::Objects, "aaaa1".into(), "aaaa2".into());
        cache.commit_with_range_deletes(&[range], Batch::new(), Durability::Os).unwrap();
        assert_eq!(read(&cache, b"aaaa1"), None);
        for (key, hits) in [(b"aaab1", 1), (b"aaaa2", 1), (b"aaaa2", 2)] {
            read(&cache, key).unwrap();
            assert_eq!(metrics.replica.cache_hits.get(), hits);
        }
    }

    #[test]
    fn cached_digest_follows_the_record() {
        let (cache, _) = cache_over(&disk(), 1 << 20);
        for value in [b"one", b"two"] {
            put(&cache, KEY, value.to_vec()).unwrap();
            for _ in 0..2 {
                let (record, digest) = cache.get_cached_record(KEY).unwrap().unwrap().unwrap();
                assert_eq!((&record[..], digest), (&value[..], Some(digest_of_record(value))));
            }
        }
    }

    #[test]
    fn only_the_objects_keyspace_is_cached() {
        let (cache, metrics) = cache_over(&disk(), 1 << 20);
        let mut batch = Batch::new();
        batch.put(Keyspace::Index, KEY, &b"entry"[..]);
        cache.commit(batch, Durability::Flush).unwrap();
        for _ in 0..2 {
            assert!(cache.get_cached(Keyspace::Index, KEY).is_some());
            assert!(cache.get_cached(Keyspace::Objects, KEY).unwrap().unwrap().is_none());
        }
        assert_eq!(metrics.replica.cache_hits.get(), 0);
    }

    #[test]
    fn cache_stays_within_capacity() {
        let (cache, _) = cache_over(&disk(), 64 << 10);
        for round in 0..1000_u32 {
            let mut batch = Batch::new();
            let key = Bytes::copy_from_slice(&round.to_be_bytes());
            batch.put(Keyspace::Objects, key.clone(), vec![0; 1000]);
            cache.commit(batch, Durability::Os).unwrap();
            assert!(read(&cache, &key).is_some());
            assert!(cache.cache.weight() <= 64 << 10, "{} bytes", cache.cache.weight());
        }
        assert!(cache.cache.weight() > 32 << 10, "{} bytes", cache.cache.weight());
        put(&cache, b"large", vec![0; 60 << 10]).unwrap();
        assert_eq!(
            read(&cache, b"large").map(|record| record.len()),
            Some(60 << 10),
            "a record too large to cache is still readable"
        );
    }

    #[test]
    fn keys_of_a_failed_commit_bypass_the_cache() {
        let disk = disk();
        let (cache, metrics) = cache_over(&disk, 1 << 20);
        put(&cache, KEY, b"one".to_vec()).unwrap();
        assert!(read(&cache, KEY).is_some());
        disk.set_faults(Faults { flush_error: 1.0, ..Faults::default() });
        assert!(put(&cache, KEY, b"two".to_vec()).is_err());
        for _ in 0..3 {
            assert_eq!(read(&cache, KEY).as_deref(), Some(&b"one"[..]), "a failed commit is not readable");
        }
        assert_eq!(metrics.replica.cache_hits.get(), 0);
    }

    /// Runs the real implementation on threads, complementing the exhaustive model.
    #[test]
    fn concurrent_reads_are_monotonic() {
        const KEYS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
        let (cache, metrics) = cache_over(&disk(), 8 << 10);
        let known = [const { AtomicU64::new(0) }; KEYS.len()];
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for reader in 0..3 {
                let cache = &cache;
                let known = &known;
                let done = &done;
                scope.spawn(move || {
                    let mut at = reader;
                    while !done.load(Ordering::Acquire) {
                        at = (at + 1) % KEYS.len();
                        let since = known[at].load(Ordering::SeqCst);
                        let found = read(cache, KEYS[at]);
                        let found = found.map_or(0, |record| u64::from_be_bytes(record[..8].try_into().unwrap()));
                        assert!(found >= since, "{since} was known, {found} was read");
                        known[at].fetch_max(found, Ordering::SeqCst);
                    }
                });
            }
            for round in 1..=2_000_000_u64 {
                if round > 20_000 && metrics.replica.cache_hits.get() > 0 {
                    // Stop only after a cache hit, because the readers may start late.
                    break;
                }
                let at = usize::try_from(round).unwrap() % KEYS.len();
                put(&cache, KEYS[at], round.to_be_bytes().to_vec()).unwrap();
                known[at].fetch_max(round, Ordering::SeqCst);
            }
            done.store(true, Ordering::Release);
        });
        assert!(metrics.replica.cache_hits.get() > 0, "the test never hit the cache");
    }
}
