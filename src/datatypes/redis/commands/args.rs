//! Parsers for the arguments that commands of several types share.

use std::ops::{Deref, Range};

use bytes::Bytes;

use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::{parse_double, parse_integer};

/// A command name or option in lower case. An argument that is too long to be one becomes empty.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Keyword {
    len: u8,
    bytes: [u8; 23],
}

impl Keyword {
    pub(super) fn of(arg: &[u8]) -> Self {
        let mut keyword = Self::default();
        if let Some(start) = keyword.bytes.get_mut(..arg.len()) {
            start.copy_from_slice(arg);
            start.make_ascii_lowercase();
            keyword.len = arg.len() as u8;
        }
        keyword
    }
}

impl Deref for Keyword {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

pub(super) fn integer(arg: &[u8]) -> Outcome<i64> {
    parse_integer(arg).ok_or(CommandError::NotAnInteger)
}

pub(super) fn double(arg: &[u8]) -> Outcome<f64> {
    parse_double(arg).ok_or(CommandError::NotAFloat)
}

/// Parses an integer that must not be negative, with `message` as the error for anything else.
pub(super) fn non_negative(arg: &[u8], message: &'static str) -> Outcome<usize> {
    parse_integer(arg).and_then(|number| number.try_into().ok()).ok_or(CommandError::Invalid(message))
}

/// Parses the number of elements to pop.
pub(super) fn pop_count(arg: &[u8]) -> Outcome<usize> {
    non_negative(arg, "value is out of range, must be positive")
}

/// Parses an integer that can be negated.
pub(super) fn symmetric_integer(arg: &[u8]) -> Outcome<i64> {
    let message = "value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(integer(arg)?).filter(|number| *number != i64::MIN).ok_or(CommandError::Invalid(message))
}

/// Returns the value that follows an option.
pub(super) fn option_value<'a>(args: &mut impl Iterator<Item = &'a Bytes>) -> Outcome<&'a Bytes> {
    args.next().ok_or(CommandError::Syntax)
}

/// Converts an index that counts from the end if it is negative. The result can be out of range.
pub(super) fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// Converts inclusive indexes to the range that they select among `len` elements.
pub(super) fn index_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let start = from_start(start, len).max(0);
    let stop = from_start(stop, len).min(len as i64 - 1);
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// Parses an integer above zero, with `message` as the error for anything else.
pub(super) fn positive(arg: &[u8], message: &'static str) -> Outcome<usize> {
    Some(non_negative(arg, message)?).filter(|number| *number > 0).ok_or(CommandError::Invalid(message))
}

/// Parses the number of keys that follow.
pub(super) fn key_count(arg: &[u8]) -> Outcome<usize> {
    positive(arg, "numkeys should be greater than 0")
}
