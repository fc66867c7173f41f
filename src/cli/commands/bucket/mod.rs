//! `bucket`: list, show, set, purge, delete, stranded.
//!
//! `set` is a read-modify-write guarded by the bucket's ETag, so it cannot undo a concurrent change. Settings that
//! inherit the cluster default keep inheriting it.
//!
//! A node waits at most 30 seconds for a layout change in progress. For a longer `--wait`, the CLI retries when that is
//! safe: a rejected request changed nothing, and `set` can re-read the bucket. A purge or delete with an unknown
//! outcome is never retried, because a second one could remove data written in between.

mod args;
mod render;
mod stranded;

use std::convert::Infallible;
use std::time::Duration;

use serde_json::{Value, json};

use super::index::BucketIndexes;
use crate::cli::config;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, Format, confirm, note, print, print_as, print_json, warn};
use crate::client::Client;
use crate::kv::admin::plans::quoted;
use crate::kv::admin::{BucketDetails, BucketView, Precondition, PurgeOptions, Setting, SettingForm};
use crate::kv::ensure::holds;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::platform::env::{Deadline, Env};
use crate::protocol::types::{Bucket, parse};
pub(super) use args::{BUCKET, BucketArgs};
use args::{BucketCommand, ListArgs, PurgeOrDeleteArgs, SetArgs, ShowArgs};
use render::{exclusion_note, render_bucket, render_bucket_table};

/// Delay between retries and between progress polls. Also the minimum timeout of a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a purge or delete waits for its layout change to complete.
const COMPLETION_WAIT: Duration = Duration::from_secs(2);

/// Minimum timeout of `bucket list`, for which every member scans its index.
const MIN_LIST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn bucket(args: BucketArgs) -> Result<(), Failure> {
    match args.command {
        BucketCommand::List(args) => list(args).await,
        BucketCommand::Show(args) => show(args).await,
        BucketCommand::Set(args) => set(args).await,
        BucketCommand::Purge(args) => purge_or_delete(args, true).await,
        BucketCommand::Delete(args) => purge_or_delete(args, false).await,
        BucketCommand::Stranded(args) => stranded::run(args).await,
    }
}

fn change_failure(error: &Error) -> Failure {
    let failure = Failure::from_write_error(error);
    let next = match error.code {
        _ if error.reason() == Some(ErrorReason::Protected) => "`quorate bucket set BUCKET protected=false` allows it",
        ErrorCode::NotKnown => {
            "`quorate bucket list` shows the buckets; `quorate bucket purge` also works on unconfigured \
         ones"
        }
        ErrorCode::LayoutRefused | ErrorCode::LayoutConflict => {
            "check `quorate status` for a layout change in progress, then retry, with a longer --wait if needed"
        }
        ErrorCode::QuorumUnavailable => "check `quorate status` for members that are down, then retry",
        ErrorCode::Undecided => "check `quorate bucket show BUCKET`, and retry if the change was not applied",
        ErrorCode::BadParameter => "`quorate bucket set --help` lists the valid settings",
        _ => return failure,
    };
    failure.with_next(next)
}

async fn list(args: ListArgs) -> Result<(), Failure> {
    let client = client(&args.connection)?;
    let timeout = args.connection.timeout.max(MIN_LIST_TIMEOUT);
    let listed = if args.allow_gaps {
        client.bucket_statistics_allowing_gaps(timeout).await
    } else {
        client.bucket_statistics(timeout).await
    };
    let listed = listed.map_err(Failure::from_read_error)?;

    if !listed.uncounted.is_empty() {
        note(&format!(
            "note: the sizes are too low, because {} did not count all keys yet",
            listed.uncounted.join(", ")
        ));
    }
    print_as(args.connection.output, &listed, |wide, paint| render_bucket_table(&listed, wide, paint))?;
    listed.check_complete().map_err(Failure::from_read_error)
}

async fn show(args: ShowArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?;
    let details = client.bucket_details(&bucket, args.connection.timeout).await.map_err(Failure::from_read_error)?;
    if !details.view.configured {
        note(&format!("{bucket} is not configured: it has the cluster's defaults"));
    }
    // The settings are worth showing even if this second request fails.
    let indexes = BucketIndexes::new(&client, &bucket, args.connection.timeout).definitions().await.unwrap_or_default();
    print_bucket(&details, &indexes.into_keys().collect::<Vec<_>>(), args.connection.output)
}

async fn set(args: SetArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?;
    let before = client.bucket_details(&bucket, args.connection.timeout).await.map_err(Failure::from_read_error)?;
    let done = if before.view.configured { "changed" } else { "created" };
    let after = with_progress(&client, &bucket, set_until_done(&client, &bucket, &args, before.clone())).await?;
    report_change(&after.view, done);
    exclusion_note(&before, &after).inspect(|text| note(text));
    if let Some(text) = after.placement.as_ref().and_then(|placement| placement.warning.as_ref()) {
        warn("warning:", text);
    }
    let has_other_counts = before.view.n != after.view.n || before.view.regions != after.view.regions;
    if has_other_counts && !after.view.waits_for.is_empty() {
        note(
            "joins and tombstone GC wait for that too; if one of those members is down, start it, remove it with \
             `quorate layout skip`, or set the previous replica counts again",
        );
    }
    print_bucket(&after, &[], args.connection.output)
}

/// Applies the settings, retrying until `--wait` expires. `seen` is the bucket configuration last read.
async fn set_until_done(
    client: &Client,
    bucket: &Bucket,
    args: &SetArgs,
    mut seen: BucketDetails,
) -> Result<BucketDetails, Failure> {
    let env = Env::real();
    let deadline = env.deadline_in(args.wait);
    let mut weakest = Outcome::Applied;
    loop {
        let guard = Precondition { matches: seen.view.etag.clone(), absent: seen.view.etag.is_none() };
        let document = apply_settings(&seen, &args.settings)?;
        let set =
            retry_while_layout_busy(deadline, async |left| client.put_bucket(bucket, &document, &guard, left).await);
        let error = match set.await {
            Ok(after) => return Ok(after),
            Err(error) => error,
        };

        // Another client may have made the same change.
        if error.code == ErrorCode::PreconditionFailed
            && let Ok(current) = client.bucket_details(bucket, args.connection.timeout).await
            && let Value::Object(wanted) = apply_settings(&current, &args.settings)?
            && current.view.configured
            && holds(&current.own_settings(), &wanted)
        {
            return Ok(current);
        }
        if error.outcome != Outcome::Unknown || deadline.left() < 2 * RETRY_INTERVAL {
            // An earlier attempt may still take effect.
            return Err(change_failure(&Error { outcome: weakest.max(error.outcome), ..error }));
        }

        weakest = Outcome::Unknown;
        env.clock.sleep(RETRY_INTERVAL).await;
        // Re-read the bucket, because the failed attempt may have been applied.
        seen = client.bucket_details(bucket, args.connection.timeout).await.map_err(|_| change_failure(&error))?;
    }
}

/// Retries a request until the deadline for as long as another layout change causes it to be rejected.
async fn retry_while_layout_busy<T>(
    deadline: Deadline<'_>,
    operation: impl AsyncFn(Duration) -> Result<T, Error>,
) -> Result<T, Error> {
    let delay_after = |error: &Error, _| {
        let is_busy = matches!(error.code, ErrorCode::LayoutRefused | ErrorCode::LayoutConflict);
        let may_retry = is_busy && error.outcome == Outcome::NotApplied && deadline.left() >= 2 * RETRY_INTERVAL;
        may_retry.then_some(RETRY_INTERVAL)
    };
    deadline.retry(|| operation(deadline.left()), delay_after).await
}

/// Awaits a bucket change while printing the nodes that it is waiting for.
async fn with_progress<T>(client: &Client, bucket: &Bucket, change: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        done = change => done,
        never = report_progress(client, bucket) => match never {},
    }
}

async fn report_progress(client: &Client, bucket: &Bucket) -> Infallible {
    let clock = Env::real().clock;
    let mut reported = Vec::new();
    loop {
        clock.sleep(RETRY_INTERVAL).await;
        if let Ok(BucketView { layout, waits_for, .. }) = client.bucket(bucket, RETRY_INTERVAL).await
            && !waits_for.is_empty()
            && waits_for != reported
        {
            note(&format!("waiting for {}, in layout {layout}", waits_for.join(", ")));
            reported = waits_for;
        }
    }
}

async fn purge_or_delete(args: PurgeOrDeleteArgs, purge: bool) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?;
    let what = if purge { "all data in" } else { "the settings and all data of" };
    confirm(&format!("{what} bucket {bucket} will be permanently deleted on every node. Continue?"), args.yes)?;

    let env = Env::real();
    let options = PurgeOptions::default().delete_settings(!purge).ignore_unreachable(args.ignore_unreachable);
    let ended = retry_while_layout_busy(env.deadline_in(args.wait), async |left| {
        client.purge_bucket_with(&bucket, options, &Precondition::default(), left).await
    });
    let mut after = with_progress(&client, &bucket, ended).await.map_err(|error| change_failure(&error))?;

    // Members that have the change are listed too, until it is complete.
    let deadline = env.deadline_in(COMPLETION_WAIT);
    while !after.waits_for.is_empty() && deadline.pause(COMPLETION_WAIT / 20).await {
        let Ok(current) = client.bucket(&bucket, RETRY_INTERVAL).await else { break };
        after.waits_for.retain(|member| current.waits_for.contains(member));
    }

    report_change(&after, if purge { "emptied" } else { "deleted" });
    if !after.waits_for.is_empty() {
        warn("warning:", "writes through a member that has missed this will become stranded keys");
    }
    match args.connection.output {
        Some(Format::Json) => print_json(&after),
        _ => Ok(()),
    }
}

/// Prints the result of a change and the nodes that have not applied it yet.
fn report_change(view: &BucketView, done: &str) {
    let bucket = &view.bucket;
    note(&format!("bucket {bucket} {done} in layout {}", view.layout));
    if !view.waits_for.is_empty() {
        let waits = view.waits_for.join(", ");
        note(&format!("waiting for {waits}; check progress with `quorate bucket show {}`", quoted(bucket)));
    }
}

fn print_bucket(details: &BucketDetails, indexes: &[String], format: Option<Format>) -> Result<(), Failure> {
    match format {
        Some(Format::Json) => print_json(details),
        _ => print(render_bucket(details, indexes)),
    }
}

/// Builds the request body by applying `NAME=VALUE` settings to the bucket's current configuration.
fn apply_settings(before: &BucketDetails, settings: &[String]) -> Result<Value, Failure> {
    let usage = |text: String| Failure::usage(text, "`quorate bucket set --help` lists the valid settings");
    let mut document = before.own_settings();
    for setting in settings {
        let (name, text) = setting
            .split_once('=')
            .ok_or_else(|| usage(format!("expected NAME=VALUE, such as n=5, got {setting:?}")))?;
        let setting = Setting::ALL.iter().find(|setting| parse::same_word(setting.name, name));
        let setting = setting.filter(|setting| setting.form != SettingForm::Regions);
        let name = setting.map_or(name, |setting| setting.name);
        let whole =
            |text: &str| text.parse::<u64>().map_err(|_| usage(format!("{name} must be a number, got {text:?}")));

        if let Some(region) = name.strip_prefix("regions.").filter(|region| !region.is_empty()) {
            let regions = document.entry("regions").or_insert_with(|| json!({}));
            let Some(regions) = regions.as_object_mut() else { continue };
            if text == "default" {
                regions.remove(region);
            } else {
                regions.insert(region.to_owned(), whole(text)?.into());
            }
            continue;
        }

        let unknown = || usage(format!("unknown bucket setting {name:?}; valid settings: {}", setting_names()));
        let setting = setting.ok_or_else(unknown)?;
        let value = match setting.form {
            _ if text == "default" => setting.off(),
            SettingForm::Percent => Some(whole(text.trim_end_matches('%'))?.into()),
            SettingForm::Count => Some(whole(text)?.into()),
            SettingForm::Size => Some(match text.parse::<u64>() {
                Ok(bytes) => bytes.into(),
                Err(_) => config::size(text).map_err(|error| usage(format!("{name} {error}")))?.into(),
            }),
            SettingForm::Switch => Some(parse::boolean(text).map_err(|error| usage(format!("{name} {error}")))?.into()),
            SettingForm::Text | SettingForm::Regions => Some(text.into()),
        };
        match value {
            Some(value) => document.insert(name.to_owned(), value),
            None => document.remove(name),
        };
    }
    Ok(Value::Object(document))
}

/// Lists the names that `bucket set` accepts.
fn setting_names() -> String {
    let mut names = Vec::new();
    for setting in Setting::ALL {
        match setting.name {
            "regions" => names.push("regions.REGION"),
            "mode" => names.extend(["mode", "group_by"]),
            "protected" => names.extend(["protected", "only_listed_regions"]),
            "group_by" | "only_listed_regions" => {}
            name => names.push(name),
        }
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::support::output::Exit;

    pub(super) fn view() -> BucketView {
        BucketView {
            bucket: "orders".into(),
            configured: true,
            n: 3,
            mode: "siblings".into(),
            role: "store".into(),
            r: "quorum".into(),
            w: "all".into(),
            blind_writes: "reject".into(),
            max_value: 1024,
            max_siblings: 64,
            max_object: 4096,
            defaults: vec!["r".into(), "max_siblings".into(), "max_value".into(), "max_object".into()],
            layout: 7,
            etag: Some("ab".into()),
            ..BucketView::default()
        }
    }

    pub(super) fn details(view: BucketView) -> BucketDetails {
        BucketDetails { view, ..BucketDetails::default() }
    }

    fn document(before: &BucketView, settings: &[&str]) -> Result<Value, String> {
        let settings: Vec<String> = settings.iter().map(|text| (*text).to_owned()).collect();
        apply_settings(&details(before.clone()), &settings).map_err(|failure| {
            assert_eq!(failure.exit, Exit::Usage);
            failure.text
        })
    }

    #[test]
    fn set_preserves_other_settings_and_inherited_defaults() {
        let kept = json!({"n":5,"regions":{},"mode":"siblings","role":"store","w":"all","blind_writes":"reject",
                          "sloppy":false,"ttl":null});
        assert_eq!(document(&view(), &["n=5"]), Ok(kept.clone()));
        let mut back = kept.clone();
        back.as_object_mut().unwrap().remove("w");
        back["regions"] = json!({"eu": 2});
        back["max_value"] = 65_536.into();
        assert_eq!(document(&view(), &["n=5", "w=default", "regions.eu=2", "max_value=64KiB"]), Ok(back));
        let fresh = BucketView { configured: false, ..view() };
        assert_eq!(document(&fresh, &["mode=lww", "sloppy=off"]), Ok(json!({"mode":"lww","sloppy":false})));
    }

    #[test]
    fn invalid_setting_error_states_expected_form() {
        let assert_error = |setting: &str, reason: &str| {
            let text = document(&view(), &[setting]).expect_err(reason);
            assert!(text.contains(reason), "{text:?} does not say {reason:?}");
        };
        assert_error("n", "expected NAME=VALUE");
        assert_error("m=5", "unknown bucket setting \"m\"; valid settings: n, regions.REGION, mode");
        assert_error("regions.=5", "unknown bucket setting");
        assert_error("n=five", "n must be a number, got \"five\"");
        assert_error("max_value=1M", "max_value must be a size such as 512B");
        assert_error("sloppy=maybe", "sloppy must be true or false");
    }
}
