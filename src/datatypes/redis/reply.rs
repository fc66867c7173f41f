//! Replies, and their encoding in RESP2 and RESP3.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};

use super::number::format_double;

/// The protocol version that a connection chose with `HELLO`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

impl Protocol {
    pub(crate) const fn version(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// A reply in the data model of RESP3. RESP2 encodes the types that it lacks as Redis does.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Reply {
    Status(Cow<'static, str>),
    /// An error, starting with its prefix, such as `ERR`.
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    /// Text for people, as from `INFO`, after its format, such as `txt`.
    Verbatim([u8; 3], Bytes),
    /// The digits of an integer of any size, without line breaks.
    BigNumber(Bytes),
    Double(f64),
    Null,
    /// A null in place of an array, which RESP2 distinguishes.
    NullArray,
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    /// An array of pairs, which RESP2 flattens.
    Pairs(Vec<(Reply, Reply)>),
    /// A map, which RESP2 shows as an array of pairs.
    NestedMap(Vec<(Reply, Reply)>),
    /// A message that no command has asked for, which RESP2 shows as an array.
    Push(Vec<Reply>),
    /// One reply that is already encoded in the connection's protocol.
    Encoded(Bytes),
}

impl Reply {
    pub(crate) const OK: Self = Self::status("OK");

    pub(crate) const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    /// Creates an error. `text` starts with the prefix.
    pub(crate) fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into())
    }

    pub(crate) fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    pub(crate) fn text(text: String) -> Self {
        Self::Verbatim(*b"txt", text.into())
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Creates the integer 1 or 0.
    pub(crate) fn flag(is_set: bool) -> Self {
        Self::Integer(is_set.into())
    }

    pub(crate) fn bulk_or_null(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }

    /// Creates an array of bulk strings.
    pub(crate) fn bulks(items: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Array(items.into_iter().map(Self::Bulk).collect())
    }

    /// Creates a map with fixed names.
    pub(crate) fn fields(fields: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        Self::Map(fields.into_iter().map(|(name, value)| (Self::bulk(name), value)).collect())
    }

    pub(crate) fn is_encoded_null(encoded: &[u8]) -> bool {
        matches!(encoded, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Error(_)) || matches!(self, Self::Encoded(bytes) if bytes.starts_with(b"-"))
    }

    /// Appends the encoded reply to `out`.
    pub(crate) fn encode(&self, protocol: Protocol, out: &mut impl BufMut) {
        use Protocol::{Resp2, Resp3};
        match (self, protocol) {
            (Self::Status(text), _) => put_line(b'+', text, out),
            (Self::Error(text), _) => put_line(b'-', text, out),
            (Self::Integer(number), _) => put_number(b':', *number < 0, number.unsigned_abs(), out),
            (Self::Bulk(bytes), _) | (Self::Verbatim(_, bytes) | Self::BigNumber(bytes), Resp2) => {
                put_string(b'$', b"", bytes, out)
            }
            (Self::Verbatim([a, b, c], bytes), Resp3) => put_string(b'=', &[*a, *b, *c, b':'], bytes, out),
            (Self::BigNumber(digits), Resp3) => {
                out.put_u8(b'(');
                out.put_slice(digits);
                out.put_slice(b"\r\n");
            }
            (Self::Double(number), Resp2) => put_string(b'$', b"", format_double(*number).as_bytes(), out),
            (Self::Double(number), Resp3) => put_line(b',', &format_double(*number), out),
            (Self::Null, Resp2) => out.put_slice(b"$-1\r\n"),
            (Self::NullArray, Resp2) => out.put_slice(b"*-1\r\n"),
            (Self::Null | Self::NullArray, Resp3) => out.put_slice(b"_\r\n"),
            (Self::Array(items) | Self::Set(items) | Self::Push(items), _) => {
                let marker = match (self, protocol) {
                    (Self::Set(_), Resp3) => b'~',
                    (Self::Push(_), Resp3) => b'>',
                    _ => b'*',
                };
                put_length(marker, items.len(), out);
                items.iter().for_each(|item| item.encode(protocol, out));
            }
            (Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs), _) => {
                let is_nested = matches!((self, protocol), (Self::Pairs(_), Resp3) | (Self::NestedMap(_), Resp2));
                match protocol {
                    _ if is_nested => put_length(b'*', pairs.len(), out),
                    Resp2 => put_length(b'*', pairs.len() * 2, out),
                    Resp3 => put_length(b'%', pairs.len(), out),
                }
                for (first, second) in pairs {
                    if is_nested {
                        put_length(b'*', 2, out);
                    }
                    first.encode(protocol, out);
                    second.encode(protocol, out);
                }
            }
            (Self::Encoded(bytes), _) => out.put_slice(bytes),
        }
    }

    /// Returns an estimate of the encoded size that counts every string in full.
    pub(crate) fn approximate_len(&self) -> usize {
        const FRAMING: usize = 8;
        FRAMING
            + match self {
                Self::Status(text) => text.len(),
                Self::Error(text) => text.len(),
                Self::Bulk(bytes) | Self::Verbatim(_, bytes) | Self::BigNumber(bytes) | Self::Encoded(bytes) => {
                    bytes.len()
                }
                Self::Integer(_) | Self::Double(_) | Self::Null | Self::NullArray => 0,
                Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                    items.iter().map(Self::approximate_len).sum()
                }
                Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                    pairs.iter().map(|(first, second)| first.approximate_len() + second.approximate_len()).sum()
                }
            }
    }
}

/// Writes a line. Line breaks in `text` become spaces, so that user text cannot forge another reply.
fn put_line(marker: u8, text: &str, out: &mut impl BufMut) {
    out.put_u8(marker);
    text.bytes().for_each(|byte| out.put_u8(if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}

fn put_number(marker: u8, is_negative: bool, mut magnitude: u64, out: &mut impl BufMut) {
    let mut line = [0; 24];
    let mut start = line.len();
    let mut prepend = |byte| {
        start -= 1;
        line[start] = byte;
    };
    prepend(b'\n');
    prepend(b'\r');
    loop {
        prepend(b'0' + (magnitude % 10) as u8);
        magnitude /= 10;
        if magnitude == 0 {
            break;
        }
    }
    if is_negative {
        prepend(b'-');
    }
    prepend(marker);
    out.put_slice(&line[start..]);
}

fn put_length(marker: u8, length: usize, out: &mut impl BufMut) {
    put_number(marker, false, length as u64, out);
}

fn put_string(marker: u8, prefix: &[u8], bytes: &[u8], out: &mut impl BufMut) {
    put_length(marker, prefix.len() + bytes.len(), out);
    out.put_slice(prefix);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

/// Splits the output of a program into its encoded replies. It stops at anything that is not a whole reply.
pub(crate) fn split_replies(mut output: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || first_reply_len(&output).map(|length| output.split_to(length)))
}

fn first_reply_len(encoded: &[u8]) -> Option<usize> {
    let mut end = 0_usize;
    let mut missing = 1_usize;
    while missing > 0 {
        let (marker, rest) = encoded.get(end..)?.split_first()?;
        let line = &rest[..rest.iter().position(|byte| *byte == b'\r')?];
        let length = || std::str::from_utf8(line).ok()?.parse::<usize>().ok();
        end += line.len() + 3;
        missing -= 1;
        match (marker, length()) {
            (b'$' | b'=', Some(length)) => end = end.checked_add(length)?.checked_add(2)?,
            (b'*' | b'~', Some(length)) => missing = missing.checked_add(length)?,
            (b'%', Some(length)) => missing = missing.checked_add(length.checked_mul(2)?)?,
            _ => {}
        }
    }
    (end <= encoded.len()).then_some(end)
}
