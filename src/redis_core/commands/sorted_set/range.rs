//! Commands that select a range of a sorted set by rank, score or member.

use std::ops::Range;

use bytes::Bytes;

use crate::redis_core::commands::args::{Keyword, index_range, integer};
use crate::redis_core::error::{CommandError, Outcome};
use crate::redis_core::number::parse_rounded;
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;
use crate::redis_core::sorted_set::SortedSet;

/// The property that a range selects by.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// A point between elements: just before or just after a value.
#[derive(Clone, Copy)]
enum Cut<T> {
    Start,
    Before(T),
    After(T),
    End,
}

impl<T: PartialOrd> Cut<T> {
    /// Returns the cut at the lower or upper end of a range.
    fn at(value: T, is_upper: bool, is_inclusive: bool) -> Self {
        if is_upper == is_inclusive { Self::After(value) } else { Self::Before(value) }
    }

    /// Returns the number of leading values that precede the cut.
    fn rank(&self, values: impl Iterator<Item = T>) -> usize {
        let precedes = |value: &T| match self {
            Self::Start => false,
            Self::Before(cut) => value < cut,
            Self::After(cut) => value <= cut,
            Self::End => true,
        };
        values.take_while(precedes).count()
    }
}

enum Selection<'a> {
    Ranks(i64, i64),
    Scores(Cut<f64>, Cut<f64>),
    Members(Cut<&'a [u8]>, Cut<&'a [u8]>),
}

impl<'a> Selection<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Outcome<Self> {
        Ok(match by {
            By::Rank => Self::Ranks(integer(min)?, integer(max)?),
            By::Score => Self::Scores(score_cut(min, false)?, score_cut(max, true)?),
            By::Member => Self::Members(member_cut(min, false)?, member_cut(max, true)?),
        })
    }

    /// Returns the selected ranks. As in Redis, a selection by member assumes that all scores are equal.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let (scores, members) = (set.iter().map(|pair| pair.1), set.iter().map(|pair| &pair.0[..]));
        let (start, end) = match self {
            Self::Ranks(start, stop) => return index_range(*start, *stop, set.len()),
            Self::Scores(min, max) => (min.rank(scores.clone()), max.rank(scores)),
            Self::Members(min, max) => (min.rank(members.clone()), max.rank(members)),
        };
        start..end.max(start)
    }
}

fn score_cut(arg: &[u8], is_upper: bool) -> Outcome<Cut<f64>> {
    let (number, is_inclusive) = arg.strip_prefix(b"(").map_or((arg, true), |number| (number, false));
    // Redis is more lenient here than with scores: it skips leading white space, and reads nothing as zero.
    let score = if number.is_empty() { Some(0.0) } else { parse_rounded(number.trim_ascii_start()) };
    Ok(Cut::at(score.ok_or(CommandError::Invalid("min or max is not a float"))?, is_upper, is_inclusive))
}

fn member_cut(arg: &[u8], is_upper: bool) -> Outcome<Cut<&[u8]>> {
    match arg {
        b"-" => Ok(Cut::Start),
        b"+" => Ok(Cut::End),
        [bracket @ (b'[' | b'('), member @ ..] => Ok(Cut::at(member, is_upper, *bracket == b'[')),
        _ => Err(CommandError::Invalid("min or max not valid string range item")),
    }
}

pub(in crate::redis_core::commands) fn zcount(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    count(slot, args, By::Score)
}

pub(in crate::redis_core::commands) fn zlexcount(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    count(slot, args, By::Member)
}

fn count(slot: &mut Slot<'_>, args: &[Bytes], by: By) -> Outcome {
    Ok(Reply::count(Selection::parse(by, &args[0], &args[1])?.ranks(slot.read()?).len()))
}

pub(in crate::redis_core::commands) fn zremrangebyrank(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    remove(slot, args, By::Rank)
}

pub(in crate::redis_core::commands) fn zremrangebyscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    remove(slot, args, By::Score)
}

pub(in crate::redis_core::commands) fn zremrangebylex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    remove(slot, args, By::Member)
}

fn remove(slot: &mut Slot<'_>, args: &[Bytes], by: By) -> Outcome {
    let selection = Selection::parse(by, &args[0], &args[1])?;
    let set = slot.edit::<SortedSet>()?;
    let ranks = selection.ranks(set);
    let members: Vec<Bytes> = set.iter().take(ranks.end).skip(ranks.start).map(|pair| pair.0.clone()).collect();
    Ok(Reply::count(members.iter().filter(|member| set.remove(member)).count()))
}

pub(in crate::redis_core::commands) fn zrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, None, None)
}

pub(in crate::redis_core::commands) fn zrevrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Rank), Some(true))
}

pub(in crate::redis_core::commands) fn zrangebyscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Score), Some(false))
}

pub(in crate::redis_core::commands) fn zrevrangebyscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Score), Some(true))
}

pub(in crate::redis_core::commands) fn zrangebylex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Member), Some(false))
}

pub(in crate::redis_core::commands) fn zrevrangebylex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Member), Some(true))
}

pub(in crate::redis_core::commands) fn zrangestore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (members, _) = select(slot.select(&args[1])?, &args[2..], (None, None), false)?;
    let set: SortedSet = members.into_iter().map(|(member, score)| (member.clone(), score)).collect();
    let count = Reply::count(set.len());
    slot.finish_command(true)?;
    slot.select(&args[0])?.store(set).map(|()| count)
}

fn list(slot: &mut Slot<'_>, args: &[Bytes], by: Option<By>, is_reversed: Option<bool>) -> Outcome {
    let (members, with_scores) = select(slot, args, (by, is_reversed), true)?;
    Ok(members_reply(members.into_iter(), with_scores))
}

/// Returns a range, and whether its scores are wanted. Options can choose `by` and `is_reversed` unless the command's name
/// has fixed them.
fn select<'a>(
    slot: &'a mut Slot<'_>,
    args: &[Bytes],
    (mut by, mut is_reversed): (Option<By>, Option<bool>),
    allows_scores: bool,
) -> Outcome<(Vec<(&'a Bytes, f64)>, bool)> {
    let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
    let mut options = &args[2..];
    while let [option, rest @ ..] = options {
        options = rest;
        match (&*Keyword::of(option), rest) {
            (b"withscores", _) if allows_scores => with_scores = true,
            (b"limit", [first, count, rest @ ..]) => {
                (offset, limit, options) = (integer(first)?, integer(count)?, rest)
            }
            (b"rev", _) if is_reversed.is_none() => is_reversed = Some(true),
            (b"byscore", _) if by.is_none() => by = Some(By::Score),
            (b"bylex", _) if by.is_none() => by = Some(By::Member),
            _ => return Err(CommandError::Syntax),
        }
    }
    let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or(false));
    if by == By::Rank && limit != -1 {
        let message = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        return Err(CommandError::Invalid(message));
    }
    if by == By::Member && with_scores {
        return Err(CommandError::Invalid("syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let (min, max) = if is_reversed && by != By::Rank { (&args[1], &args[0]) } else { (&args[0], &args[1]) };
    let selection = Selection::parse(by, min, max)?;
    let set = slot.read::<SortedSet>()?;
    let mut ranks = selection.ranks(set);
    if by == By::Rank {
        offset = 0;
        if is_reversed {
            ranks = set.len() - ranks.end..set.len() - ranks.start;
        }
    }
    let mut members: Vec<_> = set.iter().take(ranks.end).skip(ranks.start).collect();
    if is_reversed {
        members.reverse();
    }
    // A negative offset selects nothing, and a negative count everything.
    let [offset, limit] = [offset, limit].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
    Ok((members.into_iter().skip(offset).take(limit).collect(), with_scores))
}

/// Returns members, each with its score if `with_scores` is set.
pub(in crate::redis_core::commands) fn members_reply<'a>(
    members: impl Iterator<Item = (&'a Bytes, f64)>,
    with_scores: bool,
) -> Reply {
    let pairs = members.map(|(member, score)| (Reply::Bulk(member.clone()), Reply::Double(score)));
    if with_scores { Reply::Pairs(pairs.collect()) } else { Reply::Array(pairs.map(|pair| pair.0).collect()) }
}
