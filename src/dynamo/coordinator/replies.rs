//! Classifies replica replies and errors, for quorum counting and for clients.

use bytes::Bytes;

use crate::dynamo::replica::{LocalRead, ReplicaError, WriteBlockReason};
use crate::kv::{Counted, Error, ErrorCode, Outcome};
use crate::platform::metrics::Metrics;
use crate::platform::transport::messages::{CopyStatus, ReadReply, RefusalCode};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::quorum::{LevelError, NoVote, ReplicaReply, Requirement};
use crate::protocol::types::Digest;

/// Maps a failed RPC to the reason that the replica does not count towards the quorum.
pub(crate) fn classify_call_error(error: &RpcError) -> NoVote {
    match error {
        RpcError::Refused(refusal) => classify_refusal(refusal.why()),
        RpcError::Unknown(CallError::TimedOut) => NoVote::TimedOut,
        RpcError::NotSent(CallError::NotSent(_)) | RpcError::Unknown(_) => NoVote::Unreachable,
        RpcError::NotSent(_) => NoVote::Refused,
    }
}

/// Returns whether a refusal means that this node or the peer has outdated layouts.
pub(crate) fn is_layout_mismatch(reason: RefusalCode) -> bool {
    matches!(reason, RefusalCode::Layout | RefusalCode::NotOwner)
}

/// Maps a peer's refusal to the reason that it does not count towards the quorum.
pub(crate) fn classify_refusal(reason: RefusalCode) -> NoVote {
    match reason {
        RefusalCode::Syncing => NoVote::Syncing,
        RefusalCode::Damaged | RefusalCode::ReadOnly => NoVote::Failed,
        _ => NoVote::Refused,
    }
}

/// Maps a local replica error to the reason that it does not count towards the quorum.
pub(crate) fn classify_replica_error(error: &ReplicaError) -> NoVote {
    classify_refusal(error.refusal())
}

/// Converts a replica error that occurred before version assignment into a `NotApplied` client error.
pub(super) fn not_applied_error(error: &ReplicaError) -> Error {
    let code = match error {
        // `TooOld` refers to the local hint that the write would merge with, so another node may accept the write.
        ReplicaError::Damaged
        | ReplicaError::HintUnreadable
        | ReplicaError::Syncing
        | ReplicaError::TooOld(_)
        | ReplicaError::NeedsLookup
        | ReplicaError::NeedsExpiryCheck => ErrorCode::ReplicasFailed,
        ReplicaError::ReadOnly(_) => ErrorCode::ReadOnly,
        ReplicaError::NoRoom => ErrorCode::DiskFull,
        ReplicaError::HintsFull => ErrorCode::HintsFull,
        ReplicaError::Overloaded => ErrorCode::Overloaded,
        ReplicaError::Stopping => ErrorCode::NotServing,
        ReplicaError::Barred(WriteBlockReason::ClockDrift) => ErrorCode::ClockDrift,
        ReplicaError::Barred(WriteBlockReason::DiskFailed) => ErrorCode::ReadOnly,
        ReplicaError::Barred(_) => ErrorCode::NotServing,
        ReplicaError::TooLate => ErrorCode::WriteTimeout,
        ReplicaError::Rejected(rejection) => return rejection.clone().into(),
        ReplicaError::Malformed(_) | ReplicaError::Breach(_) => ErrorCode::Internal,
        ReplicaError::EndOfTime => ErrorCode::BadContext,
        ReplicaError::IdempotencyReused => ErrorCode::IdempotencyReused,
        ReplicaError::TooManySiblings { .. } => ErrorCode::TooManySiblings,
        ReplicaError::ObjectTooLarge { .. } => ErrorCode::ObjectTooLarge,
    };
    let detail = match error {
        ReplicaError::TooManySiblings { siblings } => format!(
            "the object has reached its limit with {siblings} siblings, and a write without a context would add \
             another; read the key and send its context to replace them"
        ),
        other => other.to_string(),
    };
    Error::new(code, Outcome::NotApplied, detail)
}

pub(super) fn level_error(error: LevelError) -> Error {
    Error::refused(ErrorCode::BadParameter, error.to_string())
}

/// Builds the error of an operation that has missed its quorum, and so has an unknown outcome.
pub(super) fn quorum_error(code: ErrorCode, detail: String, counted: Counted) -> Error {
    Error {
        required: Some(counted.needed),
        answered: Some(counted.answered),
        n: Some(counted.n),
        layout: Some(counted.layout),
        ..Error::new(code, Outcome::Unknown, detail)
    }
}

/// Returns the number of replies that a quorum needs, over all its groups.
pub(super) fn votes_needed(requirement: &Requirement) -> usize {
    requirement.groups().iter().map(|group| group.need).sum()
}

/// Converts the result of a local read. `digest` is that of its record, if known.
pub(super) fn reply_of_read(found: LocalRead, digest: Option<Digest>) -> ReplicaReply {
    match found {
        Ok(Some(record)) => reply_of_record(record, digest),
        Ok(None) => ReplicaReply::Nothing,
        Err(error) => ReplicaReply::NoVote(classify_replica_error(&error)),
    }
}

fn reply_of_record(record: Bytes, digest: Option<Digest>) -> ReplicaReply {
    let digest = digest.unwrap_or_else(|| digest_of_record(&record));
    decode_object(record).map_or(ReplicaReply::NoVote(NoVote::Failed), |object| ReplicaReply::Record(object, digest))
}

/// Converts the result of a read from a peer.
pub(super) fn reply_of_call(result: Result<ReadReply, RpcError>) -> ReplicaReply {
    match result.map(|copy| (copy.held(), copy.record)) {
        Ok((CopyStatus::Same, _)) => ReplicaReply::Same,
        Ok((CopyStatus::Object, Some(record))) => reply_of_record(record, None),
        Ok((CopyStatus::Nothing, _)) => ReplicaReply::Nothing,
        Ok(_) => ReplicaReply::NoVote(NoVote::Failed),
        Err(error) => ReplicaReply::NoVote(classify_call_error(&error)),
    }
}

/// Returns whether a write was not applied, and another owner or a fallback might accept it. An owner that has just
/// started, or is cut off, sees fewer replicas than the next one may.
pub(super) fn may_succeed_elsewhere(error: &Error) -> bool {
    error.outcome == Outcome::NotApplied
        && (error.code == ErrorCode::QuorumUnavailable || can_retry_elsewhere(error.code))
}

/// Returns whether another owner or a fallback might accept a write that failed with `code`.
pub(crate) fn can_retry_elsewhere(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotServing
            | ErrorCode::Overloaded
            | ErrorCode::ClockDrift
            | ErrorCode::ReadOnly
            | ErrorCode::DiskFull
            | ErrorCode::HintsFull
            | ErrorCode::ReplicasFailed
            | ErrorCode::SessionUnmet
    )
}

/// Keeps a request from succeeding with fewer replies than it needs, whatever the tally has decided.
pub(super) fn check_quorum(metrics: &Metrics, invariant: &'static str, counted: Counted) -> Result<(), Error> {
    let checked = metrics.invariants.check(invariant, counted.answered >= counted.needed);
    checked.map_err(|breach| Error::new(ErrorCode::Internal, Outcome::Unknown, breach.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn success_without_a_quorum_becomes_an_error() {
        let metrics = Metrics::default();
        let check = |answered| check_quorum(&metrics, "I-ACK", Counted { answered, needed: 2, ..Counted::default() });
        assert_eq!(check(2), Ok(()));
        assert_eq!(check(1).map_err(|error| (error.code, error.outcome)), Err((ErrorCode::Internal, Outcome::Unknown)));
        assert_eq!(metrics.invariants.breaches.get(), 1);
    }
}
