//! An undo asks before it destroys, and its advice works as it is printed.

use super::model::{Model, live_rows};
use super::recovery::start;
use super::{Follower, mark_start, mark_time, wait_for_points};
use crate::backups::{fail, succeed};
use crate::support::cpu;
use crate::support::process::stderr;

/// Returns the options that a failure advises after the words `before`.
pub(super) fn advised<'a>(output: &'a str, before: &str) -> &'a str {
    let (_, rest) = output.split_once(before).unwrap_or_else(|| panic!("no {before:?} in {output}"));
    rest[rest.find("--").unwrap()..].split([';', ',', '\n']).next().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_undo_needs_a_file_and_consent_and_names_its_absolute_period() {
    let _cpu = cpu::shared().await;
    let (root, store, cluster) = start(1).await;
    let mut model = Model::create(&cluster, "orders", "siblings", "");
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    model.write(&cluster, "old", 1).await;
    let original = model.clone();
    let from = mark_start(&store, &mut followers).await;
    model.write(&cluster, "new", 2).await;
    model.write(&cluster, "newer", 2).await;
    wait_for_points(&store, &mut followers).await;

    let undo = |options: &str| cluster.backup(&store, &format!("undo --bucket orders {options}"));
    let saved = root.path().join("saved.jsonl");
    let file = saved.to_str().unwrap();
    let relative = format!("--from {from} --to 0sago");
    fail(undo(&format!("{relative} --yes")), 2, "needs a file");
    let unconfirmed = fail(undo(&format!("{relative} --save {file}")), 2, "confirmation required");
    let refused = fail(undo(&relative), 2, "needs a file");
    model.assert_matches(&live_rows(&cluster, "orders"));
    assert!(!saved.exists(), "a refused undo must not take the file's name");
    assert_eq!(advised(&unconfirmed, "for the same period"), advised(&unconfirmed, "the period is"));

    // The relative time would now include this write.
    mark_time().await;
    let mut expected = original;
    expected.write(&cluster, "later", 3).await;
    let done = succeed(undo(&advised(&refused, "a disk that lasts").replace("FILE", file)));
    assert_eq!(advised(&stderr(&done), "the period is"), advised(&refused, "the period is"));
    expected.assert_matches(&live_rows(&cluster, "orders"));
    let lines = std::fs::read_to_string(&saved).unwrap();
    let (first, last) = lines.split_once('\n').unwrap();
    assert!(first.contains(r#""key":"new""#) && first.contains(r#""export":"first""#), "{first}");
    assert!(last.contains(r#""export":{"last":{"lines":2}}"#), "{last}");

    let occupied = fail(cluster.backup(&store, "restore --bucket orders --at latest"), 7, "has keys");
    succeed(
        cluster.backup(&store, &format!("restore --bucket orders --into copy {}", advised(&occupied, "same point"))),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_soon_after_the_first_point_is_undone_for_any_period_that_overlaps_it() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(1).await;
    let mut model = Model::create(&cluster, "orders", "siblings", "");
    model.write(&cluster, "order", 1).await;
    let original = model.clone();
    let before_archive = mark_time().await;
    let mut followers = [Follower::start(&cluster, &store, model.bucket)];
    wait_for_points(&store, &mut followers).await;
    drop(followers);

    let undo = |options: &str| cluster.backup(&store, &format!("undo --bucket orders {options}"));
    let early =
        fail(undo(&format!("--only-deleted --from {before_archive} --to now")), 3, "before the first restore point");
    succeed(undo(&format!("--only-deleted {}", advised(&early, "what the archive has"))));

    let before_purge = mark_time().await;
    model.purge(&cluster);
    let after_purge = mark_time().await;
    for from in [&before_archive, &before_purge] {
        let planned = succeed(undo(&format!("--only-deleted --from {from} --to {after_purge} --dry-run")));
        assert!(stderr(&planned).contains("orders: 1 to restore"), "{}", stderr(&planned));
    }

    let refused = fail(undo(&format!("--from {before_purge} --to {after_purge}")), 2, "may have been purged");
    succeed(undo(advised(&refused, "keep all others")));
    original.assert_matches(&live_rows(&cluster, "orders"));
}
