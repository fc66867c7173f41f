//! `max_rate`, `max_bytes` and `protected`, as HTTP and Redis clients see them.

use std::time::Duration;

use futures_util::future::{join, join_all};
use serde_json::json;

use super::{Cluster, until};
use crate::support::cpu;
use crate::support::server::pause;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_at_ten_times_its_limit_fails_no_request_of_another() {
    let _cpu = cpu::exclusive().await;
    let mut cluster = Cluster::new();
    let ops = cluster.token("ops", "--read * --write * --manage *");
    let noisy = cluster.token("noisy", "--read * --write * --max-rate 10");
    cluster.start().await;
    // The noisy token's excess would exceed the bucket's limit too, if it counted there.
    cluster.create(&ops, "shared", json!({"mode": "lww", "max_rate": 60})).await;
    let cluster = &cluster;
    let offer = |token, rate: u32| {
        join_all((0..5 * rate).map(move |request| async move {
            pause(Duration::from_secs(1) * request / rate).await;
            cluster.call(request as usize % 3, token, &format!("PUT /v1/kv/shared/{rate}-{request}"), "v").await
        }))
    };
    let (of_noisy, of_ops) = join(offer(&noisy, 100), offer(&ops, 10)).await;
    assert!(of_ops.iter().all(|response| response.status == 204));
    let (refused, admitted): (Vec<_>, Vec<_>) = of_noisy.iter().enumerate().partition(|(_, own)| own.status == 429);
    assert!(admitted.iter().all(|(_, response)| response.status == 204));
    assert!(refused.len() > 2 * admitted.len(), "{} of 500 were admitted", admitted.len());
    let (key, refusal) = refused[0];
    assert_eq!(["code", "outcome", "retry"].map(|name| &refusal.body[name]), ["rate_limited", "not_applied", "later"]);
    assert!(refusal.body["detail"].as_str().unwrap().starts_with("token noisy is over its max_rate of 10"));
    assert!(refusal.headers.contains_key("retry-after") && refusal.body["retry_after_ms"].is_u64());
    assert_eq!(cluster.call(0, &ops, &format!("GET /v1/kv/shared/100-{key}"), "").await.status, 404);
    let listed = cluster.call(0, &ops, "GET /v1/buckets?statistics=true", "").await.body;
    assert_eq!(listed["statistics"]["shared"]["limited"], refused.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_bucket_refuses_every_kind_of_write_but_removals_and_a_protected_one_keeps_its_data() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=atomic");
    cluster.start().await;
    cluster.create("", "atomic", json!({"mode": "linearizable", "max_bytes": "10KiB", "protected": true})).await;
    cluster.create("", "store", json!({"mode": "lww", "max_bytes": 100})).await;
    cluster.create("", "front", json!({"role": "cache", "backing": "store"})).await;
    let mut redis = cluster.connect(1, "").await;
    redis.expect(&[("RPUSH list a b", "2"), ("SET small 1", "OK")]).await;
    for bucket in ["atomic", "front"] {
        assert_eq!(cluster.call(0, "", &format!("PUT /v1/kv/{bucket}/large"), vec![b'x'; 20_000]).await.status, 204);
    }
    for (node, bucket) in [(1, "atomic"), (2, "atomic"), (2, "front")] {
        let put = format!("PUT /v1/kv/{bucket}/small");
        until("the bucket is full", async || cluster.call(node, "", &put, "1").await.status == 507).await;
    }
    let transaction =
        |op: &str| json!({"ops": [{"op": op, "key": "other", "amount": (op == "increment").then_some(1)}]});
    for (request, body) in [
        ("PATCH /v1/kv/atomic/small", json!({"increment": 1})),
        ("POST /v1/buckets/atomic/transaction", transaction("increment")),
    ] {
        let refusal = cluster.call(2, "", request, body.to_string()).await.body;
        assert_eq!(["code", "outcome"].map(|name| &refusal[name]), ["bucket_full", "not_applied"], "{refusal}");
        assert!(refusal["detail"].as_str().unwrap().contains("max_bytes of 10240"));
    }
    let delete = transaction("delete").to_string();
    assert_eq!(cluster.call(2, "", "POST /v1/buckets/atomic/transaction", delete).await.status, 200);
    let steps = [
        ("INCR small", "-OOM bucket atomic has reached"),
        ("LPOP list", "a"),
        ("MULTI", "OK"),
        ("DEL small", "QUEUED"),
        ("SET other 1", "QUEUED"),
        ("EXEC", "-EXECABORT Transaction discarded because of: OOM"),
        ("FLUSHDB", "-ERR bucket atomic has protected=true"),
        ("FLUSHALL", "-ERR bucket atomic has protected=true"),
        ("GET small", "1"),
        ("DEL large", "1"),
    ];
    redis.expect(&steps).await;
    until("the bucket has room", async || redis.call("INCR small").await == "2").await;
    for request in ["POST /v1/buckets/atomic/purge", "DELETE /v1/buckets/atomic"] {
        let refusal = cluster.call(2, "", request, "").await;
        assert_eq!((refusal.status, &refusal.body["code"]), (409, &json!("protected")));
    }
    let cache = json!({"role": "cache", "max_bytes": 5}).to_string();
    assert_eq!(cluster.call(0, "", "PUT /v1/buckets/other", cache).await.status, 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_of_several_steps_passes_a_low_rate_and_no_route_escapes_it() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=slow");
    cluster.start().await;
    cluster.create("", "slow", json!({"mode": "lww", "max_rate": 1})).await;
    cluster.create("", "front", json!({"role": "cache", "backing": "slow"})).await;
    let mut redis = cluster.connect(0, "").await;
    redis.expect(&[("MULTI", "OK")]).await;
    for key in 0..1100 {
        assert_eq!(redis.call(&format!("SET {key} v")).await, "QUEUED");
    }
    let reply = redis.call("EXEC").await;
    assert!(!reply.starts_with('-'), "{reply}");
    until("a wait passes", async || cluster.call(0, "", "GET /v1/kv/slow/1?wait=5s", "").await.status == 200).await;
    let url = format!("http://127.0.0.1:{}/v1/buckets/slow/keys", cluster.servers[0].ports.client);
    let mut lines = String::new();
    until("a listing begins", async || {
        let response = cluster.http.get(&url).header("accept", "application/x-ndjson").send().await.unwrap();
        let has_begun = response.status() == 200;
        lines = response.text().await.unwrap();
        has_begun
    })
    .await;
    assert_eq!(lines.lines().count(), 1100 + 1, "{:?}", lines.lines().last());
    for request in ["PUT /v1/kv/front/k", "GET /v1/replicas/slow/k"] {
        let body = if request.starts_with("PUT") { "v" } else { "" };
        let responses = join_all((0..20).map(|_| cluster.call(0, "", request, body))).await;
        assert!(responses.iter().any(|response| response.status == 429), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_counters_free_their_bucket() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.start().await;
    cluster.create("", "counts", json!({"mode": "counter", "max_bytes": 10})).await;
    let increment = async || cluster.call(0, "", "PATCH /v1/kv/counts/visits?w=all", r#"{"increment":1}"#).await.status;
    until("the bucket is full", async || increment().await == 507).await;
    assert_eq!(cluster.call(0, "", "DELETE /v1/kv/counts/visits?w=all", "").await.status, 204);
    until("the bucket has room", async || increment().await < 300).await;
}
