//! Commands for strings.

use bytes::Bytes;

use super::args::{Keyword, from_start, integer, option_value};
use super::decimal::add_decimals;
use super::expiry::TimeFormat;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// The content type of a new counter, as in an increment over HTTP.
const COUNTER_TYPE: Option<&str> = Some("text/plain");

pub(super) fn get(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    slot.string().map(Reply::bulk_or_null)
}

pub(super) fn mget(slot: &mut Slot<'_>, keys: &[Bytes]) -> Outcome {
    let values = keys.iter().map(|key| Ok(Reply::bulk_or_null(slot.select(key)?.string().ok().flatten())));
    values.collect::<Outcome<_>>().map(Reply::Array)
}

pub(super) fn strlen(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(slot.string()?.map_or(0, |value| value.len())))
}

pub(super) fn getrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let start = integer(&args[0])?;
    let stop = integer(&args[1])?;
    let value = slot.string()?.unwrap_or_default();
    // Unlike in a list, an index before the start selects the first byte.
    let [from, to] = [start, stop].map(|index| from_start(index, value.len()).max(0));
    let to = to.min(value.len() as i64 - 1);
    let is_empty = from > to || (stop < start && start < 0);
    Ok(Reply::Bulk(if is_empty { Bytes::new() } else { value.slice(from as usize..=to as usize) }))
}

/// The option of `SET` or `GETEX` that concerns the expiry.
#[derive(Clone, Copy)]
enum ExpiryOption<'a> {
    KeepTtl,
    Persist,
    Time(TimeFormat, &'a Bytes),
}

/// The options of `SET` or `GETEX`.
#[derive(Default)]
struct Options<'a> {
    /// Whether the key must exist (`XX`) or must not (`NX`).
    must_exist: Option<bool>,
    returns_old: bool,
    expiry: Option<ExpiryOption<'a>>,
}

impl<'a> Options<'a> {
    /// Parses options. One may be repeated, but not combined with an alternative to it.
    fn parse(args: &'a [Bytes], is_set: bool) -> Outcome<Self> {
        use ExpiryOption::{KeepTtl, Persist, Time};
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut time = |format| option_value(&mut args).map(|value| Some(Time(format, value)));
            let earlier = options.expiry;
            match &*Keyword::of(arg) {
                b"nx" if is_set && options.must_exist != Some(true) => options.must_exist = Some(false),
                b"xx" if is_set && options.must_exist != Some(false) => options.must_exist = Some(true),
                b"get" if is_set => options.returns_old = true,
                b"keepttl" if is_set => options.expiry = Some(KeepTtl),
                b"persist" if !is_set => options.expiry = Some(Persist),
                b"ex" => options.expiry = time(TimeFormat::Seconds)?,
                b"px" => options.expiry = time(TimeFormat::Millis)?,
                b"exat" => options.expiry = time(TimeFormat::UnixSeconds)?,
                b"pxat" => options.expiry = time(TimeFormat::UnixMillis)?,
                _ => return Err(CommandError::Syntax),
            }
            match (earlier, options.expiry) {
                (None, _) | (Some(KeepTtl), Some(KeepTtl)) | (Some(Persist), Some(Persist)) => {}
                (Some(Time(before, _)), Some(Time(after, _))) if before == after => {}
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }
}

pub(super) fn set(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    store(slot, &args[0], &Options::parse(&args[1..], true)?, "set")
}

pub(super) fn setex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let expiry = Some(ExpiryOption::Time(TimeFormat::Seconds, &args[0]));
    store(slot, &args[1], &Options { expiry, ..Options::default() }, "setex")
}

pub(super) fn psetex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let expiry = Some(ExpiryOption::Time(TimeFormat::Millis, &args[0]));
    store(slot, &args[1], &Options { expiry, ..Options::default() }, "psetex")
}

pub(super) fn getset(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    store(slot, &args[0], &Options { returns_old: true, ..Options::default() }, "getset")
}

fn store(slot: &mut Slot<'_>, value: &Bytes, options: &Options<'_>, command: &'static str) -> Outcome {
    let expiry = match options.expiry {
        Some(ExpiryOption::Time(format, arg)) => Some(Some(format.parse_positive(arg, slot.now, command)?)),
        Some(ExpiryOption::KeepTtl) if slot.exists() => Some(slot.expires_at()),
        _ => None,
    };
    let old = if options.returns_old { Some(get(slot, &[])?) } else { None };
    if options.must_exist.is_some_and(|must_exist| must_exist != slot.exists()) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    slot.replace(value.clone());
    if let Some(expires_at) = expiry {
        slot.set_expiry(expires_at);
    }
    Ok(old.unwrap_or(Reply::OK))
}

pub(super) fn setnx(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let is_new = !slot.exists();
    if is_new {
        slot.replace(args[0].clone());
    }
    Ok(Reply::flag(is_new))
}

pub(super) fn mset(slot: &mut Slot<'_>, pairs: &[Bytes]) -> Outcome {
    for [key, value] in pairs.as_chunks().0 {
        slot.select(key)?.replace(value.clone());
    }
    Ok(Reply::OK)
}

pub(super) fn msetnx(slot: &mut Slot<'_>, pairs: &[Bytes]) -> Outcome {
    for key in pairs.iter().step_by(2) {
        if slot.select(key)?.exists() {
            return Ok(Reply::flag(false));
        }
    }
    mset(slot, pairs).map(|_| Reply::flag(true))
}

pub(super) fn getdel(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    let old = get(slot, &[])?;
    slot.invalidate();
    Ok(old)
}

pub(super) fn getex(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let options = Options::parse(args, false)?;
    let Some(value) = slot.string()? else { return Ok(Reply::Null) };
    match options.expiry {
        Some(ExpiryOption::Time(format, arg)) => slot.set_expiry(Some(format.parse_positive(arg, slot.now, "getex")?)),
        Some(ExpiryOption::Persist) => slot.set_expiry(None),
        Some(ExpiryOption::KeepTtl) | None => {}
    }
    Ok(Reply::Bulk(value))
}

pub(super) fn append(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let old = slot.string()?.unwrap_or_default();
    overwrite(slot, &old, old.len() as u64, &args[0])
}

pub(super) fn setrange(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let offset = u64::try_from(integer(&args[0])?).or(Err(CommandError::Invalid("offset is out of range")))?;
    let old = slot.string()?.unwrap_or_default();
    if args[1].is_empty() { Ok(Reply::count(old.len())) } else { overwrite(slot, &old, offset, &args[1]) }
}

/// Stores `old` with `part` at `offset`, padded with zeros.
fn overwrite(slot: &mut Slot<'_>, old: &[u8], offset: u64, part: &[u8]) -> Outcome {
    let end = offset + part.len() as u64;
    if end > old.len() as u64 {
        slot.check_string_len(end)?;
    }
    let len = old.len().max(end as usize);
    let mut value = Vec::with_capacity(len);
    value.extend_from_slice(old);
    value.resize(len, 0);
    value[offset as usize..end as usize].copy_from_slice(part);
    slot.update_string(value.into(), None);
    Ok(Reply::count(len))
}

pub(super) fn incr(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    add(slot, 1)
}

pub(super) fn decr(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    add(slot, -1)
}

pub(super) fn incrby(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    add(slot, integer(&args[0])?)
}

pub(super) fn decrby(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    add(slot, decrement(&args[0])?)
}

/// Parses the argument of `DECRBY`, and returns the amount to add.
pub(super) fn decrement(arg: &[u8]) -> Outcome<i64> {
    integer(arg)?.checked_neg().ok_or(CommandError::Invalid("decrement would overflow"))
}

fn add(slot: &mut Slot<'_>, amount: i64) -> Outcome {
    let old = slot.string()?.map_or(Ok(0), |value| integer(&value))?;
    let sum = old.checked_add(amount).ok_or(CommandError::Overflow)?;
    slot.update_string(sum.to_string().into(), COUNTER_TYPE);
    Ok(Reply::Integer(sum))
}

pub(super) fn incrbyfloat(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let sum = Bytes::from(add_decimals(slot.string()?.as_deref().unwrap_or(b"0"), &args[0])?);
    slot.update_string(sum.clone(), COUNTER_TYPE);
    Ok(Reply::Bulk(sum))
}
