//! An idle node reads no keys except to scrub, whatever its buckets' settings.

use std::sync::Mutex;
use std::time::Duration;

use quorate::kv::admin::WorkerCommand;
use quorate::kv::admin::layouts::PlanRequest;
use quorate::node::unstable::{count_pages, redis_port};
use quorate::options::WriteOptions;
use quorate::sim::cluster::Setup;
use quorate::{Bucket, Level};
use serde_json::json;
use tokio::io::BufReader;

use super::{Meter, Reads, start_metered};
use crate::harness::{SECOND, sim};
use crate::redis::Connection;
use crate::sweep::quick_or_full;
use crate::world::{World, id};

const MINUTE: Duration = Duration::from_secs(60);

/// Lets earlier work end, and returns the reads of an idle period in which every worker runs and the nodes are monitored.
async fn idle_reads(world: &World, meter: &Mutex<Meter>, period: Duration) -> Reads {
    let nodes: Vec<_> = (0..world.cluster.len()).filter_map(|machine| world.cluster.node(machine)).collect();
    let run_workers = || {
        for node in &nodes {
            // Cleanup runs every minute. Only a manual run searches the unchanged partitions again.
            for worker in node.workers_view().workers.iter().filter(|worker| worker.name != "leftovers") {
                let is_paused = worker.name == "scrub";
                node.steer(&worker.name, if is_paused { WorkerCommand::Pause } else { WorkerCommand::Run }).unwrap();
            }
        }
    };
    run_workers();
    world.time.sleep(2 * MINUTE).await;
    meter.lock().unwrap().reads = Reads::default();
    run_workers();
    world.time.sleep(period).await;
    for node in &nodes {
        drop((node.status(), node.metrics_text()));
    }
    meter.lock().unwrap().reads
}

async fn redis(world: &World, command: &str) {
    let port = redis_port(&world.cluster.node(0).unwrap(), &Default::default());
    let reply = Connection(BufReader::new(port.connect())).call(command).await;
    assert!(!reply.starts_with('-'), "{command}: {reply}");
}

async fn create_large_lists(world: &World, keys: &[&str]) {
    world.configure("redis0", json!({"mode": "linearizable", "max_value": "2KiB"})).await;
    for key in keys {
        redis(world, &format!("RPUSH {key} {}", "element ".repeat(20))).await;
    }
    assert!(pages(world).await > keys.len());
}

async fn pages(world: &World) -> usize {
    count_pages(&world.cluster.node(0).unwrap(), &Bucket::new("redis0").unwrap()).await.unwrap()
}

#[test]
fn idle_cluster_reads_no_keys_of_any_kind_of_bucket() {
    sim(1, |time| async move {
        let (world, meter) = start_metered(time, Setup { linger: Some(24 * 60 * MINUTE), ..Setup::new(1, 3) }).await;
        create_large_lists(&world, &["lasting", "expiring", "deleted"]).await;
        for command in ["MSET a 1 b 2 c 3", "EXPIRE expiring 86400", "DEL deleted"] {
            redis(&world, command).await;
        }
        for (name, settings) in [
            ("siblings", json!({"n": 2})),
            ("lww", json!({"mode": "lww"})),
            ("registers", json!({"mode": "linearizable"})),
            ("counters", json!({"mode": "counter"})),
            ("sets", json!({"mode": "set"})),
            ("maps", json!({"mode": "map"})),
            ("followed", json!({"changes": true})),
            ("expiring", json!({"mode": "lww", "ttl": "24h"})),
            ("grouped", json!({"group_by": "/"})),
            ("guarded", json!({"max_bytes": 1_000_000, "max_rate": 1000, "protected": true})),
            ("cache", json!({"role": "cache", "backing": "lww"})),
        ] {
            world.configure(name, settings).await;
            let bucket = world.cluster.node(0).unwrap().open_bucket(name).unwrap();
            for key in ["a/1", "a/2", "b/1", "c/1"] {
                match name {
                    "counters" => _ = bucket.counters().increment(key, 1).await.unwrap(),
                    "sets" => _ = bucket.sets().add(key, "member").await.unwrap(),
                    "maps" => _ = bucket.maps::<serde_json::Value>().set(key, "field", "v").await.unwrap(),
                    _ => bucket.put(key, "v").await.unwrap(),
                }
            }
            bucket.delete("a/1").await.unwrap();
        }
        assert!(meter.lock().unwrap().reads.objects > 0);
        let period = Duration::from_secs(quick_or_full(300, 3 * 3600));
        assert_eq!(idle_reads(&world, &meter, period).await, Reads::default());
    });
}

#[test]
fn idle_sweeper_resumes_after_a_delete_a_restart_and_an_expiry() {
    sim(1, |time| async move {
        let (world, _) = start_metered(time, Setup::new(1, 3)).await;
        create_large_lists(&world, &["a", "b", "c"]).await;
        let per_list = pages(&world).await / 3;
        time.sleep(2 * MINUTE).await;
        redis(&world, "DEL a").await;
        time.sleep(MINUTE).await;
        assert_eq!(pages(&world).await, 2 * per_list);

        redis(&world, "EXPIRE c 180").await;
        redis(&world, "DEL b").await;
        (0..3).for_each(|machine| world.kill(machine));
        world.cluster.start_all().await;
        time.sleep(2 * MINUTE).await;
        assert_eq!(pages(&world).await, per_list);
        time.sleep(2 * MINUTE).await;
        assert_eq!(pages(&world).await, 0);
    });
}

#[test]
fn fallback_does_not_rescan_old_hints_that_it_must_keep() {
    sim(1, |time| async move {
        let (world, meter) = start_metered(time, Setup::new(1, 4)).await;
        let [first, second, third, fallback] = world.by_ownership("b");
        world.kill(second);
        world.kill(third);
        time.sleep(5 * SECOND).await;
        let options = WriteOptions { sloppy: true, ..WriteOptions::default() };
        world.cluster.kv(first).unwrap().put(id("b", "k"), "v".into(), options).await.unwrap();
        assert_eq!(idle_reads(&world, &meter, MINUTE).await, Reads::default());
        assert_eq!(world.cluster.node(fallback).unwrap().replica().hints().quorum_counted(), 1);
    });
}

#[test]
fn layout_plan_estimates_its_bytes_without_reading_keys() {
    sim(1, |time| async move {
        let (world, meter) = start_metered(time, Setup::new(1, 4)).await;
        let node = world.cluster.node(0).unwrap();
        let bucket = node.open_bucket("b").unwrap().level(Level::All);
        for key in 0..100 {
            bucket.put(&key.to_string(), "v".repeat(1000)).await.unwrap();
        }
        time.sleep(5 * SECOND).await;
        meter.lock().unwrap().reads = Reads::default();
        let plan = node.plan(PlanRequest { leave: vec!["n3".into()], ..PlanRequest::default() }).await.unwrap();
        // The leaving node has three quarters of the keys.
        assert!((60_000..90_000).contains(&plan.bytes.unwrap()), "{plan:?}");
        assert_eq!(meter.lock().unwrap().reads, Reads::default());
    });
}
