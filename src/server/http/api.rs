//! State shared by the request handlers, and the steps common to every request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use tokio::sync::Semaphore;

use super::problem::Problem;
use super::{browsers, discovery, explain, headers};
use crate::kv::Kv;
use crate::kv::batch::{BatchSlots, MAX_BATCH_OPS};
use crate::node::Node;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::request::{CallerTrace, RequestContext};
use crate::platform::security::Security;
use crate::protocol::types::{Bucket, Mono, RequestName, Setting, Trace, TraceId};
use crate::server::listener::access::AccessControl;
use crate::server::listener::body_budget::BodyBudget;
use crate::server::listener::limits::RequestLimits;
use crate::server::listener::response_budget::{DEFAULT_LIMIT, ResponseBudget};

/// Request extension marking a target that contained `#`. hyper truncates it there, so it may name the wrong key.
#[derive(Clone, Copy)]
pub(super) struct TruncatedTarget;

/// ID and arrival time of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestStart {
    pub(super) name: RequestName,
    pub(super) at: Mono,
    /// Whether the client asked to wait for a change, in which case the duration is no latency.
    pub(super) waits: bool,
    /// Whether the request's steps are being recorded for `explain=1`.
    pub(super) explains: bool,
}

impl RequestStart {
    /// Returns the trace context from a valid `traceparent` header, or derives one from the request ID. A [`Trace`]
    /// cannot hold the `tracestate`, so this puts it into the connection's context.
    pub(super) fn trace(&self, headers: &HeaderMap) -> Option<Trace> {
        let mut given = headers::values(headers, crate::kv::wire::TRACEPARENT);
        let theirs = match (given.next(), given.next()) {
            (Some(only), None) => TraceId::of_traceparent(only.as_bytes()),
            _ => None,
        };
        if let Some(parent) = theirs {
            let state = headers::values(headers, crate::kv::wire::TRACESTATE).filter_map(|line| line.to_str().ok());
            RequestContext::update(|context| context.caller = Some(CallerTrace::new(parent, state)));
        }

        let id = theirs.or_else(|| self.name.as_trace())?;
        Some(Trace { id, request: Some(self.name) })
    }
}

/// State shared by all request handlers.
pub struct Api {
    /// The node, unless a test has replaced it with [`Api::with_kv`].
    pub(super) kv: Arc<dyn Kv>,
    pub(super) node: Node,
    pub(super) metrics: Arc<Metrics>,
    pub(super) env: Env,
    pub(super) limits: Setting<RequestLimits>,
    /// Request ID prefix: 48 random bits chosen at startup.
    boot: u64,
    requests: AtomicU64,
    pub(super) responses: Arc<ResponseBudget>,
    pub(crate) bodies: Arc<BodyBudget>,
    pub(super) batch_slots: BatchSlots,
    /// Permits for change streams.
    pub(super) streams: Arc<Semaphore>,
    pub(super) security: Arc<Security>,
    pub(super) access: AccessControl,
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api").field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl Api {
    /// Creates the handler state. `limits` can be updated while serving.
    #[must_use]
    pub fn new(node: &Node, env: Env, limits: impl Into<Setting<RequestLimits>>) -> Self {
        let metrics = node.metrics();
        let boot = env.entropy.u64() >> 16;
        Self {
            batch_slots: BatchSlots::new(2 * MAX_BATCH_OPS),
            responses: ResponseBudget::new(DEFAULT_LIMIT, env.clone(), Arc::clone(&metrics)),
            kv: Arc::new(node.clone()),
            node: node.clone(),
            metrics,
            env,
            limits: limits.into(),
            boot,
            requests: AtomicU64::new(0),
            bodies: Arc::default(),
            streams: Arc::new(Semaphore::new(super::changes::MAX_STREAMS)),
            security: node.security(),
            access: AccessControl::new(node),
        }
    }

    /// Counts responses against a budget that other listeners can share.
    pub(crate) fn with_response_budget(self, responses: Arc<ResponseBudget>) -> Self {
        Self { responses, ..self }
    }

    /// Serves objects from `kv`, so that a test can script failures and count calls.
    #[must_use]
    pub fn with_kv(self, kv: Arc<dyn Kv>) -> Self {
        Self { kv, ..self }
    }

    /// Waits until the node knows the bucket's settings. Call it before [`Self::limits_of`].
    pub(super) async fn wait_for_settings(&self, bucket: &Bucket) -> Result<(), crate::kv::Error> {
        match self.node.wait_for_settings(bucket, RequestLimits::default().timeout) {
            Some(wait) => wait.await,
            None => Ok(()),
        }
    }

    /// Returns the limits and defaults with the bucket's overrides applied.
    pub(super) fn limits_of(&self, bucket: &Bucket) -> RequestLimits {
        self.limits.get().for_bucket(&self.node, bucket)
    }

    /// Assigns a request ID and records the arrival time.
    pub(super) fn start_request(&self) -> RequestStart {
        let name = RequestName { boot: self.boot, count: self.requests.fetch_add(1, Ordering::Relaxed) };
        RequestStart { name, at: self.env.clock.now(), waits: false, explains: false }
    }

    /// Rejects a request whose target contained `#`, whose headers exceed the limits, or that is meant for another
    /// member. A head too large for the connection buffer never gets here: hyper returns a bare 431.
    pub(super) fn check_head(&self, request: &Parts) -> Result<(), Problem> {
        let Parts { headers, extensions, .. } = request;
        if extensions.get::<TruncatedTarget>().is_some() {
            return Err(Problem::bad_parameter("the request path or query contains #; encode it as %23"));
        }
        let bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        let limits = self.limits.get();
        if headers.len() <= limits.max_headers && bytes <= limits.max_header_bytes {
            return discovery::check_member(self, request);
        }
        let max = limits.max_headers;
        let max_bytes = limits.max_header_bytes;
        Err(Problem::headers_too_large(format!(
            "a request can have at most {max} headers, totalling {max_bytes} bytes"
        )))
    }

    /// Builds the final response, adds the common headers and records metrics.
    pub(super) fn finish<B: From<Bytes>>(
        &self,
        method: &Method,
        start: RequestStart,
        answer: Result<Response<B>, Problem>,
    ) -> Response<B> {
        let id = start.name.text();
        let mut response = match answer {
            Ok(response) => response,
            Err(problem) => problem.into_response(&id, &self.env.entropy),
        };

        let headers = response.headers_mut();
        if let Ok(id) = HeaderValue::from_maybe_shared(Bytes::from(id)) {
            headers.insert(headers::REQUEST_ID, id);
        }
        if start.explains {
            explain::finish(self, headers, start.at);
        }
        discovery::report_degradation(self, headers);

        headers.insert(header::CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
        // A stored value can be HTML or SVG, which must not run scripts or submit forms with this node's origin.
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
        headers
            .insert(header::CONTENT_SECURITY_POLICY, const { HeaderValue::from_static("sandbox; default-src 'none'") });
        browsers::forbid_embedding(headers);

        let method = method.as_str();
        let status = response.status().as_u16();
        if start.waits {
            self.metrics.http.record_without_latency(method, status)
        } else {
            self.metrics.http.record(method, status, self.env.clock.now().since(start.at))
        }
        response
    }
}
