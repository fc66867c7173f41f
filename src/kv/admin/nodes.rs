//! Reports that one node collects from all members, so that a monitor needs to reach only that node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FaultView, HealthWarning};

/// The reports of all members.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodesView {
    /// One entry per member of the newest layout.
    pub nodes: Vec<NodeEntry>,
}

/// A member and its report.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeEntry {
    /// Node name.
    pub name: String,
    /// Software version, as last gossiped.
    pub version: Option<String>,
    /// The member's report. Absent if the member is down or did not respond in time.
    pub report: Option<NodeReport>,
}

/// One node's disk use, counters and warnings. Counters restart at zero with the process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// Size of the data directory's file system, or 0 if it is unknown.
    pub disk_size_bytes: u64,
    /// Free space on that file system.
    pub disk_free_bytes: u64,
    /// Size of the store's table files and write buffers.
    pub data_bytes: u64,
    /// Reads that the node has coordinated. Those of caches count only in the total.
    pub reads: RequestCounts,
    /// Writes and deletes that the node has coordinated.
    pub writes: RequestCounts,
    /// Keys with hints pending on the node.
    pub hints: u64,
    /// Replicas that the node has updated by read repair.
    pub read_repairs: u64,
    /// Share of weak reads that the node samples for staleness, from 0 to 1.
    pub staleness_sample: f64,
    /// Weak reads that were compared with the other replicas.
    pub sampled_reads: u64,
    /// Sampled reads that missed a newer version.
    pub stale_reads: u64,
    /// Partitions that the node has yet to receive in the current layout change.
    pub partitions_to_receive: u64,
    /// The node's health warnings.
    pub warnings: Vec<HealthWarning>,
    /// The injected faults. Absent if fault injection is disabled.
    pub faults: Option<Vec<FaultView>>,
}

/// Counts of one kind of request, over all consistency levels.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct RequestCounts {
    /// All requests.
    pub total: u64,
    /// Requests that were refused, failed or have an unknown outcome.
    pub failed: u64,
    /// Cumulative latency histogram, in ascending order.
    pub latency: Vec<LatencyBucket>,
}

/// One bucket of a cumulative histogram.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LatencyBucket {
    /// Upper bound in seconds.
    pub le: f64,
    /// Requests that took at most this long.
    pub count: u64,
}
