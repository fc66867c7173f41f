//! Starts nodes in this process, on RocksDB and loopback TCP.

use std::net::TcpListener;
use std::time::Duration;

use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica::Reserve;
use quorate::node::{Builder, ClusterConfig, Config, Node, NodeConfig};
use quorate::platform::storage::Durability;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::{Result, process};

/// The settings and data of a cluster's nodes. Dropping it removes the data.
pub(crate) struct Launcher {
    config: NodeConfig,
    pub(crate) cluster: ClusterConfig,
    dir: TempDir,
}

impl Launcher {
    /// Chooses the addresses of the first `seeds` nodes.
    pub(crate) fn new(seeds: usize, config: NodeConfig) -> Result<Self> {
        let seeds = free_ports(seeds)?.into_iter().map(address).collect();
        // A percentage reserve could exceed the free space on a large disk.
        let config = NodeConfig { seeds, disk_reserve: Reserve::Bytes(64 << 20), ..config };
        Ok(Self { config, cluster: ClusterConfig::default(), dir: process::scratch()? })
    }

    /// Returns the builder of a seed or, for a higher index, of a node that joins.
    pub(crate) fn node(&self, index: usize) -> Result<Builder> {
        let name = format!("node-{}", index + 1);
        let dir = self.dir.path().join(&name);
        let peer_address = match self.config.seeds.get(index) {
            Some(seed) => seed.clone(),
            None => address(free_ports(1)?[0]),
        };
        let node = NodeConfig { client_address: format!("{name}:0"), name, peer_address, ..self.config.clone() };
        Ok(Node::builder().config(Config { node, cluster: self.cluster.clone() }).data_dir(dir))
    }

    /// Starts the seeds and waits until they serve.
    pub(crate) async fn start_seeds(&self) -> Result<Vec<Node>> {
        let mut nodes = Vec::new();
        for index in 0..self.config.seeds.len() {
            nodes.push(self.node(index)?.start().await?);
        }
        for node in &nodes {
            match node.wait_until_serving().await {
                JoinState::Serving => {}
                other => return Err(format!("{other:?}").into()),
            }
        }
        Ok(nodes)
    }
}

/// Returns settings for loading many keys: writes do not wait for a flush, and repair runs only on demand.
pub(crate) fn bulk_config() -> NodeConfig {
    NodeConfig { durability: Durability::Os, repair_interval: Duration::from_secs(24 * 3600), ..NodeConfig::default() }
}

/// Waits until a single layout is live and all members are up.
pub(crate) async fn settled(nodes: &[Node]) {
    let healthy = |node: &Node| {
        let one = node.layouts().snapshot().is_some_and(|snapshot| snapshot.chain.live().len() == 1);
        one && node.status().members.iter().all(|member| member.state == "up")
    };
    while !nodes.iter().all(healthy) {
        sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    let sockets: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    sockets.into_iter().map(|socket| Ok(socket?.local_addr()?.port())).collect()
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}
