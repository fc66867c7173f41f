//! Passes the expiry, metadata and content type of the siblings to the value that replaces them.
//!
//! A client only reports the expiry that it has read, and the node decides the new one (`WriteRequest::inherited_expiry`).
//! The Python and TypeScript clients follow the same rules.

use std::collections::BTreeMap;

use super::transaction::KeyOperation;
use super::{Lifetime, SiblingView, Value, WriteRequest};
use crate::protocol::types::Wall;

/// The attributes that pass from the siblings of a read to the value that replaces them.
#[derive(Clone, Default)]
pub(crate) struct Inheritance {
    content_type: Option<String>,
    meta: BTreeMap<String, String>,
    expires_at: Option<Wall>,
    /// Whether the read found a value. Only then does a missing expiry mean `never`.
    has_value: bool,
}

impl Inheritance {
    /// Takes the description of the newest value and the latest expiry, so that merging loses no data early.
    pub(crate) fn of(siblings: &[SiblingView]) -> Self {
        let Some(newest) = siblings.iter().find_map(|sibling| sibling.value.as_ref()) else { return Self::default() };

        let live = siblings.iter().filter(|sibling| sibling.value.is_some());
        let expiries: Option<Vec<Wall>> = live.map(|sibling| sibling.expires_at).collect();
        let expires_at = expiries.into_iter().flatten().max();
        Self { content_type: newest.content_type.clone(), meta: newest.meta.clone(), expires_at, has_value: true }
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

    /// Marks a put as an update, unless it sets its own expiry.
    pub(crate) fn apply_expiry(&self, request: WriteRequest) -> WriteRequest {
        if !self.applies_with(request.options.ttl) {
            return request;
        }
        WriteRequest { expires_at: self.expires_at, inherits_expiry: true, ..request }
    }

    /// Like [`Self::apply_expiry`], for a put in a transaction.
    pub(crate) fn operation(&self, value: Value, ttl: Lifetime) -> KeyOperation {
        if self.applies_with(ttl) {
            KeyOperation::Update(value, self.expires_at)
        } else {
            KeyOperation::Put(value, ttl)
        }
    }

    fn applies_with(&self, ttl: Lifetime) -> bool {
        self.has_value && ttl == Lifetime::UNSPECIFIED
    }
}
