//! Measures the network and CPU cost of anti-entropy: `scripts/bench repair`.
//!
//! In-process nodes communicate over loopback TCP and are loaded with identical data. One node then gets newer versions
//! of some keys and runs a repair. The benchmark counts all bytes sent meanwhile and checks that exactly those keys
//! were repaired.

use std::time::{Duration, Instant};

use quorate::dynamo::repair::{Repaired, Scope};
use quorate::kv::admin::{Precondition, WorkerCommand};
use quorate::node::{Node, NodeConfig};
use quorate::protocol::types::{Bucket, Key, ObjectId};
use tokio::time::sleep;

use crate::launch::{Launcher, bulk_config, settled};
use crate::load::load;
use crate::{Result, process};

const SIZE: usize = 1024;
/// Delay that outlasts the period for which anti-entropy ignores recent writes.
const FRESH: Duration = Duration::from_secs(21);
/// Target overhead of a repair in bytes, on top of twice the size of the repaired records.
const REPAIR_OVERHEAD: u64 = 128 << 10;
/// Target bytes per partition and peer when replicas are in sync.
const BYTES_PER_PAIR: u64 = 64;

pub(crate) async fn run(quick: bool) -> Result<()> {
    let keys = if quick { 100_000 } else { 1_000_000 };
    println!("CPU of two nodes to find one differing key in one partition; median and range of five rounds");
    for keys in [10_000, 100_000] {
        find_one_key(keys).await?;
    }

    println!("\nvalues of {SIZE} B; bytes sent include heartbeats and gossip");
    let buckets = [("b", None)];
    run_scenario(2, &buckets, keys, 1000).await?;
    let buckets = [("one", Some(1)), ("two", Some(2)), ("three", None)];
    run_scenario(3, &buckets, keys / 10, 1000).await
}

/// Prints the CPU time that finds a write which only one node has, before and after both restart.
async fn find_one_key(keys: usize) -> Result<()> {
    let mut launcher = Launcher::new(2, bulk_config())?;
    launcher.cluster.partitions = 1;
    let id_of = |number: usize| Ok(ObjectId::new(Bucket::new("b")?, Key::new(format!("key-{number:08}"))?));

    // A restart empties the write buffers, where reading a leaf costs time for each write to it.
    let nodes = launcher.start_seeds().await?;
    settled(&nodes).await;
    load(&nodes, 0..keys - 5000, id_of, 100, 1).await?;
    for node in nodes {
        node.shutdown_within(Duration::from_secs(5)).await?;
    }

    for (is_first, state) in [(true, "5,000 writes later"), (false, "after a restart of both")] {
        let nodes = launcher.start_seeds().await?;
        settled(&nodes).await;
        // A node that has come up is soon compared, which would repair the key. A paused worker also delays dry runs, so
        // they run on the node that does not initiate.
        let by_store = |node: &&Node| node.replica().identity().store();
        let (initiator, other) =
            nodes.iter().min_by_key(by_store).zip(nodes.iter().max_by_key(by_store)).ok_or("no nodes")?;
        while initiator.steer("anti-entropy", WorkerCommand::Pause).is_err() {
            sleep(Duration::from_millis(50)).await;
        }
        if is_first {
            load(&nodes[..1], 0..1, id_of, 100, 2).await?;
            load(&nodes, keys - 5000..keys, id_of, 100, 1).await?;
            sleep(FRESH).await;
        }

        let mut rounds = Vec::new();
        for _ in 0..5 {
            rounds.push(cpu_millis_of_search(other).await?);
        }
        rounds.sort_by(f64::total_cmp);
        println!("  {keys} keys, {state}: {:.1} ms ({:.1} to {:.1})", rounds[2], rounds[0], rounds[4]);
        for node in nodes {
            node.shutdown_within(Duration::from_secs(5)).await?;
        }
    }
    Ok(())
}

/// Returns the mean CPU time of a dry run. It repeats them, because the CPU clock is coarse.
async fn cpu_millis_of_search(node: &Node) -> Result<f64> {
    let cpu_seconds = || process::cpu_seconds(std::process::id());
    let before = cpu_seconds();
    let mut runs = 0_u32;
    while cpu_seconds() - before < 0.5 {
        let found = node.repair(Scope { dry_run: true, ..Scope::default() }).await;
        if found.keys != 1 {
            return Err(format!("expected one differing key: {found:?}").into());
        }
        runs += 1;
    }
    Ok((cpu_seconds() - before) * 1000.0 / f64::from(runs))
}

/// Loads `count` nodes with `keys` keys across the buckets, updates `differ` keys on the first node, and repairs from
/// it.
async fn run_scenario(count: usize, buckets: &[(&str, Option<u8>)], keys: usize, differ: usize) -> Result<()> {
    // Repair without throttling.
    let launcher = Launcher::new(count, NodeConfig { repair_rate: 0, ..bulk_config() })?;
    let nodes = launcher.start_seeds().await?;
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
    let id_of = |number: usize| {
        let bucket = Bucket::new(buckets[number % buckets.len()].0)?;
        Ok(ObjectId::new(bucket, Key::new(format!("key-{number:08}"))?))
    };
    let began = Instant::now();
    load(&nodes, 0..keys, id_of, SIZE, 1).await?;
    println!("  loaded in {:.0} s", began.elapsed().as_secs_f64());
    sleep(FRESH).await;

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
    let differing = load(&nodes[..1], (0..keys).step_by(step).take(differ), id_of, SIZE, 2).await?;
    sleep(FRESH).await;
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
    let before = sent();
    let began = Instant::now();
    let repaired = nodes[0].repair(Scope::default()).await;
    let took = began.elapsed().as_secs_f64();
    (repaired, sent() - before, took)
}
