//! Scrub: corrupt records, index entries and Merkle leaves are found and repaired without client reads.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::repair::Report;
use quorate::kv::WriteOptions;
use quorate::kv::admin::{RepairRequest, WorkerCommand};
use quorate::platform::env::Bug;
use quorate::platform::storage::Keyspace;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId, PartitionId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::time::{self, SimTime};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

/// Starts three nodes with 200 keys, and with periodic anti-entropy and scrub effectively off.
async fn populated_cluster(time: SimTime, setup: Setup) -> Cluster {
    let cluster = Cluster::new(time, setup);
    (0..3).for_each(|at| {
        cluster.configure(at, |config| {
            config.node.repair_interval = 24 * 60 * MINUTE;
            config.node.scrub_interval = 7 * 24 * 60 * MINUTE;
        });
    });
    cluster.start_all().await;
    assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
    for key in 0..200 {
        let id = ObjectId::new(Bucket::new("scrub").unwrap(), Key::new(format!("k{key}")).unwrap());
        let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
        cluster.kv(key % 3).unwrap().put(id, Bytes::from("v".repeat(key)).into(), options).await.unwrap();
    }
    time.sleep(30 * SECOND).await;
    cluster
}

/// Returns all storage keys of a node.
fn stored(cluster: &Cluster, machine: usize) -> Vec<Bytes> {
    cluster.audit(machine).records.into_keys().collect()
}

/// Runs a full scrub on a node and returns its report.
async fn run_scrub(cluster: &Cluster, machine: usize) -> Report {
    let node = cluster.node(machine).unwrap();
    let passes = node.metrics().scrub.passes.get();
    node.steer("scrub", WorkerCommand::Run).unwrap();
    assert!(
        cluster.until(5 * MINUTE, || node.metrics().scrub.passes.get() > passes).await,
        "the operation did not finish"
    );
    node.scrub_report().unwrap()
}

fn is_intact(cluster: &Cluster, machine: usize) -> bool {
    let node = cluster.node(machine).unwrap();
    let readable = |keyspace| {
        let storage = node.replica().storage().clone();
        storage.scan(keyspace, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded).all(|entry| entry.is_ok())
    };
    node.replica().health().is_healthy() && Keyspace::ALL.into_iter().all(readable)
}

fn assert_replicas_consistent(cluster: &Cluster) {
    let audits: Vec<_> = (0..3).map(|at| cluster.audit(at)).collect();
    audits.iter().for_each(|audit| assert_eq!(audit.wrong, [""; 0]));
    assert!(audits.iter().all(|audit| audit.records.len() == 200 && audit.records == audits[0].records));
}

#[test]
fn scrub_finds_corrupt_records_and_recovers_them_from_peers() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = populated_cluster(time, Setup::new(seed, 3)).await;
            let healthy = run_scrub(&cluster, 1).await;
            assert_eq!(
                (healthy.keys, healthy.found, healthy.index, healthy.leaves, healthy.gaps),
                (200, 0, 0, 0, 0),
                "{healthy:?}"
            );
            let keys = stored(&cluster, 1);
            for key in keys.iter().step_by(9) {
                assert!(cluster.damage_entry(1, Keyspace::Objects, key));
            }
            let report = run_scrub(&cluster, 1).await;
            assert_eq!(report.found, keys.len().div_ceil(9) as u64, "{report:?}");
            assert!(
                cluster.until(MINUTE, || is_intact(&cluster, 1)).await,
                "seed {seed}: {:?}",
                cluster.health_problems()
            );
            assert_replicas_consistent(&cluster);
            assert_eq!(cluster.node(1).unwrap().scrub_report().map(|report| report.waiting), Some(0));
            let again = run_scrub(&cluster, 1).await;
            assert_eq!((again.keys, again.found, again.leaves), (200, 0, 0), "{again:?}");
            cluster.end();
        });
    }
}

#[test]
fn scrub_rebuilds_index_and_leaves_and_resyncs_unidentifiable_keys() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = populated_cluster(time, Setup::new(seed, 3)).await;
            let keys = stored(&cluster, 2);
            let storage = cluster.node(2).unwrap().replica().storage().clone();
            let leaves: Vec<Bytes> = storage
                .scan(Keyspace::Merkle, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded)
                .map(|leaf| leaf.unwrap().0)
                // Only a start reads and rewrites the row that marks the census as present.
                .filter(|row| row[..] != *b"\xffv1")
                .collect();
            // First corrupt only index entries, leaves and bucket sizes, which can be rebuilt locally.
            for key in keys.iter().skip(3).step_by(20) {
                assert!(cluster.damage_entry(2, Keyspace::Index, key));
            }
            for leaf in leaves.iter().step_by(17) {
                assert!(cluster.damage_entry(2, Keyspace::Merkle, leaf));
            }
            let report = run_scrub(&cluster, 2).await;
            assert_eq!((report.found, report.gaps, report.index), (0, 0, 10), "{report:?}");
            assert!(report.leaves > 0, "{report:?}");
            assert!(is_intact(&cluster, 2), "the repair must not need peers");
            assert_replicas_consistent(&cluster);

            for key in [&keys[50], &keys[150]] {
                assert!(cluster.damage_entry(2, Keyspace::Index, key));
                assert!(cluster.damage_entry(2, Keyspace::Objects, key));
            }
            let report = run_scrub(&cluster, 2).await;
            assert_eq!(report.gaps, 2, "{report:?}");
            assert!(
                cluster.until(MINUTE, || is_intact(&cluster, 2)).await,
                "seed {seed}: {:?}",
                cluster.health_problems()
            );
            assert_replicas_consistent(&cluster);
            cluster.end();
        });
    }
}

/// A completed resync must not count for corruption that is found later.
#[test]
fn repeated_corruption_triggers_another_resync() {
    sim(8, |time| async move {
        let cluster = populated_cluster(time, Setup::new(8, 3)).await;
        let keys = stored(&cluster, 2);
        let first = PartitionId(u32::from_be_bytes(*keys[50].first_chunk().unwrap()));
        for round in 1..=2 {
            assert!(cluster.damage_entry(2, Keyspace::Index, &keys[50]));
            assert!(cluster.damage_entry(2, Keyspace::Objects, &keys[50]));
            let report = run_scrub(&cluster, 2).await;
            assert_eq!(report.gaps, 1, "round {round}: {report:?}");
            assert!(
                cluster.until(MINUTE, || is_intact(&cluster, 2)).await,
                "round {round}: {:?}",
                cluster.health_problems()
            );
            assert!(cluster.node(2).unwrap().replica().health().is_synced(first));
            assert_replicas_consistent(&cluster);
        }
        cluster.end();
    });
}

#[test]
fn key_corrupt_on_all_replicas_is_dropped_only_by_operator() {
    sim(6, |time| async move {
        let cluster = populated_cluster(time, Setup::new(6, 3)).await;
        let key = stored(&cluster, 0)[100].clone();
        for index in 0..3 {
            assert!(cluster.damage_entry(index, Keyspace::Objects, &key));
        }
        assert_eq!(run_scrub(&cluster, 0).await.found, 1);
        // Recovery requests make the other owners detect their corruption too.
        let quarantined = |machine| cluster.node(machine).unwrap().replica().health().quarantined().len() == 1;
        assert!(cluster.until(MINUTE, || (0..3).all(quarantined)).await);
        assert!(
            !cluster.until(2 * MINUTE, || (0..3).any(|at| is_intact(&cluster, at))).await,
            "an acknowledged key was dropped without operator consent"
        );
        let partition = u32::from_be_bytes(*key.first_chunk().unwrap());
        let request = RepairRequest { partition: Some(partition), accept_data_loss: true, ..RepairRequest::default() };
        // While the recovery worker is paused, the repair drops nothing and reports how to resume it.
        let node = cluster.node(0).unwrap();
        node.steer("mending", WorkerCommand::Pause).unwrap();
        let started = node.begin_repair(request.clone()).unwrap();
        let is_finished = || node.repair_operation(&started.id).unwrap().state == "incomplete";
        assert!(cluster.until(2 * MINUTE, is_finished).await);
        let reason = node.repair_operation(&started.id).unwrap().error.unwrap();
        assert!(reason.starts_with("1 keys of partition") && reason.contains("workers resume mending"), "{reason}");
        node.steer("mending", WorkerCommand::Resume).unwrap();
        let mut abandoned = 0;
        for machine in 0..3 {
            let node = cluster.node(machine).unwrap();
            let started = node.begin_repair(request.clone()).unwrap();
            let ended = || node.repair_operation(&started.id).unwrap().state != "running";
            assert!(cluster.until(2 * MINUTE, ended).await, "the operation did not finish");
            abandoned += node.repair_operation(&started.id).unwrap().repair.unwrap().given_up;
        }
        assert!((1..=3).contains(&abandoned), "{abandoned}");
        assert!(
            cluster.until(MINUTE, || (0..3).all(|at| is_intact(&cluster, at))).await,
            "{:?}",
            cluster.health_problems()
        );
        let audits: Vec<_> = (0..3).map(|at| cluster.audit(at)).collect();
        audits.iter().for_each(|audit| assert_eq!(audit.wrong, [""; 0]));
        assert!(audits.iter().all(|audit| audit.records.len() == 199 && !audit.records.contains_key(&key)));
        cluster.end();
    });
}

#[test]
fn scrub_starts_automatically_and_its_state_survives_restart() {
    sim(5, |time| async move {
        let cluster = populated_cluster(time, Setup::new(5, 3)).await;
        cluster.configure(0, |config| {
            config.node.repair_interval = 24 * 60 * MINUTE;
            config.node.scrub_interval = 10 * MINUTE;
        });
        let key = stored(&cluster, 0)[77].clone();
        cluster.stop(0).await.unwrap();
        cluster.start(0).await.unwrap();
        assert!(cluster.wait_until_healthy(MINUTE).await);
        assert!(cluster.damage_entry(0, Keyspace::Objects, &key));
        assert!(cluster.until(22 * MINUTE, || cluster.node(0).unwrap().metrics().scrub.damaged.get() == 1).await);
        assert!(cluster.until(MINUTE, || is_intact(&cluster, 0)).await);
        // Let the report record that no keys await recovery.
        time.sleep(5 * SECOND).await;
        let before = cluster.node(0).unwrap().scrub_report().unwrap();
        cluster.stop(0).await.unwrap();
        cluster.start(0).await.unwrap();
        assert!(cluster.wait_until_healthy(MINUTE).await);
        let after = cluster.node(0).unwrap().scrub_report().unwrap();
        assert_eq!((after.began, after.found), (before.began, before.found), "the report must survive a restart");
        assert_replicas_consistent(&cluster);
        cluster.end();
    });
}

#[test]
fn frequent_restarts_do_not_postpone_first_scrub() {
    sim(9, |time| async move {
        let cluster = populated_cluster(time, Setup::new(9, 3)).await;
        (0..3).for_each(|at| cluster.configure(at, |config| config.node.scrub_interval = 30 * MINUTE));
        for _ in 0..11 {
            for index in 0..3 {
                cluster.stop(index).await.unwrap();
                cluster.start(index).await.unwrap();
                assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
            }
            time.sleep(3 * MINUTE).await;
        }
        let ended =
            |machine: usize| cluster.node(machine).unwrap().scrub_report().is_some_and(|report| report.ended.is_some());
        assert!((0..3).all(ended), "half an hour has passed");
        cluster.end();
    });
}

/// A pass finishes while the clock is a year ahead, and the clock is then corrected.
#[test]
fn a_clock_that_was_ahead_does_not_put_off_the_next_scrub() {
    sim(10, |time| async move {
        let cluster = populated_cluster(time, Setup::new(10, 3)).await;
        cluster.clock(0).jump(365 * 86_400_000);
        assert!(run_scrub(&cluster, 0).await.ended.is_some());
        cluster.clock(0).correct();
        let passes = || cluster.node(0).unwrap().metrics().scrub.passes.get();
        let before = passes();
        assert!(
            cluster.until(25 * MINUTE, || passes() > before).await,
            "{:?}",
            cluster.node(0).unwrap().scrub_report()
        );
        cluster.end();
    });
}

#[test]
fn a_scrub_that_skips_what_it_cannot_read_is_caught() {
    sim(1, |time| async move {
        let wraps = NodeWrappers { broken: Some(Bug::ScrubIgnoresDamage), ..NodeWrappers::default() };
        let cluster = populated_cluster(time, Setup { wraps, ..Setup::new(1, 3) }).await;
        let key = stored(&cluster, 1)[20].clone();
        assert!(cluster.damage_entry(1, Keyspace::Objects, &key));
        let report = run_scrub(&cluster, 1).await;
        assert_eq!((report.keys, report.found), (200, 0));
        assert!(
            !cluster.until(5 * MINUTE, || is_intact(&cluster, 1)).await,
            "the corruption was repaired without the scrub"
        );
        cluster.end();
    });
}
