//! Caches in front of a store bucket.

use std::time::Duration;

use quorate::kv::admin::Precondition;
use quorate::kv::cache::CacheOutcome::{Hit, Loaded, Stale};
use quorate::options::{Lifetime, ReadOptions, WriteOptions};
use quorate::{Kv, Level, NearCache, Session};
use serde_json::json;

use super::{TIMEOUT, configure, eventually, id, put, read, reading, two_regions, writing};
use crate::support::cpu;
use crate::support::embedded::{cluster, stop, wait_for_one_layout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn region_without_replicas_caches_and_writes_through() {
    let _cpu = cpu::shared().await;
    let mut nodes = two_regions().await;
    let (eu, us) = (nodes[0].clone(), nodes[2].clone());
    configure(&eu, "s", json!({"regions": {"us": 0}, "r": "local_quorum"})).await.unwrap();
    configure(&eu, "c", json!({"role": "cache", "backing": "s"})).await.unwrap();
    // Entries are loaded again when the store's replicas have moved.
    wait_for_one_layout(&nodes).await;
    let (stored, cached, brief) = (id("s", "k"), id("c", "k"), id("brief", "k"));
    for value in ["one", "two"] {
        us.put(cached.clone(), value.into(), WriteOptions { w: Level::LocalQuorum, ..writing() }).await.unwrap();
        assert_eq!(read(&us, &cached).await, (Loaded, value.into()));
        assert_eq!(read(&nodes[3], &cached).await, (Hit, value.into()));
    }
    let context = Some(eu.get(stored.clone(), reading()).await.unwrap().context);
    eu.put(stored, "direct".into(), WriteOptions { context, ..writing() }).await.unwrap();
    eventually("a direct write invalidates", async || read(&us, &cached).await.1 == "direct").await;

    let settings = json!({"role": "cache", "backing": "s", "ttl": "1ms", "stale_if_error": "1h"});
    configure(&eu, "brief", settings).await.unwrap();
    read(&us, &brief).await;
    for node in nodes.drain(..2) {
        node.crash().await;
    }
    eventually("the stale value is served", async || read(&us, &brief).await == (Stale, "direct".into())).await;
    assert!(us.put(cached, "lost".into(), WriteOptions::default()).await.is_err());
    stop(nodes).await;
}

#[tokio::test]
async fn cache_follows_siblings_sessions_purges_and_expiry_of_its_store() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let (node, stored, cached) = (&nodes[0], id("s", "k"), id("c", "k"));
    configure(node, "s", json!({})).await.unwrap();
    configure(node, "c", json!({"role": "cache", "backing": "s"})).await.unwrap();
    put(node, &stored, "a").await;
    put(node, &stored, "b").await;
    let both = node.get(cached.clone(), reading()).await.unwrap();
    assert_eq!(both.siblings.len(), 2);

    let session = Session::new(node.clone());
    session.put(cached.clone(), "ab".into(), WriteOptions { context: Some(both.context), ..writing() }).await.unwrap();
    assert_eq!(read(&session, &cached).await, (Loaded, "ab".into()));
    assert_eq!(read(&session, &cached).await, (Hit, "ab".into()));
    let earlier_version = ReadOptions { floor: Some(both.floor), ..reading() };
    let newer = node.get(cached.clone(), earlier_version).await.unwrap();
    assert_eq!(newer.cache.unwrap().outcome, Hit);

    node.purge_bucket(cached.bucket.clone(), TIMEOUT).await.unwrap();
    assert_eq!(read(node, &cached).await, (Loaded, "ab".into()));
    node.purge_bucket(stored.bucket.clone(), TIMEOUT).await.unwrap();
    assert_eq!(read(node, &cached).await, (Loaded, "-".into()));

    let ttl = Lifetime::For(Duration::from_millis(200));
    node.put(stored, "brief".into(), WriteOptions { ttl, ..writing() }).await.unwrap();
    eventually("the copy expires with the value", async || read(node, &cached).await.1 == "-").await;
    stop(nodes).await;
}

#[tokio::test]
async fn near_cache_keeps_working_when_its_bucket_is_recreated_with_a_store() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    configure(&nodes[0], "c", json!({"role": "cache"})).await.unwrap();
    let near = NearCache::new(nodes[0].clone(), 1 << 20, Duration::ZERO).open_bucket("c").unwrap().timeout(TIMEOUT);
    for key in ["get", "put", "delete"] {
        near.put(key, "old").await.unwrap();
    }
    nodes[0].delete_bucket(id("c", "k").bucket, Precondition::default(), TIMEOUT).await.unwrap();
    configure(&nodes[0], "s", json!({})).await.unwrap();
    configure(&nodes[0], "c", json!({"role": "cache", "backing": "s"})).await.unwrap();
    assert_eq!(near.get("get").await.unwrap(), None);
    near.put("put", "new").await.unwrap();
    near.delete("delete").await.unwrap();
    stop(nodes).await;
}
