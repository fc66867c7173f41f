//! A crash in a pair, as the clients and the operator of the survivor see it, and each way to accept the loss.

use std::path::Path;

use quorate::kv::admin::Status;

use super::{Member, start_fleet};
use crate::support::cpu;
use crate::support::process::{quorate, stderr};
use crate::support::wait::until;

fn reports_loss(status: &Status) -> bool {
    status.attention.iter().any(|warning| warning.code == "data_lost")
}

/// Writes to a pair over HTTP and Redis, kills one member, and returns the other once it has removed it.
async fn survivor_of_a_pair(root: &Path, settings: &[(&str, &str)]) -> Member {
    let mut members = start_fleet(2, root, settings).await;
    members[0].http("PUT", "/v1/buckets/pages", r#"{"role": "cache"}"#).await.expect(201);
    members[0].http("PUT", "/v1/kv/orders/1", "tea").await.expect(204);
    assert_eq!(members[0].redis("SET order tea").await, "OK");
    members.remove(0).server.kill();
    members[0].wait_for_members(1).await;
    members.remove(0)
}

async fn assert_stores_reopen(survivor: &Member) {
    survivor.wait_for("the warning ends", |status| !reports_loss(status)).await;
    // Until then, a quorum still needs the dead member.
    let client = survivor.server.client();
    until("the layout is complete", async || client.ring().await.is_ok_and(|ring| ring.live.len() == 1)).await;
    assert_eq!(survivor.http("GET", "/v1/kv/orders/1", "").await.expect(200), "tea");
    survivor.http("PUT", "/v1/kv/orders/2", "milk").await.expect(204);
    assert_eq!(survivor.redis("GET order").await, "tea");
    until("the gauge falls", async || survivor.metric("quorate_fleet_data_lost").await == Some(0)).await;
    until("the loss is counted", async || survivor.metric("quorate_fleet_data_losses_total").await == Some(1)).await;
}

#[tokio::test]
async fn loss_is_reported_on_every_port_until_the_command_accepts_it() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let survivor = survivor_of_a_pair(root.path(), &[]).await;

    for method in ["GET", "PUT", "DELETE"] {
        let error = survivor.http(method, "/v1/kv/orders/1", "").await.expect_json(503);
        assert_eq!(error["code"], "quorum_unavailable");
        assert_eq!(error["reason"], "data_lost");
        assert_eq!(error["outcome"], "not_applied");
    }
    for command in ["GET order", "SET order milk"] {
        let reply = survivor.redis(command).await;
        assert!(reply.starts_with("-TRYAGAIN") && reply.contains("accept-data-loss"), "{command}: {reply}");
    }
    survivor.http("PUT", "/v1/kv/pages/home", "hello").await.expect(204);
    assert_eq!(survivor.http("GET", "/v1/kv/pages/home", "").await.expect(200), "hello");
    survivor.admin("GET", "/readyz").await.expect(200);
    until("the gauge rises", async || survivor.metric("quorate_fleet_data_lost").await == Some(1)).await;
    let status = survivor.server.client().status().await.unwrap();
    let warning = status.attention.iter().find(|warning| warning.code == "data_lost").unwrap();
    assert_eq!(warning.command, "quorate layout accept-data-loss");

    let admin = survivor.server.admin_address();
    let output = quorate(["layout", "accept-data-loss", "--yes", "--admin", &admin]).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    assert_stores_reopen(&survivor).await;
}

#[tokio::test]
async fn route_accepts_the_loss_and_can_be_repeated() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let survivor = survivor_of_a_pair(root.path(), &[]).await;
    survivor.http("GET", "/v1/kv/orders/1", "").await.expect(503);
    for _ in 0..2 {
        survivor.admin("POST", "/admin/layout/accept-data-loss").await.expect(202);
        assert_stores_reopen(&survivor).await;
    }
}

#[tokio::test]
async fn on_data_loss_continue_accepts_and_counts_the_loss() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let survivor = survivor_of_a_pair(root.path(), &[("cluster.on_data_loss", "continue")]).await;
    assert_stores_reopen(&survivor).await;
}
