//! Caches without a source: writes, invalidation, expiry and settings.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::cache::CacheOutcome::{Hit, Miss};
use quorate::listing::ListOptions;
use quorate::options::{Lifetime, WriteOptions};
use quorate::{ErrorCode, Kv};
use serde_json::json;

use super::loader::{found, load};
use super::{TIMEOUT, configure, eventually, id, metric, put, read, two_regions, writing};
use crate::support::cpu;
use crate::support::embedded::{cluster, joiner, stop};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_write_replaces_every_copy_despite_concurrent_reads() {
    let _cpu = cpu::shared().await;
    let (nodes, key) = (cluster(4).await, id("c", "k"));
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    for round in 0..200 {
        // The load leaves no copies, so that the reads fetch new ones while the write runs.
        nodes[0].delete(key.clone(), writing()).await.unwrap();
        load(&nodes[0], "k", found("old")).await.unwrap();
        let value = round.to_string();
        tokio::join!(join_all(nodes.iter().map(|node| read(node, &key))), put(&nodes[round % 4], &key, &value));
        for node in &nodes {
            assert_eq!(read(node, &key).await, (Hit, value.clone()));
        }
    }
    assert_eq!(nodes.iter().filter_map(|node| node.local_hit(&key.bucket, b"k")).count(), 3, "one copy per owner");
    assert!(nodes.iter().all(|node| node.metrics().replica.bytes_written.get() == 0));
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_fetched_before_a_write_is_not_stored_after_it() {
    let _cpu = cpu::shared().await;
    let (nodes, key) = (cluster(2).await, id("c", "k"));
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    // Unlike a put, a load fills only the first owner.
    load(&nodes[0], "k", found("old")).await.unwrap();
    let second = nodes.iter().find(|node| node.local_hit(&key.bucket, b"k").is_none()).unwrap();
    let mut slow = Box::pin(read(second, &key));
    // One poll sends the request. Its reply is not handled until after the write.
    let early = futures_util::FutureExt::now_or_never(&mut slow);
    read(second, &key).await;
    put(second, &key, "new").await;
    if early.is_none() {
        slow.as_mut().await;
    }
    drop(slow);
    assert_eq!(read(second, &key).await.1, "new");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_delete_and_purge_invalidate_other_regions() {
    let _cpu = cpu::shared().await;
    let (nodes, key) = (two_regions().await, id("c", "k"));
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    for action in ["put", "delete", "purge"] {
        put(&nodes[2], &key, "us").await;
        for node in &nodes[2..] {
            assert_eq!(read(node, &key).await.1, "us");
        }
        match action {
            "put" => put(&nodes[0], &key, "eu").await,
            "delete" => drop(nodes[0].delete(key.clone(), writing()).await.unwrap()),
            _ => drop(nodes[0].purge_bucket(key.bucket.clone(), TIMEOUT).await.unwrap()),
        }
        for node in &nodes[2..] {
            eventually(action, async || read(node, &key).await.0 == Miss).await;
        }
    }
    eventually("memory is freed", async || metric(&nodes[2].metrics().text(), "cache_bytes") == 0).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_and_node_failures_cause_misses_but_no_errors() {
    let _cpu = cpu::shared().await;
    let mut nodes = cluster(3).await;
    configure(&nodes[0], "c", json!({"role": "cache", "n": 1})).await.unwrap();
    let keys: Vec<_> = (0..40).map(|key| id("c", &key.to_string())).collect();
    join_all(keys.iter().map(|key| put(&nodes[0], key, "v"))).await;
    let first = nodes[0].clone();
    let hits = async || join_all(keys.iter().map(|key| read(&first, key))).await.iter().filter(|r| r.0 == Hit).count();
    assert_eq!(hits().await, keys.len());
    nodes.push(joiner("n4", &nodes).await);
    eventually("the new node owns keys", async || hits().await < keys.len()).await;
    for node in nodes.drain(1..) {
        node.crash().await;
    }
    let puts =
        keys.iter().map(|key| first.put(key.clone(), "v".into(), WriteOptions { w: quorate::Level::Any, ..writing() }));
    futures_util::future::try_join_all(puts).await.unwrap();
    assert!((1..keys.len()).contains(&hits().await));
    stop(nodes).await;
}

#[tokio::test]
async fn entries_expire_and_unsupported_requests_are_rejected() {
    let _cpu = cpu::shared().await;
    let (nodes, key) = (cluster(1).await, id("c", "k"));
    let node = &nodes[0];
    configure(node, "c", json!({"role": "cache"})).await.unwrap();
    let put_with = |options| node.put(key.clone(), "v".into(), options);
    put_with(WriteOptions { ttl: Lifetime::For(Duration::from_millis(20)), ..writing() }).await.unwrap();
    eventually("the entry expires", async || read(node, &key).await.0 == Miss).await;
    for options in [WriteOptions { ttl: Lifetime::Forever, ..writing() }, WriteOptions { durable: 1, ..writing() }] {
        assert_eq!(put_with(options).await.unwrap_err().code, ErrorCode::BadParameter);
    }
    assert_eq!(node.list(key.bucket, ListOptions::default()).await.unwrap_err().code, ErrorCode::BadParameter);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_through_all_nodes_are_linearizable() {
    // The order holds only while no node stalls.
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(4).await;
    configure(&nodes[0], "c", json!({"role": "cache", "ttl": "1h"})).await.unwrap();
    crate::support::embedded::wait_for_one_layout(&nodes).await;

    let caches: Vec<_> = nodes.iter().map(|node| node.open_bucket("c").unwrap().timeout(super::TIMEOUT)).collect();
    for cache in &caches {
        cache.put("settings", "have arrived").await.unwrap();
    }
    crate::support::cache_order::check_rounds(&caches, 1, 100, tokio::time::sleep).await;
    stop(nodes).await;
}

#[tokio::test]
async fn invalid_settings_are_rejected_with_their_cause() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    put(&nodes[0], &id("s", "k"), "v").await;
    configure(&nodes[0], "c", json!({"role": "cache", "backing": "s"})).await.unwrap();
    put(&nodes[0], &id("used", "k"), "v").await;
    for (bucket, mut settings, cause) in [
        ("used", json!({}), "has stored data"),
        ("s", json!({}), "backing bucket of c"),
        ("c", json!({}), "cannot change the backing bucket"),
        ("x", json!({"backing": "c"}), "c is not"),
        ("x", json!({"backing": "x"}), "x is not"),
        ("x", json!({"backing": "misspelt"}), "misspelt has no settings, and no data"),
        ("x", json!({"backing": "s", "origin": "http://127.0.0.1/{key}"}), "one source"),
        ("x", json!({"ttl": "never"}), "ttl cannot be never"),
        ("x", json!({"ttl_jitter": 51}), "0 to 50"),
        ("x", json!({"origin_timeout": "0s"}), "1ms to 30s"),
        ("x", json!({"stale_if_error": "soon"}), "stale_if_error must be"),
    ] {
        settings["role"] = "cache".into();
        let error = configure(&nodes[0], bucket, settings).await.unwrap_err();
        assert!(error.code == ErrorCode::BadParameter && error.detail.contains(cause), "{cause}: {error}");
    }
    assert_eq!(nodes[0].buckets().unwrap().buckets.len(), 1);
    stop(nodes).await;
}
