//! A bucket that excludes a region is not written there, and loses nothing on the way.

use quorate::kv::admin::{Overlap, Precondition};
use quorate::kv::{Error, WriteOptions};
use quorate::node::Config;
use quorate::protocol::quorum::Level;
use quorate::sim::cluster::{Cluster, Setup};
use serde_json::{Value, json};

use crate::harness::{SECOND, id, kill_and_wait, read, sim, start_cluster, values};
use crate::sweep::scenario_seeds;

const US: std::ops::Range<usize> = 3..6;

fn place(machine: usize, config: &mut Config) {
    config.node.region = ["eu", "us"][machine / 3].into();
}

/// Changes the bucket through `n0`, and returns the regions that are excluded but still written.
async fn set(cluster: &Cluster, settings: Value) -> Vec<String> {
    let (node, bucket) = (cluster.node(0).unwrap(), id("k").bucket);
    let guard = Precondition { matches: node.bucket(&bucket).unwrap().etag, absent: false };
    node.set_bucket(bucket.clone(), serde_json::from_value(settings).unwrap(), guard, 10 * SECOND).await.unwrap();
    node.placement(&bucket).unwrap().leaving
}

async fn put(cluster: &Cluster, machine: usize, key: &str, w: Level) -> Result<(), Error> {
    let options = WriteOptions { w, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id(key), "v".into(), options).await.map(drop)
}

fn records_in_us(cluster: &Cluster) -> usize {
    let running = US.filter_map(|machine| Some((machine, cluster.node(machine)?)));
    running
        .map(|(machine, node)| cluster.audit(machine).records.len() + node.replica().hints().total().0 as usize)
        .sum()
}

#[test]
fn no_write_reaches_a_region_once_an_empty_bucket_excludes_it() {
    for (seed, down) in scenario_seeds(1).flat_map(|seed| [None, Some(1), Some(4)].map(|down| (seed, down))) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 6), place).await;
            kill_and_wait(&cluster, down.as_slice()).await;
            if down == Some(4) {
                set(&cluster, json!({"r": "quorum"})).await;
            }
            assert_eq!(set(&cluster, json!({"regions": {"us": 0}})).await, [""; 0], "seed {seed}, {down:?}");
            for machine in (0..6).filter(|machine| Some(*machine) != down) {
                put(&cluster, machine, &machine.to_string(), Level::Quorum).await.unwrap();
                assert_eq!(records_in_us(&cluster), 0, "seed {seed}, {down:?}: through n{machine}");
            }
            if let Some(machine) = down {
                // It starts with the layout from before the change.
                cluster.start(machine).await.unwrap();
                while put(&cluster, machine, "late", Level::Quorum).await.is_err() {
                    cluster.until(SECOND / 100, || false).await;
                }
            }
            assert!(!cluster.until(10 * SECOND, || records_in_us(&cluster) > 0).await, "seed {seed}, {down:?}");
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            cluster.end();
        });
    }
}

/// Without the search for data, the change would complete at once and the read would miss the key.
#[test]
fn bucket_with_data_is_copied_before_a_region_is_dropped() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 6), place).await;
            put_in_us_alone(&cluster).await;
            let node = cluster.node(0).unwrap();
            assert_eq!(set(&cluster, json!({"regions": {"us": 0}})).await, ["us"], "seed {seed}");
            assert!(cluster.until(300 * SECOND, || node.placement(&id("k").bucket).unwrap().leaving.is_empty()).await);
            assert_eq!(values(&read(&cluster, 0, "k", Level::Quorum, false).await.unwrap()), ["v"], "seed {seed}");
            assert!(cluster.until(300 * SECOND, || records_in_us(&cluster) == 0).await, "seed {seed}");
            cluster.end();
        });
    }
}

/// The only copy is on a member that is down, so the bucket seems empty.
#[test]
fn write_that_the_search_for_data_missed_is_handed_over() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 6), place).await;
            let others: Vec<_> = [0, 1, 2, 4, 5].map(|machine| cluster.address(machine)).into();
            cluster.net().partition(&[&cluster.address(3)], &Vec::from_iter(others.iter().map(String::as_str)));
            put(&cluster, 3, "k", Level::One).await.unwrap();
            kill_and_wait(&cluster, &[3]).await;
            cluster.net().heal();
            assert_eq!(set(&cluster, json!({"regions": {"us": 0}})).await, [""; 0], "seed {seed}");
            cluster.start(3).await.unwrap();
            assert!(cluster.until(300 * SECOND, || records_in_us(&cluster) == 0).await, "seed {seed}");
            assert_eq!(values(&read(&cluster, 0, "k", Level::Quorum, false).await.unwrap()), ["v"], "seed {seed}");
            cluster.end();
        });
    }
}

/// Stores `k` in `us`, with neither hints nor anti-entropy to take it to `eu`.
async fn put_in_us_alone(cluster: &Cluster) {
    let address = |machine| cluster.address(machine);
    cluster.net().partition(&[&address(0), &address(1), &address(2)], &[&address(3), &address(4), &address(5)]);
    put(cluster, 3, "k", Level::LocalQuorum).await.unwrap();
    kill_and_wait(cluster, &[3]).await;
    cluster.net().heal();
    cluster.start(3).await.unwrap();
}

#[test]
fn placement_gives_the_real_replica_counts_and_overlap() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 6), place).await;
        let cases = [
            (json!({}), 6, Overlap::Everywhere),
            (json!({"r": 1, "w": 3}), 6, Overlap::Nowhere),
            (json!({"r": "local_quorum", "w": "local_quorum"}), 6, Overlap::InRegion),
            (json!({"r": "local_quorum", "w": "each_quorum"}), 6, Overlap::Everywhere),
            (json!({"sloppy": true}), 6, Overlap::Nowhere),
            (json!({"r": 1, "w": 3, "regions": {"eu": 5}, "only_listed_regions": true}), 3, Overlap::Everywhere),
        ];
        for (settings, total, overlap) in cases {
            set(&cluster, settings.clone()).await;
            let placement = cluster.node(0).unwrap().placement(&id("k").bucket).unwrap();
            assert_eq!((placement.total, placement.overlap), (total, Some(overlap)), "{settings}");
        }
        cluster.end();
    });
}
