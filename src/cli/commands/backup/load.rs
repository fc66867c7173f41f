//! Writes one bucket of a backup: a thread merges its keys into batches, and the loader of `quorate import` stores them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc::{self, Sender};

use super::collection::CollectionWriter;
use super::restore_args::RestoreArgs;
use super::target::{Target, check_row};
use crate::cli::backup::{BackupError, Contents, Manifest};
use crate::cli::commands::import::{BATCH_BYTES, Batch, Limits, Loader, OnExisting, Progress, Row, Totals};
use crate::cli::export_format::ExportedSettings;
use crate::cli::support::levels::Levels;
use crate::cli::support::output::Failure;
use crate::datatypes::atomic::{Entry, Register};
use crate::datatypes::redis::paged;
use crate::kv::admin::BucketView;
use crate::kv::batch::MAX_BATCH_OPS;
use crate::kv::views;
use crate::platform::env::Env;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key};

const TIMEOUT: Duration = Duration::from_secs(10);

enum Work {
    Rows(Batch),
    /// A key whose entry is the root of pages.
    Collection(Key, Entry),
}

/// Creates a loader that reads and writes at quorum.
pub(super) fn loader<'a>(target: &Target<'_>, retry_for: Duration, env: &'a Env, progress: &'a Progress) -> Loader<'a> {
    let levels = Levels::for_write(None, None, Some(Level::Quorum), false);
    Loader {
        client: target.client.clone(),
        bucket: target.bucket.clone(),
        read: levels.read_options(TIMEOUT),
        write: levels.write_options(TIMEOUT),
        retry_for,
        on_existing: OnExisting::Skip,
        order_by: None,
        env,
        progress,
    }
}

/// The rows of the next batch.
#[derive(Default)]
pub(super) struct Batcher {
    rows: Batch,
    bytes: usize,
}

impl Batcher {
    /// Adds a row. Returns the previous ones if it does not fit beside them.
    pub(super) fn push(&mut self, row: Row) -> Option<Batch> {
        let is_full = self.rows.len() == MAX_BATCH_OPS || self.bytes + row.size() > BATCH_BYTES;
        let full = if is_full { self.take() } else { None };
        self.bytes += row.size();
        self.rows.push((0, row));
        full
    }

    pub(super) fn take(&mut self) -> Option<Batch> {
        Some(std::mem::take(self).rows).filter(|rows| !rows.is_empty())
    }
}

pub(super) async fn load(
    args: &RestoreArgs,
    manifest: &Manifest,
    contents: &Arc<Contents>,
    target: &Target<'_>,
    view: &BucketView,
) -> Result<Totals, Failure> {
    let env = Env::real();
    let progress = Arc::new(Progress::for_restore());
    if target.is_cache() {
        return Ok(progress.finish());
    }
    let loader = Loader {
        on_existing: OnExisting::of_restore(args.overwrite),
        ..loader(target, args.repository.retry_for, &env, &progress)
    };
    let collections = CollectionWriter { loader: &loader, contents, target };
    let (sender, mut queue) = mpsc::channel(1);
    let reader = Reader {
        contents: Arc::clone(contents),
        limits: Limits::of(view),
        original_limits: target.original.limits.clone(),
        has_majority: manifest.check_majority(&target.original.bucket, &args.without).is_ok(),
        progress: Arc::clone(&progress),
    };
    let source = target.original.bucket.clone();
    let prefix = args.prefix.clone();
    let reading = tokio::task::spawn_blocking(move || reader.read(&source, prefix.as_bytes(), &sender));
    let work = stream::poll_fn(|context| queue.poll_recv(context)).map(Ok);
    let stored = work.try_for_each_concurrent(usize::from(args.concurrency), async |work| match work {
        Work::Rows(batch) => Ok(loader.store(batch).await?),
        Work::Collection(key, entry) => collections.store(&key, &entry).await,
    });
    let stored: Result<(), BackupError> = tokio::select! {
        biased;
        stored = stored => stored,
        never = progress.show(&env) => match never {},
    };
    stored?;
    reading.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
    Ok(progress.finish())
}

struct Reader {
    contents: Arc<Contents>,
    limits: Limits,
    original_limits: ExportedSettings,
    has_majority: bool,
    progress: Arc<Progress>,
}

impl Reader {
    /// Sends the bucket's keys until they end or the receiver is dropped. Blocks the thread.
    ///
    /// The locks of transactions are ignored: a snapshot has only those of attempts that never committed.
    fn read(&self, bucket: &Bucket, prefix: &[u8], queue: &Sender<Work>) -> Result<(), BackupError> {
        let clock = Env::real().clock;
        let mut batcher = Batcher::default();
        for found in self.contents.objects(bucket, prefix).take_while(|_| !queue.is_closed()) {
            let (key, object) = found?;
            let now = clock.wall();
            let siblings = views(&object, now);
            if siblings.is_empty() {
                continue;
            }
            let entry = object.is_register().then(|| Register::to_read(&object).entry).flatten();
            if let Some(entry) = entry.filter(|entry| paged::tree_of(entry).is_some()) {
                if self.has_majority {
                    let _closed = queue.blocking_send(Work::Collection(key, entry));
                } else {
                    self.progress.reject_key(
                        0,
                        &key,
                        &"without a majority, the collection's pages may not fit together",
                    );
                }
                continue;
            }
            let values = siblings.into_iter().map(|sibling| (sibling.value, sibling.expires_at));
            let row = check_row(Row::from_values(key.clone(), values, self.original_limits.clone()), &self.limits, now);
            let Ok(row) = row.inspect_err(|reason| self.progress.reject_key(0, &key, reason)) else { continue };
            let _closed = batcher.push(row).map(|full| queue.blocking_send(Work::Rows(full)).is_err());
        }
        let _closed = batcher.take().map(|rest| queue.blocking_send(Work::Rows(rest)).is_err());
        Ok(())
    }
}
