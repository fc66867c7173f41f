//! Sloppy quorums combined with layout changes, purges and power loss. Hints reach the current owners, and no node
//! leaves with undelivered quorum-counted hints.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate::dynamo::cluster::ProposalOutcome;
use quorate::dynamo::repair::execute_gc_step;
use quorate::dynamo::replica::name_of;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::kv::admin::{BucketSpec, Precondition, WorkerCommand};
use quorate::kv::{ErrorCode, Outcome, ReadOptions, WriteOptions};
use quorate::platform::env::Bug;
use quorate::platform::storage::Durability;
use quorate::platform::transport::messages::gc::GcRequest;
use quorate::protocol::gc::Epoch;
use quorate::protocol::quorum::{Level, Role};
use quorate::protocol::ring::live::replicas_of;
use quorate::protocol::ring::{Layout, change};
use quorate::protocol::types::{Bucket, PartitionId, StoreId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::layouts::settled as await_stable_layout;
use quorate::sim::net::CrashKind;

use crate::harness::{
    SECOND, hint_dropping, id, kill_and_wait, machine, owners_and_fallbacks, put, quorum_hint_count, read,
    restart_and_converge, settled, sim, start_cluster, values,
};
use crate::sweep::scenario_seeds;

fn store(cluster: &Cluster, machine: usize) -> StoreId {
    cluster.node(machine).unwrap().replica().identity().store()
}

fn newest(cluster: &Cluster, machine: usize) -> Layout {
    cluster.node(machine).unwrap().layouts().newest().unwrap()
}

async fn propose(cluster: &Cluster, machine: usize, next: Layout) {
    let won = cluster.node(machine).unwrap().layouts().propose(next, 10 * SECOND).await.unwrap();
    assert!(matches!(won, ProposalOutcome::Won { .. }));
}

/// Plans a layout in which one store leaves, based on node `machine`'s layout history.
fn leaving(cluster: &Cluster, machine: usize, holder: StoreId) -> Layout {
    let snapshot = cluster.node(machine).unwrap().layouts().snapshot().unwrap();
    change::leave(&snapshot.chain, &BTreeSet::from([holder])).unwrap()
}

fn quorum_hints_on(cluster: &Cluster, machine: usize) -> u64 {
    cluster.node(machine).map_or(0, |node| node.replica().hints().quorum_counted())
}

/// Returns the number of live layouts on a node.
fn live(cluster: &Cluster, machine: usize) -> usize {
    cluster.node(machine).unwrap().layouts().snapshot().unwrap().live().len()
}

/// Waits until every node is synced, can coordinate writes and sees all peers up.
async fn all_up(cluster: &Cluster) {
    let is_healthy = |machine: usize| {
        let node = cluster.node(machine).unwrap();
        let members = node.status().members;
        let replica = node.replica();
        replica.identity().write_block_reason().is_none()
            && replica.health().unsynced().is_empty()
            && members.iter().all(|member| member.state == "up")
    };
    let states =
        || (0..cluster.len()).map(|machine| cluster.node(machine).unwrap().status().members).collect::<Vec<_>>();
    assert!(cluster.until(60 * SECOND, || (0..cluster.len()).all(is_healthy)).await, "{:?}", states());
}

/// Cuts the link between two nodes in both directions.
fn cut(cluster: &Cluster, one: usize, other: usize) {
    cluster.net().partition(&[&cluster.address(one)], &[&cluster.address(other)]);
}

fn steer(cluster: &Cluster, machine: usize, worker: &str, command: WorkerCommand) {
    cluster.node(machine).unwrap().steer(worker, command).unwrap();
}

/// A node joins while fallbacks store hints for down owners. All replicas converge once the owners return.
#[test]
fn cluster_grows_while_hints_are_pending() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), |_, _| {}).await;
            let (owners, _) = owners_and_fallbacks(&cluster, "k");
            kill_and_wait(&cluster, &owners[..2]).await;
            let up: Vec<usize> = (0..5).filter(|machine| cluster.node(*machine).is_some()).collect();
            for key in 0..20 {
                put(&cluster, up[key % 3], &format!("k{key}"), "before", Level::Quorum, None).await.unwrap();
            }
            assert!(quorum_hint_count(&cluster) > 0);
            let joiner = cluster.add_machine(None);
            cluster.start(joiner).await.unwrap();
            let six = || newest(&cluster, up[0]).members().len() == 6;
            assert!(cluster.until(60 * SECOND, six).await, "{:?}", cluster.health_problems());
            let mut taken = Vec::new();
            for key in 20..40 {
                let key = format!("k{key}");
                match put(&cluster, up[key.len() % 3], &key, "meanwhile", Level::Quorum, None).await {
                    Ok(_) => taken.push(key),
                    Err(error) => assert_ne!(error.outcome, Outcome::Applied),
                }
            }
            assert!(!taken.is_empty(), "sloppy writes must succeed during the layout change");
            for at in &owners[..2] {
                cluster.start(*at).await.unwrap();
            }
            assert_eq!(await_stable_layout(&cluster, 120 * SECOND).await, Ok(BTreeSet::new()));
            assert!(
                cluster.until(60 * SECOND, || settled(&cluster)).await,
                "{} hints are still pending",
                quorum_hint_count(&cluster)
            );
            taken.extend((0..20).map(|key| format!("k{key}")));
            for (index, key) in taken.iter().enumerate() {
                let found = read(&cluster, index % 6, key, Level::All, false).await.unwrap();
                assert_eq!(values(&found).len(), 1, "{key}");
            }
            assert_eq!(cluster.tally().clashes, 0);
            cluster.end();
        });
    }
}

/// A join may be abandoned, which would lose any hints on the joining node.
#[test]
fn joining_node_is_not_a_fallback() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let (drop_hints, wraps) = hint_dropping(None);
            let cluster = start_cluster(time, Setup { wraps, partitions: 64, ..Setup::new(seed, 5) }, |_, _| {}).await;
            let keys: Vec<(String, Vec<usize>)> = (0..200)
                .map(|at| format!("k{at}"))
                .map(|key| (key.clone(), owners_and_fallbacks(&cluster, &key).0))
                .collect();
            let lost = owners_and_fallbacks(&cluster, "k").0;
            // Keep a majority up to commit the layout.
            kill_and_wait(&cluster, &lost[..2]).await;
            let joiner = cluster.add_machine(None);
            cluster.start(joiner).await.unwrap();
            let up = (0..5).find(|at| !lost.contains(at)).unwrap();
            let six = |machine: usize| {
                let newest = cluster.node(machine).and_then(|node| node.layouts().newest());
                newest.is_some_and(|newest| newest.members().len() == 6)
            };
            assert!(cluster.until(60 * SECOND, || six(joiner) && six(up)).await);
            kill_and_wait(&cluster, &lost[2..]).await;
            // Select keys whose owners are all down and whose fallbacks include the joiner.
            let layout = newest(&cluster, up);
            let index = layout.member_by_store(store(&cluster, joiner)).unwrap();
            let next = |key: &&(String, Vec<usize>)| {
                let (partition, settings) = (layout.partition(id(&key.0).token()), layout.settings(&id(&key.0).bucket));
                let region = layout.regions().next().unwrap();
                key.1.iter().all(|at| lost.contains(at))
                    && !layout.owners_in(region, partition, settings.n).contains(&index)
                    && layout.fallbacks(region, partition, settings.n).contains(&index)
            };
            let keys: Vec<String> = keys.iter().filter(next).map(|(key, _)| key.clone()).collect();
            assert!(!keys.is_empty(), "none of the 200 keys qualifies");
            drop_hints.store(true, Ordering::Relaxed);
            let mut taken = Vec::new();
            for key in &keys {
                let wrote = put(&cluster, joiner, key, "v", Level::Any, None).await;
                taken.extend(wrote.is_ok().then_some(key));
            }
            assert!(!taken.is_empty(), "the joiner must forward writes to a fallback");
            assert_eq!(quorum_hints_on(&cluster, joiner), 0);
            cluster.crash(joiner, CrashKind::PowerCut);
            drop_hints.store(false, Ordering::Relaxed);
            for at in &lost {
                cluster.start(*at).await.unwrap();
            }
            let none = || {
                (0..5).all(|machine| {
                    cluster.node(machine).is_some_and(|node| node.replica().hints().quorum_counted() == 0)
                })
            };
            assert!(cluster.until(60 * SECOND, none).await);
            for key in taken {
                let found = read(&cluster, up, key, Level::Quorum, false).await.unwrap();
                assert_eq!(values(&found), ["v"], "{key}");
            }
            cluster.end();
        });
    }
}

/// Returns the partitions of which a node tells a GC driver that it stores nothing, and will accept nothing.
async fn clear_partitions(cluster: &Cluster, machine: usize) -> BTreeSet<PartitionId> {
    let node = cluster.node(machine).unwrap();
    let snapshot = node.layouts().snapshot().unwrap();
    let mut clear = BTreeSet::new();
    for partition in snapshot.newest().grid().partitions() {
        let request = GcRequest::status_query(partition.0, Epoch::FIRST);
        let reported = execute_gc_step(&node.replica(), &snapshot, |_| true, request).await.unwrap();
        let is_owner = replicas_of(snapshot.newest(), partition, None).contains(store(cluster, machine));
        clear.extend((!is_owner && !reported.leftover && !reported.keeps).then_some(partition));
    }
    clear
}

/// The GC driver asks former owners and fallbacks once whether they have data for a partition. A node with an older live
/// layout could still accept writes or hints after replying, and the owners would seal a round without them.
#[test]
fn node_is_not_clear_of_a_partition_that_it_holds_in_an_older_live_layout() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup { partitions: 64, ..Setup::new(seed, 6) }, |_, _| {}).await;
            assert_eq!(await_stable_layout(&cluster, 120 * SECOND).await, Ok(BTreeSet::new()));
            assert_eq!(clear_partitions(&cluster, 0).await, BTreeSet::new(), "each node is an owner or a fallback");
            let joiner = cluster.add_machine(None);
            cluster.start(joiner).await.unwrap();
            let seven = || newest(&cluster, 0).members().len() == 7;
            assert!(cluster.until(60 * SECOND, seven).await, "{:?}", cluster.health_problems());
            assert!(live(&cluster, 0) > 1);
            assert_eq!(clear_partitions(&cluster, 0).await, BTreeSet::new(), "seed {seed}");
            assert_eq!(await_stable_layout(&cluster, 120 * SECOND).await, Ok(BTreeSet::new()));
            assert_ne!(clear_partitions(&cluster, 0).await, BTreeSet::new(), "seed {seed}");
            cluster.end();
        });
    }
}

/// Makes a fallback leave while it has the only copy of a write and hint replay is paused. Returns whether the write
/// survives.
fn hint_survives_leave(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let (drop_hints, wraps) = hint_dropping(broken);
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 5) }, |_, _| {}).await;
        let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
        let holder = fallbacks[0];
        kill_and_wait(&cluster, &owners).await;
        drop_hints.store(true, Ordering::Relaxed);
        put(&cluster, holder, "k", "v", Level::Any, None).await.unwrap();
        drop_hints.store(false, Ordering::Relaxed);
        steer(&cluster, holder, "hints", WorkerCommand::Pause);
        for at in &owners {
            cluster.start(*at).await.unwrap();
        }
        all_up(&cluster).await;
        let (next, me) = (leaving(&cluster, owners[0], store(&cluster, holder)), store(&cluster, holder));
        propose(&cluster, owners[0], next).await;
        let gone = || newest(&cluster, owners[0]).member_by_store(me).is_none();
        let left = cluster.until(60 * SECOND, gone).await;
        assert_eq!(left, broken.is_some(), "the leave must wait for quorum-counted hints");
        if !left {
            let warnings = cluster.node(holder).unwrap().status().attention;
            let reported = warnings
                .iter()
                .find(|warning| warning.code == "leave_waits_for_hints")
                .expect("status warns of the hints");
            assert!(reported.text.contains("3 keys"), "{reported:?}");
            steer(&cluster, holder, "hints", WorkerCommand::Resume);
        }
        let complete = || gone() && owners.iter().all(|at| live(&cluster, *at) == 1);
        assert!(cluster.until(120 * SECOND, complete).await, "{:?}", cluster.health_problems());
        let found = values(&read(&cluster, owners[0], "k", Level::All, false).await.unwrap());
        cluster.end();
        found == ["v"]
    })
}

#[test]
fn leaving_node_delivers_hints_first() {
    assert!(hint_survives_leave(1, None) && hint_survives_leave(2, None));
}

#[test]
fn leaving_with_undelivered_hints_is_caught() {
    assert!(!hint_survives_leave(1, Some(Bug::LeaveWithPendingHints)));
}

/// Makes a fallback leave while its hint's target and another owner are dead, then skips both. Returns whether the
/// leave completes.
fn leave_completes_after_skips(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 7) }, |_, _| {}).await;
        let (owners, _) = owners_and_fallbacks(&cluster, "k");
        let (dead, up) = ([owners[0], owners[1]], owners[2]);
        let stores = dead.map(|at| store(&cluster, at));
        kill_and_wait(&cluster, &dead).await;
        put(&cluster, up, "k", "v", Level::All, None).await.unwrap();
        let holder = (0..7).find(|at| quorum_hints_on(&cluster, *at) > 0).unwrap();
        let me = store(&cluster, holder);
        propose(&cluster, up, leaving(&cluster, up, me)).await;
        // The down owners and their hints block the leave, and status suggests a remedy.
        let reported = || {
            let warnings = cluster.node(holder).unwrap().status().attention;
            warnings.into_iter().find(|warning| warning.code == "leave_waits_for_hints")
        };
        assert!(cluster.until(60 * SECOND, || reported().is_some()).await);
        let reported = reported().unwrap();
        assert!(dead.iter().any(|at| reported.command == format!("quorate layout skip n{at}")), "{reported:?}");
        assert!(reported.text.contains("that only it stored"), "status must warn of data loss: {reported:?}");
        let skipped =
            change::skip(&cluster.node(up).unwrap().layouts().snapshot().unwrap().chain, &stores.into()).unwrap();
        propose(&cluster, up, skipped).await;
        let gone = || newest(&cluster, up).member_by_store(me).is_none();
        let left = cluster.until(120 * SECOND, gone).await;
        if left {
            assert!(cluster.until(60 * SECOND, || live(&cluster, up) == 1).await);
            let found = values(&read(&cluster, up, "k", Level::All, false).await.unwrap());
            assert_eq!(found, ["v"]);
        }
        cluster.end();
        left
    })
}

#[test]
fn hints_for_removed_owner_go_to_remaining_owners() {
    assert!(leave_completes_after_skips(1, None) && leave_completes_after_skips(2, None));
}

#[test]
fn hints_cycling_between_removed_owners_are_caught() {
    assert!(!leave_completes_after_skips(1, Some(Bug::HintRemovedStores)));
}

/// Returns the keys for which node `machine` stores hints for `owner`.
async fn hinted_keys(cluster: &Cluster, machine: usize, owner: StoreId) -> Vec<String> {
    let page = cluster.node(machine).unwrap().replica().hints_of(owner, Bytes::new(), 1000).await.unwrap();
    assert_eq!((page.next, page.unreadable), (None, 0));
    let name = |stored: &Bytes| String::from_utf8(name_of(stored).unwrap().0.key.as_bytes().to_vec()).unwrap();
    page.entries.iter().map(|(stored, _)| name(stored)).collect()
}

/// Moves keys away from an owner that the hint holder cannot reach. Returns whether their hints stop waiting for that
/// owner.
fn hints_follow_ownership(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let cluster =
            start_cluster(time, Setup { wraps, partitions: 64, auto_join: false, ..Setup::new(seed, 5) }, |_, _| {})
                .await;
        let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
        let (away, up, holder) = (owners[0], owners[1], fallbacks[0]);
        let gone = store(&cluster, away);
        kill_and_wait(&cluster, &[away]).await;
        for key in 0..60 {
            put(&cluster, up, &format!("k{key}"), "v", Level::All, None).await.unwrap();
        }
        let kept = hinted_keys(&cluster, holder, gone).await;
        assert!(kept.len() > 5, "{kept:?}");
        cut(&cluster, holder, away);
        cluster.start(away).await.unwrap();
        let up_again = || cluster.node(up).unwrap().status().members.iter().all(|member| member.state == "up");
        assert!(cluster.until(60 * SECOND, up_again).await, "{:?}", cluster.node(up).unwrap().status().members);
        let before = newest(&cluster, up).version();
        for _ in 0..3 {
            let joiner = cluster.add_machine(None);
            cluster.start(joiner).await.unwrap();
        }
        // The holder would plan around the owner that it cannot reach.
        let planner = cluster.node(up).unwrap();
        assert!(cluster.until(60 * SECOND, || planner.layout().candidates.len() == 3).await);
        let add = ["n5", "n6", "n7"].map(String::from).to_vec();
        let plan = planner.plan(PlanRequest { add, ..PlanRequest::default() }).await.unwrap();
        planner.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await.unwrap();
        let complete = || {
            let snapshot = cluster.node(holder).unwrap().layouts().snapshot().unwrap();
            snapshot.newest().version() > before
                && live(&cluster, holder) == 1
                && snapshot.newest().members().len() == 8
        };
        assert!(cluster.until(180 * SECOND, complete).await, "{:?}", cluster.health_problems());
        let owns = |key: &String| owners_and_fallbacks(&cluster, key).0.contains(&away);
        let moved: Vec<&String> = kept.iter().filter(|key| !owns(key)).collect();
        assert!(!moved.is_empty(), "it owns all of {kept:?} still");
        time.sleep(30 * SECOND).await;
        assert!(cluster.node(holder).unwrap().status().members.iter().any(|member| member.state == "down"));
        let left = hinted_keys(&cluster, holder, gone).await;
        assert_eq!(
            left.iter().filter(|key| owns(key)).count(),
            kept.len() - moved.len(),
            "hints for keys that did not move must remain"
        );
        let let_go = left.iter().all(owns);
        cluster.net().heal();
        assert!(cluster.until(60 * SECOND, || quorum_hint_count(&cluster) == 0).await);
        for key in &kept {
            assert_eq!(values(&read(&cluster, up, key, Level::All, false).await.unwrap()), ["v"], "{key}");
        }
        cluster.end();
        let_go
    })
}

#[test]
fn hints_for_former_owner_go_to_current_owners() {
    for seed in scenario_seeds(3) {
        assert!(hints_follow_ownership(seed, None), "seed {seed}");
    }
}

#[test]
fn hints_waiting_for_former_owner_are_caught() {
    assert!(!hints_follow_ownership(1, Some(Bug::KeepHintsForFormerOwner)));
}

/// Purges a bucket that has hints for down owners. Returns whether those hints are dropped.
fn hints_dropped_by_purge(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 5) }, |_, _| {}).await;
        let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
        let up = owners[2];
        kill_and_wait(&cluster, &owners[..2]).await;
        for key in 0..10 {
            put(&cluster, up, &format!("k{key}"), "old", Level::Quorum, None).await.unwrap();
        }
        put(&cluster, up, "k", "old", Level::All, None).await.unwrap();
        assert!(quorum_hint_count(&cluster) >= 2);
        let bucket = Bucket::new("sloppy").unwrap();
        let forced = quorate::kv::admin::PurgeOptions::default().ignore_unreachable(true);
        cluster.node(up).unwrap().purge_bucket_with(bucket, forced, Default::default(), 10 * SECOND).await.unwrap();
        let let_go = cluster.until(60 * SECOND, || quorum_hint_count(&cluster) == 0).await;
        assert_eq!(cluster.tally().hints_dropped > 0, let_go);
        // Writes after the purge still leave hints.
        put(&cluster, fallbacks[0], "k", "new", Level::Quorum, None).await.unwrap();
        assert!(quorum_hint_count(&cluster) > 0);
        restart_and_converge(&cluster).await;
        for index in 0..5 {
            assert_eq!(values(&read(&cluster, index, "k", Level::All, false).await.unwrap()), ["new"]);
            assert_eq!(values(&read(&cluster, index, "k3", Level::All, false).await.unwrap()), [""; 0]);
        }
        cluster.end();
        let_go
    })
}

#[test]
fn purge_drops_hints() {
    assert!(hints_dropped_by_purge(1, None) && hints_dropped_by_purge(2, None));
}

#[test]
fn hints_surviving_purge_are_caught() {
    assert!(!hints_dropped_by_purge(1, Some(Bug::KeepHintsForFormerOwner)));
}

/// Delivers a flushed hint under `Durability::Os`, then cuts power to all owners. Returns whether the write survives.
fn handoff_survives_power_loss(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let (drop_hints, wraps) = hint_dropping(broken);
        let setup = Setup { wraps, durability: Durability::Os, ..Setup::new(seed, 5) };
        let cluster = start_cluster(time, setup, |_, _| {}).await;
        let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
        kill_and_wait(&cluster, &owners).await;
        drop_hints.store(true, Ordering::Relaxed);
        let options = WriteOptions { w: Level::Any, durable: 1, ..WriteOptions::default() };
        cluster.kv(fallbacks[0]).unwrap().put(id("k"), "v".into(), options).await.unwrap();
        drop_hints.store(false, Ordering::Relaxed);
        for at in &owners {
            cluster.start(*at).await.unwrap();
        }
        assert!(
            cluster.until(60 * SECOND, || quorum_hint_count(&cluster) == 0).await,
            "{:?}",
            cluster.health_problems()
        );
        owners.iter().for_each(|at| cluster.crash(*at, CrashKind::PowerCut));
        restart_and_converge(&cluster).await;
        let found = values(&read(&cluster, 0, "k", Level::All, false).await.unwrap());
        cluster.end();
        found == ["v"]
    })
}

#[test]
fn durable_hint_is_flushed_by_receiving_owner() {
    for seed in scenario_seeds(6) {
        assert!(handoff_survives_power_loss(seed, None), "seed {seed}");
    }
}

#[test]
fn deleting_hint_before_owner_flushes_is_caught() {
    let broken = Some(Bug::ReplaySkipsFlush);
    assert!((1..=20).any(|seed| !handoff_survives_power_loss(seed, broken)), "injected bug not caught");
}

/// Turns a fallback with a hinted object into an owner, which then records a key-only hint for the same key and target.
/// Returns whether the second write is delivered without anti-entropy.
fn both_hint_kinds_delivered(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 5) }, |_, _| {}).await;
        let (owners, _) = owners_and_fallbacks(&cluster, "k");
        let (away, up) = (owners[0], owners[1]);
        kill_and_wait(&cluster, &[away]).await;
        put(&cluster, up, "k", "kept", Level::All, None).await.unwrap();
        let holder = (0..5).find(|at| quorum_hints_on(&cluster, *at) > 0).unwrap();
        let others: Vec<usize> = (0..5).filter(|at| *at != away).collect();
        for at in &others {
            steer(&cluster, *at, "hints", WorkerCommand::Pause);
        }
        cluster.start(away).await.unwrap();
        all_up(&cluster).await;
        // Raising N to 5 makes the hint holder an owner.
        let (bucket, node) = (Bucket::new("sloppy").unwrap(), cluster.node(up).unwrap());
        let before = node.bucket(&bucket).unwrap().etag;
        let guard = Precondition { absent: before.is_none(), matches: before };
        let spec: BucketSpec = serde_json::from_value(serde_json::json!({"n": 5})).unwrap();
        node.set_bucket(bucket, spec, guard, 30 * SECOND).await.unwrap();
        assert!(cluster.until(120 * SECOND, || (0..5).all(|at| live(&cluster, at) == 1)).await);
        assert!(owners_and_fallbacks(&cluster, "k").0.len() == 5 && quorum_hints_on(&cluster, holder) > 0);
        kill_and_wait(&cluster, &[away]).await;
        for machine in (0..5).filter(|machine| cluster.node(*machine).is_some()) {
            steer(&cluster, machine, "anti-entropy", WorkerCommand::Pause);
        }
        let options = WriteOptions { w: Level::Two, ..WriteOptions::default() };
        cluster.kv(holder).unwrap().put(id("k"), "noted".into(), options).await.unwrap();
        time.sleep(20 * SECOND).await;
        cluster.start(away).await.unwrap();
        all_up(&cluster).await;
        steer(&cluster, away, "anti-entropy", WorkerCommand::Pause);
        steer(&cluster, holder, "hints", WorkerCommand::Resume);
        assert!(cluster.until(60 * SECOND, || quorum_hints_on(&cluster, holder) == 0).await);
        let options = ReadOptions { r: Level::One, hedge: false, ..ReadOptions::default() };
        let found = values(&cluster.kv(away).unwrap().get(id("k"), options).await.unwrap());
        cluster.end();
        found.contains(&"noted".to_owned())
    })
}

#[test]
fn key_hint_is_delivered_along_with_object_hint() {
    assert!(both_hint_kinds_delivered(1, None) && both_hint_kinds_delivered(2, None));
}

#[test]
fn key_hint_cleared_with_object_hint_is_caught() {
    assert!(!both_hint_kinds_delivered(1, Some(Bug::ReplayOmitsLocalObject)));
}

/// Each of two regions has three owners and one fallback.
#[test]
fn fallbacks_count_only_in_their_own_region() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let region = |index: usize, config: &mut quorate::node::Config| {
                config.node.region = if index < 4 { "eu" } else { "us" }.into();
            };
            let cluster = start_cluster(time, Setup::new(seed, 8), region).await;
            let eu = |at: &&usize| **at < 4;
            let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
            assert_eq!((owners.len(), fallbacks.len()), (6, 1), "only fallbacks in the local region are listed");
            let local: Vec<usize> = owners.iter().filter(eu).copied().collect();
            let instead = (0..4).find(|at| !local.contains(at)).unwrap();
            kill_and_wait(&cluster, &local[..2]).await;
            let wrote = put(&cluster, local[2], "k", "v", Level::LocalQuorum, None).await.unwrap();
            assert_eq!((wrote.counted.answered, wrote.counted.needed, wrote.counted.sloppy), (2, 2, 1));
            let replicas = wrote.explain.unwrap().replicas;
            let used_fallbacks: Vec<usize> = replicas
                .iter()
                .filter(|replica| replica.role == Role::Fallback)
                .map(|replica| machine(&replica.node))
                .collect();
            assert_eq!(used_fallbacks, [instead]);
            let each = put(&cluster, instead, "k", "each", Level::EachQuorum, None).await.unwrap();
            assert_eq!(each.counted.sloppy, 1);
            kill_and_wait(&cluster, &local[2..]).await;
            let short = put(&cluster, instead, "k", "short", Level::LocalQuorum, None).await.unwrap_err();
            assert_eq!((short.code, short.outcome), (ErrorCode::QuorumUnavailable, Outcome::NotApplied));
            for at in local {
                cluster.start(at).await.unwrap();
            }
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            assert!(cluster.until(60 * SECOND, || quorum_hint_count(&cluster) == 0).await);
            let found = read(&cluster, 7, "k", Level::All, false).await.unwrap();
            assert_eq!(values(&found), ["each", "v"]);
            cluster.end();
        });
    }
}
