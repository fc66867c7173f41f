//! `MULTI`, `WATCH` and scripts.

use std::time::Duration;

use quorate::Node;

use super::{Connection, cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::{audit, config, stop};
use crate::support::wait::until;

const MULTI: (&str, &str) = ("MULTI", "OK");

/// Returns a command that is too long to be inline, without its last line end.
fn with_many_keys(name: &str, count: usize) -> String {
    let keys: String = (0..count).map(|key| format!("\r\n$6\r\n{key:06}")).collect();
    format!("*{}\r\n${}\r\n{name}{keys}", count + 1, name.len())
}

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
        // A client must not commit on the basis of a change that is undone before its EXEC.
        for read in [("GET k", "2"), ("MGET k other", "[2, nil]")] {
            a.call("WATCH k").await;
            b.call("INCR k").await;
            a.expect(&[read]).await;
            b.call("DECR k").await;
            a.expect(&[MULTI, ("SET k 3", "QUEUED"), ("EXEC", "nil")]).await;
        }
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_hides_no_change_of_a_watched_key() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    let many: String = (0..300).map(|index| format!(" k{index} v")).collect();
    for (before, queued) in [("DEL k", "SET k 2"), ("DEL k", "GET k"), ("GET k", "SET k 2")] {
        client.expect(&[(&format!("MSET k 1{many}"), "OK"), (before, "1"), ("WATCH k", "OK")]).await;
        client.expect(&[("SET k 3", "OK"), ("FLUSHALL", "OK"), MULTI, (queued, "QUEUED"), ("EXEC", "nil")]).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn string_that_an_index_cannot_hold_is_refused() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    client.expect(&[("SET k [[1],2]", "OK")]).await;
    let spec = quorate::indexes::IndexSpec::new(["/0", "/1"]);
    nodes[0].open_bucket("redis0").unwrap().ensure_index("pairs", spec).await.unwrap();

    for command in ["SET k [[1],[2]]", "SETEX k 9 [[1],[2]]", "MSET a 1 k [[1],[2]]"] {
        assert!(client.call(command).await.contains("follows one array"), "{command}");
    }
    client.expect(&[("GET k", "[[1],2]"), ("SET [[1],[2]] 1", "OK")]).await;
    stop(nodes).await;
}

/// A node's own copy of a cached key can lag behind the version that `WATCH` has just read from the first owner.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_watched_increments_in_a_cache_lose_nothing() {
    const INCREMENTS: usize = 300;
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis0", serde_json::json!({"role": "cache"})).await;
    connect(&nodes[0]).await.expect(&[("SET k 0", "OK")]).await;
    let clients = nodes.iter().map(async |node| {
        let (mut client, mut committed) = (connect(node).await, 0);
        while committed < INCREMENTS {
            client.expect(&[("WATCH k", "OK")]).await;
            let value: usize = client.call("GET k").await.parse().unwrap();
            client.expect(&[MULTI, (&format!("SET k {}", value + 1), "QUEUED")]).await;
            match client.call("EXEC").await.as_str() {
                "[OK]" => committed += 1,
                other => assert_eq!(other, "nil"),
            }
        }
    });
    futures_util::future::join_all(clients).await;
    assert_eq!(connect(&nodes[0]).await.call("INCRBY k 0").await, (3 * INCREMENTS).to_string());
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
    assert!(client.call(&with_many_keys("WATCH", 40_000)).await.starts_with("-ERR a connection can watch"));
    client.expect(&[("WATCH b", "OK"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[("WATCH a", "OK"), MULTI, set, ("DBSIZE", "QUEUED"), aborted, unchanged]).await;
    client.expect(&[(&format!("WATCH {}", "k".repeat(2000)), "-ERR"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[("WATCH b", "OK"), ("SELECT 1", "OK"), MULTI, set, aborted, unchanged]).await;
    client.expect(&[MULTI, set, ("GET", "-ERR wrong number"), aborted, unchanged]).await;
    client.expect(&[MULTI, set, ("MULTI", "-ERR MULTI calls"), ("DISCARD", "OK"), unchanged]).await;
    client.expect(&[MULTI, set, ("DBSIZE", "QUEUED"), aborted, unchanged]).await;
    client.expect(&[MULTI, ("PING", "QUEUED"), ("DBSIZE", "QUEUED"), ("EXEC", "[PONG, 0]")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_detects_a_key_that_one_step_has_created_and_deleted() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    let (mut watcher, mut other) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    let cases = [
        ("MULTI;SET @ 1;DEL @;EXEC", "nil"),
        ("MULTI;RPUSH @ a;LPOP @;EXEC", "nil"),
        ("MULTI;SET @ 1;RENAME @ moved;EXEC", "nil"),
        ("EVAL \"redis.call('SADD', '@', 1) redis.call('SREM', '@', 1)\" 0", "nil"),
        ("MULTI;DEL @;LPOP @;SREM @ a;SUNIONSTORE @ none;EXEC", "[OK]"),
    ];
    for (number, (commands, expected)) in cases.into_iter().enumerate() {
        // With another key, `EXEC` is a transaction.
        for target in ["@", "other"] {
            let key = format!("k{number}{}", target.len());
            watcher.expect(&[(&format!("WATCH {key}"), "OK")]).await;
            for command in commands.replace('@', &key).split(';') {
                assert!(!other.call(command).await.starts_with('-'), "{command}");
            }

            watcher.expect(&[MULTI, (&format!("SET {} 1", target.replace('@', &key)), "QUEUED")]).await;
            assert_eq!(watcher.call("EXEC").await, expected, "{commands}, then SET {target}");
        }
    }
    stop(nodes).await;
}

/// Sends a transaction that writes 17 values of almost 1 MiB, and returns the reply of `EXEC`.
async fn exec_oversized(client: &mut Connection) -> String {
    client.expect(&[MULTI]).await;
    for key in 0..17 {
        assert_eq!(client.set_long(&format!("k{key}"), 1000 << 10).await, "QUEUED");
    }
    client.call("EXEC").await
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_transaction_is_refused_where_the_bucket_has_transactions() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    configure(&nodes, "redis1", serde_json::json!({"role": "cache"})).await;
    configure(&nodes, "redis2", serde_json::json!({"mode": "lww"})).await;
    let mut client = connect(&nodes[0]).await;
    for select in ["SELECT 0", "SELECT 1"] {
        client.expect(&[(select, "OK")]).await;
        let reply = exec_oversized(&mut client).await;
        assert!(reply.starts_with("-ERR") && reply.contains("transaction=False"), "{select}: {reply}");
        client.expect(&[("DBSIZE", "0")]).await;
    }
    client.expect(&[("SELECT 2", "OK")]).await;
    assert_eq!(exec_oversized(&mut client).await.matches("OK").count(), 17);
    stop(nodes).await;
}

#[cfg(feature = "cli")]
#[tokio::test(flavor = "multi_thread")]
async fn setting_that_is_explicitly_false_runs_transactions_in_parts() {
    let _cpu = cpu::shared().await;
    let mut settings = quorate::cli::config::Settings::default();
    settings.apply_file("[node.redis]\nrefuse_cross_key = false", "quorate.toml").unwrap();
    let nodes = cluster(1, |options| options.redis = settings.options.redis.clone()).await;
    let mut client = connect(&nodes[0]).await;
    assert_eq!(exec_oversized(&mut client).await.matches("OK").count(), 17);
    client.expect(&[MULTI, ("INCR a", "QUEUED"), ("DBSIZE", "QUEUED"), ("EXEC", "[1, 18]")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_refuses_what_is_not_atomic() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |options| options.redis.refuse_cross_key = true).await;
    let mut client = connect(&nodes[0]).await;
    for (command, arguments) in [("MSET", 2 * 131_073), ("DEL", 131_073)] {
        assert!(client.call(&with_many_keys(command, arguments)).await.starts_with("-ERR a transaction can use"));
    }
    client.expect(&[("MSET a 1 b 2", "OK")]).await;
    client.expect(&[MULTI, ("INCR a", "QUEUED"), ("DBSIZE", "QUEUED"), ("EXEC", "-EXECABORT")]).await;
    client.expect(&[MULTI, ("INCR a", "QUEUED"), ("INCR b", "QUEUED"), ("EXEC", "[2, 3]")]).await;
    configure(&nodes, "redis1", serde_json::json!({"mode": "lww"})).await;
    client.expect(&[("SELECT 1", "OK"), ("MSET a 1 b 2", "-ERR"), ("DEL a b", "0")]).await;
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
    b.expect(&[("EVAL 'return 1' 2 a b", "1"), ("SCRIPT FLUSH", "OK"), (&by_hash, "-NOSCRIPT")]).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_detects_a_create_and_delete_that_gc_has_erased() {
    let _cpu = cpu::shared().await;
    let mut config = config("n1", "127.0.0.1:1", Vec::new());
    config.cluster.partitions = 4;
    config.cluster.idempotency_window = Duration::from_secs(1);
    config.node.collect_linger = Duration::from_secs(1);
    let builder = Node::builder().config(config).peer_listen("127.0.0.1:0").redis_listen("127.0.0.1:0");
    let node = builder.start().await.unwrap();
    node.wait_until_ready().await.unwrap();
    let (mut a, mut b) = (connect(&node).await, connect(&node).await);
    a.expect(&[("SET other 1", "OK"), ("WATCH k", "OK")]).await;

    let count_records = || audit(&node, 4).records.len();
    b.expect(&[("SET k 1", "OK"), ("DEL k", "1")]).await;
    let with_tombstone = count_records();
    until("GC has removed the tombstone", async || count_records() < with_tombstone).await;
    a.expect(&[MULTI, ("SET k 2", "QUEUED"), ("EXEC", "nil")]).await;
    stop(vec![node]).await;
}
