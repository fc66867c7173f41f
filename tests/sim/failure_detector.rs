//! Failure detection when a node loses power, is killed or is paused.

use std::time::Duration;

use quorate::kv::admin::MemberView;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::{self, SimTime};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u64 = 5;

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

/// Starts five nodes and lets them learn each other's heartbeat intervals.
async fn start_five_nodes(time: SimTime, seed: u64) -> Cluster {
    let cluster = Cluster::bootstrapped(time, Setup::new(seed, 5)).await;
    time.sleep(20 * SECOND).await;
    cluster
}

fn member_view(cluster: &Cluster, by: usize, of: usize) -> MemberView {
    let (members, name) = (cluster.node(by).unwrap().status().members, format!("n{of}"));
    members.into_iter().find(|member| member.name == name).unwrap()
}

fn others(node: usize) -> impl Iterator<Item = usize> + Clone {
    (0..5).filter(move |other| *other != node)
}

/// Returns how often running nodes have marked a peer down.
fn down_transitions(cluster: &Cluster) -> u64 {
    (0..5).filter_map(|node| cluster.node(node)).map(|node| node.metrics().peers.went_down.get()).sum()
}

/// Waits until all peers mark `node` down and returns the time taken.
async fn time_until_marked_down(cluster: &Cluster, node: usize) -> Duration {
    let started_at = cluster.time().now();
    let down = || others(node).all(|observer| member_view(cluster, observer, node).state == "down");
    assert!(
        cluster.until(5 * SECOND, down).await,
        "not marked down by all peers within five seconds: {:?}",
        cluster.health_problems()
    );
    Duration::from_micros(cluster.time().now() - started_at)
}

#[test]
fn a_node_that_loses_its_power_is_down_within_five_seconds() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let cluster = start_five_nodes(time, seed).await;
            assert!(others(2).all(|observer| member_view(&cluster, observer, 2).phi.is_some_and(|phi| phi < 8.0)));
            cluster.crash(2, CrashKind::PowerCut);
            let took = time_until_marked_down(&cluster, 2).await;
            assert!(took > SECOND, "a silent node was marked down after only {took:?}");
            assert!(others(2).all(|observer| member_view(&cluster, observer, 2).phi.is_some_and(|phi| phi >= 8.0)));
            assert_eq!(down_transitions(&cluster), 4, "only the crashed node may be marked down");
            cluster.end();
        });
    }
}

#[test]
fn a_process_that_is_killed_is_down_at_its_next_heartbeat() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let cluster = start_five_nodes(time, seed).await;
            cluster.crash(2, CrashKind::Killed);
            let took = time_until_marked_down(&cluster, 2).await;
            assert!(took < SECOND, "detecting refused connections took {took:?}");
            assert_eq!(down_transitions(&cluster), 4, "only the crashed node may be marked down");
            cluster.start(2).await.unwrap();
            assert!(cluster.wait_until_healthy(20 * SECOND).await, "{:?}", cluster.health_problems());
            cluster.end();
        });
    }
}

#[test]
fn resumed_node_does_not_mark_peers_down() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let cluster = start_five_nodes(time, seed).await;
            cluster.pause(2);
            let took = time_until_marked_down(&cluster, 2).await;
            time.sleep(30 * SECOND - took).await;
            let before = down_transitions(&cluster);
            cluster.resume(2);
            assert!(cluster.wait_until_healthy(10 * SECOND).await, "{:?}", cluster.health_problems());
            time.sleep(30 * SECOND).await;
            assert_eq!(
                cluster.node(2).unwrap().metrics().peers.went_down.get(),
                0,
                "the resumed node marked a peer down"
            );
            assert_eq!(down_transitions(&cluster), before, "a node was marked down after the resume");
            cluster.end();
        });
    }
}

/// Marking a node down takes three consecutive failed heartbeats.
#[test]
fn two_percent_frame_loss_rarely_marks_nodes_down() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let cluster = start_five_nodes(time, seed).await;
            cluster.net().set_base(Link { loss: 0.02, ..Link::default() });
            time.sleep(60 * SECOND).await;
            let misses = (0..5).map(|node| cluster.node(node).unwrap().metrics().peers.heartbeat_misses.get());
            assert!(misses.sum::<u64>() > 50, "too few heartbeats were lost");
            let fallen = down_transitions(&cluster);
            assert!(fallen <= 2, "{fallen} of 4,000 heartbeats");
            cluster.end();
        });
    }
}
