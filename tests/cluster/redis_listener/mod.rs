//! The Redis listener on real nodes: connections, databases, pipelines, transactions and faults.

mod across_keys;
mod blocking;
mod collections;
mod connections;
mod databases;
mod differential;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod export;
mod failover;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod faults;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod limits;
mod mergeable;
mod pubsub;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod repeats;
mod sizes;
mod tools;
mod tracking;
mod transactions;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod transfers;

use quorate::options::NodeOptions;
use quorate::{Bucket, Kv, Node};

use crate::support::embedded::{config, wait_until_all_up};
use crate::support::ports::free_addresses;
use crate::support::redis::Connection;

/// Starts in-memory nodes with Redis listeners.
async fn cluster(size: usize, adjust: impl Fn(&mut NodeOptions)) -> Vec<Node> {
    let (addresses, mut nodes) = (free_addresses(size), Vec::new());
    for (index, address) in addresses.iter().enumerate() {
        let mut options = NodeOptions::default();
        adjust(&mut options);
        let seeds = if size == 1 { Vec::new() } else { addresses.clone() };
        let builder = Node::builder().config(config(&format!("n{index}"), address, seeds)).options(options);
        nodes.push(builder.redis_listen("127.0.0.1:0").start().await.unwrap());
    }
    wait_until_all_up(&nodes).await;
    for node in &nodes {
        node.wait_until_ready().await.unwrap();
    }
    nodes
}

async fn connect(node: &Node) -> Connection {
    Connection::open(node.redis_addr().unwrap()).await.unwrap()
}

/// Repeats a command until its reply contains `text`.
async fn until(connection: &mut Connection, command: &str, text: &str) {
    for _ in 0..3000 {
        if connection.call(command).await.contains(text) {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("{command} does not return {text}: {}", connection.call(command).await);
}

/// Reads a reply or a push, which must come within a minute.
async fn next(connection: &mut Connection) -> String {
    tokio::time::timeout(std::time::Duration::from_secs(60), connection.reply()).await.unwrap().unwrap()
}

/// Configures a bucket, and waits until every node has its settings.
async fn configure(nodes: &[Node], bucket: &str, settings: serde_json::Value) {
    for node in nodes {
        node.configure_bucket(Bucket::new(bucket).unwrap(), settings.clone()).await.unwrap();
    }
}
