//! Cases 3 and 4 of riak_kv#679: hinted handoff to an owner with a corrupt copy, and to a key rewritten after tombstone
//! GC. Cases 1 and 5 are in [`super::scenarios`], case 2 in [`super::sloppy`].

use std::time::Duration;

use quorate::kv::WriteOptions;
use quorate::protocol::causality::decode_object;
use quorate::protocol::quorum::Level;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::gc::{await_collected, start_recorded_cluster, stored};
use crate::injected_bugs::{DiskBug, bad_disk};
use crate::sweep::scenario_seeds;
use crate::{gc, harness};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Hands a hint off to an owner whose copy of the key is corrupt. Returns `Err` with the values if that owner serves a
/// read before it can recover, and otherwise `Ok` with the cluster's final values.
async fn hand_off_to_corrupt_owner(time: SimTime, seed: u64, wraps: NodeWrappers) -> Result<Vec<String>, Vec<String>> {
    let cluster = harness::start_cluster(time, Setup { wraps, ..Setup::new(seed, 5) }, |_, _| {}).await;
    let (owners, fallbacks) = harness::owners_and_fallbacks(&cluster, "k");
    harness::put(&cluster, owners[0], "k", "owned", Level::All, None).await.unwrap();
    harness::kill_and_wait(&cluster, &owners).await;
    harness::put(&cluster, fallbacks[0], "k", "kept", Level::Any, None).await.unwrap();
    assert!(cluster.damage(owners[0], 0).is_some());
    cluster.start(owners[0]).await.unwrap();
    time.sleep(30 * SECOND).await;
    if let Ok(alone) = harness::read(&cluster, owners[0], "k", Level::One, false).await {
        cluster.end();
        return Err(harness::values(&alone));
    }
    harness::restart_and_converge(&cluster).await;
    // If the owner treated the hint as the whole object, this write would supersede the unreadable value.
    harness::put(&cluster, owners[0], "k", "later", Level::All, None).await.unwrap();
    let all = harness::read(&cluster, owners[1], "k", Level::All, false).await.unwrap();
    cluster.end();
    Ok(harness::values(&all))
}

/// Covers riak_kv#679, case 3.
#[test]
fn handoff_does_not_mask_corrupt_copy() {
    for seed in scenario_seeds(4) {
        let read_back = harness::sim(seed, |time| hand_off_to_corrupt_owner(time, seed, NodeWrappers::default()));
        assert_eq!(read_back, Ok(["kept", "later", "owned"].map(str::to_owned).to_vec()), "seed {seed}");
    }
    let injected = bad_disk(DiskBug::CorruptionAsNotFound);
    let read_back = harness::sim(1, |time| hand_off_to_corrupt_owner(time, 1, injected));
    assert_eq!(
        read_back,
        Err(vec!["kept".to_owned()]),
        "treating corruption as not found must hide an acknowledged write"
    );
}

/// Covers riak_kv#679, case 4: a rollback restores a fallback's hinted tombstone after the key was garbage-collected
/// and rewritten.
#[test]
fn rewritten_key_survives_old_hinted_tombstone() {
    for seed in scenario_seeds(3) {
        gc::sim(seed, |time| async move {
            let setup = Setup { linger: Some(5 * SECOND), ..Setup::new(seed, 5) };
            let (cluster, frames) = start_recorded_cluster(time, setup, None).await;
            let owners = owners(&cluster);
            gc::put(&cluster, owners[1], "k", "old").await;
            cluster.crash(owners[0], CrashKind::Killed);
            time.sleep(15 * SECOND).await;
            let all = WriteOptions { w: Level::All, sloppy: true, ..WriteOptions::default() };
            cluster.kv(owners[1]).unwrap().delete(gc::id("k"), all).await.unwrap();
            let quorum_hint_count =
                |machine: usize| cluster.node(machine).map_or(0, |node| node.replica().hints().quorum_counted());
            let holder = (0..5)
                .find(|at| !owners.contains(at) && quorum_hint_count(*at) > 0)
                .expect("a fallback stores the hint");
            cluster.disk(holder, |disk| disk.keep_copy());
            cluster.start(owners[0]).await.unwrap();
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "{:?}", cluster.health_problems());
            assert!(await_collected(&cluster, "k").await, "seed {seed}");
            gc::put(&cluster, owners[2], "k", "new").await;
            cluster.crash(holder, CrashKind::Killed);
            cluster.disk(holder, |disk| disk.roll_back());
            cluster.start(holder).await.unwrap();
            assert!(quorum_hint_count(holder) > 0, "seed {seed}: it has the tombstone again");
            assert!(cluster.wait_until_healthy(2 * MINUTE).await, "{:?}", cluster.health_problems());
            frames.redeliver_all().await;
            time.sleep(2 * MINUTE).await;
            for at in &owners {
                let (_, record) = stored(&cluster, *at, "k").expect("the new value");
                let object = decode_object(record).unwrap();
                let [only] = object.siblings() else { panic!("seed {seed}: {:?}", object.siblings()) };
                assert!(!only.is_tombstone(), "seed {seed}");
            }
            cluster.end();
        });
    }
}

/// Returns the machine indexes of the owners of key `k`.
fn owners(cluster: &Cluster) -> Vec<usize> {
    let owners = cluster.node(0).unwrap().owners(&gc::id("k")).unwrap().owners;
    owners.iter().map(|owner| harness::machine(&owner.node)).collect()
}
