//! Slow, greedy and excess clients: their resource use is bounded and other clients are still served.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::Node;
use quorate::kv::mock::MockKv;
use quorate::platform::env::{BoxFuture, Clock, Env};
use quorate::platform::metrics::Metrics;
use quorate::protocol::types::{Mono, Wall};
use quorate::server::http::{
    Api, Connections, RequestLimits, ServeLimits, TcpSocket, client_router, connections_within_files, serve,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::raw_http::{receive, request};
use crate::support::embedded;
use crate::support::wait::until;

struct Server {
    address: SocketAddr,
    metrics: Arc<Metrics>,
}

async fn server(limits: ServeLimits, requests: RequestLimits) -> Server {
    server_of(&embedded::single().await, Env::real(), limits, requests).await
}

async fn server_of(node: &Node, env: Env, limits: ServeLimits, requests: RequestLimits) -> Server {
    let metrics = node.metrics();
    let api = Arc::new(Api::new(node, env.clone(), requests).with_kv(Arc::new(MockKv::default())));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (socket, stop) = (TcpSocket::new(listener, env.clone()), CancellationToken::new());
    env.tasks.spawn(serve(socket, client_router(api), Connections::new(), limits, env.clone(), metrics.clone(), stop));
    Server { address, metrics }
}

impl Server {
    async fn put(&self, key: &str, bytes: usize) -> raw_http::Response {
        raw_http::send(self.address, "PUT", &format!("/v1/kv/b/{key}"), &[], &vec![b'v'; bytes]).await
    }
}

#[tokio::test]
async fn a_thousand_slow_clients_do_not_block_others() {
    if crate::support::isolation::ran_in_child_process() {
        return;
    }
    // Both ends of every connection are in this process.
    let sockets = (connections_within_files(4096) / 2).min(1000);
    assert!(sockets >= 100, "too few files may be open here: ulimit -n");
    let server = server(ServeLimits::default(), RequestLimits::default()).await;
    let mut slow = Vec::new();
    for _ in 0..sockets {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(b"PUT /v1/kv/b/slow HTTP/1.1\r\nx-slow: ").await.unwrap();
        slow.push(stream);
    }
    let mut normal = TcpStream::connect(server.address).await.unwrap();
    for (round, stream) in slow.iter_mut().enumerate() {
        stream.write_all(b"a").await.unwrap();
        if round % 10 == 0 {
            let target = format!("/v1/kv/b/{round}");
            normal.write_all(&request("PUT", target.as_bytes(), &[], b"v")).await.unwrap();
            assert_eq!(receive(&mut normal, false).await.unwrap().status, 204);
        }
    }
    // The connection limit was not reached, so no connection was evicted.
    assert_eq!(server.metrics.http.connections.get(), i64::try_from(sockets + 1).unwrap());
}

#[tokio::test]
async fn pipelining_flood_does_not_starve_other_connections() {
    let server = server(ServeLimits::default(), RequestLimits::default()).await;
    let (mut answers, mut requests) = TcpStream::connect(server.address).await.unwrap().into_split();
    let one = request("GET", b"/v1/kv/b/none", &[], b"");
    let flood = tokio::spawn(async move { while requests.write_all(&one.repeat(100)).await.is_ok() {} });
    let drain = tokio::spawn(async move { while answers.read(&mut [0; 1 << 16]).await.is_ok_and(|read| read > 0) {} });
    until("the flood is not answered", async || server.metrics.http.count("GET", 400) > 1000).await;
    let puts = if crate::support::is_full_run() { 100 } else { 10 };
    for key in 0..puts {
        assert_eq!(server.put(&key.to_string(), 1).await.status, 204);
    }
    assert!(!flood.is_finished() && !drain.is_finished());
}

#[tokio::test]
async fn client_that_never_reads_is_disconnected() {
    let limits = ServeLimits { head_time: Duration::from_millis(200), ..ServeLimits::default() };
    let server = server(limits, RequestLimits::default()).await;
    assert_eq!(server.put("large", 1 << 20).await.status, 204);
    until("the connection ends", async || server.metrics.http.connections.get() == 0).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    // Request more data than both socket buffers can hold.
    stream.write_all(&request("GET", b"/v1/kv/b/large", &[], b"").repeat(64)).await.unwrap();
    until("it is served", async || server.metrics.http.connections.get() == 1).await;
    until("the stalled connection was not closed", async || server.metrics.http.connections.get() == 0).await;
}

#[tokio::test]
async fn connection_over_the_limit_gets_503_when_none_is_idle() {
    let limits = ServeLimits { max_connections: 2, ..ServeLimits::default() };
    let server = server(limits, RequestLimits::default()).await;
    let mut busy = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let head = b"PUT /v1/kv/b/k HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n";
        stream.write_all(head).await.unwrap();
        assert_eq!(receive(&mut stream, false).await.unwrap().status, 100);
        busy.push(stream);
    }
    let mut waits = std::collections::BTreeSet::new();
    for _ in 0..40 {
        // The client receives the error even after sending a large body.
        let request = request("PUT", b"/v1/kv/b/k", &[], &[b'v'; 100_000]);
        let refused = raw_http::send_unchecked(server.address, &request).await;
        assert_eq!((refused.status, refused.json()["code"].as_str()), (503, Some("overloaded")));
        assert!(refused.header("quorate-address").unwrap().starts_with(&server.address.to_string()));
        waits.insert(refused.header("retry-after").unwrap().parse::<u64>().unwrap());
    }
    assert!(
        waits.len() > 1 && waits.iter().all(|wait| (1..=3).contains(wait)),
        "Retry-After must be jittered: {waits:?}"
    );
    assert_eq!(server.metrics.http.connections_refused.get(), 40);
    busy[0].write_all(b"v").await.unwrap();
    assert_eq!(receive(&mut busy[0], false).await.unwrap().status, 204);
    assert_eq!(server.put("next", 1).await.status, 204, "an idle connection must be evicted");
}

#[tokio::test]
async fn response_is_delivered_when_a_large_body_is_ignored() {
    let server = server(ServeLimits::default(), RequestLimits::default()).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    for (verb, target, status) in [
        ("PUT", "/v1/kv/b/k?ttl=soon", 400),
        ("PUT", "/v1/kv/b/order#1", 400),
        ("POST", "/v1/kv/b/k", 405),
        ("DELETE", "/v1/kv/b/k", 204),
        ("POST", "/v1/batch?ttl=60s", 400),
        ("POST", "/v1/nowhere", 404),
    ] {
        // Send the whole body before reading. The connection must stay usable.
        stream.write_all(&request(verb, target.as_bytes(), &[], &vec![b'v'; 900_000])).await.unwrap();
        let answer = receive(&mut stream, false).await.expect("an answer");
        assert_eq!(answer.status, status, "{verb} {target}");
    }
    stream.write_all(&request("PUT", b"/v1/kv/b/k", &[], b"v")).await.unwrap();
    assert_eq!(receive(&mut stream, false).await.unwrap().status, 204);
}

#[tokio::test]
async fn total_buffered_body_size_is_bounded() {
    let requests = RequestLimits { max_bodies: 300 << 10, ..RequestLimits::default() };
    let server = server(ServeLimits::default(), requests).await;
    let large = 200 << 10;
    assert_eq!(server.put("alone", large).await.status, 204);
    let mut slow = TcpStream::connect(server.address).await.unwrap();
    let all = request("PUT", b"/v1/kv/b/slow", &[], &vec![b'v'; large]);
    let (first, last) = all.split_at(all.len() - 1);
    slow.write_all(first).await.unwrap();
    until("large bodies were never rejected", async || server.put("large", large).await.status == 503).await;
    let refused = server.put("large", large).await;
    assert_eq!((refused.problem().as_str(), refused.header("retry-after").is_some()), ("overloaded", true));
    assert_eq!(server.put("small", 60 << 10).await.status, 204, "small bodies must still be accepted");
    slow.write_all(last).await.unwrap();
    assert_eq!(receive(&mut slow, false).await.unwrap().status, 204);
    assert_eq!(server.put("large", large).await.status, 204, "a finished request must release its buffer");
}

/// A manually advanced clock. Sleeps under a second are counted, and finish either immediately or never.
struct ManualClock {
    end: bool,
    count: AtomicUsize,
    now: AtomicU64,
}

impl Clock for ManualClock {
    fn now(&self) -> Mono {
        Mono(self.now.load(Ordering::Relaxed))
    }

    fn wall(&self) -> Wall {
        Env::real().clock.wall()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        if time >= Duration::from_secs(1) {
            return Env::real().clock.sleep(time);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        if self.end { Box::pin(std::future::ready(())) } else { Box::pin(std::future::pending()) }
    }
}

/// Starts a server whose node is overloaded and rejects every request.
async fn overloaded_server(end: bool, limits: ServeLimits) -> (Server, Arc<ManualClock>) {
    let waits = Arc::new(ManualClock { end, count: AtomicUsize::new(0), now: AtomicU64::new(0) });
    let env = Env { clock: waits.clone(), ..Env::real() };
    let node = embedded::single().await;
    node.set_overloaded(true);
    (server_of(&node, env, limits, RequestLimits::default()).await, waits)
}

#[tokio::test]
async fn overloaded_node_rejects_requests_without_parsing_them() {
    let (server, waits) = overloaded_server(true, ServeLimits::default()).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    // Rejection must be cheap, so neither target nor body is validated. The connection stays open.
    let target = b"/v1/kv/b/k?w=nonsense";
    for (verb, size) in [("PUT", 1), ("PUT", 60_000), ("GET", 0), ("DELETE", 0), ("PUT", 1_000_000), ("PUT", 100)] {
        stream.write_all(&request(verb, target, &[], &vec![b'v'; size])).await.unwrap();
        let refused = receive(&mut stream, false).await.unwrap();
        assert_eq!((refused.status, refused.problem().as_str()), (503, "overloaded"), "{verb} with {size} bytes");
        assert!(refused.header("retry-after").is_some());
        assert!(refused.header("quorate-address").unwrap().starts_with(&server.address.to_string()));
        // Small requests are rejected before they reach hyper (no Date header), even after a large one.
        assert_eq!(refused.header("date").is_some(), size > 8192, "{verb} with {size} bytes");
    }
    assert_eq!(waits.count.load(Ordering::Relaxed), 4, "early retries are delayed, except the first");
    waits.now.store(1_000_000, Ordering::Relaxed);
    for _ in 0..2 {
        stream.write_all(&request("GET", target, &[], b"")).await.unwrap();
        assert_eq!(receive(&mut stream, false).await.unwrap().status, 503);
    }
    assert_eq!(waits.count.load(Ordering::Relaxed), 4, "a retry after the backoff is not delayed");
    // A request with `Expect: 100-continue` is rejected at once, so that the client never sends its body.
    let head = b"PUT /v1/kv/b/k HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n";
    stream.write_all(head).await.unwrap();
    assert_eq!(receive(&mut stream, false).await.unwrap().status, 503);
    assert_eq!(waits.count.load(Ordering::Relaxed), 4, "a delay would make the client send its body");
}

#[tokio::test]
async fn delayed_early_retries_can_be_evicted() {
    let (server, waits) = overloaded_server(false, ServeLimits { max_connections: 2, ..ServeLimits::default() }).await;
    let request = request("GET", b"/v1/kv/b/k", &[], b"");
    let retry_early = async |before: usize| {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        for _ in 0..2 {
            stream.write_all(&request).await.unwrap();
            assert_eq!(receive(&mut stream, false).await.unwrap().status, 503);
        }
        stream.write_all(&request).await.unwrap();
        until("the early retry was not delayed", async || waits.count.load(Ordering::Relaxed) > before).await;
        stream
    };
    let assert_evicted = async |mut stream: TcpStream| {
        until("the connection was not evicted", async || stream.read(&mut [0]).await.unwrap_or(0) == 0).await;
    };
    let first = retry_early(0).await;
    let idle = TcpStream::connect(server.address).await.unwrap();
    let _second = retry_early(1).await;
    assert_evicted(idle).await;
    let _third = retry_early(2).await;
    assert_evicted(first).await;
    assert_eq!(server.metrics.http.connections_refused.get(), 0);
}
