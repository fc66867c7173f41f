//! Opens data directories, snapshots and client tokens written by each release.
//!
//! A fixture holds three data directories, each with its part of a snapshot, and the responses that the release gave
//! for every key. `n1` was killed with hints pending for `n3`; the other two were stopped cleanly. From 0.2.0 on, it
//! also has cache buckets and a token file, from 0.3.0 on the records of [`format_2_data`], and from 0.4.0 on those of
//! [`format_3_data`] and a backup. That of 0.5.0 includes the cluster of [`format_4_data`]. From 0.6.0 on, a fixture has
//! the indexes and table files of [`format_5_data`], and from 0.7.0 on the array index and archive of [`format_6_data`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::support::server::{Server, pause, start_all};
use crate::{
    Release, api_request, enable_redis, format_2_data, format_3_data, format_4_data, format_5_data, format_6_data,
    request, run, run_cli, send, token_file,
};

/// Each cache bucket's name and settings.
const CACHES: [(&str, &str); 2] = [
    ("pages", "role=cache ttl=1h ttl_jitter=20 negative_ttl=7s stale_while_revalidate=9s max_value=1000"),
    ("hot", "role=cache backing=plain stale_if_error=1h origin_timeout=20s"),
];
/// The key that was written after the snapshot, while `n3` was down.
const HINTED: &str = "plain/hinted";

/// The fields of a sibling that `quorate backup restore` keeps.
const RESTORED_FIELDS: [&str; 5] = ["value", "value_b64", "content_type", "meta", "expires_at"];

/// A read response and its session token, by `bucket/key`.
type Responses = BTreeMap<String, (Value, String)>;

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

/// Uses the peer ports in the fixture's layout. They are outside the range that other tests allocate from.
fn cluster_on_recorded_ports(release: Release, root: &Path) -> Vec<Server> {
    let ports = match release {
        Release::V0_1_0 => [7942, 7952, 7962],
        Release::V0_2_0 => [7972, 7982, 7992],
        Release::V0_3_0 => [7943, 7953, 7963],
        Release::V0_4_0 => [7973, 7983, 7993],
        Release::V0_5_0 => [7944, 7954, 7964],
        Release::V0_6_0 => [7945, 7955, 7965],
        Release::V0_7_0 => [7946, 7956, 7966],
    };
    let mut servers = cluster(root);
    use_peer_ports(&mut servers, ports);
    servers
}

pub(crate) fn use_peer_ports(servers: &mut [Server], ports: [u16; 3]) {
    for (server, port) in servers.iter_mut().zip(ports) {
        server.ports.peer = port;
        server.seeds = ports.map(|port| format!("127.0.0.1:{port}")).into();
    }
}

/// Reads a key without repairing it, retrying while replicas are still syncing.
async fn read(server: &Server, key: &str, level: &str) -> (Value, String) {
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

fn unpack(release: Release) -> (TempDir, Responses) {
    let root = release.unpack_fixture();
    let responses: Responses =
        serde_json::from_slice(&std::fs::read(root.path().join("responses.json")).unwrap()).unwrap();
    assert_eq!(responses["plain/siblings"].0["siblings"].as_array().unwrap().len(), 2);
    (root, responses)
}

/// Checks every node's own copy of every key, and the bucket settings.
async fn assert_contents(servers: &[Server], expected: &Responses) {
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

#[tokio::test]
async fn data_directories_hints_and_contexts_of_0_1_0_still_work() {
    open_data_directories(Release::V0_1_0).await;
}

#[tokio::test]
async fn data_directories_hints_contexts_and_caches_of_0_2_0_still_work() {
    open_data_directories(Release::V0_2_0).await;
}

#[tokio::test]
async fn data_directories_bucket_kinds_redis_types_and_cursors_of_0_3_0_still_work() {
    open_data_directories(Release::V0_3_0).await;
}

#[tokio::test]
async fn data_directories_pages_streams_and_receipts_of_0_4_0_still_work() {
    open_data_directories(Release::V0_4_0).await;
}

#[tokio::test]
async fn data_directories_of_0_5_0_still_work() {
    open_data_directories(Release::V0_5_0).await;
}

#[tokio::test]
async fn data_directories_indexes_and_zstd_of_0_6_0_still_work() {
    open_data_directories(Release::V0_6_0).await;
}

#[tokio::test]
async fn data_directories_and_array_indexes_of_0_7_0_still_work() {
    open_data_directories(Release::V0_7_0).await;
}

async fn open_data_directories(release: Release) {
    let (root, expected) = unpack(release);
    let mut servers = cluster_on_recorded_ports(release, root.path());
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
    }
    servers.iter_mut().filter(|server| !server.is_running()).for_each(Server::start);
    for server in &servers {
        server.wait_until_up(3).await;
    }
    servers[0]
        .wait_for("it warns only if a join would start format version 5", |status| {
            status.attention.iter().any(|warning| warning.code == "join_ends_downgrade") != release.has_format_5()
        })
        .await;
    run_cli(&servers[0], "hints wait --timeout 60s");
    // The hint is older than the hint window, so `n1` turns it into an anti-entropy run for its partition.
    for _ in 0..1200 {
        if read(&servers[2], HINTED, "one").await.0["siblings"] == expected[HINTED].0["siblings"] {
            break;
        }
        pause(Duration::from_millis(100)).await;
    }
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
    }

    let (response, floor) = &expected["plain/siblings"];
    let put = request(&servers[1], Method::PUT, "plain/siblings?w=all").body("merged");
    send(put.header("quorate-context", response["context"].as_str().unwrap()).header("quorate-floor", floor)).await;
    let (merged, _) = read(&servers[2], "plain/siblings", "all").await;
    assert_eq!(merged["siblings"].as_array().unwrap().len(), 1, "the old context supersedes both siblings");
    assert_eq!(merged["siblings"][0]["value"], "merged");
    if matches!(release, Release::V0_5_0) {
        assert_zstd_starts_on_request(&mut servers).await;
        assert_eq!(read(&servers[2], "plain/siblings", "all").await.0["siblings"], merged["siblings"]);
    }
}

async fn assert_zstd_starts_on_request(servers: &mut [Server]) {
    let uses_zstd = |server: &Server| server.log().contains("use zstd");
    assert!(!servers.iter().any(uses_zstd), "the upgrade alone must not rule out a downgrade");
    assert!(servers[1].terminate().success());
    servers[1].set("cluster.min_format_version", "5");
    servers[1].start();
    for server in &*servers {
        server.wait_for("it uses zstd", |_| uses_zstd(server)).await;
    }
    run_cli(&servers[0], "compact");
}

#[tokio::test]
async fn snapshot_of_0_1_0_restores_completely() {
    restore_snapshot(Release::V0_1_0).await;
}

#[tokio::test]
async fn snapshot_of_0_2_0_restores_completely() {
    restore_snapshot(Release::V0_2_0).await;
}

#[tokio::test]
async fn snapshot_of_0_3_0_restores_completely() {
    restore_snapshot(Release::V0_3_0).await;
}

#[tokio::test]
async fn snapshot_of_0_4_0_restores_completely() {
    restore_snapshot(Release::V0_4_0).await;
}

#[tokio::test]
async fn snapshot_of_0_5_0_restores_completely() {
    restore_snapshot(Release::V0_5_0).await;
}

#[tokio::test]
async fn snapshot_of_0_6_0_restores_completely() {
    restore_snapshot(Release::V0_6_0).await;
}

#[tokio::test]
async fn snapshot_of_0_7_0_restores_completely() {
    restore_snapshot(Release::V0_7_0).await;
}

async fn restore_snapshot(release: Release) {
    let (root, mut expected) = unpack(release);
    expected.remove(HINTED).unwrap();
    let mut servers = cluster(&root.path().join("restored"));
    restore_directories(&servers, root.path());
    start_all(&mut servers).await;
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

#[tokio::test]
async fn backup_of_0_4_0_restores_into_a_running_cluster() {
    restore_backup(Release::V0_4_0).await;
}

#[tokio::test]
async fn backup_of_0_5_0_restores_into_a_running_cluster() {
    restore_backup(Release::V0_5_0).await;
}

#[tokio::test]
async fn backup_of_0_6_0_restores_into_a_running_cluster() {
    restore_backup(Release::V0_6_0).await;
}

#[tokio::test]
async fn backup_of_0_7_0_restores_into_a_running_cluster() {
    restore_backup(Release::V0_7_0).await;
}

#[tokio::test]
async fn archive_of_0_7_0_restores_each_of_its_times() {
    let root = Release::V0_7_0.unpack_fixture();
    let mut servers = cluster(&root.path().join("restored"));
    start_all(&mut servers).await;
    format_6_data::assert_archive(&servers[0], root.path()).await;
}

async fn restore_backup(release: Release) {
    let (root, mut expected) = unpack(release);
    expected.remove(HINTED).unwrap();
    let mut servers = cluster(&root.path().join("restored"));
    start_all(&mut servers).await;
    for command in ["verify", "restore"] {
        run_cli(&servers[0], &format!("backup {command} {} --name backup", backup_url(root.path())));
    }
    // A restore assigns new versions and write times.
    let contents = |response: &Value| -> BTreeSet<String> {
        let siblings = response["siblings"].as_array().unwrap().iter();
        siblings.map(|sibling| json!(RESTORED_FIELDS.map(|field| &sibling[field])).to_string()).collect()
    };
    for (key, (response, _)) in &expected {
        assert_eq!(contents(&read(&servers[1], key, "quorum").await.0), contents(response), "{key}");
    }
    // The restore creates the caches, and each starts a generation of this cluster.
    assert_caches(&servers, root.path(), &["generation"]).await;
    format_2_data::assert_values(&servers).await;
    format_3_data::assert_values(&servers).await;
    if release.has_format_5() {
        format_5_data::assert_indexes(&servers).await;
    }
    if release.has_format_6() {
        format_6_data::assert_array_index(&servers).await;
    }
}

fn sample_value(n: usize) -> Vec<u8> {
    (0..=u8::MAX).rev().take(n * 5).collect()
}

/// Writes every kind of record to all replicas and returns the keys.
async fn write_sample_records(server: &Server) -> Vec<String> {
    run_cli(server, "bucket set latest mode=lww max_value=1000");
    let mut keys: Vec<String> = (0..40).map(|n| format!("plain/key-{n}")).collect();
    let special = ["plain/siblings", "plain/siblings", "latest/k", "latest/k", "plain/%FF%00", "plain/deleted"];
    keys.extend(special.map(String::from));
    for (n, key) in keys.iter().enumerate() {
        let ttl = if n == 0 { "3650d" } else { "never" };
        let put = request(server, Method::PUT, &format!("{key}?w=all&ttl={ttl}"))
            .header("content-type", "application/x-sample")
            .header("quorate-meta-number", n)
            .header("idempotency-key", n);
        send(put.body(sample_value(n))).await;
    }
    send(request(server, Method::DELETE, "plain/deleted?w=all")).await;
    keys
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.1.0"]
async fn write_fixture_0_1_0() {
    write_fixture(Release::V0_1_0).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.2.0"]
async fn write_fixture_0_2_0() {
    write_fixture(Release::V0_2_0).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.3.0"]
async fn write_fixture_0_3_0() {
    write_fixture(Release::V0_3_0).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.4.0"]
async fn write_fixture_0_4_0() {
    write_fixture(Release::V0_4_0).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.5.0"]
async fn write_fixture_0_5_0() {
    write_fixture(Release::V0_5_0).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.6.0"]
async fn write_fixture_0_6_0() {
    write_fixture(Release::V0_6_0).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test-upgrade --write-fixture 0.7.0"]
async fn write_fixture_0_7_0() {
    write_fixture(Release::V0_7_0).await;
}

async fn write_fixture(release: Release) {
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster_on_recorded_ports(release, root.path());
    for server in &mut servers {
        server.binary = release.binary();
        if !release.has_format_2() {
            server.flags.retain(|flag| !flag.contains("node.redis_listen"));
        }
    }
    start_all(&mut servers).await;
    let mut keys = write_sample_records(&servers[0]).await;
    if release.has_caches_and_token_files() {
        for (bucket, settings) in CACHES {
            run_cli(&servers[0], &format!("bucket set {bucket} {settings} --timeout 10s"));
            let reported = serde_json::to_vec(&bucket_settings(&servers[0], bucket).await).unwrap();
            std::fs::write(root.path().join(format!("{bucket}.json")), reported).unwrap();
        }
        token_file::write(release, root.path());
    }
    if release.has_format_2() {
        format_2_data::write(&servers[0], root.path()).await;
        format_2_data::assert_values(&servers).await;
    }
    if release.has_format_5() {
        format_5_data::write(&servers[0]).await;
        format_5_data::compress(&servers);
    }
    if release.has_format_6() {
        format_6_data::write(&servers[0], root.path()).await;
    }
    if release.has_format_3() {
        format_3_data::write(&servers[0], root.path()).await;
        format_3_data::assert_values(&servers).await;
        run_cli(&servers[0], &format!("backup create {} --name backup", backup_url(root.path())));
    }
    run_cli(&servers[0], "snapshot create --name fixture");

    assert!(servers[2].terminate().success());
    servers[0].wait_until_up(2).await;
    send(request(&servers[0], Method::PUT, HINTED).body("written while n3 was down")).await;
    keys.push(HINTED.into());
    let mut responses = Responses::new();
    for key in keys {
        responses.insert(key.clone(), read(&servers[0], &key, "quorum").await);
    }
    assert!(servers[1].terminate().success());
    servers[0].kill();
    if release == Release::V0_5_0 {
        format_4_data::write(release, root.path()).await;
    }

    std::fs::write(root.path().join("responses.json"), serde_json::to_vec(&responses).unwrap()).unwrap();
    let logs = ["--exclude=LOG*", "--exclude=n?.log"];
    run(Command::new("tar").args(["-czf", &release.fixture()]).args(logs).arg("-C").arg(root.path()).arg("."));
}
