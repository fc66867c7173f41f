//! A request may use its whole timeout on slow replicas, and still does without one that hangs.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::{ChangeCursor, ChangeOptions, KeyPage, ListOptions};
use quorate::options::WriteOptions;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{Bucket, Level};
use serde_json::{Value, json};

use super::start_metered;
use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;
use crate::world::{World, id};

const TIMEOUT: Duration = Duration::from_secs(30);

fn bucket() -> Bucket {
    Bucket::new("b").unwrap()
}

/// Writes keys to every replica, and returns them in order.
async fn fill(world: &World, count: u64) -> Vec<String> {
    let kv = world.cluster.kv(0).unwrap();
    let keys: Vec<_> = (0..count).map(|key| format!("group/{key:05}")).collect();
    let put = async |key: &String| {
        let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
        kv.put(id("b", key), "v".into(), options).await.unwrap();
    };
    for some in keys.chunks(64) {
        join_all(some.iter().map(put)).await;
    }
    keys
}

fn keys_of(page: &KeyPage) -> Vec<String> {
    assert_eq!(page.gaps, []);
    page.keys.iter().map(|key| String::from_utf8_lossy(key.key.as_bytes()).into_owned()).collect()
}

async fn start(time: SimTime, settings: Value) -> World {
    let world = World::of(time, Setup::new(1, 3)).await;
    world.configure("b", settings).await;
    world
}

/// Makes each storage job of these machines take `time`.
fn slow_down(world: &World, machines: std::ops::Range<usize>, time: Duration) {
    machines.for_each(|machine| world.cluster.disk(machine, |disk| disk.slow_reads(time)));
}

#[test]
fn listing_of_values_returns_shorter_pages_and_reads_few_records_per_job() {
    sim(1, |time| async move {
        let (world, meter) = start_metered(time, Setup::new(1, 3)).await;
        let keys = fill(&world, quick_or_full(2000, 20_000)).await;
        let kv = world.cluster.kv(0).unwrap();
        meter.lock().unwrap().object_time = Duration::from_millis(2);
        meter.lock().unwrap().max_job_objects = 0;

        let options =
            ListOptions { values: true, r: Level::One, limit: 1000, timeout: TIMEOUT, ..ListOptions::default() };
        let mut page = kv.list(bucket(), options.clone()).await.unwrap();
        let mut listed = keys_of(&page);
        assert_eq!(listed, keys[..1000]);
        while let cursor @ Some(_) = page.cursor {
            page = kv.list(bucket(), ListOptions { cursor, timeout: SECOND, ..options.clone() }).await.unwrap();
            assert!(page.keys.len() < 1000);
            assert!(page.keys.iter().all(|key| key.values.as_ref().unwrap().len() == 1));
            listed.extend(keys_of(&page));
        }
        assert_eq!(listed, keys);
        assert_eq!(meter.lock().unwrap().max_job_objects, 5);
    });
}

#[test]
fn listing_and_range_wait_for_slow_replicas() {
    for settings in [json!({"mode": "lww"}), json!({"group_by": "/"})] {
        sim(1, |time| async move {
            let world = start(time, settings).await;
            let keys = fill(&world, 10).await;
            slow_down(&world, 0..3, 3 * SECOND / 2);
            let options =
                ListOptions { prefix: "group/".into(), r: Level::Quorum, timeout: TIMEOUT, ..ListOptions::default() };
            assert_eq!(keys_of(&world.cluster.kv(0).unwrap().list(bucket(), options).await.unwrap()), keys);
        });
    }
}

#[test]
fn listing_replaces_a_slow_replica_although_it_has_time_to_wait() {
    sim(1, |time| async move {
        let world = start(time, json!({"mode": "lww"})).await;
        let keys = fill(&world, 10).await;
        slow_down(&world, 0..1, 3 * SECOND);
        let options = ListOptions { r: Level::One, timeout: TIMEOUT, ..ListOptions::default() };
        assert_eq!(keys_of(&world.cluster.kv(0).unwrap().list(bucket(), options).await.unwrap()), keys);
        assert_eq!(world.cluster.node(0).unwrap().metrics().lists.asked.get(), 1);
    });
}

#[test]
fn feed_waits_for_a_slow_majority() {
    sim(1, |time| async move {
        let world = start(time, json!({"changes": true})).await;
        let kv = world.cluster.kv(0).unwrap();
        let mut options = ChangeOptions::default().with_cursor(ChangeCursor::now());
        options.timeout = TIMEOUT;
        let cursor = kv.changes(bucket(), options.clone()).await.unwrap().cursor;
        fill(&world, 1).await;
        slow_down(&world, 0..3, 3 * SECOND / 2);
        assert_eq!(kv.changes(bucket(), options.with_cursor(cursor)).await.unwrap().changes.len(), 1);
    });
}

#[test]
fn layout_change_waits_for_slow_voters() {
    sim(1, |time| async move {
        let world = start(time, json!({"mode": "lww"})).await;
        slow_down(&world, 1..3, 6 * SECOND / 5);
        world.cluster.node(0).unwrap().purge_bucket(bucket(), 4 * TIMEOUT).await.unwrap();
    });
}
