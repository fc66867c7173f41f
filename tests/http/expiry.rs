//! `touch` and `keep_ttl` in every kind of bucket, on three real nodes and the mock.

use std::time::Duration;

use quorate::options::ReadOptions;
use quorate::{BucketHandle, ObjectId};
use serde_json::{Value, json};

use crate::buckets::{Cluster, three_nodes};
use crate::raw_http::Response;

const HOUR: Duration = Duration::from_secs(3600);
const INCREMENT: &str = r#"{"increment":1}"#;

/// The name of each bucket, its settings, and the method and body of a write.
fn kinds() -> [(&'static str, Value, &'static str, &'static str); 11] {
    [
        ("siblings", json!({"blind_writes": "overwrite"}), "PUT", "1"),
        ("lww", json!({"mode": "lww"}), "PUT", "1"),
        ("linearizable", json!({"mode": "linearizable"}), "PUT", "1"),
        ("atomic", json!({"mode": "linearizable"}), "PATCH", INCREMENT),
        ("counter", json!({"mode": "counter"}), "PATCH", INCREMENT),
        ("set", json!({"mode": "set"}), "PATCH", r#"{"add":["tea"]}"#),
        ("map", json!({"mode": "map"}), "PATCH", r#"{"set":{"city":"London"}}"#),
        ("cache", json!({"role": "cache", "ttl": "1d"}), "PUT", "1"),
        ("cached-count", json!({"role": "cache", "ttl": "1d"}), "PATCH", INCREMENT),
        ("backed", json!({"role": "cache", "ttl": "1d", "backing": "store"}), "PUT", "1"),
        ("one-replica", json!({"mode": "lww", "n": 1}), "PUT", "1"),
    ]
}

async fn create(cluster: &Cluster, bucket: &str, settings: &Value) {
    if let Some(backing) = settings["backing"].as_str() {
        assert_eq!(cluster.set(0, backing, &json!({})).await.status, 201);
    }
    let created = cluster.set(0, bucket, settings).await;
    assert_eq!(created.status, 201, "{}", created.json());
    cluster.wait_for_agreement(bucket).await;
}

/// Returns the hours until the key expires, rounded.
async fn hours_left(cluster: &Cluster, bucket: &str) -> Option<u64> {
    let bucket = if bucket == "backed" { "store" } else { bucket };
    let [_, (_, kv), _] = cluster.stores();
    let id = ObjectId::new(quorate::Bucket::new(bucket).unwrap(), quorate::Key::new("k").unwrap());
    let found = kv.get(id, ReadOptions { timeout: Duration::from_secs(20), ..ReadOptions::default() }).await.unwrap();

    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    assert_eq!(found.siblings.len(), 1, "{bucket}");
    found.siblings[0].expires_at.map(|at| (Duration::from_millis(at.0) - now + HOUR / 2).as_secs() / 3600)
}

fn assert_succeeds(bucket: &str, response: &Response) {
    assert!(response.status < 300, "{bucket}: {}", String::from_utf8_lossy(&response.body));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_is_kept_touched_and_removed_in_every_kind_of_bucket() {
    let cluster = three_nodes().await;
    for (bucket, settings, method, body) in kinds() {
        create(&cluster, bucket, &settings).await;
        let send = async |node, method, query: &str, body: &str| {
            let path = format!("/v1/kv/{bucket}/k?timeout=20s{query}");
            cluster.send(node, method, &path, &[], body.as_bytes()).await
        };

        let absent = send(0, "PATCH", "&touch=true&ttl=1h", "").await;
        assert_eq!((absent.status, &absent.json()["reason"]), (404, &json!("no_value")), "{bucket}");

        for (node, ttl) in ["&ttl=2h", "&ttl=9h", ""].into_iter().enumerate() {
            assert_succeeds(bucket, &send(node, method, &format!("&keep_ttl=true{ttl}"), body).await);
            assert_eq!(hours_left(&cluster, bucket).await, Some(2), "{bucket}");
        }

        let before = send(0, "GET", "", "").await.body;
        for (node, hours) in [5, 1, 7].into_iter().enumerate() {
            let touched = send(node, "PATCH", &format!("&touch=true&ttl={hours}h"), "").await;
            assert_eq!((touched.status, touched.header("quorate-expires-at").is_some()), (204, true), "{bucket}");
            assert_eq!(hours_left(&cluster, bucket).await, Some(hours), "{bucket}");
        }
        assert_eq!(send(1, "GET", "", "").await.body, before, "{bucket}");

        for (node, hours) in [3, 4, 6].into_iter().enumerate() {
            let touched = send(node, "PATCH", &format!("&touch=true&return=body&ttl={hours}h"), "").await;
            assert_eq!((touched.status, &touched.body), (200, &before), "{bucket}");
            assert!(touched.header("quorate-expires-at").is_some(), "{bucket}");
            assert_eq!(hours_left(&cluster, bucket).await, Some(hours), "{bucket}");
        }

        let persisted = send(1, "PATCH", "&touch=true&ttl=never", "").await;
        if bucket.starts_with("cache") {
            assert_eq!(persisted.problem(), "bad_parameter");
        } else {
            assert_succeeds(bucket, &send(2, method, "&keep_ttl=true&ttl=1h", body).await);
            assert_eq!(hours_left(&cluster, bucket).await, None, "{bucket}");
        }

        assert_succeeds(bucket, &send(2, "DELETE", "", "").await);
        assert_eq!(send(0, "PATCH", "&touch=true&ttl=1h", "").await.status, 404, "{bucket}");
        assert_eq!(send(1, "GET", "", "").await.status, 404, "{bucket}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_and_touch_returns_a_value_of_any_size() {
    let cluster = three_nodes().await;
    for (store, kv) in cluster.stores() {
        let kinds = [json!({}), json!({"mode": "linearizable"}), json!({"role": "cache"})];
        for (index, settings) in kinds.into_iter().enumerate() {
            let name = format!("{store}-{index}");
            let bucket = BucketHandle::new(kv.clone(), &name).unwrap().timeout(Duration::from_secs(20)).ttl(HOUR);
            bucket.ensure(settings).await.unwrap();
            assert_eq!(bucket.get_and_touch("k").await.unwrap(), None, "{name}");

            for value in ["small".to_owned(), "large".repeat(10_000)] {
                bucket.put("k", value.clone()).await.unwrap();
                assert!(bucket.get_and_touch("k").await.unwrap().unwrap() == value, "{name}");
            }
        }
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn touch_keeps_siblings_and_refuses_what_contradicts_it() {
    let cluster = three_nodes().await;
    for value in ["one", "two"] {
        let written =
            cluster.send(0, "PUT", "/v1/kv/b/k?w=all&ttl=1h", &[("Quorate-Meta-By", value)], value.as_bytes()).await;
        assert_eq!(written.status, 204);
    }
    let siblings = async || cluster.send(1, "GET", "/v1/kv/b/k", &[], b"").await.json()["siblings"].clone();

    for (method, query, body, cause) in [
        ("PATCH", "touch=true", "", "needs a ttl"),
        ("PATCH", "touch=true&ttl=1s", INCREMENT, "takes no body"),
        ("PATCH", "touch=true&ttl=1s&keep_ttl=true", "", "only one of them"),
        ("PUT", "touch=true&ttl=1s", "", "a PATCH"),
        ("DELETE", "touch=true", "", "a PATCH"),
        ("DELETE", "keep_ttl=true", "", "keep_ttl"),
        ("PUT", "keep_ttl=true&expires_at=2030-01-01T00:00:00Z", "", "conflicts with keep_ttl"),
    ] {
        let refused = cluster.send(0, method, &format!("/v1/kv/b/k?{query}"), &[], body.as_bytes()).await;
        assert_eq!(refused.problem(), "bad_parameter", "{query}");
        assert!(refused.json()["detail"].as_str().unwrap().contains(cause), "{}", refused.json());
    }

    let batch = json!({"ops": [
        {"op": "patch", "bucket": "b", "key": "k", "touch": true, "ttl": "never"},
        {"op": "patch", "bucket": "b", "key": "absent", "touch": true, "ttl": "1h"},
        {"op": "delete", "bucket": "b", "key": "k", "touch": true},
    ]});
    let results =
        cluster.send(2, "POST", "/v1/batch", &[], batch.to_string().as_bytes()).await.json()["results"].clone();
    assert_eq!([0, 1, 2].map(|at| results[at]["status"].clone()), [204, 404, 400]);

    let siblings = siblings().await;
    let shown = [0, 1].map(|at| json!([siblings[at]["value"], siblings[at]["meta"]["by"], siblings[at]["expires_at"]]));
    assert_eq!(shown, [json!(["two", "two", null]), json!(["one", "one", null])]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handle_keeps_and_touches_the_expiry_through_a_node_a_client_and_the_mock() {
    let cluster = three_nodes().await;
    for (store, kv) in cluster.stores() {
        for mode in ["siblings", "lww", "linearizable", "counter"] {
            let name = format!("{store}-{mode}");
            let bucket = BucketHandle::new(kv.clone(), &name).unwrap().timeout(Duration::from_secs(20));
            bucket.ensure(json!({"mode": mode})).await.unwrap();
            let write = async |handle: BucketHandle| match mode {
                "counter" => handle.increment("k", 1).await.map(drop).unwrap(),
                _ => handle.put("k", "value").await.unwrap(),
            };
            let id = ObjectId::new(quorate::Bucket::new(&name).unwrap(), quorate::Key::new("k").unwrap());
            let expiry = async || kv.get(id.clone(), ReadOptions::default()).await.unwrap().siblings[0].expires_at;

            assert!(!bucket.ttl(HOUR).touch("k").await.unwrap(), "{name}");
            write(bucket.ttl(HOUR).keep_ttl()).await;
            let first = expiry().await.unwrap();
            write(bucket.ttl(9 * HOUR).keep_ttl().one_round_trip()).await;
            assert_eq!(expiry().await, Some(first), "{name}");

            assert!(bucket.ttl(3 * HOUR).touch("k").await.unwrap(), "{name}");
            assert!(expiry().await > Some(first + HOUR), "{name}");
            assert!(bucket.persist("k").await.unwrap(), "{name}");
            assert_eq!(expiry().await, None, "{name}");
        }
    }
    cluster.end().await;
}
