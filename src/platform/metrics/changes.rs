//! Metrics of change feeds.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{counter, gauge};

#[derive(Debug)]
pub(crate) struct ChangeMetrics {
    pub(crate) pages: Counter,
    pub(crate) events: Counter,
    pub(crate) expired: Counter,
    pub(crate) failures: Counter,
    pub(crate) requests: Gauge,
    pub(crate) log_bytes: Gauge,
}

impl ChangeMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        Self {
            pages: counter(registry, "changes_pages", "Change feed pages returned"),
            events: counter(registry, "changes_events", "Changes returned in those pages"),
            expired: counter(registry, "changes_expired", "Change feed requests whose cursor had expired (410)"),
            failures: counter(registry, "changes_failures", "Change feed requests that failed for another reason"),
            requests: gauge(registry, "changes_requests", "Change feed requests in flight, most of them waiting"),
            log_bytes: gauge(registry, "changes_log_bytes", "Uncompressed size of this node's change logs"),
        }
    }
}
