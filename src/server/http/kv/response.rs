//! The parts that the responses to reads and writes share.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::Full;

use super::ObjectResponse;
use crate::kv::wire::{self, Envelope};
use crate::kv::{Counted, ETag, FloorToken, SiblingView};
use crate::server::http::explain::{Explained, Explanation};
use crate::server::http::headers::{self, Headers};
use crate::server::http::problem::Problem;
use crate::server::http::route_table;

const OPAQUE: HeaderValue = HeaderValue::from_static("application/octet-stream");

pub(super) fn envelope_response(
    mut headers: Headers,
    siblings: &[SiblingView],
    envelope: &Explained<Envelope>,
) -> Result<ObjectResponse, Problem> {
    if let Some(last) = siblings.iter().map(|sibling| sibling.written_at).max() {
        headers.last_modified(last);
    }

    let mut response = route_table::json::<Full<Bytes>>(envelope)?;
    headers.fixed(header::CONTENT_TYPE, HeaderValue::from_static(wire::ENVELOPE_TYPE));
    *response.headers_mut() = headers.finish();
    Ok(response)
}

pub(super) fn with_headers(status: StatusCode, headers: Headers, body: Bytes) -> ObjectResponse {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers.finish();
    response
}

/// Builds the headers common to all object responses, reusing the allocation of the `request` map.
pub(super) fn common_headers(
    request: HeaderMap,
    floor: &FloorToken,
    etag: Option<ETag>,
    has_version: bool,
    counted: Counted,
) -> Headers {
    let mut headers = Headers::new(request);
    headers.text(headers::FLOOR, &floor.0);
    if let Some(etag) = etag {
        headers.etag(etag);
        if has_version {
            headers.version(etag);
        }
    }

    let Counted { answered, needed, n, layout, sloppy } = counted;
    headers.numbers(headers::REPLICAS, [answered, needed, n].map(u64::from));
    headers.numbers(headers::LAYOUT, [layout]);
    if sloppy > 0 {
        headers.numbers(headers::SLOPPY, [sloppy.into()]);
    }
    headers
}

/// Adds `Server-Timing` for `explain=1`.
pub(super) fn timing(headers: &mut Headers, explain: Option<&Explanation>) {
    if let Some(explain) = explain {
        headers.timing(explain.time.as_micros());
    }
}

/// Adds the per-replica trace as a header, for responses without an envelope.
pub(super) fn insert_explain(headers: &mut Headers, explain: Option<&Explanation>) {
    if let Some(json) = explain.and_then(|explain| serde_json::to_vec(explain).ok()) {
        headers.text(headers::EXPLAIN, &wire::to_base64(&json));
    }
}

/// Adds the content type, timestamps and metadata of a value returned as raw bytes.
pub(super) fn add_value_headers(headers: &mut Headers, sibling: &SiblingView) {
    headers.last_modified(sibling.written_at);
    if let Some(at) = sibling.expires_at {
        headers.expires_at(at);
    }
    headers.fixed(header::CONTENT_TYPE, OPAQUE);

    let Some(value) = &sibling.value else {
        return;
    };
    if let Some(media_type) = &value.content_type {
        headers.text(header::CONTENT_TYPE, media_type);
    }
    for (name, content) in wire::meta::to_headers(&value.meta) {
        if let Ok(name) = HeaderName::try_from(name) {
            headers.text(name, &content);
        }
    }
}
