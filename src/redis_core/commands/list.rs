//! Commands for lists.

use bytes::Bytes;

use super::args::{
    Keyword, from_start, index_range, integer, non_negative, option_value, pop_count, symmetric_integer,
};
use crate::redis_core::error::{CommandError, Outcome};
use crate::redis_core::limits::BYTES_PER_STEP;
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::stored::List;

pub(super) fn lpush(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    let list = slot.edit::<List>()?;
    elements.iter().for_each(|element| list.push_front(element.clone()));
    Ok(Reply::count(list.len()))
}

pub(super) fn rpush(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    let list = slot.edit::<List>()?;
    list.extend(elements.iter().cloned());
    Ok(Reply::count(list.len()))
}

pub(super) fn lpushx(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    if slot.exists() { lpush(slot, elements) } else { Ok(Reply::Integer(0)) }
}

pub(super) fn rpushx(slot: &mut Slot<'_>, elements: &[Bytes]) -> Outcome {
    if slot.exists() { rpush(slot, elements) } else { Ok(Reply::Integer(0)) }
}

pub(super) fn lpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, List::pop_front, "lpop")
}

pub(super) fn rpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, List::pop_back, "rpop")
}

fn pop(slot: &mut Slot<'_>, args: &[Bytes], take: fn(&mut List) -> Option<Bytes>, command: &'static str) -> Outcome {
    let count = match args {
        [] => return Ok(Reply::bulk_or_null(take(slot.edit()?))),
        [count] => pop_count(count)?,
        _ => return Err(CommandError::Arity(command)),
    };
    let list = slot.edit::<List>()?;
    Ok(if list.is_empty() { Reply::NullArray } else { Reply::bulks(std::iter::from_fn(|| take(list)).take(count)) })
}

pub(super) fn llen(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<List>()?.len()))
}

pub(super) fn lindex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let list = slot.read::<List>()?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(Reply::bulk_or_null(position(list, &args[0])?.map(|index| list[index].clone())))
}

pub(super) fn lset(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let list = slot.edit::<List>()?;
    if list.is_empty() {
        return Err(CommandError::Invalid("no such key"));
    }
    let index = position(list, &args[0])?.ok_or(CommandError::Invalid("index out of range"))?;
    list[index] = args[1].clone();
    Ok(Reply::OK)
}

/// Parses an index, and returns its position if the list has one.
fn position(list: &List, arg: &[u8]) -> Outcome<Option<usize>> {
    Ok(usize::try_from(from_start(integer(arg)?, list.len())).ok().filter(|index| *index < list.len()))
}

pub(super) fn lrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (start, stop) = (integer(&args[0])?, integer(&args[1])?);
    let list = slot.read::<List>()?;
    Ok(Reply::bulks(list.range(index_range(start, stop, list.len())).cloned()))
}

pub(super) fn ltrim(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (start, stop) = (integer(&args[0])?, integer(&args[1])?);
    let list = slot.edit::<List>()?;
    let kept = index_range(start, stop, list.len());
    list.truncate(kept.end);
    list.drain(..kept.start);
    Ok(Reply::OK)
}

/// Counts the steps of comparing every element with `wanted`.
fn spend_on_search(slot: &mut Slot<'_>, wanted: &[u8]) -> Outcome<()> {
    let same_len = slot.read::<List>()?.iter().filter(|element| element.len() == wanted.len()).count();
    slot.spend(same_len * wanted.len() / BYTES_PER_STEP)
}

pub(super) fn linsert(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let offset = match &*Keyword::of(&args[0]) {
        b"before" => 0,
        b"after" => 1,
        _ => return Err(CommandError::Syntax),
    };
    spend_on_search(slot, &args[1])?;
    let list = slot.edit::<List>()?;
    let Some(pivot) = list.iter().position(|element| *element == args[1]) else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + offset, args[2].clone());
    Ok(Reply::count(list.len()))
}

pub(super) fn lrem(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let count = integer(&args[0])?;
    spend_on_search(slot, &args[1])?;
    let list = slot.edit::<List>()?;
    let matches = list.iter().filter(|element| **element == args[1]).count();
    let removed = if count == 0 { matches } else { count.unsigned_abs().min(matches as u64) as usize };
    let doomed = if count < 0 { matches - removed..matches } else { 0..removed };
    let mut ordinals = 0..;
    list.retain(|element| *element != args[1] || ordinals.next().is_some_and(|ordinal| !doomed.contains(&ordinal)));
    Ok(Reply::count(removed))
}

pub(super) fn lpos(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    const ZERO_RANK: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                             negative to start from the end of the list";
    let (mut rank, mut count, mut max_len) = (1, None, 0);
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
    spend_on_search(slot, &args[0])?;
    let list = slot.read::<List>()?;
    let or_unlimited = |limit| if limit == 0 { usize::MAX } else { limit };
    let mut matches = (0..list.len().min(or_unlimited(max_len)))
        .map(|visited| if rank < 0 { list.len() - 1 - visited } else { visited })
        .filter(|index| list[*index] == args[0])
        .skip(usize::try_from(rank.abs() - 1).unwrap_or(usize::MAX))
        .map(Reply::count);
    Ok(match count {
        Some(count) => Reply::Array(matches.take(or_unlimited(count)).collect()),
        None => matches.next().unwrap_or(Reply::Null),
    })
}
