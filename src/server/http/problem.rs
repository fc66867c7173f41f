//! Error responses as RFC 9457 problem details. Each states the request's outcome: `applied`, `not_applied` or
//! `unknown` (I-HONEST).

use std::io::Write as _;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use serde::Serialize;

use super::codes::{self, Code};
use super::explain::Explained;
use crate::kv::wire::{Envelope, EnvelopeSibling, ProblemDocument};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome, wire};
use crate::platform::env::Entropy;
use crate::protocol::types::InvalidBucket;

/// An error that can be converted to an HTTP response.
#[derive(Debug)]
pub(super) struct Problem(Box<Inner>);

#[derive(Debug)]
struct Inner {
    document: ProblemDocument,
    envelope: Option<Explained<Envelope>>,
    headers: HeaderMap,
}

/// An error body. The 409 for siblings also has an envelope's fields.
#[derive(Serialize)]
struct Body<'a> {
    #[serde(flatten)]
    problem: &'a ProblemDocument,
    #[serde(flatten)]
    envelope: Option<Explained<Envelope>>,
}

impl Problem {
    /// Creates an error with an HTTP-specific code and outcome `not_applied`.
    pub(super) fn new(code: Code, detail: impl Into<String>) -> Self {
        let refused = Error::bad_parameter(detail);
        let may_pass = [codes::BAD_BODY, codes::BODY_TIMEOUT, codes::ORIGIN_FAILED, codes::RATE_LIMITED];
        let retry = may_pass.contains(&code).then_some("later");
        let mut document = ProblemDocument::of(refused, code.status.as_u16(), code.title, retry);
        document.kind = wire::problem_type(code.name);
        code.name.clone_into(&mut document.code);
        Self(Box::new(Inner { document, envelope: None, headers: HeaderMap::new() }))
    }

    /// Converts a read error. Reads are safe to repeat, so the retry advice never requires an idempotency key.
    pub(super) fn of_read(error: Error) -> Self {
        Self::of(error, false)
    }

    fn of(error: Error, writes: bool) -> Self {
        if error.is_origin_failure() {
            return Self::new(codes::ORIGIN_FAILED, error.detail);
        }

        let reason = error.reason();
        let own_code = match reason {
            Some(ErrorReason::NotLinearizable) => Some(codes::PRECONDITION_NEEDS_CAS),
            Some(ErrorReason::CursorExpired) => Some(codes::CURSOR_EXPIRED),
            Some(ErrorReason::RateLimited) => Some(codes::RATE_LIMITED),
            Some(ErrorReason::BucketFull) => Some(codes::BUCKET_FULL),
            Some(ErrorReason::Protected) => Some(codes::PROTECTED),
            _ => None,
        };
        if let Some(code) = own_code {
            let mut problem = Self::new(code, error.detail);
            problem.0.document.reason = reason.map(ErrorReason::name);
            if code == codes::RATE_LIMITED
                && let Some(delay) = error.retry_after
            {
                problem.0.document.retry_after_ms = u64::try_from(delay.as_millis()).ok();
            }
            return problem;
        }

        let Code { status, title, .. } = codes::of(error.code);
        let retry = retry_advice(&error, status, writes);
        let document = ProblemDocument::of(error, status.as_u16(), title, retry);
        Self(Box::new(Inner { document, envelope: None, headers: HeaderMap::new() }))
    }

    /// Removes the retry advice.
    pub(super) fn without_retry(mut self) -> Self {
        self.0.document.retryable = false;
        self.0.document.retry = None;
        self
    }

    /// Adds the value that has failed a condition.
    pub(super) fn current(mut self, current: Option<EnvelopeSibling>) -> Self {
        self.0.document.current = current;
        self
    }

    pub(super) fn bad_parameter(detail: impl Into<String>) -> Self {
        Error::bad_parameter(detail).into()
    }

    pub(super) fn bad_key(detail: &str) -> Self {
        Self::new(codes::BAD_KEY, detail)
    }

    pub(super) fn bad_bucket(invalid: &InvalidBucket) -> Self {
        Self::new(codes::BAD_BUCKET, invalid.to_string())
    }

    pub(super) fn not_implemented(what: &str) -> Self {
        Error::refused(ErrorCode::NotYet, format!("{what} is not implemented yet")).into()
    }

    pub(super) fn headers_too_large(detail: String) -> Self {
        Self::new(codes::HEADERS_TOO_LARGE, detail)
    }

    /// Creates a 405 that lists the supported methods.
    pub(super) fn method_not_allowed(allow: &str) -> Self {
        Self::new(codes::METHOD_NOT_ALLOWED, format!("method not allowed; this path supports {allow}"))
            .header(header::ALLOW, allow)
    }

    /// Creates a 404 for an unknown path.
    pub(super) fn unrouted() -> Self {
        Self::new(codes::NO_SUCH_ROUTE, "nothing is served at this path")
    }

    /// Adds a response header.
    pub(super) fn header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.0.headers.insert(name, value);
        }
        self
    }

    /// Adds response headers.
    pub(super) fn headers(mut self, headers: HeaderMap) -> Self {
        self.0.headers.extend(headers);
        self
    }

    /// Merges the envelope's fields into the error body.
    pub(super) fn envelope(mut self, envelope: Explained<Envelope>) -> Self {
        self.0.document.context = None;
        self.0.envelope = Some(envelope);
        self
    }

    /// Returns the error body, for embedding in another response.
    pub(super) fn document(self) -> ProblemDocument {
        self.0.document
    }

    /// Returns the error that ends a stream, which has a code and no reason.
    pub(super) fn stream_error(self) -> ProblemDocument {
        ProblemDocument { reason: None, ..self.0.document }
    }

    pub(super) fn reason(&self) -> Option<ErrorReason> {
        self.0.document.reason.as_deref().and_then(ErrorReason::parse)
    }

    pub(super) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.0.document.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(super) fn detail(&self) -> &str {
        &self.0.document.detail
    }

    /// Builds the response. `entropy` adds jitter to `Retry-After` on 429 and 503.
    pub(super) fn into_response<B: From<Bytes>>(self, request_id: &str, entropy: &Entropy) -> Response<B> {
        let status = self.status();
        let Inner { mut document, envelope, headers } = *self.0;
        request_id.clone_into(&mut document.request_id);
        let body = serde_json::to_vec(&Body { problem: &document, envelope });
        let mut response = Response::new(B::from(body.unwrap_or_default().into()));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(wire::PROBLEM_TYPE));
        if matches!(document.status, 429 | 503) {
            let seconds = retry_after_seconds(document.retry_after_ms, entropy);
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }

    /// Renders the last response of a connection, for a request that the node does not read.
    pub(super) fn into_last_response(self) -> Vec<u8> {
        let status = self.status();
        let body = serde_json::to_string(&self.document()).unwrap_or_default();
        let retry_after = if status == StatusCode::SERVICE_UNAVAILABLE { "retry-after: 1\r\n" } else { "" };
        let headers = format!("content-type: {}\r\ncontent-length: {}\r\n", wire::PROBLEM_TYPE, body.len());
        format!("HTTP/1.1 {status}\r\n{headers}{retry_after}connection: close\r\n\r\n{body}").into_bytes()
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        Self::of(error, true)
    }
}

/// Returns how to retry a request, or `None` if that is useless or harmful.
fn retry_advice(error: &Error, status: StatusCode, writes: bool) -> Option<&'static str> {
    match error.code {
        // A retry only gets older, and a loss waits for an operator.
        _ if matches!(error.reason(), Some(ErrorReason::RetryTooOld | ErrorReason::DataLost)) => None,
        ErrorCode::ReadTimeout => Some("now"),
        // Retrying a commit is safe, because the same plan produces the same layout.
        ErrorCode::Undecided | ErrorCode::SessionUnmet => Some("later"),
        _ if writes && error.outcome == Outcome::Unknown => Some("same-idempotency-key"),
        _ if error.outcome == Outcome::Applied => None,
        ErrorCode::NotYet => None,
        ErrorCode::IdempotencyInFlight => Some("later"),
        _ => (status.is_server_error() || error.retry_after.is_some()).then_some("later"),
    }
}

/// Returns a `Retry-After` value of at least `retry_after_ms`, jittered so that clients do not all retry together.
fn retry_after_seconds(retry_after_ms: Option<u64>, entropy: &Entropy) -> u64 {
    let min = retry_after_ms.unwrap_or(0).div_ceil(1_000).max(1);
    min.saturating_add(entropy.below(min.saturating_add(2)))
}

/// A 503 rendered directly to bytes. It bypasses [`Problem`], because CPU spent on rejections is lost to admitted
/// requests.
pub(super) struct Overloaded<'a> {
    pub(super) detail: &'a str,
    /// Empty if no request ID was assigned.
    pub(super) request_id: &'a str,
    pub(super) retry_after_ms: u64,
}

/// Initial buffer capacities for the response head and body.
const HEAD: usize = 256;
const BODY: usize = 384;

impl Overloaded<'_> {
    /// Renders the HTTP/1.1 response, without a body if `to_head`. `last` adds `Connection: close`. Omits `Date`, which
    /// is optional on a 503.
    pub(super) fn render(&self, entropy: &Entropy, last: bool, to_head: bool) -> Vec<u8> {
        let Self { detail, request_id, retry_after_ms } = *self;
        let mut body = Vec::with_capacity(BODY);
        // Writing to a `Vec` cannot fail.
        body.extend_from_slice(
            br#"{"type":"urn:quorate:problem:overloaded","title":"Overloaded","status":503,"code":"overloaded","outcome":"not_applied","#,
        );
        if !request_id.is_empty() {
            let _ = write!(body, r#""request_id":"{request_id}","#);
        }
        let _ = write!(body, r#""retryable":true,"retry":"later","retry_after_ms":{retry_after_ms},"detail":"#);
        let _ = serde_json::to_writer(&mut body, detail);
        body.push(b'}');

        let mut text = Vec::with_capacity(HEAD + body.len());
        let _ = write!(
            text,
            "HTTP/1.1 503 Service Unavailable\r\ncontent-type: {}\r\ncache-control: no-store\r\nretry-after: {}\r\n\
             content-length: {}\r\n",
            wire::PROBLEM_TYPE,
            retry_after_seconds(Some(retry_after_ms), entropy),
            body.len(),
        );
        if !request_id.is_empty() {
            let _ = write!(text, "{}: {request_id}\r\n", wire::REQUEST_ID);
        }
        text.extend_from_slice(if last { b"connection: close\r\n\r\n" } else { b"\r\n" });
        if !to_head {
            text.extend_from_slice(&body);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::env::Env;

    #[test]
    fn every_error_states_whether_a_retry_is_useful() {
        let refused = |code| Error::refused(code, "");
        let busy = Error { retry_after: Some(std::time::Duration::ZERO), ..refused(ErrorCode::LayoutConflict) };
        let cases: [(Problem, bool); 12] = [
            (refused(ErrorCode::QuorumUnavailable).into(), true),
            // A transaction has locked the key.
            (refused(ErrorCode::WriteTimeout).into(), true),
            (refused(ErrorCode::DiskFull).into(), true),
            (busy.into(), true),
            (Error::origin_failure("down").into(), true),
            (Problem::new(codes::BODY_TIMEOUT, ""), true),
            (refused(ErrorCode::LayoutConflict).into(), false),
            (refused(ErrorCode::NotYet).into(), false),
            (refused(ErrorCode::DiskFull).with_reason(ErrorReason::BucketFull).into(), false),
            (refused(ErrorCode::QuorumUnavailable).with_reason(ErrorReason::DataLost).into(), false),
            (Error::retry_too_old().into(), false),
            (Problem::unrouted(), false),
        ];
        for (problem, expected) in cases {
            let body = serde_json::json!(problem.document());
            assert_eq!((body["retryable"].as_bool(), body["retry"].is_string()), (Some(expected), expected), "{body}");
        }
    }

    #[test]
    fn fast_overload_response_matches_the_regular_one() {
        let entropy = Env::real().entropy;
        let detail = "\"behind\"";
        for request_id in ["", "5f0c3a9b21de-1f"] {
            let mut error = Error::overloaded(detail);
            error.retry_after = Some(std::time::Duration::from_millis(1500));
            let usual: Response<Bytes> = Problem::from(error).into_response(request_id, &entropy);
            let refusal = Overloaded { detail, request_id, retry_after_ms: 1500 };
            let text = String::from_utf8(refusal.render(&entropy, false, false)).unwrap();
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            let json = |body: &[u8]| serde_json::from_slice::<serde_json::Value>(body).unwrap();
            assert_eq!(json(body.as_bytes()), json(usual.body()));
            assert!(head.lines().any(|line| line == format!("content-length: {}", body.len())), "{head}");
            for name in usual.headers().keys() {
                assert!(head.contains(&format!("\r\n{name}: ")), "{name} is missing: {head}");
            }
            let to_head = String::from_utf8(refusal.render(&entropy, true, true)).unwrap();
            assert!(to_head.ends_with("\r\n\r\n") && to_head.contains("\r\nconnection: close\r\n"), "{to_head}");
        }
    }
}
