//! Metrics of key waits, near cache invalidation and change streams.

use super::{Counter, Gauge, Registry, counter, gauge};

#[derive(Debug)]
pub(crate) struct WatchMetrics {
    pub(crate) waiting: Gauge,
    pub(crate) rejected: Counter,
    pub(crate) buckets: Gauge,
    pub(crate) notifications: Counter,
    pub(crate) resets: Counter,
    pub(crate) log_bytes: Gauge,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "every build exports the same metrics"))]
    pub(crate) streams: Gauge,
}

impl WatchMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        Self {
            waiting: gauge(registry, "watch_waiting", "Key waits and near cache requests in flight"),
            rejected: counter(registry, "watch_rejected", "Waits, near cache requests and streams rejected at a limit"),
            buckets: gauge(registry, "watch_buckets", "Buckets for which this node collects changed keys"),
            notifications: counter(registry, "watch_notifications", "Changed keys that members reported to this node"),
            resets: counter(registry, "watch_resets", "Times that a watched bucket's changes may have been missed"),
            log_bytes: gauge(registry, "watch_log_bytes", "Estimated memory use of the logs of changed keys"),
            streams: gauge(registry, "watch_streams", "Open NDJSON and event streams of change feeds"),
        }
    }
}
