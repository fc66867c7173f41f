//! `quorate staleness`: shows how often weak reads miss a newer version.

use std::collections::BTreeMap;

use comfy_table::Cell;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::target_clients;
use crate::cli::support::node_views;
use crate::cli::support::output::{Failure, OutputStyle, table};
use crate::client::Client;
use crate::kv::admin::{StalenessCounts, StalenessView};

pub(super) const STALENESS: &str = "\
Each node compares a sample of its weak reads (node.staleness.sample) with the other replicas after responding. STALE
counts the reads that missed a newer version, and INCOMPLETE those for which a replica did not respond. Counts start
when the node starts. Queries every member, or only the nodes given with --admin.

Examples:
  quorate staleness
  quorate staleness -o wide                    one row per node and level
  quorate staleness -o json";

pub(super) async fn staleness(args: AdminArgs) -> Result<(), Failure> {
    let responses = node_views::query(&target_clients(&args).await?, Client::staleness, |view| &view.node).await;
    node_views::show(&responses, args.connection.output, render)
}

fn render(views: &[&StalenessView], per_node: bool) -> String {
    let paint = OutputStyle::stdout();
    let mut totals: BTreeMap<(&str, &str), StalenessCounts> = BTreeMap::new();
    for view in views {
        for (level, counts) in &view.levels {
            let total = totals.entry((if per_node { &view.node } else { "all" }, level)).or_default();
            *total = total.plus(counts);
        }
    }
    if totals.is_empty() {
        let rate = percent(views.iter().map(|view| view.sample_rate).fold(0.0, f64::max));
        let text = format!("No samples yet. Nodes check {rate} of weak reads, such as R = 1 (node.staleness.sample).");
        return paint.wrapped(&text, 0) + "\n";
    }
    let rows = totals.iter().map(|((node, level), counts)| {
        vec![
            Cell::new(node),
            Cell::new(level),
            Cell::new(counts.sampled),
            Cell::new(counts.stale),
            Cell::new(percent(counts.stale_share.unwrap_or_default())),
            Cell::new(counts.incomplete),
        ]
    });
    table(&["NODE", "LEVEL", "SAMPLED", "STALE", "SHARE", "INCOMPLETE"], rows.collect(), paint)
}

fn percent(share: f64) -> String {
    format!("{:.2}%", 100.0 * share)
}
