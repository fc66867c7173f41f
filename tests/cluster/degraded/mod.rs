//! One slow node among real processes (I-DEGRADED), with the default timeouts and clients that never retry.

mod load;
mod overload;
mod progress;

use std::path::Path;

use quorate::kv::admin::Status;
use serde_json::json;

use crate::linearizable::{configure_bucket, wait_until};
use crate::support::faults::check_strace;
use crate::support::server::{Server, start_all};
use crate::support::skip::skip;
use load::Kind;

const COUNTERS: &str = "counters";
const REGISTERS: &str = "registers";
const CACHE: &str = "cache";

/// Returns whether flushes can be delayed here. If not, marks the test as skipped.
fn can_delay_flushes() -> bool {
    check_strace().inspect_err(|error| skip(&error.to_string())).is_ok()
}

fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Starts a cluster with a bucket of each kind, and waits until every node serves every kind of request.
async fn start_cluster(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(size, root);
    for (node, server) in servers.iter_mut().enumerate() {
        server.set("node.name", &node_name(node));
        server.set("cluster.partitions", "32");
    }
    start_all(&mut servers).await;
    configure_bucket(&servers, COUNTERS, json!({"mode": "counter"})).await;
    configure_bucket(&servers, REGISTERS, json!({"mode": "linearizable"})).await;
    configure_bucket(&servers, CACHE, json!({"role": "cache", "ttl": "1h"})).await;
    for server in &servers {
        let client = server.client();
        for kind in Kind::ALL {
            wait_until("every kind of request succeeds", async || kind.send(&client).await.is_ok()).await;
        }
    }
    wait_until_healthy(&servers).await;
    servers
}

/// Waits until every node is ready, sees all members up and calls none degraded.
async fn wait_until_healthy(servers: &[Server]) {
    for server in servers {
        server.wait_until_up(servers.len()).await;
        server.wait_for("no member is degraded", |status| degradation_warnings(status).is_empty()).await;
        server.wait_until_ready().await;
    }
}

fn degradation_warnings(status: &Status) -> Vec<String> {
    let warnings = status.attention.iter().filter(|warning| warning.code == "member_degraded");
    warnings.map(|warning| warning.text.clone()).collect()
}
