//! Read-through with a loader that runs in the caller's task.

use std::convert::Infallible;
use std::time::Duration;

use tracing::debug;

use super::api::{CacheKv, CacheOutcome, CacheRead, LEASE_TIME, Lease, LeaseUpdate, MAX_LOAD_TIME, OnMiss};
use crate::kv::{Error, ErrorCode, Kv, Lifetime, ReadAnswer, ReadOptions, Value, WriteOptions};
use crate::protocol::types::ObjectId;

/// Default limit on the wait for other callers' loaders. It outlasts one hung loader.
pub(crate) const DEFAULT_MAX_WAIT: Duration = MAX_LOAD_TIME.saturating_mul(2);

/// An error from [`get_or_load`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError<E> {
    /// This caller's loader failed, and no stale value could be used.
    #[error("the loader failed: {0}")]
    Loader(#[source] E),
    /// The request to Quorate failed.
    #[error(transparent)]
    Kv(#[from] Error),
}

/// Returns the key's value, running `loader` and storing its result on a miss.
///
/// In a cache bucket, one caller per region loads while the others wait. If that caller fails, panics or is cancelled,
/// the next one takes over. A cache with an origin or backing bucket uses that source instead of `loader`. In a store
/// bucket every caller loads, and stores its result unless a second read shows that the key has changed meanwhile. The
/// latest sibling is returned.
///
/// If the cluster is unavailable, the result of `loader` is returned without being stored.
pub async fn get_or_load<E>(
    kv: &dyn Kv,
    id: ObjectId,
    read: ReadOptions,
    write: WriteOptions,
    loader: impl Future<Output = Result<Option<Value>, E>>,
) -> Result<Option<Value>, LoadError<E>> {
    get_or_load_with(kv, id, read, write, Waiting { max_wait: DEFAULT_MAX_WAIT, failure: || None }, loader).await
}

/// The conditions that end the wait for another caller's loader.
pub(crate) struct Waiting<F> {
    pub(crate) max_wait: Duration,
    /// Returns the error of a loader that has failed meanwhile.
    pub(crate) failure: F,
}

/// Works like [`get_or_load`], with the caller's limits on waiting.
pub(crate) async fn get_or_load_with<E>(
    kv: &dyn Kv,
    id: ObjectId,
    read: ReadOptions,
    write: WriteOptions,
    waiting: Waiting<impl Fn() -> Option<E>>,
    loader: impl Future<Output = Result<Option<Value>, E>>,
) -> Result<Option<Value>, LoadError<E>> {
    let found = match kv.as_cache() {
        None => kv.get(id.clone(), read.clone()).await.map(CacheRead::from),
        Some(cache) => read_or_lease(cache, &id, &read, waiting).await?,
    };
    let found = match found {
        Ok(found) => found,
        Err(error) if is_outage(&error) => {
            debug!(%error, "cannot read a key; loading it directly");
            return loader.await.map_err(LoadError::Loader);
        }
        Err(error) => return Err(error.into()),
    };
    let value = latest(&found.answer);
    if let Some((cache, lease)) = kv.as_cache().zip(found.lease) {
        return LeaseGuard { cache, id, lease, filled: false }.load(loader, write.ttl, value).await;
    }
    if value.is_some() || found.status.is_some() {
        return Ok(value);
    }
    let Some(loaded) = loader.await.map_err(LoadError::Loader)? else { return Ok(None) };
    match store_unless_changed(kv, id, found.answer, &loaded, read, write).await {
        Ok(newer) => Ok(newer.or(Some(loaded))),
        Err(error) if is_outage(&error) => {
            debug!(%error, "cannot store a loaded value");
            Ok(Some(loaded))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns whether a request failed because the cluster is unavailable, and not because it was invalid or denied.
pub(crate) const fn is_outage(error: &Error) -> bool {
    matches!(
        error.code,
        ErrorCode::Unreachable
            | ErrorCode::NotServing
            | ErrorCode::Overloaded
            | ErrorCode::QuorumUnavailable
            | ErrorCode::ReplicasFailed
            | ErrorCode::ReadTimeout
            | ErrorCode::WriteTimeout
            | ErrorCode::SessionUnmet
            // Includes a 502 or 503 from a load balancer in front of the nodes.
            | ErrorCode::Internal
    )
}

/// Stores a loaded value in a store bucket. If the key has changed since `before`, returns its value instead.
async fn store_unless_changed(
    kv: &dyn Kv,
    id: ObjectId,
    before: ReadAnswer,
    loaded: &Value,
    read: ReadOptions,
    write: WriteOptions,
) -> Result<Option<Value>, Error> {
    // The loaded value would be the latest, and so hide or replace a write made during the load.
    let current = kv.get(id.clone(), read).await?;
    if current.etag != before.etag {
        return Ok(latest(&current));
    }
    kv.put(id, loaded.clone(), WriteOptions { context: Some(before.context), ..write }).await?;
    Ok(None)
}

fn latest(answer: &ReadAnswer) -> Option<Value> {
    answer.siblings.iter().find_map(|sibling| sibling.value.clone())
}

/// Repeats the read while other callers are loading, and returns its last result. Fails if the wait is abandoned.
async fn read_or_lease<E>(
    cache: &dyn CacheKv,
    id: &ObjectId,
    options: &ReadOptions,
    Waiting { max_wait, failure }: Waiting<impl Fn() -> Option<E>>,
) -> Result<Result<CacheRead, Error>, LoadError<E>> {
    let clock = &cache.lease_env().clock;
    let began = clock.now();
    loop {
        let result = cache.read_or(id.clone(), options.clone(), OnMiss::Lease).await;
        if !matches!(&result, Ok(CacheRead { status: Some(status), .. }) if status.outcome == CacheOutcome::Pending) {
            return Ok(result);
        }
        if let Some(error) = failure() {
            return Err(LoadError::Loader(error));
        }
        if clock.now().since(began) >= max_wait {
            let detail = format!("other callers are still loading {id} after {max_wait:?}; check their data source");
            return Err(Error::refused(ErrorCode::ReadTimeout, detail).into());
        }
    }
}

/// Guard that releases a lease if its load fails, panics or is cancelled.
struct LeaseGuard<'a> {
    cache: &'a dyn CacheKv,
    id: ObjectId,
    lease: Lease,
    filled: bool,
}

impl LeaseGuard<'_> {
    async fn load<E>(
        mut self,
        loader: impl Future<Output = Result<Option<Value>, E>>,
        ttl: Lifetime,
        stale: Option<Value>,
    ) -> Result<Option<Value>, LoadError<E>> {
        let loaded = tokio::select! {
            biased;
            loaded = loader => match loaded {
                Ok(loaded) => loaded,
                Err(error) => return stale.map(Some).ok_or(LoadError::Loader(error)),
            },
            never = self.keep_renewing() => match never {},
        };
        let update = loaded.clone().map_or(LeaseUpdate::Absent, |value| LeaseUpdate::Fill(value, ttl));
        match self.cache.update_lease(self.id.clone(), self.lease, update).await {
            Ok(()) => self.filled = true,
            // These would recur on every call, so the caller must learn that nothing is being cached.
            Err(error) if matches!(error.code, ErrorCode::ValueTooLarge | ErrorCode::BadParameter) => {
                return Err(error.into());
            }
            Err(error) => debug!(%error, "cannot cache a loaded value"),
        }
        Ok(loaded)
    }

    async fn keep_renewing(&self) -> Infallible {
        loop {
            self.cache.lease_env().clock.sleep(LEASE_TIME / 3).await;
            if let Err(error) = self.cache.update_lease(self.id.clone(), self.lease, LeaseUpdate::Renew).await {
                debug!(%error, "cannot renew a cache lease");
            }
        }
    }
}

impl Drop for LeaseGuard<'_> {
    fn drop(&mut self) {
        // Without a runtime, or if the release fails, the lease lapses by itself.
        if !self.filled && tokio::runtime::Handle::try_current().is_ok() {
            let release = self.cache.update_lease(self.id.clone(), self.lease, LeaseUpdate::Release);
            self.cache.lease_env().tasks.spawn(async move { drop(release.await) });
        }
    }
}
