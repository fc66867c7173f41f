//! Upgrades three members and a joiner of the previous release while the join is in progress.

use quorate::Level;
use quorate::kv::admin::Status;

use crate::support::server::{Server, start_all};
use crate::workloads::Load;
use crate::{Release, ballast, current_binary, run_cli, wait_for_one_layout};

const JOINER: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn join_finishes_while_two_releases_run() {
    upgrade_during_a_join(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn join_finishes_after_the_upgrade() {
    upgrade_during_a_join(4).await;
}

/// The join may finish once `upgrades_during_join` nodes are upgraded.
async fn upgrade_during_a_join(upgrades_during_join: usize) {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    servers.push(Server::fresh(root.path(), "n4", &servers[0].seeds));
    for server in &mut servers {
        server.binary = Release::PREVIOUS.binary();
        server.set("cluster.partitions", "32");
    }
    start_all(&mut servers[..JOINER]).await;
    ballast::write(&servers[0]).await;
    let mut load = Load::start(&servers[..JOINER]);
    servers[JOINER].set_transfer_rate("4KiB");
    servers[JOINER].start();
    wait_until_all_are_counted(&servers).await;

    for (upgraded, index) in (1..).zip([0, JOINER, 1, 2]) {
        load.wait_for_more_writes().await;
        assert!(servers[index].terminate().success());
        load.wait_for_more_writes().await;
        servers[index].binary = current_binary();
        servers[index].start();
        wait_until_all_are_counted(&servers).await;
        if index != JOINER {
            servers[index].wait_until_ready().await;
        }

        if upgraded == upgrades_during_join {
            let ring = servers[0].client().ring().await.unwrap();
            assert!(ring.live.len() > 1, "the join must still be in progress");
            servers[JOINER].set_transfer_rate("64MiB");
            wait_for_one_layout(&servers).await;
            servers[JOINER].wait_until_ready().await;
        }
    }
    load.wait_for_more_writes().await;
    let rounds = load.stop().await;

    // A bucket change does not wait for a member that is down.
    for server in &servers {
        server.wait_for_gossip().await;
    }
    servers[2].kill();
    run_cli(&servers[0], "bucket set late mode=lww --timeout 20s");
    wait_for_one_layout(&servers).await;

    // With an old owner down, many quorums need the joiner.
    Load::assert_stored(&servers[0], rounds, Level::Quorum).await;
    ballast::assert_stored(&servers[0], Level::Quorum).await;
    for server in &servers {
        assert!(!server.log().contains("rollback"), "{}", server.log());
    }
    println!("{rounds} rounds of writes were acknowledged during the join and the upgrade, and all are stored");
}

/// Waits until every node writes to every other, which may still be joining.
async fn wait_until_all_are_counted(servers: &[Server]) {
    let counts_all = |status: &Status| {
        let counted = status.members.iter().filter(|member| ["up", "syncing"].contains(&member.state.as_str()));
        status.health != "not_serving" && counted.count() == servers.len()
    };
    for server in servers {
        server.wait_for("it counts all nodes", counts_all).await;
    }
}
