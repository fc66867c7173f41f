//! The Rust client's discovery and routing, and the commands that use them.

mod addresses;
mod commands;
mod degraded;
mod failures;
mod owners;

use std::time::Duration;

use quorate::node::Builder;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::{Bucket, Client, Key, Kv, Node, ObjectId};

use crate::support::embedded::{config, wait_until_all_up};
use crate::support::ports::free_addresses;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a builder for a node that advertises its client listener.
fn builder(name: &str, peer: &str, client: &str, seeds: &[String]) -> Builder {
    let mut config = config(name, peer, seeds.to_vec());
    config.node.client_address = client.into();
    Node::builder().config(config).client_listen(client)
}

/// Starts nodes named `n0`, `n1` and so on. `adjust` receives each node's index.
async fn cluster_with(size: usize, adjust: impl Fn(usize, Builder) -> Builder) -> Vec<Node> {
    cluster_advertising(size, |_| None, adjust).await
}

/// Like [`cluster_with`], but a node advertises the client address that `advertised` returns for it.
async fn cluster_advertising(
    size: usize,
    advertised: impl Fn(usize) -> Option<String>,
    adjust: impl Fn(usize, Builder) -> Builder,
) -> Vec<Node> {
    let (addresses, mut nodes) = (free_addresses(2 * size), Vec::new());
    let (peers, clients) = addresses.split_at(size);
    for (index, (peer, client)) in peers.iter().zip(clients).enumerate() {
        let advertised = advertised(index).unwrap_or_else(|| client.clone());
        let builder = builder(&format!("n{index}"), peer, &advertised, peers).client_listen(client);
        nodes.push(adjust(index, builder).start().await.unwrap());
    }
    wait_until_all_up(&nodes).await;
    nodes
}

async fn cluster(size: usize) -> Vec<Node> {
    cluster_with(size, |_, builder| builder).await
}

fn address(node: &Node) -> String {
    node.client_addr().unwrap().to_string()
}

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(3 * TIMEOUT, poll).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// Waits until the client uses this many members.
async fn discover(client: &Client, members: usize) {
    until("the members are discovered", async || client.discover().await.len() == members).await;
}

fn id(bucket: &str, number: usize) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(format!("k{number}")).unwrap())
}

fn read_options() -> ReadOptions {
    ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() }
}

fn write_options() -> WriteOptions {
    WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() }
}

/// Writes each key and reads it back.
async fn write_and_read(client: &Client, bucket: &str, keys: std::ops::Range<usize>) {
    for number in keys {
        client.put(id(bucket, number), "v".into(), write_options()).await.unwrap();
        assert_eq!(client.get(id(bucket, number), read_options()).await.unwrap().siblings.len(), 1);
    }
}

/// Sums the samples of a metric whose labels contain `label`.
fn sum(metrics: &str, name: &str, label: &str) -> u64 {
    let samples = metrics.lines().filter(|line| line.starts_with(name) && line.contains(label));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Returns the number of writes that clients have sent to a node.
fn writes(node: &Node) -> u64 {
    sum(&node.metrics_text(), "quorate_writes_total", "")
}

fn forwarded(nodes: &[Node]) -> u64 {
    nodes.iter().map(|node| node.metrics().quorum.handovers.get()).sum()
}

/// Waits until no layout change is in progress.
async fn settle(nodes: &[Node]) {
    until("all nodes use one layout", async || nodes.iter().all(|node| node.ring().live == [nodes[0].ring().version]))
        .await;
}
