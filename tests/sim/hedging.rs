//! No request waits for a silent peer while another could answer (I-SILENT), nor for a flush that is not its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::ChangeOptions;
use quorate::listing::ListOptions;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{Bucket, Error, Level};
use serde_json::json;

use crate::harness::{SECOND, id, sim, start_cluster};
use crate::intercept::intercepting;
use crate::world::{self, World, is_message};

const LONG_TIMEOUT: Duration = Duration::from_secs(30);
/// Less than the degradation monitor needs to notice a silent peer.
const SOON: Duration = Duration::from_millis(200);
const KEY: &str = "room/1";

#[derive(Clone, Copy, Debug)]
enum Request {
    Get,
    Put,
    IdempotentPut,
    Range,
    FeedPage,
}

/// Returns the simulated time that a request to the bucket `b` takes.
async fn timed(world: &World, machine: usize, request: Request) -> Result<Duration, Error> {
    let kv = world.cluster.kv(machine).unwrap();
    let id = world::id("b", KEY);
    let write = WriteOptions { timeout: LONG_TIMEOUT, ..WriteOptions::default() };
    let began = world.time.now();
    match request {
        Request::Get => _ = kv.get(id, ReadOptions { timeout: LONG_TIMEOUT, ..ReadOptions::default() }).await?,
        Request::Put => _ = kv.put(id, "v".into(), write).await?,
        Request::IdempotentPut => {
            kv.put(id, "v".into(), WriteOptions { idempotency_key: Some(began.to_string().into()), ..write }).await?;
        }
        Request::FeedPage => {
            let mut options = ChangeOptions::default();
            options.timeout = LONG_TIMEOUT;
            kv.changes(Bucket::new("b").unwrap(), options).await?;
        }
        Request::Range => {
            let options = ListOptions {
                prefix: "room/".into(),
                r: Level::Quorum,
                timeout: LONG_TIMEOUT,
                ..ListOptions::default()
            };
            assert_eq!(kv.list(Bucket::new("b").unwrap(), options).await?.keys.len(), 1);
        }
    }
    Ok(Duration::from_micros(world.time.now() - began))
}

async fn world_with_key(time: SimTime, setup: Setup, mode: &str) -> World {
    let world = World::of(time, Setup { lag: 0.0, ..setup }).await;
    world.configure("b", json!({"group_by": "/", "mode": mode, "changes": true})).await;
    timed(&world, 0, Request::Put).await.unwrap();
    time.sleep(SECOND).await;
    world
}

/// Gives node 0 latency samples of every replica.
async fn warm_up(world: &World) {
    let kv = world.cluster.kv(0).unwrap();
    for _ in 0..150 {
        kv.get(world::id("b", KEY), ReadOptions { r: Level::All, ..ReadOptions::default() }).await.unwrap();
    }
}

#[test]
fn first_quorum_read_survives_a_silent_replica_only_with_hedging() {
    let succeeds = |silent, hedge| {
        sim(1, |time| async move {
            let cluster = start_cluster(time, Setup::new(1, 3), |_, _| {}).await;
            cluster.pause(silent);
            let read = cluster.kv(0).unwrap().get(id("k"), ReadOptions { hedge, ..ReadOptions::default() }).await;
            cluster.end();
            read.is_ok()
        })
    };
    for hedge in [true, false] {
        assert_eq!(succeeds(1, hedge) && succeeds(2, hedge), hedge);
    }
}

#[test]
fn no_request_waits_for_a_link_that_has_just_begun_to_drop_messages() {
    for mode in ["lww", "linearizable"] {
        for request in [Request::IdempotentPut, Request::Put, Request::Get, Request::Range] {
            sim(1, |time| async move {
                let world = world_with_key(time, Setup::new(1, 4), mode).await;
                for silent in world.owners(&world::id("b", KEY)) {
                    for machine in (0..4).filter(|machine| *machine != silent) {
                        world.cut(machine, silent);
                        let took = timed(&world, machine, request).await.unwrap();
                        assert!(took < SOON, "{request:?} in {mode} through n{machine} waited {took:?} for n{silent}");
                        world.heal();
                        // The nodes must not avoid the link before the next cut.
                        time.sleep(5 * SECOND).await;
                    }
                }
            });
        }
    }
}

#[test]
fn write_with_the_default_timeout_avoids_a_stopped_owner_in_another_zone() {
    for stopped in 0..3 {
        sim(1, |time| async move {
            let world = world_with_key(time, Setup::new(1, 4), "lww").await;
            let [owners @ .., other] = world.by_ownership("b");
            owners.iter().for_each(|owner| world.delay(other, *owner, Duration::from_millis(2)));
            time.sleep(5 * SECOND).await;
            world.cluster.pause(owners[stopped]);
            world
                .cluster
                .kv(other)
                .unwrap()
                .put(world::id("b", "k"), "v".into(), WriteOptions::default())
                .await
                .unwrap();
        });
    }
}

#[test]
fn reads_leave_an_owner_that_stops_just_after_it_has_answered() {
    for request in [Request::Get, Request::FeedPage] {
        sim(1, |time| async move {
            let world = world_with_key(time, Setup::new(1, 4), "linearizable").await;
            let owners = world.owners(&world::id("b", KEY));
            let other = (0..4).find(|machine| !owners.contains(machine)).unwrap();
            timed(&world, other, request).await.unwrap();
            world.cluster.pause(owners[0]);
            let took = timed(&world, other, request).await.unwrap();
            assert!(took < 2 * SOON, "{request:?} waited {took:?}");
        });
    }
}

#[test]
fn every_read_hedges_around_a_stopped_node_although_the_reserve_is_spent() {
    for request in [Request::Get, Request::Range] {
        let hedges_around = |stopped| {
            sim(1, |time| async move {
                let world = world_with_key(time, Setup::new(1, 3), "lww").await;
                warm_up(&world).await;
                let before = world.cluster.tally().hedges;
                world.cluster.pause(stopped);
                for took in join_all((0..30).map(|_| timed(&world, 0, request))).await {
                    assert!(took.unwrap() < SOON, "{request:?} waited for n{stopped}");
                }
                world.cluster.tally().hedges - before
            })
        };
        assert_eq!(hedges_around(1).max(hedges_around(2)), 30, "{request:?}");
    }
}

#[test]
fn read_hedges_around_a_stopped_node_and_a_cut_link_at_once() {
    for (stopped, cut) in [(1, 2), (1, 3), (1, 4), (2, 3), (2, 4), (3, 4)] {
        sim(1, |time| async move {
            let world = world_with_key(time, Setup { n: 5, ..Setup::new(1, 5) }, "lww").await;
            warm_up(&world).await;
            world.cluster.pause(stopped);
            world.cut(0, cut);
            for request in [Request::Get, Request::IdempotentPut, Request::Range] {
                assert!(timed(&world, 0, request).await.unwrap() < SOON, "{request:?} waited for n{stopped} or n{cut}");
            }
        });
    }
}

#[test]
fn request_that_waits_for_a_node_survives_its_crash_if_another_has_returned() {
    for mode in ["lww", "linearizable"] {
        for request in [Request::Put, Request::IdempotentPut, Request::Get, Request::Range] {
            sim(1, |time| async move {
                let world = world_with_key(time, Setup::new(1, 3), mode).await;
                let owners = world.owners(&world::id("b", KEY));
                world.kill(owners[1]);
                time.sleep(SOON).await;
                world.cluster.pause(owners[2]);
                let rolling_restart = async {
                    time.sleep(SOON).await;
                    world.cluster.start(owners[1]).await.unwrap();
                    time.sleep(4 * SOON).await;
                    world.kill(owners[2]);
                };
                let (took, ()) = tokio::join!(biased; timed(&world, owners[0], request), rolling_restart);
                assert!(took.as_ref().is_ok_and(|took| *took > SOON), "{request:?} in {mode}: {took:?}");
            });
        }
    }
}

/// Only node 0 has the value. The first replica that it repairs hangs, and the other gets its repair after a layout change.
#[test]
fn read_restarts_once_a_repair_fails_in_a_retired_layout() {
    sim(1, |time| async move {
        let (is_held, hung) = (Arc::new(AtomicBool::new(true)), std::sync::OnceLock::new());
        let holds = Arc::clone(&is_held);
        let wraps = intercepting(None, move |call| {
            let Some(RequestBody::Write(write)) = &call.request.ask else { return call.send() };
            if !write.repair || *hung.get_or_init(|| call.address.clone()) == call.address {
                return Box::pin(std::future::pending());
            }
            let holds = Arc::clone(&holds);
            Box::pin(async move {
                while holds.load(Relaxed) {
                    time.sleep(SOON).await;
                }
                call.send().await
            })
        });
        let world = World::of(time, Setup { wraps, lag: 0.0, ..Setup::new(1, 3) }).await;
        let one = WriteOptions { w: Level::One, ..WriteOptions::default() };
        world.cluster.kv(0).unwrap().put(world::id("b", KEY), "v".into(), one).await.unwrap();

        let change_layout = async {
            time.sleep(SOON).await;
            world.configure("other", json!({"n": 2})).await;
            is_held.store(false, Relaxed);
        };
        let (took, ()) = tokio::join!(biased; timed(&world, 0, Request::Get), change_layout);
        assert!(took.as_ref().is_ok_and(|took| (5 * SECOND..LONG_TIMEOUT / 2).contains(took)), "{took:?}");
    });
}

#[test]
fn hedges_stay_within_the_budget_when_every_replica_is_slow() {
    for request in [Request::Get, Request::Range] {
        sim(1, |time| async move {
            let world = world_with_key(time, Setup::new(1, 3), "lww").await;
            warm_up(&world).await;
            (1..3).for_each(|peer| world.delay(peer, 0, Duration::from_millis(80)));
            for _ in 0..400 {
                timed(&world, 0, request).await.unwrap();
            }
            let hedges = world.cluster.tally().hedges;
            assert!(hedges < 60, "{hedges} of 400 requests of the kind {request:?} hedged");
        });
    }
}

#[test]
fn only_the_first_of_consecutive_forwarded_writes_needs_a_ping() {
    sim(1, |time| async move {
        let world = world_with_key(time, Setup::new(1, 4), "lww").await;
        let owners = world.owners(&world::id("b", KEY));
        let other = (0..4).find(|machine| !owners.contains(machine)).unwrap();
        let pings = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&pings);
        world.lose(move |_, _, body| {
            counter.fetch_add(is_message(body, "ping").into(), Relaxed);
            false
        });
        for _ in 0..100 {
            timed(&world, other, Request::Put).await.unwrap();
        }
        assert!(pings.load(Relaxed) <= 1);
    });
}

#[test]
fn first_write_after_a_quiet_time_takes_one_flush() {
    sim(1, |time| async move {
        let world = world_with_key(time, Setup::new(1, 3), "siblings").await;
        let flushes = || world.cluster.disk(0, |disk| disk.flushes());
        for quiet in [6, 6, 7, 11, 60] {
            time.sleep(quiet * SECOND).await;
            let before = flushes();
            timed(&world, 0, Request::Put).await.unwrap();
            assert_eq!(flushes() - before, 1, "after {quiet} s");
        }
    });
}
