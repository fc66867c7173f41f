//! Runs this checkout beside a release before the previous one. They must refuse each other, and change nothing.

use std::path::Path;
use std::time::Duration;

use quorate::{Kv, Level};
use reqwest::Method;

use crate::stored_data::{
    assert_contents, cluster, cluster_on_recorded_ports, recorded_responses, uses_zstd, wait_for_hinted_writes,
};
use crate::support::data::{self, for_each_concurrent};
use crate::support::server::{Server, pause, start_all};
use crate::support::wait::until;
use crate::{Release, current_binary, format_2_data, name_of, request, run_cli, wait_for_one_layout};

/// Number of writes while a node is refused. They take long enough for several handshakes.
const KEYS: usize = 50;

fn names_both_ways(text: &str) -> bool {
    let without_patch = |version: &'static str| version.rsplit_once('.').unwrap().0;
    let first = format!("upgrade every node to {} first", without_patch(Release::PREVIOUS.version()));
    let second = format!("stop all nodes and then start them all with {}", without_patch(env!("CARGO_PKG_VERSION")));
    text.contains(&first) && text.contains(&second)
}

async fn start_with(servers: &mut [Server], binary: &Path) {
    servers.iter_mut().for_each(|server| server.binary = binary.into());
    start_all(servers).await;
    for server in &*servers {
        server.wait_until_ready().await;
    }
}

/// Starts a stopped member beside its running peers.
async fn start_with_previous_release(server: &mut Server) {
    server.binary = Release::PREVIOUS.binary();
    server.start();
    server.wait_until_ready().await;
}

/// Returns the version and hash of each node's newest layout.
async fn layouts(servers: &[Server]) -> Vec<(u64, String)> {
    let mut layouts = Vec::new();
    for server in servers {
        let ring = server.client().ring().await.unwrap();
        layouts.push((ring.version, ring.hash));
    }
    layouts
}

async fn write_keys(server: &Server, prefix: &str) {
    let client = &server.client();
    for_each_concurrent(0..KEYS, |key| async move {
        client.put(data::id(&format!("{prefix}/{key}")), "value".into(), data::write(Level::All)).await.unwrap();
    })
    .await;
}

async fn assert_keys(server: &Server, prefix: &str, r: Level) {
    let client = &server.client();
    for_each_concurrent((0..KEYS).map(|key| format!("{prefix}/{key}")), |key| async move {
        assert_eq!(data::value(client, &key, r).await.as_deref(), Some("value"), "{key}");
    })
    .await;
}

/// Waits for the refusal, and checks that `refused` serves nothing while the `others` serve keys below `prefix`.
async fn assert_refused(refused: &Server, others: &[&Server], prefix: &str) {
    let explains = |(_, body): (u16, String)| names_both_ways(&body);
    until("the refused node explains why", async || refused.readyz().await.is_ok_and(explains)).await;

    for key in 0..KEYS {
        let (writer, reader) = (others[key % others.len()].client(), others[(key + 1) % others.len()].client());
        let key = format!("{prefix}/{key}");
        writer.put(data::id(&key), "value".into(), data::write(Level::Quorum)).await.unwrap();
        assert_eq!(data::value(&reader, &key, Level::Quorum).await.as_deref(), Some("value"));

        assert_eq!(refused.readyz().await.unwrap().0, 503);
        for method in [Method::GET, Method::PUT] {
            let response = request(refused, method, "cities/refused?consistency=one&timeout=50ms").send().await;
            assert_eq!(response.unwrap().status(), 503);
        }
        pause(Duration::from_millis(100)).await;
    }
}

/// Restarts a member of an old cluster with this checkout, and checks that it is refused.
async fn upgrade_one(servers: &mut [Server], index: usize) {
    assert!(servers[index].terminate().success());
    let logged = servers[index].log().len();
    servers[index].binary = current_binary();
    servers[index].start();

    let upgraded = &servers[index];
    let others: Vec<&Server> = servers.iter().filter(|server| server.binary != upgraded.binary).collect();
    assert_refused(upgraded, &others, name_of(upgraded)).await;
    assert!(names_both_ways(&upgraded.log()[logged..]), "the refused node has not logged why");

    // An old node keeps the first reason that a member is down, which is the stop. So it shows the refusal only after a
    // restart, which the refusal must not keep from serving.
    let old = &mut servers[(index + 1) % servers.len()];
    assert!(old.terminate().success());
    let logged = old.log().len();
    old.start();
    old.wait_until_ready().await;
    old.wait_for("it names both ways", |status| status.attention.iter().any(|it| names_both_ways(&it.text))).await;
    assert!(names_both_ways(&old.log()[logged..]), "the old node has not logged why");
}

/// Upgrades each member in turn, and returns it to its release.
async fn upgrade_and_return_each(servers: &mut [Server]) {
    write_keys(&servers[0], "before").await;
    wait_for_one_layout(servers).await;
    let before = layouts(servers).await;

    for index in 0..servers.len() {
        upgrade_one(servers, index).await;

        assert!(servers[index].terminate().success());
        servers[index].binary = Release::REFUSED.binary();
        servers[index].start();
        servers[index].wait_until_safe().await;
        for server in &*servers {
            run_cli(server, "hints wait --timeout 60s");
        }
        assert_keys(&servers[index], "before", Level::One).await;
        assert_keys(&servers[index], name_of(&servers[index]), Level::All).await;
        assert_eq!(data::value(&servers[index].client(), "refused", Level::All).await, None);
        assert_eq!(layouts(servers).await, before);
    }
}

#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn upgraded_member_is_refused_and_can_return() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(root.path());
    start_with(&mut servers, &Release::REFUSED.binary()).await;
    upgrade_and_return_each(&mut servers).await;
}

#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn refused_member_does_not_start_format_5() {
    let root = Release::V0_5_0.unpack_fixture();
    let expected = recorded_responses(root.path());
    let (_ports, mut servers) = cluster_on_recorded_ports(Release::V0_5_0, root.path()).await;
    start_with(&mut servers, &Release::REFUSED.binary()).await;
    wait_for_hinted_writes(&servers, &expected).await;

    upgrade_and_return_each(&mut servers).await;
    assert!(!servers.iter().any(uses_zstd));
    assert_contents(&servers, &expected).await;
    format_2_data::assert_values(&servers).await;
}

#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn old_joiner_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(root.path());
    start_with(&mut servers, &current_binary()).await;
    write_keys(&servers[0], "before").await;
    let before = layouts(&servers).await;

    let mut joiner = Server::fresh(root.path(), "n4", &servers[0].seeds);
    joiner.binary = Release::REFUSED.binary();
    joiner.set("cluster.partitions", "64");
    joiner.start();
    assert_refused(&joiner, &servers.iter().collect::<Vec<_>>(), "during").await;

    assert!(servers.iter().any(|server| names_both_ways(&server.log())), "no member has logged the refusal");
    assert_eq!(layouts(&servers).await, before);
    for prefix in ["before", "during"] {
        assert_keys(&servers[1], prefix, Level::All).await;
    }
}

#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn full_stop_after_a_refusal_upgrades_the_cluster() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(root.path());
    start_with(&mut servers, &Release::REFUSED.binary()).await;
    write_keys(&servers[0], "before").await;
    format_2_data::write(&servers[0], root.path()).await;
    upgrade_one(&mut servers, 0).await;

    for server in &mut servers {
        assert!(server.terminate().success());
    }
    start_with(&mut servers, &current_binary()).await;

    write_keys(&servers[2], "after").await;
    for prefix in ["before", "n1", "after"] {
        assert_keys(&servers[0], prefix, Level::All).await;
    }
    format_2_data::assert_values(&servers).await;
    format_2_data::assert_client_tokens(&servers, root.path()).await;
}

/// Returns the status and body of a touch.
async fn touch(server: &Server, key: &str) -> (u16, String) {
    let path = format!("{}/{key}?touch=true&ttl=1h", data::id(key).bucket);
    let response = request(server, Method::PATCH, &path).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

/// The second node runs the previous release, and would pass the first one's writes on to the third.
#[tokio::test]
#[ignore = "needs the released binaries: scripts/test upgrade"]
async fn member_in_between_does_not_hide_a_refused_one() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(root.path());
    start_with(&mut servers, &Release::REFUSED.binary()).await;
    write_keys(&servers[0], "before").await;
    assert!(servers[1].terminate().success());
    start_with_previous_release(&mut servers[1]).await;

    assert!(servers[0].terminate().success());
    servers[0].binary = current_binary();
    servers[0].start();
    assert_refused(&servers[0], &[&servers[1], &servers[2]], "during").await;

    // The old member could return at any time.
    assert!(servers[2].terminate().success());
    servers[0].wait_until_ready().await;
    let is_refused = |(_, body): (u16, String)| body.contains("n3 runs a release without touch");
    until("gossip shows the old member", async || is_refused(touch(&servers[0], "absent").await)).await;
    assert!(is_refused(touch(&servers[0], "before/0").await));

    start_with_previous_release(&mut servers[2]).await;
    until("a touch succeeds", async || touch(&servers[0], "before/0").await.0 < 300).await;
    assert_keys(&servers[0], "during", Level::All).await;
}
