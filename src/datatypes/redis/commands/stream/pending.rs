//! Commands on the entries that a group has delivered, and that no consumer has acknowledged.

use bytes::Bytes;

use super::{ALL_IDS, entry_reply, id_reply, name, no_key_or_group, number_reply, parse_end, parse_id, parse_start};
use crate::datatypes::redis::collection::stream::{Group, Pending, Stream, StreamId};
use crate::datatypes::redis::commands::args::{Keyword, integer, option_value, positive};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::parse_integer;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::{Limit, Slot};

/// Number of pending entries that `XAUTOCLAIM` examines for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

/// Returns the steps that changing one pending entry takes. Its record has a copy of both names.
pub(super) const fn steps_per_assignment(group: &[u8], consumer: &[u8]) -> usize {
    50 + (group.len() + consumer.len()) / 4
}

fn millis(arg: &[u8], message: &'static str) -> Outcome<i64> {
    parse_integer(arg).ok_or(CommandError::Invalid(message))
}

fn is_idle(pending: &Pending, min_idle: i64, now: u64) -> bool {
    now.saturating_sub(pending.delivered_at) >= min_idle.try_into().unwrap_or(0)
}

pub(in crate::datatypes::redis::commands) fn xack(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let group = &args[0];
    let stream = slot.edit::<Stream>()?;
    if stream.group(group).is_none() {
        return Ok(Reply::Integer(0));
    }
    let ids = args[1..].iter().map(|id| parse_id(id)).collect::<Outcome<Vec<_>>>()?;
    Ok(Reply::count(ids.into_iter().filter(|id| stream.acknowledge(group, *id)).count()))
}

pub(in crate::datatypes::redis::commands) fn xpending(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let key = &args[0];
    let group = &args[1];
    let now = slot.now.0;
    let limit = slot.limit();
    let (min_idle, query) = match &args[2..] {
        [] => (0, None),
        rest if !(3..=6).contains(&rest.len()) => return Err(CommandError::Syntax),
        [option, min_idle, rest @ ..] if &*Keyword::of(option) == b"idle" => (integer(min_idle)?, Some(rest)),
        rest => (0, Some(rest)),
    };
    let query = match query {
        None => None,
        Some([start, end, count, consumer @ ..]) => {
            Some((integer(count)?.try_into().unwrap_or(0), (parse_start(start)?, parse_end(end)?), consumer.first()))
        }
        Some(_) => return Err(CommandError::Syntax),
    };
    let stream = slot.select(key)?.read::<Stream>()?;
    stream.group(group).ok_or_else(|| no_key_or_group(key, group))?;
    let Some((count, ids, consumer)) = query else { return Ok(summary(stream, group)) };
    let (all, count): (Box<dyn Iterator<Item = _>>, _) = match consumer {
        Some(name) => {
            let owned = stream.consumer(group, name).map_or(0, |consumer| consumer.pending as usize);
            (Box::new(stream.candidates_of(group, name, ids).map(|(_, entry)| entry)), owned.min(count))
        }
        None => (Box::new(stream.pending(group, ids)), count),
    };
    limit.check_count(stream.pending(group, ids).len().min(count))?;
    let is_wanted =
        |pending: &Pending| consumer.is_none_or(|name| pending.consumer == name) && is_idle(pending, min_idle, now);
    let describe = |(id, Pending { consumer, delivered_at, deliveries })| {
        let idle = number_reply(now.saturating_sub(delivered_at));
        Reply::Array(vec![id_reply(id), Reply::Bulk(consumer), idle, number_reply(deliveries)])
    };
    Ok(Reply::Array(all.filter(|(_, pending)| is_wanted(pending)).take(count).map(describe).collect()))
}

fn summary(stream: &Stream, group: &Bytes) -> Reply {
    let all = || stream.pending(group, ALL_IDS);
    let Some(((first, _), (last, _))) = all().next().zip(all().next_back()) else {
        return Reply::Array(vec![Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]);
    };
    let consumers = stream.consumers(group).filter(|(_, consumer)| consumer.pending > 0);
    let consumers = consumers.map(|(name, consumer)| Reply::bulks([name, consumer.pending.to_string().into()]));
    Reply::Array(vec![Reply::count(all().len()), id_reply(first), id_reply(last), Reply::Array(consumers.collect())])
}

/// The way in which a consumer takes over pending entries.
struct Claim<'a> {
    group: &'a Bytes,
    consumer: &'a Bytes,
    now: u64,
    delivered_at: u64,
    deliveries: Option<u64>,
    only_ids: bool,
    limit: Limit,
}

impl<'a> Claim<'a> {
    /// Selects the key. `args` begins with the key, the group and the consumer.
    fn new(slot: &mut Slot<'_>, args: &'a [Bytes]) -> Outcome<Self> {
        let now = slot.now.0;
        let limit = slot.select(&args[0])?.limit();
        Ok(Self {
            group: &args[1],
            consumer: &args[2],
            now,
            delivered_at: now,
            deliveries: None,
            only_ids: false,
            limit,
        })
    }

    /// Takes over an entry that exists, and returns its reply.
    fn take(&mut self, stream: &mut Stream, entry: crate::datatypes::btree::Item, deliveries: u64) -> Outcome {
        let deliveries = self.deliveries.unwrap_or(deliveries.saturating_add((!self.only_ids).into()));
        let id = StreamId::of(&entry);
        let consumer = self.consumer.clone();
        stream.assign(self.group, id, Pending { consumer, delivered_at: self.delivered_at, deliveries });
        stream.update_consumer(self.group, self.consumer, |consumer| consumer.seen_at = self.now);
        let reply = if self.only_ids { id_reply(id) } else { entry_reply(entry) };
        self.limit.deduct(reply.approximate_len()).map(|()| reply)
    }
}

pub(in crate::datatypes::redis::commands) fn xclaim(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let key = &args[0];
    let now = slot.now.0;
    let mut claim = Claim::new(slot, args)?;
    slot.spend(args.len() * steps_per_assignment(claim.group, claim.consumer))?;
    let stream = slot.edit::<Stream>()?;
    let mut group: Group = stream.group(claim.group).ok_or_else(|| no_key_or_group(key, claim.group))?;
    let min_idle = millis(&args[3], "Invalid min-idle-time argument for XCLAIM")?;
    let ids: Vec<_> = args[4..].iter().map_while(|id| parse_id(id).ok()).collect();
    let mut options = args[4 + ids.len()..].iter();
    let mut forces = false;
    let mut last_id = StreamId::MIN;
    let in_past = |time: i64| u64::try_from(time).map_or(now, |time| time.min(now));
    while let Some(option) = options.next() {
        let unknown = || CommandError::UnknownClaimOption(name(option));
        let mut value = || options.next().ok_or_else(unknown);
        match &*Keyword::of(option) {
            b"force" => forces = true,
            b"justid" => claim.only_ids = true,
            b"idle" => {
                let idle = millis(value()?, "Invalid IDLE option argument for XCLAIM")?;
                claim.delivered_at = in_past((now as i64).saturating_sub(idle));
            }
            b"time" => claim.delivered_at = in_past(millis(value()?, "Invalid TIME option argument for XCLAIM")?),
            b"retrycount" => {
                claim.deliveries = millis(value()?, "Invalid RETRYCOUNT option argument for XCLAIM")?.try_into().ok()
            }
            b"lastid" => last_id = parse_id(value()?)?,
            _ => return Err(unknown()),
        }
    }
    group.last_delivered_id = group.last_delivered_id.max(last_id);
    stream.set_group(claim.group, group);
    let mut replies = Vec::new();
    for id in ids {
        match (stream.entry(id), stream.pending_entry(claim.group, id)) {
            (None, _) => drop(stream.acknowledge(claim.group, id)),
            (Some(entry), Some(pending)) if is_idle(&pending, min_idle, now) => {
                replies.push(claim.take(stream, entry, pending.deliveries)?)
            }
            (Some(entry), None) if forces => replies.push(claim.take(stream, entry, 1)?),
            _ => {}
        }
    }
    Ok(Reply::Array(replies))
}

pub(in crate::datatypes::redis::commands) fn xautoclaim(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let key = &args[0];
    let now = slot.now.0;
    let mut claim = Claim::new(slot, args)?;
    let min_idle = millis(&args[3], "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = parse_start(&args[4])?;
    let mut options = args[5..].iter();
    let mut count = 100;
    while let Some(option) = options.next() {
        match &*Keyword::of(option) {
            b"count" => count = positive(option_value(&mut options)?, "COUNT must be > 0")?,
            b"justid" => claim.only_ids = true,
            _ => return Err(CommandError::Syntax),
        }
    }
    let stream = slot.read::<Stream>()?;
    let attempts = count.saturating_mul(ATTEMPTS_PER_CLAIM);
    stream.group(claim.group).ok_or_else(|| no_key_or_group(key, claim.group))?;
    let later = stream.pending(claim.group, (start, StreamId::MAX)).len();
    slot.spend(later.min(attempts) * steps_per_assignment(claim.group, claim.consumer))?;
    let stream = slot.edit::<Stream>()?;
    let candidates: Vec<_> =
        stream.pending(claim.group, (start, StreamId::MAX)).take(attempts.saturating_add(1)).collect();
    let mut candidates = candidates.into_iter();
    let mut claimed = Vec::new();
    let mut deleted = Vec::new();
    for (id, pending) in candidates.by_ref().take(attempts) {
        match stream.entry(id) {
            None => {
                if stream.acknowledge(claim.group, id) {
                    deleted.push(id_reply(id));
                }
            }
            Some(entry) if is_idle(&pending, min_idle, now) => {
                claimed.push(claim.take(stream, entry, pending.deliveries)?)
            }
            Some(_) => {}
        }
        if claimed.len() + deleted.len() == count {
            break;
        }
    }
    let next = candidates.next().map_or(StreamId::MIN, |(id, _)| id);
    Ok(Reply::Array(vec![id_reply(next), Reply::Array(claimed), Reply::Array(deleted)]))
}
