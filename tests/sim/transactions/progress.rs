//! No lock outlives its coordinator for long, and no client starves.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{Bucket, Level, ObjectId};
use serde_json::json;

use super::{ACCOUNTS, BUCKET, account, balances, request, transfer};
use crate::degraded::{Fault, inject};
use crate::harness::{SECOND, sim};
use crate::world::World;

pub(super) async fn start(time: SimTime, seed: u64) -> World {
    let world = World::of(time, Setup { lag: 0.0, ..Setup::new(seed, 4) }).await;
    world.configure(BUCKET, json!({"mode": "linearizable"})).await;
    world
}

pub(super) fn id(index: u64) -> ObjectId {
    ObjectId::new(Bucket::new(BUCKET).unwrap(), account(index))
}

/// Kills a coordinator at many moments of a transaction on all accounts, and calls `check` right after each.
fn interrupt_transactions(check: impl AsyncFn(&World)) {
    sim(1, |time| async move {
        let world = start(time, 1).await;
        let all =
            || (0..ACCOUNTS).fold(request(), |all, index| all.increment(account(index), [1, -1][index as usize % 2]));
        let timed = async || {
            let began = time.now();
            world.cluster.kv(0).unwrap().transact(all()).await.unwrap();
            Duration::from_micros(time.now() - began)
        };
        timed().await;
        let length = timed().await;
        for eighths in 1..8 {
            let kv = world.cluster.kv(0).unwrap();
            let mut running = kv.transact(all());
            tokio::select! {
                biased;
                _ = &mut running => continue,
                () = time.sleep(length * eighths / 8) => world.kill(0),
            }
            drop(running);
            drop(kv);
            time.sleep(SECOND / 20).await;
            check(&world).await;
            world.revive(0).await;
            time.sleep(3 * SECOND).await;
            timed().await;
        }
        assert!(world.total("quorate_transaction_locks_settled_total") > 0);
        world.cluster.end();
    });
}

#[test]
fn keys_of_a_killed_coordinator_are_usable_within_one_request() {
    interrupt_transactions(async |world| {
        let kv = world.cluster.kv(1).unwrap();
        for index in 0..ACCOUNTS {
            kv.submit(WriteRequest::increment(id(index), 0)).await.unwrap();
        }
        assert_eq!(balances(&*kv).await.unwrap().iter().sum::<i64>(), 0);
    });
}

/// Weak reads ignore locks, so they settle none.
#[test]
fn transaction_of_a_killed_coordinator_ends_although_no_client_uses_its_keys() {
    interrupt_transactions(async |world| {
        world.time.sleep(3 * SECOND).await;
        let (kv, mut sizes) = (world.cluster.kv(1).unwrap(), Vec::new());
        for index in 0..ACCOUNTS {
            let read = kv.get(id(index), ReadOptions { r: Level::One, ..ReadOptions::default() }).await.unwrap();
            let text = String::from_utf8_lossy(&read.siblings[0].value.as_ref().unwrap().bytes).into_owned();
            sizes.push(text.parse::<i64>().unwrap().abs());
        }
        assert!(sizes.iter().all(|size| *size == sizes[0]), "{sizes:?}");
        let settled = world.total("quorate_transaction_locks_settled_total");
        balances(&*kv).await.unwrap();
        assert_eq!(world.total("quorate_transaction_locks_settled_total"), settled, "a lock was left");
    });
}

#[test]
fn first_transaction_runs_while_a_member_is_down() {
    sim(1, |time| async move {
        let world = start(time, 1).await;
        world.kill(3);
        time.sleep(3 * SECOND).await;
        world.cluster.kv(0).unwrap().transact(transfer(0)).await.unwrap();
        world.cluster.end();
    });
}

#[test]
fn no_client_starves_on_hot_keys_even_beside_a_sick_node() {
    for fault in [None, Some(Fault::HungDisk), Some(Fault::Stutter)] {
        sim(1, |time| async move {
            let world = &start(time, 1).await;
            world.cluster.kv(0).unwrap().transact(transfer(0)).await.unwrap();
            let client = async |client: u64| {
                time.sleep(2 * SECOND).await;
                let kv = world.cluster.kv(client as usize % 3).unwrap();
                for round in 0..10 {
                    let options = WriteOptions::default();
                    let failure = match client % 4 {
                        0 => kv.submit(WriteRequest::increment(id(round), 0).with_options(options)).await.err(),
                        1 => balances(&*kv).await.err(),
                        _ => kv.transact(transfer(client * 31 + round * 7)).await.err(),
                    };
                    assert_eq!(failure, None, "{fault:?}: client {client}, round {round}");
                }
            };
            let sick = async {
                if let Some(fault) = fault {
                    inject(world, fault, 3, 10 * SECOND).await;
                }
            };
            tokio::join!(join_all((0..12).map(client)), sick);
            assert!(world.total("quorate_transaction_lock_waits_total") > 0);
            world.cluster.end();
        });
    }
}
