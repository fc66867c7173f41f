//! Closed connections, and the limits on requests to each origin.

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate::{ErrorCode, Kv, Node};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use super::site::Site;
use crate::cache::origin_server::Origin;
use crate::cache::{configure, eventually, id, read, reading};
use crate::support::cpu;

fn raise_open_file_limit() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
}

#[tokio::test]
async fn request_on_a_closed_connection_is_retried_once() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    // Concurrent loads leave several connections in the pool. The origin closes each at its next request.
    tokio::join!(join_all(["a", "b", "c"].map(|key| site.read(key))), async {
        eventually("the loads start", async || site.origin.requests().len() == 3).await;
        site.origin.script(|_| "HTTP/1.1 200 OK\r\nconnection: keep-alive\r\ncontent-length: 1\r\n\r\nv".into());
    });
    for key in ["d", "e", "f"] {
        assert_eq!(site.read(key).await, "Loaded v");
    }

    site.add_bucket("closing", &site.other, "origin_timeout=30s");
    site.other.script(|_| String::new());
    assert!(site.try_read(0, "closing", "k").await.unwrap_err().is_origin_failure());
    assert_eq!(site.other.requests().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_origin_does_not_delay_another() {
    let _cpu = cpu::shared().await;
    raise_open_file_limit();
    let site = Site::new(1).await.start().await;
    site.add_bucket("healthy", &site.other, "origin_timeout=5s");
    site.other.respond(200, &[], "v");
    let client = site.servers[0].client();
    let hung = join_all((0..300).map(|key| client.get(id("c", &key.to_string()), reading())));
    let (answers, ()) = tokio::join!(hung, async {
        eventually("the hung origin has all its requests", async || site.origin.requests().len() >= 256).await;
        assert_eq!(site.try_read(0, "healthy", "k").await.unwrap(), "Loaded v");
        assert_eq!(site.origin.requests().len(), 256);
        site.origin.respond(200, &[], "v");
    });
    assert!(answers.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_origin_cannot_take_all_load_slots() {
    let _cpu = cpu::shared().await;
    raise_open_file_limit();
    let (hung, healthy) = (Origin::start().await, Origin::start().await);
    let builder = Node::builder().peer_listen("127.0.0.1:0").allow_origin(&hung.address).allow_origin(&healthy.address);
    let node = builder.start().await.unwrap();
    node.wait_until_serving().await;
    for (bucket, origin) in [("hung", &hung), ("healthy", &healthy)] {
        let settings = json!({"role": "cache", "origin": origin.template(), "origin_timeout": "30s"});
        configure(&node, bucket, settings).await.unwrap();
    }
    healthy.respond(200, &[], "v");
    let mut reads: FuturesUnordered<_> =
        (0..1025).map(|key| node.get(id("hung", &key.to_string()), reading())).collect();
    let refused = reads.next().await.unwrap().unwrap_err();
    assert!(refused.code == ErrorCode::Overloaded && refused.detail.contains(&hung.address), "{refused}");
    assert_eq!(read(&node, &id("healthy", "k")).await.1, "v");
    hung.respond(200, &[], "v");
    assert!(reads.all(async |answer| answer.is_ok()).await);
    node.shutdown().await.unwrap();
}
