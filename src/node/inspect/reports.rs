//! Builds this node's report, and collects those of the other members.

use std::time::Duration;

use bytes::Bytes;

use super::Inspector;
use crate::kv::admin::{
    FaultView, HealthWarning, LatencyBucket, NodeEntry, NodeReport, NodesView, RequestCounts, StalenessView,
};
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::ring::Member;

#[derive(Clone, PartialEq, prost::Message)]
struct ReportRequest {}

#[derive(Clone, PartialEq, prost::Message)]
struct ReportReply {
    /// A [`NodeReport`]. Unknown fields are ignored, and missing ones take their defaults.
    #[prost(bytes = "bytes", tag = "1")]
    json: Bytes,
}

impl NamedRpc for ReportRequest {
    const NAME: &'static str = "node.report";
    type Reply = ReportReply;
}

impl Inspector {
    /// Answers other members' requests for this node's report.
    #[cfg(feature = "http")]
    pub(crate) fn serve_reports(&self, own_report: impl Fn() -> NodeReport + Clone + Send + Sync + 'static) {
        self.peers.register(own_report, |own_report, _, _: ReportRequest| async move {
            ReportReply { json: serde_json::to_vec(&own_report()).unwrap_or_default().into() }
        });
    }

    /// Collects a report from every member that responds within `timeout`.
    pub(crate) async fn collect_reports(&self, own_report: impl Fn() -> NodeReport, timeout: Duration) -> NodesView {
        let Some(layout) = self.layout_manager.newest() else { return NodesView::default() };
        let entries = layout.members().iter().map(|member| self.entry_of(member, &own_report, timeout));
        NodesView { nodes: join_all(entries).await }
    }

    async fn entry_of(&self, member: &Member, own_report: &impl Fn() -> NodeReport, timeout: Duration) -> NodeEntry {
        let name = member.name.clone();
        let peers = &self.peers;
        if member.store == self.replica.identity().store() {
            return NodeEntry { name, version: Some(env!("CARGO_PKG_VERSION").into()), report: Some(own_report()) };
        }

        let reply = if peers.up().is_up(member.store) {
            peers.call(member.store, &ReportRequest {}, timeout).await.ok()
        } else {
            None
        };
        let version = self.gossiper.snapshot().of(member.node).and_then(|metadata| metadata.software.clone());
        NodeEntry { name, version, report: reply.and_then(|reply| serde_json::from_slice(&reply.json).ok()) }
    }
}

/// Builds a node's report. It takes the metrics as text, the only form in which their library exposes the buckets of a
/// histogram.
pub(crate) fn build_report(
    metrics_text: &str,
    staleness: &StalenessView,
    warnings: Vec<HealthWarning>,
    faults: Option<Vec<FaultView>>,
) -> NodeReport {
    let metrics = Samples::parse(metrics_text);
    let mut reads = metrics.requests("read");
    reads.total += ["hits", "stale_hits", "misses"]
        .iter()
        .map(|kind| metrics.sum(&format!("cache_{kind}_total"), ""))
        .sum::<u64>();

    NodeReport {
        disk_size_bytes: metrics.sum("disk_size_bytes", ""),
        disk_free_bytes: metrics.sum("disk_free_bytes", ""),
        data_bytes: metrics.sum("store_table_bytes", "") + metrics.sum("store_buffer_bytes", ""),
        reads,
        writes: metrics.requests("write"),
        hints: metrics.sum("hints_waiting_keys", ""),
        read_repairs: metrics.sum("read_repairs_total", ""),
        staleness_sample: staleness.sample_rate,
        sampled_reads: staleness.total.sampled,
        stale_reads: staleness.total.stale,
        partitions_to_receive: metrics.sum("transfer_partitions_left", ""),
        warnings,
        faults,
    }
}

/// The whole-number samples of a metrics text, as name without the `quorate_` prefix, labels and value.
struct Samples<'a>(Vec<(&'a str, &'a str, u64)>);

impl<'a> Samples<'a> {
    fn parse(text: &'a str) -> Self {
        let sample = |line: &'a str| {
            let (series, value) = line.strip_prefix("quorate_")?.rsplit_once(' ')?;
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            Some((name, labels, value.parse().ok()?))
        };
        Self(text.lines().filter_map(sample).collect())
    }

    /// Adds up the samples of a metric whose labels contain `label`.
    fn sum(&self, metric: &str, label: &str) -> u64 {
        self.0.iter().filter(|(name, labels, _)| *name == metric && labels.contains(label)).map(|sample| sample.2).sum()
    }

    /// Adds up the counters and histograms of all consistency levels. `kind` is `read` or `write`.
    fn requests(&self, kind: &str) -> RequestCounts {
        let counter = format!("{kind}s_total");
        let histogram = format!("{kind}_duration_seconds_bucket");
        let mut latency: Vec<LatencyBucket> = Vec::new();
        for &(_, labels, count) in self.0.iter().filter(|(name, ..)| *name == histogram) {
            let bound = labels.split_once("le=\"").and_then(|(_, rest)| rest.split('"').next()?.parse::<f64>().ok());
            let Some(le) = bound.filter(|bound| bound.is_finite()) else { continue };
            match latency.iter_mut().find(|bucket| bucket.le == le) {
                Some(bucket) => bucket.count += count,
                None => latency.push(LatencyBucket { le, count }),
            }
        }

        let failed = self.sum(&counter, "outcome=\"not_applied\"") + self.sum(&counter, "outcome=\"unknown\"");
        RequestCounts { total: self.sum(&counter, ""), failed, latency }
    }
}
