//! The errors of the listener, and the translation of a node's errors by their outcome (I-HONEST).

use super::access::Refusal;
use super::decoder::ProtocolError;
use super::health::Unhealthy;
use super::held_replies::MAX_REPLY_BYTES;
use crate::datatypes::redis::CommandError;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::types::{Bucket, InvalidKey};

/// The reason that a command failed. It displays as the error reply, with its prefix.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    /// A write that may have been applied, wholly or in part.
    #[error("UNKNOWN {0}")]
    Unknown(String),
    /// A command that changed nothing, and that a retry may let succeed.
    #[error("TRYAGAIN {0}")]
    TryAgain(String),
    /// Like `TryAgain`, but the cause is a limit or lies outside the cluster, so the node neither retries nor disconnects.
    #[error("TRYAGAIN {0}")]
    Declined(String),
    /// A `TryAgain` in a pipeline of which a write has run. After that prefix, go-redis would repeat the whole pipeline.
    #[error("ERR this command was not applied: {0}")]
    Interrupted(String),
    /// A failed health check. Clients know this prefix as that of a server that cannot serve yet: redis-py drops the
    /// connection, and go-redis retries.
    #[error("LOADING {0}")]
    Unhealthy(Unhealthy),
    /// A command that the node refused for a lasting reason.
    #[error("ERR {0}")]
    Refused(String),
    /// Commands that changed nothing because they cannot run as one transaction. They may still run in parts.
    #[error("ERR {0}")]
    NoTransaction(String),
    /// A transaction for whose commit there is no space. Deletes can still run one by one.
    #[error("ERR {0}")]
    DiskFull(String),
    /// A write to a bucket that has reached its `max_bytes`. Clients know this prefix from Redis's `maxmemory`.
    #[error("OOM {0}")]
    BucketFull(String),
    #[error("ERR Protocol error: {0}")]
    Protocol(ProtocolError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Access(#[from] Refusal),
    #[error("ERR {}", InvalidKey(*.0))]
    KeyLength(usize),
    #[error(
        "ERR the value would exceed the bucket's max_value of {0} bytes, so nothing was changed; if it is a \
         collection, change it in smaller steps, with elements below 3 MiB"
    )]
    ValueTooLarge(usize),
    #[error("ERR the replies would exceed {} MiB; request less at once", MAX_REPLY_BYTES >> 20)]
    ReplyTooLarge,
    #[error(
        "ERR database {0} is bucket {1}, which keeps siblings that Redis clients cannot resolve; in \
         node.redis.databases, name a cache, or a bucket with another mode such as linearizable"
    )]
    SiblingBucket(usize, Bucket),
    #[error(
        "ERR this form of '{0}' needs atomic operations, and bucket {1} has none; use a bucket with mode=linearizable, \
         or a cache without an origin or backing bucket"
    )]
    NotAtomic(&'static str, Bucket),
    #[error(
        "ERR '{command}' needs atomic operations, and bucket {bucket} has mode={}; use {}, or a bucket \
         with mode=linearizable",
        data_type.name(),
        merging_writes(*data_type)
    )]
    NotMergeable { command: &'static str, bucket: Bucket, data_type: DataType },
    #[error(
        "ERR a conditional expiry needs atomic operations, and bucket {0} has none; omit NX, XX, GT and LT, or use a \
         bucket with mode=linearizable"
    )]
    ConditionalExpiry(Bucket),
    #[error(
        "WRONGTYPE bucket {bucket} has mode={}; for '{command}', select a database whose bucket has mode={} or \
         mode=linearizable",
        data_type.name(),
        needed.name()
    )]
    WrongMode { command: &'static str, bucket: Bucket, data_type: DataType, needed: DataType },
    #[error(
        "ERR Can't execute '{0}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )]
    Subscribed(&'static str),
    #[error("NOPROTO unsupported protocol version")]
    ProtocolVersion,
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    NoScript,
    #[error("EXECABORT Transaction discarded because {0}")]
    Aborted(&'static str),
    /// An `EXEC` that was itself refused.
    #[error("EXECABORT Transaction discarded because of: {}", .0.to_string().trim_start_matches("ERR "))]
    ExecRefused(Box<Self>),
    #[error(
        "ERR database {0} is bucket {1}, which holds data that Redis clients cannot use; export it if you need it, and \
         empty it with `quorate bucket purge {1}`"
    )]
    ForeignData(usize, Bucket),
    /// Becomes the null reply of `EXEC`.
    #[error("ERR a watched key has changed")]
    WatchedKeyChanged,
}

const fn merging_writes(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Counter => "INCRBY, DEL and EXPIRE",
        DataType::Set => "SADD, SREM, DEL and EXPIRE",
        DataType::Map => "HSET, HINCRBY, HDEL, DEL and EXPIRE",
    }
}

impl Failure {
    pub(super) const SYNTAX: Self = Self::Command(CommandError::Syntax);

    pub(super) const fn invalid(text: &'static str) -> Self {
        Self::Command(CommandError::Invalid(text))
    }

    pub(super) const fn subcommand(command: &'static str, supported: &'static str) -> Self {
        Self::Command(CommandError::Subcommand(command, supported))
    }

    /// Returns whether the cluster could not serve the command.
    pub(super) const fn is_outage(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::TryAgain(_))
    }

    /// Returns whether commands that ran together have changed nothing, and may succeed apart.
    pub(super) const fn may_pass_in_parts(&self) -> bool {
        use Failure::*;
        matches!(self, ValueTooLarge(_) | ReplyTooLarge | NoTransaction(_) | DiskFull(_) | Access(_))
    }

    pub(super) fn of_write(error: Error) -> Self {
        match error.outcome {
            Outcome::NotApplied => Self::of_read(error),
            Outcome::Unknown | Outcome::Applied => Self::Unknown(error.detail),
        }
    }

    /// Translates the error of a step that cannot have changed a key.
    pub(super) fn of_read(error: Error) -> Self {
        use ErrorCode::*;
        match error.code {
            // Repeating the command cannot help until an operator acts.
            _ if error.reason() == Some(ErrorReason::DataLost) => Self::Declined(error.detail),
            QuorumUnavailable | Overloaded | HintsFull | ClockDrift | ReadOnly | NotServing | WriteTimeout
            | ReadTimeout | SessionUnmet | ReplicasFailed | LayoutConflict | Undecided => Self::TryAgain(error.detail),
            _ if error.is_origin_failure() => Self::Declined(error.detail),
            _ => Self::Refused(error.detail),
        }
    }

    /// Converts the failure of one step of a command whose other steps, described by `done`, may have changed keys.
    pub(super) fn after_changes(self, done: impl std::fmt::Display) -> Self {
        match self {
            Self::Unknown(cause) | Self::TryAgain(cause) | Self::Declined(cause) | Self::Refused(cause) => {
                Self::Unknown(format!("{done}; the next step failed: {cause}"))
            }
            other => Self::Unknown(format!("{done}; the next step failed: {other}")),
        }
    }
}

impl From<InvalidKey> for Failure {
    fn from(InvalidKey(length): InvalidKey) -> Self {
        Self::KeyLength(length)
    }
}
