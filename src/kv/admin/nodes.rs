//! Reports that one node collects from all members, so that a monitor needs to reach only that node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FaultView, HealthWarning};

/// The reports of all members.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub(crate) struct NodesView {
    /// One entry per member of the newest layout.
    pub(crate) nodes: Vec<NodeEntry>,
}

/// A member and its report.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub(crate) struct NodeEntry {
    /// Node name.
    pub(crate) name: String,
    /// Software version, as last gossiped.
    pub(crate) version: Option<String>,
    /// The member's report. Absent if the member is down or did not respond in time.
    pub(crate) report: Option<NodeReport>,
}

/// One node's disk use, counters and warnings. Counters restart at zero with the process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub(crate) struct NodeReport {
    /// Size of the data directory's file system, or 0 if it is unknown.
    pub(crate) disk_size_bytes: u64,
    /// Free space on that file system.
    pub(crate) disk_free_bytes: u64,
    /// Size of the store's table files and write buffers.
    pub(crate) data_bytes: u64,
    /// Reads that the node has coordinated. Those of caches count only in the total.
    pub(crate) reads: RequestCounts,
    /// Writes and deletes that the node has coordinated.
    pub(crate) writes: RequestCounts,
    /// Keys with hints pending on the node.
    pub(crate) hints: u64,
    /// Replicas that the node has updated by read repair.
    pub(crate) read_repairs: u64,
    /// Share of weak reads that the node samples for staleness, from 0 to 1.
    pub(crate) staleness_sample: f64,
    /// Weak reads that were compared with the other replicas.
    pub(crate) sampled_reads: u64,
    /// Sampled reads that missed a newer version.
    pub(crate) stale_reads: u64,
    /// Partitions that the node has yet to receive in the current layout change.
    pub(crate) partitions_to_receive: u64,
    /// The node's health warnings.
    pub(crate) warnings: Vec<HealthWarning>,
    /// The injected faults. Absent if fault injection is disabled.
    pub(crate) faults: Option<Vec<FaultView>>,
}

/// Counts of one kind of request, over all consistency levels.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub(crate) struct RequestCounts {
    /// All requests.
    pub(crate) total: u64,
    /// Requests that were refused, failed or have an unknown outcome.
    pub(crate) failed: u64,
    /// Cumulative latency histogram, in ascending order.
    pub(crate) latency: Vec<LatencyBucket>,
}

/// One bucket of a cumulative histogram.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub(crate) struct LatencyBucket {
    /// Upper bound in seconds.
    pub(crate) le: f64,
    /// Requests that took at most this long.
    pub(crate) count: u64,
}
