//! Commands for sets.

use bytes::Bytes;

use super::args::{pop_count, symmetric_integer};
use super::sample::scan;
use crate::redis_core::error::{CommandError, Outcome};
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::stored::Set;

pub(super) fn sadd(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.edit::<Set>()?;
    Ok(Reply::count(members.iter().filter(|&member| set.insert(member.clone())).count()))
}

pub(super) fn srem(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.edit::<Set>()?;
    Ok(Reply::count(members.iter().filter(|&member| set.remove(member)).count()))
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
    Ok(Reply::Set(slot.read::<Set>()?.iter().cloned().map(Reply::Bulk).collect()))
}

pub(super) fn spop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let count = match args {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(CommandError::Syntax),
    };
    let mut random = slot.random.fork();
    let set = slot.edit::<Set>()?;
    let chosen: Vec<Bytes> = random.sample(set.iter(), count.unwrap_or(1) as i64)?.into_iter().cloned().collect();
    let mut popped = chosen.iter().filter_map(|member| set.take(member)).map(Reply::Bulk);
    Ok(if count.is_some() { Reply::Set(popped.collect()) } else { popped.next().unwrap_or(Reply::Null) })
}

pub(super) fn srandmember(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let mut random = slot.random.fork();
    match args {
        [] => Ok(Reply::bulk_or_null(random.choose(slot.read::<Set>()?.iter()).cloned())),
        [count] => {
            let count = symmetric_integer(count)?;
            Ok(Reply::bulks(random.sample(slot.read::<Set>()?.iter(), count)?.into_iter().cloned()))
        }
        _ => Err(CommandError::Syntax),
    }
}

pub(super) fn sscan(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    scan(slot, args, |slot| Ok(slot.read::<Set>()?.iter().map(|member| (member.clone(), None)).collect()))
}
