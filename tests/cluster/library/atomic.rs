//! One contract for conditions, increments and locks over every implementation of `Kv`, and locks under faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::errors::ErrorReason;
use quorate::listing::ListOptions;
use quorate::options::{ReadOptions, WriteRequest};
use quorate::{BucketHandle, Condition, Error, ErrorCode, HandleError, Kv, Level, MockKv, NearCache, Outcome, Session};
use serde_json::json;

use super::handle::{TIMEOUT, id};
use crate::support::cpu;
use crate::support::embedded::{cluster, stop};

/// The shortest TTL under the default `max_clock_drift`.
const SHORT_TTL: Duration = Duration::from_secs(1);
const LONG_TTL: Duration = Duration::from_secs(600);

fn reason(error: HandleError) -> Option<ErrorReason> {
    let HandleError::Kv(error) = error else { panic!("{error:?}") };
    error.reason()
}

fn lost_response() -> Error {
    Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, "lost")
}

async fn linearizable_mock() -> (Arc<MockKv>, BucketHandle) {
    let mock = Arc::new(MockKv::default());
    let bucket = mock.open_bucket("b").unwrap();
    bucket.configure(json!({"mode": "linearizable"})).await.unwrap();
    (mock, bucket)
}

async fn contract(open: impl Fn(&str) -> Result<BucketHandle, HandleError>) {
    let open = |name| open(name).unwrap().timeout(TIMEOUT);
    for (name, settings) in [("exact", json!({"mode": "linearizable"})), ("cache", json!({"role": "cache"}))] {
        println!("bucket {name}");
        open(name).configure(settings).await.unwrap();
        conditions_decide(&open(name)).await;
        counters_are_exact(&open(name)).await;
    }
    locks_exclude(&open("exact")).await;
    transactions_are_isolated(&open("exact")).await;
    let refused = open("cache").transaction(|tx| async move { tx.put("k", "v") }).await.unwrap_err();
    assert_eq!(reason(refused), Some(ErrorReason::NotLinearizable));
    assert_eq!(reason(open("cache").lock("k", LONG_TTL).await.unwrap_err()), Some(ErrorReason::NotLinearizable));
    assert_eq!(reason(open("plain").increment("k", 1).await.unwrap_err()), Some(ErrorReason::NotLinearizable));
    assert_eq!(reason(open("plain").put_if_absent("k", "v").await.unwrap_err()), Some(ErrorReason::NotLinearizable));
    assert_eq!(open("plain").get("k").await.unwrap(), None);
}

async fn conditions_decide(bucket: &BucketHandle) {
    let current = |error| match error {
        HandleError::ConditionFailed { current, .. } => current,
        other => panic!("{other:?}"),
    };
    let first = bucket.put_if_absent("name", "ada").await.unwrap();
    assert_eq!(current(bucket.put_if_absent("name", "bob").await.unwrap_err()), Some(first));
    let failed = bucket.put_if_absent("name", "bob").await.unwrap_err();
    assert!(!format!("{failed:?} {failed}").contains("\"ada"), "a logged error must not show the value: {failed:?}");
    assert_eq!(bucket.get_with_version("name").await.unwrap(), Some(("ada".into(), first)));
    let second = bucket.compare_and_set("name", first, "bob").await.unwrap();
    assert_eq!(current(bucket.compare_and_set("name", first, "eve").await.unwrap_err()), Some(second));
    assert_eq!(current(bucket.compare_and_delete("name", first).await.unwrap_err()), Some(second));
    assert_eq!(reason(bucket.increment("name", 1).await.unwrap_err()), Some(ErrorReason::NotAnInteger));
    assert_eq!(bucket.get("name").await.unwrap(), Some("bob".into()));
    bucket.ttl(TIMEOUT).compare_and_delete("name", second).await.unwrap();
    assert_eq!(current(bucket.compare_and_set("name", second, "eve").await.unwrap_err()), None);
}

async fn counters_are_exact(bucket: &BucketHandle) {
    let mut sums: Vec<_> = join_all((0..8).map(|_| bucket.increment("stock", 1))).await.into_iter().flatten().collect();
    sums.sort_unstable();
    assert_eq!(sums, [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(reason(bucket.increment("stock", i64::MAX).await.unwrap_err()), Some(ErrorReason::Overflow));
    let stock = bucket.json::<u32>();
    let sales = join_all((0..12).map(|_| stock.update_atomically("stock", |left| left?.checked_sub(1)))).await;
    let mut left: Vec<_> = sales.into_iter().filter_map(Result::unwrap).collect();
    left.sort_unstable();
    assert_eq!(left, [0, 1, 2, 3, 4, 5, 6, 7]);
}

async fn transactions_are_isolated(bucket: &BucketHandle) {
    let shelves = bucket.json::<u32>();
    shelves.put("full", &5).await.unwrap();
    let take = |shelves: BucketHandle<quorate::Json<u32>>| async move {
        let moved = shelves.transaction(|tx| async move {
            tx.put("empty", &(tx.get("empty").await?.unwrap_or(0) + 1))?;
            let left = tx.get("full").await?.ok_or("sold out")? - 1;
            if left == 0 { tx.delete("full") } else { tx.put("full", &left) }?;
            Ok::<_, quorate::kv::BoxError>(tx.get("empty").await?)
        });
        moved.await.map_err(|error| error.to_string())
    };
    let takers = (0..6).map(|_| tokio::spawn(take(shelves.clone())));
    let mut results: Vec<_> = join_all(takers).await.into_iter().map(Result::unwrap).collect();
    results.sort();
    assert_eq!(results, Vec::from_iter((1..=5).map(|count| Ok(Some(count))).chain([Err("sold out".to_owned())])));
    assert_eq!((shelves.get("full").await.unwrap(), shelves.get("empty").await.unwrap()), (None, Some(5)));
}

async fn locks_exclude(bucket: &BucketHandle) {
    assert!(bucket.lock("lock", SHORT_TTL / 2).await.unwrap_err().to_string().contains("at least 1s"));
    let (is_held, tokens) = (AtomicBool::new(false), std::sync::Mutex::new(Vec::new()));
    join_all((0..4).map(async |index| {
        let guard = bucket.lock("lock", LONG_TTL).await.unwrap();
        assert!(!is_held.swap(true, Ordering::SeqCst));
        assert!(bucket.try_lock("lock", LONG_TTL).await.unwrap().is_none());
        tokens.lock().unwrap().push(guard.fencing_token());
        is_held.store(false, Ordering::SeqCst);
        // The others drop their guards.
        if index % 2 == 0 {
            guard.release().await.unwrap();
        }
    }))
    .await;
    assert!(tokens.into_inner().unwrap().is_sorted_by(|a, b| a < b));
}

#[tokio::test]
async fn mock_meets_the_contract() {
    let mock = Arc::new(MockKv::default());
    contract(|name| mock.open_bucket(name)).await;
}

#[tokio::test]
async fn node_meets_the_contract() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3).await;
    contract(|name| nodes[0].open_bucket(name)).await;
    stop(nodes).await;
}

#[cfg(all(feature = "http", feature = "client"))]
#[tokio::test]
async fn client_meets_the_contract_with_and_without_near_cache_and_session() {
    let _cpu = cpu::shared().await;
    for cached in [false, true] {
        let builder = quorate::Node::builder().peer_listen("127.0.0.1:0").client_listen("127.0.0.1:0");
        let node = builder.start().await.unwrap();
        node.wait_until_ready().await.unwrap();
        let client = quorate::Client::connect([format!("http://{}", node.client_addr().unwrap())]).unwrap();
        let near = NearCache::new(client.clone(), 1 << 20, Duration::MAX);
        contract(|name| if cached { Ok(near.open_bucket(name)?.session()) } else { client.open_bucket(name) }).await;
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn update_retries_after_a_conflict_but_not_after_an_unknown_outcome() {
    let (mock, bucket) = linearizable_mock().await;
    let (numbers, mut calls) = (bucket.json::<u32>(), 0);
    let conflict = |outcome| Error::new(ErrorCode::PreconditionFailed, outcome, "");
    let updated = numbers.update_atomically("k", |_| {
        calls += 1;
        match calls {
            1 => mock.fail_next(conflict(Outcome::NotApplied)),
            // A client reports this if a retry fails its condition after the first response was lost.
            _ => mock.fail_next_after_applying(conflict(Outcome::Unknown)),
        }
        Some(calls)
    });
    assert_eq!(updated.await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(numbers.get("k").await.unwrap(), Some(2));
}

#[tokio::test]
async fn near_cache_serves_neither_an_atomic_update_nor_a_session() {
    let (mock, direct) = linearizable_mock().await;
    let near = NearCache::new(Arc::clone(&mock), 1 << 20, Duration::MAX);
    let cached = near.open_bucket("b").unwrap().read_level(Level::One).json::<u32>();
    assert_eq!(cached.get("k").await.unwrap(), None);
    let floor = mock.submit(WriteRequest::increment(id("b", "k"), 1)).await.unwrap().floor;
    assert_eq!(cached.get("k").await.unwrap(), None, "the miss is cached");
    let after_write = ReadOptions { r: Level::One, floor: Some(floor), ..ReadOptions::default() };
    assert_eq!(near.get(id("b", "k"), after_write).await.unwrap().siblings.len(), 1);
    direct.increment("k", 1).await.unwrap();
    assert_eq!(cached.update_atomically("k", |count| count?.checked_sub(2)).await.unwrap(), Some(0));
}

#[tokio::test]
async fn tracked_context_guards_plain_writes_only() {
    let (mock, other) = linearizable_mock().await;
    let session = Session::new(mock).with_context_tracking();
    let increment = || session.submit(WriteRequest::increment(id("b", "k"), 1));
    increment().await.unwrap();
    other.increment("k", 1).await.unwrap();
    increment().await.unwrap();
    assert_eq!(other.increment("k", 1).await.unwrap(), 4);
    let stale = session.submit(WriteRequest::put(id("b", "k"), "0")).await;
    assert_eq!(stale.unwrap_err().code, ErrorCode::PreconditionFailed);
    session.submit(WriteRequest::delete(id("b", "k")).with_condition(Condition::Exists)).await.unwrap();
}

#[tokio::test]
async fn mock_lists_expires_and_guards_a_linearizable_bucket() {
    let (mock, bucket) = linearizable_mock().await;
    let version = bucket.put_if_absent("kept", "v").await.unwrap();
    bucket.ttl(SHORT_TTL).increment("expiring", 1).await.unwrap();
    mock.advance(SHORT_TTL);
    let keys = mock.list(id("b", "k").bucket, ListOptions::default()).await.unwrap().keys;
    assert_eq!(Vec::from_iter(keys.iter().map(|listed| listed.etag.version())), [version]);
    let weak = ReadOptions { r: Level::One, ..ReadOptions::default() };
    assert_eq!(mock.get(id("b", "kept"), weak).await.unwrap().etag, None);
    assert!(bucket.level(Level::One).put("k", "v").await.is_err());
    assert!(bucket.configure(json!({"mode": "lww"})).await.is_err());
    let used = mock.open_bucket("used").unwrap();
    used.put("k", "v").await.unwrap();
    assert!(used.configure(json!({"mode": "linearizable"})).await.is_err());
}

#[tokio::test]
async fn lock_survives_lost_responses_and_is_lost_when_its_key_changes() {
    let (mock, bucket) = linearizable_mock().await;
    mock.fail_next_after_applying(lost_response());
    let guard = bucket.lock("k", 4 * SHORT_TTL).await.unwrap();
    // The first renewal's response is lost too. Only the lock makes calls, so that renewal gets the error.
    let calls = mock.calls();
    mock.fail_next_after_applying(lost_response());
    // That write, a failed retry, a read and a successful retry.
    while mock.calls() < calls + 4 {
        assert!(!guard.is_lost());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (_, version) = bucket.get_with_version("k").await.unwrap().unwrap();
    assert_eq!(version.as_u128(), guard.fencing_token().as_u128() + 2);

    mock.advance(LONG_TTL);
    let next = bucket.lock("k", LONG_TTL).await.unwrap();
    assert!(next.fencing_token() > version);
    guard.lost().await;
    assert!(matches!(guard.release().await, Err(HandleError::LockLost { .. })));
    next.release().await.expect("the former holder must not delete the new holder's key");
}

#[tokio::test]
async fn paused_holder_knows_at_once_that_its_lock_is_lost() {
    let (_mock, bucket) = linearizable_mock().await;
    let guard = bucket.lock("k", SHORT_TTL).await.unwrap();
    assert!(guard.remaining() < SHORT_TTL / 2, "the lease allows for clock drift");
    // Blocks the only thread of the runtime. The mock's clock stands still, so a late renewal would succeed.
    std::thread::sleep(SHORT_TTL / 2);
    assert!(guard.is_lost());
    tokio::task::yield_now().await;
    assert!(matches!(guard.release().await, Err(HandleError::LockLost { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_off_holder_loses_its_lock_before_another_gets_it() {
    let _cpu = cpu::shared().await;
    let mut nodes = cluster(3).await;
    let open = |node: &quorate::Node| node.open_bucket("b").unwrap().timeout(TIMEOUT);
    open(&nodes[0]).configure(json!({"mode": "linearizable"})).await.unwrap();
    let guard = open(&nodes[0]).lock("k", 4 * SHORT_TTL).await.unwrap();
    nodes.remove(0).crash().await;
    let next = loop {
        match open(&nodes[0]).lock("k", LONG_TTL).await {
            Ok(next) => break next,
            Err(error) => assert_eq!(reason(error), None),
        }
    };
    assert!(guard.is_lost() && next.fencing_token() > guard.fencing_token());
    next.release().await.unwrap();
    stop(nodes).await;
}
