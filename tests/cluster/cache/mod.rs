//! Cache buckets: invalidation, the three sources of read-through, and the memory limit.

mod backing;
mod entries;
mod fallback;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod faults;
mod loader;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod origin;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod origin_server;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod processes;

use std::time::Duration;

use quorate::kv::admin::Precondition;
use quorate::kv::cache::CacheOutcome;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::{Bucket, Error, Key, Kv, Level, Node, ObjectId, Value};

use crate::support::embedded::cluster_with;

const TIMEOUT: Duration = Duration::from_secs(30);

fn id(bucket: &str, key: &str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.to_owned()).unwrap())
}

fn reading() -> ReadOptions {
    ReadOptions { r: Level::One, timeout: TIMEOUT, ..ReadOptions::default() }
}

fn writing() -> WriteOptions {
    WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() }
}

fn text(value: Value) -> String {
    String::from_utf8(value.bytes.into()).unwrap()
}

/// Starts two nodes in `eu`, followed by two in `us`.
async fn two_regions() -> Vec<Node> {
    cluster_with(4, |config| config.node.region = if *config.node.name <= *"n2" { "eu" } else { "us" }.into()).await
}

async fn configure(node: &Node, bucket: &str, settings: serde_json::Value) -> Result<(), Error> {
    let bucket = Bucket::new(bucket).unwrap();
    let guard = Precondition { matches: node.bucket(&bucket)?.etag, absent: false };
    node.set_bucket(bucket, serde_json::from_value(settings).unwrap(), guard, TIMEOUT).await.map(drop)
}

async fn put(kv: &dyn Kv, id: &ObjectId, value: &str) {
    kv.put(id.clone(), value.to_owned().into(), writing()).await.unwrap();
}

/// Returns how a cache answered, and the value, or `-` if there is none.
async fn read(kv: &dyn Kv, id: &ObjectId) -> (CacheOutcome, String) {
    let read = kv.get(id.clone(), reading()).await.unwrap();
    let values: Vec<String> = read.siblings.into_iter().filter_map(|sibling| sibling.value).map(text).collect();
    (read.cache.unwrap().outcome, if values.is_empty() { "-".into() } else { values.join("+") })
}

async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, poll).await.is_ok(), "timed out waiting until {what}");
}

fn metric(text: &str, name: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(&format!("quorate_{name} "))).unwrap().parse().unwrap()
}
