//! Allowances for a reverse proxy between the client and a node.
//!
//! A proxy may send a write again when the reply is lost, and need not show itself in a header. A node that cannot serve the
//! repeat refuses it without looking for the first copy. Such a refusal therefore proves nothing, unless the response shows
//! that the request was sent once (I-HONEST).

use http::{HeaderMap, StatusCode};
use reqwest::Url;

use crate::kv::{Error, ErrorCode, InternalCause, Outcome, wire};

/// The size of the largest request body that nginx accepts by default.
pub(super) const MAX_PROXIED_BODY: usize = 1 << 20;

/// The response header by which a proxy promises that it sends no request twice.
const NO_REPEATS: (&str, &str) = ("quorate-proxy", "no-repeats");

/// Returns whether a response shows that nothing between the client and the node repeats requests.
pub(super) fn is_sent_once(endpoint: &Url, response: &HeaderMap) -> bool {
    let (name, promise) = NO_REPEATS;
    if response.get(name).is_some_and(|value| value == promise) {
        return true;
    }

    let Some(own) = response.get(wire::ADDRESS).and_then(|value| value.to_str().ok()) else { return false };
    let Some((host, port)) = endpoint.host_str().zip(endpoint.port_or_known_default()) else { return false };
    let dialled = format!("{host}:{port}");
    own.split(',').any(|address| address.trim().eq_ignore_ascii_case(&dialled))
}

/// Returns whether a node could give this error to a repeat of a write that has applied. Without an idempotency key, the repeat
/// can also conflict with the first copy.
pub(super) fn may_hide_write(status: u16, code: ErrorCode, has_key: bool) -> bool {
    let lacks_service = matches!(status, 408 | 429 | 500..) || code == ErrorCode::IdempotencyInFlight;
    lacks_service || !has_key && matches!(code, ErrorCode::PreconditionFailed | ErrorCode::TooManySiblings)
}

/// Makes the outcome of a refusal unknown, because a proxy may have sent another copy of the write.
pub(super) fn doubt(error: &mut Error) {
    if error.outcome == Outcome::NotApplied && !error.is_recorded() {
        error.outcome = Outcome::Unknown;
        error.internal_cause = Some(InternalCause::UnprovenRefusal);
    }
}

/// Returns the likely remedy for an error response that is not a node's.
pub(super) fn advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        413 => "a proxy limits the size of requests, so raise that limit (client_max_body_size in nginx)",
        502..=504 => "a proxy got no reply from a node; check the nodes, and the proxy's upstreams and timeouts",
        _ => "check that the endpoint is a Quorate node",
    }
}
