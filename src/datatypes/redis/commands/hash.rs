//! Commands for hashes.

use bytes::Bytes;

use super::args::{double, integer};
use super::decimal::add_decimals;
use super::sample::{count_and_option, sample, scan};
use crate::datatypes::btree::Item;
use crate::datatypes::redis::collection::Hash;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::{parse_double, parse_integer};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

pub(super) fn hset(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    insert_pairs(slot, args, "hset").map(Reply::count)
}

pub(super) fn hmset(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    insert_pairs(slot, args, "hmset").map(|_| Reply::OK)
}

/// Stores fields and values, and returns the number of new fields.
fn insert_pairs(slot: &mut Slot<'_>, args: &[Bytes], command: &'static str) -> Outcome<usize> {
    let (pairs, []) = args.as_chunks() else { return Err(CommandError::Arity(command)) };
    let hash = slot.edit::<Hash>()?;
    let added = pairs.iter().filter(|[field, value]| hash.set(field, value)).count();
    slot.touch();
    Ok(added)
}

pub(super) fn hsetnx(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    if slot.read::<Hash>()?.search(&args[0]).is_ok() { Ok(Reply::Integer(0)) } else { hset(slot, args) }
}

pub(super) fn hdel(slot: &mut Slot<'_>, fields: &[Bytes]) -> Outcome {
    let hash = slot.edit::<Hash>()?;
    Ok(Reply::count(fields.iter().filter(|field| hash.delete(field)).count()))
}

pub(super) fn hincrby(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let amount = integer(&args[1])?;
    let hash = slot.edit::<Hash>()?;
    let old = hash.value(&args[0]).map_or(Some(0), |value| parse_integer(&value));
    let old = old.ok_or(CommandError::HashNotAnInteger)?;
    let sum = old.checked_add(amount).ok_or(CommandError::Overflow)?;
    hash.set(&args[0], sum.to_string().as_bytes());
    slot.touch();
    Ok(Reply::Integer(sum))
}

pub(super) fn hincrbyfloat(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    if double(&args[1])?.is_infinite() {
        return Err(CommandError::Invalid("value is NaN or Infinity"));
    }
    let hash = slot.edit::<Hash>()?;
    let old = &hash.value(&args[0]).unwrap_or_else(|| "0".into());
    parse_double(old).ok_or(CommandError::Invalid("hash value is not a float"))?;
    let sum = Bytes::from(add_decimals(old, &args[1])?);
    hash.set(&args[0], &sum);
    slot.touch();
    Ok(Reply::Bulk(sum))
}

pub(super) fn hget(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::bulk_or_null(slot.read::<Hash>()?.value(&args[0])))
}

pub(super) fn hmget(slot: &mut Slot<'_>, fields: &[Bytes]) -> Outcome {
    let hash = slot.read::<Hash>()?;
    Ok(Reply::Array(fields.iter().map(|field| Reply::bulk_or_null(hash.value(field))).collect()))
}

pub(super) fn hexists(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::flag(slot.read::<Hash>()?.search(&args[0]).is_ok()))
}

pub(super) fn hstrlen(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<Hash>()?.value(&args[0]).map_or(0, |value| value.len())))
}

pub(super) fn hlen(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<Hash>()?.len()))
}

pub(super) fn hkeys(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::bulks(slot.limit().all(slot.read::<Hash>()?)?.map(|item| item.key)))
}

pub(super) fn hvals(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::bulks(slot.limit().all(slot.read::<Hash>()?)?.map(|item| item.value)))
}

pub(super) fn hgetall(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::Map(slot.limit().all(slot.read::<Hash>()?)?.map(pair).collect()))
}

fn pair(Item { key, value }: Item) -> (Reply, Reply) {
    (Reply::Bulk(key), Reply::Bulk(value))
}

pub(super) fn hrandfield(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    if args.is_empty() {
        return Ok(Reply::bulk_or_null(sample::<Hash>(slot, 1)?.pop().map(|(_, item)| item.key)));
    }
    let (count, with_values) = count_and_option(args, b"withvalues")?;
    let sample = sample::<Hash>(slot, count)?.into_iter().map(|(_, item)| pair(item));
    Ok(if with_values { Reply::Pairs(sample.collect()) } else { Reply::Array(sample.map(|pair| pair.0).collect()) })
}

pub(super) fn hscan(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    scan(slot, args, |hash: &Hash, page| page.of(hash, |Item { key, value }| (key, Some(value))))
}
