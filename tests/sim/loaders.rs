//! `get_or_load` in caches with a backing bucket, and across tombstone GC.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::future::{join, join_all};
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{BucketHandle, Bytes, Error};
use serde_json::json;

use crate::harness::{SECOND, sim};
use crate::world::World;

async fn start(time: SimTime, setup: Setup) -> World {
    let world = World::of(time, Setup { partitions: 4, lag: 0.0, ..setup }).await;
    world.cluster.disable_rare_paths();
    world
}

fn handle(world: &World, machine: usize, bucket: &str) -> BucketHandle {
    world.cluster.node(machine).unwrap().open_bucket(bucket).unwrap()
}

#[test]
fn backed_cache_runs_one_loader_however_long_it_takes() {
    sim(1, async |time| {
        let world = start(time, Setup::new(1, 4)).await;
        world.configure("s", json!({"ttl": "24h"})).await;

        // The loader outlasts its lease, and the store's "not found" unless that lasts an hour.
        for (bucket, negative_ttl) in [("a", "0s"), ("b", "1s"), ("c", "1h")] {
            world.configure(bucket, json!({"role": "cache", "backing": "s", "negative_ttl": negative_ttl})).await;
            time.sleep(3 * SECOND).await;
            let loads = AtomicUsize::new(0);
            let load = async |machine, key, loaded: Option<Bytes>| {
                let loader = async {
                    loads.fetch_add(1, SeqCst);
                    time.sleep(4 * SECOND).await;
                    Ok::<_, Error>(loaded.clone())
                };
                assert_eq!(handle(&world, machine, bucket).get_or_load(key, loader).await.unwrap(), loaded);
            };

            let callers = join_all((0..8).map(|caller| load(caller % 4, "k", Some("v".into()))));
            let reader = async {
                time.sleep(2 * SECOND).await;
                assert_eq!(handle(&world, 0, bucket).get("k").await.unwrap(), None);
            };
            join(callers, reader).await;
            assert_eq!(loads.swap(0, SeqCst), 1, "{negative_ttl}");
            for machine in 0..4 {
                assert_eq!(handle(&world, machine, bucket).get("k").await.unwrap().unwrap(), "v");
            }

            if negative_ttl == "1h" {
                for machine in 0..4 {
                    load(machine, "absent", None).await;
                }
                assert_eq!(loads.into_inner(), 1, "a loader's \"not found\" is cached");
            }
        }
    });
}

#[test]
fn load_does_not_revive_a_key_whose_delete_gc_has_erased() {
    sim(1, async |time| {
        let world = start(time, Setup { linger: Some(SECOND), ..Setup::new(1, 3) }).await;
        world.configure("b", json!({"mode": "linearizable"})).await;
        time.sleep(3 * SECOND).await;
        let (bucket, writer) = (handle(&world, 0, "b"), handle(&world, 1, "b"));

        let overtaken = async {
            writer.put("k", "written").await?;
            writer.delete("k").await?;
            time.sleep(60 * SECOND).await;
            Ok::<_, quorate::HandleError>(Some("old".into()))
        };
        assert_eq!(bucket.get_or_load("k", overtaken).await.unwrap().unwrap(), "old");
        assert_eq!(writer.get("k").await.unwrap(), None);

        // Only GC keeps a slow load from being stored, and the rejected put has left it one more record.
        time.sleep(20 * SECOND).await;
        let slow = async {
            time.sleep(10 * SECOND).await;
            Ok::<_, Error>(Some("new".into()))
        };
        bucket.get_or_load("other", slow).await.unwrap();
        assert_eq!(writer.get("other").await.unwrap().unwrap(), "new");
    });
}
