//! Measures the network cost of anti-entropy: `scripts/bench repair`.
//!
//! In-process nodes communicate over loopback TCP and are loaded with identical data. One node then gets newer versions
//! of some keys and runs a repair. The benchmark counts all bytes sent meanwhile and checks that exactly those keys
//! were repaired.

#![allow(dead_code, reason = "the benches share a module and each uses a part of it")]

mod support;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate::causality::{MergeRules, Object, Payload, Supersedes, Write, encode_object, write};
use quorate::cluster::JoinState;
use quorate::kv::admin::{BucketAdmin as _, NodeView as _, Precondition};
use quorate::node::{ClusterConfig, Config, Node, NodeConfig};
use quorate::repair::{Repaired, Scope};
use quorate::replica::{MergeCause, MergeRequest, Place, Reserve};
use quorate::storage::Durability;
use quorate::types::{ActorId, Bucket, Key, ObjectId, Stamp, StoreId, Wall};
use support::{scratch, value};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const SIZE: usize = 1024;
const CONCURRENCY: usize = 512;
/// Delay that outlasts the period for which anti-entropy ignores recent writes.
const FRESH: Duration = Duration::from_secs(21);
/// Target overhead of a repair in bytes, on top of twice the size of the repaired records.
const REPAIR_OVERHEAD: u64 = 128 << 10;
/// Target bytes per partition and peer when replicas are in sync.
const BYTES_PER_PAIR: u64 = 64;

fn main() {
    let quick = std::env::args().any(|argument| argument == "--quick");
    let done = support::runtime(1).map_err(Into::into).and_then(|runtime| runtime.block_on(bench(quick)));
    if let Err(problem) = done {
        eprintln!("error: {problem}");
        std::process::exit(1);
    }
}

async fn bench(quick: bool) -> BenchResult<()> {
    let keys = if quick { 100_000 } else { 1_000_000 };
    println!("values of {SIZE} B; bytes sent include heartbeats and gossip");
    let buckets = [("b", None)];
    run_scenario(2, &buckets, keys, 1000).await?;
    let buckets = [("one", Some(1)), ("two", Some(2)), ("three", None)];
    run_scenario(3, &buckets, keys / 10, 1000).await
}

/// Loads `count` nodes with `keys` keys across the buckets, updates `differ` keys on the first node, and repairs from
/// it.
async fn run_scenario(count: usize, buckets: &[(&str, Option<u8>)], keys: usize, differ: usize) -> BenchResult<()> {
    let dir = scratch()?;
    let nodes = cluster(count, dir.path()).await?;
    for (bucket, n) in buckets {
        let Some(n) = n else { continue };
        let spec = serde_json::from_value(serde_json::json!({ "n": n }))?;
        let set = nodes[0].set_bucket(Bucket::new(bucket)?, spec, Precondition::default(), Duration::from_secs(60));
        set.await.map_err(|error| error.detail)?;
    }
    let names: Vec<String> =
        buckets.iter().map(|(name, n)| n.map_or((*name).to_owned(), |n| format!("{name} with n = {n}"))).collect();
    println!("\n{count} nodes, {keys} keys in: {}", names.join(", "));
    settled(&nodes).await;
    let began = now();
    load(&nodes, buckets, 0..keys, 1).await?;
    println!("  loaded in {:.0} s", began.elapsed().as_secs_f64());
    pause(FRESH).await;

    // Clear any differences that a background round saw during loading.
    nodes[0].repair(Scope::default()).await;
    let (equal, sent, took) = round(&nodes).await;
    if equal.differed + equal.unfinished > 0 || equal.compared == 0 {
        return Err(format!("not in sync after a repair: {equal:?}").into());
    }
    println!(
        "  in sync: {} partition-peer pairs compared in {took:.1} s, {sent} B sent, {:.1} B per pair (target {BYTES_PER_PAIR})",
        equal.compared,
        sent as f64 / equal.compared as f64
    );

    let step = (keys / differ).max(1);
    let differing = load(&nodes[..1], buckets, (0..keys).step_by(step).take(differ), 2).await?;
    pause(FRESH).await;
    // A bucket with one replica has no peer to compare with.
    let shared = differing.iter().filter(|(owners, _)| **owners > 1);
    let pairs: u64 = shared.clone().map(|(owners, (keys, _))| (*owners as u64 - 1) * keys).sum();
    let records: u64 = shared.map(|(owners, (_, bytes))| (*owners as u64 - 1) * bytes).sum();
    let (result, sent, took) = round(&nodes).await;
    let limit = 2 * records + REPAIR_OVERHEAD;
    println!(
        "  {pairs} keys differ, of {records} B of records: {} found, {} repaired in one round of {took:.1} s, {sent} B sent, \
         {:.2} of the records, {:.2} of the target (2 x records + 128 KiB)",
        result.keys,
        result.repaired,
        sent as f64 / records as f64,
        sent as f64 / limit as f64
    );
    let exact = (result.keys, result.repaired, result.unfinished) == (pairs, pairs, 0);
    let again = nodes[0].repair(Scope::default()).await;
    for node in nodes {
        node.shutdown_within(Duration::from_secs(5)).await?;
    }
    match (exact, again.differed) {
        (true, 0) => Ok(()),
        (false, _) => Err(format!("one round did not repair exactly the differing keys: {result:?}").into()),
        (true, _) => Err(format!("replicas still differ after the repair: {again:?}").into()),
    }
}

/// Runs a repair from the first node. Returns its result, the bytes sent by all nodes and the elapsed seconds.
async fn round(nodes: &[Node]) -> (Repaired, u64, f64) {
    let sent_by = |node: &Node| {
        // Rendering the metrics refreshes the transport counters.
        let _ = node.metrics_text();
        node.metrics().transport.bytes_sent.get()
    };
    let sent = || nodes.iter().map(sent_by).sum::<u64>();
    let (before, began) = (sent(), now());
    let repaired = nodes[0].repair(Scope::default()).await;
    let took = began.elapsed().as_secs_f64();
    (repaired, sent() - before, took)
}

async fn cluster(count: usize, dir: &Path) -> BenchResult<Vec<Node>> {
    let listeners: Vec<TcpListener> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let addresses: Vec<String> =
        listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect::<BenchResult<_>>()?;
    drop(listeners);
    let mut nodes = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        let node = NodeConfig {
            name: format!("node-{}", number + 1),
            peer_address: address.clone(),
            client_address: format!("node-{}:0", number + 1),
            seeds: addresses.clone(),
            disk_reserve: Reserve::Bytes(64 << 20),
            durability: Durability::Os,
            // Repair only on demand, without throttling.
            repair_interval: Duration::from_secs(24 * 3600),
            repair_rate: 0,
            ..NodeConfig::default()
        };
        let config = Config { cluster: ClusterConfig::default(), node };
        nodes.push(Node::builder().config(config).data_dir(dir.join(format!("{number}"))).start().await?);
    }
    for node in &nodes {
        match node.wait_until_serving().await {
            JoinState::Serving => {}
            other => return Err(format!("{other:?}").into()),
        }
    }
    Ok(nodes)
}

/// Waits until a single layout is live and all members are up.
async fn settled(nodes: &[Node]) {
    let healthy = |node: &Node| {
        let one = node.layouts().snapshot().is_some_and(|snapshot| snapshot.chain.live().len() == 1);
        one && node.status().members.iter().all(|member| member.state == "up")
    };
    while !nodes.iter().all(healthy) {
        pause(Duration::from_millis(50)).await;
    }
}

/// Writes each key directly to its replicas among `nodes`. A higher `round` supersedes a lower one. Returns the keys
/// and bytes written to the first node, by replica count.
async fn load(
    nodes: &[Node],
    buckets: &[(&str, Option<u8>)],
    keys: impl Iterator<Item = usize>,
    round: u64,
) -> BenchResult<BTreeMap<usize, (u64, u64)>> {
    let layout = nodes[0].layouts().newest().ok_or("no layout")?;
    let body = Bytes::from(value(SIZE));
    let rules = MergeRules { last_write_wins: false, idempotency_window: Duration::ZERO };
    let (mut taken, mut merges) = (BTreeMap::<usize, (u64, u64)>::new(), Vec::new());
    let mut refused = 0_u64;
    for number in keys {
        let bucket = Bucket::new(buckets[number % buckets.len()].0)?;
        let settings = layout.settings(&bucket);
        let id = ObjectId::new(bucket, Key::new(format!("key-{number:08}"))?);
        let place = Place::of(layout.grid(), &id, settings.generation);
        let owners: Vec<StoreId> = layout
            .owners(place.partition, settings)
            .flat_map(|(_, owners)| owners.iter().map(|owner| layout.member(*owner).store))
            .collect();
        let mut object = Object::new();
        for round in 1..=round {
            let payload = Payload {
                value: Some(body.clone()),
                content_type: None,
                meta: BTreeMap::new(),
                written_at: Wall(round),
                expires_at: None,
            };
            let write_op = Write { payload, supersedes: Supersedes::Seen, request: None };
            let stamp = Stamp::at(Wall(1_700_000_000_000 + round));
            object = write(&object, write_op, ActorId(number as u64), stamp, Stamp::at(Wall(0)), &rules).object;
        }
        let record = encode_object(&object);
        for (index, node) in nodes.iter().enumerate() {
            let me = node.replica().identity().store();
            if !owners.contains(&me) {
                continue;
            }
            if index == 0 {
                let (keys, bytes) = taken.entry(owners.len()).or_default();
                (*keys, *bytes) = (*keys + 1, *bytes + record.len() as u64);
            }
            let (place, record, class) = (place.clone(), record.clone(), layout.class_of(settings));
            let epoch = node.replica().epoch(place.partition);
            let request = MergeRequest { place, record, rules, class, flush: false, cause: MergeCause::Repair, epoch };
            let replica = node.replica().clone();
            merges.push(async move { replica.merge(request).await });
        }
        if merges.len() >= CONCURRENCY {
            refused += count_failures(std::mem::take(&mut merges)).await;
        }
    }
    refused += count_failures(merges).await;
    if refused > 0 { Err(format!("replicas rejected {refused} writes during loading").into()) } else { Ok(taken) }
}

async fn count_failures<T, E>(merges: Vec<impl Future<Output = Result<T, E>>>) -> u64 {
    let merged = futures_util::stream::iter(merges).buffer_unordered(CONCURRENCY);
    merged.fold(0, |refused, merged| async move { refused + u64::from(merged.is_err()) }).await
}

#[allow(clippy::disallowed_methods, reason = "a bench runs in real time")]
fn now() -> Instant {
    Instant::now()
}

#[allow(clippy::disallowed_methods, reason = "a bench runs in real time")]
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}
