//! One call of `get_or_load`. It fails only if a loader does, and reports every other failure.
//!
//! No item is held across an await, so that the future is `Send` whatever the item's type.

use bytes::Bytes;

use super::shared_loads::{Caller, Joined, Recency, RunningLoad, SharedResult};
use super::{BoxError, BucketHandle, Codec, restore, suspension, uncached};
use crate::kv::cache::CacheProblemKind::{NotStored, ReadFailed, SettingsLost, SlowLoad, Undecodable};
use crate::kv::cache::{
    CacheOutcome, CacheRead, DEFAULT_MAX_WAIT, Found, Lookup, Miss, is_outage, not_a_cache_error, still_loading_error,
};
use crate::kv::near_cache::NotFound;
use crate::kv::{BucketDefaults, Condition, Error, ErrorCode, Lifetime, Value, WriteOptions, WriteRequest};
use crate::platform::env::Env;
use crate::protocol::types::{Key, ObjectId};

/// The result of a loader.
type Loaded<T> = Result<Option<T>, BoxError>;

/// The step that follows the reads.
enum Next<'a, T> {
    Return(Option<T>),
    /// Load the key and store the result.
    Fill(ObjectId, Box<Miss<'a>>),
    /// Load the key without the cache.
    Bypass(Recency),
}

pub(super) async fn get_or_load<C: Codec>(
    handle: &BucketHandle<C>,
    key: &str,
    loader: impl Future<Output = Loaded<C::Item>>,
) -> Loaded<C::Item> {
    let call = Call { handle, key, env: handle.env(), caller: handle.cache_state.loads.enter(key) };
    let lease = match call.look_up().await {
        Next::Return(item) => return Ok(item),
        Next::Fill(id, miss) => Ok((id, miss)),
        Next::Bypass(recency) => Err(recency),
    };
    match lease {
        Ok((id, miss)) => call.load_and_fill(id, miss, loader).await,
        Err(recency) => call.load_without_cache(recency, loader).await,
    }
}

struct Call<'a, C> {
    handle: &'a BucketHandle<C>,
    key: &'a str,
    env: Env,
    caller: Caller<'a>,
}

impl<'a, C: Codec> Call<'a, C> {
    async fn look_up(&self) -> Next<'a, C::Item> {
        let id = match Key::new(self.key.to_owned()) {
            Ok(key) => ObjectId::new(self.handle.bucket.clone(), key),
            Err(error) => {
                self.handle.report(ReadFailed, Some(self.key), error);
                return Next::Bypass(Recency::SinceCall);
            }
        };
        let result = match self.handle.cache_state.suspension.cause() {
            None => self.read(id).await,
            Some(cause) => {
                let near = self.handle.readable_near_cache().and_then(|near| near.value_in_outage(&id));
                suspension::start_probe(self.handle, &self.env, id);
                near.and_then(|bytes| C::decode(bytes).ok()).map(|item| Next::Return(Some(item))).ok_or(cause)
            }
        };
        result.unwrap_or_else(|error| {
            // The store bucket that has replaced a lost cache may refuse reads.
            restore::start(self.handle, &self.env);
            let recency = if is_outage(&error) { Recency::SinceWrite } else { Recency::SinceCall };
            self.handle.report(ReadFailed, Some(self.key), error);
            Next::Bypass(recency)
        })
    }

    /// Reads the key from the near cache, or else from the cluster.
    async fn read(&self, id: ObjectId) -> Result<Next<'a, C::Item>, Error> {
        let handle = self.handle;
        let suspension = &handle.cache_state.suspension;
        let defaults = suspension.observe(&self.env, handle.overrides.timeout(), handle.defaults()).await?;
        let mut not_found = None;
        if let Some(near) = handle.readable_near_cache() {
            let read = handle.overrides.read(defaults);
            let bytes = suspension.observe(&self.env, read.timeout, near.fetch_unexpired(&id, read)).await?;
            if let Some(item) = bytes.and_then(|bytes| C::decode(bytes).ok()) {
                return Ok(Next::Return(Some(item)));
            }
            not_found = near.not_found(&id);
        }
        if not_found.as_ref().is_some_and(NotFound::is_confirmed) {
            return Ok(Next::Return(None));
        }
        self.read_or_lease(id, defaults, not_found).await
    }

    /// Repeats the read while other callers are loading, and once after it has evicted a value that does not decode.
    async fn read_or_lease(
        &self,
        id: ObjectId,
        defaults: BucketDefaults,
        not_found: Option<NotFound<'_>>,
    ) -> Result<Next<'a, C::Item>, Error> {
        let handle = self.handle;
        let read = handle.overrides.read(defaults);
        let lookup =
            Lookup { kv: &*handle.kv, id, read: uncached(read.r, read), write: handle.overrides.write(defaults) };
        let max_wait = handle.overrides.timeout.unwrap_or(DEFAULT_MAX_WAIT);
        let deadline = self.env.clock.now() + max_wait;
        let mut has_evicted = false;
        loop {
            let found = handle.cache_state.suspension.observe(&self.env, lookup.read.timeout, lookup.read()).await?;
            handle.cache_state.suspension.record_response();
            if !found.is_from_cache() && handle.cache_state.expected.is_set() && handle.kv.as_cache().is_some() {
                restore::start(handle, &self.env);
                handle.report(SettingsLost, Some(self.key), not_a_cache_error(&handle.bucket));
                return Ok(Next::Bypass(Recency::SinceCall));
            }
            let read = match found {
                Found::Answer(read) => read,
                Found::Miss(miss) => return Ok(Next::Fill(lookup.id, miss)),
                Found::Pending if self.caller.finished().is_some() => return Ok(Next::Bypass(Recency::SinceCall)),
                Found::Pending if self.env.clock.now() < deadline => continue,
                Found::Pending => {
                    handle.report(SlowLoad, Some(self.key), still_loading_error(max_wait));
                    return Ok(Next::Bypass(Recency::SinceCall));
                }
            };
            let Some(value) = read.answer.siblings.iter().find_map(|sibling| sibling.value.as_ref()) else {
                let hit = read.status.filter(|status| status.outcome == CacheOutcome::Hit);
                if let Some((not_found, hit)) = not_found.zip(hit) {
                    not_found.confirm_for(defaults.negative_ttl.saturating_sub(hit.age));
                }
                return Ok(Next::Return(None));
            };
            drop(handle.near.as_ref().map(|near| near.invalidate_on_drop(lookup.id.clone())));
            match C::decode(value.bytes.clone()) {
                Ok(item) => return Ok(Next::Return(Some(item))),
                Err(error) => handle.report(Undecodable, Some(self.key), error),
            }
            if has_evicted || !self.evict(&lookup, &read).await {
                return Ok(Next::Bypass(Recency::SinceCall));
            }
            has_evicted = true;
        }
    }

    /// Deletes a cached value, and returns whether it is gone. The condition spares a newer value, and a cache with a
    /// backing bucket refuses it, so this never deletes stored data.
    async fn evict(&self, lookup: &Lookup<'_>, read: &CacheRead) -> bool {
        let (Some(etag), Some(_)) = (read.answer.etag, &read.status) else { return false };
        let options = WriteOptions { ttl: Lifetime::UNSPECIFIED, ..lookup.write.clone() };
        let delete = WriteRequest::delete(lookup.id.clone()).with_options(options);
        let delete = lookup.kv.submit(delete.with_condition(Condition::Version(etag.version())));
        let result = self.handle.cache_state.suspension.observe(&self.env, lookup.write.timeout, delete).await;
        result.err().is_none_or(|error| error.code == ErrorCode::PreconditionFailed)
    }

    async fn load_and_fill(
        &self,
        id: ObjectId,
        miss: Box<Miss<'_>>,
        loader: impl Future<Output = Loaded<C::Item>>,
    ) -> Loaded<C::Item> {
        let or_stale = |error| miss.stale_value().and_then(|stale| C::decode(stale.bytes).ok()).map(Some).ok_or(error);
        // That load began before this lease, so its value must not fill the cache.
        if let Some(shared) = self.caller.finished().and_then(Self::adopt) {
            return shared.or_else(or_stale);
        }
        let decode = |value: Option<Value>| value.map(|value| C::decode(value.bytes)).transpose();
        let value = match miss.keep_lease_during(Self::run(self.caller.begin_load(), loader)).await {
            Ok((item, encoded)) => match encoded.and_then(|value| decode(value.clone()).map(|_| value)) {
                Ok(value) => value,
                Err(error) => {
                    self.handle.report(NotStored, Some(self.key), error);
                    return Ok(item);
                }
            },
            Err(error) => return or_stale(error),
        };
        let newer = self.fill(id, miss, value.clone()).await.unwrap_or_else(|error| {
            self.handle.report(NotStored, Some(self.key), error);
            None
        });
        decode(newer).ok().flatten().map_or_else(|| decode(value), |newer| Ok(Some(newer)))
    }

    async fn fill(&self, id: ObjectId, miss: Box<Miss<'_>>, value: Option<Value>) -> Loaded<Value> {
        let near = if value.is_some() { self.handle.near.as_ref() } else { None };
        let _invalidation = near.map(|near| near.invalidate_on_drop(id));
        let suspension = &self.handle.cache_state.suspension;
        Ok(suspension.observe(&self.env, self.handle.overrides.timeout(), Box::pin(miss.fill(value))).await?)
    }

    async fn load_without_cache(
        &self,
        recency: Recency,
        loader: impl Future<Output = Loaded<C::Item>>,
    ) -> Loaded<C::Item> {
        let load = match self.env.timeout(DEFAULT_MAX_WAIT, self.caller.join(recency)).await {
            Ok(Joined::Began(load)) => load,
            Ok(Joined::Finished(result)) => match Self::adopt(result) {
                Some(shared) => return shared,
                None => self.caller.begin_load(),
            },
            Err(_) => self.caller.begin_load(),
        };
        Ok(Self::run(load, loader).await?.0)
    }

    /// Runs the loader and shares its result. Returns the item and its encoding.
    async fn run(
        load: RunningLoad<'_>,
        loader: impl Future<Output = Loaded<C::Item>>,
    ) -> Result<(Option<C::Item>, Loaded<Value>), BoxError> {
        let item = match loader.await {
            Ok(item) => item,
            Err(error) => {
                load.finish(SharedResult::Failed(error.to_string()));
                return Err(error);
            }
        };
        let encoded = item.as_ref().map(C::encode).transpose();
        let bytes = |value: &Value| Bytes::clone(&value.bytes);
        load.finish(
            encoded.as_ref().map_or(SharedResult::Unencodable, |value| SharedResult::Loaded(value.as_ref().map(bytes))),
        );
        Ok((item, encoded))
    }

    /// Converts another caller's result. Returns `None` if this caller needs its own.
    fn adopt(result: SharedResult) -> Option<Loaded<C::Item>> {
        match result {
            SharedResult::Loaded(bytes) => bytes.map(C::decode).transpose().ok().map(Ok),
            SharedResult::Unencodable => None,
            SharedResult::Failed(message) => Some(Err(message.into())),
        }
    }
}
