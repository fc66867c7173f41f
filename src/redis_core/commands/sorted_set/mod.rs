//! Commands for sorted sets. Those that select a range are in `range`.

mod range;

use bytes::Bytes;

pub(super) use self::range::{
    members_reply, zcount, zlexcount, zrange, zrangebylex, zrangebyscore, zrangestore, zremrangebylex, zremrangebyrank,
    zremrangebyscore, zrevrange, zrevrangebylex, zrevrangebyscore,
};
use super::args::{Keyword, double, pop_count};
use super::sample::{count_and_option, scan};
use crate::redis_core::error::{CommandError, Outcome};
use crate::redis_core::number::format_double;
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::sorted_set::SortedSet;

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    counts_changes: bool,
    increments: bool,
}

pub(super) fn zadd(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    add(slot, args, AddOptions::default())
}

pub(super) fn zincrby(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    add(slot, args, AddOptions { increments: true, ..AddOptions::default() })
}

impl AddOptions {
    /// Adds the leading options of `args`, and returns the scores and members that follow them.
    fn parse<'a>(&mut self, mut args: &'a [Bytes]) -> Outcome<Vec<(f64, &'a Bytes)>> {
        while let [option, rest @ ..] = args {
            match &*Keyword::of(option) {
                b"nx" => self.nx = true,
                b"xx" => self.xx = true,
                b"gt" => self.gt = true,
                b"lt" => self.lt = true,
                b"ch" => self.counts_changes = true,
                b"incr" => self.increments = true,
                _ => break,
            }
            args = rest;
        }
        let (pairs @ [_, ..], []) = args.as_chunks() else { return Err(CommandError::Syntax) };
        let conflict = if self.nx && self.xx {
            "XX and NX options at the same time are not compatible"
        } else if (self.nx && (self.gt || self.lt)) || (self.gt && self.lt) {
            "GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && pairs.len() > 1 {
            "INCR option supports a single increment-element pair"
        } else {
            return pairs.iter().map(|[score, member]| Ok((double(score)?, member))).collect();
        };
        Err(CommandError::Invalid(conflict))
    }
}

fn add(slot: &mut Slot<'_>, args: &[Bytes], mut options: AddOptions) -> Outcome {
    let pairs = options.parse(args)?;
    let set = slot.edit::<SortedSet>()?;
    let (mut counted, mut last_score) = (0, None);
    for (score, member) in pairs {
        let old = set.score(member);
        if (options.nx && old.is_some()) || (options.xx && old.is_none()) {
            continue;
        }
        let new = old.filter(|_| options.increments).map_or(score, |old| old + score);
        if new.is_nan() {
            return Err(CommandError::Invalid("resulting score is not a number (NaN)"));
        }
        if old.is_some_and(|old| (options.gt && new <= old) || (options.lt && new >= old)) {
            continue;
        }
        set.insert(member.clone(), new);
        counted += usize::from(old.is_none_or(|old| options.counts_changes && old != new));
        last_score = Some(new);
    }
    Ok(if options.increments { score_or_null(last_score) } else { Reply::count(counted) })
}

fn score_or_null(score: Option<f64>) -> Reply {
    score.map_or(Reply::Null, Reply::Double)
}

pub(super) fn zrem(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.edit::<SortedSet>()?;
    Ok(Reply::count(members.iter().filter(|member| set.remove(member)).count()))
}

pub(super) fn zcard(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<SortedSet>()?.len()))
}

pub(super) fn zscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(score_or_null(slot.read::<SortedSet>()?.score(&args[0])))
}

pub(super) fn zmscore(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.read::<SortedSet>()?;
    Ok(Reply::Array(members.iter().map(|member| score_or_null(set.score(member))).collect()))
}

pub(super) fn zrank(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(slot.read::<SortedSet>()?.rank(&args[0]).map_or(Reply::Null, Reply::count))
}

pub(super) fn zrevrank(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    Ok(slot.read::<SortedSet>()?.reverse_rank(&args[0]).map_or(Reply::Null, Reply::count))
}

pub(super) fn zpopmin(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, SortedSet::pop_first)
}

pub(super) fn zpopmax(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, SortedSet::pop_last)
}

fn pop(slot: &mut Slot<'_>, args: &[Bytes], take: fn(&mut SortedSet) -> Option<(Bytes, f64)>) -> Outcome {
    let count = match args {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(CommandError::Syntax),
    };
    let set = slot.edit::<SortedSet>()?;
    let popped = std::iter::from_fn(|| take(set)).take(count.unwrap_or(1));
    let popped = popped.map(|(member, score)| (Reply::Bulk(member), Reply::Double(score)));
    Ok(match count {
        Some(_) => Reply::Pairs(popped.collect()),
        None => Reply::Array(popped.flat_map(<[Reply; 2]>::from).collect()),
    })
}

pub(super) fn zrandmember(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let mut random = slot.random.fork();
    if args.is_empty() {
        return Ok(Reply::bulk_or_null(random.choose(slot.read::<SortedSet>()?.members()).cloned()));
    }
    let (count, with_scores) = count_and_option(args, b"withscores")?;
    Ok(members_reply(random.sample(slot.read::<SortedSet>()?.iter(), count)?.into_iter(), with_scores))
}

/// Prints a score for `ZSCAN`, which unlike other commands gives large integers no exponent.
fn scanned_score(score: f64) -> String {
    if score.fract() == 0.0 && score.abs() <= (1_u64 << 62) as f64 {
        (score as i64).to_string()
    } else {
        format_double(score)
    }
}

pub(super) fn zscan(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    /// Number of steps that printing a score takes.
    const STEPS_PER_SCORE: usize = 16;
    scan(slot, args, |slot| {
        let len = slot.read::<SortedSet>()?.len();
        slot.spend(len * STEPS_PER_SCORE)?;
        let members = slot.read::<SortedSet>()?.iter();
        Ok(members.map(|(member, score)| (member.clone(), Some(scanned_score(score).into()))).collect())
    })
}
