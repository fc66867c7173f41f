//! A crash or a cut stops only the requests that it must.

use super::{Member, configure_fleet, start_all, start_fleet};
use crate::support::cpu;
use crate::support::server::Server;
use crate::support::wait::until;

const KEYS: usize = 100;

async fn write_keys(member: &Member, bucket: &str, level: &str) {
    for key in 0..KEYS {
        member.http("PUT", &format!("/v1/kv/{bucket}/{key}?w={level}"), &key.to_string()).await.expect(204);
    }
}

/// Returns the keys that have their value. All others must fail with 503.
async fn readable_keys(member: &Member, bucket: &str, level: &str) -> Vec<usize> {
    let mut readable = Vec::new();
    for key in 0..KEYS {
        let response = member.http("GET", &format!("/v1/kv/{bucket}/{key}?r={level}"), "").await;
        if response.status != 503 {
            assert_eq!(response.expect(200), key.to_string());
            readable.push(key);
        }
    }
    readable
}

async fn start_two_regions(root: &std::path::Path) -> Vec<Member> {
    let mut members = configure_fleet(6, root, &[("cluster.partitions", "16"), ("node.bootstrap_expect", "6")]);
    for (index, member) in members.iter_mut().enumerate() {
        member.server.set("node.region", if index < 3 { "eu" } else { "us" });
    }
    start_all(&mut members).await;
    members
}

#[tokio::test]
async fn two_crashes_of_seven_close_only_the_partitions_that_they_shared() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut members =
        start_fleet(7, root.path(), &[("cluster.partitions", "32"), ("node.bootstrap_expect", "7")]).await;
    write_keys(&members[0], "orders", "quorum").await;
    members[0].server.wait_for_gossip().await;
    let mut owners = Vec::new();
    for key in 0..KEYS {
        let id = quorate::ObjectId::new(
            quorate::Bucket::new("orders").unwrap(),
            quorate::Key::new(key.to_string()).unwrap(),
        );
        let found = members[0].server.client().owners(&id).await.unwrap().owners;
        owners.push(found.into_iter().map(|owner| owner.node).collect::<Vec<_>>());
    }
    let crashed = &owners[0][..2];
    for index in (0..members.len()).rev() {
        if crashed.contains(&members[index].server.client().status().await.unwrap().node) {
            members.remove(index).server.kill();
        }
    }
    let survivor = &members[0];
    survivor.wait_for_members(5).await;
    until("the change is complete", async || survivor.metric("quorate_layouts_live").await == Some(1)).await;

    let untouched: Vec<usize> =
        (0..KEYS).filter(|key| !crashed.iter().all(|name| owners[*key].contains(name))).collect();
    assert_eq!(readable_keys(survivor, "orders", "quorum").await, untouched);
    for path in ["/v1/kv/orders/0", "/v1/buckets/orders/keys"] {
        assert_eq!(survivor.http("GET", path, "").await.expect_json(503)["reason"], "data_lost");
    }
    survivor.admin("POST", "/admin/layout/accept-data-loss").await.expect(202);
    survivor.http("GET", "/v1/buckets/orders/keys", "").await.expect(200);
}

#[tokio::test]
async fn crash_of_a_region_leaves_open_a_bucket_that_it_never_stored() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut members = start_two_regions(root.path()).await;
    members[0].http("PUT", "/v1/buckets/local", r#"{"regions": {"us": 0}}"#).await.expect(201);
    write_keys(&members[0], "local", "quorum").await;
    for member in &members {
        until("the change is complete", async || member.metric("quorate_layouts_live").await == Some(1)).await;
    }
    members.truncate(3);
    members[0].wait_for_members(3).await;
    assert_eq!(readable_keys(&members[0], "local", "quorum").await.len(), KEYS);
    assert_eq!(members[0].http("GET", "/v1/kv/global/1", "").await.expect_json(503)["reason"], "data_lost");
}

#[tokio::test]
async fn clean_stop_does_not_wait_for_a_crashed_member() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut members = start_fleet(4, root.path(), &[("cluster.remove_after", "60s")]).await;
    write_keys(&members[0], "orders", "quorum").await;
    members[3].server.kill();
    members[2].server.signal("TERM");
    assert!(members[2].server.wait_for_exit().await.success());
    assert_eq!(readable_keys(&members[0], "orders", "quorum").await.len(), KEYS);
}

#[tokio::test]
async fn accepting_a_loss_beside_silent_members_fails_with_a_command_that_works() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = start_fleet(3, root.path(), &[]).await;
    write_keys(&members[0], "orders", "all").await;
    members[1..].iter().for_each(|member| member.server.signal("STOP"));
    members[0].wait_for("they are down", |status| status.attention.iter().any(|it| it.code == "no_majority")).await;
    let error = members[0].admin("POST", "/admin/layout/accept-data-loss").await.expect_json(409);
    let command = error["detail"].as_str().unwrap().split('`').nth(1).unwrap().replace('\'', "");

    let mut force = crate::support::process::quorate(command.split(' ').skip(1));
    let output = force.args(["--yes", "--admin", &members[0].server.admin_address()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    until("reads succeed", async || readable_keys(&members[0], "orders", "quorum").await.len() == KEYS).await;
}

#[tokio::test]
async fn region_scales_out_and_in_while_the_other_is_silent() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut members = start_two_regions(root.path()).await;
    members[0].http("PUT", "/v1/buckets/pages", r#"{"role": "cache"}"#).await.expect(201);
    members[3..].iter().for_each(|member| member.server.signal("STOP"));
    let mut guest = Member::new(Server::fresh(root.path(), "guest", &members[0].server.seeds));
    guest.server.set("node.region", "eu");
    guest.server.set("cluster.partitions", "16");
    guest.server.start();
    until("the guest serves", async || {
        guest.server.readyz().await.is_ok_and(|(status, body)| status == 503 && body.contains("it serves requests"))
    })
    .await;
    for bucket in ["orders", "pages"] {
        write_keys(&guest, bucket, "local_quorum").await;
        assert_eq!(readable_keys(&guest, bucket, "local_quorum").await.len(), KEYS);
    }
    members[0].server.signal("TERM");
    assert!(members[0].server.wait_for_exit().await.success());

    members[3..].iter().for_each(|member| member.server.signal("CONT"));
    guest.wait_for_members(6).await;
    assert_eq!(readable_keys(&guest, "orders", "local_quorum").await.len(), KEYS);
}
