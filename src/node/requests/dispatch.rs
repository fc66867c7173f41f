//! Sends each request to the service for its kind of bucket.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use tokio::task::coop::cooperative;

use super::atomic::AtomicRequests;
use super::cache::CacheRequests;
use super::describe::{self, Response};
use super::elements;
use super::fleet_gate::StoreAccess;
use super::observation::{Metric, observe};
use super::retry;
use super::store::{StoreRequests, Via};
use crate::datatypes::atomic::Applied;
use crate::dynamo::cluster::{HiddenWrite, WriteFences};
use crate::dynamo::coordinator::write_memory::WriteMemory;
use crate::features::cache::CacheBucket;
use crate::features::cache::Source;
use crate::features::feed::FeedHost;
use crate::kv::cache::{CacheRead, OnMiss, not_a_cache_error};
use crate::kv::mergeable::not_mergeable_error;
use crate::kv::{ChangeOptions, ChangePage, Error, ErrorCode, ReadAnswer, ReadOptions, WriteAnswer, WriteRequest};
use crate::kv::{Outcome, Patch};
use crate::node::buckets::catalog::Catalog;
use crate::node::buckets::changes::BucketChanges;
use crate::node::buckets::confirmation;
use crate::node::buckets::locks::LockSupport;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::platform::request::{Metering, RequestContext, are_spans_enabled};
use crate::protocol::causality::ExpiryChange;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Bucket, ObjectId};

const SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The services that answer client requests.
pub(crate) struct Requests {
    pub(super) node: Arc<NodeState>,
    pub(super) catalog: Catalog,
    pub(crate) atomic: AtomicRequests,
    store: Arc<StoreRequests>,
    caches: Arc<CacheRequests>,
}

impl Requests {
    pub(crate) fn start(node: &Arc<NodeState>, catalog: &Catalog, changes: &Arc<BucketChanges>) -> Self {
        let store = Arc::new(StoreRequests::new(node, catalog));
        let caches = Arc::new(CacheRequests::new(node, catalog, &store));
        caches.serve();
        let locks = LockSupport::new(node, changes);
        let atomic = AtomicRequests { node: Arc::clone(node), catalog: catalog.clone(), locks };
        Self { node: Arc::clone(node), catalog: catalog.clone(), atomic, store, caches }
    }

    /// Observes and answers a client's read. `from_cache` converts the result of a cache bucket.
    pub(crate) fn dispatch_read<T: Response + From<ReadAnswer>>(
        &self,
        id: ObjectId,
        options: ReadOptions,
        on_miss: OnMiss,
        from_cache: impl FnOnce(CacheRead) -> T + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        let cache = self.node.cache.bucket(&id.bucket);
        if let Some(hit) = cache.as_ref().and_then(|cache| self.quick_hit(cache, &id, &options)) {
            // A loop of hits must let the invalidations on its thread run.
            return Box::pin(cooperative(ready(Ok(from_cache(hit)))));
        }

        let metric = cache.is_none().then_some(Metric::Read(options.r));
        observe(&self.node, describe::read(&id, &options), metric, options.explain, move |trace| {
            let options = ReadOptions { trace, ..options };
            match cache {
                Some(cache) => Box::pin(cooperative(self.caches.read(cache, id, options, on_miss).map_ok(from_cache))),
                None => Box::pin(self.read_store(id, options, on_miss)),
            }
        })
    }

    /// Answers a read from this node's cache, if counting it is all that an observation would do.
    fn quick_hit(&self, cache: &CacheBucket, id: &ObjectId, options: &ReadOptions) -> Option<CacheRead> {
        let meter = &self.node.usage.meter;
        let is_plain = |context: &RequestContext| {
            context.metering == Metering::New && !meter.is_limited(&context.client, &id.bucket)
        };
        let is_plain =
            RequestContext::read(|own| Some(is_plain(own))).unwrap_or_else(|| is_plain(&RequestContext::default()));
        if !is_plain || options.explain || are_spans_enabled() {
            return None;
        }

        let hit = self.caches.read_locally(cache, id, options)?;
        let key = id.key.as_bytes();
        let bytes = (key.len() + hit.bytes()) as u64;
        meter.count_hits(&id.bucket, 1, bytes);
        meter.sample_hit(&id.bucket, key, bytes);
        Some(hit)
    }

    pub(super) async fn read_store<T: From<ReadAnswer>>(
        &self,
        id: ObjectId,
        options: ReadOptions,
        on_miss: OnMiss,
    ) -> Result<T, Error> {
        self.node.wait_while_paused().await;
        if self.catalog.is_linearizable(&id.bucket) {
            Box::pin(self.atomic.read(&id, &options, on_miss)).await.map(T::from)
        } else {
            self.store.read_and_sign(&id, &options).await.map(T::from)
        }
    }

    /// Answers a client's write. Waits while its bucket is fenced, and repeats it if the bucket was created meanwhile.
    pub(crate) async fn write_when_unfenced(&self, mut request: WriteRequest) -> Result<WriteAnswer, Error> {
        request.check(|| self.node.estimated_time())?;
        let first_attempt = match request.options.idempotency_key {
            Some(_) => retry::first_attempt(&self.node, request.retry_age, &mut request.options.timeout).await,
            None => None,
        };
        self.node.wait_while_paused().await;

        let fences = WriteFences(&self.node.layout_manager);
        let clock = &self.node.env.clock;
        let deadline = clock.now() + request.options.timeout;
        let mut was_hidden = false;
        loop {
            let bucket = &request.id.bucket;
            if fences.is_fenced(bucket) {
                match fences.wait(bucket, || deadline).await {
                    Err(fenced) if was_hidden => return Err(HiddenWrite::client_error(fenced.into())),
                    waited => waited?,
                }
                request.options.timeout = deadline.since(clock.now());
            }

            // If the bucket is created meanwhile, the write may need another service.
            let unconfigured_in =
                self.node.layout_manager.newest().filter(|layout| !layout.settings(bucket).is_configured());
            let retry = unconfigured_in.map(|layout| (layout, request.clone()));
            let result = self.dispatch_write(request, first_attempt).await;

            let was_refused = result.as_ref().is_err_and(|error| error.outcome == Outcome::NotApplied);
            let is_hidden = result.as_ref().is_err_and(HiddenWrite::is_cause_of);
            was_hidden |= is_hidden;
            if is_hidden && let Some((_, copy)) = &retry {
                // The coordinator may have learned of the creation first. If this node does not in time, it gives up.
                let _ = fences.wait(&copy.id.bucket, || deadline).await;
            }

            let may_retry = (was_refused || is_hidden) && clock.now() < deadline;
            match retry {
                Some((layout, copy)) if may_retry && fences.check_routing(&copy.id.bucket, &layout).is_err() => {
                    request = copy
                }
                _ if was_hidden => return result.map_err(HiddenWrite::client_error),
                _ => return result,
            }
            request.options.timeout = deadline.since(clock.now());
        }
    }

    /// Gives the settings of a new cache half of the write's time to follow its layout to this node.
    async fn wait_for_cache_settings(&self, request: &mut WriteRequest) {
        let clock = &self.node.env.clock;
        let reserved = request.options.timeout / 2;
        let deadline = clock.now() + request.options.timeout;
        let is_unknown =
            || self.node.cache.bucket(&request.id.bucket).is_none_or(|cache| cache.source == Source::Unknown);
        while is_unknown() && request.options.timeout > reserved + SETTINGS_POLL_INTERVAL {
            clock.sleep(SETTINGS_POLL_INTERVAL).await;
            request.options.timeout = deadline.since(clock.now());
        }
    }

    /// Passes a write to the service for its kind of bucket.
    async fn dispatch_write(
        &self,
        mut request: WriteRequest,
        first_attempt: Option<FirstAttempt>,
    ) -> Result<WriteAnswer, Error> {
        if let Some(wait) = confirmation::wait(&self.node, &request.id.bucket, request.options.timeout) {
            let deadline = self.node.env.clock.now() + request.options.timeout;
            wait.await?;
            request.options.timeout = deadline.since(self.node.env.clock.now());
        }

        let kind = self.catalog.kind_of(&request.id.bucket);
        if kind == Some(BucketKind::Cache) {
            self.wait_for_cache_settings(&mut request).await;
        } else if request.requires_cache {
            self.node.ensure_serving()?;
            return Err(not_a_cache_error(&request.id.bucket));
        }

        // A member of the previous release would pass the touch on, and an older one would keep both expiries.
        if request.is_touch()
            && let Some(member) = self.node.gossiper.too_old_member()
        {
            let detail = format!("{member} runs a release without touch; upgrade or remove that member first");
            return Err(Error::refused(ErrorCode::LayoutRefused, detail));
        }

        let needs_cached_entry = self.needs_cached_entry(&request)?;

        // In a linearizable bucket, this node may have made the earlier attempt itself.
        let is_delayed =
            first_attempt.is_some() && request.retry_age.is_none() && kind != Some(BucketKind::Linearizable);
        let result = if let Some(BucketKind::Mergeable(data_type)) = kind {
            Box::pin(async {
                let bytes = match &request.patch {
                    Some(Patch::Update(update)) => update.size() as usize,
                    _ => 0,
                };
                let memory = WriteMemory::of(&self.node.coordinator);
                let _memory = memory.reserve_update(bytes, &mut request.options.timeout).await?;
                self.store.write_mergeable(data_type, request, first_attempt).await
            })
            .await
        } else if request.is_update() {
            self.node.ensure_serving().and(Err(not_mergeable_error(&request.id)))
        } else if request.is_atomic() || needs_cached_entry || kind == Some(BucketKind::Linearizable) {
            Box::pin(self.atomic.write(request, first_attempt)).await
        } else {
            let rules = request.rules(self.catalog.rules_of(&request.id.bucket));
            if self.node.cache.involves(&request.id.bucket) {
                Box::pin(self.caches.write(request, first_attempt, rules)).await
            } else {
                self.store.write_and_sign(request, first_attempt, rules, Via::Store).await
            }
        };
        result.map_err(|error| if is_delayed { error.for_delayed_write() } else { error })
    }

    /// Returns whether a write depends on the expiry of an entry in a cache without a source.
    fn needs_cached_entry(&self, request: &WriteRequest) -> Result<bool, Error> {
        if request.expiry_change() == ExpiryChange::Replace {
            return Ok(false);
        }
        let Some(cache) = self.node.cache.bucket(&request.id.bucket) else { return Ok(false) };
        if matches!(cache.source, Source::Origin(_)) {
            let detail =
                format!("cache bucket {} has an origin, so it supports neither touch nor keep_ttl", request.id.bucket);
            return Err(Error::bad_parameter(detail));
        }
        Ok(cache.source == Source::Callers)
    }

    pub(crate) async fn changes(&self, bucket: Bucket, options: ChangeOptions) -> Result<ChangePage, Error> {
        self.node.wait_while_paused().await;
        let admitted = StoreAccess::at_majority(true, 0).admit(&self.node, &bucket, None)?;
        let page = self.node.feeds.changes(self, bucket.clone(), options).await;
        admitted.confirm().and(page)
    }
}

impl FeedHost for Requests {
    fn check_serving(&self) -> Result<(), Error> {
        self.node.ensure_serving().map(drop)
    }

    fn read_key<'a>(&'a self, id: &'a ObjectId, options: &'a ReadOptions) -> BoxFuture<'a, Result<ReadAnswer, Error>> {
        Box::pin(self.store.read_and_sign(id, options))
    }

    fn assemble<'a>(
        &'a self,
        id: &'a ObjectId,
        read: Applied,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Applied, Error>> {
        Box::pin(elements::assemble(&self.atomic, id, read, timeout))
    }
}
