//! Restores every kind of bucket to three times through faults, and reloads a lost fleet.

use std::path::Path;

use serde_json::Value;

use super::model::{BINARY_KEY, Model, live_rows};
use super::{Follower, chains, mark_time, wait_for_points};
use crate::backups::{Cluster, Store, fail, json_of, s3, succeed};
use crate::membership::cluster::quorate;
use crate::support::cpu;
use crate::support::server::Server;
use crate::support::wait::until;

/// The state of a bucket at a time.
struct Expected {
    /// A time just after the last write, which the point must cover.
    written: String,
    time: String,
    model: Model,
    /// The export, which adds metadata, expiry times and indexes to the model.
    rows: Vec<Value>,
    settings: Value,
}

impl Expected {
    fn assert_restored(&self, cluster: &Cluster, store: &Store, at: &str, into: &str) {
        let line = format!("restore --bucket {} --at {at} --into {into}", self.model.bucket);
        println!("{line}");
        let report = &json_of(cluster.backup(store, &line))["buckets"][0];
        let rows = live_rows(cluster, into);
        self.model.assert_matches(&rows);
        assert_eq!(rows, self.rows);
        assert_eq!(settings(cluster, into), self.settings);
        assert_eq!(report["restored"], rows.len());
        let [covers, ends] = ["covers", "ends"].map(|name| report["point"][name].as_str().unwrap());
        assert!(*self.written < *covers && covers <= ends && (at == "latest" || ends <= at), "{report}");
    }
}

fn settings(cluster: &Cluster, bucket: &str) -> Value {
    let mut view: Value = serde_json::from_str(&cluster.run(&format!("bucket show {bucket} -o json"))).unwrap();
    for name in ["bucket", "generation", "layout", "waits_for", "etag"] {
        view[name] = Value::Null;
    }
    view
}

/// Creates, changes, deletes and recreates keys in every bucket. Rounds count from 1.
async fn write_round(cluster: &Cluster, models: &mut [Model], round: u32) {
    for model in models {
        for key in 0..4 {
            model.write(cluster, &format!("round{round}/{key}"), 10 * round + key).await;
        }
        model.write(cluster, &format!("round{round}/expiring?ttl=7d"), round).await;
        model.write(cluster, "shared/key", round).await;
        model.write(cluster, BINARY_KEY, round).await;
        let previous = format!("round{}/0", round - 1);
        if model.keys.contains_key(&previous) {
            model.delete(cluster, &previous).await;
        }
        if model.keys.contains_key("shared/returning") {
            model.delete(cluster, "shared/returning").await;
        } else {
            model.write(cluster, "shared/returning", round).await;
        }
    }
}

/// Waits until the archives have all writes so far, and returns the state of each bucket.
async fn record(cluster: &Cluster, store: &Store, models: &[Model], followers: &mut [Follower]) -> Vec<Expected> {
    let written = mark_time().await;
    let time = wait_for_points(store, followers).await;
    let expected = |model: &Model| Expected {
        written: written.clone(),
        time: time.clone(),
        model: model.clone(),
        rows: live_rows(cluster, model.bucket),
        settings: settings(cluster, model.bucket),
    };
    models.iter().map(expected).collect()
}

/// Starts a further follower for each bucket, and waits until it continues the stored chain.
async fn resume(cluster: &Cluster, store: &Store, models: &[Model]) -> Vec<Follower> {
    let mut followers: Vec<_> = models.iter().map(|model| Follower::start(cluster, store, model.bucket)).collect();
    for follower in &mut followers {
        follower.wait_for_log("continuing chain 1-").await;
    }
    followers
}

/// Replaces n3, which is down, with n4, and waits until the change is complete.
async fn replace_third_node(cluster: &mut Cluster, root: &Path) {
    let lost = cluster.servers.remove(2);
    let mut server = Server::fresh(root, "n4", &lost.seeds);
    server.flags.clone_from(&lost.flags);
    server.set("node.name", "n4");
    server.set("node.membership.auto_join", "false");
    server.start();
    cluster.servers.push(server);
    let first = &cluster.servers[0];
    until("the replacement is committed", async || {
        let Ok(plan) = quorate(first, &["layout", "plan", "--replace", "n3=n4"]) else { return false };
        let version = plan["version"].to_string();
        quorate(first, &["layout", "commit", plan["id"].as_str().unwrap(), "--version", &version]).is_ok()
    })
    .await;
    for client in cluster.servers.iter().map(Server::client) {
        until("n4 has replaced n3", async || {
            let Ok(ring) = client.ring().await else { return false };
            ring.live.len() == 1 && ring.partitions[0].owners.iter().any(|owner| owner == "n4")
        })
        .await;
    }
}

async fn restore_to_three_times(store: &Store) {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(3, root.path()).start().await;
    let mut models = Model::create_every_kind(&cluster);
    write_round(&cluster, &mut models, 1).await;
    let mut killed: Vec<_> = models.iter().map(|model| Follower::start(&cluster, store, model.bucket)).collect();
    wait_for_points(store, &mut killed).await;
    for (model, follower) in models.chunks_mut(1).zip(killed) {
        write_round(&cluster, model, 2).await;
        follower.kill();
    }
    write_round(&cluster, &mut models, 3).await;
    let mut followers = resume(&cluster, store, &models).await;
    followers.extend(resume(&cluster, store, &models[..3]).await);
    write_round(&cluster, &mut models, 4).await;
    let mut states = record(&cluster, store, &models, &mut followers).await;
    assert_eq!(chains(store).len(), models.len(), "a restarted or second follower begins no chain");

    // The third bucket keeps its forked chain to the end.
    models[..2].iter_mut().for_each(|model| model.purge(&cluster));
    cluster.run("index create latest by-number /number --wait");
    cluster.run("bucket set chat max_siblings=12 --wait 60s");
    for server in &cluster.servers {
        server.wait_for_gossip().await;
    }
    write_round(&cluster, &mut models, 5).await;
    cluster.servers[2].kill();
    for server in &cluster.servers[..2] {
        server.wait_until_up(2).await;
    }
    write_round(&cluster, &mut models, 6).await;
    states.extend(record(&cluster, store, &models, &mut followers).await);

    write_round(&cluster, &mut models, 7).await;
    replace_third_node(&mut cluster, root.path()).await;
    write_round(&cluster, &mut models, 8).await;
    states.extend(record(&cluster, store, &models, &mut followers).await);
    drop(followers);

    assert_eq!(store.json("verify")["intact"], true);
    let has_index = |state: &&Expected| state.rows[0]["bucket"]["indexes"]["by-number"].is_object();
    assert_eq!(states.iter().filter(has_index).count(), 2);
    for (number, state) in states.iter().enumerate() {
        state.assert_restored(&cluster, store, &state.time, &format!("copy{number}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_is_restored_to_three_times_through_kills_a_purge_and_a_replacement() {
    let _cpu = cpu::exclusive().await;
    let directory = tempfile::tempdir().unwrap();
    restore_to_three_times(&Store::directory(directory.path())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS; run scripts/test backup"]
async fn seaweedfs_restores_every_kind_to_three_times() {
    let _cpu = cpu::exclusive().await;
    let address = std::env::var("QUORATE_TEST_S3").expect("run scripts/test backup");
    restore_to_three_times(&s3::store(&address, "archives", s3::SECRET)).await;
}

async fn start_fleet(root: &Path) -> Cluster {
    let mut fleet = Cluster::new(3, root);
    fleet.servers.iter_mut().for_each(|server| server.set("cluster.ephemeral", "true"));
    fleet.start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_point_reloads_a_fleet_whose_members_were_all_killed() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let mut old = start_fleet(root.path()).await;
    let mut models = [Model::create(&old, "carts", "siblings", "max_siblings=9")];
    let mut followers = [Follower::start(&old, &store, "carts")];
    write_round(&old, &mut models, 1).await;
    wait_for_points(&store, &mut followers).await;
    write_round(&old, &mut models, 2).await;
    let state = record(&old, &store, &models, &mut followers).await.remove(0);
    old.servers.iter_mut().for_each(Server::kill);
    followers[0].wait_for_log("retrying").await;

    let new = start_fleet(root.path()).await;
    state.assert_restored(&new, &store, "latest", "carts");

    // Once both fleets have a chain, the operator must choose.
    let chain = chains(&store)[0]["chain"].as_str().unwrap().to_owned();
    write_round(&new, &mut models, 3).await;
    wait_for_points(&store, &mut [Follower::start(&new, &store, "carts")]).await;
    let line = "restore --bucket carts --at latest --into copy";
    fail(new.backup(&store, line), 2, "several clusters");
    succeed(new.backup(&store, &format!("{line} --chain {chain}")));
    state.model.assert_matches(&live_rows(&new, "copy"));
}
