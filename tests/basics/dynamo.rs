//! One test for each of Dynamo's ideas. A test of one kind of repair pauses the others, so that none can hide its failure.

use reqwest::Method;

use crate::cluster::{Cluster, send};
use crate::support::wait::until;

async fn cut_off_n3(cluster: &Cluster) {
    cluster.run(0, "fault cut n3 --timeout 10s");
    cluster.nodes[0].wait_until_up(2).await;
}

async fn heal(cluster: &Cluster) {
    cluster.run(0, "fault heal --timeout 10s");
    for node in &cluster.nodes {
        node.wait_until_up(3).await;
    }
}

#[tokio::test]
async fn the_ring_spreads_keys_and_a_join_moves_copies_only_to_the_new_node() {
    let mut cluster = Cluster::start(4).await;
    let keys: Vec<String> = (0..24).map(|n| format!("b/key-{n}")).collect();
    for key in &keys {
        assert_eq!(cluster.put(0, &format!("{key}?w=all"), key).await.status, 204);
    }

    let before: Vec<Vec<String>> = keys.iter().map(|key| cluster.holders(1, key)).collect();
    assert!(before.iter().all(|holders| holders.len() == 3), "{before:?}");
    for node in ["n1", "n2", "n3", "n4"] {
        let copies = before.iter().flatten().filter(|holder| *holder == node).count();
        assert!((1..keys.len()).contains(&copies), "{node} has {copies} of the keys");
    }

    cluster.add_node().await;
    let mut moved = 0;
    for (key, before) in keys.iter().zip(&before) {
        let after = cluster.holders(2, key);
        assert_eq!(after.len(), 3, "{key}: {after:?}");
        assert!(after.iter().all(|holder| holder == "n5" || before.contains(holder)), "{key}: {before:?}, {after:?}");
        assert_eq!(cluster.get(4, key).await.body, *key);
        moved += usize::from(after != *before);
    }
    assert!((1..keys.len()).contains(&moved), "{moved} keys have moved");
}

#[tokio::test]
async fn a_quorum_is_two_of_three_replicas() {
    let mut cluster = Cluster::start(3).await;

    cluster.nodes[2].kill();
    cluster.nodes[0].wait_until_up(2).await;
    assert_eq!(cluster.put(0, "b/k?w=quorum", "v").await.status, 204);
    assert_eq!(cluster.get(0, "b/k?r=quorum").await.body, "v");

    cluster.nodes[1].kill();
    cluster.nodes[0].wait_until_up(1).await;
    assert_eq!(cluster.put(0, "b/k?w=quorum", "refused").await.status, 503);
    assert_eq!(cluster.get(0, "b/k?r=quorum").await.status, 503);
    assert_eq!(cluster.get(0, "b/k?r=one").await.body, "v");
}

#[tokio::test]
async fn version_vectors_keep_concurrent_writes_and_replace_those_that_were_read() {
    let cluster = Cluster::start(3).await;
    let replace = async |node, context: &str, value: &'static str| {
        let put = cluster.request(node, Method::PUT, "kv/b/cart?w=one").header("quorate-context", context);
        assert_eq!(send(put.body(value)).await.status, 204);
    };
    cluster.put(0, "b/cart?w=all", "empty").await;

    let first = cluster.get(0, "b/cart").await;
    cut_off_n3(&cluster).await;
    replace(1, &first.context, "tea").await;
    replace(2, &first.context, "milk").await;
    heal(&cluster).await;

    let conflict = cluster.get(0, "b/cart?r=all").await;
    assert_eq!(conflict.status, 409);
    let conflict: serde_json::Value = serde_json::from_str(&conflict.body).unwrap();
    let siblings = conflict["siblings"].as_array().unwrap().iter();
    let mut values: Vec<&str> = siblings.map(|sibling| sibling["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["milk", "tea"]);

    replace(0, conflict["context"].as_str().unwrap(), "tea and milk").await;
    assert_eq!(cluster.get(1, "b/cart?r=all").await.body, "tea and milk");
}

/// Returns a connected cluster in which n3 has missed the write of `b/k`, and in which hints and anti-entropy are paused.
async fn cluster_with_a_stale_replica() -> Cluster {
    let cluster = Cluster::start(3).await;
    cluster.run(0, "workers pause hints --timeout 10s");
    cluster.run(0, "workers pause anti-entropy --timeout 10s");

    cut_off_n3(&cluster).await;
    assert_eq!(cluster.put(0, "b/k", "v").await.status, 204);
    heal(&cluster).await;

    assert_eq!(cluster.holders(0, "b/k"), ["n1", "n2"]);
    cluster
}

#[tokio::test]
async fn a_hint_delivers_a_missed_write() {
    let cluster = cluster_with_a_stale_replica().await;

    cluster.run(0, "workers resume hints --timeout 10s");
    until("n3 has the value", async || cluster.holders(0, "b/k").len() == 3).await;
}

#[tokio::test]
async fn a_read_repairs_a_stale_replica() {
    let cluster = cluster_with_a_stale_replica().await;

    assert_eq!(cluster.get(0, "b/k?r=all").await.body, "v");
    until("n3 has the value", async || cluster.holders(0, "b/k").len() == 3).await;
}

#[tokio::test]
async fn anti_entropy_repairs_a_key_that_no_client_reads() {
    let cluster = cluster_with_a_stale_replica().await;

    cluster.run(0, "workers resume anti-entropy --timeout 10s");
    // A repair skips the writes of the last few seconds.
    until("n3 has the value", async || {
        cluster.run(0, "repair --timeout 10s");
        cluster.holders(0, "b/k").len() == 3
    })
    .await;
}

#[tokio::test]
async fn gossip_spreads_a_new_member_and_every_node_notices_its_failure() {
    let mut cluster = Cluster::start(3).await;

    cluster.add_node().await;
    for node in &cluster.nodes {
        node.wait_for_gossip().await;
    }

    cluster.nodes[3].kill();
    for node in &cluster.nodes[..3] {
        node.wait_for("n4 is down", |status| status.members.iter().any(|one| one.name == "n4" && one.state == "down"))
            .await;
    }
}
