//! Client writes to random keys of the data set, which run beside background work.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::{interval, sleep};

use super::api::Api;
use super::cpu::CpuTimer;
use super::records::{self, BUCKET, Random};
use super::results::Results;
use super::subject::Subject;
use crate::Result;
use crate::case::retry;
use crate::client::{Client, Protocol};

pub(super) const WRITES_PER_SECOND: u32 = 500;
const CONNECTIONS: u32 = 8;
/// Shorter than the period that the gauge of the longest job covers.
const GAUGE_INTERVAL: Duration = Duration::from_secs(5);
/// Time over which the cost of the writes alone is measured.
const BASELINE_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy)]
pub(super) struct Clients {
    coordinator: Api,
    /// The node that does the work.
    worker: Api,
    keys: u64,
}

/// The writes beside one piece of work.
pub(super) struct Writes {
    /// In ascending order, each with its retries.
    latencies: Vec<Duration>,
    longest_job_seconds: Option<f64>,
}

impl Clients {
    pub(super) fn new(subject: &Subject, worker: usize) -> Self {
        Self { coordinator: subject.api, worker: subject.members[worker].1, keys: subject.keys }
    }

    /// Writes until `work` ends.
    pub(super) async fn beside(self, work: impl Future<Output = Result<()>>) -> Result<Writes> {
        // The first write after a start may wait for the node.
        self.coordinator.request("PUT", "/v1/kv/other/first?timeout=30s", "{}").await?;
        let is_done = Cell::new(false);
        let writers = try_join_all((0..CONNECTIONS).map(|_| self.write_until(&is_done)));
        let work = async { work.await.map(|()| is_done.set(true)) };
        let (latencies, longest_job_seconds, ()) = tokio::try_join!(writers, self.longest_job(&is_done), work)?;
        let mut latencies = latencies.concat();
        latencies.sort();
        Ok(Writes { latencies, longest_job_seconds })
    }

    pub(super) async fn alone(self) -> Result<Writes> {
        let wait = async {
            sleep(BASELINE_TIME).await;
            Ok(())
        };
        self.beside(wait).await
    }

    async fn write_until(self, is_done: &Cell<bool>) -> Result<Vec<Duration>> {
        let mut client = Client::connect(Protocol::Quorate, self.coordinator.client_port).await?;
        let mut random = Random(std::time::UNIX_EPOCH.elapsed()?.as_nanos() as u64);
        let mut ticks = interval(Duration::from_secs(1) * CONNECTIONS / WRITES_PER_SECOND);
        let mut latencies = Vec::new();
        while latencies.is_empty() || !is_done.get() {
            ticks.tick().await;
            let index = random.below(self.keys);
            let path = format!("/v1/kv/{BUCKET}/{}?timeout=30s", records::key(index, self.keys));
            let value = records::value(index);
            let started = Instant::now();
            retry(async || client.request("PUT", &path, value.as_bytes()).await.map(drop)).await?;
            latencies.push(started.elapsed());
        }
        Ok(latencies)
    }

    /// Returns `None` for release 0.5.0, which lacks the gauge.
    async fn longest_job(self, is_done: &Cell<bool>) -> Result<Option<f64>> {
        let mut readings = Vec::new();
        let mut next_reading = Instant::now() + GAUGE_INTERVAL;
        while !is_done.get() {
            sleep(Duration::from_millis(50)).await;
            if is_done.get() || Instant::now() >= next_reading {
                readings.extend(self.worker.metric("storage_job_longest_seconds").await.ok());
                next_reading += GAUGE_INTERVAL;
            }
        }
        Ok(readings.into_iter().reduce(f64::max))
    }
}

impl Writes {
    pub(super) fn report(&self, name: &str, results: &mut Results) {
        let millis = |percent: usize| self.latencies[(self.latencies.len() - 1) * percent / 100].as_secs_f64() * 1e3;
        results.add(&format!("{name}: p99 of writes, ms"), [millis(99)]);
        results.add(&format!("{name}: slowest write, ms"), [millis(100)]);
        results.add(&format!("{name}: longest job, ms"), self.longest_job_seconds.map(|seconds| seconds * 1e3));
    }

    /// Lets the first nodes finish their compactions, and returns the CPU seconds of each one's timer less what as many
    /// writes cost it alone.
    pub(super) async fn net_seconds(&self, subject: &Subject, timers: &[CpuTimer]) -> Result<Vec<f64>> {
        for node in 0..timers.len() {
            subject.settle_node(node).await?;
        }
        let totals: Vec<f64> = timers.iter().map(CpuTimer::seconds).collect();
        let share = self.latencies.len() as f64 / Clients::new(subject, 0).alone().await?.latencies.len() as f64;
        Ok(timers.iter().zip(totals).map(|(timer, total)| total - (timer.seconds() - total) * share).collect())
    }
}
