//! A fleet forms and admits instances under the conditions that an orchestrator creates.

use std::time::Duration;

use super::{Member, configure_fleet, start_all, start_fleet};
use crate::support::cpu;
use crate::support::process::quorate;
use crate::support::server::{Server, pause};
use crate::support::wait::until;

#[tokio::test]
async fn fleet_forms_beside_a_listed_instance_that_never_listens() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut members = configure_fleet(4, root.path(), &[]);
    members.sort_by_key(|member| member.server.ports.peer);
    start_all(&mut members[1..]).await;
    members[0].server.start();
    members[0].wait_for_members(4).await;
}

#[tokio::test]
async fn members_share_one_certificate_and_keep_out_another_of_the_same_authority() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    for command in ["cert ca", "cert node shop --host shop.internal", "cert node mail --host mail.internal"] {
        assert!(quorate(command.split(' ')).current_dir(root.path()).output().unwrap().status.success());
    }
    let mut members = configure_fleet(3, root.path(), &[]);
    let seeds = members[0].server.seeds.clone();
    members.push(Member::new(Server::fresh(root.path(), "stranger", &seeds)));
    for (Member { server, .. }, name) in members.iter_mut().zip(["shop", "shop", "shop", "mail"]) {
        let certs = root.path().join("certs");
        server.set("node.tls.ca_file", &format!("{}/ca.crt", certs.display()));
        server.set("node.tls.cert_file", &format!("{}/{name}.crt", certs.display()));
        server.set("node.tls.key_file", &format!("{}/{name}.key", certs.display()));
        server.set("node.tls.peer_name", &format!("{name}.internal"));
        // Peers then use TLS, and this test's requests need not.
        server.set("node.tls.mode", "preferred");
        server.start();
    }
    members[0].wait_for_members(3).await;
    members[0].http("PUT", "/v1/kv/orders/1?w=all", "tea").await.expect(204);
    let is_refused = async || members[3].server.readyz().await.is_ok_and(|(_, reason)| reason.contains("certificate"));
    until("the stranger reports the certificate", is_refused).await;
}

#[tokio::test]
async fn instances_that_stop_before_their_admission_leave_no_dead_member() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let members = start_fleet(3, root.path(), &[]).await;
    let seeds = &members[0].server.seeds;
    let start_and_stop = async |name| {
        let mut server = Member::new(Server::fresh(root.path(), name, seeds)).server;
        server.start();
        until("it has asked to join", async || server.log().contains("not a member of cluster")).await;
        pause(Duration::from_millis(300)).await;
        server.signal("TERM");
        assert!(server.wait_for_exit().await.success());
    };
    futures_util::future::join_all(["a", "b", "c"].map(start_and_stop)).await;
    for key in 0..100 {
        assert_eq!(members[0].server.client().status().await.unwrap().members.len(), 3);
        members[0].http("GET", &format!("/v1/kv/orders/{key}"), "").await.expect(404);
        pause(Duration::from_millis(30)).await;
    }
}

#[tokio::test]
async fn fleet_ignores_an_instance_with_other_seed_names_at_a_former_address() {
    let _cpu = cpu::shared().await;
    let roots = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let name_of = |member: &Member| format!("localhost:{}", member.server.ports.peer);
    let mut blue = configure_fleet(3, roots[0].path(), &[]);
    let mut green = configure_fleet(3, roots[1].path(), &[]);
    let seeds = vec![name_of(&blue[0]), blue[0].server.seeds[1].clone(), blue[0].server.seeds[2].clone()];
    blue.iter_mut().for_each(|member| member.server.seeds.clone_from(&seeds));
    start_all(&mut blue).await;
    blue[0].http("PUT", "/v1/kv/orders/1", "blue").await.expect(204);
    let mut stopped = blue.remove(2);
    assert!(stopped.server.terminate().success());

    green[2].server.ports.peer = stopped.server.ports.peer;
    let seeds: Vec<String> = green.iter().map(name_of).collect();
    green.iter_mut().for_each(|member| member.server.seeds.clone_from(&seeds));
    start_all(&mut green).await;
    green[0].http("PUT", "/v1/kv/orders/1", "green").await.expect(204);
    // Twice the time after which one part of a split fleet gives way.
    pause(Duration::from_secs(6)).await;
    assert_eq!(blue[0].http("GET", "/v1/kv/orders/1", "").await.expect(200), "blue");
    assert_eq!(green[2].http("GET", "/v1/kv/orders/1", "").await.expect(200), "green");
}
