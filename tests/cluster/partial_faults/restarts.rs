//! Members stop before or during a change, and return on their directories.

use quorate::kv::Kv;
use quorate::kv::admin::Precondition;
use quorate::protocol::quorum::Level;
use serde_json::json;

use super::assert_members_include;
use crate::down_members::cluster::throttle;
use crate::down_members::data::{Keys, Probe, assert_stored, ballast};
use crate::linearizable::{TIMEOUT, id};
use crate::membership::cluster::Cluster;
use crate::support::cpu;
use crate::support::data::{read, write};

/// Creates a bucket through a node, and waits until every running node has a layout that contains it.
async fn create_bucket(cluster: &Cluster, through: &str, name: &str, mode: &str) {
    let client = cluster.get(through).client();
    let bucket = id(name, "key").bucket;
    let settings = json!({ "mode": mode });
    cluster
        .eventually(&format!("the bucket {name} is created"), async || {
            let created = client.set_bucket(&bucket, &settings, &Precondition::default(), TIMEOUT).await;
            created.map_err(|error| error.to_string())
        })
        .await;
    let version = client.ring().await.unwrap().version;
    for server in cluster.running() {
        cluster.until(server, "it knows the bucket", |view| view.head.iter().any(|head| head.version >= version)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_ends_when_only_two_of_three_members_return_from_a_full_stop() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones("aaa").await;
    let keys = Keys::new(&cluster, "before").await;
    keys.put(cluster.first(), Level::All).await;
    for name in ["n1", "n2", "n3"] {
        assert!(cluster.node(name).terminate().success());
    }
    cluster.node("n1").start();
    cluster.node("n2").start();
    for server in cluster.running() {
        server.wait_until_up(2).await;
    }
    cluster.wait_until_down("n3").await;

    cluster.joiner("n4", "a").start();
    let all = ["n1", "n2", "n3", "n4"];
    cluster.wait_for_owners(&all).await;
    let joiner = cluster.get("n4");
    cluster.until(joiner, "the follow-up ends", |view| view.complete && view.deciders.len() == all.len()).await;
    assert_stored(joiner, &keys.records(), Level::Quorum).await;

    // This mode needs a certain release on every member, and n4 has never met n3.
    create_bucket(&cluster, "n4", "strict", "linearizable").await;
    cluster.wait_for_owners(&all).await;
    joiner.client().put(id("strict", "key"), "value".into(), write(Level::Quorum)).await.unwrap();
    let found = cluster.first().client().get(id("strict", "key"), read(Level::Quorum)).await.unwrap();
    assert_eq!(found.siblings.len(), 1, "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_catches_up_after_all_others_were_exchanged_while_it_was_down() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones("aaa").await;
    let before = Keys::new(&cluster, "before").await;
    let missed = Keys::new(&cluster, "missed").await;
    before.put(cluster.first(), Level::All).await;
    cluster.kill("n3").await;
    missed.put(cluster.first(), Level::Quorum).await;

    cluster.joiner("n4", "a").start();
    cluster.joiner("n5", "a").start();
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4", "n5"]).await;
    cluster.commit("--leave n1 --leave n2").await;
    let remaining = ["n3", "n4", "n5"];
    for name in ["n4", "n5"] {
        let server = cluster.get(name);
        server.wait_for("n1 and n2 have left", |status| status.members.len() == remaining.len()).await;
    }
    cluster.wait_for_owners(&remaining).await;
    cluster.node("n1").kill();
    cluster.node("n2").kill();

    let seeds = ["n4", "n5"].map(|name| format!("127.0.0.1:{}", cluster.get(name).ports.peer));
    cluster.node("n3").seeds.extend(seeds);
    cluster.node("n3").start();
    cluster.wait_for_owners(&remaining).await;
    for server in cluster.running() {
        server.wait_until_up(remaining.len()).await;
        server.wait_until_ready().await;
    }
    let records = [before.records(), missed.records()].concat();
    assert_stored(cluster.get("n3"), &records, Level::Quorum).await;

    // Every quorum now includes n3.
    cluster.kill("n4").await;
    for server in cluster.running() {
        assert_stored(server, &records, Level::Quorum).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_is_aborted_after_a_bucket_change_when_the_joiner_and_a_member_die() {
    let _cpu = cpu::shared().await;
    let ballast = ballast();
    let mut probe = Probe::default();
    let mut cluster = Cluster::in_zones("aaa").await;
    cluster.fill(&ballast).await;
    throttle(cluster.joiner("n4", "a")).start();
    cluster.wait_until_copying("n4").await;
    create_bucket(&cluster, "n1", "scratch", "lww").await;

    cluster.node("n3").kill();
    cluster.node("n4").kill();
    cluster.wait_for_owners(&["n1", "n2", "n3"]).await;
    probe.wait_until_available(&cluster).await;
    assert_members_include(&cluster, &["n4"]).await;

    cluster.node("n4").set_transfer_rate("64MiB");
    cluster.node("n3").start();
    cluster.node("n4").start();
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4"]).await;
    assert_stored(cluster.get("n4"), &[ballast, probe.acknowledged].concat(), Level::Quorum).await;
}
