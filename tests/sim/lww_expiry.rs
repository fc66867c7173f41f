//! In an `lww` bucket, an expiring value replaces one that its coordinator never saw (I-EXPIRE).

use std::time::Duration;

use quorate::kv::Lifetime;
use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::{Kv as _, Level};
use serde_json::json;

use crate::harness::{SECOND, kill_and_wait, sim};
use crate::world::{World, id};

const BUCKET: &str = "sessions";
const MINUTE: Duration = Duration::from_secs(60);

async fn start(time: SimTime, broken: Option<Bug>) -> World {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let setup = Setup { wraps, hints: false, linger: Some(10 * SECOND), ..Setup::new(1, 3) };
    let world = World::of(time, setup).await;
    world.configure(BUCKET, json!({"mode": "lww"})).await;
    world
}

async fn put_expiring(world: &World, bucket: &str) {
    let options = WriteOptions { ttl: Lifetime::For(MINUTE), ..WriteOptions::default() };
    world.cluster.kv(0).unwrap().put(id(bucket, "k"), "new".into(), options).await.unwrap();
}

/// Moves the clocks past the hour in which the values expire, and lets the workers run.
async fn pass_hours(world: &World) {
    (0..3).for_each(|machine| world.cluster.clock(machine).jump(3 * 3_600_000));
    world.time.sleep(5 * MINUTE).await;
}

fn records(world: &World, machine: usize) -> usize {
    world.cluster.audit(machine).records.len()
}

/// Reads the key as soon as the node has a quorum.
async fn first_read(world: &World, machine: usize) -> String {
    for _ in 0..500 {
        match world.read(machine, id(BUCKET, "k")).await {
            Ok(value) => return value,
            Err(_) => world.time.sleep(SECOND / 100).await,
        }
    }
    panic!("n{machine} has no quorum");
}

/// Returns what quorum reads give once the only replica of the older value is back.
async fn reads_after_expiry(time: SimTime, broken: Option<Bug>) -> Vec<String> {
    let world = start(time, broken).await;
    world.isolate(&[2]).await;
    let options = WriteOptions { w: Level::One, ..WriteOptions::default() };
    world.cluster.kv(2).unwrap().put(id(BUCKET, "k"), "old".into(), options).await.unwrap();
    kill_and_wait(&world.cluster, &[2]).await;
    world.heal();
    put_expiring(&world, BUCKET).await;
    pass_hours(&world).await;
    world.revive(2).await;
    let mut reads = Vec::new();
    for wait in [Duration::ZERO, 5 * MINUTE] {
        time.sleep(wait).await;
        for machine in [2, 0, 1] {
            reads.push(first_read(&world, machine).await);
        }
    }
    reads
}

#[test]
fn older_value_does_not_return_after_the_newer_one_expires() {
    assert_eq!(sim(1, |time| reads_after_expiry(time, None)), [""; 6]);
    assert!(sim(1, |time| reads_after_expiry(time, Some(Bug::ExpireLwwAlone))).contains(&"old".to_owned()));
}

#[test]
fn down_owner_delays_the_removal_of_expired_values() {
    sim(1, |time| async move {
        let world = start(time, None).await;
        kill_and_wait(&world.cluster, &[2]).await;
        put_expiring(&world, BUCKET).await;
        put_expiring(&world, "siblings").await;
        pass_hours(&world).await;
        assert_eq!([records(&world, 0), records(&world, 1)], [2, 2]);
        world.revive(2).await;
        time.sleep(5 * MINUTE).await;
        assert_eq!([0, 1, 2].map(|machine| records(&world, machine)), [0; 3]);
    });
}
