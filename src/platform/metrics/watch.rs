//! Metrics of key waits, near cache invalidation and change streams.

use super::{Counter, Gauge, group};

group! {
    pub(crate) WatchMetrics {
        waiting: Gauge = Gauge::default(), "watch_waiting",
            "Key waits and near cache requests in flight";
        rejected: Counter = Counter::default(), "watch_rejected",
            "Waits, near cache requests and streams rejected at a limit";
        buckets: Gauge = Gauge::default(), "watch_buckets",
            "Buckets with waiting reads on this node, plus those with near caches";
        notifications: Counter = Counter::default(), "watch_notifications",
            "Changed keys that members reported to this node";
        resets: Counter = Counter::default(), "watch_resets",
            "Times that a watched bucket's changes may have been missed";
        log_bytes: Gauge = Gauge::default(), "watch_log_bytes",
            "Estimated memory use of the logs of changed keys";
        #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "every build exports the same metrics"))]
        streams: Gauge = Gauge::default(), "watch_streams",
            "Open NDJSON and event streams of change feeds";
    }
}
