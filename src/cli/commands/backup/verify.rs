//! `quorate backup verify`: downloads and reads one part after the other.

use clap::Args;

use super::fetch::check_space;
use super::progress::with_progress;
use super::{RepositoryArgs, absent_names, warn_of_absent};
use crate::cli::backup::{BackupError, Manifest, Meter, Part, Repository, Stored, check_spares, download, verify_part};
use crate::cli::commands::dev::ScratchDir;
use crate::cli::support::args::Format;
use crate::cli::support::output::{Exit, Failure, json, print, size};
use crate::protocol::types::escape;

pub(super) const HELP: &str = "\
Downloads each member's part, checks every file against its checksum, and reads every record. Needs no running node, and
room for the largest part in TMPDIR. The exit code is 1 if the backup is damaged.

Examples:
  quorate backup verify s3://backups/shop                 the newest backup
  quorate backup verify s3://backups/shop --name monday";

#[derive(Args, Debug)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The backup. Default: the newest that is not unfinished.
    #[arg(long)]
    name: Option<String>,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

pub(super) async fn verify(args: VerifyArgs) -> Result<(), Failure> {
    let repository = args.repository.open().await?;
    let name = match args.name {
        Some(name) => name,
        None => newest(&repository).await?,
    };
    let manifest = repository.backup(&name).await?;
    let stored = repository.stored().await?;
    let meter = Meter::default();
    manifest.parts.iter().for_each(|part| meter.expect(part.bytes()));
    let mut problems: Vec<_> = repository.check_manifests(&name).await?.iter().map(ToString::to_string).collect();
    for part in &manifest.parts {
        let scratch = [ScratchDir::new("quorate-backup")?, ScratchDir::new("quorate-verify")?];
        check_space(scratch[0].path(), part.bytes())?;
        let checked = check(&repository, &stored, &manifest, part, &scratch, &meter);
        problems.extend(with_progress("verify", &meter, checked).await?.iter().map(ToString::to_string));
    }
    if problems.is_empty() {
        problems.extend(check_spares(&repository, &stored, &manifest).await?.iter().map(ToString::to_string));
    }
    if args.output == Some(Format::Json) {
        let intact = problems.is_empty();
        let absent = absent_names(&manifest);
        print(&json(&serde_json::json!({"name": name, "intact": intact, "absent": absent, "problems": problems}))?)?;
    } else if problems.is_empty() {
        let parts = manifest.parts.len();
        let files = manifest.files().count();
        print(format!("{name}: ok ({parts} parts, {files} files, {})\n", size(meter.total())).as_bytes())?;
    } else {
        let lines: String = problems.iter().map(|problem| format!("  {}\n", escape::field(problem))).collect();
        print(format!("{name}: FAILED\n{lines}").as_bytes())?;
    }
    warn_of_absent(&manifest);
    let next =
        "delete any changed object from the store, because later backups would share it, and create a new backup";
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, format!("backup {name} is damaged"), next))
    }
}

/// Fails if a manifest is unreadable, because that one may be the newest.
async fn newest(repository: &Repository) -> Result<String, Failure> {
    let complete = repository.manifests().await?.into_iter().filter(|(record, _)| record.is_complete());
    let dated = complete.map(|(record, manifest)| Ok((manifest?.began, record.name().to_owned())));
    let newest = dated.collect::<Result<Vec<_>, BackupError>>()?.into_iter().max().map(|(_, name)| name);
    let none = || format!("there is no complete backup at {}", repository.location);
    newest.ok_or_else(|| Failure::new(Exit::NotFound, none(), "`quorate backup list URL`"))
}

async fn check(
    repository: &Repository,
    stored: &Stored,
    manifest: &Manifest,
    part: &Part,
    [downloads, links]: &[ScratchDir; 2],
    meter: &Meter,
) -> Result<Vec<BackupError>, BackupError> {
    let to = downloads.path().join("part");
    let links = links.path().to_owned();
    let problems = download(repository, stored, manifest, part, &to, meter).await?;
    if !problems.is_empty() {
        return Ok(problems);
    }
    let manifest = manifest.clone();
    let member = part.member.clone();
    let read = tokio::task::spawn_blocking(move || verify_part(&manifest, &member, &to, &links)).await;
    Ok(read.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())).err().into_iter().collect())
}
