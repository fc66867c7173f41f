//! Invalidations for client-side caches.

use serde_json::json;

use super::{Connection, cluster, configure, connect, next};
use crate::support::cpu;
use crate::support::embedded::{stop, wait_for_one_layout};

/// Sends a command, and returns the first reply that is no invalidation. A new subscription can cause a reset.
async fn call(client: &mut Connection, command: &str) -> String {
    let mut reply = client.call(command).await;
    while reply.starts_with("[invalidate") {
        reply = next(client).await;
    }
    reply
}

/// Repeats a read and a change until the client is told exactly this key, and checks that it is told something each time.
async fn is_told(client: &mut Connection, reads: &[&str], (writer, change): (&mut Connection, &str), key: &str) {
    for _ in 0..20 {
        for read in reads {
            assert!(!call(client, read).await.starts_with('-'));
        }
        writer.call(change).await;
        let push = next(client).await;
        if push == format!("[invalidate, [{key}]]") {
            return;
        }
        assert!(push.starts_with("[invalidate, "), "{push}");
    }
    panic!("{key} is never named");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_through_another_node_or_expiry_invalidates_a_key_that_was_read() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(3, |_| {}).await);
    configure(&nodes, "redis0", json!({"mode": "linearizable"})).await;
    configure(&nodes, "redis1", json!({"role": "cache"})).await;
    let (mut client, mut writer) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    writer.call("MSET a 0 b 0").await;
    client.call("HELLO 3").await;
    assert_eq!(client.call("CLIENT TRACKING ON").await, "OK");
    for select in ["SELECT 0", "SELECT 1"] {
        assert_eq!((call(&mut client, select).await, writer.call(select).await), ("OK".into(), "OK".into()));
        is_told(&mut client, &["GET a"], (&mut writer, "INCR a"), "a").await;
        is_told(&mut client, &["MGET b c"], (&mut writer, "INCR c"), "c").await;
        is_told(&mut client, &["MULTI", "HGET h f", "EXEC"], (&mut writer, "HINCRBY h f 1"), "h").await;
        writer.call("SET brief 1 PX 1500").await;
        // Only the expiry is left to report, once the value has been read without an invalidation since.
        while call(&mut client, "GET brief").await == "1" {
            while !matches!(next(&mut client).await.as_str(), "[invalidate, [brief]]" | "[invalidate, nil]") {}
        }
    }
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn modes_choose_the_keys_and_a_redirection_the_connection() {
    let (_cpu, nodes) = (cpu::shared().await, cluster(1, |_| {}).await);
    let (mut client, mut writer, mut target) =
        (connect(&nodes[0]).await, connect(&nodes[0]).await, connect(&nodes[0]).await);
    writer.call("SET a 0").await;
    // That has created the bucket. When reads move to its layout, the node invalidates all keys.
    wait_for_one_layout(&nodes).await;
    client.call("HELLO 3").await;
    assert_eq!(client.call("CLIENT TRACKING ON OPTIN").await, "OK");
    call(&mut client, "GET ignored").await;
    assert!(writer.call("INFO stats").await.contains("tracking_total_keys:0"));
    is_told(&mut client, &["CLIENT CACHING YES", "GET a"], (&mut writer, "INCR a"), "a").await;
    assert!(call(&mut client, "CLIENT TRACKING ON BCAST").await.starts_with("-ERR"));
    assert_eq!(call(&mut client, "CLIENT TRACKING OFF").await, "OK");

    let id = target.call("CLIENT ID").await;
    target.call("SUBSCRIBE __redis__:invalidate").await;
    assert_eq!(call(&mut client, &format!("CLIENT TRACKING ON BCAST PREFIX user: REDIRECT {id}")).await, "OK");
    assert_eq!(
        client.call("CLIENT TRACKINGINFO").await,
        format!("[flags, [on, bcast], redirect, {id}, prefixes, [user:]]")
    );
    writer.call("SET other 1").await;
    writer.call("SET user:1 ada").await;
    assert_eq!(next(&mut target).await, "[message, __redis__:invalidate, [user:1]]");
    stop(nodes).await;
}
