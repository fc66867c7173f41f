//! Measures key listing speed and checks completeness during membership changes: `scripts/bench lists`.
//!
//! In-process nodes communicate over loopback TCP and are loaded directly, bypassing quorums. The baseline is a
//! sequential scan of one node's index. The benchmark lists with several page sizes, then lists 1% of the keys while
//! one node joins and another stops, and again with two nodes stopped.

#![allow(dead_code, reason = "the benches share a module and each uses a part of it")]

mod support;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::TcpListener;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate::causality::{MergeRules, Object, Payload, Supersedes, Write, encode_object, write};
use quorate::cluster::JoinState;
use quorate::kv::admin::NodeView as _;
use quorate::kv::{KeyPage, Kv as _, ListCursor, ListOptions, Pages};
use quorate::node::{ClusterConfig, Config, Node, NodeConfig};
use quorate::quorum::Level;
use quorate::replica::{MergeCause, MergeRequest, Place, Reserve};
use quorate::storage::{Durability, Keyspace};
use quorate::types::{ActorId, Bucket, Key, ObjectId, Stamp, StoreId, Wall};
use support::{scratch, value};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const SIZE: usize = 100;
const CONCURRENCY: usize = 512;
const NODES: usize = 3;
/// Time to wait for background work to finish after loading.
const QUIET: Duration = Duration::from_secs(30);
/// Number of distinct key prefixes.
const PREFIXES: usize = 100;

fn main() {
    let quick = std::env::args().any(|argument| argument == "--quick");
    let done = support::runtime(1).map_err(Into::into).and_then(|runtime| runtime.block_on(bench(quick)));
    if let Err(problem) = done {
        eprintln!("error: {problem}");
        std::process::exit(1);
    }
}

fn bucket() -> Bucket {
    Bucket::new("listed").unwrap_or_else(|error| unreachable!("{error}"))
}

/// Builds a key under one of the evenly used prefixes.
fn key(number: usize) -> String {
    format!("key-{:02}-{number:07}", number % PREFIXES)
}

async fn bench(quick: bool) -> BenchResult<()> {
    let count = if quick { 100_000 } else { 1_000_000 };
    let dir = scratch()?;
    // Reserve an extra address for the node that joins later.
    let addresses = addresses(NODES + 1)?;
    let mut nodes = Vec::new();
    for index in 0..NODES {
        nodes.push(node(index, &addresses, dir.path()).await?);
    }
    for node in &nodes {
        serving(node).await?;
    }
    settled(&nodes).await;
    println!("{NODES} nodes, N=3, 1,024 partitions, {count} keys with values of {SIZE} B");
    load(&nodes, count).await?;
    pause(QUIET).await;

    let began = now();
    let entries = nodes[0].replica().storage().scan(Keyspace::Index, Unbounded, Unbounded);
    let scanned = entries.filter(Result::is_ok).count();
    let floor = scanned as f64 / began.elapsed().as_secs_f64();
    println!("baseline: sequential index scan on one node, {scanned} entries: {floor:.0} keys/s");
    for (limit, pages) in [(100, 20), (1_000, 20), (10_000, 10)] {
        let options = ListOptions { limit, ..ListOptions::default() };
        let (keys, seconds) = list_pages(&nodes[0], options, pages).await?;
        let rate = keys as f64 / seconds;
        println!(
            "pages of {limit}: {rate:.0} keys/s, {:.1} ms per page, {:.3} of the baseline",
            seconds / pages as f64 * 1e3,
            rate / floor
        );
    }
    for (what, options) in [
        ("with values", ListOptions { values: true, ..ListOptions::default() }),
        ("r=quorum", ListOptions { r: Level::Quorum, ..ListOptions::default() }),
    ] {
        let (keys, seconds) = list_pages(&nodes[0], options, 10).await?;
        println!("pages of 1000, {what}: {:.0} keys/s", keys as f64 / seconds);
    }
    let began = now();
    let all = list_and_verify(&nodes[0], b"", 10_000, count, |_| {}).await?;
    println!(
        "full listing in pages of 10,000: {all} keys in {:.1} s, ordered and without duplicates",
        began.elapsed().as_secs_f64()
    );

    list_during_membership_changes(&mut nodes, &addresses, dir.path(), count).await?;
    for node in nodes {
        node.shutdown_within(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Lists the first pages, and returns the key count and elapsed seconds.
async fn list_pages(node: &Node, options: ListOptions, pages: usize) -> BenchResult<(usize, f64)> {
    let began = now();
    let (mut keys, mut all) = (0, Pages::new(node, bucket(), options));
    for _ in 0..pages {
        let Some(page) = all.next().await else { break };
        keys += page.map_err(|error| error.to_string())?.keys.len();
    }
    Ok((keys, began.elapsed().as_secs_f64()))
}

/// Lists a prefix and checks that the result is ordered, complete and free of duplicates.
async fn list_and_verify(
    node: &Node,
    prefix: &[u8],
    limit: usize,
    count: usize,
    mut on_page: impl FnMut(&KeyPage),
) -> BenchResult<usize> {
    let options = ListOptions { prefix: Bytes::copy_from_slice(prefix), limit, ..ListOptions::default() };
    let (mut pages, mut last, mut keys) = (Pages::new(node, bucket(), options), Bytes::new(), 0);
    while let Some(page) = pages.next().await {
        let page = page.map_err(|error| error.to_string())?;
        if !page.gaps.is_empty() {
            return Err(format!("gaps: {:?}", page.gaps).into());
        }
        keys += check_order(&page, &mut last)?;
        on_page(&page);
    }
    if keys == count { Ok(keys) } else { Err(format!("listed {keys} keys, expected {count}").into()) }
}

fn check_order(page: &KeyPage, last: &mut Bytes) -> BenchResult<usize> {
    for listed in &page.keys {
        if listed.key.as_bytes() <= last {
            return Err(format!("{:?} comes after {last:?}", listed.key).into());
        }
        last.clone_from(listed.key.as_bytes());
    }
    Ok(page.keys.len())
}

/// Lists one prefix in small pages through rotating coordinators while one node joins and another stops. Then lists it
/// again with two nodes stopped.
async fn list_during_membership_changes(
    nodes: &mut Vec<Node>,
    addresses: &[String],
    dir: &Path,
    count: usize,
) -> BenchResult<()> {
    let prefix = Bytes::from_static(b"key-07-");
    let (mut cursor, mut last, mut keys, mut pages, mut slowest) = (None::<ListCursor>, Bytes::new(), 0, 0, 0.0_f64);
    // Use 100 pages regardless of the key count.
    let limit = (count / PREFIXES / 100).max(1);
    loop {
        match pages {
            10 => nodes.push(node(NODES, addresses, dir).await?),
            50 => nodes.remove(1).shutdown_within(Duration::ZERO).await?,
            _ => {}
        }
        let serving: Vec<&Node> = nodes.iter().filter(|node| node.join_state() == JoinState::Serving).collect();
        let options = ListOptions { prefix: prefix.clone(), limit, cursor: cursor.clone(), ..ListOptions::default() };
        let began = now();
        let page = serving[pages % serving.len()].list(bucket(), options).await.map_err(|error| error.to_string())?;
        slowest = slowest.max(began.elapsed().as_secs_f64());
        if !page.gaps.is_empty() {
            return Err(format!("page {pages} has gaps: {:?}", page.gaps).into());
        }
        keys += check_order(&page, &mut last)?;
        (cursor, pages) = (page.cursor, pages + 1);
        if cursor.is_none() {
            break;
        }
    }
    if keys != count / PREFIXES {
        return Err(format!("listed {keys} of {} keys during membership changes", count / PREFIXES).into());
    }
    println!(
        "{keys} keys in pages of {limit} while one node joins and another stops: complete and ordered; the \
         slowest page took {:.0} ms",
        slowest * 1e3
    );

    // Stop a second of the three original nodes.
    nodes.remove(1).shutdown_within(Duration::ZERO).await?;
    let options = || ListOptions { prefix: prefix.clone(), ..ListOptions::default() };
    let (mut gaps, mut listed) = (0, 0);
    let mut all = Pages::new(&nodes[0], bucket(), options());
    while let Some(page) = all.next().await {
        let page = page.map_err(|error| error.to_string())?;
        gaps = gaps.max(page.gaps.iter().map(|gap| gap.partitions.len()).sum());
        listed += page.keys.len();
    }
    let quorum = ListOptions { r: Level::Quorum, ..options() };
    let page = nodes[0].list(bucket(), quorum).await.map_err(|error| error.to_string())?;
    let quorum: usize = page.gaps.iter().map(|gap| gap.partitions.len()).sum();
    println!("two nodes down, r=one: {listed} keys, gaps in {gaps} partitions; r=quorum: gaps in {quorum} partitions");
    Ok(())
}

fn addresses(count: usize) -> BenchResult<Vec<String>> {
    let listeners: Vec<TcpListener> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

async fn node(index: usize, addresses: &[String], dir: &Path) -> BenchResult<Node> {
    let node = NodeConfig {
        name: format!("node-{}", index + 1),
        peer_address: addresses[index].clone(),
        client_address: format!("node-{}:0", index + 1),
        seeds: addresses[..NODES].to_vec(),
        disk_reserve: Reserve::Bytes(64 << 20),
        durability: Durability::Os,
        repair_interval: Duration::from_secs(24 * 3600),
        ..NodeConfig::default()
    };
    let config = Config { cluster: ClusterConfig::default(), node };
    Ok(Node::builder().config(config).data_dir(dir.join(format!("{index}"))).start().await?)
}

async fn serving(node: &Node) -> BenchResult<()> {
    match node.wait_until_serving().await {
        JoinState::Serving => Ok(()),
        other => Err(format!("{other:?}").into()),
    }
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

/// Writes each key directly to all its replicas, bypassing the coordinator.
async fn load(nodes: &[Node], count: usize) -> BenchResult<()> {
    let layout = nodes[0].layouts().newest().ok_or("no layout")?;
    let (bucket, body) = (bucket(), Bytes::from(value(SIZE)));
    let settings = layout.settings(&bucket);
    let rules = MergeRules { last_write_wins: false, idempotency_window: Duration::ZERO };
    let mut merges = Vec::new();
    let mut refused = 0_u64;
    for number in 0..count {
        let id = ObjectId::new(bucket.clone(), Key::new(key(number))?);
        let place = Place::of(layout.grid(), &id, settings.generation);
        let owners: Vec<StoreId> = layout
            .owners(place.partition, settings)
            .flat_map(|(_, owners)| owners.iter().map(|owner| layout.member(*owner).store))
            .collect();
        let payload = Payload {
            value: Some(body.clone()),
            content_type: None,
            meta: BTreeMap::new(),
            written_at: Wall(1),
            expires_at: None,
        };
        let write_op = Write { payload, supersedes: Supersedes::Seen, request: None };
        let stamp = Stamp::at(Wall(1_700_000_000_000));
        let object = write(&Object::new(), write_op, ActorId(number as u64), stamp, Stamp::at(Wall(0)), &rules).object;
        let record = encode_object(&object);
        for node in nodes.iter().filter(|node| owners.contains(&node.replica().identity().store())) {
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
    if refused > 0 { Err(format!("replicas rejected {refused} writes during loading").into()) } else { Ok(()) }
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
