//! `XREAD` and `XREADGROUP`, without their wait.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::pending::steps_per_assignment;
use super::{entries_up_to, entry_reply, has_gap_from, id_reply, name, parse_id};
use crate::datatypes::redis::collection::stream::{Group, Pending, Stream, StreamId};
use crate::datatypes::redis::commands::args::{Keyword, integer};
use crate::datatypes::redis::error::CommandError::Invalid;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::parse_integer;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// Limits on the new entries that a consumer gets from all streams at a time. If a larger backlog made the command fail, every
/// retry would fail too.
const MAX_DELIVERED: usize = 4096;
const MAX_DELIVERED_BYTES: usize = 1 << 20;
/// Number of pending entries after which a read of a consumer's history ends, if it has found one.
const MAX_SEARCHED: usize = 65_536;

/// The arguments of either command.
#[derive(Default)]
pub(in crate::datatypes::redis::commands) struct ReadRequest<'a> {
    pub(in crate::datatypes::redis::commands) keys: &'a [Bytes],
    pub(in crate::datatypes::redis::commands) ids: &'a [Bytes],
    /// The group and the consumer.
    pub(in crate::datatypes::redis::commands) reader: Option<(&'a Bytes, &'a Bytes)>,
    pub(in crate::datatypes::redis::commands) block: Option<Duration>,
    count: Option<usize>,
    is_acknowledged: bool,
}

/// Returns the keys among the arguments after the name. A malformed request has none.
pub(in crate::datatypes::redis::commands) fn stream_keys(args: &[Bytes]) -> &[Bytes] {
    ReadRequest::parse(args, true).or_else(|_| ReadRequest::parse(args, false)).map_or(&[], |request| request.keys)
}

impl<'a> ReadRequest<'a> {
    pub(in crate::datatypes::redis::commands) fn parse(mut args: &'a [Bytes], has_group: bool) -> Outcome<Self> {
        let mut request = Self::default();
        while request.keys.is_empty() {
            let (option, rest) = args.split_first().ok_or(CommandError::Syntax)?;
            args = match (&*Keyword::of(option), rest) {
                (b"block", [millis, rest @ ..]) => {
                    let millis = parse_integer(millis).ok_or(Invalid("timeout is not an integer or out of range"))?;
                    request.block =
                        Some(Duration::from_millis(millis.try_into().or(Err(Invalid("timeout is negative")))?));
                    rest
                }
                (b"count", [count, rest @ ..]) => {
                    request.count = integer(count)?.try_into().ok().filter(|count| *count > 0);
                    rest
                }
                (b"streams", [_, ..]) if rest.len().is_multiple_of(2) => {
                    (request.keys, request.ids) = rest.split_at(rest.len() / 2);
                    &[]
                }
                (b"streams", [_, ..]) => {
                    return Err(Invalid(
                        "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                    ));
                }
                (b"group", [_, _, ..]) if !has_group => {
                    return Err(Invalid("The GROUP option is only supported by XREADGROUP. You called XREAD instead."));
                }
                (b"group", [group, consumer, rest @ ..]) => {
                    request.reader = Some((group, consumer));
                    rest
                }
                (b"noack", _) if !has_group => {
                    return Err(Invalid("The NOACK option is only supported by XREADGROUP. You called XREAD instead."));
                }
                (b"noack", _) => {
                    request.is_acknowledged = true;
                    rest
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        if has_group && request.reader.is_none() {
            Err(Invalid("Missing GROUP option for XREADGROUP"))
        } else {
            Ok(request)
        }
    }

    /// Checks one stream, and returns the ID after which to read it, or `None` for the group's new entries.
    fn position(&self, slot: &mut Slot<'_>, key: &Bytes, id: &[u8]) -> Outcome<Option<StreamId>> {
        let stream = slot.select(key)?.read::<Stream>()?;
        match (id, self.reader) {
            (_, Some((group, _))) if stream.group(group).is_none() => {
                let context = " in XREADGROUP with GROUP option";
                Err(CommandError::NoKeyOrGroup { key: name(key), group: name(group), context })
            }
            (b"$", None) => Ok(Some(stream.state().last_id)),
            (b"$", Some(_)) => Err(Invalid(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
                 specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            (b">", None) => Err(Invalid(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            (b">", Some(_)) => Ok(None),
            _ => parse_id(id).map(Some),
        }
    }

    fn run(&self, slot: &mut Slot<'_>) -> Outcome {
        // Selecting all keys first lets a transaction load them together.
        self.keys.iter().try_for_each(|key| slot.select(key).map(drop))?;
        let positions = self.keys.iter().zip(self.ids).map(|(key, id)| self.position(slot, key, id));
        let positions = positions.collect::<Outcome<Vec<_>>>()?;
        let mut replies = Vec::new();
        let mut bytes = 0;
        for (key, position) in self.keys.iter().zip(positions) {
            slot.select(key)?;
            let (entries, is_history) = match (self.reader, position) {
                (Some((group, consumer)), Some(after)) => (self.history(slot, group, consumer, after)?, true),
                (Some((group, consumer)), None) => (self.deliver(slot, group, consumer)?, false),
                (None, after) => {
                    let limit = slot.limit();
                    let stream = slot.read::<Stream>()?;
                    let entries = limit.items(stream, self.entries_after(stream, after.unwrap_or_default()))?;
                    (entries.map(entry_reply).collect(), false)
                }
            };
            bytes += entries.iter().map(Reply::approximate_len).sum::<usize>();
            slot.check_output(bytes)?;
            if is_history || !entries.is_empty() {
                replies.push((Reply::Bulk(key.clone()), Reply::Array(entries)));
            }
        }
        Ok(if replies.is_empty() { Reply::NullArray } else { Reply::NestedMap(replies) })
    }

    fn entries_after(&self, stream: &Stream, after: StreamId) -> Range<usize> {
        let all = after.next().map_or(0..0, |first| stream.entries_between(first, StreamId::MAX));
        all.start..all.start + all.len().min(self.count.unwrap_or(usize::MAX))
    }

    /// Returns the entries that no consumer of the group has received, and makes them pending.
    fn deliver(&self, slot: &mut Slot<'_>, name: &Bytes, consumer: &Bytes) -> Outcome<Vec<Reply>> {
        let now = slot.now.0;
        let stream = slot.read::<Stream>()?;
        let Some(mut group) = stream.group(name) else { return Ok(Vec::new()) };
        let mut due = self.entries_after(stream, group.last_delivered_id);
        due.end = due.end.min(due.start + MAX_DELIVERED.div_ceil(self.keys.len()));
        while due.len() > 1 && stream.min_bytes(due.clone()) > MAX_DELIVERED_BYTES / self.keys.len() {
            due.end -= due.len() / 2;
        }
        let entries: Vec<_> = stream.range(due).collect();
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        slot.spend(entries.len() * steps_per_assignment(name, consumer))?;
        let stream = slot.edit::<Stream>()?;
        for id in entries.iter().map(StreamId::of) {
            let entries_read = match group.entries_read {
                Some(read) if !has_gap_from(stream, id) => Some(read.saturating_add(1)),
                _ => entries_up_to(stream, id),
            };
            group = Group { last_delivered_id: id, entries_read };
            if !self.is_acknowledged {
                stream.assign(name, id, Pending { consumer: consumer.clone(), delivered_at: now, deliveries: 1 });
            }
        }
        stream.set_group(name, group);
        stream.update_consumer(name, consumer, |consumer| consumer.seen_at = now);
        Ok(entries.into_iter().map(entry_reply).collect())
    }

    /// Returns the consumer's pending entries, and counts that as another delivery.
    fn history(&self, slot: &mut Slot<'_>, group: &Bytes, consumer: &Bytes, after: StreamId) -> Outcome<Vec<Reply>> {
        let now = slot.now.0;
        let mut limit = slot.limit();
        let stream = slot.read::<Stream>()?;
        let owned = stream.consumer(group, consumer).map_or(0, |consumer| consumer.pending as usize);
        let wanted = owned.min(self.count.unwrap_or(usize::MAX));
        let first = if wanted > 0 { after.next() } else { None };
        let later = first.into_iter().flat_map(|first| stream.candidates_of(group, consumer, (first, StreamId::MAX)));
        let mut own = Vec::new();
        for (searched, (_, (id, pending))) in later.enumerate() {
            if pending.consumer == consumer {
                own.push((id, pending));
            }
            if own.len() == wanted || (searched >= MAX_SEARCHED && !own.is_empty()) {
                break;
            }
        }
        limit.check_count(own.len())?;
        slot.spend(own.len() * steps_per_assignment(group, consumer))?;
        let stream = slot.edit::<Stream>()?;
        stream.update_consumer(group, consumer, |consumer| consumer.seen_at = now);
        let redeliver = |(id, pending): (StreamId, Pending)| {
            let Some(entry) = stream.entry(id) else { return Reply::Array(vec![id_reply(id), Reply::NullArray]) };
            let deliveries = pending.deliveries.saturating_add(1);
            stream.assign(group, id, Pending { delivered_at: now, deliveries, ..pending });
            entry_reply(entry)
        };
        own.into_iter().map(redeliver).map(|reply| limit.deduct(reply.approximate_len()).map(|()| reply)).collect()
    }
}

pub(in crate::datatypes::redis::commands) fn xread(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    ReadRequest::parse(args, false)?.run(slot)
}

pub(in crate::datatypes::redis::commands) fn xreadgroup(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    ReadRequest::parse(args, true)?.run(slot)
}
