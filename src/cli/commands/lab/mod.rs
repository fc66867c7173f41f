//! `quorate lab`: measures, predicts and recommends quorum settings. The experiments are in [`crate::cli::lab`].

mod advice;
mod advise;
mod cluster_regions;
mod cluster_reports;
mod inputs;
mod instructions;
mod predict;
mod question;
mod read_timing;
mod requirements;
mod run;
mod runner;
mod spec_args;
mod traffic;
mod tune;
mod workload_args;

use clap::{Args, Subcommand};
use comfy_table::Cell;

use crate::cli::lab::report::tables::{self, Table};
use crate::cli::lab::results::BEST_RULE;
use crate::cli::lab::spec::QuorumSetting;
use crate::cli::support::output::{Failure, OutputStyle, table};

const DEFAULT_OUT: &str = "lab-results";

pub(super) const LAB: &str = "\
Examples:
  quorate lab advise --regions eu=3,us=2 --wan 40ms --reads 90% --stale 0.1%
  quorate lab tune orders --stale 0.1%         choose for a running cluster
  quorate lab run --preset teaching            measure every R and W for N = 3
  quorate lab advise --p99 50ms --stale 0.1%   choose among the measured settings
  quorate lab predict --preset ssd             estimate without running nodes";

#[derive(Args, Debug)]
pub(super) struct LabArgs {
    #[command(subcommand)]
    command: LabCommand,
}

#[derive(Subcommand, Debug)]
enum LabCommand {
    /// Measure the latency, staleness and availability of each setting, and write a report.
    #[command(after_help = run::HELP)]
    Run(Box<run::RunArgs>),
    /// Predict freshness and latency from link delays, with a Monte Carlo model.
    #[command(after_help = predict::HELP)]
    Predict(Box<predict::PredictArgs>),
    /// Choose the fastest setting that meets your requirements, for a cluster that you describe or have measured.
    #[command(after_help = advise::HELP)]
    Advise(Box<advise::AdviseArgs>),
    /// Choose a setting for a bucket of a running cluster, from what its nodes report.
    #[command(after_help = tune::HELP)]
    Tune(Box<tune::TuneArgs>),
}

pub(super) async fn lab(args: LabArgs) -> Result<(), Failure> {
    match args.command {
        LabCommand::Run(args) => Box::pin(run::run(&args)).await,
        LabCommand::Predict(args) => predict::predict(&args),
        LabCommand::Advise(args) => Box::pin(advise::advise(*args)).await,
        LabCommand::Tune(args) => Box::pin(tune::tune(*args)).await,
    }
}

/// Returns the text below a table of settings. The report explains every column.
fn legend() -> String {
    let best = OutputStyle::stdout().wrapped(&format!("* best trade-off: {BEST_RULE}"), 0);
    format!(
        "{best}
MEAN: latency of a request, for this mix of reads and writes
STALE: share of reads that missed an acknowledged write; never if none can
AVAILABLE: share of all requests that succeeded
"
    )
}

/// Renders a table that only some experiments have, after an empty line.
fn render_optional(table: Option<Table>) -> String {
    table.map(|table| format!("\n{}", render(table))).unwrap_or_default()
}

/// Renders what the levels guarantee in several regions, with a legend. Returns no text for one region.
fn render_guarantees(settings: impl IntoIterator<Item = QuorumSetting>) -> String {
    let Some(table) = tables::guarantees(settings) else { return String::new() };
    let legend = tables::GUARANTEE_COLUMNS.map(|(heading, meaning)| format!("{heading}: {meaning}\n"));
    format!("\nWhat the levels guarantee:\n{}{}", render(table), legend.concat())
}

fn render(Table { header, rows }: Table) -> String {
    let rows = rows.into_iter().map(|(_, cells)| cells.into_iter().map(Cell::new).collect());
    table(&header, rows.collect(), OutputStyle::stdout())
}
