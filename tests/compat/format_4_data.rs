//! The part of a fixture that needs format version 4: groups, excluded regions and guard rails.
//!
//! It is a second cluster, in the folder `regions`, with `n1` and `n2` in `eu` and `n3` in `us`. It has its own snapshot
//! and backup.

use std::path::Path;
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Map, Value};

use crate::stored_data::{self, backup_url, bucket_settings};
use crate::support::server::{Server, pause, start_all};
use crate::{Release, api_request, current_binary, request, run_cli, send, send_for_json};

const FOLDER: &str = "regions";
const RECORDED_PORTS: [u16; 3] = [7974, 7984, 7994];
/// Each bucket's name and settings. All have the same keys.
const BUCKETS: [(&str, &str); 5] = [
    ("chat", "group_by=/"),
    ("orders", "group_by=/ mode=linearizable"),
    ("users", "regions.eu=2 only_listed_regions=true"),
    ("invoices", "regions.us=0"),
    ("uploads", "protected=true"),
];
const GROUPS: [&str; 3] = ["attic", "kitchen", "lobby"];
const KEYS_PER_GROUP: usize = 4;

fn cluster(root: &Path) -> Vec<Server> {
    std::fs::create_dir_all(root).unwrap();
    let mut servers = stored_data::cluster(root);
    for (server, region) in servers.iter_mut().zip(["eu", "eu", "us"]) {
        server.set("node.region", region);
    }
    servers
}

async fn start(servers: &mut [Server]) {
    start_all(servers).await;
    for server in servers {
        server.wait_until_ready().await;
    }
}

fn keys(group: &str) -> impl DoubleEndedIterator<Item = String> {
    (0..KEYS_PER_GROUP).map(move |n| format!("{group}/{n}"))
}

/// Writes the keys of a group to every replica. Each value is its key.
async fn write_group(server: &Server, bucket: &str, group: &str) {
    for key in keys(group) {
        send(request(server, Method::PUT, &format!("{bucket}/{key}?w=all")).body(key)).await;
    }
}

/// Reads a group as a reversed range, and key by key.
async fn assert_group(server: &Server, bucket: &str, group: &str) {
    let range = format!("buckets/{bucket}/keys?prefix={group}/&reverse=true&r=quorum");
    let page = send_for_json(api_request(server, Method::GET, &range)).await;
    let listed: Vec<_> = page["keys"].as_array().unwrap().iter().map(|entry| entry["key"].as_str().unwrap()).collect();
    assert_eq!(listed, keys(group).rev().collect::<Vec<_>>(), "{bucket}: {page}");
    for key in keys(group) {
        let response = send(request(server, Method::GET, &format!("{bucket}/{key}"))).await;
        assert_eq!(response.text().await.unwrap(), key, "{bucket}");
    }
}

fn set_limits(server: &Server) {
    run_cli(server, "bucket set uploads max_bytes=50 --timeout 10s");
    run_cli(server, "bucket set throttled max_rate=1 --timeout 10s");
}

/// Creates and fills the buckets, and saves the settings that the node reports in `root`.
async fn write_buckets(server: &Server, root: &Path) {
    for (bucket, settings) in BUCKETS {
        run_cli(server, &format!("bucket set {bucket} {settings} --timeout 10s"));
        for group in GROUPS {
            write_group(server, bucket, group).await;
        }
    }
    set_limits(server);
    for (bucket, _) in BUCKETS {
        let reported = serde_json::to_vec(&bucket_settings(server, bucket).await).unwrap();
        std::fs::write(root.join(format!("{bucket}.json")), reported).unwrap();
    }
}

/// Repeats a request until it is refused with `status`, because nodes enforce a limit only after a moment.
pub(crate) async fn wait_for_refusal(request: RequestBuilder, status: u16) {
    for _ in 0..1200 {
        if request.try_clone().unwrap().send().await.unwrap().status() == status {
            return;
        }
        pause(Duration::from_millis(50)).await;
    }
    panic!("never answered {status}: {request:?}");
}

/// Checks the guard rails, settings, placement and keys through every node.
async fn assert_buckets(servers: &[Server], root: &Path) {
    for server in servers {
        wait_for_refusal(request(server, Method::PUT, "uploads/more"), 507).await;
        wait_for_refusal(request(server, Method::GET, "throttled/k"), 429).await;
        let purge = api_request(server, Method::POST, "buckets/uploads/purge").send().await.unwrap();
        assert_eq!(purge.status(), 409, "the bucket is protected");
        for (bucket, _) in BUCKETS {
            let file = std::fs::read(root.join(format!("{bucket}.json"))).unwrap();
            let released: Map<String, Value> = serde_json::from_slice(&file).unwrap();
            let mut settings = bucket_settings(server, bucket).await;
            settings.retain(|name, _| released.contains_key(name));
            assert_eq!(settings, released, "{bucket}");
            for group in GROUPS {
                assert_group(server, bucket, group).await;
            }
        }
        for (bucket, is_in_us) in [("chat", true), ("users", false), ("invoices", false)] {
            let owners = send_for_json(api_request(server, Method::GET, &format!("owners/{bucket}/lobby/0"))).await;
            assert_eq!(owners["owners"].to_string().contains("\"n3\""), is_in_us, "{owners}");
        }
    }
}

/// Writes a new group through each node, and reads it through the next.
async fn assert_writable(servers: &[Server], stage: &str) {
    for (index, writer) in servers.iter().enumerate() {
        let group = format!("{stage}-{index}");
        for bucket in ["chat", "orders", "users", "invoices"] {
            write_group(writer, bucket, &group).await;
            assert_group(&servers[(index + 1) % servers.len()], bucket, &group).await;
        }
    }
}

#[tokio::test]
async fn data_directories_of_0_5_0_keep_groups_regions_and_limits() {
    let fixture = Release::V0_5_0.unpack_fixture();
    let root = fixture.path().join(FOLDER);
    let mut servers = cluster(&root);
    stored_data::use_peer_ports(&mut servers, RECORDED_PORTS);
    start(&mut servers).await;
    stored_data::assert_format_5_starts(&servers).await;
    assert_buckets(&servers, &root).await;
    assert_writable(&servers, "opened").await;
}

#[tokio::test]
async fn snapshot_of_0_5_0_keeps_groups_regions_and_limits() {
    let fixture = Release::V0_5_0.unpack_fixture();
    let root = fixture.path().join(FOLDER);
    let mut servers = cluster(&root.join("restored"));
    stored_data::restore_directories(&servers, &root);
    start(&mut servers).await;
    assert_buckets(&servers, &root).await;
}

#[tokio::test]
async fn backup_of_0_5_0_keeps_groups_regions_and_protection() {
    let fixture = Release::V0_5_0.unpack_fixture();
    let root = fixture.path().join(FOLDER);
    let mut servers = cluster(&root.join("restored"));
    start(&mut servers).await;
    run_cli(&servers[0], &format!("backup restore {} --name backup", backup_url(&root)));
    // A restore leaves the limits to the operator.
    set_limits(&servers[0]);
    assert_buckets(&servers, &root).await;
}

#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn rolling_upgrade_keeps_groups_regions_and_limits() {
    let root = tempfile::tempdir().unwrap();
    let (released, current) = (Release::PREVIOUS.binary(), current_binary());
    let mut servers = cluster(root.path());
    servers.iter_mut().for_each(|server| server.binary.clone_from(&released));
    start(&mut servers).await;
    write_buckets(&servers[0], root.path()).await;
    // The last stage is a downgrade.
    for (stage, (index, binary)) in
        [(0, &current), (2, &current), (1, &current), (0, &released)].into_iter().enumerate()
    {
        assert!(servers[index].terminate().success());
        servers[index].binary = binary.into();
        servers[index].start();
        for server in &servers {
            server.wait_until_up(servers.len()).await;
            server.wait_until_ready().await;
        }
        assert_buckets(&servers, root.path()).await;
        assert_writable(&servers, &format!("stage{stage}")).await;
        for (creator, settings) in ["group_by=/", "group_by=/ mode=linearizable", "role=cache"].iter().enumerate() {
            let bucket = format!("new{stage}-{creator}");
            run_cli(&servers[creator], &format!("bucket set {bucket} {settings}"));
            run_cli(&servers[creator], &format!("bucket set {bucket} ttl=1h"));
            run_cli(&servers[(creator + 1) % 3], &format!("put {bucket} k v"));
            run_cli(&servers[(creator + 2) % 3], &format!("get {bucket} k"));
        }
    }
}
