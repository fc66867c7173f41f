//! A three-node benchmark cluster of child processes on loopback.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use quorate::cluster::JoinState;
use quorate::http::{Api, RequestLimits, ServeLimits, TcpSocket, client_router, serve};
use quorate::kv::Kv;
use quorate::kv::admin::NodeView;
use quorate::node::{ClusterConfig, Config, Node, NodeConfig};
use quorate::replica::Reserve;
use tokio_util::sync::CancellationToken;

use super::{runtime, scratch};

pub(crate) const NODES: usize = 3;
/// First argument that makes the benchmark binary run as a node.
pub(crate) const AS_NODE: &str = "--as-node";

/// Runs a node until stdin closes, which also happens when the benchmark is killed.
///
/// Arguments: `INDEX DIR CLIENT_PORT... PEER_PORT...`.
pub(crate) fn run_node(args: &[String]) -> Result<(), String> {
    let [index, dir, ports @ ..] = args else {
        return Err("--as-node requires an index, a directory and ports".into());
    };
    let index: usize = index.parse().map_err(error_text)?;
    let address = |index: usize| format!("127.0.0.1:{}", ports[index]);
    let config = Config {
        cluster: ClusterConfig::default(),
        node: NodeConfig {
            name: format!("node-{}", index + 1),
            peer_address: address(NODES + index),
            client_address: address(index),
            seeds: (NODES..2 * NODES).map(address).collect(),
            // A percentage reserve could exceed the free space on a large disk.
            disk_reserve: Reserve::Bytes(64 << 20),
            ..NodeConfig::default()
        },
    };
    runtime(NODES).map_err(error_text)?.block_on(async {
        let node = Arc::new(Node::builder().config(config).data_dir(dir).start().await.map_err(error_text)?);
        match node.wait_until_serving().await {
            JoinState::Serving => {}
            other => return Err(format!("{other:?}")),
        }
        let listener = tokio::net::TcpListener::bind(address(index)).await.map_err(error_text)?;
        let (env, metrics) = (node.env().clone(), node.metrics().clone());
        let (kv, view): (Arc<dyn Kv>, Arc<dyn NodeView>) = (node.clone(), node.clone());
        let api = Arc::new(Api::new(kv, view, metrics.clone(), env.clone(), RequestLimits::default()));
        let socket = TcpSocket::new(listener, env.clone());
        let served = serve(socket, client_router(api), ServeLimits::default(), env, metrics, CancellationToken::new());
        let stdin_closed = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
        tokio::select! {
            () = served => {}
            _ = stdin_closed => {}
        }
        node.shutdown_within(Duration::from_secs(2)).await.map_err(error_text)
    })
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Running nodes. Dropping the cluster kills them and removes their data.
pub(crate) struct Cluster {
    nodes: Vec<Child>,
    /// Client ports.
    pub(crate) ports: Vec<u16>,
    dir: tempfile::TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

impl Cluster {
    /// Starts the nodes and waits until each can write to all replicas.
    pub(crate) fn start() -> Result<Self, String> {
        let cluster = Self::spawn().map_err(error_text)?;
        let deadline = now() + Duration::from_secs(30);
        for port in &cluster.ports {
            while !reaches_all_replicas(*port).unwrap_or(false) {
                if now() > deadline {
                    return Err("the nodes did not start or did not find each other".into());
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(cluster)
    }

    fn spawn() -> io::Result<Self> {
        let ports = free_ports(2 * NODES)?;
        let mut cluster = Self { nodes: Vec::new(), ports: ports[..NODES].to_vec(), dir: scratch()? };
        for index in (0..NODES).map(|index| index.to_string()) {
            let mut command = Command::new(std::env::current_exe()?);
            command.args([AS_NODE, &index]).arg(cluster.dir.path().join(&index));
            cluster.nodes.push(command.args(ports.iter().map(u16::to_string)).stdin(Stdio::piped()).spawn()?);
        }
        Ok(cluster)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Child::id).collect()
    }
}

#[allow(clippy::disallowed_methods, reason = "benchmarks use real time")]
pub(crate) fn now() -> std::time::Instant {
    std::time::Instant::now()
}

fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

fn reaches_all_replicas(port: u16) -> io::Result<bool> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.write_all(b"PUT /v1/kv/ready/key?w=all HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\nx")?;
    let mut status = String::new();
    BufReader::new(stream).read_line(&mut status)?;
    Ok(status.contains(" 204 "))
}
