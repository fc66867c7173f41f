//! The boundaries between fleets and durable clusters.

use super::{Member, start_fleet};
use crate::support::cpu;
use crate::support::process::{quorate, stderr};
use crate::support::server::Server;
use crate::support::wait::until;

#[tokio::test]
async fn fleet_server_refuses_a_directory_with_a_store_and_leaves_it_intact() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut member = Member::new(Server::fresh(root.path(), "n1", &[]));
    let fleet_flags = std::mem::replace(&mut member.server.flags, vec!["--set=node.name=n1".into()]);
    member.server.start();
    member.server.wait_until_ready().await;
    member.http("PUT", "/v1/kv/orders/1", "tea").await.expect(204);
    assert!(member.server.terminate().success());

    let durable_flags = std::mem::replace(&mut member.server.flags, fleet_flags);
    let earlier_log = member.server.log().len();
    member.server.start();
    assert!(!member.server.wait_for_exit().await.success());
    let refusal = member.server.log().split_off(earlier_log);
    assert!(refusal.contains("cluster.ephemeral"), "{refusal}");
    assert!(refusal.contains(member.server.directory.to_str().unwrap()), "{refusal}");

    member.server.flags = durable_flags;
    member.server.start();
    member.server.wait_until_ready().await;
    assert_eq!(member.http("GET", "/v1/kv/orders/1", "").await.expect(200), "tea");
}

#[tokio::test]
async fn durable_write_is_rejected() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let member = start_fleet(1, root.path(), &[]).await.remove(0);
    for method in ["PUT", "DELETE"] {
        let error = member.http(method, "/v1/kv/orders/1?durable=1", "").await.expect_json(400);
        assert_eq!(error["code"], "bad_parameter");
        assert!(error["detail"].as_str().unwrap().contains("durable"), "{error}");
    }
    member.http("GET", "/v1/kv/orders/1", "").await.expect(404);
}

#[tokio::test]
async fn store_bucket_with_one_replica_is_created_with_a_warning() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let member = start_fleet(1, root.path(), &[]).await.remove(0);
    for (bucket, settings, warns) in
        [("single", r#"{"n": 1}"#, true), ("usual", "{}", false), ("pages", r#"{"n": 1, "role": "cache"}"#, false)]
    {
        let created = member.http("PUT", &format!("/v1/buckets/{bucket}"), settings).await.expect_json(201);
        assert_eq!(created["placement"]["warning"].is_string(), warns, "{created}");
    }
    until("the warning is logged", async || member.server.log().contains("bucket single has only one replica")).await;

    let endpoint = format!("http://{}", member.server.client_address());
    let output = quorate(["bucket", "set", "orders", "n=1", "--endpoint", &endpoint]).output().unwrap();
    let printed = stderr(&output);
    assert!(output.status.success() && printed.contains("warning: bucket orders has only one replica"), "{printed}");
}

#[tokio::test]
async fn ordinary_node_cannot_join_a_fleet() {
    let _cpu = cpu::shared().await;
    check_join_is_refused(true).await;
}

#[tokio::test]
async fn fleet_node_cannot_join_an_ordinary_cluster() {
    let _cpu = cpu::shared().await;
    check_join_is_refused(false).await;
}

/// Starts a cluster of one, and a joiner that differs from it only in `cluster.ephemeral`.
async fn check_join_is_refused(is_fleet: bool) {
    let root = tempfile::tempdir().unwrap();
    let start = |name, seeds: &[String], is_ephemeral: bool| {
        let mut server = Server::fresh(root.path(), name, seeds);
        server.set("cluster.ephemeral", &is_ephemeral.to_string());
        server.set("cluster.partitions", "128");
        server.start();
        server
    };
    let founder = start("founder", &[], is_fleet);
    founder.wait_until_ready().await;
    let joiner = start("joiner", &[format!("127.0.0.1:{}", founder.ports.peer)], !is_fleet);

    let is_refused = |(status, body): (u16, String)| {
        assert_eq!(status, 503, "the joiner became ready");
        body.contains("[cluster] settings differ") && body.contains("ephemeral")
    };
    until("the joiner is refused", async || joiner.readyz().await.is_ok_and(is_refused)).await;
    assert_eq!(founder.client().status().await.unwrap().members.len(), 1);
}
