//! Admin API for draining a node before shutdown.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::HintsLeft;

/// Drain progress of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DrainView {
    /// Name of the responding node.
    pub node: String,
    /// `serving`, `draining` or `drained` (no outstanding work remains).
    pub state: String,
    /// Number of client requests in flight.
    pub under_way: u64,
    /// Hints still being replayed to members that are up.
    pub hints: Vec<HintsLeft>,
    /// Descriptions of data that would have too few replicas without this node. Stop it only when this is empty.
    pub risks: Vec<String>,
}

impl DrainView {
    /// Returns whether the node can be stopped without affecting clients.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.state == "drained" && self.risks.is_empty()
    }
}
