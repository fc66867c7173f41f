//! Metrics of client requests: operations, sessions and HTTP.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::{counter, gauge, seconds};
use crate::protocol::quorum::Level;

/// Values of the `level` label. All numeric levels map to `count`, so that clients cannot create new series.
pub(super) const LEVELS: [&str; 10] =
    ["one", "two", "three", "quorum", "all", "local_one", "local_quorum", "each_quorum", "any", "count"];
/// Values of the `outcome` label, in the order of [`OutcomeLabel`].
const OUTCOMES: [&str; 4] = ["ok", "not_found", "not_applied", "unknown"];
/// Values of the `method` label.
const METHODS: [&str; 7] = ["GET", "HEAD", "PUT", "PATCH", "DELETE", "POST", "other"];
/// Values of the `status` label.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The outcome of an operation, as recorded in metrics.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum OutcomeLabel {
    /// The operation succeeded.
    Ok,
    /// A read that found nothing.
    NotFound,
    /// The write was rejected without effect, or the read failed.
    NotApplied,
    /// The write may or may not have been applied.
    Unknown,
}

impl OutcomeLabel {
    /// Returns the name used in labels and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        OUTCOMES[self as usize]
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct OperationLabels {
    level: &'static str,
    outcome: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct LevelLabels {
    pub(super) level: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct FloorLabels {
    outcome: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    status: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct MethodLabels {
    method: &'static str,
}

pub(super) fn level_index(level: Level) -> usize {
    match level {
        Level::One => 0,
        Level::Two => 1,
        Level::Three => 2,
        Level::Quorum => 3,
        Level::All => 4,
        Level::LocalOne => 5,
        Level::LocalQuorum => 6,
        Level::EachQuorum => 7,
        Level::Any => 8,
        Level::Count(_) => 9,
    }
}

/// Counts and latencies of one kind of operation.
#[derive(Debug)]
pub struct OperationMetrics {
    total: [[Counter; 4]; 10],
    /// Requests rejected before their consistency level was parsed.
    unread: Counter,
    latency: [Histogram; 10],
}

impl OperationMetrics {
    pub(super) fn new(registry: &mut Registry, name: &str, what: &str) -> Self {
        let totals = Family::<OperationLabels, Counter>::default();
        let latencies = Family::<LevelLabels, Histogram>::new_with_constructor(seconds);
        let help = format!(
            "Coordinated {what}, by consistency level and outcome; level unread means rejected before the level \
             was parsed"
        );
        registry.register(format!("{name}s"), help, totals.clone());
        let help = format!("Latency of coordinated {what}");
        registry.register(format!("{name}_duration_seconds"), help, latencies.clone());
        Self {
            total: LEVELS
                .map(|level| OUTCOMES.map(|outcome| totals.get_or_create_owned(&OperationLabels { level, outcome }))),
            unread: totals.get_or_create_owned(&OperationLabels {
                level: "unread",
                outcome: OUTCOMES[OutcomeLabel::NotApplied as usize],
            }),
            latency: LEVELS.map(|level| latencies.get_or_create_owned(&LevelLabels { level })),
        }
    }

    /// Counts a request rejected before its consistency level was parsed. No latency is recorded.
    pub(crate) fn record_early_rejection(&self) {
        self.unread.inc();
    }

    /// Counts one operation.
    pub fn record(&self, level: Level, ended: OutcomeLabel, time: Duration) {
        let level = level_index(level);
        self.total[level][ended as usize].inc();
        self.latency[level].observe(time.as_secs_f64());
    }

    /// Returns the total number of completed operations.
    #[must_use]
    pub fn all(&self) -> u64 {
        self.total.iter().flatten().chain([&self.unread]).map(Counter::get).sum()
    }

    /// Returns the number of operations with this consistency level and outcome.
    #[must_use]
    pub fn count(&self, level: Level, ended: OutcomeLabel) -> u64 {
        self.total[level_index(level)][ended as usize].get()
    }
}

/// Outcomes of checking a session token (floor) against the local replica or a quorum.
#[derive(Debug)]
pub struct SessionMetrics {
    /// Checks satisfied by the replicas that the request would have queried anyway.
    pub at_once: Counter,
    /// Checks satisfied only after querying all replicas.
    pub widened: Counter,
    /// Checks for a version that no replica has any more, because it was garbage-collected, expired or lost.
    pub gone: Counter,
    /// Checks that failed because a replica that may have the version did not respond.
    pub unmet: Counter,
}

impl SessionMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let outcomes = Family::<FloorLabels, Counter>::default();
        let help = "Session token checks, by outcome: at_once, widened (all replicas were queried), gone (no replica has \
         the version any more), unmet";
        registry.register("session_floors", help, outcomes.clone());
        let counter_for = |outcome| outcomes.get_or_create_owned(&FloorLabels { outcome });
        Self {
            at_once: counter_for("at_once"),
            widened: counter_for("widened"),
            gone: counter_for("gone"),
            unmet: counter_for("unmet"),
        }
    }
}

/// Metrics of the HTTP server.
#[derive(Debug)]
pub struct HttpMetrics {
    total: [[Counter; 5]; METHODS.len()],
    latency: [Histogram; METHODS.len()],
    /// Connections open now.
    pub connections: Gauge,
    /// Connections rejected because the limit was reached and none was idle.
    pub connections_refused: Counter,
    #[cfg(feature = "http")]
    pub(crate) response_bytes: Gauge,
    #[cfg(feature = "http")]
    pub(crate) responses_refused: Counter,
}

impl HttpMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let totals = Family::<RequestLabels, Counter>::default();
        let latencies = Family::<MethodLabels, Histogram>::new_with_constructor(seconds);
        registry.register("http_requests", "HTTP requests, by method and status class", totals.clone());
        registry.register("http_request_duration_seconds", "Latency of HTTP requests", latencies.clone());
        Self {
            total: METHODS
                .map(|method| CLASSES.map(|status| totals.get_or_create_owned(&RequestLabels { method, status }))),
            latency: METHODS.map(|method| latencies.get_or_create_owned(&MethodLabels { method })),
            connections: gauge(registry, "http_connections", "HTTP connections open now"),
            connections_refused: counter(
                registry,
                "http_connections_refused",
                "HTTP connections rejected at the connection limit",
            ),
            #[cfg(feature = "http")]
            response_bytes: gauge(registry, "response_bytes", "Memory of large responses not yet sent to clients"),
            #[cfg(feature = "http")]
            responses_refused: counter(
                registry,
                "responses_refused",
                "Large responses refused or shortened at `node.limits.responses`",
            ),
        }
    }

    /// Counts one request.
    pub fn record(&self, method: &str, status: u16, time: Duration) {
        self.record_without_latency(method, status);
        self.latency[Self::method(method)].observe(time.as_secs_f64());
    }

    pub(crate) fn record_without_latency(&self, method: &str, status: u16) {
        self.total[Self::method(method)][usize::from(status / 100).clamp(1, 5) - 1].inc();
    }

    /// Returns the number of requests with this method and the same status class as `status`.
    #[must_use]
    pub fn count(&self, method: &str, status: u16) -> u64 {
        self.total[Self::method(method)][usize::from(status / 100).clamp(1, 5) - 1].get()
    }

    fn method(name: &str) -> usize {
        METHODS.iter().position(|candidate| *candidate == name).unwrap_or(METHODS.len() - 1)
    }
}
