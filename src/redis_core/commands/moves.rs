//! Commands that move a value or an element to another key, or pop from the first of several keys.

use bytes::Bytes;

use super::args::{Keyword, key_count, positive};
use crate::redis_core::error::{CommandError, Outcome};
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::sorted_set::SortedSet;
use crate::redis_core::stored::{List, Set, Variant};

pub(super) fn rename(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    move_value(slot, args, true).map(|_| Reply::OK)
}

pub(super) fn renamenx(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    move_value(slot, args, false).map(Reply::flag)
}

fn move_value(slot: &mut Slot<'_>, keys: &[Bytes], replaces: bool) -> Outcome<bool> {
    if !slot.select(&keys[0])?.exists() {
        return Err(CommandError::Invalid("no such key"));
    }
    Ok(keys[0] != keys[1] && copy_value(slot, keys, replaces)? && slot.select(&keys[0])?.delete())
}

pub(super) fn copy(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    for option in &args[2..] {
        match &*Keyword::of(option) {
            b"replace" => {}
            b"db" => return Err(CommandError::Invalid("COPY works within one database; omit DB")),
            _ => return Err(CommandError::Syntax),
        }
    }
    if args[0] == args[1] {
        return Err(CommandError::Invalid("source and destination objects are the same"));
    }
    copy_value(slot, args, args.len() > 2).map(Reply::flag)
}

fn copy_value(slot: &mut Slot<'_>, keys: &[Bytes], replaces: bool) -> Outcome<bool> {
    let Some(entry) = slot.select(&keys[0])?.export()? else { return Ok(false) };
    let may_write = !slot.select(&keys[1])?.exists() || replaces;
    if may_write {
        slot.import(entry);
    }
    Ok(may_write)
}

/// The first or last end of a list or sorted set.
#[derive(Clone, Copy)]
enum End {
    First,
    Last,
}

impl End {
    fn parse(arg: &[u8], [first, last]: [&str; 2]) -> Outcome<Self> {
        match &*Keyword::of(arg) {
            name if name == first.as_bytes() => Ok(Self::First),
            name if name == last.as_bytes() => Ok(Self::Last),
            _ => Err(CommandError::Syntax),
        }
    }

    fn pop(self, list: &mut List) -> Option<Bytes> {
        match self {
            Self::First => list.pop_front(),
            Self::Last => list.pop_back(),
        }
    }
}

const SIDES: [&str; 2] = ["left", "right"];

pub(super) fn lmove(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    move_element(slot, args, End::parse(&args[2], SIDES)?, End::parse(&args[3], SIDES)?)
}

pub(super) fn rpoplpush(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    move_element(slot, args, End::Last, End::First)
}

fn move_element(slot: &mut Slot<'_>, keys: &[Bytes], from: End, to: End) -> Outcome {
    let source = slot.select(&keys[0])?.read::<List>()?;
    let element = if matches!(from, End::First) { source.front() } else { source.back() };
    let Some(element) = element.cloned() else { return Ok(Reply::Null) };
    // Pushing first checks the destination's type, and keeps the expiry of a list that is rotated.
    let destination = slot.select(&keys[1])?.edit::<List>()?;
    match to {
        End::First => destination.push_front(element.clone()),
        End::Last => destination.push_back(element.clone()),
    }
    from.pop(slot.select(&keys[0])?.edit()?);
    Ok(Reply::Bulk(element))
}

pub(super) fn smove(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    if !slot.select(&args[0])?.exists() {
        return Ok(Reply::flag(false));
    }
    let is_member = slot.read::<Set>()?.contains(&args[2]);
    slot.select(&args[1])?.read::<Set>()?;
    if is_member && args[0] != args[1] {
        slot.edit::<Set>()?.insert(args[2].clone());
        slot.select(&args[0])?.edit::<Set>()?.remove(&args[2]);
    }
    Ok(Reply::flag(is_member))
}

pub(super) fn lmpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_from_first(slot, args, SIDES, |list, end| end.pop(list).map(Reply::Bulk))
}

pub(super) fn zmpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_from_first(slot, args, ["min", "max"], |set: &mut SortedSet, end| {
        let (member, score) = if matches!(end, End::First) { set.pop_first() } else { set.pop_last() }?;
        Some(Reply::Array(vec![Reply::Bulk(member), Reply::Double(score)]))
    })
}

fn pop_from_first<T: Variant>(
    slot: &mut Slot<'_>,
    args: &[Bytes],
    ends: [&str; 2],
    pop: fn(&mut T, End) -> Option<Reply>,
) -> Outcome {
    let Some((keys, [end, options @ ..])) = args[1..].split_at_checked(key_count(&args[0])?) else {
        return Err(CommandError::Syntax);
    };
    let end = End::parse(end, ends)?;
    let (count, rest) = match options {
        [name, count, rest @ ..] if &*Keyword::of(name) == b"count" => {
            (positive(count, "count should be greater than 0")?, rest)
        }
        rest => (1, rest),
    };
    if !rest.is_empty() {
        return Err(CommandError::Syntax);
    }
    for key in keys {
        if slot.select(key)?.exists() {
            let collection = slot.edit::<T>()?;
            let popped = std::iter::from_fn(|| pop(collection, end)).take(count).collect();
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Array(popped)]));
        }
    }
    Ok(Reply::NullArray)
}
