//! Version vector pruning: superseded entries of long-lived keys are removed without resurrecting old values.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate::kv::admin::{Precondition, WorkerCommand};
use quorate::kv::{ErrorCode, ReadOptions, RepairMode, WriteOptions};
use quorate::platform::env::Bug;
use quorate::protocol::causality::decode_object;
use quorate::protocol::quorum::Level;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::gc::{id, sim, start_recorded_cluster, stored};
use crate::harness::machine;
use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Maximum context size after pruning: the live value's entry plus the unused entries that are tolerated.
const MAX_ENTRIES: usize = 5;

async fn read(cluster: &Cluster, machine: usize) -> quorate::kv::ReadAnswer {
    let options = ReadOptions { r: Level::All, repair: Some(RepairMode::Sync), ..ReadOptions::default() };
    cluster.kv(machine).unwrap().get(id("k"), options).await.unwrap()
}

async fn read_values(cluster: &Cluster, machine: usize) -> Vec<Bytes> {
    read(cluster, machine).await.siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes)).collect()
}

/// Reads and overwrites the key, retrying while a restarted node is unavailable.
async fn overwrite(cluster: &Cluster, machine: usize, value: &str, w: Level) {
    let kv = cluster.kv(machine).unwrap();
    for _ in 0..20 {
        if let Ok(seen) = kv.get(id("k"), ReadOptions::default()).await {
            let options = WriteOptions { w, context: Some(seen.context), ..WriteOptions::default() };
            if kv.put(id("k"), value.to_owned().into(), options).await.is_ok() {
                return;
            }
        }
        cluster.time().sleep(SECOND).await;
    }
    unreachable!("{value} could not be written: {:?}", cluster.health_problems());
}

/// Overwrites the key `times` times, crashing the coordinator after each write so that it gets a new actor ID.
async fn overwrite_with_new_actors(cluster: &Cluster, nodes: [usize; 2], times: usize) {
    for round in 0..times {
        let at = nodes[round % 2];
        overwrite(cluster, at, &format!("old {round}"), Level::All).await;
        cluster.crash(at, CrashKind::Killed);
        cluster.start(at).await.unwrap();
        assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
    }
}

/// Returns the largest context size among the key's replicas.
fn entries(cluster: &Cluster) -> usize {
    let context = |at| Some(decode_object(stored(cluster, at, "k")?.1).unwrap().context().len());
    (0..3).filter_map(context).max().unwrap()
}

fn pruned_entries(cluster: &Cluster) -> u64 {
    (0..3).map(|machine| cluster.node(machine).unwrap().metrics().collect.retired.get()).sum()
}

/// Pauses GC until all unused entries are due, because the next round discards the record of those that one has pruned.
async fn prune_in_one_round(cluster: &Cluster, pause: Duration) {
    let control_all =
        |command| (0..3).for_each(|machine| drop(cluster.node(machine).unwrap().steer("collection", command).unwrap()));
    control_all(WorkerCommand::Pause);
    cluster.time().sleep(pause).await;
    control_all(WorkerCommand::Resume);
}

#[test]
fn pruning_shrinks_context_and_late_writes_resurrect_nothing() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let (cluster, frames) =
                start_recorded_cluster(time, Setup { linger: Some(MINUTE), ..Setup::new(seed, 3) }, None).await;
            overwrite_with_new_actors(&cluster, [0, 1], 8).await;
            let (max, early) = (entries(&cluster), read(&cluster, 2).await.context);
            assert!(max > MAX_ENTRIES, "seed {seed}: {max} entries");
            assert!(
                cluster.until(10 * MINUTE, || entries(&cluster) <= MAX_ENTRIES).await,
                "seed {seed}: {}",
                entries(&cluster)
            );
            assert!(pruned_entries(&cluster) >= 3 * (max - MAX_ENTRIES) as u64, "seed {seed}: on each node");
            frames.redeliver_all().await;
            // A context with pruned entries still supersedes the values it covers, and signals no rollback.
            let options = WriteOptions { context: Some(early), w: Level::All, ..WriteOptions::default() };
            cluster.kv(1).unwrap().put(id("k"), "new".to_owned().into(), options).await.unwrap();
            frames.redeliver_all().await;
            time.sleep(3 * MINUTE).await;
            for index in 0..3 {
                assert_eq!(read_values(&cluster, index).await, ["new"], "seed {seed}");
                assert_eq!(
                    cluster.node(index).unwrap().metrics().replica.rollback_proofs.get(),
                    0,
                    "seed {seed}: n{index}"
                );
            }
            let records: BTreeSet<Bytes> = (0..3).filter_map(|at| Some(stored(&cluster, at, "k")?.1)).collect();
            assert_eq!(records.len(), 1, "seed {seed}: all hold the same");
            cluster.end();
        });
    }
}

#[test]
fn session_survives_pruning_with_an_owner_down() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { linger: Some(MINUTE), ..Setup::new(1, 3) }).await;
        overwrite_with_new_actors(&cluster, [0, 1], 8).await;
        let floor = Some(read(&cluster, 2).await.floor);
        prune_in_one_round(&cluster, 5 * MINUTE).await;
        assert!(cluster.until(10 * MINUTE, || entries(&cluster) <= MAX_ENTRIES).await, "{}", entries(&cluster));
        cluster.crash(2, CrashKind::Killed);
        time.sleep(20 * SECOND).await;
        for index in 0..2 {
            let kv = cluster.kv(index).unwrap();
            // Unless the token's entries are known to be pruned, the request would wait for the down owner.
            let seen = kv.get(id("k"), ReadOptions { floor: floor.clone(), ..ReadOptions::default() }).await.unwrap();
            let options = WriteOptions { floor: floor.clone(), context: Some(seen.context), ..WriteOptions::default() };
            kv.put(id("k"), "new".to_owned().into(), options).await.unwrap();
        }
        cluster.end();
    });
}

/// Reads through a fallback with a session token from before pruning. Returns whether it wrongly reports "not found".
async fn fallback_misses_value_after_pruning(time: SimTime, broken: Option<Bug>) -> bool {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let cluster = Cluster::bootstrapped(time, Setup { linger: Some(10 * MINUTE), wraps, ..Setup::new(1, 3) }).await;
    // With N = 2 here, the fallback still owns the partition for other buckets and takes part in its GC.
    let (spec, guard) = (serde_json::from_str(r#"{"n":2}"#).unwrap(), Precondition::default());
    cluster.node(0).unwrap().set_bucket(id("k").bucket, spec, guard, 30 * SECOND).await.unwrap();
    assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
    let owns = cluster.node(0).unwrap().owners(&id("k")).unwrap();
    let owners: Vec<usize> = owns.owners.iter().map(|owner| machine(&owner.node)).collect();
    let other = (0..3).find(|at| !owners.contains(at)).unwrap();
    overwrite_with_new_actors(&cluster, [owners[0], owners[1]], 6).await;
    let floor = Some(read(&cluster, owners[1]).await.floor);
    overwrite_with_new_actors(&cluster, [owners[0], owners[1]], 4).await;
    prune_in_one_round(&cluster, 15 * MINUTE).await;
    assert!(cluster.until(10 * MINUTE, || entries(&cluster) == 1).await, "{}", entries(&cluster));
    cluster.crash(owners[0], CrashKind::Killed);
    time.sleep(20 * SECOND).await;
    let options = ReadOptions { r: Level::One, sloppy: true, floor, ..ReadOptions::default() };
    let result = cluster.kv(other).unwrap().get(id("k"), options).await;
    cluster.end();
    match result {
        Ok(answer) => answer.siblings.is_empty(),
        Err(error) => {
            assert_eq!(error.code, ErrorCode::SessionUnmet, "{error:?}");
            false
        }
    }
}

#[test]
fn fallback_does_not_prune_session_token() {
    sim(1, |time| async move {
        assert!(!fallback_misses_value_after_pruning(time, None).await);
    });
    sim(1, |time| async move {
        assert!(fallback_misses_value_after_pruning(time, Some(Bug::NonOwnerPrunesSessionToken)).await);
    });
}

/// Leaves one owner stale, with hints and anti-entropy off. Returns the values read after pruning is due.
async fn while_an_owner_lags(time: SimTime, broken: Option<Bug>) -> Vec<Bytes> {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let setup = Setup { linger: Some(5 * MINUTE), hints: false, wraps, ..Setup::new(1, 3) };
    let cluster = Cluster::bootstrapped(time, setup).await;
    // The last owner lags, because the first drives GC.
    let owners = cluster.node(0).unwrap().owners(&id("k")).unwrap().owners;
    let [first, second, lags] = [0, 1, 2].map(|index| machine(&owners[index].node));
    overwrite_with_new_actors(&cluster, [first, second], 8).await;
    for machine in 0..3 {
        cluster.node(machine).unwrap().steer("anti-entropy", WorkerCommand::Pause).unwrap();
    }
    time.sleep(20 * SECOND).await;
    overwrite(&cluster, first, "old", Level::All).await;
    let names: Vec<String> = [first, second, lags].iter().map(|at| cluster.address(*at)).collect();
    cluster.net().partition(&[&names[2]], &[&names[0], &names[1]]);
    // Advance the first writer's context entry beyond the dot of "old".
    overwrite(&cluster, first, "newer", Level::Quorum).await;
    overwrite(&cluster, second, "new", Level::Quorum).await;
    time.sleep(10 * SECOND).await;
    cluster.net().heal();
    // An earlier round could leave too few unused entries for a second one.
    prune_in_one_round(&cluster, 6 * MINUTE).await;
    time.sleep(4 * MINUTE).await;
    let read_back = read_values(&cluster, second).await;
    cluster.end();
    read_back
}

#[test]
fn pruning_keeps_entries_that_supersede_stale_replica() {
    sim(1, |time| async move {
        assert_eq!(while_an_owner_lags(time, None).await, ["new"]);
    });
    sim(1, |time| async move {
        let read_back = while_an_owner_lags(time, Some(Bug::PruneUncoveredEntry)).await;
        assert_eq!(read_back.len(), 2, "the injected bug must resurrect the old value: {read_back:?}");
    });
}
