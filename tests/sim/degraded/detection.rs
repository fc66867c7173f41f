//! Every node names the degraded node and its cause, and no other.

use quorate::sim::cluster::NodeWrappers;
use quorate::{Bucket, ErrorCode};

use super::{Fault, MS, degradation_warnings, inject, inject_everywhere, load, start};
use crate::harness::{SECOND, sim};
use crate::relay::two_regions;
use crate::world::{World, id};

/// Asserts for `seconds` that no node calls any node degraded.
async fn assert_no_warning(world: &World, seconds: u32) {
    for _ in 0..10 * seconds {
        for machine in 0..world.cluster.len() {
            assert_eq!(degradation_warnings(world, machine), [""; 0], "n{machine}");
        }
        world.time.sleep(100 * MS).await;
    }
}

#[test]
fn every_node_names_the_cause_without_flapping_until_the_fault_ends() {
    for (fault, cause, stays_ready) in [
        (Fault::SlowFlushes, "its disk is slow or hung", true),
        (Fault::HungDisk, "its disk is slow or hung", true),
        (Fault::Stutter, "its process keeps stalling", false),
        (Fault::SlowLinks, "its replies are late or lost", true),
    ] {
        sim(1, |time| async move {
            let world = start(time, 1, 3, None).await;
            let check = async {
                time.sleep(4 * SECOND).await;
                // The load has ended by now, so a slow disk stays degraded only through its probes.
                for _ in 0..70 {
                    for machine in 0..3 {
                        let warnings = degradation_warnings(&world, machine);
                        let is_named = |text: &String| text.starts_with(&format!("n1 is degraded: {cause}"));
                        assert!(warnings.len() == 1 && is_named(&warnings[0]), "{fault:?}, n{machine}: {warnings:?}");
                        let node = world.cluster.node(machine).unwrap();
                        assert_eq!(node.ready().is_ok(), stays_ready || machine != 1, "{fault:?}, n{machine}");
                        assert!(node.readiness_gaps().iter().any(is_named), "{fault:?}, n{machine}");
                    }
                    time.sleep(100 * MS).await;
                }
            };
            tokio::join!(inject(&world, fault, 1, 12 * SECOND), load::run(&world, 2 * SECOND, SECOND), check);
            assert!(world.cluster.wait_until_healthy(20 * SECOND).await, "{:?}", world.cluster.health_problems());
            assert_eq!(world.cluster.node(1).unwrap().ready(), Ok(()));
        });
    }
}

#[test]
fn cluster_that_is_slow_everywhere_degrades_no_node_and_serves_every_request() {
    for (nodes, fault) in [(1, Fault::SlowFlushes), (3, Fault::SlowFlushes), (5, Fault::SlowReads), (3, Fault::Stutter)]
    {
        sim(1, |time| async move {
            let world = start(time, 1, nodes, None).await;
            let faulty = inject_everywhere(&world, fault, 6 * SECOND);
            let (sent, (), ()) =
                tokio::join!(load::run(&world, 6 * SECOND, 30 * SECOND), faulty, assert_no_warning(&world, 10));
            // Feeds and listings give each member a second, whatever their timeout.
            let is_exempt = |kind| matches!(kind, load::Kind::Feed | load::Kind::List);
            let failed = sent.iter().find(|sent| !sent.was_ready || sent.result.is_err() && !is_exempt(sent.kind));
            assert!(failed.is_none(), "{nodes} nodes, {fault:?}: {failed:#?}");
        });
    }
}

#[test]
fn distant_region_is_not_degraded() {
    sim(1, |time| async move {
        let world =
            World::built_by(time, NodeWrappers::default(), async |wraps| two_regions(time, 1, wraps).await).await;
        let region = |machine| world.cluster.node(machine).unwrap().config().node.region.clone();
        let machines = 0..world.cluster.len();
        for (from, to) in machines.clone().flat_map(|from| machines.clone().map(move |to| (from, to))) {
            if region(from) != region(to) {
                world.delay(from, to, 180 * MS);
            }
        }
        assert_no_warning(&world, 20).await;
    });
}

#[test]
fn one_pause_cut_or_restart_degrades_no_node() {
    sim(1, |time| async move {
        let world = start(time, 1, 3, None).await;
        let faults = async {
            for length in [400 * MS, SECOND, 3 * SECOND] {
                world.cluster.pause(1);
                time.sleep(length).await;
                world.cluster.resume(1);
                time.sleep(7 * SECOND).await;
            }
            inject(&world, Fault::CutLink, 1, 3 * SECOND).await;
            world.kill(2);
            world.revive(2).await;
        };
        tokio::join!(faults, assert_no_warning(&world, 35));
    });
}

#[test]
fn stuttering_node_is_not_ready_even_if_a_peer_stalls_too() {
    sim(1, |time| async move {
        let world = start(time, 1, 3, None).await;
        let node = world.cluster.node(1).unwrap();
        node.wait_until_ready().await.unwrap();
        for pause in 1..=8 {
            (1..3).for_each(|machine| world.cluster.pause(machine));
            time.sleep(510 * MS).await;
            (1..3).for_each(|machine| world.cluster.resume(machine));
            assert_eq!(node.ready().is_ok(), pause == 1);
            time.sleep(100 * MS).await;
            assert_eq!(node.ready().is_ok(), pause == 1);
        }
        assert!(world.cluster.until(30 * SECOND, || node.ready().is_ok()).await);
    });
}

#[test]
fn node_with_a_hung_disk_is_not_ready_while_the_others_have_no_quorum() {
    sim(1, |time| async move {
        let world = start(time, 1, 3, None).await;
        let check = async {
            load::run(&world, 2 * SECOND, SECOND).await;
            let ready = || world.cluster.node(1).unwrap().ready();
            assert_eq!(ready(), Ok(()));
            world.kill(2);
            assert!(world.cluster.until(SECOND, || ready().is_err_and(|why| why.contains("disk"))).await);
        };
        tokio::join!(inject(&world, Fault::HungDisk, 1, 10 * SECOND), check);
    });
}

#[test]
fn node_whose_hung_disk_misses_a_purge_stops_serving_until_it_has_the_layout() {
    sim(1, |time| async move {
        let world = start(time, 1, 3, None).await;
        let (healthy, hung) = (world.cluster.node(0).unwrap(), world.cluster.node(1).unwrap());
        let cache = healthy.open_bucket("cache").unwrap();
        let check = async {
            cache.put("k", "purged").await.unwrap();
            load::run(&world, 2 * SECOND, SECOND).await;
            assert_eq!(world.read(1, id("cache", "k")).await.unwrap(), "purged");
            healthy.purge_bucket(Bucket::new("cache").unwrap(), SECOND).await.unwrap();
            assert!(world.cluster.until(SECOND, || hung.ready().is_err()).await);
            for bucket in ["cache", "plain"] {
                assert_eq!(world.read(1, id(bucket, "k")).await.unwrap_err().code, ErrorCode::NotServing);
            }
            let sent = load::run(&world, 2 * SECOND, SECOND).await;
            let failed = sent.iter().find(|sent| sent.was_ready && sent.result.is_err());
            assert!(failed.is_none(), "{failed:#?}");
        };
        tokio::join!(inject(&world, Fault::HungDisk, 1, 10 * SECOND), check);
        assert!(world.cluster.wait_until_healthy(30 * SECOND).await, "{:?}", world.cluster.health_problems());
        assert_eq!(world.read(1, id("cache", "k")).await.unwrap(), "");
    });
}

#[test]
fn bucket_change_does_not_wait_out_the_writes_to_a_hung_disk() {
    sim(1, |time| async move {
        let world = start(time, 1, 3, None).await;
        let healthy = world.cluster.node(0).unwrap();
        let check = async {
            load::run(&world, 7 * SECOND, SECOND).await;
            healthy.open_bucket("plain").unwrap().put("k", "in flight").await.unwrap();
            // One of the purges meets a hint delivery that has just begun.
            for _ in 0..5 {
                tokio::select! {
                    purged = healthy.purge_bucket(Bucket::new("cache").unwrap(), 10 * SECOND) => drop(purged.unwrap()),
                    () = world.time.sleep(3 * SECOND) => panic!("the purge still waits for the hung disk"),
                }
                world.time.sleep(SECOND).await;
            }
        };
        tokio::join!(inject(&world, Fault::HungDisk, 1, 20 * SECOND), check);
    });
}
