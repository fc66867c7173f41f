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

/// Runs `work` beside client writes, and adds the rows for its pauses and duration. Returns its CPU seconds.
async fn beside_writes(
    subject: &Subject,
    name: &str,
    results: &mut Results,
    work: impl Future<Output = Result<()>>,
) -> Result<f64> {
    let timer = subject.timer()?;
    let started = Instant::now();
    let writes = Clients::new(subject, 0).beside(work).await?;
    results.add(&format!("{name}: duration, s"), [started.elapsed().as_secs_f64()]);
    writes.report(name, results);
    Ok(writes.net_seconds(subject, &[timer]).await?[0])
}

pub(super) async fn compaction(subject: &mut Subject, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let seconds = beside_writes(subject, "Compaction", results, subject.api.run("compaction", subject.limit())).await?;
    results.add("Compaction: CPU per key, µs", [subject.micros_per_key(seconds)]);
    Ok(())
}

pub(super) async fn scrub(subject: &mut Subject, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let api = subject.api;
    let seconds = beside_writes(subject, "Scrub", results, api.run("scrub", subject.limit())).await?;
    api.check_count("scrubbed_keys_total", subject.keys).await?;
    for finding in ["damaged_keys", "disagreeing_index_entries", "index_entries", "leaves"] {
        let count = api.metric(&format!("scrub_{finding}_total")).await?;
        if count > 0.0 {
            return Err(format!("the scrub found damage: scrub_{finding}_total is {count}").into());
        }
    }
    results.add("Scrub: CPU per key, µs", [subject.micros_per_key(seconds)]);
    Ok(())
}

async fn has_purger_finished(api: Api, runs_before: u64) -> Result<bool> {
    Ok(api.runs("purging").await? > runs_before && api.metric("purging_buckets").await? == 0.0)
}

/// Moves the records to another Merkle tree. A single node has nothing to copy.
pub(super) async fn change_n(subject: &mut Subject, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let api = subject.api;
    let runs = api.runs("purging").await?;
    let change = async {
        api.request("PUT", &format!("/v1/buckets/{BUCKET}?timeout=30s"), r#"{"n":2}"#).await?;
        wait_for("the change of n", subject.limit(), async || has_purger_finished(api, runs).await).await
    };
    let seconds = beside_writes(subject, "Change of n", results, change).await?;
    api.check_count("bucket_keys", subject.keys).await?;
    results.add("Change of n: CPU per key, µs", [subject.micros_per_key(seconds)]);
    Ok(())
}

/// Measures a purge and the compaction after it. If it takes longer than `limit`, measures the part that is done.
pub(super) async fn purge(subject: &mut Subject, limit: Duration, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let api = subject.api;
    let runs = api.runs("purging").await?;
    let bytes = api.metric("store_table_bytes").await?;
    let share_left = async || Result::<f64>::Ok(api.metric("store_table_bytes").await? / bytes);
    let mut has_finished = false;
    let purge = async {
        api.request("POST", &format!("/v1/buckets/{BUCKET}/purge?timeout=30s"), "").await?;
        has_finished = poll(limit, async || has_purger_finished(api, runs).await).await?;
        if has_finished {
            poll(COMPACTION_DELAY, async || Ok(share_left().await? < 0.1)).await?;
        }
        Ok(())
    };
    let seconds = beside_writes(subject, "Purge", results, purge).await?;
    api.check_count("purged_objects_total", if has_finished { subject.keys } else { 1 }).await?;
    let purged = api.metric("purged_objects_total").await?;
    results.add("Purge: CPU per purged key, µs", [seconds * 1e6 / purged]);
    results.add("Purge: done within the time limit, %", [100.0 * purged / subject.keys as f64]);
    results.add("Purge: disk still used, %", [100.0 * share_left().await?]);
    Ok(())
}
