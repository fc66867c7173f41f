//! Nodes join, leave, crash and are replaced under client load, using real processes, RocksDB and the sample data.
//! Every node must report each change, no acknowledged write may be lost, and no quorum read may be stale.
//!
//! `QUORATE_GROWTH_RECORDS` sets how many sample records are loaded: a number, or `all`.

pub(crate) mod cluster;
mod disk;
pub(crate) mod load;

use cluster::{Cluster, fails, quorate, records, run, screen};
use load::Load;
use quorate::kv::admin::Status;
use quorate::kv::admin::layouts::LayoutView;
use quorate::kv::{ErrorCode, Kv, Outcome};
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::Grid;

use crate::support::cpu;
use crate::support::data::{for_each_concurrent, id, value, write};
use crate::support::server::Server;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_replace_restart_and_leave_under_load_lose_nothing() {
    let _cpu = cpu::exclusive().await;
    let records = records();
    let mut cluster = Cluster::of(3).await;
    cluster.fill(&records).await;
    cluster.wait_for_members(&["n1", "n2", "n3"]).await;
    let mut load = Load::start(cluster.servers());
    load.wait_for_progress().await;
    load.report("three nodes");

    // Two nodes start together and join automatically.
    cluster.fresh("n4").start();
    cluster.fresh("n5").start();
    let grown = cluster.wait_for_members(&["n1", "n2", "n3", "n4", "n5"]).await;
    assert!(grown > 1, "joining must create a new layout");
    cluster.wait_for_change(" joins").await;
    load.set_nodes(cluster.servers());
    load.wait_for_progress().await;
    load.report("three became five");

    // The bootstrap node is killed, restarts with an empty directory and replaces its old store.
    cluster.node("n1").kill();
    load.wait_for_progress().await;
    cluster.node("n1").wipe();
    cluster.node("n1").start();
    let all = ["n1", "n2", "n3", "n4", "n5"];
    let replaced = |view: &LayoutView| {
        let since = view.history.iter().filter(|layout| layout.version > grown);
        since.flat_map(|layout| &layout.changes).any(|change| change.starts_with("n1 "))
    };
    cluster.until(&cluster.nodes[1].1, "n1 has a new store", replaced).await;
    let wiped = cluster.wait_for_members(&all).await;
    assert!(wiped > grown);
    cluster.wait_for_change("n1 ").await;
    load.wait_for_progress().await;
    load.report("n1 was killed, wiped, and replaced itself");

    // Rolling restart with SIGTERM.
    for name in all {
        let node = cluster.node(name);
        assert!(node.terminate().success(), "SIGTERM drains and exits 0");
        node.start();
        cluster.wait_for_members(&all).await;
        load.wait_for_progress().await;
    }
    load.report("rolling restart");

    // n3 is lost permanently. n6 has auto-join disabled, so it waits until the operator makes it the replacement.
    cluster.node("n3").kill();
    let replacement = cluster.fresh("n6");
    replacement.set("node.membership.auto_join", "false");
    replacement.start();
    let n2 = &cluster.nodes[1].1;
    n2.wait_for("n3 is down", |status| {
        status.members.iter().any(|member| member.name == "n3" && member.state == "down")
    })
    .await;
    let is_candidate = |name: &str| name == "n6";
    cluster
        .until(n2, "n6 is a join candidate", |view| view.candidates.iter().any(|node| is_candidate(&node.name)))
        .await;
    load.wait_for_progress().await;
    load.wait_for_progress().await;
    cluster
        .until(n2, "n6 is still a join candidate", |view| view.candidates.iter().any(|node| is_candidate(&node.name)))
        .await;
    cluster.change(n2, &["--replace", "n3=n6"]);
    cluster.nodes.retain(|(name, _)| *name != "n3");
    cluster.wait_for_members(&["n1", "n2", "n4", "n5", "n6"]).await;
    cluster.wait_for_change("n6 joins").await;
    load.set_nodes(cluster.servers());
    load.wait_for_progress().await;
    load.report("n3 was killed, and replaced by n6");

    // Back to three, in one plan.
    cluster.change(&cluster.nodes[0].1, &["--leave", "n4", "--leave", "n5"]);
    for name in ["n4", "n5"] {
        let node = cluster.node(name);
        assert!(node.terminate().success(), "a node that has left must shut down cleanly");
    }
    cluster.nodes.retain(|(name, _)| !["n4", "n5"].contains(name));
    cluster.wait_for_members(&["n1", "n2", "n6"]).await;
    cluster.wait_for_change("n4 has left").await;
    load.set_nodes(cluster.servers());
    load.wait_for_progress().await;
    load.report("five became three");

    load.end().await.assert_readable(&records, &cluster.running()).await;
    for (_, server) in &mut cluster.nodes {
        assert!(server.terminate().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_during_a_join_keeps_the_cluster_available_and_loses_nothing() {
    let _cpu = cpu::exclusive().await;
    let records = records();
    let mut cluster = Cluster::of(3).await;
    cluster.fill(&records).await;
    cluster.wait_for_members(&["n1", "n2", "n3"]).await;
    let mut load = Load::start(cluster.servers());

    // The joining node is killed, restarts and resumes its transfer.
    start_slow_join(&mut cluster, "n4").await;
    cluster.node("n4").kill();
    load.wait_for_progress().await;
    let waits = |view: &LayoutView, name: &str| {
        !view.complete && view.waits_for.iter().any(|wait| wait.member == name && wait.state == "down")
    };
    cluster.until(&cluster.nodes[0].1, "the change waits for n4", |view| waits(view, "n4")).await;
    assert_eq!(suggested_command(&cluster, 0), "quorate layout abort");
    unthrottle(&mut cluster, "n4").start();
    let four = ["n1", "n2", "n3", "n4"];
    cluster.wait_for_members(&four).await;
    load.set_nodes(cluster.servers());
    load.wait_for_progress().await;
    load.report("n4 was killed while it joined, and came back");

    // An existing owner is killed and restarts.
    start_slow_join(&mut cluster, "n5").await;
    cluster.node("n2").kill();
    load.wait_for_progress().await;
    cluster.until(&cluster.nodes[0].1, "the change waits for n2", |view| waits(view, "n2")).await;
    assert_eq!(suggested_command(&cluster, 0), "quorate layout skip n2");
    cluster.node("n2").start();
    cluster.node("n5").kill();
    unthrottle(&mut cluster, "n5").start();
    let five = ["n1", "n2", "n3", "n4", "n5"];
    cluster.wait_for_members(&five).await;
    load.set_nodes(cluster.servers());
    load.wait_for_progress().await;
    load.report("n2 was killed while n5 joined, and came back");

    // The joining node is lost permanently and the join is aborted.
    start_slow_join(&mut cluster, "n6").await;
    cluster.node("n6").kill();
    load.wait_for_progress().await;
    cluster.until(&cluster.nodes[0].1, "the change waits for n6", |view| waits(view, "n6")).await;
    let ended = quorate(&cluster.nodes[0].1, &["layout", "abort", "--wait"]);
    assert!(ended.is_ok(), "{ended:?}");
    cluster.nodes.retain(|(name, _)| *name != "n6");
    cluster.wait_for_members(&five).await;
    load.wait_for_progress().await;
    load.report("n6 was killed while it joined, and its join given up");

    load.end().await.assert_readable(&records, &cluster.running()).await;
    for (_, server) in &mut cluster.nodes {
        assert!(server.terminate().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_the_replication_factor_under_load_loses_nothing() {
    let _cpu = cpu::exclusive().await;
    let records = records();
    let mut cluster = Cluster::of(5).await;
    cluster.fill(&records).await;
    cluster.wait_for_members(&["n1", "n2", "n3", "n4", "n5"]).await;
    let mut load = Load::start(cluster.servers());
    load.wait_for_progress().await;
    load.report("three copies of each on five nodes");
    for (at, (setting, change)) in
        [("n=5", "bucket cities n 3 to 5"), ("n=2", "bucket cities n 5 to 2")].iter().enumerate()
    {
        let node = &cluster.nodes[at].1;
        let set =
            run(&["bucket", "set", "cities", setting, "--endpoint", &format!("http://{}", node.client_address())]);
        assert!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
        cluster.wait_for_change(change).await;
        load.wait_for_progress().await;
        load.report(change);
    }
    let acknowledged = load.end().await;
    acknowledged.assert_readable(&records, &cluster.running()).await;

    // Former owners delete their copies, three of five per record. Late writes are cleaned up in a later pass.
    cluster.wait_for_cleanup(3 * records.len() as u64).await;
    let mut copies = disk::Copies::default();
    for _ in 0..20 {
        for (_, server) in &mut cluster.nodes {
            assert!(server.terminate().success());
        }
        copies = disk::copies(cluster.servers(), "cities");
        if copies.held_by.keys().all(|nodes| *nodes == 2) {
            break;
        }
        println!("again: {copies}");
        cluster.nodes.iter_mut().for_each(|(_, server)| server.start());
        cluster.wait_for_members(&["n1", "n2", "n3", "n4", "n5"]).await;
    }
    println!("{copies}");
    assert_eq!(copies.objects, acknowledged.objects() + records.len());
    assert_eq!(copies.held_by, [(2, copies.objects)].into(), "every object must be on exactly two nodes");
    assert_eq!(copies.differ, 0, "both replicas must be identical");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_layout_recovers_from_a_lost_majority() {
    let _cpu = cpu::exclusive().await;
    let mut records = records();
    records.truncate(1000);
    let mut cluster = Cluster::of(5).await;
    cluster.fill(&records).await;
    cluster.wait_for_members(&["n1", "n2", "n3", "n4", "n5"]).await;
    let first = cluster.nodes[0].1.client();
    // Read at R=all so that every owner has each record and one survivor is enough.
    for_each_concurrent(&records, |(key, wanted)| {
        let first = &first;
        async move { assert_eq!(value(first, key, Level::All).await.as_ref(), Some(wanted)) }
    })
    .await;
    let ring = first.ring().await.unwrap();
    let grid = Grid::new(ring.q).unwrap();
    let survivors = |key: &str| {
        let owners = &ring.partitions[grid.partition(id(key).token()).0 as usize].owners;
        owners.iter().filter(|owner| ["n1", "n2"].contains(&owner.as_str())).count()
    };
    let (survive, lost): (Vec<_>, Vec<_>) = records.iter().cloned().partition(|(key, _)| survivors(key) > 0);
    assert!(survive.len() > 500 && lost.len() > 10, "{} survive, {} do not", survive.len(), lost.len());

    for name in ["n3", "n4", "n5"] {
        cluster.node(name).kill();
    }
    ["n4", "n5"].into_iter().for_each(|name| cluster.node(name).wipe());
    for index in 0..2 {
        let down = |status: &Status| status.members.iter().filter(|member| member.state == "down").count() == 3;
        cluster.nodes[index].1.wait_for("three are down", down).await;
    }
    let n1 = &cluster.nodes[0].1;
    let shown = screen(n1, &["status"]);
    assert!(
        shown.contains("no_majority: the layout cannot change because only 2 of 5 voting members are up")
            && shown.contains("    quorate layout force --help"),
        "{shown}"
    );
    let thin = records.iter().find(|(key, _)| survivors(key) == 1).unwrap();
    let refused = n1.client().put(id(&thin.0), "x".to_owned().into(), write(Level::Quorum)).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::QuorumUnavailable, Outcome::NotApplied));

    // The operator must list every lost node, list no live node, and accept data loss.
    let force = ["layout", "force", "--gone", "n3", "--gone", "n4"];
    let all = [&force[..], &["--gone", "n5"]].concat();
    let sure = ["--accept-data-loss", "--yes"];
    let message = fails(n1, 2, &all);
    assert!(message.contains("If n3, n4, n5 still runs anywhere, there will be two clusters"), "{message}");
    assert!(message.contains("next: run the command again with --yes"), "{message}");
    let message = fails(n1, 1, &[&all[..], &["--yes"]].concat());
    assert!(message.contains("layout_refused: a forced layout bypasses consensus and may lose"), "{message}");
    assert!(message.contains("next: to accept the loss, run the command again with --accept-data-loss"), "{message}");
    let message = fails(n1, 1, &[&force[..], &sure].concat());
    assert!(message.contains("layout_refused: cannot force a layout while n5 is down"), "{message}");
    let message = fails(n1, 1, &[&all[..], &["--gone", "n2"], &sure].concat());
    assert!(message.contains("layout_refused: n2 is up"), "{message}");
    assert_eq!(n1.client().layout().await.unwrap().head.unwrap().version, 1, "nothing was done");
    let forced = quorate(n1, &[&all[..], &sure, &["--wait"]].concat()).unwrap();
    assert_eq!((&forced["state"], &forced["error"]), (&"done".into(), &serde_json::Value::Null), "{forced}");

    // Two are left, and a quorum of two is both.
    let dead = cluster.nodes.split_off(2);
    cluster.wait_for_members(&["n1", "n2"]).await;
    cluster.wait_for_change("n3 removed").await;
    let mut load = Load::start(cluster.servers());
    load.wait_for_progress().await;
    load.report("two of five go on by force");
    for server in cluster.running() {
        let client = &server.client();
        for_each_concurrent(&survive, |(key, wanted)| async move {
            assert_eq!(value(client, key, Level::Quorum).await.as_ref(), Some(wanted), "{key} has a surviving replica");
        })
        .await;
        for_each_concurrent(&lost, |(key, _)| async move {
            assert_eq!(value(client, key, Level::Quorum).await, None, "{key} had no surviving replica");
        })
        .await;
    }

    // A removed node restarts, learns of its removal and refuses to serve.
    let (_, mut n3) = dead.into_iter().next().unwrap();
    n3.start();
    let out = |status: &Status| status.attention.iter().any(|warning| warning.code == "stays_out");
    n3.wait_for("n3 refuses to join", out).await;
    let shown = screen(&n3, &["status"]);
    let reported = "stays_out: this node is not serving requests: this node was removed from the cluster in layout 2";
    assert!(shown.starts_with("not_serving  ") && shown.contains(reported), "{shown}");
    let refused = n3.client().put(id("a/late/one"), "x".to_owned().into(), write(Level::One)).await.unwrap_err();
    assert_eq!((refused.code, refused.outcome), (ErrorCode::NotServing, Outcome::NotApplied), "{refused:?}");
    load.wait_for_progress().await;
    load.report("a removed node restarted");
    assert!(n3.terminate().success());

    // The survivors can agree on new layouts, so another node can join.
    cluster.fresh("n6").start();
    cluster.wait_for_members(&["n1", "n2", "n6"]).await;
    cluster.wait_for_change("n6 joins").await;
    load.set_nodes(cluster.servers());
    load.wait_for_progress().await;
    load.report("one more joined");
    load.end().await.assert_readable(&survive, &cluster.running()).await;
}

/// Starts a new node with a throttled transfer rate and waits until its join is in progress.
async fn start_slow_join(cluster: &mut Cluster, name: &'static str) {
    let node = cluster.fresh(name);
    node.set("node.limits.transfer_rate", "32KiB");
    node.start();
    let in_the_middle = |view: &LayoutView| {
        let head = view.head.as_ref().map_or(0, |head| head.version);
        let acked = view.trackers.iter().all(|tracker| tracker.ack >= head);
        let joins = view.trackers.iter().find(|tracker| tracker.member == name);
        !view.complete && acked && joins.is_some_and(|tracker| !tracker.synced.contains(&head))
    };
    let first = &cluster.nodes[0].1;
    cluster.until(first, &format!("{name} is in the middle of its join"), in_the_middle).await;
    let shown = screen(first, &["status"]);
    let line = shown.lines().nth(1).unwrap();
    assert!(line.contains(&format!(": {name} joins; ")) && line.contains(" steps, waits for "), "{shown}");
    let reported = quorate(first, &["status"]).unwrap()["change"].clone();
    assert_eq!(
        (&reported["complete"], &reported["changes"]),
        (&false.into(), &serde_json::json!([format!("{name} joins")]))
    );
    assert!(reported["done"].as_u64() < reported["total"].as_u64() && reported["waits_for"].is_array(), "{reported}");
}

fn unthrottle<'a>(cluster: &'a mut Cluster, name: &str) -> &'a mut Server {
    let node = cluster.node(name);
    node.set("node.limits.transfer_rate", "64MiB");
    node
}

/// Returns the command that `quorate status` suggests for a stalled layout change.
fn suggested_command(cluster: &Cluster, index: usize) -> String {
    let status = quorate(&cluster.nodes[index].1, &["status"]).unwrap();
    let warnings = status["attention"].as_array().unwrap();
    let waits = warnings.iter().find(|warning| warning["code"] == "change_waits");
    waits.unwrap_or_else(|| panic!("status has no change_waits warning: {status}"))["command"]
        .as_str()
        .unwrap()
        .to_owned()
}
