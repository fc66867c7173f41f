//! Starts and stops ten in-process nodes repeatedly, and checks that no task, file, thread or port leaks.

use std::net::TcpListener;
use std::time::Duration;

use quorate::dynamo::cluster::JoinState;
use quorate::kv::{ErrorCode, Kv, Outcome, ReadOptions, WriteOptions};
use quorate::node::{Builder, Config, Node};
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::ports::free_addresses;

#[cfg(feature = "rocksdb")]
fn with_storage(builder: Builder, directory: &std::path::Path) -> Builder {
    builder.data_dir(directory)
}

#[cfg(not(feature = "rocksdb"))]
fn with_storage(builder: Builder, _: &std::path::Path) -> Builder {
    builder
}

async fn start(directory: &std::path::Path, addresses: &[String]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let mut config = Config::default();
        config.cluster.partitions = 64;
        config.node.name = format!("n{index}");
        config.node.peer_address = address.clone();
        config.node.seeds = addresses.to_vec();
        let builder = with_storage(Node::builder().config(config), &directory.join(format!("n{index}")));
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        assert_eq!(node.wait_until_serving().await, JoinState::Serving);
    }
    nodes
}

/// Counts this process's open file descriptors and threads.
fn open_resources() -> (usize, usize) {
    let count = |path| std::fs::read_dir(path).unwrap().count();
    (count("/proc/self/fd"), count("/proc/self/task"))
}

#[test]
fn repeated_start_and_shutdown_leaks_nothing() {
    let _cpu = cpu::exclusive_blocking();
    if crate::support::isolation::ran_in_child_process() {
        return;
    }

    // The nodes write their membership files on the runtime's blocking pool, whose size would otherwise vary by round.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).max_blocking_threads(1).thread_keep_alive(Duration::from_secs(3600));
    runtime.enable_all().build().unwrap().block_on(start_and_stop_repeatedly());
}

async fn start_and_stop_repeatedly() {
    let addresses = free_addresses(10);
    let timeout = Duration::from_secs(60);
    let write = WriteOptions { timeout, ..WriteOptions::default() };
    let read = ReadOptions { timeout, ..ReadOptions::default() };
    let mut first = None;
    let rounds = if crate::support::is_full_run() { 20 } else { 3 };
    for round in 0..rounds {
        let directory = tempfile::tempdir().unwrap();
        let nodes = start(directory.path(), &addresses).await;
        let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new("k").unwrap());
        // Members count as down until their first heartbeat, so retry until there is a quorum.
        while let Err(error) = nodes[round % 10].put(id.clone(), "v".into(), write.clone()).await {
            assert_eq!(error.outcome, Outcome::NotApplied, "a retry could add a sibling: {error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let found = loop {
            match nodes[0].get(id.clone(), read.clone()).await {
                Err(error) if error.code == ErrorCode::QuorumUnavailable => {
                    tokio::time::sleep(Duration::from_millis(10)).await
                }
                found => break found.unwrap(),
            }
        };
        assert_eq!(found.siblings.len(), 1);
        for node in &nodes {
            node.shutdown_within(Duration::from_secs(5)).await.unwrap();
            assert_eq!(node.env().tasks.len(), 0, "tasks left in round {round}");
        }
        drop(nodes);
        for address in &addresses {
            TcpListener::bind(address).unwrap_or_else(|error| panic!("{address} is still in use: {error}"));
        }
        // The first round sets the baseline, because the runtime and libraries keep some resources permanently.
        match first {
            None => first = Some(open_resources()),
            Some((files, threads)) => {
                let now = open_resources();
                assert!(now.0 <= files && now.1 <= threads, "round {round}: {now:?}, {:?} before", (files, threads));
            }
        }
    }
}
