//! Read-through with a Rust loader.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::cache::{CacheOutcome, OnMiss};
use quorate::options::ReadOptions;
use quorate::{BucketHandle, Bytes, HandleError, Kv, Node};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{TIMEOUT, configure, eventually, id, put, read, reading, two_regions, writing};
use crate::support::cpu;
use crate::support::embedded::{cluster, stop, wait_for_one_layout};

type Loaded = Result<Option<Bytes>, &'static str>;
type Returned = Result<String, HandleError>;

/// Loads through a handle of its own, so that callers share nothing but the cluster.
pub(super) async fn load(
    kv: &(impl Kv + Clone + 'static),
    key: &str,
    loader: impl Future<Output = Loaded>,
) -> Returned {
    let value = BucketHandle::new(kv.clone(), "c")?.timeout(TIMEOUT).get_or_load(key, loader).await?;
    Ok(value.map_or("-".into(), |bytes| String::from_utf8(bytes.into()).unwrap()))
}

pub(super) async fn found(value: &'static str) -> Loaded {
    Ok(Some(value.into()))
}

/// Starts a loader that returns what it is sent, and panics if the sender is dropped.
async fn start_loader(node: &Node, key: &str) -> (oneshot::Sender<Loaded>, JoinHandle<Returned>) {
    let ((started, has_started), (finish, result)) = (oneshot::channel(), oneshot::channel());
    let (node, key) = (node.clone(), key.to_owned());
    let loader = async move {
        started.send(()).unwrap();
        result.await.expect("the test makes this loader panic")
    };
    let task = tokio::spawn(async move { load(&node, &key, loader).await });
    has_started.await.unwrap();
    (finish, task)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loader_slower_than_its_lease_runs_once_per_region() {
    let _cpu = cpu::shared().await;
    let (nodes, loads) = (two_regions().await, AtomicUsize::new(0));
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    let loader = async || {
        loads.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(4)).await;
        found("v").await
    };
    for result in join_all((0..200).map(|caller| load(&nodes[caller % 4], "k", loader()))).await {
        assert_eq!(result.unwrap(), "v");
    }
    assert_eq!(loads.into_inner(), 2);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_that_began_before_an_invalidation_does_not_fill() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3).await;
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    for (node, expected) in nodes.iter().flat_map(|node| [(node, "new"), (node, "-")]) {
        let key = id("c", "k");
        node.delete(key.clone(), writing()).await.unwrap();
        let (finish, task) = start_loader(node, "k").await;
        match expected {
            "-" => drop(nodes[0].delete(key.clone(), writing()).await.unwrap()),
            value => put(&nodes[0], &key, value).await,
        }
        finish.send(found("old").await).unwrap();
        assert_eq!(task.await.unwrap().unwrap(), "old");
        for reader in &nodes {
            assert_eq!(read(reader, &key).await.1, expected);
        }
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_caller_takes_over_from_a_failed_cancelled_panicking_or_vanished_loader() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3).await;
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    for outcome in ["fails", "is cancelled", "panics"] {
        let (finish, task) = start_loader(&nodes[0], outcome).await;
        let end = async {
            match outcome {
                "fails" => finish.send(Err("down")).unwrap(),
                "is cancelled" => task.abort(),
                _ => drop(finish),
            }
            assert!(!matches!(task.await, Ok(Ok(_))));
        };
        let (results, ()) = tokio::join!(join_all(nodes.iter().map(|node| load(node, outcome, found("next")))), end);
        assert!(results.into_iter().all(|result| result.unwrap() == "next"), "{outcome}");
    }
    assert!(
        nodes[0]
            .get(id("c", "k"), ReadOptions { on_miss: OnMiss::Lease, ..reading() })
            .await
            .unwrap()
            .cache
            .unwrap()
            .lease
            .is_some()
    );
    assert_eq!(load(&nodes[1], "k", found("next")).await.unwrap(), "next");
    stop(nodes).await;
}

#[tokio::test]
async fn stale_value_covers_a_reload_and_its_failure() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let node = &nodes[0];
    configure(node, "c", json!({"role": "cache", "ttl": "1ms", "stale_while_revalidate": "1h"})).await.unwrap();
    load(node, "k", found("old")).await.unwrap();
    eventually("the entry expires", async || read(node, &id("c", "k")).await.0 == CacheOutcome::Miss).await;
    let (finish, task) = start_loader(node, "k").await;
    assert_eq!(load(node, "k", found("unused")).await.unwrap(), "old");
    finish.send(Err("down")).unwrap();
    assert_eq!(task.await.unwrap().unwrap(), "old");
    eventually("a reload succeeds", async || load(node, "k", found("new")).await.unwrap() == "new").await;
    stop(nodes).await;
}

#[tokio::test]
async fn absence_is_cached_and_lifetimes_are_jittered() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let node = &nodes[0];
    configure(node, "c", json!({"role": "cache", "ttl": "100h", "negative_ttl": "1h"})).await.unwrap();
    load(node, "absent", async { Ok(None) }).await.unwrap();
    assert_eq!(load(node, "absent", found("unused")).await.unwrap(), "-");
    let mut hours = BTreeSet::new();
    for key in (0..50).map(|key| key.to_string()) {
        load(node, &key, found("v")).await.unwrap();
        let value = node.get(id("c", &key), reading()).await.unwrap().siblings.remove(0);
        hours.insert((value.expires_at.unwrap().0 - value.written_at.0) / 3_600_000);
    }
    assert!(hours.len() > 3 && hours.iter().all(|hours| (90..=100).contains(hours)), "{hours:?}");
    stop(nodes).await;
}

#[tokio::test]
async fn slow_load_into_a_store_keeps_a_write_or_delete_made_meanwhile() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    configure(&nodes[0], "c", json!({"mode": "lww"})).await.unwrap();
    let bucket = nodes[0].open_bucket("c").unwrap().timeout(TIMEOUT);
    for (key, expected) in [("written", Some("new")), ("deleted", None)] {
        let overtaken = async {
            bucket.put(key, "new").await.unwrap();
            if expected.is_none() {
                bucket.delete(key).await.unwrap();
            }
            found("old").await
        };
        load(&nodes[0], key, overtaken).await.unwrap();
        assert_eq!(bucket.get(key).await.unwrap(), expected.map(Into::into));
    }
    stop(nodes).await;
}

/// Starts three nodes with the cache `c` over the store `s`.
async fn backed_cluster(negative_ttl: &str) -> Vec<Node> {
    let nodes = cluster(3).await;
    configure(&nodes[0], "s", json!({"ttl": "24h"})).await.unwrap();
    configure(&nodes[0], "c", json!({"role": "cache", "backing": "s", "negative_ttl": negative_ttl})).await.unwrap();
    wait_for_one_layout(&nodes).await;
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backed_cache_loads_what_its_store_lacks_until_a_write() {
    let _cpu = cpu::shared().await;
    let nodes = backed_cluster("1h").await;
    put(&nodes[0], &id("s", "stored"), "stored").await;
    assert_eq!(load(&nodes[1], "stored", found("unused")).await.unwrap(), "stored");

    for (key, node) in ["a", "b", "c"].into_iter().zip(&nodes) {
        // Every owner has a copy of the store's "not found", which the fill must replace.
        for reader in &nodes {
            assert_eq!(read(reader, &id("c", key)).await.1, "-");
        }
        // A stall makes entries suspect, and a suspect fill is dropped.
        let is_cached = async || {
            assert_eq!(load(node, key, found("loaded")).await.unwrap(), "loaded");
            join_all(nodes.iter().map(async |reader| read(reader, &id("c", key)).await.1)).await == ["loaded"; 3]
        };
        eventually("the loaded value is cached", is_cached).await;
        assert!(node.get(id("s", key), reading()).await.unwrap().siblings.is_empty());
    }

    put(&nodes[0], &id("s", "a"), "direct").await;
    put(&nodes[0], &id("c", "b"), "through").await;
    nodes[0].delete(id("c", "c"), writing()).await.unwrap();
    for node in &nodes {
        for (key, expected) in [("a", "direct"), ("b", "through"), ("c", "again")] {
            assert_eq!(load(node, key, found("again")).await.unwrap(), expected);
        }
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_that_began_before_a_write_to_the_store_does_not_fill() {
    let _cpu = cpu::shared().await;
    let nodes = backed_cluster("1h").await;
    for (index, node) in nodes.iter().enumerate() {
        for expected in ["new", "-"] {
            let key = format!("{index}{expected}");
            let (finish, task) = start_loader(node, &key).await;
            put(&nodes[0], &id("s", &key), "new").await;
            if expected == "-" {
                nodes[0].delete(id("c", &key), writing()).await.unwrap();
            }
            // A plain read does not wait for the loader.
            assert_eq!(read(node, &id("c", &key)).await.1, expected);

            finish.send(found("old").await).unwrap();
            assert_eq!(task.await.unwrap().unwrap(), "old");
            for reader in &nodes {
                assert_eq!(read(reader, &id("c", &key)).await.1, expected);
            }
        }
    }
    stop(nodes).await;
}
