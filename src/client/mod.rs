//! The HTTP client: a [`Kv`] backed by a remote cluster.
//!
//! The client discovers the members of its region, and sends each request to an owner of its key. It fails over to
//! other members and to its configured endpoints when that is safe, and by default makes every write safe to retry with
//! an idempotency key. If any attempt has an unknown outcome, so does a failed call (I-HONEST).
//! `docs/guides/http-clients.md` shows how to use it.
//!
//! Keys that are not URL-safe are sent as `key_b64`, since URL libraries collapse `.`, `..` and even `%2e%2e`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error as ThisError;

use crate::kv::admin::layouts::{
    AbortRequest, CommitRequest, ForceRequest, LayoutChangeStarted, LayoutView, OperationView, PlanRequest, PlanView,
    SkipRequest,
};
use crate::kv::admin::{
    ClockConfirmation, ConfirmedClock, DiskFault, DiskFaultView, DrainView, FaultRequest, FaultsView, HintsView,
    HintsWaited, InitView, Members, Owners, RegionsView, RepairBegun, RepairRequest, RingView, SnapshotBegun,
    SnapshotRequest, SnapshotsView, StalenessView, Status, TombstonesView, WorkerCommand, WorkerView, WorkersView,
};
use crate::kv::cache::{Lease, LeaseUpdate, OnMiss};
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::kv::wire::date;
use crate::kv::wire::flags::flags_of;
use crate::kv::{BucketChange, Confirmation, KeyPage, Patch};
use crate::kv::{
    BucketDefaults, ChangeOptions, ChangePage, Condition, Error, ErrorCode, IndexKv, Kv, ListOptions, Outcome,
    ReadAnswer, ReadOptions, WatchKv, WriteAnswer, WriteRequest,
};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::{Bucket, ObjectId, Wall, parse};

mod attempt;
#[cfg(feature = "backup")]
mod backups;
mod batch;
mod buckets;
pub(crate) mod builder;
mod cache;
#[cfg(feature = "cli")]
mod degraded;
mod dial;
mod elements;
mod failover;
mod first_responder;
mod guessed_admin;
mod handle;
mod health;
mod identity;
mod indexes;
mod lists;
mod liveness;
mod lookup;
mod proxy;
mod retry;
mod routing;
mod target;
mod transaction;
mod transport;
mod watch;

pub(crate) use attempt::Inherit;
use attempt::{Destination, Request, SuccessResponse};
pub use builder::{ClientBuildError, ClientBuilder};
use health::Health;
use liveness::Liveness;
#[cfg(feature = "cli")]
pub(crate) use retry::{is_rate_limited, is_worth_retrying};
use routing::Router;
use target::Route;

/// Longest request timeout a node accepts.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);

/// Characters to percent-encode in worker and snapshot names.
const PATH_SEGMENT_ESCAPES: AsciiSet = NON_ALPHANUMERIC.remove(b'-');

/// Endpoints and retry settings of a [`Client`].
#[derive(Clone, PartialEq, Eq)]
pub struct ClientConfig {
    /// Client API URLs (`http://host:port`), nearest first. The client discovers the other members of the region
    /// through them, and uses them for the requests that no discovered member serves.
    ///
    /// A path, as in `http://proxy/db`, is kept as the prefix of every request.
    pub endpoints: Vec<String>,
    /// Admin API URLs, for methods such as [`Client::status`]. They are tried in order.
    pub admin_endpoints: Vec<String>,
    /// Bearer token for the admin API.
    pub admin_token: Option<String>,
    /// Timeout for admin status queries.
    pub admin_timeout: Duration,
    /// Maximum number of attempts per call. Above 1, those that a `max_rate` refuses do not count.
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
    /// The system's CA certificates could not be loaded.
    #[error("cannot create the HTTP client: {0}")]
    Http(Box<dyn std::error::Error + Send + Sync>),
}

/// A client of a cluster. Clones share connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    inherit: Inherit,
    /// Whether to discover members and send requests to them.
    routes: bool,
    /// Whether to check that a configured endpoint responds before sending a request to it.
    probes_endpoints: bool,
    /// Whether the time that a `max_rate` costs is added to a call's timeout.
    outwaits_rate_limits: bool,
}

struct Inner {
    http: transport::Transport,
    endpoints: Vec<Url>,
    admin: Vec<Url>,
    config: ClientConfig,
    authorization: Option<HeaderValue>,
    health: Health,
    /// The liveness of each configured endpoint.
    liveness: Vec<Liveness>,
    last_responses: first_responder::LastResponses,
    router: Router,
    expected: OnceLock<identity::ExpectedMember>,
    /// Set if the admin endpoints were guessed.
    guessed_admin: OnceLock<guessed_admin::Confirmed>,
    env: Env,
}

impl Inner {
    /// Returns the destination of a request with the client's token.
    fn destination<'a>(&'a self, url: &'a Url) -> Destination<'a> {
        Destination { url, authorization: self.authorization.as_ref(), member: None }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.inner.config.endpoints).finish_non_exhaustive()
    }
}

fn parse_endpoints(texts: &[String]) -> Result<Vec<Url>, ClientError> {
    let supported = |scheme: &str| scheme == "http" || (cfg!(tls) && scheme == "https");
    let parse = |text: &String| {
        let url =
            Url::parse(&parse::endpoint(text)).ok().filter(|url| supported(url.scheme()) && url.query().is_none());
        url.ok_or_else(|| ClientError::BadEndpoint(text.clone()))
    };
    texts.iter().map(parse).collect()
}

impl Client {
    /// Creates a client without connecting. `env` supplies the clock, and randomness for idempotency keys and backoff.
    #[doc(hidden)]
    pub fn new(config: ClientConfig, env: Env) -> Result<Self, ClientError> {
        Self::with_credentials(config, env, lookup::system_resolver(), None, None)
    }

    /// Like [`Client::new`], with a blocking function in place of the system's resolver.
    #[doc(hidden)]
    pub fn with_resolver(
        config: ClientConfig,
        resolver: impl Fn(&str) -> std::io::Result<Vec<std::net::SocketAddr>> + Send + Sync + 'static,
    ) -> Result<Self, ClientError> {
        Self::with_credentials(config, Env::real(), Arc::new(resolver), None, None)
    }

    /// Creates a client. Without `trust`, it loads the system's CAs if it needs any.
    fn with_credentials(
        config: ClientConfig,
        env: Env,
        resolver: lookup::Resolver,
        trust: dial::Trust,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, ClientError> {
        let nodes = parse_endpoints(&config.endpoints)?;
        let admin = parse_endpoints(&config.admin_endpoints)?;
        if nodes.is_empty() {
            return Err(ClientError::NoEndpoint);
        }

        // Loading them is slow, and fails on a machine that has none.
        #[cfg(tls)]
        let trust = if trust.is_none() && nodes.iter().chain(&admin).any(|url| url.scheme() == "https") {
            let system = crate::platform::security::tls::identity::system_client_config();
            Some(system.map_err(|error| ClientError::Http(error.into()))?)
        } else {
            trust
        };
        let dialer = dial::Dialer::new(nodes.iter().chain(&admin), resolver, trust, env.clone());
        let inner = Inner {
            http: transport::Transport::new(dialer, env.clone()),
            health: Health::new(nodes.len(), env.clock.now()),
            liveness: nodes.iter().map(|_| Liveness::default()).collect(),
            endpoints: nodes,
            admin,
            config,
            authorization,
            last_responses: Default::default(),
            router: Router::default(),
            expected: OnceLock::new(),
            guessed_admin: OnceLock::new(),
            env,
        };
        Ok(Self {
            inner: Arc::new(inner),
            inherit: Inherit::default(),
            routes: true,
            probes_endpoints: false,
            outwaits_rate_limits: false,
        })
    }

    /// Returns a client on the same connections whose reads, writes and batches leave some options to the bucket.
    #[cfg(feature = "cli")]
    pub(crate) fn inheriting(&self, inherit: Inherit) -> Self {
        Self { inherit, ..self.clone() }
    }

    /// Returns the replicas of an object.
    pub async fn owners(&self, id: &ObjectId) -> Result<Owners, Error> {
        let request = Request::new(Method::GET, attempt::object_path("owners", id)?);
        self.fetch_json(Route::AnyNode, request).await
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
        let answer = self
            .execute(Route::Admin(&self.inner.admin), request, self.inner.config.admin_timeout, true, false)
            .await?;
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

    /// Removes lost members without consensus, after a majority of the Paxos acceptors is lost.
    pub async fn force_layout(&self, request: &ForceRequest) -> Result<LayoutChangeStarted, Error> {
        self.admin_post("/admin/layout/force", request, false).await
    }

    /// Reopens the store buckets of a fleet; see [`Node::accept_data_loss`](crate::Node::accept_data_loss).
    pub async fn accept_data_loss(&self) -> Result<LayoutChangeStarted, Error> {
        self.admin_post("/admin/layout/accept-data-loss", &serde_json::Map::new(), false).await
    }

    /// Returns the progress of a layout change, repair or snapshot from the first admin endpoint that knows it.
    pub async fn operation(&self, id: &str) -> Result<OperationView, Error> {
        let path = format!("/admin/operations/{id}");
        self.try_each_admin(async |admin| {
            self.fetch_json(Route::Admin(admin), self.admin_request(Method::GET, &path)?).await
        })
        .await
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
        decode_json(&self.execute_slow_admin(request).await?)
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
        self.fetch_json(Route::Admin(&self.inner.admin), request).await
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
        self.fetch_json(Route::Admin(&self.inner.admin[..1]), request).await
    }

    /// Creates a new cluster from the seeds of the node at the first admin endpoint, as `quorate init` does.
    pub async fn init(&self) -> Result<InitView, Error> {
        let request = self.admin_request(Method::POST, "/admin/init")?;
        // No failover, because a node that cannot be reached may have the cluster's data.
        decode_json(&self.execute(Route::Admin(&self.inner.admin[..1]), request, MAX_TIMEOUT, false, false).await?)
    }

    /// Vouches for the clock of the node at the first admin endpoint, so that it serves requests that involve an expiry
    /// without a majority of the members. That lasts until it restarts or its clock steps.
    pub async fn confirm_clock(&self, confirmation: &ClockConfirmation) -> Result<ConfirmedClock, Error> {
        // No failover, which would vouch for another node.
        let first = self.inner.admin.get(..1).unwrap_or_default();
        self.admin_post_to(first, "/admin/clock/confirm", confirmation, false).await
    }

    /// Lists the injected faults of the first admin endpoint that responds.
    pub async fn faults(&self) -> Result<FaultsView, Error> {
        self.admin_get("/admin/faults").await
    }

    /// Injects or clears a fault through the first admin endpoint that responds.
    pub async fn set_fault(&self, request: &FaultRequest) -> Result<FaultsView, Error> {
        self.admin_post("/admin/faults", request, true).await
    }

    /// Returns the injected disk fault of the first admin endpoint that responds.
    pub async fn disk_fault(&self) -> Result<DiskFaultView, Error> {
        self.admin_get("/admin/faults/disk").await
    }

    /// Slows or hangs the disk of the first admin endpoint that responds, until [`Client::set_fault`] heals that node.
    pub async fn set_disk_fault(&self, fault: DiskFault) -> Result<DiskFaultView, Error> {
        self.admin_post("/admin/faults/disk", &fault, true).await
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
        decode_json(&self.execute_slow_admin(request).await?)
    }

    /// Removes a snapshot from all members and returns the remaining ones.
    pub async fn remove_snapshot(&self, name: &str) -> Result<SnapshotsView, Error> {
        let name = utf8_percent_encode(name, &PATH_SEGMENT_ESCAPES);
        let request = self.admin_request(Method::DELETE, &format!("/admin/snapshots/{name}"))?;
        decode_json(&self.execute_slow_admin(request).await?)
    }

    /// Sends an idempotent admin request that may take longer than the admin timeout.
    async fn execute_slow_admin(&self, request: Request) -> Result<SuccessResponse, Error> {
        self.execute(Route::Admin(&self.inner.admin), request, MAX_TIMEOUT, true, false).await
    }

    async fn admin_get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = self.admin_request(Method::GET, path)?;
        self.fetch_json(Route::Admin(&self.inner.admin), request).await
    }

    /// Tries each admin endpoint for a plan or operation that only one node may know. Returns `not_known` only if every
    /// endpoint reports it, and otherwise prefers an error with an unknown outcome.
    async fn try_each_admin<T>(&self, operation: impl AsyncFn(&[Url]) -> Result<T, Error>) -> Result<T, Error> {
        let mut best: Option<Error> = None;
        let mut targets: Vec<_> = self.inner.admin.iter().map(target::Target::Admin).collect();
        if self.probes_endpoints {
            Box::pin(self.put_responder_first(&mut targets, self.inner.config.admin_timeout)).await;
        }
        for target in &targets {
            match operation(std::slice::from_ref(target.url(&self.inner))).await {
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
        self.admin_post_to(&self.inner.admin, path, document, safe).await
    }

    async fn admin_post_to<T: DeserializeOwned>(
        &self,
        endpoints: &[Url],
        path: &str,
        document: &impl Serialize,
        safe: bool,
    ) -> Result<T, Error> {
        let mut request = self.admin_request(Method::POST, path)?;
        let body = serde_json::to_vec(document)
            .map_err(|error| Error::bad_parameter(format!("cannot encode the request as JSON: {error}")))?;
        request.json(body);
        let answer = self.execute(Route::Admin(endpoints), request, MAX_TIMEOUT, safe, false).await?;
        decode_json(&answer)
    }

    fn admin_request(&self, method: Method, path: &str) -> Result<Request, Error> {
        if self.inner.admin.is_empty() {
            return Err(self
                .inner
                .expected
                .get()
                .map_or_else(no_admin_endpoint, identity::ExpectedMember::no_address_error));
        }
        let mut request = Request::new(method, (path.to_owned(), Vec::new()));
        if let Some(token) = &self.inner.config.admin_token {
            request.headers.push(("authorization".to_owned(), format!("Bearer {token}").into_bytes()));
        }
        Ok(request)
    }

    async fn fetch_json<T: DeserializeOwned>(&self, route: Route<'_>, request: Request) -> Result<T, Error> {
        let is_admin = matches!(route, Route::Admin(_));
        let budget = if is_admin { self.inner.config.admin_timeout } else { ReadOptions::default().timeout };
        decode_json(&self.execute(route, request, budget, true, false).await?)
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        request.check_fields()?;
        let returns_value = request.returns_value();
        let flags: Vec<_> = flags_of(&request).collect();
        let WriteRequest { id, value, mut options, expires_at, condition, patch, retry_age, lookup, .. } = request;
        let WriteRequest { requires_cache, inherits_expiry, .. } = request;
        let method = match (&value, &patch) {
            (_, Some(_)) => Method::PATCH,
            (Some(_), None) => Method::PUT,
            (None, None) => Method::DELETE,
        };

        options.return_body = returns_value;
        let has_new_key = options.idempotency_key.is_none() && self.inner.config.idempotent;
        if has_new_key {
            options.idempotency_key = Some(Bytes::from(format!("{:032x}", self.inner.env.entropy.u128())));
        }
        let safe = options.idempotency_key.is_some();

        let mut request = attempt::write_request(method, &id, value, &options)?.inheriting(self.inherit);
        request.retry_age = retry_age;
        if let Some(at) = expires_at {
            request.param("expires_at", date::rfc3339(at));
        }
        for name in flags {
            request.param(name, "true");
        }
        if inherits_expiry {
            let (name, value) = crate::kv::wire::INHERIT;
            request.header(name, value);
        }
        if lookup == AttemptLookup::UnlessMerged || has_new_key && lookup != AttemptLookup::Never {
            request.mark_first_attempt();
        }
        if requires_cache {
            request.header(crate::kv::wire::cache::ROLE, "cache");
        }
        match condition {
            None => {}
            Some(Condition::Absent) => request.header("if-none-match", "*"),
            Some(Condition::Exists) => request.header("if-match", "*"),
            Some(Condition::Version(version)) => request.header("if-match", format!("\"{version}\"")),
        }
        match patch {
            None | Some(Patch::Touch) => {}
            Some(patch) => request.json(serde_json::to_vec(&crate::kv::Update::from(patch)).unwrap_or_default()),
        }

        let answer = self.execute(Route::Owners(&id), request, options.timeout, safe, true).await?;
        attempt::write_answer(&answer, &options)
    }
}

impl Kv for Client {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            let mut request = attempt::read_request(&id, &options)?.inheriting(self.inherit);
            if options.on_miss == OnMiss::Lease {
                request.header(crate::kv::wire::cache::LEASE, "acquire");
            }

            let response = self.execute(Route::Owners(&id), request, options.timeout, true, true).await?;
            Ok(ReadAnswer { cache: cache::status_of(&response), ..attempt::read_answer(&response)? })
        })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(self.write(request))
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(async move { self.fetch_page(&bucket, &options, Some(options.r)).await })
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        Box::pin(transaction::send(self, request))
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        Box::pin(self.fetch_changes(bucket, options))
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(self.request_defaults(bucket, timeout))
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        match change {
            BucketChange::Ensure(named) => Box::pin(async move { self.ensure_settings(&bucket, &named).await }),
            BucketChange::Replace(settings) => Box::pin(self.replace_settings(bucket, settings)),
        }
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(cache::update_lease(self.clone(), id, lease, update))
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        Some(self)
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        Some(self)
    }

    fn environment(&self) -> Env {
        self.inner.env.clone()
    }
}

fn no_admin_endpoint() -> Error {
    Error::bad_parameter("no admin endpoint is configured for this client")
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
