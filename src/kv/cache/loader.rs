//! Read-through with a loader that runs in the caller's task.

use std::convert::Infallible;
use std::time::Duration;

use tracing::debug;

use super::api::{CacheKv, CacheOutcome, CacheRead, LEASE_TIME, Lease, LeaseUpdate, MAX_LOAD_TIME, OnMiss};
use super::problem::{CacheProblem, CacheProblemKind};
use crate::kv::{Error, ErrorCode, Kv, ReadAnswer, ReadOptions, Value, WriteOptions};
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
    /// The request to Quorate failed. [`get_or_load`] logs such an error instead of returning it.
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
/// If the key cannot be read or stored, or other callers' loads take over a minute, this logs a warning and returns the
/// result of `loader`. A [`BucketHandle`](crate::kv::BucketHandle) also shares such loads, and stops waiting for a
/// cluster that hangs.
pub async fn get_or_load<E>(
    kv: &dyn Kv,
    id: ObjectId,
    read: ReadOptions,
    write: WriteOptions,
    loader: impl Future<Output = Result<Option<Value>, E>>,
) -> Result<Option<Value>, LoadError<E>> {
    let log =
        |kind, error: Error| CacheProblem { kind, bucket: id.bucket.clone(), key: None, cause: error.into() }.log();
    let lookup = Lookup { kv, id: id.clone(), read, write };
    let now = || kv.as_cache().map(|cache| cache.lease_env().clock.now());
    let deadline = now().map(|now| now + DEFAULT_MAX_WAIT);
    let miss = loop {
        match lookup.read().await {
            Ok(Found::Answer(read)) => return Ok(latest(&read.answer)),
            Ok(Found::Miss(miss)) => break Ok(miss),
            Ok(Found::Pending) if now() < deadline => {}
            Ok(Found::Pending) => break Err((CacheProblemKind::SlowLoad, still_loading_error(DEFAULT_MAX_WAIT))),
            Err(error) => break Err((CacheProblemKind::ReadFailed, error)),
        }
    };
    let miss = match miss {
        Ok(miss) => miss,
        Err((kind, error)) => {
            log(kind, error);
            return loader.await.map_err(LoadError::Loader);
        }
    };
    let loaded = match miss.keep_lease_during(loader).await {
        Ok(loaded) => loaded,
        Err(error) => return miss.stale_value().map(Some).ok_or(LoadError::Loader(error)),
    };
    let newer = miss.fill(loaded.clone()).await.unwrap_or_else(|error| {
        log(CacheProblemKind::NotStored, error);
        None
    });
    Ok(newer.or(loaded))
}

/// Returns the error of a caller that has stopped waiting for a lease.
pub(crate) fn still_loading_error(waited: Duration) -> Error {
    let detail = format!("other callers are still loading the key after {waited:?}; check their data source");
    Error::refused(ErrorCode::ReadTimeout, detail)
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

fn latest(answer: &ReadAnswer) -> Option<Value> {
    answer.siblings.iter().find_map(|sibling| sibling.value.clone())
}

/// A key to get or load, and the options of its requests.
#[derive(Clone)]
pub(crate) struct Lookup<'a> {
    pub(crate) kv: &'a dyn Kv,
    pub(crate) id: ObjectId,
    pub(crate) read: ReadOptions,
    pub(crate) write: WriteOptions,
}

/// The result of a [`Lookup`]'s read.
pub(crate) enum Found<'a> {
    /// The key has a value, or a cache has recorded its absence.
    Answer(Box<CacheRead>),
    /// This caller must load the key.
    Miss(Box<Miss<'a>>),
    /// Another caller has the lease, or has just given it up.
    Pending,
}

impl Found<'_> {
    /// Returns whether the response came from a cache bucket.
    pub(crate) fn is_from_cache(&self) -> bool {
        match self {
            Self::Answer(read) => read.status.is_some(),
            Self::Miss(miss) => miss.lease.is_some(),
            Self::Pending => true,
        }
    }
}

impl<'a> Lookup<'a> {
    /// Reads the key, and requests its lease.
    pub(crate) async fn read(&self) -> Result<Found<'a>, Error> {
        let read = match self.kv.as_cache() {
            Some(cache) => cache.read_or(self.id.clone(), self.read.clone(), OnMiss::Lease).await?,
            None => self.kv.get(self.id.clone(), self.read.clone()).await?.into(),
        };
        let is_miss = match read.status {
            Some(status) if status.outcome == CacheOutcome::Pending => return Ok(Found::Pending),
            Some(_) => read.lease.is_some(),
            None => read.answer.siblings.iter().all(|sibling| sibling.value.is_none()),
        };
        if !is_miss {
            return Ok(Found::Answer(Box::new(read)));
        }
        let lease = self.kv.as_cache().zip(read.lease);
        Ok(Found::Miss(Box::new(Miss { lookup: self.clone(), before: read.answer, lease })))
    }
}

/// A key that the caller must load. Dropping it releases the lease, as when the load fails, panics or is cancelled.
pub(crate) struct Miss<'a> {
    lookup: Lookup<'a>,
    before: ReadAnswer,
    /// `None` in a store bucket, or once the lease has ended.
    lease: Option<(&'a dyn CacheKv, Lease)>,
}

impl Miss<'_> {
    /// Returns the expired value, if the bucket allows it to replace a failed load.
    pub(crate) fn stale_value(&self) -> Option<Value> {
        latest(&self.before)
    }

    pub(crate) async fn keep_lease_during<T>(&self, load: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            loaded = load => loaded,
            never = self.keep_renewing() => match never {},
        }
    }

    async fn keep_renewing(&self) -> Infallible {
        let Some((cache, lease)) = self.lease else { return std::future::pending().await };
        loop {
            cache.lease_env().clock.sleep(LEASE_TIME / 3).await;
            if let Err(error) = cache.update_lease(self.lookup.id.clone(), lease, LeaseUpdate::Renew).await {
                debug!(error = error.code.as_str(), "cannot renew a cache lease");
            }
        }
    }

    /// Stores the result of the load. Returns the key's value instead if a store bucket has got one meanwhile.
    pub(crate) async fn fill(mut self: Box<Self>, loaded: Option<Value>) -> Result<Option<Value>, Error> {
        let Lookup { kv, id, read, write } = self.lookup.clone();
        if let Some((cache, lease)) = self.lease {
            let update = loaded.map_or(LeaseUpdate::Absent, |value| LeaseUpdate::Fill(value, write.ttl));
            cache.update_lease(id, lease, update).await?;
            self.lease = None;
        } else if let Some(loaded) = loaded {
            // The loaded value would be the latest, and so hide or replace a write made during the load.
            let current = kv.get(id.clone(), read).await?;
            if current.etag != self.before.etag {
                return Ok(latest(&current));
            }
            match kv.put(id, loaded, WriteOptions { context: Some(self.before.context.clone()), ..write }).await {
                // In a linearizable bucket, the context is a condition that every such write fails.
                Err(error) if error.code != ErrorCode::PreconditionFailed => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }
}

impl Drop for Miss<'_> {
    fn drop(&mut self) {
        // Without a runtime, or if the release fails, the lease lapses by itself.
        if let Some((cache, lease)) = self.lease
            && tokio::runtime::Handle::try_current().is_ok()
        {
            let release = cache.update_lease(self.lookup.id.clone(), lease, LeaseUpdate::Release);
            cache.lease_env().tasks.spawn(async move { drop(release.await) });
        }
    }
}
