//! The JSON of a listing, which adds contexts to the released [`KeyDocument`] and [`PageDocument`](super::PageDocument).

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{KeyDocument, to_base64};
use crate::kv::{ContextToken, IndexStatus, KeyGap, ListCursor, RangeKey};
use crate::protocol::types::Key;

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
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "exact_term")]
    term: Option<Vec<Value>>,
}

/// Parses a term. `serde_json` may round a number to its neighbour, which would not match as an operand.
fn exact_term<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Value>>, D::Error> {
    let parse = |json: &str| match (serde_json::from_str::<Value>(json), json.parse::<f64>()) {
        (Ok(value), _) if !value.is_f64() => Ok(value),
        (_, number) => number.map(Value::from).map_err(de::Error::custom),
    };
    let fields = Option::<Vec<Box<RawValue>>>::deserialize(deserializer)?;
    fields.map(|fields| fields.iter().map(|field| parse(field.get())).collect()).transpose()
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

/// A folder in a list: the start of one or more keys, up to and including the delimiter.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct FolderDocument {
    /// The folder, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    folder: Option<String>,
    /// The folder in base64url.
    folder_b64: String,
}

impl From<&Key> for FolderDocument {
    fn from(folder: &Key) -> Self {
        let bytes = folder.as_bytes();
        Self { folder: String::from_utf8(bytes.to_vec()).ok(), folder_b64: to_base64(bytes) }
    }
}

impl FolderDocument {
    /// Returns `None` if the folder is malformed.
    #[cfg(feature = "client")]
    pub(crate) fn decode(self) -> Option<Key> {
        Key::new(super::from_base64(&self.folder_b64)?).ok()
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
    /// With `delimiter`: the folders, in the same order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) folders: Option<Vec<FolderDocument>>,
    /// Cursor for the next page. Absent on the last page.
    pub(crate) cursor: Option<ListCursor>,
    /// Partitions that could not be read. Their keys are missing from this page.
    pub(crate) gaps: Vec<KeyGap>,
    /// Layout version used for the read.
    pub(crate) layout: u64,
}

/// The secondary indexes of a bucket.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct IndexList {
    /// The indexes, in the order of their names.
    pub(crate) indexes: Vec<IndexStatus>,
}
