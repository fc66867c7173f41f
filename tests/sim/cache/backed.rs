//! Scenarios in a cache with a backing bucket.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate::Level;
use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::time::SimTime;
use serde_json::json;

use super::{BOUND, Topology, World, at_level, id, needs};
use crate::harness::{SECOND, sim};
use crate::relay::{EU, US};

needs! {
    replaced_value_is_not_loaded_again: Bug::LoadIgnoresAwaitedWrites;
    write_that_arrives_through_repair_invalidates: Bug::ReplicaSkipsAnnouncement;
    restarted_replica_supersedes_what_it_missed: Bug::WriteThroughSkipsRead;
}

/// Starts a cluster in which every node has read the value `old` through the cache.
async fn backed(time: SimTime, topology: Topology, bug: Option<Bug>, store: serde_json::Value) -> World {
    let world = World::start(time, 1, topology, bug).await;
    world.configure("store", store).await;
    world.create_cache(json!({"backing": "store"})).await;
    world.write(0, id("cache", "k"), Some("old"), at_level(Level::All)).await.unwrap();
    for machine in 0..world.cluster.len() {
        assert_eq!(world.get(machine).await, "old");
    }
    world
}

/// Starts two regions between which invalidations pass, but replica reads and writes do not.
async fn lagging_wan(time: SimTime, bug: Option<Bug>) -> World {
    let world = backed(time, Topology::TwoRegions, bug, json!({"r": "local_quorum", "mode": "lww"})).await;
    world.lose(|from, to, body| {
        US.contains(&from) != US.contains(&to) && matches!(body, RequestBody::Write(_) | RequestBody::Read(_))
    });
    world
}

async fn until_store_has(world: &World, machine: usize, value: &str) {
    let store = world.cluster.node(machine).unwrap().open_bucket("store").unwrap();
    for _ in 0..600 {
        if store.get("k").await.is_ok_and(|found| found.is_some_and(|found| found == value)) {
            return;
        }
        world.time.sleep(SECOND / 10).await;
    }
    panic!("the store did not converge");
}

async fn replaced_value_is_not_loaded_again(time: SimTime, bug: Option<Bug>) -> bool {
    let world = lagging_wan(time, bug).await;
    world.write(EU[0], id("store", "k"), Some("new"), at_level(Level::LocalQuorum)).await.unwrap();
    time.sleep(SECOND / 5).await;
    let during_lag = world.read(US[0], id("cache", "k")).await;
    world.heal();
    during_lag.ok().is_none_or(|value| value == "new") && world.get_after_bound(US[0]).await == "new"
}

async fn write_that_arrives_through_repair_invalidates(time: SimTime, bug: Option<Bug>) -> bool {
    let world = lagging_wan(time, bug).await;
    world.write(EU[0], id("store", "k"), Some("new"), at_level(Level::All)).await.unwrap_err();
    assert_eq!(world.get_after_bound(US[0]).await, "old", "the write must not have arrived");
    world.heal();
    until_store_has(&world, US[0], "new").await;
    world.get_after_bound(US[0]).await == "new"
}

async fn restarted_replica_supersedes_what_it_missed(time: SimTime, bug: Option<Bug>) -> bool {
    let world = backed(time, Topology::FourNodes, bug, json!({})).await;
    let [a, _, c, _] = world.by_ownership("store");
    let mut supersedes = true;
    for last in [Some("last"), None] {
        world.cluster.stop(c).await.unwrap();
        world.put(a, "missed").await;
        world.revive(c).await;
        while world.write(c, id("cache", "k"), last, WriteOptions::default()).await.is_err() {}
        supersedes &= world.read(a, id("store", "k")).await.unwrap() == last.unwrap_or_default();
    }
    supersedes
}

#[test]
fn key_read_just_after_a_restart_is_invalidated() {
    sim(1, |time| async move {
        let world = backed(time, Topology::FourNodes, None, json!({})).await;
        let [a, b, c, d] = world.by_ownership("cache");
        for (round, owner) in [a, b, c].into_iter().enumerate() {
            world.kill(owner);
            time.sleep(5 * SECOND).await;
            world.revive(owner).await;
            while world.read(owner, id("cache", "k")).await.is_err() {}
            world.put(d, &round.to_string()).await;
            assert_eq!(world.get(owner).await, round.to_string());
        }
    });
}

#[test]
fn cache_converges_with_its_store_after_a_cut() {
    sim(1, |time| async move {
        let world = backed(time, Topology::TwoRegions, None, json!({"r": "local_quorum"})).await;
        world.isolate(&US).await;
        world.write(EU[0], id("cache", "k"), Some("new"), at_level(Level::LocalQuorum)).await.unwrap();
        time.sleep(4 * SECOND).await;
        assert_eq!(world.get(US[0]).await, "old");
        world.heal();
        until_store_has(&world, US[0], "new").await;
        assert_eq!(world.get_after_bound(US[0]).await, "new");
    });
}

#[test]
fn cut_off_region_without_replicas_keeps_its_hits_and_fails_global_levels() {
    sim(1, |time| async move {
        let world = backed(time, Topology::TwoRegions, None, json!({"regions": {"us": 0}})).await;
        world.isolate(&US).await;
        for level in [Level::All, Level::EachQuorum] {
            world.write(EU[0], id("cache", "k"), None, at_level(level)).await.unwrap_err();
        }
        for machine in US {
            assert_eq!(world.get_after_bound(machine).await, "old");
        }
        world.heal();
        time.sleep(BOUND).await;
        assert_eq!(join_all(US.map(|machine| world.get(machine))).await, ["", "", ""]);
    });
}

#[test]
fn concurrent_puts_leave_siblings_only_in_the_store_and_a_retry_applies_once() {
    sim(1, |time| async move {
        let world = backed(time, Topology::FourNodes, None, json!({})).await;
        let [a, b, _, d] = world.by_ownership("store");
        let options = WriteOptions { idempotency_key: Some("once".into()), ..WriteOptions::default() };
        let keyed = |machine| world.write(machine, id("cache", "k"), Some("retried"), options.clone());
        keyed(a).await.unwrap();
        world.delete(d).await;
        keyed(b).await.unwrap();
        assert_eq!(world.get(d).await, "");

        // Neither put may learn of the other from an ack, or it would replace that one.
        world.lose(|_, _, body| matches!(body, RequestBody::Write(_)));
        let put = |machine, value| world.write(machine, id("cache", "k"), Some(value), at_level(Level::One));
        let (x, y) = tokio::join!(put(a, "x"), put(b, "y"));
        x.and(y).unwrap();
        world.heal();
        time.sleep(15 * SECOND).await;
        let stored = world.read(d, id("store", "k")).await.unwrap();
        assert!(stored == "x+y" || stored == "y+x", "{stored}");
        for machine in 0..4 {
            assert_eq!(world.get(machine).await, stored[..1]);
        }
        let read = world.cluster.kv(d).unwrap().get(id("cache", "k"), Default::default()).await.unwrap();
        assert!(read.siblings[0].value.as_ref().unwrap().meta.is_empty(), "clients must not see the mark");
        let options = WriteOptions { context: Some(read.context), ..WriteOptions::default() };
        world.write(d, id("cache", "k"), Some("z"), options).await.unwrap();
        assert_eq!(world.read(d, id("store", "k")).await.unwrap(), "z", "the hidden value must not return");
    });
}

#[test]
fn writes_with_one_context_stay_visible_until_a_write_without_one() {
    sim(1, |time| async move {
        let world = backed(time, Topology::FourNodes, None, json!({})).await;
        let [a, b, c, d] = world.by_ownership("store");
        for (bucket, second) in [("cache", Some("y")), ("store", Some("y")), ("cache", None)] {
            let read = world.cluster.kv(d).unwrap().get(id("cache", "k"), Default::default()).await.unwrap();
            let options = WriteOptions { context: Some(read.context), ..at_level(Level::All) };
            world.write(a, id(bucket, "k"), Some("x"), options.clone()).await.unwrap();
            world.write(b, id(bucket, "k"), second, options).await.unwrap();
            for machine in 0..4 {
                assert_eq!(world.get(machine).await, if second.is_some() { "y+x" } else { "x" });
            }

            world.put(c, "replaced").await;
            assert_eq!(world.get(d).await, "replaced");
        }
    });
}

#[test]
fn concurrent_updates_through_a_cache_lose_no_item() {
    sim(1, |time| async move {
        let world = &backed(time, Topology::FourNodes, None, json!({})).await;
        let carts =
            |machine| world.cluster.node(machine).unwrap().open_bucket("cache").unwrap().json::<BTreeSet<usize>>();
        let add = async |machine, item| {
            let merge = |siblings: Vec<BTreeSet<usize>>| siblings.into_iter().flatten().chain([item]).collect();
            carts(machine).update("cart", merge).await.unwrap()
        };

        for round in 0..25 {
            join_all((0..3).map(|machine| add(machine, round * 3 + machine))).await;
        }
        assert_eq!(add(3, 75).await, BTreeSet::from_iter(0..=75));
    });
}

#[test]
fn update_beside_a_delete_keeps_the_stored_expiry_and_not_the_cached_one() {
    sim(1, |time| async move {
        let world = backed(time, Topology::FourNodes, None, json!({})).await;
        let [a, b, _, d] = world.by_ownership("store");
        let cache = world.cluster.node(d).unwrap().open_bucket("cache").unwrap();

        // The delete arrives between the update's read and its write.
        (0..4).filter(|other| *other != d).for_each(|other| world.delay(d, other, SECOND / 10));
        let delete = async {
            time.sleep(SECOND * 3 / 20).await;
            world.delete(b).await;
        };
        let update = cache.timeout(5 * SECOND);
        let (updated, ()) = tokio::join!(update.update("k", |old| [&old[0][..], b"er"].concat().into()), delete);
        assert_eq!(updated.unwrap(), "older");

        let stored = world.cluster.kv(a).unwrap().get(id("store", "k"), Default::default()).await.unwrap();
        assert!(stored.siblings.iter().any(|sibling| sibling.value.is_some() && sibling.expires_at.is_none()));
    });
}

#[test]
fn read_at_a_quorum_goes_to_the_store() {
    sim(1, |time| async move {
        let world = backed(time, Topology::FourNodes, None, json!({})).await;
        let [a, b, ..] = world.by_ownership("cache");
        world.isolate(&[a]).await;
        time.sleep(5 * SECOND).await;
        world.put(b, "new").await;

        assert_eq!(world.get(a).await, "old");
        world.read_at(a, id("cache", "k"), Level::Quorum).await.unwrap_err();
        assert_eq!(world.read_at(b, id("cache", "k"), Level::Quorum).await.unwrap(), "new");
    });
}

#[test]
fn purge_is_visible_on_every_node_when_it_returns() {
    sim(1, |time| async move {
        let world = backed(time, Topology::TwoRegions, None, json!({})).await;
        world.cluster.node(0).unwrap().purge_bucket(id("store", "k").bucket, 30 * SECOND).await.unwrap();
        assert_eq!(join_all((0..6).map(|machine| world.get(machine))).await, [""; 6]);
    });
}
