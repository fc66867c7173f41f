//! `quorate regions`: shows reachability, round-trip time and backlog between regions.

use std::collections::BTreeMap;

use comfy_table::Cell;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::target_clients;
use crate::cli::support::node_views;
use crate::cli::support::output::{Failure, OutputStyle, format_timestamp, micros, state_cell, table};
use crate::client::Client;
use crate::kv::admin::{Reachability, RegionView, RegionsView};

pub(super) const REGIONS: &str = "\
Queries every member, or only the nodes given with --admin. A row combines the views of the nodes in region FROM. UP is
the fewest members of region TO that any of them reaches, RTT the median heartbeat round trip, and BACKLOG the hints
that they have for region TO, one per key and replica.

Examples:
  quorate regions
  quorate regions -o wide                      each node's own view
  quorate regions -o json";

pub(super) async fn regions(args: AdminArgs) -> Result<(), Failure> {
    let responses = node_views::query(&target_clients(&args).await?, Client::regions, |view| &view.node).await;
    node_views::show(&responses, args.connection.output, render)
}

fn render(views: &[&RegionsView], per_node: bool) -> String {
    let mut links: BTreeMap<(String, &str), Vec<&RegionView>> = BTreeMap::new();
    for view in views {
        let from = if per_node { format!("{}/{}", view.region, view.node) } else { view.region.clone() };
        for to in &view.regions {
            links.entry((from.clone(), &to.name)).or_default().push(to);
        }
    }
    let rows = links.iter().map(|((from, to), views)| link_row(from, to, views)).collect();
    table(&["FROM", "TO", "STATE", "UP", "RTT", "BACKLOG", "OLDEST"], rows, OutputStyle::stdout())
}

/// Combines several nodes' views of region `to`.
fn link_row(from: &str, to: &str, views: &[&RegionView]) -> Vec<Cell> {
    let state = Reachability::of(views.iter().map(|view| view.up).sum(), views.iter().map(|view| view.members).sum());
    let (up, members) = views.iter().map(|view| (view.up, view.members)).min().unwrap_or_default();
    let mut round_trips: Vec<u64> = views.iter().filter_map(|view| view.rtt_us).collect();
    round_trips.sort_unstable();
    vec![
        Cell::new(from),
        Cell::new(to),
        state_cell(state.as_str()),
        Cell::new(format!("{up}/{members}")),
        Cell::new(micros(round_trips.get(round_trips.len() / 2).copied())),
        Cell::new(views.iter().map(|view| view.backlog).sum::<u64>()),
        Cell::new(format_timestamp(views.iter().filter_map(|view| view.oldest.as_deref()).min())),
    ]
}
