//! The JSON of a listing, which adds contexts to the released [`KeyDocument`] and [`PageDocument`](super::PageDocument).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::KeyDocument;
use crate::kv::{ContextToken, KeyGap, ListCursor, RangeKey};

/// A key in a list, as JSON.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeyDocument")]
pub(crate) struct RangeKeyDocument {
    #[serde(flatten)]
    key: KeyDocument,
    /// With values: the context with which a write replaces them. A linearizable key has one only if a majority has
    /// confirmed its version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context: Option<ContextToken>,
    /// With `index`: the value of each indexed field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    term: Option<Vec<serde_json::Value>>,
}

impl From<&RangeKey> for RangeKeyDocument {
    fn from(key: &RangeKey) -> Self {
        Self { key: KeyDocument::from(&key.view), context: key.context.clone(), term: key.term.clone() }
    }
}

impl RangeKeyDocument {
    /// Returns `None` if a field is malformed.
    #[cfg(feature = "client")]
    pub(crate) fn decode(self) -> Option<RangeKey> {
        Some(RangeKey { view: self.key.view()?, context: self.context, term: self.term })
    }
}

/// A page of a list, as JSON.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PageDocument")]
pub(crate) struct RangePageDocument {
    /// The bucket.
    pub(crate) bucket: String,
    /// The keys, in byte order or in reverse.
    pub(crate) keys: Vec<RangeKeyDocument>,
    /// Cursor for the next page. Absent on the last page.
    pub(crate) cursor: Option<ListCursor>,
    /// Partitions that could not be read. Their keys are missing from this page.
    pub(crate) gaps: Vec<KeyGap>,
    /// Layout version used for the read.
    pub(crate) layout: u64,
}
