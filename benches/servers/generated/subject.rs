//! Three nodes of one system, and the runs of `benches/generator` against them.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use tokio::process::Command;
use tokio::time::sleep;

use crate::client::Protocol;
use crate::load::CONNECTIONS;
use crate::measurement::Measurement;
use crate::nodes::Nodes;
use crate::options::Options;
use crate::report::{self, number};
use crate::{Result, launch};

const GENERATOR: &str = "quorate-generator";
const READY_DEADLINE: Duration = Duration::from_secs(300);
/// More requests in flight make loading cheaper.
const LOADING_CLIENTS: u64 = 4 * CONNECTIONS;
const LOADING_LIMIT: Duration = Duration::from_secs(600);
/// A window of a warm-up is steady if it fails to exceed the best rate by this factor, and the JIT compilers are quiet.
const IMPROVEMENT: f64 = 1.03;
/// The share of a core below which the JIT compilers of all nodes together are quiet.
const QUIET_JIT: f64 = 0.1;
const WARM_UP_WINDOW: Duration = Duration::from_secs(5);
/// On two cores, Cassandra's JIT compilers stay busy for several minutes.
const WARM_UP_LIMIT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum System {
    Quorate,
    Etcd,
    Cassandra,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::Etcd => "etcd",
            Self::Cassandra => "Cassandra",
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Workload {
    Update,
    UpdateAtFixedRate,
    Insert,
    Newest,
    Indexed,
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Update => "Read, then write",
            Self::UpdateAtFixedRate => "The same at 500 a second",
            Self::Insert => "Write new keys",
            Self::Newest => "Newest 20 of a room",
            Self::Indexed => "20 orders of a customer",
        }
    }

    fn arguments(self, time: Duration) -> String {
        let name = match self {
            Self::Update => "update",
            Self::UpdateAtFixedRate => "update -rate 500",
            Self::Insert => "insert",
            Self::Newest => "newest",
            Self::Indexed => "indexed",
        };
        format!("-workload {name} -time {}ms", time.as_millis())
    }
}

pub(super) struct Subject {
    pub(super) system: System,
    nodes: Nodes,
    /// The generator's arguments that describe the cluster and its data.
    arguments: String,
}

impl Subject {
    /// Starts nodes that flush each write before they acknowledge it. `settings` are for Quorate.
    pub(super) async fn start(system: System, options: &Options, settings: &[String], keys: u64) -> Result<Self> {
        let on_loopback = |ports: &[u16]| ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>();
        let (nodes, addresses) = match system {
            System::Cassandra => launch::cassandra(&cassandra_jars()?, options.first_port)?,
            System::Etcd => {
                let plan = launch::etcd(Protocol::EtcdGrpc, options.first_port)?;
                (Nodes::start(&plan.program, &plan.nodes, &[])?, on_loopback(&plan.entry_ports).join(","))
            }
            System::Quorate => {
                let plan = launch::quorate(options.quorate(), 3, settings, options.first_port)?;
                let ports: Vec<_> = plan.quorate_ports.iter().map(|[client, ..]| *client).collect();
                (Nodes::start(&plan.program, &plan.nodes, &[])?, on_loopback(&ports).join(","))
            }
        };

        let arguments = format!("-system {} -nodes {addresses} -keys {keys}", system.name().to_lowercase());
        let mut subject = Self { system, nodes, arguments };
        subject.wait_until_ready().await?;
        Ok(subject)
    }

    /// Returns the system's name and version, and the most memory that a node has used.
    pub(super) fn describe(&self) -> Result<String> {
        let version = match self.system {
            System::Quorate => String::new(),
            System::Etcd => format!(" {}", report::version("etcd".as_ref())?),
            System::Cassandra => format!(" {}", cassandra_version()?),
        };
        Ok(format!(
            "{}{version} peaked at {} MiB per node",
            self.system.name(),
            number(self.nodes.peak_resident_mib()?)
        ))
    }

    /// Runs one of the generator's loads to its end.
    pub(super) async fn load(&mut self, name: &str) -> Result<()> {
        let arguments = format!("-workload {name} -time {}s -clients {LOADING_CLIENTS}", LOADING_LIMIT.as_secs());
        let loading = self.measure_usage(&arguments).await?;
        if loading.elapsed >= LOADING_LIMIT {
            return Err(format!("loading {} took over {LOADING_LIMIT:?}; lower --keys", self.system.name()).into());
        }

        eprintln!("loaded {} keys into {}: {loading}", loading.latencies.len(), self.system.name());
        self.nodes.settle().await;
        Ok(())
    }

    /// Applies a workload until two windows in a row are steady. Only Cassandra needs more than one window.
    pub(super) async fn warm_up(&mut self, workload: Workload) -> Result<()> {
        let started = Instant::now();
        let mut best = 0.0;
        let mut steady_windows = 0;
        while steady_windows < 2 {
            if started.elapsed() > WARM_UP_LIMIT {
                return Err(format!("{} is not steady after {WARM_UP_LIMIT:?}", self.system.name()).into());
            }

            let jit_before = self.nodes.jit_seconds();
            let window = self.generate(&workload.arguments(WARM_UP_WINDOW)).await?;
            let jit = (self.nodes.jit_seconds() - jit_before) / window.elapsed.as_secs_f64();
            let rate = window.per_second();
            eprintln!("warming up {} with {}: {rate:.0}/s, JIT on {jit:.2} cores", self.system.name(), workload.name());
            if self.system != System::Cassandra {
                break;
            }

            steady_windows = if rate > best * IMPROVEMENT || jit > QUIET_JIT { 0 } else { steady_windows + 1 };
            best = rate.max(best);
        }

        self.nodes.settle().await;
        Ok(())
    }

    pub(super) async fn measure(&mut self, workload: Workload, time: Duration) -> Result<Measurement> {
        self.measure_usage(&workload.arguments(time)).await
    }

    async fn measure_usage(&mut self, arguments: &str) -> Result<Measurement> {
        let before = self.nodes.usage()?;
        let measurement = self.generate(arguments).await;
        self.nodes.add_usage(before, measurement).await
    }

    /// Runs the generator, and adds up the requests that it prints.
    async fn generate(&mut self, arguments: &str) -> Result<Measurement> {
        let output = self.generator(arguments).stdout(Stdio::piped()).spawn()?.wait_with_output().await?;
        self.nodes.check_running()?;
        if !output.status.success() {
            return Err(format!("{GENERATOR} {arguments} failed").into());
        }

        let mut total = Measurement::default();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let numbers = line.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>();
            let Ok(&[start, latency, errors]) = numbers.as_deref() else {
                return Err(format!("{GENERATOR} printed {line:?}").into());
            };
            total.latencies.push(Duration::from_micros(latency));
            total.errors += errors;
            total.elapsed = total.elapsed.max(Duration::from_micros(start + latency));
        }
        Ok(total)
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
        let arguments = format!("{} -clients {CONNECTIONS} {arguments}", self.arguments);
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

fn cassandra_version() -> Result<String> {
    let jars = cassandra_jars()?;
    let version = jars.iter().find_map(|jar| jar.file_stem()?.to_str()?.strip_prefix("cassandra-all-"));
    Ok(version.ok_or("CASSANDRA_JARS has no cassandra-all")?.to_owned())
}
