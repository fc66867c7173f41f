//! A blind delete or overwrite replaces every earlier write whose quorum overlaps its own (I-REPLACE).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::join_all;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::{Error, Level, Outcome, WriteAnswer};
use serde_json::json;
use tokio::sync::Mutex;

use crate::harness::{SECOND, sim};
use crate::intercept::intercepting;
use crate::world::{World, id, is_message};

const LAGGING: usize = 2;

async fn write(
    world: &World,
    machine: usize,
    value: Option<&'static str>,
    options: WriteOptions,
) -> Result<WriteAnswer, Error> {
    let request = match value {
        Some(value) => WriteRequest::put(id("b", "k"), value),
        None => WriteRequest::delete(id("b", "k")),
    };
    world.cluster.kv(machine).unwrap().submit(request.with_options(options)).await
}

fn at(w: Level) -> WriteOptions {
    WriteOptions { w, ..WriteOptions::default() }
}

/// Starts three nodes, of which one has missed a quorum write.
async fn after_missed_write(time: SimTime, value: Option<&'static str>) -> World {
    let world = World::of(time, Setup { hints: false, partitions: 16, ..Setup::new(1, 3) }).await;
    world.configure("b", json!({"blind_writes": "overwrite"})).await;
    miss_write(&world, value).await;
    world
}

async fn miss_write(world: &World, value: Option<&'static str>) {
    world.lose(|_, to, body| to == LAGGING && matches!(body, RequestBody::Write(_)));
    write(world, 0, value, at(Level::Quorum)).await.unwrap();
    world.time.sleep(SECOND / 20).await;
    world.heal();
}

async fn assert_only(world: &World, value: Option<&'static str>) {
    let read = world.cluster.kv(0).unwrap().get(id("b", "k"), ReadOptions::default()).await.unwrap();
    let values: Vec<_> = read.siblings.into_iter().map(|sibling| sibling.value).collect();
    assert_eq!(values, Vec::from_iter(value.map(|value| Some(value.into()))));
}

#[test]
fn write_through_a_lagging_node_replaces_what_that_node_missed() {
    for (missed, value) in [(Some("old"), None), (Some("old"), Some("new")), (None, Some("new"))] {
        for w in [Level::Quorum, Level::All] {
            sim(1, |time| async move {
                let world = after_missed_write(time, missed).await;
                write(&world, LAGGING, value, at(w)).await.unwrap();
                assert_only(&world, value).await;
            });
        }
    }
}

#[test]
fn lww_write_wins_against_an_earlier_one_from_a_restarted_node() {
    for value in [None, Some("new")] {
        sim(1, |time| async move {
            let world = World::of(time, Setup { hints: false, ..Setup::new(1, 3) }).await;
            world.configure("b", json!({"mode": "lww"})).await;
            // This write moves the node's timestamp lease ahead.
            write(&world, 0, Some("first"), at(Level::All)).await.unwrap();
            world.kill(0);
            world.revive(0).await;
            assert!(world.cluster.wait_until_healthy(4 * SECOND).await);
            world.lose(|_, to, body| to == LAGGING && matches!(body, RequestBody::Write(_)));
            write(&world, 0, Some("old"), at(Level::Quorum)).await.unwrap();
            time.sleep(SECOND / 2).await;
            write(&world, LAGGING, value, at(Level::Quorum)).await.unwrap();
            assert_eq!(world.read(0, id("b", "k")).await.unwrap(), value.unwrap_or_default());
        });
    }
}

/// Has a put replace the tombstone of a delete in flight. Their coordinator has missed a value with a later timestamp.
/// Returns the outcome of the delete, and the values afterwards.
fn replace_a_delete_in_flight(loses: fn(&RequestBody) -> bool) -> (Outcome, String) {
    sim(1, |time| async move {
        let world = World::of(time, Setup { hints: false, ..Setup::new(1, 3) }).await;
        // This write moves the node's timestamp lease ahead.
        world.cluster.kv(0).unwrap().put(id("b", "other"), "v".into(), at(Level::All)).await.unwrap();
        world.kill(0);
        world.revive(0).await;
        assert!(world.cluster.wait_until_healthy(4 * SECOND).await);
        miss_write(&world, Some("old")).await;
        (0..LAGGING).for_each(|to| world.delay(LAGGING, to, SECOND / 10));
        world.lose(move |_, _, body| loses(body));
        let follow = async {
            time.sleep(SECOND / 50).await;
            write(&world, LAGGING, Some("put"), at(Level::Quorum)).await
        };
        let options = WriteOptions { timeout: 2 * SECOND, ..at(Level::Quorum) };
        let (deleted, put) = tokio::join!(write(&world, LAGGING, None, options), follow);
        put.unwrap();
        let outcome = deleted.map_or_else(|error| error.outcome, |_| Outcome::Applied);
        (outcome, world.read(0, id("b", "k")).await.unwrap())
    })
}

#[test]
fn replaced_delete_removes_an_earlier_value_and_spares_its_successor() {
    assert_eq!(replace_a_delete_in_flight(|_| false), (Outcome::Applied, "put".into()));
}

#[test]
fn replaced_delete_is_not_acknowledged_unless_the_replicas_name_its_predecessors() {
    let (outcome, values) = replace_a_delete_in_flight(|body| is_message(body, "write.predecessors"));
    assert_eq!(outcome, Outcome::Unknown);
    assert!(values.contains("old") && values.contains("put"), "{values}");
}

#[test]
fn replaced_write_spares_two_successors_that_reached_the_replicas_before_it() {
    sim(1, |time| async move {
        let gate = Arc::new(Mutex::new(()));
        let world = World::of(time, Setup { hints: false, wraps: gated(&gate), ..Setup::new(1, 3) }).await;
        world.configure("b", json!({"blind_writes": "overwrite"})).await;
        let closed = gate.lock().await;
        let follow = async {
            time.sleep(SECOND / 20).await;
            let local = ReadOptions { r: Level::One, ..ReadOptions::default() };
            let read = world.cluster.kv(LAGGING).unwrap().get(id("b", "k"), local).await.unwrap();
            assert_eq!(read.siblings.len(), 1);
            let options = WriteOptions { context: Some(read.context), ..at(Level::One) };
            write(&world, 0, Some("left"), options.clone()).await.unwrap();
            write(&world, 1, Some("right"), options).await.unwrap();
            drop(closed);
        };
        let (first, ()) = tokio::join!(write(&world, LAGGING, Some("first"), at(Level::All)), follow);
        first.unwrap();
        time.sleep(SECOND).await;
        let values = world.read(0, id("b", "k")).await.unwrap();
        assert!(values.contains("left") && values.contains("right") && !values.contains("first"), "{values}");
    });
}

#[test]
fn write_to_agreeing_replicas_sends_each_one_message() {
    sim(1, |time| async move {
        let world = after_missed_write(time, Some("old")).await;
        let calls = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&calls);
        world.lose(move |_, _, body| {
            counted.fetch_add(matches!(body, RequestBody::Write(_) | RequestBody::Read(_)).into(), Ordering::Relaxed);
            false
        });
        for (machine, value) in [(0, Some("a")), (2, Some("b")), (1, None)] {
            write(&world, machine, value, at(Level::All)).await.unwrap();
        }
        assert_eq!(calls.load(Ordering::Relaxed), 3 * 2);
    });
}

#[test]
fn failed_second_round_is_unknown_and_a_retry_completes_it() {
    sim(1, |time| async move {
        let world = after_missed_write(time, Some("old")).await;
        let options = WriteOptions { idempotency_key: Some("once".into()), ..at(Level::All) };
        world.lose(|_, _, body| matches!(body, RequestBody::Read(_)));
        assert_eq!(write(&world, LAGGING, None, options.clone()).await.unwrap_err().outcome, Outcome::Unknown);
        world.heal();
        assert!(write(&world, 1, None, options.clone()).await.unwrap().replayed);
        assert_only(&world, None).await;

        write(&world, 0, Some("later"), at(Level::All)).await.unwrap();
        assert!(write(&world, 1, None, options).await.unwrap().replayed);
        assert_only(&world, Some("later")).await;
    });
}

#[test]
fn retry_succeeds_and_spares_the_siblings_that_came_after_its_first_attempt() {
    for is_replaced in [false, true] {
        sim(1, |time| async move {
            let world = after_missed_write(time, Some("old")).await;
            // The conflict logs must be older than a timestamp can lead.
            time.sleep(10 * SECOND).await;
            let read = async || world.cluster.kv(0).unwrap().get(id("b", "k"), ReadOptions::default()).await.unwrap();
            let before = read().await;
            let once = WriteOptions { idempotency_key: Some("once".into()), ..at(Level::All) };
            write(&world, 0, Some("first"), once.clone()).await.unwrap();
            let context = Some(if is_replaced { read().await } else { before }.context);
            for machine in 1..3 {
                let options = WriteOptions { context: context.clone(), ..at(Level::All) };
                write(&world, machine, Some("later"), options).await.unwrap();
            }
            assert!(write(&world, 1, Some("first"), once).await.unwrap().replayed);
            assert_eq!(read().await.siblings.len(), if is_replaced { 2 } else { 3 });
        });
    }
}

#[test]
fn second_round_spares_a_write_that_has_replaced_the_first() {
    sim(1, |time| async move {
        let world = after_missed_write(time, Some("old")).await;
        world.delay(LAGGING, 0, SECOND / 10);
        // Node 1 has sent its copy, and that of node 0 is still to come.
        let follow = async {
            time.sleep(SECOND / 7).await;
            world.lose(|from, to, body| (from, to) == (1, 0) && matches!(body, RequestBody::Write(_)));
            let read = world.cluster.kv(1).unwrap().get(id("b", "k"), ReadOptions::default()).await.unwrap();
            assert_eq!(read.siblings.len(), 2);
            write(&world, 1, Some("later"), WriteOptions { context: Some(read.context), ..at(Level::Quorum) }).await
        };
        let (first, later) = tokio::join!(write(&world, LAGGING, Some("new"), at(Level::All)), follow);
        first.and(later).unwrap();
        let local = ReadOptions { r: Level::One, ..ReadOptions::default() };
        let read = world.cluster.kv(0).unwrap().get(id("b", "k"), local).await.unwrap();
        assert!(read.siblings.iter().all(|sibling| sibling.value != Some("old".into())), "node 0 has acknowledged");
        world.heal();
        assert_only(&world, Some("later")).await;
    });
}

/// Holds back the replication of client writes that begins while `gate` is locked.
fn gated(gate: &Arc<Mutex<()>>) -> NodeWrappers {
    let gate = Arc::clone(gate);
    intercepting(None, move |call| {
        if !matches!(&call.request.ask, Some(RequestBody::Write(write)) if !write.repair && write.target.key == "k") {
            return call.send();
        }
        let gate = Arc::clone(&gate);
        Box::pin(async move {
            drop(gate.lock().await);
            call.send().await
        })
    })
}

#[test]
fn write_resent_after_a_gc_seal_replaces_what_its_coordinator_has_since_received() {
    for value in [None, Some("new")] {
        sim(1, |time| async move {
            let gate = Arc::new(Mutex::new(()));
            let wraps = gated(&gate);
            let setup = Setup { hints: false, partitions: 1, linger: Some(SECOND), wraps, ..Setup::new(1, 3) };
            let world = World::of(time, setup).await;
            world.configure("b", json!({"blind_writes": "overwrite"})).await;
            miss_write(&world, Some("old")).await;

            let closed = gate.lock().await;
            let repair_and_collect = async {
                time.sleep(SECOND / 20).await;
                let kv = world.cluster.kv(0).unwrap();
                kv.get(id("b", "k"), ReadOptions { r: Level::All, ..ReadOptions::default() }).await.unwrap();
                kv.submit(WriteRequest::delete(id("b", "other"))).await.unwrap();
                time.sleep(15 * SECOND).await;
                drop(closed);
            };
            let options = WriteOptions { timeout: 20 * SECOND, ..at(Level::Quorum) };
            let (wrote, ()) = tokio::join!(write(&world, LAGGING, value, options), repair_and_collect);
            wrote.unwrap();
            let refusals = |machine| world.cluster.node(machine).unwrap().metrics().collect.refused.get();
            assert!(refusals(0) + refusals(1) > 0, "the write must arrive after the seal");
            assert_only(&world, value).await;
        });
    }
}

#[test]
fn concurrent_overwrites_through_every_node_all_succeed() {
    sim(1, |time| async move {
        let world = &after_missed_write(time, Some("old")).await;
        let client = async |client: usize| {
            for _ in 0..20 {
                write(world, client % 3, Some("new"), at(Level::Quorum)).await.unwrap();
            }
        };
        join_all((0..12).map(client)).await;
        assert!(!world.read(0, id("b", "k")).await.unwrap().contains("old"));
    });
}

/// Has node 0 acknowledge an overwrite through the lagging node, and go away before the second round can ask it.
/// Returns the result, and the simulated time that it took.
async fn lose_the_differing_owner(world: &World, w: Level, is_silent: bool) -> (Result<WriteAnswer, Error>, u64) {
    world.delay(LAGGING, 0, SECOND / 100);
    world.delay(LAGGING, 1, if w == Level::All { SECOND / 200 } else { SECOND / 20 });
    let leave = async {
        world.time.sleep(SECOND / 65).await;
        if is_silent { world.cluster.pause(0) } else { world.cluster.stop(0).await.unwrap() }
    };
    let began = world.time.now();
    let overwrite = async { (write(world, LAGGING, Some("new"), at(w)).await, world.time.now() - began) };
    tokio::join!(overwrite, leave).0
}

#[test]
fn second_round_turns_to_another_owner_if_one_stops_or_falls_silent() {
    for is_silent in [false, true] {
        sim(1, |time| async move {
            let world = after_missed_write(time, Some("old")).await;
            lose_the_differing_owner(&world, Level::Quorum, is_silent).await.0.unwrap();
            assert_eq!(world.read(1, id("b", "k")).await.unwrap(), "new");
        });
    }
}

#[test]
fn second_round_that_needs_a_stopped_owner_fails_before_its_timeout() {
    sim(1, |time| async move {
        let world = after_missed_write(time, Some("old")).await;
        let (result, took) = lose_the_differing_owner(&world, Level::All, false).await;
        assert_eq!(result.unwrap_err().outcome, Outcome::Unknown);
        assert!(took < 600_000, "{took} µs");
    });
}
