//! Server CPU per operation with a feature, relative to none, on kept-alive connections. The feature is TLS and
//! tokens, or the peers' own encryption, in `scripts/bench security`, and a change feed in `scripts/bench changes`.
//!
//! Two three-node clusters take turns under `quorate bench`. The result is the round with the median ratio.

use crate::options::Options;
use crate::report::{Report, table};
use crate::three_nodes::{Setup, ThreeNodes};
use crate::{Result, launch, process};

const TARGET_PERCENT: f64 = 15.0;
const ENCRYPTION_TARGET_PERCENT: f64 = 10.0;
const WORKLOADS: [(&str, &str); 3] =
    [("read, one", "--reads 100 -r one"), ("read, quorum", "--reads 100 -r quorum"), ("write, quorum", "--reads 0")];
const SECURE_SETTINGS: &[&str] = &[
    "cluster.secret_file=secret",
    "node.tls.cert_file=node.crt",
    "node.tls.key_file=node.key",
    "node.tls.ca_file=ca.crt",
    "node.access.tokens_file=tokens",
];

pub(crate) async fn security(options: &Options, report: &Report) -> Result<()> {
    let dir = process::scratch()?;
    let run = async |arguments| launch::command_in(dir.path(), options.quorate(), arguments).await;
    run("credentials node --dir .").await?;
    let mut files = Vec::new();
    for name in ["secret", "node.crt", "node.key", "ca.crt", "tokens", "app.token"] {
        files.push((name, std::fs::read_to_string(dir.path().join(name))?));
    }
    let setup = Setup {
        settings: SECURE_SETTINGS,
        files,
        client_flags: "--ca-file ca.crt --token-file app.token",
        ..Setup::default()
    };
    let featured = start(options, setup, "").await?;
    compare(options, &featured, "Clear text | TLS and tokens", &WORKLOADS, TARGET_PERCENT, report).await?;
    drop(featured);

    let encrypting = start(options, Setup { encrypts_peers: true, ..Setup::default() }, "").await?;
    let workload = [("write of 1 KiB, quorum", "--reads 0 --value-size 1KiB")];
    compare(options, &encrypting, "Clear text | Encrypted peers", &workload, ENCRYPTION_TARGET_PERCENT, report).await
}

pub(crate) async fn changes(options: &Options, report: &Report) -> Result<()> {
    // The logs fill at once, so the result includes deleting old entries.
    let setup = Setup { settings: &["node.changes.max_bytes=4KiB"], ..Setup::default() };
    let featured = start(options, setup, "changes=true").await?;
    compare(options, &featured, "No feed | `changes=true`", &WORKLOADS[2..], TARGET_PERCENT, report).await
}

async fn start(options: &Options, setup: Setup, bucket_settings: &str) -> Result<ThreeNodes> {
    let cluster = ThreeNodes::start(options, setup).await?;
    cluster.command(&cluster.ports, &format!("bucket set bench blind_writes=overwrite {bucket_settings}")).await?;
    Ok(cluster)
}

/// Returns the CPU microseconds of all nodes per operation. Few keys keep the cost of preloading them small.
async fn measure(cluster: &ThreeNodes, workload: &str) -> Result<f64> {
    let arguments =
        format!("bench --bucket bench --keys 100 --clients 48 --warmup 0s --duration 2s -o json {workload}");
    let before = cluster.nodes.cpu_seconds();
    let output = cluster.command(&cluster.ports, &arguments).await?;
    let cpu_seconds = cluster.nodes.cpu_seconds() - before;
    let report: serde_json::Value = serde_json::from_str(&output)?;
    let number = |name: &str| report[name].as_f64().ok_or_else(|| format!("the report has no {name}"));
    Ok(cpu_seconds * 1e6 / (number("per_second")? * number("seconds")?))
}

async fn compare(
    options: &Options,
    featured: &ThreeNodes,
    columns: &str,
    workloads: &[(&str, &str)],
    target_percent: f64,
    report: &Report,
) -> Result<()> {
    let rounds = if options.quick { 1 } else { 11 };
    let plain = start(options, Setup::default(), "").await?;
    let mut rows = Vec::new();
    for (name, workload) in workloads {
        let mut pairs = Vec::new();
        for _ in 0..rounds {
            pairs.push((measure(&plain, workload).await?, measure(featured, workload).await?));
        }
        pairs.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
        let (without, with) = pairs[rounds / 2];
        let [low, added, high] =
            [1, 2, 3].map(|quarter| pairs[rounds * quarter / 4]).map(|(without, with)| (with / without - 1.0) * 100.0);
        let verdict = if added <= target_percent { "met" } else { "missed" };
        rows.push(format!(
            "{name} | {without:.1} us | {with:.1} us | {added:+.1} % | {low:+.0} to {high:+.0} % | {verdict}"
        ));
    }
    report.print(&[
        format!("CPU per operation on three nodes, 100-byte values unless named; target: at most +{target_percent} %"),
        table(&format!("Operation | {columns} | Added | Quartiles | Target"), rows),
    ]);
    Ok(())
}
