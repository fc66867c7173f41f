//! Runs the [`Follower`] of one bucket, and reports its health to the cluster.

use std::cell::RefCell;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::monitor::Monitor;
use super::{Endpoints, MIN_INTERVAL, RETRY_DELAY, SETTINGS_TIMEOUT, Shared};
use crate::cli::backup::BackupError;
use crate::cli::backup::archive::{ArchiveError, FollowOptions, Follower};
use crate::cli::commands::backup::original::ArchivedBucket;
use crate::cli::commands::index::BucketIndexes;
use crate::cli::support::output::Failure;
use crate::client::{Client, is_worth_retrying};
use crate::kv::admin::archives::{ArchiveReport, Stall};
use crate::kv::wire::date::rfc3339;
use crate::protocol::types::Bucket;

/// The shortest time without a complete page or a response that counts as a stall.
const MIN_STALL: Duration = Duration::from_secs(2);
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The pause of a bucket whose archive has another prefix, since each attempt lists the archive.
const PREFIX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The size of the rows that the followers of all buckets together keep between two pages.
const MAX_ROW_BYTES: usize = 64 << 20;

struct BucketRun<'a> {
    shared: &'a Shared<'a>,
    bucket: &'a Bucket,
    endpoints: RefCell<Endpoints>,
    monitor: Monitor<'a>,
}

/// Follows a feed until it has a point from after the signal, or with `--all-buckets` until the bucket has no feed.
pub(super) async fn follow(shared: &Shared<'_>, bucket: &Bucket, endpoints: Endpoints) -> Result<(), Failure> {
    let monitor = Monitor::new(shared.env, shared.board, bucket.as_str());
    let run = BucketRun { shared, bucket, endpoints: RefCell::new(endpoints), monitor };
    tokio::select! {
        biased;
        result = Box::pin(run.archive()) => Ok(result?),
        never = Box::pin(run.report()) => match never {},
    }
}

impl BucketRun<'_> {
    fn client(&self) -> Client {
        self.endpoints.borrow().client.clone()
    }

    fn stall_threshold(&self) -> Duration {
        self.shared.args.interval.max(MIN_STALL)
    }

    async fn archive(&self) -> Result<(), BackupError> {
        let Shared { env, args, stop, .. } = *self.shared;
        let options = FollowOptions {
            bucket: self.bucket.clone(),
            prefix: args.prefix.clone(),
            interval: args.interval,
            keep: args.keep,
        };
        let mut follower = Follower::new(env.clone(), Arc::clone(&self.shared.repository), options);
        if args.shorten_keep {
            follower.shorten_keep();
        }

        let mut described = None;
        let mut has_succeeded = false;
        let mut stalled_since = None;
        let mut stopped_at = None;
        loop {
            let stepped = self.step(&mut follower, &mut described).await;
            // That step has stored the last point before the feed ended.
            if args.all_buckets && described.as_ref().is_some_and(|bucket| !bucket.settings.changes) {
                self.monitor.note("the bucket has no change feed any more; its archive stays");
                return Ok(());
            }

            let pause = match stepped {
                Ok(pause) => {
                    has_succeeded = true;
                    match follower.stall() {
                        None => {
                            stalled_since = None;
                            self.monitor.resume();
                        }
                        Some(reason) => {
                            let now = env.clock.now();
                            let has_lasted = now.since(*stalled_since.get_or_insert(now)) >= self.stall_threshold();
                            if has_lasted || reason == Stall::MissingSegment {
                                self.monitor.stall(reason, reason.explanation());
                            }
                        }
                    }
                    pause
                }
                Err(error) if self.is_fatal(&error, &follower, has_succeeded) => return Err(error),
                Err(error) => {
                    let reason = stall_of(&error);
                    self.monitor.stall(reason, &format!("{error}; retrying"));
                    self.endpoints.borrow_mut().rotate();
                    described = None;
                    if reason == Stall::OtherPrefix { PREFIX_RETRY_DELAY } else { RETRY_DELAY.min(args.interval) }
                }
            };

            if stopped_at.is_some() {
                if follower.newest_point() >= stopped_at {
                    return Ok(());
                }
                env.clock.sleep(pause.min(MIN_INTERVAL)).await;
            } else if stop.is_cancelled() || env.timeout(pause, stop.cancelled()).await.is_ok() {
                stopped_at = Some(env.clock.wall());
                follower.finish();
            }
        }
    }

    /// Runs one step, and counts it as a stall while it waits for a response.
    async fn step(
        &self,
        follower: &mut Follower,
        described: &mut Option<ArchivedBucket>,
    ) -> Result<Duration, BackupError> {
        let client = self.client();
        follower.limit_memory(MAX_ROW_BYTES / self.shared.board.borrow().len().max(1));
        let is_at_store = Arc::clone(&follower.is_at_store);
        let watch = async {
            loop {
                self.shared.env.clock.sleep(self.stall_threshold()).await;
                let reason = if is_at_store.load(Ordering::Relaxed) { Stall::Store } else { Stall::Cluster };
                self.monitor.stall(reason, reason.explanation());
            }
        };
        let step = async {
            let _permit = self.shared.steps.acquire().await;
            let bucket = describe(&client, self.bucket, described).await?;
            follower.step(&client, &bucket).await
        };
        let stepped = tokio::select! {
            biased;
            stepped = Box::pin(step) => stepped,
            never = watch => never,
        };

        follower.notes.drain(..).for_each(|text| self.monitor.note(&text));
        self.monitor.update(|health| {
            health.newest_point = follower.newest_point();
            health.omitted_keys = follower.omitted_keys();
        });
        stepped
    }

    /// Returns whether an error ends the command. Only a restart reads new credentials from the environment.
    fn is_fatal(&self, error: &BackupError, follower: &Follower, has_succeeded: bool) -> bool {
        match error {
            BackupError::Credentials { .. } => true,
            // One bucket's problem must not stop the others.
            _ if self.shared.args.all_buckets => false,
            BackupError::Archive(ArchiveError::OtherPrefix(_)) => true,
            // The rest are mistakes in the set-up, unless it has worked before.
            _ if has_succeeded => false,
            BackupError::Store { .. } => !follower.has_segments(),
            BackupError::Cluster(error) => !is_worth_retrying(error),
            other => !matches!(other, BackupError::Archive(ArchiveError::ClockSkew(_))),
        }
    }

    /// Sends the health to the cluster, for `quorate status`.
    async fn report(&self) -> Infallible {
        let Shared { env, args, .. } = *self.shared;
        let pause = (2 * args.interval).clamp(RETRY_DELAY, MAX_REPORT_INTERVAL);
        let mut has_warned = false;
        loop {
            env.clock.sleep(pause).await;
            let health = self.monitor.health();
            if health.newest_point.is_none() && health.stall.is_none() {
                continue;
            }

            let report = ArchiveReport {
                prefix: args.prefix.clone(),
                newest_point: health.newest_point.map(rfc3339),
                stall: health.stall,
                omitted_keys: health.omitted_keys,
            };
            // The follower itself warns of an outage.
            if let Err(error) = self.client().report_archive(self.bucket, &report, SETTINGS_TIMEOUT).await
                && !is_worth_retrying(&error)
                && !std::mem::replace(&mut has_warned, true)
            {
                self.monitor.note(&format!("`quorate status` cannot show this archive: {}", error.detail));
            }
        }
    }
}

const fn stall_of(error: &BackupError) -> Stall {
    match error {
        BackupError::Cluster(_) | BackupError::Archive(ArchiveError::NoCoverage) => Stall::Cluster,
        BackupError::Archive(ArchiveError::ClockSkew(_)) => Stall::Clock,
        BackupError::Archive(ArchiveError::OtherPrefix(_)) => Stall::OtherPrefix,
        _ => Stall::Store,
    }
}

/// Returns the bucket's settings and indexes. Only a new layout changes the indexes, and listing them asks every member.
async fn describe(
    client: &Client,
    bucket: &Bucket,
    known: &mut Option<ArchivedBucket>,
) -> Result<serde_json::Value, BackupError> {
    let settings = client.bucket_details(bucket, SETTINGS_TIMEOUT).await?;
    let indexes = match known.take() {
        Some(known) if known.settings.view.layout == settings.view.layout => known.indexes,
        _ => BucketIndexes::new(client, bucket, SETTINGS_TIMEOUT).definitions().await?,
    };
    Ok(serde_json::json!(known.insert(ArchivedBucket { settings, indexes })))
}
