//! Work that visits every key: its CPU time, and the pauses that it causes in client writes.

use std::time::{Duration, Instant};

use super::api::{Api, poll, wait_for};
use super::clients::Clients;
use super::records::BUCKET;
use super::results::Results;
use super::subject::Subject;
use crate::Result;

/// Time within which the compaction worker responds to deleted data.
const COMPACTION_DELAY: Duration = Duration::from_secs(7);

/// The client load beside a job. Beside writes a job takes a twentieth of the time, so their CPU time would hide its own.
#[derive(Clone, Copy)]
pub(super) enum Load {
    Quiet,
    Writes,
}

/// Runs `work`. Adds the row for its CPU time on a quiet node, or those for its duration and pauses beside writes.
async fn measure(
    subject: &Subject,
    name: &str,
    load: Load,
    results: &mut Results,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    match load {
        Load::Quiet => {
            let timer = subject.timer()?;
            work.await?;
            subject.settle().await?;
            results.add(&format!("{name}: CPU per key, µs"), [subject.micros_per_key(timer.seconds())]);
        }
        Load::Writes => {
            let started = Instant::now();
            let writes = Clients::new(subject, 0).beside(work).await?;
            results.add(&format!("{name}: duration, s"), [started.elapsed().as_secs_f64()]);
            writes.report(name, results);
        }
    }
    Ok(())
}

pub(super) async fn compaction(subject: &mut Subject, load: Load, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    measure(subject, "Compaction", load, results, subject.api.run("compaction", subject.limit())).await
}

pub(super) async fn scrub(subject: &mut Subject, load: Load, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let api = subject.api;
    measure(subject, "Scrub", load, results, api.run("scrub", subject.limit())).await?;
    api.check_count("scrubbed_keys_total", subject.keys).await?;
    for finding in ["damaged_keys", "disagreeing_index_entries", "index_entries", "leaves"] {
        let count = api.metric(&format!("scrub_{finding}_total")).await?;
        if count > 0.0 {
            return Err(format!("the scrub found damage: scrub_{finding}_total is {count}").into());
        }
    }
    Ok(())
}

async fn has_purger_finished(api: Api, runs_before: u64) -> Result<bool> {
    Ok(api.runs("purging").await? > runs_before && api.metric("purging_buckets").await? == 0.0)
}

/// Moves the records to another Merkle tree. A single node has nothing to copy.
pub(super) async fn change_n(subject: &mut Subject, load: Load, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let api = subject.api;
    let runs = api.runs("purging").await?;
    let change = async {
        api.request("PUT", &format!("/v1/buckets/{BUCKET}?timeout=30s"), r#"{"n":2}"#).await?;
        wait_for("the change of n", subject.limit(), async || has_purger_finished(api, runs).await).await
    };
    measure(subject, "Change of n", load, results, change).await?;
    api.check_count("bucket_keys", subject.keys).await?;
    Ok(())
}

/// Measures a purge and the compaction after it.
pub(super) async fn purge(subject: &mut Subject, load: Load, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let api = subject.api;
    let runs = api.runs("purging").await?;
    let bytes = api.metric("store_table_bytes").await?;
    let share_left = async || Result::<f64>::Ok(api.metric("store_table_bytes").await? / bytes);
    let purge = async {
        api.request("POST", &format!("/v1/buckets/{BUCKET}/purge?timeout=30s"), "").await?;
        wait_for("the purge", subject.limit(), async || has_purger_finished(api, runs).await).await?;
        poll(COMPACTION_DELAY, async || Ok(share_left().await? < 0.1)).await.map(drop)
    };
    measure(subject, "Purge", load, results, purge).await?;
    api.check_count("purged_objects_total", subject.keys).await?;
    if matches!(load, Load::Writes) {
        subject.settle().await?;
        results.add("Purge: disk still used, %", [100.0 * share_left().await?]);
    }
    Ok(())
}
