//! Fills the in-memory store of an embedded node that has a memory budget.

use std::ops::Bound::Unbounded;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate::dynamo::replica::{MergeCause, MergeRequest, Place, ReplicaError, Reserve, name_of};
use quorate::kv::{Error, ErrorCode, Kv, Outcome, ReadOptions, WriteOptions};
use quorate::node::{Builder, Config, Node};
use quorate::platform::storage::{Batch, Durability, Keyspace, Space};
use quorate::protocol::causality::MergeRules;
use quorate::protocol::gc::Epoch;
use quorate::protocol::ring::Grid;
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::isolation::ran_in_child_process;
use crate::support::wait::until;

const MIB: usize = 1 << 20;
const BUDGET: usize = 64 * MIB;
const LARGE: usize = 256 << 10;
/// Number of concurrent requests.
const BURST: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(30);

fn builder() -> Builder {
    let mut config = Config::default();
    // This exceeds the whole store, and must not apply to it.
    config.node.disk_reserve = Reserve::Bytes(1 << 30);
    Node::builder().config(config).peer_listen("127.0.0.1:0")
}

async fn start(builder: Builder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_until_ready().await.unwrap();
    node
}

fn id(key: usize) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(format!("key-{key:08}")).unwrap())
}

fn value(key: usize, bytes: usize) -> Vec<u8> {
    (key as u32).to_be_bytes().repeat(bytes / 4)
}

fn write_options() -> WriteOptions {
    WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() }
}

async fn put(node: &Node, key: usize, bytes: usize) -> Result<usize, Error> {
    node.put(id(key), value(key, bytes).into(), write_options()).await.map(|_| key)
}

fn space(node: &Node) -> Space {
    node.replica().storage().space().unwrap()
}

/// Returns a size from this process's status, in bytes.
fn process_memory(field: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.split_whitespace().skip_while(|word| *word != field).nth(1).unwrap();
    kib.parse::<usize>().unwrap() << 10
}

/// Writes in bursts until one is rejected entirely, and returns the acknowledged keys.
async fn fill(node: &Node, value_bytes: usize) -> Vec<usize> {
    let mut stored = Vec::new();
    for first in (0..).step_by(BURST) {
        assert!(process_memory("RssAnon:") < 2 * BUDGET, "the node still accepts values");
        let before = stored.len();
        for result in join_all((first..first + BURST).map(|key| put(node, key, value_bytes))).await {
            match result {
                Ok(key) => stored.push(key),
                Err(error) => {
                    assert_eq!((error.code, error.outcome), (ErrorCode::DiskFull, Outcome::NotApplied), "{error}");
                    assert!(error.detail.contains("node.memory"), "{error}");
                }
            }
        }
        if stored.len() == before {
            break;
        }
    }
    stored
}

/// Fills a node, reads everything back and deletes half, and checks the process's growth meanwhile. Returns the heap's
/// growth as a multiple of the store's limit.
async fn fill_and_recover(value_bytes: usize, min_keys: usize) -> f64 {
    let before_start = process_memory("VmRSS:");
    let node = start(builder().memory(BUDGET)).await;
    let idle_heap = process_memory("RssAnon:");

    let stored = fill(&node, value_bytes).await;
    assert!(stored.len() >= min_keys, "only {} values fit", stored.len());
    assert!(space(&node).free > 0, "the burst used up the reserve");
    let is_reported = || node.status().attention.iter().any(|warning| warning.code == "deletes_only");
    assert!(is_reported());

    let read = async |key: usize| {
        let found = node.get(id(key), ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() }).await.unwrap();
        assert!(found.siblings[0].value.as_ref().unwrap().bytes == value(key, value_bytes), "key {key} differs");
    };
    stream::iter(stored.iter().copied()).for_each_concurrent(BURST, read).await;
    let heap_growth = process_memory("RssAnon:") - idle_heap;
    // A full node still agrees on layouts and stores them.
    node.open_bucket("other").unwrap().ensure(serde_json::json!({"role": "cache"})).await.unwrap();

    let delete = async |key: usize| drop(node.delete(id(key), write_options()).await.unwrap());
    stream::iter(stored[..stored.len() / 2].iter().copied()).for_each_concurrent(BURST, delete).await;
    until("the node accepts values again", async || !is_reported()).await;
    put(&node, stored[0], value_bytes).await.unwrap();

    let peak_growth = process_memory("VmHWM:") - before_start;
    println!(
        "{} values of {value_bytes} bytes: the heap grew by {} MiB from {} MiB, the process by at most {} MiB",
        stored.len(),
        heap_growth / MIB,
        idle_heap / MIB,
        peak_growth / MIB
    );
    assert!(peak_growth < BUDGET);
    let limit = space(&node).total;
    node.shutdown().await.unwrap();
    heap_growth as f64 / limit as f64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_stay_within_the_budget() {
    let _cpu = cpu::shared().await;
    if !ran_in_child_process() {
        let growth = fill_and_recover(100, 13_000).await;
        assert!(growth < 1.25, "the store underestimates the memory of its entries: {growth}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_stay_within_the_budget() {
    let _cpu = cpu::shared().await;
    if !ran_in_child_process() {
        fill_and_recover(LARGE, 50).await;
    }
}

/// Merges records as a partition transfer does: many at once, as slices of one message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transferred_records_are_limited_and_release_their_message() {
    let _cpu = cpu::shared().await;
    let source = start(builder()).await;
    for key in 0..24 * MIB / LARGE {
        put(&source, key, LARGE).await.expect("a store without a budget has no limit");
    }
    let records: Vec<_> =
        source.replica().storage().scan(Keyspace::Objects, Unbounded, Unbounded).map(Result::unwrap).collect();

    let node = start(builder().memory(BUDGET)).await;
    let grid = Grid::new(Config::default().cluster.partitions).unwrap();
    let mut results = Vec::new();
    for page in records.chunks(BURST) {
        let message = Bytes::from(page.iter().map(|(_, record)| &record[..]).collect::<Vec<_>>().concat());
        let mut rest = message.clone();
        let replica = node.replica();
        let merges = page.iter().map(|(stored, record)| {
            let (id, generation) = name_of(stored).unwrap();
            replica.merge(MergeRequest {
                place: Place::of(grid, &id, generation),
                record: rest.split_to(record.len()),
                rules: MergeRules::default(),
                class: 0,
                flush: false,
                cause: MergeCause::Repair,
                epoch: Epoch::FIRST,
            })
        });
        results.extend(join_all(merges).await);
        drop(rest);
        until("the node releases the message", async || message.is_unique()).await;
    }
    assert!(results.contains(&Err(ReplicaError::NoRoom)), "{results:?}");
    let Space { free, total } = space(&node);
    assert!((1..total / 10).contains(&free), "repairs may use half of the reserve, but {free} of {total} are free");
    let copy = node.replica().storage().copies().unwrap().make("snapshot");
    assert!(copy.is_err(), "a snapshot would exceed the budget");
    source.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

/// Otherwise the leaves of keys that are long gone would fill the store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_merkle_leaf_takes_no_space() {
    let _cpu = cpu::shared().await;
    let node = start(builder().memory(BUDGET)).await;
    let storage = node.replica().storage().clone();
    for (delta, is_stored) in [(7, true), (7_u128.wrapping_neg(), false)] {
        let mut batch = Batch::new();
        batch.add(Keyspace::Merkle, "leaf", delta);
        storage.commit(batch, Durability::Os).unwrap();
        assert_eq!(storage.get(Keyspace::Merkle, b"leaf").unwrap().is_some(), is_stored);
    }
    node.shutdown().await.unwrap();
}
