//! `XINFO`, which describes a stream, its groups and their consumers.

use bytes::Bytes;

use super::{ALL_IDS, NO_SUCH_KEY, entries_up_to, entry_reply, has_gap_from, id_reply, name, number_reply};
use crate::datatypes::redis::collection::stream::{Consumer, Group, Pending, Stream};
use crate::datatypes::redis::commands::args::{Keyword, integer};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::{Limit, Slot};

/// Number of entries in each list of `XINFO STREAM FULL`, unless it has a `COUNT`.
const DEFAULT_COUNT: usize = 10;
/// Least size that a group, a consumer or a pending entry adds to its reply.
const MIN_ROW_BYTES: usize = 32;

type Fields = Vec<(&'static str, Reply)>;

pub(in crate::datatypes::redis::commands) fn xinfo(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let subcommand = Keyword::of(&args[0]);
    let now = slot.now.0;
    let limit = slot.limit();
    match (&*subcommand, args.len()) {
        (b"stream", 2..) | (b"groups", 2) | (b"consumers", 3) => {}
        _ => return Err(CommandError::Subcommand("xinfo", "STREAM, GROUPS and CONSUMERS")),
    }
    let stream =
        Some(slot.select(&args[1])?.read::<Stream>()?).filter(|stream| !stream.is_empty()).ok_or(NO_SUCH_KEY)?;
    let is = |arg: &Bytes, word: &[u8]| &*Keyword::of(arg) == word;
    match (&*subcommand, &args[2..]) {
        (b"groups", _) => {
            Ok(Reply::Array(stream.groups().map(|(name, group)| group_summary(stream, name, group)).collect()))
        }
        (b"consumers", [group]) => {
            stream.group(group).ok_or_else(|| CommandError::NoGroup { key: name(&args[1]), group: name(group) })?;
            let describe = |(name, Consumer { seen_at, pending })| {
                let idle = number_reply(now.saturating_sub(seen_at));
                Reply::fields([("name", Reply::Bulk(name)), ("pending", number_reply(pending)), ("idle", idle)])
            };
            Ok(Reply::Array(stream.consumers(group).map(describe).collect()))
        }
        (_, []) => {
            let entries = || stream.range(stream.entries());
            let [first, last] =
                [entries().next(), entries().next_back()].map(|entry| entry.map_or(Reply::Null, entry_reply));
            let rest = [("groups", Reply::count(stream.groups().len())), ("first-entry", first), ("last-entry", last)];
            Ok(Reply::fields(stream_fields(stream).into_iter().chain(rest)))
        }
        (_, [full]) if is(full, b"full") => in_full(stream, DEFAULT_COUNT, limit),
        (_, [full, option, count]) if is(full, b"full") && is(option, b"count") => match integer(count)?.try_into() {
            Ok(0) => in_full(stream, usize::MAX, limit),
            count => in_full(stream, count.unwrap_or(DEFAULT_COUNT), limit),
        },
        _ => {
            Err(CommandError::Invalid("unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP."))
        }
    }
}

/// Clients expect the fields about Redis's radix tree, which does not exist here.
fn stream_fields(stream: &Stream) -> Fields {
    let state = stream.state();
    vec![
        ("length", Reply::count(stream.entries().len())),
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", id_reply(state.last_id)),
        ("max-deleted-entry-id", id_reply(state.max_deleted_id)),
        ("entries-added", number_reply(state.entries_added)),
        ("recorded-first-entry-id", id_reply(stream.first_id())),
    ]
}

fn progress(stream: &Stream, Group { last_delivered_id, entries_read }: Group) -> Fields {
    let added = stream.state().entries_added;
    let is_counted = entries_read.is_some() && added > 0 && !has_gap_from(stream, last_delivered_id);
    let read = if is_counted { entries_read } else { entries_up_to(stream, last_delivered_id) };
    vec![
        ("last-delivered-id", id_reply(last_delivered_id)),
        ("entries-read", entries_read.map_or(Reply::Null, number_reply)),
        ("lag", read.map_or(Reply::Null, |read| Reply::Integer((added as i64).wrapping_sub(read as i64)))),
    ]
}

fn group_summary(stream: &Stream, name: Bytes, group: Group) -> Reply {
    let consumers = stream.consumers(&name).len();
    let pending = stream.pending(&name, ALL_IDS).len();
    let first =
        [("name", Reply::Bulk(name)), ("consumers", Reply::count(consumers)), ("pending", Reply::count(pending))];
    Reply::fields(first.into_iter().chain(progress(stream, group)))
}

fn in_full(stream: &Stream, count: usize, mut limit: Limit) -> Outcome {
    let all = stream.entries();
    limit.deduct(stream.groups().len() * MIN_ROW_BYTES)?;
    let entries = limit.items(stream, all.start..all.start + all.len().min(count))?.map(entry_reply).collect();
    let groups = stream
        .groups()
        .map(|(name, group)| group_in_full(stream, name, group, count, &mut limit))
        .collect::<Outcome<_>>()?;
    let rest = [("entries", Reply::Array(entries)), ("groups", Reply::Array(groups))];
    Ok(Reply::fields(stream_fields(stream).into_iter().chain(rest)))
}

fn group_in_full(stream: &Stream, name: Bytes, group: Group, count: usize, limit: &mut Limit) -> Outcome {
    let listed = stream.pending(&name, ALL_IDS).take(count);
    limit.deduct((listed.len() + stream.consumers(&name).len()) * MIN_ROW_BYTES)?;
    for (_, consumer) in stream.consumers(&name) {
        limit.deduct(count.min(consumer.pending as usize).saturating_mul(MIN_ROW_BYTES))?;
    }
    let listed = listed.map(|(id, Pending { consumer, delivered_at, deliveries })| {
        Reply::Array(vec![id_reply(id), Reply::Bulk(consumer), number_reply(delivered_at), number_reply(deliveries)])
    });
    let mut by_consumer = stream.first_pending_by_consumer(&name, count);
    let describe = |(name, Consumer { seen_at, pending }): (Bytes, _)| {
        let own = by_consumer.remove(&name).into_iter().flatten().map(|(id, pending)| {
            Reply::Array(vec![id_reply(id), number_reply(pending.delivered_at), number_reply(pending.deliveries)])
        });
        Reply::fields([
            ("name", Reply::Bulk(name)),
            ("seen-time", number_reply(seen_at)),
            ("pel-count", number_reply(pending)),
            ("pending", Reply::Array(own.collect())),
        ])
    };
    let rest = [
        ("pel-count", Reply::count(stream.pending(&name, ALL_IDS).len())),
        ("pending", Reply::Array(listed.collect())),
        ("consumers", Reply::Array(stream.consumers(&name).map(describe).collect())),
    ];
    Ok(Reply::fields([("name", Reply::Bulk(name))].into_iter().chain(progress(stream, group)).chain(rest)))
}
