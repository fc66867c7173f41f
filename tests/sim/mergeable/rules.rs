//! Scripted scenarios. Each acts right after its fault, before repair can hide a mistake.

use std::time::Duration;

use quorate::kv::Update;
use quorate::node::unstable::redis_port;
use quorate::options::{Lifetime, ReadOptions, RedisOptions, WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;
use quorate::{Error, Level, ObjectId, Outcome};
use serde_json::{Value, json};
use tokio::io::BufReader;

use super::{have_converged, json_of};
use crate::harness::{SECOND, kill_and_wait, sim};
use crate::sweep::quick_or_full;
use crate::world::{World, id, needs};

const BUCKET: &str = "merged";

/// Starts four nodes. Returns the owners of the key in order, and then the other node.
async fn start(time: SimTime, mode: &str, broken: Option<Bug>) -> (World, [usize; 4]) {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let world = World::of(time, Setup { wraps, lag: 0.0, linger: Some(5 * SECOND), ..Setup::new(1, 4) }).await;
    world.configure(BUCKET, json!({"mode": mode})).await;
    let machines = world.by_ownership(BUCKET);
    (world, machines)
}

fn key() -> ObjectId {
    id(BUCKET, "k")
}

fn at(w: Level) -> WriteOptions {
    WriteOptions { w, ..WriteOptions::default() }
}

fn is_replication(request: &RequestBody) -> bool {
    matches!(request, RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::CompareRoots(_))
}

impl World {
    /// Without an idempotency key, skips the read that would hide most faults.
    async fn patch(&self, machine: usize, update: Update, options: WriteOptions) -> Result<Value, Error> {
        let skips_read = options.idempotency_key.is_none();
        let request = WriteRequest::update(key(), update).with_options(options);
        let request = if skips_read { request.in_one_round_trip() } else { request };
        Ok(json_of(&self.cluster.kv(machine).unwrap().submit(request).await?.siblings.unwrap()))
    }

    async fn count(&self, machine: usize, amount: i64, options: WriteOptions) -> Result<Value, Error> {
        self.patch(machine, Update::new().increment(amount), options).await
    }

    async fn delete_key(&self, machine: usize) {
        self.cluster.kv(machine).unwrap().submit(WriteRequest::delete(key())).await.unwrap();
    }

    /// Heals the network, waits for the replicas to agree, and returns their value.
    async fn merged_value(&self) -> Value {
        self.heal();
        assert!(self.cluster.wait_until_healthy(120 * SECOND).await, "{:?}", self.cluster.health_problems());
        assert!(self.cluster.until(300 * SECOND, || have_converged(&self.cluster, 0..4)).await);
        let options = ReadOptions { r: Level::All, ..ReadOptions::default() };
        json_of(&self.cluster.kv(0).unwrap().get(key(), options).await.unwrap().siblings)
    }
}

async fn stale_coordinator_removes_a_member_that_it_missed(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, _, third, _]) = start(time, "set", bug).await;
    world.patch(first, Update::new().insert("kept"), at(Level::All)).await.unwrap();
    world.lose(move |_, to, request| to == third && is_replication(request));
    world.patch(first, Update::new().insert("removed"), at(Level::Quorum)).await.unwrap();
    let context = world.cluster.kv(first).unwrap().get(key(), ReadOptions::default()).await.unwrap().context;
    let options = WriteOptions { context: Some(context), ..WriteOptions::default() };
    world.patch(third, Update::new().remove("removed"), options).await.unwrap();
    world.merged_value().await == json!(["kept"])
}

async fn stale_coordinator_keeps_an_extended_key(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, _, third, _]) = start(time, "counter", bug).await;
    let ttl = |w, seconds| WriteOptions { ttl: Lifetime::For(Duration::from_secs(seconds)), ..at(w) };
    world.count(first, 1, ttl(Level::All, 1)).await.unwrap();
    world.lose(move |_, to, request| to == third && is_replication(request));
    world.count(first, 10, ttl(Level::Quorum, 3600)).await.unwrap();
    time.sleep(2 * SECOND).await;
    world.count(third, 100, at(Level::One)).await.unwrap();
    world.merged_value().await == json!(111)
}

async fn fallback_removes_a_member_that_it_holds_for_another_owner(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, third, other]) = start(time, "set", bug).await;
    kill_and_wait(&world.cluster, &[third]).await;
    let sloppy = WriteOptions { sloppy: true, ..at(Level::Count(3)) };
    world.patch(first, Update::new().insert("kept").insert("removed"), sloppy).await.unwrap();
    let context = world.cluster.kv(first).unwrap().get(key(), ReadOptions::default()).await.unwrap().context;
    kill_and_wait(&world.cluster, &[first, second]).await;
    let options = WriteOptions { context: Some(context), ..at(Level::Any) };
    world.patch(other, Update::new().remove("removed"), options).await.unwrap();
    for owner in [first, second, third] {
        world.cluster.start(owner).await.unwrap();
    }
    world.merged_value().await == json!(["kept"])
}

needs! {
    stale_coordinator_removes_a_member_that_it_missed: Bug::RemoveSkipsFloor;
    stale_coordinator_keeps_an_extended_key: Bug::UpdateTrustsLocalExpiry;
    fallback_removes_a_member_that_it_holds_for_another_owner: Bug::FallbackRemovesFromOneHint;
}

#[test]
fn restarted_replica_does_not_revive_a_key_that_expired_while_it_was_down() {
    sim(1, |time| async move {
        let (world, [first, _, third, _]) = start(time, "counter", None).await;
        world.count(first, 100, at(Level::All)).await.unwrap();
        kill_and_wait(&world.cluster, &[third]).await;
        world.count(first, 10, WriteOptions { ttl: Lifetime::For(SECOND), ..at(Level::Quorum) }).await.unwrap();
        time.sleep(3 * SECOND).await;
        // Keep the hint from arriving first.
        world.lose(move |_, to, request| to == third && is_replication(request));
        world.revive(third).await;
        for _ in 0..500 {
            match world.count(third, 1, at(Level::Quorum)).await {
                Err(error) if error.outcome == Outcome::NotApplied => time.sleep(SECOND / 100).await,
                result => return assert_eq!(result.unwrap(), json!(1)),
            }
        }
        panic!("the update was never applied");
    });
}

#[test]
fn counter_outlives_a_missed_ttl_only_with_one_round_trip() {
    for (in_one_round_trip, expected) in [(false, 100), (true, 111)] {
        sim(1, |time| async move {
            let (world, [first, _, third, _]) = start(time, "counter", None).await;
            world.count(first, 1, at(Level::All)).await.unwrap();
            world.lose(move |_, to, request| to == third && is_replication(request));
            world
                .count(first, 10, WriteOptions { ttl: Lifetime::For(SECOND / 100), ..at(Level::Quorum) })
                .await
                .unwrap();
            time.sleep(SECOND / 50).await;

            let request = WriteRequest::increment(key(), 100);
            let request = if in_one_round_trip { request.in_one_round_trip() } else { request };
            world.cluster.kv(third).unwrap().submit(request).await.unwrap();
            assert_eq!(world.merged_value().await, json!(expected));
        });
    }
}

#[test]
fn redis_counter_does_not_outlive_a_missed_expiry() {
    sim(1, |time| async move {
        let (world, _) = start(time, "counter", None).await;
        world.configure("redis0", json!({"mode": "counter"})).await;
        let [first, _, third, _] = world.by_ownership("redis0");
        let call = async |machine, command| {
            let port = redis_port(&world.cluster.node(machine).unwrap(), &RedisOptions::default());
            crate::redis::Connection(BufReader::new(port.connect())).try_call(command).await.unwrap()
        };
        assert_eq!(call(first, "INCR k").await, "1");
        time.sleep(SECOND).await;

        world.lose(move |_, to, request| to == third && is_replication(request));
        assert_eq!(call(first, "PEXPIRE k 20").await, "1");
        time.sleep(SECOND / 25).await;
        assert_eq!(call(third, "INCR k").await, "1");
    });
}

/// Returns the value after an update through a replica that missed a `ttl`, once that has passed.
#[cfg(feature = "unstable")]
async fn value_after_missed_ttl(time: SimTime, bug: Option<Bug>) -> Value {
    let (world, [first, _, third, _]) = start(time, "counter", bug).await;
    world.count(first, 1, at(Level::All)).await.unwrap();
    world.lose(move |_, to, request| to == third && is_replication(request));
    let ttl = WriteOptions { ttl: Lifetime::For(60 * SECOND), ..at(Level::Quorum) };
    world.count(first, 10, ttl).await.unwrap();
    world.count(third, 100, at(Level::Quorum)).await.unwrap();
    assert_eq!(world.merged_value().await, json!(111));
    time.sleep(60 * SECOND).await;
    world.merged_value().await
}

#[test]
#[cfg(feature = "unstable")]
fn update_that_missed_a_ttl_does_not_cancel_it() {
    assert_eq!(sim(1, |time| value_after_missed_ttl(time, None)), Value::Null);
    let bug = Some(Bug::KeepUnseenVersions);
    assert_eq!(sim(1, |time| value_after_missed_ttl(time, bug)), json!(111));
}

#[test]
#[cfg(feature = "unstable")]
fn expired_key_is_not_restarted_without_a_read_at_the_level_of_the_update() {
    for bug in [None, Some(Bug::WriteAfterFailedRead)] {
        sim(1, |time| async move {
            let (world, [first, _, third, _]) = start(time, "counter", bug).await;
            let ttl = |w, seconds: u32| WriteOptions { ttl: Lifetime::For(seconds * SECOND), ..at(w) };
            world.count(first, 1, ttl(Level::All, 1)).await.unwrap();
            world.lose(move |from, to, request| {
                to == third && is_replication(request) || from == third && matches!(request, RequestBody::Read(_))
            });
            world.count(first, 10, ttl(Level::Quorum, 3600)).await.unwrap();
            time.sleep(2 * SECOND).await;
            let restarted = world.count(third, 100, at(Level::Quorum)).await;
            assert_eq!(restarted.is_err_and(|error| error.outcome == Outcome::NotApplied), bug.is_none());
            assert_eq!(world.merged_value().await, json!(if bug.is_none() { 11 } else { 111 }));
        });
    }
}

#[test]
fn removed_amount_stays_removed_when_a_concurrent_increment_arrives_after_a_month() {
    sim(1, |time| async move {
        let (world, [first, second, ..]) = start(time, "counter", None).await;
        world.count(first, 1, at(Level::All)).await.unwrap();
        world.isolate(&[first]).await;
        assert_eq!(world.count(first, 10, at(Level::One)).await, Ok(json!(11)));
        world.delete_key(second).await;
        (0..4).for_each(|machine| world.cluster.clock(machine).jump(30 * 24 * 3600 * 1000));
        time.sleep(30 * SECOND).await;
        assert_eq!(world.count(second, 100, at(Level::Quorum)).await, Ok(json!(100)));
        assert_eq!(world.merged_value().await, json!(110));
    });
}

#[test]
fn set_through_a_stale_coordinator_replaces_acknowledged_increments() {
    sim(1, |time| async move {
        let (world, [first, _, third, _]) = start(time, "map", None).await;
        world.patch(first, Update::new().set("other", &1).unwrap(), at(Level::All)).await.unwrap();
        world.lose(move |_, to, request| to == third && is_replication(request));
        world.patch(first, Update::new().increment_field("f", 5), at(Level::Quorum)).await.unwrap();
        world.patch(third, Update::new().set("f", &0).unwrap(), at(Level::Quorum)).await.unwrap();
        assert_eq!(world.merged_value().await, json!({"f": 0, "other": 1}));
    });
}

#[test]
fn set_through_a_node_that_has_just_restarted_loses_to_a_later_one() {
    sim(1, |time| async move {
        let (world, [first, _, third, _]) = start(time, "map", None).await;
        let set = |value: &str| Update::new().set("f", value).unwrap();
        world.patch(first, set("old"), at(Level::All)).await.unwrap();
        world.kill(first);
        world.revive(first).await;
        world.cut(first, third);
        world.lose(move |_, _, request| is_replication(request));
        world.patch(first, set("earlier"), at(Level::One)).await.unwrap();
        time.sleep(SECOND).await;
        world.patch(third, set("later"), at(Level::One)).await.unwrap();
        assert_eq!(world.merged_value().await, json!({"f": "later"}));
    });
}

#[test]
fn retry_through_a_coordinator_that_cannot_see_the_first_attempt_counts_once() {
    for (idempotency_key, expected) in [(Some("retried"), 6), (None, 11)] {
        sim(1, |time| async move {
            let (world, [first, second, ..]) = start(time, "counter", None).await;
            world.count(first, 1, at(Level::All)).await.unwrap();
            let options = WriteOptions { idempotency_key: idempotency_key.map(Into::into), ..at(Level::Quorum) };
            world.lose(move |from, _, request| from == first && is_replication(request));
            assert_eq!(world.count(first, 5, options.clone()).await.unwrap_err().outcome, Outcome::Unknown);
            kill_and_wait(&world.cluster, &[first]).await;
            assert_eq!(world.count(second, 5, options).await, Ok(json!(6)));
            world.revive(first).await;
            assert_eq!(world.merged_value().await, json!(expected));
        });
    }
}

#[test]
fn fallback_accepts_increments_while_every_owner_is_down() {
    sim(1, |time| async move {
        let (world, [first, second, third, other]) = start(time, "counter", None).await;
        world.count(first, 1, at(Level::All)).await.unwrap();
        for amount in [10, 100] {
            kill_and_wait(&world.cluster, &[first, second, third]).await;
            world.count(other, amount, at(Level::Any)).await.unwrap();
            world.kill(other);
            world.revive(other).await;
            kill_and_wait(&world.cluster, &[first]).await;
            world.count(other, 2 * amount, at(Level::Any)).await.unwrap();
            world.count(other, 4 * amount, at(Level::Any)).await.unwrap();
            for owner in [first, second, third] {
                world.cluster.start(owner).await.unwrap();
            }
            world.merged_value().await;
        }
        assert_eq!(world.merged_value().await, json!(771));
    });
}

#[test]
fn delete_removes_exactly_what_it_saw_and_is_collected() {
    sim(1, |time| async move {
        let (world, [first, second, ..]) = start(time, "counter", None).await;
        world.count(first, 1, at(Level::All)).await.unwrap();
        world.isolate(&[first]).await;
        assert_eq!(world.count(first, 10, at(Level::One)).await, Ok(json!(11)));
        world.delete_key(second).await;
        time.sleep(30 * SECOND).await;
        assert_eq!(world.merged_value().await, json!(10));

        world.delete_key(second).await;
        let is_collected = || (0..4).all(|machine| world.cluster.audit(machine).records.is_empty());
        assert!(!world.cluster.until(60 * SECOND, is_collected).await, "a late hint may need the deduction");
        (0..4).for_each(|machine| world.cluster.clock(machine).jump(8 * 24 * 3600 * 1000));
        assert!(world.cluster.until(300 * SECOND, is_collected).await);
        assert_eq!(world.count(first, 100, at(Level::One)).await, Ok(json!(100)));
        assert_eq!(world.merged_value().await, json!(100));
    });
}

#[test]
fn counter_outlives_many_unclean_restarts_and_layout_changes() {
    sim(1, |time| async move {
        let (world, machines) = start(time, "counter", None).await;
        let restarts = quick_or_full(70, 1000);
        for restart in 0..restarts {
            let machine = machines[restart as usize % 3];
            world.cluster.crash(machine, if restart % 5 == 0 { CrashKind::PowerCut } else { CrashKind::Killed });
            world.revive(machine).await;
            let options = WriteOptions { idempotency_key: Some(restart.to_string().into()), ..at(Level::Quorum) };
            while world.count(machine, 1, options.clone()).await.is_err() {
                time.sleep(SECOND / 10).await;
            }
            if restart % 10 == 9 {
                assert!(world.cluster.wait_until_healthy(120 * SECOND).await);
                world.configure(BUCKET, json!({"mode": "counter", "n": 4 - restart / 10 % 2})).await;
            }
        }
        assert_eq!(world.merged_value().await, json!(restarts));
        let bytes: usize = world.cluster.audit(machines[0]).records.values().map(|record| record.len()).sum();
        eprintln!("{bytes} bytes after {restarts} restarts");
        assert!(bytes < 10_000 + 64 * restarts as usize, "{bytes}");

        let context = world.cluster.kv(0).unwrap().get(key(), ReadOptions::default()).await.unwrap().context;
        assert!(context.0.len() < 2000, "{} bytes", context.0.len());
        world.count(machines[1], 7, at(Level::Quorum)).await.unwrap();
        let options = WriteOptions { context: Some(context), ..WriteOptions::default() };
        assert_eq!(world.patch(machines[2], Update::new().clear(), options).await, Ok(json!(7)));
    });
}
