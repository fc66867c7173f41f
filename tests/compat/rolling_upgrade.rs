//! Upgrades a cluster of released nodes one node at a time while clients read and write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::env::Env;
use quorate::{
    Bucket, BucketHandle, Client, ClientConfig, HandleError, Key, Kv, Level, ObjectId, ReadOptions, WriteOptions,
};

use crate::cache_upgrade::Caches;
use crate::format_2_upgrade::Format2;
use crate::format_3_upgrade::Format3;
use crate::support::server::{Server, pause, start_all};
use crate::{Release, enable_redis, run_cli};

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
    let mut check_buckets = async |servers: &[Server], stage: String| {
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

    // Each client prefers a different node, so both versions coordinate requests.
    let load = Arc::new(Load::default());
    let mut endpoints: Vec<String> = servers.iter().map(|node| format!("http://{}", node.client_address())).collect();
    let mut clients = tokio::task::JoinSet::new();
    for _ in &servers {
        endpoints.rotate_left(1);
        let client = Client::new(ClientConfig::new(endpoints.clone()), Env::real()).unwrap();
        clients.spawn(Arc::clone(&load).run(client.without_routing()));
    }

    for index in 0..servers.len() {
        load.wait_for_more_writes().await;
        assert!(servers[index].terminate().success());
        load.wait_for_more_writes().await;
        check_buckets(&servers, format!("n{} stopped", index + 1)).await;
        servers[index].binary = env!("CARGO_BIN_EXE_quorate").into();
        servers[index].start();
        assert_eq!(servers[index].wait_until_ready().await, "ok\n");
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
