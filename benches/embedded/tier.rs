//! Measures the cache and regional tier against moka, Redis and a cluster without WAN delay: `scripts/bench tier`.
//!
//! Six nodes in two regions run in this process, on RocksDB and loopback TCP. The two sides of each comparison run in
//! alternating rounds, so that a change in the machine's speed affects both. See `docs/performance.md`.

use std::hint::black_box;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate::kv::admin::{FaultKind, FaultRequest};
use quorate::node::NodeConfig;
use quorate::{BucketHandle, Bytes, Level, NearCache, Node};
use serde_json::json;

use crate::launch::{Launcher, free_ports};
use crate::{Result, load, process};

/// The region of each node.
const REGIONS: [&str; 6] = ["eu", "eu", "eu", "us", "us", "us"];
const KEYS: usize = 1000;
const VALUE_BYTES: usize = 100;
const CACHE_BYTES: u64 = 64 << 20;
const LOOKUP_ROUND: Duration = Duration::from_millis(200);
const WAN_ROUND: Duration = Duration::from_secs(2);
const WAN_ROUND_TRIP: Duration = Duration::from_millis(80);
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(quick: bool) -> Result<()> {
    let rounds = if quick { 1 } else { 7 };
    let rows = Box::pin(measure(rounds)).await?;
    println!("| Operation | Time | Baseline | Time | Ratio | Target |\n|---|---|---|---|---|---|");
    for row in &rows {
        let Row { name, baseline, times: [ours, theirs], max_ratio } = row;
        let verdict = if row.is_met() { "met" } else { "MISSED" };
        println!(
            "| {name} | {ours:.1?} | {baseline} | {theirs:.1?} | {:.3} | at most {max_ratio}: {verdict} |",
            row.ratio()
        );
    }
    if rows.iter().all(Row::is_met) { Ok(()) } else { Err("an operation missed its target".into()) }
}

struct Row {
    name: &'static str,
    baseline: &'static str,
    /// The operation's time, then the baseline's.
    times: [Duration; 2],
    max_ratio: f64,
}

impl Row {
    fn ratio(&self) -> f64 {
        self.times[0].div_duration_f64(self.times[1])
    }

    fn is_met(&self) -> bool {
        self.ratio() <= self.max_ratio
    }
}

async fn measure(rounds: usize) -> Result<Vec<Row>> {
    let dir = process::scratch()?;
    let mut redis = Redis::start(dir.path())?;
    let launcher = Launcher::new(REGIONS.len(), NodeConfig::default())?;
    let nodes = start_nodes(&launcher).await?;
    let keys = (0..KEYS).map(|number| format!("key-{number:08}")).collect();
    let workload = Workload { keys, value: load::value(VALUE_BYTES).into(), rounds };
    let cache = nodes[0].open_bucket("cache")?.timeout(TIMEOUT);
    cache.configure(json!({"role": "cache", "ttl": "1h"})).await?;
    for key in &workload.keys {
        cache.put(key, workload.value.clone()).await?;
    }
    // A new cache bucket resets near caches until all members have exchanged their status.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut rows = workload.against_moka(&nodes[0], &cache).await?;
    rows.push(workload.against_redis(&cache, &mut redis).await?);
    rows.extend(workload.across_wan(&nodes).await?);
    try_join_all(nodes.iter().map(Node::shutdown)).await?;
    Ok(rows)
}

struct Workload {
    keys: Vec<String>,
    value: Bytes,
    rounds: usize,
}

impl Workload {
    async fn against_moka(&self, node: &Node, cache: &BucketHandle) -> Result<Vec<Row>> {
        let near = NearCache::new(node.clone(), CACHE_BYTES, Duration::from_secs(600));
        let moka = moka::sync::Cache::new(CACHE_BYTES);
        self.keys.iter().for_each(|key| moka.insert(key.clone(), self.value.clone()));
        let times = self.compare(&near.open_bucket("cache")?, |key| Ok(moka.get(key))).await?;
        assert_eq!(near.stats().misses, KEYS as u64, "only the warm-up may miss");

        let embedded = self.compare(cache, |key| Ok(moka.get(key))).await?;
        Ok(vec![
            Row { name: "Near-cache hit", baseline: "moka lookup", times, max_ratio: 2.0 },
            Row { name: "Embedded cache hit", baseline: "moka lookup", times: embedded, max_ratio: 1.3 },
        ])
    }

    async fn against_redis(&self, cache: &BucketHandle, redis: &mut Redis) -> Result<Row> {
        self.keys.iter().try_for_each(|key| redis.set(key, &self.value))?;
        let times = self.compare(cache, |key| redis.get(key).map(Some)).await?;
        Ok(Row { name: "Embedded cache hit", baseline: "Redis GET", times, max_ratio: 0.1 })
    }

    /// Returns the time per lookup of `bucket` and `baseline`, each from its median round.
    async fn compare(
        &self,
        bucket: &BucketHandle,
        mut baseline: impl FnMut(&str) -> Result<Option<Bytes>>,
    ) -> Result<[Duration; 2]> {
        for key in &self.keys {
            assert_eq!(bucket.get(key).await?, baseline(key)?);
        }
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..self.rounds {
            ours.push(self.time_lookups(async |key| Ok(bucket.get(key).await?)).await?);
            theirs.push(self.time_lookups(async |key| baseline(key)).await?);
        }
        Ok([percentile(ours, 50), percentile(theirs, 50)])
    }

    async fn time_lookups(&self, mut get: impl AsyncFnMut(&str) -> Result<Option<Bytes>>) -> Result<Duration> {
        let began = Instant::now();
        let mut lookups = 0;
        while began.elapsed() < LOOKUP_ROUND {
            for key in &self.keys {
                black_box(get(key).await?).ok_or("a cached key is missing")?;
                lookups += 1;
            }
        }
        Ok(began.elapsed() / lookups)
    }

    /// Alternates writes and reads through the `eu` nodes, pausing so that the WAN rather than the CPU is under test.
    async fn across_wan(&self, nodes: &[Node]) -> Result<[Row; 2]> {
        let open = |node: &Node| Ok(node.open_bucket("store")?.level(Level::LocalQuorum).timeout(TIMEOUT));
        let stores = nodes[..3].iter().map(open).collect::<Result<Vec<_>>>()?;
        stores[0].configure(json!({"blind_writes": "overwrite"})).await?;
        let mut writes = [Vec::new(), Vec::new()];
        let mut reads = [Vec::new(), Vec::new()];
        let mut requests = self.keys.iter().cycle().zip(stores.iter().cycle());
        for side in [0, 1].repeat(self.rounds) {
            let round_trip = [WAN_ROUND_TRIP, Duration::ZERO][side];
            set_wan(nodes, round_trip)?;
            let global = time(stores[0].level(Level::All).put("probe", "")).await?;
            assert!(global >= round_trip, "the WAN delay has no effect");
            let began = Instant::now();
            for (key, store) in requests.by_ref().take_while(|_| began.elapsed() < WAN_ROUND) {
                writes[side].push(time(store.put(key, self.value.clone())).await?);
                reads[side].push(time(store.get(key)).await?);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
        eprintln!("{} writes and as many reads with the WAN, {} without", writes[0].len(), writes[1].len());
        let samples = [("`local_quorum` write p99, 80 ms WAN", writes), ("`local_quorum` read p99, 80 ms WAN", reads)];
        Ok(samples.map(|(name, sides)| Row {
            name,
            baseline: "No WAN",
            times: sides.map(|times| percentile(times, 99)),
            max_ratio: 1.2,
        }))
    }
}

async fn time<T, E>(operation: impl Future<Output = Result<T, E>>) -> Result<Duration, E> {
    let began = Instant::now();
    operation.await.map(|_| began.elapsed())
}

fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times[times.len() * percent / 100]
}

async fn start_nodes(launcher: &Launcher) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for (index, region) in REGIONS.into_iter().enumerate() {
        nodes.push(launcher.node(index)?.region(region).link_faults().start().await?);
    }
    try_join_all(nodes.iter().map(Node::wait_until_ready)).await?;
    Ok(nodes)
}

fn set_wan(nodes: &[Node], round_trip: Duration) -> Result<()> {
    let (eu, us) = nodes.split_at(3);
    let ms = Some(i64::try_from(round_trip.as_millis() / 2)?);
    for node in eu {
        for peer in us.iter().map(|peer| Some(peer.config().node.name.clone())) {
            node.set_fault(FaultRequest { peer, ms, ..FaultRequest::new(FaultKind::Slow) })?;
        }
    }
    Ok(())
}

/// A Redis server without persistence, and a blocking connection that adds no client library overhead.
struct Redis {
    socket: TcpStream,
    _server: KillOnDrop,
}

impl Redis {
    fn start(dir: &Path) -> Result<Self> {
        let port = free_ports(1)?[0];
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]).current_dir(dir);
        let child = command.stdout(Stdio::null()).spawn();
        let server = KillOnDrop(child.map_err(|error| format!("cannot start redis-server: {error}"))?);
        let connect = |_| {
            std::thread::sleep(Duration::from_millis(100));
            TcpStream::connect(("127.0.0.1", port)).ok()
        };
        let socket = (0..100).find_map(connect).ok_or("redis-server did not start listening")?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { socket, _server: server })
    }

    fn set(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let value = std::str::from_utf8(value)?;
        let request = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len());
        self.call(&request, "+OK\r\n".len()).map(drop)
    }

    fn get(&mut self, key: &str) -> Result<Bytes> {
        let header = "$\r\n".len() + VALUE_BYTES.ilog10() as usize + 1;
        let reply = self.call(&format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()), header + VALUE_BYTES + 2)?;
        Ok(reply.slice(header..header + VALUE_BYTES))
    }

    fn call(&mut self, request: &str, reply_bytes: usize) -> Result<Bytes> {
        let mut reply = vec![0; reply_bytes];
        self.socket.write_all(request.as_bytes())?;
        self.socket.read_exact(&mut reply)?;
        Ok(reply.into())
    }
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
