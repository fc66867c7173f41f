//! An incremental decoder for commands, as RESP arrays or inline text.
//!
//! It allocates nothing for a command in steady state, and does not parse an argument twice when the rest arrives
//! later. It depends only on `std`, so that the fuzz target can include this file.

use std::fmt;
use std::ops::Range;

/// Maximum length of an inline command, as in Redis.
const MAX_INLINE_BYTES: usize = 64 << 10;
/// Maximum length of a line such as `$123`.
const MAX_HEADER_BYTES: usize = 24;
/// Number of arguments for which memory is kept between commands.
const KEPT_ARGUMENTS: usize = 256;

/// The size limits of one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) arguments: usize,
    pub(crate) bytes: usize,
}

impl Limits {
    pub(crate) const AUTHENTICATED: Self = Self { arguments: 1 << 20, bytes: 32 << 20 };
    /// Enough for `HELLO` with all its options.
    pub(crate) const UNAUTHENTICATED: Self = Self { arguments: 10, bytes: 16 << 10 };
}

/// Input after which the start of the next command is unknown, so that the connection must close.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProtocolError {
    InvalidArrayLength,
    InvalidBulkLength,
    ExpectedBulk(u8),
    MissingLineEnd,
    UnbalancedQuotes,
    InlineTooLong,
    TooManyArguments(usize),
    TooLarge(usize),
    /// An HTTP request, whose body a web page could fill with commands.
    Http,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidArrayLength => f.write_str("invalid multibulk length"),
            Self::InvalidBulkLength => f.write_str("invalid bulk length"),
            Self::ExpectedBulk(byte) => write!(f, "expected '$', got '{}'", byte.escape_ascii()),
            Self::MissingLineEnd => f.write_str("an argument is longer than its declared length"),
            Self::UnbalancedQuotes => f.write_str("unbalanced quotes in request"),
            Self::InlineTooLong => f.write_str("too big inline request"),
            Self::TooManyArguments(max) => write!(f, "a command can have at most {max} arguments"),
            Self::TooLarge(max) => write!(f, "a command can have at most {max} bytes"),
            Self::Http => f.write_str("this port speaks the Redis protocol, not HTTP"),
        }
    }
}

/// A decoded command. An empty line or array has no arguments.
pub(crate) struct Frame<'a> {
    text: &'a [u8],
    arguments: &'a [Range<usize>],
    /// Number of input bytes that the command took.
    pub(crate) length: usize,
}

impl<'a> Frame<'a> {
    /// Iterates over the command's name and arguments.
    pub(crate) fn words(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let text = self.text;
        self.arguments.iter().map(move |range| &text[range.clone()])
    }
}

/// The progress through the command at the start of the input.
#[derive(Default)]
pub(crate) struct Decoder {
    /// Number of input bytes that are parsed. Zero between commands.
    parsed: usize,
    /// Number of arguments that the array header announced.
    expected: usize,
    arguments: Vec<Range<usize>>,
    /// The arguments of an inline command, without quotes and escapes.
    unquoted: Vec<u8>,
}

impl Decoder {
    /// Decodes the command at the start of `input`. After `None`, call it again with the same input extended.
    pub(crate) fn decode<'a>(
        &'a mut self,
        input: &'a [u8],
        limits: Limits,
    ) -> Result<Option<Frame<'a>>, ProtocolError> {
        let Some(&first) = input.first() else { return Ok(None) };
        if self.parsed == 0 {
            self.arguments.clear();
            self.arguments.shrink_to(KEPT_ARGUMENTS);
        }
        let is_array = first == b'*';
        if !(if is_array { self.parse_array(input, limits) } else { self.parse_inline(input, limits) })? {
            return Ok(None);
        }
        let text = if is_array { input } else { &self.unquoted };
        Ok(Some(Frame { text, arguments: &self.arguments, length: std::mem::take(&mut self.parsed) }))
    }

    fn parse_array(&mut self, input: &[u8], limits: Limits) -> Result<bool, ProtocolError> {
        if self.parsed == 0 {
            let Some((count, length)) = header(input, ProtocolError::InvalidArrayLength)? else { return Ok(false) };
            // Redis ignores an array of negative length.
            self.expected = usize::try_from(count).unwrap_or(0);
            if self.expected > limits.arguments {
                return Err(ProtocolError::TooManyArguments(limits.arguments));
            }
            self.parsed = length;
        }

        while self.arguments.len() < self.expected {
            let rest = &input[self.parsed..];
            match rest.first() {
                Some(b'$') => {}
                Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
                None => return Ok(false),
            }

            let Some((size, length)) = header(rest, ProtocolError::InvalidBulkLength)? else { return Ok(false) };
            let size = usize::try_from(size).map_err(|_| ProtocolError::InvalidBulkLength)?;
            let start = self.parsed + length;
            let end = start.saturating_add(size);
            if end > limits.bytes {
                return Err(ProtocolError::TooLarge(limits.bytes));
            }

            match input.get(end..end + 2) {
                Some(b"\r\n") => {}
                Some(_) => return Err(ProtocolError::MissingLineEnd),
                None => return Ok(false),
            }
            self.arguments.push(start..end);
            self.parsed = end + 2;
        }
        Ok(true)
    }

    fn parse_inline(&mut self, input: &[u8], limits: Limits) -> Result<bool, ProtocolError> {
        let max = MAX_INLINE_BYTES.min(limits.bytes);
        let window = &input[..input.len().min(max)];
        let Some(offset) = window.iter().skip(self.parsed).position(|byte| *byte == b'\n') else {
            self.parsed = window.len();
            return if window.len() == max { Err(ProtocolError::InlineTooLong) } else { Ok(false) };
        };
        self.parsed += offset + 1;
        let mut line = input[..self.parsed].trim_ascii();
        if is_http(line) {
            return Err(ProtocolError::Http);
        }
        self.unquoted.clear();
        while !line.is_empty() {
            if self.arguments.len() == limits.arguments {
                return Err(ProtocolError::TooManyArguments(limits.arguments));
            }
            let start = self.unquoted.len();
            line = unquote_word(line, &mut self.unquoted)?.trim_ascii_start();
            self.arguments.push(start..self.unquoted.len());
        }
        Ok(true)
    }
}

/// Parses a line of a type byte and a number. Returns the number and the line's length.
fn header(input: &[u8], invalid: ProtocolError) -> Result<Option<(i64, usize)>, ProtocolError> {
    let is_negative = input.get(1) == Some(&b'-');
    let first_digit = 1 + usize::from(is_negative);
    let mut number: i64 = 0;
    for (index, byte) in input.iter().enumerate().skip(first_digit) {
        match byte {
            b'0'..=b'9' if index < MAX_HEADER_BYTES => {
                let digit = i64::from(byte - b'0');
                number = number.checked_mul(10).and_then(|tens| tens.checked_add(digit)).ok_or(invalid)?;
            }
            b'\r' if index > first_digit => {
                return match input.get(index + 1) {
                    Some(b'\n') => Ok(Some((if is_negative { -number } else { number }, index + 2))),
                    Some(_) => Err(invalid),
                    None => Ok(None),
                };
            }
            _ => return Err(invalid),
        }
    }
    Ok(None)
}

/// Recognises an HTTP request line and the `Host` header. A browser sends both before any text that a page controls.
fn is_http(line: &[u8]) -> bool {
    let mut words = line.split(|byte| *byte == b' ');
    let first = words.next().unwrap_or_default();
    let is_request_line = words.next().is_some_and(|target| target.starts_with(b"/") || target == b"*")
        && words.next().is_some_and(|version| version.starts_with(b"HTTP/"));
    is_request_line || first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:")
}

/// Appends the first word of `line` to `word`, with the quoting rules of redis-cli. Returns the rest of the line.
fn unquote_word<'a>(mut line: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    let hex = |digit: &u8| char::from(*digit).to_digit(16).and_then(|value| u8::try_from(value).ok());
    let mut quote = None;
    loop {
        let (byte, rest) = match (quote, line) {
            (None, []) => return Ok(line),
            (None, [space, ..]) if space.is_ascii_whitespace() => return Ok(line),
            (None, [opening @ (b'"' | b'\''), rest @ ..]) => {
                quote = Some(*opening);
                line = rest;
                continue;
            }
            (Some(_), []) => return Err(ProtocolError::UnbalancedQuotes),
            (Some(opening), [closing, rest @ ..]) if opening == *closing => {
                let ends_word = rest.first().is_none_or(u8::is_ascii_whitespace);
                return if ends_word { Ok(rest) } else { Err(ProtocolError::UnbalancedQuotes) };
            }
            (Some(b'"'), [b'\\', b'x', high, low, rest @ ..]) if hex(high).and(hex(low)).is_some() => {
                (hex(high).zip(hex(low)).map_or(0, |(high, low)| high << 4 | low), rest)
            }
            (Some(b'"'), [b'\\', escaped, rest @ ..]) => match escaped {
                b'n' => (b'\n', rest),
                b'r' => (b'\r', rest),
                b't' => (b'\t', rest),
                b'b' => (0x08, rest),
                b'a' => (0x07, rest),
                other => (*other, rest),
            },
            (Some(b'\''), [b'\\', b'\'', rest @ ..]) => (b'\'', rest),
            (_, [byte, rest @ ..]) => (*byte, rest),
        };
        word.push(byte);
        line = rest;
    }
}
