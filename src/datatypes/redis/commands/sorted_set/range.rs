//! Commands that select a range of a sorted set by rank, score or member.

use std::ops::Range;

use bytes::Bytes;

use crate::datatypes::redis::collection::{SortedSet, score_key};
use crate::datatypes::redis::commands::args::{Keyword, index_range, integer};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::parse_rounded;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// Number of steps that finding or copying a member takes.
const STEPS_PER_MEMBER: usize = 4;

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

impl<T> Cut<T> {
    /// Returns the cut at the lower or upper end of a range.
    fn at(value: T, is_upper: bool, is_inclusive: bool) -> Self {
        if is_upper == is_inclusive { Self::After(value) } else { Self::Before(value) }
    }
}

impl Cut<f64> {
    /// Returns the number of members that precede the cut.
    fn rank(self, set: &SortedSet) -> usize {
        match self {
            Self::Start => 0,
            Self::Before(score) => set.rank(&score_key(score).to_be_bytes()),
            Self::After(score) => set.rank(&(score_key(score) + 1).to_be_bytes()),
            Self::End => set.len(),
        }
    }
}

impl Cut<&[u8]> {
    /// Returns the number of leading members that precede the cut. As in Redis, that is useful only if all scores are equal.
    fn rank(self, set: &SortedSet, steps: &mut usize) -> usize {
        let (member, suffix): (_, &[u8]) = match self {
            Self::Start => return 0,
            Self::Before(member) => (member, b""),
            Self::After(member) => (member, b"\0"),
            Self::End => return set.len(),
        };
        let bound = [member, suffix].concat();
        let mut pairs = set.iter().map(SortedSet::pair);
        match (pairs.next(), pairs.next_back()) {
            (Some((_, first)), Some((_, last))) if first == last => {
                set.rank(&[&score_key(first).to_be_bytes(), &bound[..]].concat())
            }
            _ => set.iter().take_while(|item| SortedSet::pair(item.clone()).0 < bound).inspect(|_| *steps += 1).count(),
        }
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

    /// Returns the selected ranks.
    fn ranks(&self, slot: &mut Slot<'_>) -> Outcome<Range<usize>> {
        let set = slot.read::<SortedSet>()?;
        let mut steps = 0;
        let (start, end) = match self {
            Self::Ranks(start, stop) => return Ok(index_range(*start, *stop, set.len())),
            Self::Scores(min, max) => (min.rank(set), max.rank(set)),
            Self::Members(min, max) => (min.rank(set, &mut steps), max.rank(set, &mut steps)),
        };
        slot.spend(steps).map(|()| start..end.max(start))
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

pub(in crate::datatypes::redis::commands) fn zcount(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    count(slot, args, By::Score)
}

pub(in crate::datatypes::redis::commands) fn zlexcount(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    count(slot, args, By::Member)
}

fn count(slot: &mut Slot<'_>, args: &[Bytes], by: By) -> Outcome {
    Ok(Reply::count(Selection::parse(by, &args[0], &args[1])?.ranks(slot)?.len()))
}

pub(in crate::datatypes::redis::commands) fn zremrangebyrank(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    remove(slot, args, By::Rank)
}

pub(in crate::datatypes::redis::commands) fn zremrangebyscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    remove(slot, args, By::Score)
}

pub(in crate::datatypes::redis::commands) fn zremrangebylex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    remove(slot, args, By::Member)
}

fn remove(slot: &mut Slot<'_>, args: &[Bytes], by: By) -> Outcome {
    let ranks = Selection::parse(by, &args[0], &args[1])?.ranks(slot)?;
    let visited = slot.edit::<SortedSet>()?.remove(ranks.clone());
    slot.spend(visited * STEPS_PER_MEMBER).map(|()| Reply::count(ranks.len()))
}

pub(in crate::datatypes::redis::commands) fn zrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, None, None)
}

pub(in crate::datatypes::redis::commands) fn zrevrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Rank), Some(true))
}

pub(in crate::datatypes::redis::commands) fn zrangebyscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Score), Some(false))
}

pub(in crate::datatypes::redis::commands) fn zrevrangebyscore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Score), Some(true))
}

pub(in crate::datatypes::redis::commands) fn zrangebylex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Member), Some(false))
}

pub(in crate::datatypes::redis::commands) fn zrevrangebylex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    list(slot, args, Some(By::Member), Some(true))
}

pub(in crate::datatypes::redis::commands) fn zrangestore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (members, _) = select(slot.select(&args[1])?, &args[2..], None, None, false)?;
    let set: SortedSet = members.into_iter().collect();
    let count = Reply::count(set.len());
    slot.spend(set.len() * STEPS_PER_MEMBER)?;
    slot.select(&args[0])?.store(set).map(|()| count)
}

fn list(slot: &mut Slot<'_>, args: &[Bytes], by: Option<By>, is_reversed: Option<bool>) -> Outcome {
    let (members, with_scores) = select(slot, args, by, is_reversed, true)?;
    Ok(members_reply(members.into_iter(), with_scores))
}

/// Returns a range, and whether its scores are wanted. Options can choose `by` and `is_reversed` unless the command's name
/// has fixed them.
fn select(
    slot: &mut Slot<'_>,
    args: &[Bytes],
    mut by: Option<By>,
    mut is_reversed: Option<bool>,
    allows_scores: bool,
) -> Outcome<(Vec<(Bytes, f64)>, bool)> {
    let mut with_scores = false;
    let mut offset = 0;
    let mut limit = -1;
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
    let by = by.unwrap_or(By::Rank);
    let is_reversed = is_reversed.unwrap_or(false);
    if by == By::Rank && limit != -1 {
        let message = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        return Err(CommandError::Invalid(message));
    }
    if by == By::Member && with_scores {
        return Err(CommandError::Invalid("syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let (min, max) = if is_reversed && by != By::Rank { (&args[1], &args[0]) } else { (&args[0], &args[1]) };
    let mut ranks = Selection::parse(by, min, max)?.ranks(slot)?;
    let max_reply = slot.limit();
    let set = slot.read::<SortedSet>()?;
    if by == By::Rank {
        offset = 0;
        if is_reversed {
            ranks = set.len() - ranks.end..set.len() - ranks.start;
        }
    }
    // A negative offset selects nothing, and a negative count everything.
    let [offset, limit] = [offset, limit].map(|number| usize::try_from(number).unwrap_or(usize::MAX).min(ranks.len()));
    let len = limit.min(ranks.len() - offset);
    let start = if is_reversed { ranks.end - offset - len } else { ranks.start + offset };
    let members = max_reply.items(set, start..start + len)?.map(SortedSet::pair);
    Ok((if is_reversed { members.rev().collect() } else { members.collect() }, with_scores))
}

/// Returns members, each with its score if `with_scores` is set.
pub(in crate::datatypes::redis::commands) fn members_reply(
    members: impl Iterator<Item = (Bytes, f64)>,
    with_scores: bool,
) -> Reply {
    let pairs = members.map(|(member, score)| (Reply::Bulk(member), Reply::Double(score)));
    if with_scores { Reply::Pairs(pairs.collect()) } else { Reply::Array(pairs.map(|pair| pair.0).collect()) }
}
