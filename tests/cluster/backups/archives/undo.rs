//! Undoes mistakes in every mode, and a range delete beside live writes.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::client::Client;
use quorate::protocol::quorum::Level;
use quorate::{Bucket, Key, Kv, ObjectId};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;

use super::model::{BINARY_KEY, Model, key_of, live_rows, values_by_key};
use super::{Follower, mark_start, mark_time, wait_for_points};
use crate::backups::{Cluster, Store, fail, succeed};
use crate::support::process::{stderr, stdout};
use crate::support::{cpu, data, is_full_run};

/// Runs `undo`, and checks the action that it reports for each key, and the totals. Returns its notes.
#[track_caller]
pub(super) fn assert_undo(
    cluster: &Cluster,
    store: &Store,
    model: &Model,
    options: &str,
    expected: &[(&str, &str)],
) -> String {
    let directory = tempfile::tempdir().unwrap();
    let consent = if options.contains("--save") { String::new() } else { consent(directory.path()) };
    let line = format!("undo --bucket {} {options}{consent} -o json", model.bucket);
    let output = succeed(cluster.backup(store, &line));
    let mut lines: Vec<Value> = stdout(&output).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let summary = lines.pop().unwrap();
    let actions: Value = lines.iter().map(|line| (key_of(line), line["action"].clone())).collect();
    assert_eq!(actions, expected.iter().copied().collect::<Value>(), "{line}: {}", stderr(&output));
    let mut totals = BTreeMap::<_, u64>::new();
    expected.iter().for_each(|(_, action)| *totals.entry(action).or_default() += 1);
    assert_eq!(summary["totals"], json!(totals), "{line}");
    assert_eq!(stderr(&output).contains("has mode=lww"), model.mode == "lww", "{line}");
    stderr(&output)
}

/// Returns the options with which one undo may replace values, after a space.
pub(super) fn consent(directory: &std::path::Path) -> String {
    format!(" --yes --save {}", directory.join("replaced.jsonl").display())
}

/// Undoes the mistake of the test below: as a dry run, for one prefix, for all keys, and once more.
fn undo_in_steps(cluster: &Cluster, store: &Store, model: &mut Model, before: &Model, period: &str) {
    let mut actions = [
        ("eu/changed", "restored"),
        ("eu/created", "deleted"),
        ("us/deleted", "restored"),
        (BINARY_KEY, "restored"),
        ("us/changed-again", "changed_since"),
        ("us/deleted-later", "changed_since"),
        ("us/deleted-twice", "changed_since"),
        ("us/recreated", "changed_since"),
        ("us/early", "changed_before"),
        ("us/early-delete", "changed_before"),
    ];
    assert_undo(cluster, store, model, &format!("{period} --dry-run"), &actions);
    model.assert_matches(&live_rows(cluster, model.bucket));
    for (option, reported) in [(" --prefix eu/", 2), ("", actions.len()), ("", actions.len())] {
        let actions = &mut actions[..reported];
        assert_undo(cluster, store, model, &format!("{period}{option}"), actions);
        for (key, action) in actions.iter_mut().filter(|(_, action)| ["restored", "deleted"].contains(action)) {
            *action = "already_reverted";
            match before.keys.get(*key) {
                Some(numbers) => model.keys.insert((*key).to_owned(), numbers.clone()),
                None => model.keys.remove(*key),
            };
        }
        model.assert_matches(&live_rows(cluster, model.bucket));
    }
}

async fn undo_purges(cluster: &Cluster, store: &Store, models: &[Model], followers: &mut [Follower]) {
    let originals: Vec<_> = models.iter().map(|model| live_rows(cluster, model.bucket)).collect();
    let from = mark_start(store, followers).await;
    for mut model in models.iter().cloned() {
        model.purge(cluster);
        model.write(cluster, "eu/changed", 50).await;
        model.write(cluster, "eu/after-purge", 50).await;
    }
    let period = format!("--from {from} --to {}", wait_for_points(store, followers).await);
    for (model, original) in models.iter().zip(originals) {
        let mut actions: Vec<_> = model.keys.keys().map(|key| (key.as_str(), "restored")).collect();
        actions.push(("eu/after-purge", "deleted"));
        assert_undo(cluster, store, model, &period, &actions);
        assert_eq!(live_rows(cluster, model.bucket), original, "{}", model.bucket);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_reverts_only_the_changes_of_the_period_in_every_mode() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(3, root.path()).start().await;
    let mut models = Model::create_every_kind(&cluster);
    let follow = |model: &Model| Follower::start(&cluster, &store, model.bucket);
    let changed = ["eu/changed", BINARY_KEY, "us/changed-again", "us/deleted-later"];
    for model in &mut models {
        for path in changed.into_iter().chain([
            "eu/untouched",
            "us/deleted?ttl=7d",
            "us/early-delete",
            "us/deleted-twice",
            "us/recreated",
        ]) {
            model.write(&cluster, path, 1).await;
            model.write(&cluster, path, 2).await;
        }
    }
    wait_for_points(&store, &mut Vec::from_iter(models.iter().map(follow))).await;
    // No follower runs now, so the point before the period lacks these changes.
    for model in &mut models {
        model.write(&cluster, "us/early", 3).await;
        model.delete(&cluster, "us/early-delete").await;
    }
    let before = models.clone();

    let from = mark_time().await;
    let mut followers: Vec<_> = models.iter().map(follow).collect();
    for model in &mut models {
        for key in changed.into_iter().chain(["eu/created", "eu/temporary"]) {
            model.write(&cluster, key, 4).await;
        }
        for key in ["eu/temporary", "us/deleted", "us/deleted-twice", "us/recreated"] {
            model.delete(&cluster, key).await;
        }
    }
    let period = format!("--accept-gap --from {from} --to {}", mark_time().await);
    wait_for_points(&store, &mut followers).await;
    for model in &mut models {
        model.write(&cluster, "us/deleted-twice", 5).await;
    }
    wait_for_points(&store, &mut followers).await;

    for (model, before) in models.iter_mut().zip(&before) {
        for key in ["us/changed-again", "us/recreated", "us/late"] {
            model.write(&cluster, key, 5).await;
        }
        model.delete(&cluster, "us/deleted-later").await;
        model.delete(&cluster, "us/deleted-twice").await;
        undo_in_steps(&cluster, &store, model, before, &period);
    }
    undo_purges(&cluster, &store, &models, &mut followers).await;
}

const LIVE: &str = "live";

/// Returns a key of the range, which is also its original value.
fn order(number: usize) -> String {
    format!("order/{number:05}")
}

/// Writes without a context. Returns the key, and whether the write was acknowledged.
async fn write_live(client: Arc<Client>, bucket: &str, key: String) -> (String, bool) {
    let id = ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.clone()).unwrap());
    (key, client.put(id, LIVE.into(), data::write(Level::Quorum)).await.is_ok())
}

pub(super) async fn write_outside_range(
    client: Arc<Client>,
    bucket: &str,
    stop: Arc<AtomicBool>,
) -> Vec<(String, bool)> {
    let mut writes = Vec::new();
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(20));
    while !stop.load(Ordering::Relaxed) {
        pace.tick().await;
        writes.push(write_live(Arc::clone(&client), bucket, format!("other/{}", writes.len())).await);
    }
    writes
}

/// Runs `undo`, and writes to every fourth key at about the moment at which it is reverted.
async fn race_with_undo(
    undo: std::process::Command,
    client: &Arc<Client>,
    bucket: &'static str,
    count: usize,
) -> Vec<(String, bool)> {
    let mut undo = tokio::process::Command::from(undo);
    let mut undo = undo.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(undo.stdout.take().unwrap()).lines();
    let race = async {
        let mut writes = JoinSet::new();
        let mut reported = 0;
        while lines.next_line().await.unwrap().is_some() {
            // The command reports the keys in order, and has the next 32 in flight.
            let number = reported + if reported % 8 == 0 { 24 } else { 40 };
            if number % 4 == 0 && number < count {
                writes.spawn(write_live(Arc::clone(client), bucket, order(number)));
            }
            reported += 1;
        }
        (reported, writes.join_all().await)
    };
    let ((reported, writes), output) = tokio::join!(race, undo.wait_with_output());
    let output = output.unwrap();
    println!("{}", stderr(&output));
    assert!(output.status.success(), "{bucket}: {}", output.status);
    assert_eq!(reported, count, "{bucket}");
    writes
}

async fn undo_range_delete(cluster: &Cluster, store: &Store, mode: &'static str, count: usize) {
    let bucket = Model::create(cluster, mode, mode, "").bucket;
    let file = tempfile::NamedTempFile::with_suffix(".jsonl").unwrap();
    let row = |key| format!("{}\n", json!({"key": key, "siblings": [{"value": key}]}));
    std::fs::write(&file, (0..count).map(order).map(row).collect::<String>()).unwrap();
    cluster.run(&format!("import {bucket} {}", file.path().display()));
    let mut followers = [Follower::start(cluster, store, bucket)];
    let from = mark_start(store, &mut followers).await;

    let client = Arc::new(cluster.servers[1].client());
    let stop = Arc::new(AtomicBool::new(false));
    let outside = tokio::spawn(write_outside_range(Arc::clone(&client), bucket, Arc::clone(&stop)));
    cluster.run(&format!("delete {bucket} --prefix order/ --yes"));
    let to = mark_time().await;
    // The point that covers the period can have some of these writes.
    let mut early = Vec::new();
    for number in (1..count).step_by(20) {
        early.push(write_live(Arc::clone(&client), bucket, order(number)).await);
    }
    let line = format!("undo --bucket {bucket} --from {from} --to {to} --prefix order/ --retry-for 120s");
    let racing = race_with_undo(cluster.backup(store, &line), &client, bucket, count).await;
    stop.store(true, Ordering::Relaxed);
    let outside = outside.await.unwrap();

    let mut found = values_by_key(&live_rows(cluster, bucket));
    let mut untouched: BTreeMap<_, _> = (0..count).map(|number| (order(number), vec![order(number)])).collect();
    for (writes, may_have_sibling) in [(outside, false), (early, false), (racing, mode == "siblings")] {
        assert!(writes.iter().any(|(_, is_acknowledged)| *is_acknowledged), "{bucket}: {writes:?}");
        for (key, is_acknowledged) in writes {
            untouched.remove(&key);
            let mut values = found.remove(&key).unwrap_or_default();
            // A write that waits for a slow flush can also reach another owner.
            values.dedup();
            let is_kept = values == [LIVE] || may_have_sibling && values == [LIVE, &key];
            assert!(is_kept || !is_acknowledged, "{bucket}/{key} has {values:?} after a live write");
        }
    }
    for (key, values) in untouched {
        assert_eq!(found.remove(&key), Some(values), "{bucket}/{key}");
    }
    assert!(found.is_empty(), "{bucket} has further keys: {found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_of_a_range_delete_loses_no_live_write() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(3, root.path()).start().await;
    for mode in ["siblings", "linearizable"] {
        undo_range_delete(&cluster, &store, mode, if is_full_run() { 10_000 } else { 1000 }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ordered_bucket_refuses_undo_and_is_restored_into_another() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (Cluster::new(1, root.path()).start().await, Store::directory(root.path()));
    cluster.run("bucket set steps mode=lww order_by=/0 changes=true");
    cluster.run("put steps k [1]");
    let mut followers = [Follower::start(&cluster, &store, "steps")];
    let from = mark_start(&store, &mut followers).await;
    cluster.run("delete steps k");
    let to = mark_time().await;
    wait_for_points(&store, &mut followers).await;

    fail(cluster.backup(&store, &format!("undo --bucket steps --from {from} --to {to}")), 7, "has order_by");
    succeed(cluster.backup(&store, &format!("restore --bucket steps --at {from} --into earlier")));
    assert_eq!(cluster.run("get earlier k"), "[1]");
    assert!(cluster.run("bucket show earlier").contains("order_by"));
}
