//! The HTTP client: a [`Kv`] backed by a remote cluster.
//!
//! The client fails over between endpoints when that is safe: the request was definitely not applied, is a read, or has
//! an idempotency key. By default it generates a key for every write. If any attempt has an unknown outcome, so does a
//! failed call (I-HONEST). The call's timeout covers all attempts and backoff, and the remaining time is sent to the
//! node.
//!
//! If an endpoint has not responded after half the time, the next is tried. A read stays open on the first endpoint. A
//! write is limited to that half, because two nodes coordinating it at once could each create a version. Endpoints are
//! ordered by health and latency.
//!
//! Keys that are not URL-safe are sent as `key_b64`, since URL libraries collapse `.`, `..` and even `%2e%2e`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error as ThisError;

use crate::env::{BoxFuture, Env};
use crate::kv::admin::layouts::{
    AbortRequest, CommitRequest, ForceRequest, LayoutChangeStarted, LayoutView, OperationView, PlanRequest, PlanView,
    SkipRequest,
};
use crate::kv::admin::{
    DrainView, FaultRequest, FaultsView, HintsView, HintsWaited, Members, Owners, RegionsView, RepairBegun,
    RepairRequest, RingView, SnapshotBegun, SnapshotRequest, SnapshotsView, StalenessView, Status, TombstonesView,
    WorkerCommand, WorkerView, WorkersView,
};
use crate::kv::cache::CacheKv;
use crate::kv::wire::date;
use crate::kv::{
    BucketDefaults, Condition, Error, ErrorCode, KeyPage, Kv, ListOptions, Outcome, Patch, ReadAnswer, ReadOptions,
    WriteAnswer, WriteRequest, writes_through_submit,
};
use crate::types::{Bucket, Mono, ObjectId, Wall, parse};

mod attempt;
mod batch;
mod buckets;
pub(crate) mod builder;
mod cache;
mod compat;
mod handle;
mod health;
mod identity;
mod inherit;
mod lists;
mod retry;

use attempt::{Request, SuccessResponse};
pub use builder::{ClientBuildError, ClientBuilder};
use health::Health;
pub(crate) use inherit::Inherit;
#[cfg(feature = "cli")]
pub(crate) use retry::is_transient;
use retry::{Failure, Retry, RetryDecision};

/// Extra time to wait for a response beyond the timeout sent to the node.
const GRACE: Duration = Duration::from_millis(250);
/// Longest request timeout a node accepts.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);

/// Characters to percent-encode in worker and snapshot names.
const PATH_SEGMENT_ESCAPES: AsciiSet = NON_ALPHANUMERIC.remove(b'-');

/// Endpoints and retry settings of a [`Client`].
#[derive(Clone, PartialEq, Eq)]
pub struct ClientConfig {
    /// Client API URLs (`http://host:port`), nearest first. The client sticks to one that responds and temporarily
    /// avoids failed or slow ones.
    ///
    /// A path, as in `http://proxy/db`, is kept as the prefix of every request.
    pub endpoints: Vec<String>,
    /// Admin API URLs, for methods such as [`Client::status`]. They are tried in order.
    pub admin_endpoints: Vec<String>,
    /// Bearer token for the admin API.
    pub admin_token: Option<String>,
    /// Timeout for admin status queries.
    pub admin_timeout: Duration,
    /// Maximum number of attempts per call.
    pub max_attempts: u32,
    /// Initial backoff once every endpoint has been tried. Doubles each round, with full jitter.
    pub backoff: Duration,
    /// Upper bound for the backoff.
    pub max_backoff: Duration,
    /// Whether to generate an idempotency key for writes that have none.
    pub idempotent: bool,
}

impl std::fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientConfig")
            .field("endpoints", &self.endpoints)
            .field("admin_endpoints", &self.admin_endpoints)
            .field("admin_token", &self.admin_token.as_ref().map(|_| "…"))
            .field("max_attempts", &self.max_attempts)
            .field("idempotent", &self.idempotent)
            .finish_non_exhaustive()
    }
}

impl ClientConfig {
    /// Creates a configuration with these endpoints and default settings.
    #[must_use]
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            admin_endpoints: Vec::new(),
            admin_token: None,
            admin_timeout: Duration::from_secs(1),
            max_attempts: 8,
            backoff: Duration::from_millis(20),
            max_backoff: Duration::from_secs(1),
            idempotent: true,
        }
    }
}

/// Error from creating a [`Client`].
#[derive(Debug, ThisError)]
pub enum ClientError {
    /// No endpoint was given.
    #[error("a client needs at least one endpoint, such as http://127.0.0.1:7400")]
    NoEndpoint,
    /// An endpoint is not of the form `http://host:port` or `http://host:port/prefix`.
    #[error("invalid endpoint {0:?}; expected http://host:port or, with TLS, https://host:port, and optionally a path")]
    BadEndpoint(String),
    /// The HTTP library could not be started.
    #[error("cannot create the HTTP client: {0}")]
    Http(#[from] reqwest::Error),
}

/// A client of a cluster. Clones share connections.
#[derive(Clone)]
pub struct Client(Arc<Inner>, Inherit);

struct Inner {
    http: reqwest::Client,
    endpoints: Vec<Url>,
    admin: Vec<Url>,
    config: ClientConfig,
    health: Health,
    expected: OnceLock<identity::ExpectedMember>,
    env: Env,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.0.config.endpoints).finish_non_exhaustive()
    }
}

fn parse_endpoints(texts: &[String]) -> Result<Vec<Url>, ClientError> {
    let supported = |scheme: &str| scheme == "http" || (cfg!(feature = "tls") && scheme == "https");
    let parse = |text: &String| {
        let url =
            Url::parse(&parse::endpoint(text)).ok().filter(|url| supported(url.scheme()) && url.query().is_none());
        url.ok_or_else(|| ClientError::BadEndpoint(text.clone()))
    };
    texts.iter().map(parse).collect()
}

impl Client {
    /// Creates a client without connecting. `env` supplies the clock, and randomness for idempotency keys and backoff.
    pub fn new(config: ClientConfig, env: Env) -> Result<Self, ClientError> {
        let http = builder::http_builder(&config);
        Self::with_http(config, env, http)
    }

    fn with_http(config: ClientConfig, env: Env, http: reqwest::ClientBuilder) -> Result<Self, ClientError> {
        let (nodes, admin) = (parse_endpoints(&config.endpoints)?, parse_endpoints(&config.admin_endpoints)?);
        if nodes.is_empty() {
            return Err(ClientError::NoEndpoint);
        }
        let http = http
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .pool_idle_timeout(Duration::from_secs(20))
            .connect_timeout(Duration::from_secs(1))
            .tcp_nodelay(true)
            .build()?;
        let health = Health::new(nodes.len(), env.clock.now());
        Ok(Self(
            Arc::new(Inner { http, endpoints: nodes, admin, config, health, expected: OnceLock::new(), env }),
            Inherit::default(),
        ))
    }

    /// Returns a client on the same connections whose reads, writes and batches leave some options to the bucket.
    #[cfg(feature = "cli")]
    pub(crate) fn inheriting(&self, inherit: Inherit) -> Self {
        Self(Arc::clone(&self.0), inherit)
    }

    /// Returns the replicas of an object.
    pub async fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        let request = Request::new(Method::GET, attempt::object_path("owners", id)?);
        self.fetch_json(&self.0.endpoints, request).await
    }

    /// Returns the cluster status as seen by the first admin endpoint that responds.
    pub async fn status(&self) -> Result<Status, Error> {
        self.admin_get("/admin/status").await
    }

    /// Returns the members as seen by the first admin endpoint that responds.
    pub async fn members(&self) -> Result<Members, Error> {
        self.admin_get("/admin/members").await
    }

    /// Returns the metrics text of the first admin endpoint that responds.
    pub async fn metrics(&self) -> Result<String, Error> {
        let request = self.admin_request(Method::GET, "/metrics")?;
        let answer = self.execute(&self.0.admin, request, self.0.config.admin_timeout, true, false).await?;
        String::from_utf8(answer.body.into())
            .map_err(|_| Error::refused(ErrorCode::Unexpected, "the metrics response is not valid UTF-8"))
    }

    /// Returns the partition placement as seen by the first admin endpoint that responds.
    pub async fn ring(&self) -> Result<RingView, Error> {
        self.admin_get("/admin/ring").await
    }

    /// Returns the known layouts and each member's progress.
    pub async fn layout(&self) -> Result<LayoutView, Error> {
        self.admin_get("/admin/layout").await
    }

    /// Plans a layout change without applying it. The first admin endpoint that responds caches the plan.
    pub async fn plan_layout(&self, request: &PlanRequest) -> Result<PlanView, Error> {
        self.admin_post("/admin/layout/plans", request, true).await
    }

    /// Commits a plan on the node that cached it.
    pub async fn commit_layout(&self, plan: &str, request: CommitRequest) -> Result<LayoutChangeStarted, Error> {
        let path = format!("/admin/layout/plans/{plan}/commit");
        self.try_each_admin(async |admin| self.admin_post_to(admin, &path, &request, false).await).await
    }

    /// Removes permanently dead members.
    pub async fn skip_members(&self, request: &SkipRequest) -> Result<LayoutChangeStarted, Error> {
        self.admin_post("/admin/layout/skip", request, false).await
    }

    /// Aborts the layout change in progress.
    pub async fn abort_layout(&self, request: &AbortRequest) -> Result<LayoutChangeStarted, Error> {
        self.admin_post("/admin/layout/abort", request, false).await
    }

    /// Removes lost members without consensus; see [`LayoutAdmin::force`](crate::kv::admin::LayoutAdmin::force).
    pub async fn force_layout(&self, request: &ForceRequest) -> Result<LayoutChangeStarted, Error> {
        self.admin_post("/admin/layout/force", request, false).await
    }

    /// Returns the progress of a layout change, repair or snapshot from the first admin endpoint that knows it.
    pub async fn operation(&self, id: &str) -> Result<OperationView, Error> {
        let path = format!("/admin/operations/{id}");
        self.try_each_admin(async |admin| self.fetch_json(admin, self.admin_request(Method::GET, &path)?).await).await
    }

    /// Returns the hints pending on the first admin endpoint that responds.
    pub async fn hints(&self) -> Result<HintsView, Error> {
        self.admin_get("/admin/hints").await
    }

    /// Waits up to `timeout` (at most 30 s) for the first responding admin endpoint to replay the hints it stored up to
    /// `until` (default: now). Pass the returned cutoff to keep waiting for the same hints.
    pub async fn wait_for_hints(&self, timeout: Duration, until: Option<Wall>) -> Result<HintsWaited, Error> {
        let timeout = timeout.clamp(Duration::from_millis(1), MAX_TIMEOUT);
        let mut request = self.admin_request(Method::POST, "/admin/hints/wait")?;
        request.param("timeout", format!("{}ms", timeout.as_millis().max(1)));
        if let Some(Wall(until)) = until {
            request.param("until", until.to_string());
        }
        decode_json(&self.execute(&self.0.admin, request, MAX_TIMEOUT, true, false).await?)
    }

    /// Returns the tombstone GC backlog of the first admin endpoint that responds.
    pub async fn tombstones(&self) -> Result<TombstonesView, Error> {
        self.admin_get("/admin/tombstones").await
    }

    /// Returns the regions as seen by the first admin endpoint that responds.
    pub async fn regions(&self) -> Result<RegionsView, Error> {
        self.admin_get("/admin/regions").await
    }

    /// Returns the staleness samples of the first admin endpoint that responds.
    pub async fn staleness(&self) -> Result<StalenessView, Error> {
        self.admin_get("/admin/staleness").await
    }

    /// Lists the background workers of the first admin endpoint that responds.
    pub async fn workers(&self) -> Result<WorkersView, Error> {
        self.admin_get("/admin/workers").await
    }

    /// Pauses, resumes or triggers a worker on the first admin endpoint that responds.
    pub async fn control_worker(&self, name: &str, command: WorkerCommand) -> Result<WorkerView, Error> {
        let name = utf8_percent_encode(name, &PATH_SEGMENT_ESCAPES);
        let request = self.admin_request(Method::POST, &format!("/admin/workers/{name}/{}", command.as_str()))?;
        self.fetch_json(&self.0.admin, request).await
    }

    /// Returns the drain progress of the first admin endpoint that responds.
    pub async fn drain_view(&self) -> Result<DrainView, Error> {
        self.admin_get("/admin/drain").await
    }

    /// Starts or stops draining the node at the first admin endpoint.
    pub async fn set_draining(&self, drains: bool) -> Result<DrainView, Error> {
        let method = if drains { Method::POST } else { Method::DELETE };
        let request = self.admin_request(method, "/admin/drain")?;
        // No failover, which would drain the wrong node.
        self.fetch_json(&self.0.admin[..1], request).await
    }

    /// Lists the injected faults of the first admin endpoint that responds.
    pub async fn faults(&self) -> Result<FaultsView, Error> {
        self.admin_get("/admin/faults").await
    }

    /// Injects or clears a fault through the first admin endpoint that responds.
    pub async fn set_fault(&self, request: &FaultRequest) -> Result<FaultsView, Error> {
        self.admin_post("/admin/faults", request, true).await
    }

    /// Starts an anti-entropy repair on the first admin endpoint that responds. Poll it with [`Client::operation`].
    pub async fn begin_repair(&self, request: &RepairRequest) -> Result<RepairBegun, Error> {
        self.admin_post("/admin/repairs", request, false).await
    }

    /// Starts a cluster snapshot through the first admin endpoint that responds. Poll it with [`Client::operation`].
    pub async fn begin_snapshot(&self, request: &SnapshotRequest) -> Result<SnapshotBegun, Error> {
        self.admin_post("/admin/snapshots", request, false).await
    }

    /// Lists the snapshots on all members.
    pub async fn snapshots(&self) -> Result<SnapshotsView, Error> {
        let request = self.admin_request(Method::GET, "/admin/snapshots")?;
        decode_json(&self.execute(&self.0.admin, request, MAX_TIMEOUT, true, false).await?)
    }

    /// Removes a snapshot from all members and returns the remaining ones.
    pub async fn remove_snapshot(&self, name: &str) -> Result<SnapshotsView, Error> {
        let name = utf8_percent_encode(name, &PATH_SEGMENT_ESCAPES);
        let request = self.admin_request(Method::DELETE, &format!("/admin/snapshots/{name}"))?;
        decode_json(&self.execute(&self.0.admin, request, MAX_TIMEOUT, true, false).await?)
    }

    async fn admin_get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = self.admin_request(Method::GET, path)?;
        self.fetch_json(&self.0.admin, request).await
    }

    /// Tries each admin endpoint for a plan or operation that only one node may know. Returns `not_known` only if every
    /// endpoint reports it, and otherwise prefers an error with an unknown outcome.
    async fn try_each_admin<T>(&self, operation: impl AsyncFn(&[Url]) -> Result<T, Error>) -> Result<T, Error> {
        let mut best: Option<Error> = None;
        for admin in self.0.admin.chunks(1) {
            match operation(admin).await {
                Err(error)
                    if matches!(error.code, ErrorCode::NotKnown | ErrorCode::NotServing | ErrorCode::Unreachable) =>
                {
                    let is_more_informative = |best: &Error| {
                        error.code != ErrorCode::NotKnown
                            && (best.code == ErrorCode::NotKnown || error.outcome > best.outcome)
                    };
                    if best.as_ref().is_none_or(is_more_informative) {
                        best = Some(error);
                    }
                }
                done => return done,
            }
        }
        Err(best.unwrap_or_else(no_admin_endpoint))
    }

    /// Posts a JSON body to the admin API. `safe` means the request is idempotent and can be retried.
    async fn admin_post<T: DeserializeOwned>(
        &self,
        path: &str,
        document: &impl Serialize,
        safe: bool,
    ) -> Result<T, Error> {
        self.admin_post_to(&self.0.admin, path, document, safe).await
    }

    async fn admin_post_to<T: DeserializeOwned>(
        &self,
        endpoints: &[Url],
        path: &str,
        document: &impl Serialize,
        safe: bool,
    ) -> Result<T, Error> {
        let mut request = self.admin_request(Method::POST, path)?;
        let body = serde_json::to_vec(document).map_err(|error| {
            Error::refused(ErrorCode::BadParameter, format!("cannot encode the request as JSON: {error}"))
        })?;
        request.json(body);
        let answer = self.execute(endpoints, request, MAX_TIMEOUT, safe, false).await?;
        decode_json(&answer)
    }

    fn admin_request(&self, method: Method, path: &str) -> Result<Request, Error> {
        if self.0.admin.is_empty() {
            return Err(no_admin_endpoint());
        }
        let mut request = Request::new(method, (path.to_owned(), Vec::new()));
        if let Some(token) = &self.0.config.admin_token {
            request.headers.push(("authorization".to_owned(), format!("Bearer {token}").into_bytes()));
        }
        Ok(request)
    }

    async fn fetch_json<T: DeserializeOwned>(&self, endpoints: &[Url], request: Request) -> Result<T, Error> {
        let is_admin = !std::ptr::eq(endpoints, self.0.endpoints.as_slice());
        let budget = if is_admin { self.0.config.admin_timeout } else { ReadOptions::default().timeout };
        let answer = self.execute(endpoints, request, budget, true, false).await?;
        decode_json(&answer)
    }

    /// Sends a request with failover and retries until it succeeds, fails permanently or exhausts `budget`. `safe`
    /// means it is idempotent. `timed` sends the remaining time to the node.
    async fn execute(
        &self,
        endpoints: &[Url],
        request: Request,
        budget: Duration,
        safe: bool,
        timed: bool,
    ) -> Result<SuccessResponse, Error> {
        if !std::ptr::eq(endpoints, self.0.endpoints.as_slice()) {
            Box::pin(self.check_expected_member(&request.method)).await?;
        }
        self.execute_unchecked(endpoints, request, budget, safe, timed).await
    }

    /// Like [`Client::execute`], but does not check which node is at the endpoint.
    async fn execute_unchecked(
        &self,
        endpoints: &[Url],
        request: Request,
        budget: Duration,
        safe: bool,
        timed: bool,
    ) -> Result<SuccessResponse, Error> {
        let Inner { http, config, env, health, .. } = &*self.0;
        let health = std::ptr::eq(endpoints, self.0.endpoints.as_slice()).then_some(health);
        let start = env.clock.now();
        let left = || budget.saturating_sub(env.clock.now().since(start));
        let order = health.map_or_else(|| (0..endpoints.len()).collect(), |health| health.order(start));
        let send = |index: usize, began: Mono, (time, grace): (Duration, Duration)| {
            let (endpoint, request) = (&endpoints[index], &request);
            let time = time.clamp(Duration::from_millis(1), MAX_TIMEOUT);
            async move {
                let sent = attempt::send(http, endpoint, request, timed.then_some(time));
                let late = |_| Err(Failure::NoResponse(format!("{endpoint} did not respond in time")));
                (index, began, env.timeout(time + grace, sent).await.unwrap_or_else(late))
            }
        };
        let mut retry = Retry::new(safe, config.max_attempts);
        let reads = request.method == Method::GET;
        let (mut started, mut in_flight) = (0, FuturesUnordered::new());
        let (mut pending, mut probe): (Vec<(usize, Mono)>, _) = (Vec::new(), None);
        // Start time of the next attempt. `None` means wait until an in-flight attempt fails.
        let mut next = Some(start);
        loop {
            let wait = next.map(|at| at.since(env.clock.now()));
            if wait.is_some_and(|wait| wait.is_zero()) {
                let now = if started == 0 { start } else { env.clock.now() };
                let at = order[started % order.len()];
                if started == 0 && reads {
                    probe = health.and_then(|health| health.next_probe(at, now));
                }
                // Reserve time for the endpoints not yet tried.
                let others = safe && started + 1 < order.len() && retry.may_begin(started + 1);
                let half = left() / 2;
                let time = if others && !reads { (half, GRACE.min(half / 4)) } else { (left(), GRACE) };
                for at in [Some(at), probe.filter(|_| started == 0)].into_iter().flatten() {
                    in_flight.push(send(at, now, time));
                    pending.push((at, now));
                }
                started += 1;
                next = (others && reads).then_some(now + half);
            }
            let wait = next.map(|at| at.since(env.clock.now()));
            let (at, began, result) = tokio::select! {
                biased;
                Some(done) = in_flight.next() => done,
                () = env.clock.sleep(wait.unwrap_or(MAX_TIMEOUT)), if wait.is_some() => continue,
            };
            pending.retain(|one| *one != (at, began));
            let now = env.clock.now();
            // This was only a latency probe, so keep waiting for the main attempt.
            if let Some(health) = health.filter(|_| probe == Some(at) && began == start && !pending.is_empty()) {
                match result {
                    Ok(_) => health.record_probe_win(at, now),
                    Err(Failure::NotSent(_) | Failure::NoResponse(_)) => health.record_failure(at, now),
                    Err(Failure::Rejected(_)) => {}
                }
                probe = None;
                continue;
            }
            let failure = match result {
                Ok(mut answer) => {
                    if let Some(health) = health {
                        health.record_success(at, now);
                        probe.into_iter().for_each(|slower| health.record_probe_loss(slower));
                        pending
                            .iter()
                            .filter(|(_, earlier)| *earlier < began)
                            .for_each(|(at, _)| health.record_failure(*at, now));
                    }
                    answer.other_attempt_may_apply = retry.is_unknown() || !pending.is_empty();
                    return Ok(answer);
                }
                Err(failure) => failure,
            };
            if let (Some(health), Failure::NotSent(_) | Failure::NoResponse(_)) = (health, &failure) {
                health.record_failure(at, now);
            }
            let min = match &failure {
                Failure::Rejected(error) => error.retry_after.unwrap_or_default(),
                Failure::NotSent(_) | Failure::NoResponse(_) => Duration::ZERO,
            };
            match retry.on_failure(failure) {
                // A write still in flight on another endpoint may yet be applied.
                RetryDecision::GiveUp(error) if reads || pending.is_empty() => return Err(error),
                RetryDecision::GiveUp(error) => return Err(Error { outcome: Outcome::Unknown, ..error }),
                RetryDecision::Again => {}
            }
            let wait = self.retry_delay(retry.attempts(), order.len(), min);
            let wait = if pending.is_empty() { wait } else { wait.max(left() / 2) };
            next = (left() > wait && retry.may_begin(started)).then(|| env.clock.now() + wait);
            if pending.is_empty() && next.is_none() {
                return Err(retry.final_error());
            }
        }
    }

    /// Returns zero while untried endpoints remain, then the server's minimum delay `min` plus exponential backoff
    /// with full jitter.
    fn retry_delay(&self, attempts: u32, endpoints: usize, min: Duration) -> Duration {
        let Inner { config, env, .. } = &*self.0;
        let endpoints = u32::try_from(endpoints).unwrap_or(u32::MAX);
        if attempts < endpoints {
            return Duration::ZERO;
        }
        let round = (attempts / endpoints).saturating_sub(1).min(16);
        let cap = config.backoff.saturating_mul(1 << round).min(config.max_backoff);
        let micros = u64::try_from(cap.as_micros()).unwrap_or(u64::MAX).max(1);
        min + Duration::from_micros(env.entropy.below(micros))
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        request.check_fields()?;
        let WriteRequest { id, value, mut options, expires_at, condition, patch } = request;
        let method = match (&value, patch) {
            (_, Some(_)) => Method::PATCH,
            (Some(_), None) => Method::PUT,
            (None, None) => Method::DELETE,
        };
        options.return_body |= patch.is_some();
        if options.idempotency_key.is_none() && self.0.config.idempotent {
            options.idempotency_key = Some(Bytes::from(format!("{:032x}", self.0.env.entropy.u128())));
        }
        let safe = options.idempotency_key.is_some();
        let mut request = attempt::write_request(method, &id, value, &options)?.inheriting(self.1);
        if let Some(at) = expires_at {
            request.param("expires_at", date::rfc3339(at));
        }
        match condition {
            None => {}
            Some(Condition::Absent) => request.header("if-none-match", "*"),
            Some(Condition::Exists) => request.header("if-match", "*"),
            Some(Condition::Version(version)) => request.header("if-match", format!("\"{version}\"")),
        }
        if let Some(Patch::Increment(amount)) = patch {
            request.json(format!(r#"{{"increment":{amount}}}"#).into_bytes());
        }
        let answer = self.execute(&self.0.endpoints, request, options.timeout, safe, true).await?;
        attempt::write_answer(&answer, &options)
    }
}

impl Kv for Client {
    fn as_cache(&self) -> Option<&dyn CacheKv> {
        Some(self)
    }

    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            let request = attempt::read_request(&id, &options)?.inheriting(self.1);
            let answer = self.execute(&self.0.endpoints, request, options.timeout, true, true).await?;
            attempt::read_answer(&answer)
        })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(self.write(request))
    }

    writes_through_submit!();

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(async move { self.fetch_page(&bucket, &options).await })
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(self.request_defaults(bucket, timeout))
    }

    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.replace_settings(bucket, settings))
    }
}

fn no_admin_endpoint() -> Error {
    Error::refused(ErrorCode::BadParameter, "no admin endpoint is configured for this client")
}

fn decode_json<T: DeserializeOwned>(answer: &SuccessResponse) -> Result<T, Error> {
    let malformed =
        |error| Error::new(ErrorCode::Internal, Outcome::Unknown, format!("invalid response body: {error}"));
    serde_json::from_slice(&answer.body).map_err(malformed)
}

/// Returns whether a key can appear in a URL path without any URL library altering it.
fn is_url_safe(key: &[u8]) -> bool {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
    key.iter().all(plain) && key.iter().any(|byte| *byte != b'.')
}
