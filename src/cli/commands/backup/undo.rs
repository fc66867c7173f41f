//! `quorate backup undo`: reverts the changes of a period, or only its deletes.

mod advice;
mod plan;
mod revert;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use self::plan::Plan;
use self::revert::Reverter;
use super::load::loader;
use super::points::{original_at, parse_time, point_json};
use super::progress::with_progress;
use super::target::Target;
use super::{RepositoryArgs, until_signal};
use crate::cli::backup::archive::{ArchiveError, Catalog, Moment, Period, Point, Timeline, Undo};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::cli::commands::dev::ScratchDir;
use crate::cli::commands::import::{Limits, Progress};
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Exit, Failure, Format, confirm, note, print, warn};
use crate::client::Client;
use crate::kv::admin::BucketView;
use crate::kv::admin::plans::quoted;
use crate::kv::wire::date::rfc3339;
use crate::kv::{ChangeCursor, ChangeOptions, Kv};
use crate::node::open_scratch_storage;
use crate::platform::env::Env;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Wall};

pub(super) const HELP: &str = "\
With --only-deleted, brings back the keys that were deleted, purged or expired too early between --from and --to. It never
deletes or overwrites, so use it if clients kept writing.

Otherwise, gives each key that changed in the period its earlier value, or deletes it if it had none. That includes the
good writes of the period, but no touch. It first shows its plan, and replaces values only with --save and your consent.

A key that has changed again is skipped, unless that could split a transaction. Prints one line for each key, and can be
repeated with the times that it prints. It needs the archive of `quorate backup follow`, and with tokens, --read and
--write on the bucket.

Examples:
  quorate backup undo s3://backups/shop --bucket orders --only-deleted --from '10m ago' --to now
  quorate backup undo s3://backups/shop --bucket orders --from 2027-01-31T14:02:00Z --to 2027-01-31T14:09:00Z --dry-run";

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub(super) struct UndoArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The bucket.
    #[arg(long)]
    bucket: String,
    /// A time about ten seconds before the mistake, such as 2027-01-31T14:02:00Z or '10m ago'.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Wall,
    /// A time about ten seconds after the mistake, or `now`.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Wall,
    /// Only bring back the keys that have lost their value, each with its newest archived one.
    #[arg(long)]
    only_deleted: bool,
    /// Revert only the keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Print what would be reverted, and write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Save the values to overwrite or delete in this new file, for `quorate import`. Required if there are any.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Do not ask before overwriting or deleting. Required without a terminal.
    #[arg(long)]
    yes: bool,
    /// Use only this chain of `quorate backup list`.
    #[arg(long)]
    chain: Option<String>,
    /// Also revert the keys that may have changed just outside the period, when the archive has no point.
    #[arg(long)]
    accept_gap: bool,
    /// Revert each key by itself, even if that reverts only a part of a transaction.
    #[arg(long)]
    accept_partial_transactions: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn undo(args: UndoArgs) -> Result<(), Failure> {
    if args.from > args.to {
        return Err(Failure::usage("--from is after --to", "swap the two times"));
    }
    note(&format!("the period is {}", args.period()));
    Box::pin(run(&args)).await.map_err(|failure| advice::with_period(failure, &args))
}

impl UndoArgs {
    /// Returns the options that give the same period in a later run, which a relative time would not.
    fn period(&self) -> String {
        format!("--from {} --to {}", rfc3339(self.from), rfc3339(self.to))
    }
}

async fn run(args: &UndoArgs) -> Result<(), Failure> {
    let undo = Undo {
        period: Period { from: args.from, to: args.to },
        only_deleted: args.only_deleted,
        accepts_gaps: args.accept_gap,
        accepts_partial_transactions: args.accept_partial_transactions,
    };
    let env = Env::real();
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?;

    let repository = args.repository.open().await?;
    let catalog = own_chains(&repository, &client, &bucket, args).await?;
    let start = first_point(&catalog, &bucket, args)?;
    if let Err(ambiguous @ ArchiveError::RepeatedTime(_)) = catalog.point_before(&bucket, Moment::At(args.to)) {
        return Err(ambiguous.into());
    }
    let (original, prefix) = original_at(&repository, &start, &args.prefix).await?;
    let target = Target { client: &client, original, bucket };
    let view = check_target(&target).await?;
    let progress = Progress::for_restore();
    let loader = loader(&target, args.repository.retry_for, &env, &progress);

    let scratch = ScratchDir::new("quorate-archive")?;
    let storage = open_scratch_storage(&scratch.path().join("rows")).map_err(BackupError::Local)?;
    let meter = Meter::default();
    let mut timeline = Timeline::new(&repository, &*storage, prefix.as_bytes(), &meter);
    let read_page = async |options: ChangeOptions| {
        loader.insist(async || client.changes(target.bucket.clone(), options.clone()).await).await
    };
    let read = async {
        timeline.read_archive(&catalog, start, args.to).await?;
        timeline.read_feed(read_page, view.generation, &*env.clock).await
    };
    until_signal(async { Ok(with_progress("download", &meter, Box::pin(read)).await?) }).await?;
    if let Some(damage) = &timeline.damage {
        warn("note:", &format!("{damage}; the changes from there on were read from the cluster"));
    }

    if args.from < start.ends {
        // The first point has every key that a later purge has taken, but none that was deleted before it.
        if undo.purges(&timeline).is_empty() {
            return Err(advice::too_early(start.ends, args));
        }
        warn("note:", &format!("the archive has no key that was deleted before {}", rfc3339(start.ends)));
    }

    undo.check(&timeline).map_err(|refusal| advice::refused(refusal, args))?;
    let mut plan = Plan::make(&undo, &timeline, &env)?;
    show(&plan);
    let whole = if undo.is_all_or_nothing(&timeline) { advice::check_whole(&plan, &start, args) } else { Ok(()) };
    if !args.dry_run {
        whole.clone()?;
        plan.saved = approve(&plan, &undo, &timeline, args, &env)?;
    }

    let reverter = Reverter { args, target: &target, loader, limits: Limits::of(&view) };
    let mut totals = BTreeMap::new();
    let reverted = Box::pin(reverter.revert_all(&undo, &timeline, &mut totals)).await;
    note(&revert::summary(args, &totals));
    reverted.map_err(|failure| Failure {
        text: format!("the undo is incomplete: {}", failure.text),
        next: format!("{}; then run the command again", failure.next),
        ..failure
    })?;

    if args.connection.output == Some(Format::Json) {
        let from = point_json(&start);
        let covering = catalog.chains.iter().flat_map(|chain| chain.points()).filter(|point| point.covers >= args.to);
        let to = covering.min_by_key(|point| point.ends).map(|point| point_json(&point));
        let period = serde_json::json!({ "from": rfc3339(args.from), "to": rfc3339(args.to) });
        let last_line = serde_json::json!({
            "totals": totals, "plan": plan, "dry_run": args.dry_run, "period": period, "from": from, "to": to,
        });
        print(format!("{last_line}\n"))?;
    }
    whole?;
    advice::check_result(&totals, &plan, undo.is_all_or_nothing(&timeline), args)
}

/// Returns the point at which the timeline begins. With `--only-deleted`, that can be the archive's first, in the period.
fn first_point<'a>(catalog: &'a Catalog, bucket: &Bucket, args: &UndoArgs) -> Result<Point<'a>, Failure> {
    match catalog.point_before(bucket, Moment::At(args.from)) {
        Err(ArchiveError::TooEarly { first, .. }) if first <= args.to && args.only_deleted => {
            Ok(catalog.point_before(bucket, Moment::At(first))?)
        }
        Err(ArchiveError::TooEarly { first, .. }) if first <= args.to => Err(advice::too_early(first, args)),
        point => Ok(point?),
    }
}

/// Lists the chains of the cluster that the client reaches. Another cluster may share the URL.
async fn own_chains(
    repository: &Repository,
    client: &Client,
    bucket: &Bucket,
    args: &UndoArgs,
) -> Result<Catalog, Failure> {
    let mut catalog = Catalog::of_bucket(repository, bucket, args.chain.as_deref()).await?;
    let Some(other) = catalog.chains.first().map(|chain| chain.name.cluster.clone()) else {
        return Err(ArchiveError::NoPoint(bucket.clone()).into());
    };

    let options = ChangeOptions { complete: true, ..ChangeOptions::default().with_cursor(ChangeCursor::now()) };
    let page = client.changes(bucket.clone(), options).await.map_err(BackupError::Cluster)?;
    let cluster = page.coverage.ok_or(ArchiveError::NoCoverage)?.cluster;
    catalog.chains.retain(|chain| chain.name.cluster == cluster);
    if catalog.chains.is_empty() {
        return Err(other_bucket_failure(format!(
            "the archive has {bucket} of cluster {other}, but this is {cluster}"
        )));
    }
    Ok(catalog)
}

/// Checks that the bucket has the mode that was archived, and returns its settings.
async fn check_target(target: &Target<'_>) -> Result<BucketView, Failure> {
    let Target { client, original, bucket } = target;
    let details = client.bucket_details(bucket, TIMEOUT).await.map_err(BackupError::Cluster)?;
    if details.order_by.is_some() {
        let text = format!("{bucket} has order_by, so undo can neither lower a value nor revert a delete");
        let next = "use `quorate backup restore --at` with --into another bucket";
        return Err(Failure::new(Exit::Condition, text, next));
    }

    let view = details.view;
    if view.kind() != Some(original.kind) {
        let text =
            format!("the archive has {bucket} with mode={}, but this is mode={}", original.mode_name(), view.mode);
        return Err(other_bucket_failure(text));
    }

    if original.kind == BucketKind::LastWriteWins {
        warn("warning:", &format!("{bucket} has mode=lww, so undo can replace a value that a client writes meanwhile"));
    }
    Ok(view)
}

fn other_bucket_failure(text: String) -> Failure {
    Failure::new(Exit::Condition, text, "check --endpoint, or use `quorate backup restore --at`")
}

fn show(plan: &Plan) {
    note(&format!("plan: {plan}"));
    if plan.may_be_outdated > 0 {
        let text = format!(
            "for {} of these keys, the archive has no point in the ten seconds before the delete; their values lack any write \
             since the last point",
            plan.may_be_outdated
        );
        warn("warning:", &text);
    }
    if plan.replaced() > 0 {
        note("that includes the good writes of the period; --only-deleted would keep them");
    }
}

/// Gets the user's consent if any value will be replaced, and saves those. Returns their file.
fn approve(
    plan: &Plan,
    undo: &Undo,
    timeline: &Timeline<'_>,
    args: &UndoArgs,
    env: &Env,
) -> Result<Option<PathBuf>, Failure> {
    if plan.replaced() == 0 {
        return Ok(None);
    }

    // Only the user knows a disk that outlasts this process, which in a container no default directory does.
    let Some(path) = &args.save else { return Err(advice::no_file(plan, args)) };
    confirm(&format!("{} keys will be overwritten or deleted. Continue?", plan.replaced()), args.yes)?;

    plan::save_replaced(undo, timeline, path, env)?;
    let file = quoted(&path.to_string_lossy());
    note(&format!("to get the replaced values back, run: quorate import {} {file} --overwrite", args.bucket));
    Ok(Some(path.clone()))
}
