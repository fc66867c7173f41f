//! Tombstone GC combined with pending hints, joins, skipped members and rolled-back data directories.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::cluster::JoinState;
use quorate::kv::admin::TombstonesView;
use quorate::kv::admin::layouts::{AbortRequest, CommitRequest, PlanRequest, SkipRequest};
use quorate::kv::admin::{RepairRequest, WorkerCommand};
use quorate::kv::{ReadOptions, RepairMode, WriteOptions};
use quorate::platform::env::Bug;
use quorate::platform::storage::{Durability, Keyspace};
use quorate::platform::transport::messages::{Request, RequestBody, Write};
use quorate::protocol::causality::decode_object;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::PartitionId;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::layouts::settled;
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::gc::{
    Sent, WriteLog, await_collected, delete, gc_setup, id, put, sim, start_recorded_cluster, stored, writes_of,
};
use crate::harness::machine;
use crate::sweep::{quick_or_full, scenario_seeds};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Reads a key through each of `nodes` and concatenates the values.
async fn read_values(cluster: &Cluster, nodes: &[usize], key: &str) -> Vec<Bytes> {
    let mut read_back = Vec::new();
    for at in nodes {
        let options = ReadOptions { r: Level::All, repair: Some(RepairMode::Sync), ..ReadOptions::default() };
        let answer = cluster.kv(*at).unwrap().get(id(key), options).await.unwrap();
        read_back.extend(answer.siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes)));
    }
    read_back
}

async fn stranded_values(cluster: &Cluster) -> Vec<Bytes> {
    let page = cluster.node(0).unwrap().stranded_keys(id("k").bucket, None, 5 * SECOND).await.unwrap();
    let siblings = page.keys.into_iter().flat_map(|key| key.view().unwrap().values.unwrap());
    siblings.map(|sibling| sibling.value.unwrap().bytes).collect()
}

fn partition_of(cluster: &Cluster, key: &str) -> PartitionId {
    let newest = (0..cluster.len()).find_map(|machine| cluster.node(machine)?.layouts().newest()).unwrap();
    newest.grid().partition(id(key).token())
}

/// Returns another key in the same partition.
fn key_in_same_partition(cluster: &Cluster, key: &str) -> String {
    let partition = partition_of(cluster, key);
    (0..).map(|n| format!("beside{n}")).find(|name| partition_of(cluster, name) == partition).unwrap()
}

/// Returns the machine indexes of a key's owners and fallbacks.
fn owners_and_fallbacks(cluster: &Cluster, key: &str) -> (Vec<usize>, Vec<usize>) {
    let node = (0..cluster.len()).find_map(|machine| cluster.node(machine)).unwrap();
    let views = node.owners(&id(key)).unwrap();
    let names_of = |views: &[quorate::kv::admin::OwnerView]| views.iter().map(|view| machine(&view.node)).collect();
    (names_of(&views.owners), names_of(&views.fallbacks))
}

fn views(cluster: &Cluster) -> Vec<TombstonesView> {
    (0..cluster.len()).filter_map(|machine| Some(cluster.node(machine)?.tombstones_view())).collect()
}

/// Returns whether node `machine` is reported as blocking GC, with a reason that contains `reason`.
fn is_gc_blocker(cluster: &Cluster, machine: usize, reason: &str) -> bool {
    let name = format!("n{machine}");
    views(cluster).iter().flat_map(|view| &view.held_up_by).any(|by| by.node == name && by.why.contains(reason))
}

fn quorum_hint_count(cluster: &Cluster) -> u64 {
    (0..cluster.len())
        .filter_map(|machine| cluster.node(machine))
        .map(|node| node.replica().hints().quorum_counted())
        .sum()
}

/// Returns the machine indexes sorted by store ID.
fn by_store(cluster: &Cluster) -> [usize; 3] {
    let mut machines = [0, 1, 2];
    machines.sort_by_key(|machine| cluster.node(*machine).unwrap().replica().identity().store());
    machines
}

/// Starts a repair of the partition with `accept_data_loss` on each of `nodes`.
fn accept_loss(cluster: &Cluster, nodes: &[usize], partition: PartitionId) {
    let request = RepairRequest { partition: Some(partition.0), accept_data_loss: true, ..RepairRequest::default() };
    for machine in nodes {
        cluster.node(*machine).unwrap().begin_repair(request.clone()).unwrap();
    }
}

async fn restart(cluster: &Cluster, machines: &[usize]) {
    for at in machines {
        cluster.start(*at).await.unwrap();
    }
    assert!(cluster.wait_until_healthy(2 * MINUTE).await, "{:?}", cluster.health_problems());
}

/// Blocks the handoff of a value stored only as hints while a tombstone in the same partition becomes eligible for GC.
/// Returns whether GC ran before the handoff, and the values finally read through the owners.
async fn gc_with_pending_hint(time: SimTime, seed: u64, broken: Option<Bug>) -> (bool, Vec<Bytes>) {
    let setup = Setup { linger: Some(5 * SECOND), ..Setup::new(seed, 5) };
    let (cluster, frames) = start_recorded_cluster(time, setup, broken).await;
    let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
    owners.iter().for_each(|at| cluster.crash(*at, CrashKind::Killed));
    time.sleep(15 * SECOND).await;
    let any = WriteOptions { w: Level::Any, ..WriteOptions::default() };
    cluster.kv(fallbacks[0]).unwrap().put(id("k"), "kept".into(), any).await.unwrap();
    assert!(quorum_hint_count(&cluster) > 0);
    frames.hold(true);
    // Let direct writes to the owners time out.
    time.sleep(30 * SECOND).await;
    restart(&cluster, &owners).await;
    assert!(
        owners.iter().all(|at| stored(&cluster, *at, "k").is_none()),
        "seed {seed}: the handoff must still be blocked"
    );
    let other = key_in_same_partition(&cluster, "k");
    put(&cluster, owners[0], &other, "old").await;
    delete(&cluster, owners[1], &other).await;
    let collected = cluster.until(MINUTE, || owners.iter().all(|at| stored(&cluster, *at, &other).is_none())).await;
    let named = fallbacks.iter().any(|at| is_gc_blocker(&cluster, *at, "undelivered hints"));
    assert!(collected || named, "seed {seed}: {:?}", views(&cluster));
    frames.hold(false);
    let existed: Vec<bool> = owners.iter().map(|at| stored(&cluster, *at, "k").is_some()).collect();
    assert_eq!(existed, [false; 3], "seed {seed}: only hints may deliver the value");
    let arrived = cluster.until(MINUTE, || quorum_hint_count(&cluster) == 0).await;
    assert_eq!(arrived, !collected, "seed {seed}: the handoff must succeed exactly if GC waited for it");
    let read_back = read_values(&cluster, &owners, "k").await;
    assert!(collected || await_collected(&cluster, &other).await, "seed {seed}: GC must resume after the handoff");
    cluster.end();
    (collected, read_back)
}

#[test]
fn gc_waits_for_older_hints() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let (collected, read_back) = gc_with_pending_hint(time, seed, None).await;
            assert!(!collected && read_back == ["kept"; 3], "seed {seed}: {read_back:?}");
        });
    }
    sim(1, |time| async move {
        let broken = Some(Bug::SealWithoutHintDrain);
        let (collected, read_back) = gc_with_pending_hint(time, 1, broken).await;
        assert!(collected && read_back.is_empty(), "the injected bug must lose the acknowledged write: {read_back:?}");
    });
}

/// Adds a node after GC and sends it pre-GC writes, tagged with the current layout version. Returns how many keys it
/// accepts.
async fn after_a_join(time: SimTime, seed: u64, broken: Option<Bug>) -> usize {
    let (cluster, frames) = start_recorded_cluster(time, gc_setup(seed), broken).await;
    let keys: Vec<String> = (0..12).map(|n| format!("k{n}")).collect();
    for key in &keys {
        put(&cluster, 0, key, "old").await;
        delete(&cluster, 1, key).await;
    }
    for key in &keys {
        assert!(await_collected(&cluster, key).await);
    }
    // Wait until replicas stop filtering the collected dots.
    time.sleep(2 * MINUTE).await;
    let old = frames.sent();
    let joined = cluster.add_machine(None);
    cluster.start(joined).await.unwrap();
    settled(&cluster, 2 * MINUTE).await.unwrap_or_else(|reason| panic!("{reason}"));
    let node = cluster.node(joined).unwrap();
    let (store, version) = (node.replica().identity().store(), node.layouts().newest().unwrap().version());
    let mine: Vec<&String> =
        keys.iter().filter(|key| owners_and_fallbacks(&cluster, key).0.contains(&joined)).collect();
    assert!(!mine.is_empty());
    let mut sent = 0;
    let unbatched = |(transport, _, _, request): Sent| {
        let alone =
            |write: &Write| (Arc::clone(&transport), Request::new(RequestBody::Write(write.clone())), write.clone());
        writes_of(&request).iter().map(alone).collect::<Vec<_>>()
    };
    for (transport, mut request, write) in old.into_iter().flat_map(unbatched) {
        let is_mine = mine.iter().any(|key| write.target.key == key.as_bytes());
        let is_live = decode_object(write.record.clone()).unwrap().siblings().iter().any(|one| !one.is_tombstone());
        if is_mine && is_live {
            (request.head, request.counted, request.also) = (version, version, Vec::new());
            let _ = transport.call(&cluster.address(joined), Some(store), request, SECOND).await;
            sent += 1;
        }
    }
    assert!(sent > 0);
    let took = mine.iter().filter(|key| stored(&cluster, joined, key).is_some()).count();
    time.sleep(MINUTE).await;
    for key in &keys {
        let read_back = read_values(&cluster, &[0, joined], key).await;
        assert!(took > 0 || read_back.is_empty(), "seed {seed}: {key}: {read_back:?}");
    }
    cluster.end();
    took
}

#[test]
fn new_owner_learns_gc_epoch() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move { assert_eq!(after_a_join(time, seed, None).await, 0, "seed {seed}") });
    }
    sim(1, |time| async move {
        let broken = Some(Bug::NewOwnerSkipsGcState);
        assert!(after_a_join(time, 1, broken).await > 0, "the injected bug must resurrect a key");
    });
}

#[test]
fn skipped_member_unblocks_gc_and_must_rejoin_empty() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let setup = Setup { linger: Some(5 * SECOND), ..Setup::new(seed, 4) };
            let (cluster, frames) = start_recorded_cluster(time, setup, None).await;
            let keys: Vec<String> = (0..12).map(|n| format!("k{n}")).collect();
            for key in &keys {
                put(&cluster, 0, key, "old").await;
            }
            put(&cluster, 1, "stays", "here").await;
            let owned_keys: Vec<&String> =
                keys.iter().filter(|key| owners_and_fallbacks(&cluster, key).0.contains(&3)).collect();
            assert!(!owned_keys.is_empty());
            cluster.crash(3, CrashKind::Killed);
            time.sleep(10 * SECOND).await;
            for key in &keys {
                cluster.kv(0).unwrap().delete(id(key), WriteOptions::default()).await.unwrap();
            }
            time.sleep(MINUTE).await;
            let left = |key: &str| (0..3).any(|at| stored(&cluster, at, key).is_some());
            assert!(
                owned_keys.iter().all(|key| left(key)) && is_gc_blocker(&cluster, 3, "it is down"),
                "{:?}",
                views(&cluster)
            );
            let node = cluster.node(0).unwrap();
            let skip = SkipRequest { members: vec!["n3".into()], ..SkipRequest::default() };
            let started = node.skip(skip).await.unwrap();
            let done = || node.operation(&started.id).unwrap().state == "done";
            assert!(cluster.until(2 * MINUTE, done).await, "{:?}", node.operation(&started.id));
            for key in &keys {
                assert!(await_collected(&cluster, key).await, "seed {seed}: {key}: {:?}", views(&cluster));
            }
            // The skipped node's directory still contains the deleted values.
            cluster.start(3).await.unwrap();
            time.sleep(MINUTE).await;
            assert_ne!(cluster.node(3).unwrap().join_state(), JoinState::Serving);
            for key in &keys {
                assert_eq!(read_values(&cluster, &[0, 1, 2], key).await, [""; 0], "seed {seed}: {key}");
            }
            cluster.crash(3, CrashKind::Killed);
            cluster.disk(3, |disk| disk.wipe());
            cluster.start(3).await.unwrap();
            settled(&cluster, 2 * MINUTE).await.unwrap_or_else(|reason| panic!("{reason}"));
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            for key in &keys {
                assert_eq!(read_values(&cluster, &[0, 1, 2, 3], key).await, [""; 0], "seed {seed}: {key}");
            }
            assert_eq!(read_values(&cluster, &[0, 1, 2, 3], "stays").await, ["here"; 4]);
            cluster.end();
        });
    }
}

/// Two of three directories are rolled back to before a GC round. Their data is kept until an operator accepts the
/// loss.
#[test]
fn majority_rollback_past_gc_waits_for_operator() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let (cluster, frames): (Cluster, WriteLog) = start_recorded_cluster(time, gc_setup(seed), None).await;
            put(&cluster, 0, "k", "old").await;
            put(&cluster, 1, "stays", "here").await;
            (1..3).for_each(|at| cluster.disk(at, |disk| disk.keep_copy()));
            delete(&cluster, 1, "k").await;
            assert!(await_collected(&cluster, "k").await);
            put(&cluster, 0, "newer", "here").await;
            for index in 1..3 {
                cluster.crash(index, CrashKind::Killed);
                cluster.disk(index, |disk| disk.roll_back());
            }
            for index in 1..3 {
                cluster.start(index).await.unwrap();
            }
            let partition = partition_of(&cluster, "k");
            let synced = |machine: usize| cluster.node(machine).unwrap().replica().health().is_synced(partition);
            assert!(cluster.until(MINUTE, || !synced(1) && !synced(2)).await);
            assert!(!cluster.until(2 * MINUTE, || synced(1) || synced(2)).await, "seed {seed}");
            assert!(
                (1..3).all(|at| stored(&cluster, at, "k").is_some()),
                "seed {seed}: data was deleted without operator consent"
            );
            assert!(stored(&cluster, 0, "k").is_none(), "the key was resurrected");
            let quorum = cluster.kv(0).unwrap().get(id("k"), ReadOptions::default()).await;
            assert!(quorum.is_err(), "rolled-back replicas must not count toward a quorum: {quorum:?}");
            accept_loss(&cluster, &[1, 2], partition);
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "seed {seed}: {:?}", cluster.health_problems());
            assert!(await_collected(&cluster, "k").await, "seed {seed}");
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            assert_eq!(read_values(&cluster, &[0, 1, 2], "k").await, [""; 0], "seed {seed}");
            for key in ["stays", "newer"] {
                assert_eq!(read_values(&cluster, &[0, 1, 2], key).await, ["here"; 3], "seed {seed}: {key}");
            }
            cluster.end();
        });
    }
}

/// One directory is rolled back to before a GC round and another to after it. The latter has the same sealed epoch as
/// the intact owner but cannot supply GC state. Recovery must work whichever of those two has the higher store ID.
#[test]
fn stale_replica_gets_gc_state_from_any_eligible_owner() {
    for seed in 1..=quick_or_full(2, 4) {
        sim(seed, |time| async move {
            let (cluster, frames) = start_recorded_cluster(time, gc_setup(seed), None).await;
            let [least, earlier, greatest] = by_store(&cluster);
            let (whole, later) = if seed % 2 == 0 { (least, greatest) } else { (greatest, least) };
            let partition = partition_of(&cluster, "k");
            put(&cluster, whole, "k", "old").await;
            put(&cluster, whole, "stays", "here").await;
            cluster.disk(earlier, |disk| disk.keep_copy());
            delete(&cluster, whole, "k").await;
            assert!(await_collected(&cluster, "k").await);
            let replica = |machine: usize| cluster.node(machine).unwrap().replica();
            // An empty follow-up round ends the filtering of collected dots.
            assert!(cluster.until(MINUTE, || (0..3).all(|at| !replica(at).gc().still_filters_dots(partition))).await);
            time.sleep(10 * SECOND).await;
            cluster.disk(later, |disk| disk.keep_copy());
            time.sleep(5 * SECOND).await;
            put(&cluster, whole, "newer", "here").await;
            // Let heartbeats advertise the node's progress, so that peers can detect the rollback.
            time.sleep(5 * SECOND).await;
            for at in [earlier, later] {
                cluster.crash(at, CrashKind::Killed);
                cluster.disk(at, |disk| disk.roll_back());
            }
            cluster.start(later).await.unwrap();
            assert!(cluster.until(MINUTE, || replica(later).health().is_rolled_back(partition)).await, "seed {seed}");
            cluster.start(earlier).await.unwrap();
            let synced = |index: usize| replica(index).health().is_synced(partition);
            assert!(cluster.until(MINUTE, || !synced(earlier)).await, "seed {seed}");
            assert!(
                !cluster.until(MINUTE, || synced(earlier) || synced(later)).await,
                "seed {seed}: both rolled-back replicas must stay unsynced"
            );
            assert!(stored(&cluster, earlier, "k").is_some(), "seed {seed}: data was deleted without operator consent");
            accept_loss(&cluster, &[earlier, later], partition);
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "seed {seed}: {:?}", cluster.health_problems());
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            assert_eq!(read_values(&cluster, &[0, 1, 2], "k").await, [""; 0], "seed {seed}");
            for key in ["stays", "newer"] {
                assert_eq!(read_values(&cluster, &[0, 1, 2], key).await, ["here"; 3], "seed {seed}: {key}");
            }
            cluster.end();
        });
    }
}

/// One owner has a corrupt record and another is rolled back to before a GC round. If the third owner is intact, both
/// recover without deadlock. If its record is corrupt too, the rolled-back replica may have the last copy and keeps it
/// until an operator accepts the loss.
#[test]
fn stale_replica_keeps_last_readable_copy() {
    for seed in 1..=4 {
        sim(seed, |time| async move {
            let (cluster, _) = start_recorded_cluster(time, gc_setup(seed), None).await;
            let [least, behind, greatest] = by_store(&cluster);
            let (damaged, third) = if seed % 2 == 0 { (least, greatest) } else { (greatest, least) };
            let is_last = seed <= 2;
            let (partition, other) = (partition_of(&cluster, "k"), key_in_same_partition(&cluster, "k"));
            put(&cluster, damaged, "k", "old").await;
            put(&cluster, damaged, &other, "here").await;
            cluster.disk(behind, |disk| disk.keep_copy());
            delete(&cluster, damaged, "k").await;
            assert!(await_collected(&cluster, "k").await);
            // Let heartbeats advertise the node's progress, so that peers can detect the rollback.
            time.sleep(5 * SECOND).await;
            cluster.crash(behind, CrashKind::Killed);
            cluster.disk(behind, |disk| disk.roll_back());
            let replica = |machine: usize| cluster.node(machine).unwrap().replica();
            let (name, _) = stored(&cluster, damaged, &other).unwrap();
            for at in [damaged, third].into_iter().take(if is_last { 2 } else { 1 }) {
                assert!(cluster.damage_entry(at, Keyspace::Objects, &name));
                replica(at).upkeep().scrub(partition, Bytes::new()).await.unwrap();
                assert!(replica(at).health().is_damaged(partition));
            }
            cluster.start(behind).await.unwrap();
            if is_last {
                let synced = || replica(behind).health().is_synced(partition);
                assert!(cluster.until(MINUTE, || !synced()).await, "seed {seed}");
                assert!(!cluster.until(2 * MINUTE, synced).await, "seed {seed}: it holds the last copy");
                assert!(stored(&cluster, behind, &other).is_some(), "seed {seed}");
                accept_loss(&cluster, &[0, 1, 2], partition);
            }
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "seed {seed}: {:?}", cluster.health_problems());
            assert_eq!(read_values(&cluster, &[0, 1, 2], "k").await, [""; 0], "seed {seed}");
            if !is_last {
                assert_eq!(read_values(&cluster, &[0, 1, 2], &other).await, ["here"; 3], "seed {seed}");
            }
            cluster.end();
        });
    }
}

/// A rollback restores a fallback's hint for a value that has since been deleted and garbage-collected. Owners reject
/// the hint, which blocks the partition's GC and the fallback's leave until its value is kept as a stranded key.
#[test]
fn hint_restored_by_rollback_is_rejected_and_reported() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let setup = Setup { linger: Some(5 * SECOND), ..Setup::new(seed, 5) };
            let (cluster, frames) = start_recorded_cluster(time, setup, None).await;
            let (owners, _) = owners_and_fallbacks(&cluster, "k");
            cluster.crash(owners[0], CrashKind::Killed);
            time.sleep(15 * SECOND).await;
            let all = WriteOptions { w: Level::All, sloppy: true, ..WriteOptions::default() };
            cluster.kv(owners[1]).unwrap().put(id("k"), "old".into(), all).await.unwrap();
            let retains = |machine: &usize| {
                cluster.node(*machine).is_some_and(|node| node.replica().hints().quorum_counted() > 0)
            };
            let holder = (0..5).find(|at| !owners.contains(at) && retains(at)).unwrap();
            cluster.disk(holder, |disk| disk.keep_copy());
            restart(&cluster, &owners[..1]).await;
            assert!(cluster.until(MINUTE, || quorum_hint_count(&cluster) == 0).await);
            delete(&cluster, owners[1], "k").await;
            assert!(await_collected(&cluster, "k").await);
            // Let heartbeats advertise the node's progress, so that peers can detect the rollback.
            time.sleep(5 * SECOND).await;
            cluster.crash(holder, CrashKind::Killed);
            cluster.disk(holder, |disk| disk.roll_back());
            // The hint waits for its target, so that the worker can be paused in time.
            cluster.crash(owners[0], CrashKind::Killed);
            cluster.start(holder).await.unwrap();
            let steer = |command| cluster.node(holder).unwrap().steer("hints", command).is_ok();
            assert!(cluster.until(MINUTE, || steer(WorkerCommand::Pause)).await, "seed {seed}");
            cluster.start(owners[0]).await.unwrap();
            time.sleep(30 * SECOND).await;
            frames.redeliver_all().await;
            let other = key_in_same_partition(&cluster, "k");
            put(&cluster, owners[0], &other, "old").await;
            delete(&cluster, owners[1], &other).await;
            time.sleep(2 * MINUTE).await;
            assert!(retains(&holder), "seed {seed}: a possibly acknowledged hint must be kept");
            assert_eq!(read_values(&cluster, &owners, "k").await, [""; 0], "seed {seed}");
            assert!(stored(&cluster, owners[0], &other).is_some());
            assert!(is_gc_blocker(&cluster, holder, "undelivered hints"), "{:?}", views(&cluster));
            let node = cluster.node(owners[0]).unwrap();
            let leave = PlanRequest { leave: vec![format!("n{holder}")], ..PlanRequest::default() };
            let plan = node.plan(leave).await.unwrap();
            let commit = CommitRequest { version: plan.version, force: false, accept_data_loss: false };
            node.commit(plan.id, commit).await.unwrap();
            let version = || cluster.node(holder).unwrap().layouts().newest().unwrap().version();
            assert!(cluster.until(MINUTE, || version() >= plan.version).await, "seed {seed}");
            assert!(steer(WorkerCommand::Resume));
            time.sleep(MINUTE).await;
            let waits = || {
                let warnings = cluster.node(holder).unwrap().status().attention;
                warnings.into_iter().find(|warning| warning.code == "leave_waits_for_hints")
            };
            assert!(cluster.until(MINUTE, || waits().is_some()).await, "seed {seed}");
            let warning = waits().unwrap();
            assert!(warning.text.contains("the owners reject 1 of them"), "seed {seed}: {warning:?}");
            assert_eq!(warning.command, "quorate layout abort");
            node.abort(AbortRequest::default()).await.unwrap();
            settled(&cluster, 2 * MINUTE).await.unwrap_or_else(|reason| panic!("{reason}"));
            assert!(await_collected(&cluster, &other).await, "seed {seed}: {:?}", views(&cluster));
            // Gossip brings the warning from the holder.
            let warns = || node.status().attention.iter().any(|warning| warning.code == "stranded_keys");
            assert!(cluster.until(5 * SECOND, warns).await, "seed {seed}");
            assert_eq!(stranded_values(&cluster).await, ["old"], "seed {seed}");
            assert_eq!(read_values(&cluster, &(0..5).collect::<Vec<_>>(), "k").await, [""; 0], "seed {seed}");
            cluster.end();
        });
    }
}

/// Rolls a fallback back to before a GC round, then writes through it while all owners are down. Returns whether the
/// write reaches the owners.
async fn write_survives_fallback_rollback(time: SimTime, seed: u64, broken: Option<Bug>) -> bool {
    let setup = Setup { linger: Some(5 * SECOND), ..Setup::new(seed, 5) };
    let (cluster, _) = start_recorded_cluster(time, setup, broken).await;
    let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
    let holder = fallbacks[0];
    cluster.disk(holder, |disk| disk.keep_copy());
    let other = key_in_same_partition(&cluster, "k");
    put(&cluster, owners[0], &other, "old").await;
    delete(&cluster, owners[1], &other).await;
    assert!(await_collected(&cluster, &other).await, "seed {seed}: {:?}", views(&cluster));
    // Let heartbeats advertise the node's progress, so that peers can detect the rollback.
    time.sleep(5 * SECOND).await;
    cluster.crash(holder, CrashKind::Killed);
    cluster.disk(holder, |disk| disk.roll_back());
    restart(&cluster, &[holder]).await;
    owners.iter().for_each(|at| cluster.crash(*at, CrashKind::Killed));
    time.sleep(15 * SECOND).await;
    let any = WriteOptions { w: Level::Any, ..WriteOptions::default() };
    cluster.kv(holder).unwrap().put(id("k"), "kept".into(), any).await.unwrap();
    assert!(quorum_hint_count(&cluster) > 0, "seed {seed}");
    for at in &owners {
        cluster.start(*at).await.unwrap();
    }
    let arrived = cluster.until(2 * MINUTE, || quorum_hint_count(&cluster) == 0).await;
    let read_back = read_values(&cluster, &owners, "k").await;
    assert_eq!(read_back.len(), if arrived { 3 } else { 0 }, "seed {seed}: {read_back:?}");
    cluster.end();
    arrived
}

#[test]
fn rolled_back_fallback_accepts_no_undeliverable_hints() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            assert!(write_survives_fallback_rollback(time, seed, None).await, "seed {seed}");
        });
    }
    sim(1, |time| async move {
        let broken = Some(Bug::RolledBackNodeActsAsFallback);
        assert!(
            !write_survives_fallback_rollback(time, 1, broken).await,
            "the injected bug must leave an undeliverable hint"
        );
    });
}

/// A restarted owner reaches the GC driver but not the third owner, which might have evidence of a rollback. It must
/// not mark a round until it has contacted that owner.
#[test]
fn restarted_owner_blocks_gc_until_it_reaches_all_owners() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let (cluster, _) = start_recorded_cluster(time, gc_setup(seed), None).await;
            let (owners, _) = owners_and_fallbacks(&cluster, "k");
            // The driver can reach both other owners.
            let [driver, one, other] = owners[..] else { panic!("three owners: {owners:?}") };
            put(&cluster, driver, "k", "old").await;
            cluster.crash(one, CrashKind::Killed);
            let (one_at, other_at) = (cluster.address(one), cluster.address(other));
            cluster.net().cut(&one_at, &other_at);
            cluster.net().cut(&other_at, &one_at);
            cluster.start(one).await.unwrap();
            let up = |index: usize| {
                let members = cluster.node(driver).unwrap().status().members;
                members.iter().any(|member| member.name == format!("n{index}") && member.state == "up")
            };
            assert!(cluster.until(MINUTE, || up(one) && up(other)).await, "seed {seed}");
            // Wait until the restarted owner receives writes again.
            time.sleep(5 * SECOND).await;
            let deleted = cluster.kv(driver).unwrap().delete(id("k"), WriteOptions::default()).await;
            assert!(deleted.is_ok(), "seed {seed}: {deleted:?}");
            time.sleep(MINUTE).await;
            assert!(stored(&cluster, driver, "k").is_some(), "seed {seed}");
            assert!(is_gc_blocker(&cluster, one, "not in contact with replica"), "seed {seed}: {:?}", views(&cluster));
            cluster.net().heal();
            assert!(await_collected(&cluster, "k").await, "seed {seed}: {:?}", views(&cluster));
            cluster.end();
        });
    }
}

/// After the third owner is removed, the other two lose power while resyncing for the new layout. Each must accept the
/// other's data.
#[test]
fn power_loss_during_mutual_resync_does_not_deadlock() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let setup = Setup { durability: Durability::Os, ..gc_setup(seed) };
            let (cluster, _) = start_recorded_cluster(time, setup, None).await;
            for n in 0..12 {
                put(&cluster, 0, &format!("k{n}"), "here").await;
            }
            put(&cluster, 0, "k", "old").await;
            delete(&cluster, 1, "k").await;
            assert!(await_collected(&cluster, "k").await, "seed {seed}");
            cluster.crash(2, CrashKind::Killed);
            time.sleep(15 * SECOND).await;
            let node = cluster.node(0).unwrap();
            let plan = node.plan(PlanRequest { remove: vec!["n2".into()], ..PlanRequest::default() }).await.unwrap();
            let commit = CommitRequest { version: plan.version, force: false, accept_data_loss: false };
            node.commit(plan.id, commit).await.unwrap();
            let version = |machine: usize| cluster.node(machine).unwrap().layouts().newest().unwrap().version();
            assert!(cluster.until(MINUTE, || version(0) == plan.version && version(1) == plan.version).await);
            (0..2).for_each(|at| cluster.crash(at, CrashKind::PowerCut));
            for index in 0..2 {
                cluster.start(index).await.unwrap();
            }
            let problems = || cluster.health_problems_excluding(&[2].into());
            assert!(cluster.until(2 * MINUTE, || problems().is_empty()).await, "seed {seed}: {:?}", problems());
            let read = async |at: usize, key: &str| {
                let options = ReadOptions { r: Level::Quorum, ..ReadOptions::default() };
                let answer = cluster.kv(at).unwrap().get(id(key), options).await.unwrap();
                answer.siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes)).collect::<Vec<_>>()
            };
            for index in 0..2 {
                for n in 0..12 {
                    assert_eq!(read(index, &format!("k{n}")).await, ["here"], "seed {seed}: k{n}");
                }
                assert_eq!(read(index, "k").await, [""; 0], "seed {seed}");
            }
            cluster.end();
        });
    }
}
