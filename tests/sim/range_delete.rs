//! Deleting a range after an attempt that reached too few replicas.

use quorate::Level;
use quorate::kv::admin::{WorkerAdmin as _, WorkerCommand};
use quorate::sim::cluster::Setup;

use crate::sloppy::{SECOND, kill_and_wait, sim};
use crate::world::World;

#[test]
fn repeated_deletion_brings_a_lone_tombstone_to_a_quorum() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 3)).await;
        let node = |machine| world.cluster.node(machine).unwrap();
        let handle = |machine| node(machine).open_bucket("b").unwrap();
        let pause = |machine| {
            for worker in ["hints", "anti-entropy"] {
                node(machine).steer(worker, WorkerCommand::Pause).unwrap();
            }
        };
        handle(0).write_level(Level::All).put("k", "v").await.unwrap();
        pause(0);
        kill_and_wait(&world.cluster, &[1, 2]).await;
        assert_eq!(handle(0).read_level(Level::One).write_level(Level::One).delete_prefix("k").await.unwrap(), 1);
        world.revive(1).await;
        assert!(world.cluster.until(60 * SECOND, || node(1).scrub_report().is_some()).await);
        pause(1);
        time.sleep(5 * SECOND).await;
        let stale_keys = async || handle(1).read_level(Level::One).scan("").keys().await.unwrap().len();
        assert_eq!(stale_keys().await, 1);
        assert_eq!(handle(0).read_level(Level::One).delete_prefix("k").await.unwrap(), 0);
        let at_all = handle(0).read_level(Level::One).write_level(Level::All).delete_prefix("k").await;
        assert!(at_all.is_err(), "the down replica still has the value");
        assert_eq!(stale_keys().await, 0);
    });
}
