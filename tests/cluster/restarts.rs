//! Restarts of server processes that wait only for `/readyz`, and power cuts after which the addresses change.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::client::Client;
use quorate::kv::{Kv, ReadOptions};
use quorate::protocol::quorum::Level;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use crate::support::data::{for_each_concurrent, id, read, value, write};
use crate::support::server::{Server, free_ports, pause};
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};

async fn ready_cluster(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(size, root);
    for (index, server) in servers.iter_mut().enumerate() {
        server.set("cluster.partitions", "16");
        server.set("node.name", &format!("n{}", index + 1));
        server.start();
    }
    for server in &servers {
        server.wait_until_ready().await;
    }
    servers
}

/// Clients that never retry. Each uses one node, while that node is in service.
#[derive(Default)]
struct Load {
    next_key: AtomicUsize,
    failures: std::sync::Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl Load {
    async fn run(self: Arc<Self>, client: Client, in_service: Arc<RwLock<()>>) {
        while !self.stop.load(Ordering::Relaxed) {
            let _in_service = in_service.read().await;
            let key = self.next_key.fetch_add(1, Ordering::Relaxed).to_string();
            let request = async {
                client.put(id(&key), key.clone().into(), write(Level::Quorum)).await?;
                client.get(id(&key), read(Level::Quorum)).await
            };
            match request.await {
                Ok(found) if found.siblings.len() == 1 => pause(Duration::from_millis(5)).await,
                other => self.failures.lock().unwrap().push(format!("key {key}: {other:?}")),
            }
        }
    }

    /// Waits for more requests, and fails the test if any has failed.
    async fn check_more_requests(&self) {
        let target = self.next_key.load(Ordering::Relaxed) + 100;
        while self.next_key.load(Ordering::Relaxed) < target {
            pause(Duration::from_millis(10)).await;
        }
        let failures = self.failures.lock().unwrap().clone();
        assert!(failures.is_empty(), "{} requests failed; the first: {}", failures.len(), failures[0]);
    }
}

/// Restarts each node in turn under load, as soon as the previous one is ready: once, or ten times in a full run.
async fn rolling_restarts(size: usize, stop: impl Fn(&mut Server, usize)) {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = ready_cluster(size, root.path()).await;
    let (load, mut clients) = (Arc::new(Load::default()), JoinSet::new());
    let in_service: Vec<Arc<RwLock<()>>> = servers.iter().map(|_| Arc::default()).collect();
    for (server, in_service) in servers.iter().zip(&in_service) {
        clients.spawn(Arc::clone(&load).run(server.client(), Arc::clone(in_service)));
    }
    let rounds = if is_full_run() { 10 } else { 1 };
    for restart in 0..rounds * size {
        let (server, _out_of_service) = (&mut servers[restart % size], in_service[restart % size].write().await);
        stop(server, restart);
        load.check_more_requests().await;
        server.start();
        server.wait_until_safe().await;
    }
    load.check_more_requests().await;
    load.stop.store(true, Ordering::Relaxed);
    clients.join_all().await;
    assert_eq!(*load.failures.lock().unwrap(), [""; 0]);
    let (writes, client) = (load.next_key.load(Ordering::Relaxed), &servers[0].client());
    for_each_concurrent((0..writes).map(|key| key.to_string()), async |key| {
        assert_eq!(value(client, &key, Level::Quorum).await, Some(key));
    })
    .await;
    println!("{} restarts of {size} nodes: {writes} writes and reads, none failed or lost", rounds * size);
}

fn kill_or_terminate(server: &mut Server, restart: usize) {
    if restart % 2 == 1 { server.kill() } else { assert!(server.terminate().success()) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_with_disks_fails_no_request() {
    rolling_restarts(3, kill_or_terminate).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_without_disks_fails_no_request() {
    rolling_restarts(3, |server, restart| {
        kill_or_terminate(server, restart);
        server.wipe();
    })
    .await;
}

/// With more nodes than replicas, writes are forwarded to the node that stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_forwarded_request() {
    rolling_restarts(4, |server, _| {
        assert!(server.terminate().success());

        let blames_a_peer = |line: &&str| line.contains("a member is down") && line.contains("this node is stopping");
        assert_eq!(server.log().lines().find(blames_a_peer), None);
    })
    .await;
}

#[tokio::test]
async fn first_node_of_a_region_serves_local_reads_once_ready() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let servers = ready_cluster(3, root.path()).await;
    let (client, large) = (servers[0].client(), "v".repeat(50_000));
    for key in 0..20 {
        client.put(id(&key.to_string()), large.clone().into(), write(Level::Quorum)).await.unwrap();
    }
    let mut first = Server::fresh(root.path(), "us1", &servers[0].seeds);
    first.set("cluster.partitions", "16");
    first.set("node.region", "us");
    first.set("node.limits.transfer_rate", "256KiB");
    first.start();
    first.wait_until_ready().await;
    let local = ReadOptions { r: Level::LocalQuorum, ..ReadOptions::default() };
    assert_eq!(first.client().get(id("0"), local).await.unwrap().siblings.len(), 1);
}

/// Gives stopped nodes new ports, and each other as seeds.
fn move_all(servers: &mut [Server]) {
    let ports = free_ports(servers.len());
    let seeds: Vec<_> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.peer)).collect();
    for (server, ports) in servers.iter_mut().zip(ports) {
        (server.ports, server.seeds) = (ports, seeds.clone());
    }
}

#[tokio::test]
async fn two_intact_disks_serve_at_new_addresses_after_a_power_cut() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    if root.path().metadata().unwrap().created().is_err() {
        return skip("the file system records no birth times");
    }
    let mut servers = ready_cluster(3, root.path()).await;
    servers[2].client().put(id("before"), "v".into(), write(Level::Quorum)).await.unwrap();
    servers.iter_mut().for_each(Server::kill);
    move_all(&mut servers[..2]);
    servers[..2].iter_mut().for_each(Server::start);
    for server in &servers[..2] {
        let (report, client) = (server.wait_until_ready().await, server.client());
        assert_eq!(value(&client, "before", Level::Quorum).await.as_deref(), Some("v"));
        client.put(id(&server.client_address()), "v".into(), write(Level::Quorum)).await.unwrap();
        assert_eq!(report, "ok\nn3 is down\n");
    }
}

fn shell(script: &str, directory: &Path) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(directory).status().unwrap().success(), "{script}");
}

#[tokio::test]
async fn copies_of_a_crashed_directory_resync_at_a_new_address() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = ready_cluster(3, root.path()).await;
    servers.iter_mut().for_each(Server::kill);
    shell("mv store original; cp -a original store", &servers[0].directory);
    shell("mv store original; cp -al original store", &servers[1].directory);
    shell("cp -a store backup; rm -r store/*; cp -a backup/* store", &servers[2].directory);
    // Each runs alone, so that it cannot finish the resync.
    for (server, name) in servers.iter_mut().zip(["n1", "n2", "n3"]) {
        move_all(std::slice::from_mut(server));
        // A run under another name is no move, and must not turn the copy into the original.
        for name in ["other", name] {
            server.set("node.name", name);
            server.start();
            let status = server.wait_for("it serves", |status| status.health != "not_serving").await;
            let is_syncing = status.attention.iter().any(|warning| warning.code == "syncing");
            assert_eq!(is_syncing, name != "other", "{name}: {status:?}");
            if is_syncing {
                assert_eq!(server.readyz().await.unwrap().0, 503);
            }
            server.kill();
        }
    }
}
