//! A remote client repeats a range delete whose tombstones reached too few replicas.

use quorate::kv::Kv;
use quorate::kv::admin::WorkerCommand;
use quorate::quorum::Level;

use super::data::{MissedWrites, control_anti_entropy, copies};
use crate::linearizable::TIMEOUT;
use crate::membership::cluster::{Cluster, run};
use crate::support::cpu;
use crate::support::data::{id, write};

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
