//! `/readyz` and `quorate drain` name what would make requests fail if one more node stopped.

use super::{admin, fault, named_cluster, until};
use crate::linearizable::configure_bucket;
use crate::support::cpu;
use crate::support::process::stderr;
use crate::support::server::{Server, start_all};

async fn until_readyz(server: &Server, wanted: impl Fn(&str) -> bool) {
    let is_wanted = async || server.readyz().await.is_ok_and(|(status, body)| status == 200 && wanted(&body));
    until("/readyz has the expected lines", is_wanted).await;
}

/// Checks that the node stays ready, but that both `/readyz` and a drain give `reason`.
async fn assert_unsafe(server: &Server, reason: &str) {
    until_readyz(server, |body| body.starts_with("ok\n") && body.contains(reason)).await;
    let drained = admin(server, &["drain"]);
    assert!(drained.status.code() == Some(4) && stderr(&drained).contains(reason), "{drained:?}");
    server.client().set_draining(false).await.unwrap();
}

async fn until_safe(servers: &[Server]) {
    for server in servers {
        until_readyz(server, |body| body == "ok\n").await;
        until("a drain is safe", async || server.client().drain_view().await.unwrap().risks.is_empty()).await;
    }
}

fn restart_with_reserve(server: &mut Server, reserve: &str) {
    server.terminate();
    server.set("node.disk_reserve", reserve);
    server.start();
}

#[tokio::test]
async fn readyz_and_drain_name_a_full_disk_a_drain_a_wrong_clock_and_a_strict_bucket() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = named_cluster(3, root.path());
    start_all(&mut servers).await;
    until_safe(&servers).await;

    restart_with_reserve(&mut servers[2], "1000000GiB");
    servers[2].wait_until_ready().await;
    assert_unsafe(&servers[0], "n3 stores no new values, because its disk is full").await;
    // The full node itself may stop, because the others still have a quorum.
    until("n3 may stop", async || servers[2].client().drain_view().await.unwrap().risks.is_empty()).await;
    restart_with_reserve(&mut servers[2], "64MiB");
    until_safe(&servers).await;

    servers[1].client().set_draining(true).await.unwrap();
    assert_unsafe(&servers[0], "n2 is drained").await;
    servers[1].client().set_draining(false).await.unwrap();
    until_safe(&servers).await;

    fault(&servers, &["skew", "n2", "--by", "30s"]);
    assert_unsafe(&servers[0], "n2 cannot coordinate writes").await;
    until_readyz(&servers[1], |body| body.contains("this node cannot coordinate writes")).await;
    fault(&servers, &["heal"]);
    until_safe(&servers).await;

    configure_bucket(&servers, "strict", serde_json::json!({ "w": "all" })).await;
    assert_unsafe(&servers[0], "bucket strict has no replica to spare at w=all").await;
}
