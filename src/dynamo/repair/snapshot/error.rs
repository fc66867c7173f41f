//! Errors of the snapshot coordinator and its participants.

use std::time::Duration;

use crate::dynamo::replica::ReplicaError;
use crate::platform::storage::StorageError;
use crate::platform::transport::RpcError;
use crate::protocol::ring::NoMajority;
use crate::protocol::types::Bucket;

/// A failed attempt to snapshot the cluster.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error("this node is not a member of a cluster")]
    NotMember,
    #[error("{0} is down, and a snapshot needs every member; start it and retry")]
    MemberDown(String),
    #[error(
        "cannot take a snapshot during a layout change{}; retry when it has finished (`quorate layout show`)",
        waiting_clause(.waiting_for)
    )]
    LayoutChanging { waiting_for: Vec<String> },
    #[error("cannot build the snapshot's layout: {0}")]
    NoLayout(crate::protocol::ring::LayoutError),
    #[error("{}: copying the store took longer than {timeout:?}; check the disk", .members.join(", "))]
    CopyTimeout { members: Vec<String>, timeout: Duration },
    #[error("the disk of {} is hung or overloaded; check `quorate doctor`", .0.join(", "))]
    HungDisks(Vec<String>),
    /// `members` has those that were slower than the majority.
    #[error("transactions had to be resumed before the members had copied their stores{}", slow_clause(.members))]
    TooSlow { members: Vec<String> },
    #[error("the snapshot was deleted before it was complete")]
    Cancelled,
    #[error("too many members cannot take part ({}): {lack}", .reasons.join("; "))]
    TooManyAbsent { reasons: Vec<String>, lack: NoMajority },
    #[error("{0} cannot take part, but runs transactions, which the snapshot could tear; repair or stop it")]
    AbsentMemberActive(String),
    #[error("cannot end the transactions of the members that are down, because too few replicas responded")]
    SlotsUnreadable,
    /// The member is busy with another snapshot, so a retry may succeed.
    #[error("{member}: {detail}")]
    Busy { member: String, detail: String },
    #[error("{member}: {detail}")]
    StepFailed { member: String, detail: String },
    #[error("{member} is not responding: {error}")]
    Unreachable { member: String, error: RequestError },
}

fn waiting_clause(members: &[String]) -> String {
    if members.is_empty() { String::new() } else { format!(", which is waiting for {}", members.join(", ")) }
}

fn slow_clause(members: &[String]) -> String {
    if members.is_empty() { String::new() } else { format!(", because of {}", members.join(", ")) }
}

/// A request to a member that got no snapshot reply.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("{}", .0.detail())]
    Call(#[from] RpcError),
    #[error("its disk did not respond in time")]
    OwnDisk,
}

/// A snapshot step that failed on this node.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error("the node is not in a cluster")]
    NotInCluster,
    #[error("a layout change is in progress; retry when it has finished (`quorate layout show`)")]
    LayoutChanging,
    #[error("the node is read-only, because its disk is full or has failed; check `quorate doctor`")]
    ReadOnly,
    #[error("the node has unsynced partitions; retry when they have recovered (`quorate status`)")]
    Unsynced,
    #[error("free disk space is below `node.disk_reserve`; free up space and retry")]
    DiskFull,
    #[error("a snapshot named {0} already exists; remove it or choose another name")]
    NameTaken(String),
    #[error("the layout changed during the snapshot; retry")]
    LayoutChanged,
    #[error("bucket {0} was created, purged or deleted during the snapshot; retry")]
    BucketEmptied(Bucket),
    #[error("running transactions did not finish; check `quorate status` and retry")]
    Transactions,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}
