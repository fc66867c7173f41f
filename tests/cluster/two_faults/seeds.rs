//! All seeds lose their data, and the only other member is late to reconnect.

use crate::linearizable::wait_until;
use crate::support::cpu;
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

#[tokio::test(flavor = "multi_thread")]
async fn wiped_seeds_give_a_surviving_member_time_to_connect() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    start_all(&mut servers).await;
    servers[2].signal("STOP");
    for seed in &mut servers[..2] {
        seed.kill();
        seed.wipe();
        seed.seeds.truncate(2);
    }
    servers[1].start();
    wait_for_reason(&servers[1], "waiting for seed").await;
    servers[0].start();
    wait_for_reason(&servers[0], "in case a cluster already exists").await;
    servers[2].signal("CONT");
    wait_for_reason(&servers[0], "belongs to an existing cluster").await;

    servers[2].kill();
    servers[0].wait_until_up(2).await;
}
