//! The values of `If-Match` and `If-None-Match` (RFC 9110, 13.1).

use http::{HeaderMap, HeaderName, header};

use crate::kv::{ETag, wire};

pub(super) fn is_conditional(headers: &HeaderMap) -> bool {
    headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH)
}

pub(super) enum EntityTags {
    /// `*`, which matches any value.
    Any,
    /// The listed tags that can match. A foreign one cannot, nor a weak one in `If-Match`.
    Listed(Vec<ETag>),
}

impl EntityTags {
    /// Returns `None` if the request lacks the header.
    pub(super) fn of(headers: &HeaderMap, name: &HeaderName) -> Option<Self> {
        headers.get(name)?;
        let fields = headers.get_all(name).iter();
        let mut listed = Vec::new();
        for tag in fields.flat_map(|field| field.as_bytes().split(|byte| *byte == b',')) {
            match std::str::from_utf8(tag).unwrap_or_default().trim() {
                "*" => return Some(Self::Any),
                tag => {
                    let strong =
                        if name == header::IF_NONE_MATCH { tag.strip_prefix("W/").unwrap_or(tag) } else { tag };
                    listed.extend(wire::parse_etag(strong));
                }
            }
        }
        Some(Self::Listed(listed))
    }

    /// Returns whether every item of the header is `*` or a tag. `"*"` counts as a mistyped `*`.
    pub(super) fn is_well_formed(headers: &HeaderMap, name: &HeaderName) -> bool {
        let is_tag = |item: &[u8]| match std::str::from_utf8(item).unwrap_or_default().trim().trim_start_matches("W/") {
            "\"*\"" => false,
            tag => tag == "*" || wire::parse_etag(tag).is_some() || (tag.starts_with('"') && tag[1..].ends_with('"')),
        };
        headers.get_all(name).iter().flat_map(|field| field.as_bytes().split(|byte| *byte == b',')).all(is_tag)
    }

    /// `current` is the tag of the key's value, if it has one.
    pub(super) fn matches(&self, current: Option<ETag>) -> bool {
        match self {
            Self::Any => current.is_some(),
            Self::Listed(tags) => current.is_some_and(|current| tags.contains(&current)),
        }
    }
}
