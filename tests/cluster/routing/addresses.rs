//! Advertised addresses that the client must not use, and where it sends its token.

use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::{cpu, embedded::stop};

/// A listener that records the first bytes of each connection, and sends a fixed response.
struct Recorder {
    address: String,
    received: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Recorder {
    /// An empty `response` leaves the connections open and silent.
    async fn start(response: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let recorder = Self { address: listener.local_addr().unwrap().to_string(), received: Arc::default() };
        let received = Arc::clone(&recorder.received);
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut bytes = Vec::with_capacity(8192);
                let _closed = stream.read_buf(&mut bytes).await;
                received.lock().unwrap().push(bytes);
                let _closed = stream.write_all(response.as_bytes()).await;
                open.push(stream);
            }
        });
        recorder
    }

    #[track_caller]
    fn assert_received_only(&self, expected: impl Fn(&[u8]) -> bool) {
        let received = self.received.lock().unwrap();
        assert!(!received.is_empty());
        received.iter().for_each(|bytes| assert!(expected(bytes), "{}", String::from_utf8_lossy(bytes)));
    }
}

const NOT_FOUND: &str = "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

fn run(directory: &Path, line: &str) -> String {
    let output = quorate(line.split(' ')).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{line}: {}", stderr(&output));
    stdout(&output)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_and_unreachable_addresses_get_neither_token_nor_data() {
    let _cpu = cpu::exclusive().await;
    let (silent, foreign) = (Recorder::start("").await, cluster(2).await);
    let wildcard = Recorder::start(NOT_FOUND).await;
    let advertised = [
        silent.address.clone(),
        address(&foreign[1]),
        free_addresses(1).remove(0),
        wildcard.address.replace("127.0.0.1", "0.0.0.0"),
    ];
    let nodes = cluster_advertising(4, |index| Some(advertised[index].clone()), |_, builder| builder).await;
    let client = Client::builder([address(&nodes[0])]).token("secret").build().unwrap();
    write_and_read(&client, "b", 0..20).await;
    assert!(client.discover().await.is_empty());
    write_and_read(&client, "b", 20..40).await;

    assert_eq!((writes(&nodes[0]), writes(&foreign[1])), (40, 0));
    silent.assert_received_only(|bytes| {
        bytes.starts_with(b"GET /v1/identity ") && !String::from_utf8_lossy(bytes).contains("secret")
    });
    let requests = |method| sum(&foreign[1].metrics_text(), "quorate_http_requests_total", method);
    assert!(requests("GET") > 0 && requests("") == requests("GET"));
    assert!(wildcard.received.lock().unwrap().is_empty());
    stop(nodes).await;
    stop(foreign).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_without_a_routing_table_is_asked_once_and_keeps_its_place() {
    let _cpu = cpu::shared().await;
    let (older, nodes) = (Recorder::start(NOT_FOUND).await, cluster(2).await);
    let client = Client::connect([older.address.clone(), address(&nodes[0])]).unwrap();
    assert!(client.discover().await.is_empty());
    // Long enough for background discovery to run twice.
    for _ in 0..12 {
        assert!(client.get(id("b", 0), read_options()).await.unwrap_err().detail.contains("404"));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(older.received.lock().unwrap().iter().filter(|head| head.starts_with(b"GET /v1/routing")).count(), 1);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_token_discovers_only_members_that_pass_tls_and_accept_it() {
    let _cpu = cpu::exclusive().await;
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    run(directory.path(), "cert ca");
    run(directory.path(), "cert node node");
    run(directory.path(), "token create other --file outdated --read b");
    let token = run(directory.path(), "token create reader --file tokens --read b");
    // n2 advertises a listener without TLS, n3 an address that is not in its certificate, and n4 lacks the token.
    let plain = Recorder::start(NOT_FOUND).await;
    let unnamed = free_addresses(1)[0].replace("127.0.0.1", "127.0.0.2");
    let advertised = [None, None, Some(plain.address.clone()), Some(unnamed.clone()), None];
    let secure = |index, builder: Builder| {
        let builder = if index == 3 { builder.client_listen(&unnamed) } else { builder };
        let builder =
            builder.secret("sixteen bytes or more").tokens_file(path(if index == 4 { "outdated" } else { "tokens" }));
        builder.tls(path("certs/node.crt"), path("certs/node.key"), path("certs/ca.crt"))
    };
    let nodes = cluster_advertising(5, |index| advertised[index].clone(), secure).await;
    for name in ["b", "hidden"] {
        nodes[0].open_bucket(name).unwrap().configure(serde_json::json!({"n": 2})).await.unwrap();
    }
    settle(&nodes).await;

    let client = Client::builder([address(&nodes[0])]).ca_file(path("certs/ca.crt")).token(&token).build().unwrap();
    until("n1 is discovered", async || client.discover().await == ["n0", "n1"]).await;
    for number in 0..40 {
        client.get(id("b", number), read_options()).await.unwrap();
    }
    assert!(sum(&nodes[1].metrics_text(), "quorate_reads_total", "") > 0);
    const TLS_HANDSHAKE: u8 = 0x16;
    plain.assert_received_only(|bytes| bytes[0] == TLS_HANDSHAKE);
    assert_eq!(sum(&nodes[3].metrics_text(), "quorate_http_requests_total", ""), 0);

    let ca = reqwest::Certificate::from_pem(&std::fs::read(path("certs/ca.crt")).unwrap()).unwrap();
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([ca]).build().unwrap();
    let table = http.get(format!("https://{}/v1/routing", address(&nodes[0]))).bearer_auth(token.trim()).send();
    let table: serde_json::Value = serde_json::from_str(&table.await.unwrap().text().await.unwrap()).unwrap();
    assert_eq!(table["buckets"], serde_json::json!({"b": 2}));
    stop(nodes).await;
}
