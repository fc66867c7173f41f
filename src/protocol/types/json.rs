//! JSON that users write: fields that may be a number or a string, and errors that name the field.

use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;

use super::parse;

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
