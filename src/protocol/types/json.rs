//! JSON that users write: fields that may be a number or a string, and errors that name the field.
#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the listeners read request bodies"))]

use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;

use super::parse;

/// Maximum number of values in a request body. Parsed, each can take a hundred times its size as text.
pub(crate) const MAX_VALUES: usize = 1 << 17;

/// Counts the elements and fields in the outer `levels` of a document, without parsing it. An empty array or object
/// counts as having one.
pub(crate) fn count_values(text: &[u8], levels: usize) -> usize {
    let mut count = 0;
    let mut depth = 0_usize;
    let mut bytes = text;
    while let [byte, rest @ ..] = bytes {
        bytes = rest;
        match byte {
            b'"' => bytes = after_string(bytes),
            b'[' | b'{' => {
                depth += 1;
                count += usize::from(depth <= levels);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => count += usize::from(depth <= levels),
            _ => {}
        }
    }
    count
}

/// Skips the rest of a string.
fn after_string(mut bytes: &[u8]) -> &[u8] {
    loop {
        match &bytes[memchr::memchr2(b'"', b'\\', bytes).unwrap_or(bytes.len())..] {
            [b'"', rest @ ..] => return rest,
            [_, _escaped, rest @ ..] => bytes = rest,
            _ => return &[],
        }
    }
}

/// Fails if the outer `levels` of a document have more than [`MAX_VALUES`].
pub(crate) fn check_count(text: &[u8], levels: usize) -> Result<(), serde_json::Error> {
    match count_values(text, levels) {
        ..=MAX_VALUES => Ok(()),
        count => Err(Error::custom(format!("it has {count} elements and fields, but may have at most {MAX_VALUES}"))),
    }
}

/// Reads a field that may be absent or null, which a plain `Option` cannot tell apart.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// Reads a string, or the text of a number.
pub(crate) fn text_or_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        Value::Number(number) => Ok(Some(number.to_string())),
        _ => Err(Error::custom("expected a string or a number")),
    }
}

/// Reads a number of bytes, or a size with a unit.
pub(crate) fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let bytes = |text: String| text.parse().or_else(|_| parse::size(&text).map(|bytes| bytes as u64));
    text_or_number(deserializer)?.map(bytes).transpose().map_err(Error::custom)
}

/// Like [`from_slice`], for a struct. Serde would also accept an array, as the struct's fields in order.
#[cfg(feature = "http")]
pub(crate) fn from_object<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, serde_json::Error> {
    match text.trim_ascii_start().first() {
        Some(b'{') => from_slice(text),
        _ => Err(serde_json::Error::custom("expected a JSON object")),
    }
}

/// Parses a JSON document. An error starts with the path of the invalid field.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) fn from_slice<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, serde_json::Error> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let value = serde_path_to_error::deserialize(&mut parser).map_err(serde_json::Error::custom)?;
    parser.end().map(|()| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_by_level_and_not_within_strings() {
        let text = br#"{"a":[1,{"b":2,"c":3}],"d,[\"{\\":",,"}"#;
        assert_eq!([1, 2, 3].map(|levels| count_values(text, levels)), [2, 4, 6]);
        assert_eq!(count_values(br#"]]["unclosed,\"#, 1), 1);
    }
}
