//! `Node::leave` in an ordinary cluster whose members have disks.

use std::path::Path;

use quorate::dynamo::replica::Reserve;
use quorate::{Error, Level, Node};
use serde_json::json;

use super::members::{assert_orders_are_readable, bucket, wait_until_ready, wait_until_settled, write_orders};
use crate::support::ports::free_addresses;
use crate::support::wait::until;
use crate::support::{cpu, embedded};

/// Starts the members `n0`, `n1` and so on, one for each entry of `regions`.
async fn cluster(root: &Path, regions: &[&str]) -> Vec<Node> {
    let addresses = free_addresses(regions.len());
    let mut nodes = Vec::new();
    for (index, (address, region)) in addresses.iter().zip(regions).enumerate() {
        let name = format!("n{index}");
        let mut config = embedded::config(&name, address, addresses.clone());
        // The default reserve is a percentage and may exceed the free space on a large disk.
        config.node.disk_reserve = Reserve::Bytes(64 << 20);
        nodes.push(Node::builder().config(config).region(*region).data_dir(root.join(name)).start().await.unwrap());
    }
    wait_until_ready(&nodes).await;
    wait_until_settled(&nodes).await;
    nodes
}

async fn leave(node: &Node) -> Result<(), Error> {
    tokio::time::timeout(std::time::Duration::from_secs(120), node.leave()).await.expect("leave returns")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_hand_over_and_leave_until_the_last_is_refused() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), &["eu"; 4]).await;
    write_orders(&nodes[0], 40, Level::Quorum).await;
    while nodes.len() > 1 {
        let leaver = nodes.remove(0);
        leave(&leaver).await.unwrap();
        assert!(bucket(&leaver, "orders").get("order-0").await.is_err(), "a node that has left serves nothing");
        leaver.shutdown().await.unwrap();
        assert_orders_are_readable(&nodes, 40).await;
        wait_until_settled(&nodes).await;
    }
    let error = leave(&nodes[0]).await.unwrap_err();
    assert!(error.detail.contains("no other member stays"), "{error}");
    assert_orders_are_readable(&nodes, 40).await;
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_is_refused_if_a_bucket_would_lose_its_only_region() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), &["us", "eu", "eu"]).await;
    bucket(&nodes[0], "orders").ensure(json!({"regions": {"eu": 0}})).await.unwrap();
    wait_until_settled(&nodes).await;
    write_orders(&nodes[0], 5, Level::Quorum).await;

    let error = leave(&nodes[0]).await.unwrap_err();
    assert!(error.detail.contains("orders"), "{error}");
    assert_orders_are_readable(&nodes, 5).await;
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_is_refused_if_too_few_replicas_would_be_up() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), &["eu"; 3]).await;
    write_orders(&nodes[0], 5, Level::Quorum).await;
    nodes.pop().unwrap().shutdown().await.unwrap();
    let sees_it_down = |node: &Node| node.status().members.iter().any(|member| member.state == "down");
    until("n2 is down", async || nodes.iter().all(sees_it_down)).await;

    let error = leave(&nodes[0]).await.unwrap_err();
    assert!(error.detail.contains("too few of the other members are up"), "{error}");
    assert_orders_are_readable(&nodes, 5).await;
    assert_eq!(nodes[1].status().members.len(), 3, "shutdown does not leave an ordinary cluster");
    embedded::stop(nodes).await;
}

#[tokio::test]
async fn leave_is_refused_before_the_node_is_a_member() {
    let _cpu = cpu::shared().await;
    let addresses = free_addresses(2);
    let node = Node::builder().peer_listen(&addresses[1]).seeds(&addresses).start().await.unwrap();
    let error = leave(&node).await.unwrap_err();
    assert!(error.detail.contains("not in a cluster"), "{error}");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn ordinary_cluster_has_no_data_loss_to_accept() {
    let _cpu = cpu::shared().await;
    let nodes = embedded::cluster(1).await;
    let error = nodes[0].accept_data_loss().await.unwrap_err();
    assert!(error.detail.contains("fleet"), "{error}");
    embedded::stop(nodes).await;
}
