//! A cache of read responses in the application's process.
//!
//! A miss reserves its key with a `quick_cache` placeholder, on which concurrent readers wait. A write removes the key
//! when it ends, placeholder included, so a read that overlapped the write cannot fill the cache. Writes and misses
//! share a [`Session`], so the next miss cannot fetch an older value from a lagging replica either.
//!
//! Other processes' writes arrive through `subscriptions`, and remove keys in the same way.

mod subscriptions;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use quick_cache::sync::{Cache, EntryAction, EntryResult};
use quick_cache::{Equivalent, OptionsBuilder, Weighter};

use super::admin::LARGEST_OBJECT;
use super::cache::{OnMiss, is_outage};
use super::{
    Error, ErrorCode, FloorToken, Kv, KvWrapper, ReadAnswer, ReadOptions, Session, SiblingView, WriteAnswer,
    WriteRequest,
};
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::platform::env::{BoxFuture, Clock, Moment, SystemClock};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, ObjectId};
use subscriptions::{Checkpoint, Subscriptions};

/// Estimated bytes per entry in the cache's tables and in allocator headers.
const ENTRY_OVERHEAD: usize = 256;
/// Assumed entry size, from which the cache sizes its history of evicted keys.
const TYPICAL_ENTRY_BYTES: u64 = 16 << 10;
/// An entry must fit in one shard, so the cache is split only into shards that hold the largest object.
const MIN_SHARD_BYTES: u64 = LARGEST_OBJECT + LARGEST_OBJECT / 4;
const MAX_SHARDS: u64 = 64;
/// Time between attempts to fetch an entry again after a reset, while the cluster is unavailable.
const REFETCH_DELAY: Duration = Duration::from_secs(1);
/// Longest time for which the first miss in a bucket waits for its subscription.
const MAX_SUBSCRIBE_WAIT: Duration = Duration::from_millis(250);

/// A cache in the application's process, over a node or a client. Clones share its entries.
///
/// It answers only reads at level `one` or `local_one`, which includes reads of cache buckets. Writes made through it
/// are visible at once. Other writes invalidate its entries, normally within milliseconds. If that fails, an entry is
/// stale for at most `max_staleness`.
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
    invalidations: Counter,
    resets: Counter,
    subscriptions: Subscriptions,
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
    /// Entries dropped because the cluster reported a change of their key.
    pub invalidations: u64,
    /// Times that all entries of a bucket were invalidated, including the start of each subscription.
    pub resets: u64,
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
            invalidations: Counter::default(),
            resets: Counter::default(),
            subscriptions: Subscriptions::default(),
        }))
    }

    /// Returns the hit and miss counts and the current size.
    #[must_use]
    pub fn stats(&self) -> NearCacheStats {
        let Inner { entries, hits, misses, invalidations, resets, .. } = &*self.0;
        NearCacheStats {
            hits: hits.get(),
            misses: misses.get(),
            entries: entries.len(),
            bytes: entries.weight(),
            invalidations: invalidations.get(),
            resets: resets.get(),
        }
    }

    /// Returns the key's value if it is cached, fresh and without siblings.
    pub(super) fn hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        let entry = self.0.entries.get(&BorrowedId { bucket, key }).filter(|entry| self.is_fresh(entry))?;
        self.serve_only_value(&entry)
    }

    fn serve_only_value(&self, entry: &Entry) -> Option<Bytes> {
        let [SiblingView { value: Some(value), .. }] = &entry.answer.siblings[..] else { return None };
        self.0.hits.inc();
        Some(value.bytes.clone())
    }

    /// Reads through the cache. Returns `None` unless the key has one value that needs no reload.
    pub(super) async fn fetch_unexpired(&self, id: &ObjectId, options: ReadOptions) -> Result<Option<Bytes>, Error> {
        let Ok([sibling]) = <[_; 1]>::try_from(self.read(id.clone(), options).await?.siblings) else { return Ok(None) };
        let is_unexpired = sibling.expires_at.is_none_or(|expiry| self.0.clock.wall() < expiry);
        Ok(if is_unexpired { sibling.value.map(|value| value.bytes) } else { None })
    }

    /// Returns the key's only value for use in an outage, even if its subscription has been reset.
    pub(super) fn value_in_outage(&self, id: &ObjectId) -> Option<Bytes> {
        let entry = self.0.entries.get(id).filter(|entry| entry.is_unexpired(&*self.0.clock))?;
        self.serve_only_value(&entry)
    }

    /// Returns the key's entry if it records "not found", and may be served.
    pub(super) fn not_found(&self, id: &ObjectId) -> Option<NotFound<'_>> {
        let entry = self.0.entries.peek(id).filter(|entry| entry.answer.siblings.is_empty() && self.is_fresh(entry))?;
        Some(NotFound { cache: self, entry })
    }

    /// Returns a guard to hold during a write, which may take effect even if it fails or is cancelled.
    pub(super) fn invalidate_on_drop(&self, id: ObjectId) -> Invalidation<'_> {
        Invalidation { cache: self, id }
    }

    fn is_fresh(&self, entry: &Entry) -> bool {
        let clock = &*self.0.clock;
        let is_current = entry.checkpoint.as_ref().is_none_or(Checkpoint::is_current);
        entry.is_unexpired(clock) && (is_current || clock.now().0 < entry.retry_at.load(Relaxed))
    }

    fn satisfies(&self, entry: &Entry, options: &ReadOptions) -> bool {
        self.is_fresh(entry) && entry.meets_floor(options)
    }

    async fn read(&self, id: ObjectId, mut options: ReadOptions) -> Result<ReadAnswer, Error> {
        let Inner { source, entries, clock, hits, misses, .. } = &*self.0;
        let hit = |entry: &Entry| {
            hits.inc();
            Ok(entry.answer.clone())
        };

        // A loop of hits must let the invalidations on its thread run.
        tokio::task::coop::consume_budget().await;
        if let Some(entry) = entries.get(&id).filter(|entry| self.satisfies(entry, &options)) {
            return hit(&entry);
        }

        let arrived = clock.now();
        let decide = |_: &ObjectId, entry: &mut Arc<Entry>| {
            if self.satisfies(entry, &options) {
                EntryAction::Retain(Arc::clone(entry))
            } else {
                EntryAction::ReplaceWithGuard
            }
        };
        let lookup = tokio::select! {
            biased;
            lookup = entries.entry_async(&id, decide) => lookup,
            () = clock.sleep(options.timeout) => EntryResult::Timeout,
        };
        let (placeholder, previous) = match lookup {
            EntryResult::Retained(entry) => return hit(&entry),
            EntryResult::Replaced(placeholder, previous) => (placeholder, Some(previous)),
            EntryResult::Vacant(placeholder) => (placeholder, None),
            EntryResult::Timeout | EntryResult::Removed(..) => {
                let detail = "timed out waiting for an earlier read of the key to fill the near cache";
                return Err(Error::refused(ErrorCode::ReadTimeout, detail));
            }
        };

        misses.inc();
        let checkpoint = self.checkpoint(&id.bucket, options.timeout / 4).await;
        let began = Moment::now(&**clock);
        options.timeout = options.timeout.saturating_sub(began.mono.since(arrived));

        // An outage causes a reset, which must not cost the entries that would have bridged it.
        let is_usable = |entry: &Arc<Entry>| entry.is_unexpired(&**clock);
        let previous = previous.filter(|entry| is_usable(entry) && entry.meets_floor(&options));
        if previous.is_some() {
            // The readers that wait for this one must get the previous entry before they time out.
            options.timeout /= 2;
        }

        // Both inserts fail, as they should, if a write or an invalidation has removed the placeholder.
        match self.with_valid_token(&id, || source.get(id.clone(), options.clone())).await {
            Ok(answer) => {
                let _ = placeholder.insert(Arc::new(self.entry(answer.clone(), began, checkpoint)));
                Ok(answer)
            }
            Err(error) => {
                let previous = previous.filter(|entry| is_outage(&error) && is_usable(entry)).ok_or(error)?;
                previous.retry_at.store((clock.now() + REFETCH_DELAY).0, Relaxed);
                let _ = placeholder.insert(Arc::clone(&previous));
                Ok(previous.answer.clone())
            }
        }
    }

    /// Subscribes to a bucket. A new subscription starts with a reset, so this waits up to `max_wait` for that.
    async fn checkpoint(&self, bucket: &Bucket, max_wait: Duration) -> Option<Checkpoint> {
        let subscription = self.0.subscribe(bucket)?;
        if !subscription.started.is_cancelled() {
            tokio::select! {
                biased;
                () = subscription.started.cancelled() => {}
                // Later misses do not wait again.
                () = self.0.clock.sleep(max_wait.min(MAX_SUBSCRIBE_WAIT)) => subscription.started.cancel(),
            }
        }
        Some(Checkpoint::new(subscription))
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
    fn entry(&self, mut answer: ReadAnswer, began: Moment, checkpoint: Option<Checkpoint>) -> Entry {
        for value in answer.siblings.iter_mut().filter_map(|sibling| sibling.value.as_mut()) {
            // A slice would keep its whole network buffer alive.
            value.bytes = Bytes::copy_from_slice(&value.bytes);
        }
        let now = self.0.clock.wall();
        let expiries = answer.siblings.iter().filter_map(|sibling| sibling.expires_at);
        let remaining = expiries.map(|expiry| Duration::from_millis(expiry.0.saturating_sub(now.0)));
        Entry {
            began,
            lifetime: remaining.fold(self.0.max_staleness, Duration::min),
            answer,
            checkpoint,
            retry_at: AtomicU64::new(0),
            absent_until_age: AtomicU64::new(0),
        }
    }
}

/// A read bypasses the cache if it needs several replicas, asks for a lease, or sets `repair` or `explain`. A hit repeats the
/// cache status of the read that fetched it.
impl KvWrapper for NearCache {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0.source
    }

    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        if options.on_miss == OnMiss::Lease {
            // A lease belongs to one caller, so its response must not be shared.
            self.0.source.get(id, options)
        } else if is_single_replica(options.r) && options.repair.is_none() && !options.explain {
            Box::pin(self.read(id, options))
        } else {
            Box::pin(self.read_uncached(id, options))
        }
    }

    fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(async move {
            let _invalidation = self.invalidate_on_drop(request.id.clone());
            self.with_valid_token(&request.id, || self.0.source.submit(request.clone())).await
        })
    }

    fn wrap_transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        Box::pin(async move {
            let _invalidations: Vec<_> = request.written().map(|id| self.invalidate_on_drop(id)).collect();
            self.0.source.transact(request).await
        })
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

/// An entry without a value. It does not show whether the key is merely not cached, or its source lacks it too.
pub(super) struct NotFound<'a> {
    cache: &'a NearCache,
    entry: Arc<Entry>,
}

impl NotFound<'_> {
    /// Returns whether the source is known to lack the key.
    pub(super) fn is_confirmed(&self) -> bool {
        self.age() < Duration::from_micros(self.entry.absent_until_age.load(Relaxed))
    }

    /// Records that a later read has found the absence cached for this much longer. An invalidation since then has
    /// removed the entry, so this has no effect on its successor.
    pub(super) fn confirm_for(&self, time: Duration) {
        let age = self.age().saturating_add(time);
        self.entry.absent_until_age.store(u64::try_from(age.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    fn age(&self) -> Duration {
        self.entry.began.elapsed(&*self.cache.0.clock)
    }
}

struct Entry {
    answer: ReadAnswer,
    /// When the read was sent.
    began: Moment,
    lifetime: Duration,
    /// `None` if the bucket has no subscription.
    checkpoint: Option<Checkpoint>,
    /// Time until which the entry is served despite a reset, because fetching it again has failed.
    retry_at: AtomicU64,
    /// Age in microseconds until which "not found" also holds for the key's source.
    absent_until_age: AtomicU64,
}

impl Entry {
    fn is_unexpired(&self, clock: &dyn Clock) -> bool {
        self.began.elapsed(clock) < self.lifetime
    }

    /// Returns whether this is as new as a read requires. Session tokens are opaque, so only an equal one is known to be.
    fn meets_floor(&self, options: &ReadOptions) -> bool {
        options.floor.as_ref().is_none_or(|floor: &FloorToken| *floor == self.answer.floor && !floor.demands_latest())
    }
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
