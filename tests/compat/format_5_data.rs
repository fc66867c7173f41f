//! The part of a fixture that needs format version 5: secondary indexes, and table files that are compressed with zstd.

use std::fs;
use std::path::Path;

use reqwest::Method;
use serde_json::json;

use crate::support::server::Server;
use crate::{api_request, request, run_cli, send, send_for_json};

/// Each bucket's name and mode. All have the same keys and indexes.
const BUCKETS: [(&str, &str); 2] = [("films", "lww"), ("tickets", "linearizable")];
const INDEXES: [&str; 2] = ["by-tag /tags /rank", "by-rank /rank --scope group"];
const KEYS: usize = 12;

fn key(n: usize) -> String {
    format!("{}/{n}", n % 2)
}

/// Writes every value with two tags: `label`, and one that every third key shares. The ranks reverse the keys' order.
async fn write_values(server: &Server, label: &str) {
    for (bucket, _) in BUCKETS {
        for n in 0..KEYS {
            let value = json!({"tags": [label, n % 3], "rank": KEYS - n});
            send(request(server, Method::PUT, &format!("{bucket}/{}?timeout=10s", key(n))).body(value.to_string()))
                .await;
        }
    }
}

/// Creates the indexes unless they exist, and waits until they answer queries.
fn ensure_indexes(server: &Server) {
    for (bucket, _) in BUCKETS {
        for index in INDEXES {
            run_cli(server, &format!("index create {bucket} {index} --wait"));
        }
    }
}

pub(crate) async fn write(server: &Server) {
    for (bucket, mode) in BUCKETS {
        run_cli(server, &format!("bucket set {bucket} mode={mode} group_by=/ --timeout 10s"));
    }
    write_values(server, "first").await;
    ensure_indexes(server);
}

/// Moves each node's data to the level that uses zstd.
pub(crate) fn compress(servers: &[Server]) {
    servers.iter().for_each(|server| run_cli(server, "compact"));
}

/// Checks that a node's store has a table file with a zstd frame.
pub(crate) fn assert_compressed(directory: &Path) {
    const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let files = fs::read_dir(directory.join("store")).unwrap().map(|entry| entry.unwrap().path());
    let mut tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    // A running node may delete a file meanwhile.
    let has_frame = |path| fs::read(path).unwrap_or_default().windows(4).any(|bytes| bytes == ZSTD_MAGIC);
    assert!(tables.any(has_frame), "{} has no table file with zstd", directory.display());
}

async fn assert_query(server: &Server, query: &str, matches: fn(&usize) -> bool) {
    for (bucket, _) in BUCKETS {
        let path = format!("buckets/{bucket}/keys?{query}&r=quorum&timeout=10s");
        let page = send_for_json(api_request(server, Method::GET, &path)).await;
        let keys: Vec<_> = page["keys"].as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap()).collect();
        assert_eq!(keys, (0..KEYS).rev().filter(matches).map(key).collect::<Vec<_>>(), "{path}");
    }
}

/// Checks the stored rows through each running node. Then checks that the indexes follow writes through each.
pub(crate) async fn assert_indexes(servers: &[Server]) {
    let running: Vec<&Server> = servers.iter().filter(|server| server.is_running()).collect();
    for server in &running {
        server.wait_until_ready().await;
        run_cli(server, "index show films by-tag");
        run_cli(server, "index show tickets by-rank");
    }
    // A restore may still be building them.
    ensure_indexes(running[0]);
    for server in &running {
        assert_query(server, "index=by-tag&eq=1", |n| n % 3 == 1).await;
        assert_query(server, "index=by-rank&prefix=0/", |n| n % 2 == 0).await;
    }
    for (index, writer) in running.iter().enumerate() {
        let reader = running[(index + 1) % running.len()];
        write_values(writer, &format!("via{index}")).await;
        assert_query(reader, &format!("index=by-tag&eq=%22via{index}%22"), |_| true).await;
        assert_query(reader, "index=by-tag&eq=%22first%22", |_| false).await;
    }
}

/// Checks that the indexes keep version 1, in which an array in a later field gives no row.
pub(crate) async fn assert_first_version(servers: &[Server]) {
    let running: Vec<&Server> = servers.iter().filter(|server| server.is_running()).collect();
    let later_array = json!({"tags": "later", "rank": [1]}).to_string();
    send(request(running[0], Method::PUT, &format!("films/{}?timeout=10s", key(0))).body(later_array)).await;
    for server in &running {
        assert_query(server, "index=by-tag&eq=%22later%22", |_| false).await;
    }
    write_values(running[0], "last").await;
}
