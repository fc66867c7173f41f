//! Admin API for tombstone garbage collection (GC).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Tombstone GC statistics of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TombstonesView {
    /// Name of the responding node.
    pub node: String,
    /// Tombstones awaiting GC.
    pub waiting: u64,
    /// Tombstones past the GC grace period, waiting only for a GC round to complete.
    pub ripe: u64,
    /// Partitions with tombstones awaiting GC.
    pub partitions: u64,
    /// GC grace period in seconds.
    pub linger_s: u64,
    /// Tombstones removed from this node since it started.
    pub collected: u64,
    /// GC rounds this node has completed since it started.
    pub rounds: u64,
    /// Members that are blocking GC.
    pub held_up_by: Vec<GcBlocker>,
}

/// A member that is blocking tombstone GC.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HolderUp")]
pub struct GcBlocker {
    /// Node name, or its store ID if it is no longer a member.
    pub node: String,
    /// Store ID of the node.
    pub store: String,
    /// Number of blocked partitions.
    pub partitions: u64,
    /// Tombstones in the blocked partitions.
    pub waiting: u64,
    /// Reason for the block in one of the partitions.
    pub why: String,
}
