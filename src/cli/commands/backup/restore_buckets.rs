//! Restores one bucket after another, from a backup or an archive, and continues past those that fail.

use std::collections::BTreeMap;
use std::time::Duration;

use super::points::point_json;
use super::restore_args::RestoreArgs;
use super::target::Target;
use crate::cli::backup::archive::Point;
use crate::cli::commands::import::Totals;
use crate::cli::retry::insist;
use crate::cli::support::output::{Exit, Failure, Format, note, print_json, warn};
use crate::client::Client;
use crate::kv::ErrorCode;
use crate::kv::admin::BucketView;
use crate::platform::env::Env;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Bucket;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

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
        let has_chosen = self.args.overwrite || self.args.skip_existing;
        match Box::pin(target.needs_choice(&self.args.prefix, has_chosen)).await {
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

    pub(super) fn contains(&self, bucket: &Bucket) -> bool {
        self.failures.contains_key(bucket)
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

async fn raise_fencing_tokens(client: &Client, args: &RestoreArgs) -> Result<(), Failure> {
    let raise = async || client.record_restore().await;
    insist(&Env::real(), args.repository.retry_for, raise, || {}).await.map_err(|error| {
        let failure = Failure::from_read_error(&error);
        let text = format!("cannot raise its fencing tokens above the earlier cluster's: {}", failure.text);
        Failure::new(failure.exit, text, "check `quorate status`")
    })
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
    let mut has_raised_tokens = false;
    for target in targets {
        let incomplete = |failure: Failure| Failure {
            text: format!("the restore of {} is incomplete: {}", target.bucket, failure.text),
            next: format!("{}; then {again}", failure.next),
            ..failure
        };
        // A lost cluster may have had locks in a bucket that is newer than its backup.
        let may_follow_locks = args.bucket.is_none() || target.original.kind == BucketKind::Linearizable;
        // This precedes the bucket's creation, so that no node can serve the bucket without knowing of it.
        if !has_raised_tokens && may_follow_locks && Box::pin(target.is_foreign()).await {
            if let Err(failure) = Box::pin(raise_fencing_tokens(target.client, args)).await {
                failed.record(&target.bucket, incomplete(failure)).await?;
                continue;
            }
            has_raised_tokens = true;
        }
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
        if totals.superseded > 0 {
            report["superseded"] = totals.superseded.into();
            let text = format!(
                "{} has order_by, so higher values and deletes stay; to get the earlier values, restore --into another bucket",
                target.bucket
            );
            warn("note:", &text);
        }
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
        print_json(&serde_json::json!({ "buckets": reports, "failed": names }))?;
    }
    if let Some(first) = failed.failures.values().next() {
        let text = format!("the restore failed for the buckets [{}]", names.join(", "));
        return Err(Failure::new(first.exit, text, format!("correct the causes named above, then {again}")));
    }
    if rejected > 0 {
        let next = format!(
            "correct the causes named above, such as a limit that `quorate bucket set` can raise, then {again}"
        );
        return Err(Failure::general(format!("{rejected} keys were rejected"), next));
    }
    Ok(())
}
