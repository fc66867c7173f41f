//! Parsers for the values that users type, shared by the HTTP API, the command line and the configuration.

use std::time::Duration;

use thiserror::Error;

/// Maximum number of characters of the input that an error repeats.
const MAX_QUOTED: usize = 64;

const BOOLEANS: [(&str, bool); 8] = [
    ("true", true),
    ("false", false),
    ("on", true),
    ("off", false),
    ("yes", true),
    ("no", false),
    ("1", true),
    ("0", false),
];

const SIZE_UNITS: [(&str, u128); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// An invalid value. The message is written to follow the name of the setting or parameter.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum ParseError {
    #[error("must be a duration such as 250ms, 2s, 10m or 3h, got {0:?}")]
    Duration(String),
    #[error("must be a duration with a unit, such as {0}ms or {0}s, got {0:?}")]
    MissingTimeUnit(String),
    #[error("must be a size such as 512B, 4KiB, 1MiB or 1GiB, got {0:?}")]
    Size(String),
    #[error("must be true or false, got {0:?}")]
    Boolean(String),
    #[error("must be one of {allowed}, got {got:?}")]
    Word { allowed: String, got: String },
}

/// Returns the start of `text`, short enough to quote in an error.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().take(MAX_QUOTED).collect()
}

/// Parses a whole number of milliseconds, written as `250ms`, `1.5s`, `1h30m` or `7 days`.
pub(crate) fn duration(text: &str) -> Result<Duration, ParseError> {
    Some(precise_duration(text)?)
        .filter(|time| time.subsec_nanos().is_multiple_of(1_000_000))
        .ok_or_else(|| ParseError::Duration(excerpt(text.trim())))
}

/// Like [`duration`], but also accepts fractions of a millisecond, such as `250us` or `0.25ms`.
pub(crate) fn precise_duration(text: &str) -> Result<Duration, ParseError> {
    let text = text.trim();
    if is_number(text) {
        return Err(ParseError::MissingTimeUnit(excerpt(text)));
    }
    // Terms are added here because humantime can panic when its own sum overflows.
    text.as_bytes()
        .chunk_by(|one, next| !one.is_ascii_alphabetic() || next.is_ascii_alphabetic())
        .try_fold(Duration::ZERO, |sum, term| sum.checked_add(duration_term(term)?))
        .filter(|sum| !text.is_empty() && u64::try_from(sum.as_millis()).is_ok())
        .ok_or_else(|| ParseError::Duration(excerpt(text)))
}

/// Parses one number and its unit. Rejects `M`, which can mean minutes or months.
fn duration_term(term: &[u8]) -> Option<Duration> {
    let (number, unit) = split_unit(std::str::from_utf8(term).ok()?)?;
    if unit == "M" {
        return None;
    }
    humantime::parse_duration(&format!("{number}{}", unit.to_ascii_lowercase())).ok()
}

/// Parses a duration in which a bare number means seconds, as it does in the TTLs of Redis and Cassandra.
pub(crate) fn duration_or_seconds(text: &str) -> Result<Duration, ParseError> {
    if is_number(text.trim()) { duration(&format!("{text}s")) } else { duration(text) }
}

/// Parses a size such as `512B`, `2MB` (decimal) or `1.5 GiB` (binary), rounding down to whole bytes.
pub(crate) fn size(text: &str) -> Result<usize, ParseError> {
    let bytes = || {
        let (number, unit) = split_unit(text)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        usize::try_from(digits.checked_mul(one_of(unit, &SIZE_UNITS).ok()?)? / scale).ok()
    };
    bytes().ok_or_else(|| ParseError::Size(excerpt(text)))
}

fn split_unit(text: &str) -> Option<(&str, &str)> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    is_number(number.trim()).then_some((number.trim(), unit.trim()))
}

/// Returns whether `text` is digits with an optional decimal fraction.
fn is_number(text: &str) -> bool {
    text.splitn(2, '.').all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Parses `true`, `on`, `yes`, `1` and their opposites.
#[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the HTTP API and the CLI parse booleans"))]
pub(crate) fn boolean(text: &str) -> Result<bool, ParseError> {
    one_of(text, &BOOLEANS).map_err(|_| ParseError::Boolean(excerpt(text)))
}

/// Looks `text` up in a table of words, comparing with [`same_word`].
pub(crate) fn one_of<T: Copy>(text: &str, words: &[(&str, T)]) -> Result<T, ParseError> {
    let found = words.iter().find(|(word, _)| same_word(word, text.trim()));
    found.map(|(_, meaning)| *meaning).ok_or_else(|| {
        let allowed: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        ParseError::Word { allowed: allowed.join(", "), got: excerpt(text) }
    })
}

/// Compares two keywords, ignoring case and the difference between `-` and `_`.
pub(crate) fn same_word(one: &str, other: &str) -> bool {
    let fold = |byte: u8| if byte == b'-' { b'_' } else { byte.to_ascii_lowercase() };
    one.len() == other.len() && one.bytes().map(fold).eq(other.bytes().map(fold))
}

/// Returns an endpoint as a URL without a trailing slash. The scheme defaults to `http`.
#[cfg(feature = "client")]
pub(crate) fn endpoint(text: &str) -> String {
    endpoint_with_scheme(text, "http")
}

/// Like [`endpoint`], with another default scheme.
#[cfg(feature = "client")]
pub(crate) fn endpoint_with_scheme(text: &str, default: &str) -> String {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or((default, text.trim()));
    let rest = rest.trim_end_matches('/');
    // URL parsers would read a bare port as an IPv4 address.
    let host = if rest.split('/').next().is_some_and(|port| port.parse::<u16>().is_ok()) { "127.0.0.1:" } else { "" };
    format!("{}://{host}{rest}", scheme.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_an_unambiguous_unit() {
        let good = [("250ms", 250), ("1.5s", 1_500), ("2 S", 2_000), ("1h 30m", 5_400_000), ("7d", 604_800_000)];
        for (text, millis) in good {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for bad in ["", "s", "-1s", "1,5s", "1 5s", "1h30", "5M", "10us", "18446744073709551615s1000ms"] {
            assert_eq!(duration(bad), Err(ParseError::Duration(bad.into())));
        }
        assert_eq!(duration("500"), Err(ParseError::MissingTimeUnit("500".into())));
        assert_eq!(duration_or_seconds("60"), Ok(Duration::from_secs(60)));
    }

    #[test]
    fn sizes_are_decimal_or_binary() {
        for (text, bytes) in [("1B", 1), ("4KiB", 4096), ("2MB", 2_000_000), ("1kb", 1000), ("1.5 GiB", 3 << 29)] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for bad in ["", "2", "2M", "KiB", "-1B", "1,5MB", "1.2.3MB", "99999999999999999GiB"] {
            assert_eq!(size(bad), Err(ParseError::Size(bad.into())));
        }
    }

    #[test]
    fn booleans_ignore_case() {
        assert_eq!(
            ["TRUE", "off", "1", "2"].map(|text| boolean(text).ok()),
            [Some(true), Some(false), Some(true), None]
        );
    }
}
