//! Errors of local replica operations.

use thiserror::Error;

use super::WriteBlockReason;
use crate::platform::metrics::Breach;
use crate::platform::storage::StorageError;
use crate::platform::transport::messages::{RefusalCode, RefusalReply};
use crate::protocol::causality::mergeable::Rejection;
use crate::protocol::gc::StaleEpochError;

/// A failed local replica operation. It never counts toward a quorum.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ReplicaError {
    /// The stored object is unreadable, and its key is quarantined.
    #[error("the data on this replica cannot be read; it is being recovered from the other replicas")]
    Damaged,
    /// The partition is not completely synced.
    #[error("this replica is still syncing the partition from the other replicas; retry later")]
    Syncing,
    /// A commit failed, and the node is read-only until restarted. The failed writes are not readable now, but may be
    /// after the restart.
    #[error("this node is read-only after a disk failure; check the disk and restart the node: {0}")]
    ReadOnly(String),
    /// Free space is below the reserve, so a new value was rejected. Nothing was written.
    #[error(
        "this node's disk or in-memory store is full or below its reserve, so it accepts no new values; delete data, \
         or add disk space, or raise node.memory for an in-memory store"
    )]
    NoRoom,
    /// Hint storage is full, so a quorum-counted hint was rejected. Nothing was written.
    #[error(
        "this node cannot act as a fallback because its hint storage is full; bring the down replicas back or \
         raise `node.hints.max_bytes`"
    )]
    HintsFull,
    /// An existing hint is unreadable or has a newer format, and may have counted toward a quorum. Nothing was written.
    #[error(
        "a hint on this node cannot be read (it is corrupt or from a newer Quorate version); it is kept because \
         it may contain an acknowledged write"
    )]
    HintUnreadable,
    /// The queue of the partition's storage thread is full. Nothing was done.
    #[error("this node's storage queue is full; retry later")]
    Overloaded,
    /// The node is stopping. Nothing was done.
    #[error("the node is stopping")]
    Stopping,
    /// This node cannot assign versions at present. Nothing was written.
    #[error("this node cannot coordinate writes: {0}")]
    Barred(WriteBlockReason),
    /// The object was read before a tombstone GC round that is now sealed. Nothing was written; read it again and
    /// resend.
    #[error(transparent)]
    TooOld(#[from] StaleEpochError),
    /// The deadline passed before a version was assigned. Nothing was written.
    #[error("the deadline passed before the write started")]
    TooLate,
    /// The write has skipped the read that looks for another attempt, and needs it. Nothing was written.
    #[error("the replicas must first be checked for an earlier attempt")]
    NeedsLookup,
    /// The key has expired values, which the write may drop only after a read of the other replicas. Nothing was written.
    #[error("the replicas must first be checked for a later expiry")]
    NeedsExpiryCheck,
    /// The record is damaged.
    #[error("the record cannot be decoded: {0}")]
    Malformed(String),
    /// The context or object contains the maximum timestamp, so no later version can exist.
    #[error(
        "cannot assign a version because the context contains the maximum timestamp; the context is forged or a \
     clock is far in the future"
    )]
    EndOfTime,
    /// The object's state does not allow the write.
    #[error("{0}")]
    Rejected(Rejection),
    /// A safety check has failed.
    #[error("{0}")]
    Breach(Breach),
    /// The Idempotency-Key was already used for a different request.
    #[error("the Idempotency-Key was already used for a different request; use a new key")]
    IdempotencyReused,
    /// The write would exceed the sibling limit.
    #[error("the object has reached the sibling limit with {siblings} siblings")]
    TooManySiblings {
        /// The current number of siblings.
        siblings: usize,
    },
    /// The write would exceed the object size limit.
    #[error("the object would have {bytes} bytes, which exceeds the limit of {most}")]
    ObjectTooLarge {
        /// The resulting size in bytes.
        bytes: usize,
        /// The size limit in bytes.
        most: usize,
    },
}

impl From<ReplicaError> for RefusalReply {
    fn from(error: ReplicaError) -> Self {
        Self::new(error.refusal(), error.to_string())
    }
}

impl ReplicaError {
    /// Returns whether the key's current state has rejected a write that a later state could accept.
    pub(crate) const fn is_caused_by_state(&self) -> bool {
        use Rejection::{NoValue, NotAnInteger, Overflow, TooManyEntries, ValueTooLarge};
        matches!(
            self,
            Self::TooManySiblings { .. }
                | Self::ObjectTooLarge { .. }
                | Self::Rejected(NoValue | NotAnInteger(_) | Overflow | TooManyEntries(_) | ValueTooLarge { .. })
        )
    }

    /// Returns the error code to send to a peer.
    #[must_use]
    pub(crate) fn refusal(&self) -> RefusalCode {
        match self {
            Self::Damaged | Self::HintUnreadable => RefusalCode::Damaged,
            Self::Syncing | Self::NeedsLookup | Self::NeedsExpiryCheck => RefusalCode::Syncing,
            Self::ReadOnly(_) => RefusalCode::ReadOnly,
            Self::NoRoom => RefusalCode::NoRoom,
            Self::HintsFull => RefusalCode::HintsFull,
            Self::Overloaded => RefusalCode::Overloaded,
            Self::Stopping => RefusalCode::Stopping,
            Self::Barred(_) => RefusalCode::ClockDrift,
            Self::TooLate => RefusalCode::TooLate,
            Self::TooOld(_) => RefusalCode::Sealed,
            Self::Malformed(_)
            | Self::EndOfTime
            | Self::Rejected(_)
            | Self::Breach(_)
            | Self::IdempotencyReused
            | Self::TooManySiblings { .. }
            | Self::ObjectTooLarge { .. } => RefusalCode::Malformed,
        }
    }
}

impl From<StorageError> for ReplicaError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Corrupt { .. } => Self::Damaged,
            other => Self::ReadOnly(other.to_string()),
        }
    }
}
