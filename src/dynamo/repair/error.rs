//! Errors of the anti-entropy, cleanup and recovery workers.

use thiserror::Error;

use crate::dynamo::replica::ReplicaError;
use crate::platform::transport::RpcError;
use crate::protocol::types::PartitionId;

/// The reason a repair step did not finish. Workers log it, show it in their status and retry later.
#[derive(Clone, Debug, Error)]
pub(super) enum RepairError {
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Call(RpcError),
    /// Another error, attributed to the named peer.
    #[error("{0}: {1}")]
    Peer(String, Box<Self>),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Multiple(Vec<Self>),
    #[error("the request was refused: {0}")]
    Refused(String),
    #[error("the peer sent an invalid reply: {0}")]
    InvalidReply(String),
    #[error("this node is not in a cluster")]
    NotInCluster,
    #[error("a layout change is in progress")]
    LayoutChanging,
    #[error("a snapshot is in progress")]
    SnapshotInProgress,
    #[error("malformed storage key")]
    MalformedKey,

    // Anti-entropy.
    #[error("cannot agree with the peer on the current expiry hour; check both clocks")]
    ExpiryHourMismatch,

    // Cleanup.
    #[error("data changed during cleanup and will be compared again")]
    ChangedDuringCleanup,
    #[error("only {merged} of {owners} replicas accepted a missing object; cleanup needs a majority")]
    NoMajority { merged: usize, owners: usize },

    // Recovery.
    #[error("the layout changed during recovery; retrying with the current replicas")]
    LayoutChanged,
    #[error("the partition was marked unsynced again; restarting its resync")]
    ResyncRestarted,
    #[error("this data directory was rolled back to before a tombstone GC round; resyncing the partition")]
    RolledBack,
    #[error("the replica has {0} unreadable keys in this partition and must recover them first")]
    SourceDamaged(usize),
    #[error("the replica has not marked a tombstone GC round that another replica has sealed")]
    SourceMissedGcRound,
    #[error("the replica did not return its copy of the key; check that it is up")]
    SourceUnavailable,
    #[error("the replica has not received layout {0} yet")]
    SourceLacksLayout(u64),
    #[error("the replica cannot provide its GC state: it has an unfinished GC round or was also rolled back")]
    GcStateUnavailable,
    #[error(
        "this data directory was rolled back; this node cannot act as a fallback until a majority of the replicas \
         report their GC epochs"
    )]
    GcEpochsUnknown,
    #[error(
        "no other fully synced replica exists; to discard the key, run \
         `quorate repair --partition {0} --accept-data-loss`"
    )]
    NoOtherReplica(PartitionId),
    #[error(
        "another replica's copy is also damaged and no readable copy exists; to discard the key, run \
         `quorate repair --partition {0} --accept-data-loss`"
    )]
    NoReadableCopy(PartitionId),
    #[error(
        "another replica's copy predates a tombstone GC round and will be requested again; if that replica was rolled \
         back and this persists, discard its copy with `quorate repair --partition {0} --accept-data-loss`"
    )]
    StaleCopy(PartitionId),
    #[error(
        "this data directory was rolled back to before a tombstone GC round, and a majority of the replicas need \
         recovery ({names}), so a resync could lose acknowledged writes; to resync anyway, run \
         `quorate repair --partition {partition} --accept-data-loss`"
    )]
    MajorityNeedsRecovery { partition: PartitionId, names: String },
}

impl From<RpcError> for RepairError {
    fn from(error: RpcError) -> Self {
        if let RpcError::Refused(refusal) = error { Self::Refused(refusal.detail) } else { Self::Call(error) }
    }
}
