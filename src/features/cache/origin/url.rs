//! Origin URL templates and the allow-list.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use reqwest::Url;

use crate::kv::Error;

const PLACEHOLDER: &str = "{key}";
/// The template must fit in the bucket's gossiped settings.
const MAX_TEMPLATE_BYTES: usize = 512;
const KEY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

#[derive(Debug, thiserror::Error)]
pub(super) enum UrlError {
    #[error(
        "expected an http or https URL with {{key}} in its path or query, such as https://example.com/items/{{key}}"
    )]
    Template,
    #[error("the URL must be at most {MAX_TEMPLATE_BYTES} bytes")]
    TooLong,
    #[error("the URL cannot contain a user name or password")]
    Credentials,
    #[error("the scheme must be http, or https in a build with the `tls` feature")]
    Scheme,
    #[error("{0} is not an allowed origin; add it to node.origins.allow on every node")]
    NotAllowed(String),
    #[error("the key could leave the origin's path; it must not start with a slash or have a . or .. segment")]
    Traversal,
}

/// Validates a bucket's URL template against this node's allow-list.
pub(crate) fn check_origin(template: &str, allowed: &[String]) -> Result<(), Error> {
    check_template(template, allowed).map_err(|error| Error::bad_parameter(format!("origin: {error}")))
}

fn check_template(template: &str, allowed: &[String]) -> Result<(), UrlError> {
    if template.len() > MAX_TEMPLATE_BYTES {
        return Err(UrlError::TooLong);
    }
    let one = expand(template, b"a")?;
    let other = expand(template, b"b")?;
    let is_printable = template.bytes().all(|byte| byte.is_ascii_graphic());
    if one == other || one.origin() != other.origin() || one.fragment().is_some() || !is_printable {
        return Err(UrlError::Template);
    }
    check_allowed(&one, allowed)
}

/// Substitutes a key into a template. Slashes are kept, so a key can name a path below the template's.
pub(super) fn expand(template: &str, key: &[u8]) -> Result<Url, UrlError> {
    // Some servers decode a path twice, split it at backslashes or ignore `;parameters`.
    let decoded: Vec<u8> = percent_decode(key).collect();
    let has_dot_segment = decoded.split(|byte| b"/\\;".contains(byte)).any(|segment| matches!(segment, b"." | b".."));
    if has_dot_segment || matches!(decoded.first(), Some(b'/' | b'\\')) {
        return Err(UrlError::Traversal);
    }
    let key = percent_encode(key, KEY_ESCAPES).to_string();
    Url::parse(&template.replace(PLACEHOLDER, &key)).map_err(|_| UrlError::Template)
}

/// Checks a URL before any connection is made to it.
pub(super) fn check_allowed(url: &Url, allowed: &[String]) -> Result<(), UrlError> {
    if !(url.scheme() == "http" || (url.scheme() == "https" && cfg!(tls))) {
        return Err(UrlError::Scheme);
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(UrlError::Credentials);
    }
    let address = address(url);
    if allowed.iter().any(|entry| entry.eq_ignore_ascii_case(&address)) {
        Ok(())
    } else {
        Err(UrlError::NotAllowed(address))
    }
}

/// Returns the URL's `host:port`.
pub(super) fn address(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}
