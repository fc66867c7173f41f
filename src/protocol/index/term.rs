//! JSON scalars, and an encoding whose byte order is null, false, true, numbers, strings.
//!
//! | Type | After its tag |
//! |---|---|
//! | Boolean | 0 or 1 |
//! | Number | The nearest double, then the remainder that makes a 64-bit integer exact |
//! | String | Up to [`CUT`] bytes with each zero escaped, a zero, and [`WHOLE`], or [`HASHED`] and a hash of all bytes |

use std::borrow::Cow;

use serde_json::Value;

const NULL: u8 = 1;
const BOOLEAN: u8 = 2;
const NUMBER: u8 = 3;
pub(super) const STRING: u8 = 4;

/// Bytes of a string that decide its order.
pub(super) const CUT: usize = 256;
const WHOLE: u8 = 1;
const HASHED: u8 = 2;
const ESCAPED_ZERO: u8 = 0xFF;
const HASH_BYTES: usize = 16;

pub(super) const MAX_TERM_BYTES: usize = 3 + 2 * CUT + HASH_BYTES;

/// The value of an indexed field.
#[derive(Clone, PartialEq, PartialOrd, Debug)]
pub(super) enum Term<'a> {
    Null,
    Boolean(bool),
    /// `nearest` is finite, and not a negative zero.
    Number {
        nearest: f64,
        remainder: i16,
    },
    String(Cow<'a, str>),
}

impl<'a> Term<'a> {
    /// Converts valid JSON, unless it is an array, an object, beyond a double's range or not Unicode.
    ///
    /// The standard library parses numbers, because serde_json's result depends on its Cargo features. Those can differ
    /// between embedded nodes.
    pub(super) fn parse(json: &'a str) -> Option<Self> {
        Some(match json.as_bytes().first()? {
            b'n' => Self::Null,
            b't' | b'f' => Self::Boolean(json == "true"),
            b'"' if json.contains('\\') => Self::String(Cow::Owned(serde_json::from_str(json).ok()?)),
            b'"' => Self::String(Cow::Borrowed(json.get(1..json.len() - 1)?)),
            _ => {
                let nearest = json.parse::<f64>().ok().filter(|number| number.is_finite())? + 0.0;
                let exact = json.parse().ok().filter(|integer| (i64::MIN.into()..=u64::MAX.into()).contains(integer));
                Self::Number { nearest, remainder: exact.map_or(0, |exact: i128| (exact - nearest as i128) as i16) }
            }
        })
    }

    pub(super) fn into_owned(self) -> Term<'static> {
        match self {
            Self::Null => Term::Null,
            Self::Boolean(value) => Term::Boolean(value),
            Self::Number { nearest, remainder } => Term::Number { nearest, remainder },
            Self::String(text) => Term::String(Cow::Owned(text.into_owned())),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        match *self {
            Self::Null => Value::Null,
            Self::Boolean(value) => value.into(),
            Self::Number { nearest, .. } if nearest.fract() != 0.0 => nearest.into(),
            Self::Number { nearest, remainder } => {
                let exact = (nearest as i128).saturating_add(remainder.into());
                let integer = i64::try_from(exact).map(Value::from).or_else(|_| u64::try_from(exact).map(Value::from));
                integer.unwrap_or_else(|_| nearest.into())
            }
            Self::String(ref text) => text.as_ref().into(),
        }
    }

    /// Returns the first byte of every encoded term of this type.
    pub(super) const fn tag(&self) -> u8 {
        match self {
            Self::Null => NULL,
            Self::Boolean(_) => BOOLEAN,
            Self::Number { .. } => NUMBER,
            Self::String(_) => STRING,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_lower_bound(out);
        if let Some(text) = self.as_cut() {
            out.extend_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..HASH_BYTES]);
        }
    }

    /// Appends bytes that sort above every lesser term.
    pub(super) fn encode_upper_bound(&self, out: &mut Vec<u8>) {
        self.encode_lower_bound(out);
        if self.as_cut().is_some() {
            out.pop();
            out.push(HASHED + 1);
        }
    }

    /// Appends bytes that sort above neither this term nor a greater one.
    pub(super) fn encode_lower_bound(&self, out: &mut Vec<u8>) {
        out.push(self.tag());
        match self {
            Self::Null => {}
            Self::Boolean(value) => out.push((*value).into()),
            Self::Number { nearest, remainder } => {
                let flipped = if *nearest < 0.0 { u64::MAX } else { 1 << 63 };
                out.extend((nearest.to_bits() ^ flipped).to_be_bytes());
                out.extend((remainder ^ i16::MIN).to_be_bytes());
            }
            Self::String(text) => {
                encode_text(text, out);
                out.extend([0, if text.len() > CUT { HASHED } else { WHOLE }]);
            }
        }
    }

    fn as_cut(&self) -> Option<&str> {
        match self {
            Self::String(text) if text.len() > CUT => Some(text),
            _ => None,
        }
    }
}

/// Appends the bytes that follow the tag in every string that begins with `text`.
pub(super) fn encode_text(text: &str, out: &mut Vec<u8>) {
    for byte in text.bytes().take(CUT) {
        out.push(byte);
        if byte == 0 {
            out.push(ESCAPED_ZERO);
        }
    }
}

/// Returns the bytes after an encoded term, unless it is malformed.
pub(super) fn skip_term(encoded: &[u8]) -> Option<&[u8]> {
    match encoded.split_first()? {
        (&NULL, rest) => Some(rest),
        (&BOOLEAN, rest) => rest.get(1..),
        (&NUMBER, rest) => rest.get(size_of::<f64>() + size_of::<i16>()..),
        (&STRING, rest) => {
            let end = rest.windows(2).position(|pair| matches!(pair, [0, WHOLE | HASHED]))?;
            rest.get(end + 2 + if rest[end + 1] == HASHED { HASH_BYTES } else { 0 }..)
        }
        _ => None,
    }
}
