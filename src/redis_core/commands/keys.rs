//! Commands for a key of any type.

use bytes::Bytes;

use crate::redis_core::error::Outcome;
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::value_type::ValueType;

pub(super) fn del(slot: &mut Slot<'_>, keys: &[Bytes]) -> Outcome {
    keys.iter().try_fold(0, |count, key| Ok(count + usize::from(slot.select(key)?.delete()))).map(Reply::count)
}

pub(super) fn exists(slot: &mut Slot<'_>, keys: &[Bytes]) -> Outcome {
    keys.iter().try_fold(0, |count, key| Ok(count + usize::from(slot.select(key)?.exists()))).map(Reply::count)
}

pub(super) fn type_of(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::status(slot.value_type().map_or("none", ValueType::name)))
}
