//! Handlers for objects: `/v1/kv/{bucket}/{key}`.
//!
//! **A context must cover only versions the client has seen.** A response that shows one of several siblings
//! (`resolve=latest`) or none of them (HEAD, 304) therefore has no context. A 409 lists all siblings and includes their
//! context.

mod read;
mod response;
mod write;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::Full;
use hyper::body::{Body as _, Incoming};

use super::access::Caller;
use super::api::{Api, RequestStart};
use super::params::Query;
use super::problem::{Overloaded, Problem};
use super::uri::object_id;
use super::{body, codes, explain, fields, headers, negotiation};
use crate::kv::millis;
use crate::kv::{Error, wire};
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Mono, ObjectId};
use crate::server::listener::connections::Connection;

/// A response whose body is fully buffered.
pub(super) type ObjectResponse = Response<Full<Bytes>>;

const METHODS: &str = "GET, HEAD, PUT, PATCH, DELETE";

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
        let writes = is_write(&method)?;
        if !target.strip_prefix(PATH).is_some_and(is_object) {
            return None;
        }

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
        let retry_after_ms = overload.retry_after.map_or(0, millis);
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
    let (mut parts, body) = request.into_parts();
    let method = parts.method.clone();
    let expects_continue = !body.is_end_stream() && parts.headers.contains_key(header::EXPECT);

    let mut body = Some(body);
    let answer = admit_request(api, connection, &mut parts, &mut body, &mut start).await;

    if let Some(unread) = body.filter(|body| !body.is_end_stream()) {
        body::discard_unread(api, expects_continue, Body::new(unread));
    }
    api.finish(&method, start, answer)
}

/// Checks the load and the caller's rights, and then handles the read or write. Takes `body` only if it consumes it.
async fn admit_request(
    api: &Api,
    connection: &Connection,
    parts: &mut Parts,
    body: &mut Option<Incoming>,
    start: &mut RequestStart,
) -> Result<ObjectResponse, Problem> {
    api.check_head(parts)?;
    let writes = is_write(&parts.method).ok_or_else(|| Problem::method_not_allowed(METHODS))?;
    if let Err(overload) = api.node.refuse_if_behind(writes) {
        Box::pin(pace_rejection(api, connection, parts, body.take())).await;
        return Err(overload.into());
    }

    let caller = Caller::authenticate(api, parts, connection.remote, None)?;
    let allowed = match parts.method {
        Method::PATCH => fields::PATCH,
        _ if writes => fields::WRITE,
        _ => fields::READ,
    };
    let query = Query::of_request(parts.uri.query(), &parts.headers, allowed)?;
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
        let request = write::parse_write(api, &caller, id, &query, parts, start).await?;
        drop(query);
        // Boxed so that the write's state does not enlarge the future of every read, which is moved in memory.
        Box::pin(write::handle_write(api, connection, request, parts, body, start.at)).await
    } else {
        let mut request = read::parse_read(api, id, &query, parts, start)?;
        drop(query);
        read::handle_read(api, connection, &mut request, parts, start).await
    }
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

    if !expects_continue && let Some(early) = connection.rejection_delay(api.env.clock.now()) {
        connection.mark_slow_response();
        api.env.clock.sleep(early.min(max_rejection_delay(api, parts.uri.query()))).await;
    }
    connection.record_rejection(api.env.clock.now());
}

pub(super) fn accepts_envelope(headers: &HeaderMap) -> bool {
    // A stored value can have any type, so only a wildcard stands for it.
    negotiation::alternative(headers, "*/*", &[wire::ENVELOPE_TYPE]).is_some()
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
