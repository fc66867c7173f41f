//! Measures behaviour with slow clients and under overload: `scripts/bench abuse`.
//!
//! The first part compares the p99 of a light workload with and without 1,000 connections that send one byte at a time.
//! The second offers three times the peak rate, and then unpaced load, and reports throughput, rejection latency and
//! memory.
//!
//! This process generates the load itself, because common tools slow down when responses do. It runs on separate cores
//! so that handling rejections takes no CPU from the nodes. See `docs/performance.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Result;
use crate::options::Options;
use crate::process::resident;
use crate::report::Report;
use crate::three_nodes::{NODES, Setup, ThreeNodes};

/// Number of connections that send one byte at a time.
const SLOW: usize = 1000;
/// Client count and request interval of the light workload.
const LIGHT_LOAD: (usize, Duration) = (8, Duration::from_millis(5));
/// Connection counts for measuring the peak and for overload. The latter sustains its rate even with slow responses.
const CONNECTIONS: (usize, usize) = (96, 9000);
/// Number of closed-loop clients that the cluster must serve without rejections.
const CLOSED_LOOP_CLIENTS: usize = 1000;
/// Time allowed for all clients to connect.
const CONNECTING: Duration = Duration::from_secs(1);
/// Targets: p99 ratio with slow clients, overload throughput as a fraction of peak, and rejection latency.
const TARGETS: (f64, f64, Duration) = (2.0, 0.8, Duration::from_millis(100));

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    quorate::server::http::connections_within_files(3 * CONNECTIONS.1);
    let short = if options.quick { 5 } else { 15 };
    let long = if options.quick { 15 } else { 60 };
    let mut cluster = ThreeNodes::start(options, Setup::default()).await?;
    pin_to_cores(&cluster)?;
    measure_slow_clients(&cluster, short).await;
    measure_closed_loop(&cluster, short).await;
    overload(&cluster, short, long).await;
    report.print(&[]);
    cluster.nodes.check_running()
}

/// Pins the nodes to one half of the cores and this process to the other.
fn pin_to_cores(cluster: &ThreeNodes) -> Result<(), String> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores < 2 {
        return Err("this benchmark needs at least two cores: one for the nodes and one for the clients".into());
    }
    let theirs = cluster.nodes.pids().map(|pid| (pid, format!("0-{}", cores / 2 - 1)));
    for (pid, cores) in theirs.chain([(std::process::id(), format!("{}-{}", cores / 2, cores - 1))]) {
        let pinned = std::process::Command::new("taskset").args(["-a", "-p", "-c", &cores, &pid.to_string()]).output();
        if !pinned.is_ok_and(|pinned| pinned.status.success()) {
            return Err(format!(
                "cannot pin process {pid} to cores {cores}; check that taskset (util-linux) is installed"
            ));
        }
    }
    Ok(())
}

/// Request statistics summed over all clients.
#[derive(Default)]
struct LoadStats {
    done: AtomicU64,
    refused: AtomicU64,
    /// Timeouts, broken connections and other errors.
    failed: AtomicU64,
    /// Latencies in microseconds of successful and of rejected requests.
    times: [std::sync::Mutex<Vec<u32>>; 2],
}

impl LoadStats {
    fn add(&self, status: Option<u16>, took: Duration) {
        let (count, times) = match status {
            Some(200..300) => (&self.done, Some(&self.times[0])),
            Some(429 | 503) => (&self.refused, Some(&self.times[1])),
            _ => (&self.failed, None),
        };
        count.fetch_add(1, Ordering::Relaxed);
        if let Some(mut times) = times.and_then(|times| times.lock().ok()) {
            times.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        }
    }

    /// Returns a latency quantile of the successful or the rejected requests.
    fn quantile(&self, refused: bool, share: f64) -> Duration {
        let Ok(mut times) = self.times[usize::from(refused)].lock() else { return Duration::ZERO };
        times.sort_unstable();
        let at = (times.len() as f64 * share) as usize;
        Duration::from_micros(times.get(at.min(times.len().saturating_sub(1))).copied().unwrap_or(0).into())
    }
}

/// Sends a PUT and returns its status and `Retry-After` delay, or `None` if the connection failed.
async fn put(stream: &mut TcpStream, key: &str) -> Option<(u16, Duration)> {
    let request =
        format!("PUT /v1/kv/abuse/{key}?w=quorum HTTP/1.1\r\nhost: localhost\r\ncontent-length: 100\r\n\r\n{:0100}", 7);
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = [0; 4096];
    let mut read = 0;
    loop {
        let more = stream.read(answer.get_mut(read..)?).await.ok().filter(|more| *more > 0)?;
        read += more;
        let text = std::str::from_utf8(&answer[..read]).ok()?;
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let number = |name| head.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).unwrap_or(0);
        if body.len() as u64 >= number("content-length: ") {
            return Some((head.split(' ').nth(1)?.parse().ok()?, Duration::from_secs(number("retry-after: "))));
        }
    }
}

/// A group of clients with one connection each.
#[derive(Clone, Copy)]
struct Clients {
    count: usize,
    /// Interval between requests. With `None`, a client sends as soon as it has a response.
    every: Option<Duration>,
    /// Whether clients honour `Retry-After`.
    waits: bool,
}

/// Writes new keys until `stop` is set.
async fn client(port: u16, name: String, place: f64, clients: Clients, stats: Arc<LoadStats>, stop: Arc<AtomicBool>) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok();
    // Exclude connection setup from request latency.
    tokio::time::sleep(CONNECTING).await;
    let mut due = Instant::now() + clients.every.unwrap_or_default().mul_f64(place);
    for count in 0_u32.. {
        if let Some(every) = clients.every {
            tokio::time::sleep_until(due.into()).await;
            // Skip missed requests instead of catching up.
            due = (due + every).max(Instant::now());
        }
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let began = Instant::now();
        if stream.is_none() {
            stream = TcpStream::connect(("127.0.0.1", port)).await.ok();
        }
        let answer = match &mut stream {
            Some(stream) => put(stream, &format!("{name}/{count}")).await,
            None => None,
        };
        stats.add(answer.map(|(status, _)| status), began.elapsed());
        match answer {
            // Add up to a second of jitter, as Quorate's client does, to avoid synchronised retries.
            Some((_, wait)) if clients.waits && !wait.is_zero() => {
                due = due
                    .max(Instant::now() + wait + Duration::from_secs_f64((place + f64::from(count) * 0.618).fract()));
            }
            Some(_) => {}
            None => {
                stream = None;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }
}

/// Runs the clients for the given time.
async fn load(cluster: &ThreeNodes, clients: Clients, seconds: u64) -> Arc<LoadStats> {
    static LOADS: AtomicU64 = AtomicU64::new(0);
    let load = LOADS.fetch_add(1, Ordering::Relaxed);
    let stats = Arc::new(LoadStats::default());
    let stop = Arc::new(AtomicBool::new(false));
    let tasks = (0..clients.count).map(|at| {
        let port = cluster.ports[at % NODES];
        let place = at as f64 / clients.count as f64;
        tokio::spawn(client(port, format!("{load}/{at}"), place, clients, Arc::clone(&stats), Arc::clone(&stop)))
    });
    let tasks: Vec<_> = tasks.collect();
    tokio::time::sleep(CONNECTING + Duration::from_secs(seconds)).await;
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        let _ = tokio::time::timeout(Duration::from_secs(1), task).await;
    }
    stats
}

/// Sends an endless request, one byte at a time.
async fn slow(port: u16) {
    loop {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)).await else { return };
        if stream.write_all(b"PUT /v1/kv/abuse/slow HTTP/1.1\r\nx-slow: ").await.is_ok() {
            while stream.write_all(b"a").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }
    }
}

async fn measure_slow_clients(cluster: &ThreeNodes, seconds: u64) {
    let calm = Clients { count: LIGHT_LOAD.0, every: Some(LIGHT_LOAD.1), waits: false };
    // Warm up caches and lazily initialised state.
    load(cluster, calm, 2).await;
    let alone = load(cluster, calm, seconds).await;
    let slow: Vec<_> = (0..SLOW).map(|at| tokio::spawn(slow(cluster.ports[at % NODES]))).collect();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let concurrent_load = load(cluster, calm, seconds).await;
    slow.iter().for_each(|slow| slow.abort());
    let before = alone.quantile(false, 0.99);
    let after = concurrent_load.quantile(false, 0.99);
    println!(
        "{SLOW} slow connections: quorum PUT p99 {after:.1?}, {before:.1?} without them, ratio {:.2} (target: \
         at most {}); {} failed, {} succeeded",
        after.as_secs_f64() / before.as_secs_f64(),
        TARGETS.0,
        concurrent_load.failed.load(Ordering::Relaxed) + concurrent_load.refused.load(Ordering::Relaxed),
        concurrent_load.done.load(Ordering::Relaxed),
    );
}

/// Measures peak writes per second.
async fn peak(cluster: &ThreeNodes, seconds: u64) -> f64 {
    let clients = Clients { count: CONNECTIONS.0, every: None, waits: false };
    load(cluster, clients, seconds).await.done.load(Ordering::Relaxed) as f64 / seconds as f64
}

/// Measures many closed-loop clients, whose requests should queue without being rejected.
async fn measure_closed_loop(cluster: &ThreeNodes, seconds: u64) {
    let stats = load(cluster, Clients { count: CLOSED_LOOP_CLIENTS, every: None, waits: false }, seconds).await;
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    println!(
        "{CLOSED_LOOP_CLIENTS} closed-loop clients: {} writes/s, p99 {:.0?}; {} rejected, {} failed (target: none)",
        count(&stats.done) / seconds,
        stats.quantile(false, 0.99),
        count(&stats.refused),
        count(&stats.failed),
    );
}

async fn overload(cluster: &ThreeNodes, short: u64, long: u64) {
    let memory = || cluster.nodes.pids().map(resident).sum::<u64>() >> 20;
    for (paced, waits) in [(true, true), (true, false), (false, false)] {
        let before = peak(cluster, short).await;
        let min = memory();
        let max = Arc::new(AtomicU64::new(0));
        let every = Duration::from_secs_f64(CONNECTIONS.1 as f64 / (3.0 * before));
        let watch = async {
            loop {
                max.fetch_max(memory(), Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        let clients = Clients { count: CONNECTIONS.1, every: paced.then_some(every), waits };
        let stats = tokio::select! {
            stats = load(cluster, clients, long) => stats,
            () = watch => return,
        };
        // Peak throughput drifts, so average the measurements before and after.
        let after = peak(cluster, short).await;
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64 / long as f64;
        let done = count(&stats.done);
        let refused = count(&stats.refused);
        let failed = count(&stats.failed);
        let wanted = if paced {
            format!("{:.0} writes/s, three times the peak", 3.0 * before)
        } else {
            "unpaced writes".to_owned()
        };
        println!(
            "{} clients send {wanted} (peak {before:.0} before, {after:.0} after) for {long} s and {}:",
            CONNECTIONS.1,
            if waits { "honour Retry-After" } else { "ignore Retry-After" },
        );
        println!(
            "  {done:.0} writes/s, {:.2} of peak (target: {}), p99 {:.0?}; {refused:.0} refused, 99 % of them \
             within {:.1?} (target: {:?}); {failed:.1} failed",
            2.0 * done / (before + after),
            TARGETS.1,
            stats.quantile(false, 0.99),
            stats.quantile(true, 0.99),
            TARGETS.2,
        );
        println!("  memory of all nodes: {min} MiB before, at most {} MiB meanwhile", max.load(Ordering::Relaxed));
    }
}
