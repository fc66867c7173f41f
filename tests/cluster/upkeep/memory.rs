//! The memory that a node with `node.memory=128MiB` uses for large responses, writes and collections.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use quorate::kv::admin::DiskFault;
use quorate::kv::{ErrorCode, Kv, WriteOptions};
use quorate::protocol::quorum::Level;
use serde_json::json;
use socket2::{Domain, Socket, Type};

use super::{cluster, id, until};
use crate::support::data::{read, write};
use crate::support::ports::free_addresses;
use crate::support::process::{quorate, stderr};
use crate::support::redis::Connection;
use crate::support::server::{Server, start_all};
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};

const CLIENTS: u64 = 400;
const SIZE: usize = 1_000_000;
/// A container of 256 MiB, less 40 MiB for the program's code, whose size depends on the build.
const MAX_MIB: u64 = 216;

fn small_nodes(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = cluster(size, root);
    for server in &mut servers {
        server.set("node.memory", "128MiB");
        server.set("node.storage.threads", "1");
        server.runner = ["env", "TOKIO_WORKER_THREADS=2"].map(String::from).into();
    }
    servers
}

async fn start(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = small_nodes(size, root);
    start_all(&mut servers).await;
    servers
}

/// Stores values that compress well, so that the test writes little to disk. Those of even keys are text.
async fn fill(server: &Server, keys: impl Iterator<Item = u64>) {
    let client = server.client();
    for key in keys {
        client
            .put(id(key), vec![if key % 2 == 0 { b'v' } else { 0xff }; SIZE].into(), write(Level::All))
            .await
            .unwrap();
    }
}

/// Returns the peak resident memory without the program's code, plus the data in the node's client sockets.
fn peak_mib(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let kib = |name| status.split_whitespace().skip_while(|word| *word != name).nth(1).unwrap().parse::<u64>().unwrap();
    let port = format!(":{:04X}", server.ports.client);
    let unsent = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        u64::from_str_radix(fields[4].split_once(':')?.0, 16).ok().filter(|_| fields[1].ends_with(&port))
    };
    let in_sockets: u64 = std::fs::read_to_string("/proc/net/tcp").unwrap().lines().filter_map(unsent).sum();
    (kib("VmHWM:") - kib("RssFile:")) / 1024 + (in_sockets >> 20)
}

fn request(method: &str, target: &str, headers: &str, body: &str) -> String {
    format!("{method} {target} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n{headers}\r\n{body}", body.len())
}

fn get(bucket: &str, key: u64) -> String {
    request("GET", &format!("/v1/kv/{bucket}/k{key:06}"), "", "")
}

/// Sends each request on its own connection, and reads no more than the status of each response.
fn stall(server: &Server, requests: impl Iterator<Item = String>) -> Vec<(TcpStream, u16)> {
    let address: SocketAddr = server.client_address().parse().unwrap();
    let connect = |request| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        socket.connect(&address.into()).unwrap();
        (TcpStream::from(socket), request)
    };
    let mut clients: Vec<(TcpStream, String)> = requests.map(connect).collect();
    clients.iter_mut().for_each(|(stream, request)| stream.write_all(request.as_bytes()).unwrap());
    let read_status = |(mut stream, _): (TcpStream, String)| {
        let mut start = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut start).unwrap();
        (stream, String::from_utf8_lossy(&start[9..]).parse().unwrap())
    };
    clients.into_iter().map(read_status).collect()
}

async fn until_nothing_is_buffered(server: &Server) {
    let client = server.client();
    // A release without the metric passes, and fails on its memory instead.
    let is_buffering = |line: &str| line.strip_prefix("quorate_response_bytes ").is_some_and(|bytes| bytes != "0");
    until("the responses are released", async || !client.metrics().await.unwrap().lines().any(is_buffering)).await;
}

/// Checks the node's memory under stalled clients, of which at least one must get the status `served`.
async fn check_stalled(server: &Server, kind: &str, served: u16, requests: impl Iterator<Item = String>) {
    let clients = stall(server, requests);
    let (peak, statuses) = (peak_mib(server), Vec::from_iter(clients.iter().map(|(_, status)| *status)));
    println!("{kind}: {peak} MiB");
    assert!(peak < MAX_MIB, "{kind}: {peak} MiB");
    let is_expected = |status: &u16| [served, 503, 504].contains(status);
    assert!(statuses.contains(&served) && statuses.iter().all(is_expected), "{kind}: {statuses:?}");
    drop(clients);
    until_nothing_is_buffered(server).await;
}

#[tokio::test]
async fn single_values_fit_in_memory_one_after_another_and_with_stalled_clients() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &start(1, root.path()).await[0];
    fill(server, 0..CLIENTS).await;
    let client = server.client();
    for key in 0..CLIENTS {
        let found = client.get(id(key), read(Level::One)).await.unwrap();
        assert_eq!(found.siblings[0].value.as_ref().unwrap().bytes.len(), SIZE);
    }
    println!("sequential: {} MiB", peak_mib(server));
    assert!(peak_mib(server) < 160, "{} MiB", peak_mib(server));
    check_stalled(server, "values", 200, (0..CLIENTS).map(|key| get("cities", key))).await;
}

#[tokio::test]
async fn quorum_reads_of_stalled_clients_fit_in_memory() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &start(2, root.path()).await[0];
    fill(server, 0..80).await;
    check_stalled(server, "quorum reads", 200, (0..CLIENTS).map(|key| get("cities", key % 80))).await;
}

#[tokio::test]
async fn siblings_and_batches_fit_in_memory() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &start(1, root.path()).await[0];
    fill(server, (0..10).chain([10, 10, 10])).await;
    let batch = |_| {
        let reads = (0..10).map(|key| format!(r#"{{"op":"get","bucket":"cities","key":"k{key:06}"}}"#));
        request("POST", "/v1/batch?timeout=30s", "", &format!(r#"{{"ops":[{}]}}"#, Vec::from_iter(reads).join(",")))
    };
    check_stalled(server, "batches", 200, (0..24).map(batch)).await;
    check_stalled(server, "siblings", 409, (0..40).map(|_| get("cities", 10))).await;
}

#[tokio::test]
async fn listings_with_values_fit_in_memory() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &start(1, root.path()).await[0];
    fill(server, 0..100).await;
    for (kind, accept) in [("pages", ""), ("streams", "accept: application/x-ndjson\r\n")] {
        let list = |_| request("GET", "/v1/buckets/cities/keys?values=true&timeout=2s", accept, "");
        check_stalled(server, kind, 200, (0..50).map(list)).await;
    }
}

#[tokio::test]
async fn cache_reads_fit_in_memory() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &start(1, root.path()).await[0];
    configure(server, &["role=cache", "ttl=1h"]);
    fill(server, 0..1).await;
    let accept = "accept: application/vnd.quorate.object+json\r\n";
    let reads = (0..CLIENTS).map(|_| request("GET", "/v1/kv/cities/k000000", accept, ""));
    check_stalled(server, "cache reads", 200, reads).await;
}

#[tokio::test]
async fn collection_larger_than_memory_is_written_and_read() {
    if !is_full_run() {
        return skip("needs QUORATE_FULL=1");
    }
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let (mut servers, redis) = (small_nodes(1, root.path()), free_addresses(1).remove(0));
    servers[0].set("node.redis_listen", &redis);
    start_all(&mut servers).await;
    let mut connection = Connection::open(&redis).await.unwrap();
    // 256 MiB in elements of 1 KiB.
    let (starts, batch) =
        ((0..1 << 18).step_by(256), |start| Vec::from_iter((start..start + 256).map(|n| format!("{n:01024}"))));
    for start in starts.clone() {
        let elements = batch(start).join("\r\n$1024\r\n");
        let length = connection.call(&format!("*258\r\n$5\r\nRPUSH\r\n$4\r\njobs\r\n$1024\r\n{elements}")).await;
        assert_eq!(length, (start + 256).to_string());
    }
    for start in starts {
        let found = connection.call(&format!("LRANGE jobs {start} {}", start + 255)).await;
        assert!(found == format!("[{}]", batch(start).join(", ")), "from {start}: {found:.100}");
    }
    let peak = peak_mib(&servers[0]);
    println!("collection: {peak} MiB");
    assert!(peak < MAX_MIB, "{peak} MiB");
}

#[tokio::test]
async fn full_budget_affects_only_large_responses_until_the_stalled_client_is_disconnected() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut cluster(1, root.path())[0];
    server.set("node.limits.responses", "1MiB");
    // Without refusals, a stalled client would stay for ten times as long, which is longer than `until` waits.
    server.set("node.limits.header_timeout", "7s");
    start_all(std::slice::from_mut(server)).await;
    fill(server, 0..2).await;
    let (client, stalled) = (server.client(), stall(server, [get("cities", 0)].into_iter()));
    let quick = || quorate::kv::ReadOptions { timeout: Duration::from_millis(400), ..read(Level::One) };
    assert_eq!(client.get(id(1), quick()).await.unwrap_err().code, ErrorCode::Overloaded);

    let with_body = || WriteOptions { return_body: true, ..write(Level::One) };
    client.put(id(2), "small".into(), write(Level::One)).await.unwrap();
    assert_eq!(client.get(id(2), quick()).await.unwrap().siblings.len(), 1);
    assert_eq!(stall(server, [request("HEAD", "/v1/kv/cities/k000001", "", "")].into_iter())[0].1, 200);
    // A write that is admitted gets its siblings even beyond the limit. Later ones are then refused before they apply.
    let sibling = request("PUT", "/v1/kv/cities/k000001?return=body", "", "sibling");
    let over_the_limit = stall(server, [sibling].into_iter());
    let refused = client.put(id(2), "other".into(), with_body()).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::Overloaded, quorate::Outcome::NotApplied));
    assert_eq!(client.get(id(2), quick()).await.unwrap().siblings.len(), 1);
    drop(over_the_limit);

    until("large reads succeed again", async || client.get(id(1), quick()).await.is_ok()).await;
    drop(stalled);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_for_a_hung_disk_fit_in_memory() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = small_nodes(3, root.path());
    servers[2].flags.push("--enable-faults".into());
    start_all(&mut servers).await;
    fill(&servers[0], 0..1).await;
    servers[2].client().set_disk_fault(DiskFault::Hang {}).await.unwrap();
    let client = servers[0].client();
    for key in 1..=300 {
        client.put(id(key), vec![b'v'; SIZE].into(), write(Level::Quorum)).await.unwrap();
    }
    println!("hung disk: {} MiB", peak_mib(&servers[2]));
    assert!(peak_mib(&servers[2]) < 128, "{} MiB", peak_mib(&servers[2]));
}

#[tokio::test]
async fn bodies_with_millions_of_values_are_refused_before_they_are_parsed() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &start(1, root.path()).await[0];
    let repeat = |item: &str, mib: usize| vec![item; ((mib << 20) - 100) / (item.len() + 1)].join(",");
    for (method, target, body) in [
        ("POST", "/v1/buckets/b/transaction", format!(r#"{{"conditions":[{}]}}"#, repeat("{}", 8))),
        ("POST", "/v1/buckets/b/transaction", format!(r#"{{"ops":[{}]}}"#, repeat(r#"{"op":"get"}"#, 8))),
        ("POST", "/v1/batch", format!(r#"{{"ops":[{{"key":[{}]}}]}}"#, repeat(r#"{"":0}"#, 4))),
        ("POST", "/v1/batch", format!(r#"{{"ops":[{{"op":"patch","add":[{}]}}]}}"#, repeat(r#""""#, 4))),
        ("PATCH", "/v1/kv/b/k", format!(r#"{{"add":[{}]}}"#, repeat(r#""""#, 1))),
    ] {
        assert_eq!(stall(server, [request(method, target, "", &body)].into_iter())[0].1, 400, "{}", &body[..30]);
        assert!(peak_mib(server) < 100, "{}: {} MiB", &body[..30], peak_mib(server));
    }
}

fn configure(server: &Server, settings: &[&str]) {
    let mut command = quorate(["bucket", "set", "cities", "--timeout=20s", "--endpoint"]);
    let output = command.arg(format!("http://{}", server.client_address())).args(settings).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
}

/// Returns the peak memory of a node that deletes a range of 40 values of 8 MB.
async fn peak_of_range_delete(mode: &str) -> u64 {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = start(1, root.path()).await;
    configure(&servers[0], &[mode, "max_value=8MiB", "max_object=16MiB"]);
    let client = servers[0].client();
    for key in 0..40 {
        client.put(id(key), vec![b'v'; 8 * SIZE].into(), write(Level::Quorum)).await.unwrap();
    }
    // The new process has a peak of its own.
    servers[0].terminate();
    start_all(&mut servers).await;

    let url = format!("http://{}/v1/buckets/cities/keys?prefix=k&timeout=30s", servers[0].client_address());
    let page = reqwest::Client::new().delete(url).send().await.unwrap().text().await.unwrap();
    assert_eq!(page, r#"{"deleted":40,"cursor":null}"#);
    println!("{mode}: {} MiB", peak_mib(&servers[0]));
    peak_mib(&servers[0])
}

#[tokio::test]
async fn range_delete_of_large_values_fits_in_memory() {
    assert!(peak_of_range_delete("mode=siblings").await < 128);
}

/// Each promise stores the value again, which fills the write buffers as the puts did.
#[tokio::test]
async fn range_delete_in_a_linearizable_bucket_holds_few_values_at_once() {
    assert!(peak_of_range_delete("mode=linearizable").await < 500);
}

#[tokio::test]
async fn batches_of_large_patches_fit_in_memory() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = small_nodes(1, root.path());
    servers[0].set("node.memory", "256MiB");
    start_all(&mut servers).await;
    configure(&servers[0], &["mode=map"]);

    let url = format!("http://{}/v1/batch?timeout=30s", servers[0].client_address());
    let value = "v".repeat(900_000);
    let send = async |batch: usize| {
        let patch =
            |key| format!(r#"{{"op":"patch","bucket":"cities","key":"{batch}.{key}","set":{{"f":"{value}"}}}}"#);
        let body = format!(r#"{{"ops":[{}]}}"#, Vec::from_iter((0..4).map(patch)).join(","));
        let response = reqwest::Client::new().post(&url).body(body).send().await.unwrap();
        let status = response.status().as_u16();
        response.bytes().await.unwrap();
        status
    };
    let statuses = futures_util::future::join_all((0..30).map(send)).await;
    let peak = peak_mib(&servers[0]);
    println!("patches: {peak} MiB");
    assert!(peak < 300, "{peak} MiB");
    assert!(statuses.contains(&200) && statuses.iter().all(|status| [200, 503].contains(status)), "{statuses:?}");
}

/// Returns the peak memory of a node to which 60 clients at once each `add` 10,000 short members to a set.
async fn peak_of_adds(add: impl AsyncFn(&Server, &str, usize, &[String])) -> u64 {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let (mut servers, redis) = (small_nodes(1, root.path()), free_addresses(1).remove(0));
    servers[0].set("node.redis_listen", &redis);
    servers[0].set("node.redis.databases", "0=cities");
    start_all(&mut servers).await;
    configure(&servers[0], &["mode=set"]);

    let members = Vec::from_iter((0..10_000).map(|member| format!("{member:x}")));
    futures_util::future::join_all((0..60).map(|key| add(&servers[0], &redis, key, &members))).await;
    let peak = peak_mib(&servers[0]);
    println!("adds: {peak} MiB");
    peak
}

#[tokio::test]
async fn patches_of_many_short_members_fit_in_memory() {
    let patch = async |server: &Server, _: &str, key: usize, members: &[String]| {
        let (http, url) = (reqwest::Client::new(), format!("http://{}/v1", server.client_address()));
        let request = if key.is_multiple_of(2) {
            http.patch(format!("{url}/kv/cities/{key}?timeout=30s")).body(json!({"add": members}).to_string())
        } else {
            let batch = json!({"ops": [{"op": "patch", "bucket": "cities", "key": key.to_string(), "add": members}]});
            http.post(format!("{url}/batch?timeout=30s")).body(batch.to_string())
        };
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200);
        assert!(response.text().await.unwrap().len() > 50_000, "the response has the set");
    };
    let peak = peak_of_adds(patch).await;
    assert!(peak < 128, "{peak} MiB");
}

#[tokio::test]
async fn redis_commands_with_many_short_members_fit_in_memory() {
    let sadd = async |_: &Server, redis: &str, key: usize, members: &[String]| {
        let command = format!("SADD {key} {}", members.join(" "));
        assert_eq!(Connection::open(redis).await.unwrap().call(&command).await, "10000");
    };
    let peak = peak_of_adds(sadd).await;
    assert!(peak < 128, "{peak} MiB");
}
