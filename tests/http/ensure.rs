//! `PATCH /v1/buckets/{bucket}`, on three real nodes.

use serde_json::{Value, json};

use crate::buckets::{Cluster, three_nodes};
use crate::raw_http::Response;

async fn ensure(cluster: &Cluster, node: usize, named: Value) -> Response {
    cluster.send(node, "PATCH", "/v1/buckets/b?timeout=30s", &[], named.to_string().as_bytes()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ensure_creates_a_bucket_and_then_changes_only_what_is_named() {
    let cluster = three_nodes().await;
    let created = ensure(&cluster, 0, json!({"mode": "lww", "ttl": 60, "w": "all"})).await;
    assert_eq!((created.status, &created.json()["confirmed"]), (201, &json!(true)));
    let again = ensure(&cluster, 1, json!({"mode": "lww", "ttl": "1m"})).await;
    assert_eq!((again.status, again.header("etag")), (200, created.header("etag")));

    let (first, second, third) = tokio::join!(
        ensure(&cluster, 0, json!({"max_siblings": 9})),
        ensure(&cluster, 1, json!({"ttl": null})),
        ensure(&cluster, 2, json!({"reset": ["w"], "protected": true})),
    );
    assert_eq!([first.status, second.status, third.status], [200; 3]);
    let view = cluster.wait_for_agreement("b").await;
    let shown = ["mode", "max_siblings", "ttl", "w", "protected"].map(|name| &view[name]);
    assert_eq!(json!(shown), json!(["lww", 9, null, "quorum", true]));

    for invalid in [json!({"slopy": false}), json!({"tll": null}), json!({"reset": ["tll"]}), json!({"mode": "set"})] {
        let refused = ensure(&cluster, 0, invalid.clone()).await;
        assert_eq!((refused.status, &refused.json()["retryable"]), (400, &json!(false)), "{invalid}");
    }
    let conditional = cluster.send(0, "PATCH", "/v1/buckets/b", &[("if-none-match", "*")], b"{}").await;
    assert_eq!(conditional.problem(), "bad_parameter");
    cluster.end().await;
}
