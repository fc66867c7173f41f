//! Sends seeded random requests to Quorate and to redis-server, and compares the replies.
//!
//! `QUORATE_SEED` and `QUORATE_SEEDS` give the first seed and the number of seeds.

mod compare;
mod generate;
mod streams;
mod wire;

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::{cluster, configure};
use crate::support::ports::reserve;
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};
use generate::Generator;
use wire::{Connection, Text};

/// A redis-server on loopback that stores nothing on disk.
struct Redis {
    process: Child,
    address: String,
}

impl Redis {
    /// Starts the server, or marks the test as skipped.
    fn start() -> Option<Self> {
        // Later versions print scores differently and reword some errors.
        let version = Command::new("redis-server").arg("--version").output().map(|output| output.stdout);
        if !version.is_ok_and(|text| String::from_utf8_lossy(&text).contains("v=7.0.")) {
            skip("redis-server 7.0 is not installed");
            return None;
        }
        let port = reserve(1)[0].to_string();
        let args = ["--bind", "127.0.0.1", "--port", &port, "--save", ""];
        let process = Command::new("redis-server").args(args).stdout(Stdio::null()).spawn().unwrap();
        let redis = Self { process, address: format!("127.0.0.1:{port}") };
        let is_listening = (0..3000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            Connection::open(&redis.address).is_ok()
        });
        assert!(is_listening, "redis-server does not listen on {}", redis.address);
        Some(redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Compares Redis with three nodes whose database 0 has these settings. Each seed uses another node, so that some keys
/// are forwarded.
async fn replies_agree(settings: serde_json::Value, default_first_seed: u64) -> Vec<quorate::Node> {
    let _cpu = cpu::shared().await;
    let Some(redis) = Redis::start() else { return Vec::new() };
    let is_wide = settings.get("max_value").is_some();
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis0", settings).await;
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = variable("QUORATE_SEED").unwrap_or(default_first_seed);
    let seeds = variable("QUORATE_SEEDS").unwrap_or(if is_full_run() { 20 } else { 2 });
    let requests = if is_full_run() { 3000 } else { 400 };
    let mut succeeded = BTreeSet::new();
    let missing = |succeeded: &BTreeSet<Text>| -> Vec<_> {
        let names = Generator::names().chain(streams::names());
        names.filter(|name| seeds > 1 && !succeeded.contains(&Text::from(*name))).collect()
    };
    // A command can fail by chance in every request of a few seeds.
    for seed in first..first + 6 * seeds {
        if seed >= first + seeds && missing(&succeeded).is_empty() {
            break;
        }
        let (ours, theirs) = (nodes[seed as usize % 3].redis_addr().unwrap().to_string(), redis.address.clone());
        let run = move || compare::run(&ours, &theirs, 2 + (seed % 2) as u8, (seed, is_wide), requests);
        succeeded.extend(tokio::task::spawn_blocking(run).await.unwrap());
    }
    assert_eq!(missing(&succeeded), [""; 0], "these commands never succeeded");
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn linearizable_bucket_replies_as_redis_does() {
    replies_agree(serde_json::json!({"mode": "linearizable"}), 0).await;
}

/// With this `max_value`, a page has 128 bytes.
#[tokio::test(flavor = "multi_thread")]
async fn collections_in_small_pages_reply_as_redis_does() {
    let nodes = replies_agree(serde_json::json!({"mode": "linearizable", "max_value": "4KiB"}), 2000).await;
    let total = |name| nodes.iter().map(|node| super::collections::counter(node, name)).sum::<u64>();
    let (created, deleted) = (total("collection_pages_created"), total("collection_pages_deleted"));
    assert!(nodes.is_empty() || (created > 250 && deleted > 10), "{created} pages were created and {deleted} deleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_bucket_replies_as_redis_does() {
    replies_agree(serde_json::json!({"role": "cache", "ttl": "1h"}), 1000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_without_effect_abort_a_watch_as_in_redis() {
    let _cpu = cpu::shared().await;
    let Some(redis) = Redis::start() else { return };
    let nodes = cluster(1, |_| {}).await;
    let ours = nodes[0].redis_addr().unwrap().to_string();
    let theirs = redis.address.clone();
    tokio::task::spawn_blocking(move || compare::watch_writes_without_effect(&ours, &theirs)).await.unwrap();
}
