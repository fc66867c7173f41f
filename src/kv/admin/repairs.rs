//! Admin API for on-demand anti-entropy repair.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Prefix of repair operation IDs.
pub(crate) const REPAIR_ID: &str = "repair-";

/// Scope and options of a repair.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RepairRequest {
    /// Repair only this bucket.
    pub bucket: Option<String>,
    /// Repair only this partition.
    pub partition: Option<u32>,
    /// Report differences without repairing them.
    pub dry_run: bool,
    /// Compare only the replica pairs this node leads, so that running repair on every member covers each pair once.
    pub once: bool,
    /// Discard keys of `partition` that are unreadable here and stored on no other owner. They then read as absent, or
    /// as whatever survives elsewhere. Also discard the whole copy of the partition, here or on another owner, if that
    /// data directory was rolled back to before a tombstone GC round.
    pub accept_data_loss: bool,
}

/// Response to starting a repair.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RepairBegun {
    /// Operation ID, to be polled on the node that started the repair.
    pub id: String,
    /// Name of the node that started the repair.
    pub node: String,
}

/// Statistics of a repair so far.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RepairView {
    /// Name of the node running the repair.
    pub node: String,
    /// Whether differences are only reported.
    pub dry_run: bool,
    /// Number of (partition, peer) pairs compared.
    pub compared: u64,
    /// Number of pairs that differed. Buckets share Merkle trees, so a single-bucket repair may count differences in
    /// other buckets.
    pub differed: u64,
    /// Keys that differed.
    pub keys: u64,
    /// Keys repaired.
    pub repaired: u64,
    /// Keys that could not be repaired. Keys that converged in the meantime count as neither repaired nor failed.
    pub failed: u64,
    /// Bytes of records that were exchanged.
    pub bytes: u64,
    /// Number of (partition, peer) pairs whose comparison did not finish.
    pub unfinished: u64,
    /// Keys discarded under `accept_data_loss`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub given_up: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}
