//! Requests use the nearest healthy replicas. All times are simulated.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::kv::{ListOptions, WriteOptions};
use quorate::node::Config;
use quorate::protocol::quorum::Level;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::Link;
use quorate::sim::time::SimTime;
use serde_json::json;

use crate::harness::{SECOND, id, kill_and_wait, read, sim, start_cluster};
use crate::sweep::scenario_seeds;

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
/// Round trips between the regions, in microseconds.
const ROUND_TRIPS: [[u64; 3]; 3] = [[500, 72_000, 191_000], [72_000, 500, 150_000], [191_000, 150_000, 500]];
const KEYS: usize = 30;

fn place(machine: usize, config: &mut Config) {
    config.node.region = REGIONS[machine / 3].into();
}

fn set_round_trip(cluster: &Cluster, one: usize, other: usize, micros: u64) {
    let delay = Duration::from_micros(micros / 2);
    for (from, to) in [(one, other), (other, one)] {
        let link = Link { delay_min: delay, delay_max: delay + delay / 50, ..Link::default() };
        cluster.net().set_link(&cluster.address(from), &cluster.address(to), Some(link));
    }
}

/// Waits until no node remembers a heartbeat from before the links changed.
async fn let_estimates_follow(cluster: &Cluster) {
    cluster.until(30 * SECOND, || false).await;
}

async fn three_regions(time: SimTime, seed: u64) -> Cluster {
    let cluster = start_cluster(time, Setup::new(seed, 9), place).await;
    cluster.disable_rare_paths();
    for (one, other) in (0..9).flat_map(|one| (0..one).map(move |other| (one, other))) {
        set_round_trip(&cluster, one, other, ROUND_TRIPS[one / 3][other / 3]);
    }
    let_estimates_follow(&cluster).await;
    cluster
}

async fn put(cluster: &Cluster, machine: usize, key: &str, w: Level) {
    let options = WriteOptions { w, timeout: 5 * SECOND, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id(key), "v".into(), options).await.unwrap();
}

async fn fill(cluster: &Cluster) {
    for key in 0..KEYS {
        put(cluster, 0, &key.to_string(), Level::All).await;
    }
}

async fn micros_of<T>(cluster: &Cluster, request: impl Future<Output = T>) -> u64 {
    let began = cluster.time().now();
    request.await;
    cluster.time().now() - began
}

/// Reads each key at `quorum`. Returns the longest time, and the number of reads that each node counted in.
async fn read_all(cluster: &Cluster, machine: usize) -> (u64, BTreeMap<String, usize>) {
    let (mut longest, mut counted) = (0, BTreeMap::new());
    for key in 0..KEYS {
        let began = cluster.time().now();
        let answer = read(cluster, machine, &key.to_string(), Level::Quorum, false).await.unwrap();
        longest = longest.max(cluster.time().now() - began);
        for replica in answer.explain.unwrap().replicas.into_iter().filter(|replica| replica.counted) {
            *counted.entry(replica.node).or_default() += 1;
        }
    }
    (longest, counted)
}

#[test]
fn quorum_reads_and_listings_wait_only_for_the_nearest_quorum() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = three_regions(time, seed).await;
            fill(&cluster).await;
            for (machine, nearest) in [(0, 72_000), (3, 72_000), (6, 150_000)] {
                let (longest, counted) = read_all(&cluster, machine).await;
                println!("seed {seed}, n{machine}: {:.3} of the round trip", longest as f64 / nearest as f64);
                assert!(longest <= nearest * 12 / 10, "seed {seed}, n{machine}: {longest} us");
                assert_eq!(counted.len(), 6, "the nearest region's replicas share the load: {counted:?}");

                let kv = cluster.kv(machine).unwrap();
                let options = ListOptions { r: Level::Quorum, ..ListOptions::default() };
                let list = async { assert_eq!(kv.list(id("0").bucket, options).await.unwrap().keys.len(), KEYS) };
                let micros = micros_of(&cluster, list).await;
                assert!(micros <= nearest * 12 / 10, "seed {seed}, n{machine}: a listing took {micros} us");
            }
            // No read may fail while the nearest quorum changes.
            cluster.crash(3, quorate::sim::net::CrashKind::Killed);
            read_all(&cluster, 0).await;
            kill_and_wait(&cluster, &[]).await;
            assert!(read_all(&cluster, 0).await.0 <= 72_000 * 12 / 10, "seed {seed}");
            kill_and_wait(&cluster, &[4]).await;
            assert!(read_all(&cluster, 0).await.0 >= 191_000, "seed {seed}");
            cluster.end();
        });
    }
}

#[test]
fn reads_leave_out_a_distant_replica_of_their_own_region() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 3), |_, _| {}).await;
        cluster.disable_rare_paths();
        fill(&cluster).await;
        for (near, far) in [(1, 2), (2, 1)] {
            set_round_trip(&cluster, 0, near, 500);
            set_round_trip(&cluster, 0, far, 40_000);
            let_estimates_follow(&cluster).await;
            let (longest, counted) = read_all(&cluster, 0).await;
            assert!(longest < 10_000, "{longest} us: {counted:?}");
        }
        cluster.end();
    });
}

#[test]
fn linearizable_writes_use_a_near_proposer_and_progress_when_regions_contend() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = three_regions(time, seed).await;
            let settings = json!({"mode": "linearizable"});
            cluster.kv(0).unwrap().ensure_bucket(id("k").bucket, settings).await.unwrap();
            // A node that lacks the new layout would fetch it first.
            time.sleep(3 * SECOND).await;
            for (machine, nearest) in [(0, 72_000), (3, 72_000), (6, 150_000)] {
                for key in 0..5 {
                    let key = format!("{machine}-{key}");
                    let micros = micros_of(&cluster, put(&cluster, machine, &key, Level::Quorum)).await;
                    // The first write of a key takes two rounds.
                    assert!(micros <= 2 * nearest * 12 / 10, "seed {seed}, n{machine}: {micros} us");
                }
            }
            let cluster = &cluster;
            let write = |machine| async move {
                for _ in 0..20 {
                    put(cluster, machine, "shared", Level::Quorum).await;
                }
            };
            let micros = micros_of(cluster, async { tokio::join!(write(0), write(3), write(6)) }).await;
            assert!(micros <= 20 * 4 * 191_000, "seed {seed}: {micros} us");
            cluster.end();
        });
    }
}
