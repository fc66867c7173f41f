//! Typed causes that refine an [`ErrorCode`].
//!
//! [`Error`] and [`ErrorCode`] are released types that cannot gain a field or a variant. An error therefore keeps its
//! reason in [`Error::replicas`], as a report that names no node, where it survives clones, rewording and peer messages.
//! Only this module knows that. Over HTTP the reason is the `reason` field of the error body.

use schemars::JsonSchema;
use serde::de::IntoDeserializer;
use serde::de::value::{Error as NameError, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::{Error, ErrorCode, Outcome, ReplicaReport};

/// Start of the message of an origin failure. Release 0.2.0 identifies them by it.
const ORIGIN_FAILURE_PREFIX: &str = "cannot load from the origin: ";

/// Start of the entry that holds the position of a failed condition, in an error without a reason.
const CONDITION_PREFIX: &str = "condition ";

/// The specific cause of an error, for callers that must tell apart errors with the same code.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorReason {
    /// A cache bucket's HTTP origin failed.
    OriginFailed,
    /// The layout change leaves too few live replicas for a quorum, and needs `force`.
    ForceRequired,
    /// The layout change may lose acknowledged writes, and needs `accept_data_loss`.
    DataLossNotAccepted,
    /// The node was decommissioned, after all its data had been transferred.
    Decommissioned,
    /// The node rejects requests in clear text.
    TlsRequired,
    /// The client could not complete a TLS handshake with the node.
    TlsHandshakeFailed,
    /// The request has a condition or an increment, which its bucket does not support.
    NotLinearizable,
    /// The value to increment is not a decimal integer.
    NotAnInteger,
    /// The result of an increment does not fit in a signed 64-bit integer.
    Overflow,
    /// The bucket holds counters, sets or maps, which change by patches and not by puts.
    NeedsPatch,
    /// The request is an update of a counter, set or map, and its bucket holds none.
    NotMergeable,
    /// A counter or map has changed too much since a remove's context was read.
    ContextOutdated,
    /// Changes after the cursor can no longer be delivered (410). Discard the copy and start without a cursor.
    CursorExpired,
    /// The bucket does not have `changes=true`.
    ChangesDisabled,
    /// The disks of the owners that could coordinate the write are stalled.
    DiskStalled,
    /// The transaction exceeds a limit on its keys or bytes.
    TransactionTooLarge,
    /// Some member runs a release without transactions, or has not reported its release.
    TransactionsUnavailable,
    /// The request's token or bucket is over its `max_rate` (429). Retry after [`Error::retry_after`].
    RateLimited,
    /// The bucket has reached its `max_bytes` (507). Deletes still work.
    BucketFull,
    /// The bucket has `protected=true`, and cannot be purged, deleted or flushed (409).
    Protected,
    /// The key may have forgotten an earlier attempt of the write, so it did not apply this one. The outcome stays
    /// unknown; read the key instead of retrying.
    RetryTooOld,
    /// The fleet may have lost acknowledged writes, and its store buckets are closed until the loss is accepted (503).
    DataLost,
    /// The node already has these bucket settings, but reaches no majority to confirm that they are current (503).
    UnconfirmedRepeat,
    /// The response to a batch has no room for this operation's values (503). Send the operation in another request.
    BatchFull,
    /// A touch found no value, and changed nothing (404).
    NoValue,
    /// A proxy between the client and the node has refused the request's size (413).
    ProxySizeLimit,
}

impl ErrorReason {
    /// Parses a `snake_case` name. Returns `None` for a reason from a newer release.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let name: StrDeserializer<'_, NameError> = name.into_deserializer();
        Self::deserialize(name).ok()
    }

    pub(crate) fn name(self) -> String {
        serde_json::to_value(self).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
    }

    /// Recognises the messages of releases 0.1.0 and 0.2.0, which send no reason.
    fn of_older_node(error: &Error) -> Option<Self> {
        match error.code {
            ErrorCode::Unexpected if error.detail.starts_with(ORIGIN_FAILURE_PREFIX) => Some(Self::OriginFailed),
            ErrorCode::LayoutRefused if error.detail.contains("accepting data loss") => Some(Self::DataLossNotAccepted),
            ErrorCode::LayoutRefused if error.detail.contains("force goes on") => Some(Self::ForceRequired),
            _ => None,
        }
    }
}

/// The part of an error for which [`Error`] has no field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Reason(ErrorReason),
    /// The position of the condition that made a transaction fail.
    FailedCondition(usize),
}

impl Cause {
    fn is_in(entry: &ReplicaReport) -> bool {
        entry.node.is_empty()
    }

    /// Returns `None` if the error has no cause, or one from a newer release.
    fn of(error: &Error) -> Option<Self> {
        let Some(entry) = error.replicas.iter().find(|entry| Self::is_in(entry)) else {
            return ErrorReason::of_older_node(error).map(Self::Reason);
        };
        match entry.state.strip_prefix(CONDITION_PREFIX) {
            Some(position) => position.parse().ok().map(Self::FailedCondition),
            None => ErrorReason::parse(&entry.state).map(Self::Reason),
        }
    }

    fn into_entry(self) -> ReplicaReport {
        let state = match self {
            Self::Reason(reason) => reason.name(),
            Self::FailedCondition(position) => format!("{CONDITION_PREFIX}{position}"),
        };
        ReplicaReport { node: String::new(), state }
    }
}

/// Returns the entries of [`Error::replicas`] that are the results of replicas.
pub(super) fn replica_results(entries: Box<[ReplicaReport]>) -> impl Iterator<Item = ReplicaReport> {
    entries.into_iter().filter(|entry| !Cause::is_in(entry))
}

impl Error {
    /// Returns the specific cause, if the error has one beyond its code.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        if let Cause::Reason(reason) = Cause::of(self)? { Some(reason) } else { None }
    }

    /// Sets the specific cause.
    #[must_use]
    pub fn with_reason(self, reason: ErrorReason) -> Self {
        let entry = Cause::Reason(reason).into_entry();
        Self { replicas: replica_results(self.replicas).chain([entry]).collect(), ..self }
    }

    /// Returns the position of the condition that made a transaction fail.
    #[must_use]
    pub fn failed_condition(&self) -> Option<usize> {
        if let Cause::FailedCondition(position) = Cause::of(self)? { Some(position) } else { None }
    }

    pub(crate) fn with_failed_condition(self, position: Option<usize>) -> Self {
        let entry = position.map(|position| Cause::FailedCondition(position).into_entry());
        Self { replicas: self.replicas.into_iter().chain(entry).collect(), ..self }
    }

    /// Returns whether a `max_rate` has refused the request, and no attempt has applied it.
    pub(crate) fn is_rate_limited(&self) -> bool {
        self.reason() == Some(ErrorReason::RateLimited) && self.outcome == Outcome::NotApplied
    }

    pub(crate) fn origin_failure(cause: impl std::fmt::Display) -> Self {
        Self::refused(ErrorCode::Unexpected, format!("{ORIGIN_FAILURE_PREFIX}{cause}"))
            .with_reason(ErrorReason::OriginFailed)
    }

    /// Returns whether a cache bucket's HTTP origin caused the error (502 `origin_failed`).
    #[must_use]
    pub fn is_origin_failure(&self) -> bool {
        self.reason() == Some(ErrorReason::OriginFailed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kv::wire::{ProblemBody, ProblemDocument};

    fn decode(body: serde_json::Value) -> Error {
        serde_json::from_value::<ProblemBody>(body).unwrap().error()
    }

    #[test]
    fn reason_survives_rewording_peer_messages_and_http() {
        let error = Error::refused(ErrorCode::LayoutRefused, "").with_reason(ErrorReason::DataLossNotAccepted);
        let error = Error { detail: "force goes on".into(), ..error };
        let from_peer: Error = serde_json::from_str(&serde_json::to_string(&error).unwrap()).unwrap();
        assert_eq!(from_peer.reason(), Some(ErrorReason::DataLossNotAccepted));

        let mut body = json!(ProblemDocument::of(error.clone(), 409, "", None));
        assert_eq!(body.get("replicas"), None);
        body["reason"] = json!(error.reason());
        assert_eq!(decode(body), error);
    }

    #[test]
    fn causes_keep_their_released_entries() {
        let result = ReplicaReport { node: "n1".into(), state: "ok".into() };
        for (cause, state) in
            [(Cause::Reason(ErrorReason::DiskStalled), "disk_stalled"), (Cause::FailedCondition(2), "condition 2")]
        {
            let entry = cause.into_entry();
            assert_eq!(entry, ReplicaReport { node: String::new(), state: state.into() });
            let error = Error { replicas: [result.clone(), entry].into(), ..Error::refused(ErrorCode::Unexpected, "") };
            assert_eq!(Cause::of(&error), Some(cause));
            assert!(replica_results(error.replicas).eq([result.clone()]));
        }
    }

    #[test]
    fn errors_of_older_and_newer_nodes_are_understood() {
        let body = |detail| json!(ProblemDocument::of(Error::refused(ErrorCode::LayoutRefused, detail), 409, "", None));
        assert_eq!(decode(body("a commit with force goes on")).reason(), Some(ErrorReason::ForceRequired));
        let mut newer = body("no");
        newer["reason"] = json!("not_invented_yet");
        assert_eq!(decode(newer), Error::refused(ErrorCode::LayoutRefused, "no"));
        assert!(Error::refused(ErrorCode::Unexpected, "cannot load from the origin: 500").is_origin_failure());
        assert_eq!(Error::bad_parameter("key \"force goes on\"").reason(), None);
    }
}
