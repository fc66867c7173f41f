//! A handle's typed loader errors, conditions and options for single requests.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use quorate::errors::ErrorReason;
use quorate::kv::mock::write_timeout;
use quorate::{BucketHandle, Error, ErrorCode, HandleError, Level, MockKv, NearCache};
use serde_json::json;

use crate::support::cpu;
use crate::support::embedded::{cluster, stop};

const TIMEOUT: Duration = Duration::from_secs(30);

fn request_error<T: std::fmt::Debug>(result: Result<T, HandleError>) -> Error {
    match result {
        Err(HandleError::Kv(error)) => *error,
        other => panic!("{other:?}"),
    }
}

async fn linearizable_mock() -> (Arc<MockKv>, BucketHandle) {
    let mock = Arc::new(MockKv::default());
    let bucket = mock.open_bucket("b").unwrap();
    bucket.ensure(json!({"mode": "linearizable"})).await.unwrap();
    (mock, bucket)
}

#[tokio::test]
async fn waiting_callers_share_the_loaders_own_error() {
    #[derive(Debug, PartialEq)]
    struct Down(u16);

    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let cache = nodes[0].open_bucket("c").unwrap().timeout(TIMEOUT);
    cache.ensure(json!({"role": "cache"})).await.unwrap();

    let ((started, has_started), (fail, failure)) = (tokio::sync::oneshot::channel(), tokio::sync::oneshot::channel());
    let first = cache.try_get_or_load("k", async {
        started.send(()).unwrap();
        Err(Down(failure.await.unwrap()))
    });
    let second = async {
        has_started.await.unwrap();
        join(cache.try_get_or_load("k", async { Err(Down(0)) }), async { fail.send(503).unwrap() }).await.0
    };
    let (first, second) = join(first, second).await;
    assert_eq!([first.unwrap_err(), second.unwrap_err()], [Arc::new(Down(503)), Arc::new(Down(503))]);
    stop(nodes).await;
}

#[tokio::test]
async fn put_if_exists_never_creates_a_key() {
    let (_, bucket) = linearizable_mock().await;
    assert!(matches!(bucket.put_if_exists("k", "v").await, Err(HandleError::ConditionFailed { current: None, .. })));
    bucket.put("k", "1").await.unwrap();
    let version = bucket.json::<u32>().put_if_exists("k", &2).await.unwrap();
    assert_eq!(bucket.get_with_version("k").await.unwrap(), Some(("2".into(), version)));
}

#[tokio::test]
async fn repeat_with_an_idempotency_key_applies_once() {
    let (mock, accounts) = linearizable_mock().await;
    let payment = accounts.idempotency_key("payment");
    accounts.get("ada").await.unwrap();
    mock.fail_next_after_applying(write_timeout());
    assert!(payment.increment("ada", 5).await.is_err());
    assert_eq!(payment.increment("ada", 5).await.unwrap(), 5);
    assert_eq!(request_error(payment.increment("ada", 6).await).code, ErrorCode::IdempotencyReused);
    assert_eq!(request_error(payment.update_atomically("bob", |old| old).await).code, ErrorCode::BadParameter);

    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let store = nodes[0].open_bucket("store").unwrap().timeout(TIMEOUT);
    let once = store.idempotency_key("once");
    once.put("k", "first").await.unwrap();
    store.put("k", "later").await.unwrap();
    once.put("k", "first").await.unwrap();
    assert_eq!(store.get("k").await.unwrap().unwrap(), "later");
    assert_eq!(request_error(once.sloppy(true).put("other", "v").await).code, ErrorCode::BadParameter);

    // The key forgets the first attempt, and only its age keeps the repeat from applying.
    for other in 0..70 {
        store.idempotency_key(other.to_string()).put("k", "later").await.unwrap();
    }
    let repeat = once.put("k", "first").await;
    assert!(repeat.is_ok() || request_error(repeat).reason() == Some(ErrorReason::RetryTooOld));
    assert_eq!(store.get("k").await.unwrap().unwrap(), "later");
    stop(nodes).await;
}

#[tokio::test]
async fn sloppy_reaches_reads_and_writes() {
    let (_, bucket) = linearizable_mock().await;
    assert_eq!(request_error(bucket.sloppy(true).get("k").await).code, ErrorCode::BadParameter);
    assert_eq!(request_error(bucket.sloppy(true).put("k", "v").await).code, ErrorCode::BadParameter);
    bucket.sloppy(true).sloppy(false).put("k", "v").await.unwrap();
}

#[tokio::test]
async fn explain_reports_each_request_despite_a_near_cache() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let near = NearCache::new(nodes[0].clone(), 1 << 20, TIMEOUT);
    let bucket = near.open_bucket("b").unwrap().read_level(Level::One).timeout(TIMEOUT);
    let contacted = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&contacted);
    let explained = bucket.explain(move |report| shared.lock().unwrap().push(report.replicas[0].node.clone()));

    explained.put("k", "v").await.unwrap();
    bucket.get("k").await.unwrap();
    explained.get("k").await.unwrap();
    assert_eq!(*contacted.lock().unwrap(), ["n1", "n1"]);
    stop(nodes).await;
}

#[tokio::test]
async fn load_on_a_mock_revives_no_key_and_writes_no_backing_bucket() {
    let (mock, bucket) = linearizable_mock().await;
    let found = async |value: &'static str| Ok::<_, HandleError>(Some(value.into()));
    for loading in [bucket.clone(), bucket.session(), bucket.read_level(Level::One)] {
        let overtaken = async {
            bucket.put("k", "written").await?;
            bucket.delete("k").await?;
            found("old").await
        };
        assert_eq!(loading.get_or_load("k", overtaken).await.unwrap().unwrap(), "old");
        assert_eq!(bucket.get("k").await.unwrap(), None);

        // Also after an expiry, a load that nothing overtakes is stored.
        for _ in 0..2 {
            loading.ttl(TIMEOUT).get_or_load("k", found("new")).await.unwrap();
            assert_eq!(bucket.get("k").await.unwrap().unwrap(), "new");
            mock.advance(2 * TIMEOUT);
        }
    }

    let (store, cache) = (mock.open_bucket("s").unwrap(), mock.open_bucket("c").unwrap());
    store.put("other", "v").await.unwrap();
    cache.ensure(json!({"role": "cache", "backing": "s"})).await.unwrap();
    assert_eq!(cache.get_or_load("k", found("loaded")).await.unwrap().unwrap(), "loaded");
    assert_eq!(store.get("k").await.unwrap(), None);
}
