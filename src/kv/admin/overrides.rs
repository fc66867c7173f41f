//! The bodies of an operator's requests to create a cluster, and to confirm a node's clock.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a request to create a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct InitView {
    /// Name of the responding node.
    pub node: String,
    /// Whether the node has just taken part in creating the cluster. Otherwise it belongs to an existing one, or joins it.
    pub created: bool,
}

/// A request that a node take its clock for right, although no majority of the members has confirmed it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClockConfirmation {
    /// The current time by a clock that the caller trusts (RFC 3339). The node refuses if its own differs by more than five
    /// seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
}

/// A clock that has been confirmed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ConfirmedClock {
    /// Name of the responding node.
    pub node: String,
    /// The time that its clock showed (RFC 3339).
    pub time: String,
}
