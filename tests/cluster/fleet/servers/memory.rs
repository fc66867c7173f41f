//! Only live values can fill a member's memory.

use std::path::Path;

use super::{Member, start_fleet};
use crate::support::cpu;
use crate::support::wait::until;

const VALUE_BYTES: usize = 128 << 10;

async fn small_fleet(size: usize, root: &Path) -> Vec<Member> {
    start_fleet(size, root, &[("node.memory", "64MiB")]).await
}

/// Writes new keys until one gets 507 or they have twice the size of the store.
async fn fill(member: &Member, bucket: &str, query: &str) {
    let value = "x".repeat(VALUE_BYTES);
    for key in 0..256 {
        let response = member.http("PUT", &format!("/v1/kv/{bucket}/{key}?w=all{query}"), &value).await;
        if response.status != 204 {
            assert!(response.status == 507 || response.body.contains("full"), "{response:?}");
            return;
        }
    }
}

/// Waits until the store takes a third of its size in new values.
async fn assert_space_returns(member: &Member) {
    let value = "x".repeat(VALUE_BYTES);
    for key in 0..40 {
        let path = format!("/v1/kv/other/{key}");
        until("the space returns", async || member.http("PUT", &path, &value).await.status == 204).await;
    }
}

#[tokio::test]
async fn expired_values_make_room_while_a_member_is_down() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = start_fleet(3, root.path(), &[("node.memory", "64MiB"), ("cluster.remove_after", "1h")]).await;
    fill(&members[0], "sessions", "&ttl=3s").await;
    members[2].server.signal("STOP");
    assert_space_returns(&members[0]).await;
}

#[tokio::test]
async fn full_members_free_the_pages_of_a_deleted_collection() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = small_fleet(3, root.path()).await;
    let (member, value) = (&members[0], "x".repeat(32 << 10));
    for field in 0..256 {
        assert_eq!(member.redis(&format!("HSET hash {field:03} {value}")).await, "1");
    }
    fill(member, "ballast", "").await;
    // The members that are not yet full take these, so that the sweep finds no room anywhere.
    for key in 0..32 {
        member.http("PUT", &format!("/v1/kv/ballast/last-{key}?w=one"), &value).await;
    }
    assert_eq!(member.redis("DEL hash").await, "1");
    assert_space_returns(member).await;
}

#[tokio::test]
async fn change_log_leaves_room_for_the_keys_that_it_follows() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = small_fleet(1, root.path()).await;
    members[0].http("PUT", "/v1/buckets/followed", r#"{"changes": true, "mode": "lww"}"#).await.expect(201);
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    // The log holds keys, so long ones fill it sooner.
    let overwrite = async |key: usize| {
        let url = format!("http://{}/v1/kv/followed/{key:01000}?timeout=30s", members[0].server.client_address());
        for _ in 0..170 {
            assert_eq!(client.put(&url).body("value").send().await.unwrap().status(), 204);
        }
    };
    futures_util::future::join_all((0..100).map(overwrite)).await;
}

#[tokio::test]
async fn full_member_renews_a_lock_and_warns_of_its_lack_of_headroom() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = small_fleet(4, root.path()).await;
    let member = &members[0];
    member.http("PUT", "/v1/buckets/locks", r#"{"mode": "linearizable", "n": 4}"#).await.expect(201);
    member.http("PUT", "/v1/buckets/ballast", r#"{"n": 4}"#).await.expect(201);
    member.http("PUT", "/v1/kv/locks/job?ttl=10m", "holder").await.expect(204);
    let warns = |status: &quorate::kv::admin::Status| status.attention.iter().any(|it| it.code == "no_memory_headroom");
    assert!(!warns(&member.server.client().status().await.unwrap()));
    fill(member, "ballast", "").await;
    let value = "x".repeat(VALUE_BYTES);
    until("the members are full", async || member.http("PUT", "/v1/kv/ballast/last?w=one", &value).await.status == 507)
        .await;

    member.http("PUT", "/v1/kv/locks/job?ttl=20m", "holder").await.expect(204);
    member.http("PUT", "/v1/kv/locks/other?ttl=20m", "holder").await.expect(507);
    member.wait_for("status warns", warns).await;
}
