//! Measures how the cost of a PUT changes with the number of nodes, and whether a node keeps to its memory budget.

use std::time::Duration;

use clap::ValueEnum;
use tokio::time::sleep;

use crate::client::BUCKET;
use crate::cluster::Cluster;
use crate::load::{CONNECTIONS, Load};
use crate::options::{Options, selected};
use crate::report::{Report, median_and_range, number, table};
use crate::{Result, launch};

const VALUE_SIZE: usize = 1024;
const SIZES: [usize; 3] = [3, 6, 12];
/// Low enough for twelve nodes and the client to share two cores.
const PUTS_PER_NODE_AND_SECOND: usize = 150;
const MEMORY_BUDGET_MIB: u64 = 128;
/// New nodes run anti-entropy once within this time. It is not a cost of requests.
pub(crate) const STARTUP_PERIOD: Duration = Duration::from_secs(24);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    Nodes,
    Memory,
}

pub(crate) async fn run(options: &Options, parts: &[Part], report: &Report) -> Result<()> {
    for part in selected(parts) {
        report.print(&[match part {
            Part::Nodes => more_nodes(options).await?,
            Part::Memory => little_memory(options).await?,
        }]);
    }
    Ok(())
}

/// The CPU time of all nodes in one round, in microseconds.
struct Round {
    per_put: f64,
    per_idle_node_and_second: f64,
}

/// Sends PUTs with the Rust client, which routes each to an owner of its key.
async fn measure_round(options: &Options, cluster: &mut Cluster, nodes: usize, time: Duration) -> Result<Round> {
    let arguments = format!(
        "bench --endpoint http://127.0.0.1:{} --bucket {BUCKET} --reads 0 --keys 100000 --value-size {VALUE_SIZE}B \
         --rate {} --duration {}ms --warmup 0s --timeout 10s --output json",
        cluster.entry_port().await?,
        nodes * PUTS_PER_NODE_AND_SECOND,
        time.as_millis(),
    );

    let at_start = cluster.nodes.cpu_seconds();
    sleep(time).await;
    let after_idling = cluster.nodes.cpu_seconds();
    let output = launch::command_in(&std::env::temp_dir(), options.quorate(), &arguments).await?;
    let after_load = cluster.nodes.cpu_seconds();

    let output: serde_json::Value = serde_json::from_str(&output)?;
    let puts = match output["results"].as_array().map(Vec::as_slice) {
        Some([row]) if row["outcome"] == "ok" => row["count"].as_f64(),
        _ => None,
    };
    Ok(Round {
        per_put: (after_load - after_idling) * 1e6 / puts.ok_or_else(|| format!("a PUT failed: {output}"))?,
        per_idle_node_and_second: (after_idling - at_start) * 1e6 / nodes as f64 / time.as_secs_f64(),
    })
}

async fn more_nodes(options: &Options) -> Result<String> {
    let (rounds, time) = if options.quick { (1, Duration::from_secs(1)) } else { (3, Duration::from_secs(4)) };
    let mut clusters = Vec::new();
    for nodes in SIZES {
        let plan = launch::quorate(options.quorate(), nodes, &options.settings, options.first_port)?;
        clusters.push((nodes, Cluster::start(plan, VALUE_SIZE, CONNECTIONS).await?, Vec::new()));
    }
    if !options.quick {
        sleep(STARTUP_PERIOD).await;
    }

    for _ in 0..rounds {
        for (nodes, cluster, rounds) in &mut clusters {
            rounds.push(measure_round(options, cluster, *nodes, time).await?);
        }
    }

    let rows = clusters.iter().map(|(nodes, _, rounds)| {
        let cost = median_and_range(rounds.iter().map(|round| round.per_put));
        let growth =
            median_and_range(rounds.iter().zip(&clusters[0].2).map(|(own, first)| own.per_put / first.per_put));
        let idle = median_and_range(rounds.iter().map(|round| round.per_idle_node_and_second / 1e4));
        format!("{nodes} | {cost} | {growth} | {idle}")
    });
    Ok(table("Nodes | CPU per PUT (µs) | ÷ three nodes | An idle node's share of a core (%)", rows))
}

/// Writes ten times its memory budget to one node, and measures the second half.
async fn little_memory(options: &Options) -> Result<String> {
    let data_mib = if options.quick { 16 } else { 10 * MEMORY_BUDGET_MIB };
    let half = (data_mib << 20) / VALUE_SIZE as u64 / 2;
    let settings = [&options.settings[..], &[format!("node.memory={MEMORY_BUDGET_MIB}MiB")]].concat();
    let plan = launch::quorate(options.quorate(), 1, &settings, options.first_port)?;
    let mut cluster = Cluster::start(plan, VALUE_SIZE, half).await?;

    let puts = cluster.measure(Load::insert(half)).await?;
    let amplification = puts.bytes_written as f64 / puts.writes as f64 / VALUE_SIZE as f64;
    let cells = [data_mib as f64, puts.cpu_micros(), amplification, cluster.nodes.peak_resident_mib()?].map(number);
    Ok(table("Values (MiB) | CPU per PUT (µs) | Write amplification | Peak memory (MiB)", [cells.join(" | ")]))
}
