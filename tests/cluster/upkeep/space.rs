//! Deleted data returns its disk space without further writes or a restart.

use std::time::Duration;

use quorate::kv::Kv;
use quorate::kv::admin::WorkerCommand;
use quorate::protocol::quorum::Level;

use super::{admin, cluster, count, delete, files, has_warning, id, put, until, value};
use crate::support::cpu;
use crate::support::data::{read, write};
use crate::support::process::stderr;
use crate::support::server::{Server, start_all};
use crate::support::tmpfs::Tmpfs;

const KEYS: u64 = 128;
const SIZE: usize = 64 << 10;
const TOTAL: u64 = KEYS * SIZE as u64;

fn disk_usage(server: &Server) -> u64 {
    files(&server.directory.join("store")).filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

/// Starts a node and gives it data in table files.
async fn fill(server: &mut Server) {
    server.start();
    server.wait_until_up(1).await;
    put(server, 0..KEYS, SIZE).await;
    restart(server).await;
    assert!(disk_usage(server) > TOTAL);
}

async fn restart(server: &mut Server) {
    assert!(server.terminate().success());
    server.start();
    server.wait_until_up(1).await;
}

async fn purge(server: &Server) {
    server.client().purge_bucket(&id(0).bucket, Duration::from_secs(10)).await.unwrap();
}

#[tokio::test]
async fn purge_lets_a_node_at_its_reserve_accept_writes_again() {
    let _cpu = cpu::exclusive().await;
    let Some(disk) = Tmpfs::mount("256m") else { return };
    let mut servers = cluster(1, disk.path());
    servers[0].set("node.disk_reserve", "50%");
    start_all(&mut servers).await;
    let (server, client) = (&servers[0], servers[0].client());
    let (bytes, mut key) = (value(0, 1_000_000), 0);
    until("the disk is at its reserve", async || {
        while client.put(id(key), bytes.clone().into(), write(Level::One)).await.is_ok() {
            key += 1;
        }
        has_warning(&client.status().await.unwrap(), "deletes_only")
    })
    .await;
    assert!(disk_usage(server) > TOTAL);
    purge(server).await;
    until("the space is free", async || disk_usage(server) < TOTAL / 4).await;
    server.wait_for("it accepts values", |status| !has_warning(status, "deletes_only")).await;
    put(server, 0..1, SIZE).await;
}

#[tokio::test]
async fn restart_between_purge_and_compaction_still_frees_the_space() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut cluster(1, root.path())[0];
    fill(server).await;
    admin(server, &["workers", "pause", "compaction"]);
    purge(server).await;
    until("the objects are deleted", async || server.log().contains("purged bucket")).await;
    assert!(stderr(&admin(server, &["compact"])).contains("paused"));
    restart(server).await;
    until("the space is free", async || disk_usage(server) < TOTAL / 4).await;
}

#[tokio::test]
async fn deleted_values_return_their_space_before_tombstone_gc() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut cluster(1, root.path())[0];
    fill(server).await;
    delete(server, 8..KEYS).await;
    until("the space is free", async || disk_usage(server) < TOTAL / 4).await;
    assert_eq!(count(server, 0..KEYS, SIZE).await, 8);
}

#[tokio::test]
async fn expiry_frees_the_space_of_expired_values() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(1, root.path());
    servers[0].set("node.name", "n1");
    servers[0].flags.push("--enable-faults".into());
    start_all(&mut servers).await;
    let server = &servers[0];
    // Expiry works in whole hours, so the clock advances by two.
    assert!(admin(server, &["fault", "skew", "n1", "--by", "1h", "--behind"]).status.success());
    put(server, 0..8, SIZE).await;
    let http = reqwest::Client::new();
    for key in 8..KEYS {
        let url = format!("http://{}/v1/kv/sessions/{key}?ttl=1m", server.client_address());
        http.put(url).body(value(key, SIZE)).send().await.unwrap().error_for_status().unwrap();
    }
    assert!(admin(server, &["compact"]).status.success());
    assert!(disk_usage(server) > TOTAL);
    assert!(admin(server, &["fault", "skew", "n1", "--by", "1h"]).status.success());
    let client = server.client();
    until("the space is free", async || {
        client.control_worker("expiry", WorkerCommand::Run).await.unwrap();
        disk_usage(server) < TOTAL / 4
    })
    .await;
    assert_eq!(count(server, 0..8, SIZE).await, 8);
}

#[tokio::test]
async fn losing_partitions_frees_their_space() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &mut cluster(1, root.path())[0];
    server.set("cluster.n", "1");
    fill(server).await;
    let joiner = &mut cluster(1, &root.path().join("joiner"))[0];
    joiner.seeds = vec![format!("127.0.0.1:{}", server.ports.peer)];
    joiner.set("cluster.n", "1");
    joiner.start();
    until("the space is free", async || disk_usage(server) < TOTAL * 3 / 4).await;
    assert_eq!(count(server, 0..KEYS, SIZE).await, 128);
}

#[tokio::test]
async fn compact_command_frees_overwritten_values() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut cluster(1, root.path())[0];
    fill(server).await;
    let client = server.client();
    for key in 0..KEYS {
        let read = client.get(id(key), read(Level::One)).await.unwrap();
        let replace = quorate::options::WriteOptions { context: Some(read.context), ..write(Level::One) };
        client.put(id(key), value(key, SIZE / 2).into(), replace).await.unwrap();
    }
    let output = admin(server, &["compact", "-o", "json"]);
    assert!(output.status.success(), "{}", stderr(&output));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let bytes = |field: &str| report[0][field].as_u64().unwrap();
    assert!(bytes("bytes_before") > TOTAL && bytes("bytes_after") < TOTAL * 3 / 4, "{report}");
    until("the files are deleted", async || disk_usage(server) < TOTAL * 3 / 4).await;
    assert_eq!(count(server, 0..KEYS, SIZE / 2).await, 128);
}
