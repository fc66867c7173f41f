//! Metrics of the Redis listener.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::counter;

#[derive(Debug)]
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "every build exports the same metrics"))]
pub(crate) struct RedisMetrics {
    pub(crate) commands: Counter,
    pub(crate) unknown_outcomes: Counter,
    pub(crate) retryable_errors: Counter,
    pub(crate) protocol_errors: Counter,
}

impl RedisMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let mut add = |name, help| counter(registry, name, help);
        Self {
            commands: add("redis_commands", "Commands received by the Redis listener"),
            unknown_outcomes: add("redis_unknown_outcomes", "UNKNOWN replies: writes that may have been applied"),
            retryable_errors: add("redis_retryable_errors", "TRYAGAIN replies: commands that changed nothing"),
            protocol_errors: add("redis_protocol_errors", "Connections closed because of malformed or oversized input"),
        }
    }
}
