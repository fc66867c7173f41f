//! Runs one seed of the cluster simulation.
//!
//! 1. Clients run while the nemesis injects faults.
//! 2. Faults stop, and every node is restarted, cleanly or not.
//! 3. The cluster must become healthy in bounded time and accept W = N writes through every node.
//! 4. Every key is read at R = N through every node, and the history is checked.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::kv::{ReadOptions, WriteOptions};
use quorate::platform::env::{Buggify, Entropy, Env};
use quorate::platform::storage::Durability;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::check::Violation;
use quorate::sim::cluster::TokenDecoder;
use quorate::sim::drive::loses_flushed_data;
use quorate::sim::faults::Schedule;
use quorate::sim::history::Recorder;
use quorate::sim::net::CrashKind;
use quorate::sim::workload::{self, Action, Plan, Runner, Step};
use tokio::sync::watch;
use turmoil::Sim;

use super::cluster::{Cluster, Setup, derive_seed, host};
use super::http::Http;
use super::nemesis::{LATENCY, Nemesis};
use super::plan::Options;
use super::verdict::{check_convergence, verdict};
use crate::children::Outcome;
use crate::sim_io::{HostClock, SocketFaults, World, env};

/// Each operation's deadline.
const DEADLINE: Duration = Duration::from_secs(1);
/// Time allowed for the cluster to become healthy, and for replicas to converge.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Probability that a read from a peer has one bit flipped.
const FLIPPED: f64 = 0.001;
/// Simulated time after which a run counts as hung.
const END: Duration = Duration::from_secs(600);
/// Number of client hosts. Each runs `CLIENTS` clients.
const CLIENT_HOSTS: u32 = 3;
const CLIENTS: u32 = 2;
/// Client ID for the liveness check. `LAST` is the ID for the final reads.
pub(super) const PROGRESS: u32 = u32::MAX - 1;
const LAST: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Bootstrap,
    Faults,
    Verdict,
}

/// State shared by the hosts of a run.
pub(super) struct Shared {
    pub(super) cluster: Arc<Cluster>,
    phase: watch::Sender<Phase>,
    pub(super) recorder: Arc<Recorder>,
    clients_done: AtomicUsize,
    pub(super) violations: Mutex<Vec<Violation>>,
}

impl Shared {
    fn record_violation(&self, rule: &'static str, detail: String) {
        self.violations.lock().unwrap().push(Violation { rule, about: "cluster".to_owned(), op: None, detail });
    }

    async fn until(&self, phase: Phase) {
        drop(self.phase.subscribe().wait_for(|now| *now == phase).await);
    }

    /// Creates a client host's environment, connection pool and workload runner.
    fn client(&self, number: u64) -> (Env, Arc<Http>, Runner) {
        let Cluster { world, coverage, setup, .. } = &*self.cluster;
        let env = env(HostClock::new(world), derive_seed(setup.seed, "client", number), Buggify::default());
        let http = Http::new(env.clone(), Arc::clone(world), Arc::clone(coverage), setup.nodes);
        let pool = Arc::clone(&http);
        let runner = Runner {
            nodes: Arc::new(move |node| Some(pool.at(node as usize))),
            decode: Arc::new(TokenDecoder::default()),
            clock: Arc::clone(&env.clock),
            recorder: Arc::clone(&self.recorder),
            bucket: Bucket::new("simulated").unwrap(),
            latest: None,
            words: false,
            sloppy: false,
            sessions: false,
            timeout: DEADLINE,
        };
        (env, http, runner)
    }
}

async fn client_host(shared: Arc<Shared>, number: u32, plans: Vec<Vec<Step>>) -> turmoil::Result {
    let (_env, _http, runner) = shared.client(number.into());
    shared.until(Phase::Faults).await;
    let client = |(at, steps): (u32, Vec<Step>)| {
        let runner = runner.clone();
        async move { runner.client(number * CLIENTS + at, &steps).await }
    };
    futures_util::future::join_all((0..).zip(plans).map(client)).await;
    shared.clients_done.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Waits for the cluster to become healthy. Records a violation and returns false on timeout.
async fn wait_until_healthy(shared: &Shared, env: &Env) -> bool {
    let give_up = env.clock.now() + RECOVERY_TIMEOUT;
    while !shared.cluster.health_problems().is_empty() {
        if env.clock.now() > give_up {
            shared.record_violation(
                "unhealthy",
                format!("{RECOVERY_TIMEOUT:?} after the heal: {:?}", shared.cluster.health_problems()),
            );
            return false;
        }
        env.clock.sleep(Duration::from_millis(50)).await;
    }
    true
}

/// Checks liveness and idempotency on the healed cluster, then performs the final reads.
async fn final_checks(shared: Arc<Shared>) -> turmoil::Result {
    let (env, http, runner) = shared.client(CLIENT_HOSTS.into());
    shared.until(Phase::Verdict).await;
    if !wait_until_healthy(&shared, &env).await {
        return Ok(());
    }
    // Let heartbeats propagate each node's status.
    env.clock.sleep(Duration::from_secs(1)).await;
    let (nodes, n) = (shared.cluster.setup.nodes as u32, shared.cluster.setup.n);
    let step = |node| Step {
        think: Duration::ZERO,
        node,
        key: "progress".to_owned(),
        action: Action::Union,
        element: format!("progress.{node}"),
        r: n,
        w: n,
    };
    runner.client(PROGRESS, &(0..nodes).map(step).collect::<Vec<_>>()).await;
    check_idempotent_retry(&shared, &http).await;
    // Read every key so that undetected corruption is found and repaired.
    for _ in 0..5 {
        let unread = read_all(&http, &runner).await;
        if !wait_until_healthy(&shared, &env).await {
            return Ok(());
        }
        if unread == 0 {
            break;
        }
    }
    runner.last_reads(LAST, &(0..nodes).collect::<Vec<_>>(), |_| n).await;
    // Requests return before the slowest replica has been updated.
    let give_up = env.clock.now() + RECOVERY_TIMEOUT;
    while !check_convergence(&shared.cluster).is_empty() && env.clock.now() < give_up {
        env.clock.sleep(Duration::from_millis(250)).await;
    }
    Ok(())
}

/// Checks that a write retried through another node with the same Idempotency-Key is applied once.
async fn check_idempotent_retry(shared: &Shared, http: &Arc<Http>) {
    let id = ObjectId::new(Bucket::new("simulated").unwrap(), Key::new("repeated").unwrap());
    let mut replayed = Vec::new();
    for node in [0, 1] {
        let idempotency_key = Some(Bytes::from_static(b"once"));
        let options =
            WriteOptions { w: Level::All, idempotency_key, timeout: Duration::from_secs(5), ..WriteOptions::default() };
        match http.at(node).put(id.clone(), "once".into(), options).await {
            Ok(answer) => replayed.push(answer.replayed),
            Err(error) => return shared.record_violation("repeated", format!("refused on a healed cluster: {error}")),
        }
    }
    if replayed != [false, true] {
        shared.record_violation("repeated", format!("expected replayed flags [false, true], got {replayed:?}"));
    }
}

/// Reads every key at R = N through the first node, and returns the number of failures.
async fn read_all(http: &Arc<Http>, runner: &Runner) -> usize {
    let options = ReadOptions { r: Level::All, timeout: Duration::from_secs(5), ..ReadOptions::default() };
    let mut unread = 0;
    for key in runner.keys() {
        let id = ObjectId::new(runner.bucket.clone(), Key::new(key).unwrap());
        unread += usize::from(http.at(0).get(id, options.clone()).await.is_err());
    }
    unread
}

/// Driver of a running simulation.
struct Driver<'a> {
    sim: Sim<'a>,
    shared: Arc<Shared>,
    nemesis: Nemesis,
}

impl Driver<'_> {
    /// Advances one step and returns whether all clients have finished.
    fn step(&mut self) -> bool {
        let done = self.sim.step().unwrap_or_else(|error| panic!("the simulation failed: {error}"));
        self.shared.cluster.world.stepped(self.sim.elapsed());
        done
    }

    fn steps(&mut self, time: Duration, mut until: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            if until(self) {
                return true;
            }
            self.step();
        }
        until(self)
    }

    /// Runs all phases. Returns false if the cluster fails to bootstrap.
    fn run_phases(&mut self, schedule: &Schedule, entropy: &Entropy) -> bool {
        if !self.steps(RECOVERY_TIMEOUT, |this| this.shared.cluster.health_problems().is_empty()) {
            let health_problems = self.shared.cluster.health_problems();
            self.shared.record_violation("bootstrap-failed", format!("{health_problems:?}"));
            return false;
        }
        self.shared.phase.send_replace(Phase::Faults);
        let started_at = self.sim.elapsed();
        for event in &schedule.events {
            while self.sim.elapsed() < started_at + event.at {
                self.step();
            }
            self.nemesis.apply(&mut self.sim, &event.fault);
        }
        self.nemesis.heal(&mut self.sim);
        // Timeouts can make the workload outlast the fault schedule.
        let done = |this: &mut Self| this.shared.clients_done.load(Ordering::Relaxed) == CLIENT_HOSTS as usize;
        assert!(self.steps(END / 2, done), "the clients did not finish in time");
        self.steps(Duration::from_secs(3), |_| false);
        for node in 0..self.shared.cluster.len() {
            self.shared.cluster.disk(node, |disk| disk.heal());
            let stopped = entropy.chance(0.5) && {
                self.shared.cluster.stop(node);
                self.steps(Duration::from_secs(10), |this| !this.sim.is_host_running(host(node)))
            };
            if !stopped {
                self.nemesis.crash(&mut self.sim, node, CrashKind::Killed);
            }
            self.nemesis.start(&mut self.sim, node);
        }
        self.shared.phase.send_replace(Phase::Verdict);
        while !self.step() {}
        true
    }
}

/// Runs the simulation and checks its history.
pub(super) fn run(options: &Options, traced: bool) -> Outcome {
    let Options { seed, nodes, durability, lag, short, bug, .. } = *options;
    let schedule = options.schedule();
    let setup = Setup { seed, nodes, n: 3, durability, lag, bug };
    let n = setup.n;
    let socket_faults =
        SocketFaults { entropy: Entropy::seeded(derive_seed(seed, "sockets", 0)), short, flipped: FLIPPED };
    let cluster = Cluster::new(setup, World::new(socket_faults, traced));
    let shared = Arc::new(Shared {
        cluster: Arc::clone(&cluster),
        phase: watch::Sender::new(Phase::Bootstrap),
        recorder: Arc::default(),
        clients_done: AtomicUsize::new(0),
        violations: Mutex::default(),
    });
    let may_lose_writes =
        durability == Durability::Os || schedule.options.kinds.iter().any(|kind| loses_flushed_data(*kind));
    let steps = options.length.as_micros() / options.think.as_micros();
    let mut plan = Plan::generate(
        seed,
        &workload::Options {
            clients: CLIENT_HOSTS * CLIENTS,
            nodes: nodes as u32,
            steps: steps as u32,
            n,
            strict: true,
            least_w: if may_lose_writes { 2 } else { 1 },
            one: false,
            least_r: 1,
            latest: false,
            think: options.think,
        },
    );
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seed)
        .epoch(std::time::UNIX_EPOCH + Duration::from_millis(quorate::sim::time::START.0))
        .simulation_duration(END)
        .tick_duration(Duration::from_millis(1))
        .tcp_capacity(1024)
        .repair_rate(0.05)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(LATENCY);
    let mut sim = builder.build();
    for node in 0..nodes {
        let cluster = Arc::clone(&cluster);
        sim.host(host(node), move || Arc::clone(&cluster).run_host(node));
    }
    let clients: Vec<String> = (0..CLIENT_HOSTS).map(|number| format!("client-{number}")).collect();
    for (number, name) in (0..).zip(&clients) {
        let plans = plan.clients.drain(..CLIENTS as usize).collect();
        sim.client(name.as_str(), client_host(Arc::clone(&shared), number, plans));
    }
    sim.client("judge", final_checks(Arc::clone(&shared)));
    let entropy = Entropy::seeded(derive_seed(seed, "nemesis", 0));
    let nemesis = Nemesis::new(Arc::clone(&cluster), &clients, &entropy);
    let mut drive = Driver { sim, shared: Arc::clone(&shared), nemesis };
    let founded = drive.run_phases(&schedule, &entropy);
    if founded && shared.violations.lock().unwrap().is_empty() {
        shared.violations.lock().unwrap().extend(check_convergence(&cluster));
    }
    (0..nodes).for_each(|node| drive.nemesis.crash(&mut drive.sim, node, CrashKind::Killed));
    drop(drive);
    verdict(options, &schedule, &shared)
}
