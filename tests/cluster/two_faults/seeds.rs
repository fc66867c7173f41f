//! All seeds lose their data, and the only other member is late to reconnect.

use crate::linearizable::wait_until;
use crate::support::cpu;
use crate::support::process::{quorate, stdout};
use crate::support::server::{Server, start_all};

/// Waits until the node gives this reason for not being ready, and fails if it becomes ready.
async fn wait_for_reason(server: &Server, reason: &str) {
    wait_until(reason, async || {
        let Ok((status, body)) = server.readyz().await else { return false };
        assert_eq!(status, 503, "the seeds have created a second cluster: {body}");
        body.contains(reason)
    })
    .await;
}

async fn check_wiped_seeds(seed_count: usize) {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    start_all(&mut servers).await;
    servers[2].signal("STOP");
    for seed in &mut servers[..2] {
        seed.kill();
        seed.wipe();
        seed.seeds.truncate(seed_count);
    }
    servers[1].start();
    wait_for_reason(&servers[1], "waiting for seed").await;
    servers[0].start();
    wait_for_reason(&servers[0], "in case a cluster already exists").await;
    servers[2].signal("CONT");
    wait_for_reason(&servers[0], "belongs to an existing cluster").await;

    let doctor = ["doctor", "--endpoint", &servers[0].client_address(), "--admin", &servers[0].admin_address()];
    let findings = stdout(&quorate(doctor).output().unwrap());
    assert!(findings.contains("is not serving clients") && !findings.contains("all 0 answer"), "{findings}");

    // The operator follows the message's advice for a new cluster.
    servers.iter_mut().for_each(Server::kill);
    start_all(&mut servers[..seed_count]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_seeds_give_a_surviving_member_time_to_connect() {
    check_wiped_seeds(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_sole_seed_gives_a_surviving_member_time_to_connect() {
    check_wiped_seeds(1).await;
}
