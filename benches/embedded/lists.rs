//! Measures key listing speed and checks completeness during membership changes: `scripts/bench lists`.
//!
//! In-process nodes communicate over loopback TCP and are loaded directly, bypassing quorums. The baseline is a
//! sequential scan of one node's index. The benchmark lists with several page sizes, then lists 1% of the keys while
//! one node joins and another stops, and again with two nodes stopped.

use std::ops::Bound::Unbounded;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate::cluster::JoinState;
use quorate::kv::{KeyPage, Kv as _, ListCursor, ListOptions, Pages};
use quorate::storage::Keyspace;
use quorate::{Bucket, Key, Level, Node, ObjectId};
use tokio::time::sleep;

use crate::Result;
use crate::launch::{Launcher, bulk_config, settled};
use crate::load::load;

const SIZE: usize = 100;
const NODES: usize = 3;
/// Time to wait for background work to finish after loading.
const QUIET: Duration = Duration::from_secs(30);
/// Number of distinct key prefixes.
const PREFIXES: usize = 100;

fn bucket() -> Bucket {
    Bucket::new("listed").unwrap_or_else(|error| unreachable!("{error}"))
}

/// Builds a key under one of the evenly used prefixes.
fn key(number: usize) -> String {
    format!("key-{:02}-{number:07}", number % PREFIXES)
}

pub(crate) async fn run(quick: bool) -> Result<()> {
    let count = if quick { 100_000 } else { 1_000_000 };
    let launcher = Launcher::new(NODES, bulk_config())?;
    let mut nodes = launcher.start_seeds().await?;
    settled(&nodes).await;
    println!("{NODES} nodes, N=3, 1,024 partitions, {count} keys with values of {SIZE} B");
    let id_of = |number| Ok(ObjectId::new(bucket(), Key::new(key(number))?));
    load(&nodes, 0..count, id_of, SIZE, 1).await?;
    sleep(QUIET).await;

    let began = Instant::now();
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
    let began = Instant::now();
    let all = list_and_verify(&nodes[0], b"", 10_000, count, |_| {}).await?;
    println!(
        "full listing in pages of 10,000: {all} keys in {:.1} s, ordered and without duplicates",
        began.elapsed().as_secs_f64()
    );

    list_during_membership_changes(&mut nodes, &launcher, count).await?;
    for node in nodes {
        node.shutdown_within(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Lists the first pages, and returns the key count and elapsed seconds.
async fn list_pages(node: &Node, options: ListOptions, pages: usize) -> Result<(usize, f64)> {
    let began = Instant::now();
    let mut keys = 0;
    let mut all = Pages::new(node, bucket(), options);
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
) -> Result<usize> {
    let options = ListOptions { prefix: Bytes::copy_from_slice(prefix), limit, ..ListOptions::default() };
    let mut pages = Pages::new(node, bucket(), options);
    let mut last = Bytes::new();
    let mut keys = 0;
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

fn check_order(page: &KeyPage, last: &mut Bytes) -> Result<usize> {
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
async fn list_during_membership_changes(nodes: &mut Vec<Node>, launcher: &Launcher, count: usize) -> Result<()> {
    let prefix = Bytes::from_static(b"key-07-");
    let mut cursor = None::<ListCursor>;
    let mut last = Bytes::new();
    let mut keys = 0;
    let mut pages = 0;
    let mut slowest = 0.0_f64;
    // Use 100 pages regardless of the key count.
    let limit = (count / PREFIXES / 100).max(1);
    loop {
        match pages {
            10 => nodes.push(launcher.node(NODES)?.start().await?),
            50 => nodes.remove(1).shutdown_within(Duration::ZERO).await?,
            _ => {}
        }
        let serving: Vec<&Node> = nodes.iter().filter(|node| node.join_state() == JoinState::Serving).collect();
        let options = ListOptions { prefix: prefix.clone(), limit, cursor: cursor.clone(), ..ListOptions::default() };
        let began = Instant::now();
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
    let mut gaps = 0;
    let mut listed = 0;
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
