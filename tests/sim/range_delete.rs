//! Deleting a range while replicas are down, and after an attempt that reached too few of them.

use quorate::Level;
use quorate::kv::admin::WorkerCommand;
use quorate::sim::cluster::Setup;

use crate::harness::{SECOND, kill_and_wait, sim, start_cluster};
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
        assert!(handle(0).write_level(Level::All).delete_prefix("k").await.is_err(), "also with reads at a quorum");
        assert_eq!(stale_keys().await, 0);
    });
}

#[test]
fn deletion_needs_no_more_replicas_than_each_of_its_levels() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 6), |machine, config| {
            config.node.region = if machine < 3 { "eu" } else { "us" }.into();
        })
        .await;
        kill_and_wait(&cluster, &[4, 5]).await;
        let handle = |r, w| cluster.node(0).unwrap().open_bucket("b").unwrap().read_level(r).write_level(w);
        for level in [Level::Three, Level::LocalQuorum] {
            for (r, w) in [(level, Level::Quorum), (Level::Quorum, level)] {
                handle(r, w).put("k", "v").await.unwrap();
                assert_eq!(handle(r, w).delete_prefix("k").await.unwrap(), 1, "r={r}, w={w}");
            }
        }
        let above_n = handle(Level::Count(7), Level::Quorum).delete_prefix("k").await.unwrap_err();
        assert!(above_n.to_string().contains("requires 7 replicas"), "{above_n}");
        cluster.end();
    });
}
