//! Memory, contexts and gossip stay bounded while instances are replaced and keys are rewritten.
//!
//! One instance is never replaced, so it collects whatever a member keeps about former ones. Time is compressed: six
//! replacements in each GC grace period stand for one every ten minutes with the default of an hour. The layout changes
//! are not compressed, so they interrupt GC far more than they would in production.

use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::options::ReadOptions;
use quorate::{Kv as _, Level};

use super::harness::{Fleet, Setup};
use super::{Checked, run};
use crate::sweep::is_full;
use crate::world::id;

const LINGER: Duration = Duration::from_secs(60);
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(10);
const KEYS: usize = 16;
/// Number of replacements over which contexts and traffic are measured. It spans a grace period.
const WINDOW: usize = 6;
/// Set in the process that runs nothing but the measurement.
const CHILD: &str = "QUORATE_GROWTH_CHILD";

/// Sizes in bytes, over the last [`WINDOW`] replacements.
#[derive(Default, Debug)]
struct Sizes {
    /// Anonymous resident memory of this process, which holds all instances and the simulator.
    memory: usize,
    longest_context: usize,
    gossip: usize,
    /// All traffic between the instances. It includes the list of removed stores, which grows by design.
    traffic: usize,
}

fn resident_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.trim().strip_suffix(" kB")?;
    Some(kibibytes.parse::<usize>().ok()? << 10)
}

/// Rewrites every key through one instance after another, and returns the length of the longest context.
async fn rewrite_keys(fleet: &Fleet) -> Checked<usize> {
    let mut longest = 0;
    for key in (0..KEYS).map(|number| format!("key-{number}")) {
        let instances = fleet.instances();
        for instance in &instances {
            let written = instance.store.put(&key, fleet.time.now().to_string()).await;
            written.map_err(|error| format!("a write failed: {error}"))?;
        }
        let options = ReadOptions { r: Level::Quorum, ..ReadOptions::default() };
        let read = instances[0].node.get(id("store", &key), options).await.map_err(|error| error.to_string())?;
        longest = longest.max(read.context.0.len());
    }
    Ok(longest)
}

async fn replace_instances(fleet: &Fleet, count: usize) -> Checked<Sizes> {
    let mut longest_context = 0;
    for remaining in (1..=count).rev() {
        if remaining == WINDOW {
            longest_context = 0;
            fleet.traffic.gossip.store(0, Ordering::Relaxed);
            fleet.traffic.total.store(0, Ordering::Relaxed);
        }
        let next = fleet.time.now() + REPLACEMENT_INTERVAL.as_micros() as u64;
        let oldest_replaceable = fleet.instances().remove(1);
        fleet.replace(&oldest_replaceable).await?;
        longest_context = longest_context.max(rewrite_keys(fleet).await?);
        fleet.time.until(next).await;
    }
    Ok(Sizes {
        memory: resident_bytes().unwrap(),
        longest_context,
        gossip: fleet.traffic.gossip.load(Ordering::Relaxed),
        traffic: fleet.traffic.total.load(Ordering::Relaxed),
    })
}

fn measure() {
    let (few, many) = if is_full() { (100, 1_000) } else { (12, 48) };
    let measured = run(Setup { linger: Some(LINGER), ..Setup::default() }, async |fleet| {
        fleet.found(3).await?;
        let early = replace_instances(fleet, few).await?;
        eprintln!("after {few} replacements: {early:?}");
        let late = replace_instances(fleet, many - few).await?;
        eprintln!("after {many} replacements: {late:?}");
        Ok((early, late))
    });
    let (early, late) = measured.unwrap();
    assert!(early.gossip > 0 && early.traffic > early.gossip, "the traffic was not measured");
    assert!(late.memory <= 2 * early.memory, "memory grew");
    assert!(late.longest_context <= 2 * early.longest_context, "contexts grew");
    assert!(late.gossip <= 2 * early.gossip, "gossip grew");
}

#[test]
fn replacements_do_not_grow_memory_contexts_or_gossip() {
    if resident_bytes().is_none() {
        return crate::skip::skip("/proc/self/status does not give the resident size");
    }
    if std::env::var_os(CHILD).is_some() {
        return measure();
    }
    // The other tests share this process's memory, so the test runs again in its own.
    let name = "fleet::growth::replacements_do_not_grow_memory_contexts_or_gossip";
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", name, "--nocapture"]).env(CHILD, "1").output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    eprint!("{report}");
    assert!(output.status.success() && report.contains("replacements: Sizes"), "the measurement failed");
}
