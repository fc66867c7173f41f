//! Commands that can block. In a program they never do, and reply with a null instead. The listener then uses their
//! [`Wait`] to find out when to run them again.

use std::time::Duration;

use bytes::Bytes;

use super::stream::ReadRequest;
use super::table::Command;
use super::{list, moves, sorted_set};
use crate::datatypes::redis::collection::{End, List, SortedSet};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::{parse_double, parse_integer};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// A timeout that is at least this long never ends.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The condition for which a command blocks.
pub(crate) struct Wait {
    pub(crate) timeout: Option<Duration>,
    pub(crate) probes: Vec<Probe>,
}

/// A command that tells whether one key has something for a waiter. Its changes are discarded.
pub(crate) struct Probe {
    pub(crate) key: Bytes,
    pub(crate) command: Vec<Bytes>,
    pub(crate) demand: Demand,
}

/// The data that a waiter needs from a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    ListElement,
    SortedSetMember,
    /// An entry that this group has not delivered.
    Delivery(Bytes),
    /// A later entry. Reading it takes nothing from other waiters.
    Entry,
}

impl Probe {
    /// Returns the number of waiters that the key can serve, according to the probe's output.
    pub(crate) fn supply(&self, output: &[u8]) -> usize {
        match (&self.demand, output) {
            (_, [b':', length @ .., b'\r', b'\n']) => parse_integer(length).map_or(0, |length| length as usize),
            // As in Redis, a value of another type does not end the wait of a pop.
            (Demand::ListElement | Demand::SortedSetMember, [b'-', ..]) => 0,
            _ => usize::from(!Reply::is_encoded_null(output)),
        }
    }
}

impl Wait {
    /// Returns `None` if the request cannot block. That includes a malformed one, which reports its error when it runs.
    pub(crate) fn of(command: &Command, args: &[Bytes]) -> Option<Self> {
        let (time, keys, demand) = match command.name {
            "blpop" | "brpop" => (args.last()?, args.len(), Demand::ListElement),
            "blmove" | "brpoplpush" => (args.last()?, 1, Demand::ListElement),
            "blmpop" => (&args[1], args.len(), Demand::ListElement),
            "bzpopmin" | "bzpopmax" => (args.last()?, args.len(), Demand::SortedSetMember),
            "bzmpop" => (&args[1], args.len(), Demand::SortedSetMember),
            "xread" | "xreadgroup" => {
                return Self::of_read(&ReadRequest::parse(&args[1..], command.name != "xread").ok()?);
            }
            _ => return None,
        };
        let name = if demand == Demand::ListElement { "llen" } else { "zcard" };
        let probe =
            |key: &Bytes| Probe { key: key.clone(), command: vec![name.into(), key.clone()], demand: demand.clone() };
        Some(Self::new(timeout(time).ok()?, command.keys(args).ok()?.take(keys).map(probe).collect()))
    }

    fn of_read(request: &ReadRequest<'_>) -> Option<Self> {
        let probe = |(key, id): (&Bytes, &Bytes)| {
            let (mut command, demand): (Vec<Bytes>, _) = match request.reader {
                Some((group, consumer)) => (
                    vec!["xreadgroup".into(), "group".into(), group.clone(), consumer.clone()],
                    Demand::Delivery(group.clone()),
                ),
                None => (vec!["xread".into()], Demand::Entry),
            };
            command.extend(["count".into(), "1".into(), "streams".into(), key.clone(), id.clone()]);
            Probe { key: key.clone(), command, demand }
        };
        Some(Self::new(request.block?, request.keys.iter().zip(request.ids).map(probe).collect()))
    }

    fn new(timeout: Duration, probes: Vec<Probe>) -> Self {
        Self { timeout: Some(timeout).filter(|timeout| !timeout.is_zero() && *timeout < FOREVER), probes }
    }
}

/// Parses seconds.
fn timeout(arg: &[u8]) -> Outcome<Duration> {
    let seconds = parse_double(arg).ok_or(CommandError::Invalid("timeout is not a float or out of range"))?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err(CommandError::Invalid("timeout is negative")),
        millis if millis > i64::MAX as f64 => Err(CommandError::Invalid("timeout is out of range")),
        millis => Ok(Duration::from_millis(millis as u64)),
    }
}

/// Checks the timeout in the last argument, and returns the others.
fn before_timeout(args: &[Bytes]) -> Outcome<&[Bytes]> {
    let (time, rest) = args.split_last().ok_or(CommandError::Syntax)?;
    timeout(time).map(|_| rest)
}

pub(super) fn blpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_element(slot, args, End::First)
}

pub(super) fn brpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_element(slot, args, End::Last)
}

fn pop_element(slot: &mut Slot<'_>, args: &[Bytes], end: End) -> Outcome {
    for key in before_timeout(args)? {
        if !slot.select(key)?.read::<List>()?.is_empty() {
            return Ok(Reply::bulks([key.clone()].into_iter().chain(list::take(slot, end, 1)?)));
        }
    }
    Ok(Reply::NullArray)
}

pub(super) fn bzpopmin(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_member(slot, args, End::First)
}

pub(super) fn bzpopmax(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    pop_member(slot, args, End::Last)
}

fn pop_member(slot: &mut Slot<'_>, args: &[Bytes], end: End) -> Outcome {
    for key in before_timeout(args)? {
        if !slot.select(key)?.read::<SortedSet>()?.is_empty() {
            let pair = sorted_set::take(slot, end, 1)?.into_iter().flat_map(<[Reply; 2]>::from);
            return Ok(Reply::Array([Reply::Bulk(key.clone())].into_iter().chain(pair).collect()));
        }
    }
    Ok(Reply::NullArray)
}

pub(super) fn blmove(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    moves::lmove(slot, before_timeout(args)?)
}

pub(super) fn brpoplpush(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    moves::rpoplpush(slot, before_timeout(args)?)
}

pub(super) fn blmpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    timeout(&args[0]).and_then(|_| moves::lmpop(slot, &args[1..]))
}

pub(super) fn bzmpop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    timeout(&args[0]).and_then(|_| moves::zmpop(slot, &args[1..]))
}
