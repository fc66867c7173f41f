//! `quorate incr`, and the conditional forms of `put` and `delete`.

use clap::Args;
use serde_json::json;

use crate::cli::support::args::{ConnectionArgs, ObjectArgs, WriteArgs};
use crate::cli::support::connect::client;
use crate::cli::support::levels::Levels;
use crate::cli::support::object_io::{object_id, quoted_key, show_explain, show_written};
use crate::cli::support::output::{Exit, Failure, Format, print, print_json};
use crate::kv::{Error, ErrorCode, ErrorReason, Kv, Lifetime, Outcome, WriteAnswer, WriteOptions, WriteRequest};
use crate::protocol::quorum::Level;
use crate::protocol::types::ObjectId;
use crate::protocol::types::parse::excerpt;

pub(super) const INCR: &str = "\
The bucket must have mode=counter or mode=linearizable, or be a cache without a source. A key without a value counts
as 0. With mode=counter, the sum lacks the increments that have not reached the coordinating replica yet.

Examples:
  quorate incr stats visits
  quorate incr stock tea -2
  quorate incr limits ada --ttl 1m --keep-ttl             start again a minute after the first increment
  quorate incr likes post-1 -w local_quorum               with mode=counter, wait only for this region";

#[derive(Args, Debug)]
pub(super) struct IncrArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// The amount to add, which may be negative. Default: 1.
    #[arg(allow_negative_numbers = true)]
    amount: Option<String>,
    /// A new time to live. Default: keep the key's expiry.
    #[arg(long, value_name = "TIME")]
    ttl: Option<Lifetime>,
    /// Keep the expiry of a key that has a value. The time to live then applies only to a new key.
    #[arg(long)]
    keep_ttl: bool,
    /// With mode=counter, replicas that must acknowledge the write. Default: the bucket's setting.
    #[arg(short, long = "consistency", value_name = "W")]
    w: Option<Level>,
    /// With mode=counter, use a sloppy quorum: hints stored for down replicas count toward W.
    #[arg(long)]
    sloppy: bool,
    /// Print a per-replica trace to stderr.
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn incr(mut args: IncrArgs) -> Result<(), Failure> {
    let amount = args.amount.take().or_else(|| args.object.take_next_argument()).unwrap_or_else(|| "1".into());
    let amount = parse_amount(&amount)?;
    let id = object_id(&args.object)?;
    let levels = Levels::for_write(None, args.w, None, args.sloppy);
    let request = WriteRequest { keep_ttl: args.keep_ttl, ..WriteRequest::increment(id.clone(), amount) };
    let answer = submit(request, args.ttl.unwrap_or_default(), levels, args.explain, &args.connection).await?;
    let Some(sum) = answer.sum() else {
        return Err(Failure::new(Exit::Unknown, "the increment was applied, but the response has no sum", ""));
    };
    match args.connection.output {
        Some(Format::Json) => print_json(&json!({
            "bucket": id.bucket.as_str(), "key": String::from_utf8_lossy(id.key.as_bytes()), "value": sum,
            "etag": answer.etag.to_string(), "write": answer.counted, "explain": answer.explain,
        })),
        _ => print(format!("{sum}\n")),
    }
}

pub(super) fn parse_amount(amount: &str) -> Result<i64, Failure> {
    amount.parse().map_err(|_| {
        let text = format!("the amount must be a signed 64-bit integer, got {:?}", excerpt(amount));
        Failure::usage(text, "give a whole number, such as 5 or -2")
    })
}

/// Sends a put or delete with a condition, without reading first.
pub(super) async fn write_if(
    request: WriteRequest,
    ttl: Lifetime,
    args: &WriteArgs,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let id = request.id.clone();
    let levels = Levels::for_write(args.r, args.w, args.consistency, args.sloppy);
    let answer = submit(request, ttl, levels, args.explain, connection).await?;
    show_written(&id, &answer, connection.output, false)
}

async fn submit(
    request: WriteRequest,
    ttl: Lifetime,
    levels: Levels,
    explain: bool,
    connection: &ConnectionArgs,
) -> Result<WriteAnswer, Failure> {
    let id = request.id.clone();
    let client = levels.apply_to(&client(connection)?);
    let options = WriteOptions { ttl, explain, ..levels.write_options(connection.timeout) };
    let answer = client.submit(request.with_options(options)).await.map_err(|error| atomic_failure(&id, &error))?;
    if let Some(explain) = &answer.explain {
        show_explain(&client, &id, explain).await;
    }
    Ok(answer)
}

/// Converts the error of a write to one key, with the exit code and advice for conditions and patches.
pub(super) fn write_failure(id: &ObjectId, error: &Error) -> Failure {
    let failure = Failure::from_write_error(error);
    let show = format!("`quorate get {} {} -o wide` shows the current value and its ETag", id.bucket, quoted_key(id));
    // An unknown outcome keeps its exit code.
    let exit = |exit| if error.outcome == Outcome::NotApplied { exit } else { failure.exit };
    match (error.code, error.reason()) {
        (_, Some(ErrorReason::ContextOutdated)) => {
            let next = "run the command again; if you gave --context, omit it or use a newer one";
            Failure::new(exit(Exit::Condition), failure.text.clone(), next)
        }
        (ErrorCode::PreconditionFailed, _) => Failure::new(exit(Exit::Condition), failure.text.clone(), show),
        (_, Some(ErrorReason::NotAnInteger | ErrorReason::Overflow)) => {
            Failure::new(exit(Exit::Failed), failure.text.clone(), show)
        }
        (_, Some(ErrorReason::NotLinearizable)) => {
            failure.with_next("`quorate bucket set BUCKET mode=linearizable` creates such a bucket")
        }
        (_, Some(ErrorReason::NotMergeable)) => {
            let next = "`quorate bucket set BUCKET mode=set` creates such a bucket, as do mode=counter and mode=map";
            failure.with_next(next)
        }
        (_, Some(ErrorReason::NeedsPatch)) => {
            let object = format!("{} {}", id.bucket, quoted_key(id));
            let next = format!(
                "`quorate patch {object}` takes --increment, --add or --set; with --clear it replaces the value"
            );
            failure.with_next(next)
        }
        _ => failure,
    }
}

/// Like [`write_failure`], for a request that a weaker consistency level cannot help.
pub(super) fn atomic_failure(id: &ObjectId, error: &Error) -> Failure {
    match write_failure(id, error) {
        failure if failure.exit == Exit::Quorum => failure.with_next("`quorate status` shows which nodes are down"),
        failure => failure,
    }
}
