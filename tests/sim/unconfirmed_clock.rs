//! A node that does not know the time refuses what involves an expiry, and serves everything else (I-CLOCK).

use quorate::kv::admin::ClockConfirmation;
use quorate::listing::ListOptions;
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::transactions::TransactionRequest;
use quorate::{Error, ErrorCode, Level, Outcome};
use serde_json::json;

use crate::harness::{SECOND, sim};
use crate::world::{World, id};

const TWO_HOURS_MS: i64 = 7_200_000;
const HOUR: Lifetime = Lifetime::For(std::time::Duration::from_secs(3600));
const BUCKETS: [&str; 2] = ["plain", "strict"];

async fn put(world: &World, machine: usize, bucket: &str, key: &str, ttl: Lifetime) -> Result<(), Error> {
    let options = WriteOptions { ttl, ..WriteOptions::default() };
    world.cluster.kv(machine).unwrap().put(id(bucket, key), "1".into(), options).await.map(drop)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>) {
    let error = result.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::ClockDrift, Outcome::NotApplied), "{error}");
}

/// Restarts two nodes of three, one with a wrong clock. Neither can tell which.
async fn restart_two(time: SimTime, error_ms: i64) -> World {
    let world = World::of(time, Setup::new(1, 3)).await;
    world.configure("strict", json!({"mode": "linearizable"})).await;
    for bucket in BUCKETS {
        put(&world, 0, bucket, "expiring", HOUR).await.unwrap();
    }
    (0..3).for_each(|machine| world.kill(machine));
    world.cluster.clock(1).jump(error_ms);
    tokio::join!(world.revive(0), world.revive(1));
    time.sleep(2 * SECOND).await;
    world
}

#[test]
fn two_nodes_whose_clocks_differ_refuse_only_what_involves_an_expiry() {
    for (error_ms, machine) in [(TWO_HOURS_MS, 0), (TWO_HOURS_MS, 1), (-TWO_HOURS_MS, 0), (-TWO_HOURS_MS, 1)] {
        sim(1, |time| async move {
            let world = restart_two(time, error_ms).await;
            let kv = world.cluster.kv(machine).unwrap();
            for bucket in BUCKETS {
                put(&world, machine, bucket, "lasting", Lifetime::Unsaid).await.unwrap();
                assert_eq!(world.read(machine, id(bucket, "lasting")).await.unwrap(), "1");
                assert_refused(put(&world, machine, bucket, "new", HOUR).await);
                assert_refused(world.read(machine, id(bucket, "expiring")).await);
                let list = |prefix: &'static str| {
                    let options = ListOptions { prefix: prefix.into(), r: Level::Quorum, ..ListOptions::default() };
                    kv.list(id(bucket, "k").bucket, options)
                };
                let listed = list("l").await.unwrap().keys;
                assert!(listed.len() == 1 && listed[0].values.is_none(), "{listed:?}");
                assert_refused(list("e").await);
            }
            let increment = |key| {
                let id = id("strict", key);
                kv.transact(TransactionRequest::new(id.bucket).increment(id.key, 1))
            };
            increment("lasting").await.unwrap();
            assert_eq!(increment("expiring").await.unwrap_err().outcome, Outcome::NotApplied);
            let warnings = world.cluster.node(machine).unwrap().status().attention;
            assert!(warnings.iter().any(|warning| warning.code == "clock_unconfirmed"));
            let gaps = world.cluster.node(machine).unwrap().readiness_gaps();
            assert!(gaps.iter().any(|gap| gap.contains("quorate confirm-clock")), "{gaps:?}");

            world.revive(2).await;
            time.sleep(2 * SECOND).await;
            for bucket in BUCKETS {
                put(&world, machine, bucket, "new", HOUR).await.unwrap();
                assert_eq!(world.read(machine, id(bucket, "expiring")).await.unwrap(), "1");
            }
        });
    }
}

#[test]
fn slow_read_waits_for_a_verdict_only_within_its_timeout() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 3)).await;
        world.cluster.disable_rare_paths();
        put(&world, 0, "plain", "expiring", HOUR).await.unwrap();
        time.sleep(SECOND).await;

        // The replicas take most of the timeout to reply, and no heartbeat brings a verdict on the new time.
        for peer in 1..3 {
            world.delay(0, peer, SECOND * 3 / 20);
            world.delay(peer, 0, SECOND * 3 / 20);
        }
        world.lose(|_, _, body| matches!(body, RequestBody::Heartbeat(_)));
        world.cluster.clock(0).jump(TWO_HOURS_MS);

        let options = ReadOptions { timeout: SECOND * 2 / 5, ..ReadOptions::default() };
        let deadline = time.now() + options.timeout.as_micros() as u64;
        assert_refused(world.cluster.kv(0).unwrap().get(id("plain", "expiring"), options).await);
        assert!(time.now() <= deadline, "the read ended {} µs late", time.now() - deadline);
    });
}

fn confirm(world: &World, machine: usize, time: Option<&str>) -> Result<(), Error> {
    let mut confirmation = ClockConfirmation::default();
    confirmation.time = time.map(String::from);
    world.cluster.node(machine).unwrap().confirm_clock(confirmation).map(drop)
}

#[test]
fn operator_vouches_for_one_clock_of_a_minority_until_a_restart_or_a_step() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 5)).await;
        let put = async |machine| {
            let key = (0..).map(|key| id("plain", &key.to_string())).find(|key| world.owners(key).contains(&machine));
            let options = WriteOptions { w: Level::One, ttl: HOUR, ..WriteOptions::default() };
            world.cluster.kv(machine).unwrap().put(key.unwrap(), "1".into(), options).await
        };
        let is_reported = |machine| {
            let node = world.cluster.node(machine).unwrap();
            node.readiness_gaps().iter().any(|gap| gap.contains("confirm-clock"))
        };
        for machine in 0..5 {
            world.kill(machine);
        }
        tokio::join!(world.revive(0), world.revive(1));
        time.sleep(2 * SECOND).await;
        assert_refused(put(1).await);
        assert_refused(confirm(&world, 0, Some("2026-01-01T02:00:00Z")));
        assert!(is_reported(0) && is_reported(1));

        confirm(&world, 0, None).unwrap();
        time.sleep(SECOND).await;
        for machine in 0..2 {
            put(machine).await.unwrap();
            assert!(!is_reported(machine));
            assert!(!world.cluster.node(machine).unwrap().replica().identity().is_clock_confirmed(), "data stays");
        }

        world.kill(1);
        world.cluster.clock(0).jump(60_000);
        assert_refused(put(0).await);
        confirm(&world, 0, None).unwrap();
        put(0).await.unwrap();
        world.kill(0);
        world.revive(0).await;
        assert_refused(put(0).await);
    });
}

#[test]
fn operator_cannot_vouch_against_a_confirmed_clock_and_a_majority_overrules_a_mistake() {
    sim(1, |time| async move {
        let world = restart_two(time, TWO_HOURS_MS).await;
        confirm(&world, 1, None).unwrap();
        time.sleep(SECOND).await;
        assert_refused(confirm(&world, 0, None));

        world.revive(2).await;
        time.sleep(2 * SECOND).await;
        assert_refused(confirm(&world, 1, None));
        for bucket in BUCKETS {
            assert_eq!(world.read(1, id(bucket, "expiring")).await.unwrap(), "1");
        }
    });
}

#[test]
fn retry_of_an_increment_that_an_unconfirmed_clock_has_dated_applies_once() {
    sim(1, |time| async move {
        let world = restart_two(time, -TWO_HOURS_MS).await;
        let options = WriteOptions { idempotency_key: Some("once".into()), ..WriteOptions::default() };
        let increment = WriteRequest::increment(id("strict", "sum"), 1).with_options(options);
        let kv = world.cluster.kv(0).unwrap();
        kv.submit(increment.clone()).await.unwrap();
        world.revive(2).await;
        time.sleep(2 * SECOND).await;
        assert!(kv.submit(increment.with_retry_age(4 * SECOND)).await.unwrap().replayed);
    });
}

#[test]
fn single_node_sets_an_expiry_just_after_a_start_and_a_step() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 1)).await;
        world.kill(0);
        world.revive(0).await;
        put(&world, 0, "plain", "first", HOUR).await.unwrap();
        world.cluster.clock(0).jump(60_000);
        put(&world, 0, "plain", "second", HOUR).await.unwrap();
    });
}

#[test]
fn isolated_node_sets_an_expiry_until_it_restarts_and_takes_other_writes_afterwards() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 3)).await;
        world.configure("plain", json!({"blind_writes": "overwrite"})).await;
        let put = async |ttl| {
            let options = WriteOptions { w: Level::One, ttl, ..WriteOptions::default() };
            world.cluster.kv(0).unwrap().put(id("plain", "k"), "1".into(), options).await
        };
        world.isolate(&[0]).await;
        time.sleep(20 * SECOND).await;
        put(HOUR).await.unwrap();
        world.kill(0);
        world.revive(0).await;
        assert_eq!(put(Lifetime::Unsaid).await.unwrap().sibling_count, 1);
        assert_refused(put(HOUR).await);
    });
}

#[cfg(feature = "redis")]
#[test]
fn redis_expiry_through_a_node_with_a_wrong_clock_is_right_or_refused() {
    for (mode, error_ms) in [("lww", -TWO_HOURS_MS), ("counter", -TWO_HOURS_MS), ("linearizable", TWO_HOURS_MS)] {
        sim(1, |time| async move {
            let world = World::of(time, Setup::new(1, 3)).await;
            world.configure("redis0", json!({"mode": mode})).await;
            let call = async |machine, command: &str| {
                let node = world.cluster.node(machine).unwrap();
                let port = quorate::node::unstable::redis_port(&node, &Default::default());
                crate::redis::Connection(tokio::io::BufReader::new(port.connect())).call(command).await
            };
            world.cluster.clock(1).jump(error_ms);
            let commands: &[_] = if mode == "counter" { &["INCR k", "EXPIRE k 600"] } else { &["SET k 1 EX 600"] };
            for command in commands {
                assert!(!call(1, command).await.starts_with('-'), "{mode}: {command}");
            }
            assert_eq!(world.read(0, id("redis0", "k")).await.unwrap(), "1", "{mode}");
            for machine in 0..2 {
                let left: u32 = call(machine, "TTL k").await.parse().unwrap();
                assert!((598..=600).contains(&left), "{mode}: {left}");
            }
        });
    }
}
