//! Waiting reads, near cache invalidation and change feeds, over HTTP and through the client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate::changes::ChangeCursor;
use quorate::errors::ErrorReason;
use quorate::kv::mock::MockKv;
use quorate::platform::env::Env;
use quorate::platform::metrics::Metrics;
use quorate::server::http::{Api, Connections, RequestLimits, ServeLimits, TcpSocket, client_router, serve};
use quorate::{BucketHandle, ChangeOptions, Client, HandleError, Level, NearCache, Node};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::raw_http::{self, Response};
use crate::support::wait::until;
use crate::support::{embedded, ports::free_addresses};

const TIMEOUT: Duration = Duration::from_secs(60);
const LINES: &str = "accept: application/x-ndjson\r\n";

async fn cluster(size: usize) -> Vec<Node> {
    let (peers, mut nodes) = (free_addresses(size), Vec::new());
    for (index, peer) in peers.iter().enumerate() {
        let config = embedded::config(&format!("n{index}"), peer, peers.clone());
        nodes.push(Node::builder().config(config).client_listen("127.0.0.1:0").start().await.unwrap());
    }
    embedded::wait_until_all_up(&nodes).await;
    nodes
}

fn address(node: &Node) -> SocketAddr {
    node.client_addr().unwrap()
}

fn client(addresses: impl IntoIterator<Item = SocketAddr>) -> Client {
    Client::connect(addresses.into_iter().map(|address| format!("http://{address}"))).unwrap()
}

fn open(node: &Node, bucket: &str) -> BucketHandle {
    node.open_bucket(bucket).unwrap().timeout(TIMEOUT / 2)
}

fn metric(metrics: &Metrics, name: &str) -> u64 {
    let value = |line: &str| line.strip_prefix("quorate_")?.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    metrics.text().lines().find_map(value).unwrap()
}

async fn get(node: &Node, query: &str, etag: Option<&str>) -> Response {
    let headers = Vec::from_iter(etag.map(|etag| ("if-none-match", etag)));
    raw_http::send(address(node), "GET", &format!("/v1/kv/b/k?timeout=30s&{query}"), &headers, b"").await
}

/// Runs `change` once a read with this `If-None-Match` is waiting, and returns the response.
async fn wait_during(node: &Node, etag: Option<&str>, change: impl Future<Output = ()>) -> Response {
    let change = async {
        until("the read waits", async || metric(&node.metrics(), "watch_waiting") == 1).await;
        change.await;
    };
    tokio::time::timeout(TIMEOUT, async { tokio::join!(get(node, "wait=5m", etag), change).0 }).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_hangs_up_frees_the_slot_of_its_wait() {
    let nodes = cluster(1).await;
    open(&nodes[0], "b").configure(json!({"changes": true})).await.unwrap();
    let waits =
        [("/v1/kv/b/k?wait=5m", "watch_waiting"), ("/v1/buckets/b/changes?cursor=now&wait=5m", "changes_requests")];
    for ((target, gauge), pipelined) in waits.into_iter().flat_map(|wait| [(wait, ""), (wait, "GET / HTTP/1.1\r\n")]) {
        let mut socket = TcpStream::connect(address(&nodes[0])).await.unwrap();
        socket.write_all(format!("GET {target} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await.unwrap();
        until("the request waits", async || metric(&nodes[0].metrics(), gauge) == 1).await;
        socket.write_all(pipelined.as_bytes()).await.unwrap();
        drop(socket);
        until("the slot is free", async || metric(&nodes[0].metrics(), gauge) == 0).await;
    }
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_waits_for_a_value_a_change_a_delete_and_a_shutdown() {
    let nodes = cluster(3).await;
    let (node, writer) = (&nodes[0], open(&nodes[1], "b").level(Level::All));
    assert_eq!(get(node, "wait=20ms", None).await.status, 404);
    let first = wait_during(node, None, async { writer.put("k", "one").await.unwrap() }).await;
    assert_eq!((first.status, &first.body[..]), (200, &b"one"[..]));
    let unchanged = get(node, "wait=20ms", first.header("etag")).await;
    assert_eq!((unchanged.status, unchanged.header("etag")), (304, first.header("etag")));
    assert_eq!(get(node, "wait=20ms", Some("*")).await.status, 304);

    let second = wait_during(node, first.header("etag"), async { writer.put("k", "two").await.unwrap() }).await;
    assert_eq!(second.body, b"two");
    assert_eq!(get(node, "wait=5m", first.header("etag")).await.body, b"two");
    let blind =
        async { drop(raw_http::send(address(&nodes[2]), "PUT", "/v1/kv/b/k?w=all&timeout=30s", &[], b"x").await) };
    let siblings = wait_during(node, second.header("etag"), blind).await;
    assert_eq!((siblings.status, get(node, "wait=20ms", siblings.header("etag")).await.status), (409, 304));
    assert_eq!(wait_during(node, Some("*"), async { writer.delete("k").await.unwrap() }).await.status, 404);

    for (query, etag) in [("wait=301s", None), ("wait=30", None)] {
        assert_eq!(get(node, query, etag).await.problem(), "bad_parameter", "{query}");
    }
    let stopped = wait_during(node, None, async { node.shutdown_within(2 * TIMEOUT).await.unwrap() }).await;
    assert_eq!(stopped.problem(), "not_serving");
    embedded::stop(nodes[1..].to_vec()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_and_near_caches_of_a_client_follow_other_writers_and_outlast_their_node() {
    let nodes = cluster(3).await;
    let buckets = [
        ("store", json!({"changes": true})),
        ("cache", json!({"role": "cache"})),
        ("exact", json!({"mode": "linearizable"})),
    ];
    let client = client(nodes.iter().map(address));
    let (near, mut watched) = (NearCache::new(client.clone(), 1 << 20, Duration::MAX), Vec::new());
    for (name, settings) in buckets {
        open(&nodes[2], name).configure(settings).await.unwrap();
        until("the settings spread", async || open(&nodes[0], name).level(Level::All).put("k", "0").await.is_ok())
            .await;
        let cached = near.open_bucket(name).unwrap().read_level(Level::One).timeout(TIMEOUT / 6);
        watched.push((open(&nodes[2], name), cached.watch("k").await.unwrap(), cached));
    }
    let mut pages = near.open_bucket("store").unwrap().changes(ChangeOptions::default().with_values());
    for value in ["1", "2", "3"] {
        if value == "3" {
            nodes[0].shutdown().await.unwrap();
        }
        for (writer, values, cached) in &mut watched {
            until("the write succeeds", async || writer.put("k", value).await.is_ok()).await;
            let seen = async { while values.next().await.unwrap().ok().flatten().is_none_or(|seen| seen != value) {} };
            tokio::time::timeout(TIMEOUT, seen).await.unwrap();
            let is_hit = async || {
                let hits = near.stats().hits;
                cached.get("k").await.ok().flatten() == Some(value.into()) && near.stats().hits > hits
            };
            until("the near cache has the value", is_hit).await;
        }
        let has_value = |change: &quorate::changes::Change| {
            change.values.as_ref().unwrap()[0].value.as_ref().unwrap().bytes == value
        };
        while !pages.next().await.unwrap().unwrap().changes.iter().any(has_value) {}
    }
    assert!(near.stats().invalidations > 0);
    embedded::stop(nodes[1..].to_vec()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_near_cache_ends_its_subscription() {
    let nodes = cluster(1).await;
    let near = NearCache::new(nodes[0].clone(), 1 << 20, Duration::MAX);
    near.open_bucket("b").unwrap().read_level(Level::One).timeout(TIMEOUT / 2).get("k").await.unwrap();
    until("it polls", async || metric(&nodes[0].metrics(), "watch_waiting") == 1).await;
    drop(near);
    until("it stops", async || metric(&nodes[0].metrics(), "watch_waiting") == 0).await;
    embedded::stop(nodes).await;
}

/// A server over a mock, whose bucket `b` has a feed. The mock has no watches, so the server cannot wait for keys.
struct MockServer {
    address: SocketAddr,
    kv: Arc<MockKv>,
    bucket: BucketHandle,
    metrics: Arc<Metrics>,
}

impl MockServer {
    async fn start() -> Self {
        Self::with_limits(ServeLimits::default()).await
    }

    async fn with_limits(limits: ServeLimits) -> Self {
        let node = embedded::single().await;
        let (kv, metrics, env) = (Arc::new(MockKv::default()), node.metrics(), Env::real());
        let api = Api::new(&node, env.clone(), RequestLimits::default()).with_kv(kv.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, routes) = (listener.local_addr().unwrap(), client_router(Arc::new(api)));
        let (socket, stop) = (TcpSocket::new(listener, env.clone()), CancellationToken::new());
        env.tasks.spawn(serve(socket, routes, Connections::new(), limits, env.clone(), metrics.clone(), stop));
        let bucket = kv.open_bucket("b").unwrap();
        bucket.configure(json!({"changes": true})).await.unwrap();
        Self { address, kv, bucket, metrics }
    }

    async fn page(&self, query: &str) -> Response {
        raw_http::send(self.address, "GET", &format!("/v1/buckets/b/changes?{query}"), &[], b"").await
    }
}

/// Opens a feed stream without chunked encoding, and returns its status and body.
async fn stream(address: SocketAddr, query: &str, headers: &str) -> (u16, BufReader<TcpStream>) {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(format!("GET /v1/buckets/b/changes?{query} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await.unwrap();
    (raw_http::receive(&mut socket, true).await.unwrap().status, BufReader::new(socket))
}

async fn next_line(body: &mut BufReader<TcpStream>) -> Value {
    let mut line = String::new();
    body.read_line(&mut line).await.unwrap();
    serde_json::from_str(&line).unwrap_or_default()
}

#[tokio::test]
async fn pages_take_their_parameters_and_an_expired_cursor_gets_410() {
    let server = MockServer::start().await;
    for key in ["a/1", "b/1", "a/2"] {
        server.bucket.put(key, "v").await.unwrap();
    }
    let first = server.page("prefix=a/&limit=1&values=true").await.json();
    let change = &first["changes"][0];
    assert_eq!(
        [&change["key"], &change["values"][0]["value"], &first["more"]],
        [&json!("a/1"), &json!("v"), &json!(true)]
    );
    let resume = format!("prefix=a/&cursor={}", first["cursor"].as_str().unwrap());
    let rest = server.page(&resume).await.json();
    assert_eq!((rest["changes"].as_array().unwrap().len(), rest["changes"][0].get("values")), (1, None));
    assert_eq!(server.page("cursor=now&wait=10ms").await.json()["changes"], json!([]));
    for query in ["limit=0", "wait=6m", "cursor=x", "r=1"] {
        assert_eq!(server.page(query).await.problem(), "bad_parameter", "{query}");
    }
    server.kv.expire_change_cursors();
    let expired = server.page(&resume).await;
    assert_eq!((expired.status, expired.problem().as_str()), (410, "cursor_expired"));
    assert_eq!(stream(server.address, &resume, LINES).await.0, 410);
}

#[tokio::test]
async fn line_stream_delivers_changes_as_they_happen_and_ends_with_its_error() {
    let server = MockServer::start().await;
    let (_, mut body) = stream(server.address, "cursor=now", LINES).await;
    assert_eq!(next_line(&mut body).await["more"], false);
    let mut next_event = async || loop {
        let line = next_line(&mut body).await;
        if line.get("cursor").is_none() {
            return line;
        }
    };
    server.bucket.put("k", "v").await.unwrap();
    assert_eq!(next_event().await["deleted"], false);
    server.bucket.delete("k").await.unwrap();
    assert_eq!(next_event().await["deleted"], true);
    server.kv.expire_change_cursors();
    assert_eq!(next_event().await["error"]["code"], "cursor_expired");
    assert_eq!(next_event().await, Value::Null);
}

#[tokio::test]
async fn event_stream_resumes_from_the_last_event_id_and_keeps_keys_inside_their_events() {
    let server = MockServer::start().await;
    let events = async |headers: &str| {
        let (mut text, headers) = (String::new(), format!("accept: text/event-stream\r\n{headers}"));
        stream(server.address, "cursor=now&wait=0s", &headers).await.1.read_to_string(&mut text).await.unwrap();
        text
    };
    let first = events("").await;
    server.bucket.put("k\n\nid: forged\r", "v").await.unwrap();
    let resumed =
        events(&format!("last-event-id: {}\r\n", first.lines().next().unwrap().strip_prefix("id: ").unwrap())).await;
    let fields: Vec<_> = resumed.lines().map(|line| line.split([' ', '\r']).next().unwrap()).collect();
    assert_eq!(fields, ["event:", "data:", "", "id:", "event:", "data:", ""], "{resumed}");
    assert!(resumed.starts_with("event: change\n") && resumed.contains(r#""key":"k\n\nid: forged\r""#), "{resumed}");
}

#[tokio::test]
async fn waiting_feed_request_gives_way_at_the_connection_limit() {
    let server = MockServer::with_limits(ServeLimits { max_connections: 1, ..ServeLimits::default() }).await;
    let (mut waiting, calls) = (TcpStream::connect(server.address).await.unwrap(), server.kv.calls());
    waiting.write_all(&raw_http::request("GET", b"/v1/buckets/b/changes?wait=5m", &[], b"")).await.unwrap();
    until("the request waits", async || server.kv.calls() > calls).await;
    assert_eq!(server.page("").await.status, 200);
}

#[tokio::test]
async fn streams_are_limited_in_number() {
    let (server, mut open) = (MockServer::start().await, Vec::new());
    for _ in 0..256 {
        open.push(stream(server.address, "", LINES).await);
    }
    assert!(open.iter().all(|(status, _)| *status == 200));
    assert_eq!((stream(server.address, "", LINES).await.0, server.page("").await.status), (503, 200));
    drop(open);
    server.bucket.put("k", "v").await.unwrap();
    until("the closed streams end", async || metric(&server.metrics, "watch_streams") == 0).await;
}

#[tokio::test]
async fn client_streams_end_at_an_expired_cursor_and_poll_a_server_that_cannot_wait() {
    let server = MockServer::start().await;
    let remote = client([server.address]);
    let mut pages = remote.open_bucket("b").unwrap().changes(ChangeOptions::default().with_cursor(ChangeCursor::now()));
    assert_eq!(pages.next().await.unwrap().unwrap().changes, []);
    server.kv.expire_change_cursors();
    let Some(Err(HandleError::Kv(error))) = pages.next().await else { panic!("the cursor has not expired") };
    assert!(error.reason() == Some(ErrorReason::CursorExpired) && pages.next().await.is_none());

    let near = NearCache::new(remote, 1 << 20, Duration::MAX);
    let cached = near.open_bucket("b").unwrap().level(Level::One).timeout(TIMEOUT / 2);
    let mut values = cached.watch("k").await.unwrap();
    assert_eq!((values.next().await.unwrap().unwrap(), cached.get("k").await.unwrap()), (None, None));
    server.bucket.put("k", "v").await.unwrap();
    assert_eq!(cached.get("k").await.unwrap(), None, "only max_staleness applies");
    assert_eq!(values.next().await.unwrap().unwrap(), Some("v".into()));
}

#[tokio::test]
async fn waiting_request_leaves_a_frozen_endpoint_even_without_routing() {
    let (frozen, server) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), MockServer::start().await);
    server.bucket.put("k", "v").await.unwrap();
    let remote = client([frozen.local_addr().unwrap(), server.address]).without_routing();
    let options = ChangeOptions::default().with_wait(5 * TIMEOUT);
    let page = quorate::Kv::changes(&remote, quorate::Bucket::new("b").unwrap(), options);
    assert_eq!(tokio::time::timeout(TIMEOUT, page).await.unwrap().unwrap().changes.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_that_is_not_read_holds_one_page_and_blocks_no_writer() {
    const VALUE_BYTES: usize = 256 << 10;
    const KEYS: usize = 160;
    let nodes = cluster(1).await;
    let (bucket, metrics) = (open(&nodes[0], "b"), nodes[0].metrics());
    bucket.configure(json!({"changes": true})).await.unwrap();
    let (_, mut body) = stream(address(&nodes[0]), "values=true&limit=2&timeout=30s", LINES).await;
    for key in 0..KEYS {
        bucket.put(&key.to_string(), vec![0xff; VALUE_BYTES]).await.unwrap();
    }
    // All 40 MiB are written. The node has fetched only what fills the socket's buffers, and one page.
    let fetched = metric(&metrics, "changes_events_total");
    assert!(fetched < KEYS as u64 / 4, "{fetched} changes were fetched");
    assert!(metric(&metrics, "response_bytes") < 8 * VALUE_BYTES as u64);
    let mut keys = std::collections::BTreeSet::new();
    while keys.len() < fetched as usize + 4 {
        let line = next_line(&mut body).await;
        assert!(line.is_object() && line.get("error").is_none(), "{line}");
        keys.extend(line["key"].as_str().map(str::to_owned));
    }
    drop(body);
    embedded::stop(nodes).await;
}
