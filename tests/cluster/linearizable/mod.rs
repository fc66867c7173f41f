//! Linearizable buckets on real processes: a counter while a node fails, and a restored snapshot.

mod counter;
mod histories;
mod snapshot;

use std::path::Path;
use std::time::Duration;

use quorate::kv::admin::Precondition;
use quorate::kv::{ReadAnswer, ReadOptions, WriteAnswer, WriteOptions};
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::server::{Server, pause, start_all};

const BUCKET: &str = "strict";
const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// Request timeout that a busy machine does not reach.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn id(bucket: &str, key: &str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.to_owned()).unwrap())
}

fn read_options() -> ReadOptions {
    ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() }
}

fn write_options() -> WriteOptions {
    WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() }
}

fn parse(bytes: &[u8]) -> i64 {
    str::from_utf8(bytes).unwrap().parse().unwrap()
}

fn number(read: &ReadAnswer) -> Option<i64> {
    assert!(read.siblings.len() <= 1, "{read:?}");
    Some(parse(&read.siblings.first()?.value.as_ref()?.bytes))
}

/// Returns the result of an increment.
fn sum(written: &WriteAnswer) -> i64 {
    parse(&written.siblings.as_ref().unwrap()[0].value.as_ref().unwrap().bytes)
}

/// Starts three nodes with the linearizable bucket [`BUCKET`].
async fn start_cluster(root: &Path, settings: &[(&str, &str)]) -> Vec<Server> {
    let mut servers = Server::cluster(3, root);
    for (server, name) in servers.iter_mut().zip(NAMES) {
        server.set("node.name", name);
        server.set("cluster.partitions", "32");
        settings.iter().for_each(|(key, value)| server.set(key, value));
    }
    start_all(&mut servers).await;
    create_bucket(&servers, BUCKET, "linearizable").await;
    servers
}

pub(crate) async fn create_bucket(servers: &[Server], name: &str, mode: &str) {
    configure_bucket(servers, name, serde_json::json!({ "mode": mode })).await;
}

/// Creates a bucket, and waits until every node has only the layout that contains it.
pub(crate) async fn configure_bucket(servers: &[Server], name: &str, settings: serde_json::Value) {
    let (client, bucket) = (servers[0].client(), Bucket::new(name).unwrap());
    client.set_bucket(&bucket, &settings, &Precondition::default(), TIMEOUT).await.unwrap();
    wait_for_layout(servers, client.layout().await.unwrap().head.unwrap().version).await;
}

/// Waits until every node has a single live layout of at least this version.
async fn wait_for_layout(servers: &[Server], version: u64) {
    for server in servers {
        let client = server.client();
        let is_settled =
            async || client.layout().await.is_ok_and(|view| view.live.len() == 1 && view.reads_in >= version);
        wait_until("the layout change is complete", is_settled).await;
    }
}

pub(crate) async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            pause(POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::time::timeout(Duration::from_secs(120), waiting).await;
    outcome.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}
