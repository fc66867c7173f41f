//! A node whose join has not finished decides nothing for the cluster.

use std::path::Path;

use quorate::kv::admin::{FaultKind, Status};
use quorate::options::{Lifetime, WriteRequest};
use quorate::{ErrorCode, Level};
use serde_json::json;

use super::submit;
use crate::bucket_changes::{ONE_REGION, fault, start_cluster};
use crate::linearizable::{configure_bucket, id, wait_until};
use crate::membership::cluster::quorate;
use crate::support::cpu;
use crate::support::server::Server;

/// Starts three members with a cache, and a fourth in a new region whose join cannot finish.
async fn start_with_joiner(root: &Path) -> Vec<Server> {
    let mut servers = start_cluster(root, &ONE_REGION).await;
    configure_bucket(&servers, "cache", json!({"role": "cache"})).await;
    for key in 0..48 {
        let ballast = WriteRequest::put(id("b", &key.to_string()), "x".repeat(1 << 17));
        submit(&servers[0], ballast, Level::All, Lifetime::Unsaid).await.unwrap();
    }
    let mut joiner = Server::fresh(root, "joiner", &servers[0].seeds);
    joiner.set("cluster.partitions", "32");
    joiner.set("node.region", "us");
    joiner.set_transfer_rate("4KiB");
    joiner.flags.push("--enable-faults".into());
    joiner.start();
    joiner.wait_for("it serves", |status| status.health != "not_serving").await;
    joiner.wait_for_gossip().await;
    servers.push(joiner);
    servers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_joiner_cannot_force_a_layout() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_with_joiner(root.path()).await;
    fault(&servers[3], FaultKind::Cut, None).await;
    let is_alone = |status: &Status| status.members.iter().filter(|member| member.state == "down").count() == 3;
    servers[3].wait_for("it is alone", is_alone).await;
    let refusal = quorate(
        &servers[3],
        &["layout", "force", "--gone=n0", "--gone=n1", "--gone=n2", "--accept-data-loss", "--yes"],
    )
    .unwrap_err();
    assert!(refusal.contains("without any voting member"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_joiner_in_a_new_region_acknowledges_no_cache_write() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_with_joiner(root.path()).await;
    let client = servers[3].client();
    let joining = client.ring().await.unwrap().version;
    // The broken link keeps the join from beginning again. An abort would remove a joiner that n0 finds down.
    super::set_link(&servers[3], 2, FaultKind::Cut).await;
    let sees_all = |status: &Status| status.members.len() == 4 && status.members.iter().all(|it| it.state != "down");
    servers[0].wait_for("the joiner is up", sees_all).await;
    quorate(&servers[0], &["layout", "abort"]).unwrap();
    wait_until("the joiner knows", async || client.ring().await.unwrap().version > joining).await;
    for w in [Level::Quorum, Level::All] {
        let written = submit(&servers[3], WriteRequest::put(id("cache", "k"), "v"), w, Lifetime::Unsaid).await;
        let error = written.unwrap_err();
        assert_eq!(error.code, ErrorCode::QuorumUnavailable, "{error}");
    }
}
