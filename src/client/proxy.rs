//! Allowances for a reverse proxy between the client and a node.

use http::header::{SERVER, VIA};
use http::{HeaderMap, Method, StatusCode};

/// The size of the largest request body that nginx accepts by default.
pub(super) const MAX_PROXIED_BODY: usize = 1 << 20;

/// The response header by which a proxy promises that it sends no request twice.
const NO_REPEATS: (&str, &str) = ("quorate-proxy", "no-repeats");

/// Returns whether a refusal may be the answer to a proxy's repeat of a write that another node has applied (I-HONEST).
///
/// A proxy takes PUT and DELETE for idempotent, so it may send one again when the reply is lost. A node that is
/// unavailable refuses the repeat without looking for the first attempt. Without an idempotency key, the repeat can also
/// conflict with that attempt. Nodes send neither `Server` nor `Via`.
pub(super) fn may_hide_write(method: &Method, has_key: bool, status: StatusCode, headers: &HeaderMap) -> bool {
    let (name, promise) = NO_REPEATS;
    let is_proxied = headers.contains_key(SERVER) || headers.contains_key(VIA);
    let may_repeat = is_proxied && headers.get(name).is_none_or(|value| value != promise);

    let is_unavailable = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    let is_conflict = matches!(status, StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED);
    may_repeat && matches!(*method, Method::PUT | Method::DELETE) && (is_unavailable || is_conflict && !has_key)
}

/// Returns the likely remedy for an error response that is not a node's.
pub(super) fn advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        413 => "a proxy limits the size of requests, so raise that limit (client_max_body_size in nginx)",
        502..=504 => "a proxy got no reply from a node; check the nodes, and the proxy's upstreams and timeouts",
        _ => "check that the endpoint is a Quorate node",
    }
}
