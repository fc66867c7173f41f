//! The JSON of a listing.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{EnvelopeSibling, from_base64, parse_etag, to_base64};
use crate::kv::{ContextToken, KeyGap, KeyView, ListCursor};
use crate::protocol::types::Key;

/// A key in a list, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeyDocument {
    /// The key, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url.
    pub key_b64: String,
    /// Entity tag, without quotes.
    pub etag: String,
    /// Number of siblings a read would return.
    pub siblings: u32,
    /// Live siblings, newest first, if values were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<Vec<EnvelopeSibling>>,
    /// With values: the context with which a write replaces them. A linearizable key has one only if a majority has
    /// confirmed its version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<ContextToken>,
    /// With `index`: the value of each indexed field.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "exact_term")]
    pub term: Option<Vec<Value>>,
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

impl From<&KeyView> for KeyDocument {
    fn from(view: &KeyView) -> Self {
        let key = view.key.as_bytes();
        Self {
            key: std::str::from_utf8(key).ok().map(str::to_owned),
            key_b64: to_base64(key),
            etag: view.etag.to_string(),
            siblings: view.siblings,
            values: view.values.as_ref().map(|values| values.iter().map(EnvelopeSibling::from).collect()),
            context: view.context.clone(),
            term: view.term.clone(),
        }
    }
}

impl KeyDocument {
    /// Decodes the entry. Returns `None` if a field is malformed.
    #[must_use]
    pub fn view(self) -> Option<KeyView> {
        let values = match self.values {
            None => None,
            Some(values) => Some(values.into_iter().map(EnvelopeSibling::view).collect::<Option<_>>()?),
        };
        let key = Key::new(from_base64(&self.key_b64)?).ok()?;
        let etag = parse_etag(&self.etag)?;
        Some(KeyView { key, etag, siblings: self.siblings, values, context: self.context, term: self.term })
    }
}

/// A folder in a list: the start of one or more keys, up to and including the delimiter.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FolderDocument {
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
        Key::new(from_base64(&self.folder_b64)?).ok()
    }
}

/// A page of a list, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PageDocument {
    /// The bucket.
    pub bucket: String,
    /// The keys, in byte order or in reverse.
    pub keys: Vec<KeyDocument>,
    /// With `delimiter`: the folders, in the same order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folders: Option<Vec<FolderDocument>>,
    /// Cursor for the next page. Absent on the last page.
    pub cursor: Option<ListCursor>,
    /// With `allow_gaps`, the partitions that could not be read. Their keys are missing from this page.
    pub gaps: Vec<KeyGap>,
    /// Layout version used for the read.
    pub layout: u64,
}

/// The secondary indexes of a bucket.
#[cfg(any(feature = "http", feature = "client"))]
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct IndexList {
    /// The indexes, in the order of their names.
    pub(crate) indexes: Vec<crate::kv::IndexStatus>,
}
