//! Counters and sets on real processes: two regions during a cut, and a restored snapshot.

use std::collections::BTreeSet;
use std::path::Path;

use quorate::kv::admin::{SnapshotRequest, Status};
use quorate::options::{WriteOptions, WriteRequest};
use quorate::{Bucket, BucketHandle, Key, Kv, Level, ObjectId, Update};

use crate::linearizable::{TIMEOUT, create_bucket, wait_until};
use crate::support::cpu;
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, start_all};

/// Starts a node for each region, with the buckets `likes` and `carts`.
async fn start_cluster(root: &Path, regions: &[&str]) -> Vec<Server> {
    let mut servers = Server::cluster(regions.len(), root);
    for (index, (server, region)) in servers.iter_mut().zip(regions).enumerate() {
        server.set("node.name", &format!("n{}", index + 1));
        server.set("node.region", region);
        server.set("cluster.partitions", "32");
        server.flags.push("--enable-faults".into());
    }
    start_all(&mut servers).await;
    create_bucket(&servers, "likes", "counter").await;
    create_bucket(&servers, "carts", "set").await;
    servers
}

fn open(server: &Server, bucket: &str, level: Level) -> BucketHandle {
    BucketHandle::new(server.client(), bucket).unwrap().timeout(TIMEOUT).level(level)
}

/// Returns the counter and the cart, or `None` if a read fails.
async fn read(server: &Server, level: Level) -> Option<(i64, BTreeSet<String>)> {
    let likes = open(server, "likes", level).counters().get("post").await.ok()??;
    Some((likes, open(server, "carts", level).sets().get("ada").await.ok()??))
}

fn state(likes: i64, cart: &[&str]) -> Option<(i64, BTreeSet<String>)> {
    Some((likes, cart.iter().map(|item| (*item).to_owned()).collect()))
}

/// Sends the same increment of 100 each time.
async fn increment_once(server: &Server) {
    let id = ObjectId::new(Bucket::new("likes").unwrap(), Key::new("post").unwrap());
    let (w, idempotency_key) = (Level::LocalQuorum, Some("once".into()));
    let options = WriteOptions { w, idempotency_key, timeout: TIMEOUT, ..WriteOptions::default() };
    server.client().submit(WriteRequest::increment(id, 100).with_options(options)).await.unwrap();
}

fn fault(servers: &[Server], action: &[&str]) {
    let admins = servers.iter().map(Server::admin_address).collect::<Vec<_>>().join(",");
    let output = quorate(["fault"]).args(action).args(["--admin", &admins, "--timeout=20s"]).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_regions_update_a_cart_and_a_counter_during_a_cut_and_agree_afterwards() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &["eu", "eu", "us", "us"]).await;
    let (eu, us) = servers.split_at(2);
    let cart = Update::new().insert("tea").insert("milk").insert("rum");
    open(&eu[0], "carts", Level::All).sets().patch("ada", cart).await.unwrap();
    open(&eu[0], "likes", Level::All).increment("post", 10).await.unwrap();

    fault(&servers, &["cut", "us"]);
    let updates = [
        (&eu[0], 1, Update::new().remove("tea").remove("milk")),
        (&us[0], 2, Update::new().insert("tea")),
        (&eu[1], 3, Update::new().insert("jam")),
        (&us[1], -5, Update::new().remove("rum").insert("figs")),
    ];
    for (server, amount, update) in updates {
        open(server, "likes", Level::LocalQuorum).increment("post", amount).await.unwrap();
        open(server, "carts", Level::LocalQuorum).sets().patch("ada", update).await.unwrap();
    }
    increment_once(&eu[0]).await;
    increment_once(&us[0]).await;
    assert_eq!(read(&eu[1], Level::LocalQuorum).await, state(114, &["jam", "rum"]));
    assert_eq!(read(&us[0], Level::LocalQuorum).await, state(107, &["figs", "milk", "tea"]));
    let sees_cut = |status: &Status| status.members.iter().filter(|member| member.state == "down").count() == 2;
    eu[0].wait_for("us is down", sees_cut).await;

    // The add of tea wins over its remove, and the increment that both regions received counts once.
    let merged = state(111, &["figs", "jam", "tea"]);
    fault(&servers, &["heal"]);
    for server in &servers {
        wait_until("the node has the merged values", async || read(server, Level::LocalOne).await == merged).await;
    }
    for server in &servers {
        server.wait_until_up(servers.len()).await;
        assert_eq!(read(server, Level::All).await, merged);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increment_that_is_retried_after_300_others_does_not_count_twice() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &["eu", "eu", "eu"]).await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let increment = async |node: usize, key: &str, retry_age: Option<&str>| {
        let url = format!("http://{}/v1/kv/likes/{key}?timeout=20s", servers[node].client_address());
        let mut request = http.patch(url).header("Idempotency-Key", "once").body(r#"{"increment": 1000}"#);
        if let Some(age) = retry_age {
            request = request.header("Quorate-Retry-Age", age);
        }
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        (status, serde_json::from_slice::<serde_json::Value>(&response.bytes().await.unwrap()).unwrap())
    };
    let began = std::time::Instant::now();
    wait_until("the first attempt succeeds", async || increment(0, "post", None).await.0 == 200).await;
    let likes = open(&servers[0], "likes", Level::Quorum).counters();
    for _ in 0..300 {
        likes.increment("post", 1).await.unwrap();
    }

    let age = began.elapsed().as_millis().to_string();
    let (status, problem) = increment(1, "post", Some(&age)).await;
    assert_eq!(likes.get("post").await.unwrap(), Some(1300));
    assert_eq!((status, &problem["outcome"], &problem["reason"]), (504, &"unknown".into(), &"retry_too_old".into()));
    assert_eq!(problem.get("retry"), None);

    for (invalid, status) in [("", 400), ("-1", 400), ("1.5", 400), ("1s", 400), ("99999999999999999999999", 504)] {
        assert_eq!(increment(1, "quiet", Some(invalid)).await.0, status, "{invalid:?}");
    }
    assert_eq!(increment(1, "quiet", Some(&age)).await, (200, 1000.into()), "its first attempt never arrived");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_restores_values_and_idempotency_keys() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut original = start_cluster(root.path(), &["eu"]).await.remove(0);
    let carts = open(&original, "carts", Level::All).sets();
    increment_once(&original).await;
    carts.patch("ada", Update::new().insert("tea").insert("rum")).await.unwrap();
    carts.remove("ada", "rum").await.unwrap();
    let client = original.client();
    let started = client.begin_snapshot(&SnapshotRequest { name: Some("backup".to_owned()) }).await.unwrap();
    wait_until("the snapshot ends", async || client.operation(&started.id).await.unwrap().state != "running").await;
    carts.add("ada", "later").await.unwrap();
    original.kill();

    let (mut restored, backup) =
        (Server::cluster(1, &root.path().join("restored")), original.directory.join("snapshots/backup"));
    restored[0].flags.clone_from(&original.flags);
    std::fs::create_dir_all(&restored[0].directory).unwrap();
    let (mut verify, mut restore) = (quorate(["snapshot", "verify"]), quorate(["restore", "--as", "restored"]));
    let moved = format!("--map=n1=127.0.0.1:{}", restored[0].ports.peer);
    for command in [verify.arg(&backup), restore.arg(&backup).arg("--data-dir").arg(&restored[0].directory).arg(moved)]
    {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
    start_all(&mut restored).await;
    restored[0].wait_until_ready().await;
    increment_once(&restored[0]).await;
    open(&restored[0], "likes", Level::All).increment("post", 1).await.unwrap();
    assert_eq!(read(&restored[0], Level::All).await, state(101, &["tea"]));
}
