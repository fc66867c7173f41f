//! Safety rules of layout changes. Each has a scenario that passes normally and fails the standard history checkers
//! when the rule is broken.
//!
//! | Rule | Scenario |
//! |---|---|
//! | A transfer waits for its source to ack the layout | Sources miss the layout and keep accepting writes |
//! | Former owners do not count in the new layout | A member leaves, the change stalls, owners miss writes |
//! | Each layout's quorum uses its own N | N goes from 1 to 3, the change stalls, owners miss writes |
//! | A new store serves reads only once synced | A wiped node rejoins as its own replacement |

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::dynamo::cluster::{JoinState, ProposalOutcome};
use quorate::options::{ReadOptions, WriteOptions};
use quorate::platform::env::{Bug, Entropy};
use quorate::platform::transport::CallError;
use quorate::platform::transport::messages::RequestBody;
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::buckets;
use quorate::protocol::ring::{BucketSettings, Chain, Layout, change, planner};
use quorate::protocol::types::{Key, ObjectId, StoreId};
use quorate::sim::check::{Violation, lost, mono, overlap, session};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::drive::runner;
use quorate::sim::finish::finish_settled;
use quorate::sim::layouts::settled;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::{self, SimTime};
use quorate::sim::workload::{self, Action, Plan, Runner, Step};

use crate::intercept::intercepting;
use crate::sweep::{scenario_seeds, search_seeds};

const SECOND: Duration = Duration::from_secs(1);
/// Number of seeds per scenario without the bug, in a full run.
const SEEDS: u64 = 8;
/// Seeds searched for an injected bug. The rarest shows in few of them.
const SEARCH_SEEDS: u64 = 128;

fn sim<F: Future<Output = Vec<Violation>>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> Vec<Violation> {
    time::run(seed, body).unwrap()
}

fn inject_bug(rule: Bug) -> NodeWrappers {
    NodeWrappers { broken: Some(rule), ..NodeWrappers::default() }
}

/// Asserts that the scenario passes without the bug, and violates one of `kinds` in some seed with it. For
/// `first_seed`, see [`search_seeds`].
fn assert_bug_caught(
    first_seed: u64,
    name: &str,
    bug: &NodeWrappers,
    kinds: &[&str],
    scenario: impl Fn(u64, NodeWrappers) -> Vec<Violation>,
) {
    for seed in scenario_seeds(SEEDS) {
        assert_eq!(scenario(seed, NodeWrappers::default()), [], "{name}, seed {seed}: must pass without the bug");
    }
    let found = search_seeds(first_seed, SEARCH_SEEDS).find_map(|seed| {
        let violations = scenario(seed, bug.clone());
        violations.into_iter().find(|violation| kinds.contains(&violation.rule)).map(|first| (seed, first))
    });
    let Some((seed, first)) = found else { panic!("{name}: injected bug not caught in {SEARCH_SEEDS} seeds") };
    eprintln!("{name}: caught by seed {seed}: {first}");
}

/// A cluster with clients that read and write throughout a scenario.
struct World {
    cluster: Cluster,
    runner: Runner,
    entropy: Entropy,
    seed: u64,
}

impl World {
    async fn bootstrap(time: SimTime, setup: Setup) -> Self {
        let (seed, entropy) = (setup.seed, Entropy::seeded(setup.seed));
        let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..setup }).await;
        let runner = Runner { words: true, ..runner(&cluster) };
        Self { cluster, runner, entropy, seed }
    }

    /// Runs strict-quorum clients until `scenario` completes.
    async fn under_load(&self, scenario: impl Future<Output = ()>) {
        let nodes = u32::try_from(self.cluster.len()).unwrap();
        let (clients, steps, n, think) = (16, 900, 3, Duration::from_millis(40));
        let (strict, least_w, least_r, latest) = (true, 2, 2, false);
        let one = false;
        let options = workload::Options { clients, nodes, steps, n, strict, one, least_w, least_r, latest, think };
        let plan = Plan::generate(self.seed, &options);
        let finished = AtomicBool::new(false);
        let client = async |(number, steps): (usize, Vec<Step>)| {
            for step in steps.chunks(1) {
                if finished.load(Ordering::Relaxed) {
                    return;
                }
                self.runner.client(u32::try_from(number).unwrap(), step).await;
            }
        };
        let scenario = async {
            scenario.await;
            finished.store(true, Ordering::Relaxed);
        };
        join(scenario, join_all(plan.clients.into_iter().enumerate().map(client))).await;
    }

    async fn sleep(&self, seconds: u64) {
        self.cluster.time().sleep(Duration::from_secs(seconds)).await;
    }

    fn store(&self, machine: usize) -> StoreId {
        self.cluster.node(machine).unwrap().replica().identity().store()
    }

    fn newest(&self, machine: usize) -> Layout {
        self.cluster.node(machine).unwrap().layouts().newest().unwrap()
    }

    /// Proposes the next layout through node 0.
    async fn change(&self, next: impl Fn(&Chain) -> Layout) {
        let node = self.cluster.node(0).unwrap();
        let layout = next(&node.layouts().snapshot().unwrap().chain);
        let proposed = node.layouts().propose(layout, 20 * SECOND).await;
        assert!(matches!(proposed, Ok(ProposalOutcome::Won { .. })), "seed {}: {proposed:?}", self.seed);
    }

    async fn settled(&self) {
        settled(&self.cluster, 120 * SECOND).await.unwrap_or_else(|reason| panic!("seed {}: {reason}", self.seed));
    }

    async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        assert!(self.cluster.until(60 * SECOND, condition).await, "seed {}: timed out waiting for {what}", self.seed);
    }

    /// Repeatedly cuts inbound traffic to random machines, so that they miss writes without being marked down.
    async fn some_miss_writes(&self, rounds: usize, at_once: usize, among: &[usize]) {
        let net = self.cluster.net();
        for _ in 0..rounds {
            for _ in 0..at_once {
                let isolated = among[usize::try_from(self.entropy.below(among.len() as u64)).unwrap()];
                let others = (0..self.cluster.len()).filter(|other| *other != isolated);
                others.for_each(|other| net.cut(&self.cluster.address(other), &self.cluster.address(isolated)));
            }
            self.cluster.time().sleep(Duration::from_millis(400)).await;
            net.heal();
            self.cluster.time().sleep(Duration::from_millis(600)).await;
        }
    }

    /// Reads every object once at a quorum, through any of the nodes.
    async fn read_all(&self) {
        for key in self.runner.keys() {
            let node = self.entropy.below(self.cluster.len() as u64) as u32;
            let (think, element) = (Duration::ZERO, String::new());
            let step = Step { think, node, key, action: Action::Read, element, r: 2, w: 2 };
            self.runner.client(100, &[step]).await;
        }
    }

    /// Heals all faults and runs the history checkers.
    async fn check_history(&self) -> Vec<Violation> {
        let mut violations = finish_settled(&self.cluster, &self.runner, &Entropy::seeded(self.seed)).await;
        let lines = self.runner.recorder.lines();
        violations.extend(lost::check(&lines));
        violations.extend(overlap::check(&lines, overlap::Rules { n: 3, lww: false }));
        violations.extend(mono::check(&lines, 3));
        violations.extend(session::check(&lines, session::Rules { n: 3, floors: false }));
        self.cluster.end();
        violations
    }
}

/// Applies `prepare`, then runs the change `next` while node 5 is down. All other transfers finish, and both layouts
/// stay live until the node returns.
fn stalled_change(
    seed: u64,
    wraps: NodeWrappers,
    missing_writes: &[usize],
    prepare: impl Fn(&World, &Chain) -> Option<Layout>,
    next: impl Fn(&World, &Chain) -> Layout,
) -> Vec<Violation> {
    sim(seed, |time| async move {
        let world = World::bootstrap(time, Setup { wraps, ..Setup::new(seed, 6) }).await;
        let cluster = &world.cluster;
        let prepared = prepare(&world, &cluster.node(0).unwrap().layouts().snapshot().unwrap().chain);
        if let Some(prepared) = prepared {
            world.change(|_| prepared.clone()).await;
            world.settled().await;
        }
        let scenario = async {
            world.sleep(2).await;
            let away = world.store(5);
            cluster.crash(5, CrashKind::Killed);
            world.change(|chain| next(&world, chain)).await;
            let version = world.newest(0).version();
            let copied = |machine: usize| {
                let node = cluster.node(machine).unwrap();
                let missing = node.transfers().map(|transfers| transfers.missing()).unwrap_or_default();
                node.layouts().snapshot().unwrap().view().own().ack >= version
                    && missing.keys().all(|from| *from == away)
            };
            world.until("transfers from live sources", || (0..5).all(copied)).await;
            world.some_miss_writes(16, 2, missing_writes).await;
            cluster.start(5).await.unwrap();
            world.sleep(5).await;
            world.read_all().await;
        };
        world.under_load(scenario).await;
        world.check_history().await
    })
}

/// Plans a layout that changes one member's weight from the default of 100.
fn with_weight(world: &World, chain: &Chain, machine: usize, weight: u32) -> Layout {
    let mut members = chain.newest().members().to_vec();
    let store = world.store(machine);
    members.iter_mut().filter(|member| member.store == store).for_each(|member| member.weight = weight);
    planner::plan(chain.newest(), members).unwrap()
}

fn leaves(world: &World, chain: &Chain, machines: &[usize]) -> Layout {
    change::leave(chain, &machines.iter().map(|machine| world.store(*machine)).collect()).unwrap()
}

fn with_n(world: &World, layout: &Layout, n: u8) -> Layout {
    let wanted = BucketSettings { n, n_in_region: Vec::new(), ..layout.settings(&world.runner.bucket).clone() };
    buckets::set(layout, &world.runner.bucket, &wanted).unwrap().unwrap()
}

#[test]
fn former_owner_ack_must_not_count_toward_new_layout_quorum() {
    let scenario = |seed, wraps| {
        // The bug needs the ack of the node that leaves.
        stalled_change(
            seed,
            wraps,
            &[0, 1, 2, 3],
            |w, chain| Some(with_weight(w, chain, 5, 10)),
            |w, chain| leaves(w, chain, &[4]),
        )
    };
    assert_bug_caught(23, "count an ex-owner", &inject_bug(Bug::FormerOwnerAckCounts), &["stale", "lost"], scenario);
}

#[test]
fn each_layout_quorum_must_use_its_own_n() {
    let scenario = |seed, wraps| {
        let one = |w: &World, chain: &Chain| Some(with_n(w, chain.newest(), 1));
        stalled_change(seed, wraps, &[0, 1, 2, 3, 4], one, |w, chain| with_n(w, chain.newest(), 3))
    };
    assert_bug_caught(
        22,
        "count n by the wrong layout",
        &inject_bug(Bug::QuorumUsesOldestN),
        &["stale", "lost"],
        scenario,
    );
}

/// Nodes that still receive layouts: the proposer and the transfer target.
const EXEMPT_NODES: [&str; 2] = ["n0", "n3"];

/// Gives a member more partitions while two of its transfer sources keep using the old layout.
fn sources_on_old_layout(seed: u64, wraps: NodeWrappers) -> Vec<Violation> {
    let enabled = Arc::new(AtomicBool::new(false));
    let armed = Arc::clone(&enabled);
    let blocking = intercepting(None, move |call| {
        let learns = call.sender.as_ref().is_none_or(|sender| EXEMPT_NODES.contains(&sender.name.as_str()));
        if matches!(call.request.ask, Some(RequestBody::Layouts(_))) && !learns && armed.load(Ordering::Relaxed) {
            return Box::pin(async { Err(CallError::not_sent("dropped by the test")) });
        }
        call.send()
    });
    let wraps = NodeWrappers { transport: blocking.transport, ..wraps };
    sim(seed, |time| async move {
        let world = World::bootstrap(time, Setup { wraps, ..Setup::new(seed, 4) }).await;
        world.change(|chain| with_weight(&world, chain, 3, 1)).await;
        world.settled().await;
        let cluster = &world.cluster;
        let scenario = async {
            world.sleep(1).await;
            enabled.store(true, Ordering::Relaxed);
            world.change(|chain| with_weight(&world, chain, 3, 100)).await;
            world.sleep(4).await;
            enabled.store(false, Ordering::Relaxed);
            let complete = |machine| {
                let snapshot = cluster.node(machine).unwrap().layouts().snapshot().unwrap();
                snapshot.chain.live().len() == 1
            };
            world.until("the end of the change", || (0..4).all(complete)).await;
            world.read_all().await;
        };
        world.under_load(scenario).await;
        world.check_history().await
    })
}

#[test]
fn transfer_must_wait_for_source_to_ack_layout() {
    let bug = inject_bug(Bug::TransferBeforeLayoutAck);
    assert_bug_caught(68, "stream before drain", &bug, &["stale", "lost"], sources_on_old_layout);
}

/// Wipes and restarts one owner after the others have missed writes.
fn wiped(seed: u64, wraps: NodeWrappers) -> Vec<Violation> {
    sim(seed, |time| async move {
        let world = World::bootstrap(time, Setup { wraps, ..Setup::new(seed, 4) }).await;
        let cluster = &world.cluster;
        let scenario = async {
            world.sleep(1).await;
            world.some_miss_writes(6, 1, &[0, 2, 3]).await;
            cluster.crash(1, CrashKind::PowerCut);
            cluster.disk(1, |disk| disk.wipe());
            cluster.start(1).await.unwrap();
            let is_serving = || cluster.node(1).unwrap().join_state() == JoinState::Serving;
            world.until("the wiped node to serve", is_serving).await;
            world.sleep(2).await;
            world.read_all().await;
        };
        world.under_load(scenario).await;
        world.check_history().await
    })
}

#[test]
fn new_store_must_sync_before_serving_reads() {
    let bug = inject_bug(Bug::ClaimSyncedBeforeTransfer);
    assert_bug_caught(10, "let a wiped store vote", &bug, &["stale", "lost"], wiped);
}

/// Nodes keep the trackers of other members only in memory, so after a restart they lack those of a member that is down.
#[test]
fn nodes_that_restart_after_their_sync_ack_keep_serving_reads() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let world = World::bootstrap(time, Setup::new(seed, 3)).await;
            let cluster = &world.cluster;
            cluster.disable_rare_paths();
            let id = ObjectId::new(world.runner.bucket.clone(), Key::new("k").unwrap());
            cluster.kv(0).unwrap().put(id.clone(), "v".into(), WriteOptions::default()).await.unwrap();

            // Node 2 syncs but withholds its `sync_ack`, so the old layout stays live.
            cluster.crash(1, CrashKind::Killed);
            let fewer = BucketSettings { n: 2, ..BucketSettings::default() };
            let other = quorate::Bucket::new("other").unwrap();
            world.change(|chain| buckets::set(chain.newest(), &other, &fewer).unwrap().unwrap()).await;
            let version = world.newest(0).version();
            world.until("node 2 has the layout", || world.newest(2).version() == version).await;
            cluster.node(2).unwrap().layouts().fence_sync_acks().await.unwrap();
            cluster.start(1).await.unwrap();
            let snapshot = |machine| cluster.node(machine).unwrap().layouts().snapshot().unwrap();
            world.until("two sync_acks", || (0..2).all(|node| snapshot(node).view().own().sync_ack == version)).await;

            (0..3).for_each(|machine| cluster.crash(machine, CrashKind::Killed));
            for machine in 0..2 {
                cluster.start(machine).await.unwrap();
            }
            world.sleep(10).await;
            for machine in 0..2 {
                assert!(snapshot(machine).chain.live_from() < version, "seed {seed}: the old layout must be live");
                let read = cluster.kv(machine).unwrap().get(id.clone(), ReadOptions::default()).await;
                assert_eq!(read.unwrap_or_else(|error| panic!("seed {seed}: {error}")).siblings.len(), 1);
            }
            cluster.end();
            Vec::new()
        });
    }
}

/// Nodes retire a layout at different times, so a replica may acknowledge a write or a read repair in fewer layouts than
/// its coordinator requires.
#[test]
fn layout_changes_fail_no_request_in_a_healthy_cluster() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let world = World::bootstrap(time, Setup { lag: 0.0, ..Setup::new(seed, 3) }).await;
            let cluster = &world.cluster;
            cluster.disable_rare_paths();
            cluster.net().set_base(Link { reorder: 0.3, ..Link::default() });
            let id = ObjectId::new(world.runner.bucket.clone(), Key::new("k").unwrap());
            let finished = AtomicBool::new(false);
            // All clients write one key with W = 1, so that most reads find replicas that disagree.
            let client = async |number: usize| {
                let kv = cluster.kv(number % 3).unwrap();
                while !finished.load(Ordering::Relaxed) {
                    let read = kv.get(id.clone(), ReadOptions::default()).await;
                    let context = read.unwrap_or_else(|error| panic!("seed {seed}: {error}")).context;
                    let options = WriteOptions { w: Level::One, context: context.into(), ..WriteOptions::default() };
                    let written = kv.put(id.clone(), "v".into(), options).await;
                    written.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                }
            };
            let changes = async {
                for weight in 101..=120 {
                    world.change(|chain| with_weight(&world, chain, 0, weight)).await;
                    let is_complete =
                        |node| cluster.node(node).unwrap().layouts().snapshot().unwrap().chain.live().len() == 1;
                    world.until("the end of the change", || (0..3).all(is_complete)).await;
                }
                finished.store(true, Ordering::Relaxed);
            };
            join(changes, join_all((0..6).map(client))).await;
            cluster.end();
            Vec::new()
        });
    }
}
