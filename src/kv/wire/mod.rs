//! HTTP header names, media types and JSON body types. The server and the client share this module, so neither depends
//! on the other.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use std::collections::BTreeMap;

use super::{
    ContextToken, Counted, ETag, Error, ErrorCode, ErrorReason, InternalCause, KeyGap, ListCursor, Outcome,
    ReplicaReport, SiblingView, Value,
};
use crate::kv::millis;
use crate::protocol::causality::Dot;
use crate::protocol::quorum::Explain;
use crate::protocol::types::{ActorId, Digest, ObjectId, Stamp};

pub mod batch;
pub mod cache;
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) mod changes;
pub mod date;
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) mod elements;
pub(crate) mod flags;
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) mod meta;
pub(crate) mod range;
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) mod transaction;

pub use range::KeyDocument;
pub(crate) use range::{FolderDocument, PageDocument};

/// `Quorate-Context`: the versions a response returned, or that a write supersedes.
pub const CONTEXT: &str = "quorate-context";
/// `Quorate-Floor`: session token giving the oldest state a later read may return.
pub const FLOOR: &str = "quorate-floor";
/// `Idempotency-Key`: deduplicates retries of a write.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// `Quorate-Retry-Age`: on a retry, the milliseconds since the first attempt.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const RETRY_AGE: &str = "quorate-retry-age";
/// The header with which a client says that it has just made up the request's idempotency keys, and its only value.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const ATTEMPT: (&str, &str) = ("quorate-attempt", "first");
/// `Quorate-Address`: the addresses under which a client reaches the node directly.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const ADDRESS: &str = "quorate-address";
/// The header that marks a PUT as an update which keeps its key's expiry, and its only value.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const INHERIT: (&str, &str) = ("quorate-inherit", "expiry");
/// `Quorate-Tombstones`: `repair` asks a listing for read repair.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const TOMBSTONES: &str = "quorate-tombstones";
/// `Quorate-Meta-*`: user-defined metadata.
pub(crate) const META_PREFIX: &str = "quorate-meta-";
/// `Quorate-Replicas`: answered/needed/N.
pub(crate) const REPLICAS: &str = "quorate-replicas";
/// `Quorate-Layout`: the layout version used for the quorum.
pub(crate) const LAYOUT: &str = "quorate-layout";
/// `Quorate-Sloppy`: the number of fallback nodes counted in place of owners, if any.
pub(crate) const SLOPPY: &str = "quorate-sloppy";
/// `Quorate-Siblings`: the number of siblings, if more than one.
pub const SIBLINGS: &str = "quorate-siblings";
/// `Quorate-Replayed`: the write had already been applied under the same idempotency key.
pub const REPLAYED: &str = "quorate-replayed";
/// `Quorate-Superseded`: the put has lost to a higher value or a delete, in a bucket with `order_by`.
pub const SUPERSEDED: &str = "quorate-superseded";
/// `Quorate-Request-Id`: names the request in logs.
pub(crate) const REQUEST_ID: &str = "quorate-request-id";
/// On the client port's `/`: the next port is not this node's admin port.
pub(crate) const ADMIN_ELSEWHERE: &str = "quorate-admin-elsewhere";
/// `traceparent`: W3C Trace Context.
pub(crate) const TRACEPARENT: &str = "traceparent";
/// `tracestate`: the vendors' part of W3C Trace Context.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const TRACESTATE: &str = "tracestate";
/// `Quorate-Expires-At`: when the value expires.
pub(crate) const EXPIRES_AT: &str = "quorate-expires-at";
/// `Quorate-Explain`: the per-replica trace, as base64url JSON.
pub const EXPLAIN: &str = "quorate-explain";
/// `Quorate-Version`: the key's [`Version`](super::Version) in a linearizable bucket.
pub(crate) const VERSION: &str = "quorate-version";
/// The media type of an [`Envelope`].
pub const ENVELOPE_TYPE: &str = "application/vnd.quorate.object+json";
/// The media type of a [`ProblemDocument`].
pub(crate) const PROBLEM_TYPE: &str = "application/problem+json";
/// Maximum total size of user metadata names and values, in bytes.
pub(crate) const MAX_META: usize = 2048;
/// Maximum length of an Idempotency-Key in bytes.
pub(crate) const MAX_IDEMPOTENCY_KEY: usize = 255;

/// Encodes as unpadded base64url, the only base64 variant in responses.
#[must_use]
pub fn to_base64(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes base64url or standard base64, with or without padding.
#[must_use]
pub fn from_base64(text: &str) -> Option<Bytes> {
    [&URL_SAFE_NO_PAD, &STANDARD, &URL_SAFE, &STANDARD_NO_PAD]
        .iter()
        .find_map(|variant| variant.decode(text).ok())
        .map(Bytes::from)
}

/// Parses the `Display` form of a [`Dot`].
#[must_use]
pub(crate) fn parse_dot(text: &str) -> Option<Dot> {
    let (actor, stamp) = text.split_once('@')?;
    let half = |part| hex(part, 16).and_then(|bits| u64::try_from(bits).ok());
    Some(Dot::new(ActorId(half(actor)?), Stamp(half(stamp)?)))
}

/// Parses the `Display` form of an [`ETag`], with or without quotes.
#[must_use]
pub fn parse_etag(text: &str) -> Option<ETag> {
    let bare = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    let (digest, expired) = match bare.split_once('-') {
        Some((digest, expired)) => (digest, expired.parse().ok()?),
        None => (bare, 0),
    };
    Some(ETag { digest: Digest(hex(digest, 32)?.to_be_bytes()), expired })
}

/// Parses the fields `if_match` and `if_none_match` of a write in JSON.
#[cfg(feature = "http")]
pub(crate) fn parse_condition(
    if_match: Option<&str>,
    if_none_match: Option<&str>,
) -> Result<Option<super::Condition>, Error> {
    use super::Condition;
    match (if_match, if_none_match) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => {
            Err(Error::bad_parameter("a write has one condition; send either If-Match or If-None-Match"))
        }
        (None, Some("*")) => Ok(Some(Condition::Absent)),
        (None, Some(_)) => {
            Err(Error::bad_parameter("If-None-Match on a write must be *; use If-Match to compare an ETag"))
        }
        (Some("*"), None) => Ok(Some(Condition::Exists)),
        (Some(text), None) if text.contains(',') => Err(Error::bad_parameter("if_match must be * or one ETag")),
        (Some(text), None) => Ok(Some(Condition::of(parse_etag(text)))),
    }
}

/// Parses exactly `digits` hexadecimal digits.
fn hex(text: &str, digits: usize) -> Option<u128> {
    let plain = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if plain { u128::from_str_radix(text, 16).ok() } else { None }
}

/// An object with all its siblings, as JSON.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Envelope {
    /// The bucket.
    pub bucket: String,
    /// The key, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url.
    pub key_b64: String,
    /// Context covering all of `siblings`. Absent if the siblings are not included.
    #[serde(default)]
    pub context: Option<ContextToken>,
    /// Entity tag, without quotes. Absent if nothing is stored under the key.
    #[serde(default)]
    pub etag: Option<String>,
    /// The siblings, newest first.
    pub siblings: Vec<EnvelopeSibling>,
    /// Replica counts for the read quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<Counted>,
    /// Replica counts for the write quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write: Option<Counted>,
    /// Per-replica trace, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explain: Option<Explain>,
}

/// One sibling in an [`Envelope`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EnvelopeSibling {
    /// ID of the write that created this version.
    pub dot: String,
    /// The value, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64url; none for a delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// Media type of the value.
    #[serde(default)]
    pub content_type: Option<String>,
    /// User-defined metadata.
    #[serde(default)]
    pub meta: BTreeMap<String, String>,
    /// Write time on the coordinator's clock (RFC 3339).
    pub written_at: String,
    /// Expiry time (RFC 3339).
    #[serde(default)]
    pub expires_at: Option<String>,
    /// Whether this sibling is a tombstone.
    pub deleted: bool,
}

impl From<&SiblingView> for EnvelopeSibling {
    fn from(view: &SiblingView) -> Self {
        let value = view.value.as_ref();
        Self {
            dot: view.dot.to_string(),
            value: value.and_then(|value| std::str::from_utf8(&value.bytes).ok()).map(str::to_owned),
            value_b64: value.map(|value| to_base64(&value.bytes)),
            content_type: value.and_then(|value| value.content_type.clone()),
            meta: value.map(|value| value.meta.clone()).unwrap_or_default(),
            written_at: date::rfc3339(view.written_at),
            expires_at: view.expires_at.map(date::rfc3339),
            deleted: value.is_none(),
        }
    }
}

impl EnvelopeSibling {
    /// Decodes the sibling. Returns `None` if a field is malformed.
    #[must_use]
    pub fn view(self) -> Option<SiblingView> {
        let value = match (self.deleted, self.value_b64) {
            (true, _) => None,
            (false, None) => return None,
            (false, Some(text)) => {
                Some(Value { bytes: from_base64(&text)?, content_type: self.content_type, meta: self.meta })
            }
        };
        let expires_at = match self.expires_at {
            Some(text) => Some(date::parse_rfc3339(&text)?),
            None => None,
        };
        Some(SiblingView {
            dot: parse_dot(&self.dot)?,
            value,
            written_at: date::parse_rfc3339(&self.written_at)?,
            expires_at,
        })
    }
}

impl Envelope {
    /// Creates an envelope without context or quorum counts.
    #[must_use]
    pub fn new(id: &ObjectId, etag: Option<ETag>, siblings: &[SiblingView]) -> Self {
        let key = id.key.as_bytes();
        Self {
            bucket: id.bucket.to_string(),
            key: std::str::from_utf8(key).ok().map(str::to_owned),
            key_b64: to_base64(key),
            context: None,
            etag: etag.map(|etag| etag.to_string()),
            siblings: siblings.iter().map(EnvelopeSibling::from).collect(),
            read: None,
            write: None,
            explain: None,
        }
    }
}

/// Media type of a streamed listing: one [`KeyDocument`] per line, then a [`TrailerLine`].
pub(crate) const LINES_TYPE: &str = "application/x-ndjson";

/// Last line of a streamed listing. If it is missing, the stream was truncated.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TrailerLine {
    /// Summary of the listing.
    pub trailer: ListTrailer,
}

/// Summary at the end of a streamed listing.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListTrailer {
    /// Whether all keys were listed, from where the list began to the end of the bucket.
    pub complete: bool,
    /// Number of keys listed.
    pub keys: u64,
    /// Cursor to resume from. Absent if there are no more keys.
    pub cursor: Option<ListCursor>,
    /// Partitions whose keys were omitted from at least one page.
    pub gaps: Vec<KeyGap>,
    /// The error that ended the listing early, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ProblemDocument>,
}

/// Body of every error response (RFC 9457 problem details).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProblemDocument {
    /// `urn:quorate:problem:` followed by the code, with dashes for underscores.
    #[serde(rename = "type")]
    pub kind: String,
    /// Human-readable name of the error kind.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// Machine-readable error kind: an [`ErrorCode`] or an HTTP-specific code.
    pub code: String,
    /// Human-readable cause and remedy.
    pub detail: String,
    /// Whether the operation was applied despite the error.
    pub outcome: Outcome,
    /// See [`Error::required`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub required: Option<u32>,
    /// See [`Error::answered`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<u32>,
    /// See [`Error::n`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub n: Option<u32>,
    /// Whether the same request may succeed later, or on another node. If not, a retry is useless or harmful.
    #[serde(default)]
    pub retryable: bool,
    /// How to retry: `same-idempotency-key` (for a write with unknown outcome), `later` or `now`. Absent unless `retryable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<String>,
    /// See [`Error::retry_after`], in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Request ID for log correlation. Empty in a batch result, since the batch has one ID.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request_id: String,
    /// See [`Error::layout`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<u64>,
    /// See [`Error::replicas`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaReport>,
    /// See [`Error::context`]. If the body includes an envelope's fields, this is the envelope's context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<ContextToken>,
    /// The name of an [`ErrorReason`]. It is text, so that a client can read a body with a reason that it does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub reason: Option<String>,
    /// See [`Error::failed_condition`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub condition: Option<u16>,
    /// Whether the key has recorded this rejection under the idempotency key. If the request had `Quorate-Retry-Age`, no
    /// earlier attempt has applied, and none will.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recorded: bool,
    /// After a failed condition, the key's value. Absent if it has none or one above 16 KiB, without the read right, in a
    /// batch or transaction, and sometimes on a retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<EnvelopeSibling>,
}

impl ProblemDocument {
    /// Encodes an error. The HTTP server chooses `status`, `title` and `retry`, and adds `current` if the caller may read it.
    #[must_use]
    pub fn of(error: Error, status: u16, title: &str, retry: Option<&str>) -> Self {
        Self {
            recorded: error.is_recorded(),
            kind: problem_type(error.code.as_str()),
            title: title.to_owned(),
            status,
            code: error.code.as_str().to_owned(),
            detail: error.detail,
            outcome: error.outcome,
            required: error.required,
            answered: error.answered,
            n: error.n,
            current: None,
            retryable: retry.is_some(),
            retry: retry.map(str::to_owned),
            retry_after_ms: error.retry_after.map(millis),
            request_id: String::new(),
            layout: error.layout,
            replicas: error.replicas.into(),
            context: error.context.map(|token| *token),
            reason: error.reason.map(ErrorReason::name),
            condition: error.failed_condition,
        }
    }

    /// Decodes the error. An unrecognised code is quoted in the detail and never mapped to `BadParameter`, which would
    /// wrongly suggest a mistake by the caller.
    #[must_use]
    pub fn error(self) -> Error {
        let of_limit = match ErrorReason::parse(&self.code) {
            Some(ErrorReason::RateLimited) => Some(ErrorCode::Overloaded),
            Some(ErrorReason::BucketFull) => Some(ErrorCode::DiskFull),
            Some(ErrorReason::Protected) => Some(ErrorCode::BadParameter),
            _ => None,
        };
        let known = ErrorCode::parse(&self.code)
            .or(of_limit)
            .or_else(|| BAD_REQUEST_CODES.contains(&self.code.as_str()).then_some(ErrorCode::BadParameter));
        let (code, detail) = match known {
            Some(code) => (code, self.detail),
            None if self.code == cache::ORIGIN_FAILED => (ErrorCode::Unexpected, self.detail),
            None => (unknown_code(self.status), format!("{} {}: {}", self.status, self.code, self.detail)),
        };

        // Some reasons have an HTTP code of their own.
        let reason = self.reason.as_deref().and_then(ErrorReason::parse).or_else(|| ErrorReason::parse(&self.code));
        Error {
            code,
            reason,
            outcome: self.outcome,
            detail,
            required: self.required,
            answered: self.answered,
            n: self.n,
            layout: self.layout,
            replicas: self.replicas.into(),
            retry_after: self.retry_after_ms.map(std::time::Duration::from_millis),
            context: self.context.map(Box::new),
            explain: None,
            failed_condition: self.condition,
            current: self.current.and_then(EnvelopeSibling::view).map(|view| super::Redacted(Box::new(view))),
            internal_cause: self.recorded.then_some(InternalCause::RecordedRejection),
        }
    }
}

/// HTTP-specific codes that map to [`ErrorCode::BadParameter`].
const BAD_REQUEST_CODES: [&str; 6] =
    ["cursor_expired", "bad_bucket", "bad_key", "headers_too_large", "precondition_needs_cas", "unsupported_encoding"];

/// Infers an error code from the HTTP status, for a response whose code is missing or unrecognised.
#[must_use]
pub(crate) fn unknown_code(status: u16) -> ErrorCode {
    match status {
        401 | 403 => ErrorCode::Unauthorized,
        501 => ErrorCode::NotYet,
        500.. => ErrorCode::Internal,
        _ => ErrorCode::Unexpected,
    }
}

/// Returns the problem `type` URN for an error code.
#[must_use]
pub(crate) fn problem_type(code: &str) -> String {
    format!("urn:quorate:problem:{}", code.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dots_and_etags_round_trip() {
        let dot = Dot::new(ActorId(7), Stamp(u64::MAX));
        assert_eq!(parse_dot(&dot.to_string()), Some(dot));
        assert_eq!(parse_dot("7@1"), None);
        for expired in [0, 3] {
            let tag = ETag { digest: Digest([0xab; 16]), expired };
            assert_eq!(parse_etag(&format!("\"{tag}\"")), Some(tag));
        }
        assert_eq!(parse_etag("\"abc\""), None);
    }

    #[test]
    fn unknown_code_is_not_mapped_to_bad_parameter() {
        let round_trip = |status, code: &str| {
            let error = Error::refused(ErrorCode::Internal, "said so");
            ProblemDocument { code: code.into(), ..ProblemDocument::of(error, status, "", None) }.error()
        };
        let unknown = [
            (401, ErrorCode::Unauthorized),
            (403, ErrorCode::Unauthorized),
            (404, ErrorCode::Unexpected),
            (418, ErrorCode::Unexpected),
            (429, ErrorCode::Unexpected),
            (500, ErrorCode::Internal),
            (501, ErrorCode::NotYet),
            (503, ErrorCode::Internal),
        ];
        for (status, code) in unknown {
            let error = round_trip(status, "of_tomorrow");
            assert_eq!((error.code, error.detail), (code, format!("{status} of_tomorrow: said so")));
        }
        for code in BAD_REQUEST_CODES {
            assert_eq!(round_trip(400, code).code, ErrorCode::BadParameter, "{code}");
        }
        for code in ErrorCode::ALL {
            let error = round_trip(400, code.as_str());
            assert_eq!((error.code, error.detail.as_str()), (code, "said so"), "a known code is preserved");
        }
    }

    #[test]
    fn base64_is_written_url_safe_and_read_in_any_variant() {
        assert_eq!(to_base64(&[0xfb, 0xff]), "-_8");
        assert_eq!(from_base64("-_8").as_deref(), Some(&[0xfb, 0xff][..]));
        assert_eq!(from_base64("-_8="), from_base64("-_8"));
        assert_eq!(from_base64("+/8="), from_base64("-_8"));
        assert_eq!(from_base64("+_8"), None);
    }
}
