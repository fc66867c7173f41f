//! Commands that add, list and remove a stream's entries.

use bytes::Bytes;

use super::{INVALID_ID, NO_SUCH_KEY, entry_reply, id_reply, parse_end, parse_id, parse_start};
use crate::datatypes::redis::collection::End;
use crate::datatypes::redis::collection::stream::{Stream, StreamId, StreamState};
use crate::datatypes::redis::commands::args::{Keyword, integer};
use crate::datatypes::redis::error::CommandError::Invalid;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// Number of entries that a trim with `~` removes at most, unless it has a `LIMIT`.
const DEFAULT_TRIM_LIMIT: usize = 10_000;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    needs_stream: bool,
}

fn not_negative(arg: &[u8], message: &'static str) -> Outcome<usize> {
    integer(arg)?.try_into().or(Err(Invalid(message)))
}

impl Options {
    /// Returns the options, and the arguments from the first that is none.
    fn parse(mut args: &[Bytes], is_add: bool) -> Outcome<(Self, &[Bytes])> {
        let mut options = Self::default();
        while let [option, rest @ ..] = args {
            args = match (&*Keyword::of(option), rest) {
                (b"maxlen" | b"minid", [_, ..]) if options.threshold.is_some() => {
                    return Err(Invalid("syntax error, MAXLEN and MINID options at the same time are not compatible"));
                }
                (name @ (b"maxlen" | b"minid"), [first, after @ ..]) => {
                    let has_operator = (first == "~" || first == "=") && !after.is_empty();
                    let rest = if has_operator { after } else { rest };
                    options.is_approximate = has_operator && first == "~";
                    options.threshold = Some(match name {
                        b"maxlen" => Threshold::MaxLen(not_negative(&rest[0], "The MAXLEN argument must be >= 0.")?),
                        _ => Threshold::MinId(parse_id(&rest[0])?),
                    });
                    &rest[1..]
                }
                (b"limit", [limit, rest @ ..]) => {
                    options.limit = Some(not_negative(limit, "The LIMIT argument must be >= 0.")?);
                    rest
                }
                (b"nomkstream", _) if is_add => {
                    options.needs_stream = true;
                    rest
                }
                _ => break,
            };
        }
        Ok((options, args))
    }

    fn check(&self, is_add: bool) -> Outcome<()> {
        Err(Invalid(match (self.threshold, self.limit) {
            (None, Some(1..)) => "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if !is_add => "syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => "syntax error, LIMIT cannot be used without the special ~ option",
            _ => return Ok(()),
        }))
    }

    fn trim(&self, stream: &mut Stream) -> usize {
        let excess = match self.threshold {
            None => return 0,
            Some(Threshold::MaxLen(len)) => stream.entries().len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.entries_between(id, id).start.saturating_sub(stream.entries().start),
        };
        let limit = self.limit.or(self.is_approximate.then_some(DEFAULT_TRIM_LIMIT)).filter(|limit| *limit > 0);
        stream.trim(limit.map_or(excess, |limit| excess.min(limit)))
    }
}

/// The ID that `XADD` is given.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    Automatic,
    NextIn(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(arg: &[u8]) -> Outcome<Self> {
        match (arg, arg.strip_suffix(b"-*")) {
            (b"*", _) => Ok(Self::Automatic),
            (_, Some(millis)) if millis.contains(&b'-') => Err(INVALID_ID),
            (_, Some(millis)) => Ok(Self::NextIn(parse_id(millis)?.millis())),
            _ => parse_id(arg).map(Self::Exactly),
        }
    }

    fn after(self, last: StreamId, now: u64) -> Outcome<StreamId> {
        let next =
            last.next().ok_or(Invalid("The stream has exhausted the last possible ID, unable to add more items"))?;
        let id = match self {
            Self::Automatic => next.max(StreamId::new(now, 0)),
            Self::NextIn(millis) if millis == next.millis() => next,
            Self::NextIn(millis) => StreamId::new(millis, 0),
            Self::Exactly(id) => id,
        };
        let too_low = Invalid("The ID specified in XADD is equal or smaller than the target stream top item");
        Some(id).filter(|id| *id >= next).ok_or(too_low)
    }
}

pub(in crate::datatypes::redis::commands) fn xadd(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (options, rest) = Options::parse(args, true)?;
    let id = rest.first().map(|id| NewId::parse(id)).transpose()?;
    let fields = rest.get(1..).unwrap_or_default();
    options.check(true)?;
    let id = match id {
        Some(id) if !fields.is_empty() && fields.len().is_multiple_of(2) => id,
        _ => return Err(CommandError::Arity("xadd")),
    };
    if id == NewId::Exactly(StreamId::MIN) {
        return Err(Invalid("The ID specified in XADD must be greater than 0-0"));
    }
    let state = slot.read::<Stream>()?.state();
    if options.needs_stream && !slot.exists() {
        return Ok(Reply::Null);
    }
    let id = id.after(state.last_id, slot.now.0)?;
    let stream = slot.edit::<Stream>()?;
    stream.set_state(StreamState { last_id: id, entries_added: state.entries_added.saturating_add(1), ..state });
    stream.append(id, fields);
    options.trim(stream);
    Ok(id_reply(id))
}

pub(in crate::datatypes::redis::commands) fn xtrim(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let (options, []) = Options::parse(args, false)? else { return Err(CommandError::Syntax) };
    options.check(false)?;
    let stream = slot.edit::<Stream>()?;
    if !stream.is_empty() {
        // The last entry may be the only record of the last ID.
        stream.set_state(stream.state());
    }
    Ok(Reply::count(options.trim(stream)))
}

pub(in crate::datatypes::redis::commands) fn xlen(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.read::<Stream>()?.entries().len()))
}

pub(in crate::datatypes::redis::commands) fn xrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    range(slot, parse_start(&args[0])?, parse_end(&args[1])?, &args[2..], End::First)
}

pub(in crate::datatypes::redis::commands) fn xrevrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    range(slot, parse_start(&args[1])?, parse_end(&args[0])?, &args[2..], End::Last)
}

fn range(slot: &mut Slot<'_>, first: StreamId, last: StreamId, options: &[Bytes], from: End) -> Outcome {
    let mut count = usize::MAX;
    for option in options.chunks(2) {
        match option {
            [name, value] if &*Keyword::of(name) == b"count" => count = integer(value)?.try_into().unwrap_or(0),
            _ => return Err(CommandError::Syntax),
        }
    }
    let limit = slot.limit();
    let stream = slot.read::<Stream>()?;
    if count == 0 && !stream.is_empty() {
        return Ok(Reply::NullArray);
    }
    let all = stream.entries_between(first, last);
    let part = from.range(count, all.len());
    let entries = limit.items(stream, all.start + part.start..all.start + part.end)?.map(entry_reply);
    Ok(Reply::Array(if from == End::First { entries.collect() } else { entries.rev().collect() }))
}

pub(in crate::datatypes::redis::commands) fn xdel(slot: &mut Slot<'_>, ids: &[Bytes]) -> Outcome {
    let stream = slot.edit::<Stream>()?;
    if stream.is_empty() {
        return Ok(Reply::Integer(0));
    }
    let mut ids = ids.iter().map(|id| parse_id(id)).collect::<Outcome<Vec<_>>>()?;
    let state = stream.state();
    ids.retain(|id| stream.delete_entry(*id));
    stream.set_state(StreamState { max_deleted_id: ids.iter().copied().fold(state.max_deleted_id, Ord::max), ..state });
    Ok(Reply::count(ids.len()))
}

pub(in crate::datatypes::redis::commands) fn xsetid(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let last_id = parse_id(&args[0])?;
    let mut added = None;
    let mut deleted = StreamId::MIN;
    for option in args[1..].chunks(2) {
        match (&*Keyword::of(&option[0]), option.get(1)) {
            (b"entriesadded", Some(count)) => added = Some(not_negative(count, "entries_added must be positive")?),
            (b"maxdeletedid", Some(id)) => deleted = parse_id(id)?,
            _ => return Err(CommandError::Syntax),
        }
        if last_id < deleted {
            return Err(Invalid("The ID specified in XSETID is smaller than the provided max_deleted_entry_id"));
        }
    }
    let stream = Some(slot.edit::<Stream>()?).filter(|stream| !stream.is_empty()).ok_or(NO_SUCH_KEY)?;
    let state = stream.state();
    if last_id < stream.top_id() {
        return Err(Invalid("The ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|added| added < stream.entries().len()) {
        return Err(Invalid("The entries_added specified in XSETID is smaller than the target stream length"));
    }
    stream.set_state(StreamState {
        last_id,
        max_deleted_id: if deleted == StreamId::MIN { state.max_deleted_id } else { deleted },
        entries_added: added.map_or(state.entries_added, |added| added as u64),
    });
    Ok(Reply::OK)
}
