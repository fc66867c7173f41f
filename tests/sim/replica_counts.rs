//! An empty bucket gets other replica counts without a member that is down, and no write is lost or missed.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use quorate::kv::admin::{Precondition, PurgeOptions};
use quorate::kv::{Error, ErrorCode, ReadOptions, WriteOptions};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::Bucket;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use serde_json::{Value, json};

use crate::down_members::{admit, complete, start};
use crate::harness::{SECOND, kill_and_wait, sim, values};
use crate::sweep::scenario_seeds;
use crate::world::{World, id, is_message, needs};

const BUCKET: &str = "orders";
const MEMBERS: usize = 6;
const DOWN: usize = 5;

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|key| format!("k{key}"))
}

async fn six_members(time: SimTime, seed: u64) -> World {
    start(time, Setup { partitions: 64, ..Setup::new(seed, MEMBERS) }).await
}

async fn set(world: &World, settings: &Value) -> Result<(), Error> {
    let node = world.cluster.node(0).unwrap();
    let guard = Precondition { matches: node.bucket(&bucket()).unwrap().etag, absent: false };
    node.set_bucket(bucket(), serde_json::from_value(settings.clone()).unwrap(), guard, 10 * SECOND).await.map(drop)
}

async fn delete_bucket(world: &World) {
    let node = world.cluster.node(0).unwrap();
    // With one replica, the down member is a quorum.
    let options =
        PurgeOptions::default().delete_settings(true).ignore_unreachable(node.bucket(&bucket()).unwrap().n == 1);
    node.purge_bucket_with(bucket(), options, Precondition::default(), 10 * SECOND).await.unwrap();
}

async fn put(world: &World, machine: usize, key: &str, w: Level) -> Result<(), Error> {
    let options = WriteOptions { w, ..WriteOptions::default() };
    world.cluster.kv(machine).unwrap().put(id(BUCKET, key), "v".into(), options).await.map(drop)
}

async fn read(world: &World, machine: usize, key: &str) -> Result<Vec<String>, Error> {
    let options = ReadOptions { r: Level::Quorum, ..ReadOptions::default() };
    world.cluster.kv(machine).unwrap().get(id(BUCKET, key), options).await.map(|answer| values(&answer))
}

fn is_changing(world: &World) -> bool {
    world.cluster.node(0).unwrap().layouts().snapshot().unwrap().chain.live().len() > 1
}

/// Starts the down member, which must not take itself for rolled back or outdated.
async fn bring_back(world: &World) {
    let cluster = &world.cluster;
    cluster.start(DOWN).await.unwrap();
    let version = |machine| cluster.node(machine).unwrap().layouts().newest().map(|layout| layout.version());
    assert!(cluster.until(60 * SECOND, || version(DOWN) == version(0)).await);
    assert!(cluster.wait_until_healthy(120 * SECOND).await, "{:?}", cluster.health_problems());
    assert_eq!(cluster.node(DOWN).unwrap().metrics().replica.rollback_proofs.get(), 0);
}

#[test]
fn bucket_of_every_kind_is_created_and_deleted_without_the_down_member() {
    let kinds = [
        json!({}),
        json!({"mode": "lww"}),
        json!({"mode": "linearizable"}),
        json!({"mode": "counter"}),
        json!({"group_by": "/"}),
        json!({"role": "cache"}),
    ];
    for seed in scenario_seeds(2) {
        let kinds = kinds.clone();
        sim(seed, |time| async move {
            let world = six_members(time, seed).await;
            kill_and_wait(&world.cluster, &[DOWN]).await;
            let region = world.cluster.node(0).unwrap().layouts().newest().unwrap().members()[0].region.clone();
            for kind in kinds {
                for (name, count) in [("n", json!(1)), ("n", json!(5)), ("regions", json!({&region: 4}))] {
                    let mut settings = kind.clone();
                    settings[name] = count;
                    set(&world, &settings).await.unwrap();
                    complete(&world, MEMBERS).await;
                    delete_bucket(&world).await;
                    complete(&world, MEMBERS).await;
                }
            }
            bring_back(&world).await;
            world.cluster.end();
        });
    }
}

#[test]
fn member_that_gained_a_bucket_while_down_returns_after_a_join() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let world = six_members(time, seed).await;
            kill_and_wait(&world.cluster, &[DOWN]).await;
            set(&world, &json!({"n": 5})).await.unwrap();
            complete(&world, MEMBERS).await;
            for key in keys() {
                put(&world, 0, &key, Level::Quorum).await.unwrap();
            }
            admit(&world).await;
            complete(&world, MEMBERS + 1).await;
            bring_back(&world).await;
            for key in keys() {
                assert_eq!(read(&world, DOWN, &key).await.unwrap(), ["v"], "seed {seed}: {key}");
            }
            world.cluster.end();
        });
    }
}

#[test]
fn healthy_cluster_keeps_its_layout_format() {
    sim(1, |time| async move {
        let world = six_members(time, 1).await;
        let format = || world.cluster.node(0).unwrap().layouts().newest().unwrap().encode()[0];
        let before = format();
        set(&world, &json!({"n": 5})).await.unwrap();
        complete(&world, MEMBERS).await;
        delete_bucket(&world).await;
        assert_eq!(format(), before);
        world.cluster.end();
    });
}

/// With only tombstones, the down member's values would outvote the new, empty replicas.
#[test]
fn name_with_values_or_tombstones_is_copied() {
    for is_deleted in [false, true] {
        sim(1, |time| async move {
            let world = six_members(time, 1).await;
            for key in keys() {
                put(&world, 0, &key, Level::All).await.unwrap();
            }
            kill_and_wait(&world.cluster, &[DOWN]).await;
            for key in keys().filter(|_| is_deleted) {
                world.cluster.kv(0).unwrap().delete(id(BUCKET, &key), WriteOptions::default()).await.unwrap();
            }
            set(&world, &json!({"n": 5})).await.unwrap();
            assert!(!world.cluster.until(20 * SECOND, || !is_changing(&world)).await);
            bring_back(&world).await;
            for key in keys() {
                assert_eq!(read(&world, DOWN, &key).await.unwrap().is_empty(), is_deleted, "{key}");
            }
            world.cluster.end();
        });
    }
}

#[test]
fn quorum_read_sees_a_write_that_raced_with_the_creation() {
    for seed in scenario_seeds(2) {
        for step in 0..12 {
            sim(seed, |time| async move {
                let world = six_members(time, seed).await;
                kill_and_wait(&world.cluster, &[DOWN]).await;
                let settings = json!({"n": 5});
                let write = async {
                    time.sleep(SECOND / 2000 * step).await;
                    put(&world, 1, "k", Level::Quorum).await
                };
                let (created, written) = tokio::join!(biased; set(&world, &settings), write);
                created.unwrap();
                for machine in (0..DOWN).filter(|_| written.is_ok()) {
                    assert_eq!(read(&world, machine, "k").await.unwrap(), ["v"], "seed {seed}, step {step}");
                }
                world.cluster.end();
            });
        }
    }
}

/// Cuts off one owner of a key before the change, and another once it has confirmed that the bucket is empty.
async fn old_replicas_do_not_report_a_new_key_as_missing(time: SimTime, broken: Option<Bug>) -> bool {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let world = start(time, Setup { wraps, partitions: 64, ..Setup::new(1, MEMBERS) }).await;
    let owners = |key: &str| world.owners(&id(BUCKET, key));
    let key = keys().find(|key| owners(key).contains(&DOWN) && !owners(key).contains(&0)).unwrap();
    let late = owners(&key).into_iter().find(|owner| *owner != DOWN).unwrap();

    let has_confirmed = AtomicBool::new(false);
    world.lose(move |from, to, body| {
        let is_cut = has_confirmed.fetch_or(to == late && is_message(body, "buckets.fence"), SeqCst);
        let is_outside = |machine| machine == DOWN || is_cut && machine == late;
        is_outside(from) != is_outside(to)
    });
    time.sleep(20 * SECOND).await;
    set(&world, &json!({"n": 5})).await.unwrap();
    time.sleep(30 * SECOND).await;
    put(&world, 0, &key, Level::Quorum).await.unwrap();

    let mut is_refused = true;
    for machine in [late, DOWN] {
        is_refused &= read(&world, machine, &key).await.is_err();
    }
    world.heal();
    time.sleep(30 * SECOND).await;
    assert_eq!(read(&world, late, &key).await.unwrap(), ["v"]);
    is_refused
}

needs! {
    old_replicas_do_not_report_a_new_key_as_missing: Bug::IgnoreFence;
}

#[test]
fn write_that_only_the_down_member_has_survives() {
    for n in [1, 5] {
        sim(1, |time| async move {
            let world = six_members(time, 1).await;
            let cluster = &world.cluster;
            let owners = |key: &str| cluster.node(0).unwrap().owners(&id(BUCKET, key)).unwrap().owners;
            let key = keys().find(|key| owners(key)[1..].iter().any(|owner| owner.node == "n5")).unwrap();
            let others: Vec<String> = (0..DOWN).map(|machine| cluster.address(machine)).collect();
            cluster.net().partition(&[&cluster.address(DOWN)], &Vec::from_iter(others.iter().map(String::as_str)));
            put(&world, DOWN, &key, Level::One).await.unwrap();
            kill_and_wait(cluster, &[DOWN]).await;
            cluster.net().heal();
            set(&world, &json!({"n": n})).await.unwrap();
            complete(&world, MEMBERS).await;
            bring_back(&world).await;
            time.sleep(60 * SECOND).await;
            let options = ReadOptions { r: Level::All, ..ReadOptions::default() };
            assert_eq!(values(&cluster.kv(0).unwrap().get(id(BUCKET, &key), options).await.unwrap()), ["v"]);
            cluster.end();
        });
    }
}

#[test]
fn creation_during_a_join_fails_instead_of_blocking_it() {
    sim(1, |time| async move {
        let world = six_members(time, 1).await;
        kill_and_wait(&world.cluster, &[DOWN]).await;
        let joiner = world.cluster.add_machine(None);
        world.cluster.start(joiner).await.unwrap();
        world.lose(|_, _, request| matches!(request, RequestBody::Fetch(_)));
        assert!(world.cluster.until(30 * SECOND, || is_changing(&world)).await);
        time.sleep(5 * SECOND).await;
        let error = set(&world, &json!({"n": 5})).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::LayoutRefused);
        assert!(error.detail.contains("partitions are moving") && error.detail.contains("n5"), "{error}");
        world.heal();
        complete(&world, MEMBERS + 1).await;
        set(&world, &json!({"n": 5})).await.unwrap();
        complete(&world, MEMBERS + 1).await;
        world.cluster.end();
    });
}
