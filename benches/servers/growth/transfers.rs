//! The CPU time of copying every key to an empty node, including the compaction that follows.

use std::time::Instant;

use super::api::wait_for;
use super::cpu::CpuTimer;
use super::results::Results;
use super::subject::Subject;
use crate::Result;

pub(super) async fn join(subject: &mut Subject, results: &mut Results) -> Result<()> {
    measure(subject, 1, "Join", results).await
}

/// Replaces the last of three nodes, because the others must be a majority.
pub(super) async fn replacement(subject: &mut Subject, results: &mut Results) -> Result<()> {
    add_node(subject, 1).await?;
    add_node(subject, 2).await?;
    subject.nodes.truncate(2);
    measure(subject, 2, "Replacement", results).await
}

async fn measure(subject: &mut Subject, node: usize, name: &str, results: &mut Results) -> Result<()> {
    let timers: Vec<_> = (0..node).map(|source| subject.pid(source).map(CpuTimer::start)).collect::<Result<_>>()?;
    let started = Instant::now();
    add_node(subject, node).await?;
    let receiver = subject.micros_per_key(CpuTimer::since_launch(subject.pid(node)?).seconds());
    let sources = subject.micros_per_key(timers.iter().map(CpuTimer::seconds).sum());
    results.add(&format!("{name}: CPU per key, µs"), [receiver + sources]);
    results.add(&format!("{name}: of that on the receiver, µs"), [receiver]);
    results.add(&format!("{name}: of that on the sources, µs"), [sources]);
    results.add(&format!("{name}: duration, s"), [started.elapsed().as_secs_f64()]);
    Ok(())
}

/// Starts an empty node, and waits until it has all keys and the cluster is idle.
async fn add_node(subject: &mut Subject, node: usize) -> Result<()> {
    let (arguments, receiver) = subject.members[node].clone();
    subject.nodes.add(&arguments)?;
    wait_for("the transfer", subject.limit(), async || {
        subject.nodes.check_running()?;
        let has_keys = receiver.has_counted(subject.keys).await.unwrap_or(false);
        Ok(has_keys && receiver.metric("layouts_live").await? == 1.0)
    })
    .await?;
    for member in 0..=node {
        subject.settle_node(member).await?;
    }
    receiver.check_count("transfer_objects_total", subject.keys).await
}
