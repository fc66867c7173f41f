//! Nodes that move, join or are restored at other addresses, and administration while a node is down.

use std::path::Path;
use std::time::Duration;

use quorate::kv::Kv;
use quorate::kv::admin::{Precondition, Status};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::Bucket;
use serde_json::json;

use crate::support::cpu;
use crate::support::data::{id, value, write};
use crate::support::ports::free_addresses;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, free_ports, start_all};

const TIMEOUT: Duration = Duration::from_secs(10);

fn shrink_ring(server: &mut Server) {
    server.set("cluster.partitions", "16");
}

fn three_nodes(root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(3, root);
    for (server, name) in servers.iter_mut().zip(["n1", "n2", "n3"]) {
        shrink_ring(server);
        server.set("node.name", name);
    }
    servers
}

fn run(server: &Server, args: &[&str]) -> std::process::Output {
    let endpoint = format!("http://{}", server.client_address());
    quorate(args).args(["--endpoint", &endpoint, "--timeout", "10s"]).output().unwrap()
}

fn has_warning(text: &str) -> impl Fn(&Status) -> bool {
    move |status| status.attention.iter().any(|warning| warning.code == text || warning.text.contains(text))
}

async fn readyz(server: &Server) -> u16 {
    server.readyz().await.unwrap().0
}

#[tokio::test]
async fn admin_commands_on_a_restored_cluster_never_reach_the_original() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut original = three_nodes(root.path());
    start_all(&mut original).await;
    let created = run(&original[0], &["snapshot", "create", "--name", "s"]);
    assert!(created.status.success(), "{}", stderr(&created));
    let mut copy = three_nodes(&root.path().join("copy"));
    let map: Vec<_> = (0..3).map(|index| format!("--map=n{}={}", index + 1, copy[0].seeds[index])).collect();
    for (old, new) in original.iter().zip(&copy) {
        let mut restore = std::process::Command::new(&new.binary);
        restore.arg("restore").arg(old.directory.join("snapshots/s")).arg("--data-dir").arg(&new.directory);
        let restored = restore.args(["--as", "copy"]).args(&map).output().unwrap();
        assert!(restored.status.success(), "{}", stderr(&restored));
    }
    // n3 is misconfigured with the original's client address.
    copy[2].set("node.advertise_client", &original[2].client_address());
    start_all(&mut copy).await;
    copy[1].wait_until_ready().await;

    let drained = run(&copy[0], &["drain", "--node", "n2"]);
    assert_eq!(readyz(&copy[1]).await, 503, "{}", stderr(&drained));
    for command in [&["drain", "--node", "n3"][..], &["workers", "pause", "hints", "--node", "n3"]] {
        let refused = run(&copy[0], command);
        assert!(!refused.status.success() && stderr(&refused).contains("another cluster"), "{}", stderr(&refused));
    }
    for server in &original {
        let status = server.client().status().await.unwrap();
        assert!(!has_warning("draining")(&status) && !has_warning("paused")(&status), "{status:?}");
    }
}

#[tokio::test]
async fn buckets_change_while_a_node_is_down() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    start_all(&mut servers).await;
    let client = servers[0].client();
    client.put(id("k"), "v".into(), write(Level::All)).await.unwrap();
    servers[2].kill();
    for name in ["a", "b", "cities"] {
        let bucket = Bucket::new(name).unwrap();
        client.set_bucket(&bucket, &json!({"ttl": "1h"}), &Precondition::default(), TIMEOUT).await.unwrap();
    }
    client.purge_bucket(&id("k").bucket, TIMEOUT).await.unwrap();
    servers[2].start();
    servers[2].wait_for("it has caught up", |status| status.layout == 5 && status.health == "ok").await;
    assert_eq!(value(&servers[2].client(), "k", Level::Quorum).await, None);
}

#[tokio::test]
async fn purge_with_a_stale_etag_is_refused() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = Server::cluster(1, root.path());
    shrink_ring(&mut servers[0]);
    start_all(&mut servers).await;
    let client = servers[0].client();
    let view = client.set_bucket(&id("k").bucket, &json!({}), &Precondition::default(), TIMEOUT).await.unwrap();
    let (url, etag) = (format!("http://{}/v1/buckets/cities/purge", servers[0].client_address()), view.etag.unwrap());
    // The first purge changes the ETag.
    for (status, left) in [(200, None), (412, Some("v"))] {
        client.put(id("k"), "v".into(), write(Level::All)).await.unwrap();
        let purge = reqwest::Client::new().post(&url).header("if-match", format!("\"{etag}\""));
        assert_eq!(purge.send().await.unwrap().status(), status);
        assert_eq!(value(&client, "k", Level::All).await.as_deref(), left);
    }
}

#[tokio::test]
async fn rebuilding_a_wiped_node_is_reported_as_reduced_redundancy() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    start_all(&mut servers).await;
    let client = servers[0].client();
    for key in 0..40 {
        client.put(id(&key.to_string()), vec![key; 100_000].into(), write(Level::All)).await.unwrap();
    }
    servers[2].kill();
    servers[2].wipe();
    let unthrottled = servers[2].flags.clone();
    servers[2].set("node.limits.transfer_rate", "64KiB");
    servers[2].start();
    for server in &servers {
        server.wait_for("it reports the rebuild", has_warning("reduced_redundancy")).await;
    }
    let doctor = run(&servers[0], &["doctor"]);
    assert!(!doctor.status.success() && stdout(&doctor).contains("reduced_redundancy"), "{}", stdout(&doctor));
    servers[2].kill();
    servers[2].flags = unthrottled;
    servers[2].start();
    servers[0].wait_for("the rebuild is complete", |status| status.health == "ok").await;
}

#[tokio::test]
async fn nodes_with_default_names_find_each_other_on_new_ports() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = Server::cluster(3, root.path());
    servers.iter_mut().for_each(shrink_ring);
    start_all(&mut servers).await;
    servers[0].client().put(id("k"), "v".into(), write(Level::All)).await.unwrap();
    for (moving, killed) in [(3, false), (1, false), (3, true), (1, true)] {
        for (server, ports) in servers.iter_mut().zip(free_ports(moving)) {
            if killed {
                server.kill();
            } else {
                assert!(server.terminate().success());
            }
            server.ports = ports;
        }
        let seeds: Vec<_> = servers.iter().map(|server| format!("127.0.0.1:{}", server.ports.peer)).collect();
        for server in &mut servers[..moving] {
            server.seeds.clone_from(&seeds);
            server.start();
        }
        for server in &servers {
            let found = |status: &Status| status.members.iter().all(|member| seeds.contains(&member.addresses.peer));
            server.wait_for("all have moved", |status| status.health == "ok" && found(status)).await;
        }
        for server in &servers {
            assert_eq!(value(&server.client(), "k", Level::All).await.as_deref(), Some("v"));
        }
    }
}

#[tokio::test]
async fn seeds_are_recognised_in_any_spelling() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    for seed in servers[..2].iter_mut().flat_map(|server| &mut server.seeds) {
        *seed = seed.replace("127.0.0.1", "localhost");
    }
    start_all(&mut servers).await;
}

#[tokio::test]
async fn node_waits_for_a_peer_and_then_stays_ready() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    start_all(&mut servers).await;
    servers.iter_mut().for_each(Server::kill);
    servers[0].start();
    servers[0].wait_until_up(1).await;
    assert_eq!(readyz(&servers[0]).await, 503);
    servers[0].wait_for("it names the cause", has_warning("Connection refused")).await;
    servers[1].start();
    servers[0].wait_until_ready().await;
    servers[1].kill();
    servers[0].wait_until_up(1).await;
    assert_eq!(readyz(&servers[0]).await, 200, "a later partition must not take the node out of service");
}

#[tokio::test]
async fn unreachable_joiners_wait_and_say_why() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    start_all(&mut servers).await;
    let mut joiners = ["n4", "n5"].map(|name| Server::fresh(root.path(), name, &servers[0].seeds));
    for (joiner, closed) in joiners.iter_mut().zip(free_addresses(2)) {
        shrink_ring(joiner);
        joiner.set("node.advertise", &closed);
        joiner.start();
        joiner.wait_for("it says why it waits", has_warning(&format!("cannot reach it at {closed}"))).await;
    }
    let client = servers[0].client();
    for key in 0..30 {
        client.put(id(&key.to_string()), "v".into(), write(Level::All)).await.unwrap();
    }
    let corrected = &mut joiners[0];
    corrected.kill();
    corrected.set("node.advertise", &format!("127.0.0.1:{}", corrected.ports.peer));
    corrected.start();
    servers[0].wait_until_up(4).await;
    assert_eq!(servers[0].wait_for("it names the other", has_warning("n5 cannot join")).await.members.len(), 4);
}

#[tokio::test]
async fn growing_from_one_node_refuses_no_request() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    servers.iter_mut().for_each(|server| server.seeds.truncate(1));
    start_all(&mut servers[..1]).await;
    servers[1..].iter_mut().for_each(Server::start);
    let client = servers[0].client();
    let load = async {
        for key in (0..u64::MAX).map(|key| key.to_string()) {
            client.put(id(&key), "v".into(), write(Level::Quorum)).await.unwrap();
            assert_eq!(value(&client, &key, Level::Quorum).await.as_deref(), Some("v"));
        }
    };
    let joined =
        |status: &Status| status.members.len() == 3 && status.change.as_ref().is_some_and(|member| member.complete);
    tokio::select! {
        () = load => {}
        _ = servers[0].wait_for("both have joined", joined) => {}
    }
}

#[tokio::test]
async fn nodes_that_first_ran_without_seeds_report_that_they_are_separate_clusters() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = three_nodes(root.path());
    for server in &mut servers {
        let seeds = std::mem::take(&mut server.seeds);
        server.start();
        server.wait_until_ready().await;
        assert!(server.terminate().success());
        server.seeds = seeds;
    }
    servers.iter_mut().for_each(Server::start);
    for server in &servers {
        server.wait_for("it reports a seed in another cluster", has_warning("foreign_seed")).await;
    }

    // The operator keeps the first node's cluster.
    let (first, others) = servers.split_first_mut().unwrap();
    first.client().put(id("kept"), "1".into(), write(Level::One)).await.unwrap();
    others.iter_mut().for_each(Server::kill);
    for server in others.iter_mut() {
        server.wipe();
        server.start();
    }
    for server in &servers {
        server.wait_until_up(3).await;
        server.wait_for("it no longer warns", |status| !has_warning("foreign_seed")(status)).await;
    }
    assert_eq!(value(&servers[2].client(), "kept", Level::All).await.as_deref(), Some("1"));
}
