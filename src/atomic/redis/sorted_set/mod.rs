//! Commands for sorted sets. Those that select a range are in `range`.

mod range;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(super) use self::range::{
    zcount, zlexcount, zrange, zrangebylex, zrangebyscore, zremrangebylex, zremrangebyrank, zremrangebyscore,
    zrevrange, zrevrangebylex, zrevrangebyscore,
};
use super::Reply;
use super::args::{Keyword, double, pop_count};
use super::error::{CommandError, Outcome};
use super::number::format_double;
use super::sample::{count_and_option, scan};
use super::slot::Slot;

/// Members with scores, ordered by score and then by their bytes.
#[derive(Default)]
pub(super) struct SortedSet {
    scores: BTreeMap<Bytes, f64>,
    order: Order,
}

/// A score that is neither NaN nor negative zero.
#[derive(Clone, Copy, PartialEq)]
struct Score(f64);

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl SortedSet {
    pub(super) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, f64)> + ExactSizeIterator + Clone {
        self.order.iter().map(|(score, member)| (member, score.0))
    }

    fn score(&self, member: &Bytes) -> Option<f64> {
        self.scores.get(member).copied()
    }

    fn insert(&mut self, member: Bytes, score: f64) {
        // Adding zero turns negative zero into zero.
        let score = score + 0.0;
        self.remove(&member);
        self.scores.insert(member.clone(), score);
        self.order.insert((Score(score), member));
    }

    fn remove(&mut self, member: &Bytes) -> bool {
        self.scores.remove_entry(member).is_some_and(|(member, score)| self.order.remove(&(Score(score), member)))
    }
}

impl FromIterator<(Bytes, f64)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (Bytes, f64)>>(pairs: I) -> Self {
        let scores: BTreeMap<_, _> = pairs.into_iter().map(|(member, score)| (member, score + 0.0)).collect();
        Self { order: scores.iter().map(|(member, score)| (Score(*score), member.clone())).collect(), scores }
    }
}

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

/// Returns members, each with its score if `with_scores` is set.
fn members_reply<'a>(members: impl Iterator<Item = (&'a Bytes, f64)>, with_scores: bool) -> Reply {
    let pairs = members.map(|(member, score)| (Reply::Bulk(member.clone()), Reply::Double(score)));
    if with_scores { Reply::Pairs(pairs.collect()) } else { Reply::Array(pairs.map(|pair| pair.0).collect()) }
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
    let set = slot.read::<SortedSet>()?;
    let rank = |score| set.order.range(..(Score(score), args[0].clone())).count();
    Ok(set.score(&args[0]).map(rank).map_or(Reply::Null, Reply::count))
}

pub(super) fn zrevrank(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let set = slot.read::<SortedSet>()?;
    let rank = |score| set.order.range((Score(score), args[0].clone())..).count() - 1;
    Ok(set.score(&args[0]).map(rank).map_or(Reply::Null, Reply::count))
}

pub(super) fn zpopmin(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, BTreeSet::pop_first)
}

pub(super) fn zpopmax(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop(slot, args, BTreeSet::pop_last)
}

type Order = BTreeSet<(Score, Bytes)>;

fn pop(slot: &mut Slot<'_>, args: &[Bytes], take: fn(&mut Order) -> Option<(Score, Bytes)>) -> Outcome {
    let count = match args {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(CommandError::Syntax),
    };
    let set = slot.edit::<SortedSet>()?;
    let popped = std::iter::from_fn(|| take(&mut set.order)).take(count.unwrap_or(1)).map(|(score, member)| {
        set.scores.remove(&member);
        (Reply::Bulk(member), Reply::Double(score.0))
    });
    Ok(match count {
        Some(_) => Reply::Pairs(popped.collect()),
        None => Reply::Array(popped.flat_map(<[Reply; 2]>::from).collect()),
    })
}

pub(super) fn zrandmember(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let mut random = slot.random.fork();
    if args.is_empty() {
        return Ok(Reply::bulk_or_null(random.choose(slot.read::<SortedSet>()?.scores.keys()).cloned()));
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
