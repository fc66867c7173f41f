//! Twelve nodes under load change their members and take a backup, with one down throughout.

use quorate::kv::admin::Status;
use serde_json::json;

use super::cluster::{owned_by, require};
use crate::membership::cluster::{Cluster, records};
use crate::membership::load::Load;
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};

/// Down throughout. It shares a zone, and therefore no partition, with [`REPLACED`].
const DOWN: &str = "n12";
const REPLACED: &str = "n9";
const LEAVING: &str = "n10";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twelve_nodes_grow_shrink_replace_and_back_up_with_one_down_and_fail_no_request() {
    if !is_full_run() {
        return skip("needs QUORATE_FULL=1");
    }
    let _cpu = cpu::exclusive().await;
    let backups = tempfile::tempdir().unwrap();
    let records = records();
    let mut cluster = Cluster::in_zones("abcabcabcabc").await;
    let mut owners: Vec<&str> = cluster.nodes.iter().map(|(name, _)| *name).collect();
    cluster.fill(&records).await;
    let positions = owned_by(&cluster.ring().await, DOWN);
    cluster.kill(DOWN).await;
    let staying = owners.iter().filter(|name| ![DOWN, REPLACED, LEAVING].contains(name));
    let mut load = Load::start_without_retries(staying.map(|name| cluster.get(name)));
    load.wait_for_progress().await;
    load.report("one of twelve is down");

    cluster.joiner("n13", "b").start();
    cluster.joiner("n14", "c").start();
    owners.extend(["n13", "n14"]);
    cluster.wait_for_owners(&owners).await;
    load.wait_for_progress().await;
    load.report("two joined");

    cluster.commit(&format!("--leave {LEAVING}")).await;
    owners.retain(|name| *name != LEAVING);
    cluster.wait_for_owners(&owners).await;
    let is_out = |status: &Status| status.attention.iter().any(|it| it.code == "stays_out");
    cluster.get(LEAVING).wait_for("it has left", is_out).await;
    assert!(cluster.node(LEAVING).terminate().success());
    load.wait_for_progress().await;
    load.report("one left");

    // After SIGKILL, the writes that were being forwarded to the node would have an unknown outcome.
    assert!(cluster.node(REPLACED).terminate().success());
    cluster.wait_until_down(REPLACED).await;
    cluster.candidate("n15", "c").start();
    cluster.commit(&format!("--replace {REPLACED}=n15")).await;
    owners.retain(|name| *name != REPLACED);
    owners.push("n15");
    cluster.wait_for_owners(&owners).await;
    load.set_nodes(cluster.running());
    load.wait_for_progress().await;
    load.report("one was replaced");

    assert_eq!(cluster.backup("create", backups.path()).await["absent"], json!([DOWN]));
    load.wait_for_progress().await;
    load.report("a backup was taken");
    assert_eq!(owned_by(&cluster.ring().await, DOWN), positions, "a down member keeps its partitions");

    // Its zone has grown, so the member gives up partitions when it returns.
    cluster.bring_back(DOWN, &owners).await;
    cluster
        .eventually("the cluster rebalances", async || {
            let owned = owned_by(&cluster.ring().await, DOWN).len();
            require(owned < positions.len(), format!("{DOWN} still owns {owned} partitions"))
        })
        .await;
    cluster.wait_for_owners(&owners).await;
    load.set_nodes(cluster.running());
    load.wait_for_progress().await;
    load.report("the down member returned");
    cluster.assert_no_resync(DOWN).await;
    load.end().await.assert_readable(&records, &[cluster.get(DOWN), cluster.get("n15")]).await;
}
