//! Commands that wait for an element.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::json;

use super::{cluster, configure, connect, next, until};
use crate::support::cpu;
use crate::support::embedded::stop;

#[tokio::test(flavor = "multi_thread")]
async fn push_through_any_node_wakes_each_kind_of_waiter() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(3, |_| {}).await);
    configure(&nodes, "redis0", json!({"mode": "linearizable"})).await;
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    let (mut waiter, mut observer, mut producer) =
        (connect(&nodes[0]).await, connect(&nodes[0]).await, connect(&nodes[1]).await);
    for select in ["SELECT 0", "SELECT 1"] {
        waiter.expect(&[(select, "OK"), ("XGROUP CREATE s g $ MKSTREAM", "OK"), ("XADD t 1-1 old 1", "1-1")]).await;
        producer.expect(&[(select, "OK")]).await;
        for (wait, push, reply) in [
            ("BLPOP l 0", "RPUSH l a", "[l, a]"),
            ("BRPOP none l 0", "RPUSH l a", "[l, a]"),
            ("BLMOVE l moved LEFT RIGHT 0", "RPUSH l a", "a"),
            ("BRPOPLPUSH l moved 100", "RENAME moved l", "a"),
            ("BLMPOP 0 2 none l RIGHT COUNT 5", "RPUSH l a b", "[l, [b, a]]"),
            ("BZPOPMAX z 0", "ZADD z 1 a", "[z, a, 1]"),
            ("BZMPOP 0 1 z MIN", "ZADD z 1 a", "[z, [[a, 1]]]"),
            ("XREAD BLOCK 0 STREAMS none t $ $", "XADD t 2-1 f v", "[[t, [[2-1, [f, v]]]]]"),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 f v", "[[s, [[1-1, [f, v]]]]]"),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XGROUP DESTROY s g", "-NOGROUP"),
        ] {
            waiter.send(&format!("ECHO before\r\n{wait}\r\nECHO after\r\n")).await.unwrap();
            assert_eq!(next(&mut waiter).await, "before");
            until(&mut observer, "INFO clients", "blocked_clients:1").await;
            assert!(!producer.call(push).await.starts_with('-'));
            let received = next(&mut waiter).await;
            assert!(received.starts_with(reply), "{wait}: {received}");
            assert_eq!(next(&mut waiter).await, "after");
        }
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_ends_without_an_element_by_timeout_unblock_disconnect_or_drain() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let (mut waiter, mut other) = (connect(&nodes[0]).await, connect(&nodes[0]).await);
    waiter.expect(&[("BLPOP l 0.05", "nil"), ("MULTI", "OK"), ("BLPOP l 0", "QUEUED"), ("EXEC", "[nil]")]).await;
    let id = waiter.call("CLIENT ID").await;
    waiter.send("BLPOP l 0\r\nBLPOP l 0\r\n").await.unwrap();
    until(&mut other, &format!("CLIENT UNBLOCK {id} ERROR"), "1").await;
    assert!(next(&mut waiter).await.starts_with("-UNBLOCKED"));
    until(&mut other, "CLIENT LIST", "flags=b").await;
    // A value of another type does not end the wait.
    other.expect(&[("SET l text", "OK"), ("BLPOP none 0.1", "nil"), ("DEL l", "1")]).await;
    assert!(other.call("INFO clients").await.contains("blocked_clients:1"));
    drop(waiter);
    until(&mut other, "INFO clients", "blocked_clients:0").await;
    other.expect(&[("RPUSH l kept", "1"), ("BLPOP none 0.1", "nil"), ("LLEN l", "1")]).await;

    let mut waiter = connect(&nodes[0]).await;
    waiter.send("BLPOP none 0\r\n").await.unwrap();
    until(&mut other, "INFO clients", "blocked_clients:1").await;
    nodes[0].drain();
    assert!(waiter.reply().await.is_err());
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn element_returns_to_its_list_only_if_the_connection_ends_before_its_next_command() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |options| options.redis.redeliver_pops = true).await);
    let (mut careful, mut hasty, mut observer) =
        (connect(&nodes[0]).await, connect(&nodes[0]).await, connect(&nodes[0]).await);
    observer.call("RPUSH l a b c d").await;
    careful.expect(&[("BLPOP l 0", "[l, a]"), ("BLPOP l 0", "[l, b]"), ("PING", "PONG")]).await;
    drop(careful);
    assert_eq!(hasty.call("BRPOP l 0").await, "[l, d]");
    drop(hasty);
    until(&mut observer, "LRANGE l 0 -1", "d").await;
    assert_eq!(observer.call("LRANGE l 0 -1").await, "[c, d]");

    // Records are swept in the order of their connections, so `c` would return before `e`.
    let (mut flushed, mut later) = (connect(&nodes[0]).await, connect(&nodes[0]).await);
    assert_eq!(flushed.call("BLPOP l 0").await, "[l, c]");
    observer.expect(&[("FLUSHDB", "OK"), ("RPUSH l e", "1")]).await;
    drop(flushed);
    assert_eq!(later.call("BLPOP l 0").await, "[l, e]");
    drop(later);
    until(&mut observer, "LRANGE l 0 -1", "e").await;
    assert_eq!(observer.call("LRANGE l 0 -1").await, "[e]");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn competing_workers_take_each_job_once() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(3, |_| {}).await);
    configure(&nodes, "redis0", json!({"mode": "linearizable"})).await;
    let work = async |index: usize| {
        let (mut worker, mut jobs) = (connect(&nodes[index % 3]).await, Vec::new());
        for _ in 0..10 {
            jobs.push(worker.call("BRPOP jobs 60").await);
        }
        jobs
    };
    let produce = async {
        let mut producer = connect(&nodes[0]).await;
        for job in 0..40 {
            producer.call(&format!("LPUSH jobs a{job} b{job} c{job}")).await;
        }
    };
    let (jobs, ()) = tokio::join!(join_all((0..12).map(work)), produce);
    assert_eq!(jobs.iter().flatten().filter(|job| job.starts_with("[jobs, ")).collect::<BTreeSet<_>>().len(), 120);
    stop(nodes).await;
}
