//! `quorate bench`: measures the throughput and latency of a running cluster.
//!
//! [`load`] sends requests and [`results`] records their latencies.

mod args;
mod bucket;
mod load;
mod pool;
mod results;
mod target;

use std::convert::Infallible;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

pub(super) use args::{BENCH, BenchArgs};

use crate::cli::daemon::open_files;
use crate::cli::lab::load::RequestMix;
use crate::cli::support::connect::routed_client;
use crate::cli::support::output::{Exit, Failure, Format, OutputStyle, micros, note, print, print_json};
use crate::cli::support::signals::Signals;
use crate::client::Client;
use crate::kv::{Kv, Lifetime, ReadOptions, WriteOptions, WriteRequest};
use crate::platform::env::Env;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Key, ObjectId};
use bucket::BenchBucket;
use load::{BenchRun, BenchWorkload, preload_keys, start};
use results::{BenchOutcome, BenchResults, Op, render};
use target::Nodes;

/// Timeout for each trial request before the load starts.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of load threads. More do not increase throughput.
const MAX_THREADS: usize = 8;

pub(super) async fn bench(args: BenchArgs) -> Result<(), Failure> {
    // Each client may have a connection to each node.
    open_files::raise();
    let env = Env::real();
    let client = routed_client(&args.connection, args.routing, |config| config.idempotent = false)?;
    let mut signals = Signals::for_terminal()?;
    let bucket = BenchBucket::open(&client, &args, &env).await?;
    let settings = &bucket.settings;
    let level = |flag: Option<Level>, default: &str| flag.or_else(|| default.parse().ok()).unwrap_or(Level::Quorum);
    let r = level(args.r, &settings.r);
    let w = level(args.w, &settings.w);
    let measured = match try_requests(&client, &bucket, &args, r, w).await {
        Ok(()) => {
            client.discover().await;
            tokio::select! {
                biased;
                measured = run_benchmark(&args, &env, &client, &bucket, &mut signals) => measured,
                never = follow_members(&client, &env) => match never {},
            }
        }
        Err(failure) => Err(failure),
    };
    bucket.close(&client, &args).await;
    let (tally, time) = measured?;
    let rows = tally.report(time);
    let done = tally.count(|end| end == BenchOutcome::Ok);
    let per_second = done as f64 / time.as_secs_f64().max(f64::EPSILON);
    match args.connection.output {
        Some(Format::Json) => print_json(&json!({
            "n": settings.n, "r": r, "w": w, "distribution": args.distribution,
            "clients": args.clients, "rate": args.rate, "reads": args.reads, "keys": args.keys,
            "value_size": args.value_size, "seconds": time.as_secs_f64(), "per_second": per_second, "results": rows,
        }))?,
        _ => {
            let line = format!("{per_second:.0} successful requests per second over {:.1} s\n\n", time.as_secs_f64());
            print(line + &render(&rows, OutputStyle::stdout()))?;
        }
    }
    if let Some(rate) = args.rate {
        note_backlog(rate, time, tally.count(|_| true));
    }
    match done {
        0 => Err(Failure::general("no request succeeded", "check `quorate status`")),
        _ => Ok(()),
    }
}

/// Keeps the client's routing current, because the load generator's requests bypass the client.
async fn follow_members(client: &Client, env: &Env) -> Infallible {
    loop {
        env.clock.sleep(DISCOVERY_INTERVAL).await;
        client.discover().await;
    }
}

/// Warns if an open-loop run fell behind, because the requests still queued at its end have no recorded latency.
fn note_backlog(rate: u32, time: Duration, completed: u64) {
    let scheduled = (f64::from(rate) * time.as_secs_f64()) as u64;
    if completed < scheduled * 9 / 10 {
        note(&format!(
            "note: only {completed} of {scheduled} scheduled requests completed, so the latencies are understated; \
             lower --rate or raise --clients"
        ));
    }
}

/// Sends one write and one read, to report why the cluster rejects them. The load generator only counts failures.
async fn try_requests(
    client: &Client,
    bucket: &BenchBucket,
    args: &BenchArgs,
    r: Level,
    w: Level,
) -> Result<(), Failure> {
    let failed = |action: String, error| {
        let failure = Failure::from_read_error(&error);
        let next =
            if failure.exit == Exit::Quorum { "lower -r or -w, or check `quorate status`" } else { &failure.next };
        Failure::new(failure.exit, format!("cannot {action}: {}", failure.text), next)
    };
    // Where writes need contexts, this one would leave a sibling on a measured key.
    let (key, ttl) = bucket.ttl.map_or(("bench/0", Lifetime::default()), |ttl| ("bench/trial", Lifetime::For(ttl)));
    let sloppy = bucket.settings.sloppy;
    let id = ObjectId::new(bucket.name.clone(), Key::new(key).expect("the key is valid"));
    let options = WriteOptions { w, sloppy, ttl, timeout: TRIAL_TIMEOUT, ..WriteOptions::default() };
    let request = match bucket.write_op() {
        Op::Increment => WriteRequest::increment(id.clone(), 1),
        Op::Put | Op::Get => WriteRequest::put(id.clone(), vec![b'.'; args.value_size]),
    };
    let written = client.submit(request.with_options(options)).await;
    written.map_err(|error| failed(format!("write with W = {w}"), error))?;
    if args.reads > 0 {
        let options = ReadOptions { r, sloppy, timeout: TRIAL_TIMEOUT, ..ReadOptions::default() };
        client.get(id, options).await.map_err(|error| failed(format!("read with R = {r}"), error))?;
    }
    Ok(())
}

/// Preloads the bucket, warms up and measures. Ctrl-C stops early and returns the results so far.
async fn run_benchmark(
    args: &BenchArgs,
    env: &Env,
    client: &Client,
    bucket: &BenchBucket,
    signals: &mut Signals,
) -> Result<(BenchResults, Duration), Failure> {
    let ttl = bucket.ttl.map(|ttl| format!("ttl={}s", ttl.as_secs()));
    let value: Vec<u8> =
        (0..args.value_size).map(|_| b' ' + 1 + u8::try_from(env.entropy.below(94)).unwrap_or(0)).collect();
    let plan = Arc::new(BenchWorkload {
        nodes: Nodes::new(&args.connection, client.clone(), bucket.name.clone())?,
        path: format!("/v1/kv/{}/bench/", bucket.name),
        queries: [query([args.r.map(|r| format!("r={r}"))]), query([args.w.map(|w| format!("w={w}")), ttl])],
        contexts: bucket.ttl.map(|_| Arc::default()),
        keys: args.keys,
        mix: RequestMix::new(f64::from(args.reads) / 100.0, args.keys, args.distribution),
        write: bucket.write_op(),
        value: Bytes::from(value),
        clients: args.clients as usize,
        rate: args.rate,
    });
    let progress = progress();
    if args.reads > 0 {
        progress.set_message(format!("writing {} keys", args.keys));
        let filled = tokio::select! {
            biased;
            name = signals.next() => return Err(Failure::general(format!("received {name} before anything was measured"), "")),
            filled = preload_keys(&plan, env) => filled,
        };
        if filled != BenchOutcome::Ok {
            let text = "cannot preload the keys for the read workload";
            return Err(Failure::general(text, "check `quorate status`"));
        }
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from).clamp(1, MAX_THREADS).min(plan.clients);
    let run = Arc::new(BenchRun::new(env, threads));
    let start_failure = |error| Failure::general(format!("cannot start threads: {error}"), "");
    let running = start(&plan, &run).map_err(start_failure)?;
    progress.set_message("warming up");
    let mut stopped = tokio::select! {
        biased;
        _ = signals.next() => true,
        () = env.clock.sleep(args.warmup) => false,
    };
    drop(run.take());
    let began = env.clock.now();
    let mut all = BenchResults::default();
    while !stopped {
        let left = args.duration.saturating_sub(env.clock.now().since(began));
        if left.is_zero() {
            break;
        }
        let from = env.clock.now();
        stopped = tokio::select! {
            biased;
            _ = signals.next() => true,
            () = env.clock.sleep(left.min(PROGRESS_INTERVAL)) => false,
        };
        let part = run.take();
        let rate = part.count(|end| end == BenchOutcome::Ok) as f64 / env.clock.now().since(from).as_secs_f64();
        let p50 = micros(Some(part.quantile(0.5)));
        let p99 = micros(Some(part.quantile(0.99)));
        let others = part.count(|end| end != BenchOutcome::Ok);
        progress.set_message(format!("{rate:.0} req/s  p50 {p50}  p99 {p99}  failed {others}"));
        all.merge(&part);
    }
    let time = env.clock.now().since(began);
    run.end();
    let ended = tokio::task::spawn_blocking(move || running.into_iter().try_for_each(std::thread::JoinHandle::join));
    progress.finish_and_clear();
    match ended.await {
        Ok(Ok(())) => Ok((all, time)),
        _ => Err(Failure::general("a load generator thread panicked", "")),
    }
}

fn query(parameters: impl IntoIterator<Item = Option<String>>) -> String {
    let present: Vec<String> = parameters.into_iter().flatten().collect();
    if present.is_empty() { String::new() } else { format!("?{}", present.join("&")) }
}

/// Creates a progress line on stderr, hidden unless stderr is a terminal.
fn progress() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{elapsed:>4}  {msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    let bar = ProgressBar::new_spinner().with_style(style);
    bar.enable_steady_tick(PROGRESS_INTERVAL);
    bar
}
