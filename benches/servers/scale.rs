//! Measures how Quorate's costs change with the number of nodes, and whether it keeps to a memory budget.

use std::time::Duration;

use clap::ValueEnum;
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;
use crate::load::Load;
use crate::measurement::Measurement;
use crate::options::{Options, selected};
use crate::report::{Report, number, table};
use crate::{Result, launch};

const VALUE_SIZE: usize = 1024;
const REPLICAS: usize = 3;
const ROUNDS: u64 = 2;
const MEMORY_BUDGET_MIB: u64 = 128;
/// New nodes run anti-entropy once within this time. It is not a cost of requests.
pub(crate) const STARTUP_PERIOD: Duration = Duration::from_secs(24);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    Nodes,
    Memory,
}

/// A cluster to measure.
struct Case {
    label: String,
    nodes: usize,
    keys: u64,
    setting: Option<String>,
}

#[derive(Default)]
struct Row {
    label: String,
    replicas: usize,
    puts: Measurement,
    gets: Measurement,
    peak_resident_mib: f64,
}

impl Row {
    fn write_amplification(&self) -> f64 {
        self.puts.bytes_written as f64 / self.puts.writes as f64 / (VALUE_SIZE * self.replicas) as f64
    }
}

pub(crate) async fn run(options: &Options, parts: &[Part], report: &mut Report) -> Result<()> {
    for part in selected(parts) {
        match part {
            Part::Nodes => more_nodes(options, report).await?,
            Part::Memory => little_memory(options, report).await?,
        }
    }
    Ok(())
}

async fn more_nodes(options: &Options, report: &mut Report) -> Result<()> {
    let keys = if options.quick { 1_000 } else { 24_000 };
    let cases = [3, 6, 12].map(|nodes| Case { label: format!("{nodes} nodes"), nodes, keys, setting: None });
    let Some(rows) = report.check("nodes", measure(options, &cases).await) else { return Ok(()) };
    report.print(&[cost_table(&rows)]);
    Ok(())
}

async fn little_memory(options: &Options, report: &mut Report) -> Result<()> {
    let data_mib = if options.quick { 16 } else { 10 * MEMORY_BUDGET_MIB };
    let cases = [Case {
        label: format!("{data_mib} MiB of values"),
        nodes: 1,
        keys: (data_mib << 20) / VALUE_SIZE as u64,
        setting: Some(format!("node.memory={MEMORY_BUDGET_MIB}MiB")),
    }];
    let Some(rows) = report.check("memory", measure(options, &cases).await) else { return Ok(()) };
    report.print(&[cost_table(&rows)]);
    Ok(())
}

/// Loads half of each case's keys, then measures writing the rest and reading all. The cases alternate in rounds.
async fn measure(options: &Options, cases: &[Case]) -> Result<Vec<Row>> {
    let (mut running, mut last_start) = (Vec::new(), Instant::now());
    for case in cases {
        eprintln!("{}: loading the first half of the keys", case.label);
        let settings: Vec<_> = options.settings.iter().chain(&case.setting).cloned().collect();
        let plan = launch::quorate(options.quorate(), case.nodes, &settings, options.first_port)?;
        let row = Row { label: case.label.clone(), replicas: case.nodes.min(REPLICAS), ..Row::default() };
        last_start = Instant::now();
        running.push((case, Cluster::start(plan, VALUE_SIZE, case.keys / 2).await?, row));
    }
    if !options.quick {
        sleep_until(last_start + STARTUP_PERIOD).await;
    }
    for round in 1..=ROUNDS {
        for (case, cluster, row) in &mut running {
            let puts = cluster.measure(Load::insert(case.keys / 2 / ROUNDS)).await?;
            eprintln!("{}, PUT, round {round} of {ROUNDS}: {puts}", case.label);
            row.puts.add_round(puts);
        }
    }
    let read = Load::read(Duration::from_millis(if options.quick { 200 } else { 1_500 }));
    for round in 1..=ROUNDS {
        for (case, cluster, row) in &mut running {
            let gets = cluster.measure(read).await?;
            eprintln!("{}, GET, round {round} of {ROUNDS}: {gets}", case.label);
            row.gets.add_round(gets);
            row.peak_resident_mib = cluster.nodes.peak_resident_mib()?;
        }
    }
    Ok(running.into_iter().map(|(_, _, row)| row).collect())
}

fn cost_table(rows: &[Row]) -> String {
    let header = "Case | PUTs/s | PUT CPU (µs) | PUT p99 (ms) | GETs/s | GET CPU (µs) | GET p99 (ms) | \
                  Write amplification | Peak MiB per node | Errors";
    let costs =
        |total: &Measurement| [total.per_second(), total.cpu_micros(), total.p99_millis()].map(number).join(" | ");
    let lines = rows.iter().map(|row| {
        let Row { label, puts, gets, .. } = row;
        let storage = [row.write_amplification(), row.peak_resident_mib].map(number).join(" | ");
        format!("{label} | {} | {} | {storage} | {}", costs(puts), costs(gets), puts.errors + gets.errors)
    });
    table(header, lines)
}
