//! The state that all watches on a node share, and its periodic maintenance.

use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::messages::{ChangedKeys, EndPoll, PollKeys};
use super::registry::{MAX_BUCKETS, Registry};
use super::source::{CommitReporter, Source};
use super::subscription::Subscription;
use super::waiters::Waiters;
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::{Caller, Peers};
use crate::dynamo::replica::Replica;
use crate::features::cache::Cache;
use crate::kv::Error;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::protocol::types::{Bucket, StoreId};

/// Maximum number of key waits and near cache requests on a node: half of the default limit on connections.
const MAX_WAITING: usize = 2048;
/// Maximum number of near cache requests waiting at other nodes, where they take the capacity of peer connections.
const MAX_FORWARDED: usize = 512;

/// A node's part in key waits and near cache invalidation.
pub(crate) struct Watches {
    pub(super) env: Env,
    pub(super) peers: Peers,
    pub(super) layouts: LayoutManager,
    pub(super) replica: Replica,
    pub(super) cache: Arc<Cache>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) me: StoreId,
    pub(super) sources: Registry<Source>,
    pub(super) subscriptions: Registry<Subscription>,
    waiters: Registry<Waiters>,
    pub(super) forwarded: Semaphore,
    waiting: Semaphore,
}

impl Watches {
    /// Starts observing the replica and serving peers.
    pub(crate) fn start(context: &NodeContext, cache: &Arc<Cache>) -> Arc<Self> {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context;
        let this = Arc::new(Self {
            env: env.clone(),
            peers: peers.clone(),
            layouts: layout_manager.clone(),
            replica: replica.clone(),
            cache: Arc::clone(cache),
            metrics: Arc::clone(metrics),
            me: peers.hello().store,
            sources: Registry::new(),
            subscriptions: Registry::new(),
            waiters: Registry::new(),
            forwarded: Semaphore::new(MAX_FORWARDED),
            waiting: Semaphore::new(MAX_WAITING),
        });

        replica
            .observe_commits(CommitReporter { watches: Arc::downgrade(&this), sources: Arc::clone(&this.sources.len) });
        peers.register(Arc::clone(&this), |this, caller: Caller, request| async move {
            this.serve(caller.hello.store, &request).await
        });
        peers.register(Arc::clone(&this), |this, caller: Caller, request: EndPoll| async move {
            this.sources.peek(request.bucket.as_bytes(), |source| source.end_poll(caller.hello.store, request.poll));
        });
        this
    }

    /// Answers a poll of a peer, or of this node.
    pub(super) async fn serve(self: &Arc<Self>, caller: StoreId, request: &PollKeys) -> ChangedKeys {
        let Ok(bucket) = Bucket::new(&request.bucket) else { return ChangedKeys::default() };
        let wait = std::time::Duration::from_millis(request.wait_ms);
        if request.merged {
            self.poll_subscription(&bucket, request.after, wait).await.unwrap_or_default()
        } else {
            self.poll_source(caller, &bucket, request).await.unwrap_or_default()
        }
    }

    /// Counts a waiting request.
    pub(super) fn admit(&self) -> Result<Admitted<'_>, Error> {
        let permit = self.waiting.try_acquire().map_err(|_| self.refuse(MAX_WAITING, "waiting requests"))?;
        self.metrics.watch.waiting.inc();
        Ok(Admitted { _permit: permit, gauge: &self.metrics.watch.waiting })
    }

    pub(super) fn subscription(self: &Arc<Self>, bucket: &Bucket) -> Result<Arc<Subscription>, Error> {
        let subscription = self.subscriptions.open(bucket, self.env.clock.now(), || Subscription::start(self, bucket));
        subscription.ok_or_else(|| self.refuse(MAX_BUCKETS, "watched buckets"))
    }

    pub(super) fn waiters_of(self: &Arc<Self>, bucket: &Bucket) -> Result<Arc<Waiters>, Error> {
        let waiters = self.waiters.open(bucket, self.env.clock.now(), || Waiters::start(self, bucket));
        waiters.ok_or_else(|| self.refuse(MAX_BUCKETS, "watched buckets"))
    }

    fn refuse(&self, limit: usize, what: &str) -> Error {
        self.metrics.watch.rejected.inc();
        Error::overloaded(format!("this node already has {limit} {what}; retry, or use another node"))
    }

    /// Wakes every waiting request, so that it notices that the node is draining.
    pub(crate) fn interrupt(&self) {
        self.subscriptions.for_each(|subscription| subscription.log.reset());
        self.waiters.for_each(Waiters::wake_all);
    }

    /// Frees the logs of a node that has stopped.
    pub(crate) fn clear(&self) {
        self.sources.clear();
        self.subscriptions.clear();
    }

    /// Frees the state of buckets that are no longer watched, and updates the gauges.
    pub(crate) fn maintain(&self) {
        let Self { sources, subscriptions, .. } = self;
        let now = self.env.clock.now();
        let mut bytes = 0;
        sources.drop_idle(now);
        subscriptions.drop_idle(now);
        self.waiters.drop_idle(now);
        sources.for_each(|source| bytes += source.log.trim(sources.max_log_bytes()));
        subscriptions.for_each(|subscription| bytes += subscription.log.trim(subscriptions.max_log_bytes()));
        self.metrics.watch.log_bytes.set(bytes as i64);
        self.metrics.watch.buckets.set((subscriptions.len() + self.waiters.len()) as i64);
    }
}

/// Guard that counts one waiting request.
pub(super) struct Admitted<'a> {
    _permit: SemaphorePermit<'a>,
    gauge: &'a Gauge,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}
