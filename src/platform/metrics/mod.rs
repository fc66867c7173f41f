//! Prometheus metrics. Each node has its own registry, because several nodes can run in one process.
//!
//! [`Metrics`] is grouped by module. Labels are resolved when the registry is built, so a counter costs one atomic add
//! and a histogram one short lock. Names follow Prometheus conventions (base units, `_total`), and **a key is never a
//! label**. Statistics that transport and storage keep themselves are copied in just before each scrape.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Metric, Registry};

pub(crate) use buckets::{BucketMetrics, LATENCY_CLASSES, RequestTotals};
pub use groups::RepairMetrics;
pub(crate) use groups::{
    CollectMetrics, GossipMetrics, LayoutMetrics, ListMetrics, PeerMetrics, QuorumMetrics, ReplicaMetrics,
    ScrubMetrics, SnapshotMetrics, TransportMetrics,
};
pub use hints::HintDropReason;
pub(crate) use hints::HintMetrics;
pub(crate) use invariants::Breach;
pub(crate) use process::process_bytes;
pub(crate) use read_samples::{READ_AGES_MS, ReadSample, SampleTotals};
pub use requests::OutcomeLabel;
pub(crate) use requests::{HttpMetrics, OperationMetrics, SessionMetrics};
pub(crate) use store::StoreMetrics;
pub(crate) use text::to_prometheus_text;

mod buckets;
mod cache;
mod degradation;
mod features;
mod groups;
mod hints;
mod invariants;
mod process;
mod read_samples;
mod requests;
mod staleness;
mod store;
mod text;
mod token_expiry;

/// A floating-point gauge.
pub type FloatGauge = Gauge<f64, AtomicU64>;

/// All metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    pub(crate) security: features::SecurityMetrics,
    /// The HTTP server.
    pub http: HttpMetrics,
    /// Reads as coordinator.
    pub reads: OperationMetrics,
    /// Writes as coordinator, deletes included.
    pub writes: OperationMetrics,
    /// Quorum coordination.
    pub quorum: QuorumMetrics,
    /// Session token checks.
    pub sessions: SessionMetrics,
    /// Key listing.
    pub lists: ListMetrics,
    /// The local replica.
    pub replica: ReplicaMetrics,
    /// Connections to peers.
    pub transport: TransportMetrics,
    /// Peer liveness and clock offset.
    pub peers: PeerMetrics,
    /// The gossip protocol.
    pub gossip: GossipMetrics,
    /// Layout changes and partition transfers.
    pub layout: LayoutMetrics,
    /// Anti-entropy repair.
    pub repair: RepairMetrics,
    /// Hinted handoff.
    pub hints: HintMetrics,
    /// Scrubbing of local data.
    pub scrub: ScrubMetrics,
    /// Tombstone garbage collection.
    pub collect: CollectMetrics,
    /// Snapshots of the cluster.
    pub snapshots: SnapshotMetrics,
    /// The storage engine.
    pub store: StoreMetrics,
    pub(crate) atomic: features::AtomicMetrics,
    pub(crate) backups: features::BackupMetrics,
    pub(crate) buckets: BucketMetrics,
    pub(crate) cache: cache::CacheMetrics,
    pub(crate) changes: features::ChangeMetrics,
    pub(crate) degradation: degradation::DegradationMetrics,
    pub(crate) token_expiry: token_expiry::TokenExpiryMetrics,
    pub(crate) fleet: features::FleetMetrics,
    pub(crate) redis: features::RedisMetrics,
    pub(crate) indexes: features::IndexMetrics,
    pub(crate) upkeep: features::UpkeepMetrics,
    pub(crate) invariants: invariants::InvariantMetrics,
    pub(crate) relay: features::RelayMetrics,
    pub(crate) staleness: staleness::StalenessMetrics,
    pub(crate) collections: features::CollectionMetrics,
    pub(crate) transactions: features::TransactionMetrics,
    pub(crate) watch: features::WatchMetrics,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct BuildLabels {
    version: &'static str,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates a registry with all metrics at zero.
    #[must_use]
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("quorate");
        let build = Info::new(BuildLabels { version: env!("CARGO_PKG_VERSION") });
        registry.register("build", "Version of the running binary", build);
        let at = &mut registry;
        let http = HttpMetrics::new(at);
        let quorum = QuorumMetrics::new(at);
        let sessions = SessionMetrics::new(at);
        let reads = OperationMetrics::new(at, "read", "reads");
        let writes = OperationMetrics::new(at, "write", "writes and deletes");
        let replica = ReplicaMetrics::new(at);
        let transport = TransportMetrics::new(at);
        let peers = PeerMetrics::new(at);
        let gossip = GossipMetrics::new(at);
        let layout = LayoutMetrics::new(at);
        let repair = RepairMetrics::new(at);
        let hints = HintMetrics::new(at);
        let scrub = ScrubMetrics::new(at);
        let collect = CollectMetrics::new(at);
        let lists = ListMetrics::new(at);
        let snapshots = SnapshotMetrics::new(at);
        let store = StoreMetrics::new(at);
        let indexes = features::IndexMetrics::new(at);
        let upkeep = features::UpkeepMetrics::new(at);
        let invariants = invariants::InvariantMetrics::new(at);
        let relay = features::RelayMetrics::new(at);
        let staleness = staleness::StalenessMetrics::new(at);
        Self {
            buckets: BucketMetrics::new(at),
            cache: cache::CacheMetrics::new(at),
            atomic: features::AtomicMetrics::new(at),
            backups: features::BackupMetrics::new(at),
            changes: features::ChangeMetrics::new(at),
            degradation: degradation::DegradationMetrics::new(at),
            token_expiry: token_expiry::TokenExpiryMetrics::new(at),
            fleet: features::FleetMetrics::new(at),
            redis: features::RedisMetrics::new(at),
            transactions: features::TransactionMetrics::new(at),
            collections: features::CollectionMetrics::new(at),
            watch: features::WatchMetrics::new(at),
            security: features::SecurityMetrics::new(&mut registry),
            registry,
            http,
            reads,
            writes,
            quorum,
            sessions,
            lists,
            replica,
            transport,
            peers,
            gossip,
            layout,
            repair,
            hints,
            scrub,
            collect,
            snapshots,
            store,
            indexes,
            upkeep,
            invariants,
            relay,
            staleness,
        }
    }

    /// Adds a collector that is invoked on every scrape. Must be called before the metrics are shared.
    pub fn register(&mut self, collector: Box<dyn Collector>) {
        self.registry.register_collector(collector);
    }

    /// Encodes all metrics in the OpenMetrics text format.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::with_capacity(16 * 1024);
        if let Err(error) = encode(&mut text, &self.registry) {
            tracing::error!(%error, "cannot encode metrics");
        }
        text
    }
}

/// Sets a counter to a total maintained by another module.
pub(crate) fn set_counter(counter: &Counter, total: u64) {
    counter.inner().store(total, Ordering::Relaxed);
}

/// Declares a group of plain metrics: field, kind, name, help. The registry adds the full stop to the help.
macro_rules! group {
    ($(#[$meta:meta])* $vis:vis $group:ident {
        $($(#[$field_meta:meta])* $field:ident: $kind:ty = $make:expr, $name:literal, $help:literal;)*
    }) => {
        $(#[$meta])*
        #[derive(Debug)]
        $vis struct $group {
            $(#[doc = $help] $(#[$field_meta])* $vis $field: $kind,)*
        }

        impl $group {
            pub(super) fn new(registry: &mut prometheus_client::registry::Registry) -> Self {
                Self { $($field: $crate::platform::metrics::metric(registry, $name, $help, $make),)* }
            }
        }
    };
}
use group;

fn metric<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

fn counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    metric(registry, name, help, Counter::default())
}

fn gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    metric(registry, name, help, Gauge::default())
}

/// Creates a latency histogram with doubling buckets from 50 microseconds to 26 seconds.
fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 2.0, 20))
}

/// Creates a histogram with doubling buckets from 1 to 512.
fn sizes() -> Histogram {
    Histogram::new(exponential_buckets(1.0, 2.0, 10))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::quorum::Level;

    #[test]
    fn names_follow_the_convention() {
        let metrics = Metrics::new();
        metrics.reads.record(Level::Quorum, OutcomeLabel::Ok, Duration::from_millis(1));
        metrics.writes.record(Level::Count(2), OutcomeLabel::Unknown, Duration::from_millis(1));
        metrics.writes.record_early_rejection();
        metrics.http.record("BREW", 404, Duration::ZERO);
        set_counter(&metrics.transport.bytes_sent, 7);
        metrics.hints.dropped(HintDropReason::TooOld).inc();
        metrics.sessions.unmet.inc();
        let text = metrics.text();
        for line in [
            "quorate_build_info{version=",
            "quorate_reads_total{level=\"quorum\",outcome=\"ok\"} 1",
            "quorate_writes_total{level=\"count\",outcome=\"unknown\"} 1",
            "quorate_writes_total{level=\"unread\",outcome=\"not_applied\"} 1",
            "quorate_read_duration_seconds_bucket{",
            "quorate_http_requests_total{method=\"other\",status=\"4xx\"} 1",
            "quorate_peer_sent_bytes_total 7",
            "quorate_quarantined_keys 0",
            "quorate_hints_dropped_total{reason=\"too_old\"} 1",
            "quorate_hints_waiting_keys 0",
            "quorate_session_floors_total{outcome=\"unmet\"} 1",
        ] {
            assert!(text.lines().any(|found| found.starts_with(line)), "{line} is not in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
        assert_eq!(text.lines().find(|line| line.ends_with("..")), None, "the registry adds the full stop");
    }

    #[test]
    fn converts_open_metrics_to_prometheus_text() {
        let metrics = Metrics::new();
        metrics.quorum.hedges.inc();
        let text = to_prometheus_text(&metrics.text());
        for lines in [
            "# TYPE quorate_build_info gauge\nquorate_build_info{version=",
            "hedges_total Reads sent to one more replica because one was slow.\n# TYPE quorate_hedges_total counter\n\
             quorate_hedges_total 1\n",
            "# TYPE quorate_read_duration_seconds histogram\nquorate_read_duration_seconds_sum{",
            "# TYPE quorate_serving gauge\nquorate_serving 0\n",
        ] {
            assert!(text.contains(lines), "{lines} is not in\n{text}");
        }
        assert!(!text.contains("# EOF") && !text.contains("# UNIT"));
        let samples =
            |text: &str| text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(samples(&text), samples(&metrics.text()));
    }

    #[test]
    fn two_nodes_do_not_share_counts() {
        let a = Metrics::new();
        let b = Metrics::new();
        a.quorum.hedges.inc();
        assert_eq!((a.quorum.hedges.get(), b.quorum.hedges.get()), (1, 0));
    }
}
