//! Writes one bucket of a backup: a thread merges its keys into batches, and the loader of `quorate import` stores them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc::{self, Sender};

use super::collection::CollectionWriter;
use super::restore::RestoreArgs;
use super::target::Target;
use crate::cli::backup::{BackupError, Contents};
use crate::cli::commands::import::{BATCH_BYTES, Batch, Limits, Loader, Progress, Row, Totals};
use crate::cli::export_format::ExportedSettings;
use crate::cli::support::levels::Levels;
use crate::cli::support::output::{Failure, warn};
use crate::client::Client;
use crate::datatypes::atomic::{Entry, Register};
use crate::datatypes::redis::paged;
use crate::kv::admin::BucketView;
use crate::kv::batch::MAX_BATCH_OPS;
use crate::kv::views;
use crate::platform::env::Env;
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Key};

const TIMEOUT: Duration = Duration::from_secs(10);

enum Work {
    Rows(Batch),
    /// A key whose entry is the root of pages.
    Collection(Key, Entry),
}

pub(super) async fn load(
    client: &Client,
    args: &RestoreArgs,
    contents: &Arc<Contents>,
    target: &Target<'_>,
    view: &BucketView,
) -> Result<Totals, Failure> {
    let env = Env::real();
    let progress = Arc::new(Progress::for_restore());
    let retry_for = args.repository.retry_for;
    if target.is_cache() {
        return Ok(progress.finish());
    }
    // Such a bucket has no conditional write, and a response does not show what the write replaced.
    if args.skip_existing && view.kind() == Some(BucketKind::LastWriteWins) {
        let text = format!(
            "{} has mode=lww, so --skip-existing can replace a value that a client writes during the restore; stop \
             its writers, or restore --into another bucket",
            target.bucket
        );
        warn("warning:", &text);
    }
    let levels = Levels::for_write(None, None, Some(Level::Quorum), false);
    let loader = Loader {
        client: client.clone(),
        bucket: target.bucket.clone(),
        read: levels.read_options(TIMEOUT),
        write: levels.write_options(TIMEOUT),
        retry_for,
        skips_existing: !args.overwrite,
        env: &env,
        progress: &progress,
    };
    let collections = CollectionWriter { loader: &loader, contents, target };
    let (sender, mut queue) = mpsc::channel(1);
    let reader = Reader {
        contents: Arc::clone(contents),
        limits: Limits::of(view),
        original_limits: target.original_limits(),
        has_majority: target.manifest.check_majority(&target.source, &args.without).is_ok(),
        progress: Arc::clone(&progress),
    };
    let source = target.source.clone();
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
        let mut batch = Batch::new();
        let mut bytes = 0;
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
            let row = match self.limits.check(Row::from_siblings(key.clone(), siblings, self.original_limits.clone())) {
                Ok(row) => row.check_attributes(now).map(|()| row).map_err(|error| error.detail),
                Err(error) => Err(error.to_string()),
            };
            let Ok(row) = row.inspect_err(|reason| self.progress.reject_key(0, &key, reason)) else { continue };
            if !batch.is_empty() && (batch.len() == MAX_BATCH_OPS || bytes + row.size() > BATCH_BYTES) {
                let _closed = queue.blocking_send(Work::Rows(std::mem::take(&mut batch)));
                bytes = 0;
            }
            bytes += row.size();
            batch.push((0, row));
        }
        let _closed = queue.blocking_send(Work::Rows(batch));
        Ok(())
    }
}
