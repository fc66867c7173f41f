//! A node that knows that its cluster exists creates no other, however late the members answer.

use quorate::sim::cluster::Cluster;
use quorate::sim::net::Link;

use super::replaced::{assert_stops, create_second_cluster};
use super::{await_ready, has, put, serves, start_old_cluster, wipe};
use crate::harness::{SECOND, sim};

fn tell(cluster: &Cluster, machine: usize) {
    cluster.configure_options(machine, |options| options.cluster_exists = true);
}

#[test]
fn first_node_without_seeds_rejoins_through_the_members_that_call_it() {
    for (seed, seeds) in [(1, 0), (2, 0), (3, 1)] {
        sim(seed, |time| async move {
            let cluster = start_old_cluster(time, seed, 3, seeds).await;
            (1..3).for_each(|survivor| cluster.pause(survivor));
            wipe(&cluster, 0);
            tell(&cluster, 0);
            cluster.start(0).await.unwrap();
            assert!(!cluster.until(60 * SECOND, || serves(&cluster, 0)).await, "it serves alone");
            let reason = cluster.node(0).unwrap().ready().unwrap_err();
            assert!(reason.contains("turn off node.membership.cluster_exists"), "{reason}");

            cluster.net().set_base(Link { delay_min: SECOND / 50, delay_max: SECOND / 10, ..Link::default() });
            (1..3).for_each(|survivor| cluster.resume(survivor));
            let mut acknowledged = Vec::new();
            for index in 0..100 {
                assert_ne!(has(&cluster, 0, "old").await, Ok(false));
                let key = format!("k{index}");
                if put(&cluster, index % 3, &key).await.is_ok() {
                    acknowledged.push(key);
                }
            }

            await_ready(&cluster, 0..3).await;
            assert!(acknowledged.len() > 50, "{acknowledged:?}");
            for key in acknowledged {
                assert_eq!(has(&cluster, 1, &key).await, Ok(true), "{key}");
            }
            assert_eq!(has(&cluster, 0, "old").await, Ok(true));
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            cluster.end();
        });
    }
}

#[test]
fn one_seed_that_knows_keeps_all_wiped_seeds_from_creating_a_cluster() {
    for told in 0..2 {
        sim(1, |time| async move {
            let cluster = start_old_cluster(time, 1, 5, 2).await;
            (2..5).for_each(|survivor| cluster.pause(survivor));
            (0..2).for_each(|seed| wipe(&cluster, seed));
            tell(&cluster, told);
            cluster.start_all().await;
            assert!(!cluster.until(60 * SECOND, || (0..2).any(|seed| serves(&cluster, seed))).await);

            (2..5).for_each(|survivor| cluster.resume(survivor));
            let has_met_cluster = |seed| {
                let node = cluster.node(seed).unwrap();
                serves(&cluster, seed) || node.ready().unwrap_err().contains("wiped, restored or replaced")
            };
            assert!(cluster.until(60 * SECOND, || has_met_cluster(told)).await);
            for machine in 0..5 {
                assert_ne!(has(&cluster, machine, "old").await, Ok(false), "n{machine}");
            }
            cluster.end();
        });
    }
}

#[test]
fn reset_node_of_a_second_cluster_joins_the_older_one() {
    sim(1, |time| async move {
        let cluster = start_old_cluster(time, 1, 3, 2).await;
        cluster.stop(1).await.unwrap();
        let disk = cluster.disk(1, |disk| disk.snapshot());
        create_second_cluster(&cluster).await;
        cluster.resume(2);
        assert_stops(&cluster, 0).await;
        assert_stops(&cluster, 1).await;

        // Its only other seed is a member of the second cluster, which must not admit it.
        wipe(&cluster, 0);
        tell(&cluster, 0);
        cluster.start(0).await.unwrap();
        assert!(!cluster.until(20 * SECOND, || cluster.node(0).unwrap().layouts().newest().is_some()).await);

        cluster.stop(1).await.unwrap();
        cluster.disk(1, |current| current.become_copy(&disk));
        cluster.start(1).await.unwrap();
        await_ready(&cluster, 0..3).await;
        assert_eq!(has(&cluster, 0, "old").await, Ok(true));
        cluster.end();
    });
}

#[test]
fn operator_can_keep_the_second_cluster() {
    sim(1, |time| async move {
        let cluster = start_old_cluster(time, 1, 3, 2).await;
        let older = cluster.node(2).unwrap().layouts().newest().unwrap().cluster();
        create_second_cluster(&cluster).await;
        cluster.resume(2);
        for seed in 0..2 {
            assert_stops(&cluster, seed).await;
        }

        for seed in 0..2 {
            cluster.stop(seed).await.unwrap();
            cluster.configure_options(seed, |options| options.replaces_cluster = Some(older));
            cluster.start(seed).await.unwrap();
            time.sleep(5 * SECOND).await;
        }
        await_ready(&cluster, 0..2).await;
        assert_eq!(has(&cluster, 0, "new").await, Ok(true));

        // The setting is needed only while the older cluster runs.
        cluster.stop(2).await.unwrap();
        cluster.stop(0).await.unwrap();
        cluster.configure_options(0, |options| options.replaces_cluster = None);
        cluster.start(0).await.unwrap();
        await_ready(&cluster, 0..2).await;
        cluster.end();
    });
}
