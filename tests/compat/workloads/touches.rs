//! Sets, changes, keeps and removes an expiry through different nodes, in the buckets of [`retries`](super::retries).

use std::time::SystemTime;

use futures_util::future::join_all;
use reqwest::Method;

use super::pairs;
use super::retries::{BUCKETS, KEYS, write_one};
use crate::support::server::Server;
use crate::{name_of, request, send};

pub(super) async fn check(running: &[&Server], run: usize, stage: &str) {
    for (first, second) in pairs(running) {
        for (bucket, _, is_increment) in BUCKETS {
            let targets = (0..KEYS).map(|key| format!("{bucket}/touch-{run}-{}-{key}?timeout=10s", name_of(first)));
            join_all(targets.map(|target| check_key(first, second, target, is_increment, stage))).await;
        }
    }
}

async fn check_key(first: &Server, second: &Server, target: String, is_increment: bool, stage: &str) {
    let touch = |server, ttl: &str| request(server, Method::PATCH, &format!("{target}&touch=true&ttl={ttl}"));
    send(write_one(first, &format!("{target}&ttl=1h"), is_increment)).await;
    assert_eq!(hours_left(second, &target).await, Some(1), "{stage}: {target} after the write");

    send(touch(second, "5h")).await;
    assert_eq!(hours_left(first, &target).await, Some(5), "{stage}: {target} after the touch");

    let found = send(request(first, Method::GET, &target)).await;
    let mut update = write_one(first, &format!("{target}&ttl=1h&keep_ttl=true"), is_increment);
    if !is_increment {
        update = update.header("quorate-context", &found.headers()["quorate-context"]);
    }
    send(update).await;
    assert_eq!(hours_left(second, &target).await, Some(5), "{stage}: {target} after keep_ttl");

    send(touch(first, "never")).await;
    assert_eq!(hours_left(second, &target).await, None, "{stage}: {target} without an expiry");
}

/// Reads a key that must have one value, and returns the time until its expiry, to the nearest hour.
async fn hours_left(server: &Server, target: &str) -> Option<u64> {
    let response = send(request(server, Method::GET, target)).await;
    let expiry = humantime::parse_rfc3339(response.headers().get("quorate-expires-at")?.to_str().unwrap()).unwrap();
    Some((expiry.duration_since(SystemTime::now()).unwrap().as_secs() + 1800) / 3600)
}
