//! Copies of a write that reach real nodes after other clients have written its key hundreds of times (I-LATE).

use std::path::Path;

use futures_util::future::join_all;
use serde_json::json;
use socket2::{SockFilter, SockRef};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::linearizable::configure_bucket;
use crate::support::cpu;
use crate::support::server::{Server, start_all};

/// Each bucket, and whether its writes are increments.
const BUCKETS: [(&str, bool); 5] =
    [("linearizable", true), ("counter", true), ("siblings", false), ("lww", false), ("cache", false)];
/// The writes of the other clients, which are more than any key remembers.
const CLIENTS: usize = 3;
const WRITES_PER_CLIENT: usize = 150;
const FIRST: &str = "Quorate-Attempt: first";
/// The packet filter `ret #0`.
const DROP_ALL: SockFilter = SockFilter::new(0x06, 0, 0, 0);

async fn start_cluster(root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(3, root);
    servers.iter_mut().for_each(|server| server.set("cluster.partitions", "32"));
    start_all(&mut servers).await;
    for (bucket, _) in BUCKETS {
        let settings = match bucket {
            "siblings" => json!({"blind_writes": "overwrite"}),
            "cache" => json!({"role": "cache", "ttl": "1h"}),
            mode => json!({"mode": mode}),
        };
        configure_bucket(&servers, bucket, settings).await;
    }
    for server in &servers {
        server.wait_for_gossip().await;
    }
    servers
}

fn request(method: &str, bucket: &str, headers: &str, body: &str) -> String {
    let head = format!("{method} /v1/kv/{bucket}/k?timeout=30s HTTP/1.1\r\nHost: localhost\r\nConnection: close");
    format!("{head}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Returns an increment by `number`, or a put of it.
fn write((bucket, is_sum): (&str, bool), number: u32, key: &str, attempt: &str) -> String {
    let headers = format!("Idempotency-Key: {key}\r\nContent-Type: application/json\r\n{attempt}");
    if is_sum {
        request("PATCH", bucket, &headers, &json!({"increment": number}).to_string())
    } else {
        request("PUT", bucket, &headers, &number.to_string())
    }
}

async fn response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn send(server: &Server, request: &str) -> String {
    let mut stream = TcpStream::connect(server.client_address()).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    response(stream).await
}

/// Sends a request until it is applied. A node that has just stalled may refuse it.
async fn apply(server: &Server, request: &str) {
    loop {
        let response = send(server, request).await;
        if response.starts_with("HTTP/1.1 2") {
            return;
        }
        assert!(response.contains("not_serving") && response.contains("not_applied"), "{response}");
    }
}

/// Lets clients on all nodes add to the sum, or overwrite the value and then delete it.
async fn write_as_others(servers: &[Server], bucket @ (name, is_sum): (&str, bool)) {
    let client = async |client: usize| {
        for number in 0..WRITES_PER_CLIENT {
            apply(&servers[client], &write(bucket, 1, &format!("{client}-{number}"), FIRST)).await;
        }
    };
    join_all((0..CLIENTS).map(client)).await;
    if !is_sum {
        apply(&servers[1], &request("DELETE", name, "Idempotency-Key: delete", "")).await;
    }
}

/// Returns the bucket's name and what a read finds, unless the write of 1,000 has counted once.
async fn wrong_result(server: &Server, (bucket, is_sum): (&str, bool)) -> Option<String> {
    let response = send(server, &request("GET", bucket, "Accept: */*", "")).await;
    let sum = format!("\r\n\r\n{}", 1000 + CLIENTS * WRITES_PER_CLIENT);
    let is_right = if is_sum { response.ends_with(&sum) } else { response.starts_with("HTTP/1.1 404") };
    (!is_right).then(|| format!("{bucket}: {}", response.rsplit("\r\n").next().unwrap()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_attempt_whose_packets_were_dropped_changes_nothing_after_its_retry() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path()).await;

    let mut wrong = Vec::new();
    for bucket in BUCKETS {
        // The kernel drops the packets for this socket, which stands in front of the first node. TCP repeats them.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        SockRef::from(&accepted).attach_filter(&[DROP_ALL]).unwrap();
        let first = write(bucket, 1000, "late", FIRST);
        client.write_all(first.as_bytes()).await.unwrap();
        drop(client);

        apply(&servers[1], &write(bucket, 1000, "late", "Quorate-Retry-Age: 2500")).await;
        write_as_others(&servers, bucket).await;
        assert!(accepted.try_read(&mut [0]).is_err(), "the first attempt has arrived too early");

        SockRef::from(&accepted).detach_filter().unwrap();
        let mut delivered = String::new();
        accepted.read_to_string(&mut delivered).await.unwrap();
        assert_eq!(delivered, first);
        send(&servers[0], &delivered).await;
        wrong.extend(wrong_result(&servers[0], bucket).await);
    }
    assert_eq!(wrong, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeat_by_a_proxy_changes_nothing_and_is_not_reported_as_unapplied() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path()).await;

    let mut wrong = Vec::new();
    for bucket in BUCKETS {
        let first = write(bucket, 1000, "repeated", FIRST);
        apply(&servers[1], &first).await;
        write_as_others(&servers, bucket).await;

        let responses = join_all(servers.iter().map(|server| send(server, &first))).await;
        assert!(responses.iter().any(|response| !response.contains("not_applied")), "{responses:?}");
        wrong.extend(wrong_result(&servers[0], bucket).await);
    }
    assert_eq!(wrong, [""; 0]);
}
