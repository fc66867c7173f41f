//! Backups and other commands beside a member whose disk is hung or whose process is frozen.

use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::kv::admin::{DiskFault, SnapshotRequest};
use serde_json::{Value, json};

use super::{Cluster, Store, entries, fail, json_of, succeed};
use crate::support::cpu;
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, pause};

async fn start_with_faults(root: &std::path::Path) -> Cluster {
    let mut cluster = Cluster::new(3, root);
    cluster.servers.iter_mut().for_each(|server| server.flags.push("--enable-faults".into()));
    let cluster = cluster.start().await;
    cluster.run("bucket set stock mode=linearizable --wait 30s");
    assert_eq!(transfer(&cluster, &cluster.servers[0], "20s").await, 200);
    for server in &cluster.servers {
        server
            .wait_for("the bucket has transactions", |status| {
                status.change.as_ref().is_none_or(|change| change.complete)
            })
            .await;
    }
    cluster
}

/// Runs a transaction that writes two keys, and returns its status.
async fn transfer(cluster: &Cluster, server: &Server, timeout: &str) -> u16 {
    let url = format!("http://{}/v1/buckets/stock/transaction?timeout={timeout}", server.client_address());
    let ops = json!({"ops": [{"op": "increment", "key": "a"}, {"op": "increment", "key": "b", "amount": -1}]});
    cluster.http.post(url).body(ops.to_string()).send().await.unwrap().status().as_u16()
}

/// Runs a command while each of `servers` gets transactions, of which those on the first must succeed.
async fn beside_transactions(cluster: &Cluster, servers: &[&Server], mut command: Command) -> Output {
    let is_done = AtomicBool::new(false);
    let client = async |(at, server): (usize, &&Server)| {
        while !is_done.load(Ordering::Relaxed) {
            let status = transfer(cluster, server, "20s").await;
            assert!(status == 200 || at > 0, "a transaction got {status}");
        }
    };
    let run = async {
        let output = tokio::task::spawn_blocking(move || command.stdin(Stdio::null()).output()).await;
        is_done.store(true, Ordering::Relaxed);
        output.unwrap().unwrap()
    };
    tokio::join!(run, futures_util::future::join_all(servers.iter().enumerate().map(client))).0
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_hung_disk_is_left_out_and_holds_up_no_transaction() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (start_with_faults(root.path()).await, Store::directory(root.path()));
    // The commands go through the node whose disk is hung.
    let (hung, healthy) = (&cluster.servers[0], &cluster.servers[1]);
    hung.client().set_disk_fault(DiskFault::Hang {}).await.unwrap();
    let output =
        beside_transactions(&cluster, &[healthy, hung], cluster.backup(&store, "create --name monday -o json")).await;
    assert!(output.status.success(), "{}", stderr(&output));
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["absent"], json!(["n1"]));
    let output = beside_transactions(&cluster, &[healthy], cluster.aim(quorate(["snapshot", "create"]))).await;
    assert!(stderr(&output).contains("the disk of n1 is hung"), "{}", stderr(&output));

    let mut restore = store.command("restore --name monday --bucket stock --into copy");
    restore.args(["--endpoint", &healthy.client_address(), "--admin", &healthy.admin_address()]);
    succeed(restore);
    let export = succeed(quorate(["export", "copy", "--endpoint", &healthy.client_address(), "--timeout", "20s"]));
    let amount = |line: Value| line["siblings"][0]["value"].as_str().unwrap().parse::<i64>().unwrap();
    let lines = serde_json::Deserializer::from_slice(&export.stdout).into_iter();
    let amounts: Vec<_> = lines.map(|line| amount(line.unwrap())).collect();
    assert!(amounts[0] > 0 && amounts[0] == -amounts[1], "{amounts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_snapshot_stops_it() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let cluster = start_with_faults(root.path()).await;
    cluster.servers[2].client().set_disk_fault(DiskFault::Slow { ms: 2000 }).await.unwrap();
    let client = cluster.servers[0].client();
    let begun = client.begin_snapshot(&SnapshotRequest { name: Some("monday".into()) }).await.unwrap();
    assert_eq!(client.remove_snapshot("monday").await.unwrap().snapshots, []);
    assert!(client.operation(&begun.id).await.unwrap().error.unwrap().contains("deleted before it was complete"));
    while cluster.servers.iter().any(|server| !entries(&server.directory.join("snapshots")).is_empty()) {
        pause(std::time::Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_move_on_from_a_frozen_endpoint() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (start_with_faults(root.path()).await, Store::directory(root.path()));
    cluster.servers[0].signal("STOP");
    cluster.servers[1].wait_until_up(2).await;
    let list = |address: fn(&Server) -> String| Vec::from_iter(cluster.servers.iter().map(address)).join(",");
    let aim = |mut command: Command| {
        command.env("QUORATE_ENDPOINTS", list(Server::client_address));
        command.env("QUORATE_ADMIN_ENDPOINTS", list(Server::admin_address));
        command
    };
    assert_eq!(json_of(aim(store.command("create --name monday")))["absent"], json!(["n1"]));
    succeed(aim(store.command("restore --name monday --bucket stock --into copy")));
    for line in ["put carts k tea", "bucket set other w=1", "bucket purge other --yes", "export carts", "snapshot list"]
    {
        let mut command = aim(quorate(line.split(' ')));
        command.args(["--timeout", "20s"]);
        succeed(command);
    }
    fail(aim(quorate(["snapshot", "create"])), 1, "n1 is down");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_moves_on_from_an_endpoint_that_is_cut_off() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let cluster = start_with_faults(root.path()).await;
    let store = Store::directory(root.path());
    let list = |address: fn(&Server) -> String| Vec::from_iter(cluster.servers.iter().map(address)).join(",");
    let through_all = |line: &str| {
        let mut command = store.command(line);
        command.args(["--endpoint", &list(Server::client_address), "--admin", &list(Server::admin_address)]);
        command
    };
    cluster.run("fault cut n1");
    // The quick run skips the timeouts of a snapshot on a node that has not noticed yet.
    if !crate::support::is_full_run() {
        for (server, up) in cluster.servers.iter().zip([1, 2, 2]) {
            server.wait_until_up(up).await;
        }
    }
    assert_eq!(json_of(through_all("create --name monday"))["absent"], json!(["n1"]));
    let metrics = cluster.servers[1].client().metrics().await.unwrap();
    assert!(!metrics.contains("quorate_backup_last_timestamp_seconds 0"));
    succeed(through_all("restore --name monday --bucket stock --into copy"));
}
