//! Typed causes that refine an [`ErrorCode`]. Over HTTP, the reason is the `reason` field of the error body.

use schemars::JsonSchema;
use serde::de::IntoDeserializer;
use serde::de::value::{Error as NameError, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::{Error, ErrorCode};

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
    /// The node runs release 0.8.0, and does not know the release of every member yet.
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
    /// A listing or count would omit keys, because some partitions have too few replicas (503).
    IncompleteListing,
    /// Nobody has created the bucket, and `cluster.auto_create_buckets` is false (404).
    NoSuchBucket,
}

impl ErrorReason {
    /// Parses a `snake_case` name. Returns `None` for a reason that this release does not know.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let name: StrDeserializer<'_, NameError> = name.into_deserializer();
        Self::deserialize(name).ok()
    }

    pub(crate) fn name(self) -> String {
        serde_json::to_value(self).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
    }
}

impl Error {
    /// Returns the specific cause, if the error has one beyond its code.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        self.reason
    }

    /// Sets the specific cause.
    #[must_use]
    pub fn with_reason(self, reason: ErrorReason) -> Self {
        Self { reason: Some(reason), ..self }
    }

    /// Returns the position of the condition that made a transaction fail.
    #[must_use]
    pub fn failed_condition(&self) -> Option<usize> {
        self.failed_condition.map(usize::from)
    }

    pub(crate) fn with_failed_condition(self, position: Option<usize>) -> Self {
        Self { failed_condition: position.and_then(|position| position.try_into().ok()), ..self }
    }

    /// Returns whether a `max_rate` has refused the request, and nodes have refused its other attempts too.
    pub(crate) fn is_rate_limited(&self) -> bool {
        self.reason() == Some(ErrorReason::RateLimited) && self.was_refused()
    }

    pub(crate) fn origin_failure(cause: impl std::fmt::Display) -> Self {
        Self::refused(ErrorCode::Unexpected, format!("cannot load from the origin: {cause}"))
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
    use crate::kv::wire::ProblemDocument;

    fn decode(body: serde_json::Value) -> Error {
        serde_json::from_value::<ProblemDocument>(body).unwrap().error()
    }

    #[test]
    fn reason_and_failed_condition_survive_http() {
        let refused = Error::refused(ErrorCode::LayoutRefused, "no").with_reason(ErrorReason::DataLossNotAccepted);
        let failed = Error::refused(ErrorCode::PreconditionFailed, "no").with_failed_condition(Some(2));
        for (error, field, value) in
            [(refused, "reason", json!("data_loss_not_accepted")), (failed, "condition", json!(2))]
        {
            let body = json!(ProblemDocument::of(error.clone(), 409, "", None));
            assert_eq!((&body[field], body.get("replicas")), (&value, None));
            assert_eq!(decode(body), error);
        }
    }

    #[test]
    fn unknown_reason_is_ignored() {
        let error = Error::refused(ErrorCode::LayoutRefused, "a commit with force goes on");
        let mut body = json!(ProblemDocument::of(error.clone(), 409, "", None));
        body["reason"] = json!("not_invented_yet");
        assert_eq!(decode(body), error);
    }
}
