//! Safety of dot assignment (I-MINT). Each rule has a scenario that passes normally and fails the standard history
//! checkers when the rule is broken.
//!
//! | Rule | Injected bug | Other safeguards that could mask it |
//! |---|---|---|
//! | A quarantine renews the ownership ID | `Buggify::injects` | None: the lost write is still in flight |
//! | An ack does not outlive its copy (I-OVERLAP) | `Buggify::injects`, for local and remote acks | None: no replica in the read quorum has the write |
//! | The clock starts above its flushed lease | Storage hides the lease | New timestamps exceed all in the object, so the test also reports a crash as a clean stop |
//! | A copied directory cannot join | Peers admit it and neither record nor gossip its boot nonce | Only rollback evidence in the data stays enabled |
//! | Rollback evidence triggers recovery | `Buggify::injects` | Startup checks of generation, nonce and progress, so the test rolls back a running node |
//! | A crash renews the incarnation | Storage reports every stop as clean | Starting without a majority also renews it; random runs catch this bug in about 1% of seeds |

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Bound::{self, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use quorate::dynamo::cluster::JoinState;
use quorate::platform::env::{BoxFuture, Bug, Entropy};
use quorate::platform::storage::{Batch, Committed, Durability, Entry, Keyspace, Storage, StorageError};
use quorate::platform::transport::messages::{LastRunRequest, RefusalCode, Reply, ReplyBody, Request, RequestBody};
use quorate::platform::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::protocol::types::StoreId;
use quorate::sim::check::{Violation, lost, mono, overlap, session};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::drive::{Options, run, runner};
use quorate::sim::faults::SimFaultKind;
use quorate::sim::finish::finish_without;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::{self, SimTime};
use quorate::sim::workload::{Action, Runner, Step};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u64 = 8;

/// A three-node cluster and a runner that records client requests.
struct World {
    cluster: Cluster,
    runner: Runner,
}

impl World {
    async fn bootstrap(time: SimTime, setup: Setup) -> Self {
        let cluster = Cluster::bootstrapped(time, setup).await;
        let runner = Runner { timeout: 30 * SECOND, ..runner(&cluster) };
        Self { cluster, runner }
    }

    async fn step(&self, client: u32, node: u32, key: &str, action: Action, element: &str, level: u8) {
        let (think, key, element) = (Duration::ZERO, key.to_owned(), element.to_owned());
        self.runner.client(client, &[Step { think, node, key, action, element, r: level, w: level }]).await;
    }

    /// Writes without a context.
    async fn put(&self, client: u32, node: u32, key: &str, value: &str, w: u8) {
        self.step(client, node, key, Action::Blind, value, w).await;
    }

    async fn get(&self, client: u32, node: u32, key: &str, r: u8) {
        self.step(client, node, key, Action::Read, "", r).await;
    }

    /// Heals the network, then isolates `node`.
    fn isolate(&self, node: usize) {
        let net = self.cluster.net();
        net.heal();
        let rest: Vec<String> =
            (0..self.cluster.len()).filter(|other| *other != node).map(|other| self.cluster.address(other)).collect();
        let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
        net.partition(&[&self.cluster.address(node)], &rest);
    }

    fn serves(&self, node: usize) -> bool {
        self.cluster.node(node).is_some_and(|node| {
            node.join_state() == JoinState::Serving && node.replica().identity().write_block_reason().is_none()
        })
    }

    /// Returns whether `node` considers `peer` up.
    fn sees(&self, node: usize, peer: usize) -> bool {
        let Some(node) = self.cluster.node(node) else { return false };
        let (status, name) = (node.status(), format!("n{peer}"));
        status.members.iter().any(|member| member.name == name && member.state == "up")
    }

    async fn until(&self, condition: impl Fn() -> bool) {
        assert!(
            self.cluster.until(20 * SECOND, condition).await,
            "timed out waiting for the condition: {:?}",
            self.cluster.health_problems()
        );
    }

    /// Waits until the node has no quarantined keys.
    async fn until_recovered(&self, node: usize) {
        self.until(|| self.cluster.node(node).unwrap().replica().health().quarantined().is_empty()).await;
    }

    /// Heals all faults and runs the history checkers. Machines in `out` are not members.
    async fn check_history(&self, seed: u64, out: &[usize]) -> Vec<Violation> {
        let out: BTreeSet<usize> = out.iter().copied().collect();
        let mut violations = finish_without(&self.cluster, &self.runner, &Entropy::seeded(seed), &out).await;
        let lines = self.runner.recorder.lines();
        violations.extend(lost::check(&lines));
        violations.extend(overlap::check(&lines, overlap::Rules { n: 3, lww: false }));
        violations.extend(mono::check(&lines, 3));
        violations.extend(session::check(&lines, session::Rules { n: 3, floors: false }));
        self.cluster.end();
        violations
    }
}

fn sim<F: Future<Output = Vec<Violation>>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> Vec<Violation> {
    time::run(seed, body).unwrap()
}

/// Asserts that every seed loses an acknowledged write with the bug, and passes without it.
fn assert_bug_loses_write(name: &str, bug: &NodeWrappers, scenario: impl Fn(u64, NodeWrappers) -> Vec<Violation>) {
    assert_bug_violates("lost", name, bug, scenario);
}

/// Asserts that every seed violates `rule` with the bug, and passes without it.
fn assert_bug_violates(
    rule: &str,
    name: &str,
    bug: &NodeWrappers,
    scenario: impl Fn(u64, NodeWrappers) -> Vec<Violation>,
) {
    for seed in scenario_seeds(SEEDS) {
        assert_eq!(scenario(seed, NodeWrappers::default()), [], "{name}, seed {seed}: must pass without the bug");
        let found = scenario(seed, bug.clone());
        let first = found.iter().find(|violation| violation.rule == rule);
        let first = first.unwrap_or_else(|| panic!("{name}, seed {seed}: injected bug not caught: {found:?}"));
        eprintln!("{name}: caught in seed {seed}: {first}");
    }
}

fn inject_bug(rule: Bug) -> NodeWrappers {
    NodeWrappers { broken: Some(rule), ..NodeWrappers::default() }
}

/// Corrupts the coordinator's copy of a W = 1 write that is still in flight to the other owners. The coordinator
/// recovers from them, without that write, and then coordinates another.
fn corrupt_during_replication(seed: u64, wraps: NodeWrappers) -> Vec<Violation> {
    sim(seed, |time| async move {
        let world = World::bootstrap(time, Setup { wraps, lag: 0.0, ..Setup::new(seed, 3) }).await;
        let cluster = &world.cluster;
        let slow = |link: Option<Link>| {
            for to in [1, 2] {
                cluster.net().set_link(&cluster.address(0), &cluster.address(to), link.clone());
            }
        };
        let late = Link { delay_min: 8 * SECOND, delay_max: 8 * SECOND, reorder: 1.0, ..Link::default() };
        slow(Some(late));
        world.put(1, 0, "k", "first", 1).await;
        slow(None);
        assert!(cluster.damage(0, 0).is_some());
        world.get(2, 0, "k", 1).await;
        world.until_recovered(0).await;
        world.put(2, 0, "k", "second", 2).await;
        cluster.time().sleep(10 * SECOND).await;
        world.check_history(seed, &[]).await
    })
}

#[test]
fn quarantine_without_new_ownership_id_loses_a_write() {
    assert_bug_loses_write("the tenure stays", &inject_bug(Bug::QuarantineKeepsActor), corrupt_during_replication);
}

/// Corrupts and recovers the first copy of a W = 2 write while the others are in flight. After the second owner acks,
/// reads at R = 2 without that owner.
fn corrupt_after_ack(seed: u64, wraps: NodeWrappers, counter: AckCounter) -> Vec<Violation> {
    sim(seed, |time| async move {
        let world = World::bootstrap(time, Setup { wraps, lag: 0.0, ..Setup::new(seed, 3) }).await;
        let cluster = &world.cluster;
        let (coordinator, second, third) = match counter {
            // The corrupted node coordinates.
            AckCounter::Local => (0, 1, 2),
            // Another node, whose disk fails, coordinates.
            AckCounter::Remote => (1, 2, 1),
        };
        let slow = |to: usize, seconds: Option<u32>| {
            let link = seconds.map(|seconds| seconds * SECOND);
            let link = link.map(|late| Link { delay_min: late, delay_max: late, reorder: 1.0, ..Link::default() });
            cluster.net().set_link(&cluster.address(coordinator), &cluster.address(to), link);
        };
        // Flush the clock lease first, so that only the write itself can fail.
        world.put(1, coordinator as u32, "k", "before", 3).await;
        let before = cluster.audit(0).records;
        slow(second, Some(3));
        match counter {
            AckCounter::Local => slow(third, Some(25)),
            AckCounter::Remote => cluster.disk(coordinator, |disk| disk.fail()),
        }
        let write = world.put(1, coordinator as u32, "k", "v", 2);
        let damage = async {
            world.until(|| cluster.audit(0).records != before).await;
            slow(1, None);
            slow(2, None);
            assert!(cluster.damage(0, 0).is_some());
            world.get(2, 0, "k", 1).await;
        };
        join(write, damage).await;
        world.until_recovered(0).await;
        world.isolate(second);
        world.until(|| !world.sees(0, second)).await;
        world.get(3, 0, "k", 2).await;
        cluster.net().heal();
        if counter == AckCounter::Remote {
            cluster.disk(coordinator, |disk| disk.heal());
            cluster.crash(coordinator, CrashKind::Killed);
            cluster.start(coordinator).await.unwrap();
        }
        world.check_history(seed, &[]).await
    })
}

/// The coordinator that counts the corrupted replica's ack.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AckCounter {
    /// The corrupted node itself.
    Local,
    /// Another node.
    Remote,
}

#[test]
fn ack_does_not_outlive_corrupted_copy() {
    let counted = |seed, wraps| corrupt_after_ack(seed, wraps, AckCounter::Local);
    let bug = inject_bug(Bug::RecoverySkipsLocalBarrier);
    assert_bug_violates("stale", "local ack", &bug, counted);
    let given = |seed, wraps| corrupt_after_ack(seed, wraps, AckCounter::Remote);
    let bug = inject_bug(Bug::RecoverySkipsPeerBarrier);
    assert_bug_violates("stale", "remote ack", &bug, given);
}

/// A storage wrapper that returns fixed values for some metadata keys.
struct OverridingStorage(Arc<dyn Storage>, &'static [MetaOverride]);

/// A metadata key and the value to return for it.
type MetaOverride = (&'static [u8], Option<&'static [u8]>);

const CLEAN: MetaOverride = (b"identity/clean", Some(&[1]));
const NO_LEASE: MetaOverride = (b"identity/lease", None);

impl Storage for OverridingStorage {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.1.iter().find(|(requested, _)| keyspace == Keyspace::Meta && *requested == key) {
            Some((_, answer)) => Ok(answer.map(Bytes::from_static)),
            None => self.0.get(keyspace, key),
        }
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        self.0.scan(keyspace, from, to)
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.0.commit(batch, durability)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.0.flush()
    }
}

fn override_metadata(overrides: &'static [MetaOverride]) -> NodeWrappers {
    NodeWrappers {
        storage: Some(Arc::new(move |inner| Arc::new(OverridingStorage(inner, overrides)))),
        ..NodeWrappers::default()
    }
}

/// Kills a coordinator that has sent a write but not committed it, and sets all clocks back, as a shared time server
/// could. The node restarts and writes the same key.
fn clock_set_back(seed: u64, wraps: NodeWrappers) -> Vec<Violation> {
    dies_while_it_commits(seed, wraps, -5_000, false)
}

/// Runs the crash of [`clock_set_back`] with correct clocks, and reads the first write before the second.
fn read_then_lost_in_crash(seed: u64, wraps: NodeWrappers) -> Vec<Violation> {
    dies_while_it_commits(seed, wraps, 0, true)
}

fn dies_while_it_commits(seed: u64, wraps: NodeWrappers, jump: i64, shown: bool) -> Vec<Violation> {
    // Retry with other seeds until the crash falls after replication but before the local commit.
    let draws = (0..10).map(|again| seed + 1000 * again);
    draws.into_iter().find_map(|seed| dies_before_it_commits(seed, wraps.clone(), jump, shown)).unwrap()
}

/// Returns `None` if the crash came after the local commit or before the peers received the write.
fn dies_before_it_commits(seed: u64, wraps: NodeWrappers, jump: i64, shown: bool) -> Option<Vec<Violation>> {
    let drive = |time| async move {
        let world = World::bootstrap(time, Setup { wraps, lag: 1.0, ..Setup::new(seed, 3) }).await;
        let cluster = &world.cluster;
        let first = world.put(1, 0, "k", "first", 2);
        let then = async {
            // The write has been sent to the peers, and the local commit is still pending.
            time.sleep(Duration::from_millis(1)).await;
            cluster.crash(0, CrashKind::Killed);
            (0..3).for_each(|node| cluster.clock(node).jump(jump));
            world.until(|| !world.sees(1, 0) && !world.sees(2, 0)).await;
            if shown {
                world.get(3, 1, "k", 2).await;
            }
            cluster.start(0).await.unwrap();
            let stored = |node| cluster.audit(node).records.len() == 1;
            if stored(0) || !stored(1) || !stored(2) {
                return false;
            }
            world.until(|| world.serves(0)).await;
            world.put(2, 0, "k", "second", 2).await;
            true
        };
        let ((), forgot) = join(first, then).await;
        let check_history = world.check_history(seed, &[]).await;
        forgot.then_some(check_history)
    };
    time::run(seed, drive).unwrap()
}

#[test]
fn crash_without_new_incarnation_drops_a_value_already_read() {
    assert_bug_violates(
        "dropped",
        "an unclean stop is taken for clean",
        &override_metadata(&[CLEAN]),
        read_then_lost_in_crash,
    );
}

#[test]
fn lost_clock_lease_loses_a_write() {
    assert_bug_loses_write("no lease", &override_metadata(&[CLEAN, NO_LEASE]), clock_set_back);
    // With the lease, the second write gets a later timestamp than the uncommitted one.
    for seed in scenario_seeds(SEEDS) {
        assert_eq!(
            clock_set_back(seed, override_metadata(&[CLEAN])),
            [],
            "seed {seed}: the first was never acknowledged"
        );
    }
}

/// As long as every crash renews the incarnation, an actor's objects contain all its dots and new timestamps exceed
/// them. The lease is then only a second safeguard.
#[test]
fn lost_clock_lease_alone_is_harmless() {
    for seed in scenario_seeds(SEEDS) {
        let mut options = Options::of(seed, 30 * SECOND);
        options.profile.kinds = [
            SimFaultKind::Stop,
            SimFaultKind::Crash,
            SimFaultKind::ClockJump,
            SimFaultKind::ClockDrift,
            SimFaultKind::Loss,
        ]
        .into();
        options.profile.always = [SimFaultKind::Stop, SimFaultKind::ClockJump].into();
        options.wraps = override_metadata(&[NO_LEASE]);
        let report = run(&options).unwrap();
        assert!(report.tally.stops > 0 && report.violations.is_empty(), "{report}");
    }
}

/// An injected bug in how members treat a process running on a copied directory.
#[derive(Clone, Copy, PartialEq)]
enum AdmissionBug {
    /// Members admit the process.
    Admits,
    /// Members admit it, and neither record nor gossip its boot nonce.
    ForgetsNonces,
}

struct AdmissionBugTransport(Arc<dyn Transport>, AdmissionBug, Arc<AtomicBool>);

struct AdmissionBugHandler(Arc<dyn Handler>, AdmissionBug, Arc<AtomicBool>);

impl Transport for AdmissionBugTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.0.serve(hello, Arc::new(AdmissionBugHandler(handler, self.1, Arc::clone(&self.2))));
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        self.0.call(address, expect, request, deadline)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.0.shutdown()
    }
}

impl Handler for AdmissionBugHandler {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        if self.2.load(Ordering::Acquire) { Ok(()) } else { self.0.admit(peer) }
    }

    fn handle(&self, from: Arc<Hello>, mut request: Request) -> BoxFuture<'static, Reply> {
        let armed = self.2.load(Ordering::Acquire) && self.1 == AdmissionBug::ForgetsNonces;
        if armed && matches!(request.ask, Some(RequestBody::Gossip(_))) {
            return Box::pin(async {
                Reply::refused(RefusalCode::Unknown, "gossip is disabled to hide the duplicate process")
            });
        }
        if let (true, Some(RequestBody::Recall(recall))) = (armed, &mut request.ask) {
            *recall = LastRunRequest { remember: false };
        }
        let handled = self.0.handle(from, request);
        Box::pin(async move {
            let mut reply = handled.await;
            if let (true, Some(ReplyBody::Recalled(recalled))) = (armed, &mut reply.tell) {
                recalled.kept = true;
            }
            reply
        })
    }
}

/// Returns wrappers that inject the admission bug, and the flag that enables it.
fn admission_bug(bug: AdmissionBug) -> (NodeWrappers, Arc<AtomicBool>) {
    let armed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&armed);
    let transport = move |inner| Arc::new(AdmissionBugTransport(inner, bug, Arc::clone(&flag))) as Arc<dyn Transport>;
    (NodeWrappers { transport: Some(Arc::new(transport)), ..NodeWrappers::default() }, armed)
}

/// Copies a directory after a clean stop, then starts the original and the copy at the same time.
async fn started_at_once(time: SimTime, seed: u64, wraps: NodeWrappers, armed: &AtomicBool) -> World {
    let world = World::bootstrap(time, Setup { wraps, ..Setup::new(seed, 3) }).await;
    let cluster = &world.cluster;
    world.put(1, 0, "k", "before", 3).await;
    cluster.stop(0).await.unwrap();
    let copy = cluster.disk(0, |disk| disk.snapshot());
    armed.store(true, Ordering::Release);
    assert_eq!(cluster.add_machine(Some(&copy)), 3);
    let (original, clone) = join(cluster.start(0), cluster.start(3)).await;
    original.unwrap();
    clone.unwrap();
    world
}

/// Writes one key concurrently through the original node and its copy.
fn two_processes(seed: u64, wraps: NodeWrappers, armed: &AtomicBool) -> Vec<Violation> {
    sim(seed, |time| async move {
        let world = started_at_once(time, seed, wraps, armed).await;
        let join_state = |node: usize| world.cluster.node(node).unwrap().join_state();
        world.until(|| world.serves(0) && matches!(join_state(3), JoinState::Serving | JoinState::Waiting(_))).await;
        // Both clocks start at the same lease. Advance one, or both would assign the same dot, which a merge tolerates.
        for other in 0..16 {
            world.put(1, 0, &format!("other {other}"), &format!("other {other}"), 2).await;
        }
        join(world.put(1, 0, "k", "one", 2), world.put(2, 3, "k", "two", 2)).await;
        armed.store(false, Ordering::Release);
        world.check_history(seed, &[3]).await
    })
}

#[test]
fn two_processes_sharing_an_actor_id_lose_a_write() {
    let (bug, armed) = admission_bug(AdmissionBug::ForgetsNonces);
    assert_bug_loses_write("a copied directory is let in", &bug, |seed, wraps| two_processes(seed, wraps, &armed));
}

/// The boot nonce is an independent safeguard: two processes that are admitted at once still get different actor IDs.
#[test]
fn admitted_copy_gets_different_incarnation() {
    for seed in scenario_seeds(SEEDS) {
        let (bug, armed) = admission_bug(AdmissionBug::Admits);
        sim(seed, |time| async move {
            let world = started_at_once(time, seed, bug, &armed).await;
            // Record each node's incarnation as soon as it can coordinate writes.
            let mut minters = BTreeMap::new();
            while minters.len() < 2 {
                time.sleep(Duration::from_micros(20)).await;
                for node in [0, 3] {
                    let identity = Arc::clone(world.cluster.node(node).unwrap().replica().identity());
                    if identity.write_block_reason().is_none() {
                        minters.entry(node).or_insert_with(|| identity.incarnation());
                    }
                }
            }
            assert_ne!(minters[&0], minters[&3], "seed {seed}");
            world.cluster.end();
            Vec::new()
        });
    }
}

/// Erases a running node's objects, then exposes it to evidence of the loss.
fn erase_while_running(seed: u64, wraps: NodeWrappers) -> Vec<Violation> {
    sim(seed, |time| async move {
        let world = World::bootstrap(time, Setup { wraps, ..Setup::new(seed, 3) }).await;
        let cluster = &world.cluster;
        world.isolate(2);
        world.until(|| !world.sees(0, 2) && !world.sees(1, 2)).await;
        world.put(1, 0, "told", "first", 2).await;
        world.put(1, 0, "k", "first", 2).await;
        let storage = Arc::clone(cluster.node(0).unwrap().replica().storage());
        let mut batch = Batch::new();
        for keyspace in [Keyspace::Objects, Keyspace::Index, Keyspace::Merkle] {
            storage.scan(keyspace, Unbounded, Unbounded).for_each(|entry| batch.delete(keyspace, entry.unwrap().0));
        }
        storage.commit(batch, Durability::Flush).unwrap();
        // Read repair sends the node one of its own lost dots, which proves the rollback.
        world.get(2, 1, "told", 2).await;
        world.isolate(1);
        world.until(|| world.sees(0, 2) && !world.sees(0, 1) && world.sees(2, 0)).await;
        world.put(3, 0, "k", "second", 2).await;
        world.check_history(seed, &[]).await
    })
}

#[test]
fn ignored_rollback_evidence_loses_a_write() {
    assert_bug_loses_write("proof ignored", &inject_bug(Bug::IgnoreRollbackProof), erase_while_running);
}

/// The only reachable peer missed the run that the rollback erased. If its confirmation sufficed, the node would reuse
/// its actor ID and lose an acknowledged write.
#[test]
fn outdated_peer_cannot_confirm_rolled_back_directory() {
    for seed in scenario_seeds(SEEDS) {
        let found = sim(seed, |time| async move {
            let world = World::bootstrap(time, Setup::new(seed, 3)).await;
            let cluster = &world.cluster;
            world.put(1, 0, "k", "before", 3).await;
            cluster.stop(0).await.unwrap();
            cluster.disk(0, quorate::sim::disk::SimDisk::keep_copy);
            world.isolate(2);
            cluster.start(0).await.unwrap();
            world.until(|| world.serves(0) && world.sees(0, 1)).await;
            world.put(1, 0, "k", "forgotten", 2).await;
            cluster.crash(0, CrashKind::Killed);
            cluster.disk(0, |disk| disk.roll_back());
            world.isolate(1);
            cluster.start(0).await.unwrap();
            world.until(|| world.serves(0) && world.sees(0, 2)).await;
            world.put(2, 0, "k", "after", 2).await;
            world.check_history(seed, &[]).await
        });
        // Reads could be stale until the rollback is detected, but this scenario makes none.
        assert_eq!(found, [], "seed {seed}");
    }
}
