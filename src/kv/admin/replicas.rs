//! The copies of one object, as each replica stores it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kv::wire::EnvelopeSibling;

/// Each owner's copy of an object. The copies are neither merged nor repaired.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ReplicasView {
    /// The owners in the newest layout, in the order of preference.
    pub replicas: Vec<ReplicaCopy>,
}

/// One owner's copy of an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ReplicaCopy {
    /// Node name.
    pub node: String,
    /// Region name.
    pub region: String,
    /// Zone name.
    pub zone: String,
    /// State of this owner's copy.
    pub state: CopyState,
    /// Digest of the copy, if there is one. Replicas that agree have equal digests.
    pub digest: Option<String>,
    /// The latest dot of each actor whose writes this copy includes, also of deletes and of values since replaced.
    #[serde(default)]
    pub version_vector: Vec<String>,
    /// Number of siblings that a read of this copy would return.
    pub sibling_count: usize,
    /// The newest 16 of those siblings.
    pub siblings: Vec<SiblingPreview>,
}

/// The state of one owner's copy of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CopyState {
    /// At least one live value.
    Value,
    /// Only tombstones or expired values.
    Deleted,
    /// No record of the key.
    Missing,
    /// Unknown, because the owner is down or did not respond in time.
    Unreachable,
    /// Unknown, because the owner refused the read or its copy is damaged.
    Failed,
}

/// A sibling with the first 1,024 bytes of its value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SiblingPreview {
    /// The sibling.
    #[serde(flatten)]
    pub sibling: EnvelopeSibling,
    /// Size of the whole value in bytes.
    pub size: usize,
}
