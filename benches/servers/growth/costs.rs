//! The costs that should not depend on a store's size. Each is measured in several rounds.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::clients::{Clients, Writes};
use super::records::{self, BUCKET, Random};
use super::results::Results;
use super::subject::Subject;
use crate::client::{Client, Protocol};
use crate::{Result, process};

const ROUNDS: u64 = 5;
const GETS: u32 = 1000;
const PAGE_KEYS: u64 = 1000;
const DUE_KEYS: u64 = 100;
/// The largest clock skew that a node can inject.
const MAX_SKEW_MS: i64 = 3_600_000;
/// Time after a step of its clock within which a node trusts the clock again.
const CLOCK_CONFIRMATION: Duration = Duration::from_millis(2300);

async fn repeat(mut measure: impl AsyncFnMut(u64) -> Result<f64>) -> Result<Vec<f64>> {
    let mut samples = Vec::new();
    for round in 1..=ROUNDS {
        samples.push(measure(round).await?);
    }
    Ok(samples)
}

/// Returns the bytes that the node has read from files, including those in the page cache.
fn bytes_read(subject: &Subject) -> Result<f64> {
    Ok(process::counter(subject.pid(0)?, "io", "rchar:").ok_or("cannot read the node's I/O counters")? as f64)
}

pub(super) async fn restart(subject: &mut Subject, results: &mut Results) -> Result<()> {
    let samples = repeat(async |_| Ok(subject.restart().await? * 1e3)).await?;
    results.add("Restart until sizes are known: CPU, ms", samples);
    subject.nodes.kill(0);
    results.add("Restart after a kill: CPU, ms", [subject.restart().await? * 1e3]);
    Ok(())
}

/// Triggers expiry and GC in each round, because a round is shorter than their interval of a minute.
pub(super) async fn idle(subject: &mut Subject, round_time: Duration, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let samples = repeat(async |_| {
        let timer = subject.timer()?;
        subject.api.control("expiry", "run").await?;
        subject.api.control("collection", "run").await?;
        sleep(round_time).await;
        Ok(timer.seconds() * 1e3 / round_time.as_secs_f64())
    });
    results.add("Idle: CPU, ms per second", samples.await?);
    Ok(())
}

pub(super) async fn get(subject: &mut Subject, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let mut client = Client::connect(Protocol::Quorate, subject.api.client_port).await?;
    let mut random = Random(0);
    let mut round = async |_| {
        let before = bytes_read(subject)?;
        for _ in 0..GETS {
            let index = random.below(subject.keys);
            let path = format!("/v1/kv/{BUCKET}/{}?timeout=30s", records::key(index, subject.keys));
            if client.request("GET", &path, &[]).await? != records::value(index) {
                return Err(format!("{path} returned a wrong value").into());
            }
        }
        Ok((bytes_read(subject)? - before) / f64::from(GETS))
    };
    // The first reads open files and load their indexes.
    repeat(&mut round).await?;
    results.add("GET: bytes read", repeat(round).await?);
    Ok(())
}

/// Starts each listing at another key, so that it finds nothing in the node's caches.
pub(super) async fn list(subject: &mut Subject, results: &mut Results) -> Result<()> {
    subject.reset().await?;
    let limit = PAGE_KEYS.min(subject.keys / ROUNDS);
    let mut kilobytes = Vec::new();
    let millis = repeat(async |round| {
        let start = records::key((round - 1) * subject.keys / ROUNDS, subject.keys);
        let path = format!("/v1/buckets/{BUCKET}/keys?values=true&start={start}&limit={limit}&timeout=30s");
        let before = bytes_read(subject)?;
        let started = Instant::now();
        let page = subject.api.request("GET", &path, "").await?;
        let millis = started.elapsed().as_secs_f64() * 1e3;
        kilobytes.push((bytes_read(subject)? - before) / 1e3);
        let listed = String::from_utf8_lossy(&page).matches("value_b64").count() as u64;
        if listed == limit { Ok(millis) } else { Err(format!("a page has {listed} of {limit} values").into()) }
    });
    results.add(&format!("First page of {limit} values: ms"), millis.await?);
    results.add(&format!("First page of {limit} values: kB read"), kilobytes);
    Ok(())
}

pub(super) async fn expiry(subject: &Subject, results: &mut Results) -> Result<()> {
    let put = async |path: &str| subject.api.request("PUT", &format!("{path}-new?ttl=1m"), "{}").await.map(drop);
    let (samples, writes) = remove_due_keys(subject, "expiry", "expired_objects_total", put).await?;
    results.add(&format!("Expire {DUE_KEYS} keys: CPU, ms"), samples);
    writes.report("Expiry", results);
    Ok(())
}

pub(super) async fn gc(subject: &Subject, results: &mut Results) -> Result<()> {
    let delete = async |path: &str| subject.api.request("DELETE", path, "").await.map(drop);
    let (samples, writes) = remove_due_keys(subject, "collection", "collected_tombstones_total", delete).await?;
    results.add(&format!("Collect {DUE_KEYS} tombstones: CPU, ms"), samples);
    writes.report("GC", results);
    Ok(())
}

/// Calls `write` for records throughout the bucket, and measures a run of `worker`. In between, the node's clock steps
/// past the end of the expiry hour and of the GC grace period. Only the last round has client writes, whose CPU time
/// would hide the worker's.
async fn remove_due_keys(
    subject: &Subject,
    worker: &str,
    counter: &str,
    write: impl AsyncFn(&str) -> Result<()>,
) -> Result<(Vec<f64>, Writes)> {
    let api = subject.api;
    let skew = async |ms: i64| api.request("POST", "/admin/faults", &format!(r#"{{"kind":"skew","ms":{ms}}}"#)).await;
    let make_keys_due = async |round| {
        api.control(worker, "pause").await?;
        skew(-MAX_SKEW_MS).await?;
        for step in 0..DUE_KEYS {
            let key = records::key(step * subject.keys / DUE_KEYS + round, subject.keys);
            write(&format!("/v1/kv/{BUCKET}/{key}")).await?;
        }
        skew(MAX_SKEW_MS).await?;
        sleep(CLOCK_CONFIRMATION).await;
        Result::<()>::Ok(())
    };
    let samples = repeat(async |round| {
        make_keys_due(round).await?;
        let timer = subject.timer()?;
        api.run(worker, subject.limit()).await?;
        let millis = timer.seconds() * 1e3;
        api.check_count(counter, round * DUE_KEYS).await?;
        Ok(millis)
    })
    .await?;
    make_keys_due(ROUNDS + 1).await?;
    let writes = Clients::new(subject, 0).beside(api.run(worker, subject.limit())).await?;
    api.check_count(counter, ROUNDS * DUE_KEYS + 1).await?;
    Ok((samples, writes))
}
