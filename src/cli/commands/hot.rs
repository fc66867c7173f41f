//! `quorate hot`: shows the busiest keys, groups, buckets and clients of the last minute.

use std::time::Duration;

use clap::{Args, ValueEnum};
use comfy_table::Cell;

use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, OutputStyle, note, print_as, size, table};
use crate::kv::usage::{HotEntry, HotView};
use crate::protocol::types::escape;

pub(super) const HOT: &str = "\
Covers the requests to all nodes, over HTTP and the Redis port, in the last 50 to 60 seconds. The figures of keys, groups
and clients are estimates from a sample; a name below about 2% of a node's traffic may be missing.

A key is shown only if the token may read its bucket. Clients need the monitor right.

Examples:
  quorate hot
  quorate hot --by bytes
  quorate hot --bucket orders                  its keys, and the clients that use it
  quorate hot -o json                          both rankings, with keys in base64 too";

/// Minimum timeout, in which every member must respond.
const MIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of characters to which a key is cut, except in wide output.
const MAX_KEY_CHARS: usize = 60;

#[derive(Args, Debug)]
pub(super) struct HotArgs {
    /// The measure to rank by.
    #[arg(long, value_enum, default_value = "requests", value_name = "MEASURE")]
    by: Measure,
    /// Count only the requests to this bucket.
    #[arg(long)]
    bucket: Option<String>,
    /// Number of rows in each list.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    top: u8,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Measure {
    Requests,
    Bytes,
}

pub(super) async fn hot(args: HotArgs) -> Result<(), Failure> {
    let bucket = args.bucket.as_deref().map(parse_bucket).transpose()?;
    let view = client(&args.connection)?.hot(bucket.as_ref(), args.top, args.connection.timeout.max(MIN_TIMEOUT)).await;
    let view = view.map_err(Failure::from_read_error)?;
    if !view.incomplete.is_empty() {
        note(&format!("note: the requests to {} are missing", view.incomplete.join(", ")));
    }
    print_as(args.connection.output, &view, |wide, paint| render(&view, args.by, wide, paint))
}

fn render(view: &HotView, by: Measure, is_wide: bool, paint: OutputStyle) -> String {
    let mut text = format!("{} requests with {} in the last {} s\n", view.requests, size(view.bytes), view.seconds);
    let (lists, total) = match by {
        Measure::Requests => (&view.by_requests, view.requests),
        Measure::Bytes => (&view.by_bytes, view.bytes),
    };
    let or = |text: &Option<String>, absent: &str| escape::field(text.as_deref().unwrap_or(absent)).into_owned();
    let key = |entry: &HotEntry| vec![or(&entry.bucket, ""), key_text(entry, is_wide)];
    let bucket = |entry: &HotEntry| vec![or(&entry.bucket, "")];
    let client = |entry: &HotEntry| vec![or(&entry.token, "-"), or(&entry.address, "(embedded)")];
    type Names<'a> = &'a dyn Fn(&HotEntry) -> Vec<String>;
    let sections: [(&[&str], &[HotEntry], Names<'_>); 4] = [
        (&["BUCKET", "KEY"], &lists.keys, &key),
        (&["BUCKET", "GROUP"], &lists.groups, &key),
        (&["BUCKET"], &lists.buckets, &bucket),
        (&["TOKEN", "CLIENT"], &lists.clients, &client),
    ];
    for (header, entries, names) in sections.into_iter().filter(|(_, entries, _)| !entries.is_empty()) {
        let row = |entry: &HotEntry| {
            let own = if matches!(by, Measure::Bytes) { entry.bytes } else { entry.requests };
            let share = format!("{:.1}%", (100.0 * own as f64 / total.max(1) as f64).min(100.0));
            let figures = [entry.requests.to_string(), size(entry.bytes), share];
            names(entry).into_iter().chain(figures).map(Cell::new).collect()
        };
        text.push('\n');
        text += &table(&[header, &["REQUESTS", "BYTES", "SHARE"]].concat(), entries.iter().map(row).collect(), paint);
    }
    text
}

fn key_text(entry: &HotEntry, is_wide: bool) -> String {
    let text = match (&entry.key, &entry.key_b64) {
        (Some(key), _) => escape::field(key).into_owned(),
        (None, Some(encoded)) => format!("(base64) {encoded}"),
        (None, None) => "(needs the read right)".to_owned(),
    };
    match text.char_indices().nth(MAX_KEY_CHARS) {
        Some((end, _)) if !is_wide => format!("{}…", &text[..end]),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_text() {
        let entry = |key: Option<&str>, key_b64: Option<&str>| HotEntry {
            bucket: Some("b".into()),
            key: key.map(Into::into),
            key_b64: key_b64.map(Into::into),
            requests: 5,
            ..HotEntry::default()
        };
        let mut view = HotView { requests: 20, seconds: 60, ..HotView::default() };
        view.by_requests.keys = vec![entry(Some("\x1b[2Ja\nb"), Some("")), entry(None, Some("_w")), entry(None, None)];
        let text = render(&view, Measure::Requests, false, OutputStyle::plain());
        assert!(!text.contains('\x1b') && text.lines().count() == 6, "{text}");
        assert!(["25.0%", "(base64) _w", "(needs the read right)"].iter().all(|part| text.contains(part)), "{text}");
    }
}
