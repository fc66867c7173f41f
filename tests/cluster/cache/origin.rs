//! Read-through from an HTTP origin.

mod connections;
mod headers;
mod rules;
mod site;

use quorate::kv::cache::CacheOutcome::{Hit, Stale};
use quorate::{ErrorCode, Kv, Node};
use serde_json::json;

use super::origin_server::Origin;
use super::{configure, eventually, id, put, read, reading};
use crate::support::cpu;

async fn start(mut settings: serde_json::Value) -> (Node, Origin) {
    let origin = Origin::start().await;
    let node = Node::builder().peer_listen("127.0.0.1:0").allow_origin(&origin.address).start().await.unwrap();
    node.wait_until_serving().await;
    settings["role"] = "cache".into();
    settings["origin"] = origin.template().into();
    configure(&node, "c", settings).await.unwrap();
    (node, origin)
}

async fn assert_load_fails(node: &Node, cause: &str) {
    let error = node.get(id("c", "k"), reading()).await.unwrap_err();
    assert!(error.is_origin_failure() && error.detail.contains(cause), "{cause}: {error}");
}

#[tokio::test]
async fn stale_value_is_served_while_its_etag_is_revalidated() {
    let _cpu = cpu::shared().await;
    let ((node, origin), key) = (start(json!({})).await, id("c", "k"));
    origin.respond(200, &["cache-control: max-age=0, stale-while-revalidate=600", "etag: \"1\""], "v");
    read(&node, &key).await;
    origin.hold();
    for _ in 0..10 {
        assert_eq!(read(&node, &key).await, (Stale, "v".into()));
    }
    origin.respond(304, &["cache-control: max-age=600"], "");
    eventually("the value is fresh", async || read(&node, &key).await == (Hit, "v".into())).await;
    assert!(matches!(&origin.requests()[..], [_, second] if second.contains("if-none-match: \"1\"")));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn origin_response_does_not_overwrite_a_later_write() {
    let _cpu = cpu::shared().await;
    let ((node, origin), key) = (start(json!({})).await, id("c", "k"));
    let (first, ()) = tokio::join!(read(&node, &key), async {
        eventually("the load starts", async || origin.requests().len() == 1).await;
        put(&node, &key, "new").await;
        origin.respond(200, &[], "old");
    });
    assert_eq!((first.1, read(&node, &key).await.1), ("old".into(), "new".into()));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn update_is_refused_because_it_could_lose_a_concurrent_write() {
    let _cpu = cpu::shared().await;
    let (node, origin) = start(json!({})).await;
    origin.respond(200, &[], "1");
    let numbers = node.open_bucket("c").unwrap().json::<u32>();

    let error = numbers.update("k", |old| old[0] + 1).await.unwrap_err();
    assert!(error.to_string().contains("has an origin, so it supports no update"), "{error}");
    assert_eq!(numbers.get("k").await.unwrap(), Some(1));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn requests_stay_within_the_allow_list_and_the_template_path() {
    let _cpu = cpu::shared().await;
    let ((node, origin), other) = (start(json!({})).await, Origin::start().await);
    for (template, cause) in [
        (other.template(), "node.origins.allow"),
        (format!("http://{}/items", origin.address), "with {key}"),
        (format!("http://{}{{key}}", origin.address), "with {key}"),
        (format!("http://{{key}}@{}/", origin.address), "user name"),
    ] {
        let error = configure(&node, "x", json!({"role": "cache", "origin": template})).await.unwrap_err();
        assert!(error.detail.contains(cause), "{template}: {error}");
    }
    for key in ["..", "../x", "a/../../x", "..\\x", "%2e%2e/x", "..;/x", "/x"] {
        assert_eq!(node.get(id("c", key), reading()).await.unwrap_err().code, ErrorCode::BadParameter, "{key}");
    }
    origin.respond(200, &[], "v");
    read(&node, &id("c", "a/b.png?c#d @é\n")).await;
    assert!(origin.requests()[0].starts_with("GET /items/a/b.png%3Fc%23d%20%40%C3%A9%0A HTTP"));

    origin.respond(302, &[&format!("location: http://{}/", other.address)], "");
    assert_load_fails(&node, "node.origins.allow").await;
    assert!(other.requests().is_empty());
    origin.respond(302, &["location: /again"], "");
    assert_load_fails(&node, "redirected more than 5 times").await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn origin_requests_have_size_and_time_limits() {
    let _cpu = cpu::shared().await;
    let (node, origin) = start(json!({"max_value": 4})).await;
    origin.respond(200, &[], "12345");
    assert_load_fails(&node, "max_value of 4 bytes").await;
    origin.hold();
    configure(&node, "c", json!({"origin": origin.template(), "origin_timeout": "50ms"})).await.unwrap();
    assert_load_fails(&node, "origin_timeout of 50ms").await;
    node.shutdown().await.unwrap();
}
