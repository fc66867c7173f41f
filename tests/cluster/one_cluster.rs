//! Nodes that lose their data beside surviving members, on real processes (I-ONE).

use std::path::Path;

use quorate::kv::admin::Status;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::{Bucket, ErrorCode, Key, Kv as _, Node, ObjectId};

use crate::linearizable::{TIMEOUT, wait_until};
use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, start_all};

/// Configures three nodes, of which the first `seeds` are the seeds. With none, the others join through the first.
fn three_nodes(root: &Path, seeds: usize) -> Vec<Server> {
    let mut servers = Server::cluster(3, root);
    for (index, server) in servers.iter_mut().enumerate() {
        server.seeds.truncate(if index == 0 { seeds } else { seeds.max(1) });
        server.set("node.name", &format!("n{index}"));
        server.set("cluster.partitions", "16");
    }
    servers
}

/// Makes the nodes count as listening beyond loopback, through a form of 127.0.0.1 that may be another machine's name.
fn advertise_beyond_loopback(servers: &mut [Server], root: &Path) {
    let secret = root.join("secret");
    std::fs::write(&secret, "the secret of a test cluster").unwrap();
    for server in servers {
        server.set("cluster.secret_file", secret.to_str().unwrap());
        server.set("node.advertise", &format!("127.1:{}", server.ports.peer));
        server.seeds.iter_mut().for_each(|seed| *seed = seed.replace("127.0.0.1", "127.1"));
    }
}

fn id(key: &'static str) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key).unwrap())
}

async fn put(server: &Server, key: &'static str) {
    let options = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
    server.client().put(id(key), "v".into(), options).await.unwrap();
}

async fn has(server: &Server, key: &'static str) -> bool {
    let options = ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() };
    !server.client().get(id(key), options).await.unwrap().siblings.is_empty()
}

async fn start_with_old_key(servers: &mut [Server]) {
    start_all(servers).await;
    for server in servers.iter() {
        server.wait_until_ready().await;
    }
    put(&servers[0], "old").await;
}

async fn pause(server: &Server) {
    server.signal("STOP");
    wait_until("the node is suspended", async || server.is_suspended()).await;
}

/// Waits until the node gives this reason for not being ready, and fails if it becomes ready.
async fn wait_for_reason(server: &Server, reason: &str) {
    wait_until(reason, async || {
        let Ok((status, body)) = server.readyz().await else { return false };
        assert_eq!(status, 503, "the node has created a second cluster: {body}");
        body.contains(reason)
    })
    .await;
}

fn reset_store(server: &mut Server) {
    server.kill();
    std::fs::remove_dir_all(server.directory.join("store")).unwrap();
}

fn run(server: &Server, arguments: &[&str]) -> String {
    let connection = ["--endpoint", &server.client_address(), "--timeout", "20s"];
    let output = quorate(arguments).args(connection).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
    stdout(&output)
}

#[tokio::test(flavor = "multi_thread")]
async fn first_node_without_seeds_rejoins_after_a_reset_and_with_a_new_disk() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = three_nodes(root.path(), 0);
    start_with_old_key(&mut servers).await;

    for has_new_disk in [false, true] {
        pause(&servers[1]).await;
        pause(&servers[2]).await;
        reset_store(&mut servers[0]);
        if has_new_disk {
            servers[0].wipe();
        }

        servers[0].start();
        wait_for_reason(&servers[0], "knows that its cluster exists").await;
        servers[1..].iter().for_each(|survivor| survivor.signal("CONT"));
        servers[0].wait_until_ready().await;
        assert!(has(&servers[0], "old").await);

        // As in the packages, the file is on another disk from now on.
        if !has_new_disk {
            let file = root.path().join("membership");
            servers[0].kill();
            servers[0].set("node.membership.file", file.to_str().unwrap());
            servers[0].start();
            wait_until("the node writes the file", async || file.exists()).await;
            servers[0].wait_until_ready().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_seed_with_a_new_disk_creates_no_cluster_and_rejoins() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = three_nodes(root.path(), 3);
    advertise_beyond_loopback(&mut servers, root.path());
    start_with_old_key(&mut servers).await;

    pause(&servers[1]).await;
    pause(&servers[2]).await;
    servers[0].kill();
    servers[0].wipe();
    servers[0].seeds.truncate(1);
    servers[0].start();
    wait_for_reason(&servers[0], "quorate init").await;
    let refused = servers[0].client().put(id("new"), "v".into(), WriteOptions::default()).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotServing);

    let doctor = ["doctor", "--endpoint", &servers[0].client_address(), "--admin", &servers[0].admin_address()];
    let findings = stdout(&quorate(doctor).output().unwrap());
    assert!(findings.contains("is not serving clients") && !findings.contains("all 0 answer"), "{findings}");

    servers[1..].iter().for_each(|survivor| survivor.signal("CONT"));
    servers[0].wait_until_ready().await;
    assert!(has(&servers[0], "old").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_seeds_create_a_cluster_after_init_on_either() {
    let _cpu = cpu::shared().await;
    for target in 0..2 {
        let root = tempfile::tempdir().unwrap();
        let mut servers = three_nodes(root.path(), 2);
        servers.truncate(2);
        advertise_beyond_loopback(&mut servers, root.path());
        servers.iter_mut().for_each(Server::start);
        for server in &servers {
            wait_for_reason(server, "quorate init").await;
        }
        let says_so = |status: &Status| status.attention.iter().any(|warning| warning.text.contains("quorate init"));
        servers[target].wait_for("its status names the command", says_so).await;

        let admin = servers[target].admin_address();
        for is_first_time in [true, false] {
            let output = run(&servers[target], &["init", "--admin", &admin, "-o", "json"]);
            assert_eq!(serde_json::from_str::<serde_json::Value>(&output).unwrap()["created"], is_first_time);
        }
        servers[0].wait_until_up(2).await;
        put(&servers[0], "new").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_node_needs_init_only_for_its_first_start() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let start = async |cluster_exists| {
        let builder = Node::builder().peer_listen("127.0.0.1:0").advertise("127.1:1").data_dir(root.path());
        builder.cluster_exists(cluster_exists).start().await.unwrap()
    };

    let node = start(true).await;
    assert_eq!(node.init().await.unwrap_err().code, ErrorCode::LayoutRefused);
    node.shutdown().await.unwrap();
    drop(node);

    let node = start(false).await;
    wait_until("it waits for init", async || node.ready().unwrap_err().contains("quorate init")).await;
    assert!(node.init().await.unwrap().created);
    node.wait_until_ready().await.unwrap();
    node.shutdown().await.unwrap();
    drop(node);

    let node = start(false).await;
    node.wait_until_ready().await.unwrap();
    assert!(!node.init().await.unwrap().created);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_advertises_a_member_of_another_stops_nothing() {
    let _cpu = cpu::exclusive().await;
    for is_stray_older in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let mut real = three_nodes(root.path(), 3);
        let mut stray = three_nodes(&root.path().join("stray"), 3);
        stray[2].set("node.advertise", &real[0].seeds[0]);

        if !is_stray_older {
            start_with_old_key(&mut real).await;
        }
        stray.iter_mut().for_each(Server::start);
        stray[0].wait_until_up(2).await;
        if is_stray_older {
            stray.iter_mut().for_each(Server::kill);
            start_with_old_key(&mut real).await;
            stray.iter_mut().for_each(Server::start);
        }

        wait_until("the real member has refused the call", async || {
            stray[0].log().contains("belongs to another cluster")
        })
        .await;
        for server in &real {
            put(server, "new").await;
            assert!(has(server, "old").await);
            assert!(!server.log().contains("refuses to serve"), "{}", server.log());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_warns_until_it_can_write_its_membership_file() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("missing/membership");
    let mut servers = three_nodes(root.path(), 3);
    servers[0].set("node.membership.file", file.to_str().unwrap());
    start_with_old_key(&mut servers).await;

    let warns = |status: &Status| status.attention.iter().any(|warning| warning.code == "membership_file");
    servers[0].wait_for("a warning", warns).await;
    std::fs::create_dir(file.parent().unwrap()).unwrap();
    servers[0].wait_for("the end of the warning", |status| !warns(status)).await;
    assert!(file.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_member_starts_again_after_a_reset() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(1, root.path());
    start_with_old_key(&mut servers).await;

    reset_store(&mut servers[0]);
    start_with_old_key(&mut servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_cluster_stops_and_its_remedy_keeps_the_writes_of_both() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = three_nodes(root.path(), 2);
    start_with_old_key(&mut servers).await;
    run(&servers[0], &["put", "b", "old", "v", "-w", "all"]);

    pause(&servers[2]).await;
    for seed in &mut servers[..2] {
        seed.kill();
        seed.wipe();
    }
    start_all(&mut servers[..2]).await;
    put(&servers[0], "new").await;

    servers[2].signal("CONT");
    for seed in &servers[..2] {
        seed.wait_for("it stops serving", |status| status.health == "not_serving").await;
        wait_for_reason(seed, "quorate bucket stranded").await;
    }

    let buckets: serde_json::Value =
        serde_json::from_str(&run(&servers[0], &["bucket", "list", "-o", "json"])).unwrap();
    assert!(buckets.to_string().contains("\"b\""), "{buckets}");
    let export = root.path().join("b.jsonl");
    std::fs::write(&export, run(&servers[0], &["bucket", "stranded", "b"])).unwrap();

    servers[..2].iter_mut().for_each(reset_store);
    let admin = servers[2].admin_address();
    servers[2].wait_until_up(1).await;
    let force = ["layout", "force", "--gone", "n0", "--gone", "n1", "--accept-data-loss", "--yes", "--admin", &admin];
    run(&servers[2], &force);
    servers[..2].iter_mut().for_each(Server::start);
    for server in &servers {
        server.wait_until_up(3).await;
        server.wait_until_ready().await;
    }

    run(&servers[0], &["import", "b", export.to_str().unwrap()]);
    assert!(has(&servers[1], "old").await && has(&servers[1], "new").await);
}

/// The seeds have started before their disks were mounted. Each cluster then lists an address of a founder of the other.
#[tokio::test(flavor = "multi_thread")]
async fn older_cluster_keeps_serving_when_a_founder_gets_its_disk_back() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = three_nodes(root.path(), 2);
    start_with_old_key(&mut servers).await;

    servers.iter_mut().for_each(Server::kill);
    let disk = std::mem::replace(&mut servers[0].directory, root.path().join("unmounted"));
    servers[1].wipe();
    start_all(&mut servers[..2]).await;

    servers[0].kill();
    servers[0].directory = disk;
    servers[0].start();
    servers[1].wait_for("it stops serving", |status| status.health == "not_serving").await;
    wait_until("it has had the other's call", async || servers[0].log().contains("lists this node's address")).await;

    servers[2].start();
    servers[0].wait_until_up(2).await;
    assert!(has(&servers[0], "old").await);
}
