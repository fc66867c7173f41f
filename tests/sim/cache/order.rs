//! Plain writes, atomic operations and loads have one order in a region (I-CACHE-ORDER).

use futures_util::future::join_all;
use quorate::BucketHandle;
use serde_json::json;

use super::{BOUND, Topology, World};
use crate::cache_order;
use crate::harness::{SECOND, sim};
use crate::options::seeds;
use crate::relay::{EU, US};

fn open(world: &World, machine: usize) -> BucketHandle {
    world.cluster.node(machine).unwrap().open_bucket("cache").unwrap()
}

fn check_rounds(seed: u64, rounds: u64) {
    sim(seed, |time| async move {
        let world = World::start(time, seed, Topology::FourNodes, None).await;
        world.create_cache(json!({})).await;
        let caches = [0, 1, 2, 3].map(|machine| open(&world, machine));
        cache_order::check_rounds(&caches, seed, rounds, async |delay| time.sleep(delay).await).await;
    });
}

#[test]
fn concurrent_writes_through_all_nodes_are_linearizable() {
    check_rounds(1, 100);
    // A read on another node overlaps a delete, and follows a load that has seen that delete.
    check_rounds(81, 30);
}

#[test]
fn concurrent_writes_are_linearizable_for_many_seeds() {
    seeds(100).into_iter().for_each(|seed| check_rounds(seed, 50));
}

#[test]
fn increments_and_touches_stay_in_their_region() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::TwoRegions, None, json!({})).await;
        for count in 1..=5 {
            for machine in [EU[0], US[0]] {
                assert_eq!(open(&world, machine).increment("k", 1).await.unwrap(), count);
                assert!(open(&world, machine).touch("k").await.unwrap());
                time.sleep(SECOND / 2).await;
            }
        }

        world.delete(EU[0]).await;
        assert_eq!(world.get_after_bound(US[0]).await, "");
    });
}

/// Returns the values that the nodes of `us` serve.
async fn values_in_us(world: &World) -> Vec<String> {
    join_all(US.map(|machine| world.get(machine))).await
}

#[test]
fn touches_and_increments_do_not_undo_a_delete_in_another_region() {
    sim(1, |time| async move {
        let world = &World::with_cache(time, Topology::TwoRegions, None, json!({})).await;
        for round in 0..24 {
            world.put(US[0], "1000").await;
            time.sleep(SECOND * (round % 2 * 2)).await;

            let end = time.now() + 150_000;
            let use_key = async |machine| {
                while time.now() < end {
                    time.sleep(SECOND / 1000).await;
                    open(world, machine).touch("k").await.unwrap();
                    if round % 3 == 0 {
                        open(world, machine).increment("k", 1).await.unwrap();
                    }
                }
            };
            let delete = async {
                time.sleep(SECOND / 100).await;
                world.delete(EU[0]).await;
            };
            tokio::join!(join_all(US.map(use_key)), delete);

            time.sleep(SECOND).await;
            let values = values_in_us(world).await;
            assert!(values.iter().all(|value| *value == values[0] && value.len() < 4), "round {round}: {values:?}");
        }
    });
}

#[test]
fn touches_during_a_cut_do_not_undo_a_delete_on_the_other_side() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::TwoRegions, None, json!({})).await;
        world.put(US[0], "session").await;
        time.sleep(BOUND).await;
        world.isolate(&US).await;
        world.delete(EU[0]).await;
        for _ in 0..5 {
            time.sleep(SECOND).await;
            assert!(open(&world, US[1]).touch("k").await.unwrap());
        }

        world.heal();
        time.sleep(BOUND).await;
        assert_eq!(values_in_us(&world).await, ["", "", ""]);
    });
}

#[cfg(feature = "redis")]
#[test]
fn redis_counts_in_its_region_and_deletes_in_all() {
    sim(1, |time| async move {
        let world = &World::start(time, 1, Topology::TwoRegions, None).await;
        world.configure("redis0", json!({"role": "cache", "ttl": "1h"})).await;
        let call = async |machine, command: &str| {
            let port = quorate::node::unstable::redis_port(&world.cluster.node(machine).unwrap(), &Default::default());
            crate::redis::Connection(tokio::io::BufReader::new(port.connect())).call(command).await
        };
        for count in 1..=3 {
            for machine in [EU[0], US[0]] {
                assert_eq!(call(machine, "INCR requests").await, count.to_string());
                assert_eq!(call(machine, "EXPIRE requests 60").await, "1");
                time.sleep(SECOND / 2).await;
            }
        }

        let cache = world.cluster.node(US[0]).unwrap().open_bucket("redis0").unwrap();
        let load = |delete: Option<&'static str>| {
            cache.get_or_load("k", async move {
                if let Some(delete) = delete {
                    call(US[1], delete).await;
                }
                Ok::<_, std::io::Error>(Some("old".into()))
            })
        };
        let scripts = [r#"EVAL "redis.call('del', KEYS[1])" 1 k"#, r#"EVAL "redis.call('del', 'other', 'k')" 0"#];
        for delete in ["DEL k", "UNLINK other k", "GETDEL k"].into_iter().chain(scripts) {
            load(Some(delete)).await.unwrap();
            assert_eq!(cache.get("k").await.unwrap(), None, "{delete} during a load");

            time.sleep(BOUND).await;
            load(None).await.unwrap();
            assert!(cache.get("k").await.unwrap().is_some());
            call(EU[0], delete).await;
            time.sleep(BOUND).await;
            assert_eq!(cache.get("k").await.unwrap(), None, "{delete} in another region");
        }
    });
}
