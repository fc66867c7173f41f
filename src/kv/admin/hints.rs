//! Admin API for hinted handoff.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::types::Wall;

/// Hint statistics of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HintsView {
    /// Name of the responding node.
    pub node: String,
    /// Pending hints by target node.
    pub targets: Vec<HintTarget>,
    /// Number of pending hints, one per key and target.
    pub keys: u64,
    /// Size of the pending hints in bytes.
    pub bytes: u64,
    /// Number of pending hints that counted toward a write quorum. These are never dropped.
    #[serde(default)]
    pub owed: u64,
    /// Hints that were unreadable at startup, because their target is unknown or a newer release wrote them. A
    /// contiguous range counts once. They stay on disk.
    #[serde(default)]
    pub unreadable: u64,
    /// Hint storage limit in bytes.
    pub max_bytes: u64,
    /// Hints stored since the node started, including those merged into an older hint for the same key.
    pub left: u64,
    /// Hints replayed since the node started.
    pub replayed: u64,
    /// Hints dropped, or not kept, since the node started.
    pub dropped: u64,
    /// Partitions that lost a hint and have not been through anti-entropy since.
    pub marked: u64,
}

/// Pending hints for one target node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HintTarget {
    /// Node name, or its store ID if it is no longer a member.
    pub node: String,
    /// Store ID of the node.
    pub store: String,
    /// Number of pending hints.
    pub keys: u64,
    /// Size of the pending hints in bytes.
    pub bytes: u64,
    /// Number of pending hints that counted toward a write quorum in place of this node.
    #[serde(default)]
    pub owed: u64,
    /// Creation time of the oldest hint (RFC 3339).
    pub oldest: String,
    /// `waiting` (the target is down), `starting`, `replaying`, `backing_off`, `replaced` (the target is no longer an
    /// owner, so hints go to the current owners) or `paused` (by an operator).
    pub state: String,
    /// Hints replayed since the current backlog began.
    pub replayed: u64,
    /// Most recent replay error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Result of waiting for hint replay.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HintsWaited {
    /// Name of the responding node.
    pub node: String,
    /// Cutoff time in Unix milliseconds on this node's clock. Pass it back to keep waiting for the same hints.
    pub until: Wall,
    /// Whether all hints up to the cutoff have been replayed or dropped.
    pub done: bool,
    /// Remaining hints by target.
    pub left: Vec<HintsLeft>,
    /// Hints dropped for age since the node started. An increase during the wait means some were not replayed.
    #[serde(default)]
    pub dropped: u64,
}

/// Number of hints remaining for one target node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HintsLeft {
    /// Node name, or its store ID if it is no longer a member.
    pub node: String,
    /// Number of pending hints.
    pub keys: u64,
}
