//! Opens the data directories of a cluster that was stopped during a join, before format version 5.
//!
//! Such a layout has no trailer, so its joiner follows other rules (`ring::trailer`). The fixture is the cluster of
//! 0.5.0's, which 0.8.0 has run until `n4` had a part of its partitions. Later releases cannot write this state.

use std::path::Path;

use quorate::Level;
use quorate::kv::admin::Status;

use crate::stored_data::{
    assert_contents, assert_format_5_starts, cluster_on_recorded_ports, recorded_responses, uses_zstd,
    wait_for_hinted_writes,
};
use crate::support::server::Server;
use crate::{Release, ballast, enable_redis, format_2_data, format_3_data, pack, unpack, wait_for_one_layout};

const FIXTURE: &str = "unfinished-join.tar.gz";
const JOINER: usize = 3;
const JOINER_PORT: u16 = 7975;

fn add_joiner(servers: &mut Vec<Server>, root: &Path) {
    let mut joiner = Server::fresh(root, "n4", &servers[0].seeds);
    joiner.ports.peer = JOINER_PORT;
    joiner.set("cluster.partitions", "64");
    joiner.set("node.timeout", "10s");
    joiner.set_transfer_rate("4KiB");
    servers.push(joiner);
    enable_redis(servers);
}

async fn assert_joining_without_trailer(servers: &[Server]) {
    for server in servers {
        server.wait_for("it sees the join", |status| status.members.len() == 4 && status.change.is_some()).await;
        assert!(server.client().ring().await.unwrap().live.len() > 1, "the join must be in progress");
        assert!(!uses_zstd(server), "the layout must have no trailer");
    }
}

#[tokio::test]
async fn join_finishes_and_keeps_every_key() {
    let root = unpack(FIXTURE);
    let expected = recorded_responses(root.path());
    let (_ports, mut servers) = cluster_on_recorded_ports(Release::V0_5_0, root.path()).await;
    add_joiner(&mut servers, root.path());
    servers.iter_mut().for_each(Server::start);
    assert_joining_without_trailer(&servers).await;

    servers[JOINER].set_transfer_rate("64MiB");
    wait_for_one_layout(&servers).await;
    assert_format_5_starts(&servers).await;
    wait_for_one_layout(&servers).await;
    let ring = servers[0].client().ring().await.unwrap();
    assert_eq!(ring.members.len(), 4);

    assert_contents(&servers, &expected).await;
    ballast::assert_stored(&servers[JOINER], Level::One).await;
    format_2_data::assert_values(&servers).await;
    format_3_data::assert_values(&servers).await;

    // With an old owner down, many quorums need the joiner's copies and its vote.
    servers[0].kill();
    ballast::assert_stored(&servers[1], Level::Quorum).await;
    format_3_data::assert_values(&servers[1..]).await;
}

#[tokio::test]
#[ignore = "rewrites a fixture, with the binary of 0.8.0"]
async fn write_fixture() {
    let root = Release::V0_5_0.unpack_fixture();
    let (_ports, mut servers) = cluster_on_recorded_ports(Release::V0_5_0, root.path()).await;
    add_joiner(&mut servers, root.path());
    servers.iter_mut().for_each(|server| server.binary = Release::V0_8_0.binary());

    // A join starts format version 5 only if every member has reported its release, and `n2` has not.
    for index in [0, 2] {
        servers[index].start();
    }
    for index in [0, 2] {
        servers[index].wait_until_ready().await;
    }
    ballast::write(&servers[0]).await;
    servers[JOINER].start();
    servers[0].wait_for("it admits the joiner", |status| status.members.len() == 4).await;

    servers[1].start();
    wait_for_hinted_writes(&servers, &recorded_responses(root.path())).await;
    let has_copied = |status: &Status| status.change.as_ref().is_some_and(|change| change.done > 0);
    servers[JOINER].wait_for("it has some partitions", has_copied).await;
    assert_joining_without_trailer(&servers).await;

    for server in &mut servers {
        assert!(server.terminate().success());
    }
    pack(FIXTURE, root.path(), &["./regions", "./backups", "snapshots", "*token*", "n4.toml"]);
}
