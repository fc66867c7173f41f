//! Admin API for cluster snapshots.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Prefix of snapshot operation IDs.
pub(crate) const SNAPSHOT_ID: &str = "snapshot-";

/// Request to take a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotRequest {
    /// Snapshot name: 1 to 64 letters, digits, `.`, `_` or `-`. Defaults to the current time.
    pub name: Option<String>,
}

/// Response to starting a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotBegun {
    /// Operation ID, to be polled on the node that started the snapshot.
    pub id: String,
    /// Snapshot name.
    pub name: String,
    /// Name of the node that started the snapshot.
    pub node: String,
}

/// A snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotView {
    /// Snapshot ID: 32 hexadecimal digits.
    pub id: String,
    /// Snapshot name.
    pub name: String,
    /// Start time (RFC 3339). The snapshot contains all writes acknowledged before it.
    pub began: String,
    /// Layout version at the time of the snapshot.
    pub layout: u64,
    /// Whether every member of that layout has its copy, according to the members that responded.
    pub complete: bool,
    /// Status and size of each member's copy.
    pub members: Vec<SnapshotMember>,
    /// Bytes of all copies.
    pub bytes: u64,
    /// Bytes not shared with an earlier snapshot when this one was taken.
    pub new_bytes: u64,
}

/// One member's part of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotMember {
    /// Node name.
    pub name: String,
    /// Whether the member reports having its copy.
    pub kept: bool,
    /// Size of the member's snapshot files in bytes.
    pub bytes: u64,
    /// Bytes not shared with an earlier snapshot.
    pub new_bytes: u64,
}

/// The snapshots stored across the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotsView {
    /// Name of the responding node.
    pub node: String,
    /// The snapshots, the oldest first.
    pub snapshots: Vec<SnapshotView>,
    /// Members that could not be queried.
    pub unheard: Vec<UnreachableMember>,
}

/// A member that could not be queried.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Unheard")]
pub struct UnreachableMember {
    /// Node name.
    pub name: String,
    /// Reason the query failed.
    pub why: String,
}
