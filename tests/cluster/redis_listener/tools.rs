//! `INFO`, `CLIENT` and the script features that libraries need.

use serde_json::json;

use super::collections::fill;
use super::{cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::stop;

#[tokio::test(flavor = "multi_thread")]
async fn info_and_its_relatives_report_true_values() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(3, |_| {}).await);
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    let (mut client, mut other) = (connect(&nodes[0]).await, connect(&nodes[0]).await);
    client
        .expect(&[
            ("RANDOMKEY", "nil"),
            ("SET brief 1 EX 1000", "OK"),
            ("RANDOMKEY", "brief"),
            ("SET lasting 12345", "OK"),
        ])
        .await;
    fill(&mut client, "RPUSH list", 2000, |n| format!("{n:020}")).await;
    other
        .expect(&[("CLIENT SETNAME worker", "OK"), ("SELECT 1", "OK"), ("SET cached 1", "OK"), ("WAIT 1 0", "0")])
        .await;
    assert_eq!(other.call("GET cached").await, "1");
    assert_eq!(client.call("MGET brief lasting none").await, "[1, 12345, nil]");
    let info = client.call("INFO all").await;
    for line in [
        "db0:keys=3,expires=1,",
        "db1:keys=1,expires=1,",
        "keyspace_hits:3\r",
        "keyspace_misses:1\r",
        "connected_clients:2\r",
    ] {
        assert!(info.contains(line), "{line}: {info}");
    }
    assert_eq!(info.contains("used_memory:"), cfg!(target_os = "linux"));
    let list_bytes: usize = client.call("MEMORY USAGE list").await.parse().unwrap();
    assert!((40_000..50_000).contains(&list_bytes), "{list_bytes}");
    assert!(client.call("CLIENT LIST").await.lines().any(|line| line.contains("name=worker") && line.contains("db=1")));
    let kill = format!("CLIENT KILL ID {}", other.call("CLIENT ID").await);
    let steps = [
        ("MEMORY USAGE lasting", "12"),
        ("MEMORY USAGE none", "nil"),
        ("WAIT 2 0", "1"),
        ("ROLE", "[master, 0, []]"),
        ("FUNCTION FLUSH", "OK"),
        (&kill, "1"),
    ];
    client.expect(&steps).await;
    assert!(other.reply().await.is_err());
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_can_list_keys_and_take_an_empty_key() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let script = "EVAL \"redis.call('INCR', 'job:new') redis.call('DEL', 'job:2') return redis.call('KEYS', KEYS[1] .. 'job:*')\" 1 ''";
    let steps = [("MSET job:1 a job:2 b other c", "OK"), (script, "[job:1, job:new]"), ("GET job:new", "1")];
    let mut client = connect(&nodes[0]).await;
    for step in steps {
        client.expect(&[step]).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_scripts_run_once_each_although_they_fail_or_a_neighbour_exceeds_a_limit() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let failing = "EVAL \"redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) error('late')\" 2 a b";
    let greedy = "EVAL \"local s = ('x'):rep(1e6) for i = 1, 9 do s = s .. s end\" 1 c";
    let mut client = connect(&nodes[0]).await;
    client.expect(&[(failing, "-ERR user_script"); 3]).await;
    client.expect(&[(failing, "-ERR user_script"), (greedy, "-ERR the script exceeded"), ("MGET a b", "[4, 4]")]).await;
    stop(nodes).await;
}
