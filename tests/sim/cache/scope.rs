//! The entries of a backed cache that an event makes suspect: no more than necessary, and no fewer.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::time::SimTime;
use serde_json::json;

use super::{BOUND, Topology, World, at_level, id, needs};
use crate::harness::{SECOND, sim};
use crate::relay::{EU, US};
use crate::world::is_message;

const KEYS: usize = 100;

needs! {
    replica_restarts_before_its_announcement: Bug::CacheIgnoresRestart;
    replicas_fall_silent_with_their_announcements: Bug::CacheIgnoresLostContact;
    coordinator_dies_and_only_another_region_has_the_write: Bug::CacheIgnoresLostContact;
    coordinator_falls_silent_and_only_a_fallback_has_the_write: Bug::CacheIgnoresLostContact;
    lost_invalidation_names_its_key: Bug::CacheIgnoresMissedCount;
}

fn keys() -> impl Iterator<Item = String> {
    (1..KEYS).map(|number| number.to_string()).chain(["k".to_owned()])
}

/// Creates a cache in which every node has a copy of each key, with the value `old`.
async fn fill(world: World, store: serde_json::Value) -> World {
    world.configure("store", store).await;
    world.create_cache(json!({"backing": "store", "n": if world.cluster.len() == 4 { 4 } else { 3 }})).await;
    let put = |key: String| world.write(0, id("store", &key), Some("old"), at_level(Level::All));
    join_all(keys().map(put)).await.into_iter().for_each(Result::unwrap);
    world.time.sleep(SECOND).await;
    for machine in 0..world.cluster.len() {
        let values = join_all(keys().map(|key| world.read(machine, id("cache", &key)))).await;
        assert!(values.into_iter().all(|value| value.unwrap() == "old"));
    }
    world
}

async fn filled(time: SimTime, topology: Topology, bug: Option<Bug>, store: serde_json::Value) -> World {
    fill(World::start(time, 1, topology, bug).await, store).await
}

/// Sums the loads and revalidations of the running nodes.
fn checks(world: &World) -> u64 {
    let nodes = (0..world.cluster.len()).filter_map(|machine| world.cluster.node(machine));
    let text: String = nodes.map(|node| node.metrics_text()).collect();
    let names = ["quorate_cache_loads_total ", "quorate_cache_revalidations_total "];
    let values = text.lines().filter_map(|line| names.iter().find_map(|name| line.strip_prefix(name)));
    values.map(|value| value.parse::<u64>().unwrap()).sum()
}

/// Reads these keys through one node, and returns whether any was loaded or checked.
async fn reloads(world: &World, machine: usize, keys: impl Iterator<Item = String>) -> bool {
    let before = checks(world);
    join_all(keys.map(|key| world.read(machine, id("cache", &key))))
        .await
        .into_iter()
        .for_each(|read| drop(read.unwrap()));
    checks(world) > before
}

/// Runs `event` while `reader` reads `keys`, also in the moments after it. Fails if one is loaded or checked.
async fn survives(world: &World, reader: usize, keys: &[String], event: impl Future<Output = ()>) {
    let reads = async {
        loop {
            assert!(!reloads(world, reader, keys.iter().cloned()).await, "reload at {} us", world.time.now());
            world.time.sleep(SECOND / 5).await;
        }
    };
    let event = async {
        event.await;
        world.time.sleep(2 * BOUND).await;
    };
    tokio::select! {
        biased;
        () = event => {}
        () = reads => {}
    }
}

/// Restarts, pauses and cuts off a node, which then stays down.
async fn disturb(world: &World, machine: usize) {
    world.kill(machine);
    world.revive(machine).await;
    world.cluster.pause(machine);
    world.time.sleep(BOUND).await;
    world.cluster.resume(machine);
    world.time.sleep(SECOND).await;
    world.isolate(&[machine]).await;
    world.time.sleep(BOUND).await;
    world.heal();
    world.time.sleep(SECOND).await;
    world.kill(machine);
}

#[test]
fn key_loaded_just_after_its_cache_was_created_is_not_loaded_again() {
    for seed in 1..=4 {
        sim(seed, |time| async move {
            let world = World::start(time, seed, Topology::FourNodes, None).await;
            world.configure("store", json!({})).await;
            let cache = world.cluster.node(0).unwrap().open_bucket("cache").unwrap();
            cache.configure(json!({"role": "cache", "backing": "store", "negative_ttl": "5m"})).await.unwrap();
            assert!(reloads(&world, 0, keys()).await);
            time.sleep(10 * SECOND).await;
            assert!(!reloads(&world, 0, keys()).await);
        });
    }
}

#[test]
fn creating_or_changing_another_bucket_reloads_nothing() {
    sim(1, |time| async move {
        let world = filled(time, Topology::FourNodes, None, json!({})).await;
        let changes = async {
            world.configure("other", json!({"n": 2})).await;
            world.configure("other", json!({"n": 3})).await;
            world.configure("second", json!({"role": "cache"})).await;
        };
        survives(&world, 1, &keys().collect::<Vec<_>>(), Box::pin(changes)).await;
    });
}

#[test]
fn faults_of_a_node_reload_only_the_keys_that_it_replicates() {
    sim(1, |time| async move {
        let world = filled(time, Topology::FourNodes, None, json!({})).await;
        let (related, unrelated): (Vec<_>, Vec<_>) =
            keys().partition(|key| world.owners(&id("store", key)).contains(&3));
        assert!(unrelated.len() > KEYS / 10);
        survives(&world, 0, &unrelated, Box::pin(disturb(&world, 3))).await;
        assert!(reloads(&world, 0, related.into_iter()).await);
    });
}

#[test]
fn faults_in_a_region_that_loads_do_not_read_reload_nothing() {
    for (store, victim) in [(json!({"regions": {"us": 0}}), US[2]), (json!({"r": "local_quorum"}), EU[2])] {
        sim(1, |time| async move {
            let world = filled(time, Topology::TwoRegions, None, store).await;
            survives(&world, US[0], &keys().collect::<Vec<_>>(), Box::pin(disturb(&world, victim))).await;
        });
    }
}

async fn put_hastily(world: &World, machine: usize, w: Level) {
    let options = WriteOptions { timeout: Duration::from_millis(150), ..at_level(w) };
    world.write(machine, id("store", "k"), Some("new"), options).await.unwrap();
}

fn is_cache_notice(body: &RequestBody) -> bool {
    is_message(body, "cache.invalidate") || is_message(body, "cache.status")
}

async fn replica_restarts_before_its_announcement(time: SimTime, bug: Option<Bug>) -> bool {
    let world = filled(time, Topology::FourNodes, bug, json!({"n": 1, "mode": "lww"})).await;
    let [replica, reader, ..] = world.by_ownership("store");
    world.cut(replica, reader);
    put_hastily(&world, replica, Level::Quorum).await;
    world.kill(replica);
    world.heal();
    world.revive(replica).await;
    world.get_after_bound(reader).await == "new"
}

async fn replicas_fall_silent_with_their_announcements(time: SimTime, bug: Option<Bug>) -> bool {
    let world = filled(time, Topology::FourNodes, bug, json!({"mode": "lww"})).await;
    let [replica, .., reader] = world.by_ownership("store");
    world.lose(move |from, to, body| (from == reader || to == reader) && is_cache_notice(body));
    put_hastily(&world, replica, Level::Quorum).await;
    world.get_after_bound(reader).await == "new"
}

async fn coordinator_dies_and_only_another_region_has_the_write(time: SimTime, bug: Option<Bug>) -> bool {
    let world = filled(time, Topology::TwoRegions, bug, json!({"n": 1, "mode": "lww"})).await;
    let replicas = world.owners(&id("store", "k"));
    let [writer, reader] = [EU, US].map(|region| region.into_iter().find(|node| !replicas.contains(node)).unwrap());
    world.lose(move |from, to, body| {
        let is_contact = is_message(body, "cache.status") || matches!(body, RequestBody::Heartbeat(_));
        (EU.contains(&from) && US.contains(&to) && (from == writer || !is_contact))
            || (US.contains(&from) && to == writer)
    });
    put_hastily(&world, writer, Level::LocalQuorum).await;
    world.kill(writer);
    world.get_after_bound(reader).await == "new"
}

async fn coordinator_falls_silent_and_only_a_fallback_has_the_write(time: SimTime, bug: Option<Bug>) -> bool {
    let world = filled(time, Topology::FourNodes, bug, json!({"n": 1, "mode": "lww", "sloppy": true})).await;
    let [replica, reader, _, writer] = world.by_ownership("store");
    let kv = world.cluster.kv(writer).unwrap();
    // A load needs a version that covers the cached one.
    let put = async |value: &'static str, context| {
        let options = WriteOptions { context, sloppy: true, timeout: SECOND / 5, ..WriteOptions::default() };
        kv.put(id("store", "k"), value.into(), options).await.unwrap().context
    };
    let context = kv.get(id("store", "k"), ReadOptions::default()).await.unwrap().context;
    world.kill(replica);
    time.sleep(15 * SECOND).await;
    let context = put("hinted", Some(context)).await;
    assert_eq!(world.get_after_bound(reader).await, "hinted");
    world.lose(move |from, to, body| (from == writer || to == writer) && is_cache_notice(body));
    put("new", context).await;
    world.get_after_bound(reader).await == "new"
}

/// Writes `k` while a node loses its invalidations. Returns whether it gets the value, and whether it reloads others.
async fn lose_invalidation(world: &World) -> (bool, bool) {
    let [replica, .., reader] = world.by_ownership("store");
    world.lose(move |_, to, body| to == reader && is_message(body, "cache.invalidate"));
    put_hastily(world, replica, Level::Quorum).await;
    let is_fresh = world.get_after_bound(reader).await == "new";
    (is_fresh, reloads(world, reader, keys().filter(|key| key != "k")).await)
}

async fn lost_invalidation_names_its_key(time: SimTime, bug: Option<Bug>) -> bool {
    lose_invalidation(&filled(time, Topology::FourNodes, bug, json!({"mode": "lww"})).await).await == (true, false)
}

/// Both owners lose an invalidation, and the second learns of that before the first.
async fn owners_learn_of_a_miss_in_turn(time: SimTime, bug: Option<Bug>, phase: u32) -> bool {
    let world = filled(time, Topology::FourNodes, bug, json!({"n": 1, "mode": "lww"})).await;
    let owners = |bucket, key: &str| world.owners(&id(bucket, key));
    let key = keys().find(|key| !owners("cache", key)[..2].contains(&owners("store", key)[0])).unwrap();
    let replica = owners("store", &key)[0];
    let [first, second, ..] = owners("cache", &key)[..] else { panic!("the cache has four owners") };
    time.sleep(SECOND / 20 * phase).await;
    world.lose(move |from, to, body| {
        let is_between = [from, to].contains(&first) && [from, to].contains(&replica);
        is_message(body, "cache.invalidate") || is_between && is_cache_notice(body)
    });
    let options = WriteOptions { timeout: Duration::from_millis(150), ..WriteOptions::default() };
    let write = world.write(replica, id("store", &key), Some("new"), options);
    // The loss ends before either side counts the other as unreachable.
    let reads = async {
        let until = time.now() + 240_000;
        while time.now() < until {
            world.read(second, id("cache", &key)).await.unwrap();
            time.sleep(SECOND / 200).await;
        }
    };
    tokio::join!(write, reads).0.unwrap();
    world.heal();
    time.sleep(BOUND).await;
    world.read(second, id("cache", &key)).await.unwrap() == "new"
}

#[test]
fn owner_does_not_copy_an_entry_from_before_its_gap() {
    // The write falls into each part of the interval between two statuses.
    let holds = |bug| (0..5).all(|phase| sim(1, |time| Box::pin(owners_learn_of_a_miss_in_turn(time, bug, phase))));
    assert!(holds(None));
    assert!(!holds(Some(Bug::CacheCopiesAfterGap)));
}

#[test]
fn moving_the_replicas_of_the_store_makes_entries_suspect() {
    sim(1, |time| async move {
        let world = filled(time, Topology::FourNodes, None, json!({})).await;
        world.configure("store", json!({"n": 2})).await;
        assert!(reloads(&world, 0, keys()).await);
    });
}
