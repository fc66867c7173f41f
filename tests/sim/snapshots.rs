//! Cluster snapshots during load, tombstone GC, hinted handoff and layout changes. A restored cluster contains every
//! write acknowledged before the snapshot. Injected bugs show why GC and hint deletion must pause meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::dynamo::replica::name_of;
use quorate::kv::admin::SnapshotRequest;
use quorate::kv::admin::layouts::{CommitRequest, OperationView, PlanRequest};
use quorate::kv::{Kv as _, ReadOptions, WriteOptions};
use quorate::platform::env::{Bug, Tasks};
use quorate::platform::transport::CallResponse;
use quorate::platform::transport::messages::snapshot::{SnapshotRequestStep, SnapshotStepReply};
use quorate::platform::transport::messages::{Reply, ReplyBody, RequestBody};
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::restored::{AddressOverrides, RestoredLayouts, restored};
use quorate::protocol::ring::{Layout, change};
use quorate::protocol::snapshot::Manifest;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::check::{collected, lost};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::drive::runner;
use quorate::sim::history::{Event, Line, Recorder};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;
use quorate::sim::workload::{self, Plan, Runner};

use crate::gc::sim;
use crate::intercept::{Call, Response, intercepting};
use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const LINGER: Duration = Duration::from_secs(3);
const OPEN_ROUND: Bug = Bug::DeleteDuringSnapshot;

/// Addresses of the members whose snapshot copy step is stalled.
#[derive(Clone, Default)]
pub(crate) struct StalledMembers(Arc<Mutex<BTreeSet<String>>>);

impl StalledMembers {
    pub(crate) fn set(&self, late: impl IntoIterator<Item = String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = late.into_iter().collect();
    }

    fn is(&self, address: &str) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(address)
    }
}

/// Makes a stalled member appear to be still copying its snapshot.
fn stall_copy(mut call: Call, stalled: &StalledMembers) -> Response {
    let Some(RequestBody::Snapshot(request)) = &mut call.request.ask else { return call.send() };
    if request.step() != SnapshotRequestStep::Copy || !stalled.is(&call.address) {
        return call.send();
    }
    // Keep the member's snapshot open without starting the copy.
    request.step = SnapshotRequestStep::Open.into();
    let response = call.send();
    Box::pin(async move {
        let working = SnapshotStepReply { working: true, ..SnapshotStepReply::default() };
        Ok(CallResponse { reply: Reply::new(ReplyBody::Snapshot(working)), ..response.await? })
    })
}

pub(crate) async fn bootstrap(time: SimTime, setup: Setup, broken: Option<Bug>) -> (Cluster, StalledMembers) {
    let late = StalledMembers::default();
    let held = late.clone();
    let wraps = intercepting(broken, move |call| stall_copy(call, &held));
    (Cluster::bootstrapped(time, Setup { linger: Some(LINGER), wraps, ..setup }).await, late)
}

pub(crate) fn begin(cluster: &Cluster, machine: usize, name: &str) -> String {
    let node = cluster.node(machine).unwrap();
    node.begin_snapshot(SnapshotRequest { name: Some(name.to_owned()) }).unwrap().id
}

fn state(cluster: &Cluster, machine: usize, id: &str) -> OperationView {
    cluster.node(machine).unwrap().snapshot_operation(id).unwrap()
}

async fn ended(cluster: &Cluster, machine: usize, id: &str) -> OperationView {
    let is_finished = || state(cluster, machine, id).state != "running";
    assert!(cluster.until(3 * MINUTE, is_finished).await, "{:?}", state(cluster, machine, id));
    state(cluster, machine, id)
}

pub(crate) async fn await_success(cluster: &Cluster, machine: usize, id: &str) {
    let ended = ended(cluster, machine, id).await;
    assert_eq!((ended.state.as_str(), ended.error), ("done", None));
}

/// Computes a restored cluster's initial state from the members' manifests, with new addresses from `moved`.
fn restored_state(
    old: &Cluster,
    name: &str,
    members: &[usize],
    moved: &BTreeMap<String, AddressOverrides>,
) -> RestoredLayouts {
    let note = |machine: usize| old.disk(machine, |disk| disk.copy_made(name)).and_then(|(_, note)| note);
    let begins = |machine: &usize| {
        let manifest = Manifest::decode(&note(*machine).expect("it is complete")).unwrap();
        assert_eq!(manifest.member, format!("n{machine}"));
        assert_eq!(manifest.members.len(), members.len(), "the manifest must list each member once");
        let layout = Layout::decode(&manifest.layout_bytes().unwrap()).unwrap();
        restored(&layout, manifest.newest, manifest.id.as_bytes(), moved).unwrap()
    };
    let all: Vec<RestoredLayouts> = members.iter().map(begins).collect();
    assert!(all.iter().all(|one| *one == all[0]), "all members must derive the same initial state");
    all[0].clone()
}

/// Restores one member's snapshot onto a machine of the new cluster.
fn restore(old: &Cluster, name: &str, from: usize, restored_layouts: &RestoredLayouts, cluster: &Cluster, to: usize) {
    let (copy, _) = old.disk(from, |disk| disk.copy_made(name)).unwrap();
    cluster.disk(to, |disk| {
        disk.become_copy(&copy);
        quorate::dynamo::cluster::restore(&disk.open().unwrap(), restored_layouts).unwrap();
    });
}

/// Restores a snapshot into a new cluster on its own network. Returns `None` if it does not become healthy.
pub(crate) async fn restore_cluster(time: SimTime, old: &Cluster, name: &str, seed: u64) -> Option<Cluster> {
    let has = |machine: &usize| old.disk(*machine, |disk| disk.copy_made(name)).is_some();
    let members: Vec<usize> = (0..old.len()).filter(has).collect();
    assert_eq!(members, (0..members.len()).collect::<Vec<_>>(), "machines are numbered as they came");
    let restored_layouts = restored_state(old, name, &members, &BTreeMap::new());
    let setup = Setup { linger: Some(LINGER), ..Setup::new(seed, members.len()) };
    let cluster = Cluster::new(time, setup);
    members.iter().for_each(|at| restore(old, name, *at, &restored_layouts, &cluster, *at));
    cluster.start_all().await;
    if !cluster.wait_until_healthy(2 * MINUTE).await {
        println!("seed {seed}: {:?}", cluster.health_problems());
        cluster.end();
        return None;
    }
    assert_ne!(cluster_id(&cluster, 0), cluster_id(old, 0));
    Some(cluster)
}

fn cluster_id(cluster: &Cluster, machine: usize) -> quorate::protocol::types::ClusterId {
    cluster.node(machine).unwrap().layouts().newest().unwrap().cluster()
}

/// Returns the history as of `moment`. Operations that finish later have an unknown outcome, unless they definitely
/// failed.
fn history_until(lines: &[Line], moment: u64) -> Arc<Recorder> {
    let recorder = Recorder::default();
    let mut ops = BTreeMap::new();
    for line in lines {
        match &line.event {
            Event::Invoke(invoke) => drop(ops.insert(line.op, recorder.invoke(line.at, invoke.clone()))),
            ended if line.at < moment => recorder.end(line.at, ops[&line.op], ended.clone()),
            Event::Fail { error } => recorder.end(line.at, ops[&line.op], Event::Fail { error: error.clone() }),
            _ => {}
        }
    }
    Arc::new(recorder)
}

/// Returns the (key, dot) pairs of acknowledged writes.
fn dots(lines: &[Line]) -> BTreeSet<(String, String)> {
    let mut keys = BTreeMap::new();
    let mut dots = BTreeSet::new();
    for line in lines {
        match &line.event {
            Event::Invoke(invoke) => drop(keys.insert(line.op, invoke.key.clone())),
            Event::Ok(answered) => dots.extend(answered.dot.map(|dot| (keys[&line.op].clone(), dot.to_string()))),
            _ => {}
        }
    }
    dots
}

async fn load(runner: &Runner, seed: u64, nodes: u32, steps: u32) {
    let think = Duration::from_millis(150);
    let (strict, one, latest) = (true, false, false);
    let options =
        workload::Options { clients: 8, nodes, steps, n: 3, strict, one, least_w: 1, least_r: 1, latest, think };
    let plan = Plan::generate(seed, &options);
    join_all(plan.clients.iter().zip(0..).map(|(steps, client)| runner.client(client, steps))).await;
}

/// Takes snapshots under load and GC, during a join and during a leave, and checks each restore for lost writes. The
/// original and restored clusters then both take writes and must never assign the same dot.
#[test]
fn restored_cluster_has_all_previously_acknowledged_writes() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (cluster, late) = bootstrap(time, Setup::new(seed, 4), None).await;
            let (runner, tasks) = (runner(&cluster), Tasks::default());
            let clients = runner.clone();
            tasks.spawn(async move { load(&clients, seed, 4, 250).await });
            time.sleep(8 * SECOND).await;
            let mut moments = Vec::new();
            for name in ["quiet", "joining", "leaving"] {
                // One copy is made long after the others.
                late.set([cluster.address(1 + seed as usize % 3)]);
                match name {
                    "joining" => {
                        let machine = cluster.add_machine(None);
                        cluster.start(machine).await.unwrap();
                    }
                    "leaving" => {
                        let node = cluster.node(0).unwrap();
                        let layouts = node.layouts().snapshot().unwrap();
                        let store = cluster.node(cluster.len() - 1).unwrap().replica().identity().store();
                        let leaves = change::leave(&layouts.chain, &[store].into());
                        // The leave is refused if the join is still in progress; the snapshot then waits for the join.
                        if let Ok(leaves) = leaves {
                            tasks.spawn(async move { drop(node.layouts().propose(leaves, 10 * SECOND).await) });
                        }
                    }
                    _ => {}
                }
                moments.push((name, runner.clock.now().0));
                let id = begin(&cluster, 0, name);
                time.sleep(10 * SECOND).await;
                late.set([]);
                await_success(&cluster, 0, &id).await;
                time.sleep(2 * SECOND).await;
            }
            for (name, moment) in moments {
                let again = restore_cluster(time, &cluster, name, seed + 100).await.unwrap();
                let checked =
                    Runner { recorder: history_until(&runner.recorder.lines(), moment), ..self::runner(&again) };
                let nodes: Vec<u32> = (0..again.len() as u32).collect();
                checked.last_reads(u32::MAX, &nodes, |_| 3).await;
                let lines = checked.recorder.lines();
                let problems = lost::check(&collected::restore_collected_dots(&lines, LINGER, None));
                assert!(problems.is_empty(), "seed {seed}, {name}: {problems:#?}");
                let acked =
                    lines.iter().filter(|line| matches!(&line.event, Event::Ok(item) if item.dot.is_some())).count();
                assert!(acked > 100, "seed {seed}, {name}: only {acked} writes were acknowledged");
                // Keep writing to both clusters.
                let (after, fresh) = (self::runner(&again), self::runner(&cluster));
                futures_util::future::join(load(&after, seed + 7, 3, 20), load(&fresh, seed + 7, 3, 20)).await;
                let old = dots(&[runner.recorder.lines(), renumbered(&fresh.recorder.lines())].concat());
                let new = dots(&after.recorder.lines());
                assert!(
                    new.len() > 20 && old.is_disjoint(&new),
                    "seed {seed}, {name}: too few writes, or both clusters assigned the same dot"
                );
                again.end();
            }
            tasks.cancel();
            cluster.end();
        });
    }
}

/// Offsets operation IDs so that two histories can be concatenated.
fn renumbered(lines: &[Line]) -> Vec<Line> {
    lines.iter().map(|line| Line { op: line.op + 1_000_000, ..line.clone() }).collect()
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("kept").unwrap(), Key::new(key.to_owned()).unwrap())
}

async fn read_values(cluster: &Cluster, machine: usize, key: &str) -> Vec<Bytes> {
    let options = ReadOptions { r: Level::All, ..ReadOptions::default() };
    let answer = cluster.kv(machine).unwrap().get(id(key), options).await.unwrap();
    answer.siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes)).collect()
}

fn holds(cluster: &Cluster, machine: usize, key: &str) -> bool {
    cluster.audit(machine).records.keys().any(|stored| name_of(stored).is_some_and(|(name, _)| name == id(key)))
}

/// Snapshots one owner before it receives a delete, and the others after the tombstone is due for GC. Returns the
/// values in the restored cluster, or `None` if it does not become healthy.
async fn restore_after_missed_delete(time: SimTime, broken: Option<Bug>) -> Option<Vec<Bytes>> {
    let (cluster, late) = bootstrap(time, Setup { hints: false, ..Setup::new(3, 3) }, broken).await;
    let all = || WriteOptions { w: Level::All, ..WriteOptions::default() };
    cluster.kv(0).unwrap().put(id("k"), "old".into(), all()).await.unwrap();
    cluster.net().partition(&["n0:7402"], &["n1:7402", "n2:7402"]);
    let quorum = WriteOptions { w: Level::Quorum, timeout: 5 * SECOND, ..WriteOptions::default() };
    cluster.kv(1).unwrap().delete(id("k"), quorum).await.unwrap();
    cluster.net().heal();
    late.set(["n1:7402".to_owned(), "n2:7402".to_owned()]);
    let up = || (1..3).all(|index| cluster.node(0).unwrap().status().members[index].state == "up");
    assert!(cluster.until(10 * SECOND, up).await);
    let round = begin(&cluster, 0, "s");
    let copied = || cluster.disk(0, |disk| disk.copy_made("s")).is_some();
    assert!(cluster.until(10 * SECOND, copied).await, "{:?}", state(&cluster, 0, &round));
    let gone = || (0..3).all(|at| !holds(&cluster, at, "k"));
    assert_eq!(cluster.until(MINUTE, gone).await, broken.is_some(), "nothing is collected while a snapshot is made");
    late.set([]);
    await_success(&cluster, 0, &round).await;
    assert!(cluster.until(MINUTE, gone).await, "GC must resume after the snapshot");
    let again = restore_cluster(time, &cluster, "s", 9).await;
    cluster.end();
    let again = again?;
    let read_back = read_values(&again, 1, "k").await;
    again.end();
    Some(read_back)
}

#[test]
fn snapshot_pauses_tombstone_gc() {
    sim(3, |time| async move {
        assert_eq!(restore_after_missed_delete(time, None).await, Some(Vec::new()));
        // With the bug, one copy predates an epoch that the others sealed, and no replica can resolve the conflict.
        assert_eq!(
            restore_after_missed_delete(time, Some(OPEN_ROUND)).await,
            None,
            "its members can't tell whether it is deleted"
        );
    });
}

/// Hands off a write stored only as hints after the owners are snapshotted but before the hint holders are. Returns the
/// values in the restored cluster.
async fn restore_after_handoff(time: SimTime, broken: Option<Bug>) -> Vec<Bytes> {
    let (cluster, late) = bootstrap(time, Setup::new(4, 5), broken).await;
    let node = cluster.node(0).unwrap();
    let owners = node.owners(&id("k")).unwrap();
    let named = |views: &[quorate::kv::admin::OwnerView]| -> Vec<usize> {
        views.iter().map(|view| view.node[1..].parse().unwrap()).collect()
    };
    let (owners, fallbacks) = (named(&owners.owners), named(&owners.fallbacks));
    owners.iter().for_each(|at| cluster.crash(*at, CrashKind::Killed));
    time.sleep(15 * SECOND).await;
    let any = WriteOptions { w: Level::Any, ..WriteOptions::default() };
    cluster.kv(fallbacks[0]).unwrap().put(id("k"), "kept".into(), any).await.unwrap();
    // Let direct writes to the owners time out and become hints.
    time.sleep(30 * SECOND).await;
    let quorum_hint_count =
        |machine: usize| cluster.node(machine).is_some_and(|node| node.replica().hints().quorum_counted() > 0);
    let holders: Vec<usize> = fallbacks.iter().copied().filter(|at| quorum_hint_count(*at)).collect();
    assert!(!holders.is_empty());
    // Prevent handoff before the snapshot starts.
    holders.iter().for_each(|machine| cluster.node(*machine).unwrap().set_hints_paused(true));
    for at in &owners {
        cluster.start(*at).await.unwrap();
    }
    let up = |machine: usize| cluster.node(machine).unwrap().status().members.iter().all(|member| member.state == "up");
    assert!(cluster.until(MINUTE, || (0..5).all(up)).await, "{:?}", cluster.health_problems());
    late.set(holders.iter().map(|at| cluster.address(*at)));
    let round = begin(&cluster, owners[0], "s");
    let copied = || owners.iter().all(|at| cluster.disk(*at, |disk| disk.copy_made("s")).is_some());
    assert!(cluster.until(10 * SECOND, copied).await, "{:?}", state(&cluster, owners[0], &round));
    holders.iter().for_each(|machine| cluster.node(*machine).unwrap().set_hints_paused(false));
    let handed_off = || !holders.iter().any(|at| quorum_hint_count(*at));
    assert_eq!(
        cluster.until(MINUTE, handed_off).await,
        broken.is_some(),
        "hints must not be deleted during a snapshot"
    );
    late.set([]);
    await_success(&cluster, owners[0], &round).await;
    assert!(cluster.until(MINUTE, handed_off).await, "hints must be deleted after the snapshot");
    let again = restore_cluster(time, &cluster, "s", 9).await.unwrap();
    assert!(
        again
            .until(MINUTE, || (0..5)
                .all(|machine| again.node(machine).unwrap().replica().hints().quorum_counted() == 0))
            .await
    );
    let read_back = read_values(&again, owners[0], "k").await;
    again.end();
    cluster.end();
    read_back
}

trait SteerHints {
    fn set_hints_paused(&self, pause: bool);
}

impl SteerHints for quorate::node::Node {
    fn set_hints_paused(&self, pause: bool) {
        use quorate::kv::admin::WorkerCommand;
        self.steer("hints", if pause { WorkerCommand::Pause } else { WorkerCommand::Resume }).unwrap();
    }
}

#[test]
fn snapshot_includes_write_handed_off_meanwhile() {
    sim(4, |time| async move {
        assert_eq!(restore_after_handoff(time, None).await, ["kept"]);
        assert_eq!(
            restore_after_handoff(time, Some(OPEN_ROUND)).await,
            [""; 0],
            "the injected bug must lose the write"
        );
    });
}

/// A member restarts, or the coordinating node dies, partway through a snapshot.
#[test]
fn failed_snapshot_is_removed_and_blocks_nothing() {
    sim(5, |time| async move {
        let (cluster, late) = bootstrap(time, Setup::new(5, 3), None).await;
        let all = || WriteOptions { w: Level::All, ..WriteOptions::default() };
        cluster.kv(0).unwrap().put(id("k"), "v".into(), all()).await.unwrap();
        late.set(["n2:7402".to_owned()]);
        let round = begin(&cluster, 0, "s");
        let copied = |index: usize| cluster.disk(index, |disk| disk.copy_made("s")).is_some();
        assert!(cluster.until(10 * SECOND, || copied(0) && copied(1)).await);
        cluster.crash(1, CrashKind::Killed);
        cluster.start(1).await.unwrap();
        let ended = ended(&cluster, 0, &round).await;
        assert_eq!(ended.state, "failed");
        assert!(ended.error.as_ref().is_some_and(|reason| reason.contains("n1")), "{ended:?}");
        assert!(cluster.until(MINUTE, || (0..3).all(|at| !copied(at))).await, "partial copies must be removed");
        assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());

        let _ = begin(&cluster, 0, "s");
        assert!(cluster.until(10 * SECOND, || copied(0) && copied(1)).await);
        let is_blocking = |machine: usize| cluster.node(machine).unwrap().replica().recovery().snapshot_in_progress();
        assert!(!is_blocking(1) && is_blocking(2), "a member's part ends with its copy");
        cluster.crash(0, CrashKind::PowerCut);
        assert!(
            cluster.until(MINUTE, || !is_blocking(1) && !is_blocking(2) && !copied(1)).await,
            "members must abandon a snapshot whose coordinator died"
        );
        late.set([]);
        cluster.start(0).await.unwrap();
        assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
        assert!(!copied(0), "an incomplete snapshot must be removed at startup");
        cluster.kv(0).unwrap().delete(id("k"), all()).await.unwrap();
        assert!(cluster.until(MINUTE, || (0..3).all(|at| !holds(&cluster, at, "k"))).await, "deletions are collected");
        let round = begin(&cluster, 1, "s");
        await_success(&cluster, 1, &round).await;
        let refused = begin(&cluster, 2, "s");
        let refused = self::ended(&cluster, 2, &refused).await;
        assert!(refused.error.as_ref().is_some_and(|reason| reason.contains("already")), "{refused:?}");
        assert!((0..3).all(copied), "the first one of that name stays");
        cluster.crash(1, CrashKind::Killed);
        let members = || cluster.node(0).unwrap().status().members;
        assert!(cluster.until(MINUTE, || members().iter().any(|member| member.state == "down")).await);
        let refused = begin(&cluster, 0, "t");
        let refused = self::ended(&cluster, 0, &refused).await;
        assert!(refused.error.as_ref().is_some_and(|reason| reason.contains("n1 is down")), "{refused:?}");
        cluster.end();
    });
}

/// Each coordinator opens its own snapshot first, then finds a competing one on every peer.
#[test]
fn concurrent_snapshots_run_sequentially() {
    sim(7, |time| async move {
        let (cluster, _) = bootstrap(time, Setup::new(7, 3), None).await;
        assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
        let rounds: Vec<String> = (0..3).map(|at| begin(&cluster, at, &format!("s{at}"))).collect();
        for (index, round) in rounds.iter().enumerate() {
            await_success(&cluster, index, round).await;
        }
        cluster.end();
    });
}

/// Writes after a purge belong to a bucket generation that the snapshot's layout lacks. After a restore, the next purge
/// would reach that generation and expose them.
#[test]
fn concurrent_purge_fails_snapshot() {
    sim(7, |time| async move {
        let (cluster, late) = bootstrap(time, Setup::new(7, 3), None).await;
        let all = || WriteOptions { w: Level::All, ..WriteOptions::default() };
        late.set(["n2:7402".to_owned()]);
        let round = begin(&cluster, 0, "s");
        let copied = |index: usize| cluster.disk(index, |disk| disk.copy_made("s")).is_some();
        assert!(cluster.until(10 * SECOND, || copied(0) && copied(1)).await);
        cluster.node(0).unwrap().purge_bucket(id("k").bucket, 10 * SECOND).await.unwrap();
        cluster.kv(0).unwrap().put(id("k"), "v".into(), all()).await.unwrap();
        late.set([]);
        let ended = ended(&cluster, 0, &round).await;
        assert!(
            ended.error.as_ref().is_some_and(|reason| reason.contains("n2: bucket kept was created, purged")),
            "{ended:?}"
        );

        let live = |machine: usize| cluster.node(machine).unwrap().layouts().snapshot().unwrap().live().len();
        assert!(cluster.until(MINUTE, || (0..3).all(|at| live(at) == 1 && !copied(at))).await);
        let round = begin(&cluster, 0, "s");
        await_success(&cluster, 0, &round).await;
        let again = restore_cluster(time, &cluster, "s", 9).await.unwrap();
        assert_eq!(read_values(&again, 1, "k").await, ["v"]);
        again.node(0).unwrap().purge_bucket(id("k").bucket, 10 * SECOND).await.unwrap();
        assert_eq!(read_values(&again, 1, "k").await, [""; 0]);
        again.end();
        cluster.end();
    });
}

/// The restored nodes share the original cluster's network and use its nodes as seeds.
#[test]
fn a_restored_cluster_that_meets_the_old_one_stays_apart() {
    sim(6, |time| async move {
        let (cluster, _) = bootstrap(time, Setup::new(6, 3), None).await;
        let write = async |at: usize, key: &str, text: &str| {
            let all = WriteOptions { w: Level::All, ..WriteOptions::default() };
            cluster.kv(at).unwrap().put(id(key), Bytes::from(text.to_owned()).into(), all).await.unwrap();
        };
        write(0, "k", "before").await;
        let round = begin(&cluster, 0, "s");
        await_success(&cluster, 0, &round).await;
        write(0, "since", "old").await;
        let moved = |index: usize| AddressOverrides { peer: Some(format!("n{}:7402", index + 3)), client: None };
        let moved = (0..3).map(|at| (format!("n{at}"), moved(at))).collect();
        let restored_layouts = restored_state(&cluster, "s", &[0, 1, 2], &moved);
        for index in 0..3 {
            let machine = cluster.add_machine(None);
            restore(&cluster, "s", index, &restored_layouts, &cluster, machine);
        }
        cluster.start_all().await;
        let is_serving = |machine: usize| {
            let node = cluster.node(machine).unwrap();
            node.join_state() == quorate::dynamo::cluster::JoinState::Serving && node.replica().health().is_healthy()
        };
        assert!(cluster.until(2 * MINUTE, || (0..6).all(is_serving)).await, "{:?}", cluster.health_problems());
        write(3, "since", "new").await;
        time.sleep(2 * MINUTE).await;
        for (at, since) in [(1, "old"), (4, "new")] {
            assert_eq!(read_values(&cluster, at, "k").await, ["before"]);
            assert_eq!(read_values(&cluster, at, "since").await, [since]);
            assert_eq!(cluster.node(at).unwrap().status().members.len(), 3);
        }
        assert!((0..6).all(is_serving), "{:?}", cluster.health_problems());
        cluster.end();
    });
}

/// One member's snapshot is lost. The other members are restored and remove it from the layout.
#[test]
fn quorum_writes_survive_loss_of_one_member_snapshot() {
    sim(7, |time| async move {
        let (cluster, _) = bootstrap(time, Setup::new(7, 3), None).await;
        let runner = runner(&cluster);
        let quorum = |key: usize| (format!("k{key}"), WriteOptions { w: Level::Quorum, ..WriteOptions::default() });
        for (key, options) in (0..30).map(quorum) {
            (runner.nodes)(0).unwrap().put(id(&key), "v".into(), options).await.unwrap();
        }
        let round = begin(&cluster, 1, "s");
        await_success(&cluster, 1, &round).await;
        let restored_layouts = restored_state(&cluster, "s", &[0, 1, 2], &BTreeMap::new());
        let again = Cluster::new(time, Setup::new(107, 3));
        for index in 0..2 {
            restore(&cluster, "s", index, &restored_layouts, &again, index);
            again.start(index).await.unwrap();
        }
        let is_serving =
            |machine: usize| again.node(machine).unwrap().join_state() == quorate::dynamo::cluster::JoinState::Serving;
        assert!(again.until(MINUTE, || is_serving(0) && is_serving(1)).await);
        let node = again.node(0).unwrap();
        let plan = node.plan(PlanRequest { remove: vec!["n2".into()], ..PlanRequest::default() }).await.unwrap();
        let commit = CommitRequest { version: plan.version, force: false, accept_data_loss: true };
        node.commit(plan.id, commit).await.unwrap();
        let out = BTreeSet::from([2]);
        assert!(
            again.until(2 * MINUTE, || again.health_problems_excluding(&out).is_empty()).await,
            "{:?}",
            again.health_problems()
        );
        for key in 0..30 {
            assert_eq!(read_values(&again, key % 2, &format!("k{key}")).await, ["v"], "k{key}");
        }
        again.end();
        cluster.end();
    });
}
