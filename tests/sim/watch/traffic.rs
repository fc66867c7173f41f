//! The peer calls and notifications that watchers cause, and their progress while polls are filtered and batched.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::changes::{Until, WatchKv as _};
use quorate::options::ReadOptions;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{Key, Level};
use serde_json::json;

use super::{BOUND, FOREVER, PROMPT, cached, four_nodes, key, near_cache, node, put, store, value_after};
use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;
use crate::world::{World, id, is_message};

const MILLISECOND: Duration = Duration::from_millis(1);
/// Time over which calls are counted.
const WINDOW: Duration = Duration::from_secs(2);

async fn cluster(time: SimTime, nodes: usize) -> World {
    let world = World::of(time, Setup { lag: 0.0, partitions: 64, ..Setup::new(1, nodes) }).await;
    world.configure("b", store()).await;
    world
}

/// Returns the number of peer calls that `counts` selects while `body` runs.
async fn calls_during(world: &World, counts: fn(&RequestBody) -> bool, body: impl Future<Output = ()>) -> usize {
    let calls = Arc::<AtomicUsize>::default();
    let shared = Arc::clone(&calls);
    world.lose(move |_, _, body| {
        shared.fetch_add(counts(body).into(), Relaxed);
        false
    });
    Box::pin(body).await;
    calls.load(Relaxed)
}

/// Writes `count` distinct keys at an even pace, through the `writers` in turn. It takes one [`WINDOW`].
async fn write_evenly(world: &World, writers: &[usize], count: u32) {
    let write = async |number: u32| {
        world.time.sleep(WINDOW * number / count).await;
        put(&node(world, writers[number as usize % writers.len()]), id("b", &number.to_string()), "x").await;
    };
    tokio::join!(join_all((0..count).map(write)), world.time.sleep(WINDOW));
}

/// Runs `body` while each of the `machines` waits for the key `id`.
async fn beside_waiters<T>(world: &World, machines: &[usize], name: &str, body: impl Future<Output = T>) -> T {
    let wait = async |machine: &usize| {
        node(world, *machine).wait(id("b", name), Until::Present, FOREVER, ReadOptions::default()).await.unwrap()
    };
    let body = async {
        world.time.sleep(PROMPT).await;
        body.await
    };
    tokio::select! {
        biased;
        result = Box::pin(body) => result,
        _ = join_all(machines.iter().map(wait)) => panic!("the waits ended"),
    }
}

#[test]
fn waiting_reads_cost_nothing_on_writes_to_other_keys() {
    sim(1, async |time| {
        let machines: Vec<_> = (0..quick_or_full(12, 36) as usize).collect();
        let world = cluster(time, machines.len()).await;
        let is_watch = |body: &RequestBody| is_message(body, "watch.poll") || is_message(body, "watch.end_poll");
        let measure = async {
            let idle = calls_during(&world, is_watch, time.sleep(WINDOW)).await;
            (idle, calls_during(&world, is_watch, write_evenly(&world, &machines, 200)).await)
        };
        let (idle, busy) = beside_waiters(&world, &machines, "k", measure).await;
        println!("{} waiting nodes: {idle} watch calls without writes, {busy} with 200", machines.len());
        // Each node renews a poll to each of the key's three other owners once a second.
        assert_eq!([idle, busy], [2 * 3 * (machines.len() - 1); 2]);
    });
}

/// Runs `body` while each of the `machines` reads invalidations. Returns how often each key reached each of them.
async fn beside_near_caches<T>(
    world: &World,
    machines: &[usize],
    body: impl Future<Output = T>,
) -> (T, BTreeMap<(usize, Key), usize>) {
    let poll = async |machine, cursor| node(world, machine).invalidations(key().bucket, cursor, SECOND).await.unwrap();
    join_all(machines.iter().map(|machine| poll(*machine, None))).await;
    world.time.sleep(3 * SECOND).await;
    let received = RefCell::new(BTreeMap::new());
    let follow = async |machine: &usize| {
        let mut cursor = poll(*machine, None).await.cursor;
        loop {
            let next = poll(*machine, Some(cursor)).await;
            assert!(!next.reset);
            next.keys.into_iter().for_each(|key| *received.borrow_mut().entry((*machine, key)).or_default() += 1);
            cursor = next.cursor;
        }
    };
    let body = async {
        world.time.sleep(PROMPT).await;
        let result = body.await;
        world.time.sleep(SECOND).await;
        result
    };
    let result = tokio::select! {
        biased;
        result = Box::pin(body) => result,
        _ = join_all(machines.iter().map(follow)) => unreachable!(),
    };
    (result, received.take())
}

#[test]
fn near_caches_on_twelve_nodes_get_each_write_once_and_at_most_double_its_calls() {
    sim(1, async |time| {
        let world = cluster(time, 12).await;
        let machines: Vec<_> = (0..12).collect();
        let background = calls_during(&world, |_| true, time.sleep(WINDOW)).await;
        for writes in [500, 2000] {
            let load =
                async || calls_during(&world, |_| true, write_evenly(&world, &machines, writes)).await - background;
            let usual = load().await;
            let (watched, received) = beside_near_caches(&world, &machines, load()).await;
            println!("{writes} writes: {usual} calls without near caches, {watched} with them");
            assert!(watched <= 2 * usual, "{writes} writes: {watched} calls instead of {usual}");
            assert_eq!(received.len(), 12 * writes as usize);
            assert_eq!(received.values().sum::<usize>(), received.len(), "{writes} writes");
            // The subscriptions end.
            time.sleep(12 * SECOND).await;
        }
    });
}

#[test]
fn near_caches_get_every_write_beside_a_slow_node_and_a_dead_one() {
    sim(1, async |time| {
        let world = cluster(time, 6).await;
        let healthy = [0, 1, 2, 3];
        world.kill(5);
        healthy.into_iter().for_each(|machine| world.delay(4, machine, 300 * MILLISECOND));
        let (_, received) = beside_near_caches(&world, &healthy, write_evenly(&world, &healthy, 100)).await;
        assert_eq!(received.len(), healthy.len() * 100);
    });
}

#[test]
fn near_cache_that_read_a_lagging_replica_is_invalidated_when_it_catches_up() {
    sim(1, async |time| {
        let (world, [a, _, c, d]) = four_nodes(time, None, store()).await;
        let (near, _) = near_cache(&world, c, d);
        cached(&near, key()).await;
        world.delay(a, c, 400 * MILLISECOND);
        put(&node(&world, a), key(), "new").await;
        time.sleep(PROMPT).await;
        assert_eq!(near.stats().invalidations, 1, "the other replicas' reports must not wait for it");
        assert_eq!(cached(&near, key()).await, "old");
        time.sleep(2 * PROMPT).await;
        assert_eq!(cached(&near, key()).await, "new");
    });
}

#[test]
fn near_caches_survive_the_creation_of_another_bucket() {
    for settings in [store(), json!({"role": "cache", "backing": "s"})] {
        sim(1, async |time| {
            let (world, machines) = four_nodes(time, None, settings).await;
            let (_, received) = beside_near_caches(&world, &machines, world.configure("other", json!({"n": 2}))).await;
            assert_eq!(received.len(), 0);
        });
    }
}

/// Starts waits while a poll for another key is open, each just before a write. Returns whether all end promptly.
async fn later_waits_end_promptly(world: &World) -> bool {
    let [a, .., d] = world.by_ownership("b");
    let owners = world.owners(&key());
    let other = (0..)
        .map(|number| format!("{number}"))
        .find(|name| world.owners(&id("b", name)).iter().all(|owner| owners.contains(owner)));
    let waiter = node(world, d);
    let writer = node(world, a);
    let rounds = async {
        let mut is_prompt = true;
        for round in 0..4 {
            let value = round.to_string();
            let seen = value_after(world.time, (&waiter, key(), Level::Quorum), PROMPT, put(&writer, key(), &value));
            is_prompt &= seen.await == Some(value);
            // The polls no longer name the key.
            world.time.sleep(2 * SECOND + PROMPT).await;
        }
        is_prompt
    };
    beside_waiters(world, &[d], &other.unwrap(), rounds).await
}

#[test]
fn wait_for_a_further_key_is_prompt_only_if_it_ends_the_open_polls() {
    for ends_polls in [true, false] {
        sim(1, async |time| {
            let (world, _) = four_nodes(time, None, store()).await;
            world.lose(move |_, _, body| !ends_polls && is_message(body, "watch.end_poll"));
            assert_eq!(later_waits_end_promptly(&world).await, ends_polls);
        });
    }
}

#[test]
fn wait_that_starts_just_after_a_fault_of_the_only_owner_sees_the_next_write() {
    sim(1, async |time| {
        let (world, [a, .., d]) = four_nodes(time, None, json!({"n": 1, "mode": "lww"})).await;
        let waiter = node(&world, d);
        for fault in ["none", "restart", "pause", "cut"] {
            match fault {
                "restart" => world.kill(a),
                "pause" => world.cluster.pause(a),
                "cut" => world.cut(a, d),
                _ => {}
            }
            time.sleep(3 * SECOND).await;
            world.heal();
            world.cluster.resume(a);
            if fault == "restart" {
                world.revive(a).await;
            }
            while world.read(d, key()).await.is_err() {
                time.sleep(MILLISECOND).await;
            }
            let owner = node(&world, a);
            let seen = value_after(time, (&waiter, key(), Level::One), BOUND, put(&owner, key(), fault)).await;
            assert_eq!(seen.as_deref(), Some(fault));
        }
    });
}
