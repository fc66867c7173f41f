//! `quorate watch`: prints the changes of a key or of a bucket as they happen.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use serde::Serialize;

use super::keys::escaped;
use crate::cli::support::args::{ConnectionArgs, ObjectArgs};
use crate::cli::support::connect::client;
use crate::cli::support::levels::Levels;
use crate::cli::support::object_io::{object_id, parse_bucket};
use crate::cli::support::output::{Failure, Format, print_if_open, warn};
use crate::cli::support::staged_file::write_failure;
use crate::kv::cache::is_outage;
use crate::kv::streams::{change_pages, key_states};
use crate::kv::wire::changes::{ChangeDocument, CursorLine};
use crate::kv::{Change, ChangeCursor, ChangeOptions, Error, ErrorReason, Watch};
use crate::protocol::quorum::Level;
use crate::protocol::types::escape;

pub(super) const WATCH: &str = "\
With a key, prints its state and then each later one, in any bucket. Without a key, prints the existing keys and then
every change; that needs a bucket with changes=true, and may repeat a change.

Each line has `put` or `delete`, the key and any values, separated by tabs and with control characters escaped. -o json
prints the lines of the HTTP stream. The command keeps running through restarts; give several endpoints to fail over.

Examples:
  quorate watch settings theme
  quorate watch jobs/17 --count 2                         exit after the next change
  quorate watch carts --cursor now --values               skip the existing keys
  quorate watch carts --prefix JP/ -o json
  quorate watch carts --cursor-file pos --once >>log      the changes since the last run";

#[derive(Args, Debug)]
pub(super) struct WatchArgs {
    /// The bucket, or BUCKET/KEY.
    bucket: String,
    /// The key. Without it, the whole bucket is watched.
    key: Option<String>,
    /// Watch only keys with this prefix.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Start at this cursor, or with `now` at the next change.
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    cursor: Option<ChangeCursor>,
    /// Save the cursor in this file, and resume from it if it exists. The output must be a file or a terminal.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Include the values of a bucket's changes. Those of a key are always included.
    #[arg(long)]
    values: bool,
    /// Exit when all changes so far are printed.
    #[arg(long)]
    once: bool,
    /// Exit after this many changes. A key's first state counts as one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// How many replicas must answer the reads of a key. Default: the bucket's r.
    #[arg(short, value_name = "R")]
    r: Option<Level>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn watch(args: WatchArgs) -> Result<(), Failure> {
    let has_key = args.key.is_some() || args.bucket.contains('/');
    let (text, next) = if has_key {
        if args.prefix.is_some() || args.cursor.is_some() || args.cursor_file.is_some() {
            ("--prefix, --cursor and --cursor-file apply only to a whole bucket", "omit them, or the key")
        } else {
            return watch_key(args).await;
        }
    } else if args.r.is_some() {
        ("-r applies only to a key", "omit it, or give a key")
    } else {
        return watch_bucket(args).await;
    };
    Err(Failure::usage(text, next))
}

async fn watch_key(args: WatchArgs) -> Result<(), Failure> {
    let id = object_id(&ObjectArgs { bucket: args.bucket, key: args.key })?;
    let levels = Levels::for_read(args.r, false);
    let client = Arc::new(levels.apply_to(&client(&args.connection)?.outwaiting_rate_limits()));
    let mut states = key_states(client, id.clone(), levels.read_options(args.connection.timeout));
    for printed in 0..if args.once { 1 } else { args.count.unwrap_or(u64::MAX) } {
        let change = Change::of_read(id.key.clone(), next_item(&mut states, printed > 0).await?, true);
        if !print_if_open(line(&change, args.connection.output).as_bytes())? {
            break;
        }
    }
    Ok(())
}

async fn watch_bucket(args: WatchArgs) -> Result<(), Failure> {
    let output_file = if args.cursor_file.is_some() { output_to_sync()? } else { None };
    let saved = args.cursor_file.as_deref().map(load_cursor).transpose()?.flatten();
    let default = ChangeOptions::default();
    let options = ChangeOptions {
        cursor: saved.or(args.cursor),
        prefix: args.prefix.unwrap_or_default().into(),
        // A page that is not printed whole cannot be saved, so the first must fit.
        limit: args.count.map_or(default.limit, |count| default.limit.min(count as usize)),
        values: args.values,
        timeout: args.connection.timeout.max(default.timeout),
        ..default
    };
    let mut pages = change_pages(
        Arc::new(client(&args.connection)?.outwaiting_rate_limits()),
        parse_bucket(&args.bucket)?,
        options,
    );
    let mut left = args.count.map_or(usize::MAX, |count| count as usize);
    let mut has_started = false;
    while left > 0 {
        let page = next_item(&mut pages, has_started && !args.once).await?;
        let mut text: String =
            page.changes.iter().take(left).map(|change| line(change, args.connection.output)).collect();
        // The cursor would skip the changes that were not printed.
        let is_whole = page.changes.len() <= left;
        if is_whole && args.connection.output == Some(Format::Json) {
            text += &json_line(&CursorLine::from(&page));
        }
        if !print_if_open(text.as_bytes())? {
            break;
        }
        if is_whole && let Some(path) = &args.cursor_file {
            // After a crash of the machine, the cursor must not be ahead of the output.
            let synced = output_file.as_ref().map_or(Ok(()), File::sync_data);
            synced.map_err(stdout_failure)?;
            save_cursor(path, &page.cursor)?;
        }
        left = if args.once && !page.more { 0 } else { left.saturating_sub(page.changes.len()) };
        has_started = true;
    }
    Ok(())
}

/// Returns a stream's next item. With `outlasts_outages`, an unavailable cluster only causes warnings.
async fn next_item<T>(stream: &mut Watch<Result<T, Error>>, outlasts_outages: bool) -> Result<T, Failure> {
    loop {
        let error = match stream.next().await {
            Some(Ok(item)) => return Ok(item),
            Some(Err(error)) => error,
            None => return Err(Failure::general("the watch cannot continue after an error", "run it again")),
        };
        let failure = Failure::from_read_error(&error);
        let next = match error.reason() {
            Some(ErrorReason::CursorExpired) => "discard your copy, and start again without the cursor or its file",
            Some(ErrorReason::ChangesDisabled) => "a single key needs no feed: `quorate watch BUCKET KEY`",
            _ if outlasts_outages && is_outage(&error) => {
                warn("warning:", &format!("{}; still trying", failure.text));
                continue;
            }
            _ => return Err(failure),
        };
        return Err(failure.with_next(next));
    }
}

fn line(change: &Change, output: Option<Format>) -> String {
    if output == Some(Format::Json) {
        return json_line(&ChangeDocument::from(change));
    }
    let text = |bytes: &[u8]| escape::field(&escaped(bytes)).into_owned();
    let mut fields = vec![if change.deleted { "delete" } else { "put" }.to_owned(), text(change.key.as_bytes())];
    if output == Some(Format::Wide) {
        fields.extend(change.etag.map(|etag| etag.to_string()));
    }
    fields.extend(change.values.iter().flatten().filter_map(|sibling| Some(text(&sibling.value.as_ref()?.bytes))));
    fields.join("\t") + "\n"
}

fn json_line(document: &impl Serialize) -> String {
    // These types contain only strings and numbers.
    serde_json::to_string(document).unwrap_or_default() + "\n"
}

/// Returns stdout if it is a regular file. Fails for a pipe or socket, which accepts lines that its reader may never process.
fn output_to_sync() -> Result<Option<File>, Failure> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(stdout_failure)?);
    let kind = stdout.metadata().map_err(stdout_failure)?.file_type();
    if kind.is_fifo() || kind.is_socket() {
        return Err(Failure::usage(
            "--cursor-file cannot be used with a pipe: if its reader died, the next run would skip the unprocessed changes",
            "append the output to a file, or let the reader store the cursor lines of -o json and pass one to --cursor",
        ));
    }
    Ok(kind.is_file().then_some(stdout))
}

fn stdout_failure(error: io::Error) -> Failure {
    Failure::general(format!("cannot write to stdout: {error}"), "")
}

fn load_cursor(path: &Path) -> Result<Option<ChangeCursor>, Failure> {
    let unusable = |cause: &dyn std::fmt::Display| {
        Failure::usage(
            format!("cannot use the cursor file {}: {cause}", path.display()),
            "check its path and permissions",
        )
    };
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Ok(file) if !file.is_file() || file.len() > 64 << 10 => return Err(unusable(&"it does not hold a cursor")),
        _ => {}
    }
    let text = std::fs::read_to_string(path).map_err(|error| unusable(&error))?;
    if text.trim().is_empty() {
        warn("note:", &format!("{} is empty, so this run does not resume an earlier one", path.display()));
        return Ok(None);
    }
    Ok(Some(ChangeCursor::new(text.trim())))
}

/// Replaces the file atomically. A temporary file that a killed run has left is overwritten.
fn save_cursor(path: &Path, cursor: &ChangeCursor) -> Result<(), Failure> {
    let staged = path.with_added_extension("quorate-tmp");
    let save = || {
        let mut file = File::create(&staged)?;
        file.write_all(format!("{cursor}\n").as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&staged, path)
    };
    save().map_err(|error| write_failure(path, &error))
}
