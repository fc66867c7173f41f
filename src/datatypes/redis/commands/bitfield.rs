//! `BITFIELD`: integers of any width, at any bit of a string.

use bytes::Bytes;

use super::args::{Keyword, integer};
use super::bitmap::{bit_at, bit_offset, edit, set_bit_at};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::parse_integer;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// The handling of a number that does not fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: u64,
    offset: u64,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

impl Field {
    fn parse(encoding: &[u8], offset: &[u8]) -> Outcome<Self> {
        let (is_signed, width) = match encoding.split_first().map(|(sign, width)| (sign, parse_integer(width))) {
            Some((b'i' | b'I', Some(width @ 1..=64))) => (true, width.unsigned_abs()),
            Some((b'u' | b'U', Some(width @ 1..=63))) => (false, width.unsigned_abs()),
            _ => {
                return Err(CommandError::Invalid(
                    "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset =
            offset.strip_prefix(b"#").map_or_else(|| bit_offset(offset, 1), |index| bit_offset(index, width))?;
        Ok(Self { is_signed, width, offset })
    }

    const fn end(self) -> u64 {
        self.offset + self.width
    }

    const fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.width - 1)) } else { 0 }
    }

    const fn max(self) -> i128 {
        self.min() + (1 << self.width) - 1
    }

    /// Returns the field's number that has the same low bits.
    const fn wrap(self, number: i128) -> i128 {
        (number - self.min()).rem_euclid(1 << self.width) + self.min()
    }

    fn read(self, value: &[u8]) -> i128 {
        self.wrap((self.offset..self.end()).fold(0, |bits, offset| bits << 1 | i128::from(bit_at(value, offset))))
    }

    /// Stores a number, and returns it as stored. Returns `None` if it does not fit and must.
    fn write(self, value: &mut [u8], number: i128, overflow: Overflow) -> Option<i128> {
        let number = match overflow {
            Overflow::Wrap => self.wrap(number),
            Overflow::Saturate => number.clamp(self.min(), self.max()),
            Overflow::Fail => Some(number).filter(|number| (self.min()..=self.max()).contains(number))?,
        };
        for (shift, offset) in (self.offset..self.end()).rev().enumerate() {
            set_bit_at(value, offset, (number >> shift) & 1 == 1);
        }
        Some(number)
    }

    fn apply(self, value: &mut [u8], action: Action) -> Option<i128> {
        let old = self.read(value);
        match action {
            Action::Get => Some(old),
            Action::Set(number, overflow) => {
                // As in Redis, a negative number is too large for an unsigned field, and not too small.
                let number = if self.is_signed { number.into() } else { number.cast_unsigned().into() };
                self.write(value, number, overflow).map(|_| old)
            }
            Action::Increment(amount, overflow) => self.write(value, old + i128::from(amount), overflow),
        }
    }
}

fn parse(mut args: &[Bytes]) -> Outcome<Vec<(Field, Action)>> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let Some((name, rest)) = args.split_first() {
        args = match (&*Keyword::of(name), rest) {
            (b"get", [encoding, offset, rest @ ..]) => {
                operations.push((Field::parse(encoding, offset)?, Action::Get));
                rest
            }
            (name @ (b"set" | b"incrby"), [encoding, offset, number, rest @ ..]) => {
                let action = if name == b"set" { Action::Set } else { Action::Increment };
                operations.push((Field::parse(encoding, offset)?, action(integer(number)?, overflow)));
                rest
            }
            (b"overflow", [kind, rest @ ..]) => {
                overflow = match &*Keyword::of(kind) {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return Err(CommandError::Invalid("Invalid OVERFLOW type specified")),
                };
                rest
            }
            _ => return Err(CommandError::Syntax),
        };
    }
    Ok(operations)
}

fn run(slot: &mut Slot<'_>, args: &[Bytes], may_write: bool) -> Outcome {
    let operations = parse(args)?;
    slot.spend(operations.len())?;
    // Every field's range lies within that of an `i64`.
    let reply = |number: Option<i128>| number.map_or(Reply::Null, |number| Reply::Integer(number as i64));
    let writes = operations.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let Some(end) = writes.map(|(field, _)| field.end()).max() else {
        let value = slot.string()?.unwrap_or_default();
        return Ok(Reply::Array(operations.iter().map(|(field, _)| reply(Some(field.read(&value)))).collect()));
    };
    if !may_write {
        return Err(CommandError::Invalid("BITFIELD_RO only supports the GET subcommand"));
    }
    edit(slot, end, |value| {
        Reply::Array(operations.iter().map(|(field, action)| reply(field.apply(value, *action))).collect())
    })
}

pub(super) fn bitfield(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    run(slot, args, true)
}

pub(super) fn bitfield_ro(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    run(slot, args, false)
}
