//! `quorate backup undo`: reverts the keys that differ between two points of an archive, unless they have changed again.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::load::loader;
use super::points::{describe, original_at, parse_time, point_json, row_of};
use super::progress::with_progress;
use super::target::Target;
use super::{RepositoryArgs, until_signal};
use crate::cli::backup::archive::{ArchiveError, Catalog, Difference, KeyState, Moment, Replay};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::cli::commands::bucket::parse_bucket;
use crate::cli::commands::dev::ScratchDir;
use crate::cli::commands::import::{Limits, Loader, Progress, Row};
use crate::cli::support::args::{ConnectionArgs, Format};
use crate::cli::support::connect::client;
use crate::cli::support::output::{Exit, Failure, note, print, warn};
use crate::cli::support::signals::Signals;
use crate::kv::wire::to_base64;
use crate::kv::{Change, ChangeCursor, ChangeOptions, ErrorCode, ErrorReason, Kv};
use crate::node::open_scratch_storage;
use crate::platform::env::Env;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Key, ObjectId, Wall, escape};

pub(super) const HELP: &str = "\
Gives each key that changed between --from and --to its earlier value, or deletes it if it had none. That includes the
good writes of the period, so look at --dry-run first. A key that has changed again is skipped. Prints one line for each
key, and can be repeated after an interruption. It needs the archive of `quorate backup follow`, and with tokens, --read
and --write on the bucket.

Examples:
  quorate backup undo s3://backups/shop --bucket orders --from 2027-01-31T14:02:00Z --to 2027-01-31T14:09:00Z --dry-run";

const CONCURRENT_KEYS: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time before `--from` whose writes may be unknown. Undo discards those of the keys that it reverts.
const MAX_UNKNOWN: Duration = Duration::from_secs(10);
/// A follower whose newest point is older than this is not waited for.
const MAX_POINT_AGE: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(super) struct UndoArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The bucket.
    #[arg(long)]
    bucket: String,
    /// A time a few seconds before the mistake, such as 2027-01-31T14:02:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Wall,
    /// A time a few seconds after the mistake, or `now`.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Wall,
    /// Revert only the keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Print what would be reverted, and write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Use only this chain of `quorate backup list`.
    #[arg(long)]
    chain: Option<String>,
    /// Accept a restore point from over ten seconds before --from, or over a minute after --to.
    #[arg(long)]
    accept_gap: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The result for one key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Restored,
    Deleted,
    Conflict,
    AlreadyReverted,
    ChangedSince,
    ChangedBefore,
    Failed,
}

impl Action {
    const fn label(self, is_dry_run: bool) -> &'static str {
        match self {
            Self::Restored if is_dry_run => "to restore",
            Self::Deleted if is_dry_run => "to delete",
            Self::Restored => "restored",
            Self::Deleted => "deleted",
            Self::Conflict => "reverted beside a new sibling",
            Self::AlreadyReverted => "already reverted",
            Self::ChangedSince => "skipped (changed after --to)",
            Self::ChangedBefore => "skipped (changed before --from)",
            Self::Failed => "failed",
        }
    }
}

pub(super) async fn undo(args: UndoArgs) -> Result<(), Failure> {
    if args.from > args.to {
        return Err(Failure::new(Exit::Usage, "--from is after --to", "swap the two times"));
    }
    let env = Env::real();
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection, |_| {})?;
    let repository = args.repository.open().await?;
    let catalog = wait_for_point(&repository, &bucket, &args, &env).await?;
    let earlier = catalog.point_before(&bucket, Moment::At(args.from))?;
    let later = catalog.point_covering(&earlier, args.to)?;
    if !args.accept_gap {
        if earlier.covers + MAX_UNKNOWN < args.from && !earlier.lasts_until(&repository, args.from).await? {
            return Err(ArchiveError::Gap { time: args.from, nearest: earlier.covers }.into());
        }
        later.check_near(args.to)?;
    }
    // A purge leaves no time with its keys, so it must be clearly inside the period.
    if let Some((from, to)) = catalog.interruption_before(later.chain).filter(|(_, to)| args.to < *to) {
        let from = catalog.point_before(&bucket, Moment::At(from))?.covers;
        return Err(ArchiveError::Interrupted { from, to }.into());
    }
    note(&format!("the earlier point has {}\nthe later point has {}", describe(&earlier), describe(&later)));
    let (original, prefix) = original_at(&repository, &earlier, &args.prefix).await?;
    let (_, prefix) = original_at(&repository, &later, &prefix).await?;
    let target = Target { client: &client, original, bucket };
    let limits = check_target(&target).await?;

    let scratch = ScratchDir::new("quorate-archive")?;
    let storage = open_scratch_storage(&scratch.path().join("rows")).map_err(BackupError::Local)?;
    let replay = Replay { repository: &repository, storage: &*storage, prefix: &prefix, meter: &Meter::default() };
    let differences = until_signal(async {
        Ok(with_progress("download", replay.meter, replay.differences(&earlier, &later)).await?)
    })
    .await?;
    let progress = Progress::for_restore();
    let reverter = Reverter {
        args: &args,
        loader: loader(&target, args.repository.retry_for, &env, &progress),
        target: &target,
        limits,
    };
    let mut totals = BTreeMap::new();
    let reverted = Box::pin(reverter.revert_all(differences, &mut totals)).await;
    note(&summary(&args, &totals));
    reverted.map_err(|failure| Failure {
        text: format!("the undo is incomplete: {}", failure.text),
        next: format!("{}; then run the command again", failure.next),
        ..failure
    })?;
    if args.connection.output == Some(Format::Json) {
        let from = point_json(&earlier);
        let to = point_json(&later);
        let last_line = serde_json::json!({ "totals": totals, "dry_run": args.dry_run, "from": from, "to": to });
        print(format!("{last_line}\n").as_bytes())?;
    }
    match totals.get(&Action::Failed) {
        Some(count) => Err(Failure::new(
            Exit::Failed,
            format!("{count} keys cannot be reverted"),
            "correct the causes named above, then run the command again",
        )),
        None => Ok(()),
    }
}

/// Lists the archive, again and again while a follower may be about to store the point that covers `--to`.
async fn wait_for_point(
    repository: &Repository,
    bucket: &Bucket,
    args: &UndoArgs,
    env: &Env,
) -> Result<Catalog, BackupError> {
    let deadline = env.clock.now() + args.repository.retry_for;
    let mut notice = Some("waiting for the follower's next restore point");
    loop {
        let catalog = Catalog::of_bucket(repository, bucket, args.chain.as_deref()).await?;
        let earlier = catalog.point_before(bucket, Moment::At(args.from))?;
        // This fails if the time is ambiguous.
        catalog.point_before(bucket, Moment::At(args.to))?;
        match catalog.point_covering(&earlier, args.to) {
            Err(ArchiveError::TooLate { newest, .. })
                if env.clock.wall() < newest + MAX_POINT_AGE && env.clock.now() < deadline => {}
            _ => return Ok(catalog),
        }
        notice.take().into_iter().for_each(note);
        env.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Checks that the bucket is the one that was archived, and returns its limits.
async fn check_target(target: &Target<'_>) -> Result<Limits, Failure> {
    let Target { client, original, bucket } = target;
    let view = client.bucket(bucket, TIMEOUT).await.map_err(BackupError::Cluster)?;
    let options = ChangeOptions { complete: true, ..ChangeOptions::default().with_cursor(ChangeCursor::now()) };
    let page = client.changes(bucket.clone(), options).await.map_err(BackupError::Cluster)?;
    let cluster = page.coverage.ok_or(ArchiveError::OldNode)?.cluster;
    if cluster != original.cluster || view.kind() != Some(original.kind) {
        let text = format!(
            "the archive has {bucket} with mode={} in cluster {}, but this is mode={} in cluster {cluster}",
            original.mode, original.cluster, view.mode
        );
        return Err(Failure::new(Exit::Condition, text, "check --endpoint, or use `quorate backup restore --at`"));
    }
    if original.kind == BucketKind::LastWriteWins {
        warn("warning:", &format!("{bucket} has mode=lww, so undo can replace a value that a client writes meanwhile"));
    }
    Ok(Limits::of(&view))
}

fn summary(args: &UndoArgs, totals: &BTreeMap<Action, u64>) -> String {
    let counts: Vec<_> =
        totals.iter().map(|(action, count)| format!("{count} {}", action.label(args.dry_run))).collect();
    format!("{}: {}", args.bucket, if counts.is_empty() { "no key to revert".to_owned() } else { counts.join(", ") })
}

struct Reverter<'a> {
    args: &'a UndoArgs,
    target: &'a Target<'a>,
    loader: Loader<'a>,
    limits: Limits,
}

impl Reverter<'_> {
    async fn revert_all(
        &self,
        differences: impl Iterator<Item = Result<Difference, BackupError>>,
        totals: &mut BTreeMap<Action, u64>,
    ) -> Result<(), Failure> {
        let revert =
            async |difference: Difference| Ok((difference.later.key.clone(), Box::pin(self.revert(difference)).await?));
        // After a signal or an error, the keys in flight are finished, because one can take several writes.
        let mut signals = Signals::for_terminal()?;
        let failure = OnceCell::new();
        let stopped = signals.next().map(|signal| {
            failure.set(Failure::new(Exit::Failed, format!("stopped by {signal}"), "check the lines above"))
        });
        let remaining = stream::iter(differences.take_while(|_| failure.get().is_none())).take_until(Box::pin(stopped));
        let mut results = remaining.map_ok(revert).try_buffered(CONCURRENT_KEYS);
        let clock = &self.loader.env.clock;
        let mut shown = clock.now();
        while let Some(result) = results.next().await {
            let reported = result.map_err(Failure::from).and_then(|(key, action)| {
                *totals.entry(action).or_default() += 1;
                print(self.line(&key, action).as_bytes())
            });
            let _first_counts = reported.or_else(|error| failure.set(error));
            if clock.now().since(shown) >= PROGRESS_INTERVAL {
                shown = clock.now();
                note(&summary(self.args, totals));
            }
        }
        drop(results);
        failure.into_inner().map_or(Ok(()), Err)
    }

    fn line(&self, key: &Key, action: Action) -> String {
        if self.args.connection.output != Some(Format::Json) {
            return format!(
                "{}: {}\n",
                action.label(self.args.dry_run),
                escape::field(&String::from_utf8_lossy(key.as_bytes()))
            );
        }
        let text = std::str::from_utf8(key.as_bytes()).ok();
        format!("{}\n", serde_json::json!({ "key": text, "key_b64": to_base64(key.as_bytes()), "action": action }))
    }

    async fn revert(
        &self,
        Difference { mut earlier, mut later, written_again }: Difference,
    ) -> Result<Action, BackupError> {
        let Self { args, loader, target, limits } = self;
        let id = ObjectId::new(target.bucket.clone(), later.key.clone());
        let read = loader.insist(async || loader.client.get(id.clone(), loader.read.clone()).await).await?;
        let current = KeyState::from(Change::of_siblings(id.key.clone(), read.siblings.clone(), read.etag, true));
        let now = loader.env.clock.wall();
        earlier.remove_expired(now);
        later.remove_expired(now);
        if current.values == earlier.values && !current.is_omitted() {
            return Ok(Action::AlreadyReverted);
        }
        // Tombstone GC can change an ETag without a write.
        let is_same_write = current.values == later.values && current.written <= later.written && !current.is_omitted();
        if current.etag != later.etag && !is_same_write {
            // A killed undo leaves the same siblings as a client that has resolved the conflict afterwards.
            let is_part = |row: Row| !read.siblings.is_empty() && row.is_partly_in(&read.siblings);
            if !row_of(earlier, &target.original, limits, now).is_ok_and(is_part) {
                return Ok(Action::ChangedSince);
            }
            let reason = "it has only some of its earlier siblings or entries; if an undo was killed, restore all of them with \
                `restore --at --prefix --overwrite`";
            loader.progress.reject_key(0, &id.key, &reason);
            return Ok(Action::Failed);
        }
        // The two points can lie a little outside the period, and an absent key does not show that it was deleted again.
        if later.written.max(written_again.filter(|_| current.values.is_empty())) > Some(args.to) {
            return Ok(Action::ChangedSince);
        }
        if later.written > earlier.written && later.written < Some(args.from) {
            return Ok(Action::ChangedBefore);
        }
        let action = if earlier.values.is_empty() { Action::Deleted } else { Action::Restored };
        let reason = match row_of(earlier, &target.original, limits, now) {
            Ok(_) if args.dry_run => return Ok(action),
            Ok(row) => match loader.replace(row, &read).await {
                Ok(has_conflict) => return Ok(if has_conflict { Action::Conflict } else { action }),
                Err(error)
                    if error.code == ErrorCode::PreconditionFailed
                        || error.reason() == Some(ErrorReason::ContextOutdated) =>
                {
                    return Ok(Action::ChangedSince);
                }
                Err(error) if loader.can_skip_key(&error) => error.detail,
                Err(error) => return Err(error.into()),
            },
            Err(reason) => reason,
        };
        loader.progress.reject_key(0, &id.key, &reason);
        Ok(Action::Failed)
    }
}
