//! Commands for a key of any type.

use bytes::Bytes;

use super::args::{Keyword, integer};
use crate::datatypes::redis::collection::paged::stored_bytes;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;
use crate::datatypes::redis::value_type::ValueType;

pub(super) fn del(slot: &mut Slot<'_>, keys: &[Bytes]) -> Outcome {
    keys.iter().try_fold(0, |count, key| Ok(count + usize::from(slot.select(key)?.invalidate()))).map(Reply::count)
}

pub(super) fn exists(slot: &mut Slot<'_>, keys: &[Bytes]) -> Outcome {
    keys.iter().try_fold(0, |count, key| Ok(count + usize::from(slot.select(key)?.exists()))).map(Reply::count)
}

pub(super) fn type_of(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::status(slot.value_type().map_or("none", ValueType::name)))
}

/// Runs `MEMORY USAGE key [SAMPLES count]`.
pub(super) fn memory(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    match (&*Keyword::of(&args[0]), &args[1..]) {
        (b"usage", [_, option, count]) if &*Keyword::of(option) == b"samples" => drop(integer(count)?),
        (b"usage", [_]) => {}
        _ => return Err(CommandError::Subcommand("memory", "USAGE")),
    }
    let entry = slot.select(&args[1])?.export()?;
    Ok(entry.map_or(Reply::Null, |entry| Reply::count(args[1].len() + stored_bytes(&entry))))
}
