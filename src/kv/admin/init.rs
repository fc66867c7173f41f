//! The result of an operator's request for a new cluster.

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
