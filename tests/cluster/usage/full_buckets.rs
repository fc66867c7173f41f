//! A full bucket refuses only growth, and its owner can always free it.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::transactions::TransactionRequest;
use quorate::{Bucket, Key};
use quorate::{BucketHandle, Kv as _};
use serde_json::json;

use super::{Cluster, until};
use crate::support::cpu;

impl Cluster {
    /// Waits until the first node measures this share of a bucket's `max_bytes`.
    async fn until_used(&self, bucket: &str, share: impl std::ops::RangeBounds<f64> + std::fmt::Debug) {
        let url = format!("{}/metrics", self.servers[0].admin_address());
        let series = format!("quorate_bucket_quota_used_ratio{{bucket=\"{bucket}\"}} ");
        until(&format!("{bucket} uses {share:?} of its limit"), async || {
            let text = self.http.get(&url).send().await.unwrap().text().await.unwrap();
            text.lines()
                .filter_map(|line| line.strip_prefix(&series))
                .any(|used| share.contains(&used.parse::<f64>().unwrap()))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_transactions_take_no_room() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.start().await;
    cluster.create("", "bank", json!({"mode": "linearizable", "max_bytes": 1000})).await;
    let client = cluster.client();
    let mut transfer = TransactionRequest::new(Bucket::new("bank").unwrap());
    transfer.timeout = Duration::from_secs(20);
    let transfer = transfer.increment(Key::new("a").unwrap(), -1).increment(Key::new("b").unwrap(), 1);
    for _ in 0..20 {
        client.transact(transfer.clone()).await.unwrap();
    }
    cluster.until_used("bank", 0.001..0.02).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_values_free_every_kind_of_bucket_also_after_a_restart() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.start().await;
    let writes = [
        ("siblings", "PUT", json!("value")),
        ("lww", "PUT", json!("value")),
        ("linearizable", "PUT", json!("value")),
        ("counter", "PATCH", json!({"increment": 1})),
        ("set", "PATCH", json!({"add": ["a"]})),
        ("map", "PATCH", json!({"set": {"a": "b"}})),
    ];
    for (mode, ..) in &writes {
        cluster.create("", mode, json!({"mode": mode, "max_bytes": 5})).await;
    }
    let fill = async |cluster: &Cluster, ttl: &str| {
        join_all(writes.iter().map(async |(mode, method, body)| {
            cluster.until_used(mode, ..=0.0).await;
            let mut key = 0;
            until("the bucket is full", async || {
                key += 1;
                let request = format!("{method} /v1/kv/{mode}/key{key}?ttl={ttl}");
                let response = cluster.call(0, "", &request, body.to_string()).await;
                assert!(matches!(response.status, ..300 | 503 | 507), "{mode}: {}", response.body);
                response.status == 507
            })
            .await;
        }))
        .await;
    };
    fill(&cluster, "1s").await;
    fill(&cluster, "1s").await;
    cluster.servers[0].kill();
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready().await;
    fill(&cluster, "1h").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_drain_and_scripts_add_only_after_they_remove() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=jobs");
    cluster.start().await;
    cluster.create("", "jobs", json!({"mode": "linearizable", "max_bytes": 10_000})).await;
    let mut redis = cluster.connect(0, "").await;
    redis
        .expect(&[
            ("RPUSH q a b c d e", "5"),
            ("SADD s a", "1"),
            ("SET lock me", "OK"),
            ("XGROUP CREATE x g $ MKSTREAM", "OK"),
        ])
        .await;
    assert_eq!(redis.set_long("large", 12_000).await, "OK");
    cluster.until_used("jobs", 1.0..).await;
    let take = "EVAL \"local job = redis.call('LPOP', 'q') redis.call('SET', job, job:rep(12000)) return job\" 1 q";
    let steps = [
        ("LMOVE q active LEFT RIGHT", "a"),
        ("BLMOVE q active LEFT RIGHT 1", "b"),
        ("SMOVE s t a", "1"),
        ("RENAME t u", "OK"),
        ("XGROUP CREATE x h $", "-OOM"),
        ("XGROUP DESTROY x g", "1"),
        ("EVAL \"return redis.call('LLEN', 'q')\" 1 q", "3"),
        ("EVAL \"return redis.call('LPOP', 'q')\" 1 q", "c"),
        ("EVAL \"return redis.call('DEL', 'active')\" 0", "1"),
        ("EVAL \"return redis.call('SET', 'new', 1)\" 1 new", "-OOM"),
        ("EVAL \"redis.call('DEL', 'new') return redis.call('SET', 'new', 1)\" 1 new", "-OOM"),
        ("EVAL \"redis.call('LTRIM', 'new', 0, -1) return redis.call('SET', 'new', 1)\" 1 new", "-OOM"),
        ("EVAL \"return redis.call('SET', 'lock', 'me', 'PX', 90000)\" 1 lock", "OK"),
        ("EVAL \"return redis.call('SET', 'lock', 'you')\" 1 lock", "-OOM"),
        (take, "d"),
    ];
    for step in steps {
        redis.expect(&[step]).await;
    }
    cluster.until_used("jobs", 2.0..).await;
    redis
        .expect(&[
            (take, "-OOM the bucket has twice"),
            ("XREADGROUP GROUP g new STREAMS x 0", "-OOM"),
            ("LPOP q", "e"),
            ("EXISTS new e", "0"),
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_renewed_and_values_are_replaced_by_no_larger_ones() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.start().await;
    cluster.create("", "locks", json!({"mode": "linearizable", "max_bytes": 10})).await;
    let client = cluster.client();
    let locks = BucketHandle::new(client.clone(), "locks").unwrap();
    let guard = locks.lock("a", Duration::from_secs(10)).await.unwrap();
    cluster.until_used("locks", 1.0..).await;
    let version = async || cluster.call(0, "", "GET /v1/kv/locks/a", "").await.headers["etag"].clone();
    let first = version().await;
    until("the lock is renewed", async || version().await != first).await;
    guard.release().await.unwrap();

    cluster.until_used("locks", ..=0.0).await;
    assert_eq!(cluster.call(0, "", "PUT /v1/kv/locks/a", [b'x'; 100]).await.status, 204);
    cluster.until_used("locks", 1.0..).await;
    for (bytes, status) in [(101, 507), (90, 204)] {
        let version = version().await;
        let headers = [("if-match", version.to_str().unwrap())];
        assert_eq!(cluster.send(0, &headers, "PUT /v1/kv/locks/a", vec![b'x'; bytes]).await.status, status);
    }
    for (bytes, refusal) in [(91, Some(quorate::errors::ErrorReason::BucketFull)), (90, None)] {
        let mut request = TransactionRequest::new(Bucket::new("locks").unwrap()).delete(Key::new("a").unwrap());
        request.timeout = Duration::from_secs(20);
        let moved = client.transact(request.put(Key::new("b").unwrap(), vec![b'x'; bytes])).await;
        assert_eq!(moved.err().map(|error| error.reason().unwrap()), refusal);
    }
}
