//! An undo destroys no good data: it brings back deleted keys alone, proves each change, and saves what it replaces.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::model::{Model, live_rows, values_by_key};
use super::refusals::segment_at;
use super::undo::{assert_undo, write_outside_range};
use super::{Follower, mark_start, mark_time, until, wait_for_points};
use crate::backups::{Cluster, Store, succeed};
use crate::support::cpu;
use crate::support::process::{stderr, stdout};

pub(super) async fn start(size: usize) -> (TempDir, Store, Cluster) {
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(size, root.path()).start().await;
    (root, store, cluster)
}

fn import_orders(cluster: &Cluster, bucket: &str) -> Vec<String> {
    let keys: Vec<String> = (0..200).map(|number| format!("order/{number:03}")).collect();
    let row = |key: &String| format!("{}\n", json!({"key": key, "siblings": [{"value": key}]}));
    let file = tempfile::NamedTempFile::with_suffix(".jsonl").unwrap();
    std::fs::write(&file, keys.iter().map(row).collect::<String>()).unwrap();
    cluster.run(&format!("import {bucket} {}", file.path().display()));
    keys
}

#[track_caller]
fn assert_orders(cluster: &Cluster, bucket: &str, orders: &[String]) {
    let found = values_by_key(&live_rows(cluster, bucket));
    for key in orders {
        assert_eq!(found.get(key), Some(&vec![key.clone()]), "{bucket}/{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_undos_of_a_range_delete_keep_every_new_key_and_make_no_siblings() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(3).await;
    let bucket = Model::create(&cluster, "orders", "siblings", "").bucket;
    let orders = import_orders(&cluster, bucket);
    let mut followers = [Follower::start(&cluster, &store, bucket)];
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(write_outside_range(Arc::new(cluster.servers[1].client()), bucket, Arc::clone(&stop)));

    let from = wait_for_points(&store, &mut followers).await;
    cluster.run(&format!("delete {bucket} --prefix order/ --yes"));
    let to = wait_for_points(&store, &mut followers).await;
    let undos = [0, 1].map(|node| {
        let mut undo = store.command(&format!("undo --bucket {bucket} --only-deleted --from {from} --to {to}"));
        undo.env("QUORATE_ENDPOINTS", cluster.servers[node].client_address());
        undo.stdout(Stdio::null()).spawn().unwrap()
    });
    assert!(undos.map(|mut undo| undo.wait().unwrap().success()) == [true, true]);
    stop.store(true, Ordering::Relaxed);
    let written = writer.await.unwrap();

    assert_orders(&cluster, bucket, &orders);
    let found = values_by_key(&live_rows(&cluster, bucket));
    let lost: Vec<_> =
        written.iter().filter(|(key, is_acknowledged)| *is_acknowledged && !found.contains_key(key)).collect();
    assert!(!written.is_empty() && lost.is_empty(), "{lost:?} of {} new keys are lost", written.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_is_undone_before_the_follower_has_noticed_it_and_beside_another_cluster() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let (_staging_root, _, staging) = start(1).await;
    let mut model = Model::create(&cluster, "orders", "siblings", "");
    Model::create(&staging, "orders", "siblings", "").write(&staging, "test", 1).await;
    let orders = import_orders(&cluster, model.bucket);
    let mut staging_followers = [Follower::start(&staging, &store, model.bucket)];
    wait_for_points(&store, &mut staging_followers).await;
    drop(staging_followers);
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    let from = mark_start(&store, &mut followers).await;

    followers[0].process.signal("STOP");
    model.purge(&cluster);
    let too_soon = mark_time().await;
    model.write(&cluster, "good", 1).await;
    let to = mark_time().await;
    let undo = |to: &str| format!("undo --bucket orders --only-deleted --from {from} --to {to}");
    for to in [&too_soon, &to] {
        let planned = succeed(cluster.backup(&store, &(undo(to) + " --dry-run")));
        assert!(stderr(&planned).contains("restore 200 keys, overwrite 0, delete 0"), "{}", stderr(&planned));
    }

    followers[0].process.signal("CONT");
    wait_for_points(&store, &mut followers).await;
    succeed(cluster.backup(&store, &undo(&to)));
    assert_orders(&cluster, model.bucket, &orders);
    assert_eq!(live_rows(&cluster, model.bucket).len(), orders.len() + 1);

    model.purge(&cluster);
    succeed(cluster.backup(&store, &undo(&to)));
    assert!(live_rows(&cluster, model.bucket).is_empty(), "a purge after --to was undone");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_deleted_keys_come_back_with_their_newest_value_in_every_mode() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let mut models = Model::create_every_kind(&cluster);
    let mut followers: Vec<_> = models.iter().map(|model| Follower::start(&cluster, &store, model.bucket)).collect();
    for model in &mut models {
        for key in ["changed", "deleted", "early", "recreated", "twice"] {
            model.write(&cluster, key, 1).await;
        }
    }
    wait_for_points(&store, &mut followers).await;
    for model in &mut models {
        model.delete(&cluster, "early").await;
    }

    let from = mark_time().await;
    for model in &mut models {
        for key in ["changed", "created", "deleted"] {
            model.write(&cluster, key, 2).await;
        }
    }
    wait_for_points(&store, &mut followers).await;
    for model in &mut models {
        let newest = model.keys["deleted"].clone();
        for key in ["deleted", "recreated", "twice"] {
            model.delete(&cluster, key).await;
        }
        model.keys.insert("deleted".to_owned(), newest);
    }
    let options = format!("--only-deleted --from {from} --to {}", mark_time().await);
    wait_for_points(&store, &mut followers).await;

    for model in &mut models {
        model.write(&cluster, "recreated", 3).await;
        model.write(&cluster, "twice", 3).await;
        model.delete(&cluster, "twice").await;
        let actions = [("deleted", "restored"), ("recreated", "has_value"), ("twice", "changed_since")];
        assert_undo(&cluster, &store, model, &options, &actions);
        model.assert_matches(&live_rows(&cluster, model.bucket));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_operations_hide_no_delete_and_an_early_expiry_is_taken_back() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let mut model = Model::create(&cluster, "bank", "linearizable", "");
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    for path in ["deleted", "shortened"] {
        model.write(&cluster, path, 1).await;
    }
    let from = mark_start(&store, &mut followers).await;
    model.write(&cluster, "shortened?ttl=2s", 2).await;
    cluster.send("PUT", "bank/session?ttl=2s", "short-lived").await;
    wait_for_points(&store, &mut followers).await;

    followers[0].process.signal("STOP");
    cluster.send("DELETE", "bank/deleted", "").await;
    let to = mark_time().await;
    let url = format!("http://{}/v1/kv/bank/deleted", cluster.servers[0].client_address());
    let refused = cluster.http.put(url).header("if-match", "*").body("x").send().await.unwrap();
    assert_eq!(refused.status(), 412);
    followers[0].process.signal("CONT");
    until("the keys expire", async || live_rows(&cluster, model.bucket).is_empty()).await;

    let options = format!("--only-deleted --from {from} --to {to}");
    assert_undo(&cluster, &store, &model, &options, &[("deleted", "restored"), ("shortened", "restored")]);
    model.assert_matches(&live_rows(&cluster, model.bucket));
}

#[tokio::test(flavor = "multi_thread")]
async fn full_undo_proves_each_change_and_saves_what_it_replaces() {
    let _cpu = cpu::shared().await;
    let (root, store, cluster) = start(1).await;
    let mut model = Model::create(&cluster, "latest", "lww", "");
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    model.write(&cluster, "archived", 1).await;
    model.write(&cluster, "hidden", 1).await;
    wait_for_points(&store, &mut followers).await;

    // Both keys are written between the last point and --from. The archive gets only one of those writes.
    followers[0].process.signal("STOP");
    model.write(&cluster, "archived", 2).await;
    model.write(&cluster, "hidden", 2).await;
    let from = mark_time().await;
    model.write(&cluster, "hidden", 3).await;
    followers[0].process.signal("CONT");
    wait_for_points(&store, &mut followers).await;
    let mut expected = model.clone();
    model.write(&cluster, "archived", 3).await;
    model.write(&cluster, "created", 3).await;
    let to = mark_time().await;
    wait_for_points(&store, &mut followers).await;

    model.write(&cluster, "late", 4).await;
    expected.keys.insert("late".to_owned(), vec![4]);
    let damaged = segment_at(root.path(), &wait_for_points(&store, &mut followers).await);
    let listed = store.json("history --bucket latest archived");
    std::fs::write(damaged, "damaged").unwrap();

    let saved = root.path().join("saved.jsonl");
    let options = format!("--from {from} --to {to} --yes --save {}", saved.display());
    let planned = succeed(cluster.backup(&store, &format!("undo --bucket latest {options} --dry-run")));
    assert!(stderr(&planned).contains("restore 0 keys, overwrite 1, delete 1 and skip 1"), "{}", stderr(&planned));
    assert!(!saved.exists() && stdout(&planned).contains("outside the period): hidden"), "{}", stdout(&planned));
    let actions = [("archived", "restored"), ("created", "deleted"), ("hidden", "unproven")];
    let notes = assert_undo(&cluster, &store, &model, &options, &actions);
    expected.assert_matches(&live_rows(&cluster, model.bucket));

    cluster.run(notes.lines().find_map(|line| Some(line.split_once("run: quorate ")?.1)).unwrap());
    model.assert_matches(&live_rows(&cluster, model.bucket));

    let changes = listed["changes"].as_array().unwrap();
    let values: Vec<Value> = changes.iter().map(|change| change["siblings"][0]["value"].clone()).collect();
    assert_eq!(values, [1, 2, 3].map(|number| json!({"number": number}).to_string()), "{listed}");
    assert!(changes[1]["latest"].as_str() < Some(&from) && changes[2]["earliest"].as_str() > Some(&from), "{listed}");
}
