//! An embedded node does not surprise the program around it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate::options::ReadOptions;
use quorate::{Bucket, HandleError, Key, Kv, Level, NearCache, Node, ObjectId};
use serde_json::json;

async fn start() -> Node {
    let node = Node::builder().peer_listen("127.0.0.1:0").start().await.unwrap();
    node.wait_until_ready().await.unwrap();
    node
}

#[tokio::test]
async fn json_keeps_every_number() {
    let node = start().await;
    let bucket = node.open_bucket("numbers").unwrap().json::<Vec<f64>>();
    let numbers: Vec<f64> = (1..=300).map(|n| f64::from(n).sqrt() / 7.0).collect();

    bucket.put("k", &numbers).await.unwrap();
    assert_eq!(bucket.get("k").await.unwrap(), Some(numbers));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn hits_let_other_tasks_on_their_thread_run() {
    let node = start().await;
    let cache = node.open_bucket("hot").unwrap();
    cache.ensure(json!({"role": "cache", "ttl": "1h"})).await.unwrap();
    cache.put("k", "v").await.unwrap();

    let has_run = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&has_run);
    tokio::spawn(async move { shared.store(true, Ordering::Relaxed) });
    for _ in 0..10_000 {
        assert!(cache.get("k").await.unwrap().is_some());
    }
    assert!(has_run.load(Ordering::Relaxed));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn linearizable_key_outlives_the_runtime_of_a_caller() {
    let node = start().await;
    let bucket = node.open_bucket("accounts").unwrap().timeout(Duration::from_secs(10));
    bucket.ensure(json!({"mode": "linearizable"})).await.unwrap();
    bucket.put("k", "first").await.unwrap();

    for polls in 1..10 {
        let handle = bucket.clone();
        let abandon = move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let mut put = Box::pin(handle.put("k", "abandoned"));
                for _ in 0..polls {
                    if put.as_mut().now_or_never().is_some() {
                        break;
                    }
                    tokio::task::yield_now().await;
                }
            });
        };
        tokio::task::spawn_blocking(abandon).await.unwrap();
        bucket.put("k", "next").await.unwrap();
    }
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn loop_of_hits_sees_an_invalidation() {
    let node = start().await;
    let cache = node.open_bucket("hot").unwrap().timeout(Duration::from_secs(30));
    cache.ensure(json!({"role": "cache", "ttl": "1h"})).await.unwrap();
    let near = NearCache::new(node.clone(), 1 << 20, Duration::from_secs(3600));
    let handle = near.open_bucket("hot").unwrap();

    let id = ObjectId::new(Bucket::new("hot").unwrap(), Key::new("k").unwrap());
    let through_kv = async |kv: &dyn Kv| {
        let read = kv.get(id.clone(), ReadOptions { r: Level::One, ..ReadOptions::default() }).await.unwrap();
        read.siblings[0].value.clone().unwrap().bytes
    };
    for reader in ["handle", "near cache", "node"] {
        let read = async || match reader {
            "handle" => handle.get("k").await.unwrap().unwrap(),
            "near cache" => through_kv(&near).await,
            _ => through_kv(&node).await,
        };
        near.open_bucket("hot").unwrap().put("k", "old").await.unwrap();
        while read().await != "old" {}

        let writer = cache.clone();
        let write = tokio::spawn(async move { writer.put("k", "new").await.unwrap() });
        let mut hits = 0;
        while read().await == "old" {
            hits += 1;
            assert!(hits < 1_000_000, "hits of the {reader} starve the write or its invalidation");
        }
        write.await.unwrap();
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn large_transaction_runs_in_a_local_set() {
    let node = start().await;
    let bucket = node.open_bucket("accounts").unwrap().timeout(Duration::from_secs(30));
    bucket.ensure(json!({"mode": "linearizable"})).await.unwrap();
    bucket.put("large", vec![7; 100_000]).await.unwrap();

    let copy = bucket.transaction(|tx| async move {
        tx.put("copy", tx.get("large").await?.unwrap())?;
        tx.put("large", vec![8; 100_000])?;
        Ok::<_, HandleError>(())
    });
    tokio::task::LocalSet::new().run_until(copy).await.unwrap();
    assert_eq!(bucket.get("copy").await.unwrap().unwrap(), vec![7; 100_000]);
    node.shutdown().await.unwrap();
}

#[cfg(feature = "rocksdb")]
#[test]
fn start_and_shutdown_leave_the_disk_to_other_threads() {
    /// Shows that `call` cannot end while the runtime's only other thread is busy.
    async fn with_busy_thread<T>(call: impl Future<Output = T>, meanwhile: impl FnOnce()) -> T {
        let (release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let mut call = Box::pin(call);
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut call).await.is_err());
        meanwhile();
        drop(release);
        call.await
    }

    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let root = tempfile::tempdir().unwrap();
        let start = Node::builder().peer_listen("127.0.0.1:0").data_dir(root.path()).start();
        let node = with_busy_thread(start, || assert_eq!(root.path().read_dir().unwrap().count(), 0)).await.unwrap();
        node.wait_until_ready().await.unwrap();
        with_busy_thread(node.shutdown(), || ()).await.unwrap();
    });
}
