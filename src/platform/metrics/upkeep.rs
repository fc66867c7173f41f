//! Metrics of local problems that do not fail requests.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{counter, gauge};

#[derive(Debug)]
pub(crate) struct UpkeepMetrics {
    pub(crate) store_damaged: Gauge,
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the server command queues its logs"))]
    pub(crate) log_lines_dropped: Counter,
}

impl UpkeepMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        Self {
            store_damaged: gauge(
                registry,
                "store_damaged",
                "1 if a data file is corrupt and the store needs a salvage",
            ),
            log_lines_dropped: counter(
                registry,
                "log_lines_dropped",
                "Log lines dropped because stderr was blocked or failed",
            ),
        }
    }
}
