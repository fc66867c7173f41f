//! `quorate backup list`.

use std::time::Duration;

use clap::Args;
use comfy_table::Cell;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use super::{RepositoryArgs, absent_names};
use crate::cli::backup::archive::{ArchiveError, Catalog, Chain};
use crate::cli::backup::{BackupError, Manifest, Record, Repository, Stored};
use crate::cli::support::output::{
    Failure, Format, OutputStyle, format_timestamp, print, print_json, size, state_cell, table, warn,
};
use crate::kv::wire::date::rfc3339;

pub(super) const HELP: &str = "\
Needs no running node. A backup is `complete`, `unfinished` while it runs or after an interruption, or `damaged` if its
manifest is unreadable or a file is missing. Only `quorate backup verify` reads the files. ABSENT names the members
that the backup has no part of. A second table has the periods to which `restore --at` can return a bucket. A chain
is `partial` if it lacks a large Redis collection.

Examples:
  quorate backup list s3://backups/shop
  quorate backup list s3://backups/shop -o wide     with the clusters and configured buckets";

const CONCURRENT_CHAINS: usize = 4;

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

#[derive(Serialize)]
struct Listed<'a> {
    name: &'a str,
    state: &'static str,
    began: Option<&'a str>,
    cluster: Option<&'a str>,
    bytes: Option<u64>,
    absent: Vec<&'a str>,
    buckets: Vec<&'a str>,
    problem: Option<String>,
}

impl<'a> Listed<'a> {
    fn new(record: &'a Record, read: &'a Result<Manifest, BackupError>, stored: &Stored) -> Self {
        let manifest = read.as_ref().ok();
        let (state, problem) = match read {
            Err(error) => ("damaged", Some(error.to_string())),
            Ok(_) if !record.is_complete() => ("unfinished", None),
            Ok(manifest) if stored.covers(manifest) => ("complete", None),
            Ok(_) => ("damaged", Some("a file is missing or has changed; `quorate backup verify` names it".to_owned())),
        };
        let buckets = manifest.iter().flat_map(|manifest| &manifest.buckets);
        Self {
            name: record.name(),
            state,
            began: manifest.map(|manifest| manifest.snapshot.began.as_str()),
            cluster: manifest.map(|manifest| manifest.snapshot.cluster.as_str()),
            bytes: manifest.map(|manifest| manifest.parts.iter().map(|part| part.bytes()).sum()),
            absent: manifest.map(absent_names).unwrap_or_default(),
            buckets: buckets.map(|details| details.view.bucket.as_str()).collect(),
            problem,
        }
    }

    fn cells(&self) -> Vec<Cell> {
        let list = |names: &[&str]| Cell::new(if names.is_empty() { "-".to_owned() } else { names.join(", ") });
        vec![
            Cell::new(self.name),
            Cell::new(format_timestamp(self.began)),
            state_cell(self.state),
            Cell::new(self.bytes.map_or_else(|| "-".to_owned(), size)),
            list(&self.absent),
            Cell::new(self.cluster.unwrap_or("-")),
            list(&self.buckets),
        ]
    }
}

pub(super) async fn list(args: ListArgs) -> Result<(), Failure> {
    let repository = args.repository.open().await?;
    let manifests = repository.manifests().await?;
    let stored = repository.stored().await?;
    // A command without the right to delete leaves the unfinished manifest of a complete backup.
    let is_leftover = |record: &Record| {
        !record.is_complete() && manifests.iter().any(|(other, _)| other.is_complete() && other.name() == record.name())
    };
    let mut backups: Vec<_> = manifests
        .iter()
        .filter(|(record, _)| !is_leftover(record))
        .map(|(record, read)| Listed::new(record, read, &stored))
        .collect();
    backups.sort_by_key(|backup| (backup.began, backup.name));
    let chains = Catalog::of_all_buckets(&repository).await?.chains;
    let archives = stream::iter(&chains).map(|chain| ListedChain::read(&repository, chain)).buffered(CONCURRENT_CHAINS);
    let archives: Vec<_> = archives.collect().await;
    if args.output == Some(Format::Json) {
        return print_json(&serde_json::json!({ "backups": backups, "archives": archives }));
    }
    if backups.is_empty() && archives.is_empty() {
        return print(b"There are no backups: `quorate backup create` makes one.\n");
    }
    let is_wide = args.output == Some(Format::Wide);
    if !backups.is_empty() {
        print_backups(&backups, is_wide)?;
    }
    if !archives.is_empty() {
        print(if backups.is_empty() { "" } else { "\n" })?;
        print_archives(&archives, is_wide)?;
    }
    Ok(())
}

fn print_backups(backups: &[Listed<'_>], is_wide: bool) -> Result<(), Failure> {
    let header = ["BACKUP", "BEGAN", "STATE", "BYTES", "ABSENT", "CLUSTER", "BUCKETS"];
    let columns = if is_wide { header.len() } else { 5 };
    let rows = backups.iter().map(|backup| backup.cells().into_iter().take(columns).collect()).collect();
    print(table(&header[..columns], rows, OutputStyle::stdout()))?;
    for backup in backups {
        backup.problem.iter().for_each(|problem| warn("note:", &format!("{}: {problem}", backup.name)));
    }
    Ok(())
}

#[derive(Serialize)]
struct ListedChain {
    bucket: String,
    cluster: String,
    chain: String,
    state: &'static str,
    bytes: u64,
    periods: Vec<Period>,
    /// The newest point has every write before this time.
    covers: Option<String>,
    /// The retention that the chain records.
    keep: Option<String>,
    /// The keys that some of its points lack.
    omitted: Vec<String>,
    problem: Option<String>,
}

#[derive(Serialize)]
struct Period {
    from: String,
    to: String,
}

impl ListedChain {
    /// Adds the contents of the newest segment's header to what the names show.
    async fn read(repository: &Repository, chain: &Chain) -> Self {
        let mut listed = Self::new(chain);
        let (state, problem) = match chain.newest_header(repository).await {
            Ok(header) => {
                listed.keep =
                    header.keep_ms.map(|ms| humantime::format_duration(Duration::from_millis(ms)).to_string());
                let Some(omitted) = header.omitted.filter(|omitted| !omitted.is_empty()) else { return listed };
                listed.omitted = omitted.names();
                ("partial", format!("chain {} of {} is partial: {omitted}", listed.chain, listed.bucket))
            }
            // It was listed, so a follower has just pruned it.
            Err(BackupError::Archive(ArchiveError::Missing(_))) => return listed,
            Err(error @ BackupError::Archive(ArchiveError::Damaged { .. })) => ("damaged", error.to_string()),
            Err(error) => ("unknown", error.to_string()),
        };
        if listed.state == "complete" {
            listed.state = state;
        }
        listed.problem.get_or_insert(problem);
        listed
    }

    fn new(chain: &Chain) -> Self {
        let problem = chain.missing_segments().next().map(|missing| missing.to_string());
        let covers = chain.points().map(|point| point.covers).max().map(rfc3339);
        let state = match (&problem, &covers) {
            (Some(_), _) => "damaged",
            (None, None) => "unfinished",
            (None, Some(_)) => "complete",
        };
        Self {
            bucket: chain.name.bucket.to_string(),
            cluster: chain.name.cluster.clone(),
            chain: chain.name.to_string(),
            state,
            bytes: chain.bytes(),
            periods: chain
                .periods()
                .into_iter()
                .map(|(from, to)| Period { from: rfc3339(from), to: rfc3339(to) })
                .collect(),
            covers,
            keep: None,
            omitted: Vec::new(),
            problem,
        }
    }
}

fn print_archives(chains: &[ListedChain], is_wide: bool) -> Result<(), Failure> {
    let header = ["ARCHIVE", "CHAIN", "STATE", "FROM", "TO", "BYTES", "CLUSTER"];
    let columns = if is_wide { header.len() } else { 5 };
    let none = [Period { from: "-".to_owned(), to: "-".to_owned() }];
    let mut rows = Vec::new();
    for ListedChain { bucket, cluster, chain, state, bytes, periods, problem, .. } in chains {
        for Period { from, to } in if periods.is_empty() { &none[..] } else { periods } {
            let cells = [
                Cell::new(bucket),
                Cell::new(chain),
                state_cell(state),
                Cell::new(from),
                Cell::new(to),
                Cell::new(size(*bytes)),
                Cell::new(cluster),
            ];
            rows.push(cells[..columns].to_vec());
        }
        problem.iter().for_each(|problem| warn("note:", problem));
    }
    print(table(&header[..columns], rows, OutputStyle::stdout()))
}
