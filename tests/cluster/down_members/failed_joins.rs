//! A join that fails, or could not succeed, costs no partition its quorum.

use quorate::kv::Kv;
use quorate::protocol::quorum::Level;

use super::cluster::{metric, owned_by, require, throttle};
use super::data::{Probe, assert_stored, ballast};
use crate::membership::cluster::{Cluster, quorate};
use crate::support::cpu;
use crate::support::data::{id, write};
use crate::support::tmpfs::Tmpfs;

/// Runs `quorate layout abort`, which may find that the change was aborted automatically.
async fn abort(cluster: &Cluster, joiner: &str) {
    cluster
        .eventually("the join is aborted", async || match quorate(cluster.first(), &["layout", "abort"]) {
            Ok(_) => Ok(()),
            Err(message) => require(owned_by(&cluster.ring().await, joiner).is_empty(), message),
        })
        .await;
}

async fn assert_share_a_partition(cluster: &Cluster, one: &str, other: &str) {
    let ring = cluster.ring().await;
    assert!(!owned_by(&ring, one).is_disjoint(&owned_by(&ring, other)), "no partition would lose its quorum");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_that_stops_beside_a_down_member_is_aborted_and_admitted_again() {
    let _cpu = cpu::shared().await;
    let ballast = ballast();
    let mut probe = Probe::default();
    let mut cluster = Cluster::in_zones("aaaaaa").await;
    cluster.fill(&ballast).await;
    let positions = owned_by(&cluster.ring().await, "n6");
    cluster.kill("n6").await;
    probe.assert_available(&cluster).await;

    throttle(cluster.joiner("n7", "a")).start();
    cluster.wait_until_copying("n7").await;
    assert_eq!(owned_by(&cluster.ring().await, "n6"), positions, "a down member keeps its partitions");
    assert_share_a_partition(&cluster, "n6", "n7").await;
    assert!(cluster.node("n7").terminate().success());
    probe.wait_until_available(&cluster).await;
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4", "n5", "n6"]).await;
    probe.assert_available(&cluster).await;

    let all = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"];
    cluster.node("n7").set_transfer_rate("64MiB");
    cluster.node("n7").start();
    cluster.wait_for_owners(&all).await;
    cluster.bring_back("n6", &all).await;
    assert_stored(cluster.get("n6"), &[ballast, probe.acknowledged].concat(), Level::Quorum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorums_return_when_a_joiner_and_one_of_three_members_die() {
    let _cpu = cpu::shared().await;
    let ballast = ballast();
    let mut probe = Probe::default();
    let mut cluster = Cluster::in_zones("aaa").await;
    cluster.fill(&ballast).await;
    throttle(cluster.joiner("n4", "a")).start();
    cluster.wait_until_copying("n4").await;
    probe.assert_available(&cluster).await;

    assert_share_a_partition(&cluster, "n3", "n4").await;
    cluster.node("n3").kill();
    cluster.node("n4").kill();
    probe.wait_until_available(&cluster).await;
    abort(&cluster, "n4").await;
    cluster.wait_for_owners(&["n1", "n2", "n3"]).await;
    probe.assert_available(&cluster).await;

    let records = [ballast, probe.acknowledged].concat();
    assert_stored(cluster.first(), &records, Level::Quorum).await;
    cluster.bring_back("n3", &["n1", "n2", "n3"]).await;
    assert_stored(cluster.get("n3"), &records, Level::Quorum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorums_return_without_copying_when_two_joiners_die() {
    let _cpu = cpu::shared().await;
    let ballast = ballast();
    let mut probe = Probe::default();
    let mut cluster = Cluster::in_zones("aaa").await;
    cluster.fill(&ballast).await;
    throttle(cluster.candidate("n4", "a")).start();
    throttle(cluster.candidate("n5", "a")).start();
    cluster.commit("--add n4 --add n5").await;
    cluster.wait_until_copying("n4").await;
    cluster.wait_until_copying("n5").await;
    probe.assert_available(&cluster).await;

    cluster.node("n4").kill();
    cluster.node("n5").kill();
    probe.wait_until_available(&cluster).await;
    abort(&cluster, "n4").await;
    cluster.wait_for_owners(&["n1", "n2", "n3"]).await;
    probe.assert_available(&cluster).await;
    for server in cluster.running() {
        assert_eq!(metric(server, "transfers_total").await, Ok(0), "the abort's cost must not grow with the data");
    }
    assert_stored(cluster.first(), &[ballast, probe.acknowledged].concat(), Level::Quorum).await;
}

async fn wait_for_refusal(cluster: &Cluster, joiner: &str, reason: &str) {
    cluster
        .eventually(&format!("{joiner} says why it is not admitted"), async || {
            let status = cluster.get(joiner).client().status().await.map_err(|error| error.to_string())?;
            require(status.attention.iter().any(|warning| warning.text.contains(reason)), format!("{status:?}"))
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_with_a_full_disk_is_not_admitted_and_says_why() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones("aaa").await;
    let full = cluster.joiner("n4", "a");
    full.set("node.disk_reserve", "1000000GiB");
    full.start();
    wait_for_refusal(&cluster, "n4", "its disk is full").await;

    // A node that arrives later is admitted, so the members have had their chance to admit n4.
    cluster.joiner("n5", "a").start();
    cluster.wait_for_owners(&["n1", "n2", "n3", "n5"]).await;
    let history = cluster.first().client().layout().await.unwrap().history;
    assert!(history.iter().flat_map(|layout| &layout.changes).all(|change| !change.contains("n4")), "{history:?}");

    let full = cluster.node("n4");
    full.terminate();
    full.set("node.disk_reserve", "64MiB");
    full.start();
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4", "n5"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_is_admitted_only_once_its_disk_has_room_for_its_share() {
    let _cpu = cpu::shared().await;
    let Some(disk) = Tmpfs::mount("256m") else { return };
    let mut cluster = Cluster::in_zones("a").await;
    let client = cluster.first().client();
    for key in 0..32 {
        let mut value = vec![0; 1_000_000];
        blake3::Hasher::new().update(&[key]).finalize_xof().fill(&mut value);
        client.put(id(&key.to_string()), value.into(), write(Level::Quorum)).await.unwrap();
    }
    // A share is estimated from table files, which a restart writes.
    assert!(cluster.node("n1").terminate().success());
    cluster.start().await;

    // The joiner needs all 32 MB, and has at most 16 MiB above its reserve.
    let seed = format!("127.0.0.1:{}", cluster.first().ports.peer);
    let small = cluster.joiner("n2", "a");
    small.directory = disk.path().join("n2");
    small.set("node.disk_reserve", "240MiB");
    small.seeds = vec![seed];
    small.start();
    wait_for_refusal(&cluster, "n2", "its share of the data").await;
    assert_eq!(cluster.ring().await.members, ["n1"]);

    disk.resize("1g");
    cluster.wait_for_owners(&["n1", "n2"]).await;
}
