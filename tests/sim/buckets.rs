//! Bucket administration: changing N under load, purging during writes, and propagating settings.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::cluster::ProposalOutcome;
use quorate::dynamo::repair::Scope;
use quorate::dynamo::replica::name_of;
use quorate::kv::admin::{BucketSpec, BucketView, Precondition, WorkerCommand};
use quorate::kv::{Error, ErrorCode, Outcome, ReadAnswer, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::change;
use quorate::protocol::types::{Bucket, Key, ObjectId, PartitionId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::{self, SimTime};
use serde_json::{Value, json};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

fn bucket() -> Bucket {
    Bucket::new("b").unwrap()
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(bucket(), Key::new(key.to_owned()).unwrap())
}

fn value(answer: &ReadAnswer) -> Option<String> {
    assert!(answer.siblings.len() <= 1, "one client writes a key, with its context: {:?}", answer.siblings);
    let value = answer.siblings.first()?.value.as_ref()?;
    Some(String::from_utf8(value.bytes.to_vec()).unwrap())
}

async fn get(cluster: &Cluster, machine: usize, key: &str, r: Level) -> Result<ReadAnswer, Error> {
    cluster.kv(machine).unwrap().get(id(key), ReadOptions { r, ..ReadOptions::default() }).await
}

/// Updates the bucket's settings through node `machine`, conditional on that node's current ETag.
async fn set(cluster: &Cluster, machine: usize, document: Value) -> Result<BucketView, Error> {
    let node = cluster.node(machine).unwrap();
    let before = node.bucket(&bucket())?;
    let guard = Precondition { absent: before.etag.is_none(), matches: before.etag };
    let spec: BucketSpec = serde_json::from_value(document).unwrap();
    node.set_bucket(bucket(), spec, guard, 30 * SECOND).await.map(|(details, _)| details.view)
}

fn views(cluster: &Cluster) -> Vec<BucketView> {
    (0..cluster.len()).filter_map(|machine| cluster.node(machine)?.bucket(&bucket()).ok()).collect()
}

/// Waits until all nodes report the same settings and no change is pending.
async fn await_settings(cluster: &Cluster) -> BucketView {
    let done = || {
        let views = views(cluster);
        views.len() == cluster.len() && views.iter().all(|view| *view == views[0] && view.waits_for.is_empty())
    };
    assert!(cluster.until(120 * SECOND, done).await, "{:#?}", views(cluster));
    views(cluster).remove(0)
}

/// Returns the number of stored copies of each key, and asserts that every store passes its audit.
fn copies(cluster: &Cluster) -> BTreeMap<String, usize> {
    let mut copies = BTreeMap::new();
    for index in 0..cluster.len() {
        let audit = cluster.audit(index);
        assert!(audit.wrong.is_empty(), "n{index}: {:?}", audit.wrong);
        for stored in audit.records.keys() {
            let (id, _) = name_of(stored).unwrap();
            if id.bucket == bucket() {
                *copies.entry(String::from_utf8(id.key.as_bytes().to_vec()).unwrap()).or_default() += 1;
            }
        }
    }
    copies
}

/// N changes 3 -> 5 -> 2 under continuous quorum reads and writes. No read misses an acknowledged write, every change
/// completes, and each key ends with exactly N copies.
#[test]
fn n_changes_under_load_and_nothing_is_lost_or_read_stale() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 5)).await;
            let (finished, acked) = (Cell::new(false), RefCell::new(BTreeMap::<String, u64>::new()));
            let client = async |client: usize| {
                let mut step = 0;
                while !finished.get() {
                    step += 1;
                    let key = format!("k{client}-{}", step % 7);
                    let at = (client + step as usize) % cluster.len();
                    let before = acked.borrow().get(&key).copied();
                    let Ok(read) = get(&cluster, at, &key, Level::Quorum).await else { continue };
                    let shown: Option<u64> = value(&read).map(|text| text.parse().unwrap());
                    assert!(shown >= before, "seed {seed}: {key} is {shown:?}, and {before:?} was acknowledged");
                    let options = WriteOptions { context: Some(read.context), ..WriteOptions::default() };
                    let wrote = cluster.kv(at).unwrap().put(id(&key), step.to_string().into(), options).await;
                    match wrote {
                        Ok(_) => drop(acked.borrow_mut().insert(key, step)),
                        Err(error) => assert_ne!(error.outcome, Outcome::Applied),
                    }
                    time.sleep(Duration::from_millis(20)).await;
                }
            };
            let changes = async {
                for (index, n) in [3, 5, 2].into_iter().enumerate() {
                    time.sleep(2 * SECOND).await;
                    let at = (index + seed as usize) % cluster.len();
                    let view = set(&cluster, at, json!({"n": n})).await.unwrap();
                    assert_eq!(u32::from(view.n), n);
                    await_settings(&cluster).await;
                }
                time.sleep(2 * SECOND).await;
                finished.set(true);
            };
            tokio::join!(changes, client(0), client(1), client(2));
            let acked = acked.into_inner();
            assert!(acked.len() == 21 && acked.values().sum::<u64>() > 1000, "too little load: {acked:?}");
            for (key, last) in &acked {
                for index in 0..cluster.len() {
                    let read = get(&cluster, index, key, Level::All).await.unwrap();
                    assert!(value(&read).unwrap().parse::<u64>().unwrap() >= *last);
                    assert_eq!(read.counted.n, 2);
                }
            }
            let two = || {
                let copies = copies(&cluster);
                copies.len() == acked.len() && copies.values().all(|count| *count == 2)
            };
            assert!(cluster.until(120 * SECOND, two).await, "seed {seed}: {:?}", copies(&cluster));
            cluster.end();
        });
    }
}

/// Once a purge returns, earlier writes are never read and later writes are kept, even if a node that was down during
/// the purge restarts with its old data.
#[test]
fn purge_applies_to_node_that_was_down() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            for key in 0..20 {
                let kv = cluster.kv(key % 3).unwrap();
                kv.put(id(&format!("k{key}")), "old".into(), WriteOptions::default()).await.unwrap();
            }
            let away = seed as usize % 3;
            let coordinator = (away + 1) % 3;
            cluster.crash(away, CrashKind::Killed);
            let down =
                || cluster.node(coordinator).unwrap().status().members.iter().any(|member| member.state == "down");
            assert!(cluster.until(10 * SECOND, down).await);
            let view = cluster.node(coordinator).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            assert_eq!(view.generation, 1);
            assert!(view.waits_for.contains(&format!("n{away}")), "the purge is pending on the down node: {view:?}");
            for key in 0..20 {
                let name = format!("k{key}");
                let read = get(&cluster, (away + 1 + key % 2) % 3, &name, Level::Quorum).await.unwrap();
                assert_eq!(value(&read), None, "{name}");
                if key % 2 == 0 {
                    let kv = cluster.kv(coordinator).unwrap();
                    kv.put(id(&name), "new".into(), WriteOptions::default()).await.unwrap();
                }
            }
            cluster.start(away).await.unwrap();
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            await_settings(&cluster).await;
            for key in 0..20 {
                for index in 0..3 {
                    let read = get(&cluster, index, &format!("k{key}"), Level::All).await.unwrap();
                    assert_eq!(value(&read).as_deref(), (key % 2 == 0).then_some("new"), "k{key} at n{index}");
                }
            }
            let gone = || copies(&cluster).len() == 10;
            assert!(cluster.until(60 * SECOND, gone).await, "seed {seed}: {:?}", copies(&cluster));
            cluster.end();
        });
    }
}

/// Changes that move no data accumulate up to a limit while a node is down, and complete when it returns or is replaced.
#[test]
fn metadata_changes_need_only_a_majority() {
    for (seed, wiped) in scenario_seeds(5).flat_map(|seed| [(seed, false), (seed, true)]) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            cluster.crash(2, CrashKind::Killed);
            for round in 0..32 {
                let at = round % 2;
                cluster.node(at).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
                assert_eq!(value(&get(&cluster, 1 - at, "k", Level::Quorum).await.unwrap()), None);
                cluster.kv(at).unwrap().put(id("k"), round.to_string().into(), WriteOptions::default()).await.unwrap();
            }
            if wiped {
                cluster.disk(2, |disk| disk.wipe());
            }
            cluster.start(2).await.unwrap();
            assert_eq!(await_settings(&cluster).await.generation, 32);
            assert_eq!(value(&get(&cluster, 2, "k", Level::All).await.unwrap()).as_deref(), Some("31"));
            cluster.end();
        });
    }
}

#[test]
fn bucket_changes_behind_an_unfinished_move_are_limited() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 3)).await;
        let all = WriteOptions { w: Level::All, ..WriteOptions::default() };
        cluster.kv(0).unwrap().put(id("k"), "v".into(), all).await.unwrap();
        cluster.crash(2, CrashKind::Killed);
        set(&cluster, 0, json!({"n": 2})).await.unwrap();
        let node = cluster.node(0).unwrap();
        for _ in 1..128 {
            node.purge_bucket(bucket(), 10 * SECOND).await.unwrap();
        }
        let refused = node.purge_bucket(bucket(), SECOND).await.unwrap_err();
        assert!(refused.code == ErrorCode::LayoutRefused && refused.detail.contains("n2"), "{refused}");
        cluster.start(2).await.unwrap();
        assert_eq!(await_settings(&cluster).await.generation, 127);
        cluster.end();
    });
}

fn rollbacks_detected(cluster: &Cluster) -> u64 {
    (0..cluster.len()).map(|machine| cluster.node(machine).unwrap().metrics().replica.rollback_proofs.get()).sum()
}

/// A context from before a purge supersedes no later write. Its dots are missing because of the purge, so they must not
/// be treated as evidence of a rollback.
#[test]
fn pre_purge_context_supersedes_nothing_and_signals_no_rollback() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let mut contexts = Vec::new();
            for key in 0..9 {
                let kv = cluster.kv(key % 3).unwrap();
                kv.put(id(&format!("k{key}")), "old".into(), WriteOptions::default()).await.unwrap();
                contexts.push(get(&cluster, key % 3, &format!("k{key}"), Level::Quorum).await.unwrap().context);
            }
            cluster.node(0).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            await_settings(&cluster).await;
            for (key, context) in contexts.into_iter().enumerate() {
                let name = format!("k{key}");
                if key % 2 == 0 {
                    let kv = cluster.kv((key + 1) % 3).unwrap();
                    kv.put(id(&name), "first".into(), WriteOptions::default()).await.unwrap();
                }
                let options = WriteOptions { context: Some(context), ..WriteOptions::default() };
                // Vary the coordinator, so that only some writes go to the node that assigned the old dot.
                cluster.kv((key / 3) % 3).unwrap().put(id(&name), "second".into(), options).await.unwrap();
                let read = get(&cluster, 2, &name, Level::All).await.unwrap();
                let mut stored: Vec<_> =
                    read.siblings.iter().map(|s| s.value.as_ref().unwrap().bytes.clone()).collect();
                stored.sort();
                assert_eq!(stored, if key % 2 == 0 { vec!["first", "second"] } else { vec!["second"] }, "{name}");
                let options = WriteOptions { context: Some(read.context), ..WriteOptions::default() };
                cluster.kv(key % 3).unwrap().put(id(&name), "third".into(), options).await.unwrap();
                let read = get(&cluster, 1, &name, Level::All).await.unwrap();
                assert_eq!(value(&read).as_deref(), Some("third"), "a current context must supersede the siblings");
            }
            assert_eq!(rollbacks_detected(&cluster), 0, "seed {seed}");
            cluster.end();
        });
    }
}

/// The node would otherwise write into the old bucket generation and lose the write when it learns of the purge.
#[test]
fn post_purge_context_is_rejected_by_node_unaware_of_purge() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let late = seed as usize % 3;
            let coordinator = (late + 1) % 3;
            let others = [cluster.address(coordinator), cluster.address((late + 2) % 3)];
            cluster.net().partition(&[&cluster.address(late)], &[&others[0], &others[1]]);
            let down =
                || cluster.node(coordinator).unwrap().status().members.iter().any(|member| member.state == "down");
            assert!(cluster.until(20 * SECOND, down).await);
            cluster.node(coordinator).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            let kv = cluster.kv(coordinator).unwrap();
            kv.put(id("k"), "first".into(), WriteOptions::default()).await.unwrap();
            let context = get(&cluster, coordinator, "k", Level::Quorum).await.unwrap().context;
            let second = async || {
                let options = WriteOptions { w: Level::One, context: Some(context.clone()), ..WriteOptions::default() };
                cluster.kv(late).unwrap().put(id("k"), "second".into(), options).await
            };
            let refused = second().await.unwrap_err();
            assert_eq!((refused.code, refused.outcome), (ErrorCode::SessionUnmet, Outcome::NotApplied), "{refused:?}");
            cluster.net().heal();
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            await_settings(&cluster).await;
            second().await.unwrap();
            for index in 0..3 {
                let read = get(&cluster, index, "k", Level::All).await.unwrap();
                assert_eq!(value(&read).as_deref(), Some("second"), "seed {seed}: n{index}");
            }
            cluster.end();
        });
    }
}

/// The bucket is purged repeatedly under continuous writes. A write acknowledged before a purge is never read after it,
/// and no node is mistaken for rolled back.
#[test]
fn in_flight_writes_do_not_resurrect_purged_values() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            // One node learns of each purge late, so it keeps coordinating writes in the old generation.
            let late = seed as usize % 3;
            let slow = Duration::from_millis(300);
            for other in (0..3).filter(|other| *other != late) {
                let link = Link { delay_min: slow / 3, delay_max: slow, ..Link::default() };
                cluster.net().set_link(&cluster.address(other), &cluster.address(late), Some(link));
            }
            let (finished, writes) = (Cell::new(false), Cell::new(0));
            let acked = RefCell::new(BTreeSet::<String>::new());
            let client = async |client: usize| {
                let mut step = 0;
                while !finished.get() {
                    step += 1;
                    let text = format!("{client}-{step}");
                    // Write without a context so that siblings accumulate.
                    let kv = cluster.kv((client + step) % 3).unwrap();
                    if kv.put(id("hot"), text.clone().into(), WriteOptions::default()).await.is_ok() {
                        acked.borrow_mut().insert(text);
                    }
                    writes.set(writes.get() + 1);
                    time.sleep(Duration::from_millis(1)).await;
                }
            };
            let purges = async {
                for round in 0..8 {
                    time.sleep(Duration::from_millis(300)).await;
                    let before = acked.borrow().clone();
                    cluster.node(round % 3).unwrap().purge_bucket(bucket(), 30 * SECOND).await.unwrap();
                    for wait in [Duration::ZERO, 2 * slow, 2 * slow] {
                        time.sleep(wait).await;
                        for index in 0..3 {
                            // The long timeout allows for round trips to the slow node.
                            let options = ReadOptions { timeout: 20 * SECOND, ..ReadOptions::default() };
                            let read = cluster.kv(index).unwrap().get(id("hot"), options).await.unwrap();
                            for value in read.siblings.iter().filter_map(|sibling| sibling.value.as_ref()) {
                                let text = std::str::from_utf8(&value.bytes).unwrap();
                                assert!(
                                    !before.contains(text),
                                    "seed {seed}: purged value {text} was read at n{index}"
                                );
                            }
                        }
                    }
                    await_settings(&cluster).await;
                }
                finished.set(true);
            };
            tokio::join!(purges, client(0), client(1), client(2), client(3));
            assert!(writes.get() > 1000, "too little load: {} writes", writes.get());
            assert_eq!(rollbacks_detected(&cluster), 0, "seed {seed}");
            cluster.end();
        });
    }
}

/// A read does not block a purge, so its replies may arrive afterwards. The coordinator must neither store them nor
/// treat the missing local copy as a rollback.
#[test]
fn a_read_that_ends_after_a_purge_writes_nothing_back() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { lag: 0.0, ..Setup::new(seed, 3) }).await;
            let slow = |seconds: Option<u32>| {
                let link = seconds.map(|seconds| seconds * SECOND);
                let link = link.map(|late| Link { delay_min: late, delay_max: late, reorder: 1.0, ..Link::default() });
                cluster.net().set_link(&cluster.address(1), &cluster.address(0), link);
            };
            let all = WriteOptions { w: Level::All, ..WriteOptions::default() };
            cluster.kv(0).unwrap().put(id("k"), "first".into(), all).await.unwrap();
            // Delay both the second write's replication to n0 and n1's reply to the read.
            slow(Some(20));
            cluster.kv(1).unwrap().put(id("k"), "second".into(), WriteOptions::default()).await.unwrap();
            slow(Some(5));
            let answered = Cell::new(false);
            let read = async {
                let options = ReadOptions { r: Level::All, timeout: 20 * SECOND, ..ReadOptions::default() };
                // Returning the old value and failing are both valid.
                let _ = cluster.kv(0).unwrap().get(id("k"), options).await;
                answered.set(true);
            };
            let purge = async {
                time.sleep(Duration::from_millis(20)).await;
                slow(None);
                cluster.node(2).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            };
            let gone = async {
                let gone = || cluster.audit(0).records.is_empty();
                assert!(
                    cluster.until(4 * SECOND, gone).await && !answered.get(),
                    "seed {seed}: the purge must finish before the read"
                );
            };
            tokio::join!(read, purge, gone);
            time.sleep(25 * SECOND).await;
            assert_eq!(rollbacks_detected(&cluster), 0, "seed {seed}");
            assert!(cluster.until(60 * SECOND, || copies(&cluster).is_empty()).await, "{:?}", copies(&cluster));
            cluster.end();
        });
    }
}

/// A node loses ownership while its purge worker is paused. No owner accepts its purged data, but cleanup must still
/// delete it.
#[test]
fn former_owner_cleans_up_purged_data() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 5)).await;
        set(&cluster, 0, json!({"n": 5})).await.unwrap();
        await_settings(&cluster).await;
        let all = || WriteOptions { w: Level::All, ..WriteOptions::default() };
        for key in 0..20 {
            cluster.kv(key % 5).unwrap().put(id(&format!("k{key}")), "old".into(), all()).await.unwrap();
        }
        let late = cluster.node(0).unwrap();
        late.steer("purging", WorkerCommand::Pause).unwrap();
        late.purge_bucket(bucket(), 10 * SECOND).await.unwrap();
        await_settings(&cluster).await;
        let only_there = || copies(&cluster).values().all(|count| *count == 1);
        assert!(cluster.until(60 * SECOND, only_there).await, "{:?}", copies(&cluster));
        assert_eq!(copies(&cluster).len(), 20);
        set(&cluster, 1, json!({"n": 1})).await.unwrap();
        await_settings(&cluster).await;
        let owned = |stored: &Bytes| {
            let snapshot = late.layouts().snapshot().unwrap();
            let partition = PartitionId(u32::from_be_bytes(stored[..4].try_into().unwrap()));
            !snapshot.view().may_delete(partition, Some(&bucket()))
        };
        let left = || cluster.audit(0).records.into_keys().filter(|stored| !owned(stored)).count();
        assert!(cluster.until(120 * SECOND, || left() == 0).await, "{} are left over", left());
        late.steer("purging", WorkerCommand::Resume).unwrap();
        assert!(cluster.until(60 * SECOND, || copies(&cluster).is_empty()).await, "{:?}", copies(&cluster));
        cluster.end();
    });
}

/// N is raised and restored while the purge worker is paused. A key written in between is indexed in the Merkle tree
/// for the larger N, but anti-entropy must still cover it.
#[test]
fn anti_entropy_covers_keys_written_under_different_n() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(1, 5) }).await;
        let control_all = |command| {
            (0..5).for_each(|machine| drop(cluster.node(machine).unwrap().steer("purging", command).unwrap()))
        };
        control_all(WorkerCommand::Pause);
        set(&cluster, 0, json!({"n": 5})).await.unwrap();
        await_settings(&cluster).await;
        let all = WriteOptions { w: Level::All, ..WriteOptions::default() };
        cluster.kv(0).unwrap().put(id("k"), "v".into(), all).await.unwrap();
        set(&cluster, 0, json!({"n": 3})).await.unwrap();
        await_settings(&cluster).await;
        control_all(WorkerCommand::Resume);
        let held_by = |count: usize| copies(&cluster).get("k") == Some(&count);
        assert!(cluster.until(120 * SECOND, || held_by(3)).await, "{:?}", copies(&cluster));
        // Anti-entropy skips recent writes.
        time.sleep(15 * SECOND).await;
        let owner = (0..5).find(|at| !cluster.audit(*at).records.is_empty()).unwrap();
        let loses = cluster.node(owner).unwrap();
        // Make the replica lose its data silently.
        loses.replica().upkeep().renew_ownership_ids((0..16).map(PartitionId).collect()).await.unwrap();
        for partition in (0..16).map(PartitionId) {
            loses.replica().upkeep().forget(partition, Arc::new(|_: &Bucket| true)).await.unwrap();
        }
        assert!(held_by(2), "{:?}", copies(&cluster));
        time.sleep(15 * SECOND).await;
        let repaired = loses.repair(Scope::default()).await;
        assert!(held_by(3), "{:?} {repaired:?}", copies(&cluster));
        cluster.end();
    });
}

/// After members leave, the bucket's R and W exceed its replica count, so requests at the default levels would fail.
#[test]
fn status_reports_unreachable_consistency_level_and_fix() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 5)).await;
        set(&cluster, 0, json!({"n": 5, "r": 4, "w": 4})).await.unwrap();
        await_settings(&cluster).await;
        let node = cluster.node(0).unwrap();
        let warning = || node.status().attention.into_iter().find(|warning| warning.code == "level_out_of_reach");
        assert!(warning().is_none(), "{:?}", warning());
        let gone = (3..5).map(|machine| cluster.node(machine).unwrap().replica().identity().store()).collect();
        let leaving = change::leave(&node.layouts().snapshot().unwrap().chain, &gone).unwrap();
        assert!(matches!(node.layouts().propose(leaving, 10 * SECOND).await, Ok(ProposalOutcome::Won { .. })));
        assert!(cluster.until(10 * SECOND, || warning().is_some()).await);
        let warning = warning().unwrap();
        assert!(warning.text.starts_with("bucket b has r = 4 but only 3 replicas"), "{}", warning.text);
        assert_eq!(warning.command, "quorate bucket set b r=default w=default");
        cluster.end();
    });
}

/// Settings are acknowledged by a majority, survive a crash of all nodes and reach down nodes by gossip. A later change
/// wins even if its node's clock is behind.
#[test]
fn acknowledged_settings_survive_crashes_and_reach_all_nodes() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 5)).await;
            set(&cluster, 0, json!({"max_siblings": 7})).await.unwrap();
            await_settings(&cluster).await;
            cluster.crash(4, CrashKind::Killed);
            time.sleep(2 * SECOND).await;
            set(&cluster, 1, json!({"max_siblings": 8, "w": "all"})).await.unwrap();
            set(&cluster, 2, json!({"max_siblings": 9})).await.unwrap();
            for index in 0..4 {
                cluster.crash(index, CrashKind::Killed);
            }
            for index in 0..5 {
                cluster.start(index).await.unwrap();
            }
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            let view = await_settings(&cluster).await;
            assert_eq!((view.max_siblings, &*view.w), (9, "quorum"));

            // A change in a minority partition is rejected as not applied.
            let names: Vec<String> = (0..5).map(|at| cluster.address(at)).collect();
            cluster.net().partition(&[&names[0], &names[1]], &[&names[2], &names[3], &names[4]]);
            time.sleep(5 * SECOND).await;
            let spec: BucketSpec = serde_json::from_value(json!({"max_siblings": 3})).unwrap();
            let any = Precondition { matches: Some("*".into()), absent: false };
            let refused = cluster.node(0).unwrap().set_bucket(bucket(), spec, any, 2 * SECOND).await.unwrap_err();
            assert_eq!(refused.outcome, Outcome::NotApplied, "{refused:?}");
            set(&cluster, 3, json!({"max_siblings": 11})).await.unwrap();
            cluster.net().heal();
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            assert_eq!(await_settings(&cluster).await.max_siblings, 11);
            cluster.end();
        });
    }
}

/// A change times out with an unknown outcome. Its retry succeeds only once a majority stores it.
#[test]
fn retried_settings_change_waits_for_majority() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            set(&cluster, 0, json!({"max_siblings": 7})).await.unwrap();
            await_settings(&cluster).await;
            let shown = |machine: usize| cluster.node(machine).unwrap().bucket(&bucket()).unwrap().max_siblings;
            let names: Vec<String> = (0..3).map(|at| cluster.address(at)).collect();
            let spec: BucketSpec = serde_json::from_value(json!({"max_siblings": 8})).unwrap();
            let any = Precondition { matches: Some("*".into()), absent: false };
            let node = cluster.node(0).unwrap();
            let cut = async {
                while shown(0) != 8 {
                    time.sleep(Duration::from_micros(20)).await;
                }
                cluster.net().partition(&[&names[0]], &[&names[1], &names[2]]);
            };
            let (changed, ()) = tokio::join!(node.set_bucket(bucket(), spec, any, 2 * SECOND), cut);
            assert_eq!(changed.unwrap_err().outcome, Outcome::Unknown);
            assert_eq!([shown(1), shown(2)], [7, 7]);
            cluster.net().heal();
            set(&cluster, 0, json!({"max_siblings": 8})).await.unwrap();
            assert!(shown(1) == 8 || shown(2) == 8, "seed {seed}");

            // Setting the old value again on the majority side supersedes the isolated node's change.
            await_settings(&cluster).await;
            let spec: BucketSpec = serde_json::from_value(json!({"max_siblings": 9})).unwrap();
            let any = Precondition { matches: Some("*".into()), absent: false };
            let cut = async {
                while shown(0) != 9 {
                    time.sleep(Duration::from_micros(20)).await;
                }
                cluster.net().partition(&[&names[0]], &[&names[1], &names[2]]);
            };
            let (changed, ()) = tokio::join!(node.set_bucket(bucket(), spec, any, 2 * SECOND), cut);
            assert_eq!((changed.unwrap_err().outcome, shown(1)), (Outcome::Unknown, 8));
            set(&cluster, 1, json!({"max_siblings": 8})).await.unwrap();
            cluster.net().heal();
            await_settings(&cluster).await;
            assert_eq!([shown(0), shown(1), shown(2)], [8; 3], "seed {seed}");
            cluster.end();
        });
    }
}

/// Two changes at one node use the same ETag; one is slower because it needs a layout change. Exactly one succeeds, and
/// its settings remain.
#[test]
fn only_one_of_two_changes_with_same_etag_succeeds() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            set(&cluster, 0, json!({"max_siblings": 7})).await.unwrap();
            await_settings(&cluster).await;
            let (long, short) = tokio::join!(
                set(&cluster, 0, json!({"n": 2, "max_siblings": 8})),
                set(&cluster, 0, json!({"max_siblings": 9})),
            );
            let (kept, refused) = match (long, short) {
                (Ok(_), Err(refused)) => (8, refused),
                (Err(refused), Ok(_)) => (9, refused),
                both => panic!("seed {seed}: {both:?}"),
            };
            assert_eq!(refused.code, ErrorCode::PreconditionFailed, "{refused:?}");
            assert_eq!(await_settings(&cluster).await.max_siblings, kept, "seed {seed}");
            cluster.end();
        });
    }
}

/// Both sides of a network partition write the same keys. All replicas converge on the value with the highest
/// timestamp, and no client sees siblings.
#[test]
fn lww_converges_on_latest_write_after_partition() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            set(&cluster, 0, json!({"mode": "lww", "w": 1})).await.unwrap();
            await_settings(&cluster).await;
            let names: Vec<String> = (0..3).map(|at| cluster.address(at)).collect();
            cluster.net().partition(&[&names[0]], &[&names[1], &names[2]]);
            let mut latest = BTreeMap::new();
            let mut sides = [0; 2];
            for step in 0..60u64 {
                let (key, at) = (format!("k{}", step % 5), ((step + seed) % 3) as usize);
                let options = WriteOptions { w: Level::One, return_body: true, ..WriteOptions::default() };
                let kv = cluster.kv(at).unwrap();
                if let Ok(written) = kv.put(id(&key), step.to_string().into(), options).await {
                    sides[usize::from(at > 0)] += 1;
                    let [only] = &written.siblings.unwrap()[..] else { panic!("siblings in `lww`") };
                    let stamped = (only.dot.stamp, only.dot.actor, step.to_string());
                    let known = latest.entry(key).or_insert_with(|| stamped.clone());
                    *known = stamped.max(known.clone());
                }
                time.sleep(Duration::from_millis(50)).await;
            }
            assert!(sides[0] > 5 && sides[1] > 5, "both sides wrote: {sides:?}");
            cluster.net().heal();
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            for (key, (.., last)) in &latest {
                for index in 0..3 {
                    let read = get(&cluster, index, key, Level::All).await.unwrap();
                    assert_eq!(value(&read).as_ref(), Some(last), "seed {seed}: {key} at n{index}");
                }
            }
            let same = || {
                let audits: Vec<_> = (0..3).map(|at| cluster.audit(at)).collect();
                audits.iter().all(|audit| audit.wrong.is_empty() && audit.records == audits[0].records)
            };
            assert!(cluster.until(20 * SECOND, same).await, "seed {seed}: the replicas differ");
            cluster.end();
        });
    }
}

/// The returning node writes before it has learned the layouts that it missed, and then votes on the next one.
#[test]
fn node_that_missed_many_purges_neither_loses_writes_nor_revives_data() {
    for seed in scenario_seeds(6) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let put = async |at: usize, key: &str| {
                cluster.kv(at).unwrap().put(id(key), "v".into(), WriteOptions::default()).await
            };
            put(2, "purged").await.unwrap();
            cluster.crash(2, CrashKind::Killed);
            for round in 0..12 {
                put(round % 2, "hinted").await.unwrap();
                cluster.node(round % 2).unwrap().purge_bucket(bucket(), 30 * SECOND).await.unwrap();
            }
            put(0, "kept").await.unwrap();
            cluster.crash(0, CrashKind::Killed);
            cluster.start(2).await.unwrap();
            for _attempt in 0..2000 {
                if put(2, "early").await.is_ok() {
                    break;
                }
                time.sleep(Duration::from_millis(5)).await;
            }
            cluster.node(2).unwrap().purge_bucket(Bucket::new("other").unwrap(), 30 * SECOND).await.unwrap();
            cluster.start(0).await.unwrap();
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            await_settings(&cluster).await;
            for (key, exists) in [("purged", false), ("hinted", false), ("kept", true), ("early", true)] {
                let read = get(&cluster, 2, key, Level::All).await.unwrap();
                assert_eq!(!read.siblings.is_empty(), exists, "seed {seed}: {key}");
            }
            cluster.end();
        });
    }
}
