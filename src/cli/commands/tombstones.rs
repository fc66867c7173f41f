//! `quorate tombstones`: shows tombstones awaiting garbage collection (GC), and the nodes that block it.

use comfy_table::Cell;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::{NodeResponse, report_unreachable, target_clients};
use crate::cli::support::node_views;
use crate::cli::support::output::{Failure, OutputStyle, print_as, table};
use crate::kv::admin::{GcBlocker, TombstonesView};

pub(super) const TOMBSTONES: &str = "\
Queries every member, or only the nodes given with --admin. Each node reports the current backlog of
the partitions whose garbage collection it coordinates. WAITING counts tombstones, and RIPE those older than
node.collect.linger. A tombstone is removed once every replica and every possible hint holder has confirmed it. Nodes
that cannot confirm are listed.

Examples:
  quorate tombstones
  quorate tombstones -o json
  quorate workers run collection               run tombstone GC now";

pub(super) async fn tombstones(args: AdminArgs) -> Result<(), Failure> {
    let nodes = target_clients(&args).await?;
    let responses = node_views::query(&nodes, async |client| client.tombstones().await, |view| &view.node).await;
    print_as(args.connection.output, &responses, |_, paint| render(&responses, paint))?;
    report_unreachable(&responses)
}

fn render(responses: &[NodeResponse<TombstonesView>], paint: OutputStyle) -> String {
    let views = || responses.iter().filter_map(|response| response.body.as_ref());
    if views().next().is_none() {
        return String::new();
    }
    let numbers = |view: &TombstonesView| [view.waiting, view.ripe, view.partitions, view.collected, view.rounds];
    let rows = views().map(|view| {
        let cells = numbers(view).into_iter().map(Cell::new);
        std::iter::once(Cell::new(&view.node)).chain(cells).collect::<Vec<_>>()
    });
    let mut text = table(&["ON", "WAITING", "RIPE", "PARTITIONS", "COLLECTED", "ROUNDS"], rows.collect(), paint);
    let held_up: Vec<(&TombstonesView, &GcBlocker)> =
        views().flat_map(|view| view.held_up_by.iter().map(move |holder| (view, holder))).collect();
    if !held_up.is_empty() {
        text.push('\n');
        let row = |(view, holder): (&TombstonesView, &GcBlocker)| {
            let GcBlocker { node, partitions, waiting, why, .. } = holder;
            [&view.node, node]
                .map(Cell::new)
                .into_iter()
                .chain([Cell::new(partitions), Cell::new(waiting), Cell::new(why)])
                .collect()
        };
        let header = ["ON", "HELD UP BY", "PARTITIONS", "WAITING", "WHY"];
        text += &table(&header, held_up.into_iter().map(row).collect(), paint);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_tombstone_counts_and_blocking_nodes() {
        let holder = GcBlocker {
            node: "n3".into(),
            partitions: 2,
            waiting: 30,
            why: "it is down".into(),
            ..GcBlocker::default()
        };
        let view = TombstonesView {
            node: "n1".into(),
            waiting: 40,
            ripe: 30,
            partitions: 3,
            collected: 7,
            rounds: 1,
            held_up_by: vec![holder],
            ..TombstonesView::default()
        };
        let responses = [
            NodeResponse { node: "n1".into(), body: Some(view), unreached: None },
            NodeResponse { node: "n3".into(), body: None, unreached: Some("refused".into()) },
        ];
        let lines = [
            "ON  WAITING  RIPE  PARTITIONS  COLLECTED  ROUNDS",
            "n1  40       30    3           7          1",
            "",
            "ON  HELD UP BY  PARTITIONS  WAITING  WHY",
            "n1  n3          2           30       it is down",
        ];
        assert_eq!(render(&responses, OutputStyle::plain()), lines.join("\n") + "\n");
    }
}
