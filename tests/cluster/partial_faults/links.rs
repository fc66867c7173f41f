//! Links fail between some nodes, or in one direction, while all nodes run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::dynamo::replica::Identity;
use quorate::kv::Kv;
use quorate::kv::admin::{FaultKind, FaultRequest};
use quorate::platform::env::Env;
use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::StoreId;

use super::assert_members_include;
use crate::down_members::cluster::throttle;
use crate::down_members::data::{Keys, assert_stored, ballast};
use crate::membership::cluster::Cluster;
use crate::support::cpu;
use crate::support::data::{id, write};
use crate::support::server::{Server, free_ports, pause};

/// Longer than the minute after which the cluster gives up on an unavailable node, and the delay of a proposal.
const LONG_CUT: Duration = Duration::from_secs(68);
/// Time in which members that undo each other's layouts exceed [`MAX_LAYOUTS`]. They begin after a minute.
const REST_WINDOW: Duration = Duration::from_secs(90);
/// Enough for a join, its follow-up, and one change that is undone.
const MAX_LAYOUTS: u64 = 4;

/// Starts a cluster whose initial members accept injected faults.
async fn cluster_with_faults(size: usize) -> Cluster {
    let mut cluster = Cluster::new(size, &[("cluster.partitions", "32")]);
    for (_, server) in &mut cluster.nodes {
        server.flags.push("--enable-faults".into());
    }
    cluster.start().await;
    for server in cluster.servers() {
        server.wait_for_gossip().await;
    }
    cluster
}

/// Drops all traffic between a node and another member.
async fn cut(server: &Server, peer: &str) {
    let request = FaultRequest { peer: Some(peer.into()), ..FaultRequest::new(FaultKind::Cut) };
    server.client().set_fault(&request).await.unwrap();
}

async fn heal(server: &Server) {
    server.client().set_fault(&FaultRequest::new(FaultKind::Heal)).await.unwrap();
}

async fn wait_until_seen_down(server: &Server, name: &str) {
    let what = format!("{name} is down");
    server.wait_for(&what, |status| status.members.iter().any(|it| it.name == name && it.state == "down")).await;
}

/// Runs `check` once a second until `window` has passed. Release the CPU guard first, or exclusive tests wait as long.
async fn watch(window: Duration, mut check: impl AsyncFnMut()) {
    let began = Instant::now();
    while began.elapsed() < window {
        pause(Duration::from_secs(1)).await;
        check().await;
    }
}

/// Reads the store ID of a stopped node. It opens a copy, because opening a store records a new run in it.
fn store_id(server: &Server) -> StoreId {
    let copy = tempfile::tempdir().unwrap();
    let store = copy.path().join("store");
    std::fs::create_dir(&store).unwrap();
    for file in std::fs::read_dir(server.directory.join("store")).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), store.join(file.file_name())).unwrap();
    }
    let storage = RocksStorage::open(copy.path(), &RocksOptions::default()).unwrap();
    let identity = Identity::open(Arc::new(storage), &Env::real()).unwrap();
    assert!(identity.generation() > 1, "the copy has no identity");
    identity.store()
}

/// Gives a node a store whose ID is above `lowest`. No member may be running, or the node would join.
async fn create_store_above(server: &mut Server, lowest: StoreId) {
    loop {
        server.start();
        server.wait_for("it has a store", |_| true).await;
        server.terminate();
        if store_id(server) > lowest {
            return;
        }
        server.wipe();
    }
}

/// Restarts a node on another peer port while it advertises the old one, so that it can call out but cannot be called.
fn refuse_calls(server: &mut Server) {
    assert!(server.terminate().success());
    server.set("node.advertise", &format!("127.0.0.1:{}", server.ports.peer));
    server.ports.peer = free_ports(1)[0].peer;
    server.start();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_stays_a_member_while_one_of_five_cannot_reach_it() {
    let busy = cpu::shared().await;
    let ballast = ballast();
    let mut cluster = cluster_with_faults(5).await;
    cluster.fill(&ballast).await;
    throttle(cluster.fresh("n6")).start();
    cluster.wait_until_copying("n6").await;
    cut(cluster.get("n5"), "n6").await;
    wait_until_seen_down(cluster.get("n5"), "n6").await;

    drop(busy);
    watch(LONG_CUT, async || assert_members_include(&cluster, &["n6"]).await).await;
    let _cpu = cpu::shared().await;

    heal(cluster.get("n5")).await;
    cluster.node("n6").set_transfer_rate("64MiB");
    cluster.wait_for_owners(&["n1", "n2", "n3", "n4", "n5", "n6"]).await;
    assert_stored(cluster.get("n6"), &ballast, Level::Quorum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_region_that_is_cut_off_while_it_copies_resumes_its_join() {
    let _cpu = cpu::shared().await;
    let old = ["n1", "n2", "n3"];
    let new = ["n4", "n5", "n6"];
    let ballast = ballast();
    let mut cluster = cluster_with_faults(old.len()).await;
    cluster.fill(&ballast).await;
    let during_cut = Keys::new(&cluster, "cut").await.records();
    for name in new {
        let server = throttle(cluster.candidate(name, "a"));
        server.set("node.region", "new");
        server.start();
    }
    cluster.commit("--add n4 --add n5 --add n6").await;
    for name in new {
        cluster.wait_until_copying(name).await;
    }

    for name in old {
        for peer in new {
            cut(cluster.get(name), peer).await;
        }
    }
    // Three of six owners are no quorum, so writes need the change to be aborted.
    cluster.wait_for_owners(&old).await;
    for ((key, value), name) in during_cut.iter().zip(old.iter().cycle()) {
        cluster.get(name).client().put(id(key), value.clone().into(), write(Level::Quorum)).await.unwrap();
    }
    assert_members_include(&cluster, &new).await;

    for name in new {
        cluster.node(name).set_transfer_rate("64MiB");
    }
    for name in old {
        heal(cluster.get(name)).await;
    }
    cluster.wait_for_owners(&[old, new].concat()).await;
    assert_stored(cluster.get("n4"), &[ballast, during_cut].concat(), Level::LocalQuorum).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn layout_rests_when_a_node_joins_and_the_first_proposer_cannot_be_called() {
    let busy = cpu::shared().await;
    let mut cluster = Cluster::in_zones("aaaaa").await;
    let records = Keys::new(&cluster, "before").await.records();
    cluster.fill(&records).await;
    for (_, server) in &mut cluster.nodes {
        assert!(server.terminate().success());
    }
    // The member with the lowest store ID is the first to propose automatic changes, and must stay so after the join.
    let (lowest, proposer) = cluster.nodes.iter().map(|(name, server)| (store_id(server), *name)).min().unwrap();
    create_store_above(cluster.joiner("n6", "a"), lowest).await;
    let joiner = cluster.nodes.pop().unwrap();
    cluster.start().await;
    for server in cluster.servers() {
        server.wait_for_gossip().await;
    }

    refuse_calls(cluster.node(proposer));
    cluster.get(proposer).wait_until_up(cluster.nodes.len()).await;
    for (_, server) in cluster.nodes.iter().filter(|(name, _)| *name != proposer) {
        wait_until_seen_down(server, proposer).await;
    }
    let observer = cluster.get(if proposer == "n1" { "n2" } else { "n1" }).client();
    let before = observer.ring().await.unwrap().version;
    cluster.nodes.push(joiner);
    cluster.node("n6").start();
    let all = ["n1", "n2", "n3", "n4", "n5", "n6"];
    cluster.wait_for_owners(&all).await;

    drop(busy);
    watch(REST_WINDOW, async || {
        let layouts = observer.ring().await.unwrap().version - before;
        if layouts > MAX_LAYOUTS {
            cluster.fail(format!("one join has caused {layouts} layouts")).await;
        }
    })
    .await;
    let _cpu = cpu::shared().await;

    cluster.wait_for_owners(&all).await;
    assert_stored(cluster.get("n6"), &records, Level::Quorum).await;
}
