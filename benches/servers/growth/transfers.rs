//! The CPU time of copying every key to an empty node, including the compaction that follows.

use std::time::Instant;

use super::api::wait_for;
use super::clients::Clients;
use super::cpu::CpuTimer;
use super::results::Results;
use super::subject::Subject;
use crate::Result;

pub(super) async fn quiet_join(subject: &mut Subject, results: &mut Results) -> Result<()> {
    let source = subject.timer()?;
    let started = Instant::now();
    add_node(subject, 1).await?;
    results.add("Quiet join: duration, s", [started.elapsed().as_secs_f64()]);
    subject.settle_node(0).await?;
    subject.settle_node(1).await?;
    let seconds = [source.seconds(), CpuTimer::since_launch(subject.pid(1)?).seconds()];
    report(subject, "Quiet join", &seconds, results).await
}

pub(super) async fn join(subject: &mut Subject, results: &mut Results) -> Result<()> {
    beside_writes(subject, 1, "Join", results).await
}

/// Replaces the last of three nodes, because the others must be a majority.
pub(super) async fn replacement(subject: &mut Subject, results: &mut Results) -> Result<()> {
    for node in 1..=2 {
        add_node(subject, node).await?;
        subject.settle_node(node).await?;
    }
    subject.nodes.truncate(2);
    beside_writes(subject, 2, "Replacement", results).await
}

async fn beside_writes(subject: &mut Subject, node: usize, name: &str, results: &mut Results) -> Result<()> {
    let mut timers: Vec<_> = (0..node).map(|source| subject.pid(source).map(CpuTimer::start)).collect::<Result<_>>()?;
    let started = Instant::now();
    let writes = Clients::new(subject, node).beside(add_node(subject, node)).await?;
    results.add(&format!("{name}: duration, s"), [started.elapsed().as_secs_f64()]);
    writes.report(name, results);
    timers.push(CpuTimer::since_launch(subject.pid(node)?));
    report(subject, name, &writes.net_seconds(subject, &timers).await?, results).await
}

/// Adds the rows of a transfer, given the CPU seconds of each node. The last is the receiver.
async fn report(subject: &Subject, name: &str, seconds: &[f64], results: &mut Results) -> Result<()> {
    let (receiver, sources) = seconds.split_last().ok_or("no node was measured")?;
    // Release 0.6.0 lacks this counter.
    let ingested = subject.members[sources.len()].1.metric("ingested_objects_total").await.ok();
    let receiver = subject.micros_per_key(*receiver);
    let sources = subject.micros_per_key(sources.iter().sum());
    results.add(&format!("{name}: CPU per key, µs"), [receiver + sources]);
    results.add(&format!("{name}: of that on the receiver, µs"), [receiver]);
    results.add(&format!("{name}: of that on the sources, µs"), [sources]);
    results.add(&format!("{name}: keys ingested, %"), ingested.map(|keys| 100.0 * keys / subject.keys as f64));
    Ok(())
}

/// Starts an empty node, and waits until it has all keys.
async fn add_node(subject: &mut Subject, node: usize) -> Result<()> {
    let (arguments, receiver) = subject.members[node].clone();
    subject.nodes.add(&arguments)?;
    wait_for("the transfer", subject.limit(), async || {
        subject.nodes.check_running()?;
        let has_keys = receiver.has_counted(subject.keys).await.unwrap_or(false);
        Ok(has_keys && receiver.metric("layouts_live").await? == 1.0)
    })
    .await
}
