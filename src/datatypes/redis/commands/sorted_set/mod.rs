//! Commands for sorted sets. Those that select a range are in `range`.

mod range;

use bytes::Bytes;

pub(super) use self::range::{
    members_reply, zcount, zlexcount, zrange, zrangebylex, zrangebyscore, zrangestore, zremrangebylex, zremrangebyrank,
    zremrangebyscore, zrevrange, zrevrangebylex, zrevrangebyscore,
};
use super::args::{Keyword, double, pop_count};
use super::sample::{count_and_option, sample, scan};
use crate::datatypes::redis::collection::{End, SortedSet};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::format_double;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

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
    let mut counted = 0;
    let mut last_score = None;
    let mut has_changed = false;
    for (score, member) in pairs {
        let old = set.score(member);
        if (options.nx && old.is_some()) || (options.xx && old.is_none()) {
            continue;
        }
        let new = match old {
            Some(old) if options.increments => old + score,
            _ => score,
        };
        if new.is_nan() {
            return Err(CommandError::Invalid("resulting score is not a number (NaN)"));
        }
        if old.is_some_and(|old| (options.gt && new <= old) || (options.lt && new >= old)) {
            continue;
        }
        if old != Some(new) {
            set.add(member, new);
            has_changed = true;
        }
        counted += usize::from(old.is_none_or(|old| options.counts_changes && old != new));
        last_score = Some(new);
    }
    if has_changed {
        slot.touch();
    }
    Ok(if options.increments { score_or_null(last_score) } else { Reply::count(counted) })
}

fn score_or_null(score: Option<f64>) -> Reply {
    score.map_or(Reply::Null, Reply::Double)
}

pub(super) fn zrem(slot: &mut Slot<'_>, members: &[Bytes]) -> Outcome {
    let set = slot.edit::<SortedSet>()?;
    Ok(Reply::count(members.iter().filter(|member| set.discard(member)).count()))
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
    Ok(slot.read::<SortedSet>()?.rank_of(&args[0]).map_or(Reply::Null, Reply::count))
}

pub(super) fn zrevrank(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let set = slot.read::<SortedSet>()?;
    Ok(set.rank_of(&args[0]).map_or(Reply::Null, |rank| Reply::count(set.len() - 1 - rank)))
}

pub(super) fn zpopmin(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, End::First)
}

pub(super) fn zpopmax(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, End::Last)
}

fn pop(slot: &mut Slot<'_>, args: &[Bytes], end: End) -> Outcome {
    let count = match args {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(CommandError::Syntax),
    };
    let popped = take(slot, end, count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => Reply::Pairs(popped),
        None => Reply::Array(popped.into_iter().flat_map(<[Reply; 2]>::from).collect()),
    })
}

/// Removes up to `count` members at one end, and returns them with their scores, outermost first.
pub(super) fn take(slot: &mut Slot<'_>, end: End, count: usize) -> Outcome<Vec<(Reply, Reply)>> {
    let limit = slot.limit();
    let set = slot.edit::<SortedSet>()?;
    let ranks = end.range(count, set.len());
    let pairs = limit.items(set, ranks.clone())?.map(SortedSet::pair);
    let pairs = pairs.map(|(member, score)| (Reply::Bulk(member), Reply::Double(score)));
    let pairs = if end == End::First { pairs.collect() } else { pairs.rev().collect() };
    set.remove(ranks);
    Ok(pairs)
}

pub(super) fn zrandmember(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (count, with_scores) = if args.is_empty() { (1, false) } else { count_and_option(args, b"withscores")? };
    let mut pairs = sample::<SortedSet>(slot, count)?.into_iter().map(|(_, item)| SortedSet::pair(item));
    Ok(if args.is_empty() {
        Reply::bulk_or_null(pairs.next().map(|pair| pair.0))
    } else {
        members_reply(pairs, with_scores)
    })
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
    fn printed((member, score): (Bytes, f64)) -> (Bytes, Option<Bytes>) {
        (member, Some(scanned_score(score).into()))
    }
    scan(slot, args, |set: &SortedSet, page| {
        if page.is_whole(set.by_member()) {
            (set.iter().map(SortedSet::pair).map(printed).collect(), 0)
        } else {
            page.of(set.by_member(), |item| printed(SortedSet::pair_by_member(item)))
        }
    })
}
