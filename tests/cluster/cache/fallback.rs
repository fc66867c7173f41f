//! `get_or_load` returns the loader's value whatever goes wrong in the cache, and reports the problem.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate::errors::CacheProblemKind::{self, NotStored, ReadFailed, SettingsLost, SlowLoad, Undecodable};
use quorate::kv::admin::Precondition;
use quorate::kv::cache::{CacheOutcome, LeaseUpdate, OnMiss};
use quorate::kv::{KvWrapper, ReadAnswer};
use quorate::options::ReadOptions;
use quorate::platform::env::BoxFuture;
use quorate::{BucketHandle, Bytes, Error, ErrorCode, Kv, NearCache, Node, ObjectId};
use serde_json::json;
use tokio::sync::oneshot;

use super::{TIMEOUT, configure, eventually, id, put, read, reading};
use crate::support::cpu;
use crate::support::embedded::{cluster, stop, wait_for_one_layout};

/// The kinds of the problems that a handle has reported.
#[derive(Clone, Default)]
struct Problems(Arc<Mutex<Vec<CacheProblemKind>>>);

impl Problems {
    fn of(bucket: &BucketHandle) -> (BucketHandle, Self) {
        let problems = Self::default();
        let kinds = Arc::clone(&problems.0);
        (bucket.on_cache_problem(move |problem| kinds.lock().unwrap().push(problem.kind)), problems)
    }

    /// Returns the kinds since the last call, without repetitions.
    fn take(&self) -> Vec<CacheProblemKind> {
        let mut kinds = std::mem::take(&mut *self.0.lock().unwrap());
        kinds.dedup();
        kinds
    }
}

async fn found<T>(value: T) -> Result<Option<T>, &'static str> {
    Ok(Some(value))
}

async fn load(bucket: &BucketHandle, key: &str, value: &'static str) -> Bytes {
    bucket.get_or_load(key, found(value.into())).await.unwrap().unwrap()
}

/// Makes 20 concurrent calls, and returns the number of loads.
async fn count_loads(bucket: &BucketHandle, key: &str, value: &Bytes) -> usize {
    let loads = AtomicUsize::new(0);
    let loader = async || {
        loads.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(20)).await;
        found(value.clone()).await
    };
    for result in join_all((0..20).map(|_| bucket.get_or_load(key, loader()))).await {
        assert!(result.unwrap().as_ref() == Some(value));
    }
    loads.into_inner()
}

/// A link to a node that counts reads, and can let them time out.
struct Link {
    node: Node,
    hangs: AtomicBool,
    reads: AtomicUsize,
}

impl Link {
    fn to(node: &Node) -> Arc<Self> {
        Arc::new(Self { node: node.clone(), hangs: false.into(), reads: 0.into() })
    }
}

impl KvWrapper for Link {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.node
    }

    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            self.reads.fetch_add(1, SeqCst);
            if self.hangs.load(SeqCst) {
                tokio::time::sleep(Duration::from_millis(150)).await;
                return Err(Error::refused(ErrorCode::Unreachable, "no response"));
            }
            self.node.get(id, options).await
        })
    }
}

async fn node_with_cache(settings: serde_json::Value) -> Node {
    let node = cluster(1).await.remove(0);
    if let Some(backing) = settings["backing"].as_str() {
        configure(&node, backing, json!({})).await.unwrap();
    }
    configure(&node, "c", settings).await.unwrap();
    node
}

#[tokio::test]
async fn value_that_does_not_decode_is_replaced_in_a_cache_and_kept_in_a_store() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache"})).await;
    configure(&node, "s", json!({})).await.unwrap();
    configure(&node, "backed", json!({"role": "cache", "backing": "s"})).await.unwrap();
    configure(&node, "atomic", json!({"mode": "linearizable"})).await.unwrap();
    for (name, stored) in [("c", "7"), ("backed", "old"), ("plain", "old"), ("atomic", "old")] {
        let (bucket, problems) = Problems::of(&node.open_bucket(name).unwrap().timeout(TIMEOUT));
        bucket.put("k", "old").await.unwrap();
        assert_eq!(bucket.json::<u32>().get_or_load("k", found(7)).await.unwrap(), Some(7), "{name}");
        assert_eq!(problems.take(), [Undecodable], "{name}");
        assert_eq!(bucket.get("k").await.unwrap().unwrap(), stored, "{name}");
    }
    stop(vec![node]).await;
}

#[tokio::test]
async fn value_or_key_that_cannot_be_cached_is_loaded_at_most_twice_for_concurrent_callers() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache"})).await;
    let large = Bytes::from(vec![0; 1_100_000]);
    let (store, problems) = Problems::of(&node.open_bucket("plain").unwrap().timeout(TIMEOUT));
    count_loads(&store, "k", &large).await;
    assert_eq!(problems.take(), [NotStored]);

    let (bucket, problems) = Problems::of(&node.open_bucket("c").unwrap().timeout(TIMEOUT));
    assert!(count_loads(&bucket, "k", &large).await <= 2);
    assert_eq!(problems.take(), [NotStored]);

    // JSON has no such object keys.
    let unencodable = BTreeMap::from([((1, 2), 3)]);
    let maps = bucket.json::<BTreeMap<(u8, u8), u8>>();
    assert_eq!(maps.get_or_load("map", found(unencodable.clone())).await.unwrap(), Some(unencodable));
    assert_eq!(problems.take(), [NotStored]);
    assert_eq!(load(&bucket, &"k".repeat(2000), "direct").await, "direct");
    assert_eq!(problems.take(), [ReadFailed]);
    stop(vec![node]).await;
}

/// Checks that callers share a load once the cluster hangs, and that later ones do not wait for it.
async fn check_hang(bucket: &BucketHandle) {
    let (bucket, problems) = Problems::of(bucket);
    let value = Bytes::from("direct");
    count_loads(&bucket, "first", &value).await;
    assert_eq!(load(&bucket, "other", "direct").now_or_never(), Some(value.clone()));
    assert_eq!(count_loads(&bucket, "k", &value).await, 1);
    assert_eq!(problems.take(), [ReadFailed]);
}

#[tokio::test]
async fn callers_bypass_a_cluster_that_hangs_until_it_responds() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache"})).await;
    let link = Link::to(&node);
    let bucket = NearCache::new(Arc::clone(&link), 1 << 20, Duration::MAX).open_bucket("c").unwrap().timeout(TIMEOUT);
    link.hangs.store(true, SeqCst);
    check_hang(&bucket).await;

    let (finish, finished) = oneshot::channel();
    let mut slow = Box::pin(bucket.get_or_load("k", finished));
    assert!((&mut slow).now_or_never().is_none());
    bucket.delete("k").await.unwrap();
    assert_eq!(load(&bucket, "k", "new").now_or_never().unwrap(), "new", "a load from before a write is not shared");
    finish.send(Some("old".into())).unwrap();
    assert_eq!(slow.await.unwrap().unwrap(), "old");

    put(&node, &id("c", "k"), "cached").await;
    link.hangs.store(false, SeqCst);
    eventually("the cache is used again", async || load(&bucket, "k", "direct").await == "cached").await;
    stop(vec![node]).await;
}

#[cfg(feature = "client")]
#[tokio::test]
async fn client_bypasses_a_node_that_never_responds() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let client = quorate::Client::connect([format!("http://{}", silent.local_addr().unwrap())]).unwrap();
    check_hang(&client.open_bucket("c").unwrap().timeout(Duration::from_millis(200))).await;
}

#[tokio::test]
async fn caller_that_stops_waiting_does_not_use_a_load_from_before_its_call() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache"})).await;
    let (bucket, problems) = Problems::of(&node.open_bucket("c").unwrap());
    let (started, has_started) = oneshot::channel();
    let (finish, finished) = oneshot::channel();
    let slow = bucket.get_or_load("k", async {
        started.send(()).unwrap();
        finished.await
    });
    let impatient = async {
        has_started.await.unwrap();
        assert_eq!(load(&bucket.timeout(Duration::from_millis(30)), "k", "new").await, "new");
        finish.send(Some("old".into())).unwrap();
    };
    assert_eq!(tokio::join!(slow, impatient).0.unwrap().unwrap(), "old");
    assert_eq!(problems.take(), [SlowLoad]);
    stop(vec![node]).await;
}

#[tokio::test]
async fn released_lease_does_not_pass_to_a_waiter_that_may_have_left() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache"})).await;
    let acquire = || node.get(id("c", "k"), ReadOptions { on_miss: OnMiss::Lease, ..reading() });
    let lease = acquire().await.unwrap().cache.unwrap().lease.unwrap();
    // As when a client has disconnected, the request goes on although its response will not be read.
    let mut departed = acquire();
    assert!((&mut departed).now_or_never().is_none());
    node.update_lease(id("c", "k"), lease, LeaseUpdate::Release).await.unwrap();
    let status = departed.await.unwrap().cache.unwrap();
    assert_eq!((status.outcome, status.lease), (CacheOutcome::Pending, None));
    assert!(acquire().await.unwrap().cache.unwrap().lease.is_some());
    stop(vec![node]).await;
}

/// Deletes the cache, which leaves its name as it is in a new cluster.
async fn lose_cache(node: &Node) {
    node.delete_bucket(id("c", "k").bucket, Precondition::default(), TIMEOUT).await.unwrap();
    assert!(!has_cache(node));
}

fn has_cache(node: &Node) -> bool {
    node.bucket_details(&id("c", "k").bucket)
        .ok()
        .and_then(|details| details.cache)
        .is_some_and(|view| view.ttl_jitter == 7)
}

#[cfg(all(feature = "http", feature = "client"))]
#[tokio::test]
async fn handle_restores_its_cache_instead_of_writing_to_a_store() {
    let _cpu = cpu::shared().await;
    let node = Node::builder().peer_listen("127.0.0.1:0").client_listen("127.0.0.1:0").start().await.unwrap();
    node.wait_until_ready().await.unwrap();
    let client = quorate::Client::connect([format!("http://{}", node.client_addr().unwrap())]).unwrap();
    for bucket in [node.open_bucket("c"), client.open_bucket("c")] {
        let (bucket, problems) = Problems::of(&bucket.unwrap().timeout(TIMEOUT));
        bucket.ensure(json!({"role": "cache"})).await.unwrap();
        bucket.ensure(json!({"ttl_jitter": 7})).await.unwrap();
        bucket.put("k", "first").await.unwrap();

        // A value in the store bucket would keep the cache from being created.
        lose_cache(&node).await;
        bucket.put("k", "second").await.unwrap();
        assert!(has_cache(&node));
        assert_eq!(read(&node, &id("c", "k")).await.1, "second");
        assert_eq!(problems.take(), [SettingsLost]);

        lose_cache(&node).await;
        assert_eq!(load(&bucket, "k", "direct").await, "direct");
        eventually("the cache is restored", async || has_cache(&node)).await;
        assert_eq!(problems.take(), [SettingsLost]);
    }
    stop(vec![node]).await;
}

#[tokio::test]
async fn handle_restores_its_cache_when_the_store_refuses_reads() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let link = Link::to(&nodes[0]);
    let bucket = BucketHandle::new(Arc::clone(&link), "c").unwrap();
    bucket.ensure(json!({"role": "cache", "ttl_jitter": 7})).await.unwrap();
    lose_cache(&nodes[0]).await;
    link.hangs.store(true, SeqCst);
    assert_eq!(load(&bucket, "k", "direct").await, "direct");
    eventually("the cache is restored", async || has_cache(&nodes[0])).await;
    stop(nodes).await;
}

#[tokio::test]
async fn near_cache_answers_for_an_absent_key_as_long_as_the_cache_does() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache", "negative_ttl": "5m"})).await;
    configure(&node, "brief", json!({"role": "cache", "negative_ttl": "200ms"})).await.unwrap();
    let link = Link::to(&node);
    let near = NearCache::new(Arc::clone(&link), 1 << 20, Duration::MAX);
    let load_nothing = async |bucket: &BucketHandle| bucket.get_or_load("k", async { Ok::<_, &str>(None) }).await;

    let bucket = near.open_bucket("c").unwrap().timeout(TIMEOUT);
    for _ in 0..100 {
        assert_eq!(load_nothing(&bucket).await.unwrap(), None);
    }
    assert_eq!(link.reads.load(SeqCst), 3, "a fetch, the lease, and a read that finds the absence cached");
    bucket.delete("k").await.unwrap();
    assert_eq!(bucket.get("k").await.unwrap(), None);
    assert_eq!(load(&bucket, "k", "new").await, "new", "a miss is not an absence");

    let brief = near.open_bucket("brief").unwrap().timeout(TIMEOUT);
    for _ in 0..3 {
        load_nothing(&brief).await.unwrap();
    }
    eventually("the absence expires", async || brief.get_or_load("k", found("v".into())).await.unwrap().is_some())
        .await;
    stop(vec![node]).await;
}

#[tokio::test]
async fn key_of_a_new_cache_is_not_loaded_again_when_the_layout_completes() {
    let _cpu = cpu::shared().await;
    let node = node_with_cache(json!({"role": "cache", "backing": "s", "negative_ttl": "5m"})).await;
    assert_eq!(read(&node, &id("c", "k")).await.0, CacheOutcome::Loaded);
    let nodes = vec![node];
    wait_for_one_layout(&nodes).await;
    assert_eq!(read(&nodes[0], &id("c", "k")).await.0, CacheOutcome::Hit);
    stop(nodes).await;
}

/// Compiles only while generic callers need no `Send` bound on the item, as in the releases.
#[expect(dead_code, reason = "only its type matters")]
fn load_is_send_for_any_item<T: serde::Serialize + serde::de::DeserializeOwned>(
    handle: &quorate::BucketHandle<quorate::kv::Json<T>>,
) -> impl Future + Send {
    handle.get_or_load("k", async { Ok::<Option<T>, std::io::Error>(None) })
}
