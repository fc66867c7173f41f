//! A rate limit slows a client down, and does not end or reorder its work.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::batch::{BatchResult, Operation};
use quorate::options::WriteOptions;
use quorate::{Bucket, BucketHandle, Key, ObjectId};
use serde_json::json;

use super::{Cluster, until};
use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::pause;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelines_run_whole_and_in_order_in_every_kind_of_bucket() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=linearizable,1=counter,2=map,3=set,4=lww,5=cache");
    cluster.start().await;
    // `#` is the command's number.
    let pipelines = [
        ("linearizable", "RPUSH k v", "#"),
        ("counter", "INCR k", "#"),
        ("map", "HINCRBY k f 1", "#"),
        ("set", "SADD k #", "1"),
        ("lww", "SET k #", "OK"),
        ("cache", "GET k", "v"),
    ];
    for (mode, ..) in &pipelines[..5] {
        cluster.create("", mode, json!({"mode": mode, "max_rate": 10})).await;
    }
    cluster.create("", "cache", json!({"role": "cache", "ttl": "1h", "max_rate": 10})).await;
    assert_eq!(cluster.call(0, "", "PUT /v1/kv/cache/k", "v").await.status, 204);
    join_all(pipelines.iter().enumerate().map(async |(database, (bucket, command, reply))| {
        let mut redis = cluster.connect(0, "").await;
        assert_eq!(redis.call(&format!("SELECT {database}")).await, "OK");
        let steps = Vec::from_iter((1..=25).map(|at| [command, reply].map(|text| text.replace('#', &at.to_string()))));
        redis.expect(&Vec::from_iter(steps.iter().map(|[command, reply]| (&**command, &**reply)))).await;
        let listed = cluster.call(0, "", "GET /v1/buckets?statistics=true", "").await.body;
        assert!(listed["statistics"][bucket]["limited"].as_u64() > Some(0), "{bucket}");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_that_waits_in_vain_ends_its_pipeline() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=slow");
    cluster.set("node.redis.timeout", "100ms");
    cluster.start().await;
    cluster.create("", "slow", json!({"mode": "lww", "max_rate": 1})).await;
    let mut redis = cluster.connect(0, "").await;
    assert_eq!(redis.call(&format!("{}ECHO after", "SET k v\r\n".repeat(20))).await, "OK");

    // After a closed connection, a client would send the writes that have run again.
    let mut has_failed = false;
    for _ in 1..20 {
        let reply = redis.reply().await.unwrap();
        has_failed |= reply != "OK";
        assert!(!has_failed || reply.starts_with("-ERR this command was not applied"), "{reply}");
    }
    assert!(has_failed);
    assert_eq!(redis.reply().await.unwrap(), "after");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_and_locks_outlast_the_excess_of_other_clients() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=jobs");
    cluster.start().await;
    cluster.create("", "jobs", json!({"mode": "linearizable", "max_rate": 20})).await;
    let locks = BucketHandle::new(cluster.client(), "jobs").unwrap();
    let guard = locks.lock("leader", Duration::from_secs(10)).await.unwrap();
    let get = async || cluster.call(0, "", "GET /v1/kv/jobs/k", "").await.status;
    let flood = async {
        loop {
            tokio::join!(get(), get(), pause(Duration::from_millis(5)));
        }
    };
    let work = async {
        until("the limit is reached", async || get().await == 429).await;
        for node in 0..2 {
            let steps = [("BRPOP q 0.01", "nil"), ("LPUSH q a", "1"), ("BRPOP q 1", "[q, a]")];
            cluster.connect(node, "").await.expect(&steps).await;
        }
        let mut last = guard.remaining();
        until("the lock is renewed", async || std::mem::replace(&mut last, guard.remaining()) < last).await;
        guard.release().await.unwrap();
    };
    tokio::select! {
        () = work => {}
        () = flood => {}
    }
    // A pipeline that always waits leaves a part of the rate to HTTP, which does not.
    let mut redis = cluster.connect(0, "").await;
    redis.send(&"GET k\r\n".repeat(5000)).await.unwrap();
    for _ in 0..25 {
        assert_eq!(redis.reply().await.unwrap(), "nil");
    }
    assert_eq!(get().await, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_and_bulk_commands_finish() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.start().await;
    for (bucket, rate) in [("from", 20), ("to", 8)] {
        cluster.create("", bucket, json!({"max_rate": rate})).await;
    }
    let put = |key| {
        let id = ObjectId::new(Bucket::new("from").unwrap(), Key::new(format!("k{key:02}")).unwrap());
        Operation::Put(id, "v".into(), WriteOptions { timeout: Duration::from_secs(30), ..WriteOptions::default() })
    };
    let results = cluster.client().batch((0..70).map(put).collect()).await.unwrap();
    assert_eq!(results.iter().find(|result| !matches!(result, BatchResult::Wrote(Ok(_)))), None);
    let run = |line: &str| {
        let mut command = quorate(line.split(' '));
        command.args(["--endpoint", &cluster.servers[0].client_address()]).current_dir(cluster.root.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        stdout(&output)
    };
    std::fs::write(cluster.root.path().join("keys.jsonl"), run("export from --prefix k0")).unwrap();
    run("import to keys.jsonl");
    assert_eq!(run("export to").lines().count(), 10);
    run("delete to --prefix k --yes");
    assert_eq!(run("keys to"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compare_and_set_does_not_wait_behind_a_long_queue_of_commands() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=jobs");
    cluster.start().await;
    cluster.create("", "jobs", json!({"mode": "linearizable", "max_rate": 20})).await;
    let mut last = cluster.call(0, "", "PUT /v1/kv/jobs/lock?timeout=20s", "me").await;
    let mut others = Vec::new();
    for _ in 0..100 {
        let mut redis = cluster.connect(0, "").await;
        redis.send(&"GET k\r\n".repeat(20)).await.unwrap();
        others.push(redis);
    }
    for _ in 0..3 {
        let version = last.headers["etag"].to_str().unwrap().to_owned();
        last = cluster.send(0, &[("if-match", &version)], "PUT /v1/kv/jobs/lock?timeout=20s", "me").await;
        assert_eq!(last.status, 204, "{}", last.body);
    }
}
