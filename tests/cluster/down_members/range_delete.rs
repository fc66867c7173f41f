//! A remote client deletes a range on replicas that have missed writes or tombstones.

use quorate::kv::admin::{FaultKind, FaultRequest, WorkerCommand};
use quorate::kv::{Kv, WriteOptions};
use quorate::protocol::quorum::Level;

use super::data::{MissedWrites, control_anti_entropy, copies};
use crate::linearizable::TIMEOUT;
use crate::membership::cluster::{Cluster, run};
use crate::support::cpu;
use crate::support::data::{id, write};
use crate::support::dev::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_deletion_repairs_a_replica_that_missed_the_first() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::in_zones_with("aaa", MissedWrites::NO_HINTS).await;
    let client = cluster.first().client();
    let keys = ["handle", "command"];
    for key in keys {
        client.put(id(key), "v".into(), write(Level::All)).await.unwrap();
    }
    control_anti_entropy(&cluster, WorkerCommand::Pause).await;
    cluster.kill("n3").await;
    for key in keys {
        client.delete(id(key), write(Level::Quorum)).await.unwrap();
    }
    cluster.node("n3").start();
    cluster.get("n3").wait_until_up(3).await;
    control_anti_entropy(&cluster, WorkerCommand::Pause).await;
    cluster.get("n3").wait_until_ready().await;
    // The only quorum now includes n3, and GC cannot run.
    cluster.kill("n2").await;
    for key in keys {
        assert_eq!(copies(&cluster, key).await["n3"], "value", "{key} needs no repair");
    }

    let bucket = id("handle").bucket;
    let handle = client.open_bucket(bucket.as_str()).unwrap().timeout(TIMEOUT);
    assert_eq!(handle.delete_prefix("handle").await.unwrap(), 0);
    let endpoint = cluster.first().client_address();
    let output =
        run(&["delete", bucket.as_str(), "--prefix", "command", "-r", "one", "--yes", "--endpoint", &endpoint]);
    assert!(output.status.success(), "{output:?}");
    for key in keys {
        assert_eq!(copies(&cluster, key).await["n3"], "deleted", "{key}");
    }
    // No key is left at `quorum`, but the listing at `all` cannot rule one out on n2.
    let output = run(&[
        "delete",
        bucket.as_str(),
        "--prefix",
        "command",
        "-r",
        "quorum",
        "-w",
        "all",
        "--yes",
        "--endpoint",
        &endpoint,
    ]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("stopped after deleting 0 keys"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_counts_and_deletes_what_only_the_write_level_reaches() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new(2, MissedWrites::NO_HINTS);
    for (name, server) in &mut cluster.nodes {
        server.set("node.region", name);
        server.flags.push("--enable-faults".into());
    }
    cluster.start().await;
    for server in cluster.servers() {
        server.wait_until_ready().await;
    }
    control_anti_entropy(&cluster, WorkerCommand::Pause).await;
    let client = cluster.get("n2").client();
    let context = client.put(id("k-replaced"), "old".into(), write(Level::All)).await.unwrap().context;
    let cut = FaultRequest { peer: Some("n1".into()), ..FaultRequest::new(FaultKind::Cut) };
    client.set_fault(&cut).await.unwrap();
    cluster.get("n2").wait_until_up(1).await;
    let replace = WriteOptions { context, ..write(Level::LocalQuorum) };
    client.put(id("k-replaced"), "new".into(), replace).await.unwrap();
    client.put(id("k-added"), "new".into(), write(Level::LocalQuorum)).await.unwrap();
    client.set_fault(&FaultRequest::new(FaultKind::Heal)).await.unwrap();
    for server in cluster.servers() {
        server.wait_until_up(2).await;
    }

    let delete = |flags: &str| {
        let endpoint = cluster.get("n1").client_address();
        let line =
            format!("delete {} --prefix k -r local_quorum {flags} -o json --endpoint {endpoint}", id("k").bucket);
        json(&run(&line.split(' ').collect::<Vec<_>>()))
    };
    assert_eq!(delete("-w local_quorum --dry-run")["matched"], 1, "n1 should lack the new key");
    assert_eq!(delete("-w all --dry-run")["matched"], 2);
    assert_eq!(delete("-w all --yes")["deleted"], 2);
    assert_eq!(delete("-w all --yes")["matched"], 0);
}
