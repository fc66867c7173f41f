//! HTTP status and description of every error code: those of [`ErrorCode`] and the HTTP-specific ones.

use http::StatusCode;

use crate::kv::ErrorCode;

/// An error code with its HTTP status and documentation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Code {
    pub(super) name: &'static str,
    pub(super) status: StatusCode,
    /// Human-readable name, sent as the `title` of the error body.
    pub(super) title: &'static str,
    /// Description for the API reference.
    pub(super) description: &'static str,
}

const fn code(status: StatusCode, name: &'static str, title: &'static str, description: &'static str) -> Code {
    Code { name, status, title, description }
}

pub(super) const BAD_BODY: Code =
    code(StatusCode::BAD_REQUEST, "bad_body", "Incomplete body", "the request body ended early");
pub(super) const BAD_BUCKET: Code =
    code(StatusCode::BAD_REQUEST, "bad_bucket", "Invalid bucket name", "the bucket name is invalid");
pub(super) const BAD_KEY: Code =
    code(StatusCode::BAD_REQUEST, "bad_key", "Invalid key", "the key is empty, too long or badly encoded");
pub(super) const PRECONDITION_NEEDS_CAS: Code = code(
    StatusCode::BAD_REQUEST,
    "precondition_needs_cas",
    "Conditional writes need compare-and-set",
    "the bucket cannot apply a condition or an increment atomically; use one with `mode=linearizable`",
);
pub(super) const TLS_REQUIRED: Code =
    code(StatusCode::BAD_REQUEST, "tls_required", "TLS is required", "the request was in clear text; use `https://`");
pub(super) const FORBIDDEN: Code = code(
    StatusCode::FORBIDDEN,
    "forbidden",
    "Forbidden",
    "the token lacks the required right, or the browser's `Origin` is not allowed",
);
pub(super) const NOT_FOUND: Code =
    code(StatusCode::NOT_FOUND, "not_found", "No such object", "the object has no value; includes a context");
pub(super) const NO_SUCH_ROUTE: Code =
    code(StatusCode::NOT_FOUND, "no_such_route", "No such route", "nothing is served at this path");
pub(super) const METHOD_NOT_ALLOWED: Code = code(
    StatusCode::METHOD_NOT_ALLOWED,
    "method_not_allowed",
    "Method not allowed",
    "`Allow` lists the supported methods",
);
pub(super) const BODY_TIMEOUT: Code = code(
    StatusCode::REQUEST_TIMEOUT,
    "body_timeout",
    "Request body timed out",
    "the body was not received within `node.limits.body_timeout`",
);
pub(super) const SIBLINGS: Code = code(
    StatusCode::CONFLICT,
    "siblings",
    "The object has siblings",
    "concurrent writes left several versions; includes the envelope",
);
pub(super) const CURSOR_EXPIRED: Code = code(
    StatusCode::GONE,
    "cursor_expired",
    "The cursor has expired",
    "the changes after the cursor can no longer be delivered; discard the copy and start without a cursor",
);
pub(super) const UNSUPPORTED_ENCODING: Code = code(
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    "unsupported_encoding",
    "Unsupported content encoding",
    "`Content-Encoding`, or a `Transfer-Encoding` other than `chunked`; send unencoded bytes",
);
pub(super) const HEADERS_TOO_LARGE: Code = code(
    StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
    "headers_too_large",
    "The headers are too large",
    "the headers exceed the count or size limit",
);
pub(super) const ORIGIN_FAILED: Code = code(
    StatusCode::BAD_GATEWAY,
    crate::kv::wire::cache::ORIGIN_FAILED,
    "The origin failed",
    "a cache bucket could not load the key from its HTTP origin and has no usable stale value",
);

pub(super) const PROTECTED: Code =
    code(StatusCode::CONFLICT, "protected", "The bucket is protected", "the bucket has `protected=true`");
pub(super) const RATE_LIMITED: Code = code(
    StatusCode::TOO_MANY_REQUESTS,
    "rate_limited",
    "Too many requests",
    "the token or the bucket is over its `max_rate`; includes `Retry-After`",
);
pub(super) const BUCKET_FULL: Code = code(
    StatusCode::INSUFFICIENT_STORAGE,
    "bucket_full",
    "The bucket is full",
    "the bucket has reached its `max_bytes`; deletes still work",
);

/// Codes that have no [`ErrorCode`] equivalent.
const HTTP_ONLY: [Code; 18] = [
    PROTECTED,
    RATE_LIMITED,
    BUCKET_FULL,
    CURSOR_EXPIRED,
    ORIGIN_FAILED,
    TLS_REQUIRED,
    FORBIDDEN,
    BAD_BODY,
    BAD_BUCKET,
    BAD_KEY,
    PRECONDITION_NEEDS_CAS,
    NOT_FOUND,
    NO_SUCH_ROUTE,
    METHOD_NOT_ALLOWED,
    BODY_TIMEOUT,
    SIBLINGS,
    UNSUPPORTED_ENCODING,
    HEADERS_TOO_LARGE,
];

/// Returns every code a server can send, sorted by status.
pub(super) fn all() -> Vec<Code> {
    // These two are produced only by the client library.
    let sent_by_server = |code: &ErrorCode| !matches!(code, ErrorCode::Unreachable | ErrorCode::Unexpected);
    let mut all: Vec<Code> =
        HTTP_ONLY.into_iter().chain(ErrorCode::ALL.into_iter().filter(sent_by_server).map(of)).collect();
    all.sort_by_key(|code| (code.status, code.name));
    all
}

/// Returns the HTTP status and documentation for an error code.
pub(super) const fn of(error: ErrorCode) -> Code {
    let (status, title, description) = match error {
        ErrorCode::BadParameter => (
            StatusCode::BAD_REQUEST,
            "Invalid parameter",
            "a parameter or header is invalid; `detail` gives the allowed values",
        ),
        ErrorCode::BadContext => (
            StatusCode::BAD_REQUEST,
            "Invalid context",
            "the context token was not issued by this cluster for this key",
        ),
        ErrorCode::BadFloor => (
            StatusCode::BAD_REQUEST,
            "Invalid session floor",
            "the floor token was not issued by this cluster for this key, or is a context token",
        ),
        ErrorCode::Unauthorized => (StatusCode::UNAUTHORIZED, "Not authorised", "the token is missing or wrong"),
        ErrorCode::NotKnown => {
            (StatusCode::NOT_FOUND, "Not found", "no such plan, operation, worker, member, bucket or index")
        }
        ErrorCode::ContextTooLarge => {
            (StatusCode::CONFLICT, "The context is too large", "the context token exceeds the size limit")
        }
        ErrorCode::TooManySiblings => (
            StatusCode::CONFLICT,
            "Too many siblings",
            "a blind write would exceed the sibling limit; read the object, then write with its context",
        ),
        ErrorCode::IdempotencyInFlight => (
            StatusCode::CONFLICT,
            "The same request is in flight",
            "a write with the same Idempotency-Key is running on this node",
        ),
        ErrorCode::LayoutConflict => {
            (StatusCode::CONFLICT, "Layout conflict", "a different layout was committed first")
        }
        ErrorCode::LayoutRefused => (
            StatusCode::CONFLICT,
            "Layout change rejected",
            "the change is invalid or too risky in the cluster's current state",
        ),
        ErrorCode::Paused => (StatusCode::CONFLICT, "Worker paused", "the required background worker is paused"),
        ErrorCode::PreconditionFailed => (
            StatusCode::PRECONDITION_FAILED,
            "Precondition failed",
            "the bucket or object does not satisfy `If-Match` or `If-None-Match`",
        ),
        ErrorCode::ValueTooLarge => (
            StatusCode::PAYLOAD_TOO_LARGE,
            "The value is too large",
            "the value or request body exceeds the size limit and was not buffered",
        ),
        ErrorCode::ObjectTooLarge => {
            (StatusCode::PAYLOAD_TOO_LARGE, "The object would be too large", "all siblings together would be too large")
        }
        ErrorCode::IdempotencyReused => (
            StatusCode::UNPROCESSABLE_ENTITY,
            "The Idempotency-Key was used before",
            "the Idempotency-Key was used for a different request, or a cache bucket no longer has its result",
        ),
        ErrorCode::ContextRequired => {
            (StatusCode::PRECONDITION_REQUIRED, "A context is required", "the bucket refuses blind writes")
        }
        ErrorCode::PreconditionRequired => (
            StatusCode::PRECONDITION_REQUIRED,
            "Precondition required",
            "updating a configured bucket requires `If-Match`",
        ),
        ErrorCode::Internal => {
            (StatusCode::INTERNAL_SERVER_ERROR, "Internal error", "a bug: please report it with the request id")
        }
        ErrorCode::Unexpected => {
            (StatusCode::INTERNAL_SERVER_ERROR, "Unexpected response", "the response is not part of this API")
        }
        ErrorCode::NotYet => (
            StatusCode::NOT_IMPLEMENTED,
            "Not implemented",
            "the feature is not implemented, or needs a newer release on every member",
        ),
        ErrorCode::QuorumUnavailable => {
            (StatusCode::SERVICE_UNAVAILABLE, "Too few live replicas", "too few replicas are up; nothing was sent")
        }
        ErrorCode::Overloaded => {
            (StatusCode::SERVICE_UNAVAILABLE, "Overloaded", "the node is at capacity; retry later")
        }
        ErrorCode::HintsFull => (
            StatusCode::SERVICE_UNAVAILABLE,
            "Hint storage is full",
            "the write needed a hint, but hint storage is full",
        ),
        ErrorCode::ClockDrift => {
            (StatusCode::SERVICE_UNAVAILABLE, "Clock drift", "no eligible coordinator has a trustworthy clock")
        }
        ErrorCode::ReadOnly => (StatusCode::SERVICE_UNAVAILABLE, "Read-only", "the disk failed"),
        ErrorCode::NotServing => {
            (StatusCode::SERVICE_UNAVAILABLE, "Not serving", "the node is not a cluster member, or is stopping")
        }
        ErrorCode::ReplicasFailed => (
            StatusCode::SERVICE_UNAVAILABLE,
            "Replicas failed",
            "too many replicas rejected the request or have corrupt data",
        ),
        ErrorCode::Unreachable => {
            (StatusCode::SERVICE_UNAVAILABLE, "No node could be reached", "no node could be reached")
        }
        ErrorCode::WriteTimeout => (
            StatusCode::GATEWAY_TIMEOUT,
            "Write timed out",
            "fewer than W replicas acknowledged in time; the outcome is `unknown`",
        ),
        ErrorCode::ReadTimeout => {
            (StatusCode::GATEWAY_TIMEOUT, "Read timed out", "fewer than R replicas responded in time")
        }
        ErrorCode::SessionUnmet => (
            StatusCode::GATEWAY_TIMEOUT,
            "Session guarantee not met",
            "a replica that may have the state required by the floor token timed out, or this node has not yet \
             learned of a bucket purge; nothing was written",
        ),
        ErrorCode::Undecided => {
            (StatusCode::GATEWAY_TIMEOUT, "Consensus timed out", "the change may still be committed")
        }
        ErrorCode::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "Disk full", "too few replicas have free disk space"),
    };
    code(status, error.as_str(), title, description)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_names_are_unique() {
        let all = all();
        for (index, code) in all.iter().enumerate() {
            assert!(all[index + 1..].iter().all(|other| other.name != code.name), "duplicate code {}", code.name);
        }
        assert_eq!(all.len(), HTTP_ONLY.len() + ErrorCode::ALL.len() - 2);
    }
}
