//! One wrong clock beside a member that is down, cut off or starting.

use std::time::Duration;

use quorate::kv::Condition;
use quorate::kv::admin::{FaultKind, Status};
use quorate::options::{Lifetime, WriteRequest};
use quorate::{ErrorCode, Level};
use serde_json::json;

use super::{KEYS, TEN_MINUTES, cut_off, submit};
use crate::bucket_changes::{ONE_REGION, fault, heal, start_cluster, values};
use crate::linearizable::{configure_bucket, id};
use crate::support::cpu;
use crate::support::server::{Server, pause};

const HOUR_MS: i64 = 3_600_000;

fn is_blocked(status: &Status) -> bool {
    status.attention.iter().any(|warning| warning.text.starts_with("this node cannot coordinate writes"))
}

async fn skew(server: &Server, ms: i64) {
    fault(server, FaultKind::Skew, Some(ms)).await;
    server.wait_for("it knows that its clock is wrong", is_blocked).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clock_beside_a_stopped_member_expires_no_write_and_no_lock() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &ONE_REGION).await;
    configure_bucket(&servers, "locks", json!({"mode": "linearizable"})).await;
    skew(&servers[1], -HOUR_MS).await;
    servers[2].kill();
    let lock = |key| WriteRequest::put(id("locks", key), "holder").with_condition(Condition::Absent);
    let mut acknowledged = Vec::new();
    // The writes span the moment at which the others notice.
    for (key, server) in KEYS.into_iter().zip(servers[..2].iter().cycle()) {
        let written = submit(server, WriteRequest::put(id("b", key), "v"), Level::Quorum, TEN_MINUTES).await;
        let locked = submit(server, lock(key), Level::Quorum, TEN_MINUTES).await;
        acknowledged.extend(written.and(locked).map(|_| key));
        pause(Duration::from_millis(200)).await;
    }
    servers[2].start();
    servers[2].wait_until_ready().await;
    heal(&servers).await;
    for &key in &acknowledged {
        assert_eq!(values(&servers[2], "b", key).await, ["v"], "key {key}");
        let second = submit(&servers[2], lock(key), Level::Quorum, TEN_MINUTES).await;
        assert_eq!(second.unwrap_err().code, ErrorCode::PreconditionFailed);
    }
    assert_eq!(acknowledged, KEYS, "the node with the right clock keeps its verdict");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_clock_behind_a_cut_resets_no_counter_and_takes_writes_without_an_expiry() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    configure_bucket(&servers, "hits", json!({"mode": "counter"})).await;
    let add = |key, amount| WriteRequest::increment(id("hits", key), amount);
    submit(&servers[0], add("expiring", 100), Level::All, TEN_MINUTES).await.unwrap();
    skew(&servers[2], HOUR_MS).await;
    cut_off(&servers, 2).await;
    servers[0].wait_until_up(2).await;
    servers[2].wait_until_up(1).await;
    servers[2].wait_for("it takes writes alone", |status| !is_blocked(status)).await;
    let refused = submit(&servers[2], add("expiring", 1), Level::One, Lifetime::Unsaid).await;
    submit(&servers[2], add("lasting", 1), Level::One, Lifetime::Unsaid).await.unwrap();
    heal(&servers).await;
    assert_eq!(values(&servers[0], "hits", "expiring").await, ["100"]);
    assert_eq!(values(&servers[0], "hits", "lasting").await, ["1"]);
    assert_eq!(refused.unwrap_err().code, ErrorCode::ClockDrift);
}
