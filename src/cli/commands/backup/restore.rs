//! `quorate backup restore`: downloads a backup, and writes its keys into a running cluster as a client does.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::endpoints::remove_cut_off;
use super::fetch::{check_space, fetch_parts};
use super::load::load;
use super::original::Original;
use super::restore_args::RestoreArgs;
use super::restore_at::restore_at;
use super::restore_buckets::{FailedBuckets, restore_all};
use super::target::Target;
use super::warn_of_absent;
use crate::cli::backup::{BackupError, Contents, Manifest};
use crate::cli::commands::dev::ScratchDir;
use crate::cli::support::connect::admin_and_data_client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Exit, Failure, warn};
use crate::kv::admin::BucketView;
use crate::protocol::types::Bucket;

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

pub(super) async fn restore(mut args: RestoreArgs) -> Result<(), Failure> {
    remove_cut_off(&mut args.admin).await;
    let only = args.bucket.as_deref().map(parse_bucket);
    let into = args.into.as_deref().map(parse_bucket);
    let only = only.transpose()?;
    let into = into.transpose()?;
    let client = admin_and_data_client(&args.admin).await?;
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
    let unknown = if only.is_none() { manifest.check_default_majority(&args.without).err() } else { None };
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
    targets.retain(|target| !failed.contains(&target.bucket));
    // A cache needs its backing bucket.
    targets.sort_by_key(Target::is_cache);
    let load = async |target: &Target<'_>, view: &BucketView| load(&args, &manifest, &contents, target, view).await;
    Box::pin(restore_all(&args, &targets, failed, None, load)).await?;
    warn_of_absent(&manifest);

    // With --accept-data-loss, no bucket is lacking.
    match lacking.into_iter().map(|(_, cause)| cause).next().or(unknown) {
        Some(cause) if !args.accept_data_loss => Err(cause.into()),
        _ => Ok(()),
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
