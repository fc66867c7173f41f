//! Writes and retries while all clocks are corrected, and afterwards (I-RETRY).

use std::time::Duration;

use quorate::Error;
use quorate::errors::ErrorReason;
use quorate::options::{WriteOptions, WriteRequest};
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use serde_json::json;

use crate::harness::{SECOND, sim};
use crate::world::{World, id};

const HOUR_MS: i64 = 3_600_000;
const MODES: [&str; 4] = ["siblings", "lww", "counter", "linearizable"];

/// Starts three nodes whose clocks are all wrong by `error_ms`.
async fn start(time: SimTime, mode: &str, error_ms: i64) -> World {
    let world = World::of(time, Setup { lag: 0.0, ..Setup::new(1, 3) }).await;
    step_all(&world, error_ms);
    let settings = if mode == "siblings" { json!({"blind_writes": "overwrite"}) } else { json!({ "mode": mode }) };
    world.configure("b", settings).await;
    world
}

fn step_all(world: &World, by_ms: i64) {
    (0..3).for_each(|machine| world.cluster.clock(machine).jump(by_ms));
}

fn write(mode: &str, key: &str, number: usize) -> WriteRequest {
    let key = id("b", key);
    let request = if mode == "counter" { WriteRequest::increment(key, 1) } else { WriteRequest::put(key, "v") };
    request.with_options(WriteOptions { idempotency_key: Some(number.to_string().into()), ..WriteOptions::default() })
}

/// Returns whether the write was recognised as a repeat.
async fn submit(world: &World, turn: usize, request: WriteRequest) -> Result<bool, Error> {
    Ok(world.cluster.kv(turn % 3).unwrap().submit(request).await?.replayed)
}

#[track_caller]
fn assert_not_applied_again(mode: &str, result: &Result<bool, Error>) {
    let is_too_old = result.as_ref().is_err_and(|error| error.reason() == Some(ErrorReason::RetryTooOld));
    assert!(is_too_old || *result == Ok(true), "{mode}: {result:?}");
}

#[test]
fn writes_succeed_while_the_clocks_step_one_after_another() {
    for (error_ms, gap_ms) in [(HOUR_MS, 300), (HOUR_MS, 700), (-HOUR_MS, 400)] {
        sim(1, |time| async move {
            let world = start(time, "siblings", error_ms).await;
            let steps = async {
                for machine in 0..3 {
                    time.sleep(Duration::from_millis(gap_ms)).await;
                    world.cluster.clock(machine).correct();
                }
            };
            let writes = async {
                for turn in 0..150 {
                    let mut request = write("siblings", &turn.to_string(), turn);
                    if error_ms > 0 && turn % 2 == 1 {
                        request = request.with_retry_age(SECOND / 10);
                    }
                    submit(&world, turn, request).await.unwrap();
                    time.sleep(SECOND / 50).await;
                }
            };
            tokio::join!(biased; steps, writes);
        });
    }
}

#[test]
fn retries_succeed_on_old_and_new_keys_after_fast_clocks_were_corrected() {
    for mode in MODES {
        sim(1, |time| async move {
            let world = start(time, mode, HOUR_MS).await;
            // These fill the key's list of requests.
            for number in 0..300 {
                submit(&world, number, write(mode, "old", number)).await.unwrap();
            }
            step_all(&world, -HOUR_MS);
            time.sleep(2 * SECOND).await;

            for number in 300..306 {
                submit(&world, number, write(mode, "old", number)).await.unwrap();
            }
            time.sleep(2 * SECOND).await;
            for (number, key) in (306..318).zip(["old", "new"].into_iter().cycle()) {
                let retry = write(mode, key, number).with_retry_age(SECOND / 10);
                assert_eq!(submit(&world, number, retry.clone()).await, Ok(false), "{mode}, {key} key, {number}");
                assert_eq!(submit(&world, number + 1, retry).await, Ok(true), "{mode}, {key} key, {number}");
            }
        });
    }
}

#[test]
fn retry_that_a_key_with_future_timestamps_has_forgotten_is_refused() {
    for mode in MODES {
        sim(1, |time| async move {
            let world = start(time, mode, HOUR_MS).await;
            submit(&world, 0, write(mode, "k", 0)).await.unwrap();
            step_all(&world, -HOUR_MS);
            time.sleep(2 * SECOND).await;
            for number in 1..4 {
                submit(&world, number, write(mode, "k", number)).await.unwrap();
            }
            time.sleep(2 * SECOND).await;

            let began = time.now();
            for number in 4..300 {
                submit(&world, 0, write(mode, "k", number)).await.unwrap();
            }
            for machine in 0..3 {
                let retry = write(mode, "k", 4).with_retry_age(Duration::from_micros(time.now() - began));
                assert_not_applied_again(mode, &submit(&world, machine, retry).await);
            }
        });
    }
}

#[test]
fn retry_is_not_applied_again_after_its_coordinator_wrote_with_a_fast_clock() {
    for fast in [0..1, 0..3] {
        sim(1, |time| async move {
            let world = start(time, "siblings", 0).await;
            let began = time.now();
            submit(&world, 0, write("siblings", "k", 0)).await.unwrap();
            fast.clone().for_each(|machine| world.cluster.clock(machine).jump(HOUR_MS));
            submit(&world, 0, write("siblings", "k", 1)).await.unwrap();
            fast.for_each(|machine| world.cluster.clock(machine).correct());
            time.sleep(2 * SECOND).await;

            for machine in 0..3 {
                let retry = write("siblings", "k", 0).with_retry_age(Duration::from_micros(time.now() - began));
                assert_not_applied_again("siblings", &submit(&world, machine, retry).await);
            }
        });
    }
}

#[test]
fn retry_is_not_applied_again_after_slow_clocks_were_corrected() {
    for mode in MODES {
        sim(1, |time| async move {
            let world = start(time, mode, -HOUR_MS).await;
            let began = time.now();
            submit(&world, 0, write(mode, "k", 0)).await.unwrap();
            step_all(&world, HOUR_MS);
            time.sleep(2 * SECOND).await;
            submit(&world, 0, write(mode, "k", 1)).await.unwrap();

            for machine in 0..3 {
                let retry = write(mode, "k", 0).with_retry_age(Duration::from_micros(time.now() - began));
                assert_not_applied_again(mode, &submit(&world, machine, retry).await);
            }
            let later = write(mode, "k", 2).with_retry_age(SECOND / 10);
            assert_eq!(submit(&world, 0, later).await, Ok(false), "{mode}");
        });
    }
}
