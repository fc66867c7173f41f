//! Implements [`NodeView`]: the node's own status and metrics. `inspect` builds the views of the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::dynamo::cluster::JoinState;
use crate::dynamo::replica::TargetHintStats;
use crate::kv::Error;
use crate::kv::admin::{
    BucketAdmin, DegradedMember, HintsLeft, NodeReport, NodeView, NodesView, Owners, RegionsView, ReplicasView,
    RingView, RoutingSource, StalenessView, Status,
};
use crate::kv::usage::Effect;
use crate::node::inspect::build_report;
use crate::platform::env::BoxFuture;
use crate::platform::metrics::{TransportMetrics, set_counter};
use crate::platform::security::Security;
use crate::platform::transport::counters::Stats;
use crate::protocol::types::{ObjectId, StoreId};

use super::Node;
use super::metering::{metered, on_key};

impl NodeView for Node {
    fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        self.inner.inspector.owners(id)
    }

    fn status(&self) -> Status {
        let layout = self.inner.layout_manager.newest();
        let members = layout.as_ref().map_or_else(Vec::new, |layout| self.inner.inspector.members(layout));
        let attention = self.health_warnings(layout.as_ref());
        let hinted = |(store, waiting): (StoreId, TargetHintStats)| HintsLeft {
            node: self.inner.layout_manager.name(store),
            keys: waiting.keys,
        };
        let health = match self.join_state() {
            _ if self.inner.draining.load(Ordering::Acquire) => "not_serving",
            JoinState::Serving if attention.is_empty() => "ok",
            JoinState::Serving => "degraded",
            _ => "not_serving",
        };
        Status {
            node: self.inner.config.node.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: layout.as_ref().map(|layout| layout.cluster().to_string()),
            layout: layout.as_ref().map_or(0, |layout| layout.version()),
            change: self.last_change(),
            health: health.into(),
            members,
            attention,
            hints: self.inner.replica.hints().targets().into_iter().map(hinted).collect(),
        }
    }

    fn ring(&self) -> RingView {
        self.inner.inspector.ring()
    }

    fn ready(&self) -> Result<(), String> {
        self.check_ready()
    }

    fn readiness_gaps(&self) -> Vec<String> {
        self.list_readiness_gaps()
    }

    fn refuse_if_behind(&self, writes: bool) -> Result<(), Error> {
        let metrics = &self.inner.metrics;
        self.inner
            .coordinator
            .reject_if_overloaded(writes)
            .inspect_err(|_| if writes { &metrics.writes } else { &metrics.reads }.record_early_rejection())
    }

    fn regions_view(&self) -> RegionsView {
        self.summarize_regions()
    }

    fn region_of(&self, name: &str) -> Option<String> {
        self.inner.inspector.region_of(name)
    }

    fn admin_addresses(&self) -> std::collections::BTreeMap<String, String> {
        self.inner.inspector.admin_addresses()
    }

    fn degraded_members(&self) -> Vec<DegradedMember> {
        let members = self.inner.inspector.degraded_members().into_iter();
        members.map(|(name, cause)| DegradedMember { name, cause: cause.as_str().into() }).collect()
    }

    fn staleness_view(&self) -> StalenessView {
        self.summarize_staleness()
    }

    fn nodes_view(&self, timeout: Duration) -> BoxFuture<'_, NodesView> {
        Box::pin(self.inner.inspector.collect_reports(|| report_of(self), timeout))
    }

    fn replicas(&self, id: ObjectId, timeout: Duration) -> BoxFuture<'_, Result<ReplicasView, Error>> {
        metered(self, on_key("replicas", Effect::Read, &id), false, move |_| {
            Box::pin(async move {
                self.ensure_serving()?;
                self.inner.inspector.replicas(id, timeout).await
            })
        })
    }

    fn bucket_admin(&self) -> Option<&dyn BucketAdmin> {
        Some(self)
    }

    fn routing(&self) -> Option<&dyn RoutingSource> {
        Some(self)
    }

    fn security(&self) -> Arc<Security> {
        Arc::clone(&self.inner.security)
    }

    fn metrics_text(&self) -> String {
        let metrics = &self.inner.metrics;
        let health = self.inner.replica.health();
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        let is_serving = self.join_state() == JoinState::Serving && !self.inner.draining.load(Ordering::Acquire);
        metrics.replica.serving.set(i64::from(is_serving && self.inner.peers.has_reached_cluster()));
        metrics
            .repair
            .paused
            .set(count(self.inner.worker_registry.all().iter().filter(|worker| worker.is_paused()).count()));
        metrics.replica.quarantined.set(count(health.quarantined().len()));
        metrics.replica.unsynced.set(count(health.unsynced().len()));
        if let Some((space, reserve)) = health.disk_space().space() {
            let bytes = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
            metrics.replica.disk_free.set(bytes(space.free));
            metrics.replica.disk_size.set(bytes(space.total));
            metrics.replica.disk_reserve.set(bytes(reserve));
        }
        update_transport_metrics(&metrics.transport, &self.inner.transport.stats());
        self.update_storage_metrics();
        self.update_security_metrics();
        metrics.replica.queue.set(count(self.inner.replica.queued()));
        metrics.replica.read_only.set(i64::from(health.is_read_only()));
        metrics.replica.deletes_only.set(i64::from(health.disk_space().is_below_reserve()));
        let (keys, bytes) = self.inner.replica.hints().total();
        metrics.hints.waiting.set(i64::try_from(keys).unwrap_or(i64::MAX));
        metrics.hints.owed.set(i64::try_from(self.inner.replica.hints().quorum_counted()).unwrap_or(i64::MAX));
        metrics.hints.waiting_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        let layout = self.inner.layout_manager.newest();
        metrics.peers.members.set(count(layout.as_ref().map_or(0, |layout| layout.members().len())));
        let version = layout.as_ref().map_or(0, |layout| layout.version());
        metrics.peers.layout.set(i64::try_from(version).unwrap_or(i64::MAX));
        metrics.degradation.set(&self.inner.config.node.name, self.inner.inspector.degraded_members());
        metrics.text()
    }
}

/// Returns the node's report for the web console.
pub(super) fn report_of(node: &Node) -> NodeReport {
    let (metrics, staleness) = (node.metrics_text(), node.summarize_staleness());
    let warnings = node.health_warnings(node.inner.layout_manager.newest().as_ref());
    build_report(&metrics, &staleness, warnings, node.faults())
}

/// Copies the transport's counters into the metrics.
fn update_transport_metrics(metrics: &TransportMetrics, stats: &Stats) {
    metrics.connections.set(i64::try_from(stats.open_inbound + stats.open_outbound).unwrap_or(i64::MAX));
    for (counter, total) in [
        (&metrics.frames_sent, stats.frames_out),
        (&metrics.frames_received, stats.frames_in),
        (&metrics.bytes_sent, stats.bytes_out),
        (&metrics.bytes_received, stats.bytes_in),
        (&metrics.bad_frames, stats.bad_checksums + stats.bad_frames),
        (&metrics.rejected, stats.rejected_handshakes),
    ] {
        set_counter(counter, total);
    }
}
