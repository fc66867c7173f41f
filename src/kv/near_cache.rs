//! A cache of read responses in the application's process.
//!
//! A miss reserves its key with a `quick_cache` placeholder, on which concurrent readers wait. A write removes the key
//! when it ends, placeholder included, so a read that overlapped the write cannot fill the cache. Writes and misses
//! share a [`Session`], so the next miss cannot fetch an older value from a lagging replica either.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use quick_cache::sync::Cache;
use quick_cache::{Equivalent, OptionsBuilder, Weighter};

use super::admin::LARGEST_OBJECT;
use super::cache::CacheKv;
use super::{
    BucketDefaults, Error, ErrorCode, FloorToken, KeyPage, Kv, ListOptions, ReadAnswer, ReadOptions, Session,
    SiblingView, WriteAnswer, WriteRequest, writes_through_submit,
};
use crate::env::{BoxFuture, Clock, SystemClock};
use crate::quorum::Level;
use crate::types::{Bucket, Mono, ObjectId};

/// Estimated bytes per entry in the cache's tables and in allocator headers.
const ENTRY_OVERHEAD: usize = 256;
/// Assumed entry size, from which the cache sizes its history of evicted keys.
const TYPICAL_ENTRY_BYTES: u64 = 16 << 10;
/// An entry must fit in one shard, so the cache is split only into shards that hold the largest object.
const MIN_SHARD_BYTES: u64 = LARGEST_OBJECT + LARGEST_OBJECT / 4;
const MAX_SHARDS: u64 = 64;

/// A cache in the application's process, over a node or a client. Clones share its entries.
///
/// It answers only reads at level `one` or `local_one`, which includes reads of cache buckets. Writes made through it
/// are visible at once, and other writes are hidden for at most `max_staleness`.
///
/// ```
/// use quorate::{Level, MockKv, NearCache};
/// # use std::time::Duration;
///
/// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
/// # let client = MockKv::default();
/// let near = NearCache::new(client, 64 << 20, Duration::from_secs(30));
/// let prices = near.open_bucket("prices")?.read_level(Level::LocalOne);
/// prices.put("tea", "3.20").await?;
/// prices.get("tea").await?;
/// prices.get("tea").await?;
/// assert_eq!((near.stats().misses, near.stats().hits), (1, 1));
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct NearCache(Arc<Inner>);

struct Inner {
    source: Session<Arc<dyn Kv>>,
    entries: Cache<ObjectId, Arc<Entry>, EntryBytes>,
    max_staleness: Duration,
    clock: Arc<dyn Clock>,
    hits: Counter,
    misses: Counter,
}

/// Usage statistics of a [`NearCache`]. Reads that bypass it are not counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NearCacheStats {
    /// Reads answered from memory.
    pub hits: u64,
    /// Reads that fetched their key.
    pub misses: u64,
    /// Number of cached keys.
    pub entries: usize,
    /// Size of the entries, including overhead.
    pub bytes: u64,
}

impl NearCache {
    /// Caches up to `max_bytes` of responses from `kv`, each for `max_staleness` or until its value expires.
    #[must_use]
    pub fn new(kv: impl Kv + 'static, max_bytes: u64, max_staleness: Duration) -> Self {
        Self::with_clock(kv, max_bytes, max_staleness, Arc::new(SystemClock::default()))
    }

    /// Creates a near cache that uses `clock` instead of the system clock.
    #[must_use]
    #[doc(hidden)]
    pub fn with_clock(kv: impl Kv + 'static, max_bytes: u64, max_staleness: Duration, clock: Arc<dyn Clock>) -> Self {
        let expected_entries = (max_bytes / TYPICAL_ENTRY_BYTES).clamp(16, 1 << 20) as usize;
        // The count must be a power of two.
        let shards = 1 << (max_bytes / MIN_SHARD_BYTES).clamp(1, MAX_SHARDS).ilog2();
        let options = OptionsBuilder::new()
            .shards(shards)
            .estimated_items_capacity(expected_entries)
            .weight_capacity(max_bytes)
            .build();
        let options = options.expect("both capacities are set");
        Self(Arc::new(Inner {
            source: Session::new(Arc::new(kv) as Arc<dyn Kv>).with_clock(Arc::clone(&clock)),
            entries: Cache::with_options(options, EntryBytes, Default::default(), Default::default()),
            max_staleness,
            clock,
            hits: Counter::default(),
            misses: Counter::default(),
        }))
    }

    /// Returns the hit and miss counts and the current size.
    #[must_use]
    pub fn stats(&self) -> NearCacheStats {
        let Inner { entries, hits, misses, .. } = &*self.0;
        NearCacheStats { hits: hits.get(), misses: misses.get(), entries: entries.len(), bytes: entries.weight() }
    }

    /// Returns the key's value if it is cached, fresh and without siblings.
    pub(super) fn hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        let entry = self.0.entries.get(&BorrowedId { bucket, key }).filter(|entry| self.is_fresh(entry))?;
        let [SiblingView { value: Some(value), .. }] = &entry.answer.siblings[..] else { return None };
        self.0.hits.inc();
        Some(value.bytes.clone())
    }

    /// Reads through the cache. Returns `None` unless the key has one value that needs no reload.
    pub(super) async fn fetch_unexpired(&self, id: &ObjectId, options: ReadOptions) -> Result<Option<Bytes>, Error> {
        let Ok([sibling]) = <[_; 1]>::try_from(self.read(id.clone(), options).await?.siblings) else { return Ok(None) };
        let is_unexpired = sibling.expires_at.is_none_or(|expiry| self.0.clock.wall() < expiry);
        Ok(sibling.value.filter(|_| is_unexpired).map(|value| value.bytes))
    }

    /// Returns a guard to hold during a write, which may take effect even if it fails or is cancelled.
    pub(super) fn invalidate_on_drop(&self, id: ObjectId) -> Invalidation<'_> {
        Invalidation { cache: self, id }
    }

    fn is_fresh(&self, entry: &Entry) -> bool {
        self.0.clock.now() < entry.fresh_until
    }

    /// Returns whether `entry` may answer a read. Session tokens are opaque, so only an equal one is known to be met.
    fn satisfies(&self, entry: &Entry, options: &ReadOptions) -> bool {
        let is_met = |floor: &FloorToken| *floor == entry.answer.floor && !floor.demands_latest();
        self.is_fresh(entry) && options.floor.as_ref().is_none_or(is_met)
    }

    async fn read(&self, id: ObjectId, mut options: ReadOptions) -> Result<ReadAnswer, Error> {
        let Inner { source, entries, clock, hits, misses, .. } = &*self.0;
        entries.remove_if(&id, |entry| !self.satisfies(entry, &options));
        let arrived = clock.now();
        let lookup = tokio::select! {
            biased;
            lookup = entries.get_value_or_guard_async(&id) => Some(lookup),
            () = clock.sleep(options.timeout) => None,
        };
        let placeholder = match lookup {
            Some(Ok(entry)) if self.satisfies(&entry, &options) => {
                hits.inc();
                return Ok(entry.answer.clone());
            }
            Some(lookup) => lookup.err(),
            None => {
                let detail = "timed out waiting for an earlier read of the key to fill the near cache";
                return Err(Error::refused(ErrorCode::ReadTimeout, detail));
            }
        };
        misses.inc();
        let began = clock.now();
        options.timeout = options.timeout.saturating_sub(began.since(arrived));
        let answer = self.with_valid_token(&id, || source.get(id.clone(), options.clone())).await?;
        if let Some(placeholder) = placeholder {
            // This fails, as it should, if a write has removed the placeholder.
            let _ = placeholder.insert(Arc::new(self.entry(answer.clone(), began)));
        }
        Ok(answer)
    }

    /// Reads from the replicas, and drops the cached response if it differs.
    async fn read_uncached(&self, id: ObjectId, options: ReadOptions) -> Result<ReadAnswer, Error> {
        let source = &self.0.source;
        let kv: &dyn Kv = if is_single_replica(options.r) { source } else { source.inner() };
        let answer = self.with_valid_token(&id, || kv.get(id.clone(), options.clone())).await?;
        self.0.entries.remove_if(&id, |entry| entry.answer.etag != answer.etag);
        Ok(answer)
    }

    /// Sends a request, and repeats it without this cache's session token if the token is rejected. Tokens become
    /// invalid when a bucket is recreated with another role or backing bucket.
    async fn with_valid_token<T, F>(&self, id: &ObjectId, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        match request().await {
            Err(error) if error.code == ErrorCode::BadFloor => self.0.source.forget(id),
            result => return result,
        }
        request().await
    }

    /// Builds the entry for a response. Its age counts from when the request `began`.
    fn entry(&self, mut answer: ReadAnswer, began: Mono) -> Entry {
        for value in answer.siblings.iter_mut().filter_map(|sibling| sibling.value.as_mut()) {
            // A slice would keep its whole network buffer alive.
            value.bytes = Bytes::copy_from_slice(&value.bytes);
        }
        let now = self.0.clock.wall();
        let expiries = answer.siblings.iter().filter_map(|sibling| sibling.expires_at);
        let remaining = expiries.map(|expiry| Duration::from_millis(expiry.0.saturating_sub(now.0)));
        Entry { fresh_until: began + remaining.fold(self.0.max_staleness, Duration::min), answer }
    }
}

/// A read bypasses the cache if it needs several replicas or sets `repair` or `explain`.
impl Kv for NearCache {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        if is_single_replica(options.r) && options.repair.is_none() && !options.explain {
            Box::pin(self.read(id, options))
        } else {
            Box::pin(self.read_uncached(id, options))
        }
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(async move {
            let _invalidation = self.invalidate_on_drop(request.id.clone());
            self.with_valid_token(&request.id, || self.0.source.submit(request.clone())).await
        })
    }

    writes_through_submit!();

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        self.0.source.list(bucket, options)
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        self.0.source.bucket_defaults(bucket, timeout)
    }

    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        self.0.source.configure_bucket(bucket, settings)
    }

    fn as_cache(&self) -> Option<&dyn CacheKv> {
        self.0.source.as_cache()
    }
}

impl fmt::Debug for NearCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NearCache").field(&self.stats()).finish()
    }
}

/// Returns whether one replica's response satisfies a read at `level`.
pub(super) const fn is_single_replica(level: Level) -> bool {
    matches!(level, Level::One | Level::LocalOne | Level::Count(1))
}

/// Guard that removes a key from the cache when dropped.
pub(super) struct Invalidation<'a> {
    cache: &'a NearCache,
    id: ObjectId,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        self.cache.0.entries.remove(&self.id);
    }
}

struct Entry {
    answer: ReadAnswer,
    fresh_until: Mono,
}

#[derive(Clone)]
struct EntryBytes;

impl Weighter<ObjectId, Arc<Entry>> for EntryBytes {
    fn weight(&self, id: &ObjectId, entry: &Arc<Entry>) -> u64 {
        let ReadAnswer { siblings, context, floor, .. } = &entry.answer;
        let values = siblings.iter().filter_map(|sibling| sibling.value.as_ref()).map(|value| {
            let meta = value.meta.iter().map(|(name, text)| ENTRY_OVERHEAD + name.len() + text.len());
            value.bytes.len() + value.content_type.as_ref().map_or(0, String::len) + meta.sum::<usize>()
        });
        let fixed = ENTRY_OVERHEAD + size_of::<Entry>() + size_of_val(&siblings[..]);
        (fixed + id.key.as_bytes().len() + context.0.len() + floor.0.len() + values.sum::<usize>()) as u64
    }
}

/// A lookup key that hashes like [`ObjectId`] and needs no allocation.
#[derive(Hash)]
struct BorrowedId<'a> {
    bucket: &'a Bucket,
    key: &'a [u8],
}

impl Equivalent<ObjectId> for BorrowedId<'_> {
    fn equivalent(&self, id: &ObjectId) -> bool {
        *self.bucket == id.bucket && self.key == &id.key.as_bytes()[..]
    }
}
