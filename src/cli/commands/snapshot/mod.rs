//! `quorate snapshot`: creates, lists, verifies and deletes cluster-wide snapshots.

mod verify;

use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::Cell;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::{
    Failure, Format, OutputStyle, confirm, format_timestamp, note, print, print_json, progress_bar, size, state_cell,
    table, warn,
};
use crate::client::Client;
use crate::kv::ErrorCode;
use crate::kv::admin::layouts::OperationView;
use crate::kv::admin::{SnapshotRequest, SnapshotView, SnapshotsView};
use crate::kv::wire::date::{parse_rfc3339, rfc3339};
use crate::platform::env::Env;

pub(super) const SNAPSHOT: &str = "\
A snapshot contains every write acknowledged before it started. Each member stores its own copy in node.snapshots.dir;
use `quorate backup` to survive the loss of the machines. `quorate restore` creates a new cluster from a snapshot.

Examples:
  quorate snapshot                             list snapshots
  quorate snapshot create
  quorate snapshot create --name before-upgrade
  quorate snapshot verify /var/lib/quorate/snapshots/before-upgrade
  quorate snapshot delete before-upgrade --yes";

const CREATE: &str = "\
All members must be up. The snapshot waits for any layout change to finish. Unchanged files are shared with the
previous snapshot; NEW is the additional disk space used.

Examples:
  quorate snapshot create
  quorate snapshot create --name before-upgrade
  quorate snapshot create --keep 7             then keep the newest seven of those without a --name";

const LIST: &str = "\
COPIES counts the members that still have their copy. NEW is the size not shared with earlier snapshots.

Examples:
  quorate snapshot list
  quorate snapshot list -o json";

const DELETE: &str = "\
Examples:
  quorate snapshot delete before-upgrade
  quorate snapshot delete before-upgrade --yes";

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which the CLI stops polling an unreachable node. The cluster still completes or removes the snapshot.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct SnapshotArgs {
    #[command(subcommand)]
    command: Option<SnapshotCommand>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Subcommand, Debug)]
enum SnapshotCommand {
    /// Create a snapshot.
    #[command(after_help = CREATE)]
    Create(CreateArgs),
    /// List snapshots.
    #[command(after_help = LIST)]
    List(AdminArgs),
    /// Check that snapshot directories on this machine are intact.
    #[command(after_help = verify::HELP)]
    Verify(verify::VerifyArgs),
    /// Delete a snapshot from all members.
    #[command(after_help = DELETE)]
    Delete(DeleteArgs),
}

#[derive(Args, Debug)]
struct CreateArgs {
    /// Snapshot name: letters, digits, '.', '_', '-'. Default: the current time.
    #[arg(long)]
    name: Option<String>,
    /// Afterwards, delete the oldest snapshots without a --name until N complete ones remain, even if this one failed.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Args, Debug)]
struct DeleteArgs {
    /// The snapshot.
    name: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) async fn snapshot(args: SnapshotArgs) -> Result<(), Failure> {
    match args.command {
        None => list(&args.admin).await,
        Some(SnapshotCommand::List(admin)) => list(&admin).await,
        Some(SnapshotCommand::Create(args)) => create(args).await,
        Some(SnapshotCommand::Verify(args)) => verify::verify(&args),
        Some(SnapshotCommand::Delete(args)) => {
            confirm(&format!("Snapshot {} will be deleted from all members. Continue?", args.name), args.yes)?;
            let left = admin_client(&args.admin)?.remove_snapshot(&args.name).await;
            let next = "check `quorate snapshot list`, then retry".to_owned();
            print_snapshots(&left.map_err(|error| Failure::from_write_error(&error).with_next(next))?, &args.admin)
        }
    }
}

async fn list(admin: &AdminArgs) -> Result<(), Failure> {
    let listing = admin_client(admin)?.snapshots().await.map_err(Failure::from_read_error)?;
    print_snapshots(&listing, admin)
}

fn print_snapshots(listing: &SnapshotsView, admin: &AdminArgs) -> Result<(), Failure> {
    match admin.connection.output {
        Some(Format::Json) => print_json(listing),
        other => {
            print(render(listing, other == Some(Format::Wide), OutputStyle::stdout()))?;
            for member in &listing.unheard {
                warn("note:", &format!("cannot query {}: {}", member.name, member.why));
            }
            Ok(())
        }
    }
}

async fn create(args: CreateArgs) -> Result<(), Failure> {
    let client = admin_client(&args.admin)?;
    if args.keep.is_some() && args.name.as_deref().is_some_and(|name| !is_default_name(name)) {
        warn("warning:", "--keep never deletes a named snapshot such as this one; leave out --name to rotate it");
    }
    let started = client.begin_snapshot(&SnapshotRequest { name: args.name }).await;
    let started = started.map_err(Failure::from_write_error)?;
    let ended = watch(&client, &started.id).await?;
    let ("done", Some(made)) = (ended.state.as_str(), ended.snapshot) else {
        // Prune even after a failure: excess snapshots may be what filled the disk.
        if let Some(keep) = args.keep
            && let Err(failure) = prune_snapshots(&client, keep as usize, None).await
        {
            note(&format!("cannot delete old snapshots: {}", failure.text));
        }
        let reason = ended.error.unwrap_or(ended.state);
        let next = "check `quorate status`, then retry; the partial snapshot was removed";
        return Err(Failure::general(format!("snapshot {} failed: {reason}", started.name), next));
    };
    match args.admin.connection.output {
        Some(Format::Json) => print_json(&made)?,
        _ => print(format!("{}\n", made.name))?,
    }
    let all = size(made.bytes);
    let new = size(made.new_bytes);
    note(&format!("{} copies, {all} in total, {new} of it new", made.members.len()));
    match args.keep {
        Some(keep) => prune_snapshots(&client, keep as usize, Some(&made.name)).await,
        None => Ok(()),
    }
}

/// Deletes the oldest snapshots until `keep` complete ones remain. Never deletes `made`, whose timestamp may be skewed.
async fn prune_snapshots(client: &Client, keep: usize, made: Option<&str>) -> Result<(), Failure> {
    let listing = client.snapshots().await.map_err(Failure::from_read_error)?;
    if let Some(unreachable) = listing.unheard.first() {
        note(&format!("cannot query {} ({}), so no old snapshots were deleted", unreachable.name, unreachable.why));
        return Ok(());
    }
    for old in outdated(&listing.snapshots, keep).into_iter().filter(|old| Some(*old) != made) {
        client.remove_snapshot(old).await.map_err(Failure::from_write_error)?;
        note(&format!("deleted {old}"));
    }
    Ok(())
}

/// Returns whether a snapshot has the name that a node gives it: the time, with dashes for colons.
fn is_default_name(name: &str) -> bool {
    name.split_once('T').is_some_and(|(date, time)| {
        let text = format!("{date}T{}", time.replace('-', ":"));
        parse_rfc3339(&text).is_some_and(|time| rfc3339(time) == text)
    })
}

/// Returns the unnamed snapshots older than the newest `keep` complete ones. The input must be sorted oldest first.
fn outdated(listing: &[SnapshotView], keep: usize) -> Vec<&str> {
    let listing = Vec::from_iter(listing.iter().filter(|snapshot| is_default_name(&snapshot.name)));
    let complete = listing.iter().enumerate().rev().filter(|(_, snapshot)| snapshot.complete);
    let first = complete.map(|(at, _)| at).nth(keep.saturating_sub(1)).unwrap_or(0);
    listing[..first].iter().map(|snapshot| snapshot.name.as_str()).collect()
}

/// Polls a snapshot operation until it finishes, showing its progress.
pub(super) async fn watch(client: &Client, id: &str) -> Result<OperationView, Failure> {
    let bar = progress_bar("snapshot");

    let env = Env::real();
    let mut deadline = env.deadline_in(UNREACHABLE_TIMEOUT);
    let mut reported = None;
    loop {
        match client.operation(id).await {
            Ok(operation) if operation.state != "running" => {
                bar.finish_and_clear();
                return Ok(operation);
            }
            Ok(operation) => {
                deadline = env.deadline_in(UNREACHABLE_TIMEOUT);
                bar.set_length(operation.total);
                bar.set_position(operation.done);
                bar.set_message(operation.error.clone().unwrap_or_default());
                // Without a progress bar, print each reason for waiting once.
                if bar.is_hidden() && operation.error.is_some() && operation.error != reported {
                    note(operation.error.as_deref().unwrap_or_default());
                    reported = operation.error;
                }
            }
            Err(error) if error.code == ErrorCode::NotKnown || deadline.has_passed() => {
                bar.finish_and_clear();
                return Err(Failure::from_write_error(&error).with_next("`quorate snapshot list`"));
            }
            Err(_) => {}
        }
        env.clock.sleep(POLL_INTERVAL).await;
    }
}

fn render(listing: &SnapshotsView, wide: bool, paint: OutputStyle) -> String {
    let mut rows = Vec::new();
    for snapshot in &listing.snapshots {
        let kept = snapshot.members.iter().filter(|member| member.kept).count();
        let state = if snapshot.complete { "complete" } else { "incomplete" };
        rows.push(vec![
            Cell::new(&snapshot.name),
            Cell::new(format_timestamp(Some(&snapshot.began))),
            state_cell(state),
            Cell::new(format!("{kept}/{}", snapshot.members.len())),
            Cell::new(size(snapshot.bytes)),
            Cell::new(size(snapshot.new_bytes)),
        ]);
        if !wide {
            continue;
        }

        for member in &snapshot.members {
            rows.push(vec![
                Cell::new(format!("  {}", member.name)),
                Cell::new(""),
                Cell::new(if member.kept { "" } else { "missing" }),
                Cell::new(""),
                Cell::new(size(member.bytes)),
                Cell::new(size(member.new_bytes)),
            ]);
        }
    }
    if rows.is_empty() {
        "There are no snapshots: `quorate snapshot create` makes one.\n".to_owned()
    } else {
        table(&["SNAPSHOT", "BEGAN", "STATE", "COPIES", "BYTES", "NEW"], rows, paint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::admin::SnapshotMember;

    fn snapshot(name: &str, kept: [bool; 2]) -> SnapshotView {
        let member = |(name, kept): (&str, bool)| {
            let bytes = 2048;
            let new_bytes = 1024;
            SnapshotMember { name: name.into(), kept, bytes, new_bytes }
        };
        SnapshotView {
            name: name.into(),
            began: "2026-01-01T00:00:00.000Z".into(),
            complete: kept == [true; 2],
            members: ["n1", "n2"].into_iter().zip(kept).map(member).collect(),
            bytes: 4096,
            new_bytes: 2048,
            ..SnapshotView::default()
        }
    }

    const TIMES: [&str; 3] = ["2026-01-01T00-00-00.000Z", "2026-01-02T00-00-00.000Z", "2026-01-03T00-00-00.000Z"];

    #[test]
    fn named_snapshot_is_neither_counted_nor_deleted() {
        let names = ["before-upgrade", "2025-12-31T00-00-00Z", TIMES[0], "backup-0000000a-0000000b", TIMES[1], "new"];
        let listing = names.map(|name| snapshot(name, [true; 2]));
        assert_eq!((outdated(&listing, 2), outdated(&listing, 1)), (vec![], vec![TIMES[0]]));
    }

    #[test]
    fn list_marks_incomplete_snapshots() {
        let snapshots = vec![snapshot("a", [true, true]), snapshot("b", [true, false])];
        let listing = SnapshotsView { node: "n1".into(), snapshots, unheard: Vec::new() };
        let text = render(&listing, false, OutputStyle::plain());
        let lines = [
            "SNAPSHOT  BEGAN                 STATE       COPIES  BYTES  NEW",
            "a         2026-01-01T00:00:00Z  complete    2/2     4 KiB  2 KiB",
            "b         2026-01-01T00:00:00Z  incomplete  1/2     4 KiB  2 KiB",
        ];
        assert_eq!(text, lines.join("\n") + "\n");
        assert!(render(&listing, true, OutputStyle::plain()).contains("missing"));
        assert!(render(&SnapshotsView::default(), false, OutputStyle::plain()).contains("snapshot create"));
    }

    #[test]
    fn retention_counts_only_complete_snapshots() {
        let listing = TIMES.map(|name| snapshot(name, [true, name != TIMES[1]]));
        assert_eq!(outdated(&listing, 1), TIMES[..2]);
        assert_eq!(outdated(&listing, 2), [""; 0]);
    }
}
