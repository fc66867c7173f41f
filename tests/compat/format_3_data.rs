//! The part of a fixture that needs format version 3: collections with pages, a stream, receipts and a backup.

use std::path::Path;

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::redis::Connection;
use crate::support::server::Server;
use crate::{api_request, connect_redis, request, run_cli, send, send_for_json};

/// Number of elements in each collection, enough for several pages.
const ELEMENTS: usize = 600;

/// Returns an element that sorts by its number.
fn element(n: usize) -> String {
    format!("element-{n:040}")
}

/// Connects to a database of its own, because `format_2_data` counts the keys of database 0.
async fn connect(server: &Server) -> Connection {
    let mut redis = connect_redis(server).await;
    redis.expect(&[("SELECT 1", "OK")]).await;
    redis
}

fn list_of(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

/// Moves 30 from `ada` to `bob` under a fixed idempotency key.
async fn transfer(server: &Server) -> Value {
    let ops = [("ada", -30), ("bob", 30)].map(|(key, amount)| json!({"op": "increment", "key": key, "amount": amount}));
    let post = api_request(server, Method::POST, "buckets/bank/transaction").header("idempotency-key", "transfer");
    send_for_json(post.body(json!({ "ops": ops }).to_string())).await
}

/// Returns the number of pages that a node has created since its start.
pub(crate) async fn pages_created(server: &Server) -> u64 {
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let metrics = send(client.get(format!("{}/metrics", server.admin_address()))).await.text().await.unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix("quorate_collection_pages_created_total "));
    value.unwrap().parse().unwrap()
}

/// Has a release write the records, and saves the transaction's response in `root`.
pub(crate) async fn write(server: &Server, root: &Path) {
    run_cli(server, "bucket set bank mode=linearizable --timeout 10s");
    send(request(server, Method::PUT, "bank/ada").body("100")).await;
    std::fs::write(root.join("transfer.json"), transfer(server).await.to_string()).unwrap();

    let mut redis = connect(server).await;
    for n in 1..=ELEMENTS {
        let element = element(n);
        redis.expect(&[(&format!("RPUSH list {element}"), &n.to_string())]).await;
        redis.expect(&[(&format!("HSET hash {element} {n}"), "1")]).await;
        redis.expect(&[(&format!("SADD set {element}"), "1")]).await;
        redis.expect(&[(&format!("ZADD sorted -{n} {element}"), "1")]).await;
        redis.expect(&[(&format!("XADD stream {n}-0 job {element}"), &format!("{n}-0"))]).await;
    }
    redis.expect(&[("XGROUP CREATE stream workers 0", "OK")]).await;
    assert!(redis.call("XREADGROUP GROUP workers ada COUNT 3 STREAMS stream >").await.contains("3-0"));
    redis.expect(&[("XACK stream workers 1-0", "1")]).await;
    assert!(pages_created(server).await >= 10, "the collections have too few pages");
}

/// Checks every element and balance through every node.
pub(crate) async fn assert_values(servers: &[Server]) {
    let elements = || (1..=ELEMENTS).map(element);
    let names = elements().collect::<Vec<_>>().join(" ");
    let count = ELEMENTS.to_string();
    let commands = [
        ("LRANGE list 0 -1".to_owned(), list_of(elements())),
        ("HLEN hash".to_owned(), count.clone()),
        (format!("HMGET hash {names}"), list_of((1..=ELEMENTS).map(|n| n.to_string()))),
        ("SCARD set".to_owned(), count),
        (format!("SMISMEMBER set {names}"), list_of(elements().map(|_| "1".to_owned()))),
        ("ZRANGE sorted 0 -1".to_owned(), list_of(elements().rev())),
        (format!("ZMSCORE sorted {names}"), list_of((1..=ELEMENTS).map(|n| format!("-{n}")))),
        ("XRANGE stream - +".to_owned(), list_of((1..=ELEMENTS).map(|n| format!("[{n}-0, [job, {}]]", element(n))))),
        ("XPENDING stream workers".to_owned(), "[2, 2-0, 3-0, [[ada, 2]]]".to_owned()),
    ];
    for server in servers {
        let mut redis = connect(server).await;
        for (command, reply) in &commands {
            redis.expect(&[(command, reply)]).await;
        }
        for (key, balance) in [("bank/ada", 70), ("bank/bob", 30)] {
            assert_eq!(send_for_json(request(server, Method::GET, key)).await, balance, "{key}");
        }
    }
}

/// Checks that a retry of the release's transaction returns its first result.
pub(crate) async fn assert_receipt(server: &Server, root: &Path) {
    let first: Value = serde_json::from_slice(&std::fs::read(root.join("transfer.json")).unwrap()).unwrap();
    assert_eq!(first["results"][1]["value"], "30");
    assert_eq!(transfer(server).await["results"], first["results"]);
}

/// Checks that the release's pages can be changed.
pub(crate) async fn assert_writable(servers: &[Server]) {
    let mut redis = connect(&servers[0]).await;
    let middle = ELEMENTS / 2;
    redis.expect(&[(&format!("ZREMRANGEBYRANK sorted 0 {}", middle - 1), &middle.to_string())]).await;
    redis.expect(&[(&format!("LTRIM list {middle} -1"), "OK")]).await;
    assert!(redis.call("XREADGROUP GROUP workers bob COUNT 1 STREAMS stream >").await.contains("[4-0,"));
    let mut redis = connect(&servers[1]).await;
    redis.expect(&[("ZRANGE sorted 0 -1", &list_of((1..=middle).rev().map(element)))]).await;
    redis.expect(&[("LRANGE list 0 -1", &list_of((middle + 1..=ELEMENTS).map(element)))]).await;
}
