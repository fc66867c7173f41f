//! Nodes with 128 MiB serve, repair and move one large group: 3,000 keys, or a million with `QUORATE_FULL=1`.

use std::ops::Range;
use std::time::Duration;

use quorate::kv::admin::WorkerCommand;
use quorate::{BucketHandle, Level};
use serde_json::json;

use super::cluster::require;
use crate::membership::cluster::Cluster;
use crate::support::cpu;
use crate::support::data::for_each_concurrent;
use crate::support::server::Server;

const MEMORY_MIB: u64 = 128;

fn chat(server: &Server) -> BucketHandle {
    BucketHandle::new(server.client(), "chat").unwrap().timeout(Duration::from_secs(20))
}

fn key(number: usize) -> String {
    format!("room/{number:09}")
}

async fn post(server: &Server, numbers: Range<usize>, w: Level) {
    let chat = &chat(server).write_level(w);
    for_each_concurrent(numbers, |number| async move { chat.put(&key(number), "m".repeat(100)).await.unwrap() }).await;
}

/// Counts the keys of the server's own replica, which repairs nothing.
async fn count(server: &Server) -> usize {
    chat(server).read_level(Level::One).scan("room/").keys().await.unwrap().len()
}

async fn assert_newest(server: &Server, keys: usize) {
    let newest = chat(server).scan("room/").reverse().limit(20).entries().await.unwrap();
    assert!(newest.iter().map(|entry| entry.key.to_string()).eq((keys - 20..keys).rev().map(key)), "{newest:?}");
}

/// Asserts on the peak resident memory without the program's code.
fn assert_within_memory(server: &Server) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let kib =
        |name| status.lines().find_map(|line| line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    let peak = (kib("VmHWM:").unwrap() - kib("RssFile:").unwrap()) / 1024;
    println!("a node peaked at {peak} MiB");
    assert!(peak <= MEMORY_MIB, "{peak} MiB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_group_is_served_repaired_and_moved_in_little_memory() {
    let _cpu = cpu::shared().await;
    let keys = if crate::support::is_full_run() { 1_000_000 } else { 3_000 };
    let settings = [("node.memory", "128MiB"), ("node.hints.max_bytes", "0B"), ("node.durability", "os")];
    let mut cluster = Cluster::in_zones_with("abc", &settings).await;
    chat(cluster.first()).ensure(json!({"group_by": "/", "mode": "lww"})).await.unwrap();
    let missed = keys / 20;
    post(cluster.first(), missed..keys, Level::All).await;
    assert_newest(cluster.first(), keys).await;

    assert!(cluster.node("n3").terminate().success());
    cluster.wait_until_down("n3").await;
    post(cluster.first(), 0..missed, Level::Quorum).await;
    cluster.node("n3").start();
    cluster.get("n3").wait_until_ready().await;
    let is_repaired = async || {
        cluster.get("n3").client().control_worker("anti-entropy", WorkerCommand::Run).await.ok();
        let count = count(cluster.get("n3")).await;
        require(count == keys, format!("n3 has {count} keys"))
    };
    cluster.eventually("the group is repaired", is_repaired).await;
    assert_within_memory(cluster.get("n3"));

    cluster.candidate("n4", "c").start();
    cluster.commit("--add n4 --leave n3").await;
    cluster.wait_for_owners(&["n1", "n2", "n4"]).await;
    // One more layout removes n3. If the copy has degraded n4's disk, n4 refuses clients until it has stored that layout.
    cluster.get("n4").wait_for("n3 is removed", |status| status.members.iter().all(|it| it.name != "n3")).await;
    cluster.get("n4").wait_until_ready().await;
    assert_eq!(count(cluster.get("n4")).await, keys);
    assert_newest(cluster.get("n4"), keys).await;
    ["n1", "n2", "n4"].into_iter().for_each(|name| assert_within_memory(cluster.get(name)));
}
