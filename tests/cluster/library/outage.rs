//! Bucket handles while a loader's source, a region or the whole cluster is unavailable.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::cache::OnMiss;
use quorate::options::ReadOptions;
use quorate::{BucketHandle, Bytes, Error, ErrorCode, HandleError, Kv, MockKv, NearCache};
use serde_json::json;

use super::handle::{TIMEOUT, id};
use crate::support::cpu;
use crate::support::embedded::{cluster, cluster_with, stop};

async fn load(bucket: &BucketHandle, value: &'static str) -> Result<Option<Bytes>, HandleError> {
    bucket.get_or_load("k", async { Ok::<_, &str>(Some(value.into())) }).await
}

#[tokio::test]
async fn waiting_callers_share_the_failure_of_a_loader() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3).await;
    let bucket = nodes[0].open_bucket("c").unwrap().timeout(TIMEOUT);
    bucket.configure(json!({"role": "cache"})).await.unwrap();
    let loads = AtomicUsize::new(0);
    let failing = async || {
        loads.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(100)).await;
        Err(std::io::Error::other("the database is down"))
    };
    let mut originals = 0;
    for result in join_all((0..20).map(|_| bucket.get_or_load("k", failing()))).await {
        let Err(HandleError::Loader(error)) = result else { panic!("{result:?}") };
        assert_eq!(error.to_string(), "the database is down");
        originals += usize::from(error.is::<std::io::Error>());
    }
    assert_eq!((loads.into_inner(), originals), (1, 1));
    assert_eq!(load(&bucket, "back").await.unwrap(), Some("back".into()), "a later call loads again");
    stop(nodes).await;
}

#[tokio::test]
async fn timeout_limits_the_wait_for_another_loader() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let bucket = nodes[0].open_bucket("c").unwrap().timeout(Duration::from_millis(100));
    bucket.configure(json!({"role": "cache"})).await.unwrap();
    // Without the limit, the call outlasts this lease, takes the next and fills the cache.
    assert!(
        nodes[0]
            .get(id("c", "k"), ReadOptions { on_miss: OnMiss::Lease, ..ReadOptions::default() })
            .await
            .unwrap()
            .cache
            .unwrap()
            .lease
            .is_some()
    );
    assert_eq!(load(&bucket, "direct").await.unwrap(), Some("direct".into()));
    assert_eq!(bucket.get("k").await.unwrap(), None);
    stop(nodes).await;
}

#[tokio::test]
async fn loader_runs_in_an_outage_and_after_a_rejection() {
    let mock = Arc::new(MockKv::default());
    let bucket = mock.open_bucket("b").unwrap();
    mock.fail_next(Error::refused(ErrorCode::Unauthorized, "wrong token"));
    assert_eq!(load(&bucket, "denied").await.unwrap(), Some("denied".into()));
    let outage = || mock.fail_next(Error::refused(ErrorCode::QuorumUnavailable, "1 of 3 replicas is up"));
    outage();
    assert_eq!(load(&bucket, "direct").await.unwrap(), Some("direct".into()));
    let overtaken = async {
        outage();
        Ok::<_, &str>(Some("kept".into()))
    };
    assert_eq!(bucket.get_or_load("k", overtaken).await.unwrap(), Some("kept".into()));
    assert!(mock.is_empty());
}

#[cfg(all(feature = "http", feature = "client"))]
#[tokio::test]
async fn configure_and_load_work_without_a_majority_and_without_any_node() {
    use quorate::kv::admin::Precondition;
    use quorate::{Client, Node};

    use crate::support::embedded::{config, wait_until_all_up};

    let _cpu = cpu::shared().await;
    let (addresses, mut nodes) = (crate::support::ports::free_addresses(2), Vec::new());
    for (name, address) in ["n1", "n2"].into_iter().zip(&addresses) {
        let builder = Node::builder().config(config(name, address, addresses.clone()));
        nodes.push(builder.client_listen("127.0.0.1:0").start().await.unwrap());
    }
    wait_until_all_up(&nodes).await;
    let client = Client::connect([format!("http://{}", nodes[0].client_addr().unwrap())]).unwrap();
    let settings = [("c", json!({"role": "cache", "stale_if_error": "1h"})), ("s", json!({"w": 1, "ttl": "1h"}))];
    let open = |name| client.open_bucket(name).unwrap();
    for (name, settings) in &settings {
        open(name).configure(settings.clone()).await.unwrap();
    }

    nodes.remove(1).crash().await;
    let handles = [open("c"), nodes[0].open_bucket("s").unwrap()];
    let repeated = handles.iter().zip(&settings).map(|(handle, (_, settings))| handle.configure(settings.clone()));
    futures_util::future::try_join_all(repeated).await.unwrap();
    let (cache, any) = (id("c", "k").bucket, Precondition { matches: Some("*".into()), absent: false });
    let changes = [json!({}), json!({"stale_if_error": "1h", "ttl": "1m"}), json!({"stale_if_error": "1h", "n": 2})];
    let changes = changes.iter().map(|change| client.set_bucket(&cache, change, &any, Duration::from_secs(1)));
    assert!(join_all(changes).await.iter().all(Result::is_err), "a change still needs a majority");

    let near = NearCache::new(client.clone(), 1 << 20, Duration::ZERO).open_bucket("c").unwrap();
    let used = [open("c"), near];
    for bucket in &used {
        bucket.timeout(TIMEOUT).get("other").await.unwrap();
    }
    stop(nodes).await;
    for result in join_all(used.iter().chain([&open("c")]).map(|bucket| load(bucket, "direct"))).await {
        assert_eq!(result.unwrap(), Some("direct".into()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn near_cache_and_session_read_a_changed_key_without_its_backing_region() {
    let _cpu = cpu::shared().await;
    let mut nodes =
        cluster_with(2, |config| config.node.region = if config.node.name == "n1" { "eu" } else { "us" }.into()).await;
    let open = |name| nodes[1].open_bucket(name).unwrap().timeout(TIMEOUT);
    open("s").configure(json!({"regions": {"us": 0}})).await.unwrap();
    let plain = open("c");
    plain.configure(json!({"role": "cache", "backing": "s", "stale_if_error": "1h"})).await.unwrap();
    let near = NearCache::new(nodes[1].clone(), 1 << 20, Duration::ZERO).open_bucket("c").unwrap().timeout(TIMEOUT);
    let readers = [near, plain.session()];
    for reader in &readers {
        reader.put("written", "old").await.unwrap();
        plain.put("read", "old").await.unwrap();
        assert_eq!(reader.get("read").await.unwrap(), Some("old".into()));
    }
    for key in ["written", "read"] {
        plain.put(key, "new").await.unwrap();
        assert_eq!(plain.get(key).await.unwrap(), Some("new".into()));
    }
    nodes.remove(0).crash().await;
    for key in ["written", "read"] {
        for reader in [&plain].into_iter().chain(&readers) {
            assert_eq!(reader.get(key).await.unwrap(), Some("new".into()));
        }
    }
    stop(nodes).await;
}
