//! Publish and subscribe across nodes.

use super::{cluster, connect, next, until};
use crate::support::cpu;
use crate::support::embedded::stop;

#[tokio::test(flavor = "multi_thread")]
async fn messages_reach_the_subscribers_of_all_nodes_in_order() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(3, |_| {}).await);
    let (mut by_name, mut by_pattern, mut publisher) =
        (connect(&nodes[0]).await, connect(&nodes[1]).await, connect(&nodes[2]).await);
    by_name
        .expect(&[
            ("SUBSCRIBE news", "[subscribe, news, 1]"),
            ("GET k", "-ERR Can't execute 'get'"),
            ("PING", "[pong, ]"),
        ])
        .await;
    by_pattern.call("HELLO 3").await;
    by_pattern
        .expect(&[
            ("PSUBSCRIBE n*", "[psubscribe, n*, 1]"),
            ("SSUBSCRIBE news", "[ssubscribe, news, 1]"),
            ("GET k", "nil"),
        ])
        .await;
    let script = "EVAL \"redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'news', 3)\" 1 k";
    publisher
        .expect(&[
            ("PUBLISH news 1", "2"),
            ("MULTI", "OK"),
            ("PUBLISH news 2", "QUEUED"),
            ("SET k 1", "QUEUED"),
            ("EXEC", "[2, OK]"),
            (script, "0"),
            ("GET k", "2"),
            ("SPUBLISH news 4", "1"),
            ("PUBLISH other 5", "0"),
            ("PUBSUB NUMSUB news other", "[news, 1, other, 0]"),
            ("PUBSUB CHANNELS ne*", "[news]"),
            ("PUBSUB NUMPAT", "1"),
            ("PUBSUB SHARDCHANNELS", "[news]"),
            (&format!("PUBLISH {} 6", "x".repeat(1025)), "-ERR a channel or pattern can have at most"),
        ])
        .await;
    for number in 1..=3 {
        assert_eq!(next(&mut by_name).await, format!("[message, news, {number}]"));
        assert_eq!(next(&mut by_pattern).await, format!("[pmessage, n*, news, {number}]"));
    }
    assert_eq!(next(&mut by_pattern).await, "[smessage, news, 4]");
    by_name
        .expect(&[("UNSUBSCRIBE", "[unsubscribe, news, 0]"), ("UNSUBSCRIBE", "[unsubscribe, nil, 0]"), ("GET k", "2")])
        .await;
    drop(by_pattern);
    until(&mut publisher, "PUBLISH news 7", "0").await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn multi_publishes_in_order_and_only_if_it_takes_effect() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let (mut subscriber, mut publisher) = (connect(&nodes[0]).await, connect(&nodes[0]).await);
    subscriber.call("SUBSCRIBE c").await;
    let cancelled = ["PING", "EVAL \"while true do end\" 1 k"];
    for [first, script] in [cancelled, ["PUBLISH c 1", "EVAL \"return redis.call('PUBLISH', 'c', 2)\" 1 k"]] {
        for command in ["MULTI", "INCR k", first, script, "PUBLISH c 3", "EXEC"] {
            publisher.call(command).await;
        }
    }
    assert_eq!(publisher.call("GET k").await, "1");
    for number in 1..=3 {
        assert_eq!(next(&mut subscriber).await, format!("[message, c, {number}]"));
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriber_that_does_not_read_is_closed_before_a_gap() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let (mut subscriber, mut publisher) = (connect(&nodes[0]).await, connect(&nodes[0]).await);
    subscriber.call("SUBSCRIBE c").await;
    let padding = "x".repeat((1 << 20) - 3);
    for number in 0..64 {
        publisher.call(&format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n${}\r\n{number:03}{padding}", 1 << 20)).await;
    }
    let mut count = 0;
    while let Ok(message) = subscriber.reply().await {
        assert!(message == format!("[message, c, {count:03}{padding}]"));
        count += 1;
    }
    assert!((1..64).contains(&count), "{count}");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn patterns_that_need_a_slow_search_are_limited() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let (mut subscriber, mut publisher) = (connect(&nodes[0]).await, connect(&nodes[0]).await);
    let run = "a".repeat(500);
    for number in 0..240 {
        let pattern = format!("*{run}{number}{}", if number % 2 == 0 { "" } else { "*" });
        assert!(subscriber.call(&format!("PSUBSCRIBE {pattern}")).await.starts_with("[psubscribe"));
    }
    let slow = |number: u32| format!("*{run}?{number}*");
    for number in 0..4 {
        assert!(subscriber.call(&format!("PSUBSCRIBE {}", slow(number))).await.starts_with("[psubscribe"));
    }
    let refusal = subscriber.call(&format!("PSUBSCRIBE {}", slow(4))).await;
    assert!(refusal.starts_with("-TRYAGAIN") && refusal.contains("between two stars"), "{refusal}");
    subscriber.call(&format!("PUNSUBSCRIBE {}", slow(0))).await;
    assert!(subscriber.call(&format!("PSUBSCRIBE {}", slow(4))).await.starts_with("[psubscribe"));
    for (suffix, receivers) in [("", "0"), ("8", "1"), ("9x", "1"), ("x4", "1")] {
        publisher.expect(&[(&format!("PUBLISH {run}{run}{suffix} hello"), receivers)]).await;
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn list_of_channels_is_complete_or_refused() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(2, |_| {}).await);
    let mut subscriber = connect(&nodes[0]).await;
    for number in 0..4200 {
        assert!(subscriber.call(&format!("SUBSCRIBE {number:01000}")).await.starts_with("[subscribe"));
    }

    for node in &nodes {
        let mut client = connect(node).await;
        let all = client.call("PUBSUB CHANNELS").await;
        assert!(all.starts_with("-ERR a node has over 4 MiB"), "{all:.50}");
        assert_eq!(client.call("PUBSUB CHANNELS *4199").await, format!("[{:01000}]", 4199));
    }
    stop(nodes).await;
}
