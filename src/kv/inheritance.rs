//! Passes the expiry, metadata and content type of the siblings to the value that replaces them.
//!
//! The expiry is sent as a fixed time. Repeated updates therefore do not extend it, and a value that expires between the
//! read and the write stays expired. The Python and TypeScript clients follow the same rules.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{BucketDefaults, Lifetime, SiblingView, Value, WriteRequest};
use crate::protocol::types::Wall;

/// The attributes that pass from the siblings of a read to the value that replaces them.
#[derive(Clone, Default)]
pub(crate) struct Inheritance {
    content_type: Option<String>,
    meta: BTreeMap<String, String>,
    expires_at: Option<Wall>,
    /// Whether the value is from a cache, which does not show the expiry in its backing bucket.
    is_cached: bool,
}

impl Inheritance {
    /// Takes the description of the newest value and the latest expiry, so that merging loses no data early. A bucket's own
    /// `ttl` starts again instead.
    pub(crate) fn of(siblings: &[SiblingView], defaults: BucketDefaults) -> Self {
        let Some(newest) = siblings.iter().find_map(|sibling| sibling.value.as_ref()) else { return Self::default() };

        let live = siblings.iter().filter(|sibling| sibling.value.is_some());
        let expiries: Option<Vec<Wall>> = live.map(|sibling| sibling.expires_at).collect();
        let expires_at = if defaults.has_ttl { None } else { expiries.into_iter().flatten().max() };
        Self {
            content_type: newest.content_type.clone(),
            meta: newest.meta.clone(),
            expires_at,
            is_cached: !defaults.is_store,
        }
    }

    /// Returns the expiry of a write with this `ttl`, unless that sets its own.
    pub(crate) fn expiry(&self, ttl: Lifetime) -> Option<Wall> {
        if ttl == Lifetime::UNSPECIFIED { self.expires_at } else { None }
    }

    /// Completes a value that a codec has encoded. The codec's content type applies only if there is none to keep.
    pub(crate) fn describe_encoded(&self, value: Value) -> Value {
        self.describe(Value { content_type: self.content_type.clone().or(value.content_type), ..value })
    }

    /// Adds the content type and the metadata, unless the caller has set them.
    pub(crate) fn describe(&self, value: Value) -> Value {
        let content_type = value.content_type.or_else(|| self.content_type.clone());
        let meta = if value.meta.is_empty() { self.meta.clone() } else { value.meta };
        Value { bytes: value.bytes, content_type, meta }
    }

    /// Gives a put the expiry.
    pub(crate) fn apply_expiry(&self, request: WriteRequest) -> WriteRequest {
        let expires_at = self.expiry(request.options.ttl);
        WriteRequest { expires_at, inherits_expiry: expires_at.is_some() || self.is_cached, ..request }
    }
}

/// Returns the TTL that ends at `expires_at`, for a store that takes no fixed time.
pub(crate) fn remaining(expires_at: Wall, now: Wall) -> Lifetime {
    Lifetime::For(Duration::from_millis(expires_at.0.saturating_sub(now.0).max(1)))
}
