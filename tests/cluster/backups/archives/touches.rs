//! A full undo reverts values, and keeps touches.

use serde_json::Value;

use super::model::{Model, live_rows};
use super::recovery::start;
use super::undo::assert_undo;
use super::{Follower, mark_start, mark_time, wait_for_points};
use crate::backups::Cluster;
use crate::support::cpu;

async fn touch(cluster: &Cluster, model: &Model, key: &str, ttl: &str) {
    cluster.send("PATCH", &format!("{}/{key}?touch=true&ttl={ttl}", model.bucket), "").await;
}

fn expiry(rows: &[Value], key: &str) -> String {
    let row = rows.iter().find(|row| row["key"] == key).unwrap();
    row["siblings"][0]["expires_at"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_undo_reverts_the_values_of_touched_keys_and_keeps_their_expiry() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let mut models = ["siblings", "lww", "linearizable", "counter"].map(|mode| Model::create(&cluster, mode, mode, ""));
    let mut followers = models.each_ref().map(|model| Follower::start(&cluster, &store, model.bucket));
    for model in &mut models {
        for key in ["active", "touched", "shortened"] {
            model.write(&cluster, &format!("{key}?ttl=1d"), 1).await;
        }
    }
    let originals = models.each_ref().map(|model| (model.clone(), live_rows(&cluster, model.bucket)));

    let from = mark_start(&store, &mut followers).await;
    for model in &mut models {
        model.write(&cluster, "active?ttl=1d", 2).await;
        touch(&cluster, model, "touched", "2d").await;
        touch(&cluster, model, "shortened", "1h").await;
    }
    let to = wait_for_points(&store, &mut followers).await;
    wait_for_points(&store, &mut followers).await;

    for (model, (original, before)) in models.iter().zip(originals) {
        touch(&cluster, model, "active", "3d").await;
        let touched = live_rows(&cluster, model.bucket);
        let actions = [("active", "restored"), ("shortened", "restored")];
        assert_undo(&cluster, &store, model, &format!("--from {from} --to {to}"), &actions);

        let after = live_rows(&cluster, model.bucket);
        original.assert_matches(&after);
        for (key, expected) in [("active", &touched), ("touched", &touched), ("shortened", &before)] {
            assert_eq!(expiry(&after, key), expiry(expected, key), "{}/{key}", model.bucket);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_only_drops_the_expiry_is_reverted_in_a_linearizable_bucket() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let model = Model::create(&cluster, "sessions", "linearizable", "");
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    cluster.send("PUT", "sessions/same?ttl=1d", "v").await;
    let before = live_rows(&cluster, model.bucket);
    let from = mark_start(&store, &mut followers).await;
    cluster.send("PUT", "sessions/same", "v").await;
    let to = wait_for_points(&store, &mut followers).await;

    assert_undo(&cluster, &store, &model, &format!("--from {from} --to {to}"), &[("same", "restored")]);
    assert_eq!(expiry(&live_rows(&cluster, model.bucket), "same"), expiry(&before, "same"));
}

#[tokio::test(flavor = "multi_thread")]
async fn write_is_told_from_a_touch_that_hides_it_or_has_the_same_value() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let mut model = Model::create(&cluster, "sessions", "lww", "ttl=1d");
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    model.write(&cluster, "hidden", 1).await;
    model.write(&cluster, "confirmed", 1).await;
    let mut expected = model.clone();
    let from = mark_start(&store, &mut followers).await;
    model.write(&cluster, "confirmed", 2).await;
    wait_for_points(&store, &mut followers).await;

    // The archive gets no row between this write and its touch.
    drop(followers);
    model.write(&cluster, "hidden", 2).await;
    let to = mark_time().await;
    touch(&cluster, &model, "hidden", "2d").await;
    expected.write(&cluster, "confirmed", 2).await;

    let actions = [("hidden", "restored"), ("confirmed", "changed_since")];
    assert_undo(&cluster, &store, &model, &format!("--from {from} --to {to}"), &actions);
    expected.assert_matches(&live_rows(&cluster, model.bucket));
}
