//! Tombstone GC while old replica writes are redelivered (riak_kv#679, case 4).

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::replica::name_of;
use quorate::kv::{ReadOptions, RepairMode, WriteOptions};
use quorate::platform::env::Bug;
use quorate::platform::storage::Durability;
use quorate::platform::transport::messages::{Request, RequestBody, Write};
use quorate::platform::transport::{CallError, Transport};
use quorate::protocol::causality::{decode_object, digest_of_record};
use quorate::protocol::gc::{Epoch, GcCandidate, GcDriver, GcPlan, GcRound, GcStep, plan};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId, PartitionId, StoreId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::intercept::{Call, Response, intercepting};
use crate::sweep::{is_full, scenario_seeds};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

pub(crate) fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("collect").unwrap(), Key::new(key.to_owned()).unwrap())
}

pub(crate) type Sent = (Arc<dyn Transport>, String, Option<StoreId>, Request);

/// A log of every write sent between nodes.
#[derive(Clone, Default)]
pub(crate) struct WriteLog(Arc<Mutex<Vec<Sent>>>, RepairBlock);

/// A switch that makes repair writes time out undelivered.
#[derive(Clone, Default)]
struct RepairBlock(Arc<AtomicBool>);

impl RepairBlock {
    fn set(&self, held: bool) {
        self.0.store(held, Ordering::Release);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

impl WriteLog {
    /// Blocks or unblocks repair and hint replay writes.
    pub(crate) fn hold(&self, held: bool) {
        self.1.set(held);
    }

    pub(crate) fn sent(&self) -> Vec<Sent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Redelivers every logged write and returns their number.
    pub(crate) async fn redeliver_all(&self) -> usize {
        self.redeliver_from(0).await
    }

    /// Redelivers all logged writes except the first `after`.
    async fn redeliver_from(&self, after: usize) -> usize {
        let late = self.sent().split_off(after);
        let count = late.len();
        for (transport, address, expect, request) in late {
            // The call fails if the target store has been replaced.
            let _ = transport.call(&address, expect, request, SECOND).await;
        }
        count
    }
}

/// Returns the replica writes in a request.
pub(crate) fn writes_of(request: &Request) -> &[Write] {
    match &request.ask {
        Some(RequestBody::Write(write)) => std::slice::from_ref(write),
        Some(RequestBody::Writes(several)) => &several.writes,
        _ => &[],
    }
}

/// Logs a call that contains writes, and sends it unless it is a blocked repair.
fn log_and_send(call: Call, log: &WriteLog, time: SimTime) -> Response {
    let writes = writes_of(&call.request);
    if !writes.is_empty() {
        let sent = (Arc::clone(&call.transport), call.address.clone(), call.expect, call.request.clone());
        log.0.lock().unwrap_or_else(PoisonError::into_inner).push(sent);
    }
    let repairs = writes.iter().any(|write| write.repair);
    if repairs && log.1.is_set() {
        return Box::pin(async move {
            time.sleep(call.deadline).await;
            Err(CallError::TimedOut)
        });
    }
    call.send()
}

async fn bootstrap(time: SimTime, seed: u64, broken: Option<Bug>) -> (Cluster, WriteLog) {
    start_recorded_cluster(time, Setup::new(seed, 3), broken).await
}

pub(crate) async fn start_recorded_cluster(time: SimTime, setup: Setup, broken: Option<Bug>) -> (Cluster, WriteLog) {
    let frames = WriteLog::default();
    let remembered = frames.clone();
    let wraps = intercepting(broken, move |call| log_and_send(call, &remembered, time));
    (Cluster::bootstrapped(time, Setup { wraps, ..setup }).await, frames)
}

pub(crate) async fn put(cluster: &Cluster, machine: usize, key: &str, text: &str) {
    let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id(key), Bytes::from(text.to_owned()).into(), options).await.unwrap();
}

pub(crate) async fn delete(cluster: &Cluster, machine: usize, key: &str) {
    let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().delete(id(key), options).await.unwrap();
}

/// Reads a key's values through one node at R = all.
async fn read_values(cluster: &Cluster, machine: usize, key: &str) -> Vec<Bytes> {
    let options = ReadOptions { r: Level::All, repair: Some(RepairMode::Sync), ..ReadOptions::default() };
    let answer = cluster.kv(machine).unwrap().get(id(key), options).await.unwrap();
    answer.siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes)).collect()
}

/// Returns the storage key and record of `key` in a node's store.
pub(crate) fn stored(cluster: &Cluster, machine: usize, key: &str) -> Option<(Bytes, Bytes)> {
    let audit = cluster.audit(machine);
    assert_eq!(audit.wrong, [""; 0]);
    audit.records.into_iter().find(|(stored, _)| name_of(stored).is_some_and(|(name, _)| name == id(key)))
}

/// Runs one GC round for the key by calling each replica directly.
async fn collect(cluster: &Cluster, key: &str) {
    let (stored_key, record) = stored(cluster, 0, key).unwrap();
    let partition = PartitionId(u32::from_be_bytes(stored_key[..4].try_into().unwrap()));
    let replicas: Vec<_> = (0..3).map(|machine| cluster.node(machine).unwrap().replica()).collect();
    let owners: BTreeSet<StoreId> = replicas.iter().map(|replica| replica.identity().store()).collect();
    let statuses: Vec<_> = replicas.iter().map(|replica| replica.gc().rounds(partition)).collect();
    let GcPlan::Begin { epoch, after } = plan(&statuses, 1) else { panic!("another GC round is in progress") };
    let dots = decode_object(record.clone()).unwrap().siblings().iter().map(|sibling| sibling.dot).collect();
    let listed = vec![GcCandidate { stored: stored_key, digest: Some(digest_of_record(&record)), dots }];
    let round = GcRound::new(epoch, 7, listed, after);
    let mut drive = GcDriver::begin(round.id(), owners.clone(), owners);
    while let Some(step) = drive.step() {
        for replica in &replicas {
            let id = round.id();
            match step {
                GcStep::Mark => {
                    replica.gc().mark(partition, round.clone(), Some(1), Arc::new(|_| true)).await.unwrap().unwrap()
                }
                GcStep::Drain => assert!(replica.gc().drain(partition, id.epoch).await.unwrap()),
                GcStep::Seal => replica.gc().seal(partition, id).await.unwrap().unwrap(),
                GcStep::Drop => assert_eq!(replica.gc().drop_round(partition, id).await.unwrap(), Ok(1)),
            }
            drive.done(replica.identity().store(), step);
        }
    }
    assert!(replicas.iter().all(|replica| replica.gc().epoch(partition) > Epoch::FIRST));
}

/// Writes, deletes and garbage-collects a key, then redelivers all writes. Returns the values read through each node.
async fn after_late_frames(time: SimTime, seed: u64, broken: Option<Bug>) -> Vec<Vec<Bytes>> {
    let (cluster, frames) = bootstrap(time, seed, broken).await;
    put(&cluster, 0, "k", "old").await;
    delete(&cluster, 1, "k").await;
    time.sleep(MINUTE).await;
    collect(&cluster, "k").await;
    assert!((0..3).all(|at| stored(&cluster, at, "k").is_none()));
    assert!(frames.redeliver_all().await >= 4, "two writes went to two others each");
    // Give anti-entropy time to spread any resurrected value.
    time.sleep(3 * MINUTE).await;
    let mut read_back = Vec::new();
    for index in 0..3 {
        read_back.push(read_values(&cluster, index, "k").await);
    }
    cluster.end();
    read_back
}

#[test]
fn late_writes_do_not_resurrect_collected_key() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let read_back = after_late_frames(time, seed, None).await;
            assert!(read_back.iter().all(Vec::is_empty), "seed {seed}: {read_back:?}");
        });
    }
}

#[test]
fn accepting_sealed_epochs_resurrects_collected_key() {
    sim(1, |time| async move {
        let broken = Some(Bug::AcceptSealedEpoch);
        let read_back = after_late_frames(time, 1, broken).await;
        assert!(read_back.iter().any(|shown| shown.iter().any(|value| value == "old")), "{read_back:?}");
    });
}

#[test]
fn rewritten_key_survives_late_writes() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (cluster, frames) = bootstrap(time, seed, None).await;
            for round in 0..3 {
                put(&cluster, round, "k", "old").await;
                delete(&cluster, (round + 1) % 3, "k").await;
                time.sleep(SECOND).await;
                collect(&cluster, "k").await;
                frames.redeliver_all().await;
            }
            put(&cluster, 1, "k", "new").await;
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            for index in 0..3 {
                assert_eq!(read_values(&cluster, index, "k").await, ["new"], "seed {seed}");
            }
            let records: BTreeSet<Bytes> = (0..3).filter_map(|at| Some(stored(&cluster, at, "k")?.1)).collect();
            assert_eq!(records.len(), 1, "replicas differ");
            cluster.end();
        });
    }
}

/// Returns a three-node setup with a GC grace period of five seconds.
pub(crate) fn gc_setup(seed: u64) -> Setup {
    Setup { linger: Some(5 * SECOND), ..Setup::new(seed, 3) }
}

/// Waits until no running node stores the key. Returns false on timeout.
pub(crate) async fn await_collected(cluster: &Cluster, key: &str) -> bool {
    let running = || (0..cluster.len()).filter(|machine| cluster.node(*machine).is_some());
    cluster.until(3 * MINUTE, || running().all(|at| stored(cluster, at, key).is_none())).await
}

fn collected(cluster: &Cluster) -> u64 {
    (0..cluster.len()).filter_map(|machine| Some(cluster.node(machine)?.metrics().collect.dropped.get())).sum()
}

/// Reads a key through each node and concatenates the values.
async fn read_through_all(cluster: &Cluster, key: &str) -> Vec<Bytes> {
    let mut read_back = Vec::new();
    for index in 0..3 {
        read_back.extend(read_values(cluster, index, key).await);
    }
    read_back
}

#[test]
fn background_gc_removes_tombstones_without_resurrection() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (cluster, frames) = start_recorded_cluster(time, gc_setup(seed), None).await;
            for (index, key) in ["a", "b", "c", "d"].into_iter().enumerate() {
                put(&cluster, index % 3, key, "old").await;
                delete(&cluster, (index + 1) % 3, key).await;
            }
            put(&cluster, 0, "stays", "here").await;
            time.sleep(3 * SECOND).await;
            assert!(stored(&cluster, 0, "a").is_some(), "tombstones must stay for the grace period");
            for key in ["a", "b", "c", "d"] {
                assert!(await_collected(&cluster, key).await, "seed {seed}: {key}");
            }
            assert_eq!(collected(&cluster), 12, "expected four tombstones per node");
            assert!(frames.redeliver_all().await > 8);
            time.sleep(MINUTE).await;
            for key in ["a", "b", "c", "d"] {
                assert_eq!(read_through_all(&cluster, key).await, [""; 0], "seed {seed}: {key}");
            }
            assert_eq!(read_through_all(&cluster, "stays").await, ["here"; 3]);
            let view = cluster.node(0).unwrap().tombstones_view();
            assert_eq!((view.waiting, &view.held_up_by[..]), (0, &[][..]), "{view:?}");
            // Replicas eventually stop filtering the collected dots out of incoming writes.
            let remembers = || {
                (0..3).any(|machine| {
                    let replica = cluster.node(machine).unwrap().replica();
                    (0..16).any(|partition| replica.gc().still_filters_dots(PartitionId(partition)))
                })
            };
            assert!(cluster.until(MINUTE, || !remembers()).await);
            cluster.end();
        });
    }
}

#[test]
fn down_member_blocks_gc_and_is_reported() {
    for down in 0..3 {
        sim(7, |time| async move {
            let (cluster, frames) = start_recorded_cluster(time, gc_setup(7), None).await;
            put(&cluster, 0, "k", "old").await;
            cluster.crash(down, CrashKind::Killed);
            time.sleep(10 * SECOND).await;
            let others: Vec<usize> = (0..3).filter(|at| *at != down).collect();
            cluster.kv(others[0]).unwrap().delete(id("k"), WriteOptions::default()).await.unwrap();
            time.sleep(2 * MINUTE).await;
            assert!(others.iter().all(|at| stored(&cluster, *at, "k").is_some()));
            let views: Vec<_> =
                others.iter().map(|machine| cluster.node(*machine).unwrap().tombstones_view()).collect();
            let waits: u64 = views.iter().map(|view| view.ripe).sum();
            let named: Vec<_> = views.iter().flat_map(|view| &view.held_up_by).collect();
            assert_eq!(waits, 1, "{views:?}");
            assert!(named.iter().all(|holder| holder.node == format!("n{down}")) && !named.is_empty(), "{views:?}");
            cluster.start(down).await.unwrap();
            assert!(await_collected(&cluster, "k").await, "GC must resume when the member returns");
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            assert_eq!(read_through_all(&cluster, "k").await, [""; 0]);
            cluster.end();
        });
    }
}

/// Delays a read repair until its value has been deleted and garbage-collected. Returns the values finally read and the
/// number of rejected writes.
async fn after_a_paused_reader(time: SimTime, seed: u64, broken: Option<Bug>) -> (Vec<Bytes>, u64) {
    let setup = Setup { hints: false, ..gc_setup(seed) };
    let (cluster, frames) = start_recorded_cluster(time, setup, broken).await;
    cluster.crash(2, CrashKind::Killed);
    time.sleep(5 * SECOND).await;
    cluster.kv(0).unwrap().put(id("k"), "old".into(), WriteOptions::default()).await.unwrap();
    let before = frames.sent().len();
    frames.1.set(true);
    cluster.start(2).await.unwrap();
    assert!(cluster.wait_until_healthy(MINUTE).await);
    let options = ReadOptions { r: Level::All, repair: Some(RepairMode::Async), ..ReadOptions::default() };
    cluster.kv(0).unwrap().get(id("k"), options).await.unwrap();
    delete(&cluster, 1, "k").await;
    assert!(await_collected(&cluster, "k").await);
    frames.1.set(false);
    let late: Vec<Sent> = frames.sent().split_off(before);
    assert!(late.iter().any(|(.., request)| writes_of(request).iter().any(|write| write.repair)));
    frames.redeliver_from(before).await;
    time.sleep(30 * SECOND).await;
    let refused = (0..3).map(|machine| cluster.node(machine).unwrap().metrics().collect.refused.get()).sum();
    let read_back = read_through_all(&cluster, "k").await;
    cluster.end();
    (read_back, refused)
}

#[test]
fn delayed_read_repair_does_not_resurrect_key() {
    static REFUSED: AtomicU64 = AtomicU64::new(0);
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (read_back, some) = after_a_paused_reader(time, seed, None).await;
            assert_eq!(read_back, [""; 0], "seed {seed}");
            REFUSED.fetch_add(some, Ordering::Relaxed);
        });
    }
    if is_full() {
        assert!(REFUSED.load(Ordering::Relaxed) > 0, "no seed had a late write to reject");
    }
    sim(1, |time| async move {
        let broken = Some(Bug::AcceptSealedEpoch);
        let (read_back, _) = after_a_paused_reader(time, 1, broken).await;
        assert!(read_back.iter().any(|value| value == "old"), "{read_back:?}");
    });
}

#[test]
fn replacing_wiped_owner_does_not_resurrect_keys() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (cluster, frames) = start_recorded_cluster(time, gc_setup(seed), None).await;
            put(&cluster, 0, "before", "old").await;
            put(&cluster, 0, "after", "old").await;
            put(&cluster, 1, "stays", "here").await;
            delete(&cluster, 1, "before").await;
            assert!(await_collected(&cluster, "before").await);
            cluster.crash(2, CrashKind::PowerCut);
            cluster.disk(2, |disk| disk.wipe());
            cluster.kv(0).unwrap().delete(id("after"), WriteOptions::default()).await.unwrap();
            cluster.start(2).await.unwrap();
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "{:?}", cluster.health_problems());
            frames.redeliver_all().await;
            assert!(
                await_collected(&cluster, "after").await,
                "seed {seed}: {:?}",
                cluster.node(0).unwrap().tombstones_view()
            );
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            for key in ["before", "after"] {
                assert_eq!(read_through_all(&cluster, key).await, [""; 0], "seed {seed}: {key}");
            }
            assert_eq!(read_through_all(&cluster, "stays").await, ["here"; 3]);
            cluster.end();
        });
    }
}

#[test]
fn rollback_to_before_gc_does_not_resurrect_key() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (cluster, frames) = start_recorded_cluster(time, gc_setup(seed), None).await;
            put(&cluster, 0, "k", "old").await;
            put(&cluster, 1, "stays", "here").await;
            cluster.disk(2, |disk| disk.keep_copy());
            delete(&cluster, 1, "k").await;
            assert!(await_collected(&cluster, "k").await);
            put(&cluster, 0, "newer", "here").await;
            cluster.crash(2, CrashKind::Killed);
            cluster.disk(2, |disk| disk.roll_back());
            assert!(cluster.disk(2, |disk| disk.copy().is_some()));
            cluster.start(2).await.unwrap();
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "{:?}", cluster.health_problems());
            assert!(await_collected(&cluster, "k").await, "seed {seed}");
            frames.redeliver_all().await;
            time.sleep(MINUTE).await;
            assert_eq!(read_through_all(&cluster, "k").await, [""; 0], "seed {seed}");
            for key in ["stays", "newer"] {
                assert_eq!(read_through_all(&cluster, key).await, ["here"; 3], "seed {seed}: {key}");
            }
            // GC still works afterwards.
            delete(&cluster, 2, "stays").await;
            assert!(
                await_collected(&cluster, "stays").await,
                "seed {seed}: {:?}",
                cluster.node(0).unwrap().tombstones_view()
            );
            cluster.end();
        });
    }
}

/// Writes with a context whose dots have been garbage-collected. Returns how often a node mistook that for a rollback.
async fn rollbacks_detected_from_old_context(time: SimTime, broken: Option<Bug>) -> u64 {
    let (cluster, _) = start_recorded_cluster(time, gc_setup(5), broken).await;
    put(&cluster, 0, "k", "old").await;
    let context = cluster.kv(0).unwrap().get(id("k"), ReadOptions::default()).await.unwrap().context;
    delete(&cluster, 0, "k").await;
    assert!(await_collected(&cluster, "k").await);
    for index in 0..3 {
        let options = WriteOptions { context: Some(context.clone()), ..WriteOptions::default() };
        // The write may fail: a suspected rollback temporarily excludes the replica from quorums.
        let _ = cluster.kv(index).unwrap().put(id("k"), "new".into(), options).await;
    }
    let proofs = (0..3).map(|machine| cluster.node(machine).unwrap().metrics().replica.rollback_proofs.get()).sum();
    cluster.end();
    proofs
}

#[test]
fn pre_gc_context_signals_no_rollback() {
    sim(5, |time| async move { assert_eq!(rollbacks_detected_from_old_context(time, None).await, 0) });
    sim(5, |time| async move {
        assert!(rollbacks_detected_from_old_context(time, Some(Bug::DropKeepsWatermark)).await > 0);
    });
}

/// Returns the sealed epoch of a store that lost power right after a GC round.
async fn after_a_power_cut(time: SimTime, seed: u64, broken: Option<Bug>) -> Epoch {
    let setup = Setup { durability: Durability::Os, ..Setup::new(seed, 3) };
    let (cluster, _) = start_recorded_cluster(time, setup, broken).await;
    put(&cluster, 0, "k", "old").await;
    delete(&cluster, 1, "k").await;
    let (stored_key, _) = stored(&cluster, 0, "k").unwrap();
    let partition = PartitionId(u32::from_be_bytes(stored_key[..4].try_into().unwrap()));
    time.sleep(MINUTE).await;
    collect(&cluster, "k").await;
    cluster.crash(2, CrashKind::PowerCut);
    cluster.start(2).await.unwrap();
    let sealed = cluster.node(2).unwrap().replica().gc().sealed(partition);
    cluster.end();
    sealed
}

#[test]
fn sealed_epoch_survives_power_loss() {
    for seed in scenario_seeds(8) {
        sim(seed, |time| async move { assert!(after_a_power_cut(time, seed, None).await > Epoch::FIRST) });
    }
    let forgotten = (1..=8).any(|seed| {
        let lost = Arc::new(AtomicBool::new(false));
        let result = Arc::clone(&lost);
        sim(seed, |time| async move {
            let sealed = after_a_power_cut(time, seed, Some(Bug::GcStepSkipsFlush)).await;
            result.store(sealed == Epoch::FIRST, Ordering::Release);
        });
        lost.load(Ordering::Acquire)
    });
    assert!(forgotten, "skipping the flush must lose the epoch in some seed");
}
