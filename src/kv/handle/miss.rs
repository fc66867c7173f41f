//! The requests of `get_or_load`: the read that finds a miss, the lease that covers its load, and the fill.

use std::convert::Infallible;

use tracing::debug;

use crate::kv::cache::{CacheKv, CacheOutcome, CacheRead, LEASE_TIME, Lease, LeaseUpdate, OnMiss};
use crate::kv::{BucketDefaults, Error, ErrorCode, FloorToken, Kv, ReadAnswer, ReadOptions, Value, WriteOptions};
use crate::protocol::types::ObjectId;

fn latest(answer: &ReadAnswer) -> Option<Value> {
    answer.siblings.iter().find_map(|sibling| sibling.value.clone())
}

/// A key to get or load, and the options of its requests.
#[derive(Clone)]
pub(super) struct Lookup<'a> {
    pub(super) kv: &'a dyn Kv,
    pub(super) id: ObjectId,
    pub(super) defaults: BucketDefaults,
    pub(super) read: ReadOptions,
    pub(super) write: WriteOptions,
}

/// The result of a [`Lookup`]'s read.
pub(super) enum Found<'a> {
    /// The key has a value, or a cache has recorded its absence.
    Answer(Box<CacheRead>),
    /// This caller must load the key.
    Miss(Box<Miss<'a>>),
    /// Another caller has the lease, or has just given it up.
    Pending,
}

impl Found<'_> {
    /// Returns whether the response came from a cache bucket.
    pub(super) fn is_from_cache(&self) -> bool {
        match self {
            Self::Answer(read) => read.status.is_some(),
            Self::Miss(miss) => miss.lease.is_some(),
            Self::Pending => true,
        }
    }
}

impl<'a> Lookup<'a> {
    /// Reads the key, and requests its lease.
    pub(super) async fn read(&self) -> Result<Found<'a>, Error> {
        let mut read = match self.kv.as_cache() {
            Some(cache) => cache.read_or(self.id.clone(), self.read.clone(), OnMiss::Lease).await?,
            None => self.kv.get(self.id.clone(), self.read.clone()).await?.into(),
        };

        // A plain read, or one of a single replica, has no context that a later put and delete would outdate.
        let is_linearizable = self.defaults.max_clock_drift.is_some();
        if is_linearizable && read.answer.siblings.is_empty() && !read.answer.context.is_for_load() {
            let options = ReadOptions { floor: Some(FloorToken::before_load()), ..self.read.clone() };
            read = self.kv.get(self.id.clone(), options).await?.into();
        }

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
pub(super) struct Miss<'a> {
    lookup: Lookup<'a>,
    before: ReadAnswer,
    /// `None` in a store bucket, or once the lease has ended.
    lease: Option<(&'a dyn CacheKv, Lease)>,
}

impl Miss<'_> {
    pub(super) const fn id(&self) -> &ObjectId {
        &self.lookup.id
    }

    /// Returns the expired value, if the bucket allows it to replace a failed load.
    pub(super) fn stale_value(&self) -> Option<Value> {
        latest(&self.before)
    }

    pub(super) async fn keep_lease_during<T>(&self, load: impl Future<Output = T>) -> T {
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
    pub(super) async fn fill(mut self: Box<Self>, loaded: Option<Value>) -> Result<Option<Value>, Error> {
        if let Some((cache, lease)) = self.lease {
            let update = loaded.map_or(LeaseUpdate::Absent, |value| LeaseUpdate::Fill(value, self.lookup.write.ttl));
            cache.update_lease(self.lookup.id.clone(), lease, update).await?;
            self.lease = None;
            return Ok(None);
        }

        match loaded {
            // Without a lease, as on a mock, a put would go through to the backing bucket.
            Some(loaded) if !self.lookup.defaults.has_source() => self.store_unless_changed(loaded).await,
            _ => Ok(None),
        }
    }

    async fn store_unless_changed(&self, loaded: Value) -> Result<Option<Value>, Error> {
        let Lookup { kv, id, read, write, .. } = self.lookup.clone();

        // The loaded value would be the latest, and so hide or replace a write made during the load.
        let current = kv.get(id.clone(), read).await?;
        if current.etag != self.before.etag {
            return Ok(latest(&current));
        }

        match kv.put(id, loaded, WriteOptions { context: Some(self.before.context.clone()), ..write }).await {
            // In a linearizable bucket, the context is a condition that every such write fails.
            Err(error) if error.code != ErrorCode::PreconditionFailed => Err(error),
            _ => Ok(None),
        }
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
