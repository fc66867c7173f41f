//! A query or batch costs what its result does.

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::App;
use crate::support::cpu;
use crate::support::wait::until;

/// Checks that the first node scans only the ten rows of a query. Each other kind of entry has at least 100 copies, which no
/// repeat of a slow round can reach.
async fn assert_scans_only_rows(app: &App, conditions: &str) {
    let before = app.counter("index_scanned_entries").await;
    assert_eq!(app.rows(&format!("r=all&{conditions}")).await, 10);
    let scanned = app.counter("index_scanned_entries").await - before;
    assert!((10..100).contains(&scanned) && scanned.is_multiple_of(10), "{conditions}: {scanned} entries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_does_not_scan_expired_rows() {
    let _cpu = cpu::shared().await;
    let app = App::with_index(&["/n"]).await;
    let expiring = json!({"n": Vec::from_iter(0..1000)});
    app.fill("old", 40, &expiring, "1s").await;
    app.fill("live", 10, &json!({"n": 1000}), "1h").await;
    until("the values expire", async || app.rows("eq=0").await == 0).await;
    let is_small = |member: &Value| member["bytes"].as_u64() < Some(1000);
    until("the expired entries are deleted", async || app.members("b").await.iter().all(is_small)).await;
    assert_scans_only_rows(&app, "").await;
    app.fill("old", 1, &expiring, "1h").await;
    assert_eq!(app.rows("below=1000").await, 1000, "the same value gets its entries back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_with_all_fields_fixed_seeks_to_its_prefix() {
    let _cpu = cpu::shared().await;
    let app = App::with_index(&["/n"]).await;
    for (prefix, keys) in [("a", 100), ("m", 10), ("z", 100)] {
        app.fill(prefix, keys, &json!({"n": 1}), "never").await;
    }
    assert_scans_only_rows(&app, "eq=1&prefix=m").await;
    assert_scans_only_rows(&app, "eq=1&prefix=m&reverse=1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_hedges_a_frozen_replica() {
    let _cpu = cpu::shared().await;
    let app = App::with_index(&["/n"]).await;
    app.fill("k", 10, &json!({"n": 1}), "never").await;
    let before = app.counter("hedges").await;
    // The coordinator asks only one of its peers, and avoids one that has just paused.
    for peer in app.0.servers[1..].iter().cycle().take(6) {
        peer.signal("STOP");
        assert_eq!(app.rows("").await, 10);
        peer.signal("CONT");
        if app.counter("hedges").await > before {
            return;
        }
        app.0.servers[0].wait_until_up(3).await;
    }
    panic!("no query was hedged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_queries_need_no_memory_for_large_responses() {
    let _cpu = cpu::shared().await;
    let app = App::start(&[("node.limits.responses", "1MiB")]).await;
    app.create_index("b", &["/n"]).await;
    app.fill("k", 1, &json!({"n": 1}), "never").await;
    // This client never reads its responses, which therefore keep all that memory.
    app.send("PUT /v1/kv/large/k", "x".repeat(1 << 20)).await;
    let mut stalled = TcpStream::connect(app.0.servers[0].client_address()).await.unwrap();
    let ops = json!({"ops": vec![json!({"op": "get", "bucket": "large", "key": "k"}); 8]}).to_string();
    let head = format!("POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", ops.len());
    stalled.write_all((head + &ops).as_bytes()).await.unwrap();
    stalled.peek(&mut [0]).await.unwrap();
    assert_eq!(app.0.call(0, "", "GET /v1/kv/large/k?timeout=200ms", "").await.body["code"], "overloaded");

    let lookup = async |_| app.send("GET /v1/buckets/b/keys?index=i&eq=1&timeout=10s", "").await;
    assert!(join_all((0..300).map(lookup)).await.iter().all(|page| page["keys"][0]["key"] == "k0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_refuses_the_patches_whose_results_would_not_fit() {
    let _cpu = cpu::shared().await;
    let app = App::start(&[]).await;
    app.0.create("", "maps", json!({"mode": "map", "n": 1})).await;
    let mut ops = Vec::new();
    for key in 0..16 {
        app.send(&format!("PATCH /v1/kv/maps/{key}"), json!({"set": {"long": "x".repeat(900_000)}})).await;
        ops.push(json!({"op": "patch", "bucket": "maps", "key": key.to_string(), "set": {"new": 1}}));
    }
    let results = app.send("POST /v1/batch", json!({ "ops": ops })).await["results"].take();
    let applied = results.as_array().unwrap().iter().filter(|result| result["outcome"] == "applied").count();
    assert!((10..14).contains(&applied), "{applied}");
    assert_eq!(results[15]["error"]["reason"], "batch_full");
    assert!(app.send("GET /v1/kv/maps/15", "").await.get("new").is_none());
}
