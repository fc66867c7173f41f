//! Request headers from `node.origins.headers_file`.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate::Node;
use serde_json::json;

use super::site::Site;
use crate::cache::origin_server::{Origin, response};
use crate::cache::{configure, eventually, id, read};
use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};

fn section(origin: &Origin, token: &str) -> String {
    format!("[http://{}]\nAuthorization: Bearer {token}\nX-Key: {token}\n", origin.address)
}

fn last_request_has(origin: &Origin, token: &str) -> bool {
    let head = origin.requests().pop().unwrap();
    head.contains(&format!("authorization: Bearer {token}\r\n")) && head.contains(&format!("x-key: {token}\r\n"))
}

#[tokio::test]
async fn headers_stay_with_their_origin_and_reload_on_sighup() {
    let _cpu = cpu::shared().await;
    let mut site = Site::new(1).await;
    let path = site.root.path().join("headers");
    std::fs::write(&path, section(&site.origin, "hush-1") + &section(&site.other, "hush-other")).unwrap();
    site.servers[0].set("node.origins.headers_file", path.to_str().unwrap());
    site.servers[0].set("node.log.filter", "debug");
    let site = site.start().await;

    // The chain stays on the origin, leaves it, and comes back.
    let away = format!("location: http://{}/", site.other.address);
    site.origin.script(move |head| match head.split(' ').nth(1).unwrap() {
        "/items/k" => response(302, &["location: /here"], ""),
        "/here" => response(302, &[&away], ""),
        _ => response(200, &[], "v"),
    });
    site.other.respond(302, &[&format!("location: http://{}/back", site.origin.address)], "");
    assert_eq!(site.read("k").await, "Loaded v");
    let secrets_sent =
        |origin: &Origin| -> Vec<usize> { origin.requests().iter().map(|head| head.matches("hush").count()).collect() };
    assert_eq!((secrets_sent(&site.origin), secrets_sent(&site.other)), (vec![2, 2, 0], vec![0]));

    let (server, keys) = (&site.servers[0], AtomicUsize::new(0));
    let sends = async |token| {
        site.read(&keys.fetch_add(1, Ordering::Relaxed).to_string()).await;
        last_request_has(&site.origin, token)
    };
    std::fs::write(&path, section(&site.origin, "hush-2")).unwrap();
    assert!(sends("hush-1").await);
    server.signal("HUP");
    eventually("the new headers are sent", async || sends("hush-2").await).await;

    let show = || {
        quorate(["config", "show", &format!("--set=node.origins.headers_file={}", path.display())]).output().unwrap()
    };
    let shown = stdout(&show());
    assert!(shown.contains(path.to_str().unwrap()), "{shown}");
    std::fs::write(&path, section(&site.origin, "hush-3") + "Bearer hush-4").unwrap();
    server.signal("HUP");
    eventually("the reload fails", async || server.log().contains("line 4")).await;
    assert!(sends("hush-2").await);
    let rejected = stderr(&show());
    assert!(rejected.contains("node.origins.headers_file") && rejected.contains("line 4"), "{rejected}");

    site.origin.respond(401, &[], "");
    let error = site.try_read(0, "c", "denied").await.unwrap_err().to_string();
    for text in [shown, rejected, error, server.log()] {
        assert!(!text.contains("hush"), "{text}");
    }
}

#[tokio::test]
async fn embedded_node_reads_and_reloads_the_file() {
    let _cpu = cpu::shared().await;
    let (origin, root) = (Origin::start().await, tempfile::tempdir().unwrap());
    let path = root.path().join("headers");
    let builder =
        || Node::builder().peer_listen("127.0.0.1:0").allow_origin(&origin.address).origin_headers_file(&path);
    let missing = builder().start().await.unwrap_err().to_string();
    assert!(missing.contains("node.origins.headers_file"), "{missing}");

    std::fs::write(&path, section(&origin, "hush-1")).unwrap();
    let node = builder().start().await.unwrap();
    node.wait_until_serving().await;
    configure(&node, "c", json!({"role": "cache", "origin": origin.template()})).await.unwrap();
    origin.respond(200, &[], "v");
    read(&node, &id("c", "a")).await;
    assert!(last_request_has(&origin, "hush-1"));
    std::fs::write(&path, section(&origin, "hush-2")).unwrap();
    node.reload_origin_headers().unwrap();
    read(&node, &id("c", "b")).await;
    assert!(last_request_has(&origin, "hush-2"));
    assert!(!format!("{:?}", node.options()).contains("hush"));
    node.shutdown().await.unwrap();
}
