//! A large cluster in which a few members are always down while others join, leave and are replaced.
//!
//! It runs with 24 nodes, and with `QUORATE_FULL=1` also with 100. All members that fail are in one of three zones, so
//! no partition has two faults: every change must complete, and quorum requests must succeed.

mod sizing;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::Node;
use quorate::dynamo::cluster::JoinState;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest, Replacement};
use quorate::platform::env::Entropy;
use quorate::protocol::ring::Layout;
use quorate::protocol::types::{PartitionId, StoreId};
use quorate::sim::check::{collected, converge, lost, mono, overlap, session};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::drive;
use quorate::sim::history::{Event, Line};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};
use quorate::sim::workload::{self, Plan, Runner, Step};

use crate::harness::{SECOND, start_cluster};
use crate::skip::skip;
use crate::sweep::is_full;

const N: u8 = 3;
const ZONES: [&str; 3] = ["a", "b", "c"];
/// The zone of every member that goes down or dies.
const FAULTY_ZONE: &str = "c";
/// The seed through which the operator works. It is never stopped.
const ADMIN: usize = 0;
const CLIENTS: u32 = 8;
/// Number of variants of each workload key, so that every move includes keys that are in use.
const KEY_VARIANTS: u64 = 64;
/// GC grace period.
const LINGER: Duration = Duration::from_secs(3);
/// Time allowed for one change, including its automatic follow-ups.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed until a rebalance starts. The cluster waits until the members have been back for 30 seconds.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(45);
/// Time without a new layout after which no automatic change is pending.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

#[test]
fn changes_complete_among_24_nodes_with_three_down() {
    simulate(Size { nodes: 24, partitions: 256, awaits_rebalance: true });
}

#[test]
fn changes_complete_among_100_nodes_with_three_down() {
    if !is_full() {
        return skip("needs QUORATE_FULL=1");
    }
    simulate(Size { nodes: 100, partitions: 1024, awaits_rebalance: false });
}

#[derive(Clone, Copy)]
struct Size {
    nodes: usize,
    partitions: u32,
    /// Whether the run goes on until the load is evened out. That wait costs minutes of CPU at 100 nodes.
    awaits_rebalance: bool,
}

fn simulate(size: Size) {
    let seed = std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().unwrap());
    time::run(seed, |time| run(time, seed, size)).unwrap();
}

async fn run(time: SimTime, seed: u64, size: Size) {
    let setup = Setup { n: N, partitions: size.partitions, linger: Some(LINGER), ..Setup::new(seed, size.nodes) };
    let plan = plan_workload(seed);
    let cluster = start_cluster(time, setup, |machine, config| config.node.zone = ZONES[machine % 3].into()).await;
    let mut operator = Operator::new(&cluster);
    let runner = Runner { nodes: operator.load_balancer(), ..drive::runner(&cluster) };
    let is_over = AtomicBool::new(false);
    let clients = (0..).zip(&plan.clients).map(|(client, steps)| run_client(&runner, client, steps, &is_over));
    let changes = async {
        let returned = change_the_cluster(&mut operator).await;
        if size.awaits_rebalance {
            operator.await_rebalance().await;
        }
        is_over.store(true, Ordering::Relaxed);
        returned
    };
    let (returned, _) = join(changes, join_all(clients)).await;
    operator.assert_replicas_converge().await;
    let reader = Runner { nodes: cluster.nodes(), ..runner };
    let readers: Vec<[u32; 1]> = returned.iter().map(|machine| [u32::try_from(*machine).unwrap()]).collect();
    join_all((CLIENTS..).zip(&readers).map(|(client, node)| reader.last_reads(client, node, |_| N))).await;
    let history = reader.recorder.lines();
    assert_consistent(&history);
    assert_available(&history, &operator.undetected);
    let tally = cluster.tally();
    assert_eq!(tally.rollbacks, 0, "an absence was mistaken for a rollback");
    assert!(tally.forgotten > 0 && tally.hints_replayed > 0 && tally.collected > 0, "{tally}");
    eprintln!("{} requests on {} keys", history.len() / 2, reader.keys().len());
    cluster.end();
}

/// Runs the operator's script, and returns the machines that were down and came back.
///
/// Two members miss every change. A third is down as well: one at first, and later another.
async fn change_the_cluster(operator: &mut Operator) -> [usize; 4] {
    // A founder is in the faulty zone if its number is 2 modulo 3.
    let [killed, unpowered, early, late, dead, wiped] = [5, 8, 11, 14, 17, 20];
    // The others can pass over a member only once they have its gossip.
    operator.cluster.time().sleep(3 * SECOND).await;
    operator
        .take_down(&[(killed, CrashKind::Killed), (unpowered, CrashKind::PowerCut), (early, CrashKind::Killed)])
        .await;
    operator.join(&["a", FAULTY_ZONE]).await;
    operator.leave(4).await;
    operator.replace_machine(dead).await;

    operator.take_down(&[(late, CrashKind::PowerCut)]).await;
    operator.bring_back(&[early]).await;
    operator.replace_disk(wiped).await;

    operator.bring_back(&[killed, unpowered, late]).await;
    [killed, unpowered, early, late]
}

/// Generates quorum requests for longer than any run lasts.
fn plan_workload(seed: u64) -> Plan {
    let options = workload::Options {
        clients: CLIENTS,
        nodes: u32::MAX,
        steps: 4000,
        n: N,
        strict: true,
        one: false,
        least_w: 2,
        least_r: 2,
        latest: false,
        think: Duration::from_millis(100),
    };
    let mut plan = Plan::generate(seed, &options);
    let entropy = Entropy::seeded(seed);
    for step in plan.clients.iter_mut().flatten() {
        step.r = 2;
        step.w = 2;
        // There are many blind keys already.
        if !step.key.starts_with("blind-") {
            step.key = format!("{}.{}", step.key, entropy.below(KEY_VARIANTS));
        }
    }
    plan
}

async fn run_client(runner: &Runner, client: u32, steps: &[Step], is_over: &AtomicBool) {
    for steps in steps.chunks(10) {
        if is_over.load(Ordering::Relaxed) {
            return;
        }
        runner.client(client, steps).await;
    }
    panic!("the workload ended before the last change");
}

fn assert_consistent(history: &[Line]) {
    let mut violations = collected::check(history, N);
    let history = collected::restore_collected_dots(history, LINGER, None);
    violations.extend(lost::check(&history));
    violations.extend(overlap::check(&history, overlap::Rules { n: N, lww: false }));
    violations.extend(mono::check(&history, N));
    violations.extend(session::check(&history, session::Rules { n: N, floors: false }));
    assert!(violations.is_empty(), "{} violations, first {}", violations.len(), violations[0]);
}

/// Asserts that every request succeeded, except those that may have been forwarded to a member as it failed.
fn assert_available(history: &[Line], undetected: &[Range<u64>]) {
    let mut invocations = BTreeMap::new();
    let mut failures = Vec::new();
    let mut excused = 0;
    for line in history {
        match &line.event {
            Event::Invoke(_) => drop(invocations.insert(line.op, line)),
            Event::Ok(_) => {}
            Event::Fail { error } | Event::Info { error } => {
                let invocation = invocations[&line.op];
                if undetected.iter().any(|period| invocation.at < period.end && period.start <= line.at) {
                    excused += 1;
                } else {
                    failures.push(format!("{invocation:?}: {error}"));
                }
            }
        }
    }
    eprintln!("{excused} requests failed before a crash was detected");
    assert!(failures.is_empty(), "{} requests failed: {:#?}", failures.len(), &failures[..failures.len().min(10)]);
}

fn name(machine: usize) -> String {
    format!("n{machine}")
}

/// A member that is down and will return.
struct Absence {
    store: StoreId,
    partitions: Vec<PartitionId>,
}

/// Changes the cluster one step at a time, and waits for each step to complete.
struct Operator {
    cluster: Cluster,
    /// The machines of the running members. Clients use these.
    running: Arc<Mutex<BTreeSet<usize>>>,
    down: BTreeMap<usize, Absence>,
    /// The periods, in microseconds, from a crash until every member had noticed it.
    undetected: Vec<Range<u64>>,
    /// The time from which those periods and the clients' history count.
    origin: u64,
}

impl Operator {
    fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            running: Arc::new(Mutex::new((0..cluster.len()).collect())),
            down: BTreeMap::new(),
            undetected: Vec::new(),
            origin: cluster.time().now(),
        }
    }

    /// Maps any node number of the workload to a running member.
    fn load_balancer(&self) -> workload::Nodes {
        let cluster = self.cluster.clone();
        let running = Arc::clone(&self.running);
        Arc::new(move |number| {
            let running = running.lock().unwrap();
            cluster.kv(*running.iter().nth(number as usize % running.len())?)
        })
    }

    fn running(&self) -> Vec<usize> {
        self.running.lock().unwrap().iter().copied().collect()
    }

    fn node(&self, machine: usize) -> Node {
        self.cluster.node(machine).unwrap()
    }

    fn store(&self, machine: usize) -> StoreId {
        self.node(machine).replica().identity().store()
    }

    fn layout(&self) -> Layout {
        self.node(ADMIN).layouts().newest().unwrap()
    }

    /// Crashes members of the faulty zone, and waits until every other member has noticed.
    async fn crash(&mut self, victims: &[(usize, CrashKind)]) {
        let time = self.cluster.time();
        let started = time.now();
        let layout = self.layout();
        for (machine, kind) in victims {
            assert_eq!(layout.member(layout.member_by_store(self.store(*machine)).unwrap()).zone, FAULTY_ZONE);
            self.running.lock().unwrap().remove(machine);
            self.cluster.crash(*machine, *kind);
        }
        let has_noticed = |machine| {
            let members = self.node(machine).status().members;
            let is_down = |victim: String| members.iter().any(|member| member.name == victim && member.state == "down");
            victims.iter().all(|(victim, _)| is_down(name(*victim)))
        };
        let all_have_noticed = || self.running().into_iter().all(has_noticed);
        assert!(self.cluster.until(5 * SECOND, all_have_noticed).await, "{victims:?} are not marked down");
        self.undetected.push(started - self.origin..time.now() - self.origin);
    }

    async fn take_down(&mut self, victims: &[(usize, CrashKind)]) {
        for (machine, _) in victims {
            let store = self.store(*machine);
            self.down.insert(*machine, Absence { store, partitions: self.layout().partitions_of(store) });
        }
        self.crash(victims).await;
    }

    /// Restarts members that were down, and asserts that they catch up without a resync.
    async fn bring_back(&mut self, machines: &[usize]) {
        for machine in machines {
            self.cluster.start(*machine).await.unwrap();
            assert_eq!(self.store(*machine), self.down.remove(machine).unwrap().store);
        }
        let watchers = machines.iter().map(|machine| Box::pin(panic_on_resync(self.node(*machine), *machine)));
        let description = format!("{machines:?} return");
        tokio::select! {
            biased;
            _ = futures_util::future::select_all(watchers) => unreachable!(),
            () = self.complete(&description, machines) => {}
        }
    }

    /// Starts an empty node on a new machine.
    async fn start_new(&self, zone: &'static str, auto_join: bool) -> usize {
        let machine = self.cluster.add_machine(None);
        self.cluster.configure(machine, move |config| {
            config.node.zone = zone.into();
            config.node.auto_join = auto_join;
            config.node.seeds.truncate(3);
        });
        self.cluster.start(machine).await.unwrap();
        machine
    }

    /// Lets one node join automatically in each of `zones`.
    async fn join(&self, zones: &[&'static str]) {
        let mut joiners = Vec::new();
        for zone in zones {
            joiners.push(self.start_new(zone, true).await);
        }
        self.complete(&format!("{joiners:?} join"), &joiners).await;
    }

    async fn leave(&self, machine: usize) {
        self.running.lock().unwrap().remove(&machine);
        self.commit(PlanRequest { leave: vec![name(machine)], ..PlanRequest::default() }).await;
        self.complete(&format!("{machine} leaves"), &[]).await;
        self.cluster.stop(machine).await.unwrap();
    }

    /// Replaces a dead member by a plan.
    async fn replace_machine(&mut self, dead: usize) {
        let new = self.start_new(FAULTY_ZONE, false).await;
        self.crash(&[(dead, CrashKind::PowerCut)]).await;
        let is_offered = || self.node(ADMIN).layout().candidates.iter().any(|candidate| candidate.name == name(new));
        assert!(self.cluster.until(CHANGE_TIMEOUT, is_offered).await, "{:?}", self.node(new).join_state());
        let replace = vec![Replacement { old: name(dead), new: name(new) }];
        self.commit(PlanRequest { replace, ..PlanRequest::default() }).await;
        self.complete(&format!("{new} replaces {dead}"), &[new]).await;
    }

    /// Restarts a member on an empty disk, so that it replaces its old store automatically.
    async fn replace_disk(&mut self, machine: usize) {
        self.crash(&[(machine, CrashKind::Killed)]).await;
        self.cluster.disk(machine, |disk| disk.wipe());
        self.cluster.start(machine).await.unwrap();
        self.complete(&format!("{machine} gets a new disk"), &[machine]).await;
    }

    /// Plans and commits a change without accepting any risk.
    async fn commit(&self, request: PlanRequest) {
        let admin = self.node(ADMIN);
        let plan = admin.plan(request).await.unwrap();
        admin.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await.unwrap();
    }

    /// Waits until `arrivals` are members and no change is running or pending, then sends clients to them too.
    async fn complete(&self, description: &str, arrivals: &[usize]) {
        let time = self.cluster.time();
        let started = time.now();
        let members = [&self.running()[..], arrivals].concat();
        let mut last_unfinished = started;
        while Duration::from_micros(time.now() - last_unfinished) < QUIET_PERIOD {
            if let Some(reason) = self.unfinished(&members) {
                last_unfinished = time.now();
                let is_late = Duration::from_micros(last_unfinished - started) > CHANGE_TIMEOUT;
                assert!(!is_late, "{description}: {reason}; waits for {:?}", self.node(ADMIN).layout().waits_for);
            }
            time.sleep(Duration::from_millis(50)).await;
        }
        self.running.lock().unwrap().extend(arrivals);
        let layout = self.layout();
        for (machine, absence) in &self.down {
            assert_eq!(layout.partitions_of(absence.store), absence.partitions, "{description}: n{machine} is down");
        }
        for machine in arrivals {
            assert!(!layout.partitions_of(self.store(*machine)).is_empty(), "n{machine} owns nothing");
        }
        let took = Duration::from_micros(last_unfinished - started);
        let transfers = self.cluster.tally().transfers;
        eprintln!("{description}: layout {} after {took:.1?}, {transfers} transfers so far", layout.version());
    }

    /// Returns why the cluster is not yet at rest with exactly `members` and the members that are down.
    fn unfinished(&self, members: &[usize]) -> Option<String> {
        let newest = self.layout();
        if newest.members().len() != members.len() + self.down.len() {
            return Some(format!("layout {} has {} members", newest.version(), newest.members().len()));
        }
        members.iter().find_map(|machine| {
            let node = self.node(*machine);
            if node.join_state() != JoinState::Serving {
                return Some(format!("n{machine} is {:?}", node.join_state()));
            }
            let snapshot = node.layouts().snapshot().unwrap();
            if snapshot.live() != [newest.version()] {
                return Some(format!("n{machine} uses layouts {:?} of {}", snapshot.live(), newest.version()));
            }
            snapshot.chain.has_non_voters().then(|| format!("layout {} needs a follow-up", newest.version()))
        })
    }

    /// Waits until the members that missed the join in their zone have given up their part of its share.
    async fn await_rebalance(&self) {
        assert!(self.load_spread() > 1, "there is nothing to rebalance");
        let is_even = self.cluster.until(REBALANCE_TIMEOUT, || self.load_spread() <= 1).await;
        assert!(is_even, "loads still differ by {} partitions", self.load_spread());
        self.complete("rebalance", &[]).await;
    }

    /// Returns the difference between the most and the fewest partitions that a member of the faulty zone owns.
    fn load_spread(&self) -> usize {
        let layout = self.layout();
        let partitions = (0..layout.grid().q()).map(PartitionId);
        let owners = partitions.flat_map(|partition| layout.owners_in("default", partition, N));
        let mut loads = BTreeMap::<usize, usize>::new();
        for owner in owners.filter(|owner| layout.member(**owner).zone == FAULTY_ZONE) {
            *loads.entry(owner.get()).or_default() += 1;
        }
        loads.values().max().unwrap() - loads.values().min().unwrap()
    }

    /// Asserts that the cluster becomes healthy, with N identical copies of each key, although no client reads them.
    async fn assert_replicas_converge(&self) {
        let running = self.running();
        let mut problems = Vec::new();
        for _ in 0..30 {
            let mut dumps = BTreeMap::new();
            for machine in &running {
                let audit = self.cluster.audit(*machine);
                assert_eq!(audit.wrong, [""; 0], "n{machine}");
                let records = audit.records.into_iter().map(|(key, record)| (key.to_vec(), record.to_vec()));
                dumps.insert(name(*machine), records.collect());
            }
            let former = (0..self.cluster.len()).filter(|machine| !running.contains(machine)).collect();
            problems = self.cluster.health_problems_excluding(&former);
            problems.extend(converge(&dumps, |_| N.into()).iter().map(ToString::to_string));
            if problems.is_empty() {
                return;
            }
            self.cluster.time().sleep(2 * SECOND).await;
        }
        panic!("{} problems remain: {:#?}", problems.len(), &problems[..problems.len().min(10)]);
    }
}

/// Runs until cancelled, and panics if the node ever excludes a partition from quorums.
async fn panic_on_resync(node: Node, machine: usize) {
    let replica = node.replica();
    let health = replica.health();
    let mut changes = health.watch();
    loop {
        assert_eq!(health.unsynced(), [], "n{machine} resyncs");
        changes.changed().await.unwrap();
    }
}
