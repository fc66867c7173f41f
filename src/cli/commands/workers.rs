//! `quorate workers`: lists and controls background workers.

use clap::{Args, Subcommand};
use comfy_table::Cell;

use crate::cli::support::connect::{NodeResponse, TargetNodes, report_unreachable};
use crate::cli::support::node_views;
use crate::cli::support::output::{
    Failure, Format, OutputStyle, format_timestamp, note, print_as, print_json, size, state_cell, table,
};
use crate::kv::admin::{ScrubView, WorkerCommand, WorkerView, WorkersView};
use crate::platform::env::join::join_all;

pub(super) const WORKERS: &str = "\
Applies to every member, or only to the nodes given with --node or --admin. A paused
worker stops at its next safe point until it is resumed or its node restarts; `quorate status` warns about it. RATE is
the worker's limit in bytes per second.

Examples:
  quorate workers
  quorate workers -o wide                      with descriptions and scrub results
  quorate workers --node n3
  quorate workers pause anti-entropy           on all members
  quorate workers pause transfers --node n3    on one of them";

const PAUSE: &str = "\
Examples:
  quorate workers pause anti-entropy
  quorate workers pause transfers --node n3";

const RESUME: &str = "\
Examples:
  quorate workers resume anti-entropy
  quorate workers resume transfers --node n3";

const RUN: &str = "\
Starts the worker's next run now. A paused worker starts once it is resumed.

Examples:
  quorate workers run expiry
  quorate workers run anti-entropy --node n3";

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct WorkersArgs {
    #[command(subcommand)]
    command: Option<WorkersCommand>,
    #[command(flatten)]
    targets: TargetNodes,
}

#[derive(Subcommand, Debug)]
enum WorkersCommand {
    /// Stop a worker at its next safe point.
    #[command(after_help = PAUSE)]
    Pause(ControlArgs),
    /// Resume a paused worker.
    #[command(after_help = RESUME)]
    Resume(ControlArgs),
    /// Run a worker now.
    #[command(after_help = RUN)]
    Run(ControlArgs),
}

#[derive(Args, Debug)]
struct ControlArgs {
    /// Worker name, as listed by `quorate workers`.
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    targets: TargetNodes,
}

pub(super) async fn workers(args: WorkersArgs) -> Result<(), Failure> {
    match args.command {
        Some(WorkersCommand::Pause(args)) => control_worker(args, WorkerCommand::Pause).await,
        Some(WorkersCommand::Resume(args)) => control_worker(args, WorkerCommand::Resume).await,
        Some(WorkersCommand::Run(args)) => control_worker(args, WorkerCommand::Run).await,
        None => show(&args.targets).await,
    }
}

async fn show(targets: &TargetNodes) -> Result<(), Failure> {
    let clients = targets.clients().await?;
    let responses = node_views::query(&clients, async |client| client.workers().await, |view| &view.node).await;
    print_as(targets.admin.connection.output, &responses, |wide, paint| render(&responses, wide, paint))?;
    report_unreachable(&responses)
}

/// Builds a worker's table row, without the node name column.
fn row(worker: &WorkerView, wide: bool) -> Vec<Cell> {
    let progress = match (worker.done, worker.total) {
        (Some(done), Some(total)) => format!("{done}/{total}"),
        _ => "-".to_owned(),
    };
    let rate = match worker.rate {
        None => "-".to_owned(),
        Some(0) => "any".to_owned(),
        Some(rate) => format!("{}/s", size(rate)),
    };
    let mut row = vec![
        Cell::new(&worker.name),
        state_cell(&worker.state),
        Cell::new(progress),
        Cell::new(rate),
        Cell::new(worker.runs),
        Cell::new(format_timestamp(worker.ended.as_deref())),
    ];
    row.extend(wide.then(|| Cell::new(&worker.about)));
    row
}

fn render(responses: &[NodeResponse<WorkersView>], wide: bool, paint: OutputStyle) -> String {
    let views = || responses.iter().filter_map(|response| response.body.as_ref());
    if !responses.is_empty() && views().next().is_none() {
        return String::new();
    }
    let rows: Vec<Vec<Cell>> = views()
        .flat_map(|view| view.workers.iter().map(move |worker| (view, worker)))
        .map(|(view, worker)| [vec![Cell::new(&view.node)], row(worker, wide)].concat())
        .collect();
    let mut text = String::new();
    if rows.is_empty() {
        text += "No workers: the queried nodes are not serving yet.\n";
    } else {
        let mut header = vec!["ON", "WORKER", "STATE", "PROGRESS", "RATE", "RUNS", "LAST ENDED"];
        header.extend(wide.then_some("WHAT IT DOES"));
        text += &table(&header, rows, paint);
    }
    let mut below = Vec::new();
    for (view, worker) in views().flat_map(|view| view.workers.iter().map(move |worker| (view, worker))) {
        if let Some(error) = &worker.error {
            let at =
                worker.error_at.as_ref().map_or_else(String::new, |at| format!(" at {}", format_timestamp(Some(at))));
            let line = format!("{} {} last failed{at}: {error}", view.node, worker.name);
            below.push(paint.wrapped(&line, 0));
        }
    }
    for view in views() {
        if let Some(scrub) =
            view.scrub.as_ref().filter(|scrub| wide || scrub.found + scrub.disagreeing + scrub.gaps > 0)
        {
            // Wrap before colouring, so that escape sequences do not count toward the width.
            let line = format!("{} scrub: {}", view.node, scrub_line(scrub));
            let damaged = format!("{} keys damaged", scrub.found);
            below.push(paint.wrapped(&line, 0).replacen(&damaged, &paint.red(&damaged), 1));
        }
    }
    if !below.is_empty() {
        text += &format!("\n{}\n", below.join("\n"));
    }
    text
}

/// Summarizes the results of a scrub.
fn scrub_line(scrub: &ScrubView) -> String {
    let ScrubView { began, ended, keys, bytes, found, mended, waiting, index_entries, disagreeing, leaves, gaps } =
        scrub;
    let until = ended.as_ref().map_or("(still running)".to_owned(), |ended| format!("to {ended}"));
    let bytes = size(*bytes);
    let mut line = format!("{began} {until}: {keys} keys, {bytes} read; ");
    if found + index_entries + disagreeing + leaves + gaps == 0 {
        return line + "no damage found";
    }
    line += &format!("{found} keys damaged");
    line += &format!(
        ", {mended} of them recovered, {waiting} waiting; {index_entries} index entries, {leaves} Merkle leaves rewritten"
    );
    if *disagreeing > 0 {
        line += &format!(
            "; {disagreeing} index entries did not match their records and were rewritten and compared with the \
             other replicas"
        );
    }
    if *gaps > 0 {
        line += &format!("; {gaps} partitions with unreadable ranges, resynced from the other replicas");
    }
    line
}

async fn control_worker(args: ControlArgs, command: WorkerCommand) -> Result<(), Failure> {
    let ControlArgs { name, targets } = args;
    let clients = targets.clients().await?;
    let result = join_all(clients.iter().map(async |(_, client)| client.control_worker(&name, command).await)).await;
    let mut responses: Vec<NodeResponse<WorkerView>> = Vec::new();
    let mut failed = None;
    for ((node, _), result) in clients.iter().zip(result) {
        let (view, error) = match result {
            Ok(view) => (Some(view), None),
            Err(error) => (None, Some(error)),
        };
        if let Some(error) = &error {
            note(&format!("{node}: {error}"));
            failed.get_or_insert_with(|| Failure::from_read_error(error));
        }
        responses.push(NodeResponse {
            node: node.clone(),
            body: view,
            unreached: error.map(|error| error.to_string()),
        });
    }
    if targets.admin.connection.output == Some(Format::Json) {
        print_json(&responses)?;
    } else {
        for (node, worker) in responses.iter().filter_map(|response| Some((&response.node, response.body.as_ref()?))) {
            note(&format!("{node}: {}", outcome(worker, command)));
        }
    }
    failed.map_or(Ok(()), Err)
}

/// Describes the effect of a pause, resume or run request.
fn outcome(worker: &WorkerView, command: WorkerCommand) -> String {
    let name = &worker.name;
    match command {
        WorkerCommand::Pause => {
            format!(
                "{name} stops at its next safe point, until `quorate workers resume {name}` or a restart of the node"
            )
        }
        WorkerCommand::Resume => format!("{name} resumed"),
        WorkerCommand::Run if worker.state == "paused" => {
            format!("{name} is paused: it runs once it is resumed, by `quorate workers resume {name}`")
        }
        WorkerCommand::Run => format!("{name} runs now"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(name: &str, state: &str, rate: Option<u64>) -> WorkerView {
        WorkerView {
            name: name.into(),
            about: "Works.".into(),
            state: state.into(),
            rate,
            runs: 3,
            ended: Some("2026-01-01T00:00:00Z".into()),
            ..WorkerView::default()
        }
    }

    #[test]
    fn renders_worker_table_followed_by_errors() {
        let busy = WorkerView {
            done: Some(3),
            total: Some(64),
            ended: None,
            error: Some("n2: timed out".into()),
            ..worker("anti-entropy", "running", Some(16 << 20))
        };
        let workers = vec![worker("transfers", "paused", Some(0)), busy, worker("expiry", "idle", None)];
        let view = WorkersView { node: "n1".into(), workers, scrub: Some(ScrubView::default()) };
        let responses = [
            NodeResponse { node: "n1".into(), body: Some(view), unreached: None },
            NodeResponse { node: "n3".into(), body: None, unreached: Some("refused".into()) },
        ];
        let lines = [
            "ON  WORKER        STATE    PROGRESS  RATE      RUNS  LAST ENDED",
            "n1  transfers     paused   -         any       3     2026-01-01T00:00:00Z",
            "n1  anti-entropy  running  3/64      16 MiB/s  3     -",
            "n1  expiry        idle     -         -         3     2026-01-01T00:00:00Z",
            "",
            "n1 anti-entropy last failed: n2: timed out",
        ];
        assert_eq!(render(&responses, false, OutputStyle::plain()), lines.join("\n") + "\n");
        let wide = render(&responses, true, OutputStyle::plain());
        assert!(
            wide.contains("WHAT IT DOES") && wide.contains("n1 scrub: ") && wide.contains("no damage found"),
            "{wide}"
        );
        let scrub = ScrubView { found: 3, mended: 2, waiting: 1, ..ScrubView::default() };
        let line = scrub_line(&scrub);
        assert!(line.contains("3 keys damaged, 2 of them recovered, 1 waiting"), "{line}");
        assert!(render(&[], false, OutputStyle::plain()).starts_with("No workers"));
    }

    #[test]
    fn control_message_describes_the_effect() {
        let paused = worker("expiry", "paused", None);
        assert!(outcome(&paused, WorkerCommand::Run).contains("quorate workers resume expiry"));
        assert!(outcome(&paused, WorkerCommand::Pause).contains("restart"));
        assert_eq!(outcome(&worker("expiry", "idle", None), WorkerCommand::Run), "expiry runs now");
    }
}
