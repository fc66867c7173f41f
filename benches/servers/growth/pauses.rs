//! Work that visits every key: its CPU time, and the pauses that it causes in writes to another bucket.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::api::{Api, poll, wait_for};
use super::records::BUCKET;
use super::results::Results;
use super::subject::Subject;
use crate::Result;

/// Keeps the writes below the 32 a second at which workers yield. A pause can be up to this much longer than it appears.
const WRITE_INTERVAL: Duration = Duration::from_millis(40);
const WRITES_PER_GAUGE_READING: u64 = 250;
/// Time within which the compaction worker responds to deleted data.
const COMPACTION_DELAY: Duration = Duration::from_secs(7);

/// Runs `work` beside a client's writes, and adds the rows for the pauses. Returns the node's CPU seconds.
async fn beside_writes(
    subject: &Subject,
    name: &str,
    results: &mut Results,
    work: impl Future<Output = Result<()>>,
) -> Result<f64> {
    // The first write after a start may wait for the node.
    write(subject.api, "first").await?;
    let is_done = Cell::new(false);
    let mut slowest = Duration::ZERO;
    let mut jobs = Vec::new();
    let pid = subject.pid(0)?;
    let writer = async {
        for count in 1_u64.. {
            slowest = slowest.max(write(subject.api, &format!("{pid}-{count}")).await?);
            let is_last = is_done.get();
            if is_last || count.is_multiple_of(WRITES_PER_GAUGE_READING) {
                // Release 0.5.0 lacks this gauge.
                jobs.extend(subject.api.metric("storage_job_longest_seconds").await.ok());
            }
            if is_last {
                break;
            }
            sleep(WRITE_INTERVAL).await;
        }
        Ok(())
    };
    let timer = subject.timer()?;
    tokio::try_join!(writer, async { work.await.map(|()| is_done.set(true)) })?;
    results.add(&format!("{name}: slowest write, ms"), [slowest.as_secs_f64() * 1e3]);
    results.add(&format!("{name}: longest job, ms"), jobs.into_iter().map(|seconds| seconds * 1e3).reduce(f64::max));
    Ok(timer.seconds())
}

/// Times a write, with its retries. Its bucket is stored before the records, so it changes what a scan has passed.
async fn write(api: Api, key: &str) -> Result<Duration> {
    let started = Instant::now();
    api.request("PUT", &format!("/v1/kv/other/{key}?timeout=30s"), "{}").await?;
    Ok(started.elapsed())
}

/// Measures the writes alone, for comparison.
pub(super) async fn idle(subject: &Subject, time: Duration, results: &mut Results) -> Result<()> {
    let wait = async {
        sleep(time).await;
        Ok(())
    };
    beside_writes(subject, "Idle", results, wait).await.map(drop)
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
        wait_for("the change of n", subject.limit(), async || has_purger_finished(api, runs).await).await?;
        subject.settle().await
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
            poll(COMPACTION_DELAY, async || Ok(share_left().await? < 0.01)).await?;
            subject.settle().await?;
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
