//! One contract for bucket handles over every implementation of `Kv`.

use std::sync::Arc;
use std::time::Duration;

use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::{Bucket, BucketHandle, Bytes, ErrorCode, HandleError, Key, Kv, Level, MockKv, NearCache, ObjectId};
use serde_json::json;

use crate::support::cpu;
use crate::support::embedded::{cluster, stop};

pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn id(bucket: &str, key: &'static str) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key).unwrap())
}

async fn contract(kv: &dyn Kv, open: impl Fn(&str) -> Result<BucketHandle, HandleError>) {
    assert!(matches!(open("no spaces"), Err(HandleError::InvalidBucket(_))));
    let open = |name| open(name).unwrap().timeout(TIMEOUT);
    for (name, settings) in [
        ("plain", json!({})),
        ("strict", json!({"blind_writes": "reject", "r": "one", "w": "all"})),
        ("latest", json!({"mode": "lww"})),
        ("cache", json!({"role": "cache"})),
    ] {
        println!("bucket {name}");
        let bucket = open(name);
        for _repeat in 0..2 {
            bucket.configure(settings.clone()).await.unwrap();
        }
        writes_replace(&bucket).await;
        loads_once(&bucket).await;
    }
    let defaults = kv.bucket_defaults(Bucket::new("strict").unwrap(), TIMEOUT).await.unwrap();
    assert_eq!((defaults.r, defaults.w), (Level::One, Level::All));
    let error = open("plain").configure(json!({"colour": 1})).await.unwrap_err();
    assert!(error.to_string().contains("colour"), "{error}");
    ensure_keeps_other_settings(kv, &open("ensured")).await;
    update_merges_siblings(kv, &open("plain")).await;
    fixed_expiry_applies(kv).await;

    open("front").configure(json!({"role": "cache", "backing": "strict"})).await.unwrap();
    writes_replace(&open("front")).await;
}

async fn ensure_keeps_other_settings(kv: &dyn Kv, bucket: &BucketHandle) {
    let levels = async || {
        let defaults = kv.bucket_defaults(Bucket::new("ensured").unwrap(), TIMEOUT).await.unwrap();
        (defaults.r, defaults.w)
    };
    let at_startup = json!({"r": "one", "ttl": 3600});
    let (first, second) = tokio::join!(bucket.ensure(at_startup.clone()), bucket.ensure(json!({"w": "all"})));
    first.and(second).unwrap();
    assert_eq!(levels().await, (Level::One, Level::All));
    bucket.ensure(at_startup).await.unwrap();
    assert_eq!(levels().await, (Level::One, Level::All));
    bucket.ensure(json!({"r": null})).await.unwrap();
    assert_eq!(levels().await, (Level::Quorum, Level::All));
    let error = bucket.ensure(json!({"colour": 1})).await.unwrap_err();
    assert!(error.to_string().contains("colour"), "{error}");
}

async fn fixed_expiry_applies(kv: &dyn Kv) {
    let options = || WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
    let put = |key| WriteRequest::put(id("plain", key), "v").with_options(options());
    let later = kv.submit(put("first").with_options(WriteOptions { ttl: Lifetime::For(100 * TIMEOUT), ..options() }));
    let later = later.await.unwrap().expires_at.unwrap();
    assert_eq!(kv.submit(put("second").with_expiry(later)).await.unwrap().expires_at, Some(later));
    let delete = WriteRequest::delete(id("plain", "second")).with_options(options()).with_expiry(later);
    assert_eq!(kv.submit(delete).await.unwrap_err().code, ErrorCode::BadParameter);
}

async fn writes_replace(bucket: &BucketHandle) {
    let key = "São Paulo/../?";
    assert_eq!(bucket.get(key).await.unwrap(), None);
    for value in ["first", "", "third"] {
        bucket.put(key, value).await.unwrap();
        assert_eq!(bucket.siblings(key).await.unwrap(), [value]);
    }
    bucket.update(key, |old| [&old[0][..], b"!"].concat().into()).await.unwrap();
    assert!(matches!(bucket.json::<u8>().update(key, |_| 0).await, Err(HandleError::Decode { .. })));
    assert_eq!(bucket.get(key).await.unwrap(), Some("third!".into()));
    bucket.ttl(TIMEOUT).delete(key).await.unwrap();
    assert_eq!(bucket.get(key).await.unwrap(), None);
    assert!(matches!(bucket.get("").await, Err(HandleError::InvalidKey(_))));
}

async fn loads_once(bucket: &BucketHandle) {
    let load = |result: Result<Option<Bytes>, &'static str>| bucket.get_or_load("loaded", async { result });
    assert!(matches!(load(Err("down")).await, Err(HandleError::Loader(_))));
    for result in [Ok(Some("once".into())), Ok(Some("twice".into())), Err("down")] {
        assert_eq!(load(result).await.unwrap(), Some("once".into()));
        assert_eq!(bucket.get("loaded").await.unwrap(), Some("once".into()));
    }
}

async fn update_merges_siblings(kv: &dyn Kv, bucket: &BucketHandle) {
    for value in ["1", "2"] {
        let blind = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
        kv.put(id("plain", "sum"), value.into(), blind).await.unwrap();
    }
    let numbers = bucket.json::<u32>();
    assert!(matches!(numbers.get("sum").await, Err(HandleError::Conflict { siblings: 2, .. })));
    assert_eq!(numbers.update("sum", |siblings| siblings.iter().sum()).await.unwrap(), 3);
    assert_eq!(numbers.get("sum").await.unwrap(), Some(3));
}

#[tokio::test]
async fn mock_meets_the_contract() {
    let mock = Arc::new(MockKv::default());
    contract(&mock, |name| mock.open_bucket(name)).await;
}

#[tokio::test]
async fn node_meets_the_contract() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3).await;
    contract(&nodes[0], |name| nodes[0].open_bucket(name)).await;
    stop(nodes).await;
}

#[tokio::test]
async fn session_over_near_cache_meets_the_contract() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let near = NearCache::new(nodes[0].clone(), 1 << 20, Duration::MAX);
    contract(&quorate::Session::new(near.clone()), |name| Ok(near.open_bucket(name)?.session())).await;
    stop(nodes).await;
}

#[cfg(all(feature = "http", feature = "client"))]
#[tokio::test]
async fn client_meets_the_contract_with_and_without_near_cache() {
    let _cpu = cpu::shared().await;
    for cached in [false, true] {
        let builder = quorate::Node::builder().peer_listen("127.0.0.1:0").client_listen("127.0.0.1:0");
        let node = builder.start().await.unwrap();
        node.wait_until_ready().await.unwrap();
        let client = quorate::Client::connect([format!("http://{}", node.client_addr().unwrap())]).unwrap();
        let near = NearCache::new(client.clone(), 1 << 20, Duration::MAX);
        contract(&client, |name| if cached { near.open_bucket(name) } else { client.open_bucket(name) }).await;
        assert_eq!(near.stats().hits > 0, cached);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn callers_of_a_near_cache_share_a_load_that_outlasts_the_request_timeout() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let bucket = NearCache::new(nodes[0].clone(), 1 << 20, Duration::MAX).open_bucket("cache").unwrap();
    bucket.configure(json!({"role": "cache"})).await.unwrap();
    let numbers = bucket.json::<u32>();
    let slow = async |number| {
        tokio::time::sleep(Duration::from_secs(3)).await;
        Ok::<_, &str>(Some(number))
    };
    let loads = (0..20).map(|number| numbers.get_or_load("k", slow(number)));
    let values = futures_util::future::try_join_all(loads).await.unwrap();
    assert!(values.iter().all(|value| value.is_some() && *value == values[0]), "{values:?}");
    stop(nodes).await;
}

#[tokio::test]
async fn bucket_settings_apply_unless_the_call_overrides_them() {
    let mock = Arc::new(MockKv::default());
    let bucket = mock.open_bucket("b").unwrap();
    mock.lag(&id("b", "k"));
    bucket.configure(json!({"r": "one", "ttl": "1s"})).await.unwrap();
    bucket.put("k", "v").await.unwrap();
    bucket.ttl(TIMEOUT).put("lasting", "v").await.unwrap();
    assert_eq!(bucket.get("k").await.unwrap(), None, "the lagging replica responds");
    assert!(bucket.level(Level::Quorum).get("k").await.unwrap().is_some());
    mock.advance(Duration::from_secs(2));
    assert_eq!(bucket.level(Level::Quorum).get("k").await.unwrap(), None);
    assert!(bucket.get("lasting").await.unwrap().is_some());
}

#[tokio::test]
async fn mock_expires_cache_entries_but_not_the_values_behind_them() {
    let mock = Arc::new(MockKv::default());
    let open = |name| mock.open_bucket(name).unwrap();
    let caches = [
        ("brief", json!({"role": "cache", "ttl": "1s"})),
        ("default", json!({"role": "cache"})),
        ("front", json!({"role": "cache", "ttl": "1s", "backing": "store"})),
    ];
    for (name, settings) in caches {
        open(name).configure(settings).await.unwrap();
        open(name).put("k", "v").await.unwrap();
    }
    open("front").ttl(TIMEOUT).put("expiring", "v").await.unwrap();
    let exists = async |name, key| open(name).get(key).await.unwrap().is_some();
    mock.advance(Duration::from_secs(299));
    assert_eq!((exists("brief", "k").await, exists("default", "k").await), (false, true));
    mock.advance(Duration::from_secs(1));
    assert!(!exists("default", "k").await);
    assert!(exists("front", "k").await && exists("store", "k").await);
    assert!(!exists("store", "expiring").await, "the TTL of a write-through put applies to the stored value");
}
