//! A cluster that the lab starts in its own process to measure one setting.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join, try_join_all};

use super::error::LabError;
use super::measure::{Target, sleep_until};
use super::network::{Network, PausableClock, ShapedTransport};
use super::platform::Platform;
use super::spec::{Fault, FaultKind, Kind, NodeIndex, Replicas, Spec};
use crate::dynamo::cluster::JoinState;
use crate::dynamo::replica::Reserve;
use crate::kv::Kv;
use crate::node::{ClusterConfig, Config, Node, NodeConfig};
use crate::platform::env::Env;
use crate::platform::storage::flush_delay::FlushDelay;
use crate::platform::transport::Transport;
use crate::protocol::types::{Bucket, Mono};

/// Fewer partitions than in production, for a quick bootstrap.
const PARTITIONS: u32 = 64;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Production nodes on a [`Platform`], connected through a [`Network`].
pub(super) struct LabCluster<'a, P> {
    platform: P,
    spec: &'a Spec,
    replicas: Replicas,
    env: Env,
    network: Arc<Network>,
    /// `None` while a node is not running.
    nodes: Vec<RefCell<Option<Node>>>,
    flush_delays: Vec<Arc<FlushDelay>>,
}

impl<'a, P: Platform> LabCluster<'a, P> {
    pub(super) fn new(platform: P, spec: &'a Spec, replicas: Replicas) -> Result<Self, LabError> {
        let env = platform.env();
        let network = Arc::new(Network::new(spec, platform.addresses(spec.node_count())?, &env));
        let flush_delays = (0..spec.node_count()).map(|_| Arc::default()).collect();
        let nodes = vec![RefCell::default(); spec.node_count()];
        Ok(Self { platform, spec, replicas, env, network, nodes, flush_delays })
    }

    /// Starts every node, creates the bucket and waits until the cluster is healthy.
    pub(super) async fn start(&self, bucket: &Bucket) -> Result<(), LabError> {
        try_join_all((0..self.nodes.len()).map(|node| self.start_node(node))).await?;
        self.wait_until_none(health_problem).await?;

        // Any other bucket has the cluster's defaults.
        if self.spec.workload.kind != Kind::Siblings || self.spec.reduced_counts(self.replicas).next().is_some() {
            let first = self.nodes[0].borrow().clone().expect("every node has started");
            let settings = self.spec.bucket_settings(self.replicas);
            first.configure_bucket(bucket.clone(), settings).await.map_err(LabError::Configure)?;
            self.wait_until_none(|node| bucket_problem(node, bucket).or_else(|| health_problem(node))).await?;
        }

        self.network.start_shaping();
        Ok(())
    }

    /// Waits until no node has a problem.
    async fn wait_until_none(&self, problem_of: impl Fn(&Node) -> Option<String>) -> Result<(), LabError> {
        let deadline = self.env.deadline_in(START_TIMEOUT);
        while let Some(problem) = self.nodes.iter().find_map(|node| problem_of(node.borrow().as_ref()?)) {
            if !deadline.pause(POLL_INTERVAL).await {
                return Err(LabError::Unhealthy(problem));
            }
        }
        Ok(())
    }

    /// Stops every node without draining it, because its data is not needed again.
    pub(super) async fn stop(&self) {
        // An interrupted run may have left a disk hung.
        self.flush_delays.iter().for_each(|delay| delay.disable());
        join_all((0..self.nodes.len()).map(|node| self.crash(node))).await;
    }

    async fn start_node(&self, node: usize) -> Result<(), LabError> {
        let mut env = self.platform.env();
        let network = Arc::clone(&self.network);
        env.clock = Arc::new(PausableClock { inner: env.clock, network: Arc::clone(&network), node });
        let inner = self.platform.transport(&env, &network.addresses[node]).await?;
        let transport: Arc<dyn Transport> = Arc::new(ShapedTransport { inner, network, node, env: env.clone() });
        let mut builder = Node::builder().config(self.config(node)).env(env).transport(Arc::clone(&transport));
        builder.flush_delay = Some(Arc::clone(&self.flush_delays[node]));
        let started = Box::pin(self.platform.attach_storage(node, builder)?.start()).await;
        if started.is_err() {
            transport.shutdown().await;
        }
        self.nodes[node].replace(Some(started?));
        Ok(())
    }

    fn config(&self, node: usize) -> Config {
        let defaults = ClusterConfig::default();
        let n = self.replicas.n();
        let replicas_max = defaults.replicas_max.max(n);
        let mut config = Config {
            cluster: ClusterConfig { name: "lab".into(), partitions: PARTITIONS, n, replicas_max, ..defaults },
            node: NodeConfig {
                name: NodeIndex(node).to_string(),
                peer_address: self.network.addresses[node].clone(),
                seeds: self.network.addresses.clone(),
                machine_boot: "lab".into(),
                disk_reserve: Reserve::Percent(0),
                slow: Duration::ZERO,
                ..NodeConfig::default()
            },
        };
        if let Some(topology) = &self.spec.regions {
            config.node.region = topology.region_of(node).to_string();
        }
        config
    }

    async fn crash(&self, node: usize) {
        if let Some(node) = self.nodes[node].take() {
            node.crash().await;
        }
    }

    async fn crash_and_restart(&self, node: usize, start: Mono) -> Result<(), LabError> {
        let crashes =
            self.spec.faults.iter().filter(|fault| fault.kind == FaultKind::Crash && self.spec.affects(fault, node));
        let mut periods: Vec<_> = crashes.map(Fault::period).collect();
        periods.sort_by_key(|period| period.start);
        for period in periods {
            sleep_until(&self.env, start + period.start).await;
            self.crash(node).await;
            sleep_until(&self.env, start + period.end).await;

            // Requests in flight keep the crashed node's data directory locked until they time out.
            let deadline = self.env.deadline(start + period.end + START_TIMEOUT);
            deadline.retry(|| self.start_node(node), |_, _| Some(POLL_INTERVAL)).await?;
        }
        Ok(())
    }

    /// Applies a disk fault to its nodes. The spec allows a disk only one fault at a time.
    async fn delay_flushes(&self, fault: &Fault, start: Mono) {
        let period = fault.period();
        let time = fault.by.map_or(FlushDelay::HANG, |by| by.0);
        let nodes = || (0..self.nodes.len()).filter(|node| self.spec.affects(fault, *node));
        let delays = || nodes().map(|node| &self.flush_delays[node]);
        sleep_until(&self.env, start + period.start).await;
        delays().for_each(|delay| delay.set(time, Some(start + period.end)));
        sleep_until(&self.env, start + period.end).await;
        delays().for_each(|delay| delay.clear());
    }
}

impl<P: Platform> Target for LabCluster<'_, P> {
    fn env(&self) -> &Env {
        &self.env
    }

    async fn connect(&self, node: usize) -> Option<Arc<dyn Kv>> {
        self.network.wait_while_paused(node).await;
        Some(Arc::new(self.nodes[node].borrow().clone()?))
    }

    async fn run_faults(&self, start: Mono) -> Result<(), LabError> {
        self.network.start_timeline(start);
        // The probes ran without it. A flush delays their acks and replicas alike, so it would only make them queue.
        self.platform.set_flush_time(self.spec.disk.flush.0);
        let crashes = try_join_all((0..self.nodes.len()).map(|node| self.crash_and_restart(node, start)));
        let mut disk_faults: Vec<&Fault> =
            self.spec.faults.iter().filter(|fault| fault.kind.delays_flushes()).collect();
        // If timers fire together, an earlier fault must be cleared before a later one is set.
        disk_faults.sort_by_key(|fault| fault.at.0);
        let disks = join_all(disk_faults.into_iter().map(|fault| self.delay_flushes(fault, start)));
        try_join(crashes, disks.map(Ok)).await.map(drop)
    }
}

fn bucket_problem(node: &Node, bucket: &Bucket) -> Option<String> {
    match node.bucket(bucket) {
        Ok(view) if view.configured && view.waits_for.is_empty() => None,
        _ => Some(format!("{}: the bucket's settings are not in effect", node.config().node.name)),
    }
}

fn health_problem(node: &Node) -> Option<String> {
    let problem = match (node.join_state(), node.replica().identity().write_block_reason()) {
        (JoinState::Serving, None) => node.status().attention.into_iter().next()?.text,
        (JoinState::Serving, Some(reason)) => reason.to_string(),
        (state, _) => format!("{state:?}"),
    };
    Some(format!("{}: {problem}", node.config().node.name))
}
