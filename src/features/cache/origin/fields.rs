//! Parses the header fields of an origin's response. A field can hold any bytes, and none of them hides the others.

use std::collections::BTreeMap;
use std::fmt;
use std::time::UNIX_EPOCH;

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::kv::millis;

/// Maximum length of a validator or content type. A longer one is not stored.
const MAX_FIELD_BYTES: usize = 1024;
/// The value of a number of seconds that overflows (RFC 9111, section 1.2.2).
const MAX_SECONDS: u64 = 1 << 31;

/// Decodes a field as Latin-1, which preserves every byte.
fn decode(value: &HeaderValue) -> String {
    value.as_bytes().trim_ascii().iter().copied().map(char::from).collect()
}

/// Restores the bytes of a field that [`validator`] returned.
pub(super) fn encode(text: &str) -> Option<HeaderValue> {
    let bytes: Vec<u8> = text.chars().map(|char| u8::try_from(char).ok()).collect::<Option<_>>()?;
    HeaderValue::from_bytes(&bytes).ok()
}

/// Splits a line at `separators` outside quoted strings. If a string is not closed, quotes have no effect.
fn split<'a>(line: &'a str, separators: &[char]) -> Vec<&'a str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = |char| {
        match char {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = is_quoted,
            '"' => is_quoted = !is_quoted,
            _ => return !is_quoted && separators.contains(&char),
        }
        false
    };
    let parts: Vec<&str> = line.split(is_separator).collect();
    let parts = if is_quoted { line.split(separators).collect() } else { parts };
    parts.into_iter().map(str::trim).filter(|part| !part.is_empty()).collect()
}

/// Returns the members of a comma-separated field, from all of its lines.
pub(super) fn members(headers: &HeaderMap, name: HeaderName) -> Vec<String> {
    let lines: Vec<String> = headers.get_all(name).iter().map(decode).collect();
    lines.iter().flat_map(|line| split(line, &[','])).map(str::to_owned).collect()
}

/// Returns `ETag` or `Last-Modified` as opaque text.
pub(super) fn validator(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    headers.get(name).filter(|value| value.len() <= MAX_FIELD_BYTES).map(decode).filter(|text| !text.is_empty())
}

/// Returns `Content-Type` without the parameters that are not ASCII, which clients could not read.
pub(super) fn content_type(headers: &HeaderMap) -> Option<String> {
    let text = validator(headers, header::CONTENT_TYPE)?;
    if text.is_ascii() {
        return Some(text);
    }
    let mut parts = split(&text, &[';']);
    parts.first().filter(|media_type| media_type.is_ascii())?;
    parts.retain(|part| part.is_ascii());
    Some(parts.join("; "))
}

/// Returns `Location`, with bytes outside ASCII percent-encoded.
pub(super) fn location(headers: &HeaderMap) -> Option<String> {
    let bytes = headers.get(header::LOCATION)?.as_bytes();
    Some(percent_encoding::percent_encode(bytes, percent_encoding::CONTROLS).to_string())
}

/// Returns a date in milliseconds since the Unix epoch, or zero if it is invalid.
pub(super) fn date(headers: &HeaderMap, name: HeaderName) -> Option<u64> {
    let date = httpdate::parse_http_date(&decode(headers.get(name)?)).unwrap_or(UNIX_EPOCH);
    Some(date.duration_since(UNIX_EPOCH).map_or(0, millis))
}

/// Returns the first member of `Age`, or zero if it is invalid (RFC 9111, section 5.1).
pub(super) fn age_ms(headers: &HeaderMap) -> u64 {
    members(headers, header::AGE).first().map_or(0, |age| seconds(age) * 1000)
}

/// Parses a number of seconds. An invalid number counts as zero.
fn seconds(text: &str) -> u64 {
    let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { text.parse().unwrap_or(MAX_SECONDS).min(MAX_SECONDS) } else { 0 }
}

/// A `Cache-Control` directive that affects this cache.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Directive {
    MaxAge,
    MustRevalidate,
    NoCache,
    NoStore,
    Private,
    ProxyRevalidate,
    Public,
    SharedMaxAge,
    StaleIfError,
    StaleWhileRevalidate,
}

const DIRECTIVES: [(Directive, &str); 10] = [
    (Directive::MaxAge, "max-age"),
    (Directive::MustRevalidate, "must-revalidate"),
    (Directive::NoCache, "no-cache"),
    (Directive::NoStore, "no-store"),
    (Directive::Private, "private"),
    (Directive::ProxyRevalidate, "proxy-revalidate"),
    (Directive::Public, "public"),
    (Directive::SharedMaxAge, "s-maxage"),
    (Directive::StaleIfError, "stale-if-error"),
    (Directive::StaleWhileRevalidate, "stale-while-revalidate"),
];

/// The directives of a response, each with its seconds if it has an argument. Of repeated ones, the lowest counts.
pub(super) struct CacheControl(BTreeMap<Directive, Option<u64>>);

impl CacheControl {
    /// Parses the response's `Cache-Control`, or `stored` if it has none.
    pub(super) fn parse(headers: &HeaderMap, stored: &str) -> Self {
        let mut lines: Vec<String> = headers.get_all(header::CACHE_CONTROL).iter().map(decode).collect();
        if lines.is_empty() {
            lines.push(stored.to_owned());
        }
        let mut directives = BTreeMap::new();
        // Semicolons are a common mistake, and must not hide a `no-store`.
        for item in lines.iter().flat_map(|line| split(line, &[',', ';'])) {
            let (name, argument) = item.split_once('=').map_or((item, None), |(name, text)| (name.trim(), Some(text)));
            let argument = argument.map(|text| seconds(text.trim().trim_matches('"')));
            if let Some((directive, _)) = DIRECTIVES.iter().find(|(_, known)| known.eq_ignore_ascii_case(name)) {
                let lowest = directives.entry(*directive).or_insert(argument);
                *lowest = argument.min(*lowest);
            }
        }
        Self(directives)
    }

    pub(super) fn has_any(&self, directives: &[Directive]) -> bool {
        directives.iter().any(|directive| self.0.contains_key(directive))
    }

    pub(super) fn time_ms(&self, directive: Directive) -> Option<u64> {
        self.0.get(&directive).map(|seconds| seconds.unwrap_or(0) * 1000)
    }
}

impl fmt::Display for CacheControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items = DIRECTIVES.iter().filter_map(|(directive, name)| {
            Some(self.0.get(directive)?.map_or_else(|| (*name).to_owned(), |seconds| format!("{name}={seconds}")))
        });
        f.write_str(&items.collect::<Vec<_>>().join(","))
    }
}
