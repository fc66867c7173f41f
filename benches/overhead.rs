//! Server CPU per operation with a feature, relative to none, on kept-alive connections. `BENCH_FEATURE` is
//! `security` (TLS and tokens, the default) or `changes` (a change feed).
//!
//! Two three-node clusters take turns under `quorate bench`. The result is the round with the median ratio.
//! `QUORATE_SERVER_BINARY` selects another binary by its absolute path.

#[path = "../tests/support/ports.rs"]
#[allow(dead_code, clippy::unwrap_used, reason = "shared with the tests")]
mod ports;
#[allow(dead_code, reason = "each benchmark uses a subset")]
mod support;

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const TARGET_PERCENT: f64 = 15.0;
const WORKLOADS: [(&str, &str); 3] =
    [("read, one", "--reads 100 -r one"), ("read, quorum", "--reads 100 -r quorum"), ("write, quorum", "--reads 0")];
const SECURE_SERVER: &str = "--set node.tls.cert_file=certs/node.crt --set node.tls.key_file=certs/node.key \
                             --set node.tls.ca_file=certs/ca.crt --set node.access.tokens_file=tokens";
const SECURE_CLIENT: &str = "--ca-file certs/ca.crt --token-file token";

fn quorate(dir: &Path, line: &str) -> Command {
    let binary = std::env::var_os("QUORATE_SERVER_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into());
    let mut command = Command::new(binary);
    command.args(line.split_whitespace()).current_dir(dir).env_clear();
    command
}

fn run(dir: &Path, line: &str) -> Result<Vec<u8>, String> {
    let output = quorate(dir, line).output().map_err(|error| error.to_string())?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(output.stdout) } else { Err(format!("quorate {line}: {errors}")) }
}

struct Cluster<'a> {
    dir: &'a Path,
    nodes: Vec<Child>,
    client_flags: String,
}

impl<'a> Cluster<'a> {
    fn start(dir: &'a Path, server_flags: &str, client_flags: &str, settings: &str) -> Result<Self, Box<dyn Error>> {
        let [clients, admins, peers] = [(); 3].map(|()| ports::free_addresses(3));
        let client_flags = format!("--endpoint {} {client_flags}", clients.join(","));
        let (mut cluster, seeds) = (Self { dir, nodes: Vec::new(), client_flags }, peers.join(","));
        let threads = (std::thread::available_parallelism()?.get() / 3).max(1).to_string();
        for ((client, admin), peer) in clients.iter().zip(&admins).zip(&peers) {
            let line = format!(
                "server --data-dir {peer} --client-listen {client} --admin-listen {admin} --peer-listen {peer} \
                 --set node.seeds={seeds} --set node.disk_reserve=64MiB --set node.log.filter=error {server_flags}"
            );
            cluster
                .nodes
                .push(quorate(dir, &line).env("TOKIO_WORKER_THREADS", &threads).stdout(Stdio::piped()).spawn()?);
        }
        for stdout in cluster.nodes.iter_mut().filter_map(|node| node.stdout.take()) {
            BufReader::new(stdout).lines().next().ok_or("a node exited before serving")??;
        }
        run(dir, &format!("bucket set bench blind_writes=overwrite {settings} {}", cluster.client_flags))?;
        Ok(cluster)
    }

    /// Returns the CPU microseconds of all nodes per operation. Few keys keep the cost of preloading them small.
    fn measure(&self, workload: &str) -> Result<f64, String> {
        let flags = &self.client_flags;
        let line = format!(
            "bench --bucket bench --keys 100 --clients 48 --warmup 0s --duration 2s -o json {workload} {flags}"
        );
        let pids: Vec<u32> = self.nodes.iter().map(Child::id).collect();
        let measured = support::cpu_per_operation(&pids, || {
            let report: serde_json::Value =
                serde_json::from_slice(&run(self.dir, &line)?).map_err(|error| error.to_string())?;
            let number = |name: &str| report[name].as_f64().ok_or_else(|| format!("the report has no {name}"));
            Ok((number("per_second")? * number("seconds")?, ()))
        });
        Ok(measured?.0)
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            drop(node.kill().and_then(|()| node.wait()));
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let rounds = if std::env::args().any(|argument| argument == "--quick") { 1 } else { 11 };
    let scratch = support::scratch()?;
    let dir = scratch.path();
    let (columns, workloads, featured) = if std::env::var("BENCH_FEATURE").is_ok_and(|name| name == "changes") {
        // The logs fill at once, so the result includes deleting old entries.
        let cluster = Cluster::start(dir, "--set node.changes.max_bytes=4KiB", "", "changes=true")?;
        ("No feed | `changes=true`", &WORKLOADS[2..], cluster)
    } else {
        run(dir, "cert ca")?;
        run(dir, "cert node node")?;
        std::fs::write(dir.join("token"), run(dir, "token create bench --file tokens --read * --write * --manage *")?)?;
        ("Clear text | TLS and tokens", &WORKLOADS[..], Cluster::start(dir, SECURE_SERVER, SECURE_CLIENT, "")?)
    };
    let plain = Cluster::start(dir, "", "", "")?;
    println!("CPU per operation on three nodes, 100-byte values; target: at most +{TARGET_PERCENT} %\n");
    println!("| Operation | {columns} | Added | Quartiles | Target |\n|---|---|---|---|---|---|");
    for (name, workload) in workloads {
        let mut pairs = Vec::new();
        for _ in 0..rounds {
            pairs.push((plain.measure(workload)?, featured.measure(workload)?));
        }
        pairs.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
        let (without, with) = pairs[rounds / 2];
        let [low, added, high] =
            [1, 2, 3].map(|quarter| pairs[rounds * quarter / 4]).map(|(without, with)| (with / without - 1.0) * 100.0);
        let verdict = if added <= TARGET_PERCENT { "met" } else { "missed" };
        println!("| {name} | {without:.1} us | {with:.1} us | {added:+.1} % | {low:+.0} to {high:+.0} % | {verdict} |");
    }
    Ok(())
}
