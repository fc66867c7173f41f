//! Three nodes of either system, and the runs of `quorate-ycsb` (see `benches/ycsb`) against them.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::sleep;

use crate::load::CONNECTIONS;
use crate::measurement::Measurement;
use crate::nodes::Nodes;
use crate::options::Options;
use crate::page_cache::PageCache;
use crate::{Result, launch};

const GENERATOR: &str = "quorate-ycsb";
const READY_DEADLINE: Duration = Duration::from_secs(300);
/// More requests in flight make loading cheaper.
const LOADING_CLIENTS: u64 = 4 * CONNECTIONS;
const LOADING_LIMIT: Duration = Duration::from_secs(600);
/// A window of a warm-up is steady if it fails to exceed the best rate by this factor, and the JIT compilers are quiet.
const IMPROVEMENT: f64 = 1.03;
/// The share of a core below which the JIT compilers of all nodes together are quiet.
const QUIET_JIT: f64 = 0.1;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum System {
    Quorate,
    Cassandra,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::Cassandra => "Cassandra",
        }
    }

    /// Returns the arguments that give a node a durability.
    fn arguments(self, durability: Durability) -> &'static str {
        match (self, durability) {
            (Self::Quorate, Durability::Os) => "node.durability=os",
            (Self::Quorate, Durability::Flush) => "node.durability=flush",
            (Self::Cassandra, Durability::Os) => {
                "-Dcassandra.settings.commitlog_sync=periodic -Dcassandra.settings.commitlog_sync_period=10s"
            }
            (Self::Cassandra, Durability::Flush) => "-Dcassandra.settings.commitlog_sync=batch",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Durability {
    Os,
    Flush,
}

impl Durability {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Os => "no flush",
            Self::Flush => "flush",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Workload {
    A,
    B,
    C,
    CompareAndSet,
    Increment,
    Newest,
    Indexed,
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::A => "YCSB A",
            Self::B => "YCSB B",
            Self::C => "YCSB C",
            Self::CompareAndSet => "Compare-and-set",
            Self::Increment => "Increment",
            Self::Newest => "Newest 20 of a room",
            Self::Indexed => "20 orders of a customer",
        }
    }

    fn arguments(self, time: Duration) -> String {
        let name = match self {
            Self::A => "a",
            Self::B => "b",
            Self::C => "c",
            Self::CompareAndSet => "cas",
            Self::Increment => "counter",
            Self::Newest => "newest",
            Self::Indexed => "indexed",
        };
        format!("-workload {name} -time {}ms", time.as_millis())
    }
}

/// One request, with all its attempts.
pub(super) struct Sample {
    /// The time from the start of the run until the request was due.
    pub(super) start: Duration,
    latency: Duration,
    errors: u64,
}

impl Sample {
    fn parse(line: &str) -> Result<Self> {
        let numbers = line.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>();
        let Ok(&[start, latency, errors]) = numbers.as_deref() else {
            return Err(format!("{GENERATOR} printed {line:?}").into());
        };
        Ok(Self { start: Duration::from_micros(start), latency: Duration::from_micros(latency), errors })
    }
}

pub(super) fn total<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Measurement {
    let mut total = Measurement::default();
    for sample in samples {
        total.latencies.push(sample.latency);
        total.errors += sample.errors;
        total.elapsed = total.elapsed.max(sample.start + sample.latency);
    }
    total
}

pub(super) struct Outcome {
    pub(super) total: Measurement,
    /// The part of the CPU time that JIT compilers used.
    pub(super) jit_seconds: f64,
    pub(super) peak_resident_mib: f64,
}

pub(super) struct Subject {
    pub(super) system: System,
    nodes: Nodes,
    /// The generator's arguments that describe the cluster.
    addresses: String,
    pub(super) keys: u64,
}

impl Subject {
    /// Starts the nodes at the weaker durability.
    pub(super) async fn start(system: System, options: &Options, keys: u64) -> Result<Self> {
        let durability = system.arguments(Durability::Os);
        let (nodes, addresses) = match system {
            System::Cassandra => {
                let (nodes, addresses) = launch::cassandra(&cassandra_jars()?, durability, options.first_port)?;
                (nodes, format!("-system cassandra -nodes {addresses}"))
            }
            System::Quorate => {
                let settings = [&options.settings[..], &[durability.into()]].concat();
                let mut plan = launch::quorate(options.quorate(), 3, &settings, options.first_port)?;
                let redis = plan.add_redis_listeners(options.first_port)?;
                let http: Vec<_> = plan.quorate_ports.iter().map(|[port, ..]| format!("127.0.0.1:{port}")).collect();
                let nodes = Nodes::start(&plan.program, &plan.nodes, &[])?;
                (nodes, format!("-system quorate -nodes {redis} -http {}", http.join(",")))
            }
        };
        let mut subject = Self { system, nodes, addresses, keys };
        subject.wait_until_ready().await?;
        Ok(subject)
    }

    /// Runs one of the generator's loads until its end or the time limit, and returns the number of writes.
    pub(super) async fn load(&mut self, name: &str) -> Result<u64> {
        let arguments = format!("-workload {name} -time {}s -clients {LOADING_CLIENTS}", LOADING_LIMIT.as_secs());
        let loading = self.measure_usage(&arguments).await?;
        eprintln!("loaded {} keys into {}: {loading}", loading.latencies.len(), self.system.name());
        self.nodes.settle().await;
        Ok(loading.latencies.len() as u64)
    }

    /// Restarts the nodes on their data, at the stronger durability.
    pub(super) async fn require_flushes(&mut self) -> Result<()> {
        let [old, new] = [Durability::Os, Durability::Flush].map(|durability| self.system.arguments(durability));
        self.nodes.restart_all_with(old, new).await?;
        self.wait_until_ready().await
    }

    /// Applies a workload until two windows in a row are steady. Returns `false` if it reaches `limit` first.
    pub(super) async fn warm_up(&mut self, workload: Workload, window: Duration, limit: Duration) -> Result<bool> {
        let (mut best, mut steady_windows, started) = (0.0, 0, Instant::now());
        while steady_windows < 2 && started.elapsed() < limit {
            let (jit_before, window_start) = (self.nodes.jit_seconds(), Instant::now());
            let rate = total(&self.generate(&workload.arguments(window), async |_| ()).await?).per_second();
            let jit = (self.nodes.jit_seconds() - jit_before) / window_start.elapsed().as_secs_f64();
            eprintln!("warming up {} with {}: {rate:.0}/s, JIT on {jit:.2} cores", self.system.name(), workload.name());
            steady_windows = if rate > best * IMPROVEMENT || jit > QUIET_JIT { 0 } else { steady_windows + 1 };
            best = rate.max(best);
        }
        self.nodes.settle().await;
        Ok(steady_windows == 2)
    }

    pub(super) async fn measure(&mut self, workload: Workload, time: Duration) -> Result<Outcome> {
        self.nodes.prepare(PageCache::Warm)?;
        let jit_before = self.nodes.jit_seconds();
        let total = self.measure_usage(&workload.arguments(time)).await?;
        let jit_seconds = self.nodes.jit_seconds() - jit_before;
        Ok(Outcome { total, jit_seconds, peak_resident_mib: self.nodes.peak_resident_mib()? })
    }

    /// Applies workload A at a fixed rate, and kills the last node during the run.
    pub(super) async fn run_with_kill(&mut self, rate: u32, after: Duration, time: Duration) -> Result<Vec<Sample>> {
        self.nodes.prepare(PageCache::Warm)?;
        // Other workloads have displaced this one from the nodes' caches.
        self.generate(&Workload::A.arguments(after / 2), async |_| ()).await?;
        self.nodes.settle().await;
        let kill = async |nodes: &mut Nodes| {
            sleep(after).await;
            nodes.kill(2);
        };
        let samples = self.generate(&format!("{} -rate {rate}", Workload::A.arguments(time)), kill).await;
        (0..2).for_each(|node| self.nodes.kill(node));
        samples
    }

    async fn measure_usage(&mut self, arguments: &str) -> Result<Measurement> {
        let before = self.nodes.usage()?;
        let measurement = self.generate(arguments, async |_| ()).await.map(|samples| total(&samples));
        self.nodes.add_usage(before, measurement).await
    }

    /// Runs the generator, and `meanwhile` from the moment when its load starts.
    async fn generate(&mut self, arguments: &str, meanwhile: impl AsyncFnOnce(&mut Nodes)) -> Result<Vec<Sample>> {
        let mut child = self.generator(arguments).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::with_capacity(1 << 16, child.stdout.take().ok_or("no pipe")?).lines();
        if lines.next_line().await?.is_some() {
            meanwhile(&mut self.nodes).await;
        }
        let mut samples = Vec::new();
        while let Some(line) = lines.next_line().await? {
            samples.push(Sample::parse(&line)?);
        }
        self.nodes.check_running()?;
        if child.wait().await?.success() { Ok(samples) } else { Err(format!("{GENERATOR} {arguments} failed").into()) }
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        let started = Instant::now();
        loop {
            sleep(Duration::from_secs(1)).await;
            self.nodes.check_running()?;
            let output = self.generator("-workload prepare").output().await;
            let output = output.map_err(|error| format!("cannot run {GENERATOR}: {error}"))?;
            if output.status.success() {
                eprintln!("{} is ready after {} s", self.system.name(), started.elapsed().as_secs());
                return Ok(());
            }
            if started.elapsed() > READY_DEADLINE {
                let reason = String::from_utf8_lossy(&output.stderr);
                return Err(format!("the cluster was not ready within {READY_DEADLINE:?}: {reason}").into());
            }
        }
    }

    fn generator(&self, arguments: &str) -> Command {
        let arguments = format!("{} -keys {} -clients {CONNECTIONS} {arguments}", self.addresses, self.keys);
        let mut command = Command::new(GENERATOR);
        command.args(arguments.split(' ')).kill_on_drop(true);
        command
    }
}

/// Returns the files of Cassandra and its dependencies, which `scripts/bench` has fetched.
fn cassandra_jars() -> Result<Vec<PathBuf>> {
    let directory = std::env::var_os("CASSANDRA_JARS").ok_or("CASSANDRA_JARS is not set; use scripts/bench")?;
    let entries = std::fs::read_dir(std::path::absolute(directory)?)?;
    Ok(entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?)
}

pub(super) fn cassandra_version() -> Result<String> {
    let jars = cassandra_jars()?;
    let version = jars.iter().find_map(|jar| jar.file_stem()?.to_str()?.strip_prefix("cassandra-all-"));
    Ok(version.ok_or("CASSANDRA_JARS has no cassandra-all")?.to_owned())
}
