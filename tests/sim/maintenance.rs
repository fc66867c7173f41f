//! Background work yields to clients, and still finishes.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::kv::admin::WorkerCommand;
use quorate::options::WriteOptions;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;

use crate::harness::{SECOND, sim};
use crate::world::{World, id};

const KEYS: usize = 100;
const LINK_DELAY: Duration = Duration::from_millis(20);

fn steer_cleanup(world: &World, command: WorkerCommand) {
    for machine in 0..3 {
        world.cluster.node(machine).unwrap().steer("leftovers", command).unwrap();
    }
}

/// Returns a cluster that a fourth node has joined, with cleanup paused.
async fn joined_cluster(time: SimTime) -> World {
    let world = World::of(time, Setup { lag: 0.0, ..Setup::new(1, 3) }).await;
    let cluster = &world.cluster;
    for key in 0..KEYS {
        let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
        cluster.kv(0).unwrap().put(id("moved", &key.to_string()), "v".into(), options).await.unwrap();
    }
    steer_cleanup(&world, WorkerCommand::Pause);
    cluster.start(cluster.add_machine(None)).await.unwrap();
    let has_joined = |machine| {
        let snapshot = cluster.node(machine).unwrap().layouts().snapshot();
        snapshot.is_some_and(|snapshot| snapshot.chain.live().len() == 1 && snapshot.newest().members().len() == 4)
    };
    assert!(cluster.until(120 * SECOND, || (0..4).all(has_joined)).await, "the node did not join");
    // Let the follow-up layout finish and the busy flags expire.
    time.sleep(20 * SECOND).await;
    world
}

/// Returns the virtual microseconds that the cleanup takes while `clients` read without a pause.
async fn cleanup_time(time: SimTime, clients: usize) -> u64 {
    let world = joined_cluster(time).await;
    // Simulated work takes time only on the network.
    (0..4).for_each(|from| (0..4).for_each(|to| world.delay(from, to, LINK_DELAY)));
    let copies = || (0..4).map(|machine| world.cluster.audit(machine).records.len()).sum::<usize>();
    assert!(copies() > 3 * KEYS, "there is nothing to clean up");
    let took = std::cell::Cell::new(None);
    let client = async || {
        while took.get().is_none() {
            assert_eq!(world.read(0, id("moved", "0")).await.unwrap(), "v");
            time.sleep(Duration::from_millis(1)).await;
        }
    };
    let cleanup = async {
        time.sleep(3 * SECOND).await;
        let began = time.now();
        steer_cleanup(&world, WorkerCommand::Resume);
        assert!(world.cluster.until(60 * SECOND, || copies() == 3 * KEYS).await, "{} copies remain", copies());
        took.set(Some(time.now() - began));
    };
    tokio::join!(biased; join_all((0..clients).map(|_| client())), cleanup);
    took.get().unwrap()
}

#[test]
fn cleanup_yields_to_clients_and_finishes_under_constant_load() {
    let [idle, busy] = [0, 4].map(|clients| sim(1, |time| Box::pin(cleanup_time(time, clients))));
    assert!(busy > 4 * idle, "cleanup took {busy} µs with clients and {idle} µs without");
}
