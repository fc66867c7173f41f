//! An embedded node does not surprise the program around it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate::Node;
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
