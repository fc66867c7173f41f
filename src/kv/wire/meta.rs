//! User metadata in HTTP headers.
//!
//! An entry is a `Quorate-Meta-NAME` header if it arrives unchanged that way. The others share one `Quorate-Metadata`
//! header, so a PUT can write, and a GET return, whatever any interface has stored.

use std::collections::BTreeMap;

use super::{META_PREFIX, to_base64};

/// `Quorate-Metadata`: a JSON object in base64url.
pub(crate) const METADATA: &str = "quorate-metadata";
/// Many HTTP libraries and proxies refuse a message with more than 100 headers, as this server does.
const MAX_OWN_HEADERS: usize = 64;

/// Returns the names and values of the headers that carry `meta`.
pub(crate) fn to_headers(meta: &BTreeMap<String, String>) -> Vec<(String, String)> {
    let mut headers = Vec::new();
    let mut others = serde_json::Map::new();
    for (name, text) in meta {
        if headers.len() < MAX_OWN_HEADERS && fits_header(name, text) {
            headers.push((format!("{META_PREFIX}{name}"), text.clone()));
        } else {
            others.insert(name.clone(), text.as_str().into());
        }
    }

    if !others.is_empty() {
        headers.push((METADATA.to_owned(), to_base64(serde_json::Value::Object(others).to_string().as_bytes())));
    }
    headers
}

/// Decodes the value of a [`METADATA`] header.
#[cfg(feature = "http")]
pub(crate) fn decode(header: &str) -> Option<BTreeMap<String, String>> {
    serde_json::from_slice(&super::from_base64(header)?).ok()
}

/// HTTP ignores the case of a name, and strips the spaces around a value.
fn fits_header(name: &str, text: &str) -> bool {
    let is_token = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let is_visible = |byte: u8| byte == b'\t' || !byte.is_ascii_control();
    !name.is_empty()
        && name.bytes().all(is_token)
        && text.bytes().all(is_visible)
        && text.trim_matches([' ', '\t']) == text
}
