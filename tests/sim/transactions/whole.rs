//! Snapshots and purges under load hold or drop each transaction as a whole.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::platform::env::Bug;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::{Bucket, Kv};
use serde_json::json;

use super::{BUCKET, balances, transfer};
use crate::harness::{SECOND, sim};
use crate::snapshots::{await_success, begin, bootstrap, restore_cluster};
use crate::sweep::scenario_seeds;

/// Runs `event` while a client transfers amounts through each node. Returns the number of transfers.
async fn under_load(cluster: &Cluster, event: impl Future<Output = ()>) -> u64 {
    let (time, is_over, done) = (cluster.time(), Cell::new(false), Cell::new(0));
    let client = async |machine: usize| {
        while !is_over.get() {
            let choice = done.get() * 13 + machine as u64;
            let transferred = cluster.kv(machine).unwrap().transact(transfer(choice)).await.is_ok();
            done.set(done.get() + u64::from(transferred));
            time.sleep(SECOND / 100).await;
        }
    };
    let event = async {
        time.sleep(SECOND).await;
        event.await;
        time.sleep(SECOND / 2).await;
        is_over.set(true);
    };
    tokio::join!(join_all((0..cluster.len()).map(client)), Box::pin(event));
    done.get()
}

/// Returns the sum of the balances in a cluster restored from a snapshot whose copies are made at different times.
fn restored_total(seed: u64, stall: Duration, bug: Option<Bug>) -> i64 {
    sim(seed, |time| async move {
        let (cluster, late) = bootstrap(time, Setup::new(seed, 5), bug).await;
        let (node, bucket) = (cluster.node(0).unwrap(), Bucket::new(BUCKET).unwrap());
        node.configure_bucket(bucket, json!({"mode": "linearizable"})).await.unwrap();
        let snapshot = async {
            late.set([cluster.address(1 + seed as usize % 4)]);
            let id = begin(&cluster, 0, "busy");
            time.sleep(stall).await;
            late.set([]);
            await_success(&cluster, 0, &id).await;
        };
        assert!(under_load(&cluster, snapshot).await > 10);
        cluster.kv(1).unwrap().transact(transfer(0)).await.expect("transactions resume");
        let restored = restore_cluster(time, &cluster, "busy", seed + 100).await.unwrap();
        cluster.end();
        restored.kv(0).unwrap().transact(transfer(0)).await.unwrap();
        let found = balances(&*restored.kv(1).unwrap()).await.unwrap();
        assert!(found.iter().any(|balance| balance.abs() > 1), "{found:?}");
        restored.end();
        found.iter().sum()
    })
}

#[test]
fn snapshot_restores_whole_transactions_only_if_they_pause() {
    for seed in scenario_seeds(1) {
        // The longer stall outlasts the pause, so the snapshot starts again.
        for stall in [SECOND, 3 * SECOND] {
            assert_eq!(restored_total(seed, stall, None), 0, "seed {seed}, {stall:?}");
        }
    }
    assert!((0..8).any(|seed| restored_total(seed, SECOND, Some(Bug::CommitDuringSnapshot)) != 0));
}

#[test]
fn purge_leaves_no_part_of_a_transaction() {
    sim(1, |time| async move {
        let world = super::progress::start(time, 1).await;
        for machine in 0..4 {
            let node = world.cluster.node(machine).unwrap();
            let purge = node.purge_bucket(Bucket::new(BUCKET).unwrap(), 5 * SECOND);
            assert!(under_load(&world.cluster, async { drop(purge.await.unwrap()) }).await > 10);
            assert_eq!(balances(&node).await.unwrap().iter().sum::<i64>(), 0);
        }
        world.cluster.end();
    });
}
