//! Commands that move a value or an element to another key, or pop from the first of several keys.

use bytes::Bytes;

use super::args::{Keyword, key_count, positive};
use super::{list, sorted_set};
use crate::datatypes::redis::collection::{End, List, Set};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;
use crate::protocol::types::entry::Entry;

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
    Ok(keys[0] != keys[1] && copy_value(slot, keys, replaces, Slot::export)? && slot.select(&keys[0])?.delete())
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
    copy_value(slot, args, args.len() > 2, Slot::export_copy).map(Reply::flag)
}

fn copy_value<'a>(
    slot: &mut Slot<'a>,
    keys: &[Bytes],
    replaces: bool,
    export: fn(&mut Slot<'a>) -> Outcome<Option<Entry>>,
) -> Outcome<bool> {
    let Some(entry) = export(slot.select(&keys[0])?)? else { return Ok(false) };
    let may_write = !slot.select(&keys[1])?.exists() || replaces;
    if may_write {
        slot.import(entry);
    }
    Ok(may_write)
}

impl End {
    fn parse(arg: &[u8], [first, last]: [&str; 2]) -> Outcome<Self> {
        match &*Keyword::of(arg) {
            name if name == first.as_bytes() => Ok(Self::First),
            name if name == last.as_bytes() => Ok(Self::Last),
            _ => Err(CommandError::Syntax),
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
    let Some(element) = source.at(from.range(1, source.len()).start).map(|item| item.value) else {
        return Ok(Reply::Null);
    };
    // Pushing first checks the destination's type, and keeps the expiry of a list that is rotated.
    slot.select(&keys[1])?.edit::<List>()?.push(to, &element);
    list::take(slot.select(&keys[0])?, from, 1)?;
    Ok(Reply::Bulk(element))
}

pub(super) fn smove(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    if !slot.select(&args[0])?.exists() {
        return Ok(Reply::flag(false));
    }
    let is_member = slot.read::<Set>()?.contains(&args[2]);
    slot.select(&args[1])?.read::<Set>()?;
    if is_member && args[0] != args[1] {
        slot.edit::<Set>()?.add(&args[2]);
        slot.select(&args[0])?.edit::<Set>()?.delete(&args[2]);
    }
    Ok(Reply::flag(is_member))
}

pub(super) fn lmpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_from_first(slot, args, SIDES, |slot, end, count| list::take(slot, end, count).map(Reply::bulks))
}

pub(super) fn zmpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_from_first(slot, args, ["min", "max"], |slot, end, count| {
        let pairs = sorted_set::take(slot, end, count)?.into_iter();
        Ok(Reply::Array(pairs.map(|(member, score)| Reply::Array(vec![member, score])).collect()))
    })
}

fn pop_from_first(
    slot: &mut Slot<'_>,
    args: &[Bytes],
    ends: [&str; 2],
    pop: fn(&mut Slot<'_>, End, usize) -> Outcome,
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
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), pop(slot, end, count)?]));
        }
    }
    Ok(Reply::NullArray)
}
