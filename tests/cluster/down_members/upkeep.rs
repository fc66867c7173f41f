//! Replacements, bucket changes, backups, repair and GC go on beside a down member.

use std::collections::BTreeSet;

use quorate::kv::admin::Precondition;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::Bucket;
use serde_json::json;

use super::cluster::{owned_by, require};
use super::data::{Keys, MissedWrites, Probe, assert_stored, copies};
use crate::linearizable::TIMEOUT;
use crate::membership::cluster::Cluster;
use crate::support::cpu;
use crate::support::data::id;
use crate::support::ports::free_addresses;
use crate::support::redis::Connection;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_dead_members_is_replaced_and_buckets_and_backups_work() {
    let _cpu = cpu::shared().await;
    let backups = tempfile::tempdir().unwrap();
    let mut probe = Probe::default();
    let mut cluster = Cluster::in_zones("abcabcabc").await;
    probe.assert_available(&cluster).await;
    let before = cluster.ring().await;
    assert!(owned_by(&before, "n6").is_disjoint(&owned_by(&before, "n9")), "a zone has one replica of a partition");
    cluster.kill("n6").await;
    cluster.kill("n9").await;

    cluster.candidate("n10", "c").start();
    cluster.commit("--replace n9=n10").await;
    let owners = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n10"];
    cluster.wait_for_owners(&owners).await;
    assert_eq!(owned_by(&cluster.ring().await, "n10"), owned_by(&before, "n9"));

    let bucket = Bucket::new("orders").unwrap();
    let settings = json!({"mode": "lww"});
    cluster.first().client().set_bucket(&bucket, &settings, &Precondition::default(), TIMEOUT).await.unwrap();
    assert_eq!(cluster.backup("create", backups.path()).await["absent"], json!(["n6"]));
    probe.assert_available(&cluster).await;

    cluster.bring_back("n6", &owners).await;
    cluster.get("n6").client().bucket(&bucket, TIMEOUT).await.unwrap();
    assert_stored(cluster.get("n6"), &probe.acknowledged, Level::Quorum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_created_beside_a_down_member_stops_no_repair_replacement_or_gc() {
    let _cpu = cpu::shared().await;
    let redis = free_addresses(1).remove(0);
    let mut cluster = Cluster::in_zones_with("aaaaa", MissedWrites::NO_HINTS).await;
    // The listener opens when n2 restarts.
    cluster.node("n2").set("node.redis_listen", &redis);
    let missed = MissedWrites::create(&mut cluster, "n2").await;
    let deleted = Keys::new(&cluster, "deleted").await;
    deleted.put(cluster.first(), Level::All).await;
    let before = cluster.ring().await;
    cluster.kill("n5").await;

    let mut redis = Connection::open(&redis).await.unwrap();
    cluster
        .eventually("a first SET succeeds", async || {
            let reply = redis.call("SET greeting hello").await;
            require(reply == "OK", reply)
        })
        .await;
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4", "n5"]).await;
    assert!(cluster.ring().await.version > before.version, "the SET must create a bucket");
    missed.repair(&cluster, &(&owned_by(&before, "n2") - &owned_by(&before, "n5"))).await;

    // Each of five members is an owner or a fallback of every partition, so GC has to wait for the replacement.
    deleted.delete(cluster.first(), Level::Quorum).await;
    cluster.candidate("n6", "a").start();
    cluster.commit("--replace n5=n6").await;
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4", "n6"]).await;
    deleted.wait_until_collected(&cluster).await;
    redis.expect(&[("GET greeting", "hello")]).await;
}

/// Returns the partitions of which a member is an owner or a fallback.
async fn partitions_that_need(cluster: &Cluster, keys: &Keys, name: &str) -> BTreeSet<u32> {
    let client = cluster.first().client();
    let mut partitions = BTreeSet::new();
    for (partition, key) in &keys.0 {
        let placement = client.owners(&id(key)).await.unwrap();
        if placement.owners.iter().chain(&placement.fallbacks).any(|member| member.node == name) {
            partitions.insert(*partition);
        }
    }
    partitions
}

/// Returns the number of tombstones that the running nodes report as waiting for a member.
async fn tombstones_waiting_for(cluster: &Cluster, name: &str) -> u64 {
    let mut waiting = 0;
    for server in cluster.running() {
        let blockers = server.client().tombstones().await.unwrap().held_up_by;
        waiting += blockers.iter().filter(|blocker| blocker.node == name).map(|blocker| blocker.waiting).sum::<u64>();
    }
    waiting
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_waits_only_where_the_down_member_is_an_owner_or_a_fallback() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones("abcabcabcabc").await;
    let keys = Keys::new(&cluster, "deleted").await;
    keys.put(cluster.first(), Level::All).await;
    let needed = partitions_that_need(&cluster, &keys, "n12").await;
    let blocked = keys.only(&needed);
    let free = keys.only(&(&keys.0.keys().copied().collect() - &needed));
    cluster.kill("n12").await;

    keys.delete(cluster.first(), Level::Quorum).await;
    free.wait_until_collected(&cluster).await;
    cluster
        .eventually("the backlog is reported", async || {
            let waiting = tombstones_waiting_for(&cluster, "n12").await;
            require(waiting == needed.len() as u64, format!("{waiting} of {} wait for n12", needed.len()))
        })
        .await;
    for key in blocked.0.values() {
        let copies = copies(&cluster, key).await;
        assert!(copies.iter().all(|(owner, copy)| owner == "n12" || copy == "deleted"), "{key}: {copies:?}");
    }

    // n12 returns with the deleted values.
    let all: Vec<&str> = cluster.nodes.iter().map(|(name, _)| *name).collect();
    cluster.bring_back("n12", &all).await;
    keys.wait_until_collected(&cluster).await;
}
