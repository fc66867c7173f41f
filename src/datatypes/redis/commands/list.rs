//! Commands for lists.

use bytes::Bytes;

use super::args::{
    Keyword, from_start, index_range, integer, non_negative, option_value, pop_count, symmetric_integer,
};
use crate::datatypes::redis::collection::{End, List};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::limits::BYTES_PER_STEP;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

pub(super) fn lpush(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    let list = slot.edit::<List>()?;
    elements.iter().for_each(|element| list.push(End::First, element));
    Ok(Reply::count(list.len()))
}

pub(super) fn rpush(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    let list = slot.edit::<List>()?;
    elements.iter().for_each(|element| list.push(End::Last, element));
    Ok(Reply::count(list.len()))
}

pub(super) fn lpushx(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    if slot.exists() { lpush(slot, elements) } else { Ok(Reply::Integer(0)) }
}

pub(super) fn rpushx(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    if slot.exists() { rpush(slot, elements) } else { Ok(Reply::Integer(0)) }
}

pub(super) fn lpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, End::First, "lpop")
}

pub(super) fn rpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, End::Last, "rpop")
}

fn pop(slot: &mut Slot<'_>, args: &[Bytes], end: End, command: &'static str) -> Outcome {
    let count = match args {
        [] => return Ok(Reply::bulk_or_null(take(slot, end, 1)?.pop())),
        [count] => pop_count(count)?,
        _ => return Err(CommandError::Arity(command)),
    };
    Ok(if slot.read::<List>()?.is_empty() { Reply::NullArray } else { Reply::bulks(take(slot, end, count)?) })
}

/// Removes up to `count` elements at one end, and returns them outermost first.
pub(super) fn take(slot: &mut Slot<'_>, end: End, count: usize) -> Outcome<Vec<Bytes>> {
    let limit = slot.limit();
    let list = slot.edit::<List>()?;
    let range = end.range(count, list.len());
    let elements = limit.items(list, range.clone())?.map(|item| item.value);
    let elements = if end == End::First { elements.collect() } else { elements.rev().collect() };
    list.remove(range);
    Ok(elements)
}

pub(super) fn llen(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<List>()?.len()))
}

pub(super) fn lindex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let list = slot.read::<List>()?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(Reply::bulk_or_null(position(list, &args[0])?.and_then(|index| list.at(index)).map(|item| item.value)))
}

pub(super) fn lset(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let list = slot.edit::<List>()?;
    if list.is_empty() {
        return Err(CommandError::Invalid("no such key"));
    }
    let index = position(list, &args[0])?.ok_or(CommandError::Invalid("index out of range"))?;
    list.set(index, &args[1]);
    slot.touch();
    Ok(Reply::OK)
}

/// Parses an index, and returns its position if the list has one.
fn position(list: &List, arg: &[u8]) -> Outcome<Option<usize>> {
    Ok(usize::try_from(from_start(integer(arg)?, list.len())).ok().filter(|index| *index < list.len()))
}

pub(super) fn lrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let start = integer(&args[0])?;
    let stop = integer(&args[1])?;
    let limit = slot.limit();
    let list = slot.read::<List>()?;
    Ok(Reply::bulks(limit.items(list, index_range(start, stop, list.len()))?.map(|item| item.value)))
}

pub(super) fn ltrim(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let start = integer(&args[0])?;
    let stop = integer(&args[1])?;
    let list = slot.edit::<List>()?;
    let kept = index_range(start, stop, list.len());
    list.remove(kept.end..list.len());
    list.remove(0..kept.start);
    slot.touch();
    Ok(Reply::OK)
}

/// Returns the first `count` positions of `wanted` among the `max_len` elements at one end.
fn search(slot: &mut Slot<'_>, wanted: &Bytes, end: End, max_len: usize, count: usize) -> Outcome<Vec<usize>> {
    let mut steps = 0;
    let budget = slot.budget.steps();
    let list = slot.read::<List>()?;
    let range = end.range(max_len, list.len());
    let mut elements = range.clone().zip(list.range(range));
    let mut found = Vec::new();
    while found.len() < count && steps as u64 <= budget {
        let Some((position, item)) = (if end == End::First { elements.next() } else { elements.next_back() }) else {
            break;
        };
        steps += 1 + if item.value.len() == wanted.len() { wanted.len() / BYTES_PER_STEP } else { 0 };
        if item.value == wanted {
            found.push(position);
        }
    }
    slot.spend(steps).map(|()| found)
}

const fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

pub(super) fn linsert(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let offset = match &*Keyword::of(&args[0]) {
        b"before" => 0,
        b"after" => 1,
        _ => return Err(CommandError::Syntax),
    };
    let pivot = search(slot, &args[1], End::First, usize::MAX, 1)?.pop();
    let list = slot.edit::<List>()?;
    let Some(pivot) = pivot else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + offset, &args[2]);
    Ok(Reply::count(list.len()))
}

pub(super) fn lrem(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let count = integer(&args[0])?;
    let end = if count < 0 { End::Last } else { End::First };
    let mut positions = search(slot, &args[1], end, usize::MAX, or_unlimited(count.unsigned_abs() as usize))?;
    positions.sort_unstable();
    let removed = positions.len();
    slot.edit::<List>()?.remove_each(positions);
    Ok(Reply::count(removed))
}

pub(super) fn lpos(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    const ZERO_RANK: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                             negative to start from the end of the list";
    let mut rank = 1;
    let mut count = None;
    let mut max_len = 0;
    let mut options = args[1..].iter();
    while let Some(option) = options.next() {
        let value = option_value(&mut options)?;
        match &*Keyword::of(option) {
            b"rank" if value == "0" => return Err(CommandError::Invalid(ZERO_RANK)),
            b"rank" => rank = symmetric_integer(value)?,
            b"count" => count = Some(non_negative(value, "COUNT can't be negative")?),
            b"maxlen" => max_len = non_negative(value, "MAXLEN can't be negative")?,
            _ => return Err(CommandError::Syntax),
        }
    }
    let end = if rank < 0 { End::Last } else { End::First };
    let skipped = rank.unsigned_abs() as usize - 1;
    let wanted = count.map_or(1, or_unlimited).saturating_add(skipped);
    let found = search(slot, &args[0], end, or_unlimited(max_len), wanted)?;
    let mut matches = found.into_iter().skip(skipped).map(Reply::count);
    Ok(if count.is_some() { Reply::Array(matches.collect()) } else { matches.next().unwrap_or(Reply::Null) })
}
