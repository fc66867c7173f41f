//! An archive that does not protect a bucket says so: in the log, the metrics, `list`, `verify` and the cluster's status.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use quorate::kv::wire::date::{parse_rfc3339, rfc3339};
use quorate::platform::env::Env;
use quorate::protocol::types::{Bucket, Key, ObjectId, Wall};
use serde_json::{Value, json};

use super::{ALL_BUCKETS, Follower, chains, mark_time, wait_for_points};
use crate::backups::contents::fault;
use crate::backups::{Cluster, Store, add_elements, entries, fail, succeed};
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::process::Process;
use crate::support::wait::until;

async fn status_of(cluster: &Cluster, node: usize) -> Value {
    let response = cluster.http.get(format!("{}/admin/status", cluster.servers[node].admin_address())).send().await;
    serde_json::from_slice(&response.unwrap().bytes().await.unwrap()).unwrap()
}

/// Waits until a node shows exactly these archives, each as `BUCKET STATE`.
async fn wait_for_archives(cluster: &Cluster, node: usize, expected: &[&str]) {
    let text =
        |archive: &Value| format!("{} {}", archive["bucket"].as_str().unwrap(), archive["state"].as_str().unwrap());
    until(&format!("node {node} shows {expected:?}"), async || {
        let status = status_of(cluster, node).await;
        status["archives"].as_array().into_iter().flatten().map(text).eq(expected.iter().copied())
    })
    .await;
}

async fn wait_for_metric(cluster: &Cluster, address: &str, line: &str) {
    until(&format!("the follower exports {line}"), async || {
        let text = cluster.http.get(format!("http://{address}/metrics")).send().await.unwrap().text().await.unwrap();
        text.lines().any(|exported| exported == line)
    })
    .await;
}

/// Starts a follower with metrics, and returns their address.
fn follow_with_metrics(cluster: &Cluster, store: &Store, bucket: &'static str) -> ([Follower; 1], String) {
    let address = free_addresses(1).remove(0);
    ([Follower::spawn(cluster.backup(store, &format!("follow --metrics-listen {address}")), bucket)], address)
}

/// Returns the directories of the only bucket's chains.
fn chain_directories(root: &Path) -> Vec<PathBuf> {
    entries(&(0..2).fold(root.join("archive"), |directory, _| entries(&directory).remove(0)))
}

fn truncate(segment: &Path) {
    std::fs::File::options().write(true).open(segment).unwrap().set_len(10).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_follower_archives_every_bucket_with_a_feed() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set carts changes=true");
    cluster.run("bucket set plain w=1");
    let mut follower = Follower::start(&cluster, &store, ALL_BUCKETS);
    follower.wait_for_log("has its first restore point").await;
    wait_for_archives(&cluster, 0, &["carts ok"]).await;

    cluster.run("bucket set new changes=true");
    cluster.run("bucket set plain changes=true");
    cluster.run("bucket set carts changes=false");
    wait_for_archives(&cluster, 0, &["new ok", "plain ok"]).await;
    follower.wait_for_log("carts: the bucket has no change feed").await;
    cluster.run("bucket set carts changes=true");
    wait_for_archives(&cluster, 0, &["carts ok", "new ok", "plain ok"]).await;
    assert!(cluster.run("status").contains("NEWEST POINT"));

    // A stop stores a last point of each.
    for bucket in ["carts", "new", "plain"] {
        cluster.send("PUT", &format!("{bucket}/key"), bucket).await;
    }
    follower.process.signal("TERM");
    assert!(follower.process.0.wait().unwrap().success());
    for bucket in ["carts", "new", "plain"] {
        succeed(cluster.backup(&store, &format!("restore --bucket {bucket} --into old-{bucket} --at latest")));
        assert_eq!(cluster.run(&format!("get old-{bucket} key")).trim_end(), bucket);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_warns_of_an_old_point_until_it_is_forgotten() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(3, root.path());
    cluster.servers.iter_mut().for_each(|server| server.flags.push("--enable-faults".into()));
    let mut cluster = cluster.start().await;
    cluster.run("bucket set carts changes=true --wait 60s");
    let report = async |cluster: &Cluster, bucket: &str, age_ms: u64| {
        let body = json!({"newest_point": rfc3339(Wall(Env::real().clock.wall().0 - age_ms))}).to_string();
        let url = format!("http://{}/v1/buckets/{bucket}/archive", cluster.servers[0].client_address());
        cluster.http.post(url).header("content-type", "application/json").body(body).send().await.unwrap().status()
    };
    assert_eq!(report(&cluster, "no-feed", 0).await, 400);

    // The last member misses the only report.
    cluster.servers[2].kill();
    assert_eq!(report(&cluster, "carts", 600_000).await, 204);
    cluster.servers[2].start();
    cluster.servers[2].wait_until_ready().await;
    wait_for_archives(&cluster, 2, &["carts behind"]).await;
    let status = status_of(&cluster, 2).await;
    assert!(
        status["attention"].as_array().unwrap().iter().any(|warning| warning["code"] == "archive_behind"),
        "{status}"
    );

    cluster.servers.iter_mut().for_each(|server| assert!(server.terminate().success()));
    let cluster = cluster.start().await;
    wait_for_archives(&cluster, 0, &["carts behind"]).await;

    // A second follower that lags does not hide a healthy one.
    assert_eq!(report(&cluster, "carts", 0).await, 204);
    assert_eq!(report(&cluster, "carts", 300_000).await, 204);
    wait_for_archives(&cluster, 0, &["carts ok"]).await;

    cluster.servers[1].signal("STOP");
    cluster.run("backup forget --bucket carts");
    cluster.servers[1].signal("CONT");
    for node in 0..3 {
        wait_for_archives(&cluster, node, &[]).await;
    }

    fault(&cluster, &["cut", "n3"]);
    assert_eq!(report(&cluster, "carts", 0).await, 204);
    wait_for_archives(&cluster, 2, &[]).await;
    fault(&cluster, &["heal"]);
    wait_for_archives(&cluster, 2, &["carts ok"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_a_failing_follower_that_knows_no_point() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set carts changes=true");
    let shown_after = async |report: Value| {
        let url = format!("http://{}/v1/buckets/carts/archive", cluster.servers[0].client_address());
        let request = cluster.http.post(url).header("content-type", "application/json").body(report.to_string());
        assert_eq!(request.send().await.unwrap().status(), 204);
        let archive = &status_of(&cluster, 0).await["archives"][0];
        (archive["newest_point"].clone(), archive["stall"].clone())
    };
    let point = |age_ms: u64| json!(rfc3339(Wall(Env::real().clock.wall().0 - age_ms)));

    let newest = point(10_000);
    assert_eq!(shown_after(json!({"newest_point": newest})).await, (newest.clone(), Value::Null));
    assert_eq!(shown_after(json!({"stall": "store"})).await, (newest, json!("store")));

    // Neither a lost point nor a forgotten one comes back.
    assert_eq!(shown_after(json!({"stall": "missing_segment"})).await, (Value::Null, json!("missing_segment")));
    assert_eq!(shown_after(json!({"stall": "scan"})).await, (Value::Null, json!("scan")));
    let newest = point(5000);
    assert_eq!(shown_after(json!({"newest_point": newest})).await, (newest, Value::Null));
    cluster.run("backup forget --bucket carts");
    assert_eq!(shown_after(json!({"stall": "store"})).await, (Value::Null, json!("store")));
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_stderr_does_not_stop_a_follower() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set carts changes=true");

    let (mut stderr, _unread) = UnixStream::pair().unwrap();
    stderr.set_nonblocking(true).unwrap();
    while stderr.write(b"x").is_ok() {}
    stderr.set_nonblocking(false).unwrap();

    let mut command = cluster.backup(&store, "follow --bucket carts --interval 200ms");
    let _follower = Process(command.stderr(OwnedFd::from(stderr)).spawn().unwrap());
    wait_for_archives(&cluster, 0, &["carts ok"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_collection_is_reported_everywhere() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set --wait 60s redis0 mode=linearizable changes=true max_value=16KiB");
    let mut connection = cluster.connect().await;
    add_elements(&mut connection, "ZADD board", 2000, |number| format!("{number} player-{number:020}")).await;
    let (mut followers, _) = follow_with_metrics(&cluster, &store, "redis0");
    wait_for_points(&store, &mut followers).await;

    let listed = &chains(&store)[0];
    assert!(listed["state"] == "partial" && listed["omitted"] == json!(["board"]), "{listed}");
    fail(store.command("verify"), 1, "above max_value: board");
    followers[0].wait_for_log("cannot archive board").await;
    wait_for_archives(&cluster, 0, &["redis0 partial"]).await;
    assert!(cluster.run("status").contains("cannot restore Redis collections"));

    // A restarted follower knows it from the archive.
    drop(followers);
    let (mut followers, address) = follow_with_metrics(&cluster, &store, "redis0");
    followers[0].wait_for_log("is partial").await;
    wait_for_metric(&cluster, &address, r#"quorate_archive_omitted_keys{bucket="redis0"} 1"#).await;

    assert_eq!(connection.call("DEL board").await, "1");
    wait_for_archives(&cluster, 0, &["redis0 ok"]).await;
    assert_eq!(chains(&store)[0]["state"], "partial", "the earlier points still lack it");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_change_of_its_own_replicas_stops_the_points_of_a_bucket() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let mut cluster = Cluster::new(3, root.path()).start().await;
    cluster.run("bucket set carts changes=true --wait 60s");
    cluster.run("bucket set other changes=true --wait 60s");

    // The change will wait for the last server, because that gives up a replica of this key.
    cluster.send("PUT", "other/key?w=all", "tea").await;
    let id = ObjectId::new(Bucket::new("other").unwrap(), Key::new("key").unwrap());
    let departer = cluster.servers[0].client().owners(&id).await.unwrap().owners.remove(2).node;
    cluster.servers.swap(departer[1..].parse::<usize>().unwrap() - 1, 2);
    let mut carts = [Follower::start(&cluster, &store, "carts")];
    let (mut other, address) = follow_with_metrics(&cluster, &store, "other");
    wait_for_points(&store, &mut other).await;

    cluster.servers[2].kill();
    cluster.run("bucket set other n=2");
    let changed = mark_time().await;
    cluster.send("PUT", "carts/anna", "tea").await;
    let during = wait_for_points(&store, &mut carts).await;
    assert_eq!(status_of(&cluster, 0).await["change"]["complete"], false);

    other[0].wait_for_log("a layout change is moving").await;
    wait_for_metric(&cluster, &address, r#"quorate_archive_stalled{bucket="other",reason="layout_change"} 1"#).await;
    let listed = chains(&store).into_iter().find(|chain| chain["bucket"] == "other").unwrap();
    let time = |text: &Value| parse_rfc3339(text.as_str().unwrap()).unwrap().0;
    let end = time(&listed["periods"].as_array().unwrap().last().unwrap()["to"]);
    assert!(listed["covers"].as_str() < Some(&changed) && end <= time(&listed["covers"]) + 1000, "{listed}");

    cluster.servers[2].start();
    wait_for_points(&store, &mut other).await;
    other[0].wait_for_log("following again").await;
    succeed(cluster.backup(&store, &format!("restore --bucket carts --into copy --at {during}")));
    assert_eq!(cluster.run("get copy anna").trim_end(), "tea");
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_of_any_segment_starts_a_new_chain() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set carts changes=true");
    let mut followers = [Follower::start(&cluster, &store, "carts")];
    for (round, (lost, is_truncated)) in [(0, false), (1, false), (1, true)].into_iter().enumerate() {
        for key in 0..4 {
            cluster.send("PUT", &format!("carts/{round}-{key}"), "tea").await;
            wait_for_points(&store, &mut followers).await;
        }
        let chain = chain_directories(root.path()).into_iter().max().unwrap();
        let mut segments = entries(&chain);
        segments.sort();
        if is_truncated {
            truncate(&segments[lost]);
        } else {
            std::fs::remove_file(&segments[lost]).unwrap();
        }

        let name = chain.file_name().unwrap().to_str().unwrap();
        followers[0].wait_for_log(&format!("chain {name} has ended: a segment is missing")).await;
        followers[0].wait_for_log(&format!("starting chain {}-", round + 2)).await;
    }
    wait_for_points(&store, &mut followers).await;
    succeed(cluster.backup(&store, "restore --bucket carts --into copy --at latest"));
    assert_eq!(cluster.export("copy").len(), 12);
}

#[tokio::test(flavor = "multi_thread")]
async fn shorter_keep_prunes_only_on_request() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set carts changes=true");
    let follow = |options: &str| [Follower::spawn(cluster.backup(&store, &format!("follow {options}")), "carts")];
    let mut followers = follow("--keep 7d");
    let extend_twice = async |followers: &mut [Follower]| {
        for _ in 0..2 {
            cluster.send("PUT", "carts/anna", "tea").await;
            wait_for_points(&store, followers).await;
        }
    };
    extend_twice(&mut followers).await;
    let first = chains(&store)[0]["chain"].clone();
    cluster.run("bucket purge carts --yes");
    followers[0].wait_for_log("starting chain 2-").await;
    extend_twice(&mut followers).await;
    drop(followers);

    // The newest segments record the time too, but a follower must not depend on them.
    for chain in chain_directories(root.path()) {
        truncate(entries(&chain).iter().filter(|file| !file.to_str().unwrap().contains('#')).max().unwrap());
    }

    let mut followers = follow("--keep 2s");
    let clock = Env::real().clock;
    let started = clock.now();
    until("twice that time has passed", async || clock.now().since(started).as_secs() >= 4).await;
    wait_for_points(&store, &mut followers).await;
    let listed = chains(&store);
    assert!(listed[0]["chain"] == first && listed.last().unwrap()["keep"] == "7days", "{listed:?}");
    assert!(followers[0].log().contains("--shorten-keep"));
    drop(followers);

    let _followers = follow("--keep 2s --shorten-keep");
    until("the first chain is pruned", async || chains(&store).iter().all(|chain| chain["chain"] != first)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_prefixes_that_raced_for_a_url_continues() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set carts changes=true");
    let follow = |store: &Store, prefix: &str| cluster.backup(store, &format!("follow --prefix {prefix}"));

    // Neither sees the other's chain when it starts.
    let mut started = Vec::new();
    for prefix in ["eu", "us"] {
        let store = Store::directory(&root.path().join(prefix));
        let mut followers = [Follower::spawn(follow(&store, prefix), "carts")];
        followers[0].wait_for_log("has its first restore point").await;
        let chain = chain_directories(&root.path().join(prefix)).remove(0);
        started.push((chain, prefix, store, followers));
    }
    started.sort_by_key(|(chain, ..)| chain.file_name().unwrap().to_owned());
    let (last_chain, winner, _, followers) = started.pop().unwrap();
    drop(followers);
    let (first_chain, loser, store, [mut running]) = started.pop().unwrap();
    std::fs::rename(&last_chain, first_chain.with_file_name(last_chain.file_name().unwrap())).unwrap();

    let mut followers = [Follower::spawn(follow(&store, winner), "carts")];
    followers[0].wait_for_log("continuing chain").await;
    wait_for_points(&store, &mut followers).await;
    until("the other follower exits", async || running.process.0.try_wait().unwrap().is_some()).await;
    let mut again = follow(&store, loser);
    again.args(["--bucket", "carts"]);
    fail(again, 2, "one URL for each prefix");
    wait_for_points(&store, &mut followers).await;
}
