//! Buckets with `order_by`, on three real nodes and the mock.

use quorate::BucketHandle;
use quorate::options::BucketOptions;
use serde_json::json;

use crate::buckets::three_nodes;

#[tokio::test]
async fn every_store_keeps_the_highest_value_and_a_delete() {
    let cluster = three_nodes().await;
    for (name, kv) in cluster.stores() {
        let open = |bucket: &str| BucketHandle::new(kv.clone(), bucket).unwrap();
        let (store, cache) = (open(name), open(&format!("{name}-cache")));
        store.ensure(BucketOptions::last_write_wins().order_by("/step").into()).await.unwrap();
        cache.ensure(json!({"role": "cache", "backing": name})).await.unwrap();

        for (key, bucket) in [("direct", store.json()), ("cached", cache.json())] {
            let value = |step: u8, text: &str| json!({"step": step, "text": text});
            for (step, text, is_stored) in [(2, "a", true), (10, "b", true), (9, "c", false), (10, "d", true)] {
                assert_eq!(bucket.advance(key, &value(step, text)).await.unwrap(), is_stored, "{name} {key} {text}");
            }
            assert!(!bucket.advance(key, &value(1, "e")).await.unwrap());
            assert!(bucket.ttl(std::time::Duration::from_secs(3600)).touch(key).await.unwrap());
            assert_eq!(bucket.get(key).await.unwrap(), Some(value(10, "d")), "{name} {key}");

            let refused = bucket.put(key, &json!({"step": null})).await.unwrap_err();
            assert!(refused.to_string().contains("order_by=/step"), "{refused}");

            bucket.delete(key).await.unwrap();
            assert!(!bucket.advance(key, &value(11, "f")).await.unwrap());
            assert_eq!(bucket.get(key).await.unwrap(), None, "{name} {key}");
        }
    }
}

#[tokio::test]
async fn responses_report_a_lower_value() {
    let cluster = three_nodes().await;
    // With one replica, two of the nodes forward a write.
    let created = cluster.set(0, "b", &json!({"mode": "lww", "order_by": "/0", "n": 1})).await;
    assert_eq!((created.status, &created.json()["order_by"]), (201, &json!("/0")));
    cluster.wait_for_agreement("b").await;

    let higher = cluster.send(0, "PUT", "/v1/kv/b/k", &[], b"[2]").await;
    assert_eq!((higher.status, higher.header("quorate-superseded")), (204, None));
    for node in 0..3 {
        let lower = cluster.send(node, "PUT", "/v1/kv/b/k?ttl=1s", &[], b"[1]").await;
        assert_eq!((lower.status, lower.header("quorate-superseded")), (204, Some("true")));
        assert_eq!((lower.header("etag"), lower.header("quorate-replayed")), (higher.header("etag"), None));
        assert_eq!(cluster.send(node, "PUT", "/v1/kv/b/k", &[], b"3").await.status, 400);
    }

    let put = |key, value| json!({"op": "put", "bucket": "b", "key": key, "value": value});
    let batch = json!({"ops": [put("k", "[1]"), put("other", "[1]")]}).to_string();
    let json_type = [("content-type", "application/json")];
    let results = &cluster.send(1, "POST", "/v1/batch", &json_type, batch.as_bytes()).await.json()["results"];
    assert_eq!([&results[0]["superseded"], &results[1]["superseded"]], [&json!(true), &json!(null)], "{results}");
}

#[tokio::test]
async fn only_a_new_and_empty_lww_store_gets_an_order() {
    let cluster = three_nodes().await;
    assert_eq!(cluster.send(0, "PUT", "/v1/kv/used/k?w=all", &[], b"[1]").await.status, 204);
    assert_eq!(cluster.set(0, "lww", &json!({"mode": "lww"})).await.status, 201);
    assert_eq!(cluster.set(0, "ordered", &json!({"mode": "lww", "order_by": "/0"})).await.status, 201);

    for (bucket, settings, problem) in [
        ("new", json!({"order_by": "/0"}), "mode=lww"),
        ("new", json!({"mode": "linearizable", "order_by": "/0"}), "mode=lww"),
        ("new", json!({"mode": "lww", "role": "cache", "order_by": "/0"}), "backing bucket"),
        ("new", json!({"mode": "lww", "order_by": "step"}), "JSON Pointer"),
        ("used", json!({"mode": "lww", "order_by": "/0"}), "order_by would hide"),
        ("lww", json!({"order_by": "/0"}), "order_by is fixed"),
        ("ordered", json!({"order_by": "/1"}), "order_by is fixed"),
    ] {
        let refused = cluster.set(0, bucket, &settings).await;
        assert!(refused.status == 400 && refused.json()["detail"].to_string().contains(problem), "{}", refused.json());
    }
    assert_eq!(cluster.set(0, "ordered", &json!({"ttl": "1h"})).await.json()["order_by"], "/0");
}
