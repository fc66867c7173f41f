//! Buckets with their own replica counts beside a member that is down or has lost its disk.

use quorate::kv::admin::Precondition;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::Bucket;
use serde_json::json;

use super::cluster::require;
use super::data::{Keys, assert_stored};
use crate::linearizable::TIMEOUT;
use crate::membership::cluster::{Cluster, run};
use crate::support::cpu;
use crate::support::data::id;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_created_with_another_n_beside_a_down_member_stops_no_join_or_gc() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones("abcabcabcabc").await;
    let keys = Keys::new(&cluster, "deleted").await;
    keys.put(cluster.first(), Level::All).await;
    cluster.kill("n12").await;

    let client = cluster.first().client();
    for (name, n) in [("wide", 4), ("single", 1)] {
        let bucket = Bucket::new(name).unwrap();
        client.set_bucket(&bucket, &json!({"n": n}), &Precondition::default(), TIMEOUT).await.unwrap();
    }
    let mut owners: Vec<&str> = cluster.nodes.iter().map(|(name, _)| *name).collect();
    cluster.wait_for_owners(&owners).await;

    // GC still waits where n12 is an owner or a fallback.
    keys.delete(cluster.first(), Level::Quorum).await;
    cluster
        .eventually("a tombstone is collected", async || {
            for partition in keys.0.keys() {
                if keys.only(&[*partition].into()).are_all(&cluster, "missing").await.is_ok() {
                    return Ok(());
                }
            }
            Err("every partition has its tombstone".to_owned())
        })
        .await;

    cluster.joiner("n13", "a").start();
    owners.push("n13");
    cluster.wait_for_owners(&owners).await;
    cluster.bring_back("n12", &owners).await;
    keys.wait_until_collected(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_of_n_for_a_bucket_with_data_names_the_down_member_and_the_remedy() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones("aaa").await;
    Keys::new(&cluster, "kept").await.put(cluster.first(), Level::All).await;
    cluster.kill("n3").await;
    let endpoint = format!("http://{}", cluster.first().client_address());
    let set = run(&["bucket", "set", id("kept").bucket.as_str(), "n=2", "--endpoint", &endpoint]);
    let message = String::from_utf8_lossy(&set.stderr);
    assert!(set.status.success(), "{message}");
    assert!(message.contains("n3") && message.contains("quorate layout skip"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_new_disk_is_replaced_although_a_cache_has_one_replica() {
    let _cpu = cpu::shared().await;
    let owners = ["n1", "n2", "n3"];
    let mut cluster = Cluster::in_zones("aaa").await;
    let keys = Keys::new(&cluster, "kept").await;
    keys.put(cluster.first(), Level::All).await;
    let client = cluster.first().client();
    let cache = Bucket::new("pages").unwrap();
    client.set_bucket(&cache, &json!({"role": "cache", "n": 1}), &Precondition::default(), TIMEOUT).await.unwrap();
    cluster.wait_for_owners(&owners).await;
    let before = cluster.ring().await.version;

    cluster.kill("n3").await;
    cluster
        .eventually("no quorum is reported as lost", async || {
            let warnings = client.status().await.map_err(|error| error.to_string())?.attention;
            require(warnings.iter().all(|warning| warning.code != "too_few_live"), format!("{warnings:?}"))
        })
        .await;
    cluster.node("n3").wipe();
    cluster.node("n3").start();
    cluster.wait_for_owners(&owners).await;
    cluster.get("n3").wait_until_ready().await;
    assert!(cluster.ring().await.version > before);
    assert_stored(cluster.get("n3"), &keys.records(), Level::All).await;
}
