//! One contract for counters, sets and maps over every implementation of `Kv`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::errors::ErrorReason;
use quorate::listing::ListOptions;
use quorate::options::{WriteOptions, WriteRequest};
use quorate::{BucketHandle, ErrorCode, HandleError, Kv, Level, MockKv, NearCache, Session, Update};
use serde_json::{Value, json};

use super::handle::{TIMEOUT, id};
use crate::support::cpu;
use crate::support::embedded::{cluster, stop};

fn reason(error: HandleError) -> Option<ErrorReason> {
    let HandleError::Kv(error) = error else { panic!("{error:?}") };
    error.reason()
}

fn set(members: &[&str]) -> BTreeSet<String> {
    members.iter().map(|member| (*member).to_owned()).collect()
}

async fn create(bucket: BucketHandle, mode: &str) -> BucketHandle {
    bucket.configure(json!({ "mode": mode })).await.unwrap();
    bucket
}

async fn contract(kv: &dyn Kv, open: impl Fn(&str) -> Result<BucketHandle, HandleError>) {
    let open = |name| open(name).unwrap().timeout(TIMEOUT);
    counters_add_up(&create(open("likes"), "counter").await).await;
    sets_remove_what_was_seen(&create(open("carts"), "set").await).await;
    map_fields_are_separate(&create(open("users"), "map").await).await;
    assert_eq!(reason(open("plain").sets().add("k", "a").await.unwrap_err()), Some(ErrorReason::NotMergeable));

    let options = WriteOptions { idempotency_key: Some("once".into()), timeout: TIMEOUT, ..WriteOptions::default() };
    let increment =
        |amount| kv.submit(WriteRequest::increment(id("likes", "retried"), amount).with_options(options.clone()));
    assert_eq!([increment(5).await.unwrap().replayed, increment(5).await.unwrap().replayed], [false, true]);
    assert_eq!(increment(6).await.unwrap_err().code, ErrorCode::IdempotencyReused);
    assert_eq!(open("likes").counters().get("retried").await.unwrap(), Some(5));

    let options = ListOptions { values: true, timeout: TIMEOUT, ..ListOptions::default() };
    let keys = kv.list(id("carts", "k").bucket, options).await.unwrap().keys;
    let [listed] = &keys[..] else { panic!("{keys:?}") };
    let values: Vec<_> = listed.values.iter().flatten().map(|view| view.value.clone().unwrap().bytes).collect();
    assert_eq!((listed.siblings, values), (1, vec![r#"["milk","tea"]"#.into()]));
}

async fn counters_add_up(bucket: &BucketHandle) {
    let likes = bucket.counters();
    assert_eq!(likes.get("k").await.unwrap(), None);
    join_all((1..=8).map(async |amount| likes.increment("k", amount).await.unwrap())).await;
    assert_eq!(likes.get("k").await.unwrap(), Some(36));
    assert_eq!(reason(likes.increment("k", i64::MAX).await.unwrap_err()), Some(ErrorReason::Overflow));
    assert_eq!(reason(bucket.put("k", "1").await.unwrap_err()), Some(ErrorReason::NeedsPatch));

    let (_, context) = likes.get_with_context("k").await.unwrap();
    likes.increment("k", 2).await.unwrap();
    assert_eq!(likes.patch_with_context("k", Update::new().clear(), context).await.unwrap(), 2);
    likes.delete("k").await.unwrap();
    assert_eq!(likes.get("k").await.unwrap(), None);
    assert_eq!(likes.increment("k", -1).await.unwrap(), -1);
}

async fn sets_remove_what_was_seen(bucket: &BucketHandle) {
    let carts = bucket.sets();
    assert_eq!(carts.patch("k", Update::new().insert("tea").insert("rum")).await.unwrap(), set(&["rum", "tea"]));
    let (_, context) = carts.get_with_context("k").await.unwrap();
    carts.add("k", "tea").await.unwrap();
    let remove_both = Update::new().remove("tea").remove("rum").insert("milk");
    assert_eq!(carts.patch_with_context("k", remove_both, context).await.unwrap(), set(&["milk", "tea"]));

    carts.add("emptied", "a").await.unwrap();
    assert_eq!(carts.remove("emptied", "a").await.unwrap(), set(&[]));
    assert_eq!(carts.get("emptied").await.unwrap(), Some(set(&[])));
    carts.delete("emptied").await.unwrap();
    assert_eq!(carts.remove("absent", "a").await.unwrap(), set(&[]));
    assert_eq!(carts.get("absent").await.unwrap(), None);
}

async fn map_fields_are_separate(bucket: &BucketHandle) {
    let users = bucket.maps::<Value>();
    users.set("k", "name", "Ada").await.unwrap();
    users.set("k", "visits", &40).await.unwrap();
    assert_eq!(users.increment_field("k", "visits", 2).await.unwrap(), json!({"name": "Ada", "visits": 42}));
    assert_eq!(reason(users.increment_field("k", "name", 1).await.unwrap_err()), Some(ErrorReason::NotAnInteger));
    assert_eq!(users.remove("k", "name").await.unwrap(), json!({"visits": 42}));
    let typed = bucket.maps::<BTreeMap<String, i64>>();
    assert_eq!(typed.set("k", "visits", &1).await.unwrap(), [("visits".to_owned(), 1)].into());
}

#[tokio::test]
async fn mock_meets_the_contract() {
    let mock = Arc::new(MockKv::default());
    contract(&*mock, |name| mock.open_bucket(name)).await;
}

#[tokio::test]
async fn node_meets_the_contract() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(3).await;
    contract(&nodes[0], |name| nodes[0].open_bucket(name)).await;
    stop(nodes).await;
}

/// A replica must not scan the key once for each of its entries.
#[tokio::test(flavor = "multi_thread")]
async fn every_replica_updates_the_largest_set_and_map_at_the_default_timeout() {
    let _cpu = cpu::exclusive().await;
    let nodes = cluster(3).await;
    let open = async |mode| create(nodes[0].open_bucket(mode).unwrap(), mode).await.write_level(Level::All);
    let (sets, maps) = (open("set").await.sets(), open("map").await.maps::<Value>());

    let names = || (1..10_000).map(|number| number.to_string());
    sets.timeout(TIMEOUT).patch("k", names().fold(Update::new(), Update::insert)).await.unwrap();
    let fields = names().fold(Update::new(), |update, name| update.set(name, &1).unwrap());
    maps.timeout(TIMEOUT).patch("k", fields).await.unwrap();

    assert_eq!(sets.add("k", "last").await.unwrap().len(), 10_000);
    assert_eq!(maps.set("k", "last", &1).await.unwrap().as_object().unwrap().len(), 10_000);
    stop(nodes).await;
}

#[cfg(all(feature = "http", feature = "client"))]
#[tokio::test]
async fn client_meets_the_contract_with_and_without_near_cache_and_session() {
    let _cpu = cpu::shared().await;
    for cached in [false, true] {
        let builder = quorate::Node::builder().peer_listen("127.0.0.1:0").client_listen("127.0.0.1:0");
        let node = builder.start().await.unwrap();
        node.wait_until_ready().await.unwrap();
        let client = quorate::Client::connect([format!("http://{}", node.client_addr().unwrap())]).unwrap();
        let near = NearCache::new(client.clone(), 1 << 20, Duration::MAX);
        let open = |name: &str| match cached {
            true => Ok(near.open_bucket(name)?.read_level(Level::One).session()),
            false => client.open_bucket(name),
        };
        contract(&client, open).await;
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn key_expires_as_a_whole_and_updates_keep_its_expiry() {
    let (mock, minute) = (Arc::new(MockKv::default()), Duration::from_secs(60));
    let carts = create(mock.open_bucket("b").unwrap(), "set").await.sets();
    carts.ttl(2 * minute).add("k", "first").await.unwrap();
    mock.advance(minute);
    assert_eq!(carts.add("k", "second").await.unwrap(), set(&["first", "second"]));
    mock.advance(minute);
    assert_eq!(carts.get("k").await.unwrap(), None);
    assert_eq!(carts.add("k", "third").await.unwrap(), set(&["third"]));
}

#[tokio::test]
async fn near_cache_shows_its_own_updates_at_once() {
    let mock = Arc::new(MockKv::default());
    let direct = create(mock.open_bucket("b").unwrap(), "counter").await.counters();
    let near = NearCache::new(Arc::clone(&mock), 1 << 20, Duration::MAX);
    let cached = near.open_bucket("b").unwrap().read_level(Level::One).counters();
    direct.increment("k", 1).await.unwrap();
    assert_eq!(cached.get("k").await.unwrap(), Some(1));
    direct.increment("k", 1).await.unwrap();
    assert_eq!(cached.get("k").await.unwrap(), Some(1), "a hit");
    cached.increment("k", 1).await.unwrap();
    assert_eq!(cached.get("k").await.unwrap(), Some(3));
}

#[tokio::test]
async fn delete_in_a_tracking_session_removes_only_what_it_saw() {
    let mock = Arc::new(MockKv::default());
    let other = create(mock.open_bucket("b").unwrap(), "set").await.sets();
    let session = Session::new(mock).with_context_tracking();
    session.submit(WriteRequest::update(id("b", "k"), Update::new().insert("seen"))).await.unwrap();
    other.add("k", "unseen").await.unwrap();
    session.submit(WriteRequest::delete(id("b", "k"))).await.unwrap();
    assert_eq!(other.get("k").await.unwrap(), Some(set(&["unseen"])));
}

#[tokio::test]
async fn handle_reads_before_a_remove_if_the_bucket_needs_a_context() {
    let _cpu = cpu::shared().await;
    let nodes = cluster(1).await;
    let carts = nodes[0].open_bucket("b").unwrap().timeout(TIMEOUT).sets();
    carts.configure(json!({"mode": "set", "blind_writes": "reject"})).await.unwrap();
    carts.patch("k", Update::new().insert("a").insert("b")).await.unwrap();
    let blind = nodes[0].submit(WriteRequest::update(id("b", "k"), Update::new().remove("a"))).await;
    assert_eq!(blind.unwrap_err().code, ErrorCode::ContextRequired);
    assert_eq!(carts.remove("k", "a").await.unwrap(), set(&["b"]));
    carts.delete("k").await.unwrap();
    assert_eq!(carts.get("k").await.unwrap(), None);
    stop(nodes).await;
}
