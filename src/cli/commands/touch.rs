//! `quorate touch`: changes only the expiry of a key.

use clap::Args;

use super::atomic::write_failure;
use crate::cli::support::args::{ConnectionArgs, ObjectArgs};
use crate::cli::support::connect::client;
use crate::cli::support::levels::{Effect, Levels};
use crate::cli::support::object_io::{not_found, object_id, show_explain, show_written};
use crate::cli::support::output::Failure;
use crate::kv::{ErrorReason, Kv, Lifetime, Outcome, WriteOptions, WriteRequest};
use crate::protocol::quorum::Level;

pub(super) const TOUCH: &str = "\
It never revives a key that was deleted or has expired, and then exits with 3.

Examples:
  quorate touch sessions ada --ttl 30m
  quorate touch sessions ada --ttl never                  remove the expiry";

#[derive(Args, Debug)]
pub(super) struct TouchArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// Time to live: 60 (seconds), 500ms, 1h30m, 7d, never. Default: the bucket's TTL.
    #[arg(long, value_name = "TIME")]
    ttl: Option<Lifetime>,
    /// Replicas that must acknowledge the write: a number, one, quorum, all. Default: the bucket's setting.
    #[arg(short, long = "consistency", value_name = "W")]
    w: Option<Level>,
    /// Print a per-replica trace to stderr.
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn touch(args: TouchArgs) -> Result<(), Failure> {
    let id = object_id(&args.object)?;
    let levels = Levels::for_write(None, args.w, None, false);
    let timeout = args.connection.timeout;
    let client = levels.apply_to(&client(&args.connection)?);

    // Like a removal, a touch that misses the value has no effect.
    let mut floor = None;
    if levels.needs_read_at_r(&client, &id, timeout).await? {
        floor = Some(levels.read_before_write(&client, &id, Effect::Removes, timeout).await?.floor);
    }

    let ttl = args.ttl.unwrap_or_default();
    let options = WriteOptions { ttl, floor, explain: args.explain, ..levels.write_options(timeout) };
    let answer = match client.submit(WriteRequest::touch(id.clone()).with_options(options)).await {
        Err(error) if error.reason() == Some(ErrorReason::NoValue) && error.outcome == Outcome::NotApplied => {
            return Err(not_found(&id));
        }
        result => result.map_err(|error| write_failure(&id, &error))?,
    };

    if let Some(explain) = &answer.explain {
        show_explain(&client, &id, explain).await;
    }
    show_written(&id, &answer, args.connection.output, false)
}
