//! Metrics of the Redis listener.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{counter, gauge};

#[derive(Debug)]
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "every build exports the same metrics"))]
pub(crate) struct RedisMetrics {
    pub(crate) commands: Counter,
    pub(crate) unknown_outcomes: Counter,
    pub(crate) retryable_errors: Counter,
    pub(crate) protocol_errors: Counter,
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
    pub(crate) published: Counter,
    pub(crate) dropped_subscribers: Counter,
    pub(crate) subscriptions: Gauge,
    pub(crate) waiters: Gauge,
}

impl RedisMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let mut add = |name, help| counter(registry, name, help);
        Self {
            commands: add("redis_commands", "Commands received by the Redis listener"),
            unknown_outcomes: add("redis_unknown_outcomes", "UNKNOWN replies: writes that may have been applied"),
            retryable_errors: add("redis_retryable_errors", "TRYAGAIN replies: commands that changed nothing"),
            protocol_errors: add("redis_protocol_errors", "Connections closed because of malformed or oversized input"),
            hits: add("redis_keyspace_hits", "Keys that a reading command found"),
            misses: add("redis_keyspace_misses", "Keys that a reading command did not find"),
            published: add("redis_published_messages", "Messages that this node's clients have published"),
            dropped_subscribers: add(
                "redis_dropped_subscribers",
                "Connections closed because they may have missed a message or an invalidation",
            ),
            subscriptions: gauge(
                registry,
                "redis_subscriptions",
                "Subscriptions of this node's clients to channels and patterns",
            ),
            waiters: gauge(registry, "redis_blocked_clients", "Connections that wait in a blocking command"),
        }
    }
}
