//! `quorate hints`: shows pending hints and waits for their replay.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::Cell;

use crate::cli::config;
use crate::cli::support::args::{AdminArgs, ConnectionArgs};
use crate::cli::support::connect::{NodeResponse, report_unreachable, target_clients};
use crate::cli::support::credentials::CredentialArgs;
use crate::cli::support::node_views;
use crate::cli::support::output::{
    Failure, Format, OutputStyle, format_timestamp, note, print_as, print_json, progress_bar, size, state_cell, table,
};
use crate::kv::admin::{HintsLeft, HintsView, HintsWaited};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::protocol::types::Wall;

pub(super) const HINTS: &str = "\
Queries every member, or only the nodes given with --admin. A hint records a write that a
replica missed, and is replayed when the replica is back. OWED hints counted toward a sloppy quorum and are never
dropped. Anti-entropy repairs the writes of dropped hints.

Examples:
  quorate hints
  quorate hints -o json
  quorate hints wait                           wait for pending hints to be replayed";

const WAIT: &str = "\
Sets a sync point and waits for the hints stored up to that point. Exits with 1 if any remain at the timeout. Reports
hints that were dropped during the wait because they were older than node.hints.window.

Examples:
  quorate hints wait
  quorate hints wait --timeout 10m";

/// Duration of one long poll, after which each node reports its progress.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct HintsArgs {
    #[command(subcommand)]
    command: Option<HintsCommand>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Subcommand, Debug)]
enum HintsCommand {
    /// Wait until all currently pending hints are replayed.
    #[command(after_help = WAIT)]
    Wait(WaitArgs),
}

#[derive(Args, Debug)]
struct WaitArgs {
    /// Maximum time to wait.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = config::duration)]
    timeout: Duration,
    /// A node's admin address. Default: one port above each endpoint.
    #[arg(long = "admin", value_name = "URL", env = "QUORATE_ADMIN_ENDPOINTS", value_delimiter = ',')]
    admin: Vec<String>,
    /// The file with the admin token.
    #[arg(
        long,
        value_name = "FILE",
        env = "QUORATE_ADMIN_TOKEN_FILE",
        hide_env_values = true,
        allow_hyphen_values = true
    )]
    admin_token_file: Option<PathBuf>,
    /// A node's client address.
    #[arg(
        long = "endpoint",
        value_name = "URL",
        env = "QUORATE_ENDPOINTS",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:7400"
    )]
    endpoints: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

pub(super) async fn hints(args: HintsArgs) -> Result<(), Failure> {
    match args.command {
        Some(HintsCommand::Wait(args)) => wait(args).await,
        None => show(&args.admin).await,
    }
}

async fn show(args: &AdminArgs) -> Result<(), Failure> {
    let nodes = target_clients(args).await?;
    let responses = node_views::query(&nodes, async |client| client.hints().await, |view| &view.node).await;
    print_as(args.connection.output, &responses, |wide, paint| render(&responses, wide, paint))?;
    report_unreachable(&responses)
}

fn render(responses: &[NodeResponse<HintsView>], wide: bool, paint: OutputStyle) -> String {
    let views = || responses.iter().filter_map(|response| response.body.as_ref());
    if views().next().is_none() {
        return String::new();
    }
    let rows: Vec<Vec<Cell>> = views()
        .flat_map(|view| view.targets.iter().map(move |target| (view, target)))
        .map(|(view, target)| {
            let mut row = vec![
                Cell::new(&view.node),
                Cell::new(&target.node),
                Cell::new(target.keys),
                Cell::new(target.owed),
                Cell::new(size(target.bytes)),
                Cell::new(format_timestamp(Some(&target.oldest))),
                state_cell(&target.state),
            ];
            if wide {
                row.extend([Cell::new(target.replayed), Cell::new(&target.store)]);
            }
            row.push(Cell::new(target.error.as_deref().unwrap_or("-")));
            row
        })
        .collect();
    let mut text = String::new();
    if rows.is_empty() {
        text += "No pending hints.\n";
    } else {
        let mut header = vec!["ON", "FOR", "KEYS", "OWED", "BYTES", "OLDEST", "STATE"];
        if wide {
            header.extend(["REPLAYED", "STORE"]);
        }
        header.push("LAST ERROR");
        text += &table(&header, rows, paint);
    }
    let sum = |select: fn(&HintsView) -> u64| views().map(select).sum::<u64>();
    let left = sum(|view| view.left);
    let replayed = sum(|view| view.replayed);
    let dropped = sum(|view| view.dropped);
    text += &format!("\nSince the nodes started: {left} kept, {replayed} replayed, {dropped} dropped\n");
    let owed = sum(|view| view.owed);
    let unreadable = sum(|view| view.unreadable);
    if owed > 0 {
        text += &format!("{owed} keys have hints that counted toward a quorum (OWED); these are never dropped\n");
    }
    if unreadable > 0 {
        text += &format!("{unreadable} hints are unreadable and are skipped; see `quorate status`\n");
    }
    let marked = sum(|view| view.marked);
    if marked > 0 {
        text += &format!("{marked} partitions are marked for anti-entropy repair\n");
    }
    text
}

async fn wait(args: WaitArgs) -> Result<(), Failure> {
    let WaitArgs { timeout, admin, admin_token_file, endpoints, credentials, output } = args;
    let admin = AdminArgs {
        admin,
        admin_token_file,
        connection: ConnectionArgs { endpoints, credentials, timeout: POLL_TIMEOUT, output },
    };
    let nodes = target_clients(&admin).await?;
    let env = Env::real();
    let deadline = env.deadline_in(timeout);
    let bar = progress_bar("hints");

    // Per node: the sync point and the dropped-hint counter at that time.
    let mut points: Vec<Option<(Wall, u64)>> = vec![None; nodes.len()];
    let mut max = 0;
    loop {
        let left = deadline.left().min(POLL_TIMEOUT);
        let requests = nodes.iter().zip(&points).map(async |((name, client), point)| {
            // The first request must return immediately, or hints dropped during it would count toward the baseline.
            let left = if point.is_some() { left } else { Duration::ZERO };
            match client.wait_for_hints(left, point.map(|(until, _)| until)).await {
                Ok(waited) => NodeResponse::success(waited.node.clone(), waited),
                Err(error) => NodeResponse::failure(name, &error),
            }
        });
        let responses: Vec<NodeResponse<HintsWaited>> = join_all(requests).await;
        for (point, response) in points.iter_mut().zip(&responses) {
            *point = point.or(response.body.as_ref().map(|waited| (waited.until, waited.dropped)));
        }

        let keys = responses.iter().filter_map(|response| response.body.as_ref()).flat_map(|response| &response.left);
        let keys: u64 = keys.map(|left: &HintsLeft| left.keys).sum();
        max = max.max(keys);
        bar.set_length(max);
        bar.set_position(max - keys);

        let done = responses.iter().all(|response| response.body.as_ref().is_some_and(|waited| waited.done));
        if !done && !deadline.has_passed() {
            if responses.iter().any(|response| response.unreached.is_some()) {
                // The unreachable node may be starting, so retry shortly.
                env.clock.sleep(POLL_TIMEOUT / 4).await;
            }
            bar.set_message(describe_pending(&responses));
            continue;
        }

        bar.finish_and_clear();
        if output == Some(Format::Json) {
            print_json(&responses)?;
        }
        if done {
            note(&completion_message(dropped_since(&points, &responses)));
            return Ok(());
        }
        return Err(Failure::general(
            format!("hint replay did not finish within {timeout:?}: {}", describe_pending(&responses)),
            "`quorate hints` shows why",
        ));
    }
}

/// Counts the hints that expired since the sync points. A restart resets a node's counter, so the subtraction
/// saturates.
fn dropped_since(points: &[Option<(Wall, u64)>], responses: &[NodeResponse<HintsWaited>]) -> u64 {
    let both = points
        .iter()
        .zip(responses)
        .filter_map(|(point, response)| Some((point.as_ref()?.1, response.body.as_ref()?.dropped)));
    both.map(|(before, now)| now.saturating_sub(before)).sum()
}

fn completion_message(dropped: u64) -> String {
    match dropped {
        0 => "all pending hints were replayed".to_owned(),
        _ => format!(
            "no pending hints remain, but {dropped} were too old and were dropped; anti-entropy will repair \
             those writes, or run `quorate repair` now"
        ),
    }
}

fn describe_pending(responses: &[NodeResponse<HintsWaited>]) -> String {
    let mut texts = Vec::new();
    for one in responses {
        match &one.body {
            Some(waited) => {
                let left = |left: &HintsLeft| format!("{} keys for {} pending on {}", left.keys, left.node, one.node);
                texts.extend(waited.left.iter().map(left));
            }
            None => texts.push(format!("{} is unreachable", one.node)),
        }
    }
    texts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::admin::HintTarget;

    #[test]
    fn hint_table_omits_unreachable_nodes() {
        let target = HintTarget {
            node: "n3".into(),
            store: "s".into(),
            keys: 300,
            bytes: 18_000,
            owed: 40,
            oldest: "2026-01-01T00:00:00Z".into(),
            state: "waiting".into(),
            replayed: 0,
            error: None,
        };
        let view = HintsView {
            node: "n1".into(),
            targets: vec![target],
            owed: 40,
            left: 2000,
            marked: 2,
            ..Default::default()
        };
        let responses = [
            NodeResponse { node: "n1".into(), body: Some(view), unreached: None },
            NodeResponse { node: "n3".into(), body: None, unreached: Some("refused".into()) },
        ];
        let lines = [
            "ON  FOR  KEYS  OWED  BYTES     OLDEST                STATE    LAST ERROR",
            "n1  n3   300   40    17.6 KiB  2026-01-01T00:00:00Z  waiting  -",
            "",
            "Since the nodes started: 2000 kept, 0 replayed, 0 dropped",
            "40 keys have hints that counted toward a quorum (OWED); these are never dropped",
            "2 partitions are marked for anti-entropy repair",
        ];
        assert_eq!(render(&responses, false, OutputStyle::plain()), lines.join("\n") + "\n");
        let none = [NodeResponse::success("n1".into(), HintsView::default())];
        assert!(render(&none, false, OutputStyle::plain()).starts_with("No pending hints.\n"));
        assert_eq!(render(&responses[1..], false, OutputStyle::plain()), "");
        assert!(report_unreachable(&responses).is_ok() && report_unreachable(&responses[1..]).is_err());
    }

    #[test]
    fn dropped_hints_are_not_reported_as_replayed() {
        let waited =
            |dropped: u64| NodeResponse::success("n1".into(), HintsWaited { dropped, ..HintsWaited::default() });
        let points = [Some((Wall(1), 5)), Some((Wall(1), 5)), None];
        let responses = [waited(7), waited(1), waited(9)];
        assert_eq!(dropped_since(&points, &responses), 2, "the second node has restarted");
        assert_eq!(completion_message(0), "all pending hints were replayed");
        assert!(completion_message(2).contains("2 were too old and were dropped"));
    }

    #[test]
    fn pending_hints_are_listed_by_holder_and_target() {
        let left = vec![HintsLeft { node: "n3".into(), keys: 7 }];
        let waited = HintsWaited { node: "n1".into(), left, ..HintsWaited::default() };
        let responses = [
            NodeResponse { node: "n1".into(), body: Some(waited), unreached: None },
            NodeResponse { node: "n2".into(), body: None, unreached: Some("refused".into()) },
        ];
        assert_eq!(describe_pending(&responses), "7 keys for n3 pending on n1, n2 is unreachable");
    }
}
