//! Measures the delay from a write to a key watcher, a feed watcher and a near cache: `scripts/bench watch`.
//!
//! Three nodes run as child processes. The writer and the watcher are separate clients of different nodes. A delay
//! counts from when the write is sent, so it includes the replicas' flush.

use std::time::{Duration, Instant};

use quorate::changes::ChangeCursor;
use quorate::{BucketHandle, Bytes, ChangeOptions, Client, Level, NearCache};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::options::Options;
use crate::report::Report;
use crate::three_nodes::{Setup, ThreeNodes};

const TARGET_P99: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time between a watcher's start of waiting and the write.
const GAP: Duration = Duration::from_millis(5);
const WARM_UP: usize = 20;
const KEY: &str = "key";

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let samples = if options.quick { 50 } else { 1000 };
    let cluster = ThreeNodes::start(options, Setup::default()).await?;
    let connect = |node: usize| Client::connect([format!("http://127.0.0.1:{}", cluster.ports[node])]);
    let writers = connect(0)?.without_routing();
    let watchers = connect(2)?.without_routing();
    let buckets = [
        ("store", json!({"mode": "lww"})),
        ("cache", json!({"role": "cache"})),
        ("feed", json!({"mode": "lww", "changes": true})),
    ];
    for (name, settings) in buckets {
        writers.open_bucket(name)?.configure(settings).await?;
    }
    // Lets the settings reach every node.
    sleep(Duration::from_secs(3)).await;
    let case = |bucket| Result::<_>::Ok(Case { writer: writers.open_bucket(bucket)?.timeout(TIMEOUT), samples });
    println!("| Watcher | Bucket | Delay p50 | Delay p99 | The write alone, p99 | Target |\n|---|---|---|---|---|---|");
    let mut is_met = true;
    for bucket in ["store", "cache"] {
        let mut values = watchers.open_bucket(bucket)?.timeout(TIMEOUT).watch(KEY).await?;
        let next = async || Ok(values.next().await.ok_or("the watch ended")??);
        is_met &= case(bucket)?.run("Key", bucket, next).await?;
    }
    let options = ChangeOptions::default().with_cursor(ChangeCursor::now()).with_values();
    let mut pages = watchers.open_bucket("feed")?.changes(options);
    pages.next().await.ok_or("the feed ended")??;
    let next = async || {
        let change = pages.next().await.ok_or("the feed ended")??.changes.pop();
        Ok(change.and_then(|change| Some(change.values?.into_iter().next()?.value?.bytes)))
    };
    is_met &= case("feed")?.run("Feed", "store", next).await?;
    for bucket in ["store", "cache"] {
        let near = NearCache::new(watchers.clone(), 1 << 20, Duration::from_secs(3600));
        let cached = near.open_bucket(bucket)?.read_level(Level::One).timeout(TIMEOUT);
        let next = async || {
            sleep(Duration::from_micros(1)).await;
            Ok(cached.get(KEY).await?)
        };
        is_met &= case(bucket)?.run("Near cache, read every millisecond", bucket, next).await?;
        assert!(near.stats().hits > samples as u64, "the near cache must answer the reads between writes");
    }
    report.print(&[]);
    if is_met { Ok(()) } else { Err("a watcher missed its target".into()) }
}

struct Case {
    writer: BucketHandle,
    samples: usize,
}

impl Case {
    /// Prints the time until `next` returns each written value, and returns whether it meets the target.
    async fn run(
        &self,
        name: &str,
        bucket: &str,
        mut next: impl AsyncFnMut() -> Result<Option<Bytes>>,
    ) -> Result<bool> {
        let mut delays = Vec::new();
        let mut writes = Vec::new();
        for sample in 0..WARM_UP + self.samples {
            let value = Bytes::from(format!("{name} {sample}"));
            let write = async {
                sleep(GAP).await;
                let sent = Instant::now();
                self.writer.put(KEY, value.clone()).await?;
                Ok((sent, sent.elapsed()))
            };
            let watch = async {
                while next().await?.as_ref() != Some(&value) {}
                Result::<_>::Ok(Instant::now())
            };
            let ((sent, took), seen) = timeout(TIMEOUT, async { tokio::try_join!(write, watch) }).await??;
            delays.push(seen - sent);
            writes.push(took);
        }
        let [p50, p99, write] = [(&delays, 50), (&delays, 99), (&writes, 99)].map(|(times, percent)| {
            let mut times = times[WARM_UP..].to_vec();
            times.sort_unstable();
            times[times.len() * percent / 100]
        });
        let verdict = if p99 <= TARGET_P99 { "met" } else { "MISSED" };
        println!("| {name} | {bucket} | {p50:.1?} | {p99:.1?} | {write:.1?} | at most {TARGET_P99:?}: {verdict} |");
        Ok(p99 <= TARGET_P99)
    }
}
