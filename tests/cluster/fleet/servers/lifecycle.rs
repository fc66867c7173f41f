//! Servers that are stopped or paused.

use super::start_fleet;
use crate::support::cpu;
use crate::support::wait::until;

#[tokio::test]
async fn sigterm_hands_over_and_leaves_no_data_directory() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    // With a single replica, a key outlives its owner only through the hand-over.
    let mut members = start_fleet(3, root.path(), &[("cluster.n", "1")]).await;
    for key in 0..30 {
        members[0].http("PUT", &format!("/v1/kv/orders/{key}"), &key.to_string()).await.expect(204);
    }
    while let Some(mut leaver) = members.pop() {
        for key in 0..30 {
            assert_eq!(leaver.http("GET", &format!("/v1/kv/orders/{key}"), "").await.expect(200), key.to_string());
        }
        assert!(!leaver.server.directory.exists());
        leaver.server.signal("TERM");
        assert!(leaver.server.wait_for_exit().await.success());
        assert!(!leaver.server.directory.exists());
    }
}

#[tokio::test]
async fn paused_member_is_removed_and_rejoins_on_the_same_ports() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = start_fleet(3, root.path(), &[]).await;
    let paused = &members[2];
    paused.http("PUT", "/v1/kv/orders/before", "tea").await.expect(204);
    assert_eq!(paused.redis("SET before tea").await, "OK");

    paused.server.signal("STOP");
    for member in &members[..2] {
        member.wait_for_members(2).await;
    }
    members[0].http("PUT", "/v1/kv/orders/during", "milk").await.expect(204);
    assert_eq!(members[0].redis("SET during milk").await, "OK");

    paused.server.signal("CONT");
    until("the member rejoins", async || paused.metric("quorate_fleet_rejoins_total").await == Some(1)).await;
    for member in &members {
        member.wait_for_members(3).await;
    }
    for (key, value) in [("before", "tea"), ("during", "milk")] {
        assert_eq!(paused.http("GET", &format!("/v1/kv/orders/{key}?r=all"), "").await.expect(200), value);
        assert_eq!(paused.redis(&format!("GET {key}")).await, value);
    }
    paused.http("PUT", "/v1/kv/orders/after?w=all", "rice").await.expect(204);
    assert_eq!(paused.redis("SET after rice").await, "OK");
}
