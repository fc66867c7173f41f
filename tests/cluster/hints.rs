//! Hinted handoff between in-process nodes with real TCP and storage threads. One node crashes, misses 5,000 writes and
//! restarts on its old disk. Throughput is printed but not asserted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica::Audit;
use quorate::kv::{Kv, WriteOptions};
use quorate::node::{Config, Node};
use quorate::platform::env::Entropy;
use quorate::platform::storage::memory::MemoryDisk;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::embedded;

const PARTITIONS: u32 = 64;
const KEYS: usize = 1000;
const WRITES: usize = 5;

/// Starts a node on a simulated disk that survives restarts.
async fn start(number: usize, addresses: &[String], disk: &MemoryDisk) -> Node {
    let mut config = Config::default();
    config.cluster.partitions = PARTITIONS;
    config.node.name = format!("n{number}");
    config.node.peer_address.clone_from(&addresses[number]);
    config.node.client_address = format!("n{number}:1000");
    config.node.seeds = addresses.to_vec();
    Node::builder().config(config).storage(Arc::new(disk.open().unwrap())).start().await.unwrap()
}

async fn all_up(nodes: &[Node]) {
    for node in nodes {
        assert_eq!(node.wait_until_serving().await, JoinState::Serving);
        while node.status().members.iter().any(|member| member.state != "up") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

fn audit(node: &Node) -> Audit {
    embedded::audit(node, PARTITIONS)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_catch_up_a_restarted_node_without_read_repair() {
    let _cpu = cpu::exclusive().await;
    let addresses = crate::support::ports::free_addresses(3);
    let disks: Vec<MemoryDisk> = (0..3).map(|_| MemoryDisk::new(Arc::new(Entropy::system()))).collect();
    let mut nodes = Vec::new();
    for (number, disk) in disks.iter().enumerate() {
        nodes.push(start(number, &addresses, disk).await);
    }
    all_up(&nodes).await;

    let dead = nodes.pop().unwrap();
    dead.env().tasks.cancel();
    while !dead.env().tasks.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    disks[2].kill();
    drop(dead);
    let began = std::time::Instant::now();
    let writes = (0..KEYS).map(|number| {
        let nodes = &nodes;
        async move {
            let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new(format!("k{number}").into_bytes()).unwrap());
            let mut context = None;
            for step in 0..WRITES {
                let (w, timeout) = (Level::Quorum, Duration::from_secs(20));
                let options = WriteOptions { w, timeout, context, ..WriteOptions::default() };
                let value = format!("{number} {step}").into();
                context = nodes[(number + step) % 2].put(id.clone(), value, options).await.unwrap().context;
            }
        }
    });
    futures_util::stream::iter(writes).buffer_unordered(32).for_each(|()| async {}).await;
    let rate = (KEYS * WRITES) as f64 / began.elapsed().as_secs_f64();

    let restarted = start(2, &addresses, &disks[2]).await;
    let began = std::time::Instant::now();
    nodes.push(restarted);
    all_up(&nodes).await;
    let mut equal = false;
    for _ in 0..300 {
        // A write still waiting for the dead node stores its hint only after it times out.
        for node in &nodes {
            assert!(node.wait_for_hints(Duration::from_secs(60), None).await.done, "{:?}", node.hints_view());
        }
        let audits: Vec<Audit> = nodes.iter().map(audit).collect();
        equal = audits.iter().all(|audit| audit.records.len() == KEYS && audit.records == audits[0].records);
        if equal {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let took = began.elapsed();
    assert!(equal, "{:?}", nodes.iter().map(|node| (node.hints_view(), audit(node).records.len())).collect::<Vec<_>>());
    let (mut left, mut replayed) = (0, 0);
    for node in &nodes {
        let hints = &node.metrics().hints;
        (left, replayed) = (left + hints.left.get(), replayed + hints.replayed.get());
        assert_eq!((hints.all_dropped(), node.metrics().quorum.read_repairs.get()), (0, 0));
        assert!(hints.replayed.get() <= KEYS as u64, "a node must replay at most one hint per key");
    }
    assert!(left >= (KEYS * WRITES) as u64 && replayed >= KEYS as u64, "{left} left, {replayed} replayed");
    println!(
        "{rate:.0} writes a second with one of three dead; back and equal after {took:?}: {left} hints left, {replayed} replayed"
    );
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}
