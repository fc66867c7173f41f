//! The single-key commands: `put`, `get`, `delete` and `where`.
//!
//! `put` and `delete` read the key first and send its causal context, so they overwrite the current version. If the
//! read returns siblings they write nothing, because the user must choose which to keep.

use std::io::IsTerminal;

use comfy_table::Cell;
use serde_json::json;

use super::atomic::{write_failure, write_if};
use super::delete_range::delete_range;
use crate::cli::support::args::{ConnectionArgs, DeleteArgs, GetArgs, PutArgs, WhereArgs, WriteArgs};
use crate::cli::support::connect::client;
use crate::cli::support::levels::{Effect, Levels, overwrites_without_context};
use crate::cli::support::object_io::{
    not_found, object_id, quoted_key, render_siblings, resolve_commands, show_explain, show_written, value_bytes,
};
use crate::cli::support::output::{
    Exit, Failure, Format, OutputStyle, micros, note, print, print_json, result_label, shows_regions, state_cell, table,
};
use crate::client::Client;
use crate::kv::admin::Owners;
use crate::kv::wire::{Envelope, parse_dot};
use crate::kv::{
    ContextToken, ErrorCode, Kv, Lifetime, ReadAnswer, ReadOptions, RepairMode, Value, WriteAnswer, WriteOptions,
    WriteRequest,
};
use crate::platform::env::Env;
use crate::protocol::quorum::{Explain, ExplainedReplica, Level, ReplicaResult};
use crate::protocol::types::{ObjectId, Wall, escape};

pub(super) async fn put(mut args: PutArgs) -> Result<(), Failure> {
    let Some(value) = args.value.take().or_else(|| args.object.take_next_argument()) else {
        let next = "give BUCKET KEY VALUE, or BUCKET/KEY VALUE; a bucket needs no creation";
        return Err(Failure::usage("the bucket, key or value is missing", next));
    };
    let id = object_id(&args.object)?;
    let bytes = value_bytes(&value)?;
    let value = Value { content_type: args.content_type.clone(), ..Value::from(bytes) };
    let request = WriteRequest { keep_ttl: args.keep_ttl, ..WriteRequest::put(id, value) };
    write(request, args.ttl.unwrap_or_default(), &args.write, &args.connection).await
}

pub(super) async fn delete(args: DeleteArgs) -> Result<(), Failure> {
    if args.prefix.is_some() || args.start.is_some() || args.end.is_some() {
        return delete_range(&args).await;
    }
    write(WriteRequest::delete(object_id(&args.object)?), Lifetime::UNSPECIFIED, &args.write, &args.connection).await
}

async fn write(
    request: WriteRequest,
    ttl: Lifetime,
    args: &WriteArgs,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    if let Some(condition) = args.condition() {
        return write_if(request.with_condition(condition), ttl, args, connection).await;
    }

    let id = request.id.clone();
    let levels = Levels::for_write(args.r, args.w, args.consistency, args.sloppy);
    let client = levels.apply_to(&client(connection)?);
    let (verb, effect) = if request.is_delete() { ("delete", Effect::Removes) } else { ("put", Effect::Stores) };
    // Like a removal, a put that misses the current expiry has a wrong result.
    let effect = if request.keep_ttl { Effect::Removes } else { effect };
    let mut overwrites = false;
    let mut floor = None;
    let context = match (&args.context, args.blind) {
        (Some(context), _) => Some(ContextToken(context.clone())),
        (None, true) => None,
        (None, false) => {
            let seen = levels.read_before_write(&client, &id, effect, connection.timeout).await?;
            overwrites = overwrites_without_context(&seen);
            if seen.siblings.len() > 1 {
                return Err(siblings_failure(&id, &seen, verb));
            }
            // Another region of a cache, or a running load, may still have a value.
            if request.is_delete() && seen.siblings.is_empty() && seen.cache.is_none() {
                return Err(not_found(&id));
            }
            floor = request.keep_ttl.then_some(seen.floor);
            Some(seen.context)
        }
    };
    let options =
        WriteOptions { context, floor, ttl, explain: args.explain, ..levels.write_options(connection.timeout) };
    let answer = send_write(&client, request.with_options(options), overwrites).await?;
    if let Some(explain) = &answer.explain {
        show_explain(&client, &id, explain).await;
    }
    show_written(&id, &answer, connection.output, true)
}

/// Writes a value, or deletes the key. With `overwrites`, sends the context only if the bucket demands it.
async fn send_write(client: &Client, request: WriteRequest, overwrites: bool) -> Result<WriteAnswer, Failure> {
    let mut first = request.clone();
    if overwrites {
        first.options.context = None;
    }

    let id = &request.id.clone();
    let answer = match client.submit(first).await {
        Err(error) if overwrites && error.code == ErrorCode::ContextRequired => client.submit(request).await,
        answer => answer,
    };
    answer.map_err(|error| write_failure(id, &error))
}

/// Prints the siblings and returns an error that lists the commands to resolve them.
fn siblings_failure(id: &ObjectId, seen: &ReadAnswer, verb: &str) -> Failure {
    note(render_siblings(seen, None, OutputStyle::stderr(), false).trim_end());
    let unwritten = if verb == "get" { "" } else { "; nothing was written" };
    let text = format!("{id} has {} siblings from concurrent writes{unwritten}", seen.siblings.len());
    Failure::new(Exit::Siblings, text, format!("resolve them with one of:\n{}", resolve_commands(id, seen)))
}

pub(super) async fn get(args: GetArgs) -> Result<(), Failure> {
    let id = object_id(&args.object)?;
    let levels = Levels::for_read(args.r.or(args.consistency), args.sloppy);
    let client = levels.apply_to(&client(&args.connection)?);
    let options = ReadOptions { explain: args.explain, ..levels.read_options(args.connection.timeout) };
    let answer = client.get(id.clone(), options).await.map_err(Failure::from_read_error)?;
    if let Some(status) = answer.cache
        && (args.explain || args.connection.output == Some(Format::Wide))
    {
        note(&format!("cache: {:?}, age {}s", status.outcome, status.age.as_secs()).to_lowercase());
    }
    if let Some(explain) = &answer.explain {
        show_explain(&client, &id, explain).await;
    }
    let bucket = id.bucket.as_str();
    let key = quoted_key(&id);
    if answer.siblings.is_empty() {
        return Err(not_found(&id));
    }
    let count = answer.siblings.len();
    if args.latest && args.connection.output.is_none() && answer.siblings[0].value.is_none() {
        let text = format!("{id} has {count} siblings, and the latest is a delete");
        let next = format!("`quorate get {bucket} {key}` shows the others");
        return Err(Failure::new(Exit::NotFound, text, next));
    }
    match args.connection.output {
        Some(Format::Json) => {
            let envelope = Envelope {
                context: Some(answer.context.clone()),
                read: Some(answer.counted),
                explain: answer.explain.clone(),
                ..Envelope::new(&id, answer.etag, &answer.siblings)
            };
            print_json(&envelope)?;
        }
        Some(format) => {
            let wide = format == Format::Wide;
            let mut text = render_siblings(&answer, None, OutputStyle::stdout(), wide);
            if wide {
                let etag = answer.etag.map_or_else(|| "-".into(), |etag| etag.to_string());
                text += &format!("etag     {etag}\ncontext  {}\n", answer.context.0);
            }
            print(text)?;
        }
        None if count > 1 && !args.latest => return Err(siblings_failure(&id, &answer, "get")),
        None => {
            if let Some(value) = &answer.siblings[0].value {
                print_value(&value.bytes)?;
            }
        }
    }
    match count {
        1 => Ok(()),
        _ if args.latest => {
            note(&format!("note: showing the newest of {count} siblings"));
            Ok(())
        }
        _ => {
            let text = format!("{id} has {count} siblings from concurrent writes");
            Err(Failure::new(
                Exit::Siblings,
                text,
                format!("resolve them with one of:\n{}", resolve_commands(&id, &answer)),
            ))
        }
    }
}

/// Prints a value: the exact bytes to a pipe, or escaped text with a final newline to a terminal.
pub(super) fn print_value(bytes: &[u8]) -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() {
        return print(bytes);
    }
    let newline = if bytes.ends_with(b"\n") { "" } else { "\n" };
    print(format!("{}{newline}", escape::lines(&String::from_utf8_lossy(bytes))))
}

pub(super) async fn show_replicas(args: WhereArgs) -> Result<(), Failure> {
    let id = object_id(&args.object)?;
    let client = client(&args.connection)?;
    let owners = client.owners(&id).await.map_err(Failure::from_read_error)?;
    let explain = read_all_replicas(&client, &id, &owners, &args.connection).await?;
    let now = Env::real().clock.wall();
    if args.connection.output == Some(Format::Json) {
        return print_json(&json!({ "owners": owners, "explain": explain }));
    }
    let wide = args.connection.output == Some(Format::Wide);
    let regional = wide || shows_regions(owners.owners.iter().map(|owner| &owner.region));
    let rows = owners.owners.iter().map(|owner| {
        let replica = explain.replicas.iter().find(|replica| replica.node == owner.node);
        let dots = replica.map(|replica| replica.dots.clone()).unwrap_or_default();
        let newest = dots.iter().filter_map(|dot| parse_dot(dot)).map(|dot| dot.stamp.wall()).max();
        let versions = match dots.len() {
            0 => "-".to_owned(),
            _ => dots.join(" + "),
        };
        let mut row = vec![
            Cell::new(&owner.node),
            Cell::new(&owner.zone),
            state_cell(&owner.state),
            Cell::new(digest_prefix(replica)),
            Cell::new(versions),
            Cell::new(newest.map_or_else(|| "-".into(), |at| age(at, now))),
        ];
        if regional {
            row.insert(1, Cell::new(&owner.region));
        }
        if wide {
            row.push(Cell::new(micros(replica.and_then(|replica| replica.answered_us))));
        }
        row
    });
    let mut header = vec!["OWNER", "ZONE", "STATE", "HOLDS", "VERSION", "AGE"];
    if regional {
        header.insert(1, "REGION");
    }
    if wide {
        header.push("ANSWERED AT");
    }
    let mut text = table(&header, rows.collect(), OutputStyle::stdout());
    // Only a cache bucket answers a read without contacting a replica.
    if explain.replicas.is_empty() {
        text += "these nodes may cache the key; their copies are not shown\n";
    } else if !owners.fallbacks.is_empty() {
        let each = owners.fallbacks.iter().map(|node| format!("{} ({})", node.node, node.state));
        text += &format!("fallback nodes for --sloppy requests: {}\n", each.collect::<Vec<_>>().join(", "));
    }
    if wide {
        text += &format!("key_id in the nodes' logs: {}\n", owners.key_id);
    }
    print(format!("{id}  partition {}  token {}  layout {}\n\n{text}", owners.partition, owners.token, owners.layout))
}

/// Returns a prefix of the digest of a replica's object, or the reason why there is none.
fn digest_prefix(replica: Option<&ExplainedReplica>) -> String {
    if let Some(digits) = replica.and_then(|replica| replica.digest.as_ref()?.get(..8)) {
        return digits.to_owned();
    }
    match replica.and_then(|replica| replica.result) {
        Some(ReplicaResult::NotFound) => "nothing".into(),
        other => result_label(other),
    }
}

/// Reads at the highest R that succeeds, so that a down replica does not hide the state of the others.
async fn read_all_replicas(
    client: &Client,
    id: &ObjectId,
    owners: &Owners,
    connection: &ConnectionArgs,
) -> Result<Explain, Failure> {
    let up = owners.owners.iter().filter(|owner| owner.state != "down").count().max(1);
    let mut levels = (1..=up).rev().filter_map(|count| u8::try_from(count).ok());
    loop {
        let Some(count) = levels.next() else {
            return Err(Failure::new(
                Exit::Quorum,
                "no replica answered",
                "`quorate status` shows which nodes are down",
            ));
        };
        let options = ReadOptions {
            r: Level::Count(count),
            timeout: connection.timeout,
            repair: Some(RepairMode::Off),
            hedge: false,
            explain: true,
            ..ReadOptions::default()
        };
        match client.get(id.clone(), options).await {
            Ok(answer) => return Ok(answer.explain.unwrap_or_default()),
            Err(error) if count > 1 && is_quorum_error(error.code) => {}
            Err(error) => return Err(Failure::from_read_error(error)),
        }
    }
}

fn is_quorum_error(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::QuorumUnavailable | ErrorCode::ReplicasFailed | ErrorCode::ReadTimeout)
}

/// Formats the time elapsed since `at`, rounded down to one unit.
fn age(at: Wall, now: Wall) -> String {
    let seconds = now.0.saturating_sub(at.0) / 1_000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::support::object_io::preview;
    use crate::kv::admin::plans::quoted;

    #[test]
    fn words_are_quoted_where_a_shell_needs_it() {
        assert_eq!(quoted("JP/1850147"), "JP/1850147");
        assert_eq!(quoted("a b"), "'a b'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
    }

    #[test]
    fn ages_and_previews_are_short() {
        assert_eq!(age(Wall(0), Wall(90_000)), "90 s");
        assert_eq!(age(Wall(0), Wall(7_200_000)), "2 h");
        assert_eq!(age(Wall(9), Wall(0)), "0 s");
        assert_eq!(preview(b"a\nb"), "a b");
        assert!(preview(&[b'x'; 100]).ends_with('…'));
    }
}
