//! Server processes with damaged files, deleted data, blocked logs, large records and responses, and unusual clients.

mod backlog;
mod damage;
mod lost_files;
mod margin;
mod memory;
mod merged_records;
mod repair_cost;
mod space;
mod stalls;
mod table_files;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Output;

use quorate::kv::Kv;
use quorate::kv::admin::Status;
use quorate::platform::env::Entropy;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::ObjectId;

use crate::support::data::{self, read, write};
use crate::support::process::{quorate, stderr};
use crate::support::server::Server;
use crate::support::wait::until;

fn cluster(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = Server::cluster(size, root);
    for server in &mut servers {
        server.set("cluster.partitions", "64");
    }
    servers
}

fn id(key: u64) -> ObjectId {
    data::id(&format!("k{key:06}"))
}

/// Returns incompressible bytes determined by `key`.
fn value(key: u64, size: usize) -> Vec<u8> {
    let entropy = Entropy::seeded(key);
    std::iter::repeat_with(|| entropy.u64().to_le_bytes()).flatten().take(size).collect()
}

async fn put(server: &Server, keys: Range<u64>, size: usize) {
    let client = server.client();
    for key in keys {
        client.put(id(key), value(key, size).into(), write(Level::All)).await.unwrap();
    }
}

async fn delete(server: &Server, keys: Range<u64>) {
    let client = server.client();
    for key in keys {
        client.delete(id(key), write(Level::All)).await.unwrap();
    }
}

/// Counts the keys that exist, and checks their values.
async fn count(server: &Server, keys: Range<u64>, size: usize) -> usize {
    let (client, mut found) = (server.client(), 0);
    for key in keys {
        for sibling in client.get(id(key), read(Level::One)).await.unwrap().siblings {
            assert!(sibling.value.unwrap().bytes == value(key, size), "key {key} has a wrong value");
            found += 1;
        }
    }
    found
}

fn files(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

fn has_warning(status: &Status, code: &str) -> bool {
    status.attention.iter().any(|warning| warning.code == code)
}

fn admin(server: &Server, args: &[&str]) -> Output {
    quorate(args).args(["--admin", &server.admin_address()]).output().unwrap()
}

async fn metric(server: &Server, name: &str) -> u64 {
    try_metric(server, name).await.unwrap()
}

async fn try_metric(server: &Server, name: &str) -> Option<u64> {
    let text = server.client().metrics().await.ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// Runs `quorate fault` on all nodes.
fn fault(servers: &[Server], action: &[&str]) {
    let admins = servers.iter().map(Server::admin_address).collect::<Vec<_>>().join(",");
    let output = quorate(["fault"]).args(action).args(["--admin", &admins, "--timeout=20s"]).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
}

/// Configures a cluster whose nodes are named `n1`, `n2` and so on, and accept faults.
fn named_cluster(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = cluster(size, root);
    for (server, number) in servers.iter_mut().zip(1..) {
        server.set("node.name", &format!("n{number}"));
        server.flags.push("--enable-faults".into());
    }
    servers
}
