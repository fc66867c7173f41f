//! An axum service that embeds Quorate in place of a cache and a database, in two regions of three nodes.
//!
//! `cargo run --release --example regional_tier` shows a miss, a hit, a cut between the regions and the recovery. Add
//! `-- --serve` to keep the services running afterwards. Here all six nodes share one process and keep their data in
//! memory; in production each service instance runs one node with a `data_dir`.

#![allow(clippy::disallowed_methods, reason = "an application uses tokio's timers and tasks directly")]

use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use quorate::diagnostics::{RegionCut, metrics_text};
use quorate::{BucketHandle, HandleError, Json, Level, Node};
use serde::{Deserialize, Serialize};
use serde_json::json;

type AnyResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Towns from GeoNames (CC BY 4.0).
const TOWNS: &str = include_str!("../data/cities.tsv");
const REYKJAVIK: &str = "IS/3413829";
const TIMEOUT: Duration = Duration::from_secs(5);

// -- The service -----------------------------------------------------------------------------------------------------

#[derive(Default, Serialize, Deserialize)]
struct Town {
    name: String,
    population: u64,
    visitors: std::collections::BTreeSet<String>,
}

impl Town {
    /// Merges concurrent versions, keeping the visitors of both.
    fn merge(mut self, other: Self) -> Self {
        self.visitors.extend(other.visitors);
        self
    }

    fn render(self) -> String {
        format!("{}, population {}, visited by {:?}", self.name, self.population, self.visitors)
    }
}

#[derive(Clone)]
struct Service {
    /// The records, replicated to both regions.
    towns: BucketHandle<Json<Town>>,
    /// Rendered pages, cached in each region.
    pages: BucketHandle<Json<String>>,
}

impl Service {
    fn new(node: &Node) -> Result<Self, HandleError> {
        let open = |name| node.open_bucket(name).map(|bucket| bucket.timeout(TIMEOUT));
        Ok(Self { towns: open("towns")?.json(), pages: open("pages")?.json() })
    }

    async fn town(&self, key: &str) -> Result<Option<Town>, HandleError> {
        Ok(self.towns.siblings(key).await?.into_iter().reduce(Town::merge))
    }

    /// Serves HTTP in the background and returns the base URL.
    async fn spawn(self, node: Node) -> AnyResult<String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/towns", listener.local_addr()?);
        let routes = Router::new()
            .route("/towns/{*key}", get(show_town).post(add_visitor))
            .route("/metrics", get(move || std::future::ready(metrics_text(&node))))
            .with_state(self);
        tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(url)
    }
}

type Rejection = (StatusCode, String);

async fn show_town(State(service): State<Service>, Path(key): Path<String>) -> Result<impl IntoResponse, Rejection> {
    let mut cache = "hit";
    let render = async {
        cache = "miss";
        service.town(&key).await.map(|town| town.map(Town::render))
    };
    let page = service.pages.get_or_load(&key, render).await.map_err(reject)?.ok_or_else(not_found)?;
    Ok(([("x-cache", cache)], page))
}

async fn add_visitor(State(service): State<Service>, Path(key): Path<String>, name: String) -> Result<(), Rejection> {
    let mut town = service.town(&key).await.map_err(reject)?.ok_or_else(not_found)?;
    town.visitors.insert(name);
    service.towns.update(&key, |siblings| siblings.into_iter().fold(town, Town::merge)).await.map_err(reject)?;
    service.pages.delete(&key).await.map_err(reject)
}

fn not_found() -> Rejection {
    (StatusCode::NOT_FOUND, "no such town".into())
}

fn reject(error: HandleError) -> Rejection {
    match error {
        HandleError::InvalidKey(_) => (StatusCode::BAD_REQUEST, error.to_string()),
        _ => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

// -- The cluster -----------------------------------------------------------------------------------------------------

/// Starts three nodes in `eu`, then three in `us`.
async fn start_nodes(addresses: &[String]) -> AnyResult<Vec<Node>> {
    let mut nodes = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let region = if index < 3 { "eu" } else { "us" };
        let builder = Node::builder().name(format!("{region}-{}", index % 3 + 1)).region(region);
        nodes.push(builder.peer_listen(address).seeds(addresses).link_faults().start().await?);
    }
    for node in &nodes {
        node.wait_until_ready().await?;
    }
    Ok(nodes)
}

/// Sets up the buckets and stores the towns of Iceland.
async fn set_up(service: &Service) -> AnyResult {
    service.towns.ensure(json!({"r": "local_quorum", "w": "local_quorum"})).await?;
    // The TTL bounds staleness when an invalidation cannot reach the other region.
    service.pages.ensure(json!({"role": "cache", "ttl": "5s"})).await?;
    for line in TOWNS.lines().filter(|line| line.starts_with("IS/")) {
        let fields: Vec<&str> = line.split('\t').collect();
        let town = Town { name: fields[1].into(), population: fields[6].parse()?, ..Town::default() };
        service.towns.level(Level::All).put(fields[0], &town).await?;
    }
    Ok(())
}

// -- The walkthrough -------------------------------------------------------------------------------------------------

/// A user of one region's service.
struct User {
    name: &'static str,
    region: &'static str,
    url: String,
    http: reqwest::Client,
}

impl User {
    async fn new(name: &'static str, region: &'static str, node: &Node) -> AnyResult<Self> {
        let url = format!("{}/{REYKJAVIK}", Service::new(node)?.spawn(node.clone()).await?);
        Ok(Self { name, region, url, http: reqwest::Client::builder().no_proxy().build()? })
    }

    async fn view(&self) -> AnyResult<String> {
        let response = self.http.get(&self.url).send().await?.error_for_status()?;
        let cache = response.headers()["x-cache"].to_str()?.to_owned();
        Ok(format!("  {} {cache:4} {}", self.region, response.text().await?))
    }

    async fn visit(&self) -> AnyResult {
        self.http.post(&self.url).body(self.name).send().await?.error_for_status()?;
        Ok(())
    }

    async fn view_when_visited_by(&self, other: &Self) -> AnyResult<String> {
        let deadline = Instant::now() + Duration::from_secs(120);
        while Instant::now() < deadline {
            let page = self.view().await?;
            if page.contains(other.name) {
                return Ok(page);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Err(format!("the write from {} did not reach {}", other.region, self.region).into())
    }
}

/// Runs the walkthrough on six peer addresses, passing each line of output to `print`.
pub(crate) async fn run(addresses: &[String], keep_serving: bool, mut print: impl FnMut(&str)) -> AnyResult {
    let nodes = start_nodes(addresses).await?;
    set_up(&Service::new(&nodes[0])?).await?;
    let (ada, bob) = (User::new("Ada", "eu", &nodes[0]).await?, User::new("Bob", "us", &nodes[3]).await?);

    print("Each region renders a page once, then serves it from its cache:");
    for user in [&ada, &ada, &bob, &bob] {
        print(&user.view().await?);
    }

    print("With the regions cut off from each other, both still accept writes:");
    let cut = RegionCut::new(&nodes, "us")?;
    for user in [&ada, &bob] {
        user.visit().await?;
        print(&user.view().await?);
    }

    print("After the link returns, both regions have both writes:");
    cut.heal();
    print(&ada.view_when_visited_by(&bob).await?);
    print(&bob.view_when_visited_by(&ada).await?);

    if keep_serving {
        print(&format!("Serving until Ctrl-C. Try:\n  curl -d Eve {}\n  curl -i {}", ada.url, bob.url));
        std::future::pending::<()>().await;
    }
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}

fn free_addresses(count: usize) -> std::io::Result<Vec<String>> {
    let sockets: Vec<_> = (0..count).map(|_| std::net::TcpListener::bind("127.0.0.1:0")).collect();
    sockets.into_iter().map(|socket| Ok(socket?.local_addr()?.to_string())).collect()
}

#[tokio::main]
async fn main() -> AnyResult {
    let keep_serving = std::env::args().any(|argument| argument == "--serve");
    run(&free_addresses(6)?, keep_serving, |line| println!("{line}")).await
}
