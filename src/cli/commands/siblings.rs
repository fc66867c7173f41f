//! `quorate siblings` and `quorate resolve`: list and resolve the concurrent versions of a key.
//!
//! `resolve` sends the context it read, so a concurrent write survives and is reported. Sibling numbers can change
//! between the two commands. `--seen` therefore identifies the state that the user saw, and nothing is written if the
//! object has changed since.

use std::io::{BufRead, IsTerminal};
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::support::args::{ConnectionArgs, ObjectArgs};
use crate::cli::support::connect::{client, client_with};
use crate::cli::support::levels::{Effect, Levels};
use crate::cli::support::object_io::{
    Writers, not_found, object_id, quoted_key, render_siblings, resolve_commands, seen_tag, show_explain, show_written,
    value_bytes,
};
use crate::cli::support::output::{Exit, Failure, Format, OutputStyle, note, print, print_json};
use crate::client::Client;
use crate::kv::admin::{OwnerView, Owners};
use crate::kv::inheritance::Inheritance;
use crate::kv::wire::Envelope;
use crate::kv::{Kv, Lifetime, ReadAnswer, SiblingView, Value, WriteOptions, WriteRequest};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::protocol::quorum::Level;
use crate::protocol::types::{ActorId, ObjectId};

/// Timeout for fetching a node's actor ID. Short, because the result is only informational.
const ACTOR_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) const SIBLINGS: &str = "\
BY is the node that coordinated the write, or `-` if it is unreachable or has since restarted with new actor IDs.

Examples:
  quorate siblings carts alice
  quorate siblings carts alice -o wide                    with versions and times to live
  quorate siblings carts alice -o json                    whole values, and the context that covers them";

pub(super) const RESOLVE: &str = "\
Overwrites only the siblings you saw. `quorate siblings` prints their numbers and the tag for --seen. If the key has
changed since, nothing is written. A concurrent write is kept as a new sibling. Both cases exit with 5. Without --seen
the command lists the siblings and prompts; --delete without --seen deletes all siblings it finds.

A new value keeps the metadata and media type of the newest sibling. It expires when the last sibling would have, unless
the bucket's ttl ends later.

Examples:
  quorate resolve carts alice                             prompt for the sibling to keep
  quorate resolve carts alice --take 2 --seen 1f0c77ab34d2
  quorate resolve carts alice --value 'tea, then coffee' --seen 1f0c77ab34d2
  ./merge <siblings.json | quorate resolve carts alice - --seen 1f0c77ab34d2
  quorate resolve carts alice --delete";

#[derive(Args, Debug)]
pub(super) struct SiblingsArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// How many replicas must answer: a number, one, quorum, all.
    #[arg(short, value_name = "R")]
    r: Option<Level>,
    /// Default for -r. Without it, the bucket's settings apply.
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Level>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(super) struct ResolveArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// `-` reads the replacement value from stdin.
    #[arg(value_name = "-", value_parser = ["-"], hide_possible_values = true, group = "end")]
    stdin: Option<String>,
    /// Keep the sibling with this number.
    #[arg(long, value_name = "N", group = "end")]
    take: Option<usize>,
    /// Replace the siblings with this value; `-` reads it from stdin.
    #[arg(long, allow_hyphen_values = true, group = "end")]
    value: Option<String>,
    /// Delete all siblings.
    #[arg(long, group = "end")]
    delete: bool,
    /// The new value's media type.
    #[arg(long, value_name = "TYPE", conflicts_with_all = ["take", "delete"])]
    content_type: Option<String>,
    /// Write only if the object still matches this tag from `quorate siblings`.
    #[arg(long, value_name = "TAG")]
    seen: Option<String>,
    /// Replicas that must acknowledge the write: a number, one, quorum, all.
    #[arg(short, value_name = "W")]
    w: Option<Level>,
    /// Replicas that must respond to the read that precedes the write.
    #[arg(short, value_name = "R")]
    r: Option<Level>,
    /// Default for both -r and -w. Without it, the bucket's settings apply.
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Level>,
    /// Print a per-replica trace to stderr.
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn siblings(args: SiblingsArgs) -> Result<(), Failure> {
    let id = object_id(&args.object)?;
    let levels = Levels::for_read(args.r.or(args.consistency), false);
    let client = levels.apply_to(&client(&args.connection)?.outwaiting_rate_limits());
    let options = levels.read_options(args.connection.timeout);
    let seen = client.get(id.clone(), options).await.map_err(Failure::from_read_error)?;
    if seen.siblings.is_empty() {
        return Err(not_found(&id));
    }
    let writers = fetch_writer_names(&client, &args.connection, &id).await;
    if args.connection.output == Some(Format::Json) {
        let writer_of = |sibling: &SiblingView| writers.get(&sibling.dot.actor);
        let envelope = Envelope {
            context: Some(seen.context.clone()),
            read: Some(seen.counted),
            ..Envelope::new(&id, seen.etag, &seen.siblings)
        };
        let written_by: Vec<_> = seen.siblings.iter().map(writer_of).collect();
        return print_json(&json!({ "object": envelope, "written_by": written_by, "seen": seen_tag(seen.etag) }));
    }
    let wide = args.connection.output == Some(Format::Wide);
    print(render_siblings(&seen, Some(&writers), OutputStyle::stdout(), wide))?;
    match seen.siblings.len() {
        1 => note(&format!("{id} has one value: there is nothing to resolve")),
        count => note(&format!(
            "{id} has {count} siblings. Keep one of them, or write a merged value:\n{}",
            resolve_commands(&id, &seen)
        )),
    }
    Ok(())
}

pub(super) async fn resolve(mut args: ResolveArgs) -> Result<(), Failure> {
    let has_choice = args.take.is_some() || args.value.is_some() || args.stdin.is_some() || args.delete;
    if !has_choice && args.object.key.as_deref() == Some("-") {
        args.stdin = args.object.take_next_argument();
    }
    let id = object_id(&args.object)?;
    // The read below may return siblings that the user never saw. Without `--seen` they would be overwritten.
    if args.seen.is_none() && (args.take.is_some() || args.value.is_some() || args.stdin.is_some()) {
        let text = "--seen is missing: it identifies the siblings you reviewed, so that newer writes are not lost";
        return Err(Failure::usage(text, format!("get the tag from:\n{}", siblings_command(&id))));
    }
    let given = match (&args.value, &args.stdin) {
        (Some(value), _) | (None, Some(value)) => Some(Value::from(value_bytes(value)?)),
        (None, None) => None,
    };
    let levels = Levels::for_write(args.r, args.w, args.consistency, false);
    let client = levels.apply_to(&client(&args.connection)?.outwaiting_rate_limits());
    let effect = if args.delete { Effect::Removes } else { Effect::Stores };
    let seen = levels.read_before_write(&client, &id, effect, args.connection.timeout).await?;
    if args.seen.as_ref().is_some_and(|shown| *shown != seen_tag(seen.etag)) {
        note(render_siblings(&seen, None, OutputStyle::stderr(), false).trim_end());
        let text = format!("{id} has changed since the --seen tag was printed; nothing was written");
        return Err(Failure::new(
            Exit::Siblings,
            text,
            format!("review the current siblings:\n{}", siblings_command(&id)),
        ));
    }
    match seen.siblings.len() {
        0 => return Err(not_found(&id)),
        1 => {
            let text = format!("{id} has no siblings: there is nothing to resolve, and nothing was written");
            let next = format!("`quorate put {} {} VALUE` writes a value", id.bucket, quoted_key(&id));
            return Err(Failure::general(text, next));
        }
        _ => {}
    }
    let options = WriteOptions {
        context: Some(seen.context.clone()),
        explain: args.explain,
        ..levels.write_options(args.connection.timeout)
    };
    let request = match (given, args.delete) {
        (Some(value), _) => {
            let inherited = Inheritance::of(&seen.siblings);
            let value = inherited.describe(Value { content_type: args.content_type.clone(), ..value });
            inherited.apply_expiry(WriteRequest::put(id.clone(), value).with_options(options))
        }
        (None, true) => WriteRequest::delete(id.clone()).with_options(options),
        (None, false) => {
            let take = match args.take {
                Some(take) => take,
                None => prompt_for_sibling(&id, &seen)?,
            };
            keep_sibling(&id, &seen, take, options)?
        }
    };

    let answer = client.submit(request).await.map_err(Failure::from_write_error)?;
    if let Some(explain) = &answer.explain {
        show_explain(&client, &id, explain).await;
    }
    show_written(&id, &answer, args.connection.output, false)?;
    if answer.sibling_count > 1 {
        let text = format!(
            "resolved {} siblings, but a concurrent write arrived: {id} has {} siblings now",
            seen.siblings.len(),
            answer.sibling_count
        );
        return Err(Failure::new(Exit::Siblings, text, format!("list the siblings:\n{}", siblings_command(&id))));
    }
    Ok(())
}

/// Returns the write that repeats sibling number `take` (from 1), with its content type, metadata and expiry.
fn keep_sibling(id: &ObjectId, seen: &ReadAnswer, take: usize, options: WriteOptions) -> Result<WriteRequest, Failure> {
    let Some(sibling) = take.checked_sub(1).and_then(|at| seen.siblings.get(at)) else {
        let text = format!("{id} has siblings 1 to {}, got {take}", seen.siblings.len());
        return Err(Failure::usage(text, format!("list the siblings:\n{}", siblings_command(id))));
    };

    let is_permanent = sibling.value.is_some() && sibling.expires_at.is_none();
    let ttl = if is_permanent { Lifetime::Forever } else { Lifetime::UNSPECIFIED };
    let request = WriteRequest::delete(id.clone()).with_options(WriteOptions { ttl, ..options });
    let Some(value) = sibling.value.clone() else { return Ok(request) };
    Ok(WriteRequest { value: Some(value), expires_at: sibling.expires_at, ..request })
}

/// Prompts for the number of the sibling to keep. Fails if stdin is not a terminal.
fn prompt_for_sibling(id: &ObjectId, seen: &ReadAnswer) -> Result<usize, Failure> {
    if !std::io::stdin().is_terminal() {
        let text =
            format!("cannot prompt for one of the {} siblings of {id}: stdin is not a terminal", seen.siblings.len());
        return Err(Failure::usage(text, format!("resolve them with one of:\n{}", resolve_commands(id, seen))));
    }
    note(render_siblings(seen, None, OutputStyle::stderr(), false).trim_end());
    note(&format!("Keep which sibling? [1-{}; anything else cancels]", seen.siblings.len()));
    let mut line = String::new();
    let read = std::io::stdin().lock().read_line(&mut line);
    read.map_err(|error| Failure::general(format!("cannot read stdin: {error}"), ""))?;
    line.trim().parse().map_err(|_| Failure::general("nothing was written", ""))
}

fn siblings_command(id: &ObjectId) -> String {
    format!("  quorate siblings {} {}", id.bucket, quoted_key(id))
}

/// Fetches the current actor ID of each owner and fallback node of the key. Unreachable nodes are omitted, and a
/// restarted node may no longer use the ID that it wrote with.
async fn fetch_writer_names(client: &Client, connection: &ConnectionArgs, id: &ObjectId) -> Writers {
    let Ok(Owners { owners, fallbacks, .. }) = client.owners(id).await else { return Writers::new() };
    let up = owners.into_iter().chain(fallbacks).filter(|node| node.state != "down" && !node.client.is_empty());
    let query = |node: OwnerView| async move {
        let url = connection.credentials.discovered_url(&connection.endpoints, &node.client);
        let direct = client_with(connection, |config| (config.endpoints, config.max_attempts) = (vec![url], 1)).ok()?;
        // A member whose client listener is on loopback advertises an address at which another program may listen.
        let owners = async { if direct.leads_to_node().await { direct.owners(id).await.ok() } else { None } };
        let reply = Env::real().timeout(ACTOR_LOOKUP_TIMEOUT, owners).await.ok()??;
        Some((ActorId(u64::from_str_radix(&reply.actor, 16).ok()?), node.node))
    };
    join_all(up.map(query)).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{ContextToken, Counted, ETag, FloorToken};
    use crate::protocol::causality::Dot;
    use crate::protocol::types::{Bucket, Digest, Key, Stamp, Wall};

    fn seen() -> ReadAnswer {
        let sibling = |actor, value: Option<&'static str>| SiblingView {
            dot: Dot::new(ActorId(actor), Stamp(7)),
            value: value.map(|text| Value { content_type: Some("text/plain".into()), ..Value::from(text) }),
            written_at: Wall(1_767_225_600_000),
            expires_at: None,
        };
        ReadAnswer {
            siblings: vec![sibling(1, Some("tea")), sibling(2, None)],
            context: ContextToken("c".into()),
            floor: FloorToken("f".into()),
            etag: Some(ETag { digest: Digest([0xab; 16]), expired: 0 }),
            counted: Counted::default(),
            cache: None,
            explain: None,
        }
    }

    #[test]
    fn siblings_are_numbered_and_their_writers_named() {
        let writers = Writers::from([(ActorId(1), "n2".to_owned())]);
        let lines = [
            "#  WRITTEN                   BY  TYPE        SIZE  VALUE",
            "1  2026-01-01T00:00:00.000Z  n2  text/plain  3 B   tea",
            "2  2026-01-01T00:00:00.000Z  -   -           -     (deleted)",
        ];
        assert_eq!(render_siblings(&seen(), Some(&writers), OutputStyle::plain(), false), lines.join("\n") + "\n");
    }

    #[test]
    fn selected_sibling_keeps_value_and_ttl() {
        let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new("k").unwrap());
        let mut seen = seen();
        let keep = |seen: &ReadAnswer, take| {
            let request = keep_sibling(&id, seen, take, WriteOptions::default());
            request.map(|request| (request.value, request.options.ttl, request.expires_at))
        };
        let tea = seen.siblings[0].value.clone();
        assert_eq!(keep(&seen, 1).unwrap(), (tea.clone(), Lifetime::Forever, None));
        assert_eq!(keep(&seen, 2).unwrap(), (None, Lifetime::UNSPECIFIED, None));
        for none in [0, 3] {
            assert_eq!(keep(&seen, none).unwrap_err().exit, Exit::Usage);
        }

        seen.siblings[0].expires_at = Some(Wall(7));
        assert_eq!(keep(&seen, 1).unwrap(), (tea, Lifetime::UNSPECIFIED, Some(Wall(7))));
    }

    #[test]
    fn seen_tag_has_digest_prefix_and_expired_count() {
        let etag = ETag { digest: Digest([0xab; 16]), expired: 0 };
        assert_eq!(seen_tag(Some(etag)), "abababababab");
        assert_eq!(seen_tag(Some(ETag { expired: 2, ..etag })), "abababababab-2");
        assert_eq!(seen_tag(None), "none");
    }
}
