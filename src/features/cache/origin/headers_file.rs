//! The request headers that an operator configures for each origin (`node.origins.headers_file`).
//!
//! The file is secret. Errors give a line number and never quote it, and `Debug` shows nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use reqwest::Url;

use crate::platform::security::file::{self, FileError};

/// Maximum size of the names and values of one origin's headers.
const MAX_BYTES: usize = 16 << 10;
/// Headers that control the connection or ask for less than the whole value. All `If-` headers are reserved too.
const RESERVED: [&str; 10] = [
    "accept-encoding",
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "range",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

#[derive(Debug, PartialEq, thiserror::Error)]
enum LineError {
    #[error("expected an origin such as [https://api.example.com], with a scheme but no path, wildcard or user name")]
    Origin,
    #[error("this origin already has a section")]
    RepeatedOrigin,
    #[error("a header must follow an origin such as [https://api.example.com]")]
    NoOrigin,
    #[error("expected a header as Name: value, or an origin in square brackets")]
    Header,
    #[error("the value must be printable ASCII and not empty; check for typographic quotes and invisible characters")]
    Value,
    #[error("write the value without quotes")]
    Quoted,
    #[error("a comment must be on its own line")]
    Comment,
    #[error("this origin already has this header; join the values with a comma")]
    RepeatedHeader,
    #[error("the node sets this header itself, or cannot cache the response to it")]
    Reserved,
    #[error("the headers of one origin must be at most {MAX_BYTES} bytes")]
    TooLarge,
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("line {0}: {1}")]
struct ParseError(usize, LineError);

/// Request headers by origin. The scheme is part of the origin, so headers for HTTPS are never sent in clear text.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct OriginHeaders(Arc<BTreeMap<String, HeaderMap>>);

impl std::fmt::Debug for OriginHeaders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OriginHeaders").finish_non_exhaustive()
    }
}

impl OriginHeaders {
    pub(crate) fn load(path: &Path) -> Result<Self, FileError> {
        let headers = Self::parse(&file::read(path)?).map_err(|error| FileError::new(path, error))?;
        // A truncated file would cause 401 responses, each of which drops a cached value.
        if headers.0.values().all(HeaderMap::is_empty) {
            return Err(FileError::new(path, "the file has no headers; to send none, remove the setting"));
        }
        Ok(headers)
    }

    fn parse(text: &str) -> Result<Self, ParseError> {
        let mut sections = Vec::new();
        for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
            parse_line(line, &mut sections).map_err(|error| ParseError(index + 1, error))?;
        }
        Ok(Self(Arc::new(sections.into_iter().collect())))
    }

    pub(super) fn for_url(&self, url: &Url) -> Option<&HeaderMap> {
        self.0.get(&url.origin().ascii_serialization())
    }
}

fn parse_line(line: &str, sections: &mut Vec<(String, HeaderMap)>) -> Result<(), LineError> {
    if line.contains(" #") || line.contains("\t#") {
        return Err(LineError::Comment);
    }
    if let Some(rest) = line.strip_prefix('[') {
        let origin = rest.strip_suffix(']').and_then(parse_origin).ok_or(LineError::Origin)?;
        if sections.iter().any(|(other, _)| *other == origin) {
            return Err(LineError::RepeatedOrigin);
        }
        sections.push((origin, HeaderMap::new()));
        return Ok(());
    }
    let (_, headers) = sections.last_mut().ok_or(LineError::NoOrigin)?;
    let (name, value) = parse_header(line)?;
    if headers.try_insert(name, value).map_err(|_| LineError::TooLarge)?.is_some() {
        return Err(LineError::RepeatedHeader);
    }
    let size: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if size > MAX_BYTES { Err(LineError::TooLarge) } else { Ok(()) }
}

fn parse_origin(text: &str) -> Option<String> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    let origin = url.origin().ascii_serialization();
    (url.as_str().strip_suffix('/') == Some(&origin) && !origin.contains('*')).then_some(origin)
}

fn parse_header(line: &str) -> Result<(HeaderName, HeaderValue), LineError> {
    // An origin without its brackets would otherwise pass as a header named `https`, and the headers below it would go
    // to the origin above.
    let (name, value) = line
        .split_once(':')
        .filter(|(_, rest)| rest.is_empty() || rest.starts_with([' ', '\t']))
        .ok_or(LineError::Header)?;
    let name = HeaderName::from_bytes(name.trim_end().as_bytes()).map_err(|_| LineError::Header)?;
    if RESERVED.contains(&name.as_str()) || name.as_str().starts_with("if-") {
        return Err(LineError::Reserved);
    }
    let value = Some(value.trim_ascii()).filter(|value| !value.is_empty() && value.is_ascii());
    let mut value = value.and_then(|value| HeaderValue::from_str(value).ok()).ok_or(LineError::Value)?;
    if matches!(value.as_bytes(), [b'"', .., b'"'] | [b'\'', .., b'\'']) {
        return Err(LineError::Quoted);
    }
    value.set_sensitive(true);
    Ok((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_belong_to_one_scheme_host_and_port() {
        let dir = tempfile::tempdir().unwrap();
        let text =
            "\u{feff}# Shop\r\n[HTTPS://Api.Test:443/]\r\n  X-Key :\ta:b#c \r\n\r\n[http://[::1]:8]\r\nX-Key: other";
        std::fs::write(dir.path().join("headers"), text).unwrap();
        let headers = OriginHeaders::load(&dir.path().join("headers")).unwrap();
        let key = |url| headers.for_url(&Url::parse(url).unwrap()).map(|headers| headers["x-key"].to_str().unwrap());
        assert_eq!((key("https://api.test/a?b"), key("http://[::1]:8/")), (Some("a:b#c"), Some("other")));
        for url in ["http://api.test:443/", "https://api.test:444/", "https://a.api.test/"] {
            assert_eq!(key(url), None, "{url}");
        }
    }

    #[test]
    fn file_without_headers_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(OriginHeaders::load(file.path()).unwrap_err().to_string().contains("has no headers"));
    }

    #[test]
    fn invalid_line_is_rejected_with_its_number() {
        let long = format!("B: {}", "x".repeat(MAX_BYTES));
        for (line, error) in [
            ("[b.test:443]", LineError::Origin),
            ("[https://b.test/items]", LineError::Origin),
            ("[https://*.test]", LineError::Origin),
            ("[https://user@b.test]", LineError::Origin),
            ("[https://b.test", LineError::Origin),
            ("[https://A.test:443]", LineError::RepeatedOrigin),
            ("https://b.test", LineError::Header),
            ("b.test:443", LineError::Header),
            ("B = 1", LineError::Header),
            ("B:", LineError::Value),
            ("B: Bearer\u{a0}1", LineError::Value),
            ("B: 1\u{1b}", LineError::Value),
            ("B: \"Bearer 1\"", LineError::Quoted),
            ("B: 1 # old", LineError::Comment),
            ("a: 2", LineError::RepeatedHeader),
            ("Range: bytes=0-1", LineError::Reserved),
            ("If-None-Match: *", LineError::Reserved),
            (&long, LineError::TooLarge),
        ] {
            let parsed = OriginHeaders::parse(&format!("[https://a.test]\nA: 1\n{line}"));
            assert_eq!(parsed, Err(ParseError(3, error)), "{line}");
        }
        assert_eq!(OriginHeaders::parse("A: 1"), Err(ParseError(1, LineError::NoOrigin)));
    }
}
