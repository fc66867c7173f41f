//! `quorate backup verify`: downloads and reads one part after the other.

use clap::Args;

use super::fetch::check_space;
use super::progress::with_progress;
use super::{RepositoryArgs, absent_names, warn_of_absent};
use crate::cli::backup::archive::{self, ArchiveError, Catalog, Omitted};
use crate::cli::backup::{BackupError, Manifest, Meter, Part, Repository, Stored, check_spares, download, verify_part};
use crate::cli::commands::dev::ScratchDir;
use crate::cli::support::output::{Exit, Failure, Format, print, print_json, size};
use crate::protocol::types::escape;

pub(super) const HELP: &str = "\
Downloads each member's part, checks every file against its checksum, and reads every record. Needs no running node, and
room for the largest part in TMPDIR. Without --name, it also reads every segment of the archives. The exit code is 1 if
anything is damaged, or if an archive lacks a large Redis collection.

Examples:
  quorate backup verify s3://backups/shop                 the newest backup, and the archives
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

/// The result for a backup, or for one chain of an archive.
#[derive(Default, serde::Serialize)]
struct Verdict {
    name: Option<String>,
    intact: bool,
    absent: Vec<String>,
    problems: Vec<String>,
    /// Whether the only problem is that a chain omits keys.
    #[serde(skip)]
    is_partial: bool,
    /// The amount that was read.
    #[serde(skip)]
    extent: String,
}

impl Verdict {
    fn text(&self) -> String {
        let name = escape::field(self.name.as_deref().unwrap_or_default());
        let lines: String = self.problems.iter().map(|problem| format!("  {}\n", escape::field(problem))).collect();
        let failure = if self.is_partial { "PARTIAL" } else { "FAILED" };
        if self.intact { format!("{name}: ok ({})\n", self.extent) } else { format!("{name}: {failure}\n{lines}") }
    }
}

pub(super) async fn verify(args: VerifyArgs) -> Result<(), Failure> {
    let repository = args.repository.open().await?;
    let (name, archives) = match args.name {
        Some(name) => (Some(name), Vec::new()),
        None => (newest(&repository).await?, verify_archives(&repository).await?),
    };
    let backup = match name {
        Some(name) => Some(verify_backup(&repository, name).await?),
        None if archives.is_empty() => {
            let text = format!("there is no complete backup at {}", repository.location);
            return Err(Failure::new(Exit::NotFound, text, "`quorate backup list URL`"));
        }
        None => None,
    };
    let is_intact = backup.iter().chain(&archives).all(|verdict| verdict.intact);
    if args.output == Some(Format::Json) {
        let mut document = serde_json::json!(backup.as_ref().unwrap_or(&Verdict::default()));
        document["intact"] = is_intact.into();
        if !archives.is_empty() {
            document["archives"] = serde_json::json!(archives);
        }
        print_json(&document)?;
    } else {
        print(backup.iter().chain(&archives).map(Verdict::text).collect::<String>())?;
    }
    if let Some(Verdict { name: Some(name), intact: false, .. }) = backup {
        let next =
            "delete any changed object from the store, because later backups would share it, and create a new backup";
        return Err(Failure::general(format!("backup {name} is damaged"), next));
    }
    if !is_intact && archives.iter().all(|verdict| verdict.intact || verdict.is_partial) {
        let next = "nothing is damaged; protect those keys with `quorate backup create`";
        return Err(Failure::general("an archive lacks some keys", next));
    }
    let next = "put the original back, or delete the damaged segment and restart the follower to begin a new chain";
    if is_intact { Ok(()) } else { Err(Failure::general("an archive is damaged", next)) }
}

async fn verify_archives(repository: &Repository) -> Result<Vec<Verdict>, Failure> {
    let mut verdicts = Vec::new();
    for chain in Catalog::of_all_buckets(repository).await?.chains {
        let meter = Meter::default();
        let mut omitted = Omitted::default();
        let mut problems =
            with_progress("verify", &meter, archive::verify(repository, &chain, &meter, &mut omitted)).await?;
        let is_partial = problems.is_empty() && !omitted.is_empty();
        if !omitted.is_empty() {
            problems.push(ArchiveError::Omitted(omitted.to_string()));
        }
        verdicts.push(Verdict {
            name: Some(format!("chain {} of {}", chain.name, chain.name.bucket)),
            intact: problems.is_empty(),
            is_partial,
            absent: Vec::new(),
            problems: problems.iter().map(ToString::to_string).collect(),
            extent: format!("{} restore points, {}", chain.points().count(), size(chain.bytes())),
        });
    }
    Ok(verdicts)
}

async fn verify_backup(repository: &Repository, name: String) -> Result<Verdict, Failure> {
    let manifest = repository.backup(&name).await?;
    let stored = repository.stored().await?;
    let meter = Meter::default();
    manifest.parts.iter().for_each(|part| meter.expect(part.bytes()));
    let mut problems: Vec<_> = repository.check_manifests(&name).await?.iter().map(ToString::to_string).collect();
    for part in &manifest.parts {
        let scratch = [ScratchDir::new("quorate-backup")?, ScratchDir::new("quorate-verify")?];
        check_space(scratch[0].path(), part.bytes())?;
        let checked = check(repository, &stored, &manifest, part, &scratch, &meter);
        problems.extend(with_progress("verify", &meter, checked).await?.iter().map(ToString::to_string));
    }
    if problems.is_empty() {
        problems.extend(check_spares(repository, &stored, &manifest).await?.iter().map(ToString::to_string));
    }
    warn_of_absent(&manifest);
    Ok(Verdict {
        name: Some(name),
        intact: problems.is_empty(),
        absent: absent_names(&manifest).into_iter().map(str::to_owned).collect(),
        problems,
        is_partial: false,
        extent: format!("{} parts, {} files, {}", manifest.parts.len(), manifest.files().count(), size(meter.total())),
    })
}

/// Fails if a manifest is unreadable, because that one may be the newest.
async fn newest(repository: &Repository) -> Result<Option<String>, Failure> {
    let complete = repository.manifests().await?.into_iter().filter(|(record, _)| record.is_complete());
    let dated = complete.map(|(record, manifest)| Ok((manifest?.began, record.name().to_owned())));
    Ok(dated.collect::<Result<Vec<_>, BackupError>>()?.into_iter().max().map(|(_, name)| name))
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
