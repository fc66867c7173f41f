//! Transactions over HTTP, on three real nodes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::kv::KvWrapper;
use quorate::platform::env::BoxFuture;
use quorate::transactions::{TransactionAnswer, TransactionRequest};
use quorate::{Error, Kv, MockKv};
use serde_json::{Value, json};

use crate::buckets::Cluster;
use crate::linearizable::linearizable_cluster;
use crate::lists::listen;
use crate::raw_http::{self, Response};

async fn send(cluster: &Cluster, node: usize, headers: &[(&str, &str)], body: &Value) -> Response {
    cluster.send(node, "POST", "/v1/buckets/b/transaction?timeout=20s", headers, body.to_string().as_bytes()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_operations_apply_or_none_and_a_retry_returns_the_first_result() {
    let cluster = linearizable_cluster().await;
    let ops = json!([
        {"op": "put", "key": "name", "value": "Ada", "ttl": "1h"},
        {"op": "increment", "key": "count", "amount": 2},
        {"op": "get", "key": "name"},
        {"op": "delete", "key_b64": "_w"},
    ]);
    let (sign_up, key) =
        (json!({"conditions": [{"key": "name", "exists": false}], "ops": ops}), [("Idempotency-Key", "one")]);
    let first = send(&cluster, 0, &key, &sign_up).await.json();
    let values: Vec<_> = (0..4).map(|index| first["results"][index]["value"].as_str()).collect();
    assert_eq!((values, &first["replayed"]), (vec![None, Some("2"), Some("Ada"), None], &json!(false)), "{first}");
    let stored = cluster.send(1, "GET", "/v1/kv/b/name?timeout=20s", &[], b"").await;
    assert_eq!(stored.header("quorate-version"), first["results"][0]["etag"].as_str());
    assert_eq!(send(&cluster, 2, &key, &sign_up).await.json(), json!({"results": first["results"], "replayed": true}));
    assert_eq!(send(&cluster, 1, &key, &json!({"ops": ops})).await.problem(), "idempotency_reused");

    let conditions = json!([{"key": "name", "etag": stored.header("etag")}, {"key": "other", "exists": true}]);
    let refused = send(&cluster, 1, &[], &json!({"conditions": conditions, "ops": ops})).await;
    assert_eq!((refused.status, &refused.json()["condition"]), (412, &json!(1)));
    assert!(refused.json()["detail"].as_str().unwrap().contains("b/other"));
    let text = json!({"ops": [{"op": "increment", "key": "count"}, {"op": "increment", "key": "name"}]});
    assert_eq!(send(&cluster, 0, &[], &text).await.json()["reason"], "not_an_integer");
    assert_eq!(&cluster.send(2, "GET", "/v1/kv/b/count?timeout=20s", &[], b"").await.body[..], b"2");

    let listed = cluster.send(0, "GET", "/v1/buckets/b/keys?timeout=20s", &[], b"").await.json();
    assert_eq!(listed["keys"].as_array().unwrap().len(), 2, "{listed}");
    assert_eq!(cluster.send(0, "GET", "/v1/buckets/b~/keys", &[], b"").await.problem(), "bad_bucket");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_transaction_names_its_cause() {
    let cluster = linearizable_cluster().await;
    let put_until =
        |at, ttl: Option<u32>| json!({"ops": [{"op": "put", "key": "k", "value": "v", "expires_at": at, "ttl": ttl}]});
    let mut large = vec![json!({"op": "get", "key": "k"}); 6];
    large[0] = json!({"op": "put", "key": "k", "value": "x".repeat(1 << 20)});
    for (body, status, cause) in [
        (json!({"ops": [{"op": "get"}]}), 400, "ops[0]: set either key"),
        (json!({"ops": [{"op": "delete", "key": "k", "ttl": 5}]}), 400, "ttl does not apply"),
        (json!({"ops": [{"op": "get", "key": "k", "expires_at": "2030-01-01T00:00:00Z"}]}), 400, "does not apply"),
        (put_until("soon", None), 400, "expires_at must be a time"),
        (put_until("2030-01-01T00:00:00Z", Some(5)), 400, "conflicts with ttl"),
        (put_until("9999-01-01T00:00:00Z", None), 400, "at most 3650d"),
        (json!({"ops": [{"op": "swap", "key": "k"}]}), 400, "swap"),
        (json!({"operations": []}), 400, "operations"),
        (json!({"conditions": [{"key": "k"}]}), 400, "conditions[0]: set either etag or exists"),
        (json!({"ops": vec![json!({"op": "get", "key": "k"}); 1025]}), 413, "at most 1024"),
        (json!({"ops": large}), 413, "return at most 4 MiB"),
    ] {
        let refused = send(&cluster, 0, &[], &body).await;
        let detail = refused.json()["detail"].to_string();
        assert!(refused.status == status && detail.contains(cause), "{cause}: {} {detail}", refused.status);
    }
    let ordinary = cluster.send(0, "POST", "/v1/buckets/other/transaction", &[], b"{}").await;
    assert!(ordinary.json()["detail"].as_str().unwrap().contains("mode=linearizable"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn null_is_no_amount_and_otherwise_means_absent() {
    let cluster = linearizable_cluster().await;
    let refused = send(&cluster, 0, &[], &json!({"ops": [{"op": "increment", "key": "k", "amount": null}]})).await;
    assert_eq!(refused.status, 400, "{}", refused.json());
    let get = json!({"ops": [{"op": "get", "key": "k", "amount": null, "ttl": null, "value": null}]});
    assert_eq!(send(&cluster, 0, &[], &get).await.json()["results"], json!([{"etag": null}]));

    assert_eq!(cluster.set(0, "counter", &json!({"mode": "counter"})).await.status, 201);
    cluster.wait_for_agreement("counter").await;
    let batch = r#"{"ops": [{"op": "patch", "bucket": "counter", "key": "k", "increment": null, "ttl": 5}]}"#;
    for (method, path, body) in [
        ("PATCH", "/v1/kv/counter/k", r#"{"increment": null}"#),
        ("PATCH", "/v1/kv/counter/k", r#"{"increment": null, "clear": true}"#),
        ("POST", "/v1/batch", batch),
    ] {
        let refused = cluster.send(0, method, path, &[], body.as_bytes()).await;
        assert!(refused.status == 400 && refused.json()["detail"].to_string().contains("not null"), "{body}");
    }
}

/// A store that records the timeout of each transaction.
#[derive(Default)]
struct Timeouts(MockKv, Mutex<Vec<Duration>>);

impl KvWrapper for Timeouts {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0
    }

    fn wrap_transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.1.lock().unwrap().push(request.timeout);
        self.0.transact(request)
    }
}

#[tokio::test]
async fn transaction_gets_five_seconds_unless_it_names_a_timeout() {
    let kv = Arc::new(Timeouts::default());
    let address = listen(kv.clone()).await;
    for query in ["", "?timeout=2s"] {
        let path = format!("/v1/buckets/b/transaction{query}");
        raw_http::send(address, "POST", &path, &[], br#"{"ops": [{"op": "increment", "key": "k"}]}"#).await;
    }
    assert_eq!(*kv.1.lock().unwrap(), [5, 2].map(Duration::from_secs));
}
