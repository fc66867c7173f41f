//! The work that anti-entropy does in a large partition.

use quorate::kv::{Kv, WriteOptions};
use quorate::protocol::quorum::Level;

use super::{cluster, id, metric};
use crate::linearizable::{TIMEOUT, wait_until};
use crate::support::cpu;
use crate::support::data::{for_each_concurrent, write};
use crate::support::server::{Server, start_all};

/// Enough for several slices.
const KEYS: u64 = 45_000;

async fn put_all(server: &Server, keys: impl Iterator<Item = u64>, w: Level) {
    let client = server.client();
    let put = async |key| {
        client.put(id(key), "v".into(), WriteOptions { timeout: TIMEOUT, ..write(w) }).await.unwrap();
    };
    for_each_concurrent(keys, put).await;
}

async fn total(servers: &[Server], name: &str) -> u64 {
    metric(&servers[0], name).await + metric(&servers[1], name).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repairing_a_twentieth_of_a_partition_scans_it_once() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(2, root.path());
    for server in &mut servers {
        server.set("cluster.partitions", "1");
        server.set("node.hints.max_bytes", "0B");
        server.set("node.durability", "os");
    }
    start_all(&mut servers).await;
    put_all(&servers[0], (0..KEYS).filter(|key| key % 20 != 0), Level::All).await;
    servers[1].terminate();
    put_all(&servers[0], (0..KEYS).step_by(20), Level::One).await;
    // After a restart, no key counts as recently written.
    servers[0].terminate();
    start_all(&mut servers).await;

    let is_repaired = async || total(&servers, "quorate_repair_keys_repaired_total").await >= KEYS / 20;
    wait_until("the keys are repaired", is_repaired).await;
    for server in &servers {
        let scanned = metric(server, "quorate_repair_scanned_keys_total").await;
        // Each node may have begun an exchange before the other's had ended.
        let mut exchanges = 0;
        for initiator in &servers {
            let workers = initiator.client().workers().await.unwrap().workers;
            exchanges +=
                u64::from(workers.iter().any(|worker| worker.name == "anti-entropy" && worker.state != "idle"));
            exchanges += metric(initiator, "quorate_repair_partitions_differed_total").await;
        }
        assert!((KEYS - KEYS / 20..=exchanges * KEYS).contains(&scanned), "{scanned} in {exchanges} exchanges");
        assert!(scanned <= 2 * KEYS, "{scanned}");
    }
}
