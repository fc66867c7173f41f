//! The error type of the key-value API. HTTP error bodies, client errors and CLI exit codes all derive from it.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::error_codec::ErrorJson;
use super::{ContextToken, ErrorReason, Outcome, SiblingView};
use crate::protocol::quorum::Explain;
use crate::protocol::types::retry::MAX_TRANSIT;

/// Kind of error. Its `snake_case` name is the `code` field of an HTTP error body.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// A parameter is invalid (400).
    BadParameter,
    /// The context token is forged, corrupt or for another key (400).
    BadContext,
    /// The session floor token is forged, corrupt or for another key (400).
    BadFloor,
    /// The context token exceeds the size limit (409).
    ContextTooLarge,
    /// The bucket requires a context and the write has none (428).
    ContextRequired,
    /// The write would exceed the sibling limit (409).
    TooManySiblings,
    /// The value exceeds the size limit (413).
    ValueTooLarge,
    /// The resulting object would exceed the size limit (413).
    ObjectTooLarge,
    /// A write with the same Idempotency-Key is in flight on this node (409).
    IdempotencyInFlight,
    /// The Idempotency-Key was used for another request (422).
    IdempotencyReused,
    /// The feature is not implemented, or needs a newer release on every member (501).
    NotYet,
    /// Too few live replicas; nothing was sent (503).
    QuorumUnavailable,
    /// A queue is full (503).
    Overloaded,
    /// Hint storage is full on the available fallback nodes (503).
    HintsFull,
    /// No eligible coordinator has a trustworthy clock (503).
    ClockDrift,
    /// The disk failed (503).
    ReadOnly,
    /// Too few replicas have free disk space beyond the reserve for deletes and compaction (507).
    DiskFull,
    /// The node is not a member of a cluster (yet), or is stopping (503).
    NotServing,
    /// Fewer than W acknowledgements in time (504).
    WriteTimeout,
    /// Fewer than R replicas responded in time, or synchronous read repair timed out (504).
    ReadTimeout,
    /// The session guarantee could not be met, and nothing was written (504). Either a replica that may have the
    /// required state timed out, or the token was issued after a bucket purge that this node has not learned of yet.
    SessionUnmet,
    /// Too many replicas rejected the request or have corrupt data (503).
    ReplicasFailed,
    /// A different layout was committed first (409).
    LayoutConflict,
    /// The layout change is invalid or too risky in the cluster's current state (409).
    LayoutRefused,
    /// The background worker needed for the request is paused (409).
    Paused,
    /// Too few Paxos acceptors responded in time. The change may still be committed (504).
    Undecided,
    /// There is no such plan, operation or member here (404).
    NotKnown,
    /// A precondition such as `If-Match` does not hold (412).
    PreconditionFailed,
    /// The update requires an `If-Match` precondition (428).
    PreconditionRequired,
    /// The client could not reach any node.
    Unreachable,
    /// The bearer token is missing or wrong (401, 403).
    Unauthorized,
    /// The response is unrecognised: it came from a newer release or from a server that is not Quorate.
    Unexpected,
    /// An internal error occurred, or the response was malformed.
    Internal,
}

impl ErrorCode {
    /// Every error code.
    pub const ALL: [Self; 33] = [
        Self::BadParameter,
        Self::BadContext,
        Self::BadFloor,
        Self::ContextTooLarge,
        Self::ContextRequired,
        Self::TooManySiblings,
        Self::ValueTooLarge,
        Self::ObjectTooLarge,
        Self::IdempotencyInFlight,
        Self::IdempotencyReused,
        Self::NotYet,
        Self::QuorumUnavailable,
        Self::Overloaded,
        Self::HintsFull,
        Self::ClockDrift,
        Self::ReadOnly,
        Self::DiskFull,
        Self::NotServing,
        Self::WriteTimeout,
        Self::ReadTimeout,
        Self::SessionUnmet,
        Self::ReplicasFailed,
        Self::LayoutConflict,
        Self::LayoutRefused,
        Self::Paused,
        Self::Undecided,
        Self::NotKnown,
        Self::PreconditionFailed,
        Self::PreconditionRequired,
        Self::Unreachable,
        Self::Unauthorized,
        Self::Unexpected,
        Self::Internal,
    ];

    /// Parses a `snake_case` code name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.as_str() == text)
    }

    /// Returns the `snake_case` code name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BadParameter => "bad_parameter",
            Self::BadContext => "bad_context",
            Self::BadFloor => "bad_floor",
            Self::ContextTooLarge => "context_too_large",
            Self::ContextRequired => "context_required",
            Self::TooManySiblings => "too_many_siblings",
            Self::ValueTooLarge => "value_too_large",
            Self::ObjectTooLarge => "object_too_large",
            Self::IdempotencyInFlight => "idempotency_in_flight",
            Self::IdempotencyReused => "idempotency_reused",
            Self::NotYet => "not_yet",
            Self::QuorumUnavailable => "quorum_unavailable",
            Self::Overloaded => "overloaded",
            Self::HintsFull => "hints_full",
            Self::ClockDrift => "clock_drift",
            Self::ReadOnly => "read_only",
            Self::DiskFull => "disk_full",
            Self::NotServing => "not_serving",
            Self::WriteTimeout => "write_timeout",
            Self::ReadTimeout => "read_timeout",
            Self::SessionUnmet => "session_unmet",
            Self::ReplicasFailed => "replicas_failed",
            Self::LayoutConflict => "layout_conflict",
            Self::LayoutRefused => "layout_refused",
            Self::Paused => "paused",
            Self::Undecided => "undecided",
            Self::NotKnown => "not_known",
            Self::PreconditionFailed => "precondition_failed",
            Self::PreconditionRequired => "precondition_required",
            Self::Unreachable => "unreachable",
            Self::Unauthorized => "unauthorized",
            Self::Unexpected => "unexpected",
            Self::Internal => "internal",
        }
    }
}

/// One replica's result in a failed request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaReport {
    /// The node's name.
    pub node: String,
    /// The replica's result: `ok`, `down`, `timeout`, `error`, `refused`, `syncing`, or `unsent` if it was not queried.
    pub state: String,
}

/// A cause that only this crate acts on. Applications never see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InternalCause {
    /// The write was stored, and the creation of its bucket then hid it. The new bucket lacks it, so it may be sent again. It
    /// is never `not_applied`, because a read may have returned it and it may be stranded (I-HONEST).
    HiddenWrite,
    /// The key has recorded the rejection under the request's idempotency key, so it also rejects every other attempt.
    RecordedRejection,
    /// Nodes have refused every attempt. The outcome is unknown only because a proxy may have sent a further copy.
    #[cfg(feature = "client")]
    UnprovenRefusal,
}

/// A failed operation. Create one with [`Error::new`], and then set its other fields.
#[derive(Clone, PartialEq, Debug, Error, Serialize, Deserialize)]
#[error("{detail}")]
#[serde(from = "ErrorJson", into = "ErrorJson")]
#[non_exhaustive]
pub struct Error {
    /// Kind of error.
    pub code: ErrorCode,
    /// The specific cause, if the error has one beyond its code.
    pub reason: Option<ErrorReason>,
    /// Whether the operation was applied despite the error.
    pub outcome: Outcome,
    /// Human-readable cause and remedy.
    pub detail: String,
    /// Number of replicas the quorum required, for quorum errors.
    pub required: Option<u32>,
    /// Replicas that answered.
    pub answered: Option<u32>,
    /// Total number of replicas.
    pub n: Option<u32>,
    /// Layout version used for the quorum.
    pub layout: Option<u64>,
    /// Per-replica results.
    pub replicas: Box<[ReplicaReport]>,
    /// Minimum delay before retrying.
    pub retry_after: Option<Duration>,
    /// Context for resolving siblings, if the error response includes them.
    pub context: Option<Box<ContextToken>>,
    /// Per-replica trace of a slow request, logged by the node that received it.
    pub explain: Option<Box<Explain>>,
    /// See [`Error::failed_condition`]. A wider type would enlarge every `Result` of the API.
    pub(crate) failed_condition: Option<u16>,
    /// See [`Error::current_value`]. Peers do not exchange it.
    pub(crate) current: Option<Redacted<Box<SiblingView>>>,
    pub(crate) internal_cause: Option<InternalCause>,
}

/// Stored data in an error. Applications log errors, so `Debug` leaves it out.
#[derive(Clone, PartialEq, Eq)]
pub struct Redacted<T>(pub T);

impl<T> std::fmt::Debug for Redacted<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl<T> std::ops::Deref for Redacted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl Error {
    pub(crate) fn unconfirmed_clock() -> Self {
        let detail = "the request involves an expiry, and the other members have not confirmed the clock of the node \
                      that would serve it; retry through another node, and check the clocks";
        Self { retry_after: Some(Duration::from_millis(250)), ..Self::refused(ErrorCode::ClockDrift, detail) }
    }

    /// Creates an error without quorum details.
    #[must_use]
    pub fn new(code: ErrorCode, outcome: Outcome, detail: impl Into<String>) -> Self {
        Self {
            code,
            reason: None,
            outcome,
            detail: detail.into(),
            required: None,
            answered: None,
            n: None,
            layout: None,
            replicas: Box::default(),
            retry_after: None,
            context: None,
            explain: None,
            failed_condition: None,
            current: None,
            internal_cause: None,
        }
    }

    /// Creates an error with outcome [`Outcome::NotApplied`].
    #[must_use]
    pub fn refused(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self::new(code, Outcome::NotApplied, detail)
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.internal_cause == Some(InternalCause::RecordedRejection)
    }

    /// Returns whether no attempt of the client's own can have applied the write. Its retry then carries no age, for which a
    /// busy key would refuse it. Nodes recognise a proxy's copies without one.
    pub(crate) fn was_refused(&self) -> bool {
        #[cfg(feature = "client")]
        if self.internal_cause == Some(InternalCause::UnprovenRefusal) {
            return true;
        }
        self.outcome == Outcome::NotApplied
    }

    pub(crate) fn bad_parameter(detail: impl Into<String>) -> Self {
        Self::refused(ErrorCode::BadParameter, detail)
    }

    pub(crate) fn not_serving(detail: impl Into<String>) -> Self {
        Self::refused(ErrorCode::NotServing, detail)
    }

    pub(crate) fn not_in_cluster() -> Self {
        Self::not_serving("this node is not in a cluster yet")
    }

    pub(crate) fn overloaded(detail: impl Into<String>) -> Self {
        Self::refused(ErrorCode::Overloaded, detail)
    }

    /// Creates the error of a retry whose earlier attempts its key may have forgotten (I-RETRY).
    pub(crate) fn retry_too_old() -> Self {
        let detail = "the key no longer remembers whether an earlier attempt was applied, so this retry was not; read \
                      the key to check";
        Self::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail).with_reason(ErrorReason::RetryTooOld)
    }

    /// Converts the error of a write that is no retry, but was delayed for so long that its retry may have overtaken it.
    /// If the client is still waiting, there was none, and it can send the write again.
    pub(crate) fn for_delayed_write(self) -> Self {
        if self.reason() != Some(ErrorReason::RetryTooOld) {
            return self;
        }
        let detail = "the request was delayed for longer than its key remembers other attempts; retry";
        Self { retry_after: Some(MAX_TRANSIT), ..Self::refused(ErrorCode::NotServing, detail) }
    }
}
