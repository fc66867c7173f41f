//! Listings with a delimiter, over HTTP and through handles.

use std::sync::Arc;

use quorate::kv::{Lifetime, WriteOptions};
use quorate::listing::Scan;
use quorate::{Bucket, ErrorCode, Key, Kv, MockKv, ObjectId};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::buckets::three_nodes;
use crate::indexes::{TIMEOUT, assert_fails, open};
use crate::lists::{gap, listen};
use crate::raw_http;
use crate::support::embedded;
use crate::support::wait::until;

const KEYS: [&str; 7] = ["a", "b/", "b/1", "b/x/1", "b/x/2", "b0", "c/1"];

fn names(keys: &[Key]) -> Vec<String> {
    keys.iter().map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect()
}

async fn fill(kv: &Arc<dyn Kv>, bucket: &str) {
    for key in KEYS {
        open(kv, bucket).put(key, "v").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_lists_the_folders_that_have_a_live_key() {
    let cluster = three_nodes().await;
    for (store, kv) in &cluster.stores() {
        for (kind, settings) in [
            ("lww", json!({"mode": "lww"})),
            ("groups", json!({"group_by": "/"})),
            ("cas", json!({"mode": "linearizable"})),
        ] {
            let bucket = format!("{store}-{kind}");
            let handle = open(kv, &bucket);
            handle.ensure(settings).await.unwrap();
            fill(kv, &bucket).await;
            handle.put("b/deleted/1", "v").await.unwrap();
            handle.delete("b/deleted/1").await.unwrap();

            let scan = |prefix| handle.scan(prefix).delimiter("/");
            assert_eq!(names(&scan("").keys().await.unwrap()), ["a", "b/", "b0", "c/"], "{bucket}");
            assert_eq!(names(&scan("b/").keys().await.unwrap()), ["b/", "b/1", "b/x/"], "{bucket}");
            assert_eq!(names(&scan("").start("b/x/2").end("c/1").keys().await.unwrap()), ["b/", "b0"], "{bucket}");
            assert_eq!(scan("").count().await.unwrap(), 4, "{bucket}");

            let first = scan("").reverse().page_of_keys(3).await.unwrap();
            let rest = scan("").reverse().resume(first.cursor).page_of_keys(3).await.unwrap();
            assert_eq!([names(&first.items).join(" "), names(&rest.items).join(" ")], ["c/ b0 b/", "a"], "{bucket}");
            assert_fails(scan("").entries().await, ErrorCode::BadParameter, "a folder has no value");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_disappears_when_its_keys_expire() {
    let cluster = three_nodes().await;
    let [_, (_, node), _] = cluster.stores();
    let handle = open(&node, "b");
    handle.put("kept/1", "v").await.unwrap();
    let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new("expired/1").unwrap());
    let ttl = Lifetime::For(std::time::Duration::from_millis(1));
    node.put(id, "v".into(), WriteOptions { ttl, timeout: TIMEOUT, ..WriteOptions::default() }).await.unwrap();

    until("the key has expired", async || handle.get("expired/1").await.unwrap().is_none()).await;
    assert_eq!(names(&handle.scan("").delimiter("/").keys().await.unwrap()), ["kept/"]);
}

#[tokio::test]
async fn pages_counts_and_streams_have_folders() {
    let mock = Arc::new(MockKv::default());
    let kv: Arc<dyn Kv> = mock.clone();
    fill(&kv, "b").await;
    let address = listen(kv).await;
    let send = async |verb: &str, query: &str| {
        raw_http::send(address, verb, &format!("/v1/buckets/b/keys?{query}"), &[], b"").await.json()
    };

    for form in ["delimiter=/", "delimiter_b64=Lw&compact=true"] {
        let page = send("GET", &format!("{form}&limit=2&values=true")).await;
        assert_eq!(page["folders"], json!([{"folder": "b/", "folder_b64": "Yi8"}]));
        assert_eq!((page["keys"].as_array().unwrap().len(), &page["keys"][0]["values"][0]["value"]), (1, &json!("v")));
    }
    assert_eq!(send("GET", "delimiter=none").await["folders"], json!([]));
    assert!(send("GET", "").await.get("folders").is_none());
    assert_eq!(send("GET", "delimiter=/&count=true").await, json!({"count": 4, "cursor": null}));

    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = "GET /v1/buckets/b/keys?delimiter=/&reverse=1&limit=3 HTTP/1.0\r\naccept: application/x-ndjson\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let body = answer.split_once("\r\n\r\n").unwrap().1;
    let lines: Vec<Value> = body.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let listed = json!([lines[0]["folder"], lines[1]["key"], lines[2]["folder"], lines[3]["trailer"]["keys"]]);
    assert_eq!(listed, json!(["c/", "b0", "b/", 3]));

    let cursor = lines[3]["trailer"]["cursor"].as_str().unwrap();
    assert_eq!(send("GET", &format!("delimiter=/&reverse=1&cursor={cursor}")).await["keys"][0]["key"], "a");
    for (verb, query, cause) in [
        ("GET", format!("reverse=1&cursor={cursor}"), "delimiter or direction"),
        ("GET", format!("delimiter=0&reverse=1&cursor={cursor}"), "delimiter or direction"),
        ("GET", "delimiter=".to_owned(), "delimiter is empty"),
        ("GET", format!("delimiter={}", "/".repeat(1025)), "at most 1024 bytes"),
        ("GET", "delimiter=/&index=i".to_owned(), "remove delimiter or index"),
        ("GET", "separator=/".to_owned(), "did you mean the parameter delimiter?"),
        ("DELETE", "prefix=b&delimiter=/".to_owned(), "delimiter does not apply"),
    ] {
        let problem = send(verb, &query).await;
        assert!(problem["status"] == 400 && problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }

    mock.leave_gaps(gap());
    assert_eq!(send("GET", "delimiter=/&allow_gaps=true").await["gaps"], json!(gap()));
}

/// A listing's cost is its requests to replicas, each of which seeks in many partitions, and the keys that it reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folders_cost_no_more_than_their_keys_and_large_ones_far_less() {
    let nodes = embedded::cluster(2).await;
    let kv: Arc<dyn Kv> = Arc::new(nodes[0].clone());
    let handle = open(&kv, "b");
    let entries = (0..12_000).map(|key| (format!("{}-{:03}/{key}", key / 4000, key / 40), "v"));
    assert!(handle.put_many(entries).await.iter().all(Result::is_ok));

    let metrics = nodes[0].metrics();
    let work = || (metrics.lists.asked.get(), metrics.lists.keys.get());
    let cost = async |scan: Scan, expected: usize| {
        let before = work();
        assert_eq!(scan.keys().await.unwrap().len(), expected);
        (work().0 - before.0, work().1 - before.1)
    };

    let (requests, keys) = cost(handle.scan(""), 12_000).await;
    assert!(requests >= 12);
    for scan in [handle.scan(""), handle.scan("").reverse()] {
        let small = cost(scan.delimiter("/"), 300).await;
        assert!(small.0 <= requests && small.1 <= keys, "{small:?} against {requests} requests and {keys} keys");
    }
    let large = cost(handle.scan("").delimiter("-"), 3).await;
    assert!(large.0 <= requests / 2 && large.1 <= keys / 4, "{large:?} against {requests} requests and {keys} keys");
    embedded::stop(nodes).await;
}
