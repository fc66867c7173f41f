//! Argument parsing and output formatting shared by the commands that read or write objects.

use std::collections::BTreeMap;
use std::io::Read;

use comfy_table::Cell;
use serde_json::json;

use super::args::ObjectArgs;
use super::output::{Exit, Failure, Format, OutputStyle, explain_table, note, print_json, size, table};
use crate::client::Client;
use crate::kv::admin::plans::quoted;
use crate::kv::wire::date;
use crate::kv::{ETag, ReadAnswer, SiblingView, WriteAnswer};
use crate::protocol::quorum::Explain;
use crate::protocol::types::{ActorId, Bucket, Key, ObjectId, escape};

/// Digest digits in a `--seen` tag: enough to distinguish an object's states, few enough to type.
const SEEN_DIGITS: usize = 12;

/// Maximum bytes read from stdin. Well above any node's value size limit, but small enough to buffer.
const MAX_STDIN_BYTES: u64 = 64 << 20;

/// Advice printed for an invalid bucket name.
const BUCKET_NAME_ADVICE: &str = "use a name such as `carts` or `eu.orders-2026`";

/// Prints a request's per-replica trace to stderr.
pub(crate) async fn show_explain(client: &Client, id: &ObjectId, explain: &Explain) {
    // The request has succeeded, so a failed lookup only omits the regions and the degraded members.
    let placement = client.owners_with_degraded(id).await.unwrap_or_default();
    let nodes = [placement.view.owners, placement.view.fallbacks].concat();
    note(explain_table(explain, &nodes, &placement.degraded, OutputStyle::stderr()).trim_end());
}

pub(crate) fn parse_bucket(name: &str) -> Result<Bucket, Failure> {
    Bucket::new(name).map_err(|error| Failure::usage(error.to_string(), BUCKET_NAME_ADVICE))
}

pub(crate) fn object_id(object: &ObjectArgs) -> Result<ObjectId, Failure> {
    let (bucket, key) = match &object.key {
        Some(key) => (object.bucket.as_str(), key.as_str()),
        None => (object.bucket.split_once('/'))
            .ok_or_else(|| Failure::usage("the key is missing", "give BUCKET KEY, or BUCKET/KEY"))?,
    };
    let bucket = parse_bucket(bucket)?;
    let key = Key::new(key.to_owned()).map_err(|error| Failure::usage(error.to_string(), "another key"))?;
    Ok(ObjectId::new(bucket, key))
}

/// Returns the key, quoted for use in a shell command.
pub(crate) fn quoted_key(id: &ObjectId) -> String {
    quoted(&String::from_utf8_lossy(id.key.as_bytes()))
}

/// Returns the bytes of a value argument, reading stdin if it is `-`.
pub(crate) fn value_bytes(given: &str) -> Result<Vec<u8>, Failure> {
    if given != "-" {
        return Ok(given.as_bytes().to_vec());
    }
    let mut bytes = Vec::new();
    let read = std::io::stdin().lock().take(MAX_STDIN_BYTES + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::general(format!("cannot read stdin: {error}"), ""))?;
    if bytes.len() as u64 > MAX_STDIN_BYTES {
        return Err(Failure::usage(format!("stdin has more than {MAX_STDIN_BYTES} bytes"), ""));
    }
    Ok(bytes)
}

/// Prints the result of a write. With `note_siblings`, also notes if the key now has siblings.
pub(crate) fn show_written(
    id: &ObjectId,
    answer: &WriteAnswer,
    output: Option<Format>,
    note_siblings: bool,
) -> Result<(), Failure> {
    let counted = answer.counted;
    if note_siblings && answer.sibling_count > 1 {
        note(&format!(
            "note: {id} has {} siblings now; `quorate siblings {} {}` shows them",
            answer.sibling_count,
            id.bucket,
            quoted_key(id)
        ));
    }
    if answer.superseded {
        note(&format!("note: {id} has a higher value or is deleted, so nothing changed"));
    }
    match output {
        Some(Format::Json) => {
            let mut written = json!({
                "bucket": id.bucket.as_str(), "key": String::from_utf8_lossy(id.key.as_bytes()), "etag": answer.etag.to_string(),
                "context": answer.context, "siblings": answer.sibling_count, "write": counted, "explain": answer.explain,
            });
            if answer.superseded {
                written["superseded"] = true.into();
            }
            print_json(&written)
        }
        _ => {
            note(&format!(
                "done: {} of {} replicas acknowledged, {} required",
                counted.answered, counted.n, counted.needed
            ));
            Ok(())
        }
    }
}

pub(crate) fn not_found(id: &ObjectId) -> Failure {
    let next = format!("`quorate where {} {}` shows what each replica stores", id.bucket, quoted_key(id));
    Failure::new(Exit::NotFound, format!("{id} has no value"), next)
}

/// Returns the first 60 characters of a value, on one line.
pub(crate) fn preview(bytes: &[u8]) -> String {
    let shown: String = String::from_utf8_lossy(&bytes[..bytes.len().min(240)])
        .chars()
        .map(|c| if escape::is_unprintable(c) { ' ' } else { c })
        .take(60)
        .collect();
    if shown.len() < bytes.len() { format!("{shown}…") } else { shown }
}

/// Node names by actor ID, for the nodes that reported theirs.
pub(crate) type Writers = BTreeMap<ActorId, String>;

/// Returns the abbreviated ETag used by `--seen`.
pub(crate) fn seen_tag(etag: Option<ETag>) -> String {
    let Some(ETag { digest, expired }) = etag else { return "none".into() };
    let digest: String = digest.to_string().chars().take(SEEN_DIGITS).collect();
    if expired == 0 { digest } else { format!("{digest}-{expired}") }
}

/// Returns example `quorate resolve` commands for the siblings in `seen`.
pub(crate) fn resolve_commands(id: &ObjectId, seen: &ReadAnswer) -> String {
    let object = format!("{} {}", id.bucket, quoted_key(id));
    let seen = seen_tag(seen.etag);
    ["--take 1", "--value VALUE", "--delete"]
        .map(|option| format!("  quorate resolve {object} {option} --seen {seen}"))
        .join("\n")
}

/// Renders the siblings as a table, numbered for `resolve --take`.
pub(crate) fn render_siblings(seen: &ReadAnswer, writers: Option<&Writers>, paint: OutputStyle, wide: bool) -> String {
    let row = |(at, sibling): (usize, &SiblingView)| {
        let value = sibling.value.as_ref();
        let mut row = vec![Cell::new(at + 1), Cell::new(date::rfc3339(sibling.written_at))];
        if let Some(writers) = writers {
            row.push(Cell::new(writers.get(&sibling.dot.actor).map_or("-", String::as_str)));
        }
        if wide {
            row.push(Cell::new(sibling.dot.to_string()));
            row.push(Cell::new(sibling.expires_at.map_or_else(|| "never".into(), date::rfc3339)));
        }
        row.extend([
            Cell::new(value.and_then(|value| value.content_type.clone()).unwrap_or_else(|| "-".into())),
            Cell::new(value.map_or_else(|| "-".into(), |value| size(value.bytes.len() as u64))),
            Cell::new(value.map_or_else(|| "(deleted)".into(), |value| preview(&value.bytes))),
        ]);
        row
    };
    let mut header = vec!["#", "WRITTEN"];
    header.extend(writers.map(|_| "BY"));
    if wide {
        header.extend(["VERSION", "EXPIRES"]);
    }
    header.extend(["TYPE", "SIZE", "VALUE"]);
    table(&header, seen.siblings.iter().enumerate().map(row).collect(), paint)
}
