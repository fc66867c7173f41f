//! The options, limits and errors of a single request, and retention.

use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::mock::MockKv;
use quorate::kv::{Change, ChangeCursor, ChangeOptions, ErrorReason, Update};
use quorate::node::NodeOptions;
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::storage::Keyspace;
use quorate::{ErrorCode, Kv, Level};
use serde_json::json;

use super::rules::{setup, start};
use super::{BUCKET, Mirror, bucket, id};
use crate::harness::{SECOND, sim};
use crate::world::World;

/// Reads until the feed has nothing more, and moves the cursor in `options`.
async fn drain(kv: &dyn Kv, options: &mut ChangeOptions) -> Vec<Change> {
    let mut changes = Vec::new();
    loop {
        let page = kv.changes(bucket(), options.clone()).await.unwrap();
        assert!(page.changes.len() <= options.limit);
        changes.extend(page.changes);
        options.cursor = Some(page.cursor);
        if !page.more {
            return changes;
        }
    }
}

fn keys(changes: &[Change]) -> Vec<String> {
    let mark = |change: &Change| if change.deleted { "-" } else { "" };
    changes.iter().map(|change| format!("{}{}", mark(change), String::from_utf8_lossy(change.key.as_bytes()))).collect()
}

/// Checks what a node and the mock have in common.
async fn check_contract(kv: &dyn Kv, mode: &str) {
    let write = async |request: WriteRequest| {
        let options = WriteOptions { w: Level::All, ..request.options.clone() };
        kv.submit(request.with_options(options)).await.unwrap();
    };
    let value = |key: &str| match mode {
        "counter" => WriteRequest::increment(id(key), 7),
        "set" => WriteRequest::update(id(key), Update::new().insert(key)),
        "map" => WriteRequest::update(id(key), Update::new().set("field", key).unwrap()),
        _ => WriteRequest::put(id(key), key.to_owned()),
    };
    let reason = async |options: &ChangeOptions| kv.changes(bucket(), options.clone()).await.unwrap_err().reason();
    kv.configure_bucket(bucket(), json!({"mode": mode})).await.unwrap();
    assert_eq!(reason(&ChangeOptions::default()).await, Some(ErrorReason::ChangesDisabled));
    for key in ["p/1", "p/2", "p/3", "q"] {
        write(value(key)).await;
    }
    write(WriteRequest::delete(id("p/2"))).await;
    kv.configure_bucket(bucket(), json!({"changes": true})).await.unwrap();

    let mut all = ChangeOptions::default().with_prefix("p/").with_limit(1).with_values();
    let mut new = ChangeOptions::default().with_cursor(ChangeCursor::now());
    assert_eq!(keys(&drain(kv, &mut all).await), ["p/1", "p/3"]);
    assert_eq!(drain(kv, &mut new).await, []);
    // Other settings can change without naming `changes`.
    kv.configure_bucket(bucket(), json!({"max_siblings": 9})).await.unwrap();
    write(WriteRequest::delete(id("p/1"))).await;
    write(value("r")).await;
    write(value("p/4").with_options(WriteOptions { ttl: Lifetime::For(3600 * SECOND), ..WriteOptions::default() }))
        .await;

    let (changes, read) = (drain(kv, &mut all).await, kv.get(id("p/4"), ReadOptions::default()).await.unwrap());
    assert_eq!(keys(&changes), ["-p/1", "p/4"], "each write is reported once");
    let Change { etag, siblings, expires_at, values, .. } = changes[1].clone();
    assert!(expires_at.is_some() && expires_at == read.siblings[0].expires_at);
    assert_eq!((etag, siblings, values), (read.etag, 1, Some(read.siblings)));
    let changes = drain(kv, &mut new).await;
    assert_eq!(keys(&changes), ["-p/1", "r", "p/4"]);
    assert!(changes.iter().all(|change| change.values.is_none()));

    for invalid in
        [all.clone().with_prefix("q"), all.clone().with_cursor(ChangeCursor::new("x")), all.clone().with_limit(0)]
    {
        let error = kv.changes(bucket(), invalid).await.unwrap_err();
        assert_eq!((error.code, error.reason()), (ErrorCode::BadParameter, None));
    }
    for changes in [false, true] {
        kv.configure_bucket(bucket(), json!({"changes": changes})).await.unwrap();
        assert_eq!(reason(&new).await, Some(ErrorReason::CursorExpired));
    }
}

#[test]
fn node_and_mock_report_what_a_read_returns_in_every_mode() {
    for mode in ["siblings", "lww", "linearizable", "counter", "set", "map"] {
        sim(1, |time| async move {
            check_contract(&MockKv::default(), mode).await;
            let world = World::of(time, setup(3, None)).await;
            check_contract(&world.cluster.node(1).unwrap(), mode).await;
        });
    }
}

#[tokio::test]
async fn mock_wakes_a_waiting_request() {
    let mock = Arc::new(MockKv::default());
    mock.configure_bucket(bucket(), json!({"changes": true})).await.unwrap();
    let options = ChangeOptions::default().with_cursor(ChangeCursor::now()).with_wait(300 * SECOND);
    let put = mock.put(id("k"), "v".into(), WriteOptions::default());
    let page = tokio::join!(biased; mock.changes(bucket(), options.clone()), put).0.unwrap();
    assert_eq!(keys(&page.changes), ["k"]);
    let waiting = mock.changes(bucket(), options.with_cursor(page.cursor));
    let expired = tokio::join!(biased; waiting, async { mock.expire_change_cursors() }).0.unwrap_err();
    assert_eq!(expired.reason(), Some(ErrorReason::CursorExpired));
}

#[test]
fn commit_on_another_node_wakes_a_waiting_request() {
    sim(1, |time| async move {
        let (world, mirror) = start(time, setup(4, None), json!({})).await;
        let [owner, .., other] = world.by_ownership(BUCKET);
        let (kv, mut cursor) = (world.cluster.kv(other).unwrap(), mirror.cursor);
        for delay_ms in [1, 700, 4100, 9300] {
            let waiting = kv.changes(bucket(), ChangeOptions::default().with_cursor(cursor).with_wait(60 * SECOND));
            let write = async {
                time.sleep(Duration::from_millis(delay_ms)).await;
                world.put_at(owner, "k", Level::All).await;
                time.sleep(Duration::from_millis(20)).await;
                "the request is still waiting"
            };
            let page = tokio::select! {
                biased;
                page = waiting => page.unwrap(),
                problem = write => panic!("{problem}"),
            };
            assert_eq!(keys(&page.changes), ["k"]);
            cursor = Some(page.cursor);
        }
    });
}

#[test]
fn waiting_requests_are_limited_and_end_when_the_node_drains() {
    sim(1, |time| async move {
        let (world, mirror) = start(time, setup(1, None), json!({})).await;
        let node = world.cluster.node(0).unwrap();
        let mut config = node.config().clone();
        config.node.max_operations = 16;
        node.reconfigure(&config).unwrap();
        let options = ChangeOptions::default().with_cursor(mirror.cursor).with_wait(300 * SECOND);
        let waiting = join_all((0..1025).map(|_| node.changes(bucket(), options.clone())));
        let drain = async {
            time.sleep(SECOND).await;
            node.get(id("a"), ReadOptions::default()).await.expect("waiting requests hold no admission slot");
            node.drain();
            time.now()
        };
        let (results, drained_at) = tokio::join!(waiting, drain);
        let count =
            |code| results.iter().filter(|result| result.as_ref().is_err_and(|error| error.code == code)).count();
        assert_eq!((count(ErrorCode::Overloaded), count(ErrorCode::NotServing), time.now()), (1, 1024, drained_at));
    });
}

#[test]
fn feed_fails_instead_of_looking_idle_without_a_majority() {
    sim(1, |time| async move {
        let (world, mut mirror) = start(time, setup(3, None), json!({})).await;
        world.isolate(&[0]).await;
        world.put_at(1, "b", Level::Quorum).await;
        for mirror in [&mut mirror, &mut Mirror::default()] {
            let error = mirror.step(&*world.cluster.kv(0).unwrap(), ChangeOptions::default()).await.unwrap_err();
            assert_eq!(error.code, ErrorCode::QuorumUnavailable);
        }
        assert!(mirror.catch_up(&world.cluster, 1).await && mirror.copy.contains_key("b"));
    });
}

#[test]
fn retention_expires_only_cursors_with_unread_entries() {
    sim(1, |time| async move {
        let (world, mut slow) = start(time, setup(3, None), json!({})).await;
        let mut options = NodeOptions::default();
        options.changes.retention = 10 * SECOND;
        (0..3).for_each(|machine| world.cluster.set_options(machine, &options));
        let stored = |machine| {
            let node = world.cluster.node(machine).unwrap();
            node.replica().storage().scan(Keyspace::Meta, Included(b"~"), Unbounded).count()
        };
        world.put_at(0, "b", Level::All).await;
        let mut prompt = slow.clone();
        assert!(prompt.catch_up(&world.cluster, 0).await);
        time.sleep(15 * SECOND).await;
        assert_eq!(stored(2), 1, "only the trimmed position remains");

        // Node 2 is down for longer than the retention, with an entry that no consumer has read there.
        world.put_at(0, "c", Level::All).await;
        world.kill(2);
        time.sleep(5 * SECOND).await;
        let mut late = Mirror::default();
        assert!(prompt.catch_up(&world.cluster, 0).await && late.catch_up(&world.cluster, 0).await);
        time.sleep(15 * SECOND).await;
        world.revive(2).await;
        world.cluster.set_options(2, &options);
        time.sleep(5 * SECOND).await;
        for (mirror, expiries) in [(&mut prompt, 0), (&mut late, 0), (&mut slow, 1)] {
            assert!(mirror.catch_up(&world.cluster, 2).await);
            assert_eq!((mirror.copy.len(), mirror.expiries.len()), (3, expiries), "{mirror:?}");
        }

        world.configure(BUCKET, json!({"changes": false})).await;
        world.put_at(0, "d", Level::All).await;
        assert_eq!([0, 1, 2].map(stored), [0; 3], "a bucket without a feed has no log");
    });
}
