//! Bucket changes that a member misses, because it is starting or cut off.

use quorate::kv::admin::{BucketView, FaultKind, Precondition, PurgeOptions};
use quorate::options::{Lifetime, WriteRequest};
use quorate::{Bucket, Error, ErrorCode, Level};
use serde_json::{Value, json};

use super::{KEYS, cut_off, set_link, submit};
use crate::bucket_changes::{ONE_REGION, fault, heal, start_cluster, values};
use crate::linearizable::{TIMEOUT, configure_bucket, id, wait_until};
use crate::support::cpu;
use crate::support::server::Server;

fn bucket() -> Bucket {
    Bucket::new("b").unwrap()
}

async fn replace(server: &Server, settings: Value) -> Result<BucketView, Error> {
    let any = Precondition { matches: Some("*".into()), absent: false };
    server.client().set_bucket(&bucket(), &settings, &any, TIMEOUT).await
}

async fn view(server: &Server) -> BucketView {
    server.client().bucket(&bucket(), TIMEOUT).await.unwrap()
}

/// Tries sixty keys, and returns those that the node has acknowledged, in order.
async fn write_where_possible(server: &Server, w: Level) -> Vec<String> {
    let mut written = Vec::new();
    for key in (10..70).map(|key| key.to_string()) {
        if submit(server, WriteRequest::put(id("b", &key), "v"), w, Lifetime::Unsaid).await.is_ok() {
            written.push(key);
        }
    }
    assert!(!written.is_empty());
    written
}

async fn wait_until_stranded(server: &Server, keys: &[String]) {
    let url = format!("http://{}/v1/buckets/b/stranded", server.client_address());
    let has_exactly_those = async || {
        let page: Value = serde_json::from_slice(&reqwest::get(&url).await.unwrap().bytes().await.unwrap()).unwrap();
        page["keys"].as_array().is_some_and(|listed| listed.iter().map(|key| &key["key"]).eq(keys))
    };
    wait_until("the writes after the purge are stranded", has_exactly_those).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_write_through_a_restarted_or_joining_node_has_the_current_settings() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &ONE_REGION).await;
    configure_bucket(&servers, "b", json!({})).await;
    servers[2].kill();
    replace(&servers[0], json!({"blind_writes": "reject"})).await.unwrap();
    fault(&servers[0], FaultKind::Slow, Some(20)).await;
    fault(&servers[1], FaultKind::Slow, Some(20)).await;
    servers.push(Server::fresh(root.path(), "joiner", &servers[0].seeds));
    servers[3].set("cluster.partitions", "32");
    servers[3].set("node.region", "eu");
    for server in &mut servers[2..] {
        server.start();
        let is_answered = async || {
            let result = submit(server, WriteRequest::put(id("b", "k"), "v"), Level::One, Lifetime::Unsaid).await;
            result.expect_err("the node has ignored blind_writes").code == ErrorCode::ContextRequired
        };
        wait_until("the node serves", is_answered).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_through_a_cut_off_node_applies_to_the_current_bucket() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &ONE_REGION).await;
    let client = servers[0].client();
    let none = Precondition::default();
    configure_bucket(&servers, "b", json!({})).await;
    // In the second round, the node already has the settings that it is asked for.
    for _ in 0..2 {
        cut_off(&servers, 2).await;
        let recreate = async {
            replace(&servers[0], json!({"protected": false})).await.unwrap();
            client.delete_bucket(&bucket(), &none, TIMEOUT).await.unwrap();
            client.set_bucket(&bucket(), &json!({}), &none, TIMEOUT).await.unwrap();
            heal(&servers).await;
        };
        tokio::join!(replace(&servers[2], json!({"protected": true})), recreate).0.unwrap();
        let purged = client.purge_bucket(&bucket(), TIMEOUT).await;
        assert!(purged.unwrap_err().detail.contains("protected=true"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_without_a_quorum_of_some_partition_is_refused_or_strands_later_writes() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &["eu"; 5]).await;
    configure_bucket(&servers, "b", json!({"mode": "linearizable"})).await;
    for key in KEYS {
        submit(&servers[0], WriteRequest::put(id("b", key), "purged"), Level::All, Lifetime::Unsaid).await.unwrap();
    }
    cut_off(&servers, 3).await;
    let client = servers[0].client();
    assert_eq!(client.purge_bucket(&bucket(), TIMEOUT).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
    let forced = PurgeOptions::default().ignore_unreachable(true);
    client.purge_bucket_with(&bucket(), forced, &Precondition::default(), TIMEOUT).await.unwrap();
    servers[4].wait_until_up(2).await;
    let written = write_where_possible(&servers[4], Level::Quorum).await;
    heal(&servers).await;
    wait_until_stranded(&servers[0], &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn weak_write_after_a_missed_purge_is_stranded_despite_a_crash() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &ONE_REGION).await;
    submit(&servers[2], WriteRequest::put(id("b", "purged"), "v"), Level::All, Lifetime::Unsaid).await.unwrap();
    cut_off(&servers, 2).await;
    servers[0].client().purge_bucket(&bucket(), TIMEOUT).await.unwrap();
    let written = write_where_possible(&servers[2], Level::One).await;
    servers[2].kill();
    servers[2].start();
    wait_until_stranded(&servers[0], &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_during_a_cut_names_the_members_that_lack_it() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &["eu"; 5]).await;
    configure_bucket(&servers, "b", json!({"ttl": "1s"})).await;
    wait_until("all have the bucket", async || view(&servers[0]).await.waits_for.is_empty()).await;
    cut_off(&servers, 3).await;
    let names_both = |view: BucketView| ["n3", "n4"].iter().all(|name| view.waits_for.iter().any(|it| it == name));
    assert!(names_both(replace(&servers[0], json!({"ttl": null})).await.unwrap()));
    servers[0].wait_until_up(3).await;
    servers[1].wait_until_up(3).await;
    assert!(names_both(view(&servers[1]).await));
    heal(&servers).await;
    wait_until("all have the change", async || view(&servers[0]).await.waits_for.is_empty()).await;
    assert_eq!(view(&servers[4]).await.ttl, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_loses_and_regains_a_partition_behind_a_cut_keeps_its_writes() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let servers = start_cluster(root.path(), &["eu"; 4]).await;
    configure_bucket(&servers, "b", json!({"n": 4})).await;
    cut_off(&servers, 3).await;
    servers[0].wait_until_up(3).await;
    let written = write_where_possible(&servers[3], Level::One).await;
    // Only n1 reaches the member again, and that is no majority of any partition's two owners.
    for n in [2, 4] {
        let version = replace(&servers[0], json!({"n": n, "ignore_unreachable": true})).await.unwrap().layout;
        set_link(&servers[3], 1, FaultKind::Heal).await;
        let has_layout = async || servers[3].client().ring().await.unwrap().live.last() >= Some(&version);
        wait_until("the member has the layout", has_layout).await;
        let is_complete = async || n == 4 || servers[3].client().ring().await.unwrap().live.len() == 1;
        wait_until("the member has dropped the older one", is_complete).await;
    }
    heal(&servers).await;
    wait_until("the change is complete", async || servers[0].client().ring().await.unwrap().live.len() == 1).await;
    for key in written {
        assert_eq!(values(&servers[0], "b", &key).await, ["v"], "key {key}");
    }
}
