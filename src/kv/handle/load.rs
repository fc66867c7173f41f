//! `get_or_load`. It fails only if a loader does, and reports every other failure.
//!
//! A call takes the first of these ways that applies:
//!
//! 1. `local_hit` finds the value in this process.
//! 2. `read_cache` gets it from the cluster, perhaps after waiting for another caller's loader.
//! 3. `load_and_fill` runs the loader after a miss, under the lease if the bucket grants one, and stores the result.
//! 4. `load_without_cache` runs the loader after any failure of the cache, and stores nothing.
//!
//! `miss` has the requests, and `shared_loads` lets concurrent calls use each other's results. A node answers those
//! requests in `node::requests::cache_api` and `features::cache::read`.
//!
//! No item is held across an await, so that the future is `Send` whatever the item's type.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::miss::{KeyRequests, Miss, latest};
use super::shared_loads::{Caller, Joined, LoaderError, Recency, RunningLoad, SharedResult};
use super::{BoxError, BucketHandle, Codec, HandleError, restore, suspension, uncached};
use crate::kv::cache::CacheProblemKind::{NotStored, ReadFailed, SettingsLost, SlowLoad, Undecodable};
use crate::kv::cache::{CacheOutcome, CacheProblemKind, MAX_LOAD_TIME, is_outage, not_a_cache_error};
use crate::kv::near_cache::NotFound;
use crate::kv::{Condition, Error, ErrorCode, Lifetime, ReadAnswer, Value, WriteOptions, WriteRequest};
use crate::platform::env::Env;
use crate::protocol::types::{Key, ObjectId};

/// Default limit on the wait for other callers' loaders. It outlasts one hung loader.
const MAX_WAIT: Duration = MAX_LOAD_TIME.saturating_mul(2);

/// The result of a loader.
type Loaded<T, E> = Result<Option<T>, E>;

impl<C: Codec> BucketHandle<C> {
    /// Returns the key's value, or on a miss awaits `loader` and stores its result. `Ok(None)` means that the source
    /// has no such key.
    ///
    /// On a cache bucket, one caller per region runs its loader while the others wait. With a backing bucket, it runs only
    /// if that has no value, and its result is not written there. On a store bucket or a mock, every caller that misses
    /// runs its own.
    ///
    /// The only error is [`HandleError::Loader`]. If a loader fails, the callers that wait on this handle or its clones
    /// get its message. Whatever goes wrong in the cache, the call returns the result of a loader, and
    /// [reports the problem](Self::on_cache_problem). Concurrent calls on this handle and its clones then share a load.
    pub async fn get_or_load<E: Into<BoxError>>(
        &self,
        key: &str,
        loader: impl Future<Output = Result<Option<C::Item>, E>>,
    ) -> Result<Option<C::Item>, HandleError> {
        if let Some(item) = self.local_hit(key).await.and_then(|bytes| C::decode(bytes).ok()) {
            return Ok(Some(item));
        }
        let loader = async { loader.await.map_err(Into::<BoxError>::into) };
        Box::pin(Call::run(self, key, loader)).await.map_err(HandleError::Loader)
    }

    /// Like [`get_or_load`](Self::get_or_load), but fails with the loader's own error, which the waiting callers share.
    ///
    /// ```
    /// use std::io::{Error, ErrorKind};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let prices = quorate::BucketHandle::new(quorate::MockKv::default(), "prices")?;
    /// let result = prices.try_get_or_load("tea", async { Err(Error::from(ErrorKind::TimedOut)) }).await;
    /// assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
    /// # Ok(()) }
    /// ```
    pub async fn try_get_or_load<E: Send + Sync + 'static>(
        &self,
        key: &str,
        loader: impl Future<Output = Result<Option<C::Item>, E>>,
    ) -> Result<Option<C::Item>, Arc<E>> {
        if let Some(item) = self.local_hit(key).await.and_then(|bytes| C::decode(bytes).ok()) {
            return Ok(Some(item));
        }
        Box::pin(Call::run(self, key, async { loader.await.map_err(Arc::new) })).await
    }
}

/// The step that follows the read of the cache.
enum Next<'a, T> {
    Return(Option<T>),
    Load(Load<'a>),
}

/// The way to run the loader.
enum Load<'a> {
    AndFill(Box<Miss<'a>>),
    WithoutCache(Recency),
}

/// One call that has no local hit.
struct Call<'a, C> {
    handle: &'a BucketHandle<C>,
    key: &'a str,
    env: Env,
    caller: Caller<'a>,
}

impl<'a, C: Codec> Call<'a, C> {
    async fn run<E: LoaderError>(
        handle: &'a BucketHandle<C>,
        key: &'a str,
        loader: impl Future<Output = Loaded<C::Item, E>>,
    ) -> Loaded<C::Item, E> {
        let call = Self { handle, key, env: handle.kv.environment(), caller: handle.cache_state.loads.enter(key) };

        let load = match call.read_cache().await {
            Next::Return(item) => return Ok(item),
            Next::Load(load) => load,
        };
        match load {
            Load::AndFill(miss) => call.load_and_fill(miss, loader).await,
            Load::WithoutCache(recency) => call.load_without_cache(recency, loader).await,
        }
    }

    /// Reads the key, and turns any failure into a load without the cache.
    async fn read_cache(&self) -> Next<'a, C::Item> {
        let id = match Key::new(self.key.to_owned()) {
            Ok(key) => ObjectId::new(self.handle.bucket.clone(), key),
            Err(error) => return self.bypass(ReadFailed, error),
        };

        // During an outage the circuit breaker is open, so that calls do not each wait for a timeout.
        let result = match self.handle.cache_state.suspension.cause() {
            None => self.read(id).await,
            Some(cause) => self.read_in_outage(id).ok_or(cause),
        };

        result.unwrap_or_else(|error| {
            // The store bucket that has replaced a lost cache may refuse reads.
            restore::start(self.handle, &self.env);
            let recency = if is_outage(&error) { Recency::SinceWrite } else { Recency::SinceCall };
            self.report(ReadFailed, error);
            Next::Load(Load::WithoutCache(recency))
        })
    }

    /// Reads only the near cache, and finds out in the background whether the cluster is back.
    fn read_in_outage(&self, id: ObjectId) -> Option<Next<'a, C::Item>> {
        let bytes = self.handle.readable_near_cache().and_then(|near| near.value_in_outage(&id));
        suspension::start_probe(self.handle, &self.env, id);
        Some(Next::Return(Some(C::decode(bytes?).ok()?)))
    }

    /// Reads the key through the near cache, and then from the cluster.
    async fn read(&self, id: ObjectId) -> Result<Next<'a, C::Item>, Error> {
        let BucketHandle { kv, overrides, .. } = self.handle;
        let defaults = self.request(overrides.timeout(), self.handle.defaults()).await?;
        let read = overrides.read(defaults);

        // A near cache knows that a key has no value, but not whether a loader has said so.
        let mut not_found = None;
        if let Some(near) = self.handle.readable_near_cache() {
            let bytes = self.request(read.timeout, near.fetch_unexpired(&id, read.clone())).await?;
            if let Some(item) = bytes.and_then(|bytes| C::decode(bytes).ok()) {
                return Ok(Next::Return(Some(item)));
            }
            not_found = near.not_found(&id);
        }
        if not_found.as_ref().is_some_and(NotFound::is_confirmed) {
            return Ok(Next::Return(None));
        }

        let write = overrides.write(defaults);
        self.read_until_settled(KeyRequests { kv: &**kv, id, defaults, read: uncached(read.r, read), write }, not_found)
            .await
    }

    /// Repeats the read while other callers are loading, and once after it has evicted a value that does not decode.
    async fn read_until_settled(
        &self,
        requests: KeyRequests<'a>,
        not_found: Option<NotFound<'_>>,
    ) -> Result<Next<'a, C::Item>, Error> {
        let max_wait = self.handle.overrides.timeout.unwrap_or(MAX_WAIT);
        let deadline = self.env.clock.now() + max_wait;
        let without_cache = || Ok(Next::Load(Load::WithoutCache(Recency::SinceCall)));
        let mut has_evicted = false;

        loop {
            let answer = self.request(requests.read.timeout, requests.read_or_lease()).await?;
            self.handle.cache_state.suspension.record_response();

            // A store bucket has answered in place of the cache that the handle has set up.
            if answer.cache.is_none() && self.handle.cache_state.expected.is_set() {
                restore::start(self.handle, &self.env);
                return Ok(self.bypass(SettingsLost, not_a_cache_error(&self.handle.bucket)));
            }

            let value = match (answer.cache.map(|status| status.outcome), latest(&answer)) {
                // A load in this process has a result that the cache has not got, such as an error.
                (Some(CacheOutcome::Pending), _) if self.caller.finished().is_some() => return without_cache(),
                // The node has already waited for the lease's holder, so this does not spin.
                (Some(CacheOutcome::Pending), _) if self.env.clock.now() < deadline => continue,
                (Some(CacheOutcome::Pending), _) => return Ok(self.bypass(SlowLoad, still_loading_error(max_wait))),
                // A store bucket does not record that the source lacks a key, so it has a miss whenever it has no value.
                (Some(CacheOutcome::Miss), _) | (None, None) => {
                    return Ok(Next::Load(Load::AndFill(Miss::new(requests, answer))));
                }
                // The cache has a loader's "not found", which the near cache may repeat for as long.
                (Some(_), None) => {
                    let hit = answer.cache.filter(|status| status.outcome == CacheOutcome::Hit);
                    if let Some((not_found, hit)) = not_found.zip(hit) {
                        not_found.confirm_for(requests.defaults.negative_ttl.saturating_sub(hit.age));
                    }
                    return Ok(Next::Return(None));
                }
                (_, Some(value)) => value,
            };

            // The near cache lacks this value.
            drop(self.handle.near.as_ref().map(|near| near.invalidate_on_drop(requests.id.clone())));
            match C::decode(value.bytes.clone()) {
                Ok(item) => return Ok(Next::Return(Some(item))),
                Err(error) => self.report(Undecodable, error),
            }

            if has_evicted || !self.evict(&requests, &answer).await {
                return without_cache();
            }
            has_evicted = true;
        }
    }

    /// Deletes a cached value, and returns whether it is gone. The condition spares a newer value, and a cache with a
    /// backing bucket refuses it, so this never deletes stored data.
    async fn evict(&self, requests: &KeyRequests<'_>, answer: &ReadAnswer) -> bool {
        let Some(etag) = answer.etag.filter(|_| answer.cache.is_some()) else { return false };
        let options = WriteOptions { ttl: Lifetime::UNSPECIFIED, ..requests.write.clone() };
        let delete = WriteRequest::delete(requests.id.clone()).with_options(options);
        let delete = requests.kv.submit(delete.with_condition(Condition::Version(etag.version())));

        let result = self.request(requests.write.timeout, delete).await;
        result.err().is_none_or(|error| error.code == ErrorCode::PreconditionFailed)
    }

    /// Runs the loader and stores its result. If the loader fails, a stale value serves where the bucket allows it.
    async fn load_and_fill<E: LoaderError>(
        &self,
        miss: Box<Miss<'_>>,
        loader: impl Future<Output = Loaded<C::Item, E>>,
    ) -> Loaded<C::Item, E> {
        let or_stale = |error| miss.stale_value().and_then(|stale| C::decode(stale.bytes).ok()).map(Some).ok_or(error);

        // Another call in this process has loaded the key meanwhile. That load began before this lease, so its value must
        // not fill the cache.
        if let Some(shared) = self.caller.finished().and_then(Self::adopt) {
            return shared.or_else(or_stale);
        }

        let value = match miss.keep_lease_during(Self::load(self.caller.begin_load(), loader)).await {
            Ok((_, Ok(value))) => value,
            Ok((item, Err(error))) => {
                self.report(NotStored, error);
                return Ok(item);
            }
            Err(error) => return or_stale(error),
        };

        let newer = self.fill(miss, value.clone()).await.unwrap_or_else(|error| {
            self.report(NotStored, error);
            None
        });

        // The caller gets the value as later ones will. `load` has checked that its own decodes.
        Ok(newer.into_iter().chain(value).find_map(|value| C::decode(value.bytes).ok()))
    }

    async fn fill(&self, miss: Box<Miss<'_>>, value: Option<Value>) -> Result<Option<Value>, Error> {
        let near = if value.is_some() { self.handle.near.as_ref() } else { None };
        let _invalidation = near.map(|near| near.invalidate_on_drop(miss.id().clone()));
        self.request(self.handle.overrides.timeout(), Box::pin(miss.fill(value))).await
    }

    /// Shares a recent enough load of another call, or else runs the loader.
    async fn load_without_cache<E: LoaderError>(
        &self,
        recency: Recency,
        loader: impl Future<Output = Loaded<C::Item, E>>,
    ) -> Loaded<C::Item, E> {
        let load = match self.env.timeout(MAX_WAIT, self.caller.join(recency)).await {
            Ok(Joined::Began(load)) => load,
            Ok(Joined::Finished(result)) => match Self::adopt(result) {
                Some(shared) => return shared,
                None => self.caller.begin_load(),
            },
            Err(_) => self.caller.begin_load(),
        };
        Ok(Self::load(load, loader).await?.0)
    }

    /// Runs the loader and shares its result. Returns the item and its encoding.
    async fn load<E: LoaderError>(
        load: RunningLoad<'_>,
        loader: impl Future<Output = Loaded<C::Item, E>>,
    ) -> Result<(Option<C::Item>, Loaded<Value, BoxError>), E> {
        let item = match loader.await {
            Ok(item) => item,
            Err(error) => {
                load.finish(SharedResult::Failed(error.share()));
                return Err(error);
            }
        };

        // A value that does not decode again is of no use to others.
        let encode = |item| C::encode(item).and_then(|value| C::decode(value.bytes.clone()).map(|_| value));
        let encoded = item.as_ref().map(encode).transpose();
        load.finish(match &encoded {
            Ok(value) => SharedResult::Loaded(value.as_ref().map(|value| Bytes::clone(&value.bytes))),
            Err(_) => SharedResult::Unencodable,
        });
        Ok((item, encoded))
    }

    /// Converts another caller's result. Returns `None` if this caller needs its own.
    fn adopt<E: LoaderError>(result: SharedResult) -> Option<Loaded<C::Item, E>> {
        match result {
            SharedResult::Loaded(bytes) => bytes.map(C::decode).transpose().ok().map(Ok),
            SharedResult::Unencodable => None,
            SharedResult::Failed(error) => E::adopt(error).map(Err),
        }
    }

    /// Runs a step under the handle's circuit breaker.
    fn request<T>(
        &self,
        timeout: Duration,
        step: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        self.handle.cache_state.suspension.observe(&self.env, timeout, step)
    }

    fn report(&self, kind: CacheProblemKind, cause: impl Into<BoxError>) {
        self.handle.report(kind, Some(self.key), cause);
    }

    /// Reports why the key is loaded without the cache.
    fn bypass(&self, kind: CacheProblemKind, cause: impl Into<BoxError>) -> Next<'a, C::Item> {
        self.report(kind, cause);
        Next::Load(Load::WithoutCache(Recency::SinceCall))
    }
}

fn still_loading_error(waited: Duration) -> Error {
    let detail = format!("other callers are still loading the key after {waited:?}; check their data source");
    Error::refused(ErrorCode::ReadTimeout, detail)
}
