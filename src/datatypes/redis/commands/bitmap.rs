//! Commands for the bits of a string. Bit 0 is the highest bit of the first byte, and bits beyond the end are 0.

use std::ops::Range;

use bytes::Bytes;

use super::args::{Keyword, from_start, integer};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::limits::BYTES_PER_STEP;
use crate::datatypes::redis::number::parse_integer;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// The number of bits in Redis's longest string.
const MAX_BITS: u64 = 1 << 32;

/// Parses a position that counts in steps of `unit` bits.
pub(super) fn bit_offset(arg: &[u8], unit: u64) -> Outcome<u64> {
    let offset = parse_integer(arg).and_then(|number| u64::try_from(number).ok()?.checked_mul(unit));
    offset
        .filter(|offset| *offset < MAX_BITS)
        .ok_or(CommandError::Invalid("bit offset is not an integer or out of range"))
}

pub(super) fn bit_at(value: &[u8], offset: u64) -> bool {
    value.get((offset / 8) as usize).is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

pub(super) fn set_bit_at(value: &mut [u8], offset: u64, bit: bool) {
    let mask = 0x80 >> (offset % 8);
    let byte = &mut value[(offset / 8) as usize];
    *byte = if bit { *byte | mask } else { *byte & !mask };
}

/// Pads the string with zeros to at least `bits`, lets `change` edit it, and stores it if it then differs.
pub(super) fn edit<T>(slot: &mut Slot<'_>, bits: u64, change: impl FnOnce(&mut [u8]) -> T) -> Outcome<T> {
    let old = slot.string()?.unwrap_or_default();
    let len = bits.div_ceil(8);
    if len > old.len() as u64 {
        slot.check_string_len(len)?;
    }
    let mut value = old.to_vec();
    value.resize(old.len().max(len as usize), 0);
    let result = change(&mut value);
    if value != old {
        slot.update_string(value.into(), None);
    }
    Ok(result)
}

pub(super) fn getbit(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let offset = bit_offset(&args[0], 1)?;
    Ok(Reply::flag(bit_at(&slot.string()?.unwrap_or_default(), offset)))
}

pub(super) fn setbit(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let offset = bit_offset(&args[0], 1)?;
    let Some(bit @ (0 | 1)) = parse_integer(&args[1]) else {
        return Err(CommandError::Invalid("bit is not an integer or out of range"));
    };
    edit(slot, offset + 1, |value| {
        let old = bit_at(value, offset);
        set_bit_at(value, offset, bit == 1);
        Reply::flag(old)
    })
}

/// Parses `BYTE` or `BIT`, and returns the number of bits in that unit.
fn bits_per_unit(arg: Option<&Bytes>) -> Outcome<usize> {
    match arg.map(|arg| Keyword::of(arg)).as_deref() {
        None | Some(b"byte") => Ok(8),
        Some(b"bit") => Ok(1),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// Returns the bits between two inclusive indexes. As in `GETRANGE`, an index before the start selects the first unit.
fn bit_range(value: &[u8], start: i64, stop: i64, unit: usize) -> Range<usize> {
    let len = value.len() * 8 / unit;
    let [from, to] = [start, stop].map(|index| from_start(index, len).max(0) as usize);
    if from > to || from >= len { 0..0 } else { from * unit..len.min(to.saturating_add(1)) * unit }
}

/// Returns the index of each byte that has bits in `range`, and the mask of those bits.
fn masks(range: Range<usize>) -> impl Iterator<Item = (usize, u8)> {
    (range.start / 8..range.end.div_ceil(8)).map(move |index| {
        let before = range.start.saturating_sub(index * 8);
        let after = (index * 8 + 8).saturating_sub(range.end);
        (index, (0xff >> before) & (0xff << after))
    })
}

pub(super) fn bitcount(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let Some(value) = slot.string()? else { return Ok(Reply::Integer(0)) };
    let range = match args {
        [] => 0..value.len() * 8,
        [start, stop] | [start, stop, _] => match (integer(start)?, integer(stop)?) {
            (start, stop) if stop < start && start < 0 => 0..0,
            (start, stop) => bit_range(&value, start, stop, bits_per_unit(args.get(2))?),
        },
        _ => return Err(CommandError::Syntax),
    };
    Ok(Reply::count(masks(range).map(|(index, mask)| (value[index] & mask).count_ones() as usize).sum()))
}

pub(super) fn bitpos(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let bit @ (0 | 1) = integer(&args[0])? else {
        return Err(CommandError::Invalid("The bit argument must be 1 or 0."));
    };
    let Some(value) = slot.string()? else { return Ok(Reply::Integer(-bit)) };
    if args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    let start = args.get(1).map_or(Ok(0), |arg| integer(arg))?;
    let unit = bits_per_unit(args.get(3))?;
    let stop = args.get(2).map(|arg| integer(arg)).transpose()?;
    let range = bit_range(&value, start, stop.unwrap_or(-1), unit);
    // Without an end, the zeros after the string count.
    let padding = (bit == 0 && stop.is_none() && !range.is_empty()).then_some(range.end);
    let found = masks(range).find_map(|(index, mask)| {
        let matches = mask & if bit == 1 { value[index] } else { !value[index] };
        (matches != 0).then(|| index * 8 + matches.leading_zeros() as usize)
    });
    Ok(found.or(padding).map_or(Reply::Integer(-1), Reply::count))
}

pub(super) fn bitop(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let destination = &args[1];
    let sources = &args[2..];
    let (initial, combine): (u8, fn(u8, u8) -> u8) = match &*Keyword::of(&args[0]) {
        b"and" => (0xff, |result, byte| result & byte),
        b"or" => (0, |result, byte| result | byte),
        b"xor" => (0, |result, byte| result ^ byte),
        b"not" if sources.len() == 1 => (0, |_, byte| !byte),
        b"not" => return Err(CommandError::Invalid("BITOP NOT must be called with a single source key.")),
        _ => return Err(CommandError::Syntax),
    };
    let values = sources.iter().map(|key| Ok(slot.select(key)?.string()?.unwrap_or_default()));
    let values: Vec<Bytes> = values.collect::<Outcome<_>>()?;
    let len = values.iter().map(Bytes::len).max().unwrap_or(0);
    slot.spend(len.saturating_mul(values.len()) / BYTES_PER_STEP)?;
    let mut result = vec![initial; len];
    for value in &values {
        let (head, tail) = result.split_at_mut(value.len());
        head.iter_mut().zip(value).for_each(|(result, byte)| *result = combine(*result, *byte));
        tail.iter_mut().for_each(|result| *result = combine(*result, 0));
    }
    slot.select(destination)?.delete();
    if len > 0 {
        slot.replace(result.into());
    }
    Ok(Reply::count(len))
}
