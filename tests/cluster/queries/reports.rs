//! Quotas, metrics and the status of an index are true.

use quorate::kv::admin::Status;
use serde_json::json;

use super::App;
use crate::support::cpu;
use crate::support::wait::until;
use crate::usage::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_count_toward_the_quota_until_they_are_dropped() {
    let _cpu = cpu::shared().await;
    let app = App::start(&[]).await;
    app.0.create("", "small", json!({"mode": "linearizable", "max_bytes": 1 << 17})).await;
    app.create_index("small", &["/n"]).await;
    let text = app.0.call(0, "", "PUT /v1/kv/small/text", json!({"n": "x".repeat(5000)}).to_string()).await;
    app.send(&format!("PUT /v1/kv/small/{}", "k".repeat(200)), json!({"n": Vec::from_iter(0..1000)})).await;
    let put = async || app.0.call(0, "", "PUT /v1/kv/small/k", "v").await.status;
    until("the bucket is full", async || put().await == 507).await;
    let version = [("if-match", text.headers["etag"].to_str().unwrap())];
    for (elements, status) in [(1000, 507), (10, 204)] {
        let shorter = json!({"n": Vec::from_iter(0..elements)}).to_string();
        assert_eq!(app.0.send(0, &version, "PUT /v1/kv/small/text", shorter).await.status, status);
    }
    app.send("DELETE /v1/buckets/small/indexes/i", "").await;
    until("the bucket has room", async || put().await == 204).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_describes_the_current_values_also_after_a_kill() {
    let _cpu = cpu::shared().await;
    let mut app = App::start(&[]).await;
    app.fill("long", 2, &json!({"n": vec![1; 1001]}), "never").await;
    app.create_index("b", &["/n"]).await;
    app.fill("k", 100, &json!({"m": 1}), "never").await;
    app.fill("k", 93, &json!({"n": 1}), "never").await;
    app.fill("empty", 3, &json!({"n": []}), "never").await;
    let before = app.members("b").await;
    for member in &before {
        assert_eq!(json!([member["not_indexed"], member["truncated"], member["counted"]]), json!([7, 2, true]));
    }
    app.0.servers[0].kill();
    app.0.servers[0].start();
    app.0.servers[0].wait_until_ready().await;
    until("all members report the same", async || app.members("b").await == before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_is_ready_through_a_region_that_its_bucket_excludes() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.region", "eu");
    cluster.servers[0].set("node.region", "us");
    cluster.start().await;
    cluster.create("", "b", json!({"regions": {"us": 0}, "r": "local_quorum"})).await;
    let app = App(cluster);
    app.create_index("b", &["/n"]).await;
    assert_eq!(app.send("GET /v1/buckets/b/indexes/i", "").await["ready"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_that_has_only_an_index_is_listed() {
    let _cpu = cpu::shared().await;
    let app = App::start(&[]).await;
    app.create_index("flims", &["/n"]).await;
    assert_eq!(app.send("GET /v1/buckets?all=true", "").await["buckets"][1]["bucket"], "flims");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_command_that_waits_out_a_lost_quorum_counts_once() {
    let _cpu = cpu::shared().await;
    let mut app = App::start(&[("node.redis.databases", "0=b,1=atomic"), ("node.redis.timeout", "2s")]).await;
    app.0.create("", "atomic", json!({"mode": "linearizable"})).await;
    app.fill("k", 1, &json!(1), "never").await;
    app.0.servers[1..].iter_mut().for_each(|server| server.kill());
    let is_alone = |status: &Status| status.members.iter().filter(|member| member.state == "down").count() == 2;
    app.0.servers[0].wait_for("it is alone", is_alone).await;
    for select in ["SELECT 0", "SELECT 1"] {
        let mut connection = app.0.connect(0, "").await;
        connection.expect(&[(select, "OK")]).await;
        let before = app.counter("writes").await;
        assert_ne!(connection.try_call("SET k v").await.ok().as_deref(), Some("OK"));
        assert_eq!(app.counter("writes").await - before, 1, "{select}");
    }
}
