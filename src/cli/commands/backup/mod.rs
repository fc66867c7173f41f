//! `quorate backup`: creates, lists, verifies, prunes and restores backups and archives in S3 or a directory.

mod collection;
mod create;
mod endpoints;
mod failure;
mod fetch;
mod follow;
mod forget;
mod history;
mod list;
mod load;
mod original;
mod points;
mod progress;
mod prune;
mod restore;
mod restore_args;
mod restore_at;
mod restore_buckets;
mod target;
mod undo;
mod verify;

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::backup::{Manifest, Repository};
use crate::cli::support::output::{Failure, warn};
use crate::cli::support::signals::Signals;
use crate::protocol::types::parse;
pub(super) use fetch::fetch_member;

pub(super) const BACKUP: &str = "\
URL is s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH on this machine. For S3, set AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY and AWS_REGION, and for another provider AWS_ENDPOINT_URL. Only this command uses them; the nodes
need none.

Examples:
  quorate backup create s3://backups/shop --name monday
  quorate backup list s3://backups/shop
  quorate backup verify s3://backups/shop --name monday
  quorate backup restore s3://backups/shop --name monday --bucket carts
  quorate backup follow s3://backups/shop --bucket carts
  quorate backup prune s3://backups/shop --keep 7";

const DEFAULT_RETRY: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Subcommand, Debug)]
enum BackupCommand {
    /// Take a snapshot and upload the files that the URL lacks.
    #[command(after_help = create::HELP)]
    Create(create::CreateArgs),
    /// Store a bucket's changes continuously, so that it can be restored to a time.
    #[command(after_help = follow::HELP)]
    Follow(follow::FollowArgs),
    /// Stop warning about a bucket that is no longer archived.
    #[command(after_help = forget::HELP)]
    Forget(forget::ForgetArgs),
    /// List the backups and archives at a URL.
    #[command(after_help = list::HELP)]
    List(list::ListArgs),
    /// Download a backup and check that it can be restored.
    #[command(after_help = verify::HELP)]
    Verify(verify::VerifyArgs),
    /// Write a backup's buckets, or a bucket as it was at a time, into a running cluster.
    #[command(after_help = restore::HELP)]
    Restore(restore_args::RestoreArgs),
    /// List the archived changes of one key.
    #[command(after_help = history::HELP)]
    History(history::HistoryArgs),
    /// Bring back the keys that were deleted in a period, or revert all of its changes.
    #[command(after_help = undo::HELP)]
    Undo(undo::UndoArgs),
    /// Delete all but the newest backups, and the files that only they need.
    #[command(after_help = prune::PRUNE)]
    Prune(prune::PruneArgs),
    /// Delete one backup, and the files that only it needs.
    #[command(after_help = prune::DELETE)]
    Delete(prune::DeleteArgs),
}

#[derive(Args, Debug)]
struct RepositoryArgs {
    /// The location of the backups: s3://BUCKET/PREFIX or file:///PATH.
    url: String,
    /// Stop once a request to the store or the cluster has failed for this long.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse::duration)]
    retry_for: Duration,
}

impl RepositoryArgs {
    async fn open(&self) -> Result<Repository, Failure> {
        Ok(Repository::open(self.url.parse()?, self.retry_for).await?)
    }
}

pub(super) async fn backup(args: BackupArgs) -> Result<(), Failure> {
    match args.command {
        BackupCommand::Create(args) => Box::pin(create::create(args)).await,
        BackupCommand::Follow(args) => Box::pin(follow::follow(args)).await,
        BackupCommand::Forget(args) => Box::pin(forget::forget(args)).await,
        BackupCommand::List(args) => Box::pin(list::list(args)).await,
        BackupCommand::Verify(args) => until_signal(Box::pin(verify::verify(args))).await,
        BackupCommand::Restore(args) => until_signal(Box::pin(restore::restore(args))).await,
        BackupCommand::History(args) => until_signal(Box::pin(history::history(args))).await,
        BackupCommand::Undo(args) => Box::pin(undo::undo(args)).await,
        BackupCommand::Prune(args) => Box::pin(prune::prune(args)).await,
        BackupCommand::Delete(args) => Box::pin(prune::delete(args)).await,
    }
}

/// Drops a future at a signal, so that the command can remove its downloads or its snapshot.
async fn until_signal<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut signals = Signals::for_terminal()?;
    tokio::select! {
        biased;
        result = command => result,
        signal = signals.next() => Err(Failure::general(format!("stopped by {signal}"), "")),
    }
}

fn absent_names(manifest: &Manifest) -> Vec<&str> {
    manifest.absent().map(|member| member.name.as_str()).collect()
}

/// States what a backup may lack.
fn warn_of_absent(manifest: &Manifest) {
    let absent = absent_names(manifest).join(", ");
    if !absent.is_empty() {
        let text = format!(
            "the backup has no part of {absent}. It has every write that was acknowledged at quorum, but may lack \
             writes and deletes at w=1, local_quorum or with sloppy that no other member had"
        );
        warn("note:", &text);
    }
}
