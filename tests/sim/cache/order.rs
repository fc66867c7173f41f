//! Plain writes, atomic operations and loads have one order in a region (I-CACHE-ORDER).

use quorate::BucketHandle;
use serde_json::json;

use super::{Topology, World};
use crate::cache_order;
use crate::harness::{SECOND, sim};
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
}

#[test]
fn concurrent_writes_are_linearizable_for_many_seeds() {
    (2..102).for_each(|seed| check_rounds(seed, 50));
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
