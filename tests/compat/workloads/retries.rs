//! Sends each write through two nodes, as a client's retry does. A node that does not own the key forwards its attempt.

use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder};
use serde_json::Value;

use super::pairs;
use crate::support::server::Server;
use crate::{name_of, request, run_cli, send, send_for_json};

/// Each bucket's name and mode, and whether a write there is an increment.
pub(super) const BUCKETS: [(&str, &str, bool); 4] = [
    ("siblings", "siblings", false),
    ("latest", "lww", false),
    ("atomic", "linearizable", true),
    ("tallies", "counter", true),
];
/// Number of new keys for each run, node and bucket. With four nodes, a quarter of the requests are forwarded.
pub(super) const KEYS: usize = 2;

pub(super) fn create(server: &Server) {
    for (bucket, mode, _) in BUCKETS {
        run_cli(server, &format!("bucket set {bucket} mode={mode} --timeout 10s"));
    }
}

/// Builds a request that gives an absent key the value 1.
pub(super) fn write_one(server: &Server, target: &str, is_increment: bool) -> RequestBuilder {
    if is_increment {
        request(server, Method::PATCH, target).body(r#"{"increment": 1}"#)
    } else {
        request(server, Method::PUT, target).body("1")
    }
}

pub(super) async fn check(running: &[&Server], run: usize, stage: &str) {
    for (first, second) in pairs(running) {
        for (bucket, _, is_increment) in BUCKETS {
            let targets = (0..KEYS).map(|key| format!("{bucket}/retry-{run}-{}-{key}?timeout=10s", name_of(first)));
            join_all(targets.map(|target| check_key(first, second, target, is_increment, stage))).await;
        }
    }
}

async fn check_key(first: &Server, second: &Server, target: String, is_increment: bool, stage: &str) {
    let attempt = |server, id: &str| write_one(server, &target, is_increment).header("idempotency-key", id);
    send(attempt(first, "once")).await;
    send(attempt(second, "once").header("quorate-retry-age", 1000)).await;

    // The owner can refuse this only if the age reaches it, and the client learns why only if the reason comes back.
    let late = attempt(second, "forgotten").header("quorate-retry-age", 3_600_000).send().await.unwrap();
    let problem: Value = serde_json::from_slice(&late.bytes().await.unwrap()).unwrap_or_default();
    assert_eq!(problem["reason"], "retry_too_old", "{stage}: {target}: {problem}");

    // A second sibling would fail this read with 409.
    assert_eq!(send_for_json(request(second, Method::GET, &target)).await, 1, "{stage}: {target}");
}
