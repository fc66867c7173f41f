//! The node under measurement, which forms a cluster by itself, and its data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::platform::storage::rocks::DIRECTORY;
use tokio::time::sleep;

use super::api::{Api, wait_for};
use super::cpu::CpuTimer;
use super::seed::PARTITIONS;
use crate::nodes::{IDLE_CPU, Nodes};
use crate::{Result, launch};

pub(super) const MEMORY_MIB: u32 = 192;
const SETTINGS: [&str; 5] = [
    // Shorter than the largest clock skew.
    "node.collect.linger=30m",
    // Every write then waits for a job that holds a write thread.
    "node.storage.threads=1",
    "node.scrub.interval=8760h",
    "node.scrub.rate=0B",
    "node.limits.transfer_rate=0B",
];
const QUIET_PERIOD: Duration = Duration::from_millis(500);

pub(super) struct Subject {
    /// The node, followed by any that have joined it.
    pub(super) nodes: Nodes,
    /// The arguments and ports of the node and of two possible joiners.
    pub(super) members: Vec<(String, Api)>,
    pub(super) api: Api,
    pub(super) keys: u64,
}

impl Subject {
    /// Bootstraps an empty cluster, and stops its node.
    pub(super) async fn create(binary: &Path, overrides: &[String], first_port: u16, keys: u64) -> Result<Self> {
        let mut settings = vec![format!("cluster.partitions={PARTITIONS}"), format!("node.memory={MEMORY_MIB}MiB")];
        settings.extend(SETTINGS.map(String::from));
        settings.extend_from_slice(overrides);
        let plan = launch::quorate_with_joiners(binary, 1, 2, &settings, first_port)?;
        let nodes = Nodes::start(&plan.program, &[format!("{} --enable-faults", plan.nodes[0])], &[])?;
        let apis = plan.quorate_ports.iter().map(|&[client_port, admin_port, _]| Api { client_port, admin_port });
        let members: Vec<_> = plan.nodes.into_iter().zip(apis).collect();
        let mut subject = Self { nodes, api: members[0].1, members, keys };
        subject.wait_until_counted(0).await?;
        subject.settle().await?;
        subject.nodes.stop_all().await?;
        Ok(subject)
    }

    /// Returns the time after which a piece of work counts as stuck.
    pub(super) fn limit(&self) -> Duration {
        Duration::from_secs(180) + Duration::from_micros(400 * self.keys)
    }

    pub(super) fn pid(&self, node: usize) -> Result<u32> {
        Ok(self.nodes.pid(node).ok_or("the node is stopped")?)
    }

    pub(super) fn timer(&self) -> Result<CpuTimer> {
        self.pid(0).map(CpuTimer::start)
    }

    pub(super) fn micros_per_key(&self, seconds: f64) -> f64 {
        seconds * 1e6 / self.keys as f64
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.nodes.dir(0).join("quorate-data")
    }

    /// Restarts the node. Returns the CPU seconds until it knows its bucket sizes.
    pub(super) async fn restart(&mut self) -> Result<f64> {
        self.nodes.stop_all().await?;
        self.nodes.restart(0)?;
        self.wait_until_counted(self.keys).await?;
        Ok(CpuTimer::since_launch(self.pid(0)?).seconds())
    }

    /// Restarts the node to reset its metrics, and lets it finish the work that follows a start.
    pub(super) async fn reset(&mut self) -> Result<()> {
        self.restart().await?;
        // Release 0.5.0 would otherwise scan for tombstones during the next measurement.
        self.api.control("collection", "run").await?;
        self.settle().await
    }

    async fn wait_until_counted(&mut self, keys: u64) -> Result<()> {
        wait_for("the count of the keys", self.limit(), async || {
            self.nodes.check_running()?;
            // The listener may not be open yet.
            Ok(self.api.has_counted(keys).await.unwrap_or(false))
        })
        .await
    }

    pub(super) async fn settle(&self) -> Result<()> {
        self.settle_node(0).await
    }

    /// Waits until a node is idle.
    pub(super) async fn settle_node(&self, node: usize) -> Result<()> {
        wait_for("the background work", self.limit(), async || {
            let timer = CpuTimer::start(self.pid(node)?);
            sleep(QUIET_PERIOD).await;
            let is_quiet = timer.seconds() < IDLE_CPU * QUIET_PERIOD.as_secs_f64();
            Ok(is_quiet && self.members[node].1.metric("store_compactions_running").await? == 0.0)
        })
        .await
    }

    /// Runs `work` after a reset, and then undoes it: removes any joiners, and restores the store from hard links.
    pub(super) async fn run_and_undo(&mut self, work: impl AsyncFnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.nodes.stop_all().await?;
        let store = self.data_dir().join(DIRECTORY);
        let saved = self.nodes.dir(0).join("saved");
        fs::create_dir(&saved)?;
        for file in fs::read_dir(&store)? {
            let name = PathBuf::from(file?.file_name());
            if name.extension().is_some_and(|extension| extension == "sst") {
                fs::hard_link(store.join(&name), saved.join(&name))?;
            } else {
                fs::copy(store.join(&name), saved.join(&name))?;
            }
        }
        let result = match self.reset().await {
            Ok(()) => work(self).await,
            failed => failed,
        };
        let result = self.nodes.check_running().and(result);
        self.nodes.truncate(1);
        self.nodes.kill(0);
        fs::remove_dir_all(&store)?;
        fs::rename(saved, store)?;
        result
    }
}
