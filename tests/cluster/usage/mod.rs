//! Bucket statistics, hot keys, guard rails, the slow log and traces, tested on real processes.

mod full_buckets;
mod limits;
mod rates;
mod slow_requests;
mod spans;
mod statistics;
mod trace_settings;

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use http::{HeaderMap, Method};
use quorate::client::{Client, ClientConfig};
use quorate::platform::env::Env;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::support::ports::free_addresses;
use crate::support::process::{quorate, stdout};
use crate::support::redis::Connection;
use crate::support::server::{Server, pause};
use crate::support::wait::until;

/// Three nodes with Redis listeners.
pub(crate) struct Cluster {
    pub(crate) servers: Vec<Server>,
    pub(crate) redis: Vec<String>,
    http: reqwest::Client,
    root: tempfile::TempDir,
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    /// `Null` unless the body is JSON.
    pub(crate) body: Value,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let (mut servers, redis) = (Server::cluster(3, root.path()), free_addresses(3));
        for (server, address) in servers.iter_mut().zip(&redis) {
            server.set("node.redis_listen", address);
            server.set("cluster.partitions", "64");
            server.set("node.timeout", "20s");
        }
        Self { servers, redis, http: reqwest::Client::builder().no_proxy().build().unwrap(), root }
    }

    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.servers.iter_mut().for_each(|server| server.set(key, value));
    }

    /// Adds a token before the start, and returns its secret.
    fn token(&mut self, name: &str, flags: &str) -> String {
        let file = self.root.path().join("tokens").display().to_string();
        self.servers.iter_mut().for_each(|server| server.require_tokens(file.as_ref()));
        let created = quorate(["token", "create", name, "--file", &file].into_iter().chain(flags.split(' '))).output();
        stdout(&created.unwrap()).trim().to_owned()
    }

    pub(crate) async fn start(&mut self) {
        self.servers.iter_mut().for_each(Server::start);
        for server in &self.servers {
            server.wait_until_ready().await;
            until("the node is ready", async || server.readyz().await.is_ok_and(|(_, text)| text.trim() == "ok")).await;
        }
    }

    pub(crate) async fn send(
        &self,
        node: usize,
        headers: &[(&str, &str)],
        request: &str,
        body: impl Into<Vec<u8>>,
    ) -> Response {
        let (method, path) = request.split_once(' ').unwrap();
        let url = format!("http://127.0.0.1:{}{path}", self.servers[node].ports.client);
        let request = self.http.request(Method::from_bytes(method.as_bytes()).unwrap(), url).body(body.into());
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = request.send().await.unwrap();
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Response { status, headers, body: serde_json::from_slice(&response.bytes().await.unwrap()).unwrap_or_default() }
    }

    /// Sends a request with a token, which is empty in a cluster without tokens.
    pub(crate) async fn call(&self, node: usize, token: &str, request: &str, body: impl Into<Vec<u8>>) -> Response {
        let bearer = format!("Bearer {token}");
        self.send(node, &[("authorization", &bearer), ("content-type", "application/json")], request, body).await
    }

    /// Creates a bucket, once the nodes know each other's releases.
    pub(crate) async fn create(&self, token: &str, bucket: &str, settings: Value) {
        let request = format!("PUT /v1/buckets/{bucket}");
        until("the bucket is created", async || {
            let response = self.call(0, token, &request, settings.to_string()).await;
            assert!(matches!(response.status, 201 | 503), "{}", response.body);
            response.status == 201
        })
        .await;
        // A meter adopts a change at once only if its own node makes it.
        for node in 1..3 {
            let bearer = format!("Bearer {token}");
            let headers = [("authorization", &*bearer), ("content-type", "application/json"), ("if-match", "*")];
            let repeat = async || self.send(node, &headers, &request, settings.to_string()).await.status == 200;
            until("the other nodes have the settings", repeat).await;
        }
    }

    /// Returns a client of the first node, with the default retries and idempotency keys.
    pub(crate) fn client(&self) -> Client {
        let config = ClientConfig::new([format!("http://{}", self.servers[0].client_address())]);
        Client::new(config, Env::real()).unwrap().without_routing()
    }

    pub(crate) async fn connect(&self, node: usize, token: &str) -> Connection {
        let mut connection = Connection::open(&self.redis[node]).await.unwrap();
        if !token.is_empty() {
            assert_eq!(connection.call(&format!("AUTH {token}")).await, "OK");
        }
        connection
    }
}

/// Serves `router` on a loopback port, and returns its address.
async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

/// Starts an origin that takes 400 ms for each request. Returns its address and the requests' headers.
async fn slow_origin() -> (String, mpsc::UnboundedReceiver<HeaderMap>) {
    let (requests, received) = mpsc::unbounded_channel();
    let respond = async |State(requests): State<mpsc::UnboundedSender<HeaderMap>>, headers: HeaderMap| {
        let _ = requests.send(headers);
        pause(Duration::from_millis(400)).await;
        "secret-value"
    };
    (serve(Router::new().fallback(respond).with_state(requests)).await, received)
}
