//! `quorate keys`: streams the keys of a bucket, one page at a time.

use std::io::{IsTerminal, Write};
use std::iter::once;

use clap::Args;
use comfy_table::Cell;
use serde_json::json;

use super::index::QueryArgs;
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::{parse_bucket, preview};
use crate::cli::support::output::{Exit, Failure, Format, OutputStyle, note, print, print_if_open, print_json, table};
use crate::client::Client;
use crate::kv::admin::BucketView;
use crate::kv::folders::Listed;
use crate::kv::wire::{FolderDocument, KeyDocument};
use crate::kv::{GapsSeen, KeyGap, KeyView, ListCursor, ListOptions, ListRange, MAX_PAGE_KEYS};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Key, escape};

pub(super) const KEYS: &str = "\
Prints one key per line, in byte order, with control characters escaped; -o json is unambiguous and prints one JSON
object per line. If too few replicas respond for some partition, the command stops with exit code 4. With --allow-gaps it
first prints the keys of the other partitions, and a note lists the missing ones.

A query with --index prints each key with its term: the values of the indexed fields. A VALUE such as 5,
-1.5, true or null is JSON, and any other text, such as open or 007, is a string. Write the string 5 as '\"5\"'.

Examples:
  quorate keys greetings
  quorate keys carts --prefix 'JP/' --limit 100
  quorate keys chat/lobby/ --reverse --limit 20 --values  the last 20 keys with that prefix
  quorate keys carts --start DE --end FR                  from DE up to, but not including, FR
  quorate keys carts --count
  quorate ls carts/JP/                                    the same as --prefix JP/
  quorate ls files/docs/ --delimiter /                    the keys and folders directly in docs/
  quorate keys carts --values -o json                     each key with its siblings' values
  quorate keys carts -r one                               ask only one replica, which may be stale
  quorate keys orders --index by-status --eq open --reverse --limit 20
  quorate keys orders --index by-total --from 100 --below 200
  quorate keys films --index by-title --begins-with Star --limit 20 --cursor";

/// Maximum number of keys requested per page.
const PAGE_SIZE: usize = 1000;
/// Maximum number of partitions listed per gap (a group of partitions missing the same replicas).
const MAX_LISTED_PARTITIONS: usize = 16;

#[derive(Args, Debug)]
pub(super) struct KeysArgs {
    /// The bucket, or BUCKET/PREFIX. Without it, the buckets are listed.
    bucket: Option<String>,
    /// List only keys with this prefix.
    #[arg(long, value_name = "PREFIX", default_value = "", requires = "bucket")]
    prefix: String,
    /// List only this key and those above it, also with --reverse.
    #[arg(long, value_name = "KEY", requires = "bucket")]
    start: Option<String>,
    /// List only the keys below this one, also with --reverse.
    #[arg(long, value_name = "KEY", requires = "bucket")]
    end: Option<String>,
    /// Print one folder in place of the keys that agree up to the first TEXT after the prefix.
    #[arg(long, value_name = "TEXT", requires = "bucket", allow_hyphen_values = true)]
    delimiter: Option<String>,
    #[command(flatten)]
    query: QueryArgs,
    /// List the highest key or term first.
    #[arg(long, requires = "bucket")]
    reverse: bool,
    /// Maximum number of keys. Default: all.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print one page of --limit keys, and then the next page's cursor on stderr. Without a value, starts at the first page.
    #[arg(long, value_name = "CURSOR", requires_all = ["bucket", "limit"], num_args = 0..=1, default_missing_value = "")]
    cursor: Option<String>,
    /// Include the values: shortened on a terminal, otherwise whole, with control characters escaped.
    #[arg(long)]
    values: bool,
    /// Print only the number of keys. This reads the whole listing.
    #[arg(long, requires = "bucket", conflicts_with_all = ["values", "raw"])]
    count: bool,
    /// Write the exact bytes of each key to a pipe or file.
    #[arg(long)]
    raw: bool,
    /// How many replicas must answer for each partition: a number, one, quorum, all. Default: the bucket's r.
    #[arg(short, value_name = "R")]
    r: Option<Level>,
    /// Print the keys that are available even if some partitions have too few replicas. The exit code is then 4.
    #[arg(long, conflicts_with = "count")]
    allow_gaps: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn keys(args: KeysArgs) -> Result<(), Failure> {
    let client = client(&args.connection)?.outwaiting_rate_limits();
    let Some(path) = &args.bucket else { return list_buckets(&client, &args).await };
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let bucket = parse_bucket(bucket)?;
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut count = 0;
    let page_of = |left: u64| usize::try_from(left).unwrap_or(MAX_PAGE_KEYS).min(PAGE_SIZE);
    let range = ListRange {
        index: args.query.parse()?.map(Box::new),
        start: args.start.unwrap_or_default().into(),
        end: args.end.map(Into::into),
        delimiter: args.delimiter.map(Into::into),
        reverse: args.reverse,
        ..ListRange::default()
    };
    let mut options = ListOptions {
        prefix: format!("{prefix}{}", args.prefix).into(),
        range,
        limit: page_of(left),
        values: args.values,
        allow_gaps: args.allow_gaps,
        cursor: args.cursor.clone().filter(|cursor| !cursor.is_empty()).map(ListCursor),
        // A page takes longer than a single-key read, so allow at least the default list timeout.
        timeout: args.connection.timeout.max(ListOptions::default().timeout),
        ..ListOptions::default()
    };
    let is_first_page = options.cursor.is_none();
    let mut gaps = GapsSeen::default();
    while left > 0 {
        let page = client.fetch_page(&bucket, &options, args.r).await;
        let mut page = page.map_err(|error| args.query.failure(&error))?;
        let listed = page.entry_count();
        count += listed;
        if !args.count
            && !print_if_open(&render_range(&page.take_entries(&options.range), args.connection.output, args.raw)?)?
        {
            return Ok(());
        }
        gaps.add(&page.gaps);
        left = left.saturating_sub(listed as u64);
        options.limit = page_of(left);
        options.cursor = page.cursor;
        if options.cursor.is_none() {
            break;
        }
    }
    if gaps.count() == 0 {
        if args.cursor.is_some()
            && let Some(ListCursor(next)) = options.cursor
        {
            // A script reads this line, so it must not wrap.
            eprintln!("next page: --cursor={}", escape::field(&next));
        }
        if count == 0
            && is_first_page
            && let Some(hint) = args.query.hint_at_strings()
        {
            note(&format!("note: {hint}"));
        }
        return match args.connection.output {
            _ if !args.count => Ok(()),
            Some(Format::Json) => print_json(&json!({ "count": count })),
            _ => print(format!("{count}\n")),
        };
    }
    gaps.gaps().iter().for_each(|gap| note(&format!("note: {}", gap_line(gap))));
    let text = format!("the keys of {} partitions are missing: too few of their replicas answered", gaps.count());
    Err(Failure::new(Exit::Quorum, text, "check `quorate status` for down nodes, then retry"))
}

/// Prints the name of each bucket that has settings, indexes or data.
async fn list_buckets(client: &Client, KeysArgs { allow_gaps, connection, .. }: &KeysArgs) -> Result<(), Failure> {
    let timeout = connection.timeout.max(ListOptions::default().timeout);
    let list =
        if *allow_gaps { client.all_buckets_allowing_gaps(timeout).await } else { client.all_buckets(timeout).await };
    let list = list.map_err(Failure::from_read_error)?;

    let line = |bucket: &BucketView| match connection.output {
        Some(Format::Json) => format!("{}\n", json!({ "bucket": bucket.bucket })),
        _ => format!("{}\n", bucket.bucket),
    };
    print(list.buckets.iter().map(line).collect::<String>())?;
    list.check_complete().map_err(Failure::from_read_error)
}

/// Like [`render_page`], with folders, each key's term, and its context in JSON.
fn render_range(entries: &[Listed], output: Option<Format>, raw: bool) -> Result<Vec<u8>, Failure> {
    if output == Some(Format::Json) {
        let line = |entry: &Listed| match entry {
            Listed::Key(key) => json_lines(once(KeyDocument::from(key))),
            Listed::Folder(folder) => json_lines(once(FolderDocument::from(folder))),
        };
        return Ok(entries.iter().map(line).collect::<Result<Vec<_>, _>>()?.concat());
    }

    Ok(render_rows(&entries.iter().map(Row::from).collect::<Vec<_>>(), output, raw))
}

/// A line of text output.
struct Row<'a> {
    name: &'a Key,
    /// `None` for a folder.
    view: Option<&'a KeyView>,
    /// Only a query has terms.
    term: Option<String>,
}

impl<'a> From<&'a Listed> for Row<'a> {
    fn from(entry: &'a Listed) -> Self {
        let name = entry.name();
        match entry {
            Listed::Key(key) => {
                Self { name, view: Some(key), term: key.term.as_ref().map(|term| json!(term).to_string()) }
            }
            Listed::Folder(_) => Self { name, view: None, term: None },
        }
    }
}

impl Row<'_> {
    fn with_values(&self) -> Option<&KeyView> {
        self.view.filter(|view| view.values.is_some())
    }
}

fn json_lines(documents: impl Iterator<Item = impl serde::Serialize>) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    for document in documents {
        serde_json::to_writer(&mut text, &document)
            .map_err(|error| Failure::general(format!("cannot encode the key as JSON: {error}"), ""))?;
        text.push(b'\n');
    }
    Ok(text)
}

/// Formats one page of keys for stdout.
pub(super) fn render_page(keys: &[KeyView], output: Option<Format>, raw: bool) -> Result<Vec<u8>, Failure> {
    if output == Some(Format::Json) {
        return json_lines(keys.iter().map(KeyDocument::from));
    }

    let rows: Vec<Row<'_>> = keys.iter().map(|view| Row { name: &view.key, view: Some(view), term: None }).collect();
    Ok(render_rows(&rows, output, raw))
}

/// Formats rows as a table, or without a format as plain lines.
fn render_rows(rows: &[Row<'_>], output: Option<Format>, raw: bool) -> Vec<u8> {
    let mut text = Vec::new();
    let is_terminal = std::io::stdout().is_terminal();
    let show: fn(&[u8]) -> String = if is_terminal { preview } else { escaped };
    match output {
        Some(format) if !rows.is_empty() => {
            let mut header = vec!["KEY", "SIBLINGS"];
            header.extend(rows[0].term.as_ref().map(|_| "TERM"));
            if format == Format::Wide {
                header.push("ETAG");
            }
            if rows.iter().any(|row| row.with_values().is_some()) {
                header.push("VALUE");
            }

            let cells = |row: &Row<'_>| {
                let mut cells = vec![Cell::new(show(row.name.as_bytes()))];
                if let Some(key) = row.view {
                    cells.push(Cell::new(key.siblings));
                    cells.extend(row.term.as_ref().map(Cell::new));
                    if format == Format::Wide {
                        cells.push(Cell::new(key.etag));
                    }
                    cells.extend(row.with_values().map(|key| Cell::new(join_values(key, show))));
                }
                cells.resize(header.len(), Cell::new("-"));
                cells
            };
            text.extend_from_slice(table(&header, rows.iter().map(cells).collect(), OutputStyle::stdout()).as_bytes());
        }
        Some(_) => {}
        None => {
            for row in rows {
                for chunk in row.name.as_bytes().utf8_chunks() {
                    let valid = match (is_terminal, raw) {
                        (true, _) => escape::field(chunk.valid()),
                        (false, false) => escape::piped(chunk.valid()),
                        (false, true) => chunk.valid().into(),
                    };
                    text.extend(valid.as_bytes().iter().chain(chunk.invalid()));
                }
                if let Some(term) = &row.term {
                    text.push(b'\t');
                    text.extend(escape::piped(term).as_bytes());
                }
                if let Some(key) = row.with_values() {
                    // Writing to a `Vec` cannot fail.
                    let _ = write!(text, "\t{}", join_values(key, show));
                }
                text.push(b'\n');
            }
        }
    }
    text
}

/// Joins each sibling's value into one line.
fn join_values(key: &KeyView, show: fn(&[u8]) -> String) -> String {
    let values = key.values.iter().flatten().filter_map(|sibling| sibling.value.as_ref());
    values.map(|value| show(&value.bytes)).collect::<Vec<_>>().join(" | ")
}

/// Returns all of `bytes` on one line, escaping control characters and invalid UTF-8.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let mut line = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() { line.extend(c.escape_default()) } else { line.push(c) }
        }
        line.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    line
}

/// Describes the partitions missing from a listing and the state of their replicas.
fn gap_line(gap: &KeyGap) -> String {
    let mut named: Vec<String> = gap.partitions.iter().take(MAX_LISTED_PARTITIONS).map(u32::to_string).collect();
    if gap.partitions.len() > MAX_LISTED_PARTITIONS {
        named.push(format!("and {} more", gap.partitions.len() - MAX_LISTED_PARTITIONS));
    }
    let reason: Vec<String> =
        gap.replicas.iter().map(|replica| format!("{} {}", replica.node, replica.state)).collect();
    format!("partitions {} are missing: {}", named.join(", "), reason.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{ETag, ReplicaReport};
    use crate::protocol::types::Digest;

    fn key(bytes: &[u8]) -> KeyView {
        let etag = ETag { digest: Digest([1; 16]), expired: 0 };
        KeyView { key: Key::new(bytes.to_vec()).unwrap(), etag, siblings: 1, values: None, context: None, term: None }
    }

    #[test]
    fn keys_print_raw_and_round_trip_through_json() {
        let keys = [key(b"a/1"), key(b"b\xff")];
        assert_eq!(render_page(&keys, None, false).unwrap(), b"a/1\nb\xff\n");
        let json = String::from_utf8(render_page(&keys, Some(Format::Json), false).unwrap()).unwrap();
        let lines: Vec<KeyDocument> = json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines[0].key.as_deref(), Some("a/1"));
        assert_eq!((lines[1].key.as_deref(), lines[1].clone().view()), (None, Some(keys[1].clone())));
        let table = String::from_utf8(render_page(&keys, Some(Format::Table), false).unwrap()).unwrap();
        assert!(table.contains("SIBLINGS") && table.contains("a/1"), "{table}");
        assert!(render_page(&[], Some(Format::Table), false).unwrap().is_empty());
    }

    #[test]
    fn gap_line_truncates_partition_list() {
        let replicas = ["n2", "n3"].map(|node| ReplicaReport { node: node.into(), state: "down".into() }).to_vec();
        let line = gap_line(&KeyGap { partitions: (0..20).collect(), replicas });
        assert!(
            line.starts_with("partitions 0, 1, 2,") && line.ends_with("15, and 4 more are missing: n2 down, n3 down")
        );
    }
}
