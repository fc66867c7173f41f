//! Propagation of node metadata by gossip.

use std::sync::Arc;
use std::time::Duration;

use quorate::dynamo::cluster::{DiskState, GossipSnapshot};
use quorate::kv::admin::MemberView;
use quorate::platform::transport::messages::{LastRunReply, ReplyBody};
use quorate::protocol::membership::ProcessRun;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::time::{self, SimTime};

use crate::reply_rewriting::rewrite_replies;
use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u64 = 4;

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

fn gossip_state(cluster: &Cluster, by: usize) -> Arc<GossipSnapshot> {
    cluster.node(by).unwrap().gossip_state()
}

/// Waits until all nodes have the same gossip state.
async fn await_convergence(cluster: &Cluster) {
    let nodes = cluster.len();
    let equal = || {
        let first = gossip_state(cluster, 0);
        first.nodes.len() == nodes && (1..nodes).all(|node| gossip_state(cluster, node) == first)
    };
    assert!(cluster.until(20 * SECOND, equal).await, "gossip did not converge within twenty seconds");
}

fn member_view(cluster: &Cluster, by: usize, of: usize) -> MemberView {
    let (members, name) = (cluster.node(by).unwrap().status().members, format!("n{of}"));
    members.into_iter().find(|member| member.name == name).unwrap()
}

fn incarnation(cluster: &Cluster, node: usize) -> String {
    format!("{:032x}", cluster.node(node).unwrap().replica().identity().incarnation().0)
}

/// Returns the generation and boot nonce that a node advertises.
fn process_run(cluster: &Cluster, node: usize) -> ProcessRun {
    let id = cluster.node(node).unwrap().replica().identity().node();
    gossip_state(cluster, node).nodes[&id].life
}

#[test]
fn node_metadata_reaches_all_nodes() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 5)).await;
            await_convergence(&cluster).await;
            for node in 0..5 {
                let running = cluster.node(node).unwrap();
                let gossip = gossip_state(&cluster, (node + 1) % 5);
                let metadata = gossip.of(running.replica().identity().node()).unwrap();
                assert_eq!(metadata.name.as_deref(), Some(&*format!("n{node}")));
                assert_eq!(metadata.peer_address.as_deref(), Some(&*cluster.address(node)));
                assert_eq!(metadata.store, Some(running.replica().identity().store()));
                assert_eq!((metadata.protocol, metadata.disk), (Some((2, 3)), Some(DiskState::Ok)));
                let head = metadata.head.as_ref().unwrap();
                assert_eq!((head.version, &head.hash), (1, &running.ring().hash));
                assert_eq!(member_view(&cluster, (node + 2) % 5, node).layout, 1);
            }
            // After convergence, exchanges carry no updates.
            let counts = || {
                let nodes = (0..5).map(|node| cluster.node(node).unwrap());
                let each = nodes.map(|node| (node.metrics().gossip.exchanges.get(), node.metrics().gossip.equal.get()));
                each.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
            };
            let before = counts();
            time.sleep(10 * SECOND).await;
            let after = counts();
            assert!(after.0 - before.0 >= 100, "three exchanges a round, about ten rounds, five nodes");
            assert!(after.1 - before.1 >= after.0 - before.0 - 5, "all completed exchanges must find equal state");
            cluster.end();
        });
    }
}

/// Two nodes that cannot reach each other exchange metadata through the third.
#[test]
fn gossip_relays_metadata_between_disconnected_nodes() {
    for seed in scenario_seeds(SEEDS) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            await_convergence(&cluster).await;
            cluster.net().partition(&[&cluster.address(0)], &[&cluster.address(1)]);
            for node in [0, 1] {
                cluster.stop(node).await.unwrap();
                cluster.start(node).await.unwrap();
                let is_serving = || cluster.node(node).unwrap().ready().is_ok();
                assert!(cluster.until(20 * SECOND, is_serving).await);
            }
            await_convergence(&cluster).await;
            for (observer, peer) in [(0, 1), (1, 0)] {
                let view = member_view(&cluster, observer, peer);
                assert_eq!((&*view.state, view.layout), ("down", 1), "gossip alone must not mark a node up");
                assert_eq!(view.incarnation, Some(incarnation(&cluster, peer)));
            }
            cluster.end();
        });
    }
}

/// Makes peers report no record of any node's earlier runs.
fn without_peer_records() -> NodeWrappers {
    rewrite_replies(|_, reply| {
        if let Some(ReplyBody::Recalled(recalled)) = &mut reply.tell {
            *recalled = LastRunReply { kept: true, ..LastRunReply::default() };
        }
    })
}

/// Peer records normally reveal a rollback first; gossip must trigger the same recovery without them. After one
/// forgotten restart the node sees its own generation with another nonce, and after several it sees a higher
/// generation.
#[test]
fn gossip_alone_detects_rollback() {
    for (seed, runs) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
        sim(seed, |time| async move {
            let cluster =
                Cluster::bootstrapped(time, Setup { wraps: without_peer_records(), ..Setup::new(seed, 3) }).await;
            cluster.disk(0, |disk| disk.keep_copy());
            for _process in 0..runs {
                cluster.stop(0).await.unwrap();
                cluster.start(0).await.unwrap();
                assert!(cluster.wait_until_healthy(20 * SECOND).await, "{:?}", cluster.health_problems());
                await_convergence(&cluster).await;
            }
            let proofs = || cluster.node(0).unwrap().metrics().replica.rollback_proofs.get();
            let (before, previous) = (process_run(&cluster, 0), incarnation(&cluster, 0));
            assert_eq!(proofs(), 0, "a clean restart was mistaken for a rollback");
            cluster.stop(0).await.unwrap();
            cluster.disk(0, |disk| disk.roll_back());
            cluster.start(0).await.unwrap();
            assert!(cluster.until(20 * SECOND, || proofs() > 0).await, "gossip did not reveal the rollback");
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            await_convergence(&cluster).await;
            assert!(
                process_run(&cluster, 0).generation > before.generation,
                "the running process must have the highest generation"
            );
            assert_ne!(incarnation(&cluster, 0), previous);
            assert_eq!(proofs(), 1, "the rollback must be handled once");
            cluster.end();
        });
    }
}
