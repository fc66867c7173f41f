//! Server processes, and the resources that they use under a load.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::measurement::Measurement;
use crate::{Result, process};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(90);
const IDLE_DEADLINE: Duration = Duration::from_secs(20);
/// Share of a core below which a node counts as idle.
pub(crate) const IDLE_CPU: f64 = 0.05;

/// A server process. Dropping it kills the process and removes its data.
struct Server {
    /// `None` while a benchmark keeps the node down.
    child: Option<Child>,
    arguments: String,
    /// The number of async threads, if not the default.
    threads: Option<usize>,
    dir: TempDir,
}

impl Server {
    fn spawn(program: &Path, arguments: &str, files: &[(&str, String)], threads: Option<usize>) -> Result<Self> {
        let mut server = Self { child: None, arguments: arguments.into(), threads, dir: process::scratch()? };
        for (name, text) in files {
            fs::write(server.dir.path().join(name), text)?;
        }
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
            .envs(self.threads.map(|threads| ("TOKIO_WORKER_THREADS", threads.to_string())))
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

/// The resources that all nodes have used since they started.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    cpu_seconds: f64,
    bytes_written: u64,
}

pub(crate) struct Nodes {
    program: PathBuf,
    servers: Vec<Server>,
}

impl Nodes {
    /// Starts a node for each list of arguments, in a directory with `files`, which are names and contents.
    pub(crate) fn start(program: &Path, nodes: &[String], files: &[(&str, String)]) -> Result<Self> {
        Self::start_with_threads(program, nodes, files, None)
    }

    /// Like [`Nodes::start`], with a number of async threads for each Quorate node.
    pub(crate) fn start_with_threads(
        program: &Path,
        nodes: &[String],
        files: &[(&str, String)],
        threads: Option<usize>,
    ) -> Result<Self> {
        let servers =
            nodes.iter().map(|arguments| Server::spawn(program, arguments, files, threads)).collect::<Result<_>>()?;
        Ok(Self { program: program.into(), servers })
    }

    /// Starts a further node with an empty directory.
    pub(crate) fn add(&mut self, arguments: &str) -> Result<()> {
        self.servers.push(Server::spawn(&self.program, arguments, &[], None)?);
        Ok(())
    }

    /// Kills the nodes after the first `count`, and removes their data.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.servers.truncate(count);
    }

    /// Returns a node's working directory.
    pub(crate) fn dir(&self, node: usize) -> &Path {
        self.servers[node].dir.path()
    }

    /// Returns a node's process ID, unless it has been killed.
    pub(crate) fn pid(&self, node: usize) -> Option<u32> {
        self.servers[node].child.as_ref().map(Child::id)
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.servers[node].kill();
    }

    /// Starts a killed node on its old data.
    pub(crate) fn restart(&mut self, node: usize) -> Result<()> {
        self.servers[node].start(&self.program)
    }

    /// Shuts all nodes down cleanly.
    pub(crate) async fn stop_all(&mut self) -> Result<()> {
        // A node that has already stopped needs no signal.
        for child in self.servers.iter_mut().filter_map(|server| server.child.as_mut()) {
            if child.try_wait()?.is_none() {
                kill_process_group(Pid::from_child(child), Signal::TERM)?;
            }
        }
        let started = Instant::now();
        for server in &mut self.servers {
            while server.child.is_some() && server.check_running().is_ok() && started.elapsed() < SHUTDOWN_DEADLINE {
                sleep(POLL_INTERVAL).await;
            }
            server.kill();
        }
        Ok(())
    }

    pub(crate) fn check_running(&mut self) -> Result<()> {
        self.servers.iter_mut().try_for_each(Server::check_running)
    }

    pub(crate) fn usage(&self) -> Result<Usage> {
        let bytes_written = self.counters("io", "write_bytes:")?.iter().sum();
        Ok(Usage { cpu_seconds: self.cpu_seconds(), bytes_written })
    }

    /// Waits for the background work that a load left behind, and adds the usage since `before` to its measurement.
    pub(crate) async fn add_usage(&mut self, before: Usage, load: Result<Measurement>) -> Result<Measurement> {
        self.check_running()?;
        let measurement = load?;
        self.wait_until_idle((measurement.elapsed / 10).clamp(POLL_INTERVAL, POLL_INTERVAL * 5), IDLE_DEADLINE).await;
        let after = self.usage()?;
        Ok(Measurement {
            cpu_seconds: after.cpu_seconds - before.cpu_seconds,
            bytes_written: after.bytes_written - before.bytes_written,
            ..measurement
        })
    }

    /// Waits for the compaction that follows a bulk load, and until the disk has all unflushed data. That includes
    /// the files of builds and earlier runs, which would otherwise stall the flushes in a measurement.
    pub(crate) async fn settle(&self) {
        self.wait_until_idle(Duration::from_secs(1), Duration::from_secs(60)).await;
        rustix::fs::sync();
    }

    /// Returns the highest resident memory that any node has reached.
    pub(crate) fn peak_resident_mib(&self) -> Result<f64> {
        Ok(self.counters("status", "VmHWM:")?.into_iter().fold(0, u64::max) as f64 / 1024.0)
    }

    /// Returns the CPU time that the JIT compilers of Java nodes have used.
    pub(crate) fn jit_seconds(&self) -> f64 {
        self.pids().map(|pid| process::thread_cpu_seconds(pid, "CompilerThre")).sum()
    }

    async fn wait_until_idle(&self, quiet_period: Duration, deadline: Duration) {
        let started = Instant::now();
        while started.elapsed() < deadline {
            let before = self.cpu_seconds();
            sleep(quiet_period).await;
            if self.cpu_seconds() - before < IDLE_CPU * self.servers.len() as f64 * quiet_period.as_secs_f64() {
                return;
            }
        }
        eprintln!("warning: the nodes are still busy {deadline:?} after the load; further work is not counted");
    }

    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().filter_map(|server| server.child.as_ref().map(Child::id))
    }

    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.pids().map(process::cpu_seconds_with_children).sum()
    }

    fn counters(&self, file: &str, label: &str) -> Result<Vec<u64>> {
        let missing = |pid| format!("cannot read {label:?} in /proc/{pid}/{file}").into();
        self.pids().map(|pid| process::counter(pid, file, label).ok_or_else(|| missing(pid))).collect()
    }
}
