//! Holds the services, and sends each read to the one for its kind of bucket.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::coop::cooperative;

use super::atomic::AtomicRequests;
use super::cache::CacheRequests;
use super::describe::{self, Response};
use super::elements;
use super::fleet_gate::StoreAccess;
use super::observation::{Metric, observe};
use super::store::StoreRequests;
use crate::datatypes::atomic::Applied;
use crate::features::feed::FeedHost;
use crate::kv::{ChangeOptions, ChangePage, Error, ReadAnswer, ReadOptions, views};
use crate::node::buckets::catalog::Catalog;
use crate::node::buckets::changes::BucketChanges;
use crate::node::buckets::existence::ExistenceCheck;
use crate::node::buckets::locks::LockSupport;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::platform::request::{Metering, RequestContext, are_spans_enabled};
use crate::protocol::types::{Bucket, ObjectId};

/// The services that answer client requests.
pub(crate) struct Requests {
    pub(super) node: Arc<NodeState>,
    pub(super) catalog: Catalog,
    pub(super) existence: ExistenceCheck,
    pub(crate) atomic: AtomicRequests,
    pub(super) store: Arc<StoreRequests>,
    pub(super) caches: Arc<CacheRequests>,
}

impl Requests {
    pub(crate) fn start(node: &Arc<NodeState>, catalog: &Catalog, changes: &Arc<BucketChanges>) -> Self {
        let store = Arc::new(StoreRequests::new(node, catalog));
        let caches = Arc::new(CacheRequests::new(node, catalog, &store));
        caches.serve();
        let locks = LockSupport::new(node, changes);
        let atomic = AtomicRequests { node: Arc::clone(node), catalog: catalog.clone(), locks };
        Self {
            node: Arc::clone(node),
            catalog: catalog.clone(),
            existence: ExistenceCheck::new(node),
            atomic,
            store,
            caches,
        }
    }

    /// Observes a client's read, and passes it to the service for its kind of bucket.
    pub(super) fn dispatch_read(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        let cache = self.node.cache.bucket(&id.bucket);

        // An observation would cost more than a local hit itself. A loop of hits must let the invalidations on its thread
        // run, so every read of a cache is cooperative.
        if let Some(cache) = &cache
            && !self.needs_observation(&id.bucket, &options)
            && let Some(hit) = self.caches.local_answer(cache, &id, &options)
        {
            let key = id.key.as_bytes();
            let bytes = (key.len() + hit.bytes()) as u64;
            self.node.usage.meter.count_hits(&id.bucket, 1, bytes);
            self.node.usage.meter.sample_hit(&id.bucket, key, bytes);
            return Box::pin(cooperative(ready(Ok(hit))));
        }

        let metric = cache.is_none().then_some(Metric::Read(options.r));
        observe(&self.node, describe::read(&id, &options), metric, options.explain, move |trace| {
            let options = ReadOptions { trace, ..options };
            match cache {
                Some(cache) => Box::pin(cooperative(self.caches.read(cache, id, options))),
                None => Box::pin(self.read_store(id, options)),
            }
        })
    }

    /// Returns whether observing a read would do more than count it: limit its rate, trace it, or treat it as a part of another.
    fn needs_observation(&self, bucket: &Bucket, options: &ReadOptions) -> bool {
        let is_metered = |context: &RequestContext| {
            context.metering != Metering::New || self.node.usage.meter.is_limited(&context.client, bucket)
        };
        RequestContext::read(|own| Some(is_metered(own))).unwrap_or_else(|| is_metered(&RequestContext::default()))
            || options.explain
            || are_spans_enabled()
    }

    pub(super) async fn read_store(&self, id: ObjectId, options: ReadOptions) -> Result<ReadAnswer, Error> {
        self.node.wait_while_paused().await;
        let time = self.node.env.time_limit(options.timeout);
        if self.catalog.is_linearizable(&id.bucket) {
            Box::pin(self.atomic.read(&id, &options, time)).await
        } else {
            self.store.read_and_sign(&id, &options, time, views).await
        }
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
        Box::pin(self.store.read_and_sign(id, options, self.node.env.time_limit(options.timeout), views))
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
