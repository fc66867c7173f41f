//! Upgrades a cluster of released nodes one node at a time while clients read and write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::env::Env;
use quorate::kv::admin::Status;
use quorate::{
    Bucket, BucketHandle, Client, ClientConfig, HandleError, Key, Kv, Level, ObjectId, ReadOptions, WriteOptions,
};
use tokio::task::JoinSet;

use crate::cache_upgrade::Caches;
use crate::format_2_upgrade::Format2;
use crate::format_3_upgrade::Format3;
use crate::support::data::{self, for_each_concurrent};
use crate::support::server::{Server, pause, start_all};
use crate::{Release, enable_redis, format_5_data, format_6_data, run_cli};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of writes to wait for in each state of the cluster.
const WRITES_PER_STAGE: usize = 500;
/// The bucket modes that need every member to be upgraded.
const NEW_MODES: [&str; 4] = ["linearizable", "counter", "set", "map"];

#[derive(Default)]
struct Load {
    writes: AtomicUsize,
    stop: AtomicBool,
}

impl Load {
    /// Starts a client for each node. Each prefers a different one, so both versions coordinate requests.
    fn start(servers: &[Server]) -> (Arc<Self>, JoinSet<()>) {
        let load = Arc::new(Self::default());
        let mut endpoints: Vec<_> = servers.iter().map(|node| format!("http://{}", node.client_address())).collect();
        let mut clients = JoinSet::new();
        for _ in servers {
            endpoints.rotate_left(1);
            let client = Client::new(ClientConfig::new(endpoints.clone()), Env::real()).unwrap();
            clients.spawn(Arc::clone(&load).run(client.without_routing()));
        }
        (load, clients)
    }

    /// Writes numbered keys and reads each back at quorum. Any failed request fails the test.
    async fn run(self: Arc<Self>, client: Client) {
        while !self.stop.load(Ordering::Relaxed) {
            let n = self.writes.fetch_add(1, Ordering::Relaxed);
            let options = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
            client.put(id(n), n.to_string().into(), options).await.unwrap();
            assert_stored(&client, n, Level::Quorum).await;
        }
    }

    async fn wait_for_more_writes(&self) {
        let target = self.writes.load(Ordering::Relaxed) + WRITES_PER_STAGE;
        let reached = async {
            while self.writes.load(Ordering::Relaxed) < target {
                pause(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(12 * TIMEOUT, reached).await.expect("the clients stopped making progress");
    }
}

fn id(n: usize) -> ObjectId {
    ObjectId::new(Bucket::new("upgrade").unwrap(), Key::new(n.to_string()).unwrap())
}

async fn assert_stored(client: &Client, n: usize, r: Level) {
    let read = client.get(id(n), ReadOptions { r, timeout: TIMEOUT, ..ReadOptions::default() }).await.unwrap();
    assert!(!read.siblings.is_empty(), "acknowledged write {n} is missing");
    for sibling in read.siblings {
        assert_eq!(sibling.value.unwrap().bytes, n.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_1_0_fails_no_request_and_loses_no_write() {
    upgrade_from(Release::V0_1_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_2_0_fails_no_request_and_keeps_caches_current() {
    upgrade_from(Release::V0_2_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_3_0_fails_no_request_in_any_kind_of_bucket() {
    upgrade_from(Release::V0_3_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_4_0_fails_no_transaction_and_no_backup() {
    upgrade_from(Release::V0_4_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_5_0_fails_no_request() {
    upgrade_from(Release::V0_5_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_6_0_fails_no_request_and_no_query() {
    upgrade_from(Release::V0_6_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_7_0_fails_no_request_and_continues_its_archive() {
    upgrade_from(Release::V0_7_0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_4_0_finishes_a_join_while_two_releases_run() {
    upgrade_during_a_join(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_4_0_finishes_a_join_that_outlasts_it() {
    upgrade_during_a_join(4).await;
}

/// A node of 0.4.0 switches its reads only once every member is synced, so the others must not switch earlier.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test-upgrade"]
async fn rolling_upgrade_from_0_4_0_keeps_reads_on_an_old_node_while_an_upgraded_one_is_down() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    servers[0].binary = Release::V0_4_0.binary();
    start_all(&mut servers).await;
    let old = servers[0].client();
    old.put(data::id("k"), "v".into(), data::write(Level::All)).await.unwrap();
    for server in &servers {
        server.wait_for_gossip().await;
    }
    servers[2].kill();
    run_cli(&servers[1], "bucket set late mode=lww --timeout 20s");
    // This outlasts the time for which a change waits for its bystanders.
    for _ in 0..100 {
        assert_eq!(data::value(&old, "k", Level::Quorum).await.as_deref(), Some("v"));
        pause(Duration::from_millis(50)).await;
    }
}

/// Upgrades three members and a joiner of 0.4.0. The join may finish once `upgrades_during_join` nodes are upgraded.
async fn upgrade_during_a_join(upgrades_during_join: usize) {
    const JOINER: usize = 3;
    // Each start of the joiner copies 1 MiB before its rate limit applies, so it needs several times as much.
    let ballast: Vec<_> = (0..512).map(|n| (format!("ballast/{n}"), format!("{n:016384}"))).collect();
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    servers.push(Server::fresh(root.path(), "n4", &servers[0].seeds));
    for server in &mut servers {
        server.binary = Release::V0_4_0.binary();
        server.set("cluster.partitions", "32");
    }
    start_all(&mut servers[..JOINER]).await;
    let client = &servers[0].client();
    for_each_concurrent(&ballast, |(key, value)| async move {
        client.put(data::id(key), value.clone().into(), data::write(Level::Quorum)).await.unwrap();
    })
    .await;
    let (load, clients) = Load::start(&servers[..JOINER]);
    servers[JOINER].set_transfer_rate("4KiB");
    servers[JOINER].start();
    wait_until_all_are_counted(&servers).await;

    for (upgraded, index) in (1..).zip([0, JOINER, 1, 2]) {
        load.wait_for_more_writes().await;
        assert!(servers[index].terminate().success());
        load.wait_for_more_writes().await;
        servers[index].binary = env!("CARGO_BIN_EXE_quorate").into();
        servers[index].start();
        wait_until_all_are_counted(&servers).await;
        if index != JOINER {
            servers[index].wait_until_ready().await;
        }
        if upgraded == upgrades_during_join {
            let ring = client.ring().await.unwrap();
            assert_eq!(ring.live, [1, 2], "the join must still be in progress");
            servers[JOINER].set_transfer_rate("64MiB");
            wait_for_one_layout(&servers, 3).await;
            servers[JOINER].wait_until_ready().await;
        }
    }
    load.wait_for_more_writes().await;
    load.stop.store(true, Ordering::Relaxed);
    clients.join_all().await;

    // Every member now runs this release, so a change no longer waits for one that is down.
    for server in &servers {
        server.wait_for_gossip().await;
    }
    let before = client.ring().await.unwrap().version;
    servers[2].kill();
    run_cli(&servers[0], "bucket set late mode=lww --timeout 20s");
    wait_for_one_layout(&servers, before + 1).await;

    // With an old owner down, many quorums need the joiner.
    let writes = load.writes.load(Ordering::Relaxed);
    for_each_concurrent(0..writes, |n| assert_stored(client, n, Level::Quorum)).await;
    for_each_concurrent(&ballast, |(key, value)| async move {
        assert!(data::value(client, key, Level::Quorum).await.as_ref() == Some(value), "{key} is missing or wrong");
    })
    .await;
    for server in &servers {
        assert!(!server.log().contains("rollback"), "{}", server.log());
    }
    println!("{writes} writes acknowledged during the join and the upgrade, all readable afterwards");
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

/// Waits until every running node has a single live layout of at least this version.
async fn wait_for_one_layout(servers: &[Server], version: u64) {
    for server in servers.iter().filter(|server| server.is_running()) {
        let client = server.client();
        let settled = async {
            while !client.ring().await.is_ok_and(|ring| ring.live.len() == 1 && ring.version >= version) {
                pause(Duration::from_millis(20)).await;
            }
        };
        if tokio::time::timeout(12 * TIMEOUT, settled).await.is_err() {
            panic!("layout {version} did not complete: {:?}\n{}", client.layout().await, server.log());
        }
    }
}

async fn upgrade_from(release: Release) {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    servers.iter_mut().for_each(|server| server.binary = release.binary());
    if release.has_format_2() {
        enable_redis(&mut servers);
    }
    start_all(&mut servers).await;
    let mut format_2 = if release.has_format_2() { Some(Format2::create(&servers[0]).await) } else { None };
    let mut format_3 = release.has_format_3().then(|| Format3::create(&servers[0], root.path()));
    let mut caches = release.has_caches_and_token_files().then(|| Caches::create(&servers[0]));
    if release.has_format_5() {
        format_5_data::write(&servers[0]).await;
    }
    if release.has_format_6() {
        format_6_data::write(&servers[0], root.path()).await;
    }
    let mut check_buckets = async |servers: &[Server], stage: String| {
        if release.has_format_5() {
            format_5_data::assert_indexes(servers).await;
        }
        if release.has_format_6() {
            format_6_data::assert_array_index(servers).await;
        } else if release.has_format_5() {
            format_5_data::assert_first_version(servers).await;
        }
        if let Some(caches) = &mut caches {
            caches.check(servers, &stage).await;
        }
        if let Some(format_2) = &mut format_2 {
            format_2.check(servers, &stage).await;
        }
        if let Some(format_3) = &mut format_3 {
            format_3.check(servers, &stage).await;
        }
    };
    check_buckets(&servers, "no node upgraded".into()).await;

    let (load, clients) = Load::start(&servers);
    for index in 0..servers.len() {
        load.wait_for_more_writes().await;
        assert!(servers[index].terminate().success());
        load.wait_for_more_writes().await;
        check_buckets(&servers, format!("n{} stopped", index + 1)).await;
        servers[index].binary = env!("CARGO_BIN_EXE_quorate").into();
        servers[index].start();
        servers[index].wait_until_safe().await;
        for server in &servers {
            let status = server.client().status().await.unwrap();
            assert!(status.members.iter().all(|member| member.state == "up"), "ready too early: {status:?}");
            run_cli(server, "hints wait --timeout 60s");
        }
        check_buckets(&servers, format!("n{} upgraded", index + 1)).await;
        if index + 1 < servers.len() && !release.has_format_2() {
            for mode in NEW_MODES {
                let refusal = create_bucket(&servers[index], mode).await.unwrap_err().to_string();
                assert!(refusal.contains(&format!("runs a release without mode={mode}")), "{refusal}");
            }
            let (client, settings) = (servers[index].client(), serde_json::json!({"changes": true}));
            let enabled = client.configure_bucket(quorate::Bucket::new("followed").unwrap(), settings).await;
            let refusal = enabled.unwrap_err().to_string();
            assert!(refusal.contains("runs a release without changes=true"), "{refusal}");
        }
    }
    load.wait_for_more_writes().await;
    load.stop.store(true, Ordering::Relaxed);
    clients.join_all().await;

    if release.has_format_6() {
        format_6_data::continue_archive(&servers[0], root.path()).await;
        format_6_data::assert_archive(&servers[0], root.path()).await;
    }

    // The cluster has no kind of bucket that the release lacks, so the release can still open its data.
    assert!(servers[0].terminate().success());
    servers[0].binary = release.binary();
    servers[0].start();
    for server in &servers {
        server.wait_until_up(servers.len()).await;
    }
    servers[0].wait_until_ready().await;
    check_buckets(&servers, "n1 downgraded".into()).await;

    let (writes, client) = (load.writes.load(Ordering::Relaxed), servers[0].client());
    for n in 0..writes {
        assert_stored(&client, n, Level::All).await;
    }
    println!("{writes} writes acknowledged during the upgrade from {}, all readable afterwards", release.version());

    assert!(servers[0].terminate().success());
    servers[0].binary = env!("CARGO_BIN_EXE_quorate").into();
    servers[0].start();
    servers[0].wait_until_ready().await;
    for mode in NEW_MODES {
        create_bucket(&servers[0], mode).await.unwrap();
    }
}

async fn create_bucket(server: &Server, mode: &str) -> Result<(), HandleError> {
    BucketHandle::new(server.client(), mode)?.configure(serde_json::json!({ "mode": mode })).await
}
