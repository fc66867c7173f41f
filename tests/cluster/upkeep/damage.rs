//! Corrupt write-ahead logs and table files, and `quorate salvage`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Output;

use quorate::kv::Kv;
use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::Grid;

use super::{admin, cluster, count, delete, files, has_warning, id, put, until, value};
use crate::support::cpu;
use crate::support::data::{read, write};
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, start_all};

const KEYS: u64 = 300;
const SIZE: usize = 1000;

/// Flips a bit of a key's value in the files with this extension, and returns whether any contains it.
fn flip(server: &Server, extension: &str, key: u64) -> bool {
    flip_in(&server.directory.join("store"), extension, key)
}

pub(super) fn flip_in(store: &Path, extension: &str, key: u64) -> bool {
    let needle = &value(key, SIZE)[500..516];
    files(store).filter(|path| path.extension() == Some(extension.as_ref())).any(|path| {
        let mut bytes = fs::read(&path).unwrap();
        let Some(index) = bytes.windows(needle.len()).position(|window| window == needle) else { return false };
        bytes[index] ^= 1;
        fs::write(path, bytes).unwrap();
        true
    })
}

/// Flips a bit in the first block of each table file of a keyspace.
fn corrupt_first_blocks(server: &Server, keyspace: &str) {
    // The end of the table property `rocksdb.column.family.name`, followed by its value.
    let property = format!("name{keyspace}");
    for path in files(&server.directory.join("store")).filter(|path| path.extension() == Some("sst".as_ref())) {
        let mut bytes = fs::read(&path).unwrap();
        if bytes.windows(property.len()).any(|window| window == property.as_bytes()) {
            bytes[20] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}

fn checksums(store: &Path) -> BTreeMap<OsString, u32> {
    files(store).map(|path| (path.file_name().unwrap().into(), crc32fast::hash(&fs::read(path).unwrap()))).collect()
}

fn salvage(server: &Server) -> Output {
    quorate(["salvage", "--data-dir"]).arg(&server.directory).output().unwrap()
}

/// Salvages a stopped node, checks both stores, and returns the command's diagnostics.
pub(super) fn salvage_and_check(server: &Server) -> String {
    let before = checksums(&server.directory.join("store"));
    let output = salvage(server);
    assert!(output.status.success(), "{}", stderr(&output));
    assert_eq!(checksums(&server.directory.join("store.damaged-1")), before);
    let store = RocksStorage::open(&server.directory, &RocksOptions::default()).unwrap();
    assert_eq!(quorate::dynamo::replica::audit(&store, Grid::new(64).unwrap()).unwrap().wrong, [""; 0]);
    stderr(&output)
}

pub(super) async fn start_and_sync(server: &mut Server, members: usize) {
    server.start();
    server.wait_until_up(members).await;
    server.wait_for("it has resynced", |status| !has_warning(status, "syncing")).await;
}

async fn filled(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = cluster(size, root);
    start_all(&mut servers).await;
    put(&servers[0], 0..KEYS, SIZE).await;
    servers
}

async fn is_writable(server: &Server) -> bool {
    server.client().put(id(u64::MAX), "v".into(), write(Level::One)).await.is_ok()
}

async fn corrupt_table(server: &mut Server, members: usize) {
    assert!(server.terminate().success());
    start_and_sync(server, members).await;
    assert!(server.terminate().success());
    assert!(flip(server, "sst", 100));
    start_and_sync(server, members).await;
}

pub(super) async fn assert_refused_unchanged(server: &mut Server) {
    let (before, logged) = (checksums(&server.directory.join("store")), server.log().len());
    server.start();
    until("the start is refused", async || server.log()[logged..].contains("next:")).await;
    server.kill();
    assert_eq!(checksums(&server.directory.join("store")), before);
    assert!(server.log()[logged..].contains("quorate salvage"), "{}", server.log());
}

#[tokio::test]
async fn clean_stop_leaves_no_data_in_the_log() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    assert!(server.terminate().success());
    assert!(!flip(server, "log", 100));
    start_and_sync(server, 1).await;
    assert_eq!(count(server, 0..KEYS, SIZE).await, 300);
}

#[tokio::test]
async fn corrupt_log_is_kept_and_the_writes_behind_the_damage_are_salvaged() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    assert!(stderr(&salvage(server)).contains("stop the node first"));
    server.kill();
    assert!((20..KEYS).any(|key| flip(server, "log", key)));
    assert_refused_unchanged(server).await;
    assert!(salvage_and_check(server).contains("writes was skipped"));
    // Simulate a crash between the salvage's two renames.
    fs::rename(server.directory.join("store"), server.directory.join("store.salvaged")).unwrap();
    start_and_sync(server, 1).await;
    let kept = count(server, 0..KEYS, SIZE).await;
    assert!((267..300).contains(&kept), "at most one 32 KiB block is lost, but {kept} keys are left");
    put(server, KEYS..KEYS + 1, SIZE).await;
}

/// Deletes a key, and waits until each node has collected `total` tombstones.
async fn delete_and_collect(servers: &[Server], key: u64, total: u64) {
    delete(&servers[0], key..key + 1).await;
    for server in servers {
        until("the tombstone is collected", async || {
            servers
                .iter()
                .for_each(|server| assert!(admin(server, &["workers", "run", "collection"]).status.success()));
            server.client().tombstones().await.unwrap().collected == total
        })
        .await;
    }
}

#[tokio::test]
async fn salvage_revives_no_value_whose_delete_and_gc_were_in_the_damaged_log() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(3, root.path());
    for server in &mut servers {
        server.set("cluster.partitions", "1");
        server.set("cluster.idempotency.window", "1s");
        server.set("node.collect.linger", "1s");
    }
    start_all(&mut servers).await;
    put(&servers[0], 0..2, SIZE).await;

    let store = servers[2].directory.join("store");
    let log = files(&store).filter(|path| path.extension() == Some("log".as_ref())).max().unwrap();
    let log_size = || fs::read(&log).unwrap().len();
    let start = log_size();
    delete_and_collect(&servers, 0, 1).await;
    // These move the next round, which makes the node's GC state look current, beyond the damaged block.
    put(&servers[0], 2..10, SIZE).await;
    let end = log_size();
    put(&servers[0], 10..60, SIZE).await;
    delete_and_collect(&servers, 1, 2).await;
    put(&servers[0], 60..61, SIZE).await;
    delete_and_collect(&servers, 60, 3).await;

    servers[2].kill();
    let mut bytes = fs::read(&log).unwrap();
    bytes[start..end].fill(0xaa);
    fs::write(&log, bytes).unwrap();
    assert!(stderr(&salvage(&servers[2])).contains("writes was skipped"));
    start_and_sync(&mut servers[2], 3).await;

    let answer = servers[2].client().get(id(0), read(Level::All)).await.unwrap();
    assert!(answer.siblings.iter().all(|sibling| sibling.value.is_none()), "the deleted value has returned");
    assert_eq!(count(&servers[2], 2..60, SIZE).await, 58);
}

#[tokio::test]
async fn salvage_refuses_a_damaged_log_beside_a_lost_table() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = filled(2, root.path()).await;
    let server = &mut servers[0];
    assert!(server.terminate().success());
    start_and_sync(server, 2).await;
    server.wait_until_ready().await;
    put(server, KEYS..KEYS + 100, SIZE).await;
    server.kill();

    let store = server.directory.join("store");
    let tables = files(&store).filter(|path| path.extension() == Some("sst".as_ref()));
    fs::remove_file(tables.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap()).unwrap();
    let log = files(&store).filter(|path| path.extension() == Some("log".as_ref())).max().unwrap();
    let intact = fs::read(&log).unwrap();
    assert!((KEYS + 20..KEYS + 80).any(|key| flip(server, "log", key)));
    let before = checksums(&store);
    let refused = salvage(server);
    assert!(!refused.status.success() && stderr(&refused).contains("deleted values"), "{}", stderr(&refused));
    assert_eq!(checksums(&store), before);

    fs::write(log, intact).unwrap();
    salvage_and_check(server);
}

#[tokio::test]
async fn missing_or_truncated_files_are_refused_without_changes() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    assert!(server.terminate().success());
    for part in ["CURRENT", "MANIFEST", ".sst"] {
        let store = server.directory.join("store");
        let path =
            files(&store).filter(|path| path.file_name().unwrap().to_string_lossy().contains(part)).max().unwrap();
        let intact = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert_refused_unchanged(server).await;
        fs::write(&path, &intact[..intact.len() / 2]).unwrap();
        assert_refused_unchanged(server).await;
        fs::write(&path, intact).unwrap();
    }
    start_and_sync(server, 1).await;
    assert_eq!(count(server, 0..KEYS, SIZE).await, 300);
}

#[tokio::test]
async fn corrupt_table_is_reported_until_salvaged_and_rebuilt_from_replicas() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = filled(3, root.path()).await;
    let (server, others) = servers.split_first_mut().unwrap();
    corrupt_table(server, 3).await;
    assert_eq!(count(server, 100..101, SIZE).await, 1);
    // Each restart adds a table file, and four of them would start a compaction.
    for round in 0..5 {
        server.wait_for("it reports the damage", |status| has_warning(status, "disk_damaged")).await;
        put(server, KEYS + round..KEYS + round + 1, SIZE).await;
        assert!(server.terminate().success());
        start_and_sync(server, 3).await;
    }
    assert!(server.client().metrics().await.unwrap().contains("quorate_store_damaged 1"));
    assert!(server.terminate().success());
    salvage_and_check(server);
    start_and_sync(server, 3).await;
    server.wait_for("it is healthy", |status| status.health == "ok").await;
    assert!(admin(server, &["compact"]).status.success());
    others.iter_mut().for_each(Server::kill);
    assert_eq!(count(server, 0..KEYS + 5, SIZE).await, 305);
}

#[tokio::test]
async fn corruption_found_by_compaction_is_reported_and_salvage_loses_only_its_block() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    corrupt_table(server, 1).await;
    let compacted = stderr(&admin(server, &["compact"]));
    assert!(compacted.contains("quorate salvage"), "{compacted}");
    until("the node accepts writes again", async || is_writable(server).await).await;
    assert!(has_warning(&server.client().status().await.unwrap(), "disk_damaged"));
    put(server, KEYS..KEYS + 1, SIZE).await;
    assert!(server.terminate().success());
    let report = salvage_and_check(server);
    start_and_sync(server, 1).await;
    let lost = 300 - count(server, 0..KEYS, SIZE).await;
    assert!(lost <= 9 && report.contains(&format!("skipped {lost} unreadable objects")), "{lost}: {report}");
}

/// A library that fails the writes to files in a store while the file `$OVER_QUOTA` exists. Real quotas need privileges.
#[cfg(target_os = "linux")]
const QUOTA_LIBRARY: &str = r#"
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t write(int fd, const void *bytes, size_t count) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/store/") && !access(getenv("OVER_QUOTA"), F_OK)) {
        errno = EDQUOT;
        return -1;
    }
    return syscall(SYS_write, fd, bytes, count);
}
"#;

#[cfg(target_os = "linux")]
#[tokio::test]
async fn node_serves_reads_over_its_quota_and_writes_again_once_there_is_room() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let [source, library, over_quota] = ["quota.c", "quota.so", "over-quota"].map(|name| root.path().join(name));
    fs::write(&source, QUOTA_LIBRARY).unwrap();
    let mut compiler = std::process::Command::new("cc");
    assert!(compiler.args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status().unwrap().success());
    let server = &mut cluster(1, root.path())[0];
    server.runner =
        vec!["env".into(), format!("LD_PRELOAD={}", library.display()), format!("OVER_QUOTA={}", over_quota.display())];
    start_and_sync(server, 1).await;
    server.wait_until_ready().await;
    put(server, 0..20, SIZE).await;

    fs::write(&over_quota, "").unwrap();
    assert!(!is_writable(server).await);
    until("the node finds no room", async || server.log().contains("still exceeded")).await;
    assert!(has_warning(&server.client().status().await.unwrap(), "read_only"));
    assert_eq!(count(server, 0..20, SIZE).await, 20);

    fs::remove_file(&over_quota).unwrap();
    until("the node accepts writes again", async || is_writable(server).await).await;
    assert_eq!(count(server, 0..20, SIZE).await, 20);
    assert_eq!(server.log().matches("restarting the node").count(), 1);
    assert!(server.terminate().success());
}

#[tokio::test]
async fn resync_does_not_log_a_line_per_partition() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(2, root.path());
    start_all(&mut servers).await;
    let server = &mut servers[0];
    assert!(server.terminate().success());
    salvage_and_check(server);
    start_and_sync(server, 2).await;
    assert!(server.terminate().success());
    assert!(server.log().lines().filter(|line| line.contains("partition")).count() < 32, "{}", server.log());
}

/// Flushing one keyspace leaves a closed log that the manifest tracks, which RocksDB's read-only open treats specially.
#[tokio::test]
async fn store_with_several_logs_is_salvaged() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    put(server, KEYS..KEYS + 24, 1_000_000).await;
    server.kill();
    salvage_and_check(server);
    start_and_sync(server, 1).await;
    assert_eq!(count(server, 0..KEYS, SIZE).await, 300);
}

#[tokio::test]
async fn salvage_reports_objects_that_are_unreadable_in_the_index_too() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    assert!(server.terminate().success());
    corrupt_first_blocks(server, "objects");
    corrupt_first_blocks(server, "index");
    let report = salvage_and_check(server);
    assert!(report.contains("key ranges with an unknown number of objects"), "{report}");
}

#[tokio::test]
async fn interrupted_salvage_is_completed_by_a_rerun_or_discarded_by_a_start() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut filled(1, root.path()).await[0];
    let [store, copy, original] =
        ["store", "store.salvaged", "store.damaged-1"].map(|item| server.directory.join(item));
    assert!(server.terminate().success());
    salvage_and_check(server);

    // Interrupted between the two renames.
    let salvaged = checksums(&store);
    fs::rename(&store, &copy).unwrap();
    let rerun = salvage(server);
    assert!(rerun.status.success(), "{}", stderr(&rerun));
    assert_eq!(checksums(&store), salvaged);

    // Interrupted before the first rename.
    fs::rename(&store, &copy).unwrap();
    fs::rename(&original, &store).unwrap();
    start_and_sync(server, 1).await;
    assert_eq!(count(server, 0..KEYS, SIZE).await, 300);
    assert!(!copy.exists(), "resetting the store would install this outdated copy");
}

#[tokio::test]
async fn hints_that_are_unreadable_at_startup_are_counted_for_the_alert() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(2, root.path());
    start_all(&mut servers).await;
    servers[1].kill();
    let server = &mut servers[0];
    server.wait_until_up(1).await;
    let client = server.client();
    client.put(id(0), "v".into(), write(Level::One)).await.unwrap();
    until("the hint is stored", async || client.metrics().await.unwrap().contains("hints_waiting_keys 1")).await;
    assert!(server.terminate().success());
    corrupt_first_blocks(server, "hints");
    server.start();
    server.wait_for("it reports the hint", |status| has_warning(status, "hints_unreadable")).await;
    assert!(server.client().metrics().await.unwrap().contains("quorate_hints_unreadable_total 1"));
}
