//! Stops a follower and an undo.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use quorate::platform::env::Env;
use serde_json::json;

use super::model::{Model, live_rows, values_by_key};
use super::{Follower, mark_start, mark_time, until, wait_for_points};
use crate::backups::{Cluster, Store, fail, succeed};
use crate::support::cpu;
use crate::support::process::Process;

#[tokio::test(flavor = "multi_thread")]
async fn stopped_undo_loses_no_sibling_and_an_unknown_period_is_refused() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let cluster = Cluster::new(1, root.path()).start().await;
    let mut model = Model::create(&cluster, "carts", "siblings", "");
    let file = root.path().join("carts.jsonl");
    let row = |key: u32| {
        format!("{}\n", json!({"key": format!("k{key}"), "siblings": [{"value": "a"}, {"value": "b"}, {"value": "c"}]}))
    };
    std::fs::write(&file, (0..300).map(row).collect::<String>()).unwrap();
    cluster.run(&format!("import carts {}", file.display()));
    let original = values_by_key(&live_rows(&cluster, "carts"));
    let mut followers = [Follower::start(&cluster, &store, "carts")];
    let from = mark_start(&store, &mut followers).await;
    cluster.run("delete carts --prefix k --yes");
    let undo = |from: &str, to: &str| cluster.backup(&store, &format!("undo --bucket carts --from {from} --to {to}"));
    let to = mark_time().await;
    // The follower stores a last point, which covers the delete.
    followers[0].process.signal("TERM");
    assert!(followers[0].process.0.wait().unwrap().success());
    let clock = Env::real().clock;
    let stopped = clock.now();

    let mut first = Process(undo(&from, &to).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(first.0.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    first.signal("TERM");
    first.0.wait().unwrap();
    succeed(undo(&from, &to));
    assert_eq!(values_by_key(&live_rows(&cluster, "carts")), original);

    // A killed undo could have left this.
    cluster.run("delete carts --prefix k0 --yes");
    std::fs::write(&file, json!({"key": "k0", "siblings": [{"value": "c"}]}).to_string()).unwrap();
    cluster.run(&format!("import carts {}", file.display()));
    fail(undo(&from, &to), 1, "only some of its earlier siblings");

    until("the newest point is over ten seconds old", async || clock.now().since(stopped).as_secs() > 10).await;
    cluster.run("delete carts --prefix k299 --yes");
    let late = format!("undo --bucket carts --only-deleted --from {from} --to now --prefix k299 --dry-run");
    fail(cluster.backup(&store, &late), 0, "no point in the ten seconds before the delete");
    let in_outage = mark_time().await;
    model.purge(&cluster);
    let mut followers = [Follower::start(&cluster, &store, "carts")];
    let after_purge = wait_for_points(&store, &mut followers).await;
    fail(undo(&in_outage, &after_purge), 3, "--accept-gap");
    fail(undo(&from, &in_outage), 2, "may have been purged");
    fail(cluster.backup(&store, "restore --bucket carts --at latest"), 2, "may have been purged");
    assert!(live_rows(&cluster, "carts").is_empty());
}
