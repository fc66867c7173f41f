//! `bucket`: list, show, set, purge, delete.
//!
//! `set` is a read-modify-write guarded by the bucket's ETag, so it cannot undo a concurrent change. Settings that
//! inherit the cluster default keep inheriting it.
//!
//! A node waits at most 30 seconds for a layout change in progress. For a longer `--wait`, the CLI retries when that is
//! safe: a rejected request changed nothing, and `set` can re-read the bucket. A purge or delete with an unknown
//! outcome is never retried, because a second one could remove data written in between.

mod args;

use std::convert::Infallible;
use std::time::Duration;

use comfy_table::Cell;
use serde_json::{Map, Value, json};

use crate::cli::config;
use crate::cli::support::args::Format;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::BUCKET_NAME_ADVICE;
use crate::cli::support::output::{Exit, Failure, OutputStyle, confirm, json, note, print, size, table};
use crate::client::Client;
use crate::kv::admin::plans::quoted;
use crate::kv::admin::{BucketDetails, BucketView, Buckets, CacheView, Precondition, READ_ONLY_FIELDS};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Env;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Mono, parse};
pub(super) use args::{BUCKET, BucketArgs};
use args::{BucketCommand, ListArgs, PurgeOrDeleteArgs, SetArgs, ShowArgs};

/// Delay between retries and between progress polls. Also the minimum timeout of a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const CLUSTER_DEFAULT: &str = "the cluster's default";

/// Minimum timeout of `bucket list`, for which every member scans its index.
const MIN_LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Setting names accepted by `bucket set`.
const SETTINGS: [&str; 20] = [
    "n",
    "regions.REGION",
    "mode",
    "role",
    "r",
    "w",
    "blind_writes",
    "sloppy",
    "changes",
    "ttl",
    "max_value",
    "max_siblings",
    "max_object",
    "origin",
    "backing",
    "stale_while_revalidate",
    "stale_if_error",
    "negative_ttl",
    "ttl_jitter",
    "origin_timeout",
];

pub(super) async fn bucket(args: BucketArgs) -> Result<(), Failure> {
    match args.command {
        BucketCommand::List(args) => list(args).await,
        BucketCommand::Show(args) => show(args).await,
        BucketCommand::Set(args) => set(args).await,
        BucketCommand::Purge(args) => purge_or_delete(args, true).await,
        BucketCommand::Delete(args) => purge_or_delete(args, false).await,
    }
}

pub(super) fn parse_bucket(name: &str) -> Result<Bucket, Failure> {
    Bucket::new(name).map_err(|error| Failure::new(Exit::Usage, error.to_string(), BUCKET_NAME_ADVICE))
}

fn change_failure(error: &Error) -> Failure {
    let failure = Failure::from_write_error(error);
    let next = match error.code {
        ErrorCode::NotKnown => {
            "`quorate bucket list` shows the buckets; `quorate bucket purge` also works on unconfigured \
         ones"
        }
        ErrorCode::LayoutRefused | ErrorCode::LayoutConflict => {
            "check `quorate status` for a layout change in progress, then retry, with a longer --wait if needed"
        }
        ErrorCode::Undecided => "check `quorate bucket show BUCKET`, and retry if the change was not applied",
        ErrorCode::BadParameter => "`quorate bucket set --help` lists the valid settings",
        _ => return failure,
    };
    Failure { next: next.into(), ..failure }
}

async fn list(args: ListArgs) -> Result<(), Failure> {
    let client = client(&args.reach, |_| {})?;
    let listed = match client.all_buckets(args.reach.timeout.max(MIN_LIST_TIMEOUT)).await {
        Err(error) if error.code == ErrorCode::BadParameter => {
            note("note: this node runs an older release, which lists only configured buckets");
            client.buckets(args.reach.timeout).await.map(Into::into)
        }
        listed => listed,
    };
    let listed = listed.map_err(|error| Failure::from_read_error(&error))?;
    if !listed.incomplete.is_empty() {
        note(&format!("note: unconfigured buckets stored only on {} may be missing", listed.incomplete.join(", ")));
    }
    match args.reach.output {
        Some(Format::Json) => print(&json(&listed)?),
        other => {
            let buckets = Buckets { buckets: listed.buckets };
            print(render_bucket_table(&buckets, other == Some(Format::Wide), OutputStyle::stdout()).as_bytes())
        }
    }
}

async fn show(args: ShowArgs) -> Result<(), Failure> {
    let (bucket, client) = (parse_bucket(&args.bucket)?, client(&args.reach, |_| {})?);
    let details =
        client.bucket_details(&bucket, args.reach.timeout).await.map_err(|error| Failure::from_read_error(&error))?;
    if !details.view.configured {
        note(&format!("{bucket} is not configured: it has the cluster's defaults"));
    }
    print_bucket(&details, args.reach.output)
}

async fn set(args: SetArgs) -> Result<(), Failure> {
    let (bucket, client) = (parse_bucket(&args.bucket)?, client(&args.reach, |_| {})?);
    let before =
        client.bucket_details(&bucket, args.reach.timeout).await.map_err(|error| Failure::from_read_error(&error))?;
    let done = if before.view.configured { "changed" } else { "created" };
    let after = with_progress(&client, &bucket, set_until_done(&client, &bucket, &args, before)).await?;
    report_change(&after.view, done);
    print_bucket(&after, args.reach.output)
}

/// Applies the settings, retrying until `--wait` expires. `seen` is the bucket configuration last read.
async fn set_until_done(
    client: &Client,
    bucket: &Bucket,
    args: &SetArgs,
    mut seen: BucketDetails,
) -> Result<BucketDetails, Failure> {
    let clock = Env::real().clock;
    let until = clock.now() + args.wait;
    let mut weakest = Outcome::Applied;
    loop {
        let guard = Precondition { matches: seen.view.etag.clone(), absent: seen.view.etag.is_none() };
        let document = apply_settings(&seen, &args.settings)?;
        let set = retry_while_layout_busy(until, async |left| client.put_bucket(bucket, &document, &guard, left).await);
        let error = match set.await {
            Ok(after) => return Ok(after),
            Err(error) => error,
        };
        if error.outcome != Outcome::Unknown || until.since(clock.now()) < 2 * RETRY_INTERVAL {
            // An earlier attempt may still take effect.
            return Err(change_failure(&Error { outcome: weakest.max(error.outcome), ..error }));
        }
        weakest = Outcome::Unknown;
        clock.sleep(RETRY_INTERVAL).await;
        // Re-read the bucket, because the failed attempt may have been applied.
        seen = client.bucket_details(bucket, args.reach.timeout).await.map_err(|_| change_failure(&error))?;
    }
}

/// Retries a request until the deadline for as long as another layout change causes it to be rejected.
async fn retry_while_layout_busy<T>(
    until: Mono,
    operation: impl AsyncFn(Duration) -> Result<T, Error>,
) -> Result<T, Error> {
    let clock = Env::real().clock;
    loop {
        let error = match operation(until.since(clock.now())).await {
            Ok(view) => return Ok(view),
            Err(error) => error,
        };
        let waits = matches!(error.code, ErrorCode::LayoutRefused | ErrorCode::LayoutConflict);
        if !waits || error.outcome != Outcome::NotApplied || until.since(clock.now()) < 2 * RETRY_INTERVAL {
            return Err(error);
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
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
    let (clock, mut reported) = (Env::real().clock, Vec::new());
    loop {
        clock.sleep(RETRY_INTERVAL).await;
        if let Ok(BucketView { layout, waits_for, .. }) = client.bucket(bucket, RETRY_INTERVAL).await
            && !waits_for.is_empty()
            && waits_for != reported
        {
            note(&format!("waiting for {}: layout {layout} is not complete", waits_for.join(", ")));
            reported = waits_for;
        }
    }
}

async fn purge_or_delete(args: PurgeOrDeleteArgs, purge: bool) -> Result<(), Failure> {
    let (bucket, client) = (parse_bucket(&args.bucket)?, client(&args.reach, |_| {})?);
    let what = if purge { "all data in" } else { "the settings and all data of" };
    confirm(&format!("{what} bucket {bucket} will be permanently deleted on every node. Continue?"), args.yes)?;
    let ended = retry_while_layout_busy(Env::real().clock.now() + args.wait, async |left| match purge {
        true => client.purge_bucket(&bucket, left).await,
        false => client.delete_bucket(&bucket, &Precondition::default(), left).await,
    });
    let after = with_progress(&client, &bucket, ended).await.map_err(|error| change_failure(&error))?;
    report_change(&after, if purge { "emptied" } else { "deleted" });
    match args.reach.output {
        Some(Format::Json) => print(&json(&after)?),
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

fn print_bucket(details: &BucketDetails, format: Option<Format>) -> Result<(), Failure> {
    match (format, &details.cache) {
        (Some(Format::Json), _) => print(&json(details)?),
        (_, Some(cache)) => print(render_cache(&details.view, cache).as_bytes()),
        (_, None) => print(render_bucket(&details.view, details.changes).as_bytes()),
    }
}

/// Builds the request body by applying `NAME=VALUE` settings to the bucket's current configuration.
fn apply_settings(before: &BucketDetails, settings: &[String]) -> Result<Value, Failure> {
    let usage = |text: String| Failure::new(Exit::Usage, text, "`quorate bucket set --help` lists the valid settings");
    let mut document = match serde_json::to_value(before) {
        Ok(Value::Object(members)) => members,
        _ => Map::new(),
    };
    document.retain(|name, _| {
        let is_read_only = READ_ONLY_FIELDS.contains(&name.as_str()) || name == "max_clock_drift";
        !is_read_only && !before.view.defaults.iter().any(|unset| unset == name)
    });
    if !before.view.configured {
        // An unconfigured bucket inherits everything, including n and mode.
        document.clear();
    }
    for setting in settings {
        let (name, text) = setting
            .split_once('=')
            .ok_or_else(|| usage(format!("expected NAME=VALUE, such as n=5, got {setting:?}")))?;
        let name = SETTINGS
            .into_iter()
            .find(|candidate| !candidate.contains('.') && parse::same_word(candidate, name))
            .unwrap_or(name);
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
        let value = match name {
            _ if !SETTINGS.contains(&name) => {
                return Err(usage(format!("unknown bucket setting {name:?}; valid settings: {}", SETTINGS.join(", "))));
            }
            // An omitted `changes` is kept, not reset.
            "changes" if text == "default" => false.into(),
            _ if text == "default" => {
                document.remove(name);
                continue;
            }
            "ttl_jitter" => whole(text.trim_end_matches('%'))?.into(),
            "n" | "max_siblings" => whole(text)?.into(),
            "max_value" | "max_object" => match text.parse::<u64>() {
                Ok(bytes) => bytes.into(),
                Err(_) => config::size(text).map_err(|error| usage(format!("{name} {error}")))?.into(),
            },
            "sloppy" | "changes" => parse::boolean(text).map_err(|error| usage(format!("{name} {error}")))?.into(),
            _ => text.into(),
        };
        document.insert(name.to_owned(), value);
    }
    Ok(Value::Object(document))
}

fn regions(view: &BucketView) -> String {
    let each: Vec<String> = view.regions.iter().map(|(region, n)| format!("{region}={n}")).collect();
    if each.is_empty() { "-".to_owned() } else { each.join(" ") }
}

fn render_bucket_table(buckets: &Buckets, wide: bool, paint: OutputStyle) -> String {
    if buckets.buckets.is_empty() {
        return "No buckets found.\n".to_owned();
    }
    let rows = buckets.buckets.iter().map(|view| {
        let mut row = vec![
            Cell::new(&view.bucket),
            Cell::new(view.n),
            Cell::new(if view.kind().is_some_and(BucketKind::is_cache) { &view.role } else { &view.mode }),
            Cell::new(&view.r),
            Cell::new(&view.w),
            Cell::new(&view.blind_writes),
        ];
        if wide {
            row.extend([
                Cell::new(regions(view)),
                Cell::new(view.ttl.as_deref().unwrap_or("never")),
                Cell::new(size(view.max_value)),
                Cell::new(view.max_siblings),
                Cell::new(size(view.max_object)),
                Cell::new(view.generation),
            ]);
        }
        row
    });
    let mut header = vec!["BUCKET", "N", "MODE", "R", "W", "BLIND WRITES"];
    if wide {
        header.extend(["REGIONS", "TTL", "MAX VALUE", "MAX SIBLINGS", "MAX OBJECT", "GENERATION"]);
    }
    table(&header, rows.collect(), paint)
}

/// Formats a size in the largest unit that divides it exactly, so that `bucket set` can parse it.
fn format_exact_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB"), (0, "B")];
    let whole = units.iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    whole.map_or_else(|| "0B".into(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

fn render_bucket(view: &BucketView, changes: bool) -> String {
    let mut lines = vec![
        ("n", view.n.to_string()),
        ("regions", regions(view)),
        ("mode", view.mode.clone()),
        ("r", view.r.clone()),
        ("w", view.w.clone()),
        ("blind_writes", view.blind_writes.clone()),
        ("sloppy", view.sloppy.to_string()),
        ("ttl", view.ttl.clone().unwrap_or_else(|| "never".to_owned())),
        ("max_value", format_exact_size(view.max_value)),
        ("max_siblings", view.max_siblings.to_string()),
        ("max_object", format_exact_size(view.max_object)),
        ("generation", view.generation.to_string()),
    ];
    lines.extend(changes.then(|| ("changes", true.to_string())));
    render_settings(view, CLUSTER_DEFAULT, &lines)
}

fn render_cache(view: &BucketView, cache: &CacheView) -> String {
    let mut lines = vec![("role", view.role.clone())];
    lines.extend(cache.origin.clone().map(|origin| ("origin", origin)));
    if let Some(backing) = &cache.backing {
        lines.extend([("backing", backing.clone()), ("r", view.r.clone()), ("w", view.w.clone())]);
    }
    lines.extend([
        ("n", view.n.to_string()),
        ("regions", regions(view)),
        ("ttl", view.ttl.clone().unwrap_or_default()),
        ("ttl_jitter", format!("{}%", cache.ttl_jitter)),
        ("negative_ttl", cache.negative_ttl.clone()),
        ("stale_while_revalidate", cache.stale_while_revalidate.clone()),
        ("stale_if_error", cache.stale_if_error.clone()),
        ("origin_timeout", cache.origin_timeout.clone()),
        ("max_value", format_exact_size(view.max_value)),
        ("generation", view.generation.to_string()),
    ]);
    render_settings(view, if cache.backing.is_some() { "from the backing bucket" } else { CLUSTER_DEFAULT }, &lines)
}

/// Aligns settings in two columns, and marks the unset ones with `inherited`.
fn render_settings(view: &BucketView, inherited: &str, lines: &[(&str, String)]) -> String {
    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let line = |(name, value): &(&str, String)| {
        let default =
            if view.defaults.iter().any(|unset| unset == name) { format!("  ({inherited})") } else { String::new() };
        format!("{name:<width$}  {value}{default}\n")
    };
    let mut text: String = lines.iter().map(line).collect();
    if !view.waits_for.is_empty() {
        text += &format!("layout {} waits for {}\n", view.layout, view.waits_for.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> BucketView {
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

    fn document(before: &BucketView, settings: &[&str]) -> Result<Value, String> {
        let settings: Vec<String> = settings.iter().map(|text| (*text).to_owned()).collect();
        apply_settings(
            &BucketDetails { view: before.clone(), cache: None, max_clock_drift: None, changes: false },
            &settings,
        )
        .map_err(|failure| {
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

    #[test]
    fn renders_bucket_table_and_details() {
        let plain = OutputStyle::plain();
        let buckets = Buckets { buckets: vec![view()] };
        let lines = ["BUCKET  N  MODE      R       W    BLIND WRITES", "orders  3  siblings  quorum  all  reject"];
        assert_eq!(render_bucket_table(&buckets, false, plain), lines.join("\n") + "\n");
        assert!(render_bucket_table(&buckets, true, plain).lines().next().unwrap().ends_with("GENERATION"));
        assert!(render_bucket_table(&Buckets::default(), false, plain).starts_with("No buckets"));
        let text = render_bucket(&BucketView { waits_for: vec!["n3".into()], ..view() }, false);
        assert!(text.contains("r             quorum  (the cluster's default)\nw             all\n"), "{text}");
        assert!(text.contains("max_value     1KiB  (the"), "{text}");
        assert!(text.ends_with("layout 7 waits for n3\n"));
        for bytes in [0, 1, 1000, 1024, 64 << 10, 1 << 20, 3 << 30] {
            assert_eq!(config::size(&format_exact_size(bytes)), Ok(usize::try_from(bytes).unwrap()));
        }
    }
}
