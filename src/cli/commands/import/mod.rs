//! `quorate import`: one thread parses the file into batches, and a bounded number of them are stored concurrently.

mod args;
mod document;
mod duplicates;
mod error;
mod format;
mod gzip;
mod header;
mod input;
mod json;
mod key;
mod loader;
mod mergeable;
mod progress;
mod row;
mod source;
mod table;
mod target;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{mpsc, oneshot};

use crate::cli::support::connect::routed_client;
use crate::cli::support::levels::Levels;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, Format, note, print_json, warn};
use crate::platform::env::Env;
use crate::protocol::quorum::Level;
pub(super) use args::{IMPORT, ImportArgs};
pub(super) use loader::Loader;
pub(super) use progress::Progress;
pub(super) use source::Limits;
use target::Target;
#[cfg(feature = "backup")]
pub(super) use {
    progress::Totals,
    row::Row,
    source::{BATCH_BYTES, Batch},
    target::has_keys,
};

/// Minimum timeout of a batch, which takes longer than the single request that `--timeout` is sized for.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for discovery before the first batch. Only unreachable addresses take this long.
const DISCOVERY_WAIT: Duration = Duration::from_millis(500);
const REPEAT_WARNING: &str =
    "note: the imported rows remain; importing them again overwrites any newer writes to their keys";
const INCOMPLETE_WARNING: &str = "the file is incomplete: it lacks lines of the export, so keys or parts of a \
    collection are missing; unless you removed them on purpose, copy the file or export again";
const UNVERIFIED_WARNING: &str = "any imported row may be wrong, because gzip data from a pipe is verified only at its \
    end; import an intact copy from a file, and delete the keys that it does not have";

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
            skips_existing: false,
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
    if !args.dry_run && totals.imported > 0 && (result.is_err() || totals.rejected > 0) {
        note(REPEAT_WARNING);
    }
    if !args.dry_run && totals.imported > 0 && progress.is_unverified() {
        warn("warning:", UNVERIFIED_WARNING);
    }
    if totals.incomplete {
        warn("warning:", INCOMPLETE_WARNING);
    }
    result?;
    if totals.rejected > 0 {
        return Err(Failure::general("some rows were rejected", "correct the lines above, then import again"));
    }
    Ok(())
}

async fn load_file<'a>(
    args: &ImportArgs,
    mut target: Target<'_>,
    loader_for: impl FnOnce(Limits) -> Loader<'a>,
    progress: Arc<Progress>,
) -> Result<(), Failure> {
    let (sender, mut batches) = mpsc::channel(1);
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
        indexed = target.adopt_indexes(indexes).await;
        let _ = report_limits.send(target.limits());
    }
    let loader = &loader_for(target.limits());
    // The parts of a collection are stored in order, and other rows concurrently.
    let store_part = |batch: source::Batch| async move {
        match batch.first().and_then(|(_, row)| row.offset) {
            Some(0) if !args.dry_run => loader.store(batch).await.map(|()| None),
            Some(offset @ 1..) if !args.dry_run => loader.append(batch, offset).await.map(|()| None),
            Some(1..) => Ok(None),
            _ => Ok(Some(batch)),
        }
    };
    let rows = stream::poll_fn(|context| batches.poll_recv(context)).map(Ok).try_filter_map(store_part);
    let stored = rows.try_for_each_concurrent(usize::from(args.concurrency), |batch| async move {
        if args.dry_run {
            loader.progress.add_imported(batch.len());
            return Ok(());
        }
        loader.store(batch).await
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
