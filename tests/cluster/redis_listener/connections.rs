//! Handshakes, pipelining, limits and shutdown.

use super::{cluster, configure, connect};
use crate::support::cpu;
use crate::support::embedded::stop;

#[tokio::test(flavor = "multi_thread")]
async fn handshake_commands_work_without_creating_a_bucket() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    assert!(client.call("HELLO 3 SETNAME web").await.contains("proto, 3"));
    assert!(client.call("INFO").await.contains("redis_mode:standalone"));
    assert!(client.call("COMMAND INFO get").await.starts_with("[[get, 2, "));
    let steps = [
        ("CLIENT GETNAME", "web"),
        ("CLIENT SETINFO LIB-NAME test", "OK"),
        ("CLIENT PAUSE 1", "-ERR"),
        ("CONFIG GET data*", "[databases, 16]"),
        ("CONFIG SET save 1", "-ERR"),
        ("HELLO 4", "-NOPROTO"),
        ("AUTH secret", "-ERR AUTH"),
        ("AUTH default secret", "OK"),
        ("SELECT 16", "-ERR DB index is out of range"),
        ("ECHO", "-ERR wrong number of arguments"),
        ("PFADD visitors ada", "-ERR"),
        ("FLUSHALL", "OK"),
        ("RESET", "RESET"),
        ("CLIENT GETNAME", "nil"),
        ("QUIT", "OK"),
    ];
    client.expect(&steps).await;
    assert!(client.try_call("PING").await.is_err());
    assert_eq!(nodes[0].buckets().unwrap().buckets, []);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_request_runs_no_command() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    for head in ["POST / HTTP/1.1", "PUT /x HTTP/1.1", "OPTIONS * HTTP/1.1", "Host: localhost"] {
        let mut browser = connect(&nodes[0]).await;
        let reply = browser.try_call(&format!("{head}\r\n\r\nSET from page")).await.unwrap();
        assert!(reply.contains("not HTTP") && browser.reply().await.is_err(), "{head}: {reply}");
    }
    assert_eq!(connect(&nodes[0]).await.call("GET from").await, "nil");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_keeps_the_order_of_replies_and_of_each_key() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3, |_| {}).await;
    configure(&nodes, "redis1", serde_json::json!({"role": "cache"})).await;
    for database in 0..2 {
        let mut steps = vec![(format!("SELECT {database}"), "OK".to_owned())];
        for index in 0..300 {
            let (key, count) = (index % 7, (index / 7 + 1).to_string());
            steps.push((format!("INCR k{key}"), count.clone()));
            match index % 5 {
                0 => steps.push((format!("GET k{key}"), count)),
                1 => steps.push((format!("LPUSH k{key} x"), "-WRONGTYPE".to_owned())),
                2 => steps.push((format!("MGET none k{key}"), format!("[nil, {count}]"))),
                _ => {}
            }
        }
        let steps: Vec<_> = steps.iter().map(|(command, reply)| (command.as_str(), reply.as_str())).collect();
        connect(&nodes[1]).await.expect(&steps).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_writes_to_a_key_share_proposals_and_reads_need_none() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let proposals = || {
        let text = nodes[0].metrics_text();
        let count = text.lines().find_map(|line| line.strip_prefix("quorate_linearizable_proposals_total "));
        count.unwrap().parse::<u32>().unwrap()
    };
    let mut client = connect(&nodes[0]).await;
    client.expect(&[("SET k v", "OK"); 100]).await;
    let after_writes = proposals();
    assert!(after_writes < 20, "{after_writes} proposals");
    client.expect(&[("GET k", "v"), ("MULTI", "OK"), ("TTL k", "QUEUED"), ("EXEC", "[-1]"), ("HLEN h", "0")]).await;
    assert_eq!(proposals(), after_writes);
    stop(nodes).await;
}

/// redis-py sends a whole pipeline before it reads. Both directions exceed the sockets' buffers here.
#[tokio::test(flavor = "multi_thread")]
async fn client_may_send_a_large_pipeline_before_reading() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let (mut client, text) = (connect(&nodes[0]).await, "x".repeat(1 << 20));
    client.send(&format!("*2\r\n$4\r\nECHO\r\n${}\r\n{text}\r\n", text.len()).repeat(24)).await.unwrap();
    for _ in 0..24 {
        assert!(client.reply().await.unwrap() == text);
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_keys_values_and_replies_are_refused() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    assert_eq!(client.set_long("big", 1 << 20).await, "OK");
    assert!(client.set_long("big", (1 << 20) + 1).await.contains("max_value"));
    let (long_key, many) = (format!("GET {}", "k".repeat(1025)), format!("MGET{}", " big".repeat(100)));
    let steps = [
        ("SET small 1", "OK"),
        ("APPEND big x", "-ERR"),
        ("EXPIRE big 100", "1"),
        ("STRLEN big", "1048576"),
        (&long_key, "-ERR a key must be"),
        (&many, "-ERR the reply"),
        ("MSET small 2 '' 3", "-ERR a key must be"),
        ("GET small", "1"),
    ];
    client.expect(&steps).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_closes_idle_connections() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1, |_| {}).await;
    let mut client = connect(&nodes[0]).await;
    assert_eq!(client.call("PING").await, "PONG");
    let shutdown = tokio::spawn(async move { nodes[0].shutdown_within(std::time::Duration::from_secs(3600)).await });
    assert!(client.reply().await.is_err());
    shutdown.await.unwrap().unwrap();
}
