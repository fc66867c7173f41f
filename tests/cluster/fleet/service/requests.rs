//! The service's routes and probes, and a request that is in flight at SIGTERM.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::instance::{Instance, http_client, ran_as_instance, send};
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::wait::until;

#[tokio::test]
async fn instance_serves_when_ready_caches_pages_and_finishes_requests_after_sigterm() {
    if ran_as_instance() {
        return;
    }
    let _cpu = cpu::shared().await;
    let logs = tempfile::tempdir().unwrap();
    let peers = free_addresses(2);
    let client = http_client();

    let first = Instance::start("eu", &peers[0], &peers, logs.path());
    first.wait_until_ok("/livez").await;
    for path in ["/readyz", "/towns/Oslo"] {
        assert_eq!(client.get(first.url(path)).send().await.unwrap().status(), 503, "{path} before the fleet forms");
    }
    let second = Instance::start("eu", &peers[1], &peers, logs.path());
    for instance in [&first, &second] {
        instance.wait_until_ok("/readyz").await;
    }

    assert_eq!(client.get(first.url("/towns/Oslo")).send().await.unwrap().status(), 404);
    send(client.post(first.url("/towns/Oslo/visitors")).body("Ada")).await.unwrap();
    let view = async |instance: &Instance| {
        let response = client.get(instance.url("/towns/Oslo")).send().await.unwrap();
        let cache = response.headers()["x-cache"].to_str().unwrap().to_owned();
        assert_eq!(response.text().await.unwrap(), "Oslo was visited by {\"Ada\"}\n");
        cache
    };
    assert_eq!(view(&first).await, "miss");
    // On a busy machine the page can expire between two requests.
    until("the page is a hit on the other instance", async || view(&second).await == "hit").await;

    // The interim response shows that the service has begun the request.
    let mut connection = BufReader::new(TcpStream::connect(&first.http).await.unwrap());
    let head = "POST /towns/Oslo/visitors HTTP/1.1\r\nhost: test\r\nexpect: 100-continue\r\ncontent-length: 3\r\n\r\n";
    connection.write_all(head.as_bytes()).await.unwrap();
    assert_eq!(status_line(&mut connection).await, "HTTP/1.1 100 Continue");
    first.signal("TERM");
    until("new connections are refused", async || TcpStream::connect(&first.http).await.is_err()).await;
    connection.write_all(b"Bob").await.unwrap();
    assert_eq!(status_line(&mut connection).await, "HTTP/1.1 200 OK");
    first.wait_for_clean_exit().await;

    assert_eq!(send(client.get(second.url("/towns/Oslo/visitors"))).await.unwrap(), "Ada\nBob\n");
    second.signal("INT");
    second.wait_for_clean_exit().await;
}

/// Reads the next line that is not empty.
async fn status_line(connection: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    while line.trim().is_empty() {
        assert_ne!(connection.read_line(&mut line).await.unwrap(), 0, "the service closed the connection");
    }
    line.trim().to_owned()
}
