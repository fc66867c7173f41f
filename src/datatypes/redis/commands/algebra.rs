//! Unions, intersections and differences of sets and sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::args::{Keyword, double, integer, key_count, non_negative};
use super::sorted_set::members_reply;
use crate::datatypes::redis::collection::{Set, SortedSet};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::{Limit, Slot};
use crate::datatypes::redis::value_type::ValueType;

/// Number of steps that copying and looking up a member takes.
const STEPS_PER_MEMBER: usize = 4;
const NEGATIVE_LIMIT: &str = "LIMIT can't be negative";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Difference,
    Intersection,
    Union,
}

/// The use that a command makes of its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form<'a> {
    List,
    Count,
    Store(&'a Bytes),
}

type Scores = BTreeMap<Bytes, f64>;
type Aggregate = fn(f64, f64) -> f64;

pub(super) fn sdiff(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sets(slot, args, Operator::Difference).map(set_reply)
}

pub(super) fn sdiffstore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    store_set(slot, args, Operator::Difference)
}

pub(super) fn sinter(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sets(slot, args, Operator::Intersection).map(set_reply)
}

pub(super) fn sinterstore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    store_set(slot, args, Operator::Intersection)
}

pub(super) fn sunion(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sets(slot, args, Operator::Union).map(set_reply)
}

pub(super) fn sunionstore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    store_set(slot, args, Operator::Union)
}

pub(super) fn zdiff(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, args, Operator::Difference, Form::List, "zdiff")
}

pub(super) fn zdiffstore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, &args[1..], Operator::Difference, Form::Store(&args[0]), "zdiffstore")
}

pub(super) fn zinter(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, args, Operator::Intersection, Form::List, "zinter")
}

pub(super) fn zinterstore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, &args[1..], Operator::Intersection, Form::Store(&args[0]), "zinterstore")
}

pub(super) fn zunion(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, args, Operator::Union, Form::List, "zunion")
}

pub(super) fn zunionstore(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, &args[1..], Operator::Union, Form::Store(&args[0]), "zunionstore")
}

pub(super) fn zintercard(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    combine_sorted(slot, args, Operator::Intersection, Form::Count, "zintercard")
}

pub(super) fn sintercard(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let too_many = CommandError::Invalid("Number of keys can't be greater than number of args");
    let (keys, options) = args[1..].split_at_checked(key_count(&args[0])?).ok_or(too_many)?;
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [name, value] if &*Keyword::of(name) == b"limit" => limit = non_negative(value, NEGATIVE_LIMIT)?,
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(limited_count(combine_sets(slot, keys, Operator::Intersection)?.len(), limit))
}

fn limited_count(count: usize, limit: usize) -> Reply {
    Reply::count(if limit == 0 { count } else { count.min(limit) })
}

fn set_reply(members: Scores) -> Reply {
    Reply::Set(members.into_keys().map(Reply::Bulk).collect())
}

fn store_set(slot: &mut Slot<'_>, keys: &[Bytes], operator: Operator) -> Outcome {
    let set: Set = combine_sets(slot, &keys[1..], operator)?.into_keys().collect();
    let count = Reply::count(set.len());
    slot.select(&keys[0])?.store(set).map(|()| count)
}

fn combine_sets(slot: &mut Slot<'_>, keys: &[Bytes], operator: Operator) -> Outcome<Scores> {
    let input = |key| Ok(Input { key, len: slot.select(key)?.read::<Set>()?.len(), weight: 1.0 });
    let inputs = keys.iter().map(input).collect::<Outcome<_>>()?;
    combine(slot, inputs, operator, f64::min)
}

struct Input<'a> {
    key: &'a Bytes,
    len: usize,
    weight: f64,
}

/// A sorted set, or a set whose members count as having the score 1.
enum Operand<'a> {
    Set(&'a Set),
    Sorted(&'a SortedSet),
}

impl<'a> Operand<'a> {
    fn at(slot: &'a mut Slot<'_>, key: &Bytes) -> Outcome<Self> {
        match slot.select(key)?.value_type() {
            Some(ValueType::Set) => slot.read().map(Self::Set),
            _ => slot.read().map(Self::Sorted),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Set(set) => set.len(),
            Self::Sorted(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Set(set) => set.contains(member).then_some(1.0),
            Self::Sorted(set) => set.score(member),
        }
    }

    fn pairs(&self, limit: Limit) -> Outcome<Vec<(Bytes, f64)>> {
        Ok(match self {
            Self::Set(set) => limit.all(set)?.map(|item| (item.key, 1.0)).collect(),
            Self::Sorted(set) => limit.all(set.by_member())?.map(SortedSet::pair_by_member).collect(),
        })
    }
}

/// Only a union visits all members of every input.
fn combine(
    slot: &mut Slot<'_>,
    mut inputs: Vec<Input<'_>>,
    operator: Operator,
    aggregate: Aggregate,
) -> Outcome<Scores> {
    if operator != Operator::Difference {
        // Redis adds in this order, which affects the rounding.
        inputs.sort_by_key(|input| input.len);
    }
    let mut result = Scores::new();
    let limit = slot.limit();
    for (position, Input { key, len, weight }) in inputs.into_iter().enumerate() {
        let filters = position > 0 && operator != Operator::Union;
        slot.spend(STEPS_PER_MEMBER * if filters { result.len() } else { len })?;
        let operand = Operand::at(slot, key)?;
        match operator {
            Operator::Difference if filters => result.retain(|member, _| operand.score(member).is_none()),
            _ if filters => {
                result.retain(|member, own| {
                    operand.score(member).map(|score| *own = aggregate(*own, score * weight)).is_some()
                });
            }
            _ => {
                for (member, score) in operand.pairs(limit)? {
                    let score = zero_if_nan(score * weight);
                    result.entry(member).and_modify(|own| *own = aggregate(*own, score)).or_insert(score);
                }
                limit.check_count(result.len())?;
            }
        }
    }
    Ok(result)
}

const fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

impl Options {
    fn parse(mut args: &[Bytes], inputs: usize, operator: Operator, form: Form<'_>) -> Outcome<Self> {
        let sum: Aggregate = |a, b| zero_if_nan(a + b);
        let mut options = Self { weights: vec![1.0; inputs], aggregate: sum, with_scores: false, limit: 0 };
        let combines_scores = operator != Operator::Difference && form != Form::Count;
        while let [name, rest @ ..] = args {
            let used = match (&*Keyword::of(name), rest) {
                (b"weights", _) if combines_scores && rest.len() >= inputs => {
                    let weights = rest[..inputs].iter().map(|weight| double(weight)).collect::<Outcome<_>>();
                    options.weights = weights.or(Err(CommandError::Invalid("weight value is not a float")))?;
                    inputs
                }
                (b"aggregate", [function, ..]) if combines_scores => {
                    options.aggregate = match &*Keyword::of(function) {
                        b"sum" => sum,
                        b"min" => f64::min,
                        b"max" => f64::max,
                        _ => return Err(CommandError::Syntax),
                    };
                    1
                }
                (b"withscores", _) if form == Form::List => {
                    options.with_scores = true;
                    0
                }
                (b"limit", [limit, ..]) if form == Form::Count => {
                    options.limit = non_negative(limit, NEGATIVE_LIMIT)?;
                    1
                }
                _ => return Err(CommandError::Syntax),
            };
            args = &rest[used..];
        }
        Ok(options)
    }
}

/// `args` starts with the number of input keys.
fn combine_sorted(
    slot: &mut Slot<'_>,
    args: &[Bytes],
    operator: Operator,
    form: Form<'_>,
    name: &'static str,
) -> Outcome {
    let count =
        usize::try_from(integer(&args[0])?).ok().filter(|count| *count > 0).ok_or(CommandError::NoInputKey(name))?;
    let (keys, options) = args[1..].split_at_checked(count).ok_or(CommandError::Syntax)?;
    let lens = keys.iter().map(|key| Ok(Operand::at(slot, key)?.len())).collect::<Outcome<Vec<_>>>()?;
    let Options { weights, aggregate, with_scores, limit } = Options::parse(options, count, operator, form)?;
    let inputs = keys.iter().zip(lens).zip(weights).map(|((key, len), weight)| Input { key, len, weight });
    let result = combine(slot, inputs.collect(), operator, aggregate)?;
    let count = limited_count(result.len(), limit);
    let set = SortedSet::from_iter(result);
    match form {
        Form::List => Ok(members_reply(set.iter().map(SortedSet::pair), with_scores)),
        Form::Count => Ok(count),
        Form::Store(key) => slot.select(key)?.store(set).map(|()| count),
    }
}
