//! Anti-entropy: replicas converge without reads, equal replicas exchange only Merkle roots, and expiry causes no
//! repairs.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::repair::{Repaired, Scope};
use quorate::kv::admin::{RepairRequest, RepairView, WorkerCommand};
use quorate::kv::{ErrorCode, Lifetime, ReadOptions, RepairMode, WriteOptions};
use quorate::platform::env::Bug;
use quorate::platform::metrics::RepairMetrics;
use quorate::platform::storage::Durability;
use quorate::platform::transport::messages::ReplyBody;
use quorate::platform::transport::messages::merkle::RootsCompared;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId, PartitionId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::reply_rewriting::rewrite_replies;
use crate::sweep::{quick_or_full, scenario_seeds};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("repair").unwrap(), Key::new(key.to_owned()).unwrap())
}

async fn put(cluster: &Cluster, machine: usize, key: &str, text: &str, ttl: Lifetime) {
    let options = WriteOptions { w: Level::Count(2), ttl, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id(key), Bytes::from(text.to_owned()).into(), options).await.unwrap();
}

async fn delete(cluster: &Cluster, machine: usize, key: &str) {
    let kv = cluster.kv(machine).unwrap();
    let seen = kv.get(id(key), ReadOptions { repair: Some(RepairMode::Off), ..ReadOptions::default() }).await.unwrap();
    let options = WriteOptions { w: Level::Count(2), context: Some(seen.context), ..WriteOptions::default() };
    kv.delete(id(key), options).await.unwrap();
}

fn are_equal(cluster: &Cluster) -> bool {
    let audits: Vec<_> = (0..cluster.len()).map(|at| cluster.audit(at)).collect();
    audits.iter().for_each(|audit| assert_eq!(audit.wrong, [""; 0]));
    audits.iter().all(|audit| audit.records == audits[0].records)
}

fn sum(cluster: &Cluster, select: impl Fn(&RepairMetrics) -> u64) -> u64 {
    (0..cluster.len()).filter_map(|machine| cluster.node(machine)).map(|node| select(&node.metrics().repair)).sum()
}

/// Writes 200 keys to three nodes, then updates 40, deletes 10 and adds 20 while n2 is down.
async fn diverged_cluster(time: SimTime, setup: Setup) -> Cluster {
    let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..setup }).await;
    for key in 0..200 {
        put(&cluster, key % 3, &format!("k{key}"), "before", Lifetime::Unsaid).await;
    }
    time.sleep(SECOND).await;
    cluster.crash(2, CrashKind::Killed);
    time.sleep(6 * SECOND).await;
    for key in 0..40 {
        put(&cluster, key % 2, &format!("k{key}"), "after", Lifetime::Unsaid).await;
    }
    for key in 40..50 {
        delete(&cluster, key % 2, &format!("k{key}")).await;
    }
    for key in 200..220 {
        put(&cluster, key % 2, &format!("k{key}"), "new", Lifetime::Unsaid).await;
    }
    // Let pending writes to n2 time out.
    time.sleep(10 * SECOND).await;
    cluster.start(2).await.unwrap();
    assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
    cluster
}

#[test]
fn stale_replica_converges_without_reads() {
    for seed in 1..=quick_or_full(2, 6) {
        sim(seed, |time| async move {
            let durability = if seed % 2 == 0 { Durability::Os } else { Durability::Flush };
            let cluster = diverged_cluster(time, Setup { durability, ..Setup::new(seed, 3) }).await;
            assert!(!are_equal(&cluster), "n2 missed something");
            assert!(cluster.until(2 * MINUTE, || are_equal(&cluster)).await, "seed {seed}: replicas still differ");
            let repaired = sum(&cluster, |repair| repair.repaired.get());
            // Both peers may repair the same key, so it can count twice.
            assert!((70..=140).contains(&repaired), "seed {seed}: {repaired} keys of 70");
            time.sleep(2 * MINUTE).await;
            let (before, rounds) =
                (sum(&cluster, |repair| repair.differed.get()), sum(&cluster, |repair| repair.rounds.get()));
            time.sleep(2 * MINUTE).await;
            assert_eq!(sum(&cluster, |repair| repair.differed.get()), before, "in sync nothing differs");
            assert!(sum(&cluster, |repair| repair.rounds.get()) > rounds, "anti-entropy must keep running");
            assert_eq!(sum(&cluster, |repair| repair.failures.get()), 0);
            cluster.end();
        });
    }
}

#[test]
fn comparison_after_a_restart_covers_the_last_missed_write() {
    for seed in 1..=8 {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(seed, 3) }).await;
            for machine in 0..3 {
                cluster.configure(machine, |config| config.node.repair_interval = 60 * MINUTE);
                cluster.crash(machine, CrashKind::Killed);
                cluster.start(machine).await.unwrap();
            }
            time.sleep(3 * MINUTE).await;
            cluster.crash(2, CrashKind::Killed);
            time.sleep(10 * SECOND).await;
            put(&cluster, 0, "k", "missed", Lifetime::Unsaid).await;
            time.sleep(SECOND).await;
            cluster.start(2).await.unwrap();
            time.sleep(5 * SECOND).await;
            assert!(!are_equal(&cluster), "seed {seed}: n2 needs no repair");
            assert!(cluster.until(3 * MINUTE, || are_equal(&cluster)).await, "seed {seed}: replicas still differ");
            cluster.end();
        });
    }
}

#[test]
fn a_paused_worker_compares_nothing_until_it_is_resumed() {
    sim(7, |time| async move {
        let cluster = diverged_cluster(time, Setup::new(7, 3)).await;
        let control_all = |command| {
            (0..3).for_each(|machine| drop(cluster.node(machine).unwrap().steer("anti-entropy", command).unwrap()))
        };
        control_all(WorkerCommand::Pause);
        // A running pass stops at its next safe point.
        time.sleep(20 * SECOND).await;
        let rounds = sum(&cluster, |repair| repair.compared.get());
        time.sleep(3 * MINUTE).await;
        assert!(!are_equal(&cluster), "replicas converged while anti-entropy was paused");
        assert_eq!(sum(&cluster, |repair| repair.compared.get()), rounds);
        control_all(WorkerCommand::Resume);
        assert!(cluster.until(2 * MINUTE, || are_equal(&cluster)).await, "replicas still differ");
        cluster.end();
    });
}

#[test]
fn dry_run_reports_differences_without_repairing() {
    sim(1, |time| async move {
        // Disable replay rather than hints, because dropped hints would trigger anti-entropy.
        let wraps = NodeWrappers { broken: Some(Bug::SkipHintReplay), ..NodeWrappers::default() };
        let setup = Setup { wraps, ..Setup::new(1, 3) };
        let cluster = Cluster::new(time, setup);
        // Suppress periodic anti-entropy.
        (0..3).for_each(|at| cluster.configure(at, |config| config.node.repair_interval = 24 * 60 * MINUTE));
        cluster.start_all().await;
        assert!(cluster.wait_until_healthy(MINUTE).await);
        for key in 0..50 {
            put(&cluster, 0, &format!("k{key}"), "before", Lifetime::Unsaid).await;
        }
        time.sleep(MINUTE).await;
        cluster.crash(2, CrashKind::Killed);
        time.sleep(6 * SECOND).await;
        for key in 0..7 {
            put(&cluster, 0, &format!("k{key}"), "after", Lifetime::Unsaid).await;
        }
        let fresh = cluster.node(0).unwrap();
        cluster.start(2).await.unwrap();
        assert!(cluster.wait_until_healthy(MINUTE).await);
        let dry = Scope { dry_run: true, ..Scope::default() };
        time.sleep(30 * SECOND).await;
        // The one pass after n2's restart skipped these writes as too recent.
        let report = fresh.repair(dry.clone()).await;
        assert_eq!((report.keys, report.repaired, report.bytes, report.unfinished), (7, 0, 0, 0), "{report:?}");
        assert_eq!(fresh.repair(dry.clone()).await, report, "it changed nothing");
        let partition = cluster.node(1).unwrap().owners(&id("k0")).unwrap().partition;
        let one = Scope { partition: Some(PartitionId(partition)), ..Scope::default() };
        let done = fresh.repair(one).await;
        assert!((1..7).contains(&done.repaired) && done.keys == done.repaired, "{done:?}");
        let rest = fresh.repair(Scope::default()).await;
        assert_eq!(rest.repaired + done.repaired, 7, "{rest:?}");
        let Repaired { keys, differed, unfinished, .. } = fresh.repair(dry).await;
        assert_eq!((keys, unfinished), (0, 0));
        assert_eq!(differed, 0);
        assert!(are_equal(&cluster));
        cluster.end();
    });
}

/// Runs a repair on every node and sums the results.
async fn repair_on_all_nodes(cluster: &Cluster, request: &RepairRequest) -> RepairView {
    let mut all = RepairView::default();
    for machine in 0..cluster.len() {
        let node = cluster.node(machine).unwrap();
        let started = node.begin_repair(request.clone()).unwrap();
        let ended = || node.repair_operation(&started.id).unwrap().state != "running";
        assert!(cluster.until(5 * MINUTE, ended).await, "the operation did not finish");
        let operation = node.repair_operation(&started.id).unwrap();
        assert_eq!((operation.state.as_str(), operation.done), ("done", operation.total), "{operation:?}");
        let repair = operation.repair.unwrap();
        assert_eq!(repair.compared, operation.total);
        all.compared += repair.compared;
        all.keys += repair.keys;
        all.repaired += repair.repaired;
        all.bytes += repair.bytes;
    }
    all
}

#[test]
fn manual_repair_reports_progress_and_respects_bucket_scope() {
    sim(2, |time| async move {
        let cluster = Cluster::new(time, Setup::new(2, 3));
        // Suppress periodic anti-entropy.
        (0..3).for_each(|at| cluster.configure(at, |config| config.node.repair_interval = 24 * 60 * MINUTE));
        cluster.start_all().await;
        assert!(cluster.wait_until_healthy(MINUTE).await);
        for (bucket, keys) in [("repair", 5), ("other", 4)] {
            for key in 0..keys {
                let id = ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(format!("k{key}")).unwrap());
                let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
                cluster.kv(key % 3).unwrap().put(id, Bytes::from("new").into(), options).await.unwrap();
            }
        }
        time.sleep(MINUTE).await;
        // Make the replica lose its data silently.
        let lost = cluster.node(2).unwrap();
        lost.replica().upkeep().renew_ownership_ids((0..16).map(PartitionId).collect()).await.unwrap();
        for partition in (0..16).map(PartitionId) {
            lost.replica().upkeep().forget(partition, std::sync::Arc::new(|_: &Bucket| true)).await.unwrap();
        }
        let dry = RepairRequest { dry_run: true, once: true, ..RepairRequest::default() };
        let all = repair_on_all_nodes(&cluster, &dry).await;
        assert_eq!((all.compared, all.keys, all.repaired, all.bytes), (3 * 16, 2 * 9, 0, 0), "n2 differs from both");
        let other = RepairRequest { bucket: Some("other".into()), once: true, ..RepairRequest::default() };
        let done = repair_on_all_nodes(&cluster, &other).await;
        assert!(done.repaired >= 4 && done.keys >= 4 && done.bytes > 0, "{done:?}");
        let left = repair_on_all_nodes(&cluster, &dry).await;
        assert_eq!(left.keys, 2 * 5, "the other bucket alone was repaired");
        repair_on_all_nodes(&cluster, &RepairRequest::default()).await;
        assert_eq!(repair_on_all_nodes(&cluster, &dry).await.keys, 0);
        assert!(are_equal(&cluster));

        let node = cluster.node(0).unwrap();
        let to_error = |request: RepairRequest| node.begin_repair(request).unwrap_err();
        let bucket = to_error(RepairRequest { bucket: Some("a/b".into()), ..RepairRequest::default() });
        let partition = to_error(RepairRequest { partition: Some(16), ..RepairRequest::default() });
        let loss = to_error(RepairRequest { accept_data_loss: true, ..RepairRequest::default() });
        for (invalid, expected) in [(bucket, "bucket"), (partition, "0 to 15, got 16"), (loss, "requires a partition")]
        {
            assert!(invalid.code == ErrorCode::BadParameter && invalid.detail.contains(expected), "{invalid:?}");
        }
        assert_eq!(node.repair_operation("repair-0").unwrap_err().code, ErrorCode::NotKnown);
        node.steer("anti-entropy", WorkerCommand::Pause).unwrap();
        let paused = to_error(RepairRequest::default());
        assert!(paused.code == ErrorCode::Paused && paused.detail.contains("workers resume anti-entropy"), "{paused}");
        node.steer("anti-entropy", WorkerCommand::Resume).unwrap();
        cluster.crash(2, CrashKind::Killed);
        time.sleep(6 * SECOND).await;
        let started = node.begin_repair(RepairRequest::default()).unwrap();
        assert!(cluster.until(5 * MINUTE, || node.repair_operation(&started.id).unwrap().state == "incomplete").await);
        assert!(node.repair_operation(&started.id).unwrap().error.unwrap().starts_with("16 replica pairs could not"));
        cluster.end();
    });
}

/// Owners drop expired values independently for hours, while anti-entropy runs four times a minute.
#[test]
fn expiry_causes_no_repairs() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let ttl_spread = quick_or_full(300, 7000);
            for step in 0..400_u64 {
                let ttl = Lifetime::For(Duration::from_secs(30 + (step * 37) % ttl_spread));
                put(&cluster, (step % 3) as usize, &format!("k{step}"), "v", ttl).await;
                time.sleep(SECOND / 2).await;
            }
            time.sleep(Duration::from_secs(ttl_spread) + 130 * MINUTE).await;
            let compared = sum(&cluster, |repair| repair.compared.get());
            assert!(compared > 1000, "{compared}");
            assert_eq!(
                sum(&cluster, |repair| repair.repaired.get()),
                0,
                "seed {seed}: expiry looked like a difference"
            );
            assert!((0..3).all(|at| cluster.audit(at).records.is_empty()), "everything has expired");
            cluster.end();
        });
    }
}

/// Makes every peer report that all Merkle roots match.
fn hide_root_differences() -> NodeWrappers {
    rewrite_replies(|_, reply| {
        if let Some(ReplyBody::RootsCompared(compared)) = &mut reply.tell {
            *compared = RootsCompared::default();
        }
    })
}

#[test]
fn anti_entropy_ignoring_differences_is_caught() {
    sim(1, |time| async move {
        let cluster = diverged_cluster(time, Setup { wraps: hide_root_differences(), ..Setup::new(1, 3) }).await;
        time.sleep(2 * MINUTE).await;
        assert!(!are_equal(&cluster), "replicas converged without anti-entropy");
        assert!(sum(&cluster, |repair| repair.compared.get()) > 0);
        cluster.end();
    });
}
