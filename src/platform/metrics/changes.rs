//! Metrics of change feeds.

use super::{Counter, Gauge, group};

group! {
    pub(crate) ChangeMetrics {
        pages: Counter = Counter::default(), "changes_pages",
            "Change feed pages returned";
        events: Counter = Counter::default(), "changes_events",
            "Changes returned in those pages";
        expired: Counter = Counter::default(), "changes_expired",
            "Change feed requests whose cursor had expired (410)";
        failures: Counter = Counter::default(), "changes_failures",
            "Change feed requests that failed for another reason";
        requests: Gauge = Gauge::default(), "changes_requests",
            "Change feed requests in flight, most of them waiting";
        log_bytes: Gauge = Gauge::default(), "changes_log_bytes",
            "Uncompressed size of this node's change logs";
    }
}
