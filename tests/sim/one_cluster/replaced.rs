//! A second cluster stops serving once a member of the older one reaches it, and the older one never does.

use std::collections::BTreeSet;

use quorate::dynamo::cluster::JoinState;
use quorate::kv::{ErrorCode, Outcome};
use quorate::sim::cluster::Cluster;
use quorate::sim::net::CrashKind;

use super::{await_ready, has, init, put, serves, set_seeds, start_old_cluster, wipe};
use crate::harness::{SECOND, id, sim};

/// Wipes both seeds while the other members are paused, and has them create a second cluster with the key `new`.
pub(super) async fn create_second_cluster(cluster: &Cluster) {
    (2..cluster.len()).for_each(|survivor| cluster.pause(survivor));
    (0..2).for_each(|seed| wipe(cluster, seed));
    cluster.start_all().await;
    init(cluster, 0).await;
    await_ready(cluster, 0..2).await;
    assert_eq!(has(cluster, 0, "old").await, Ok(false), "the seeds have created a second cluster");
    put(cluster, 0, "new").await.unwrap();
}

/// Adds a member to the second cluster, at an address that the older one does not know.
async fn add_member(cluster: &Cluster) -> usize {
    let joiner = cluster.add_machine(None);
    set_seeds(cluster, joiner, 2);
    cluster.start(joiner).await.unwrap();
    await_ready(cluster, [joiner]).await;
    joiner
}

pub(super) async fn assert_stops(cluster: &Cluster, machine: usize) {
    let node = cluster.node(machine).unwrap();
    let has_stopped = cluster.until(10 * SECOND, || matches!(node.join_state(), JoinState::Refused(_))).await;
    assert!(has_stopped, "n{machine}: {:?}", node.join_state());

    let names_remedy = |text: &str| text.contains("quorate bucket stranded") && text.contains("reset the store");
    assert!(names_remedy(&node.ready().unwrap_err()), "{:?}", node.ready());
    let status = node.status();
    assert!(status.attention.iter().any(|warning| names_remedy(&warning.text)), "{status:?}");

    for error in [put(cluster, machine, "late").await.unwrap_err(), has(cluster, machine, "old").await.unwrap_err()] {
        assert_eq!((error.code, error.outcome), (ErrorCode::NotServing, Outcome::NotApplied));
    }
}

async fn stranded_keys(cluster: &Cluster, machine: usize) -> BTreeSet<String> {
    let node = cluster.node(machine).unwrap();
    let mut keys = BTreeSet::new();
    let mut cursor = None;
    loop {
        let page = node.stranded_keys(id("k").bucket, cursor, 5 * SECOND).await.unwrap();
        for key in page.keys {
            let view = key.view().unwrap();
            assert_eq!(view.values.unwrap()[0].value.as_ref().unwrap().bytes, "v");
            keys.insert(String::from_utf8(view.key.as_bytes().to_vec()).unwrap());
        }
        cursor = page.cursor;
        if cursor.is_none() {
            return keys;
        }
    }
}

#[test]
fn second_cluster_stops_when_a_survivor_resumes_and_its_writes_can_be_exported() {
    for seed in 1..=3 {
        sim(seed, |time| async move {
            let cluster = start_old_cluster(time, seed, 3, 2).await;
            create_second_cluster(&cluster).await;
            let joiner = add_member(&cluster).await;

            let mut acknowledged = BTreeSet::from(["new".to_owned()]);
            for index in 0..300 {
                if index == 30 {
                    cluster.resume(2);
                }
                let key = format!("k{index}");
                if put(&cluster, [0, 1, joiner][index % 3], &key).await.is_ok() {
                    acknowledged.insert(key);
                }
                time.sleep(SECOND / 100).await;
            }
            for machine in [0, 1, joiner] {
                assert_stops(&cluster, machine).await;
            }
            assert!(serves(&cluster, 2), "the older cluster must not stop");
            assert!(acknowledged.len() > 30 && acknowledged.is_subset(&stranded_keys(&cluster, joiner).await));

            // The stop outlasts the survivor and a power cut, and the export does without a member.
            cluster.stop(2).await.unwrap();
            [0, 1, joiner].into_iter().for_each(|machine| cluster.crash(machine, CrashKind::PowerCut));
            for machine in [1, joiner] {
                cluster.start(machine).await.unwrap();
                assert!(!cluster.until(5 * SECOND, || serves(&cluster, machine)).await, "n{machine} serves again");
                assert_stops(&cluster, machine).await;
            }
            assert!(acknowledged.is_subset(&stranded_keys(&cluster, 1).await));
            cluster.end();
        });
    }
}

#[test]
fn member_that_was_down_or_cut_off_stops_too() {
    sim(1, |time| async move {
        let cluster = start_old_cluster(time, 1, 3, 2).await;
        create_second_cluster(&cluster).await;
        let down = add_member(&cluster).await;
        let cut_off = add_member(&cluster).await;
        cluster.stop(down).await.unwrap();
        cluster.net().partition(&[&cluster.address(cut_off)], &["n0:7402", "n1:7402", "n2:7402", "n3:7402"]);
        cluster.resume(2);
        assert_stops(&cluster, 0).await;
        assert_stops(&cluster, 1).await;
        cluster.stop(2).await.unwrap();

        cluster.start(down).await.unwrap();
        let first_state = cluster.node(down).unwrap().wait_until_serving().await;
        assert!(matches!(first_state, JoinState::Refused(_)), "{first_state:?}");

        cluster.net().heal();
        assert_stops(&cluster, cut_off).await;
        cluster.end();
    });
}

#[test]
fn second_cluster_stops_after_both_have_restarted() {
    sim(1, |time| async move {
        let cluster = start_old_cluster(time, 1, 3, 2).await;
        create_second_cluster(&cluster).await;
        (0..3).for_each(|machine| cluster.crash(machine, CrashKind::PowerCut));
        cluster.start_all().await;
        assert_stops(&cluster, 0).await;
        assert_stops(&cluster, 1).await;
        cluster.end();
    });
}

/// The seeds have started before their disks were mounted. Each cluster then lists an address of a founder of the other.
#[test]
fn older_cluster_keeps_serving_when_a_founder_gets_its_disk_back() {
    sim(1, |time| async move {
        let cluster = start_old_cluster(time, 1, 3, 2).await;
        cluster.stop(0).await.unwrap();
        let disk = cluster.disk(0, |disk| disk.snapshot());
        create_second_cluster(&cluster).await;

        cluster.stop(0).await.unwrap();
        cluster.disk(0, |current| current.become_copy(&disk));
        cluster.start(0).await.unwrap();
        assert_stops(&cluster, 1).await;

        cluster.resume(2);
        time.sleep(20 * SECOND).await;
        assert_eq!(has(&cluster, 0, "old").await, Ok(true));
        assert_eq!(has(&cluster, 2, "old").await, Ok(true));
        cluster.end();
    });
}
