//! Buckets with `order_by`: cuts between regions, replicas that have missed the winner, and the end of a delete (I-ORDER).

use std::time::Duration;

use quorate::options::{WriteOptions, WriteRequest};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{ErrorCode, HandleError, Kv as _, Level, WriteAnswer};
use serde_json::{Value, json};

use crate::harness::{SECOND, kill_and_wait, sim, start_cluster};
use crate::world::{World, id};

const BUCKET: &str = "messages";
const MINUTE: Duration = Duration::from_secs(60);

fn settings() -> Value {
    json!({"mode": "lww", "order_by": "/0"})
}

fn at(w: Level) -> WriteOptions {
    WriteOptions { w, ..WriteOptions::default() }
}

/// Puts a step, or deletes the key.
async fn write(world: &World, machine: usize, key: &str, step: Option<u8>, options: WriteOptions) -> WriteAnswer {
    let request = match step {
        Some(step) => WriteRequest::put(id(BUCKET, key), format!("[{step}]")),
        None => WriteRequest::delete(id(BUCKET, key)),
    };
    world.cluster.kv(machine).unwrap().submit(request.with_options(options)).await.unwrap()
}

async fn three_nodes(time: SimTime, settings: Value) -> World {
    let world = World::of(time, Setup { hints: false, linger: Some(3 * SECOND), ..Setup::new(1, 3) }).await;
    world.configure(BUCKET, settings).await;
    world
}

fn records(world: &World) -> [usize; 3] {
    [0, 1, 2].map(|machine| world.cluster.audit(machine).records.len())
}

/// Each region has four nodes. The later writes are in the second, where two owners are down and a fallback counts.
#[test]
fn regions_agree_on_the_highest_step_and_on_deletes_after_a_cut() {
    sim(1, |time| async move {
        let setup = Setup { linger: Some(3 * SECOND), ..Setup::new(1, 8) };
        let world = World::built_by(time, setup.wraps.clone(), async |wraps| {
            let region = |machine, config: &mut quorate::node::Config| {
                config.node.region = if machine < 4 { "eu" } else { "us" }.into();
            };
            start_cluster(time, Setup { wraps, ..setup }, region).await
        });
        let world = world.await;
        world.configure(BUCKET, json!({"mode": "lww", "order_by": "/0", "group_by": "/"})).await;
        let owners: Vec<_> = world.owners(&id(BUCKET, "m/")).into_iter().filter(|machine| *machine >= 4).collect();
        let fallback = (4..8).find(|machine| !owners.contains(machine)).unwrap();

        world.isolate(&[0, 1, 2, 3]).await;
        kill_and_wait(&world.cluster, &owners[1..]).await;
        time.sleep(5 * SECOND).await;
        let cases = [("m/a", Some(2), Some(1), "[2]"), ("m/b", Some(1), Some(2), "[2]"), ("m/c", None, Some(9), "")];
        let cases = [&cases[..], &[("m/d", Some(9), None, "")]].concat();
        for (key, first, second, _) in &cases {
            assert!(!write(&world, 0, key, *first, at(Level::LocalQuorum)).await.superseded);
            time.sleep(SECOND / 100).await;
            let sloppy = WriteOptions { sloppy: true, ..at(Level::LocalQuorum) };
            let answer = write(&world, fallback, key, *second, sloppy).await;
            assert!(answer.counted.sloppy > 0 && !answer.superseded, "{answer:?}");
        }

        // Only the fallback's hints have the second region's writes, and they arrive after the other region's.
        kill_and_wait(&world.cluster, &[owners[0], fallback]).await;
        world.heal();
        for machine in [owners[1], owners[2], fallback] {
            world.revive(machine).await;
            time.sleep(10 * SECOND).await;
        }
        time.sleep(MINUTE).await;
        for (key, _, _, expected) in cases {
            for machine in [0, owners[1]] {
                let found = world.read_at(machine, id(BUCKET, key), Level::LocalQuorum).await.unwrap();
                assert_eq!(found, expected, "{key} at n{machine}");
            }
        }
    });
}

#[test]
fn coordinator_that_has_missed_the_winner_reports_it() {
    sim(1, |time| async move {
        let world = three_nodes(time, settings()).await;
        world.lose(|_, to, body| match body {
            RequestBody::Write(_) | RequestBody::Writes(_) => to == 2,
            body => matches!(body, RequestBody::CompareRoots(_)),
        });
        for key in ["acked", "shown"] {
            write(&world, 0, key, Some(2), at(Level::Quorum)).await;
        }

        assert!(write(&world, 2, "acked", Some(1), at(Level::Quorum)).await.superseded);
        let with_body = WriteOptions { return_body: true, ..at(Level::Quorum) };
        let answer = write(&world, 2, "shown", Some(1), with_body).await;
        assert!(answer.superseded && !answer.replayed);
        assert_eq!(answer.siblings.unwrap()[0].value.as_ref().unwrap().bytes, "[2]");
    });
}

#[test]
fn lower_write_puts_the_winner_on_its_quorum() {
    sim(1, |time| async move {
        let world = three_nodes(time, settings()).await;
        world.isolate(&[0]).await;
        let higher = write(&world, 0, "k", Some(2), at(Level::One)).await;
        time.sleep(5 * SECOND).await;
        // Repair must not bring the value first.
        world.heal();
        world.lose(|_, _, body| matches!(body, RequestBody::CompareRoots(_)));
        time.sleep(3 * SECOND).await;
        assert_eq!(records(&world), [1, 0, 0]);

        let lower = write(&world, 0, "k", Some(1), at(Level::Quorum)).await;
        assert_eq!((lower.superseded, lower.etag), (true, higher.etag));
        kill_and_wait(&world.cluster, &[0]).await;
        assert_eq!(world.read(1, id(BUCKET, "k")).await.unwrap(), "[2]");
    });
}

#[test]
fn delete_outlasts_gc_and_restarts() {
    sim(1, |time| async move {
        let world = three_nodes(time, settings()).await;
        write(&world, 0, "k", None, at(Level::All)).await;
        world.cluster.kv(0).unwrap().delete(id("plain", "k"), at(Level::All)).await.unwrap();
        time.sleep(2 * MINUTE).await;
        assert_eq!(records(&world), [1; 3], "GC must have removed only the ordinary tombstone");

        (0..3).for_each(|machine| world.kill(machine));
        futures_util::future::join_all((0..3).map(|machine| world.revive(machine))).await;
        time.sleep(MINUTE).await;
        assert!(write(&world, 1, "k", Some(9), at(Level::Quorum)).await.superseded);
        assert_eq!(world.read(2, id(BUCKET, "k")).await.unwrap(), "");
    });
}

#[test]
fn delete_lasts_for_the_ttl_of_its_bucket() {
    sim(1, |time| async move {
        let world = three_nodes(time, json!({"mode": "lww", "order_by": "/0", "ttl": "3m"})).await;
        write(&world, 0, "k", None, at(Level::All)).await;
        time.sleep(2 * MINUTE + 50 * SECOND).await;
        assert!(write(&world, 1, "k", Some(1), at(Level::Quorum)).await.superseded);

        time.sleep(2 * MINUTE).await;
        assert_eq!(records(&world), [0; 3]);
        assert!(!write(&world, 1, "k", Some(1), at(Level::Quorum)).await.superseded);
        assert_eq!(world.read(2, id(BUCKET, "k")).await.unwrap(), "[1]");
    });
}

/// Heartbeats show that the others run, but only their gossip tells whether they can read the new layout.
#[test]
fn restarted_node_creates_no_ordered_bucket_until_it_knows_every_release() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 3)).await;
        world.lose(|_, _, body| matches!(body, RequestBody::Gossip(_)));
        world.kill(0);
        world.revive(0).await;

        let bucket = world.cluster.node(0).unwrap().open_bucket(BUCKET).unwrap();
        let Err(HandleError::Kv(refusal)) = bucket.configure(settings()).await else { panic!("it was created") };
        assert_eq!(refusal.code, ErrorCode::LayoutRefused, "{refusal}");

        let heal = async {
            time.sleep(SECOND).await;
            world.heal();
        };
        tokio::join!(bucket.configure(settings()), heal).0.unwrap();
    });
}
