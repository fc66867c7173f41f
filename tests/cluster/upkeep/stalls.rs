//! Blocked logs, runs of tombstones, connection bursts and half-closed connections.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::WorkerCommand;
use quorate::kv::{ErrorCode, Kv, ListOptions};
use quorate::protocol::quorum::Level;

use super::{cluster, delete, id, metric, put, until};
use crate::support::server::{Server, start_all};
use crate::support::{cpu, skip};

/// A node whose stdout and stderr are a full socket, as under a stalled journald.
struct BlockedNode {
    child: Child,
    log: UnixStream,
}

impl BlockedNode {
    async fn start(server: &Server) -> Self {
        let (mut output, log) = UnixStream::pair().unwrap();
        output.set_nonblocking(true).unwrap();
        while output.write(b"\n").is_ok() {}
        output.set_nonblocking(false).unwrap();
        let mut command = Command::new(&server.binary);
        command.env_clear().args(["server", "--set=node.disk_reserve=64MiB", "--data-dir"]).arg(&server.directory);
        for (kind, port) in
            [("client", server.ports.client), ("admin", server.ports.admin), ("peer", server.ports.peer)]
        {
            command.arg(format!("--{kind}-listen=127.0.0.1:{port}"));
        }
        command.stdout(OwnedFd::from(output.try_clone().unwrap())).stderr(OwnedFd::from(output));
        let node = Self { child: command.spawn().unwrap(), log };
        tokio::time::timeout(Duration::from_secs(60), server.wait_until_up(1)).await.expect("the node is stalled");
        node
    }
}

impl Drop for BlockedNode {
    fn drop(&mut self) {
        let _gone = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[tokio::test]
async fn node_with_blocked_output_serves_and_stops_on_sigterm() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &cluster(1, root.path())[0];
    let mut node = BlockedNode::start(server).await;
    put(server, 0..10, 10).await;
    assert!(Command::new("kill").arg(node.child.id().to_string()).status().unwrap().success());
    until("the node exits", async || node.child.try_wait().unwrap().is_some()).await;
    assert!(node.child.wait().unwrap().success());
}

#[tokio::test]
async fn dropped_log_lines_are_counted_and_reported() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let server = &cluster(1, root.path())[0];
    let (node, client) = (BlockedNode::start(server).await, server.client());
    for _ in 0..4200 {
        // Each command logs a line.
        client.control_worker("expiry", WorkerCommand::Resume).await.unwrap();
    }
    until("drops are counted", async || metric(server, "quorate_log_lines_dropped_total").await >= 100).await;
    node.log.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert!(BufReader::new(&node.log).lines().any(|line| line.unwrap().contains("dropped log lines")));
}

#[tokio::test]
async fn log_lines_that_cannot_be_written_are_counted() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut cluster(1, root.path())[0];
    server.runner = ["sh", "-c", r#"exec "$@" 2>/dev/full"#, "sh"].map(String::from).into();
    start_all(std::slice::from_mut(server)).await;
    let dropped = async || metric(server, "quorate_log_lines_dropped_total").await;
    until("drops are counted", async || dropped().await > 0).await;
    assert!(dropped().await < 1000, "a failed report of drops must not cause another");
}

/// Lists one key at a time at quorum and returns the number of keys. Lengthens the timeout if it allows no progress.
async fn list_singly(server: &Server, timeout: Duration) -> usize {
    let mut options = ListOptions { limit: 1, r: Level::Quorum, timeout, ..ListOptions::default() };
    let (client, mut keys) = (server.client(), 0);
    loop {
        match client.list(id(0).bucket, options.clone()).await {
            Ok(page) => {
                assert!(page.gaps.is_empty(), "every node is up: {:?}", page.gaps);
                keys += page.keys.len();
                let Some(cursor) = page.cursor else { return keys };
                options.cursor = Some(cursor);
            }
            Err(error) if error.code == ErrorCode::ReadTimeout => options.timeout *= 2,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Lists past 1,000 tombstones, or 30,000 with `QUORATE_FULL=1`.
#[tokio::test]
async fn list_skips_tombstones_in_batches_and_reports_no_false_gaps() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(3, root.path());
    servers.iter_mut().for_each(|server| server.set("node.durability", "os"));
    start_all(&mut servers).await;
    let server = &servers[0];
    let deleted = if crate::support::is_full_run() { 30_000 } else { 1000 };
    let shares = || (0..8).map(|client| client * deleted / 8..(client + 1) * deleted / 8);
    join_all(shares().map(|keys| put(server, keys, 10))).await;
    join_all(shares().map(|keys| delete(server, keys))).await;
    put(server, deleted..deleted + 2, 10).await;
    assert_eq!(list_singly(server, Duration::from_secs(10)).await, 2);
    let requests = metric(server, "quorate_list_requests_total").await;
    assert!(requests < deleted / 50, "{requests} requests to other replicas");
    assert_eq!(list_singly(server, Duration::from_millis(10)).await, 2);
}

#[tokio::test]
async fn half_closed_connection_gets_its_response() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(1, root.path());
    start_all(&mut servers).await;
    for key in 0..20 {
        let (mut socket, mut response) = (TcpStream::connect(servers[0].client_address()).unwrap(), String::new());
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        write!(socket, "PUT /v1/kv/b/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv").unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        socket.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 20"), "{response:?}");
    }
}

#[tokio::test]
async fn burst_of_connections_fits_the_listen_backlog() {
    const BURST: usize = 300;
    let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    if limit.trim().parse().unwrap_or(0) < BURST {
        return skip::skip("net.core.somaxconn is too low or unknown");
    }
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = cluster(1, root.path());
    start_all(&mut servers).await;
    servers[0].signal("STOP");
    until("the node is suspended", async || servers[0].is_suspended()).await;
    let address = servers[0].client_address().parse().unwrap();
    let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(5)).ok();
    let connections: Vec<TcpStream> = (0..BURST).map_while(connect).collect();
    assert_eq!(connections.len(), BURST);
}
