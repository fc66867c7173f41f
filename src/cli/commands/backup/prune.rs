//! `quorate backup prune` and `quorate backup delete`.

use clap::Args;

use super::RepositoryArgs;
use crate::cli::backup::{self, Pruned};
use crate::cli::support::output::{Failure, Format, confirm, note, print_json, size};

pub(super) const PRUNE: &str = "\
Counts the backups of each cluster separately, and only those that are complete. Also deletes an unfinished backup once
one that began a day later is complete. It is safe to run while a backup does.

Examples:
  quorate backup prune s3://backups/shop --keep 7";

pub(super) const DELETE: &str = "\
Also deletes a backup that is unfinished or damaged. One that is still running then fails.

Examples:
  quorate backup delete s3://backups/shop --name monday --yes";

#[derive(Args, Debug)]
pub(super) struct PruneArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Number of complete backups to keep.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

#[derive(Args, Debug)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The backup.
    #[arg(long)]
    name: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

pub(super) async fn prune(args: PruneArgs) -> Result<(), Failure> {
    report(&backup::prune(&args.repository.open().await?, args.keep as usize).await?, args.output)
}

pub(super) async fn delete(args: DeleteArgs) -> Result<(), Failure> {
    let repository = args.repository.open().await?;
    confirm(&format!("Backup {:?} will be deleted from {}. Continue?", args.name, repository.location), args.yes)?;
    report(&backup::delete(&repository, &args.name).await?, args.output)
}

fn report(pruned: &Pruned, output: Option<Format>) -> Result<(), Failure> {
    if output == Some(Format::Json) {
        return print_json(pruned);
    }
    pruned.backups.iter().for_each(|name| note(&format!("deleted {name}")));
    pruned.abandoned.iter().for_each(|name| note(&format!("deleted an unfinished attempt at {name}")));
    note(&format!("freed {} in {} files", size(pruned.bytes), pruned.files));
    Ok(())
}
