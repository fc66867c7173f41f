//! A join that takes long blocks nothing else.

use std::collections::BTreeSet;

use quorate::kv::Kv;
use quorate::kv::admin::Precondition;
use quorate::protocol::quorum::Level;
use serde_json::json;

use super::cluster::{owned_by, throttle};
use super::data::{Keys, MissedWrites, Probe, assert_stored, ballast};
use crate::linearizable::{TIMEOUT, id};
use crate::membership::cluster::Cluster;
use crate::support::cpu;
use crate::support::data::{for_each_concurrent, read, write};

/// Enough keys that some are in partitions that move.
const SCRATCH_KEYS: usize = 32;

async fn create_and_purge_a_bucket(cluster: &Cluster) {
    let client = &cluster.first().client();
    let bucket = id("scratch", "0").bucket;
    client.set_bucket(&bucket, &json!({"mode": "lww"}), &Precondition::default(), TIMEOUT).await.unwrap();
    for_each_concurrent(0..SCRATCH_KEYS, |key| async move {
        client.put(id("scratch", &key.to_string()), "purged".into(), write(Level::Quorum)).await.unwrap();
    })
    .await;
    client.purge_bucket(&bucket, TIMEOUT).await.unwrap();
    assert_purged(cluster, Level::Quorum).await;
}

async fn assert_purged(cluster: &Cluster, r: Level) {
    let client = &cluster.first().client();
    for_each_concurrent(0..SCRATCH_KEYS, |key| async move {
        let found = client.get(id("scratch", &key.to_string()), read(r)).await.unwrap();
        assert!(found.siblings.is_empty(), "scratch/{key} survived the purge");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_join_blocks_no_bucket_change_replacement_backup_repair_or_gc() {
    let _cpu = cpu::shared().await;
    let backups = tempfile::tempdir().unwrap();
    let ballast = ballast();
    let mut probe = Probe::default();
    // n3 owns every partition and n1 half. The joiner takes a third, so some of n1's stay put.
    let mut cluster = Cluster::in_zones_with("abcab", MissedWrites::NO_HINTS).await;
    cluster.fill(&ballast).await;
    let deleted = Keys::new(&cluster, "deleted").await;
    deleted.put(cluster.first(), Level::All).await;
    let missed = MissedWrites::create(&mut cluster, "n3").await;
    throttle(cluster.joiner("n6", "b")).start();
    cluster.wait_until_copying("n6").await;

    create_and_purge_a_bucket(&cluster).await;

    cluster.kill("n4").await;
    cluster.candidate("n7", "a").start();
    cluster.commit("--replace n4=n7").await;
    let replacement = cluster.get("n7");
    replacement.wait_for("n7 serves", |status| status.health != "not_serving").await;
    probe.assert_available(&cluster).await;
    let ring = cluster.ring().await;
    assert!(!ring.members.contains(&"n4".to_owned()) && !owned_by(&ring, "n7").is_empty(), "{ring:?}");

    cluster.backup("create", backups.path()).await;
    let backed_up = [ballast, missed.keys.records(), deleted.records(), probe.acknowledged.clone()].concat();
    let restored = Cluster::in_zones("a").await;
    restored.backup("restore", backups.path()).await;
    assert_stored(restored.first(), &backed_up, Level::Quorum).await;
    assert_purged(&restored, Level::Quorum).await;
    drop(restored);

    // The planner can also move a partition between old members, to balance them.
    let moving: BTreeSet<u32> = ring.older.iter().flat_map(|older| &older.partitions).map(|it| it.id).collect();
    let staying = &owned_by(&ring, "n1") - &moving;
    deleted.delete(cluster.first(), Level::Quorum).await;
    missed.repair(&cluster, &staying).await;
    deleted.only(&staying).wait_until_collected(&cluster).await;
    // The replacement restores the redundancy without waiting for the joiner.
    cluster.wait_until_copied("n7").await;
    cluster.assert_copying("n6").await;

    cluster.node("n6").set_transfer_rate("64MiB");
    cluster.wait_for_owners(&["n1", "n2", "n3", "n5", "n6", "n7"]).await;
    let kept: Vec<_> = backed_up.into_iter().filter(|(key, _)| !key.starts_with("deleted/")).collect();
    assert_stored(cluster.get("n6"), &kept, Level::Quorum).await;
    assert_purged(&cluster, Level::All).await;
    deleted.wait_until_collected(&cluster).await;
}
