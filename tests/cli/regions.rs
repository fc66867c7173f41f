//! Regions on real processes: the operator's view of an outage, and the bytes that cross between regions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::{Kv as _, WriteOptions, wire};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::io::InspectReader;

use crate::faults::{expect_exit, run, until};
use crate::support::dev::json;
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};
use crate::support::server::{Server, start_all};

/// Waits until n1's view of the region `us` satisfies `wanted`.
fn wait_for_us(base: u16, what: &str, wanted: impl Fn(&Value) -> bool) {
    until(what, || {
        let us = &json(&run(base, &["regions", "-o", "json"]))[0]["regions"][1];
        if wanted(us) { Ok(()) } else { Err(us.to_string()) }
    });
}

#[test]
fn region_outage_is_visible_and_both_sides_keep_serving() {
    let _cpu = crate::support::cpu::shared_blocking();
    let eu = free_base();
    let us = eu + 10;
    let dev = quorate(["dev", "--regions", "eu=1,us=2", "--wan", "80ms", "--base-port", &eu.to_string()]);
    let _dev = Process::start(dev, "quorate where");
    let healthy = |us: &Value| us["state"] == "up" && us["rtt_us"].as_u64() >= Some(80_000) && us["backlog"] == 0;
    wait_for_us(eu, "us is up", healthy);
    for command in [&["status"][..], &["members"], &["where", "b", "k"], &["put", "b", "k", "v", "--explain"]] {
        let output = expect_exit(0, eu, command);
        let text = stdout(&output) + &stderr(&output);
        assert!(text.lines().any(|line| line.starts_with("n3 ") && line.contains(" us ")), "{text}");
    }

    assert!(stderr(&expect_exit(3, eu, &["fault", "cut", "asia"])).contains("the regions are eu, us"));
    expect_exit(0, eu, &["fault", "cut", "us"]);
    wait_for_us(eu, "us is down", |us| us["state"] == "down" && us["rtt_us"].is_null());
    let refused = stderr(&expect_exit(4, eu, &["get", "b", "k"]));
    let words = refused.split_whitespace().collect::<Vec<_>>().join(" ");
    let advice = "to rely on region eu alone, read with r=local_quorum and write with w=local_quorum";
    assert!(words.contains(&format!("region us is missing 2 of 2 replicas; {advice}")), "{refused}");
    expect_exit(0, eu, &["put", "b", "eu", "from eu", "-w", "local_quorum"]);
    expect_exit(0, us, &["put", "b", "us", "from us", "-w", "local_quorum"]);
    wait_for_us(eu, "hints are pending", |us| us["backlog"].as_u64() >= Some(2));
    let table = stdout(&expect_exit(0, eu, &["regions"]));
    assert!(table.lines().any(|line| line.split_whitespace().take(4).eq(["eu", "us", "down", "0/2"])), "{table}");

    expect_exit(0, eu, &["fault", "heal"]);
    wait_for_us(eu, "the backlog is gone and the WAN delay remains", healthy);
    assert_eq!(stdout(&expect_exit(0, us, &["get", "b", "eu", "-r", "local_one"])), "from eu");
}

#[tokio::test]
async fn http_explain_names_each_replicas_region() {
    let _cpu = crate::support::cpu::shared().await;
    let base = free_base();
    let _dev =
        Process::start(quorate(["dev", "--regions", "eu=1,us=1", "--base-port", &base.to_string()]), "quorate where");
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let [key, batch] =
        ["kv/b/k", "batch"].map(|path| format!("http://127.0.0.1:{base}/v1/{path}?explain=1&timeout=30s"));
    let read = r#"{"ops": [{"op": "get", "bucket": "b", "key": "k"}]}"#;
    // The two puts leave siblings, so the plain get answers 409.
    for (request, pointer) in [
        (http.put(&key).body("a"), ""),
        (http.put(&key).body("b"), ""),
        (http.get(&key), "/explain"),
        (http.get(&key).header("accept", wire::ENVELOPE_TYPE), "/explain"),
        (http.post(batch).header("content-type", "application/json").body(read), "/results/0/explain"),
    ] {
        let response = request.send().await.unwrap();
        let document: Value = match response.headers().get(wire::EXPLAIN) {
            Some(header) => serde_json::from_slice(&wire::from_base64(header.to_str().unwrap()).unwrap()).unwrap(),
            None => serde_json::from_slice(&response.bytes().await.unwrap()).unwrap(),
        };
        let replicas = document.pointer(&format!("{pointer}/replicas")).and_then(Value::as_array);
        let found = replicas.into_iter().flatten().any(|replica| replica["node"] == "n2" && replica["region"] == "us");
        assert!(found, "{document}");
    }
}

#[test]
fn invalid_topology_is_rejected_with_its_cause() {
    let _cpu = crate::support::cpu::shared_blocking();
    for (flags, cause) in [
        ("--regions eu", "REGION=NODES"),
        ("--regions eu=0", "at least one node"),
        ("--regions eu=1,eu=2", "listed twice"),
        ("--regions =3", "region name"),
        ("--regions eu=9,us=8", "at most 16"),
        ("--regions eu=3 --nodes 3", "cannot be used with"),
        ("--regions eu=1,us=1 --wan 2s", "at most 400ms"),
        ("--regions eu=1,us=1,ap=1 --wan eu:us=80ms", "between eu and ap is missing"),
        ("--wan 80ms", "--regions"),
    ] {
        let output = quorate(["dev"]).args(flags.split(' ')).output().unwrap();
        assert!(output.status.code() == Some(2) && stderr(&output).contains(cause), "{flags}: {}", stderr(&output));
    }
}

/// Forwards peer connections to `port`. Counts both directions of those whose handshake names the `other` region.
async fn metering_proxy(listener: TcpListener, port: u16, other: &'static str, crossed: Arc<AtomicUsize>) {
    while let Ok((caller, _)) = listener.accept().await {
        let crossed = Arc::clone(&crossed);
        tokio::spawn(async move {
            let mut hello = [0; 4096];
            let length = caller.peek(&mut hello).await?;
            let crosses = String::from_utf8_lossy(&hello[..length]).contains(other);
            let count = |bytes: &[u8]| {
                crossed.fetch_add(if crosses { bytes.len() } else { 0 }, Ordering::Relaxed);
            };
            let node = TcpStream::connect(("127.0.0.1", port)).await?;
            caller.set_nodelay(true).and(node.set_nodelay(true))?;
            tokio::io::copy_bidirectional(&mut InspectReader::new(caller, count), &mut InspectReader::new(node, count))
                .await
        });
    }
}

#[tokio::test]
async fn cross_region_traffic_is_close_to_the_bytes_written() {
    let _cpu = crate::support::cpu::shared().await;
    const REGIONS: [&str; 2] = ["region-eu", "region-us"];
    const VALUE_BYTES: usize = 8 << 10;
    const WRITES_PER_NODE: usize = 100;
    let (root, crossed) = (tempfile::tempdir().unwrap(), Arc::new(AtomicUsize::new(0)));
    let (mut servers, mut seeds) = (Server::cluster(6, root.path()), Vec::new());
    for (index, server) in servers.iter_mut().enumerate() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        seeds.push(listener.local_addr().unwrap().to_string());
        server.set("node.advertise", &seeds[index]);
        server.set("node.region", REGIONS[index / 3]);
        tokio::spawn(metering_proxy(listener, server.ports.peer, REGIONS[1 - index / 3], Arc::clone(&crossed)));
    }
    servers.iter_mut().for_each(|server| server.seeds = seeds.clone());
    start_all(&mut servers).await;

    crossed.store(0, Ordering::Relaxed);
    let write = async |server: &Server| {
        let client = server.client();
        for number in 0..WRITES_PER_NODE {
            let id =
                ObjectId::new(Bucket::new("b").unwrap(), Key::new(format!("{}-{number}", server.ports.peer)).unwrap());
            let options = WriteOptions { w: Level::All, timeout: Duration::from_secs(30), ..WriteOptions::default() };
            client.put(id, "x".repeat(VALUE_BYTES).into(), options).await.unwrap();
        }
    };
    join_all(servers.iter().map(write)).await;
    let ratio = crossed.load(Ordering::Relaxed) as f64 / (servers.len() * WRITES_PER_NODE * VALUE_BYTES) as f64;
    println!("cross-region bytes per byte written: {ratio:.3}");
    assert!((1.0..=1.3).contains(&ratio), "{ratio}");
}
