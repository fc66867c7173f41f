//! An axum service that embeds Quorate in place of a cache and a database. Each instance is one member of a fleet, so
//! instances can be deployed, scaled and killed without an operator. To run three on one machine:
//!
//! ```text
//! export TIER_SEEDS=127.0.0.1:7501,127.0.0.1:7502,127.0.0.1:7503
//! for i in 1 2 3; do
//!   TIER_HTTP=127.0.0.1:800$i TIER_PEER=127.0.0.1:750$i cargo run --release --example regional_tier &
//! done
//! curl -d Ada http://127.0.0.1:8001/towns/Oslo/visitors
//! curl -i http://127.0.0.1:8002/towns/Oslo
//! ```
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `TIER_HTTP` | Listen address of the service | `127.0.0.1:8000` |
//! | `TIER_PEER` | Address at which the other instances reach this one | `127.0.0.1:7500` |
//! | `TIER_SEEDS` | DNS names or addresses of the instances, separated by commas | None: a fleet of one |
//! | `TIER_REGION` | This instance's region | `default` |
//! | `TIER_ZONE` | This instance's machine or rack. A key's replicas go to different zones | `default` |
//! | `TIER_CLUSTER` | The fleet's name | `quorate` |
//! | `TIER_MEMORY_MIB` | The memory budget | 256 |
//! | `TIER_TLS` | A directory with `tls.crt`, `tls.key` and `ca.crt`, for TLS between the instances | None |
//! | `TIER_TLS_NAME` | The name in that certificate | Each instance's address |
//! | `TIER_SECRET` | The cluster secret, required unless `TIER_PEER` is a loopback address | None |
//! | `TIER_REMOVE_AFTER` | Seconds after which a crashed instance is removed | 20 |
//!
//! `packaging/kubernetes-fleet` has a Deployment for it, and `docs/guides/fleets.md` explains both.

#![allow(clippy::disallowed_methods, reason = "an application uses tokio's timers and tasks directly")]

use std::collections::BTreeSet;
use std::env;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use futures_util::StreamExt as _;
use quorate::changes::{ChangeCursor, ChangeOptions};
use quorate::diagnostics::metrics_text;
use quorate::options::{BucketOptions, NodeOptions};
use quorate::{BucketHandle, Bytes, ErrorCode, HandleError, Json, Level, Node};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

type AnyResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Time limit of each request to the fleet.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a stopping instance waits for its HTTP requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

// -- The process -----------------------------------------------------------------------------------------------------

#[tokio::main]
pub(crate) async fn main() -> AnyResult {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let stop_signal = stop_signal()?;
    let listener = TcpListener::bind(env::var("TIER_HTTP").unwrap_or_else(|_| "127.0.0.1:8000".into())).await?;
    let service = Service { node: start_node().await?, buckets: Arc::default() };

    // The probes are answered while the node joins.
    let (stop_serving, stopped) = oneshot::channel::<()>();
    let server = axum::serve(listener, routes(service.clone())).with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());
    let background = tokio::spawn(service.clone().run_in_background());
    tokio::spawn(service.node.events().for_each(async |event| eprintln!("{event:?}")));
    stop_signal.await;

    // Requests need the node, so they end first. Shutdown then hands this member's data to the others.
    background.abort();
    drop(stop_serving);
    if timeout(DRAIN_TIMEOUT, server).await.is_err() {
        eprintln!("stopping with HTTP requests in flight");
    }
    Ok(service.node.shutdown().await?)
}

/// Starts this instance's member, which finds the others in the background.
async fn start_node() -> AnyResult<Node> {
    let mut options = NodeOptions::default();
    if let Ok(seconds) = env::var("TIER_REMOVE_AFTER") {
        let seconds = seconds.parse().map_err(|_| "TIER_REMOVE_AFTER must be a number of seconds")?;
        options.fleet.remove_after = Duration::from_secs(seconds);
    }
    if let Ok(directory) = env::var("TIER_TLS") {
        options.tls.cert_file = Some(format!("{directory}/tls.crt").into());
        options.tls.key_file = Some(format!("{directory}/tls.key").into());
        options.tls.ca_file = Some(format!("{directory}/ca.crt").into());
        options.tls.peer_name = env::var("TIER_TLS_NAME").ok();
    }
    let memory_mib = env::var("TIER_MEMORY_MIB").map_or(Ok(256), |text| text.parse::<usize>());
    let mut builder = Node::builder()
        .options(options)
        .ephemeral(true)
        .cluster_name(env::var("TIER_CLUSTER").unwrap_or_else(|_| "quorate".into()))
        .memory(memory_mib.map_err(|_| "TIER_MEMORY_MIB must be a number")? << 20)
        .zone(env::var("TIER_ZONE").unwrap_or_else(|_| "default".into()))
        .region(env::var("TIER_REGION").unwrap_or_else(|_| "default".into()))
        .peer_listen(env::var("TIER_PEER").unwrap_or_else(|_| "127.0.0.1:7500".into()))
        .seeds(env::var("TIER_SEEDS").unwrap_or_default().split_terminator(','));
    if let Ok(secret) = env::var("TIER_SECRET") {
        builder = builder.secret(secret);
    }
    Ok(builder.start().await?)
}

/// Returns a future that completes on SIGTERM or Ctrl-C.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

// -- The data --------------------------------------------------------------------------------------------------------

type Names = BTreeSet<String>;

struct Buckets {
    /// The visitors of each town, stored in every region.
    visitors: BucketHandle<Json<Names>>,
    /// Rendered pages, cached in each region.
    pages: BucketHandle<Json<String>>,
    /// The status of each visitor who has sent one in the last few seconds.
    online: BucketHandle,
    /// The lock and the result of a job that runs on one instance at a time.
    jobs: BucketHandle<Json<i64>>,
}

impl Buckets {
    /// Waits for the node, and creates the buckets unless another instance has.
    async fn open(node: &Node) -> AnyResult<Self> {
        node.wait_until_ready().await?;
        let in_region = BucketOptions::default().level(Level::LocalQuorum);
        let visitors = node.open_bucket("visitors")?.timeout(REQUEST_TIMEOUT).json();
        visitors.ensure(in_region.clone().into()).await?;
        let pages = node.open_bucket("pages")?.timeout(REQUEST_TIMEOUT).json();
        // The TTL bounds staleness when an invalidation cannot reach another region.
        pages.ensure(BucketOptions::cache(Duration::from_secs(5)).into()).await?;
        let online = node.open_bucket("online")?.timeout(REQUEST_TIMEOUT);
        online.ensure(in_region.ttl(Duration::from_secs(3)).changes(true).into()).await?;
        let jobs = node.open_bucket("jobs")?.timeout(REQUEST_TIMEOUT).json();
        jobs.ensure(BucketOptions::linearizable().into()).await?;
        Ok(Self { visitors, pages, online, jobs })
    }

    /// Counts the changes of status for as long as this instance has the lock, unless another has it.
    async fn count_activity(&self) -> Result<(), HandleError> {
        let Some(lock) = self.jobs.try_lock("counter", Duration::from_secs(10)).await? else { return Ok(()) };
        let options = ChangeOptions::default().with_cursor(ChangeCursor::now()).with_limit(1000);
        let mut pages = std::pin::pin!(self.online.changes(options).take_until(lock.lost()));
        while let Some(page) = pages.next().await {
            self.jobs.increment("activity", page?.changes.len() as i64).await?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Reads a town's visitors. Concurrent writes leave siblings, whose union loses no name.
    async fn visitors_of(&self, town: &str) -> Result<Names, HandleError> {
        Ok(self.visitors.siblings(town).await?.into_iter().flatten().collect())
    }
}

#[derive(Clone)]
struct Service {
    node: Node,
    /// Empty until the buckets have their settings.
    buckets: Arc<OnceLock<Buckets>>,
}

impl Service {
    /// Opens the buckets, and then competes for the job. Both are retried while the fleet is unavailable.
    async fn run_in_background(self) {
        loop {
            let result = match self.buckets.get() {
                None => Buckets::open(&self.node).await.map(|buckets| _ = self.buckets.set(buckets)),
                Some(buckets) => buckets.count_activity().await.map_err(Into::into),
            };
            if let Err(error) = result {
                eprintln!("retrying in a second: {error}");
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn buckets(&self) -> Result<&Buckets, Rejection> {
        self.buckets.get().ok_or_else(not_ready)
    }
}

// -- The routes ------------------------------------------------------------------------------------------------------

type Rejection = (StatusCode, String);

fn routes(service: Service) -> Router {
    Router::new()
        .route("/towns/{town}", get(show_town))
        .route("/towns/{town}/visitors", get(list_visitors).post(add_visitor))
        .route("/online/{name}", get(show_status).put(set_status).delete(clear_status))
        .route("/activity", get(show_activity))
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(check_readiness))
        .route("/metrics", get(async |State(service): State<Service>| metrics_text(&service.node)))
        .with_state(service)
}

/// Serves a page from the cache. On a miss, one instance in the region renders it.
async fn show_town(State(service): State<Service>, Path(town): Path<String>) -> Result<impl IntoResponse, Rejection> {
    let buckets = service.buckets()?;
    let mut cache = "hit";
    let render = async {
        cache = "miss";
        let names = buckets.visitors_of(&town).await?;
        Ok::<_, HandleError>((!names.is_empty()).then(|| format!("{town} was visited by {names:?}\n")))
    };
    let page = buckets.pages.get_or_load(&town, render).await.map_err(reject)?;
    let page = page.ok_or((StatusCode::NOT_FOUND, format!("{town} has had no visitors\n")))?;
    Ok(([("x-cache", cache)], page))
}

/// Lists a town's visitors from the store, one on each line.
async fn list_visitors(State(service): State<Service>, Path(town): Path<String>) -> Result<String, Rejection> {
    let names = service.buckets()?.visitors_of(&town).await.map_err(reject)?;
    Ok(names.into_iter().map(|name| name + "\n").collect())
}

/// Stores a visitor, and drops the town's page from the caches of all regions. It is safe to repeat.
async fn add_visitor(State(service): State<Service>, Path(town): Path<String>, name: String) -> Result<(), Rejection> {
    let buckets = service.buckets()?;
    let add = |siblings: Vec<Names>| siblings.into_iter().flatten().chain([name]).collect();
    buckets.visitors.update(&town, add).await.map_err(reject)?;
    buckets.pages.delete(&town).await.map_err(reject)
}

async fn show_status(State(service): State<Service>, Path(name): Path<String>) -> Result<Bytes, Rejection> {
    let status = service.buckets()?.online.get(&name).await.map_err(reject)?;
    status.ok_or((StatusCode::NOT_FOUND, format!("{name} is offline\n")))
}

async fn set_status(State(service): State<Service>, Path(name): Path<String>, status: String) -> Result<(), Rejection> {
    service.buckets()?.online.put(&name, status).await.map_err(reject)
}

async fn clear_status(State(service): State<Service>, Path(name): Path<String>) -> Result<(), Rejection> {
    service.buckets()?.online.delete(&name).await.map_err(reject)
}

async fn show_activity(State(service): State<Service>) -> Result<String, Rejection> {
    Ok(format!("{}\n", service.buckets()?.jobs.get("activity").await.map_err(reject)?.unwrap_or(0)))
}

/// Checks the node each time, because a member that was removed is not ready until it has rejoined.
async fn check_readiness(State(service): State<Service>) -> Result<&'static str, Rejection> {
    service.buckets()?;
    if service.node.is_ready() { Ok("ok\n") } else { Err(not_ready()) }
}

fn not_ready() -> Rejection {
    (StatusCode::SERVICE_UNAVAILABLE, "this instance is joining the fleet\n".into())
}

fn reject(error: HandleError) -> Rejection {
    let status = match &error {
        HandleError::InvalidKey(_) => StatusCode::BAD_REQUEST,
        HandleError::Kv(error) if error.code == ErrorCode::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{error}\n"))
}
