//! Simulated machines that each run a real node, transport and HTTP server on a turmoil host.
//!
//! Disks and clocks outlive processes. The nemesis sends commands through a queue, because they spawn tasks that must
//! run on the process's host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica;
use quorate::node::{ClusterConfig, Config, Node, NodeConfig};
use quorate::platform::env::{Buggify, Entropy, Env};
use quorate::platform::storage::Durability;
use quorate::platform::transport::Transport;
use quorate::platform::transport::counters::Counters;
use quorate::platform::transport::faults::{FaultyTransport, LinkFault};
use quorate::platform::transport::handshake::Secrets;
use quorate::platform::transport::tcp::{LinkEvent, TcpConfig, TcpTransport};
use quorate::protocol::ring::Grid;
use quorate::protocol::types::Incarnation;
use quorate::server::http::{Api, Connections, RequestLimits, ServeLimits, client_router, serve};
use quorate::sim::cluster::SECRET;
use quorate::sim::disk::SimDisk;
use quorate::sim::net::CrashKind;
use quorate::sim::rare;
use quorate::sim::tally::SimStats;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::coverage::Coverage;
use super::http;
use super::injected_bugs::{self, InjectedBug};
use crate::sim_io::{HostClock, SimListener, SimulatedTcp, World, env};

const PEER_PORT: u16 = 7402;
const PARTITIONS: u32 = 16;
/// Time that a clean shutdown waits for in-flight requests.
const DRAIN: Duration = Duration::from_secs(2);

/// Cluster configuration of a run.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) nodes: usize,
    pub(super) n: u8,
    pub(super) durability: Durability,
    /// Probability that a local commit is delayed after the write gets its dot.
    pub(super) lag: f64,
    pub(super) bug: Option<InjectedBug>,
}

/// A command from the test to a node's process.
enum Command {
    /// Applies this fault to messages exchanged with the node at this address.
    Fault(String, LinkFault),
    /// Stop cleanly.
    Stop,
}

/// Handles to a running node.
struct Process {
    node: Node,
    env: Env,
    orders: mpsc::UnboundedSender<Command>,
    tcp: Arc<Counters>,
    faults: Arc<FaultyTransport>,
}

/// Machine state that survives process restarts.
struct State {
    disk: SimDisk,
    process_count: u64,
    process: Option<Process>,
    incarnation: Option<Incarnation>,
    /// Message faults by peer address.
    rules: BTreeMap<String, LinkFault>,
}

impl State {
    fn send_command(&self, order: Command) {
        if let Some(run) = &self.process {
            // Sending fails harmlessly if the process has exited.
            drop(run.orders.send(order));
        }
    }
}

struct Machine {
    clock: Arc<HostClock>,
    state: Mutex<State>,
}

impl Machine {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

/// All machines of a run.
pub(super) struct Cluster {
    pub(super) setup: Setup,
    pub(super) world: Arc<World>,
    pub(super) coverage: Arc<Coverage>,
    machines: Vec<Machine>,
    tally: Mutex<SimStats>,
}

/// Returns a node's host name.
pub(super) fn host(number: usize) -> String {
    format!("n{number}")
}

pub(super) fn peer_address(number: usize) -> String {
    format!("n{number}:{PEER_PORT}")
}

/// Derives an independent seed for the given purpose and index.
pub(super) fn derive_seed(seed: u64, what: &str, number: u64) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).update(&number.to_le_bytes()).update(what.as_bytes());
    u64::from_le_bytes(hasher.finalize().as_bytes()[..8].try_into().unwrap())
}

impl Cluster {
    pub(super) fn new(setup: Setup, world: Arc<World>) -> Arc<Self> {
        let machine = |number| {
            let disk = SimDisk::new(derive_seed(setup.seed, "disk", number));
            let state = State { disk, process_count: 0, process: None, incarnation: None, rules: BTreeMap::new() };
            Machine { clock: HostClock::new(&world), state: Mutex::new(state) }
        };
        let machines = (0..setup.nodes as u64).map(machine).collect();
        Arc::new(Self { machines, setup, world, coverage: Arc::default(), tally: Mutex::default() })
    }

    pub(super) fn len(&self) -> usize {
        self.machines.len()
    }

    pub(super) fn clock(&self, number: usize) -> &HostClock {
        &self.machines[number].clock
    }

    pub(super) fn disk<T>(&self, number: usize, what: impl FnOnce(&mut SimDisk) -> T) -> T {
        what(&mut self.machines[number].state().disk)
    }

    /// Returns the machine's node, if it is running.
    pub(super) fn node(&self, number: usize) -> Option<Node> {
        self.machines[number].state().process.as_ref().map(|process| process.node.clone())
    }

    /// Tells a machine's process to stop cleanly, if one runs.
    pub(super) fn stop(&self, number: usize) {
        self.machines[number].state().send_command(Command::Stop);
    }

    /// Applies a fault to messages between a machine and a peer. The fault persists across restarts.
    pub(super) fn set_message_fault(&self, number: usize, address: String, fault: LinkFault) {
        let mut state = self.machines[number].state();
        if state.rules.insert(address.clone(), fault.clone()).unwrap_or_default() != fault {
            state.send_command(Command::Fault(address, fault));
        }
    }

    /// Runs one process until it shuts down or crashes.
    pub(super) async fn run_host(self: Arc<Self>, number: usize) -> turmoil::Result {
        if let Err(reason) = self.process(number).await {
            // If startup fails, for example on a disk error, the machine stays down until the next restart.
            self.world.note(|| format!("n{number} failed to start: {reason}"));
            self.coverage.count("processes that did not start");
            self.on_process_exit(number, CrashKind::Killed);
        }
        Ok(())
    }

    async fn process(&self, number: usize) -> Result<(), Box<dyn std::error::Error>> {
        let Setup { seed, lag, bug, .. } = self.setup;
        let machine = &self.machines[number];
        machine.clock.reboot();
        let (storage, config, lives, rules) = {
            let mut state = machine.state();
            state.process_count += 1;
            (Arc::new(state.disk.open()?), self.config(number, &state.disk), state.process_count, state.rules.clone())
        };
        let run = number as u64 * 1_000_000 + lives;
        let chance = Entropy::seeded(derive_seed(seed, "buggify", run));
        // `quorate::sim` covers the other buggify points.
        let buggify = Buggify::new(move |name| name == rare::LAG && chance.chance(lag));
        let env = env(Arc::clone(&machine.clock), derive_seed(seed, "node", run), buggify);
        let listen = Some(format!("0.0.0.0:{PEER_PORT}"));
        let tcp_config = TcpConfig { listen, secrets: Secrets::new(&[SECRET]), ..TcpConfig::default() };
        let net = Arc::new(SimulatedTcp(Arc::clone(&self.world)));
        let tcp = Arc::new(TcpTransport::bind(env.clone(), net, tcp_config).await?);
        self.count_links(&tcp);
        let counters = Arc::clone(tcp.counters());
        let faults = Arc::new(FaultyTransport::new(env.clone(), tcp));
        rules.into_iter().for_each(|(address, fault)| faults.set(&address, fault));
        let transport = injected_bugs::wrap_transport(bug, Arc::clone(&faults) as Arc<dyn Transport>, &env);
        let node = Node::start_on(env.clone(), config, storage, transport).await?;
        let listener = SimListener::bind(&format!("0.0.0.0:{}", http::PORT), Arc::clone(&self.world)).await?;
        let metrics = node.metrics();
        let api = Arc::new(Api::new(&node, env.clone(), RequestLimits::default()));
        let (orders, mut taken) = mpsc::unbounded_channel();
        let alive =
            Process { node: node.clone(), env: env.clone(), orders, tcp: counters, faults: Arc::clone(&faults) };
        machine.state().process = Some(alive);
        let stop = CancellationToken::new();
        let limits = ServeLimits { drain: DRAIN, ..ServeLimits::default() };
        let served =
            serve(listener, client_router(api), Connections::new(), limits, env.clone(), metrics, stop.clone());
        let (obeying, signal) = (node.clone(), stop.clone());
        env.tasks.spawn(async move {
            while let Some(order) = taken.recv().await {
                match order {
                    Command::Fault(address, fault) => faults.set(&address, fault),
                    Command::Stop => {
                        obeying.drain();
                        signal.cancel();
                    }
                }
            }
        });
        served.await;
        // A failed shutdown leaves no clean-shutdown marker, like a crash.
        let stopped = node.shutdown_within(DRAIN).await;
        self.coverage.count(if stopped.is_ok() { "clean stops" } else { "stops that were not clean" });
        self.on_process_exit(number, CrashKind::Killed);
        Ok(())
    }

    fn config(&self, number: usize, disk: &SimDisk) -> Config {
        let cluster = ClusterConfig {
            name: "simulated".to_owned(),
            partitions: PARTITIONS,
            n: self.setup.n,
            secrets: vec![SECRET.to_vec()],
            ..ClusterConfig::default()
        };
        let node = NodeConfig {
            name: host(number),
            peer_address: peer_address(number),
            client_address: format!("{}:{}", host(number), http::PORT),
            seeds: (0..self.setup.nodes).map(peer_address).collect(),
            durability: self.setup.durability,
            machine_boot: disk.machine_boot(),
            ..NodeConfig::default()
        };
        Config { cluster, node }
    }

    /// Counts this process's peer reconnects and connection failures.
    fn count_links(&self, tcp: &TcpTransport) {
        let (coverage, known) = (Arc::clone(&self.coverage), Mutex::new(BTreeSet::new()));
        tcp.on_link(move |address, event| match event {
            LinkEvent::Up(_) if !known.lock().unwrap().insert(address.to_owned()) => {
                coverage.count("peer reconnects");
            }
            LinkEvent::Up(_) | LinkEvent::Down(_) => {}
            LinkEvent::Failed(_) => coverage.count("peers not connected"),
        });
    }

    /// Cleans up after a process exits. Its host must already have dropped its tasks.
    pub(super) fn on_process_exit(&self, number: usize, death: CrashKind) {
        let machine = &self.machines[number];
        let mut state = machine.state();
        if let Some(process) = state.process.take() {
            process.env.tasks.cancel();
            self.count(&process, &mut state.incarnation);
        }
        state.disk.die(death);
        machine.clock.pause(false);
    }

    fn count(&self, process: &Process, incarnation: &mut Option<Incarnation>) {
        let mut tally = self.tally.lock().unwrap();
        tally.add_process(&process.node.metrics());
        let now = process.node.replica().identity().incarnation();
        if incarnation.is_some_and(|before| before != now) {
            tally.incarnations += 1;
        }
        *incarnation = Some(now);
        let tcp = process.tcp.snapshot();
        self.coverage.add("silent peers", tcp.silent_peers);
        self.coverage.add("late replies", tcp.late_replies);
        self.coverage.add("frames with a wrong checksum", tcp.bad_checksums);
        self.coverage.add("requests delivered after a partition", process.faults.returned());
        self.world.note(|| format!("{} ended: {tcp:?}", process.node.config().node.name));
    }

    /// Returns the counters summed over all processes. Call it after they have exited.
    pub(super) fn tally(&self) -> SimStats {
        self.tally.lock().unwrap().clone()
    }

    /// Damages one stored object of a machine.
    pub(super) fn damage(&self, number: usize, pick: u64) {
        let reader = self.node(number).map(|node| Arc::clone(node.replica().storage()));
        let damaged = self.disk(number, |disk| match reader {
            Some(storage) => disk.damage(&*storage, pick),
            None => disk.damage_closed(pick),
        });
        if damaged.is_some() {
            self.coverage.count("records damaged");
        }
    }

    /// Lists the health problems of all nodes.
    pub(super) fn health_problems(&self) -> Vec<String> {
        let mut health_problems = Vec::new();
        for number in 0..self.len() {
            let Some(node) = self.node(number) else {
                health_problems.push(format!("n{number}: no process"));
                continue;
            };
            if node.join_state() != JoinState::Serving {
                health_problems.push(format!("n{number}: {:?}", node.join_state()));
            }
            health_problems.extend(
                node.replica().identity().write_block_reason().map(|block_reason| format!("n{number}: {block_reason}")),
            );
            health_problems
                .extend(node.status().attention.iter().map(|warning| format!("n{number}: {}", warning.text)));
        }
        health_problems
    }

    /// Returns a node's stored records and any inconsistencies among them.
    pub(super) fn audit(&self, number: usize) -> replica::Audit {
        let node = self.node(number).unwrap_or_else(|| panic!("no process on n{number}"));
        let grid = Grid::new(PARTITIONS).unwrap();
        replica::audit(&**node.replica().storage(), grid).unwrap()
    }
}
