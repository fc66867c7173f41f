//! Fills a node's disk, a small tmpfs, up to the free-space reserve or completely. Skipped where tmpfs cannot be mounted.

use std::time::Duration;

use quorate::client::Client;
use quorate::kv::{Error, ErrorCode, Kv, Outcome, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::server::{Server, start_all};
use crate::support::tmpfs::Tmpfs;
use crate::support::wait::until;

const MIB: usize = 1 << 20;

fn id(key: usize) -> ObjectId {
    ObjectId::new(Bucket::new("full").unwrap(), Key::new(format!("k{key}")).unwrap())
}

fn one() -> WriteOptions {
    WriteOptions { w: Level::One, timeout: Duration::from_secs(10), ..WriteOptions::default() }
}

async fn put(client: &Client, key: usize, bytes: usize) -> Result<(), Error> {
    // Use an incompressible value.
    let mut value = vec![0; bytes];
    fill_random(key, &mut value);
    client.put(id(key), value.into(), one()).await.map(drop)
}

/// Fills `bytes` with pseudo-random data determined by `key`.
fn fill_random(key: usize, bytes: &mut [u8]) {
    let mut state = key as u64 + 1;
    for byte in bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *byte = state as u8;
    }
}

/// Writes values until the node rejects one with `disk_full`, and returns the total number stored.
async fn fill(client: &Client, mut taken: usize) -> usize {
    loop {
        assert!(taken < 512, "the node accepted more data than the disk holds");
        match put(client, taken, MIB - 1024).await {
            Ok(()) => taken += 1,
            Err(refused) => {
                assert_disk_full(&refused);
                return taken;
            }
        }
    }
}

async fn has(client: &Client, key: usize) -> bool {
    let options = ReadOptions { r: Level::One, timeout: Duration::from_secs(10), ..ReadOptions::default() };
    client.get(id(key), options).await.unwrap().siblings.len() == 1
}

fn assert_disk_full(refused: &Error) {
    assert_eq!((refused.code, refused.outcome), (ErrorCode::DiskFull, Outcome::NotApplied), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_reserve_rejects_writes_but_allows_reads_and_deletes() {
    let _cpu = cpu::exclusive().await;
    let Some(disk) = Tmpfs::mount("512m") else { return };
    let mut servers = Server::cluster(1, disk.path());
    let server = &mut servers[0];
    server.flags = vec!["--set".into(), "node.disk_reserve=50%".into()];
    server.start();
    server.wait_for("it serves", |status| status.health != "not_serving").await;
    let client = server.client();
    let mut taken = fill(&client, 0).await;
    assert!(taken >= 8, "{taken} values of a MiB on a disk of 512");
    let short = |status: &quorate::kv::admin::Status| status.attention.iter().any(|a| a.code == "deletes_only");
    server.wait_for("the node reports low disk space", short).await;
    assert_disk_full(&put(&client, taken, 10).await.unwrap_err());
    assert!(has(&client, 0).await && has(&client, taken - 1).await, "reads must still work");
    client.delete(id(0), one()).await.unwrap();
    assert!(!has(&client, 0).await, "deletes must still work");

    // Acknowledged writes survive a kill on a full disk. The restart may free space by flushing and deleting the
    // write-ahead log.
    server.kill();
    server.start();
    server.wait_for("it serves again", |status| status.health != "not_serving").await;
    taken = fill(&client, taken).await;
    server.wait_for("the node reports low disk space again", short).await;
    for key in 1..taken {
        assert!(has(&client, key).await, "{key} of {taken}");
    }
    assert!(!has(&client, 0).await);

    // Once space is available, the node accepts writes again without a restart.
    disk.resize("4g");
    server.wait_for("the node reports enough disk space", |status| !short(status)).await;
    put(&client, taken, MIB - 1024).await.unwrap();
    assert!(server.terminate().success());
    println!("stored {taken} values of 1 MiB on a 512 MiB disk with a 50% reserve");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_recovers_by_itself_after_another_program_has_filled_its_disk() {
    let _cpu = cpu::exclusive().await;
    let Some(disk) = Tmpfs::mount("400m") else { return };
    let mut server = Server::cluster(1, disk.path()).remove(0);
    // Without a reserve, nothing keeps a write from reaching the log.
    server.set("node.disk_reserve", "0B");
    server.set("node.memory", "128MiB");
    server.start();
    server.wait_until_ready().await;
    let client = server.client();
    let mut stored = Vec::new();
    for (round, recovers) in [true, true, false].into_iter().enumerate() {
        let first = 1000 * round;
        put(&client, first, 100_000).await.unwrap();
        stored.push(first);
        let ballast = disk.path().join("ballast");
        let mut writes = first + 1..;
        // The node must begin a write before it measures the disk again, which the last free pages allow.
        let free = rustix::fs::statvfs(disk.path()).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
        let file = std::fs::File::create(&ballast).unwrap();
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, free - 200_000).unwrap();
        drop(file);
        let key = writes.next().unwrap();
        let hasty = WriteOptions { timeout: Duration::from_secs(1), ..one() };
        assert!(client.put(id(key), vec![1; 900_000].into(), hasty).await.is_err());
        server.wait_for("it is read-only", |status| status.attention.iter().any(|item| item.code == "read_only")).await;
        let (status, body) = server.readyz().await.unwrap();
        assert!(status == 503 && body.contains("cannot write"), "{status} {body}");
        assert_eq!(put(&client, writes.next().unwrap(), 10).await.unwrap_err().outcome, Outcome::NotApplied);
        assert!(has(&client, first).await, "reads must still work");
        if recovers {
            std::fs::remove_file(&ballast).unwrap();
            // The store can resume before the node has measured the free space again.
            until("it is ready for new values", async || server.wait_until_ready().await == "ok\n").await;
            // This write has no later memtable flush behind it.
            put(&client, first + 500, 10).await.unwrap();
            stored.push(first + 500);
            server.kill();
        } else {
            assert!(server.terminate().code().is_some(), "a waiting commit must not keep the node from stopping");
            std::fs::remove_file(&ballast).unwrap();
        }
        server.start();
        server.wait_until_ready().await;
        for key in &stored {
            assert!(has(&client, *key).await, "{key} is lost");
        }
    }
}

/// Waits until the readiness probe of the shipped Kubernetes manifest gets this status, with `text` in the body.
async fn until_pod_probe(server: &Server, status: u16, text: &str) {
    let manifest = include_str!("../../packaging/kubernetes/statefulset.yaml");
    let mut probe = manifest.lines().map(str::trim).skip_while(|line| *line != "readinessProbe:");
    let path = probe.find_map(|line| line.strip_prefix("path: ")).unwrap();
    let url = format!("{}{path}", server.admin_address());
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    until(&format!("{path} returns {status} with {text:?}"), async || {
        let Ok(response) = http.get(&url).send().await else { return false };
        response.status() == status && response.text().await.is_ok_and(|body| body.contains(text))
    })
    .await;
}

/// A reserve that exceeds the disk makes it full without a tmpfs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_with_a_full_disk_is_not_ready_unless_all_are_full() {
    const FULL: &str = "this node stores no new values";
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    start_all(&mut servers).await;
    for server in &servers {
        until_pod_probe(server, 200, "ok").await;
    }
    until("a value is stored", async || put(&servers[0].client(), 0, 10).await.is_ok()).await;
    for full in 0..servers.len() {
        servers[full].terminate();
        servers[full].set("node.disk_reserve", "1000000GiB");
        servers[full].start();
        servers[full].wait_until_ready().await;
        if let Some(healthy) = servers.get(full + 1) {
            until_pod_probe(&servers[full], 503, FULL).await;
            until_pod_probe(healthy, 200, "its disk is full").await;
            servers[full].wait_until_ready().await;
        }
    }
    // The service needs endpoints for the deletes that free the disks.
    for server in &servers {
        until_pod_probe(server, 200, FULL).await;
    }
    until("a delete succeeds", async || servers[0].client().delete(id(0), one()).await.is_ok()).await;
}
