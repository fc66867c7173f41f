//! Commands for a key of any type. Where a command takes several keys, all are the program's key.

use bytes::Bytes;

use crate::redis_core::error::Outcome;
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::stored::ValueType;

pub(super) fn del(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::flag(slot.delete()))
}

pub(super) fn exists(slot: &mut Slot<'_>, repeated_keys: &[Bytes]) -> Outcome {
    Ok(Reply::count(if slot.exists() { repeated_keys.len() + 1 } else { 0 }))
}

pub(super) fn type_of(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::status(slot.value_type().map_or("none", ValueType::name)))
}
