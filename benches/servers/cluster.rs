//! Running server processes, and the resources that they use under a load.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::client::{self, Client, Protocol};
use crate::launch::Plan;
use crate::load::{self, Generator, Load};
use crate::measurement::Measurement;
use crate::{Result, process};

const READY_DEADLINE: Duration = Duration::from_secs(30);
const IDLE_DEADLINE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Share of a core below which a node counts as idle.
const IDLE_CPU: f64 = 0.05;

/// A server process. Dropping it kills the process and removes its data.
struct Server {
    /// `None` while a benchmark keeps the node down.
    child: Option<Child>,
    arguments: String,
    dir: TempDir,
}

impl Server {
    fn spawn(program: &Path, arguments: &str) -> Result<Self> {
        let mut server = Self { child: None, arguments: arguments.into(), dir: process::scratch()? };
        server.start(program)?;
        Ok(server)
    }

    fn start(&mut self, program: &Path) -> Result<()> {
        let log = File::create(self.dir.path().join("log"))?;
        let child = Command::new(program)
            .args(self.arguments.split_whitespace())
            .current_dir(&self.dir)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        self.child = Some(child);
        Ok(())
    }

    fn kill(&mut self) {
        // The group includes the child that Redis forks to rewrite its log.
        if let Some(mut child) = self.child.take()
            && let Ok(None) = child.try_wait()
            && kill_process_group(Pid::from_child(&child), Signal::KILL).is_ok()
        {
            drop(child.wait());
        }
    }

    fn check_running(&mut self) -> Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        let Some(status) = child.try_wait()? else { return Ok(()) };
        let log = fs::read_to_string(self.dir.path().join("log"))?;
        let lines: Vec<_> = log.lines().collect();
        Err(format!("a node stopped ({status}):\n{}", lines[lines.len().saturating_sub(5)..].join("\n")).into())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

pub(crate) struct Cluster {
    program: PathBuf,
    servers: Vec<Server>,
    protocol: Protocol,
    entry_ports: Vec<u16>,
    quorate_ports: Vec<[u16; 3]>,
    generator: Generator,
}

impl Cluster {
    /// Starts the nodes, stores `keys` values and warms up the read path.
    pub(crate) async fn start(plan: Plan, value_size: usize, keys: u64) -> Result<Self> {
        let Plan { program, nodes, protocol, entry_ports, quorate_ports } = plan;
        let servers = nodes.iter().map(|arguments| Server::spawn(&program, arguments)).collect::<Result<_>>()?;
        let generator = Generator::new(value_size);
        let mut cluster = Self { program, servers, protocol, entry_ports, quorate_ports, generator };
        cluster.ready_port().await?;
        let loading = cluster.measure(Load::insert(keys)).await?;
        eprintln!("loaded {keys} keys into {}: {loading}", cluster.program.display());
        cluster.measure(Load::read(Duration::from_millis(300))).await?;
        Ok(cluster)
    }

    /// Applies a load. Its cost includes the background work that it leaves behind, such as compaction.
    pub(crate) async fn measure(&mut self, load: Load) -> Result<Measurement> {
        self.measure_with(async |cluster, port| cluster.generator.run(cluster.protocol, port, load).await).await
    }

    /// Like [`Cluster::measure`], for a load that `apply` generates on the given entry port.
    pub(crate) async fn measure_with(
        &mut self,
        apply: impl AsyncFnOnce(&Self, u16) -> Result<Measurement>,
    ) -> Result<Measurement> {
        let port = self.entry_port().await?;
        let (cpu_before, disk_before) = (self.cpu_seconds(), self.disk_bytes()?);
        let result = apply(self, port).await;
        self.check_running()?;
        let measurement = result?;
        self.wait_until_idle((measurement.elapsed / 10).clamp(POLL_INTERVAL, POLL_INTERVAL * 5)).await;
        let (cpu_seconds, disk_bytes) = (self.cpu_seconds() - cpu_before, self.disk_bytes()? - disk_before);
        Ok(Measurement { cpu_seconds, disk_bytes, ..measurement })
    }

    /// Applies a load and returns only the client's part of the measurement, without waiting for background work.
    pub(crate) async fn apply(&mut self, load: Load) -> Result<Measurement> {
        let port = self.entry_port().await?;
        let result = self.generator.run(self.protocol, port, load).await;
        self.check_running()?;
        result
    }

    /// Starts a further node with an empty directory.
    pub(crate) fn add_node(&mut self, arguments: &str) -> Result<()> {
        self.servers.push(Server::spawn(&self.program, arguments)?);
        Ok(())
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.servers[node].kill();
    }

    /// Starts a killed node on its old data.
    pub(crate) fn restart(&mut self, node: usize) -> Result<()> {
        self.servers[node].start(&self.program)
    }

    /// Returns a metric of some Quorate nodes, summed over the nodes and its labels.
    pub(crate) async fn metric(&self, nodes: Range<usize>, name: &str) -> Result<f64> {
        let mut sum = 0.0;
        for [_, admin_port, _] in &self.quorate_ports[nodes] {
            sum += client::metric(*admin_port, name).await?;
        }
        Ok(sum)
    }

    /// Checks that a Quorate node can serve the first `keys` keys at level `one`, without repair.
    pub(crate) async fn read_all_from(&self, node: usize, keys: u64, value_size: usize) -> Result<()> {
        let mut client = Client::connect(self.protocol, self.quorate_ports[node][0]).await?;
        for index in 0..keys {
            client.get(&format!("{}?r=one&repair=off", load::key(index)), value_size).await?;
        }
        Ok(())
    }

    /// Returns the highest resident memory that any node has reached.
    pub(crate) fn peak_resident_mib(&self) -> Result<f64> {
        Ok(self.counters("status", "VmHWM:")?.into_iter().fold(0, u64::max) as f64 / 1024.0)
    }

    async fn entry_port(&mut self) -> Result<u16> {
        // Only etcd has several candidates, because its leader can change.
        if let [only] = self.entry_ports[..] { Ok(only) } else { self.ready_port().await }
    }

    async fn ready_port(&mut self) -> Result<u16> {
        let (started, mut reason) = (Instant::now(), "no response".to_owned());
        while started.elapsed() < READY_DEADLINE {
            self.check_running()?;
            for &port in &self.entry_ports {
                match timeout(READY_DEADLINE / 6, client::check_ready(self.protocol, port)).await {
                    Ok(Ok(())) => return Ok(port),
                    Ok(Err(error)) => reason = error.to_string(),
                    Err(_) => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("the cluster was not ready within {READY_DEADLINE:?}: {reason}").into())
    }

    async fn wait_until_idle(&self, quiet_period: Duration) {
        let started = Instant::now();
        while started.elapsed() < IDLE_DEADLINE {
            let before = self.cpu_seconds();
            sleep(quiet_period).await;
            if self.cpu_seconds() - before < IDLE_CPU * self.servers.len() as f64 * quiet_period.as_secs_f64() {
                return;
            }
        }
        eprintln!("warning: the nodes are still busy {IDLE_DEADLINE:?} after the load; further work is not counted");
    }

    fn check_running(&mut self) -> Result<()> {
        self.servers.iter_mut().try_for_each(Server::check_running)
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().filter_map(|server| server.child.as_ref().map(Child::id))
    }

    fn cpu_seconds(&self) -> f64 {
        self.pids().map(process::cpu_seconds_with_children).sum()
    }

    fn disk_bytes(&self) -> Result<u64> {
        Ok(self.counters("io", "write_bytes:")?.iter().sum())
    }

    fn counters(&self, file: &str, label: &str) -> Result<Vec<u64>> {
        let missing = |pid| format!("cannot read {label:?} in /proc/{pid}/{file}").into();
        self.pids().map(|pid| process::counter(pid, file, label).ok_or_else(|| missing(pid))).collect()
    }
}
