//! Admin API for layout changes, with the JSON bodies of `/admin/layout` and `/admin/operations`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{RepairView, SnapshotView};

/// Requested layout changes. Members are identified by name, node ID or store ID.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PlanRequest {
    /// Nodes that become members.
    pub add: Vec<String>,
    /// Live members to decommission. Their data is copied first.
    pub leave: Vec<String>,
    /// Permanently dead members to remove.
    pub remove: Vec<String>,
    /// Permanently dead members and their replacements.
    pub replace: Vec<Replacement>,
    /// New load weights, by member.
    pub weights: BTreeMap<String, u32>,
    /// New zone and region labels, by member.
    pub labels: BTreeMap<String, LabelsRequest>,
    /// Abort the change in progress. Can be combined only with `remove`.
    pub abort: bool,
    /// Recompute placement even if membership is unchanged.
    pub rebalance: bool,
}

/// A dead member and the node that takes over its partitions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    /// The dead member.
    pub old: String,
    /// The replacement node, which may have the same name.
    pub new: String,
}

/// Labels to change. Omitted labels are kept.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabelsRequest {
    /// The zone.
    pub zone: Option<String>,
    /// The region.
    pub region: Option<String>,
}

/// Request to commit a plan, with the risks the operator accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommitRequest {
    /// The plan's layout version, required as confirmation that the operator has seen the plan.
    pub version: u64,
    /// Proceed even if partitions are left with too few live replicas for a quorum.
    #[serde(default)]
    pub force: bool,
    /// Proceed even if acknowledged writes may be lost.
    #[serde(default)]
    pub accept_data_loss: bool,
}

/// Request to remove permanently dead members.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SkipRequest {
    /// Members whose processes have stopped permanently.
    pub members: Vec<String>,
    /// See [`CommitRequest::force`].
    pub force: bool,
    /// See [`CommitRequest::accept_data_loss`].
    pub accept_data_loss: bool,
}

/// Request to abort the layout change in progress.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AbortRequest {
    /// Members that died during the change and should also be removed.
    pub remove: Vec<String>,
    /// See [`CommitRequest::force`].
    pub force: bool,
    /// See [`CommitRequest::accept_data_loss`].
    pub accept_data_loss: bool,
}

/// Request to remove permanently lost members without consensus.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ForceRequest {
    /// Members whose processes have stopped, and never run again.
    pub gone: Vec<String>,
    /// Confirms that acknowledged writes may be lost. Always required.
    pub accept_data_loss: bool,
}

/// A layout change that has been committed and is now being applied.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Begun")]
pub struct LayoutChangeStarted {
    /// Operation ID, which can be polled on any node.
    pub id: String,
    /// Version of the committed layout.
    pub version: u64,
    /// Content hash of the layout.
    pub hash: String,
    /// Human-readable warnings that arose at commit time or need follow-up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Progress of a layout change, repair or snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OperationView {
    /// Operation ID.
    pub id: String,
    /// `unheard` (not yet known to this node), `running`, `done`, `superseded` (aborted or taken over by the next
    /// layout), `lost` (a different layout was committed), `unknown` (a later layout is active and this node missed the
    /// result), `incomplete` (a repair did not cover everything) or `failed` (no snapshot was created).
    pub state: String,
    /// Steps done.
    pub done: u64,
    /// Total number of steps.
    pub total: u64,
    /// Estimated seconds remaining, if available.
    pub eta_s: Option<u64>,
    /// Reason the operation failed or is stalled.
    pub error: Option<String>,
    /// Members the operation is waiting for.
    #[serde(default)]
    pub waits_for: Vec<WaitView>,
    /// Statistics so far, for a repair.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairView>,
    /// The resulting snapshot, for a completed snapshot operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotView>,
}

/// Preview of a layout change.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PlanView {
    /// Plan ID, valid on the node that created the plan.
    pub id: String,
    /// Version of the planned layout.
    pub version: u64,
    /// Content hash of the planned layout.
    pub hash: String,
    /// Version of the layout the plan is based on.
    pub parent: u64,
    /// `change`, `abort`, `skip`, `same`.
    pub kind: String,
    /// Replication factor used for the counts in this plan: the largest of any bucket.
    pub n: u8,
    /// All current and future members.
    pub members: Vec<PlannedMember>,
    /// Partition moves between members.
    pub moves: Vec<MoveView>,
    /// Replica counts by zone.
    pub zones: Vec<PlannedZone>,
    /// Number of partition replicas to copy.
    pub copied: u64,
    /// Theoretical lower bound for `copied`.
    pub least_copied: Option<u64>,
    /// Estimated bytes to copy, if known.
    pub bytes: Option<u64>,
    /// Ratio of the highest to the mean weighted load before the change.
    pub max_over_mean_before: f64,
    /// Ratio of the highest to the mean weighted load after the change.
    pub max_over_mean: f64,
    /// Partitions left with more replicas in one zone than necessary.
    pub zone_violations: u64,
    /// Risks the operator must accept to commit.
    pub risks: Vec<RiskView>,
    /// CLI command that commits the plan.
    pub command: String,
}

/// A member before and after a plan.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMember {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: String,
    /// Region after the change.
    pub region: String,
    /// Zone after the change.
    pub zone: String,
    /// Weight after the change.
    pub weight: u32,
    /// Descriptions of the member's changes: `joins`, `leaves`, `removed`, `replaces n3`, `weight 1 to 2`.
    pub changes: Vec<String>,
    /// Partitions owned before the change.
    pub before: u64,
    /// Partitions owned after the change.
    pub after: u64,
    /// Partitions to copy to this member.
    pub gains: u64,
    /// Estimated bytes to copy to this member.
    pub bytes: Option<u64>,
}

/// Partitions that pass from one member to another.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MoveView {
    /// Previous owner. Absent if the partitions gain a replica.
    pub from: Option<String>,
    /// New owner.
    pub to: String,
    /// Number of partitions.
    pub partitions: u64,
}

/// A zone before and after a plan.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PlannedZone {
    /// Region name.
    pub region: String,
    /// Zone name.
    pub zone: String,
    /// Members in the zone that own partitions after the change.
    pub members: u64,
    /// Replicas in the zone before the change.
    pub before: u64,
    /// Replicas in the zone after the change.
    pub after: u64,
}

/// A risk of committing a plan.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RiskView {
    /// `too_thin`, `may_lose_data`.
    pub code: String,
    /// Description of the risk and the affected data.
    pub text: String,
    /// The [`CommitRequest`] field that accepts this risk.
    pub needs: String,
}

/// Summary of one layout version.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LayoutSummary {
    /// Layout version.
    pub version: u64,
    /// Content hash of the layout.
    pub hash: String,
    /// Number of members.
    pub members: u64,
    /// Descriptions of the changes: `n4 joins`, `bucket orders n 3 to 5`. Empty if only the Paxos acceptors changed.
    pub changes: Vec<String>,
    /// Time this node learned of the layout (RFC 3339). Absent if it was loaded from disk.
    pub since: Option<String>,
}

/// A member's progress in adopting layout versions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrackerView {
    /// Node name.
    pub member: String,
    /// Node ID.
    pub id: String,
    /// Layout version the member uses, with no requests in flight on older ones.
    pub ack: u64,
    /// Live layout versions for which the member has all its data.
    pub synced: Vec<u64>,
    /// Oldest layout version the member uses for reads.
    pub sync_ack: u64,
    /// Step the member has yet to finish, if any: `ack`, `synced` or `sync_ack`.
    pub awaited: Option<String>,
}

/// A member that a layout change is waiting for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WaitView {
    /// Node name.
    pub member: String,
    /// `ack`, `synced`, `sync_ack`.
    pub awaited: String,
    /// `up`, `down`, `syncing`.
    pub state: String,
    /// Time this node first observed the wait (RFC 3339).
    pub since: Option<String>,
}

/// A node that waits to become a member.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CandidateView {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: String,
    /// Region name.
    pub region: String,
    /// Zone name.
    pub zone: String,
    /// Requested load weight.
    pub weight: u32,
    /// Address for peer connections.
    pub peer_address: String,
}

/// The known layouts and the progress of the current change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LayoutView {
    /// The newest layout; none while this node is in no cluster.
    pub head: Option<LayoutSummary>,
    /// True if this node knows of no change in progress.
    pub complete: bool,
    /// Layouts in which a write must reach a quorum, newest first.
    pub live: Vec<LayoutSummary>,
    /// The layout that reads use.
    pub reads_in: u64,
    /// Layout history known to this node, newest first.
    pub history: Vec<LayoutSummary>,
    /// Progress of each member.
    pub trackers: Vec<TrackerView>,
    /// Members the current change is waiting for.
    pub waits_for: Vec<WaitView>,
    /// Completed steps of the current change.
    pub done: u64,
    /// Total steps of the current change.
    pub total: u64,
    /// Paxos acceptors for the next layout. Excludes members added by the newest layout.
    pub deciders: Vec<String>,
    /// Members that are leaving the cluster.
    pub leaving: Vec<String>,
    /// Nodes that could become members.
    pub candidates: Vec<CandidateView>,
}
