//! Writes to buckets that were never created, with `cluster.auto_create_buckets = false`.

use futures_util::future::join_all;
use quorate::kv::ErrorReason;
use quorate::node::NodeOptions;
use quorate::options::WriteRequest;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{Bucket, Error, ErrorCode, Kv, Outcome};
use serde_json::json;

use crate::harness::{SECOND, kill_and_wait, sim};
use crate::world::{World, id};

const MACHINES: usize = 4;

async fn start(time: SimTime) -> World {
    World::of(time, Setup::new(1, MACHINES)).await
}

/// Changes the setting in the running nodes, and in those that start later.
fn refuse_unknown(world: &World, machines: impl IntoIterator<Item = usize>) {
    let mut options = NodeOptions::default();
    options.refuse_unknown_buckets = true;
    for machine in machines {
        world.cluster.configure_options(machine, |options| options.refuse_unknown_buckets = true);
        world.cluster.set_options(machine, &options);
    }
}

async fn put(world: &World, machine: usize, bucket: &str) -> Result<(), Error> {
    world.cluster.node(machine).unwrap().submit(WriteRequest::put(id(bucket, "k"), "v")).await.map(drop)
}

async fn assert_refused(world: &World, machine: usize, bucket: &str) {
    let error = put(world, machine, bucket).await.unwrap_err();
    assert_eq!((error.reason(), error.outcome), (Some(ErrorReason::NoSuchBucket), Outcome::NotApplied), "{error}");
}

#[test]
fn misspelt_bucket_is_refused_and_stays_empty() {
    sim(1, |time| async move {
        let world = start(time).await;
        refuse_unknown(&world, 0..MACHINES);
        join_all((0..100).map(|client| assert_refused(&world, client % MACHINES, "b"))).await;

        // Only an empty bucket can get this mode.
        world.configure("b", json!({"mode": "linearizable"})).await;
        put(&world, 1, "b").await.unwrap();

        let node = world.cluster.node(0).unwrap();
        node.delete_bucket(Bucket::new("b").unwrap(), Default::default(), 30 * SECOND).await.unwrap();
        kill_and_wait(&world.cluster, &[3]).await;
        assert_refused(&world, 1, "b").await;
    });
}

#[test]
fn bucket_with_data_works_until_it_is_purged() {
    sim(1, |time| async move {
        let world = start(time).await;
        let [owner, second, _, outsider] = world.by_ownership("b");

        // An earlier refusal must not count, because a node that still creates buckets has written since.
        refuse_unknown(&world, [outsider]);
        assert_refused(&world, outsider, "b").await;
        put(&world, owner, "b").await.unwrap();
        put(&world, outsider, "b").await.unwrap();

        // A restart forgets what the node has found, and one owner is down.
        refuse_unknown(&world, 0..MACHINES);
        world.kill(outsider);
        world.revive(outsider).await;
        kill_and_wait(&world.cluster, &[owner]).await;
        put(&world, outsider, "b").await.unwrap();
        put(&world, second, "b").await.unwrap();

        world.revive(owner).await;
        assert!(world.cluster.wait_until_healthy(60 * SECOND).await);
        world.cluster.node(second).unwrap().purge_bucket(Bucket::new("b").unwrap(), 30 * SECOND).await.unwrap();
        assert_refused(&world, outsider, "b").await;
    });
}

#[test]
fn node_that_missed_a_creation_never_denies_the_bucket() {
    sim(1, |time| async move {
        let world = start(time).await;
        refuse_unknown(&world, 0..MACHINES);
        assert_refused(&world, 3, "b").await;

        world.isolate(&[3]).await;
        world.configure("b", json!({"mode": "lww"})).await;
        assert_eq!(put(&world, 3, "b").await.unwrap_err().code, ErrorCode::QuorumUnavailable);

        world.heal();
        for attempt in 0.. {
            let Err(error) = put(&world, 3, "b").await else { break };
            assert!(error.code != ErrorCode::NotKnown && attempt < 1_000, "{error}");
            time.sleep(SECOND / 100).await;
        }
    });
}

#[test]
fn write_fetches_a_creation_that_has_not_reached_its_node() {
    sim(1, |time| async move {
        let world = start(time).await;
        refuse_unknown(&world, 0..MACHINES);
        let is_created =
            |machine| world.cluster.node(machine).unwrap().bucket(&id("b", "k").bucket).unwrap().configured;

        // The cut is too short for the node to consider its peers down.
        world.isolate(&[3]).await;
        let bucket = world.cluster.node(0).unwrap().open_bucket("b").unwrap();
        let write = async {
            while !is_created(0) {
                time.sleep(SECOND / 1000).await;
            }
            time.sleep(SECOND / 10).await;
            assert!(!is_created(3));
            world.heal();
            put(&world, 3, "b").await
        };
        let (created, written) = futures_util::join!(bucket.ensure(json!({"w": "quorum"})), write);
        created.unwrap();
        written.unwrap();
    });
}
