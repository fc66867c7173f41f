//! `quorate backup history`: lists the archived changes of one key.

use std::collections::BTreeMap;

use clap::Args;
use comfy_table::Cell;
use serde::Serialize;

use super::RepositoryArgs;
use super::points::{original_at, parse_time};
use super::progress::with_progress;
use crate::cli::backup::archive::{ArchiveError, Catalog, EventKind, KeyHistory, Moment, Period, Timeline};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::cli::commands::dev::ScratchDir;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Exit, Failure, Format, OutputStyle, print, print_json, table, warn};
use crate::kv::wire::date::rfc3339;
use crate::node::open_scratch_storage;
use crate::platform::storage::StorageError;
use crate::protocol::types::{Bucket, Wall, escape};

pub(super) const HELP: &str = "\
Use it to find the time of a mistake. It needs no running node, and downloads the bucket's archive. Of several changes
between two restore points, only the last is shown. -o json has the whole values.

Examples:
  quorate backup history s3://backups/shop --bucket orders eu/1
  quorate backup history s3://backups/shop --bucket orders eu/1 --from '2h ago' -o json";

/// Bytes of a value that the table shows.
const PREVIEW_BYTES: usize = 60;

#[derive(Args, Debug)]
pub(super) struct HistoryArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The key.
    key: String,
    /// The bucket.
    #[arg(long)]
    bucket: String,
    /// Begin with the key's state at this time. Default: the first restore point.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<Wall>,
    /// Use only this chain of `quorate backup list`.
    #[arg(long)]
    chain: Option<String>,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

#[derive(Serialize)]
struct Change {
    cluster: String,
    change: &'static str,
    /// The change happened between these times, which are usually equal.
    earliest: String,
    latest: String,
    expires_at: Option<String>,
    /// In the export format. Only JSON output has it.
    siblings: serde_json::Value,
    #[serde(skip)]
    preview: String,
}

pub(super) async fn history(args: HistoryArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let repository = args.repository.open().await?;
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for chain in Catalog::of_bucket(&repository, &bucket, args.chain.as_deref()).await?.chains {
        clusters.entry(chain.name.cluster.clone()).or_default().push(chain);
    }
    if clusters.is_empty() {
        return Err(ArchiveError::NoPoint(bucket).into());
    }

    let shows_cluster = clusters.len() > 1;
    let mut changes = Vec::new();
    for chains in clusters.into_values() {
        changes.extend(Box::pin(read_changes(&repository, &Catalog { chains }, &bucket, &args)).await?);
    }

    if args.output == Some(Format::Json) {
        return print_json(&serde_json::json!({ "changes": changes }));
    }
    if changes.is_empty() {
        let text = format!("the archive of {bucket} has no change of the key {:?}", args.key);
        return Err(Failure::new(Exit::NotFound, text, "check the key, and the periods in `quorate backup list URL`"));
    }
    let header = ["TIME", "CHANGE", "EXPIRES", "VALUE", "CLUSTER"];
    let columns = header.len() - usize::from(!shows_cluster);
    let rows = changes.iter().map(|change| change.cells().into_iter().take(columns).collect()).collect();
    print(table(&header[..columns], rows, OutputStyle::stdout()))
}

/// Returns the key's changes in the archive of one cluster.
async fn read_changes(
    repository: &Repository,
    catalog: &Catalog,
    bucket: &Bucket,
    args: &HistoryArgs,
) -> Result<Vec<Change>, Failure> {
    let first = catalog.chains.iter().flat_map(|chain| chain.whole_points()).min_by_key(|point| point.ends);
    let start = match (first, args.from) {
        (None, _) => return Ok(Vec::new()),
        (Some(first), Some(from)) if first.ends < from => catalog.point_before(bucket, Moment::At(from))?,
        (Some(first), _) => first,
    };
    original_at(repository, &start, &args.key).await?;

    let scratch = ScratchDir::new("quorate-archive")?;
    let storage = open_scratch_storage(&scratch.path().join("rows")).map_err(BackupError::Local)?;
    let meter = Meter::default();
    let mut timeline = Timeline::new(repository, &*storage, args.key.as_bytes(), &meter);
    with_progress("download", &meter, timeline.read_archive(catalog, start, Wall(0))).await?;
    if let Some(damage) = &timeline.damage {
        warn("warning:", &format!("the history ends early: {damage}"));
    }

    // The key comes before all longer ones.
    let history = timeline.histories().next().transpose().map_err(BackupError::Local)?;
    let Some(history) = history.filter(|history| *history.newest.key.as_bytes() == args.key) else {
        return Ok(Vec::new());
    };
    let is_json = args.output == Some(Format::Json);
    Ok(describe(&history, &start.chain.name.cluster, is_json).map_err(BackupError::Local)?)
}

fn describe(history: &KeyHistory<'_>, cluster: &str, with_values: bool) -> Result<Vec<Change>, StorageError> {
    let mut changes = Vec::new();
    for event in &history.events {
        let (change, expires_at) = match event.kind {
            EventKind::Written(expires_at) => ("written", expires_at),
            EventKind::Deleted => ("deleted", None),
            EventKind::Purged => ("purged", None),
        };
        let values = history.state_after(Some(event))?.values;
        let previews: Vec<_> = values.iter().map(|(value, _)| preview(&value.bytes)).collect();
        let siblings = if with_values { history.export_of(Some(event))?["siblings"].take() } else { ().into() };

        let Period { from, to } = event.time;
        changes.push(Change {
            cluster: cluster.to_owned(),
            change,
            earliest: rfc3339(from),
            latest: rfc3339(to),
            expires_at: expires_at.map(rfc3339),
            siblings,
            preview: previews.join(" | "),
        });
    }
    Ok(changes)
}

fn preview(value: &[u8]) -> String {
    let start = String::from_utf8_lossy(&value[..value.len().min(PREVIEW_BYTES)]);
    format!("{}{}", escape::field(&start), if value.len() > PREVIEW_BYTES { "..." } else { "" })
}

impl Change {
    fn cells(&self) -> [Cell; 5] {
        let Self { cluster, change, earliest, latest, expires_at, preview, .. } = self;
        let time = if earliest == latest { latest.clone() } else { format!("{earliest} to {latest}") };
        [&time, *change, expires_at.as_deref().unwrap_or("-"), preview, cluster].map(Cell::new)
    }
}
