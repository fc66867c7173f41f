//! Fewer than three empty seeds create a cluster only for an operator, and no seed that has met a member does.

use quorate::kv::ErrorCode;
use quorate::sim::cluster::{Cluster, Setup};

use super::{await_ready, has, init, put, serves, set_seeds, start_old_cluster, wipe};
use crate::harness::{SECOND, sim};

#[test]
fn wiped_seeds_that_are_cut_off_acknowledge_nothing_and_rejoin() {
    for seeds in 0..3 {
        sim(1, |time| async move {
            let cluster = start_old_cluster(time, 1, 5, seeds).await;
            let wiped = 0..seeds.max(1);
            cluster.net().partition(&["n0:7402", "n1:7402"], &["n2:7402", "n3:7402", "n4:7402"]);
            if wiped.len() == 1 {
                cluster.net().partition(&["n0:7402"], &["n1:7402", "n2:7402", "n3:7402", "n4:7402"]);
            }
            wiped.clone().for_each(|seed| wipe(&cluster, seed));
            cluster.start_all().await;
            for _ in 0..30 {
                time.sleep(SECOND).await;
                for seed in wiped.clone() {
                    assert_eq!(put(&cluster, seed, "new").await.unwrap_err().code, ErrorCode::NotServing);
                }
            }

            cluster.net().heal();
            let knows_cluster = |seed| !cluster.node(seed).unwrap().ready().is_err_and(|why| why.contains("init"));
            assert!(cluster.until(60 * SECOND, || wiped.clone().all(knows_cluster)).await);
            if wiped.len() == 1 {
                await_ready(&cluster, [0]).await;
                assert_eq!(has(&cluster, 0, "old").await, Ok(true));
            }
            cluster.end();
        });
    }
}

#[test]
fn init_that_has_timed_out_creates_no_cluster_later() {
    sim(1, |time| async move {
        let cluster = Cluster::new(time, Setup::new(1, 3));
        (0..2).for_each(|seed| set_seeds(&cluster, seed, 2));
        cluster.start(0).await.unwrap();
        let error = cluster.node(0).unwrap().init_cluster(5 * SECOND).await.unwrap_err();
        assert!(error.code == ErrorCode::Undecided && error.detail.contains("n1:7402"), "{error}");

        cluster.start(1).await.unwrap();
        assert!(!cluster.until(30 * SECOND, || (0..2).any(|seed| serves(&cluster, seed))).await);
        init(&cluster, 1).await;
        await_ready(&cluster, 0..2).await;
        cluster.end();
    });
}

#[test]
fn only_one_of_two_concurrent_inits_reports_the_creation() {
    sim(1, |time| async move {
        let cluster = Cluster::new(time, Setup::new(1, 3));
        set_seeds(&cluster, 0, 1);
        cluster.start(0).await.unwrap();
        time.sleep(5 * SECOND).await;
        let node = cluster.node(0).unwrap();
        let (one, other) = tokio::join!(biased; node.init(), node.init());
        assert_ne!(one.unwrap().created, other.unwrap().created);
        cluster.end();
    });
}

#[test]
fn seed_that_has_met_a_member_lets_no_cluster_form() {
    for (seeds, witness) in [(2, 0), (2, 1), (3, 0), (3, 2)] {
        sim(1, |time| async move {
            let cluster = start_old_cluster(time, 1, 4, seeds).await;
            (0..seeds).for_each(|seed| wipe(&cluster, seed));
            cluster.start(witness).await.unwrap();
            time.sleep(5 * SECOND).await;
            (seeds..4).for_each(|survivor| cluster.pause(survivor));
            cluster.start_all().await;
            time.sleep(5 * SECOND).await;

            for seed in 0..seeds {
                let error = cluster.node(seed).unwrap().init_cluster(5 * SECOND).await.unwrap_err();
                assert_eq!(error.detail.contains("stop the member at"), seed == witness, "{error}");
            }
            assert!((0..seeds).all(|seed| !serves(&cluster, seed)));
            cluster.end();
        });
    }
}
