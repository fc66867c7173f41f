//! Writes and reads cache buckets through every node of a cluster that runs two releases.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::KEYS;
use crate::support::server::{Server, pause};
use crate::{api_request, name_of, request, run_cli, send, send_for_json};

/// A cache without a source.
const PLAIN: &str = "cached";
/// A cache of `STORE`.
const BACKED: &str = "backed";
const STORE: &str = "store";

pub(super) struct Caches {
    /// The value that the previous stage left under every key.
    last_value: Option<String>,
}

impl Caches {
    /// Creates the buckets. No entry expires during the test, so a lost invalidation shows as an old value.
    pub(super) fn create(server: &Server) -> Self {
        let cache = "role=cache ttl=1h negative_ttl=1h --timeout 10s";
        run_cli(server, &format!("bucket set {PLAIN} {cache}"));
        run_cli(server, &format!("bucket set {STORE} mode=siblings --timeout 10s"));
        run_cli(server, &format!("bucket set {BACKED} backing={STORE} origin_timeout=10s {cache}"));
        Self { last_value: None }
    }

    /// Puts, overwrites and deletes every key through each running node, and reads each change through all of them.
    pub(super) async fn check(&mut self, running: &[&Server], stage: &str) {
        for server in running {
            wait_for_settings(server).await;
        }
        join_all((0..KEYS).map(|key| self.check_key(running, key, stage))).await;
        self.last_value = Some(stage.into());
    }

    async fn check_key(&self, running: &[&Server], key: usize, stage: &str) {
        for server in running {
            assert_eq!(get(server, BACKED, key).await, self.last_value, "{stage}: {BACKED}/{key}");
            // Without a source, a restart may lose the entry.
            let found = get(server, PLAIN, key).await;
            assert!(found.is_none() || found == self.last_value, "{stage}: {PLAIN}/{key} is {found:?}");
        }
        for writer in running {
            let value = |number: u8| Some(format!("{stage}: value {number} through port {}", writer.ports.client));
            for value in [value(1), value(2), None] {
                write_and_read(running, writer, key, value, stage).await;
            }
        }
        write_and_read(running, running[key % running.len()], key, Some(stage.into()), stage).await;
    }
}

/// Waits until gossip has brought the settings of both caches to a node.
async fn wait_for_settings(server: &Server) {
    for bucket in [PLAIN, BACKED] {
        let has_settings = async {
            loop {
                let response = send(api_request(server, Method::GET, &format!("buckets/{bucket}"))).await;
                let settings: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
                if settings["ttl"] == "1h" {
                    return;
                }
                pause(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), has_settings).await.expect("the settings did not arrive");
    }
}

/// Puts `value` into both caches, or deletes the key, and expects the result on every node and in the store.
async fn write_and_read(running: &[&Server], writer: &Server, key: usize, value: Option<String>, stage: &str) {
    // A write without a context covers only its coordinator's values, so each must reach every running replica.
    let w = count_owners(running, key).await;
    for target in [format!("{PLAIN}/{key}?timeout=10s"), format!("{BACKED}/{key}?timeout=10s&w={w}")] {
        send(match &value {
            Some(value) => request(writer, Method::PUT, &target).body(value.clone()),
            None => request(writer, Method::DELETE, &target),
        })
        .await;
    }
    for (reader, bucket) in running.iter().flat_map(|reader| [(reader, PLAIN), (reader, BACKED)]) {
        let (from, to) = (writer.directory.display(), reader.directory.display());
        assert_eq!(get(reader, bucket, key).await, value, "{stage}: {bucket}/{key}, written on {from}, read on {to}");
    }
    assert_eq!(get(writer, STORE, key).await, value, "{stage}: {STORE}/{key}");
}

/// Returns how many of the running nodes own a key of the store.
async fn count_owners(running: &[&Server], key: usize) -> usize {
    let placement = send_for_json(api_request(running[0], Method::GET, &format!("owners/{STORE}/{key}"))).await;
    let owners = placement["owners"].as_array().unwrap();
    running.iter().filter(|server| owners.iter().any(|owner| owner["node"] == name_of(server))).count()
}

async fn get(server: &Server, bucket: &str, key: usize) -> Option<String> {
    let response = request(server, Method::GET, &format!("{bucket}/{key}?timeout=10s")).send().await.unwrap();
    let (status, body) = (response.status(), response.text().await.unwrap());
    match status {
        StatusCode::OK => Some(body),
        StatusCode::NOT_FOUND => None,
        _ => panic!("GET {bucket}/{key}: {status} {body}"),
    }
}
