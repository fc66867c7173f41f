//! Turns TLS on and replaces every certificate and the CA, one node at a time and under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use quorate::options::WriteOptions;
use quorate::{Client, Kv, Level};

use super::site::{Site, TLS, eventually, reload, wait_for_log};
use crate::support::data::{id, value, write};

struct Load {
    client: ArcSwap<Client>,
    started: AtomicUsize,
    stop: AtomicBool,
}

/// Returns the value of the nth key. Some span many TLS records and peer frames.
fn nth_value(n: usize) -> String {
    format!("{n:08}").repeat(if n.is_multiple_of(50) { 100_000 } else { 1 })
}

async fn write_until_stopped(load: Arc<Load>) {
    while !load.stop.load(Ordering::Relaxed) {
        let n = load.started.fetch_add(1, Ordering::Relaxed);
        let options = WriteOptions { timeout: Duration::from_secs(30), ..write(Level::Quorum) };
        load.client.load_full().put(id(&n.to_string()), nth_value(n).into_bytes().into(), options).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_tls_and_rotating_certificates_under_load_loses_nothing() {
    let _cpu = crate::support::cpu::shared().await;
    let site = Site::new(3, &[]).start();
    site.nodes[0].wait_until_up(3).await;
    site.run("quorate cert ca --dir next; quorate cert node node --dir next; cat certs/ca.crt next/ca.crt > both.crt");
    let client = |scheme: &str, ca: &str| {
        let urls = site.nodes.iter().map(|node| format!("{scheme}://{}", node.client_address()));
        Arc::new(Client::builder(urls).ca_file(site.path(ca)).build().unwrap())
    };
    let clear = client("http", "both.crt");
    let load = Arc::new(Load { client: Arc::clone(&clear).into(), started: 0.into(), stop: false.into() });
    let writers = [(); 4].map(|()| tokio::spawn(write_until_stopped(Arc::clone(&load))));
    let roll_out = |mode: &str| {
        site.configure(&[TLS, &format!("tls.mode = '{mode}'")]);
        for node in &site.nodes {
            reload(node);
            let goal = load.started.load(Ordering::Relaxed) + 12;
            assert!(eventually(|| load.started.load(Ordering::Relaxed) >= goal), "writes stopped:\n{}", node.log());
        }
    };
    roll_out("allowed");
    load.client.store(client("https", "both.crt"));
    roll_out("preferred");
    roll_out("required");
    for step in ["cp both.crt certs/ca.crt", "cp next/node.* certs", "cp next/ca.crt certs"] {
        site.run(step);
        roll_out("required");
    }
    site.run("echo damaged > certs/node.crt");
    site.nodes[0].signal("HUP");
    wait_for_log(&site.nodes[0], "reload failed", 1);
    load.stop.store(true, Ordering::Relaxed);
    futures_util::future::try_join_all(writers).await.unwrap();

    let (reader, written) = (client("https", "next/ca.crt"), load.started.load(Ordering::Relaxed));
    for n in 0..written {
        assert!(value(&reader, &n.to_string(), Level::All).await == Some(nth_value(n)), "write {n} of {written}");
    }
    for log in site.nodes.iter().map(|node| node.log()) {
        assert!(!log.contains("TLS handshake failed"), "{log}");
    }
    let refused = clear.delete(id("0"), write(Level::One)).await.unwrap_err();
    assert!(refused.detail.contains("clear text is refused"), "an old connection must be refused too: {refused}");
}

#[test]
fn requiring_tls_closes_open_peer_connections_in_clear_text() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = Site::new(2, &[TLS, "tls.mode = 'allowed'"]).start();
    let write = |flags: &str| site.try_run(&format!("quorate put b k v --blind -w all {flags}")).0;
    assert!(eventually(|| write("--timeout 20s")));
    site.configure(&[TLS]);
    reload(&site.nodes[1]);
    wait_for_log(&site.nodes[1], "clear text is refused", 1);
    assert!(!write("--timeout 1s"), "the first node must not reach the second in clear text");
}
