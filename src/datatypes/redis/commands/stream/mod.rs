//! Commands for streams: `entries` changes and lists them, `read` delivers them, `groups` manages consumer groups,
//! `pending` handles unacknowledged entries, and `info` describes a stream.

mod entries;
mod groups;
mod info;
mod pending;
mod read;

use bytes::Bytes;

pub(super) use self::entries::{xadd, xdel, xlen, xrange, xrevrange, xsetid, xtrim};
pub(super) use self::groups::xgroup;
pub(super) use self::info::xinfo;
pub(super) use self::pending::{xack, xautoclaim, xclaim, xpending};
pub(super) use self::read::{ReadRequest, stream_keys, xread, xreadgroup};
use crate::datatypes::btree::Item;
use crate::datatypes::redis::collection::stream::{Stream, StreamId, fields_of};
use crate::datatypes::redis::error::{CommandError, Outcome, excerpt};
use crate::datatypes::redis::reply::Reply;

const ALL_IDS: (StreamId, StreamId) = (StreamId::MIN, StreamId::MAX);
const INVALID_ID: CommandError = CommandError::Invalid("Invalid stream ID specified as stream command argument");
const NO_SUCH_KEY: CommandError = CommandError::Invalid("no such key");

fn parse_id(arg: &[u8]) -> Outcome<StreamId> {
    StreamId::parse(arg, 0).ok_or(INVALID_ID)
}

/// Parses an ID that may also be `-` or `+`.
fn parse_bound(arg: &[u8], missing_number: u64) -> Outcome<StreamId> {
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(arg, missing_number).ok_or(INVALID_ID),
    }
}

/// Parses the start of an interval. `(` excludes the ID.
fn parse_start(arg: &[u8]) -> Outcome<StreamId> {
    match arg {
        [b'(', id @ ..] => parse_id(id)?.next().ok_or(CommandError::Invalid("invalid start ID for the interval")),
        _ => parse_bound(arg, 0),
    }
}

fn parse_end(arg: &[u8]) -> Outcome<StreamId> {
    let [b'(', id @ ..] = arg else { return parse_bound(arg, u64::MAX) };
    let before = StreamId::parse(id, u64::MAX).ok_or(INVALID_ID)?.0.checked_sub(1);
    before.map(StreamId).ok_or(CommandError::Invalid("invalid end ID for the interval"))
}

fn id_reply(id: StreamId) -> Reply {
    Reply::bulk(id.to_string())
}

fn entry_reply(entry: Item) -> Reply {
    Reply::Array(vec![id_reply(StreamId::of(&entry)), Reply::bulks(fields_of(entry))])
}

fn number_reply(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn name(arg: &[u8]) -> String {
    excerpt(arg, 1024)
}

fn no_key_or_group(key: &Bytes, group: &Bytes) -> CommandError {
    CommandError::NoKeyOrGroup { key: name(key), group: name(group), context: "" }
}

/// Returns whether an entry from `id` on may have been deleted, so that counting the entries that a group reads is wrong.
fn has_gap_from(stream: &Stream, id: StreamId) -> bool {
    let deleted = stream.state().max_deleted_id;
    !stream.entries().is_empty() && deleted != StreamId::MIN && deleted >= id.max(stream.first_id())
}

/// Returns the number of entries that were ever added up to `id`, if the stream's state tells it.
fn entries_up_to(stream: &Stream, id: StreamId) -> Option<u64> {
    let state = stream.state();
    let first = stream.first_id();
    let len = stream.entries().len() as u64;
    if state.entries_added == 0 || id == state.last_id || (len == 0 && id < state.last_id) {
        return Some(state.entries_added);
    }
    let is_countable = id <= first && (state.max_deleted_id == StreamId::MIN || state.max_deleted_id < first);
    is_countable.then(|| state.entries_added.saturating_sub(len) + u64::from(id == first))
}
