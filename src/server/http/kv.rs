//! Handlers for objects: `/v1/kv/{bucket}/{key}`.
//!
//! **A context must cover only versions the client has seen.** A response that shows one of several siblings
//! (`resolve=latest`) or none of them (HEAD, 304) therefore has no context. A 409 lists all siblings and includes their
//! context.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Body as _, Incoming};

use super::access::Caller;
use super::api::{Api, RequestStart};
use super::atomic;
use super::body;
use super::cache;
use super::codes;
use super::entity_tags::EntityTags;
use super::explain::{self, Explained, Explanation};
use super::fields;
use super::headers::{self, Headers};
use super::negotiation;
use super::params::{self, Query};
use super::problem::{Overloaded, Problem};
use super::response_size;
use super::uri::object_id;
use super::watch;
use crate::kv::admin::LARGEST_OBJECT;
use crate::kv::cache::CacheRead;
use crate::kv::wire::{self, Envelope};
use crate::kv::{
    Counted, ETag, Error, ErrorCode, FloorToken, Lifetime, ReadAnswer, SiblingView, WriteAnswer, WriteRequest,
};
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Mono, ObjectId};
use crate::server::listener::connections::Connection;

/// A response whose body is fully buffered.
pub(super) type ObjectResponse = Response<Full<Bytes>>;

const METHODS: &str = "GET, HEAD, PUT, PATCH, DELETE";
const OPAQUE: HeaderValue = HeaderValue::from_static("application/octet-stream");

const PATH: &str = "/v1/kv";

pub(super) fn is_object_path(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns whether `method` writes an object, or `None` if it is unsupported.
fn is_write(method: &Method) -> Option<bool> {
    match *method {
        Method::GET | Method::HEAD => Some(false),
        Method::PUT | Method::PATCH | Method::DELETE => Some(true),
        _ => None,
    }
}

/// An object request rejected for overload before it was fully parsed.
pub(super) struct ShedRequest {
    api: Arc<Api>,
    method: Method,
    begun: RequestStart,
    overload: Error,
}

impl ShedRequest {
    /// Returns a rejection if this is an object request and the node is too overloaded to admit it.
    pub(super) fn if_overloaded(api: &Arc<Api>, method: &str, target: &str) -> Option<Self> {
        let method = Method::from_bytes(method.as_bytes()).ok()?;
        let is_object = |rest: &str| matches!(rest.as_bytes().first(), None | Some(b'/' | b'?'));
        let writes = is_write(&method).filter(|_| target.strip_prefix(PATH).is_some_and(is_object))?;
        let overload = api.node.refuse_if_behind(writes).err()?;
        Some(Self { api: Arc::clone(api), method, begun: api.start_request(), overload })
    }

    pub(super) fn received_at(&self) -> Mono {
        self.begun.at
    }

    /// Returns the longest time this rejection may be delayed.
    pub(super) fn max_delay(&self, target: &str) -> Duration {
        max_rejection_delay(&self.api, target.split_once('?').map(|(_, query)| query))
    }

    /// Renders the raw 503 response and records it in the metrics.
    pub(super) fn render(&self) -> Vec<u8> {
        let Self { api, method, begun, overload } = self;
        api.metrics.http.record(method.as_str(), 503, api.env.clock.now().since(begun.at));
        let retry_after_ms =
            overload.retry_after.map_or(0, |after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX));
        let refusal = Overloaded { detail: &overload.detail, request_id: &begun.name.text(), retry_after_ms };
        refusal.render(&api.env.entropy, false, *method == Method::HEAD)
    }
}

/// Returns two thirds of the request's timeout, so that a delayed rejection arrives before the client gives up.
fn max_rejection_delay(api: &Api, query: Option<&str>) -> Duration {
    let usual = api.limits.get().timeout;
    Query::parse(query, &[]).and_then(|query| query.timeout(usual)).unwrap_or(usual) * 2 / 3
}

pub(super) async fn route(api: &Api, connection: &Connection, request: Request<Incoming>) -> ObjectResponse {
    let mut start = api.start_request();
    let (parts, body) = request.into_parts();
    let method = parts.method.clone();
    let expects_continue = !body.is_end_stream() && parts.headers.contains_key(header::EXPECT);
    let mut body = Some(body);
    let answer = handle_object(api, connection, parts, &mut body, &mut start).await;
    if let Some(unread) = body.filter(|body| !body.is_end_stream()) {
        body::discard_unread(api, expects_continue, Body::new(unread));
    }
    api.finish(&method, start, answer)
}

/// Handles an object request. Takes `body` only if it consumes it.
async fn handle_object(
    api: &Api,
    connection: &Connection,
    parts: Parts,
    body: &mut Option<Incoming>,
    start: &mut RequestStart,
) -> Result<ObjectResponse, Problem> {
    api.check_head(&parts)?;
    let writes = is_write(&parts.method).ok_or_else(|| Problem::method_not_allowed(METHODS))?;
    if let Err(overload) = api.node.refuse_if_behind(writes) {
        Box::pin(pace_rejection(api, connection, &parts, body.take())).await;
        return Err(overload.into());
    }
    let caller = Caller::authenticate(api, &parts, connection.remote, None)?;
    let query =
        Query::of_request(parts.uri.query(), &parts.headers, if writes { fields::WRITE } else { fields::READ })?;
    let id = object_id(parts.uri.path(), PATH, query.get("key_b64"))?;
    caller.require(if writes { Right::Write } else { Right::Read }, &id.bucket)?;
    if query.explain()? {
        explain::start(start);
    }
    // A lease lets its holder fill a cache entry.
    if headers::has_lease(&parts.headers) {
        caller.require(Right::Write, &id.bucket)?;
    }
    api.wait_for_settings(&id.bucket).await?;
    if writes {
        let condition = match parts.headers.keys().any(|name| name.as_str().starts_with("if-")) {
            true => Box::pin(atomic::condition(api, &caller, &id, &parts.headers)).await?,
            false => None,
        };
        let limits = api.limits_of(&id.bucket);
        let mut options = query.write_options(&parts.headers, &limits)?;
        options.trace = start.trace(&parts.headers);
        // A client may send the same headers on every request, and a delete has no TTL.
        if parts.method == Method::DELETE && parts.headers.contains_key(fields::TTL.name) {
            options.ttl = Lifetime::Unsaid;
        }
        let stores_value = || parts.method != Method::DELETE && !headers::has_lease(&parts.headers);
        let expires_at = query.get("expires_at").map(|text| params::expires_at(text, stores_value())).transpose()?;
        let ignores_limits = query.boolean("ignore_limits")?.unwrap_or(false);
        let retry_age = params::retry_age(&parts.headers)?;
        let requires_cache = cache::requires_cache(&parts.headers)?;
        let request = WriteRequest {
            options,
            expires_at,
            condition,
            retry_age,
            ignores_limits,
            requires_cache,
            ..WriteRequest::delete(id)
        };
        atomic::authorize_write(api, &caller, &request)?;
        // The request does not have its patch yet, because that is in the body.
        if parts.method == Method::PATCH {
            caller.require(Right::Read, &request.id.bucket)?;
        }
        let max = if ignores_limits { LARGEST_OBJECT as usize } else { limits.max_value };
        // Boxed so that the write's state does not enlarge the future of every read, which is moved in memory.
        return Box::pin(write(api, connection, request, parts, (body, max), start.at)).await;
    }
    let (mut options, latest) =
        (query.read_options(&parts.headers, &cache::read_limits(api, &id.bucket))?, query.resolve_latest()?);
    options.trace = start.trace(&parts.headers);
    let wait = query.wait()?;
    drop(query);
    let mut continuation = None;
    if let Some(wait) = wait {
        start.waits = true;
        let waiting = connection.begin_wait(!wait.is_zero());
        continuation = Box::pin(watch::wait_for_key(api, &id, &parts.headers, wait, &mut options)).await?;
        drop(waiting);
        // The token may have been revoked during the wait.
        Caller::authenticate(api, &parts, connection.remote, None)?.require(Right::Read, &id.bucket)?;
    }
    let (head, envelope) = (parts.method == Method::HEAD, accepts_envelope(&parts.headers));
    let has_version = atomic::is_linearizable(api, &id.bucket);
    let show = ReadFormat { head, latest, envelope, has_version, has_waited: wait.is_some() };
    let headers = parts.headers;
    let size = |answer: &ReadAnswer| {
        let unchanged = || answer.etag.is_some_and(|etag| matches_etag(&headers, &header::IF_NONE_MATCH, etag));
        let has_no_body = show.head || (answer.siblings.len() == 1 && unchanged());
        if has_no_body { 0 } else { response_size::of_object(&answer.siblings, show.envelope) }
    };
    let read = cache::read(api, &id, &options, &headers, size).await;
    drop(continuation);
    let (mut read, _reservation) = read?;
    let explain = Explanation::take(api, &mut read.answer.explain, start.at);
    read_response(&id, read, show, headers, explain)
}

/// Discards the body of a request rejected for overload and paces the response. Most such requests are handled earlier,
/// in `shed`.
async fn pace_rejection(api: &Api, connection: &Connection, parts: &Parts, body: Option<Incoming>) {
    let body = body.filter(|body| !body.is_end_stream());
    // Do not delay with `Expect: 100-continue`: the client would send the body anyway and miss the response.
    let expects_continue = body.is_some() && parts.headers.contains_key(header::EXPECT);
    if let Some(body) = body {
        body::discard_unread(api, expects_continue, Body::new(body));
    }
    if let Some(early) = connection.rejection_delay(api.env.clock.now()).filter(|_| !expects_continue) {
        connection.mark_slow_response();
        api.env.clock.sleep(early.min(max_rejection_delay(api, parts.uri.query()))).await;
    }
    connection.record_rejection(api.env.clock.now());
}

async fn write(
    api: &Api,
    connection: &Connection,
    mut request: WriteRequest,
    parts: Parts,
    (body, max): (&mut Option<Incoming>, usize),
    started: Mono,
) -> Result<ObjectResponse, Problem> {
    let wants_envelope = accepts_envelope(&parts.headers);
    let mut _body_memory = None;
    if parts.method != Method::DELETE {
        refuse_encodings(&parts.headers)?;
        let body = body.take().map_or_else(Body::empty, Body::new);
        if parts.method == Method::PATCH {
            let (update, reservation) = body::read_update(api, &parts.headers, body, max).await?;
            (request.patch, _body_memory) = (Some(update.into()), Some(reservation));
        } else {
            let (bytes, reservation) = body::read_value(api, &parts.headers, body, max).await?;
            (request.value, _body_memory) = (Some(params::value(&parts.headers, bytes)?), Some(reservation));
        }
        // Check again: during the upload, the token may have been revoked or the bucket may have got a backing bucket.
        atomic::authorize_write(api, &Caller::authenticate(api, &parts, connection.remote, None)?, &request)?;
    }
    let headers = parts.headers;
    if let Some(lease) = params::header_text(&headers, wire::cache::LEASE)? {
        if request.patch.is_some() {
            return Err(Problem::bad_parameter("Quorate-Lease does not apply to PATCH; remove it"));
        }
        cache::update_lease(api, request.id, lease, request.value, request.options.ttl).await?;
        return Ok(with_headers(StatusCode::NO_CONTENT, Headers::new(headers), Bytes::new()));
    }
    let (id, has_version) = (request.id.clone(), atomic::is_linearizable(api, &request.id.bucket));
    if request.returns_value() {
        api.responses.check_not_full()?;
    }
    if request.retry_age.is_some() {
        request.add_delay(api.env.clock.now().since(started));
    }
    let mut answer = api.kv.submit(request).await.map_err(|error| atomic::write_problem(error, has_version))?;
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

pub(super) fn accepts_envelope(headers: &HeaderMap) -> bool {
    // A stored value can have any type, so only a wildcard stands for it.
    negotiation::alternative(headers, "*/*", &[wire::ENVELOPE_TYPE]).is_some()
}

/// The form of read response that the client requested.
struct ReadFormat {
    head: bool,
    latest: bool,
    envelope: bool,
    /// Whether the ETag is a version.
    has_version: bool,
    has_waited: bool,
}

fn read_response(
    id: &ObjectId,
    read: CacheRead,
    show: ReadFormat,
    request: HeaderMap,
    explain: Option<Explanation>,
) -> Result<ObjectResponse, Problem> {
    let CacheRead { answer, status, lease } = read;
    // A wait that ends without a change gets 304 even if a plain read would get 404 or 409.
    let is_wait_over = show.has_waited && watch::is_unchanged(&request, &answer);
    let ReadAnswer { siblings, context, floor, etag, counted, explain: _ } = answer;
    if let Err(problem) = check_if_match(id, &request, etag.filter(|_| !siblings.is_empty())) {
        let mut headers = Headers::new(request);
        cache::add_headers(&mut headers, status, lease);
        return Err(problem.headers(headers.finish()));
    }
    let unchanged = !show.has_waited && etag.is_some_and(|etag| matches_etag(&request, &header::IF_NONE_MATCH, etag));
    let mut headers = common_headers(request, &floor, etag, show.has_version, counted);
    cache::add_headers(&mut headers, status, lease);
    if siblings.len() > 1 {
        headers.numbers(headers::SIBLINGS, [siblings.len() as u64]);
    }
    timing(&mut headers, explain.as_ref());
    if is_wait_over {
        return Ok(with_headers(StatusCode::NOT_MODIFIED, headers, Bytes::new()));
    }
    // A HEAD response cannot list siblings, so it gets no context if there are several.
    let show_context = |headers: &mut Headers| {
        if siblings.len() <= 1 || !show.head {
            headers.text(headers::CONTEXT, &context.0);
        }
    };
    let envelope = |explain| Explained {
        body: Envelope { context: Some(context.clone()), read: Some(counted), ..Envelope::new(id, etag, &siblings) },
        explain,
    };
    let chosen = match siblings.as_slice() {
        _ if show.envelope => None,
        [] => {
            show_context(&mut headers);
            insert_explain(&mut headers, explain.as_ref());
            return Err(not_found(format!("{id} has no value")).headers(headers.finish()));
        }
        // The newest sibling is a tombstone, so the object counts as deleted. An older value would be a guess.
        [SiblingView { value: None, .. }, ..] if show.latest => {
            insert_explain(&mut headers, explain.as_ref());
            let detail = format!(
                "{id} has {} siblings and the latest is a delete; read without resolve=latest to see the others",
                siblings.len()
            );
            // A 404 includes a context, so like a 409 it must list every sibling that the context covers.
            show_context(&mut headers);
            return Err(not_found(detail).headers(headers.finish()).envelope(envelope(explain)));
        }
        [only] => Some(only),
        [latest, ..] if show.latest => Some(latest),
        all => {
            show_context(&mut headers);
            let problem = siblings_conflict(id, all.len(), ", or read with ?resolve=latest to take the latest value");
            return Err(problem.headers(headers.finish()).envelope(envelope(explain)));
        }
    };
    // No context: knowing the ETag does not prove the client saw the siblings. If it did, it already has their context.
    if unchanged {
        return Ok(with_headers(StatusCode::NOT_MODIFIED, headers, Bytes::new()));
    }
    match chosen.and_then(|sibling| Some((sibling, sibling.value.as_ref()?))) {
        Some((sibling, value)) => {
            if siblings.len() == 1 {
                show_context(&mut headers);
            }
            insert_explain(&mut headers, explain.as_ref());
            add_value_headers(&mut headers, sibling);
            // Siblings share one buffer, which a slice would keep in memory until the response is sent.
            let body = if siblings.len() == 1 { value.bytes.clone() } else { Bytes::copy_from_slice(&value.bytes) };
            Ok(with_headers(StatusCode::OK, headers, body))
        }
        None => {
            show_context(&mut headers);
            envelope_response(headers, &siblings, &envelope(explain))
        }
    }
}

/// Builds the 409 for a read that found several siblings. `fallback` is optional text suggesting an alternative.
pub(super) fn siblings_conflict(id: &ObjectId, count: usize, fallback: &str) -> Problem {
    let detail = format!(
        "{id} has {count} siblings: write with this context to resolve them{fallback}; in a bucket with \
         blind_writes=overwrite a write without a context also resolves them"
    );
    Problem::new(codes::SIBLINGS, detail)
}

pub(super) fn not_found(detail: String) -> Problem {
    Problem::new(codes::NOT_FOUND, detail)
}

fn write_response(
    id: &ObjectId,
    answer: WriteAnswer,
    wants_envelope: bool,
    has_version: bool,
    request: HeaderMap,
    explain: Option<Explanation>,
) -> Result<ObjectResponse, Problem> {
    let WriteAnswer { context, floor, etag, sibling_count, siblings, expires_at, replayed, counted, explain: _ } =
        answer;
    let mut headers = common_headers(request, &floor, Some(etag), has_version, counted);
    if let Some(context) = &context {
        headers.text(headers::CONTEXT, &context.0);
    }
    if context.is_none() || sibling_count > 1 {
        headers.numbers(headers::SIBLINGS, [u64::from(sibling_count)]);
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

fn envelope_response(
    mut headers: Headers,
    siblings: &[SiblingView],
    envelope: &Explained<Envelope>,
) -> Result<ObjectResponse, Problem> {
    if let Some(last) = siblings.iter().map(|sibling| sibling.written_at).max() {
        headers.last_modified(last);
    }
    let mut response = super::route_table::json::<Full<Bytes>>(envelope)?;
    headers.fixed(header::CONTENT_TYPE, HeaderValue::from_static(wire::ENVELOPE_TYPE));
    *response.headers_mut() = headers.finish();
    Ok(response)
}

fn with_headers(status: StatusCode, headers: Headers, body: Bytes) -> ObjectResponse {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers.finish();
    response
}

/// Builds the headers common to all object responses, reusing the allocation of the `request` map.
fn common_headers(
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
fn timing(headers: &mut Headers, explain: Option<&Explanation>) {
    if let Some(explain) = explain {
        headers.timing(explain.time.as_micros());
    }
}

/// Adds the per-replica trace as a header, for responses without an envelope.
fn insert_explain(headers: &mut Headers, explain: Option<&Explanation>) {
    if let Some(json) = explain.and_then(|explain| serde_json::to_vec(explain).ok()) {
        headers.text(headers::EXPLAIN, &wire::to_base64(&json));
    }
}

/// Adds the content type, timestamps and metadata of a value returned as raw bytes.
fn add_value_headers(headers: &mut Headers, sibling: &SiblingView) {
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
    for (name, content) in &value.meta {
        if let Ok(name) = HeaderName::try_from(format!("{}{name}", wire::META_PREFIX)) {
            headers.text(name, content);
        }
    }
}

/// Fails a read with `If-Match` unless the object has a value and one of the given ETags.
fn check_if_match(id: &ObjectId, request: &HeaderMap, etag: Option<ETag>) -> Result<(), Problem> {
    if !request.contains_key(header::IF_MATCH)
        || etag.is_some_and(|etag| matches_etag(request, &header::IF_MATCH, etag))
    {
        return Ok(());
    }
    let state = etag.map_or_else(|| "no value".to_owned(), |etag| format!("the ETag \"{etag}\""));
    let detail = format!("If-Match does not hold: {id} has {state}");
    Err(Problem::of_read(Error::refused(ErrorCode::PreconditionFailed, detail)))
}

fn matches_etag(request: &HeaderMap, name: &HeaderName, etag: ETag) -> bool {
    EntityTags::of(request, name).is_some_and(|tags| tags.matches(Some(etag)))
}
