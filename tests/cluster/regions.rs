//! The commands that keep a bucket out of a region, on real processes.

use std::path::Path;

use serde_json::{Value, json};

use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, start_all};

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
    assert!(!run(&servers[1], "put towns oslo 709000 --blind --explain").contains(" us "));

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
