//! Commands for sets.

use bytes::Bytes;

use super::args::{pop_count, symmetric_integer};
use super::sample::{sample, scan};
use crate::datatypes::redis::collection::Set;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

pub(super) fn sadd(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.edit::<Set>()?;
    Ok(Reply::count(members.iter().filter(|&member| set.add(member)).count()))
}

pub(super) fn srem(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.edit::<Set>()?;
    Ok(Reply::count(members.iter().filter(|&member| set.delete(member)).count()))
}

pub(super) fn scard(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<Set>()?.len()))
}

pub(super) fn sismember(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::flag(slot.read::<Set>()?.contains(&args[0])))
}

pub(super) fn smismember(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.read::<Set>()?;
    Ok(Reply::Array(members.iter().map(|member| Reply::flag(set.contains(member))).collect()))
}

pub(super) fn smembers(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::Set(slot.limit().all(slot.read::<Set>()?)?.map(|item| Reply::Bulk(item.key)).collect()))
}

pub(super) fn spop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let count = match args {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(CommandError::Syntax),
    };
    let (mut positions, items): (Vec<_>, Vec<_>) = sample::<Set>(slot, count.unwrap_or(1) as i64)?.into_iter().unzip();
    positions.sort_unstable();
    slot.edit::<Set>()?.remove_each(positions);
    let mut popped = items.into_iter().map(|item| Reply::Bulk(item.key));
    Ok(if count.is_some() { Reply::Set(popped.collect()) } else { popped.next().unwrap_or(Reply::Null) })
}

pub(super) fn srandmember(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    match args {
        [] => Ok(Reply::bulk_or_null(sample::<Set>(slot, 1)?.pop().map(|(_, item)| item.key))),
        [count] => {
            Ok(Reply::bulks(sample::<Set>(slot, symmetric_integer(count)?)?.into_iter().map(|(_, item)| item.key)))
        }
        _ => Err(CommandError::Syntax),
    }
}

pub(super) fn sscan(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    scan(slot, args, |set: &Set, page| page.of(set, |item| (item.key, None)))
}
