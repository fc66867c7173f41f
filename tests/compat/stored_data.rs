//! Opens data directories, snapshots and client tokens written by each release.
//!
//! A fixture holds three data directories, each with its part of a snapshot, and the responses that the release gave
//! for every key. `n1` was killed with hints pending for `n3`; the other two were stopped cleanly. From 0.2.0 on, it
//! also has cache buckets and a token file, from 0.3.0 on the records of [`format_2_data`], and from 0.4.0 on those of
//! [`format_3_data`] and a backup. That of 0.5.0 includes the cluster of [`format_4_data`]. From 0.6.0 on, a fixture has
//! the indexes and table files of [`format_5_data`], and from 0.7.0 on the array index and archive of [`format_6_data`].
//! From 0.8.0 on, it has touched values, two attempts of one write, membership files and the files of [`export_data`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};

use crate::support::server::{Server, pause, start_all};
use crate::support::wait::until;
use crate::{
    Release, api_request, enable_redis, export_data, format_2_data, format_3_data, format_5_data, format_6_data,
    request, run, run_cli, send,
};

/// Each cache bucket's name and settings.
pub(crate) const CACHES: [(&str, &str); 2] = [
    ("pages", "role=cache ttl=1h ttl_jitter=20 negative_ttl=7s stale_while_revalidate=9s max_value=1000"),
    ("hot", "role=cache backing=plain stale_if_error=1h origin_timeout=20s"),
];
/// The prefix of the keys that were written after the snapshot, while `n3` was down.
pub(crate) const HINTED: &str = "plain/hinted";

/// The fields of a sibling that `quorate backup restore` keeps.
const RESTORED_FIELDS: [&str; 5] = ["value", "value_b64", "content_type", "meta", "expires_at"];

/// A read response and its session token, by `bucket/key`.
pub(crate) type Responses = BTreeMap<String, (Value, String)>;

pub(crate) fn cluster(root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(3, root);
    for (index, server) in servers.iter_mut().enumerate() {
        server.set("node.name", &format!("n{}", index + 1));
        server.set("cluster.partitions", "64");
        server.set("node.timeout", "10s");
    }
    enable_redis(&mut servers);
    servers
}

/// Uses the peer ports in the fixture's layout. They are outside the range that other tests allocate from, and the guard
/// reserves them among the tests of this fixture.
pub(crate) async fn cluster_on_recorded_ports(release: Release, root: &Path) -> (MutexGuard<'static, ()>, Vec<Server>) {
    static IN_USE: [Mutex<()>; Release::PREVIOUS as usize + 1] = [const { Mutex::const_new(()) }; _];
    let ports = match release {
        Release::V0_1_0 => [7942, 7952, 7962],
        Release::V0_2_0 => [7972, 7982, 7992],
        Release::V0_3_0 => [7943, 7953, 7963],
        Release::V0_4_0 => [7973, 7983, 7993],
        Release::V0_5_0 => [7944, 7954, 7964],
        Release::V0_6_0 => [7945, 7955, 7965],
        Release::V0_7_0 => [7946, 7956, 7966],
        Release::V0_8_0 => [7947, 7957, 7967],
    };
    let mut servers = cluster(root);
    use_peer_ports(&mut servers, ports);
    (IN_USE[release as usize].lock().await, servers)
}

pub(crate) fn use_peer_ports(servers: &mut [Server], ports: [u16; 3]) {
    for (server, port) in servers.iter_mut().zip(ports) {
        server.ports.peer = port;
        server.seeds = ports.map(|port| format!("127.0.0.1:{port}")).into();
    }
}

/// Reads a key without repairing it, retrying while replicas are still syncing.
pub(crate) async fn read(server: &Server, key: &str, level: &str) -> (Value, String) {
    for _ in 0..600 {
        let get = request(server, Method::GET, &format!("{key}?r={level}&repair=off"));
        let response = get.header("accept", "application/vnd.quorate.object+json").send().await.unwrap();
        if !response.status().is_server_error() {
            let floor = response.headers()["quorate-floor"].to_str().unwrap().to_owned();
            return (serde_json::from_slice(&response.bytes().await.unwrap()).unwrap(), floor);
        }
        pause(Duration::from_millis(100)).await;
    }
    panic!("{key} never became readable\n{}", server.log());
}

pub(crate) fn recorded_responses(root: &Path) -> Responses {
    let responses: Responses = serde_json::from_slice(&std::fs::read(root.join("responses.json")).unwrap()).unwrap();
    assert_eq!(responses["plain/siblings"].0["siblings"].as_array().unwrap().len(), 2);
    responses
}

/// Unpacks a fixture, and returns the responses that its snapshot, backup and export must reproduce.
fn unpack_for_restore(release: Release) -> (TempDir, Responses) {
    let root = release.unpack_fixture();
    let mut responses = recorded_responses(root.path());
    responses.retain(|key, _| !key.starts_with(HINTED));
    (root, responses)
}

/// Waits until `n3` has the writes that it missed.
pub(crate) async fn wait_for_hinted_writes(servers: &[Server], expected: &Responses) {
    run_cli(&servers[0], "hints wait --timeout 60s");
    // A hint is older than the hint window, so `n1` turns it into an anti-entropy run for its partition.
    for (key, (response, _)) in expected.iter().filter(|(key, _)| key.starts_with(HINTED)) {
        until(&format!("n3 has {key}"), async || {
            read(&servers[2], key, "one").await.0["siblings"] == response["siblings"]
        })
        .await;
    }
}

/// Returns whether a node has ever turned zstd on, which it does once its layout has format version 5.
pub(crate) fn uses_zstd(server: &Server) -> bool {
    server.log().contains("use zstd")
}

/// Waits until the cluster has format version 5, and checks that each node then compresses its data with zstd.
pub(crate) async fn assert_format_5_starts(servers: &[Server]) {
    for server in servers {
        server.wait_for("it uses zstd", |_| uses_zstd(server)).await;
    }
    format_5_data::compress(servers);
    servers.iter().for_each(|server| format_5_data::assert_compressed(&server.directory));
}

/// Checks every node's own copy of every key, and the bucket settings.
pub(crate) async fn assert_contents(servers: &[Server], expected: &Responses) {
    for server in servers {
        for (key, (response, _)) in expected {
            assert_eq!(read(server, key, "one").await.0["siblings"], response["siblings"], "{key}");
        }
        let oversized = request(server, Method::PUT, "latest/large").body(vec![0; 2000]);
        assert_eq!(oversized.send().await.unwrap().status(), 413, "the bucket's max_value still applies");
    }
}

/// Returns a bucket's settings, without the fields that a restore changes.
pub(crate) async fn bucket_settings(server: &Server, bucket: &str) -> Map<String, Value> {
    let response = send(api_request(server, Method::GET, &format!("buckets/{bucket}"))).await;
    let mut settings: Map<String, Value> = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    settings.retain(|name, _| !["etag", "layout", "waits_for", "defaults"].contains(&name.as_str()));
    settings
}

/// Checks that the cache buckets have the settings that the release reported, except the `ignored` ones, and serve as
/// caches.
async fn assert_caches(servers: &[Server], root: &Path, ignored: &[&str]) {
    for (bucket, _) in CACHES {
        let file = std::fs::read(root.join(format!("{bucket}.json"))).unwrap();
        let mut released: Map<String, Value> = serde_json::from_slice(&file).unwrap();
        released.retain(|name, _| !ignored.contains(&name.as_str()));
        assert_eq!(released["role"], "cache");
        if released.get("backing").is_none_or(Value::is_null) {
            // Release 0.8.0 reports a level that it ignores.
            released.insert("r".into(), "one".into());
        }
        for server in servers {
            let mut settings = bucket_settings(server, bucket).await;
            settings.retain(|name, _| released.contains_key(name));
            assert_eq!(settings, released, "{bucket}");
        }
    }
    send(request(&servers[0], Method::PUT, "pages/home").body("hello")).await;
    for (key, value) in [("pages/home", &b"hello"[..]), ("hot/key-1", &sample_value(1))] {
        let response = send(request(&servers[1], Method::GET, key)).await;
        assert!(response.headers().contains_key("cache-status"), "{key}");
        assert_eq!(response.bytes().await.unwrap(), value, "{key}");
    }
}

test_releases!(open_data_directories: V0_1_0, V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0, V0_7_0, V0_8_0);

async fn open_data_directories(release: Release) {
    let root = release.unpack_fixture();
    let expected = recorded_responses(root.path());
    let (_ports, mut servers) = cluster_on_recorded_ports(release, root.path()).await;
    if release.has_format_5() {
        servers.iter().for_each(|server| format_5_data::assert_compressed(&server.directory));
    }
    if release.has_format_3() {
        // The receipt has expired by now. While an owner is down, GC cannot remove it.
        servers[1..].iter_mut().for_each(Server::start);
        for server in &servers[1..] {
            server.wait_until_ready().await;
        }
        format_3_data::assert_receipt(&servers[1], root.path()).await;
        let has_started = servers.iter().any(uses_zstd) && !release.has_format_5();
        assert!(!has_started, "format version 5 must wait for the member that is down");
    }
    servers.iter_mut().filter(|server| !server.is_running()).for_each(Server::start);
    for server in &servers {
        server.wait_until_up(3).await;
    }
    wait_for_hinted_writes(&servers, &expected).await;
    assert_format_5_starts(&servers).await;
    assert_contents(&servers, &expected).await;
    if release.has_caches_and_token_files() {
        assert_caches(&servers, root.path(), &[]).await;
    }
    if release.has_format_2() {
        format_2_data::assert_values(&servers).await;
        format_2_data::assert_client_tokens(&servers, root.path()).await;
    }
    if release.has_format_3() {
        format_3_data::assert_values(&servers).await;
        format_3_data::assert_writable(&servers).await;
    }
    if release.has_format_5() {
        format_5_data::assert_indexes(&servers).await;
    }
    if release.has_format_6() {
        format_6_data::assert_array_index(&servers).await;
    } else if release.has_format_5() {
        format_5_data::assert_first_version(&servers).await;
    }

    let (response, floor) = &expected["plain/siblings"];
    let put = request(&servers[1], Method::PUT, "plain/siblings?w=all").body("merged");
    send(put.header("quorate-context", response["context"].as_str().unwrap()).header("quorate-floor", floor)).await;
    let (merged, _) = read(&servers[2], "plain/siblings", "all").await;
    assert_eq!(merged["siblings"].as_array().unwrap().len(), 1, "the old context supersedes both siblings");
    assert_eq!(merged["siblings"][0]["value"], "merged");
}

test_releases!(membership_file_prevents_a_second_cluster: V0_8_0);

async fn membership_file_prevents_a_second_cluster(release: Release) {
    let root = release.unpack_fixture();
    let mut server = Server::fresh(root.path(), "n1", &[]);
    std::fs::remove_dir_all(server.directory.join("store")).unwrap();
    server.start();

    let file = server.directory.join("membership").display().to_string();
    let names_file = |(status, body): (u16, String)| status == 503 && body.contains(&file);
    until("the emptied node waits for its cluster", async || server.readyz().await.is_ok_and(names_file)).await;
}

test_releases!(restore_snapshot: V0_1_0, V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0, V0_7_0, V0_8_0);

async fn restore_snapshot(release: Release) {
    let (root, expected) = unpack_for_restore(release);
    let mut servers = cluster(&root.path().join("restored"));
    restore_directories(&servers, root.path());
    start_all(&mut servers).await;
    assert_format_5_starts(&servers).await;
    assert_contents(&servers, &expected).await;
    if release.has_caches_and_token_files() {
        assert_caches(&servers, root.path(), &[]).await;
    }
    if release.has_format_2() {
        format_2_data::assert_values(&servers).await;
    }
    if release.has_format_3() {
        format_3_data::assert_values(&servers).await;
    }
    if release.has_format_5() {
        format_5_data::assert_indexes(&servers).await;
    }
    if release.has_format_6() {
        format_6_data::assert_array_index(&servers).await;
    }
}

/// Restores the data directory of each server from its part of the snapshot below `root`.
pub(crate) fn restore_directories(servers: &[Server], root: &Path) {
    let map: Vec<String> =
        (1..).zip(servers).map(|(n, server)| format!("--map=n{n}=127.0.0.1:{}", server.ports.peer)).collect();
    for (n, server) in (1..).zip(servers) {
        run(Command::new(&server.binary)
            .arg("restore")
            .arg(root.join(format!("n{n}/snapshots/fixture")))
            .args(["--as", "copy", "--data-dir"])
            .arg(&server.directory)
            .args(&map));
    }
}

pub(crate) fn backup_url(root: &Path) -> String {
    format!("file://{}/backups", root.display())
}

test_releases!(restore_archive: V0_7_0, V0_8_0);

async fn restore_archive(release: Release) {
    let root = release.unpack_fixture();
    let mut servers = cluster(&root.path().join("restored"));
    start_all(&mut servers).await;
    format_6_data::assert_archive(&servers[0], root.path()).await;
}

test_releases!(restore_backup: V0_4_0, V0_5_0, V0_6_0, V0_7_0, V0_8_0);

async fn restore_backup(release: Release) {
    let (root, expected) = unpack_for_restore(release);
    let mut servers = cluster(&root.path().join("restored"));
    start_all(&mut servers).await;
    for command in ["verify", "restore"] {
        run_cli(&servers[0], &format!("backup {command} {} --name backup", backup_url(root.path())));
    }

    assert_rewritten(release, &servers, &expected).await;
    // The restore creates the caches, and each starts a generation of this cluster.
    assert_caches(&servers, root.path(), &["generation"]).await;
}

test_releases!(import_export: V0_8_0);

async fn import_export(release: Release) {
    let (root, expected) = unpack_for_restore(release);
    let mut servers = cluster(&root.path().join("restored"));
    start_all(&mut servers).await;
    export_data::import(&servers[0], root.path());

    assert_rewritten(release, &servers, &expected).await;
}

/// Checks a cluster that has received a release's data as new writes, with new versions and write times.
async fn assert_rewritten(release: Release, servers: &[Server], expected: &Responses) {
    let contents = |response: &Value| -> BTreeSet<String> {
        let siblings = response["siblings"].as_array().unwrap().iter();
        siblings.map(|sibling| json!(RESTORED_FIELDS.map(|field| &sibling[field])).to_string()).collect()
    };
    for (key, (response, _)) in expected {
        assert_eq!(contents(&read(&servers[1], key, "quorum").await.0), contents(response), "{key}");
    }

    format_2_data::assert_values(servers).await;
    format_3_data::assert_values(servers).await;
    if release.has_format_5() {
        format_5_data::assert_indexes(servers).await;
    }
    if release.has_format_6() {
        format_6_data::assert_array_index(servers).await;
    }
}

pub(crate) fn sample_value(n: usize) -> Vec<u8> {
    (0..=u8::MAX).rev().take(n * 5).collect()
}
