//! In-process nodes with in-memory storage, connected over loopback TCP.

use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica;
use quorate::node::{Config, Node};
use quorate::protocol::ring::Grid;

use super::ports::free_addresses;
use super::wait::until;

/// Number of partitions in the test ring.
pub(crate) const PARTITIONS: u32 = 64;

/// Audits a node's storage directly and panics if it is inconsistent. The audit races with writes, so an inconsistency
/// counts only when two consecutive audits are identical.
pub(crate) fn audit(node: &Node, partitions: u32) -> replica::Audit {
    let grid = Grid::new(partitions).unwrap();
    let mut before = None;
    loop {
        let audit = replica::audit(&**node.replica().storage(), grid).unwrap();
        if audit.wrong.is_empty() {
            return audit;
        }
        assert_ne!(before, Some(audit.clone()), "two consecutive audits found the same inconsistency");
        before = Some(audit);
    }
}

/// Starts a cluster of one node.
pub(crate) async fn single() -> Node {
    cluster(1).await.remove(0)
}

pub(crate) async fn cluster(size: usize) -> Vec<Node> {
    cluster_with(size, |_| {}).await
}

pub(crate) fn config(name: &str, address: &str, seeds: Vec<String>) -> Config {
    let mut config = Config::default();
    config.cluster.partitions = PARTITIONS;
    config.node.name = name.into();
    config.node.peer_address = address.into();
    // Clients never connect to a wildcard, so they stay on their configured endpoints.
    config.node.client_address = "0.0.0.0:1000".into();
    config.node.seeds = seeds;
    config
}

/// Starts an empty node that asks `members` to admit it.
pub(crate) async fn joiner(name: &str, members: &[Node]) -> Node {
    let seeds = members.iter().map(|node| node.config().node.peer_address.clone()).collect();
    let address = free_addresses(1).remove(0);
    Node::builder().config(config(name, &address, seeds)).start().await.unwrap()
}

pub(crate) async fn cluster_with(size: usize, adjust: impl Fn(&mut Config)) -> Vec<Node> {
    let addresses = free_addresses(size);
    let mut nodes = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let seeds = if size == 1 { Vec::new() } else { addresses.clone() };
        let mut config = config(&format!("n{}", index + 1), address, seeds);
        adjust(&mut config);
        nodes.push(Node::builder().config(config).start().await.unwrap());
    }
    wait_until_all_up(&nodes).await;
    nodes
}

pub(crate) async fn wait_until_all_up(nodes: &[Node]) {
    for node in nodes {
        assert_eq!(node.wait_until_serving().await, JoinState::Serving);
    }
    // A node serves before it sees a quorum, but the tests need one.
    for node in nodes {
        until("all members are up", async || node.status().members.iter().all(|member| member.state == "up")).await;
    }
}

/// Waits until every node has dropped all layouts but the newest. A bucket change is acknowledged before that.
pub(crate) async fn wait_for_one_layout(nodes: &[Node]) {
    let has_one = |node: &Node| node.layouts().snapshot().is_some_and(|snapshot| snapshot.chain.live().len() == 1);
    until("the older layouts are dropped", async || nodes.iter().all(has_one)).await;
}

pub(crate) async fn stop(nodes: Vec<Node>) {
    for node in nodes {
        node.shutdown().await.unwrap();
        assert_eq!(node.env().tasks.len(), 0, "tasks left");
    }
}
