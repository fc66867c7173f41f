//! The requests of `get_or_load`: the read that finds a miss, the lease that covers its load, and the fill.

use std::convert::Infallible;

use tracing::debug;

use crate::kv::cache::{LEASE_TIME, Lease, LeaseUpdate, OnMiss};
use crate::kv::{BucketDefaults, Error, ErrorCode, FloorToken, Kv, ReadAnswer, ReadOptions, Value, WriteOptions};
use crate::platform::env::BoxFuture;
use crate::protocol::types::ObjectId;

/// Returns the newest value that is no delete.
pub(super) fn latest(answer: &ReadAnswer) -> Option<&Value> {
    answer.siblings.iter().find_map(|sibling| sibling.value.as_ref())
}

/// A key to get or load, and the options of its requests.
#[derive(Clone)]
pub(super) struct KeyRequests<'a> {
    pub(super) kv: &'a dyn Kv,
    pub(super) id: ObjectId,
    pub(super) defaults: BucketDefaults,
    pub(super) read: ReadOptions,
    pub(super) write: WriteOptions,
}

impl KeyRequests<'_> {
    /// Reads the key, and requests its lease.
    pub(super) async fn read_or_lease(&self) -> Result<ReadAnswer, Error> {
        let answer = self.kv.get(self.id.clone(), ReadOptions { on_miss: OnMiss::Lease, ..self.read.clone() }).await?;

        // A read of a single replica has no context that a later put and delete would outdate.
        let is_linearizable = self.defaults.max_clock_drift.is_some();
        if is_linearizable && answer.siblings.is_empty() && !answer.context.is_for_load() {
            let options = ReadOptions { floor: Some(FloorToken::before_load()), ..self.read.clone() };
            return self.kv.get(self.id.clone(), options).await;
        }
        Ok(answer)
    }
}

/// A key that the caller must load. Dropping it releases the lease, as when the load fails, panics or is cancelled.
pub(super) struct Miss<'a> {
    requests: KeyRequests<'a>,
    /// The response that showed the miss.
    before: ReadAnswer,
    /// `None` in a store bucket or a mock, or once the lease has ended.
    lease: Option<Lease>,
}

impl<'a> Miss<'a> {
    pub(super) fn new(requests: KeyRequests<'a>, before: ReadAnswer) -> Box<Self> {
        Box::new(Self { requests, lease: before.cache.and_then(|status| status.lease), before })
    }

    pub(super) const fn id(&self) -> &ObjectId {
        &self.requests.id
    }

    /// Returns the expired value, if the bucket allows it to replace a failed load.
    pub(super) fn stale_value(&self) -> Option<Value> {
        latest(&self.before).cloned()
    }

    pub(super) async fn keep_lease_during<T>(&self, load: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            loaded = load => loaded,
            never = self.keep_renewing() => match never {},
        }
    }

    async fn keep_renewing(&self) -> Infallible {
        let Some(lease) = self.lease else { return std::future::pending().await };
        let clock = self.requests.kv.environment().clock;
        loop {
            clock.sleep(LEASE_TIME / 3).await;
            if let Err(error) = self.update_lease(lease, LeaseUpdate::Renew).await {
                debug!(error = error.code.as_str(), "cannot renew a cache lease");
            }
        }
    }

    fn update_lease(&self, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        self.requests.kv.update_lease(self.requests.id.clone(), lease, update)
    }

    /// Stores the result of the load. Returns the key's value instead if a store bucket has got one meanwhile.
    pub(super) async fn fill(mut self: Box<Self>, loaded: Option<Value>) -> Result<Option<Value>, Error> {
        if let Some(lease) = self.lease {
            let update = loaded.map_or(LeaseUpdate::Absent, |value| LeaseUpdate::Fill(value, self.requests.write.ttl));
            self.update_lease(lease, update).await?;
            self.lease = None;
            return Ok(None);
        }

        match loaded {
            // Without a lease, as on a mock, a put would go through to the backing bucket.
            Some(loaded) if !self.requests.defaults.has_source() => self.store_unless_changed(loaded).await,
            _ => Ok(None),
        }
    }

    async fn store_unless_changed(&self, loaded: Value) -> Result<Option<Value>, Error> {
        let KeyRequests { kv, id, read, write, .. } = self.requests.clone();

        // The loaded value would be the latest, and so hide or replace a write made during the load.
        let current = kv.get(id.clone(), read).await?;
        if current.etag != self.before.etag {
            return Ok(latest(&current).cloned());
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
        if let Some(lease) = self.lease
            && tokio::runtime::Handle::try_current().is_ok()
        {
            let release = self.update_lease(lease, LeaseUpdate::Release);
            self.requests.kv.environment().tasks.spawn(async move { drop(release.await) });
        }
    }
}
