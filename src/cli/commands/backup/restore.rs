//! `quorate backup restore`: downloads a backup, and writes its keys into a running cluster as a client does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use super::endpoints::remove_cut_off;
use super::fetch::{check_space, fetch_parts};
use super::load::load;
use super::original::Original;
use super::points::{parse_moment, point_json};
use super::restore_at::restore_at;
use super::target::Target;
use super::{RepositoryArgs, warn_of_absent};
use crate::cli::backup::archive::{Moment, Point};
use crate::cli::backup::{BackupError, Contents, Manifest};
use crate::cli::commands::bucket::parse_bucket;
use crate::cli::commands::dev::ScratchDir;
use crate::cli::commands::import::Totals;
use crate::cli::support::args::{AdminArgs, Format};
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::{Exit, Failure, json, note, print, warn};
use crate::client::Client;
use crate::kv::ErrorCode;
use crate::kv::admin::BucketView;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Bucket;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const HELP: &str = "\
Creates each bucket with its settings, unless it is configured, and writes the keys with their siblings, metadata and
expiry times. The cluster may have any size. A bucket that has keys needs --skip-existing or --overwrite; keys that the
backup lacks always stay. Continue an interrupted restore with --skip-existing. TMPDIR needs room for the whole backup,
or with --bucket for one member's part and all copies of that bucket.
Each bucket also gets the indexes that it had. --at needs the archive of `quorate backup follow`.
With tokens, it needs --admin, and --read, --write and --manage on the buckets.

Examples:
  quorate backup restore s3://backups/shop --name monday --bucket carts
  quorate backup restore s3://backups/shop --name monday --bucket carts --into old-carts --prefix eu/
  quorate backup restore s3://backups/shop --name monday                 all buckets
  quorate backup restore s3://backups/shop --at 2027-01-31T14:02:00Z --bucket carts --into old-carts";

#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) repository: RepositoryArgs,
    /// The backup.
    #[arg(long, required_unless_present = "at")]
    name: Option<String>,
    /// Restore from the archive instead, as the bucket was at this time, such as 2027-01-31T14:02:00Z, or `latest`.
    #[arg(long, value_name = "TIME", requires = "bucket", conflicts_with_all = ["name", "without"], value_parser = parse_moment)]
    at: Option<Moment>,
    /// With --at, use only this chain of `quorate backup list`.
    #[arg(long, conflicts_with = "name")]
    pub(super) chain: Option<String>,
    /// With --at, accept a restore point that is over a minute older than the time.
    #[arg(long, conflicts_with = "name")]
    pub(super) accept_gap: bool,
    /// The bucket to restore. Default: all.
    #[arg(long)]
    bucket: Option<String>,
    /// Write to this bucket instead.
    #[arg(long, value_name = "BUCKET", requires = "bucket")]
    into: Option<String>,
    /// Restore only the keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    /// Leave the keys that have a value, and restore the others.
    #[arg(long, conflicts_with = "overwrite")]
    pub(super) skip_existing: bool,
    /// Replace the values of keys that the backup also has.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Do not create the backup's indexes.
    #[arg(long)]
    no_indexes: bool,
    /// Do not use this member's part, because it is damaged; may be repeated.
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub(super) without: Vec<String>,
    /// Also restore the buckets of which the remaining parts have no majority. Acknowledged writes may be missing,
    /// deleted keys may return, and transactions may be partial.
    #[arg(long, requires = "without")]
    accept_data_loss: bool,
    /// Batches of up to 100 keys in flight.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(super) concurrency: u8,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) async fn restore(mut args: RestoreArgs) -> Result<(), Failure> {
    remove_cut_off(&mut args.admin).await;
    let only = args.bucket.as_deref().map(parse_bucket);
    let into = args.into.as_deref().map(parse_bucket);
    let only = only.transpose()?;
    let into = into.transpose()?;
    let client = admin_client(&args.admin)?;
    let repository = args.repository.open().await?;
    if let (Some(moment), Some(source)) = (args.at, &only) {
        return Box::pin(restore_at(&client, &repository, &args, moment, source, into.as_ref().unwrap_or(source)))
            .await;
    }
    let name = args.name.as_deref().unwrap_or_default();
    let manifest = repository.backup(name).await?;
    let parts = manifest.parts_without(&args.without)?;
    let check_majority =
        |bucket: &Bucket| if args.accept_data_loss { Ok(()) } else { manifest.check_majority(bucket, &args.without) };
    only.iter().try_for_each(check_majority)?;
    let target_of = |source: &Bucket| Target {
        client: &client,
        original: Original::in_backup(&manifest, source),
        bucket: into.as_ref().unwrap_or(source).clone(),
    };
    let mut failed = FailedBuckets::new(&client, &args);

    // Only the download shows the buckets that have no settings, so check the others before it.
    let known = only.clone().map_or_else(|| configured(&manifest), |only| [only].into());
    for source in known.iter().filter(|source| check_majority(source).is_ok()) {
        failed.check(&target_of(source)).await?;
    }
    let scratch = ScratchDir::new("quorate-backup")?;
    let sizes = parts.iter().map(|part| part.bytes());
    check_space(scratch.path(), if only.is_some() { sizes.max().unwrap_or(0) } else { sizes.sum() })?;
    let parts: Vec<_> = (0_u32..).zip(parts).map(|(at, part)| (part, scratch.path().join(at.to_string()))).collect();
    let mut contents = Contents::new(&manifest.layout);
    fetch_parts(&repository, &manifest, &parts, BackupError::is_about_options, |part, path| {
        contents.add_part(&part.member, path, only.as_ref())
    })
    .await?;
    let contents = Arc::new(contents);

    // A bucket without settings is unknown here if all its records are in the skipped parts.
    let unknown = manifest.check_default_majority(&args.without).err().filter(|_| only.is_none());
    if let Some(cause) = &unknown {
        warn("warning:", &format!("whole buckets may be missing: {cause}"));
    }
    let mut sources = select(name, &configured(&manifest) | &contents.buckets, only)?;
    let lacking: Vec<_> =
        sources.iter().filter_map(|source| Some((source.clone(), check_majority(source).err()?))).collect();
    for (source, cause) in &lacking {
        warn("warning:", &format!("{source} is not restored: {cause}"));
        sources.remove(source);
    }
    for source in sources.iter().filter(|source| manifest.check_majority(source, &args.without).is_err()) {
        warn("warning:", &format!("{source} may lack acknowledged writes, and have keys that were deleted"));
    }
    for source in sources.difference(&known) {
        failed.check(&target_of(source)).await?;
    }
    let mut targets: Vec<_> = sources.iter().map(target_of).collect();
    targets.retain(|target| !failed.failures.contains_key(&target.bucket));
    // A cache needs its backing bucket.
    targets.sort_by_key(Target::is_cache);
    let load = async |target: &Target<'_>, view: &BucketView| load(&args, &manifest, &contents, target, view).await;
    Box::pin(restore_all(&args, &targets, failed, None, load)).await?;
    warn_of_absent(&manifest);
    let mut causes = lacking.into_iter().map(|(_, cause)| cause).chain(unknown.filter(|_| !args.accept_data_loss));
    causes.next().map_or(Ok(()), |cause| Err(cause.into()))
}

/// The buckets that a restore has given up on, in order to continue with the others.
pub(super) struct FailedBuckets<'a> {
    client: &'a Client,
    args: &'a RestoreArgs,
    failures: BTreeMap<Bucket, Failure>,
}

impl<'a> FailedBuckets<'a> {
    pub(super) const fn new(client: &'a Client, args: &'a RestoreArgs) -> Self {
        Self { client, args, failures: BTreeMap::new() }
    }

    /// Records a bucket that cannot be restored. Fails if the user must first choose what happens to its keys.
    pub(super) async fn check(&mut self, target: &Target<'_>) -> Result<(), Failure> {
        match Box::pin(target.needs_choice(self.args)).await {
            Ok(false) => Ok(()),
            Ok(true) => {
                let text = format!("bucket {} has keys, so nothing was restored", target.bucket);
                let next = "add --skip-existing to keep its values, which also continues an interrupted restore, or \
                    --overwrite to replace them, or restore --into another bucket";
                Err(Failure::new(Exit::Condition, text, next))
            }
            Err(failure) => {
                let text = format!("{} is not restored: {}", target.bucket, failure.text);
                self.record(&target.bucket, Failure { text, ..failure }).await
            }
        }
    }

    /// Prints and records a failure, or returns it if no other bucket could be restored.
    async fn record(&mut self, bucket: &Bucket, failure: Failure) -> Result<(), Failure> {
        if self.args.bucket.is_some() {
            return Err(failure);
        }
        let probe = Box::pin(self.client.buckets(PROBE_TIMEOUT)).await;
        if probe.is_err_and(|error| error.code == ErrorCode::Unreachable) {
            return Err(failure);
        }
        let _exit = failure.report();
        self.failures.insert(bucket.clone(), failure);
        Ok(())
    }
}

/// Returns the buckets that have settings or indexes.
fn configured(manifest: &Manifest) -> BTreeSet<Bucket> {
    let buckets = manifest.layout.spec().buckets.iter();
    let with_settings = buckets.filter(|(_, settings)| settings.is_configured()).map(|(bucket, _)| bucket);
    with_settings.chain(manifest.layout.indexes().iter().map(|index| &index.bucket)).cloned().collect()
}

fn select(backup: &str, all: BTreeSet<Bucket>, only: Option<Bucket>) -> Result<BTreeSet<Bucket>, Failure> {
    match only {
        None => Ok(all),
        Some(only) if all.contains(&only) => Ok([only].into()),
        Some(only) => {
            let names: Vec<_> = all.iter().map(Bucket::as_str).collect();
            let text = format!("backup {backup} has no bucket {only}; it has [{}]", names.join(", "));
            Err(Failure::new(Exit::NotFound, text, "choose one of those, or an earlier backup"))
        }
    }
}

/// Creates each bucket, has `load` write its keys, and reports the totals. `point` is set for an archive.
pub(super) async fn restore_all(
    args: &RestoreArgs,
    targets: &[Target<'_>],
    mut failed: FailedBuckets<'_>,
    point: Option<&Point<'_>>,
    mut load: impl AsyncFnMut(&Target<'_>, &BucketView) -> Result<Totals, Failure>,
) -> Result<(), Failure> {
    let mut reports = Vec::new();
    let mut rejected = 0;
    let again = if args.overwrite { "run the command again" } else { "run the command again with --skip-existing" };
    for target in targets {
        let incomplete = |failure: Failure| Failure {
            text: format!("the restore of {} is incomplete: {}", target.bucket, failure.text),
            next: format!("{}; then {again}", failure.next),
            ..failure
        };
        Box::pin(target.warn_of_lower_fencing_tokens()).await;
        // Such a bucket has no conditional write, and a response does not show what the write replaced.
        if args.skip_existing && target.original.kind == BucketKind::LastWriteWins {
            let text = format!(
                "{} has mode=lww, so --skip-existing can replace a value that a client writes during the restore; stop \
             its writers, or restore --into another bucket",
                target.bucket
            );
            warn("warning:", &text);
        }
        let prepared = target.prepare().await;
        let indexed =
            if prepared.is_ok() && !args.no_indexes { Box::pin(target.create_indexes()).await } else { Ok(()) };
        let loaded = match prepared {
            Ok(view) => Box::pin(load(target, &view)).await,
            Err(failure) => Err(failure),
        };
        let totals = match loaded {
            Ok(totals) => totals,
            Err(failure) => {
                failed.record(&target.bucket, incomplete(failure)).await?;
                continue;
            }
        };
        note(&format!("{}: {totals}", target.bucket));
        rejected += totals.rejected;
        let mut report = serde_json::json!({
            "bucket": target.bucket.as_str(),
            "restored": totals.imported,
            "skipped": totals.skipped,
            "conflicts": totals.conflicts,
            "rejected": totals.rejected,
        });
        if let Some(point) = point {
            report["expired"] = totals.expired.into();
            report["point"] = point_json(point);
        }
        reports.push(report);
        if let Err(failure) = indexed {
            failed.record(&target.bucket, failure).await?;
        }
    }
    let names: Vec<_> = failed.failures.keys().map(Bucket::as_str).collect();
    if args.admin.connection.output == Some(Format::Json) {
        print(&json(&serde_json::json!({ "buckets": reports, "failed": names }))?)?;
    }
    if let Some(first) = failed.failures.values().next() {
        let text = format!("the restore failed for the buckets [{}]", names.join(", "));
        return Err(Failure::new(first.exit, text, format!("correct the causes named above, then {again}")));
    }
    if rejected > 0 {
        let next = format!(
            "correct the causes named above, such as a limit that `quorate bucket set` can raise, then {again}"
        );
        return Err(Failure::new(Exit::Failed, format!("{rejected} keys were rejected"), next));
    }
    Ok(())
}
