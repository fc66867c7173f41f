//! The commands that keep a bucket out of a region or move a node to another, on real processes.

use std::path::Path;

use quorate::kv::{Kv, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use serde_json::{Value, json};

use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, start_all};
use crate::support::wait::until;

/// Runs a command through `server`, and returns all that it printed.
fn run(server: &Server, line: &str) -> String {
    let output =
        quorate(line.split(' ')).args(["--timeout=20s", "--endpoint", &server.client_address()]).output().unwrap();
    let text = stdout(&output) + &stderr(&output);
    assert!(output.status.success(), "{line}: {text}");
    text
}

fn placement(server: &Server, bucket: &str) -> Value {
    serde_json::from_str::<Value>(&run(server, &format!("bucket show {bucket} -o json"))).unwrap()["placement"].take()
}

async fn two_regions(root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(2, root);
    for (server, region) in servers.iter_mut().zip(["eu", "us"]) {
        server.set("node.region", region);
    }
    start_all(&mut servers).await;
    for server in &servers {
        server.wait_until_up(2).await;
    }
    servers
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_say_where_a_bucket_is_stored() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let servers = two_regions(root.path()).await;
    let eu = &servers[0];
    let said = run(eu, "bucket set towns regions.us=0");
    assert!(said.contains("no write reaches us from now on\n") && said.contains("1 (eu=1 us=0)"), "{said}");
    let explained = run(&servers[1], "put towns oslo 709000 --blind --explain");
    let owners = explained.lines().filter(|line| line.contains(" owner "));
    assert_eq!(Vec::from_iter(owners.filter_map(|line| line.split_whitespace().nth(1))), ["eu"], "{explained}");

    run(eu, "bucket set orders r=local_quorum w=local_quorum");
    let listed = run(eu, "bucket list");
    let row = listed.lines().find(|line| line.starts_with("orders")).unwrap();
    let expected = "orders 2 siblings local_quorum local_quorum sibling in one region eu=1 us=1 0 0 B ";
    assert!(Vec::from_iter(row.split_whitespace()).join(" ").starts_with(expected), "{row}");
    run(&servers[1], "put orders 1 tea");
    let said = run(eu, "bucket set orders regions.us=0");
    assert!(said.contains("the nodes of us keep their copies and receive writes until"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_with_only_listed_regions_stays_out_of_one_that_joins() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let servers = two_regions(root.path()).await;
    let eu = &servers[0];
    run(eu, "bucket set users regions.eu=1 only_listed_regions=true");
    run(eu, "bucket set users ttl=1h");
    let mut joiner = Server::fresh(root.path(), "ap-1", &[format!("127.0.0.1:{}", eu.ports.peer)]);
    joiner.set("node.region", "ap");
    joiner.start();
    eu.wait_for("three members", |status| status.members.len() == 3).await;
    assert_eq!(placement(eu, "users")["replicas"], json!({"ap": 0, "eu": 1, "us": 0}));
    run(eu, "bucket set users only_listed_regions=false --wait 60s");
    assert_eq!(placement(eu, "users")["total"], 3);
}

/// Checks that `local_quorum` reads through `reader` see the `local_quorum` writes through `writer`.
async fn assert_sees_local_writes(reader: &Server, writer: &Server, prefix: &str) {
    let reader = reader.client();
    let writer = writer.client();
    for number in 0..40 {
        let id = ObjectId::new(Bucket::new("towns").unwrap(), Key::new(format!("{prefix}{number}")).unwrap());
        let write = WriteOptions { w: Level::LocalQuorum, ..WriteOptions::default() };
        until("a write is acknowledged", async || writer.put(id.clone(), "v".into(), write.clone()).await.is_ok())
            .await;
        let read = ReadOptions { r: Level::LocalQuorum, ..ReadOptions::default() };
        until("a read is answered", async || {
            let Ok(found) = reader.get(id.clone(), read.clone()).await else { return false };
            assert!(!found.siblings.is_empty(), "{prefix}{number} is missing");
            true
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_node_sees_the_local_writes_of_its_new_region() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    for (server, (name, region)) in servers.iter_mut().zip([("stays", "eu"), ("moves", "eu"), ("host", "us")]) {
        server.set("node.name", name);
        server.set("node.region", region);
    }
    start_all(&mut servers).await;
    for server in &servers {
        server.wait_until_ready().await;
        server.wait_for_gossip().await;
    }
    let admin = servers[0].admin_address();
    let planned =
        quorate(["layout", "plan", "--region", "moves=us", "-o", "json", "--admin", &admin]).output().unwrap();
    assert!(planned.status.success(), "{planned:?}");
    let plan: Value = serde_json::from_str(&stdout(&planned)).unwrap();
    let version = plan["version"].as_u64().unwrap();
    run(&servers[0], &format!("layout commit {} --version {version} --admin {admin}", plan["id"].as_str().unwrap()));
    for server in &servers {
        until("the move is complete", async || {
            server.client().ring().await.is_ok_and(|ring| ring.version >= version && ring.live.len() == 1)
        })
        .await;
    }
    // A node that still counted in `eu` could now answer no read.
    servers[0].kill();
    assert_sees_local_writes(&servers[1], &servers[2], "moved").await;

    servers[1].terminate();
    servers[1].start();
    servers[1].wait_until_ready().await;
    assert_sees_local_writes(&servers[1], &servers[2], "restarted").await;
    assert_sees_local_writes(&servers[2], &servers[1], "written").await;
    for server in &servers[1..] {
        let warns = |text: &str| text.starts_with("moves ") && text.contains(r#"set node.region = "us""#);
        server.wait_for("it names the remedy", |status| status.attention.iter().any(|item| warns(&item.text))).await;
    }
}
