//! Simulated clusters: real [`Node`]s on simulated machines, in one process, driven by one seed.
//!
//! A machine's address, clocks and disk outlive its processes. A crash drops all of a process's tasks at their next
//! await and leaves the disk; a clean stop runs the node's own shutdown. Client requests wait while a process is
//! paused.
//!
//! [`NodeWrappers`] decorate a node's storage, transport or API, so tests can inject bugs without switches in
//! production code. The few bugs that cannot be injected that way are enabled by name through `Buggify`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tracing::{Instrument, error_span};

use super::disk::SimDisk;
use super::faults::SimFault;
use super::net::{CrashKind, Link, SimNet};
use super::rare;
use super::tally::SimStats;
use super::time::{SimClock, SimTime};
use super::transport::SimTransport;
use super::workload::{Decode, Nodes};
use crate::dynamo::cluster::JoinState;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{self, Audit};
use crate::kv::cache::{Lease, LeaseUpdate};
use crate::kv::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, ContextToken, Error, FloorToken, IndexKv,
    KeyPage, Kv, ListOptions, ReadAnswer, ReadOptions, TransactionAnswer, TransactionRequest, WatchKv, WriteAnswer,
    WriteRequest,
};
use crate::node::{Builder, ClusterConfig, Config, Node, NodeConfig, NodeOptions, StartError, StopError};
use crate::platform::env::{Blocking, BoxFuture, Bug, Buggify, Clock, Entropy, Env, Tasks};
use crate::platform::storage::memory::DiskImage;
use crate::platform::storage::{Durability, Keyspace, Storage};
use crate::platform::transport::Transport;
use crate::protocol::causality::{MAX_CONTEXT_LEN, TokenKeys, TokenKind, VersionVector};
use crate::protocol::ring::Grid;
use crate::protocol::ring::bootstrap::FoundingRule;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Incarnation, ObjectId, whole_micros};

/// Secret shared by all simulated clusters. [`TokenDecoder`] uses it to decode tokens.
pub const SECRET: &[u8] = b"the secret of simulated clusters";
/// One-way latency between a client and a node.
const CLIENT_LATENCY: Duration = Duration::from_micros(100);
/// Record cache size in bytes, small enough to force evictions.
const RECORD_CACHE: usize = 32 << 10;
/// Anti-entropy interval, short enough for repairs to overlap the other events in a run.
const REPAIR_INTERVAL: Duration = Duration::from_secs(15);

/// Longer than any run.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Decorator for a node's storage.
pub type WrapStorage = Arc<dyn Fn(Arc<dyn Storage>) -> Arc<dyn Storage> + Send + Sync>;
/// Decorator for a node's transport.
pub type WrapTransport = Arc<dyn Fn(Arc<dyn Transport>) -> Arc<dyn Transport> + Send + Sync>;
/// Decorator for a node's client API.
pub type WrapKv = Arc<dyn Fn(Node) -> Arc<dyn Kv> + Send + Sync>;

/// Decorators and injected bug applied to every node. Empty by default.
#[derive(Clone, Default)]
pub struct NodeWrappers {
    /// Decorator for each node's storage.
    pub storage: Option<WrapStorage>,
    /// Decorator for each node's transport.
    pub transport: Option<WrapTransport>,
    /// Decorator for each node's client API.
    pub kv: Option<WrapKv>,
    /// Name of the bug to inject into every node.
    pub broken: Option<Bug>,
}

impl std::fmt::Debug for NodeWrappers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { storage, transport, kv, broken } = self;
        write!(f, "Wraps({}, {}, {}, {broken:?})", storage.is_some(), transport.is_some(), kv.is_some())
    }
}

/// Configuration of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Seed of all randomness.
    pub seed: u64,
    /// Initial number of machines.
    pub nodes: usize,
    /// Replicas of each key.
    pub n: u8,
    /// Number of partitions.
    pub partitions: u32,
    /// Durability of acknowledged writes.
    pub durability: Durability,
    /// Whether new nodes are admitted automatically.
    pub auto_join: bool,
    /// Number of nodes that bootstrap the cluster. Defaults to the number of seeds.
    pub expect: Option<usize>,
    /// Whether hinted handoff is enabled. Disable it to exercise the other repair mechanisms.
    pub hints: bool,
    /// GC grace period and idempotency window. `None` makes both longer than any run.
    pub linger: Option<Duration>,
    /// Probability that a coordinator's local commit is delayed after the write gets its dot.
    pub lag: f64,
    /// Probabilities of the other forced rare paths.
    pub rare: rare::Chances,
    /// Decorators and injected bug for every node.
    pub wraps: NodeWrappers,
}

impl Setup {
    /// Creates a setup with `nodes` machines, N = 3, 16 partitions and flushed writes.
    #[must_use]
    pub fn new(seed: u64, nodes: usize) -> Self {
        let rare = rare::Chances::new();
        let wraps = NodeWrappers::default();
        let partitions = 16;
        let durability = Durability::Flush;
        let auto_join = true;
        let expect = None;
        let linger = None;
        let hints = true;
        let lag = 0.05;
        Self { seed, nodes, n: 3, partitions, durability, auto_join, expect, hints, linger, lag, rare, wraps }
    }
}

type ConfigOverride = Box<dyn Fn(&mut Config) + Send>;

struct Process {
    node: Node,
    env: Env,
    kv: Arc<dyn Kv>,
}

struct Machine {
    address: String,
    clock: Arc<SimClock>,
    disk: SimDisk,
    /// Processes started so far.
    process_count: u64,
    process: Option<Process>,
    /// The peer handles of crashed processes. Each owns handlers that own it, so it is freed only once it is closed.
    crashed: Vec<Peers>,
    /// Configuration override for this machine's future processes.
    config_override: Option<ConfigOverride>,
    /// The options of its future processes, unless they belong to a fleet.
    options: NodeOptions,
    incarnation: Option<Incarnation>,
}

/// Simulated cluster. Clones share the same cluster.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    time: SimTime,
    net: SimNet,
    net_tasks: Tasks,
    setup: Setup,
    seeds: Vec<String>,
    machines: Mutex<Vec<Machine>>,
    tally: Mutex<SimStats>,
    /// Number of times each rare path was forced.
    forced: Arc<Mutex<BTreeMap<&'static str, u64>>>,
    /// Set to stop forcing rare paths.
    rare_paths_disabled: Arc<AtomicBool>,
    /// The machine that scheduled faults must not restart.
    kept_down: Mutex<Option<usize>>,
    changes_without_a_member: AtomicU64,
    /// The further settings of every node, if the cluster is a fleet.
    fleet: Mutex<Option<ConfigureNode>>,
}

type ConfigureNode = fn(Builder) -> Builder;

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("setup", &self.inner.setup).finish_non_exhaustive()
    }
}

fn address(machine: usize) -> String {
    format!("n{machine}:7402")
}

/// Derives an independent seed for one component from the cluster's seed.
fn seed(setup: &Setup, what: &str, number: u64) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&setup.seed.to_le_bytes()).update(&number.to_le_bytes()).update(what.as_bytes());
    let mut half = [0; 8];
    half.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(half)
}

impl Cluster {
    /// Creates the machines without starting any process; see [`Cluster::start`].
    #[must_use]
    pub fn new(time: SimTime, setup: Setup) -> Self {
        let net_tasks = Tasks::default();
        let net = SimNet::new(time, seed(&setup, "net", 0), Link::default(), &net_tasks);
        let seeds = (0..setup.nodes).map(address).collect();
        let machines = Mutex::default();
        let tally = Mutex::default();
        let forced = Arc::default();
        let rare_paths_disabled = Arc::default();
        let nodes = setup.nodes;
        let this = Self {
            inner: Arc::new(Inner {
                time,
                net,
                net_tasks,
                setup,
                seeds,
                machines,
                tally,
                forced,
                kept_down: Mutex::default(),
                fleet: Mutex::default(),
                changes_without_a_member: AtomicU64::new(0),
                rare_paths_disabled,
            }),
        };
        for _ in 0..nodes {
            let _ = this.add_machine(None);
        }
        this
    }

    /// Creates a cluster, starts every node and waits until all are healthy.
    pub async fn bootstrapped(time: SimTime, setup: Setup) -> Self {
        let this = Self::new(time, setup);
        this.start_all().await;
        assert!(
            this.wait_until_healthy(Duration::from_secs(60)).await,
            "cluster bootstrap failed: {:?}",
            this.health_problems()
        );
        this
    }

    /// Adds a machine with an empty disk or the given disk image, and returns its index.
    #[must_use]
    pub fn add_machine(&self, copy: Option<&DiskImage>) -> usize {
        let mut machines = self.inner.machines.lock();
        let number = machines.len();
        let disk = SimDisk::new(seed(&self.inner.setup, "disk", number as u64));
        if let Some(copy) = copy {
            disk.become_copy(copy);
        }
        let clock = SimClock::new(self.inner.time);
        let machine = Machine {
            address: address(number),
            clock,
            disk,
            crashed: Vec::new(),
            process_count: 0,
            process: None,
            config_override: None,
            options: NodeOptions::default(),
            incarnation: None,
        };
        machines.push(machine);
        number
    }

    /// Returns the simulated network.
    #[must_use]
    pub fn net(&self) -> &SimNet {
        &self.inner.net
    }

    /// Returns the global simulation clock.
    #[must_use]
    pub fn time(&self) -> SimTime {
        self.inner.time
    }

    /// Returns the cluster's configuration.
    #[must_use]
    pub fn setup(&self) -> &Setup {
        &self.inner.setup
    }

    /// Returns the number of machines.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.machines.lock().len()
    }

    /// Returns whether the cluster has no machines.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the node running on a machine, if any.
    #[must_use]
    pub fn node(&self, machine: usize) -> Option<Node> {
        self.inner.machines.lock().get(machine)?.process.as_ref().map(|process| process.node.clone())
    }

    /// Returns a machine's clock.
    #[must_use]
    pub fn clock(&self, machine: usize) -> Arc<SimClock> {
        Arc::clone(&self.inner.machines.lock()[machine].clock)
    }

    /// Returns a machine's peer address.
    #[must_use]
    pub fn address(&self, machine: usize) -> String {
        self.inner.machines.lock()[machine].address.clone()
    }

    /// Overrides the configuration of the machine's future processes.
    pub fn configure(&self, machine: usize, configure: impl Fn(&mut Config) + Send + 'static) {
        self.inner.machines.lock()[machine].config_override = Some(Box::new(configure));
    }

    /// Changes the options of the machine's future processes.
    #[cfg(feature = "unstable")]
    pub fn configure_options(&self, machine: usize, configure: impl FnOnce(&mut NodeOptions)) {
        configure(&mut self.inner.machines.lock()[machine].options);
    }

    /// Makes the future processes members of a fleet, which use no disk.
    #[cfg(feature = "unstable")]
    pub fn run_as_fleet(&self, configure: fn(Builder) -> Builder) {
        *self.inner.fleet.lock() = Some(configure);
    }

    /// Changes the reloadable options of a machine's running process, if it has one.
    pub fn set_options(&self, machine: usize, options: &NodeOptions) {
        self.node(machine).iter().for_each(|node| node.reloader().set_options(options));
    }

    /// Runs a closure on a machine's disk.
    pub fn disk<T>(&self, machine: usize, what: impl FnOnce(&mut SimDisk) -> T) -> T {
        what(&mut self.inner.machines.lock()[machine].disk)
    }

    /// Returns the client API of a machine's node, or `None` if no process is running.
    #[must_use]
    pub fn kv(&self, machine: usize) -> Option<Arc<dyn Kv>> {
        let machines = self.inner.machines.lock();
        let machine = machines.get(machine)?;
        let kv = Arc::clone(&machine.process.as_ref()?.kv);
        Some(Arc::new(ClientLink { kv, clock: Arc::clone(&machine.clock) }))
    }

    /// Returns the function with which a workload looks up each node's client API.
    #[must_use]
    pub fn nodes(&self) -> Nodes {
        let this = self.clone();
        Arc::new(move |number| this.kv(number as usize))
    }

    /// Starts a process on a machine, unless one runs there.
    ///
    /// # Errors
    /// Returns the node's startup error.
    pub async fn start(&self, machine: usize) -> Result<(), StartError> {
        let (env, config, storage, transport) = {
            let mut machines = self.inner.machines.lock();
            let slot = &mut machines[machine];
            if slot.process.is_some() {
                return Ok(());
            }
            slot.clock.reboot();
            slot.process_count += 1;
            let storage = slot.disk.open()?;
            let number = machine as u64 * 1_000_000 + slot.process_count;
            let env = Env {
                clock: Arc::clone(&slot.clock) as Arc<dyn Clock>,
                entropy: Arc::new(Entropy::seeded(seed(&self.inner.setup, "node", number))),
                tasks: Tasks::in_span(error_span!("node", n = machine)),
                blocking: Blocking::Inline,
                buggify: self.buggify(seed(&self.inner.setup, "buggify", number)),
            };
            let transport = SimTransport::new(&self.inner.net, Arc::clone(&slot.clock));
            (env, self.config(machine, slot), storage, transport)
        };
        let NodeWrappers { storage: wrap_storage, transport: wrap_transport, kv: wrap_kv, .. } =
            &self.inner.setup.wraps;
        let storage: Arc<dyn Storage> = Arc::new(storage);
        let storage = wrap_storage.as_ref().map_or_else(|| Arc::clone(&storage), |wrap| wrap(Arc::clone(&storage)));
        let transport: Arc<dyn Transport> = transport;
        let transport =
            wrap_transport.as_ref().map_or_else(|| Arc::clone(&transport), |wrap| wrap(Arc::clone(&transport)));
        let span = error_span!("node", n = machine);
        let fleet = *self.inner.fleet.lock();
        let started = match fleet {
            Some(configure) => {
                let builder = configure(Node::builder().config(config)).ephemeral(true);
                Box::pin(builder.env(env.clone()).transport(transport).start()).instrument(span).await
            }
            None => {
                let options = self.inner.machines.lock()[machine].options.clone();
                // A cluster of one or two machines starts without an operator, as on loopback.
                let is_small = self.inner.setup.nodes < 3;
                let founding = if is_small { FoundingRule::AnySeeds } else { FoundingRule::ThreeSeedsOrInit };
                span.in_scope(|| Node::start_with_options(env.clone(), config, options, founding, storage, transport))
            }
        };
        let node = match started {
            Ok(node) => node,
            Err(error) => {
                env.tasks.cancel();
                self.disk(machine, |disk| disk.die(CrashKind::Killed));
                return Err(error);
            }
        };
        let kv = wrap_kv.as_ref().map_or_else(|| Arc::new(node.clone()) as Arc<dyn Kv>, |wrap| wrap(node.clone()));
        self.inner.machines.lock()[machine].process = Some(Process { node, env, kv });
        Ok(())
    }

    /// Starts a process on every machine that has none, without waiting for the nodes to serve.
    pub async fn start_all(&self) {
        for machine in 0..self.len() {
            self.start(machine).await.unwrap_or_else(|error| panic!("node {machine} failed to start: {error}"));
        }
    }

    /// Sets the machine that scheduled faults must not restart.
    pub(super) fn keep_down(&self, machine: Option<usize>) {
        *self.inner.kept_down.lock() = machine;
    }

    pub(super) fn count_change_without_a_member(&self) {
        self.inner.changes_without_a_member.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of layout changes that completed while layout churn kept a member down.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub fn changes_without_a_member(&self) -> u64 {
        self.inner.changes_without_a_member.load(Ordering::Relaxed)
    }

    /// Stops forcing rare paths, except delayed commits, so that the cluster can recover.
    pub fn disable_rare_paths(&self) {
        self.inner.rare_paths_disabled.store(true, Ordering::Release);
    }

    /// Builds a process's `Buggify`, which forces rare paths with the configured probabilities and counts them.
    fn buggify(&self, seed: u64) -> Buggify {
        let entropy = Entropy::seeded(seed);
        let mut chances = self.inner.setup.rare.clone();
        chances.insert(rare::LAG, self.inner.setup.lag);
        let forced = Arc::clone(&self.inner.forced);
        let calm = Arc::clone(&self.inner.rare_paths_disabled);
        let decide = move |name: &'static str| {
            assert!(rare::is_known(name), "unknown rare path {name:?}; add it to rare::PATHS");
            if name != rare::LAG && calm.load(Ordering::Acquire) {
                return false;
            }
            let taken = chances.get(name).is_some_and(|chance| entropy.chance(*chance));
            if taken {
                *forced.lock().entry(name).or_default() += 1;
            }
            taken
        };
        Buggify::new(decide).breaking(self.inner.setup.wraps.broken)
    }

    fn config(&self, machine: usize, slot: &Machine) -> Config {
        let Setup { n, partitions, durability, auto_join, expect, hints, linger, .. } = &self.inner.setup;
        let defaults = ClusterConfig::default();
        let cluster = ClusterConfig {
            name: "simulated".to_owned(),
            partitions: *partitions,
            replicas_max: 5,
            n: *n,
            secrets: vec![SECRET.to_vec()],
            idempotency_window: linger.unwrap_or(defaults.idempotency_window),
            ..defaults
        };
        let node = NodeConfig {
            name: format!("n{machine}"),
            peer_address: address(machine),
            client_address: format!("n{machine}:7400"),
            seeds: self.inner.seeds.clone(),
            bootstrap_expect: *expect,
            auto_join: *auto_join,
            max_hint_bytes: if *hints { NodeConfig::default().max_hint_bytes } else { 0 },
            durability: *durability,
            machine_boot: slot.disk.machine_boot(),
            record_cache: RECORD_CACHE,
            repair_interval: REPAIR_INTERVAL,
            collect_linger: linger.unwrap_or(NEVER),
            ..NodeConfig::default()
        };
        let mut config = Config { cluster, node };
        if let Some(configure) = &slot.config_override {
            configure(&mut config);
        }
        config
    }

    /// Terminates a machine's process without running its shutdown.
    pub fn crash(&self, machine: usize, death: CrashKind) {
        let mut machines = self.inner.machines.lock();
        let slot = &mut machines[machine];
        let process = slot.process.take();
        if let Some(process) = &process {
            process.env.tasks.cancel();
            slot.crashed.push(process.node.peers());
            self.record_process_exit(&process.node, &mut slot.incarnation);
        }
        let at = slot.address.clone();
        slot.disk.die(death);
        slot.clock.resume();
        drop(machines);
        self.inner.net.crash(&at, death);
        drop(process);
    }

    /// Stops a machine's process cleanly.
    ///
    /// # Errors
    /// Returns the node's shutdown error.
    pub async fn stop(&self, machine: usize) -> Result<(), StopError> {
        let Some(process) = self.inner.machines.lock()[machine].process.take() else { return Ok(()) };
        self.inner.tally.lock().stops += 1;
        let seconds = if self.inner.fleet.lock().is_some() { 30 } else { 5 };
        let stopped = process.node.shutdown_within(Duration::from_secs(seconds)).await;
        let mut machines = self.inner.machines.lock();
        let slot = &mut machines[machine];
        self.record_process_exit(&process.node, &mut slot.incarnation);
        // Invalidate the storage of any remaining handles to the node.
        slot.disk.die(CrashKind::Killed);
        stopped
    }

    fn record_process_exit(&self, node: &Node, incarnation: &mut Option<Incarnation>) {
        let mut tally = self.inner.tally.lock();
        tally.add_process(&node.metrics());
        let now = node.replica().identity().incarnation();
        if incarnation.is_some_and(|before| before != now) {
            tally.incarnations += 1;
        }
        *incarnation = Some(now);
    }

    /// Suspends a machine's process, like SIGSTOP.
    pub fn pause(&self, machine: usize) {
        self.clock(machine).pause();
        self.inner.net.pause(&self.address(machine));
    }

    /// Resumes a paused process.
    pub fn resume(&self, machine: usize) {
        self.clock(machine).resume();
        self.inner.net.resume(&self.address(machine));
    }

    /// Applies one fault from a schedule.
    pub async fn apply(&self, fault: &SimFault) {
        let net = &self.inner.net;
        match fault {
            SimFault::Crash { node, death } => self.crash(*node, *death),
            // A failed stop leaves no clean-shutdown marker, so it is equivalent to a crash.
            SimFault::Stop { node } => drop(self.stop(*node).await),
            SimFault::Restart { node } => {
                self.disk(*node, |disk| disk.heal());
                if *self.inner.kept_down.lock() == Some(*node) {
                    return;
                }
                // The node reports its own failure, and the final phase restarts any node that is down.
                drop(self.start(*node).await);
            }
            SimFault::Pause { node } => self.pause(*node),
            SimFault::Resume { node } => self.resume(*node),
            SimFault::Partition { side } => {
                let names: Vec<String> = (0..self.len()).map(address).collect();
                let (near, far): (Vec<_>, Vec<_>) = names.iter().enumerate().partition(|(at, _)| side.contains(at));
                let text = |side: Vec<(usize, &String)>| -> Vec<String> {
                    side.into_iter().map(|(_, name)| name.clone()).collect()
                };
                let near = text(near);
                let far = text(far);
                let near: Vec<&str> = near.iter().map(String::as_str).collect();
                let far: Vec<&str> = far.iter().map(String::as_str).collect();
                net.partition(&near, &far);
            }
            SimFault::OneWay { from, to } => net.cut(&address(*from), &address(*to)),
            SimFault::Heal => net.heal(),
            SimFault::Links(link) => net.set_base(link.clone()),
            SimFault::ClockJump { node, millis } => self.clock(*node).jump(*millis),
            SimFault::ClockDrift { node, ppm } => self.clock(*node).drift(*ppm),
            SimFault::ClockCorrect { node } => self.clock(*node).correct(),
            SimFault::DiskError { node } => self.disk(*node, |disk| disk.fail()),
            SimFault::DiskFull { node } => self.disk(*node, |disk| disk.fill()),
            SimFault::DiskSlow { node, stall } => self.disk(*node, |disk| disk.slow(*stall)),
            SimFault::DiskDamage { node, pick } => drop(self.damage(*node, *pick)),
            SimFault::Wipe { node } => {
                self.inner.tally.lock().wipes += 1;
                self.disk(*node, |disk| disk.wipe());
            }
            SimFault::Copy { node } => {
                self.inner.tally.lock().copies += 1;
                let copy = self.disk(*node, |disk| disk.snapshot());
                let clone = self.add_machine(Some(&copy));
                // The copy may be refused or left waiting; it reports the reason itself.
                drop(self.start(clone).await);
            }
            SimFault::KeepCopy { node } => self.disk(*node, SimDisk::keep_copy),
            SimFault::RollBack { node } => self.disk(*node, |disk| disk.roll_back()),
        }
    }

    /// Corrupts one object on a machine and returns its stored key, or `None` if there are no objects.
    pub fn damage(&self, machine: usize, pick: u64) -> Option<bytes::Bytes> {
        match self.node(machine) {
            Some(node) => self.disk(machine, |disk| disk.damage(&**node.replica().storage(), pick)),
            None => self.disk(machine, |disk| disk.damage_closed(pick)),
        }
    }

    /// Corrupts the given entry on a machine's disk. Returns whether it existed.
    pub fn damage_entry(&self, machine: usize, keyspace: Keyspace, key: &[u8]) -> bool {
        self.disk(machine, |disk| disk.damage_entry(keyspace, key))
    }

    /// Lists health problems: nodes that are not serving, cannot assign versions, have keys or partitions excluded from
    /// quorums, or consider a peer down. Empty for a healthy cluster.
    #[must_use]
    pub fn health_problems(&self) -> Vec<String> {
        self.health_problems_excluding(&BTreeSet::new())
    }

    /// Like [`Cluster::health_problems`], but ignores the machines in `out` and reports that they are down.
    #[must_use]
    pub fn health_problems_excluding(&self, out: &BTreeSet<usize>) -> Vec<String> {
        let mut problems = Vec::new();
        for machine in (0..self.len()).filter(|machine| !out.contains(machine)) {
            let Some(node) = self.node(machine) else {
                problems.push(format!("n{machine}: no process"));
                continue;
            };
            if node.join_state() != JoinState::Serving {
                problems.push(format!("n{machine}: {:?}", node.join_state()));
            }
            if let Some(block_reason) = node.replica().identity().write_block_reason() {
                problems.push(format!("n{machine}: {block_reason}"));
            }
            let missed = |text: &str| out.iter().any(|gone| text.starts_with(&format!("n{gone} at ")));
            let status = node.status();
            // A bucket whose N exceeds the member count is already as replicated as it can be.
            // A relabelled node follows the layout, whatever its configuration is.
            let wants =
                status.attention.iter().filter(|warning| !["fewer_than_n", "labels_differ"].contains(&&*warning.code));
            let warnings = wants.filter(|warning| warning.code != "member_down" || !missed(&warning.text));
            problems.extend(warnings.map(|warning| format!("n{machine}: {}", warning.text)));
        }
        problems
    }

    /// Waits up to `timeout` for the cluster to be healthy. Returns false on timeout.
    pub async fn wait_until_healthy(&self, timeout: Duration) -> bool {
        self.until(timeout, || self.health_problems().is_empty()).await
    }

    /// Polls `condition` every 50 ms for up to `timeout`. Returns false on timeout.
    pub async fn until(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        let end = self.inner.time.now() + whole_micros(timeout);
        loop {
            if condition() {
                return true;
            }
            if self.inner.time.now() >= end {
                return false;
            }
            self.inner.time.sleep(Duration::from_millis(50)).await;
        }
    }

    /// Recomputes a node's derived data from its objects and compares it with the stored data.
    ///
    /// # Panics
    /// If the node is not running or its store cannot be read.
    #[must_use]
    pub fn audit(&self, machine: usize) -> Audit {
        let node = self.node(machine).unwrap_or_else(|| panic!("no process on machine {machine}"));
        let Setup { partitions, .. } = &self.inner.setup;
        let grid = Grid::new(*partitions).unwrap_or_default();
        replica::audit(&**node.replica().storage(), grid)
            .unwrap_or_else(|error| panic!("the store of machine {machine} cannot be read: {error}"))
    }

    /// Returns the event counts so far, including those of running processes.
    #[must_use]
    pub fn tally(&self) -> SimStats {
        let mut tally = self.inner.tally.lock().clone();
        tally.forced = self.inner.forced.lock().clone();
        for process in self.inner.machines.lock().iter().filter_map(|machine| machine.process.as_ref()) {
            tally.add_process(&process.node.metrics());
        }
        tally
    }

    /// Kills all processes and stops the network.
    pub fn end(&self) {
        (0..self.len()).for_each(|machine| self.crash(machine, CrashKind::Killed));
        self.inner.net_tasks.cancel();
        let crashed: Vec<_> =
            self.inner.machines.lock().iter_mut().flat_map(|slot| std::mem::take(&mut slot.crashed)).collect();
        crashed.iter().for_each(Peers::close);
    }
}

/// Client connection to a node. Adds latency on the machine's clock, so requests wait while the process is paused.
struct ClientLink {
    kv: Arc<dyn Kv>,
    clock: Arc<SimClock>,
}

impl ClientLink {
    fn with_latency<'a, T: Send + 'a>(&self, request: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        let clock = Arc::clone(&self.clock);
        Box::pin(async move {
            clock.sleep(CLIENT_LATENCY).await;
            let answer = request.await;
            clock.sleep(CLIENT_LATENCY).await;
            answer
        })
    }
}

impl Kv for ClientLink {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.with_latency(self.kv.get(id, options))
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.with_latency(self.kv.submit(request))
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        self.with_latency(self.kv.list(bucket, options))
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.with_latency(self.kv.transact(request))
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        self.with_latency(self.kv.changes(bucket, options))
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        self.with_latency(self.kv.bucket_defaults(bucket, timeout))
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        self.with_latency(self.kv.change_bucket(bucket, change))
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        self.with_latency(self.kv.update_lease(id, lease, update))
    }

    // Calls through these two would have no latency, and would not wait while the process is paused.
    fn as_watch(&self) -> Option<&dyn WatchKv> {
        None
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        None
    }
}

/// Decoder for the context and floor tokens of simulated clusters.
pub struct TokenDecoder(TokenKeys);

impl std::fmt::Debug for TokenDecoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keys")
    }
}

impl Default for TokenDecoder {
    fn default() -> Self {
        Self(TokenKeys::new(&[SECRET]))
    }
}

impl TokenDecoder {
    /// Re-signs a floor token as a context token, which a correct node never does.
    #[must_use]
    pub fn forge(&self, id: &ObjectId, floor: &FloorToken) -> Option<ContextToken> {
        let vector = self.floor(id, floor)?;
        Some(ContextToken(self.0.sign(TokenKind::Context, id, &vector)))
    }
}

impl Decode for TokenDecoder {
    fn context(&self, id: &ObjectId, token: &ContextToken) -> Option<VersionVector> {
        self.0.verify(TokenKind::Context, id, &token.0, MAX_CONTEXT_LEN).ok()
    }

    fn floor(&self, id: &ObjectId, token: &FloorToken) -> Option<VersionVector> {
        self.0.verify(TokenKind::Floor, id, &token.0, MAX_CONTEXT_LEN).ok()
    }
}
