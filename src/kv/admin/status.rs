//! Node and cluster status: ownership, membership, health and readiness. The types are also the JSON response bodies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::HintsLeft;
use super::layouts::WaitView;

/// Placement of an object.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Owners {
    /// Ring token, as 16 hexadecimal digits. In a bucket with `group_by`, it is that of the key's group.
    pub token: String,
    /// Partition number.
    pub partition: u32,
    /// The layout this was read from.
    pub layout: u64,
    /// The owners, in the order of preference.
    pub owners: Vec<OwnerView>,
    /// Fallback nodes for sloppy quorums, in preference order.
    pub fallbacks: Vec<OwnerView>,
    /// Hex actor ID the responding node uses for writes to this partition. It is the first half of each dot it issues.
    #[serde(default)]
    pub actor: String,
    /// The name under which the nodes' logs show this key. It changes with the cluster secret.
    #[serde(default)]
    pub key_id: String,
}

/// An owner of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OwnerView {
    /// The node's name.
    pub node: String,
    /// Zone name.
    pub zone: String,
    /// Region name.
    pub region: String,
    /// `up`, `down` or `syncing`, as seen by the responding node.
    pub state: String,
    /// Client address: `host:port`.
    #[serde(default)]
    pub client: String,
}

/// Summary of cluster health as seen by one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Name of the responding node.
    pub node: String,
    /// Software version.
    pub version: String,
    /// The node's cluster. Absent until it has joined one.
    pub cluster: Option<String>,
    /// Newest layout version known to the node.
    pub layout: u64,
    /// Progress of the most recent layout change, if this node has seen one.
    #[serde(default)]
    pub change: Option<ChangeView>,
    /// `ok`, `degraded`, `not_serving`.
    pub health: String,
    /// All members, including the responding node.
    pub members: Vec<MemberView>,
    /// Health warnings.
    pub attention: Vec<HealthWarning>,
    /// Hints pending on the responding node, by target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<HintsLeft>,
}

/// Progress of a layout change, including its automatic follow-up layouts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChangeView {
    /// Layout version that introduced the change.
    pub layout: u64,
    /// Descriptions of the changes: `n4 joins`, `bucket orders n 3 to 5`.
    pub changes: Vec<String>,
    /// Time this node learned of the change (RFC 3339). Absent if it was loaded from disk.
    pub since: Option<String>,
    /// Whether the change has completed.
    pub complete: bool,
    /// Completed steps of the layout being applied.
    pub done: u64,
    /// Total steps of the layout being applied.
    pub total: u64,
    /// Members the change is waiting for.
    pub waits_for: Vec<WaitView>,
}

/// A health warning with a suggested action.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Attention")]
pub struct HealthWarning {
    /// Stable, machine-readable identifier.
    pub code: String,
    /// Human-readable description.
    pub text: String,
    /// Suggested command, or empty if there is none.
    pub command: String,
}

impl HealthWarning {
    pub(crate) const ARCHIVE_OMITS_KEYS: &'static str = "archive_omits_keys";

    /// Returns whether this only informs the operator, so that the cluster still counts as healthy.
    pub(crate) fn is_note(&self) -> bool {
        self.code == Self::ARCHIVE_OMITS_KEYS
    }
}

/// A node's addresses, each as `host:port`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Addresses {
    /// Address for client connections.
    pub client: String,
    /// Address for peer connections.
    pub peer: String,
}

/// A member of the cluster as one node sees it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// Node ID.
    pub id: String,
    /// Node name.
    pub name: String,
    /// Hex ID of the incarnation under which the member issues versions. Absent until it has been seen.
    pub incarnation: Option<String>,
    /// Client and peer addresses.
    pub addresses: Addresses,
    /// Region name.
    pub region: String,
    /// Zone name.
    pub zone: String,
    /// Relative share of the ring.
    pub weight: u32,
    /// `up`, `suspect`, `down`, `syncing`.
    pub state: String,
    /// Suspicion level from the phi accrual failure detector. Absent for the responding node.
    pub phi: Option<f64>,
    /// Time the member entered this state (RFC 3339).
    pub since: Option<String>,
    /// Newest layout version the member has advertised, or 0 if none.
    pub layout: u64,
}

/// The members of the cluster as one node sees them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Members {
    /// All members, including the responding node.
    pub members: Vec<MemberView>,
}

/// Current partition placement.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RingView {
    /// The newest layout's version.
    pub version: u64,
    /// Content hash of the layout.
    pub hash: String,
    /// The versions that are live, the oldest first.
    pub live: Vec<u64>,
    /// The number of partitions.
    pub q: u32,
    /// The names of the members.
    pub members: Vec<String>,
    /// Partition owners in the newest layout.
    pub partitions: Vec<PartitionView>,
    /// The other live layouts, newest first. Writes must also reach a quorum in these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older: Vec<OlderRing>,
}

/// Partition placement in an older layout that is still live.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OlderRing {
    /// The layout's version.
    pub version: u64,
    /// Content hash of the layout.
    pub hash: String,
    /// Partitions whose owners differ from the newest layout.
    pub partitions: Vec<PartitionView>,
}

/// The owners of one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PartitionView {
    /// The partition.
    pub id: u32,
    /// The names of its owners, in the order of preference.
    pub owners: Vec<String>,
}
