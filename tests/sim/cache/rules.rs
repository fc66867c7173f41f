//! Scenarios in a cache without a source. Each returns whether the guarantee held.
//!
//! On four nodes, `a`, `b` and `c` are the key's owners in order, and `d` is no owner.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::options::{WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::time::SimTime;
use quorate::{Condition, ErrorCode, Level};
use serde_json::json;

use super::{BOUND, Topology, World, at_level, id, needs};
use crate::harness::{SECOND, sim};
use crate::relay::{EU, US};

needs! {
    acknowledged_write_is_on_a_slow_owner: Bug::CacheWriteSkipsWait;
    delayed_write_does_not_replace_a_later_one: Bug::CacheAcceptsOlderVersion;
    write_follows_one_from_a_fast_clock: Bug::CacheWriteIgnoresVersions;
    later_write_wins_after_a_cut_despite_skew: Bug::CacheClockIgnoresPeers;
    abandoned_put_does_not_restore_a_deleted_value: Bug::CacheAppliesRetry;
    paused_owner_does_not_restore_a_deleted_value: Bug::CacheForgetsMissedWrites;
    unconfirmed_write_survives_restarts_of_its_writer: Bug::CacheForgetsMissedWrites;
    lost_invalidation_is_noticed: Bug::CacheIgnoresMissedCount;
    unanswered_revalidation_is_repeated: Bug::CacheTrustsIncompleteProbe;
    writer_dies_before_reporting_a_miss: Bug::CacheIgnoresLostContact;
    writer_restarts_before_reporting_a_miss: Bug::CacheIgnoresRestart;
    entry_validated_during_a_cut_is_checked_again: Bug::CacheIgnoresRegainedContact;
    owner_cut_from_the_writer_hears_from_the_others: Bug::CacheMissStaysWithWriter;
    isolated_owner_passes_nothing_on: Bug::CacheTrustsIsolatedOwner;
    new_owner_drops_what_a_lagging_writer_replaced: Bug::CacheIgnoresLayoutChange;
    put_survives_the_restart_of_each_owner: Bug::CacheMissSkipsOwners;
    levels_fail_without_their_owners: Bug::CacheIgnoresWriteLevel;
    only_a_majority_acknowledges_a_write_or_grants_a_claim: Bug::CacheIgnoresWriteLevel;
    replaced_value_is_not_served_stale: Bug::CacheLoadKeepsCopies;
}

/// Starts four nodes that have the value `old`, and returns them in order of ownership.
async fn four_nodes(time: SimTime, bug: Option<Bug>, n: u8) -> (World, [usize; 4]) {
    let world = World::with_cache(time, Topology::FourNodes, bug, json!({"n": n})).await;
    let machines = world.by_ownership("cache");
    world.put(machines[0], "old").await;
    (world, machines)
}

/// Puts at a level that needs no owner, with a timeout so short that the coordinator returns before it has noticed a fault.
async fn put_hastily(world: &World, machine: usize, value: &str) {
    let options = WriteOptions { timeout: Duration::from_millis(150), ..at_level(Level::Any) };
    world.write(machine, id("cache", "k"), Some(value), options).await.unwrap();
}

fn is_message(body: &RequestBody, name: &str) -> bool {
    matches!(body, RequestBody::Named(named) if named.name == format!("cache.{name}"))
}

async fn acknowledged_write_is_on_a_slow_owner(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [_, _, c, d]) = four_nodes(time, bug, 3).await;
    world.delay(d, c, Duration::from_millis(100));
    world.put(d, "new").await;
    world.get(c).await == "new"
}

async fn delayed_write_does_not_replace_a_later_one(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, _, d]) = four_nodes(time, bug, 3).await;
    world.delay(d, a, Duration::from_millis(300));
    put_hastily(&world, d, "delayed").await;
    world.put(b, "new").await;
    let mut is_kept = true;
    for _ in 0..500 {
        is_kept &= world.get(a).await == "new";
        time.sleep(Duration::from_millis(1)).await;
    }
    is_kept
}

async fn write_follows_one_from_a_fast_clock(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, c, d]) = four_nodes(time, bug, 3).await;
    world.kill(a);
    world.cluster.clock(a).jump(20_000);
    world.cut(a, d);
    // `d` cannot learn of the new clock from the other owners' status messages in time.
    [b, c].into_iter().for_each(|owner| world.delay(owner, d, Duration::from_millis(200)));
    world.revive(a).await;
    world.put(a, "fast").await;
    world.put(d, "new").await;
    world.get(b).await == "new"
}

async fn later_write_wins_after_a_cut_despite_skew(time: SimTime, bug: Option<Bug>) -> bool {
    let world = World::with_cache(time, Topology::TwoRegions, bug, json!({})).await;
    world.kill(US[0]);
    world.cluster.clock(US[0]).jump(20_000);
    world.revive(US[0]).await;
    time.sleep(BOUND).await;
    world.isolate(&US).await;
    world.put(US[0], "old").await;
    time.sleep(3 * SECOND).await;
    world.delete(EU[0]).await;
    assert_eq!(world.get(US[1]).await, "old", "a cut-off region keeps serving");
    world.heal();
    world.get_after_bound(US[1]).await.is_empty()
}

async fn abandoned_put_does_not_restore_a_deleted_value(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, machines @ [a, b, ..]) = four_nodes(time, bug, 3).await;
    let options = WriteOptions { idempotency_key: Some("login".into()), ..WriteOptions::default() };
    let login = |machine| world.write(machine, id("cache", "k"), Some("session"), options.clone());
    world.cluster.pause(a);
    let (abandoned, ()) = tokio::join!(login(a), async {
        login(b).await.unwrap();
        world.delete(b).await;
        world.cluster.resume(a);
    });
    abandoned.unwrap();
    let mut is_gone = true;
    for machine in machines {
        is_gone &= world.get(machine).await.is_empty();
    }
    is_gone
}

async fn paused_owner_does_not_restore_a_deleted_value(time: SimTime, bug: Option<Bug>) -> bool {
    let mut is_gone = true;
    for n in [3, 1] {
        let (world, machines @ [a, _, _, d]) = four_nodes(time, bug, n).await;
        world.cluster.pause(a);
        time.sleep(3 * SECOND).await;
        world.write(d, id("cache", "k"), None, at_level(Level::Any)).await.unwrap();
        assert_eq!(world.get(d).await, "");
        world.cluster.resume(a);
        for _ in 0..300 {
            for machine in machines.into_iter().filter(|machine| *machine != a) {
                is_gone &= world.get(machine).await.is_empty();
            }
            time.sleep(Duration::from_millis(5)).await;
        }
        is_gone &= world.get(a).await.is_empty();
    }
    is_gone
}

async fn unconfirmed_write_survives_restarts_of_its_writer(time: SimTime, bug: Option<Bug>) -> bool {
    let mut is_gone = true;
    for (n, silence) in [(3, Duration::ZERO), (1, BOUND)] {
        let (world, machines @ [a, _, _, d]) = four_nodes(time, bug, n).await;
        world.isolate(&[d]).await;
        time.sleep(silence).await;
        put_hastily(&world, d, "new").await;
        world.kill(d);
        world.heal();
        world.revive(d).await;
        world.kill(d);
        world.revive(d).await;
        time.sleep(BOUND).await;
        for machine in machines {
            is_gone &= world.get(machine).await != "old";
        }
        world.put(a, "later").await;
        world.kill(d);
        world.revive(d).await;
        assert_eq!(world.get_after_bound(a).await, "later", "the watermark must not cover later writes");
    }
    is_gone
}

async fn lost_invalidation_is_noticed(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, 3).await;
    world.lose(move |_, to, body| to == a && is_message(body, "invalidate"));
    world.put(d, "new").await;
    world.get_after_bound(a).await == "new"
}

async fn unanswered_revalidation_is_repeated(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, 3).await;
    world.lose(move |from, to, body| {
        (to == a && is_message(body, "invalidate")) || (from == a && is_message(body, "probe"))
    });
    world.put(d, "new").await;
    assert_eq!(world.get_after_bound(a).await, "old");
    world.heal();
    world.get_after_bound(a).await == "new"
}

async fn writer_dies_before_reporting_a_miss(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, 3).await;
    world.cut(a, d);
    put_hastily(&world, d, "new").await;
    world.kill(d);
    world.get_after_bound(a).await == "new"
}

async fn writer_restarts_before_reporting_a_miss(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, 3).await;
    world.cut(a, d);
    put_hastily(&world, d, "new").await;
    world.kill(d);
    world.heal();
    world.revive(d).await;
    world.get_after_bound(a).await == "new"
}

async fn entry_validated_during_a_cut_is_checked_again(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, ..]) = four_nodes(time, bug, 3).await;
    world.isolate(&[a]).await;
    world.put(b, "new").await;
    time.sleep(BOUND).await;
    world.heal();
    time.sleep(BOUND).await;
    world.isolate(&[a]).await;
    assert_eq!(world.get_after_bound(a).await, "old");
    world.heal();
    world.get_after_bound(a).await == "new"
}

async fn owner_cut_from_the_writer_hears_from_the_others(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, 3).await;
    world.cut(a, d);
    assert_eq!(world.get_after_bound(a).await, "old");
    world.put(d, "new").await;
    world.get_after_bound(a).await == "new"
}

async fn isolated_owner_passes_nothing_on(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, c, d]) = four_nodes(time, bug, 3).await;
    world.cut(a, b);
    world.cut(a, c);
    assert_eq!(world.get_after_bound(a).await, "old");
    world.put(b, "new").await;
    world.get(d).await == "new"
}

/// The writer is the only old owner, so no other can pass its write on.
async fn new_owner_drops_what_a_lagging_writer_replaced(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, ..]) = four_nodes(time, bug, 3).await;
    world.create_cache(json!({"n": 1})).await;
    world.lose(move |from, to, body| {
        (from == a || to == a) && !matches!(body, RequestBody::Named(_) | RequestBody::Heartbeat(_))
    });
    let cache = world.cluster.node(b).unwrap().open_bucket("cache").unwrap();
    // The change is decided, but cannot complete without `a`.
    let _ = cache.configure(json!({"role": "cache", "ttl": "1h", "n": 3})).await;
    assert_eq!(world.get_after_bound(b).await, "old");
    world.put(a, "new").await;
    world.heal();
    world.get_after_bound(b).await == "new"
}

async fn put_survives_the_restart_of_each_owner(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, c, d]) = four_nodes(time, bug, 3).await;
    world.write(d, id("cache", "k"), Some("session"), at_level(Level::Count(2))).await.unwrap();
    let mut is_kept = true;
    for owner in [a, b, c] {
        world.kill(owner);
        is_kept &= world.get(d).await == "session";
        world.revive(owner).await;
        is_kept &= world.get(owner).await == "session";
    }
    is_kept
}

async fn levels_fail_without_their_owners(time: SimTime, bug: Option<Bug>) -> bool {
    let world = World::with_cache(time, Topology::TwoRegions, bug, json!({})).await;
    let delete = async |w| world.write(EU[0], id("cache", "k"), None, at_level(w)).await.map_err(|error| error.code);
    assert_eq!(delete(Level::All).await, Ok(()));
    assert_eq!(delete(Level::Count(4)).await, Err(ErrorCode::BadParameter));
    world.isolate(&[EU[0], EU[1]]).await;
    let before_detection = delete(Level::EachQuorum).await;
    assert_eq!([delete(Level::Quorum).await, delete(Level::Count(2)).await], [Ok(()), Ok(())]);
    before_detection == Err(ErrorCode::WriteTimeout)
        && [delete(Level::All).await, delete(Level::Count(3)).await] == [Err(ErrorCode::QuorumUnavailable); 2]
}

async fn only_a_majority_acknowledges_a_write_or_grants_a_claim(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, machines) = four_nodes(time, bug, 3).await;
    let mut holds = true;
    for (cut_off, silence) in machines.into_iter().flat_map(|cut_off| [(cut_off, Duration::ZERO), (cut_off, BOUND)]) {
        let other = machines.into_iter().find(|other| *other != cut_off).unwrap();
        let claim = async |machine: usize| {
            let options = WriteOptions { idempotency_key: Some(machine.to_string().into()), ..at_level(Level::Quorum) };
            let put = WriteRequest::put(id("cache", &format!("claim {cut_off} {silence:?}")), machine.to_string());
            let put = put.with_condition(Condition::Absent).with_options(options);
            // The retry finds the first attempt on its owner.
            let kv = world.cluster.kv(machine).unwrap();
            kv.submit(put.clone()).await.is_ok() || kv.submit(put).await.is_ok()
        };

        world.isolate(&[cut_off]).await;
        time.sleep(silence).await;
        let delete = |w| world.write(cut_off, id("cache", "k"), None, at_level(w));
        let (is_granted, deleted) = tokio::join!(claim(cut_off), delete(Level::Quorum));
        holds &= !is_granted && deleted.is_err() && delete(Level::LocalQuorum).await.is_err();
        delete(Level::Any).await.unwrap();

        time.sleep(BOUND).await;
        assert!(claim(other).await, "the majority keeps working");
        let cache = world.cluster.node(cut_off).unwrap().open_bucket("cache").unwrap();
        let loaded = cache.get_or_load("missing", async { Ok::<_, std::io::Error>(Some("loaded".into())) }).await;
        assert_eq!(loaded.unwrap().unwrap(), "loaded");
        world.heal();
        time.sleep(2 * BOUND).await;
    }
    holds
}

#[test]
fn read_at_a_quorum_sees_a_write_at_a_quorum_or_fails() {
    sim(1, |time| async move {
        let (world, machines @ [a, b, _, d]) = four_nodes(time, None, 3).await;
        let read = |machine, r| world.read_at(machine, id("cache", "k"), r);

        // The first owner misses each write, and has not noticed yet.
        for (round, machine) in machines.into_iter().enumerate() {
            for value in [None, Some(round.to_string())] {
                world.lose(move |_, to, body| to == a && is_message(body, "invalidate"));
                world.write(d, id("cache", "k"), value.as_deref(), WriteOptions::default()).await.unwrap();
                world.heal();
                assert_eq!(read(machine, Level::Quorum).await.unwrap(), value.unwrap_or_default());
            }
        }

        time.sleep(BOUND).await;
        assert_eq!(world.get(a).await, "3");
        world.isolate(&[a]).await;
        world.put(b, "new").await;
        for _ in 0..2 {
            assert_eq!(read(a, Level::Quorum).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
            assert_eq!(read(b, Level::All).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
            assert_eq!(read(d, Level::Quorum).await.unwrap(), "new");
            assert_eq!(read(a, Level::One).await.unwrap(), "3");
            time.sleep(BOUND).await;
        }
        assert_eq!(read(b, Level::Count(4)).await.unwrap_err().code, ErrorCode::BadParameter);
    });
}

#[test]
fn reads_use_the_level_of_their_bucket() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::FourNodes, None, json!({"r": "quorum"})).await;
        let [a, ..] = world.by_ownership("cache");
        let cache = world.cluster.node(a).unwrap().open_bucket("cache").unwrap();
        cache.put("k", "old").await.unwrap();
        assert_eq!(cache.get("k").await.unwrap().unwrap(), "old");

        world.isolate(&[a]).await;
        cache.get("k").await.unwrap_err();
        assert_eq!(cache.read_level(Level::One).get("k").await.unwrap().unwrap(), "old");
    });
}

async fn replaced_value_is_not_served_stale(time: SimTime, bug: Option<Bug>) -> bool {
    let world = World::with_cache(time, Topology::FourNodes, bug, json!({"ttl": "1s", "stale_if_error": "1h"})).await;
    let [a, b, ..] = world.by_ownership("cache");
    let load = async |machine, value: Option<&'static str>| {
        let cache = world.cluster.node(machine).unwrap().open_bucket("cache").unwrap();
        let loader = async move { value.map(|value| Some(value.into())).ok_or(std::io::Error::other("down")) };
        cache.get_or_load("k", loader).await.ok().flatten()
    };
    load(a, Some("old")).await;
    assert_eq!(world.get(b).await, "old");
    time.sleep(BOUND).await;
    assert_eq!(load(a, Some("new")).await.unwrap(), "new");
    time.sleep(SECOND).await;
    world.kill(a);
    load(b, None).await.is_none_or(|value| value != "old")
}

#[test]
fn retry_in_another_region_keeps_the_put_but_not_past_a_delete() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::TwoRegions, None, json!({})).await;
        let options = WriteOptions { idempotency_key: Some("login".into()), ..at_level(Level::All) };
        let login = |machine| world.write(machine, id("cache", "k"), Some("session"), options.clone());
        login(EU[0]).await.unwrap();
        login(US[0]).await.unwrap();
        assert_eq!(world.get(US[1]).await, "session");
        world.delete(US[0]).await;
        login(US[1]).await.unwrap();
        assert_eq!(world.get(US[2]).await, "");
    });
}

#[test]
fn readers_that_revalidate_together_share_one_load() {
    sim(1, |time| async move {
        let (world, [a, b, ..]) = four_nodes(time, None, 3).await;
        world.isolate(&[a]).await;
        time.sleep(BOUND).await;
        world.delete(b).await;
        world.heal();
        time.sleep(BOUND).await;
        let loads = std::sync::atomic::AtomicUsize::new(0);
        let load = async |_| {
            let loader = async {
                loads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                time.sleep(SECOND / 10).await;
                Ok::<_, std::io::Error>(Some("new".into()))
            };
            let cache = world.cluster.node(a).unwrap().open_bucket("cache").unwrap();
            assert_eq!(cache.get_or_load("k", loader).await.unwrap().unwrap(), "new");
        };
        join_all((0..50).map(load)).await;
        assert_eq!(loads.into_inner(), 1);
    });
}
