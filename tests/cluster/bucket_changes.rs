//! Bucket changes and blind writes on real processes (I-CREATE, I-SETTINGS, I-REPLACE).
//!
//! The tests use only what release 0.5.0 has. Each fails with that release or with 0.6.0 in `QUORATE_SERVER_BINARY`.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::{FaultKind, FaultRequest, Precondition, WorkerCommand};
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::{Bucket, Error, ErrorCode, Kv as _, Level};
use serde_json::{Value, json};

use crate::linearizable::{TIMEOUT, configure_bucket, id, wait_until};
use crate::support::cpu;
use crate::support::server::{Server, pause, start_all};

pub(crate) const ONE_REGION: [&str; 3] = ["eu"; 3];

/// Starts a node for each region. Without hints, a node that has missed a write stays behind.
pub(crate) async fn start_cluster(root: &Path, regions: &[&str]) -> Vec<Server> {
    let mut servers = Server::cluster(regions.len(), root);
    for (index, (server, region)) in servers.iter_mut().zip(regions).enumerate() {
        server.set("node.name", &format!("n{index}"));
        server.set("node.region", region);
        server.set("node.hints.max_bytes", "0B");
        server.set("cluster.partitions", "32");
        server.flags.push("--enable-faults".into());
    }
    start_all(&mut servers).await;
    for server in &servers {
        server.wait_until_ready().await;
        server.wait_for_gossip().await;
    }
    servers
}

/// Sets a fault on all links of a node.
pub(crate) async fn fault(server: &Server, kind: FaultKind, ms: Option<i64>) {
    server.client().set_fault(&FaultRequest { ms, ..FaultRequest::new(kind) }).await.unwrap();
}

pub(crate) async fn heal(servers: &[Server]) {
    for server in servers {
        fault(server, FaultKind::Heal, None).await;
    }
    for server in servers {
        server.wait_until_up(servers.len()).await;
    }
}

async fn set_bucket(server: &Server, name: &str, settings: &Value, guard: &Precondition) -> Result<(), Error> {
    server.client().set_bucket(&Bucket::new(name).unwrap(), settings, guard, TIMEOUT).await.map(drop)
}

async fn create(server: &Server, name: &str) -> Result<(), Error> {
    set_bucket(server, name, &json!({"group_by": "/"}), &Precondition::default()).await
}

/// Returns as soon as the node shows the bucket.
async fn until_shown(server: &Server, name: &str) {
    let client = server.client();
    let bucket = Bucket::new(name).unwrap();
    wait_until("the node shows the bucket", async || client.bucket(&bucket, TIMEOUT).await.unwrap().configured).await;
}

async fn submit(server: &Server, request: WriteRequest, w: Level) -> Result<(), Error> {
    let options = WriteOptions { w, timeout: TIMEOUT, ..WriteOptions::default() };
    server.client().submit(request.with_options(options)).await.map(drop)
}

async fn put(server: &Server, bucket: &str, key: &str, w: Level) -> Result<(), Error> {
    submit(server, WriteRequest::put(id(bucket, key), "v"), w).await
}

pub(crate) async fn values(server: &Server, bucket: &str, key: &str) -> Vec<String> {
    let options = ReadOptions { r: Level::All, timeout: TIMEOUT, ..ReadOptions::default() };
    let read = server.client().get(id(bucket, key), options).await.unwrap();
    let values = read.siblings.into_iter().filter_map(|sibling| sibling.value);
    values.map(|value| String::from_utf8(value.bytes.to_vec()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_races_with_a_creation_is_kept() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    // The creation takes several slow round trips. Each round starts its write at a later one.
    fault(&servers[0], FaultKind::Slow, Some(25)).await;
    let mut created = 0;
    for round in 0.. {
        let bucket = format!("b{round}");
        let write = async {
            pause(Duration::from_millis(40) * round).await;
            put(&servers[1], &bucket, "k", Level::Quorum).await
        };
        let (creation, written) = tokio::join!(create(&servers[0], &bucket), write);
        if written.is_ok() {
            assert_eq!(values(&servers[0], &bucket, "k").await, ["v"], "{bucket}: {creation:?}");
            created += u32::from(creation.is_ok());
        }
        if created == 3 {
            return;
        }
        assert!(round < 50, "too few rounds succeed: {creation:?}, {written:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_through_a_node_that_lacks_the_new_bucket_is_kept() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    fault(&servers[0], FaultKind::Slow, Some(150)).await;
    for name in ["a", "b"] {
        let write = async {
            until_shown(&servers[0], name).await;
            put(&servers[2], name, "k", Level::Quorum).await
        };
        tokio::try_join!(create(&servers[0], name), write).unwrap();
        assert_eq!(values(&servers[0], name, "k").await, ["v"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creation_is_refused_while_a_region_is_cut_off() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &["eu", "eu", "eu", "us"]).await;
    fault(&servers[3], FaultKind::Cut, None).await;
    servers[0].wait_until_up(3).await;
    put(&servers[3], "orders", "k", Level::LocalQuorum).await.unwrap();
    let error = create(&servers[0], "orders").await.unwrap_err();
    assert_eq!(error.code, ErrorCode::QuorumUnavailable, "{error}");
    assert!(error.detail.contains("n3 in region \"us\""), "{error}");
    heal(&servers).await;
    assert_eq!(values(&servers[0], "orders", "k").await, ["v"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_that_ensure_one_bucket_and_write_all_succeed() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = &start_cluster(root.path(), &ONE_REGION).await;
    fault(&servers[0], FaultKind::Slow, Some(150)).await;
    for (bucket, settings) in [("a", json!({"mode": "linearizable"})), ("b", json!({"group_by": "/"}))] {
        // Three processes find the bucket on its creator and write elsewhere, where the other three then ask for it.
        let process = async |process: u32| {
            if process > 0 {
                until_shown(&servers[0], bucket).await;
                pause(Duration::from_millis(15) * process).await;
            }
            let other = &servers[1 + process as usize % 2];
            let first = if process < 3 { &servers[0] } else { other };
            first.client().ensure_bucket(Bucket::new(bucket).unwrap(), settings.clone()).await?;
            put(other, bucket, &process.to_string(), Level::Quorum).await
        };
        assert_eq!(join_all((0..6).map(process)).await, vec![Ok(()); 6], "{settings}");
        for key in 0..6 {
            assert_eq!(values(&servers[0], bucket, &key.to_string()).await, ["v"], "{settings}: {key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blind_write_through_a_node_that_missed_a_write_replaces_it() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    configure_bucket(&servers, "orders", json!({"blind_writes": "overwrite"})).await;
    let bucket = Bucket::new("orders").unwrap();
    let lagging = servers[2].client();
    let has_settings =
        async || lagging.bucket(&bucket, TIMEOUT).await.is_ok_and(|view| view.blind_writes == "overwrite");
    wait_until("the node has the settings", has_settings).await;
    for server in &servers {
        server.client().control_worker("anti-entropy", WorkerCommand::Pause).await.unwrap();
    }
    fault(&servers[2], FaultKind::Cut, None).await;
    servers[0].wait_until_up(2).await;
    for key in ["deleted", "overwritten"] {
        put(&servers[0], "orders", key, Level::Quorum).await.unwrap();
    }
    heal(&servers).await;
    submit(&servers[2], WriteRequest::delete(id("orders", "deleted")), Level::All).await.unwrap();
    submit(&servers[2], WriteRequest::put(id("orders", "overwritten"), "new"), Level::All).await.unwrap();
    assert_eq!(values(&servers[0], "orders", "deleted").await, [""; 0]);
    assert_eq!(values(&servers[0], "orders", "overwritten").await, ["new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_changes_with_the_same_etag_fails_its_precondition() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    configure_bucket(&servers, "orders", json!({})).await;
    // Each node reads the settings before the other's change arrives.
    for server in &servers[..2] {
        fault(server, FaultKind::Slow, Some(25)).await;
    }
    let etag = servers[0].client().bucket(&Bucket::new("orders").unwrap(), TIMEOUT).await.unwrap().etag;
    let guard = Precondition { matches: etag, absent: false };
    let change = async |node: usize| {
        let changed = set_bucket(&servers[node], "orders", &json!({"max_siblings": 2 + node}), &guard).await;
        changed.map_err(|error| error.code)
    };
    let results = join_all((0..2).map(change)).await;
    assert!(results.contains(&Ok(())) && results.contains(&Err(ErrorCode::PreconditionFailed)), "{results:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_overwrites_through_three_nodes_all_succeed() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    configure_bucket(&servers, "replaced", json!({"blind_writes": "overwrite"})).await;
    configure_bucket(&servers, "stored", json!({})).await;
    configure_bucket(&servers, "cached", json!({"role": "cache", "backing": "stored"})).await;
    let clients: Vec<_> = servers.iter().map(Server::client).collect();
    let options = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
    for (bucket, store) in [("replaced", "replaced"), ("cached", "stored")] {
        for round in (0..100).map(|round| round.to_string()) {
            let puts = clients.iter().map(|client| client.put(id(bucket, "k"), round.clone().into(), options.clone()));
            for result in join_all(puts).await {
                result.unwrap();
            }
            let mut values = values(&servers[0], store, "k").await;
            values.dedup();
            assert_eq!(values, [round], "{bucket}");
        }
    }
}
