//! `MULTI`, `WATCH` and scripts.

use super::{cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::stop;

const MULTI: (&str, &str) = ("MULTI", "OK");

#[tokio::test(flavor = "multi_thread")]
async fn watch_detects_changes_through_another_node() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", serde_json::json!({"role": "cache"})).await;
    let (mut a, mut b) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    for select in ["SELECT 0", "SELECT 1"] {
        b.call(select).await;
        a.call(select).await;
        for (change, queued) in [("SET k 1", "SET k lost"), ("INCR k", "GET k"), ("DEL k", "PING")] {
            a.call("WATCH k").await;
            b.call(change).await;
            a.expect(&[("WATCH k", "OK"), MULTI, (queued, "QUEUED"), ("EXEC", "nil")]).await;
        }
        let steps = [("WATCH k", "OK"), MULTI, ("INCR k", "QUEUED"), ("PING", "QUEUED"), ("EXEC", "[1, PONG]")];
        a.expect(&steps).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_on_one_key_is_atomic() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    let clients = nodes.iter().map(async |node| {
        let mut client = connect(node).await;
        for _ in 0..20 {
            let steps = [
                MULTI,
                ("INCR k", "QUEUED"),
                ("ECHO x", "QUEUED"),
                ("MGET k k", "QUEUED"),
                ("DEL k k", "QUEUED"),
                ("EXEC", "[1, x, [1, 1], 1]"),
                ("GET k", "nil"),
            ];
            client.expect(&steps).await;
        }
    });
    futures_util::future::join_all(clients).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_cannot_keep_its_promise_runs_nothing() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    let (set, aborted, unchanged) = (("SET b 1", "QUEUED"), ("EXEC", "-EXECABORT"), ("EXISTS a b", "0"));
    client.expect(&[("WATCH a b", "-ERR"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[("WATCH a", "OK"), ("WATCH b", "-ERR"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[("WATCH a", "OK"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[("WATCH a b", "-ERR"), ("WATCH b", "OK"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[(&format!("WATCH {}", "k".repeat(2000)), "-ERR"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[("WATCH b", "OK"), ("SELECT 1", "OK"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[MULTI, set, ("GET", "-ERR wrong number"), aborted, unchanged]).await;
    client.expect(&[MULTI, set, ("MULTI", "-ERR MULTI calls"), ("DISCARD", "OK"), unchanged]).await;
    let steps = [MULTI, ("MSET a 1 b 2", "QUEUED"), ("INCR a", "QUEUED"), ("DBSIZE", "QUEUED"), ("EXEC", "[OK, 2, 2]")];
    client.expect(&steps).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_refuses_what_is_not_atomic() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |options| options.redis.refuse_cross_key = true).await;
    let mut client = connect(&nodes[0]).await;
    client.expect(&[("MSET a 1 b 2", "-ERR"), ("MSET a 0 a 1", "OK")]).await;
    client.expect(&[MULTI, ("INCR a", "QUEUED"), ("INCR b", "QUEUED"), ("EXEC", "-EXECABORT")]).await;
    client.expect(&[MULTI, ("INCR a", "QUEUED"), ("EXEC", "[2]"), ("MGET a b", "[2, nil]")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_has_its_own_script_cache() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    let (mut a, mut b) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    let script = "\"return redis.call('INCRBY', KEYS[1], ARGV[1])\"";
    let sha = a.call(&format!("SCRIPT LOAD {script}")).await;
    let (by_hash, by_text) = (format!("EVALSHA {sha} 1 k 2"), format!("EVAL {script} 1 k 2"));
    a.expect(&[(&by_hash, "2"), (&format!("SCRIPT EXISTS {sha} 0"), "[1, 0]"), ("EVAL 'return 7' 0", "7")]).await;
    b.expect(&[(&by_hash, "-NOSCRIPT"), (&by_text, "4"), (&by_hash, "6")]).await;
    b.expect(&[("EVAL 'return 1' 2 a b", "-ERR"), ("SCRIPT FLUSH", "OK"), (&by_hash, "-NOSCRIPT")]).await;
    stop(nodes).await;
}
