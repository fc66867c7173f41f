//! Unusable times and segments, which must fail before any write.

use std::path::{Path, PathBuf};

use quorate::kv::wire::date::rfc3339;
use quorate::protocol::types::Wall;
use serde_json::Value;

use super::model::{Model, live_rows};
use super::undo::consent;
use super::{Follower, chains, mark_start, mark_time, wait_for_points};
use crate::backups::{Cluster, Store, entries, fail, succeed};
use crate::support::cpu;

/// Returns the last segment that ends by `time`, in the only chain below `root`.
pub(super) fn segment_at(root: &Path, time: &str) -> PathBuf {
    let chain = (0..3).fold(root.join("archive"), |directory, _| entries(&directory).remove(0));
    let ends = |path: &Path| Some(rfc3339(Wall(path.to_str()?.rsplit('-').next()?.parse().ok()?)));
    entries(&chain).into_iter().filter(|path| ends(path).is_some_and(|ends| *ends <= *time)).max().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_times_and_segments_are_named_and_nothing_is_written() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    let mut model = Model::create(&cluster, "carts", "siblings", "");
    let too_early = mark_time().await;
    let mut followers = [Follower::start(&cluster, &store, "carts")];
    model.write(&cluster, "first", 1).await;
    let original = model.clone();
    let first = mark_start(&store, &mut followers).await;
    model.write(&cluster, "second", 2).await;
    let second = wait_for_points(&store, &mut followers).await;
    model.write(&cluster, "third", 3).await;
    let third = mark_time().await;
    wait_for_points(&store, &mut followers).await;
    drop(followers);

    let restore = |at: &str| format!("restore --bucket carts --into copy --at {at}");
    let undo = |from: &str, to: &str| format!("undo --bucket carts --from {from} --to {to}{}", consent(root.path()));
    let assert_refused = |line: String, code, cause: &str| {
        fail(cluster.backup(&store, &line), code, cause);
        model.assert_matches(&live_rows(&cluster, "carts"));
        let copy: Value = serde_json::from_str(&cluster.run("bucket show copy -o json")).unwrap();
        assert!(copy["configured"] == false && cluster.export("copy").is_empty(), "{line}");
    };
    for (time, code, cause) in [
        (&*too_early, 3, "before the first restore point"),
        ("2200-01-01T00:00:00Z", 2, "in the future"),
        (first.trim_end_matches('Z'), 2, "without a zone"),
        ("yesterday", 2, "expected a time"),
    ] {
        assert_refused(restore(time), code, cause);
        assert_refused(undo(time, &third), code, cause);
    }
    assert_refused(undo(&third, &first), 2, "--from is after --to");
    assert_refused(restore("latest --chain 9-00000000"), 3, "has no chain");
    assert_refused(restore("latest").replace("carts", "other"), 3, "no restore point of bucket other");

    let assert_reported = |cause: &str| {
        for line in [restore(&second), restore("latest"), undo(&first, &third)] {
            assert_refused(line, 1, cause);
        }
        fail(store.command("verify"), 1, cause);
    };
    let segment = segment_at(root.path(), &second);
    let name = segment.file_name().unwrap().to_str().unwrap();
    let intact = std::fs::read(&segment).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    std::fs::write(&segment, damaged).unwrap();
    assert_reported(&format!("{name} is damaged"));
    succeed(cluster.backup(&store, &format!("restore --bucket carts --into before-damage --at {first}")));
    original.assert_matches(&live_rows(&cluster, "before-damage"));

    std::fs::remove_file(&segment).unwrap();
    let missing = format!("{}* is missing", name.split_inclusive('-').take(2).collect::<String>());
    assert_reported(&missing);
    let listed = &chains(&store)[0];
    assert!(listed["state"] == "damaged" && listed["problem"].as_str().unwrap().contains(&missing), "{listed}");

    std::fs::write(&segment, intact).unwrap();
    assert_eq!(chains(&store)[0]["state"], "complete");
    assert_eq!(store.json("verify")["archives"][0]["intact"], true);
    succeed(cluster.backup(&store, &undo(&first, &third)));
    original.assert_matches(&live_rows(&cluster, "carts"));
}
