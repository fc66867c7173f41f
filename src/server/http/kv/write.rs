//! PUT, PATCH and DELETE of one object.

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use hyper::body::Incoming;

use super::response::{add_value_headers, common_headers, envelope_response, insert_explain, timing, with_headers};
use super::{ObjectResponse, accepts_envelope};
use crate::kv::admin::LARGEST_OBJECT;
use crate::kv::wire::flags::WRITE_FLAGS;
use crate::kv::wire::{self, Envelope};
use crate::kv::{Lifetime, SiblingView, WriteAnswer, WriteRequest};
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Mono, ObjectId};
use crate::server::http::access::Caller;
use crate::server::http::api::{Api, RequestStart};
use crate::server::http::explain::{Explained, Explanation};
use crate::server::http::headers::{self, Headers};
use crate::server::http::params::{self, Query};
use crate::server::http::problem::Problem;
use crate::server::http::{atomic, body, cache, codes, fields, response_size};
use crate::server::listener::body_budget::BodyReservation;
use crate::server::listener::connections::Connection;
use crate::server::listener::work_budget::WorkReservation;

/// A write whose body has not been received yet.
pub(super) struct WriteHead {
    request: WriteRequest,
    max_body: usize,
    /// Whether the caller has the read right.
    may_read: bool,
}

/// Parses the query and headers of a write, and checks the rights that they need.
pub(super) async fn parse_write(
    api: &Api,
    caller: &Caller<'_>,
    id: ObjectId,
    query: &Query<'_>,
    parts: &Parts,
    start: &mut RequestStart,
) -> Result<WriteHead, Problem> {
    let condition = if parts.headers.keys().any(|name| name.as_str().starts_with("if-")) {
        Box::pin(atomic::condition(api, caller, &id, &parts.headers)).await?
    } else {
        None
    };

    let limits = api.limits_of(&id.bucket);
    let mut options = query.write_options(&parts.headers, &limits)?;
    options.trace = start.trace(&parts.headers);
    // A client may send the same headers on every request, and a delete has no TTL.
    if parts.method == Method::DELETE && parts.headers.contains_key(fields::TTL.name) {
        options.ttl = Lifetime::UNSPECIFIED;
    }

    let stores_value = || parts.method != Method::DELETE && !headers::has_lease(&parts.headers);
    let expires_at = query.get("expires_at").map(|text| params::expires_at(text, stores_value())).transpose()?;
    let retry_age = params::retry_age(&parts.headers)?;
    let requires_cache = cache::requires_cache(&parts.headers)?;
    let mut request = WriteRequest {
        options,
        expires_at,
        condition,
        retry_age,
        requires_cache,
        lookup: params::attempt_lookup(&parts.headers)?,
        inherits_expiry: parts.method == Method::PUT && params::has_mark(&parts.headers, wire::INHERIT)?,
        ..WriteRequest::new(id, None)
    };
    for flag in WRITE_FLAGS {
        if query.flag(flag.name)? {
            (flag.set)(&mut request);
        }
    }

    atomic::authorize_write(api, caller, &request)?;
    // The request does not have its patch yet, because that is in the body.
    if parts.method == Method::PATCH {
        caller.require(Right::Read, &request.id.bucket)?;
    }

    let may_read = caller.has(Right::Read, &request.id.bucket);
    let max_body = if request.ignores_limits { LARGEST_OBJECT as usize } else { limits.max_value };
    Ok(WriteHead { request, max_body, may_read })
}

/// Receives the body of a write, and performs it. With a `Quorate-Lease` header, it reports on a load instead of writing.
pub(super) async fn handle_write(
    api: &Api,
    connection: &Connection,
    mut head: WriteHead,
    parts: &mut Parts,
    body: &mut Option<Incoming>,
    started: Mono,
) -> Result<ObjectResponse, Problem> {
    let _memory = receive_body(api, connection, &mut head, parts, body).await?;

    let headers = std::mem::take(&mut parts.headers);
    match params::header_text(&headers, wire::cache::LEASE)? {
        None => submit(api, head, headers, started).await,
        Some(lease) => {
            cache::update_lease(api, head.request, lease).await?;
            Ok(with_headers(StatusCode::NO_CONTENT, Headers::new(headers), Bytes::new()))
        }
    }
}

/// Gives a write its value or patch. Returns the memory that is reserved for them until the write ends.
async fn receive_body<'a>(
    api: &'a Api,
    connection: &Connection,
    WriteHead { request, max_body, may_read }: &mut WriteHead,
    parts: &Parts,
    body: &mut Option<Incoming>,
) -> Result<(Option<BodyReservation<'a>>, Option<WorkReservation<'a>>), Problem> {
    if parts.method == Method::DELETE {
        return Ok((None, None));
    }

    refuse_encodings(&parts.headers)?;
    let body = body.take().map_or_else(Body::empty, Body::new);
    let memory = if request.is_touch() {
        body::refuse_options(api, &parts.headers, body).await?;
        (None, None)
    } else if parts.method == Method::PATCH {
        let (update, (buffer, work)) =
            body::read_update(api, &parts.headers, body, *max_body, request.options.timeout).await?;
        request.patch = Some(update.into());
        (Some(buffer), Some(work))
    } else {
        let (bytes, buffer) = body::read_value(api, &parts.headers, body, *max_body).await?;
        request.value = Some(params::value(&parts.headers, bytes)?);
        (Some(buffer), None)
    };

    // Check again: during the upload, the token may have been revoked or the bucket may have got a backing bucket.
    let caller = Caller::authenticate(api, parts, connection.remote, None)?;
    atomic::authorize_write(api, &caller, request)?;
    *may_read = caller.has(Right::Read, &request.id.bucket);
    Ok(memory)
}

/// Submits a write to the node, and builds the response.
async fn submit(
    api: &Api,
    WriteHead { mut request, may_read, .. }: WriteHead,
    headers: HeaderMap,
    started: Mono,
) -> Result<ObjectResponse, Problem> {
    let wants_envelope = accepts_envelope(&headers);
    let id = request.id.clone();
    let has_version = atomic::is_linearizable(api, &request.id.bucket);
    if request.returns_value() {
        api.responses.check_not_full()?;
    }
    if request.retry_age.is_some() {
        request.add_delay(api.env.clock.now().since(started));
    }

    let mut answer =
        api.kv.submit(request).await.map_err(|error| atomic::write_problem(error, has_version, may_read))?;

    let mut reservation = api.responses.reservation();
    reservation.force(response_size::of_write(&answer, wants_envelope));
    let explain = Explanation::take(api, &mut answer.explain, started);
    write_response(&id, answer, wants_envelope, has_version, headers, explain)
}

/// Rejects partial and encoded bodies. The encoding is not stored, so readers would mistake the encoded bytes for the
/// value.
fn refuse_encodings(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(Problem::bad_parameter("Content-Range is not supported; send the whole value"));
    }
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => {
            let detail = "Content-Encoding is not stored; send unencoded bytes, or name the encoding in Content-Type";
            Err(Problem::new(codes::UNSUPPORTED_ENCODING, detail))
        }
        _ => Ok(()),
    }
}

fn write_response(
    id: &ObjectId,
    answer: WriteAnswer,
    wants_envelope: bool,
    has_version: bool,
    request: HeaderMap,
    explain: Option<Explanation>,
) -> Result<ObjectResponse, Problem> {
    let WriteAnswer {
        context, floor, etag, sibling_count, siblings, expires_at, replayed, superseded, counted, ..
    } = answer;
    let mut headers = common_headers(request, &floor, Some(etag), has_version, counted);
    if let Some(context) = &context {
        headers.text(headers::CONTEXT, &context.0);
    }
    if context.is_none() || sibling_count > 1 {
        headers.numbers(headers::SIBLINGS, [u64::from(sibling_count)]);
    }
    if superseded {
        headers.fixed(headers::SUPERSEDED, HeaderValue::from_static("true"));
    }
    if replayed {
        headers.fixed(headers::REPLAYED, HeaderValue::from_static("true"));
    }
    timing(&mut headers, explain.as_ref());

    let Some(siblings) = siblings else {
        insert_explain(&mut headers, explain.as_ref());
        if let Some(at) = expires_at {
            headers.expires_at(at);
        }
        return Ok(with_headers(StatusCode::NO_CONTENT, headers, Bytes::new()));
    };

    if let ([only @ SiblingView { value: Some(value), .. }], false) = (siblings.as_slice(), wants_envelope) {
        insert_explain(&mut headers, explain.as_ref());
        add_value_headers(&mut headers, only);
        return Ok(with_headers(StatusCode::OK, headers, value.bytes.clone()));
    }

    if let Some(at) = expires_at {
        headers.expires_at(at);
    }
    let body = Envelope { context, write: Some(counted), ..Envelope::new(id, Some(etag), &siblings) };
    envelope_response(headers, &siblings, &Explained { body, explain })
}
