//! Rolls a fleet from the previous release to this checkout and back, as a Deployment does, while a client writes.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::support::server::{Server, pause, start_all};
use crate::support::wait::until;
use crate::{Release, current_binary, request, run, run_cli, send, send_for_json};

const BUCKETS: [&str; 3] = ["plain", "latest", "atomic"];
const SIZE: usize = 3;

fn configure(server: &mut Server, binary: PathBuf) {
    server.binary = binary;
    server.set("cluster.ephemeral", "true");
}

/// Starts an instance that joins the fleet, and waits until it is ready.
async fn start_instance(mut new: Server) -> Server {
    new.start();
    new.wait_until_ready().await;
    new
}

fn new_instance(servers: &[Server], root: &Path, step: usize, binary: PathBuf) -> Server {
    let seeds: Vec<_> = servers.iter().map(|server| format!("127.0.0.1:{}", server.ports.peer)).collect();
    let mut new = Server::fresh(root, &format!("new-{step}"), &seeds);
    new.flags.extend(servers[0].flags.iter().filter(|flag| flag.starts_with("--set=cluster.")).cloned());
    new.binary = binary;
    new
}

async fn stop_instance(mut old: Server) {
    old.signal("TERM");
    assert!(old.wait_for_exit().await.success());
}

#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn upgrade_and_rollback_fail_no_request_and_lose_no_write() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(SIZE, root.path());
    servers.iter_mut().for_each(|server| configure(server, Release::PREVIOUS.binary()));
    start_all(&mut servers).await;
    run_cli(&servers[0], "bucket set latest mode=lww changes=true ttl=1h --timeout 30s");
    run_cli(&servers[0], "bucket set atomic mode=linearizable --timeout 30s");
    run_cli(&servers[0], "bucket set cached role=cache --timeout 30s");
    let servers = RefCell::new(servers);
    let written = Cell::new(0);
    let is_done = Cell::new(false);
    let call = |method, bucket: &str, key: usize| {
        let servers = servers.borrow();
        request(&servers[key % servers.len()], method, &format!("{bucket}/{key}?timeout=30s"))
    };

    let client = async {
        while !is_done.get() {
            for bucket in BUCKETS.into_iter().chain(["cached"]) {
                let mut put = call(Method::PUT, bucket, written.get()).body(written.get().to_string());
                // A proposer of 0.8.0 can lose its key before it knows the outcome. With this, a new owner finds out.
                if bucket == "atomic" {
                    put = put.header("idempotency-key", written.get());
                }
                send(put).await;
            }
            written.set(written.get() + 1);
            pause(Duration::from_millis(20)).await;
        }
    };
    let deploys = async {
        for step in 0..2 * SIZE {
            let binary = if step < SIZE { current_binary() } else { Release::PREVIOUS.binary() };
            let new = new_instance(&servers.borrow(), root.path(), step, binary);
            let new = start_instance(new).await;
            servers.borrow_mut().push(new);
            let old = servers.borrow_mut().remove(0);
            let in_flight = written.get();
            until("its requests end", async || written.get() > in_flight).await;
            stop_instance(old).await;
        }
        is_done.set(true);
    };
    tokio::join!(client, deploys);

    for key in 0..written.get() {
        for bucket in BUCKETS {
            assert_eq!(send(call(Method::GET, bucket, key)).await.text().await.unwrap(), key.to_string());
        }
    }
    println!("all {} store writes are readable", BUCKETS.len() * written.get());
}

/// Returns the largest number of entries in a replica's copy of the counter.
fn count_entries(server: &Server) -> usize {
    let endpoint = format!("http://{}", server.client_address());
    let arguments = ["where", "likes", "post", "-o", "json", "--timeout", "10s", "--endpoint", &endpoint];
    let found: Value = serde_json::from_slice(&run(Command::new(&server.binary).args(arguments))).unwrap();
    let replicas = found["explain"]["replicas"].as_array().unwrap().iter();
    replicas.map(|replica| replica["dots"].as_array().map_or(0, Vec::len)).max().unwrap()
}

/// Folded shares never reach a disk: a fleet has no snapshots, and an export or archive has only a counter's value. So
/// they pass between releases only here.
#[tokio::test]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn each_release_continues_the_folded_shares_of_the_other() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(SIZE, root.path());
    for server in &mut servers {
        configure(server, Release::PREVIOUS.binary());
        // The steps of a fold are a window apart.
        server.set("cluster.idempotency.window", "3s");
    }
    start_all(&mut servers).await;
    run_cli(&servers[0], "bucket set likes mode=counter --timeout 30s");
    let mut total = 0;
    let mut increment_through_each = async |servers: &[Server]| {
        for server in servers {
            total += 1;
            send(request(server, Method::PATCH, "likes/post?w=all&timeout=10s").body(r#"{"increment": 1}"#)).await;
            assert_eq!(send_for_json(request(server, Method::GET, "likes/post?timeout=10s")).await, total);
        }
    };
    increment_through_each(&servers).await;

    let deploys = [Release::PREVIOUS.binary(), current_binary(), Release::PREVIOUS.binary()];
    for (deploy, binary) in deploys.iter().enumerate() {
        for step in deploy * SIZE..(deploy + 1) * SIZE {
            servers.push(start_instance(new_instance(&servers, root.path(), step, binary.clone())).await);
            stop_instance(servers.remove(0)).await;
            increment_through_each(&servers).await;
        }

        // A share for each member, one for all former members, and the head.
        until("the shares are folded", async || count_entries(&servers[0]) <= SIZE + 2).await;
        increment_through_each(&servers).await;
    }
}
