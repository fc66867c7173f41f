//! `quorate import`: one thread parses the file into batches, and a bounded number of them are stored concurrently.

mod args;
mod collection;
mod dialect;
mod document;
mod duplicates;
mod error;
mod existing;
mod expiry;
mod format;
mod gzip;
mod header;
mod input;
mod json;
mod key;
mod loader;
mod mergeable;
mod object;
mod progress;
mod row;
mod source;
mod table;
mod target;
mod typed;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{TryStreamExt, stream};
use indicatif::HumanCount;
use tokio::sync::{mpsc, oneshot};

use crate::cli::support::connect::routed_client;
use crate::cli::support::levels::Levels;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Exit, Failure, Format, note, print_json, warn};
use crate::kv::Error;
use crate::platform::env::Env;
use crate::protocol::quorum::Level;
pub(super) use args::{IMPORT, ImportArgs};
use collection::CollectionLoader;
pub(super) use existing::OnExisting;
pub(super) use loader::Loader;
pub(super) use progress::{Progress, Totals};
pub(super) use source::Limits;
use target::Target;
#[cfg(feature = "backup")]
pub(super) use {
    row::Row,
    source::{BATCH_BYTES, Batch},
    target::has_keys,
};

/// Minimum timeout of a batch, which takes longer than the single request that `--timeout` is sized for.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for discovery before the first batch. Only unreachable addresses take this long.
const DISCOVERY_WAIT: Duration = Duration::from_millis(500);
const REPEAT_NOTE: &str = "note: the imported rows remain, and a second run adds the others";
const OVERWRITE_NOTE: &str =
    "note: the imported rows remain; importing them again overwrites any newer writes to their keys";
const UNVERIFIED_WARNING: &str = "any imported row may be wrong, because gzip data from a pipe is verified only at its \
    end; import an intact copy from a file with --overwrite, and delete the keys that it does not have";

pub(super) async fn import(args: ImportArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = routed_client(&args.connection, args.routing, |_| {})?;
    let timeout = args.connection.timeout.max(MIN_TIMEOUT);
    let target = Target::fetch(&client, &bucket, &args, timeout).await?;
    let env = Env::real();
    let progress = Arc::new(Progress::new(args.dry_run));
    if !args.dry_run {
        let _continues_in_background = env.timeout(DISCOVERY_WAIT, client.discover()).await;
    }
    let loader_for = |limits: Limits| {
        // In a linearizable bucket, a weaker read returns no context.
        let r = if limits.is_linearizable { Some(Level::Quorum) } else { args.r };
        let levels = Levels::for_write(r, args.w, args.consistency, false).with_local_reads();
        let client = levels.apply_to(&client);
        let read = levels.read_options(timeout);
        let write = levels.write_options(timeout);
        Loader {
            client,
            bucket: bucket.clone(),
            read,
            write,
            retry_for: args.retry_for,
            on_existing: args.on_existing(),
            order_by: None,
            env: &env,
            progress: &progress,
        }
    };
    let result = tokio::select! {
        biased;
        result = load_file(&args, target, loader_for, Arc::clone(&progress)) => result,
        never = progress.show(&env) => match never {},
    };
    let totals = progress.finish();
    match args.connection.output {
        Some(Format::Json) => print_json(&totals)?,
        _ => note(&format!("{}: {totals}", args.bucket)),
    }
    let has_invalid_rows = totals.rejected > totals.different + totals.duplicates;
    if !args.dry_run && totals.imported > 0 && (result.is_err() || totals.incomplete || has_invalid_rows) {
        note(if args.overwrite { OVERWRITE_NOTE } else { REPEAT_NOTE });
    }
    if !args.dry_run && totals.imported > 0 && progress.is_unverified() {
        warn("warning:", UNVERIFIED_WARNING);
    }
    result?;
    check_whole(&totals)
}

/// Fails unless the bucket has everything that the file should have given it.
fn check_whole(totals: &Totals) -> Result<(), Failure> {
    if totals.incomplete {
        return Err(Failure::general(
            "the file is incomplete: it lacks lines of the export, so keys or parts of a collection are missing",
            "copy the file or export again; if you removed lines on purpose, drop its marks with jq -c 'del(.bucket.export)'",
        ));
    }

    let invalid = totals.rejected - totals.different - totals.duplicates;
    let problems = [
        (invalid, "rows rejected", "correct the causes above, then import again"),
        (
            totals.duplicates,
            "rows with a duplicate key",
            "remove duplicate rows, or name all columns of the key, as in --key a,b",
        ),
        (
            totals.different,
            "keys with a different value",
            "--overwrite replaces different values, and --skip-existing accepts them",
        ),
        (totals.conflicts, "keys with new siblings", "`quorate siblings BUCKET KEY` shows how to resolve them"),
    ];
    let found = problems.into_iter().filter(|(count, ..)| *count > 0);
    let (texts, advice): (Vec<_>, Vec<_>) =
        found.map(|(count, what, next)| (format!("{what}: {}", HumanCount(count)), next)).unzip();
    if texts.is_empty() {
        return Ok(());
    }
    let exit = if totals.rejected > 0 { Exit::Failed } else { Exit::Siblings };
    Err(Failure::new(exit, texts.join("; "), advice.join("; ")))
}

async fn load_file<'a>(
    args: &ImportArgs,
    mut target: Target<'_>,
    loader_for: impl FnOnce(Limits) -> Loader<'a>,
    progress: Arc<Progress>,
) -> Result<(), Failure> {
    let (sender, batches) = mpsc::channel(1);
    let file = args.file.clone();
    let max_object = target.limits().max_object;
    let (report_settings, settings) = oneshot::channel();
    let (report_limits, limits) = oneshot::channel();
    let limits_for = move |settings| report_settings.send(settings).ok().and_then(|()| limits.blocking_recv().ok());
    let parser = tokio::task::spawn_blocking(move || source::read(&file, max_object, limits_for, &progress, &sender));
    let mut indexed = Ok(());
    // Otherwise the parser has failed, which is reported below.
    if let Ok(mut settings) = settings.await {
        let indexes = std::mem::take(&mut settings.indexes);
        target.adopt(&settings).await?;
        target.note_missing(&settings).await;
        target.check_concurrent_writers().await?;
        indexed = target.adopt_indexes(indexes).await;
        let _ = report_limits.send(target.limits());
    }
    let loader = &Loader { order_by: target.order_by(), ..loader_for(target.limits()) };
    let needs_cluster = !args.dry_run || loader.order_by.is_some() || !args.overwrite && target.may_have_keys().await;
    // The parts of a collection are stored in order, and other rows concurrently.
    let state = (batches, CollectionLoader::new(loader));
    let rows = stream::try_unfold(state, |(mut batches, mut collections)| async move {
        while let Some(batch) = batches.recv().await {
            let rows = if needs_cluster { Box::pin(collections.store_if_part(batch)).await? } else { Some(batch) };
            if let Some(rows) = rows {
                return Ok(Some((rows, (batches, collections))));
            }
        }
        collections.finish();
        Ok::<_, Error>(None)
    });
    let stored = rows.try_for_each_concurrent(usize::from(args.concurrency), |batch| async move {
        if needs_cluster {
            return loader.store(batch).await;
        }
        loader.progress.add_imported(batch.iter().filter(|(_, row)| matches!(row.offset, None | Some(0))).count());
        Ok(())
    });
    stored.await.map_err(|error| {
        // The outcome of the last write says nothing about the import as a whole.
        let failure = Failure::from_read_error(&error);
        Failure { text: format!("the import is incomplete: {}", failure.text), ..failure }
    })?;
    let parsed = parser.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    let name = if args.file.path.as_os_str() == "-" { "stdin".into() } else { args.file.path.to_string_lossy() };
    parsed.map_err(|error| {
        Failure::usage(format!("cannot read {name}: {error}"), "`quorate import --help` lists the options")
    })?;
    indexed
}
