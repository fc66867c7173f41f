//! Session guarantees: a client's view of an object never goes backwards, on any node and at any consistency level
//! (I-SESSION).
//!
//! A [`Session`] wraps another [`Kv`]. It remembers each object's floor token and sends it with the next request. Even
//! at level `one`, a read then reflects the session's earlier reads and writes, and a write builds on them. If that
//! state is unavailable in time, the request fails with [`ErrorCode::SessionUnmet`](super::ErrorCode::SessionUnmet) and
//! never returns older data.
//!
//! **Operations on one object run one at a time**, in the order they started, so that each sees the previous result.
//! Queueing counts against the timeout; an operation that times out in the queue is not applied. Operations on
//! different objects run concurrently, with no guarantee between them.
//!
//! With [`Session::with_context_tracking`], a write without a context supersedes exactly what the session last saw.
//!
//! A session tracks [`Session::DEFAULT_CAPACITY`] objects by default. Beyond that it evicts the least recently used,
//! whose reads may then return older data. [`Session::evictions`] counts evictions.
//!
//! ```
//! use quorate::options::{ReadOptions, WriteOptions};
//! use quorate::{Bucket, Key, Kv, Level, MockKv, ObjectId, Session};
//!
//! # tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
//! let cart = ObjectId::new(Bucket::new("carts")?, Key::new("ada")?);
//! let session = Session::new(MockKv::default());
//! session.put(cart.clone(), "apples".into(), WriteOptions { w: Level::One, ..WriteOptions::default() }).await?;
//! // The session reads its own write, whichever replica responds.
//! let read = session.get(cart, ReadOptions { r: Level::One, ..ReadOptions::default() }).await?;
//! assert_eq!(read.siblings.len(), 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `dynamo::coordinator::floor` enforces them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::cache::{CacheOutcome, OnMiss};
use super::{
    ContextToken, Error, ErrorCode, FloorToken, Kv, KvWrapper, ReadAnswer, ReadOptions, WriteAnswer, WriteRequest,
};
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::platform::env::{BoxFuture, Clock, SystemClock};
use crate::protocol::types::ObjectId;
use crate::protocol::types::sync::Mutex;

/// The session's tokens for one object, locked for the duration of an operation on it.
#[derive(Debug, Default)]
struct SessionTokens {
    floor: Option<FloorToken>,
    context: Option<ContextToken>,
}

impl SessionTokens {
    /// Combines the session's floor with one supplied by the caller.
    fn floor_with(&self, supplied: Option<FloorToken>) -> Option<FloorToken> {
        match (&self.floor, supplied) {
            (Some(seen), Some(supplied)) => Some(seen.and(&supplied)),
            (seen, supplied) => supplied.or_else(|| seen.clone()),
        }
    }
}

type Entry = Arc<tokio::sync::Mutex<SessionTokens>>;

/// LRU cache of per-object tokens.
#[derive(Debug, Default)]
struct TokenCache {
    entries: BTreeMap<ObjectId, (u64, Entry)>,
    by_use: BTreeMap<u64, ObjectId>,
    uses: u64,
    forgotten: u64,
}

impl TokenCache {
    /// Returns an object's entry and marks it most recently used, evicting others if over capacity.
    fn entry(&mut self, id: &ObjectId, capacity: usize) -> Entry {
        self.uses += 1;
        let (used, entry) = self.entries.entry(id.clone()).or_default();
        self.by_use.remove(used);
        *used = self.uses;
        let entry = Arc::clone(entry);
        self.by_use.insert(self.uses, id.clone());
        while self.entries.len() > capacity
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.entries.remove(&oldest);
            self.forgotten += 1;
        }
        entry
    }
}

/// A [`Kv`] wrapper that provides read-your-writes and monotonic reads for each object.
pub struct Session<K> {
    kv: K,
    capacity: usize,
    keeps_contexts: bool,
    objects: Mutex<TokenCache>,
    clock: Arc<dyn Clock>,
}

impl<K: fmt::Debug> fmt::Debug for Session<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("kv", &self.kv).field("objects", &self.objects).finish_non_exhaustive()
    }
}

impl<K> Session<K> {
    /// Default number of objects a session tracks.
    pub const DEFAULT_CAPACITY: usize = 10_000;

    /// Starts a session on `kv`.
    #[must_use]
    pub fn new(kv: K) -> Self {
        let clock = Arc::new(SystemClock::default());
        Self { kv, capacity: Self::DEFAULT_CAPACITY, keeps_contexts: false, objects: Mutex::default(), clock }
    }

    /// Uses `clock` instead of the system clock.
    #[must_use]
    #[doc(hidden)]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Sets the maximum number of tracked objects (at least one).
    #[must_use]
    pub fn with_capacity(mut self, capacity: usize) -> Self {
        self.capacity = capacity.max(1);
        self
    }

    /// Remembers each response's context and attaches it to the next write that has none, so that the write supersedes
    /// what the session read. A write that leaves siblings returns no context, so the previous one is reused until the
    /// next read.
    ///
    /// For an object the session has not seen or has evicted, a put follows the bucket's blind-write policy. A delete
    /// fails with [`ErrorCode::ContextRequired`], because it would remove unseen values. Use [`Session::inner`] for a
    /// deliberate blind delete.
    ///
    /// In a linearizable bucket the context makes a write fail if the key has changed since. A patch or a conditional
    /// write gets no context.
    #[must_use]
    pub fn with_context_tracking(mut self) -> Self {
        self.keeps_contexts = true;
        self
    }

    /// Returns the wrapped store.
    pub const fn inner(&self) -> &K {
        &self.kv
    }

    /// Returns an object's floor token, for use in another session or process.
    pub async fn floor(&self, id: &ObjectId) -> Option<FloorToken> {
        let entry = self.objects().entries.get(id).map(|(_, entry)| Arc::clone(entry))?;
        let tokens = entry.lock().await;
        tokens.floor.clone()
    }

    /// Drops the tokens of an object, which resets its session guarantees.
    pub fn forget(&self, id: &ObjectId) {
        let mut objects = self.objects();
        if let Some((used, _)) = objects.entries.remove(id) {
            objects.by_use.remove(&used);
        }
    }

    /// Returns the number of objects evicted because the session was at capacity.
    pub fn evictions(&self) -> u64 {
        self.objects().forgotten
    }

    fn objects(&self) -> MutexGuard<'_, TokenCache> {
        self.objects.lock()
    }

    fn entry(&self, id: &ObjectId) -> Entry {
        self.objects().entry(id, self.capacity)
    }
}

impl<K: Kv> Session<K> {
    /// Locks an object's entry, waiting at most `time` and subtracting the wait from it.
    async fn lock_entry<'a>(
        &self,
        entry: &'a Entry,
        time: &mut Duration,
        late: ErrorCode,
    ) -> Result<tokio::sync::MutexGuard<'a, SessionTokens>, Error> {
        if let Ok(tokens) = entry.try_lock() {
            return Ok(tokens);
        }
        let began = self.clock.now();
        tokio::select! {
            biased;
            known = entry.lock() => {
                *time = time.saturating_sub(self.clock.now().since(began));
                Ok(known)
            }
            () = self.clock.sleep(*time) => {
                let detail = "timed out waiting for this session's earlier operations on the key; nothing was applied";
                Err(Error::refused(late, detail))
            }
        }
    }

    /// Reads with the session's floor.
    async fn read(&self, id: ObjectId, mut options: ReadOptions) -> Result<ReadAnswer, Error> {
        let entry = self.entry(&id);
        let mut tokens = self.lock_entry(&entry, &mut options.timeout, ErrorCode::ReadTimeout).await?;
        options.floor = tokens.floor_with(options.floor);

        let answer = self.kv.get(id, options).await?;
        self.record_read(&mut tokens, &answer);
        Ok(answer)
    }

    /// Reads or waits for another caller's load. The wait leaves the key unlocked, because the session's other
    /// operations would time out behind a slow loader.
    async fn read_or_lease(&self, id: ObjectId, mut options: ReadOptions) -> Result<ReadAnswer, Error> {
        let entry = self.entry(&id);
        let tokens = self.lock_entry(&entry, &mut options.timeout, ErrorCode::ReadTimeout).await?;
        let before = tokens.floor.clone();
        let floor = tokens.floor_with(options.floor.clone());
        drop(tokens);

        let answer = self.kv.get(id.clone(), ReadOptions { floor, ..options.clone() }).await?;
        if answer.cache.is_some_and(|status| status.lease.is_some() || status.outcome == CacheOutcome::Pending) {
            return Ok(answer);
        }

        let mut tokens = self.lock_entry(&entry, &mut options.timeout, ErrorCode::ReadTimeout).await?;
        if tokens.floor == before || tokens.floor.as_ref() == Some(&answer.floor) {
            self.record_read(&mut tokens, &answer);
            return Ok(answer);
        }

        // The session has seen another state meanwhile, which may be newer than this response.
        drop(tokens);
        self.read(id, options).await
    }

    fn record_read(&self, tokens: &mut SessionTokens, answer: &ReadAnswer) {
        tokens.floor = Some(answer.floor.clone());
        tokens.context = self.keeps_contexts.then(|| answer.context.clone());
    }

    /// Makes the next read of a linearizable key use a majority, after a request that returns no floor.
    async fn demand_latest(&self, id: &ObjectId) {
        self.entry(id).lock().await.floor = Some(FloorToken::latest());
    }

    async fn write(&self, mut request: WriteRequest) -> Result<WriteAnswer, Error> {
        let needs_context = self.keeps_contexts && !request.is_atomic() && !request.is_touch();
        let entry = self.entry(&request.id);
        let options = &mut request.options;
        let mut tokens = self.lock_entry(&entry, &mut options.timeout, ErrorCode::WriteTimeout).await?;
        options.floor = tokens.floor_with(options.floor.take());
        if needs_context && options.context.is_none() {
            options.context = tokens.context.clone();
            if request.value.is_none() && options.context.is_none() {
                let detail = "cannot delete: this session has no context for the key; read the object first";
                return Err(Error::refused(ErrorCode::ContextRequired, detail));
            }
        }
        let answer = self.kv.submit(request).await?;
        tokens.floor = Some(answer.floor.clone());
        if self.keeps_contexts
            && let Some(context) = &answer.context
        {
            tokens.context = Some(context.clone());
        }
        Ok(answer)
    }
}

/// A floor in the options is combined with the session's. A context in the options replaces the session's.
/// Listings and queries have no session guarantees: a page may omit keys this session has seen.
impl<K: Kv> KvWrapper for Session<K> {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.kv
    }

    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        match options.on_miss {
            OnMiss::Report => Box::pin(self.read(id, options)),
            OnMiss::Lease => Box::pin(self.read_or_lease(id, options)),
        }
    }

    fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(self.write(request))
    }

    fn wrap_transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        Box::pin(async move {
            let keys =
                request.conditions.iter().map(|(key, _)| key).chain(request.operations.iter().map(|(key, _)| key));
            let ids: Vec<_> = keys.map(|key| request.id(key)).collect();
            let answer = self.kv.transact(request).await?;
            for id in ids {
                self.demand_latest(&id).await;
            }
            Ok(answer)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::mock::{MockKv, write_timeout};
    use super::super::{Outcome, WriteOptions};
    use super::*;
    use crate::protocol::quorum::Level;
    use crate::protocol::types::{Bucket, Key};

    fn id(key: &str) -> ObjectId {
        ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.as_bytes().to_vec()).unwrap())
    }

    fn one() -> ReadOptions {
        ReadOptions { r: Level::One, ..ReadOptions::default() }
    }

    async fn put(session: &Session<Arc<MockKv>>, key: &str, value: &str) -> WriteAnswer {
        session.put(id(key), value.to_owned().into(), WriteOptions::default()).await.unwrap()
    }

    async fn values(session: &Session<Arc<MockKv>>, key: &str) -> usize {
        session.get(id(key), one()).await.unwrap().siblings.len()
    }

    fn lagging() -> Arc<MockKv> {
        let kv = Arc::new(MockKv::default());
        for key in ["a", "b", "c"] {
            kv.lag(&id(key));
        }
        kv
    }

    #[tokio::test]
    async fn a_session_reads_its_own_writes_and_another_one_may_not() {
        let kv = lagging();
        let mine = Session::new(Arc::clone(&kv));
        let yours = Session::new(kv);
        put(&mine, "a", "1").await;
        assert_eq!((values(&mine, "a").await, values(&yours, "a").await), (1, 0));
        assert_eq!(values(&mine, "b").await, 0, "other objects are unaffected");
    }

    #[tokio::test]
    async fn session_reads_are_monotonic() {
        let kv = lagging();
        let mine = Session::new(Arc::clone(&kv));
        let yours = Session::new(kv);
        put(&yours, "a", "1").await;
        assert_eq!(mine.get(id("a"), ReadOptions::default()).await.unwrap().siblings.len(), 1, "at quorum");
        assert_eq!(values(&mine, "a").await, 1, "later reads at level one are as new");
        mine.forget(&id("a"));
        assert_eq!(values(&mine, "a").await, 0, "forgetting resets the guarantee");
        // A floor can be passed to another session.
        let floor = yours.floor(&id("a")).await;
        assert_eq!(mine.get(id("a"), ReadOptions { floor, ..one() }).await.unwrap().siblings.len(), 1);
    }

    #[tokio::test]
    async fn failed_write_does_not_advance_the_floor() {
        let kv = lagging();
        let mine = Session::new(Arc::clone(&kv));
        kv.fail_next_after_applying(write_timeout());
        assert!(mine.put(id("a"), "1".into(), WriteOptions::default()).await.is_err());
        assert_eq!(mine.floor(&id("a")).await, None);
        assert_eq!(values(&mine, "a").await, 0, "an unacknowledged write need not be visible");
    }

    #[tokio::test]
    async fn least_recently_used_object_is_evicted() {
        let mine = Session::new(lagging()).with_capacity(2);
        put(&mine, "a", "1").await;
        put(&mine, "b", "1").await;
        assert_eq!(values(&mine, "a").await, 1, "used again");
        put(&mine, "c", "1").await;
        assert_eq!(mine.evictions(), 1);
        assert_eq!((values(&mine, "a").await, values(&mine, "c").await), (1, 1));
        assert_eq!(values(&mine, "b").await, 0);
        assert_eq!(mine.evictions(), 2, "reading the evicted key evicts another");
        let objects = mine.objects();
        assert_eq!((objects.entries.len(), objects.by_use.len()), (2, 2));
    }

    #[tokio::test]
    async fn a_session_that_keeps_contexts_replaces_what_it_read() {
        let kv = Arc::new(MockKv::default());
        let plain = Session::new(Arc::clone(&kv));
        let keeping = Session::new(Arc::clone(&kv)).with_context_tracking();
        put(&plain, "a", "1").await;
        put(&plain, "a", "2").await;
        assert_eq!(values(&keeping, "a").await, 2);
        assert_eq!(put(&keeping, "a", "3").await.sibling_count, 1, "supersedes both siblings it read");
        assert_eq!(put(&keeping, "a", "4").await.sibling_count, 1, "supersedes its own write");
        put(&plain, "a", "5").await;
        assert_eq!(put(&keeping, "a", "6").await.sibling_count, 2, "an unseen sibling survives");
        assert_eq!(put(&keeping, "a", "7").await.sibling_count, 3, "the previous write returned no context");
        let left = keeping.delete(id("a"), WriteOptions::default()).await.unwrap().sibling_count;
        assert_eq!(left, 4, "a delete also keeps unseen siblings");
        assert_eq!(values(&keeping, "a").await, 4);
        assert_eq!(keeping.delete(id("a"), WriteOptions::default()).await.unwrap().sibling_count, 1);
        assert_eq!(values(&keeping, "a").await, 0);
    }

    #[tokio::test]
    async fn context_keeping_session_rejects_blind_deletes() {
        let kv = Arc::new(MockKv::default());
        let plain = Session::new(Arc::clone(&kv));
        let keeping = Session::new(Arc::clone(&kv)).with_context_tracking();
        put(&plain, "a", "1").await;
        let refused = keeping.delete(id("a"), WriteOptions::default()).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome), (ErrorCode::ContextRequired, Outcome::NotApplied));
        // The same applies after eviction.
        let forgetful = Session::new(Arc::clone(&kv)).with_context_tracking().with_capacity(1);
        assert_eq!((values(&forgetful, "a").await, values(&forgetful, "b").await), (1, 0));
        let refused = forgetful.delete(id("a"), WriteOptions::default()).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::ContextRequired);
        assert_eq!(values(&plain, "a").await, 1);
        plain.delete(id("a"), WriteOptions::default()).await.unwrap();
        assert_eq!(values(&plain, "a").await, 0, "a plain session allows blind deletes");
    }

    #[tokio::test]
    async fn caller_floor_is_combined_with_session_floor() {
        let kv = Arc::new(MockKv::default());
        let mine = Session::new(Arc::clone(&kv));
        let yours = Session::new(Arc::clone(&kv));
        put(&mine, "a", "1").await;
        kv.lag(&id("a"));
        // The session still reads its own write if the caller supplied an older floor.
        let old = mine.floor(&id("a")).await;
        put(&yours, "a", "2").await;
        let options = WriteOptions { floor: old, ..WriteOptions::default() };
        mine.put(id("a"), "3".into(), options).await.unwrap();
        assert_eq!(values(&mine, "a").await, 3);
        // A newer floor from the caller advances the session's.
        put(&yours, "a", "4").await;
        let floor = yours.floor(&id("a")).await;
        kv.lag(&id("a"));
        put(&yours, "a", "5").await;
        let both = floor.unwrap().and(&yours.floor(&id("a")).await.unwrap());
        assert_eq!(mine.get(id("a"), ReadOptions { floor: Some(both), ..one() }).await.unwrap().siblings.len(), 5);
        assert_eq!(values(&mine, "a").await, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn queueing_counts_against_the_timeout() {
        let kv = lagging();
        let mine = Session::new(Arc::clone(&kv));
        let entry = mine.entry(&id("a"));
        let guard = entry.lock().await;
        let late = mine.put(id("a"), "1".into(), WriteOptions::default()).await.unwrap_err();
        assert_eq!((late.code, late.outcome), (ErrorCode::WriteTimeout, Outcome::NotApplied));
        let late = mine.get(id("a"), one()).await.unwrap_err();
        assert_eq!((late.code, kv.calls()), (ErrorCode::ReadTimeout, 0));
        drop(guard);
        assert_eq!(values(&mine, "a").await, 0);
    }

    #[tokio::test]
    async fn operations_on_one_object_are_serialised() {
        let kv = lagging();
        let mine = Session::new(Arc::clone(&kv));
        let entry = mine.entry(&id("a"));
        let guard = entry.lock().await;
        let mut write = Box::pin(put(&mine, "a", "1"));
        tokio::select! {
            biased;
            _ = &mut write => panic!("the write did not wait for the lock"),
            () = tokio::task::yield_now() => {}
        }
        assert_eq!(kv.calls(), 0);
        put(&mine, "b", "1").await;
        drop(guard);
        write.await;
        assert_eq!(kv.calls(), 2);
    }
}
