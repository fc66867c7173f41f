//! The usage of the whole cluster: bucket sizes, rankings, and the exchange that makes limits hold across nodes.
//!
//! No node coordinates it. Each measures its own requests and data, and leaves out a node that is down or slow.

mod exchange;
mod messages;
mod metrics;
mod reports;
mod sizes;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::dynamo::cluster::{BucketSettingsManager, NodeContext};
use crate::dynamo::replica::Size;
use crate::features::cache::Cache;
use crate::kv::usage::Meter;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono};

pub(crate) struct Usage {
    pub(crate) meter: Arc<Meter>,
    node: NodeContext,
    settings: BucketSettingsManager,
    cache: Arc<Cache>,
    exchange: Mutex<exchange::State>,
    /// The latest sizes of the cache buckets on this node, and the time of the next measurement.
    cache_sizes: Mutex<(BTreeMap<Bucket, Size>, Mono)>,
    /// The time at which expired values are next deducted from the buckets with a `max_bytes`.
    next_deduction: Mutex<Mono>,
}

impl Usage {
    pub(crate) fn start(
        context: &NodeContext,
        settings: &BucketSettingsManager,
        cache: &Arc<Cache>,
        meter: Meter,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            meter: Arc::new(meter),
            node: context.clone(),
            settings: settings.clone(),
            cache: Arc::clone(cache),
            exchange: Mutex::default(),
            cache_sizes: Mutex::default(),
            next_deduction: Mutex::default(),
        });
        this.node.peers.register(Arc::clone(&this), Self::receive_status);
        this.node.peers.register(Arc::clone(&this), Self::serve_query);
        this
    }

    /// Updates the counters and limits. Call it four times a second.
    pub(crate) fn maintain(self: &Arc<Self>) {
        self.meter.collect();
        self.meter.log_suppressed_slow_requests();
        self.exchange_status();
        self.deduct_expired_if_due();
        self.measure_caches_if_due();
    }
}
