//! A record that concurrent writes have merged far past `max_object` still reaches every replica.

use std::time::Duration;

use quorate::kv::admin::LARGEST_OBJECT;
use quorate::kv::{Kv, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};

use super::{fault, metric, named_cluster, try_metric};
use crate::linearizable::{configure_bucket, wait_until};
use crate::support::cpu;
use crate::support::data::write;
use crate::support::server::{Server, start_all};

const WRITERS: usize = 5;
/// Five of these exceed 64 MiB, the largest peer message of 0.4.0.
const VALUE_BYTES: usize = 13 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn siblings_merged_past_64_mib_reach_a_joiner() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = named_cluster(WRITERS, root.path());
    servers.iter_mut().for_each(|server| server.set("cluster.replicas_max", "6"));
    start_all(&mut servers).await;
    // With one replica more than there are nodes, the joiner must copy every key.
    let settings = serde_json::json!({ "n": WRITERS + 1, "max_value": LARGEST_OBJECT, "max_object": LARGEST_OBJECT });
    configure_bucket(&servers, "large", settings).await;
    let id = ObjectId::new(Bucket::new("large").unwrap(), Key::new("k").unwrap());
    for server in &servers {
        let has_limits = async || {
            let view = server.client().bucket(&id.bucket, Duration::from_secs(10)).await;
            view.is_ok_and(|view| view.max_value == LARGEST_OBJECT)
        };
        wait_until("the node has the bucket's limits", has_limits).await;
    }

    (1..WRITERS).for_each(|number| fault(&servers, &["cut", &format!("n{number}")]));
    for (server, byte) in servers.iter().zip(0..) {
        server.wait_until_up(1).await;
        let options = WriteOptions { timeout: Duration::from_secs(30), ..write(Level::One) };
        server.client().put(id.clone(), vec![byte; VALUE_BYTES].into(), options).await.unwrap();
    }
    fault(&servers, &["heal"]);
    for server in &servers {
        server.wait_until_up(WRITERS).await;
        // A node that is busy with these records may miss a poll.
        let is_delivered =
            async || try_metric(server, "quorate_hints_replayed_total").await >= Some(WRITERS as u64 - 1);
        wait_until("all other nodes have this node's write", is_delivered).await;
    }

    let mut joiner = Server::fresh(root.path(), "n6", &servers[0].seeds);
    joiner.set("cluster.partitions", "64");
    joiner.set("cluster.replicas_max", "6");
    joiner.start();
    joiner.wait_until_ready().await;
    let records = metric(&joiner, "quorate_transfer_objects_total").await;
    let bytes = metric(&joiner, "quorate_transfer_bytes_total").await;
    assert!(records > 0 && bytes / records > (WRITERS * VALUE_BYTES) as u64, "{bytes} bytes in {records} records");
}
