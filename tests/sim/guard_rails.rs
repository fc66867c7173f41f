//! `max_rate`, `max_bytes` and `protected` beside nodes that are down, paused, restarted or cut off.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::Precondition;
use quorate::kv::{Error, ErrorReason, Kv as _, Outcome, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};
use serde_json::{Value, json};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const MAX_RATE: u32 = 40;
/// The bytes of a test key and its value.
const OBJECT_BYTES: usize = 1000;

fn bucket() -> Bucket {
    Bucket::new("b").unwrap()
}

fn id(key: usize) -> ObjectId {
    ObjectId::new(bucket(), Key::new(format!("{key:04}")).unwrap())
}

async fn sleep(cluster: &Cluster, time: Duration) {
    cluster.until(time, || false).await;
}

async fn start(time: SimTime, seed: u64, nodes: usize, settings: Value) -> Cluster {
    let cluster = Cluster::bootstrapped(time, Setup::new(seed, nodes)).await;
    // Gossip must first tell each node the others' releases.
    sleep(&cluster, 5 * SECOND).await;
    cluster.node(0).unwrap().configure_bucket(bucket(), settings).await.unwrap();
    sleep(&cluster, 3 * SECOND).await;
    cluster
}

/// Sends `rate` reads per second through `machines`. Returns the rates of the admitted and the refused ones.
async fn offer(cluster: &Cluster, machines: &[usize], rate: u32, seconds: u32) -> (u32, u32) {
    let (refused, clock) = (&Cell::new(0), &cluster.clock(machines[0]));
    let read = async |request: u32| {
        quorate::platform::env::Clock::sleep(&**clock, SECOND * request / rate).await;
        let node = cluster.node(machines[request as usize % machines.len()]).unwrap();
        if let Err(error) = node.get(id(0), ReadOptions { r: Level::One, ..ReadOptions::default() }).await
            && error.reason() == Some(ErrorReason::RateLimited)
        {
            assert!(error.outcome == Outcome::NotApplied && error.detail.contains("max_rate of 40"), "{error:?}");
            refused.set(refused.get() + 1);
        }
    };
    join_all((0..rate * seconds).map(read)).await;
    (rate - refused.get() / seconds, refused.get().div_ceil(seconds))
}

#[test]
fn max_rate_holds_across_nodes_that_are_down_paused_restarted_or_cut_off() {
    for seed in scenario_seeds(2) {
        let run = |time| async move {
            let cluster = start(time, seed, 6, json!({"max_rate": MAX_RATE})).await;
            let expect = async |machines: &[usize], times: std::ops::RangeInclusive<f64>, when: &str| {
                let (admitted, _) = offer(&cluster, machines, 10 * MAX_RATE, 4).await;
                assert!(times.contains(&(f64::from(admitted) / f64::from(MAX_RATE))), "seed {seed}: {admitted} {when}");
            };
            for machine in 0..6 {
                assert_eq!(offer(&cluster, &[machine], MAX_RATE * 8 / 10, 2).await.1, 0, "seed {seed}");
            }
            cluster.crash(5, CrashKind::PowerCut);
            expect(&[0, 1, 2, 3, 4], 1.0..=2.6, "as the load begins").await;
            expect(&[0, 1, 2, 3, 4], 0.85..=1.15, "with a node down").await;
            cluster.pause(4);
            expect(&[0, 1, 2, 3], 0.75..=1.15, "beside a paused node").await;
            cluster.resume(4);
            expect(&[0, 1, 2, 3, 4], 0.85..=1.6, "just after the pause").await;
            cluster.start(5).await.unwrap();
            cluster.node(5).unwrap().wait_until_serving().await;
            expect(&[0, 1, 2, 3, 4, 5], 0.85..=1.7, "just after a restart").await;
            let addresses: Vec<String> = (0..6).map(|machine| cluster.address(machine)).collect();
            let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
            cluster.net().partition(&addresses[..3], &addresses[3..]);
            expect(&[0, 1, 2, 3, 4, 5], 1.5..=2.2, "on both sides of a cut").await;
            cluster.net().heal();
            expect(&[0, 1, 2, 3, 4, 5], 0.85..=1.6, "just after the cut has healed").await;
        };
        time::run(seed, run).unwrap();
    }
}

async fn put(cluster: &Cluster, machine: usize, key: usize) -> Result<(), Error> {
    let options = WriteOptions { timeout: 10 * SECOND, ..WriteOptions::default() };
    cluster.node(machine).unwrap().put(id(key), vec![0; OBJECT_BYTES - 4].into(), options).await.map(drop)
}

async fn is_full(cluster: &Cluster, machine: usize) -> bool {
    put(cluster, machine, 0).await.is_err_and(|error| error.reason() == Some(ErrorReason::BucketFull))
}

fn gauge(cluster: &Cluster, machine: usize, name: &str) -> f64 {
    let series = format!("quorate_bucket_{name}{{bucket=\"b\"}} ");
    let text = cluster.node(machine).unwrap().metrics_text();
    text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).unwrap()
}

#[test]
fn max_bytes_counts_one_copy_whichever_nodes_are_down() {
    for seed in scenario_seeds(3) {
        let run = |time| async move {
            let cluster = start(time, seed, 5, json!({"mode": "lww", "max_bytes": 100 * OBJECT_BYTES})).await;
            for key in 0..90 {
                while put(&cluster, key % 5, key).await.is_err() {}
            }
            sleep(&cluster, 5 * SECOND).await;
            // A node that leaves or returns must never count twice.
            let stays_open = async |machines: usize| {
                for step in 0..60 {
                    assert!(!is_full(&cluster, step % machines).await, "seed {seed}, step {step}");
                    sleep(&cluster, SECOND / 10).await;
                }
                let used = gauge(&cluster, 0, "quota_used_ratio");
                assert!((0.89..=0.91).contains(&used), "seed {seed}: {used}");
            };
            cluster.crash(4, CrashKind::Killed);
            stays_open(4).await;
            cluster.start(4).await.unwrap();
            stays_open(4).await;
            cluster.pause(4);
            stays_open(4).await;
            cluster.resume(4);
            stays_open(5).await;

            cluster.crash(4, CrashKind::Killed);
            sleep(&cluster, 2 * SECOND).await;
            let mut keys = 90;
            while !is_full(&cluster, 0).await {
                keys += usize::from(put(&cluster, keys % 4, keys).await.is_ok());
                sleep(&cluster, SECOND / 5).await;
                assert!(keys <= 106, "seed {seed}: the bucket does not become full");
            }
            cluster.start(4).await.unwrap();
            sleep(&cluster, 5 * SECOND).await;
            for machine in 0..5 {
                assert!(is_full(&cluster, machine).await, "seed {seed}: node {machine}");
            }
            for key in 1..30 {
                let options = WriteOptions { timeout: 10 * SECOND, ..WriteOptions::default() };
                while let Err(error) = cluster.node(key % 5).unwrap().delete(id(key), options.clone()).await {
                    assert_eq!(error.reason(), None);
                }
            }
            sleep(&cluster, SECOND).await;
            assert!(!is_full(&cluster, 3).await, "seed {seed}");
            assert!(cluster.wait_until_healthy(60 * SECOND).await);
            let copies: f64 = (0..5).map(|machine| gauge(&cluster, machine, "keys")).sum();
            assert_eq!(copies as usize, 3 * (keys - 29), "seed {seed}");
        };
        time::run(seed, run).unwrap();
    }
}

#[test]
fn node_that_missed_the_protection_still_refuses_to_purge() {
    for seed in scenario_seeds(4) {
        let run = |time| async move {
            let cluster = start(time, seed, 3, json!({"mode": "lww"})).await;
            while put(&cluster, 0, 0).await.is_err() {}
            let (first, stale) = (cluster.node(0).unwrap(), cluster.node(2).unwrap());
            cluster.net().partition(&[&cluster.address(2)], &[&cluster.address(0), &cluster.address(1)]);
            first.configure_bucket(bucket(), json!({"protected": true})).await.unwrap();
            // A request that omits the setting keeps it.
            first.configure_bucket(bucket(), json!({"ttl": "1d"})).await.unwrap();
            cluster.net().heal();
            assert!(!stale.bucket_details(&bucket()).unwrap().protected, "only a majority can tell this node");
            let purged = stale.purge_bucket(bucket(), 30 * SECOND).await.unwrap_err();
            let deleted = stale.delete_bucket(bucket(), Precondition::default(), 30 * SECOND).await.unwrap_err();
            for error in [purged, deleted] {
                assert_eq!((error.reason(), error.outcome), (Some(ErrorReason::Protected), Outcome::NotApplied));
            }
            assert_eq!(first.bucket(&bucket()).unwrap().generation, stale.bucket(&bucket()).unwrap().generation);
            cluster.crash(1, CrashKind::Killed);
            first.ensure_bucket(bucket(), json!({"protected": null})).await.unwrap();
            stale.purge_bucket(bucket(), 30 * SECOND).await.unwrap();
        };
        time::run(seed, run).unwrap();
    }
}

#[test]
fn concurrent_change_of_other_settings_keeps_the_protection() {
    for seed in scenario_seeds(8) {
        let run = |time| async move {
            let cluster = start(time, seed, 3, json!({"mode": "lww"})).await;
            let nodes = [0, 1, 2].map(|machine| cluster.node(machine).unwrap());
            let (protect, repeat) = tokio::join!(
                nodes[0].configure_bucket(bucket(), json!({"protected": true})),
                nodes[1].configure_bucket(bucket(), json!({"ttl": "1d"})),
            );
            protect.and(repeat).unwrap();
            for node in &nodes {
                let refusal = node.purge_bucket(bucket(), 30 * SECOND).await.unwrap_err();
                assert_eq!(refusal.reason(), Some(ErrorReason::Protected), "seed {seed}");
            }
        };
        time::run(seed, run).unwrap();
    }
}
