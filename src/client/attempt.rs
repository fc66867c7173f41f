//! A single HTTP attempt: building the request, sending it and decoding the response.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HOST};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use reqwest::{Method, Url};

use super::retry::Failure;
use super::transport::{Connection, Transport};
use super::{is_url_safe, proxy};
use crate::kv::admin::MEMBER_HEADER;
use crate::kv::wire::{self, Envelope, ProblemDocument};
use crate::kv::{
    ContextToken, Counted, Error, ErrorCode, ErrorReason, FloorToken, Lifetime, Outcome, ReadAnswer, ReadOptions,
    RepairMode, SiblingView, Value, WriteAnswer, WriteOptions,
};
use crate::platform::env::{Clock, Moment};
#[cfg(tls)]
use crate::platform::security::tls::error::{HANDSHAKE_FAILED, TlsError};
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::types::{Mono, ObjectId, Trace};

/// The options of a request for which the bucket's settings apply, in place of the values in
/// [`ReadOptions`] or [`WriteOptions`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Inherit {
    pub(crate) r: bool,
    pub(crate) w: bool,
    pub(crate) sloppy: bool,
}

/// Response size limit. It fits an envelope of the largest object, in both base64 and text, with a margin.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Query parameters, not yet encoded.
pub(super) type Params = Vec<(&'static str, String)>;

/// A request that can be sent more than once.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: Method,
    path: String,
    query: Params,
    pub(super) headers: Vec<(String, Vec<u8>)>,
    pub(super) body: Option<Bytes>,
    /// The time for which the node may hold the request, in addition to its timeout.
    pub(super) wait: Duration,
    /// The time since an earlier call that may have applied the write.
    pub(super) retry_age: Option<Duration>,
}

/// A node's URL, with the headers that depend on the node.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) url: &'a Url,
    /// The client's token. A request's own `Authorization` header takes precedence.
    pub(super) authorization: Option<&'a HeaderValue>,
    /// The ID of the discovered member that must serve the request.
    pub(super) member: Option<&'a HeaderValue>,
}

impl<'a> Destination<'a> {
    pub(super) const fn anonymous(url: &'a Url) -> Self {
        Self { url, authorization: None, member: None }
    }
}

/// The times of one attempt of a call. They become the request's timeout and age only once it has a connection.
pub(super) struct Timing {
    /// The time at which the client gives up connecting.
    pub(super) connect_by: Mono,
    /// The time by which the node should respond.
    pub(super) deadline: Mono,
    /// Whether the request has the `timeout` parameter.
    pub(super) sends_timeout: bool,
    /// The start of the call, if an earlier attempt may have applied the write.
    pub(super) retry_since: Option<Moment>,
}

/// A successful HTTP response.
#[derive(Debug)]
pub(super) struct SuccessResponse {
    headers: HeaderMap,
    pub(super) body: Bytes,
    /// Whether the status is 304, which has no body.
    pub(super) is_not_modified: bool,
    /// Whether the status is 201.
    pub(super) is_created: bool,
    /// Whether another attempt of the same call may have been applied, or may still be.
    pub(super) other_attempt_may_apply: bool,
    /// Whether a proxy may have sent another copy of an attempt that was refused.
    pub(super) follows_unproven_refusal: bool,
    /// Whether the response to a batch shows that no proxy has repeated the request.
    pub(super) is_sent_once: bool,
}

impl Request {
    pub(super) fn new(method: Method, (path, query): (String, Params)) -> Self {
        Self { method, path, query, headers: Vec::new(), body: None, wait: Duration::ZERO, retry_age: None }
    }

    pub(super) fn header(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        self.headers.push((name.to_owned(), value.into()));
    }

    /// Tells the node that this client has just made up the idempotency keys. The age of a retry overrides that.
    pub(super) fn mark_first_attempt(&mut self) {
        let (name, first) = wire::ATTEMPT;
        self.header(name, first);
    }

    /// Returns whether this may be a write to the client API. Admin requests name their node, so no balancer moves them.
    fn may_write(&self) -> bool {
        !self.method.is_safe() && self.path.starts_with("/v1/")
    }

    /// Adds a `traceparent` header if `trace` is set.
    pub(super) fn trace(&mut self, trace: Option<Trace>) {
        if let Some(trace) = trace {
            self.header(wire::TRACEPARENT, trace.id.traceparent());
        }
    }

    /// Removes the parameters for which the bucket's settings should apply.
    pub(super) fn inheriting(mut self, Inherit { r, w, sloppy }: Inherit) -> Self {
        self.query.retain(|(name, _)| ![("r", r), ("w", w), ("sloppy", sloppy)].contains(&(*name, true)));
        self
    }

    /// Lets the node hold the request for up to `wait`.
    pub(super) fn waiting(mut self, wait: Duration) -> Self {
        self.param("wait", format!("{}ms", wait.as_millis()));
        Self { wait, ..self }
    }

    /// Sets a JSON body.
    pub(super) fn json(&mut self, document: Vec<u8>) {
        self.header("content-type", "application/json");
        self.body = Some(document.into());
    }

    pub(super) fn param(&mut self, name: &'static str, value: impl Into<String>) {
        self.query.push((name, value.into()));
    }
}

/// Returns the path for an object, with a `key_b64` parameter if the key is not safe in a URL path.
pub(super) fn object_path(resource: &str, id: &ObjectId) -> Result<(String, Params), Error> {
    let bucket = id.bucket.as_str();
    let key = id.key.as_bytes();
    if matches!(bucket, "." | "..") {
        return Err(Error::bad_parameter("buckets named . or .. cannot be addressed over HTTP"));
    }
    Ok(match std::str::from_utf8(key) {
        Ok(text) if is_url_safe(key) => (format!("/v1/{resource}/{bucket}/{text}"), Vec::new()),
        _ => (format!("/v1/{resource}/{bucket}"), vec![("key_b64", wire::to_base64(key))]),
    })
}

pub(super) fn read_request(id: &ObjectId, options: &ReadOptions) -> Result<Request, Error> {
    let mut request = Request::new(Method::GET, object_path("kv", id)?);
    request.header("accept", wire::ENVELOPE_TYPE);
    request.param("r", options.r.to_string());
    if let Some(mode) = options.repair {
        let label = match mode {
            RepairMode::Sync => "sync",
            RepairMode::Async => "async",
            RepairMode::Off => "off",
        };
        request.param("repair", label);
    }
    if !options.hedge {
        request.param("hedge", "off");
    }
    // Always sent, like the consistency level, so that bucket defaults do not override the caller's options.
    request.param("sloppy", if options.sloppy { "on" } else { "off" });
    if options.explain {
        request.param("explain", "1");
    }
    if let Some(floor) = &options.floor {
        request.header(wire::FLOOR, floor.0.as_bytes());
    }
    request.trace(options.trace);
    Ok(request)
}

pub(super) fn write_request(
    method: Method,
    id: &ObjectId,
    value: Option<Value>,
    options: &WriteOptions,
) -> Result<Request, Error> {
    let mut request = Request::new(method, object_path("kv", id)?);
    request.param("w", options.w.to_string());
    // Sent explicitly as for reads, except that level `any` conflicts with `sloppy=off`.
    if options.sloppy || options.w != Level::Any {
        request.param("sloppy", if options.sloppy { "on" } else { "off" });
    }
    if options.durable > 0 {
        request.param("durable", options.durable.to_string());
    }
    if options.explain {
        request.param("explain", "1");
    }
    if options.ttl != Lifetime::UNSPECIFIED {
        request.param("ttl", options.ttl.to_string());
    }
    if options.return_body {
        request.param("return", "body");
        request.header("accept", wire::ENVELOPE_TYPE);
    }
    if let Some(context) = &options.context {
        request.header(wire::CONTEXT, context.0.as_bytes());
    }
    if let Some(floor) = &options.floor {
        request.header(wire::FLOOR, floor.0.as_bytes());
    }
    request.trace(options.trace);
    if let Some(key) = &options.idempotency_key {
        request.header(wire::IDEMPOTENCY_KEY, key.to_vec());
    }
    let Some(Value { bytes, content_type, meta }) = value else {
        return Ok(request);
    };
    if let Some(media_type) = content_type {
        request.header("content-type", media_type);
    }
    for (name, content) in wire::meta::to_headers(&meta) {
        request.header(&name, content);
    }
    request.body = Some(bytes);
    Ok(request)
}

/// Builds the HTTP request of one attempt.
fn encode(
    Destination { url: endpoint, authorization, member }: Destination<'_>,
    request: &Request,
    timing: Option<&Timing>,
    clock: &dyn Clock,
) -> Result<http::Request<Full<Bytes>>, http::Error> {
    let mut url = endpoint.clone();
    url.set_path(&format!("{}{}", endpoint.path().trim_end_matches('/'), request.path));
    {
        let mut query = url.query_pairs_mut();
        query.extend_pairs(request.query.iter().map(|(name, value)| (*name, value.as_str())));
        if let Some(timing) = timing.filter(|timing| timing.sends_timeout) {
            let millis = timing.deadline.since(clock.now()).as_micros().div_ceil(1000);
            query.append_pair("timeout", &format!("{}ms", millis.max(1)));
        }
    }
    match url.query() {
        Some("") => url.set_query(None),
        // The URL library writes a space as `+`, which a range delete refuses.
        Some(query) if query.contains('+') => url.set_query(Some(&query.replace('+', "%20"))),
        _ => {}
    }

    let target = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    let host = url.host_str().unwrap_or_default();
    let host = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let mut builder = http::Request::builder().method(request.method.clone()).uri(target).header(HOST, host);
    // A proxy may demand the credentials in the endpoint.
    if !url.username().is_empty() || url.password().is_some() {
        let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let credentials: Vec<u8> = percent_decode_str(&credentials).collect();
        builder = builder.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
    }
    for (name, value) in &request.headers {
        builder = builder.header(name.as_str(), value.as_slice());
    }
    if let Some(called) = timing.and_then(|timing| timing.retry_since) {
        let age = request.retry_age.unwrap_or_default().saturating_add(called.elapsed(clock));
        builder = builder.header(wire::RETRY_AGE, age.as_micros().div_ceil(1000).to_string());
    }
    if let Some(member) = member {
        builder = builder.header(MEMBER_HEADER, member);
    }

    let mut built = builder.body(Full::new(request.body.clone().unwrap_or_default()))?;
    built.headers_mut().entry(ACCEPT).or_insert(const { HeaderValue::from_static("*/*") });
    if let Some(token) = authorization {
        built.headers_mut().entry(AUTHORIZATION).or_insert_with(|| token.clone());
    }
    Ok(built)
}

/// Sends a request, and returns the head of the response and its connection.
async fn exchange(
    http: &Transport,
    destination: Destination<'_>,
    request: &Request,
    timing: Option<&Timing>,
) -> Result<(http::Response<Incoming>, Connection), Failure> {
    let endpoint = destination.url;
    loop {
        let idle = http.take_idle(endpoint);
        let was_idle = idle.is_some();
        let mut connection = match idle {
            Some(connection) => connection,
            None => Box::pin(http.connect(endpoint, timing.map(|timing| timing.connect_by)))
                .await
                .map_err(|error| not_sent(endpoint, &error))?,
        };

        let built = encode(destination, request, timing, &*http.env.clock).map_err(|error| {
            Failure::Rejected(Error::bad_parameter(format!("cannot build the HTTP request: {error}")))
        })?;
        let mut error = match connection.try_send_request(built).await {
            Ok(response) => return Ok((response, connection)),
            Err(error) => error,
        };

        // hyper returns a request of which it has written nothing. A node may close an idle connection at any time.
        if error.take_message().is_none() {
            return Err(Failure::NoResponse(format!("{endpoint}: {}", error_chain(&error.into_error()))));
        }
        if !was_idle {
            return Err(not_sent(endpoint, &error.into_error()));
        }
    }
}

fn not_sent(endpoint: &Url, error: &(dyn std::error::Error + 'static)) -> Failure {
    #[cfg(tls)]
    if let Some(cause) = TlsError::find(error) {
        let error = Error::refused(ErrorCode::Unreachable, format!("{endpoint}: {HANDSHAKE_FAILED}: {cause}"));
        return Failure::NotSent(error.with_reason(ErrorReason::TlsHandshakeFailed));
    }
    Failure::NotSent(Error::refused(ErrorCode::Unreachable, format!("{endpoint}: {}", error_chain(error))))
}

/// Sends a request once. Without `timing`, the caller must limit the time.
pub(super) async fn send(
    http: &Transport,
    destination: Destination<'_>,
    request: &Request,
    timing: Option<&Timing>,
) -> Result<SuccessResponse, Failure> {
    let endpoint = destination.url;
    let (response, connection) = exchange(http, destination, request, timing).await?;

    let (http::response::Parts { status, headers, .. }, mut incoming) = response.into_parts();
    let mut body = Vec::new();
    while let Some(frame) = incoming.frame().await {
        let frame = frame.map_err(|error| Failure::NoResponse(format!("{endpoint}: {}", error_chain(&error))))?;
        let chunk = frame.into_data().unwrap_or_default();
        if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return Err(Failure::Rejected(malformed_response("the response exceeds the client's size limit")));
        }
        body.extend_from_slice(&chunk);
    }
    http.release(endpoint, connection);

    let is_sent_once = proxy::is_sent_once(endpoint, &headers);
    let is_not_modified = status == StatusCode::NOT_MODIFIED && request.query.iter().any(|(name, _)| *name == "wait");
    if status.is_success() || is_not_modified {
        return Ok(SuccessResponse {
            headers,
            body: body.into(),
            is_not_modified,
            is_created: status == StatusCode::CREATED,
            other_attempt_may_apply: false,
            follows_unproven_refusal: false,
            is_sent_once,
        });
    }

    let mut error = decode_error(status, &body);
    let has_key = request.headers.iter().any(|(name, _)| name == wire::IDEMPOTENCY_KEY);
    if request.may_write() && !is_sent_once && proxy::may_hide_write(status.as_u16(), error.code, has_key) {
        proxy::doubt(&mut error);
    }
    Err(Failure::Rejected(error))
}

/// Formats an error with its sources, which hyper's `Display` omits.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        text = format!("{text}: {inner}");
        source = inner.source();
    }
    text
}

/// Decodes an error response.
fn decode_error(status: StatusCode, body: &[u8]) -> Error {
    match serde_json::from_slice::<ProblemDocument>(body) {
        Ok(problem) => problem.error(),
        Err(_) => {
            // A proxy may have forwarded the request before timing out.
            let refused = status.is_client_error() && status != StatusCode::REQUEST_TIMEOUT;
            let outcome = if refused { Outcome::NotApplied } else { Outcome::Unknown };
            let detail = format!("got {status} without a Quorate error body; {}", proxy::advice(status));
            let error = Error::new(wire::unknown_code(status.as_u16()), outcome, detail);
            if status == StatusCode::PAYLOAD_TOO_LARGE { error.with_reason(ErrorReason::ProxySizeLimit) } else { error }
        }
    }
}

/// Returns the error for an undecodable response, whose outcome is unknown.
fn malformed_response(detail: &str) -> Error {
    Error::new(ErrorCode::Internal, Outcome::Unknown, detail)
}

pub(super) fn header<'a>(answer: &'a SuccessResponse, name: &str) -> Option<&'a str> {
    answer.headers.get(name)?.to_str().ok()
}

fn floor(answer: &SuccessResponse) -> FloorToken {
    FloorToken(header(answer, wire::FLOOR).unwrap_or_default().to_owned())
}

fn views(envelope: Envelope) -> Option<Vec<SiblingView>> {
    envelope.siblings.into_iter().map(wire::EnvelopeSibling::view).collect()
}

pub(super) fn read_answer(answer: &SuccessResponse) -> Result<ReadAnswer, Error> {
    let envelope: Envelope = serde_json::from_slice(&answer.body)
        .map_err(|error| malformed_response(&format!("invalid response body: {error}")))?;
    let etag = match &envelope.etag {
        Some(text) => {
            Some(wire::parse_etag(text).ok_or_else(|| malformed_response("the response has an invalid etag"))?)
        }
        None => None,
    };
    Ok(ReadAnswer {
        context: envelope.context.clone().ok_or_else(|| malformed_response("the response has no context"))?,
        floor: floor(answer),
        etag,
        counted: envelope.read.unwrap_or_default(),
        cache: None,
        explain: envelope.explain.clone(),
        siblings: views(envelope).ok_or_else(|| malformed_response("the response has malformed siblings"))?,
    })
}

pub(super) fn write_answer(answer: &SuccessResponse, options: &WriteOptions) -> Result<WriteAnswer, Error> {
    // The write was applied even if its response is malformed.
    let malformed = |detail: &str| Error { outcome: Outcome::Applied, ..malformed_response(detail) };
    let etag =
        header(answer, "etag").and_then(wire::parse_etag).ok_or_else(|| malformed("the response has no valid etag"))?;
    let envelope: Option<Envelope> = if options.return_body {
        Some(
            serde_json::from_slice(&answer.body)
                .map_err(|error| malformed(&format!("invalid response body: {error}")))?,
        )
    } else {
        None
    };
    let explain = match &envelope {
        Some(envelope) => envelope.explain.clone(),
        None => header(answer, wire::EXPLAIN).and_then(wire::from_base64).and_then(|json| explain(&json)),
    };
    let siblings = match envelope {
        Some(envelope) => Some(views(envelope).ok_or_else(|| malformed("the response has malformed siblings"))?),
        None => None,
    };
    Ok(WriteAnswer {
        context: header(answer, wire::CONTEXT).map(|token| ContextToken(token.to_owned())),
        floor: floor(answer),
        etag,
        sibling_count: header(answer, wire::SIBLINGS).and_then(|count| count.parse().ok()).unwrap_or(1),
        siblings,
        expires_at: header(answer, wire::EXPIRES_AT).and_then(crate::kv::wire::date::parse_rfc3339),
        replayed: answer.headers.contains_key(wire::REPLAYED),
        superseded: answer.headers.contains_key(wire::SUPERSEDED),
        counted: parse_quorum_counts(answer),
        explain,
    })
}

fn explain(json: &[u8]) -> Option<Explain> {
    serde_json::from_slice(json).ok()
}

/// Parses the quorum counts from the response headers.
fn parse_quorum_counts(answer: &SuccessResponse) -> Counted {
    let replicas = header(answer, wire::REPLICAS).unwrap_or_default();
    let mut numbers = replicas.split('/').map(|number| number.parse().unwrap_or_default());
    let mut next = || numbers.next().unwrap_or_default();
    let answered = next();
    let needed = next();
    let n = next();
    let layout = header(answer, wire::LAYOUT).and_then(|layout| layout.parse().ok()).unwrap_or_default();
    let sloppy = header(answer, wire::SLOPPY).and_then(|count| count.parse().ok()).unwrap_or_default();
    Counted { answered, needed, n, layout, sloppy }
}
