//! Metrics of the Redis listener.

use super::{Counter, Gauge, group};

group! {
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "every build exports the same metrics"))]
    pub(crate) RedisMetrics {
        commands: Counter = Counter::default(), "redis_commands",
            "Commands received by the Redis listener";
        unknown_outcomes: Counter = Counter::default(), "redis_unknown_outcomes",
            "Failed writes that may have been applied";
        retryable_errors: Counter = Counter::default(), "redis_retryable_errors",
            "Commands that failed without effect, and can be retried";
        protocol_errors: Counter = Counter::default(), "redis_protocol_errors",
            "Connections closed because of malformed or oversized input";
        hits: Counter = Counter::default(), "redis_keyspace_hits",
            "Keys that a reading command found";
        misses: Counter = Counter::default(), "redis_keyspace_misses",
            "Keys that a reading command did not find";
        published: Counter = Counter::default(), "redis_published_messages",
            "Messages that this node's clients have published";
        dropped_subscribers: Counter = Counter::default(), "redis_dropped_subscribers",
            "Connections closed because they may have missed a message or an invalidation";
        subscriptions: Gauge = Gauge::default(), "redis_subscriptions",
            "Subscriptions of this node's clients to channels and patterns";
        waiters: Gauge = Gauge::default(), "redis_blocked_clients",
            "Connections that wait in a blocking command";
    }
}
