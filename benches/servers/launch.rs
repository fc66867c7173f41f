//! The command lines that start each system's nodes. Data paths are relative to each node's own directory.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::process::Command;

use crate::Result;
use crate::client::Protocol;
use crate::nodes::Nodes;

const PORT_RANGE: u16 = 500;

/// A cluster that is ready to be started.
pub(crate) struct Plan {
    pub(crate) program: PathBuf,
    /// The arguments of each node, separated by spaces.
    pub(crate) nodes: Vec<String>,
    pub(crate) protocol: Protocol,
    /// The client ports of the nodes that may take the load.
    pub(crate) entry_ports: Vec<u16>,
    /// The client, admin and peer port of each Quorate node.
    pub(crate) quorate_ports: Vec<[u16; 3]>,
}

pub(crate) fn quorate(binary: &Path, size: usize, settings: &[String], first_port: u16) -> Result<Plan> {
    quorate_with_joiners(binary, size, 0, settings, first_port)
}

/// Plans `size` seeds, followed by nodes that join through them.
pub(crate) fn quorate_with_joiners(
    binary: &Path,
    size: usize,
    joiners: usize,
    settings: &[String],
    first_port: u16,
) -> Result<Plan> {
    let ports = free_ports::<3>(first_port, size + joiners)?;
    let seeds = ports[..size].iter().map(|[.., peer]| format!("127.0.0.1:{peer}")).collect::<Vec<_>>().join(",");
    let settings = settings.iter().map(|setting| format!("--set {setting}")).collect::<Vec<_>>().join(" ");
    let nodes = ports.iter().map(|[client, admin, peer]| {
        format!(
            "server --client-listen 127.0.0.1:{client} --admin-listen 127.0.0.1:{admin} \
             --peer-listen 127.0.0.1:{peer} --set node.seeds={seeds} {settings}"
        )
    });
    let program = std::path::absolute(binary)?;
    Ok(Plan {
        program,
        nodes: nodes.collect(),
        protocol: Protocol::Quorate,
        entry_ports: vec![ports[0][0]],
        quorate_ports: ports,
    })
}

/// Runs a command of the `quorate` binary to its end.
pub(crate) async fn command(binary: &Path, arguments: &[&str]) -> Result<()> {
    output(Command::new(binary).args(arguments)).await.map(drop)
}

/// Runs a command in `dir` with an empty environment, and returns its output. Spaces separate the arguments.
pub(crate) async fn command_in(dir: &Path, binary: &Path, arguments: &str) -> Result<String> {
    let mut command = Command::new(std::path::absolute(binary)?);
    output(command.args(arguments.split_whitespace()).current_dir(dir).env_clear()).await
}

async fn output(command: &mut Command) -> Result<String> {
    let output = command.kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("{:?} failed: {}", command.as_std(), String::from_utf8_lossy(&output.stderr)).into())
}

pub(crate) fn etcd(protocol: Protocol, first_port: u16) -> Result<Plan> {
    let ports = free_ports::<2>(first_port, 3)?;
    let members = ports.iter().map(|[_, peer]| format!("{peer}=http://127.0.0.1:{peer}")).collect::<Vec<_>>().join(",");
    let nodes = ports.iter().map(|[client, peer]| {
        format!(
            "--name {peer} --initial-cluster {members} \
             --listen-client-urls http://127.0.0.1:{client} --advertise-client-urls http://127.0.0.1:{client} \
             --listen-peer-urls http://127.0.0.1:{peer} --initial-advertise-peer-urls http://127.0.0.1:{peer}"
        )
    });
    let entry_ports = ports.iter().map(|[client, _]| *client).collect();
    Ok(Plan { program: "etcd".into(), nodes: nodes.collect(), protocol, entry_ports, quorate_ports: Vec::new() })
}

pub(crate) fn redis(first_port: u16) -> Result<Plan> {
    let ports = free_ports::<1>(first_port, 3)?;
    let [primary] = ports[0];
    let nodes = ports.iter().map(|&[port]| {
        let role = if port == primary { String::new() } else { format!("--replicaof 127.0.0.1 {primary}") };
        format!(
            "--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always --repl-diskless-sync-delay 0 {role}"
        )
    });
    Ok(Plan {
        program: "redis-server".into(),
        nodes: nodes.collect(),
        protocol: Protocol::Redis,
        entry_ports: vec![primary],
        quorate_ports: Vec::new(),
    })
}

/// Starts three nodes. Also returns their CQL addresses, separated by commas.
pub(crate) fn cassandra(jars: &[PathBuf], first_port: u16) -> Result<(Nodes, String)> {
    // The seeds in cassandra.yaml. Drivers expect the nodes to differ in their hosts and not in their ports.
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
    let [peer, client] = free_ports::<2>(first_port, 1)?[0];
    let nodes = hosts.map(|host| {
        format!(
            "@jvm.options @paths.options \
             -Dcassandra.settings.listen_address={host} -Dcassandra.settings.storage_port={peer} \
             -Dcassandra.settings.rpc_address={host} -Dcassandra.settings.native_transport_port={client} \
             org.apache.cassandra.service.CassandraDaemon"
        )
    });
    let jars: Vec<_> = jars.iter().map(|jar| jar.to_string_lossy()).collect();
    let agent = jars.iter().find(|jar| jar.contains("/jamm-")).ok_or("Cassandra's jars lack jamm")?;
    let files = [
        ("cassandra.yaml", include_str!("../cassandra/cassandra.yaml").to_owned()),
        ("jvm.options", include_str!("../cassandra/jvm.options").to_owned()),
        ("logback.xml", include_str!("../cassandra/logback.xml").to_owned()),
        ("paths.options", format!(r#""-javaagent:{agent}" --class-path ".:{}""#, jars.join(":"))),
    ];
    Ok((Nodes::start(Path::new("java"), &nodes, &files)?, hosts.map(|host| format!("{host}:{client}")).join(",")))
}

/// Returns `N` free ports for each node. A run never uses a port twice.
pub(crate) fn free_ports<const N: usize>(first: u16, nodes: usize) -> Result<Vec<[u16; N]>> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let mut free = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed))
        .take_while(|offset| *offset < PORT_RANGE)
        .map(|offset| first + offset)
        .filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    let mut ports = vec![[0; N]; nodes];
    for port in ports.as_flattened_mut() {
        *port = free.next().ok_or("too few ports are free; choose another range with --first-port")?;
    }
    Ok(ports)
}
