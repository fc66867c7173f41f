//! The JSON of a listing with `compact=true`, which has each key and value once, and borrows them from the page.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use crate::kv::wire::date::rfc3339;
use crate::kv::wire::range::FolderDocument;
use crate::kv::wire::to_base64;
use crate::kv::{ContextToken, ETag, KeyGap, KeyPage, KeyView, ListCursor, SiblingView};
use crate::protocol::types::Bucket;

/// A page of a compact list.
#[derive(Serialize, JsonSchema)]
pub(super) struct CompactPage<'a> {
    /// The bucket.
    bucket: &'a str,
    /// The keys, in byte order or in reverse.
    keys: Vec<CompactKey<'a>>,
    /// With `delimiter`: the folders, in the same order.
    #[serde(skip_serializing_if = "Option::is_none")]
    folders: Option<Vec<FolderDocument>>,
    /// Cursor for the next page. Null on the last page.
    cursor: Option<&'a ListCursor>,
    /// With `allow_gaps`, the partitions that could not be read. Their keys are missing from this page.
    gaps: &'a [KeyGap],
    /// Layout version used for the read.
    layout: u64,
}

/// A key in a compact list.
#[derive(Serialize, JsonSchema)]
pub(super) struct CompactKey<'a> {
    /// The key, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    /// Any other key, in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    /// Entity tag, without quotes.
    #[serde(serialize_with = "serialize_etag")]
    #[schemars(with = "String")]
    etag: &'a ETag,
    /// Live siblings, newest first, if values were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<CompactValue<'a>>>,
    /// The context with which a write replaces those values.
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<&'a ContextToken>,
    /// With `index`: the value of each indexed field.
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<&'a [serde_json::Value]>,
}

/// A value in a compact list.
#[derive(Serialize, JsonSchema)]
struct CompactValue<'a> {
    /// The value, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    /// Any other value, in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    /// Media type.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    /// User-defined metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<&'a BTreeMap<String, String>>,
    /// Expiry time, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
}

fn serialize_etag<S: Serializer>(etag: &&ETag, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(etag)
}

/// Returns `bytes` if they are UTF-8 without the control characters that take six bytes in JSON.
fn as_text(bytes: &[u8]) -> Option<&str> {
    // Unlike `any`, this compiles to vector instructions.
    let is_control = |byte: u8| (byte < b' ') & (byte != b'\t') & (byte != b'\n') & (byte != b'\r');
    let has_control = bytes.iter().fold(false, |found, byte| found | is_control(*byte));
    if has_control { None } else { std::str::from_utf8(bytes).ok() }
}

impl<'a> CompactPage<'a> {
    pub(super) fn new(bucket: &'a Bucket, page: &'a KeyPage, folders: Option<Vec<FolderDocument>>) -> Self {
        Self {
            bucket: bucket.as_str(),
            keys: page.keys.iter().map(CompactKey::from).collect(),
            folders,
            cursor: page.cursor.as_ref(),
            gaps: &page.gaps,
            layout: page.layout,
        }
    }
}

impl<'a> From<&'a KeyView> for CompactKey<'a> {
    fn from(view: &'a KeyView) -> Self {
        let key = as_text(view.key.as_bytes());
        Self {
            key,
            key_b64: key.is_none().then(|| to_base64(view.key.as_bytes())),
            etag: &view.etag,
            values: view.values.as_ref().map(|siblings| siblings.iter().filter_map(CompactValue::of).collect()),
            context: view.context.as_ref(),
            term: view.term.as_deref(),
        }
    }
}

impl<'a> CompactValue<'a> {
    fn of(sibling: &'a SiblingView) -> Option<Self> {
        let value = sibling.value.as_ref()?;
        let text = as_text(&value.bytes);
        Some(Self {
            value: text,
            value_b64: text.is_none().then(|| to_base64(&value.bytes)),
            content_type: value.content_type.as_deref(),
            meta: Some(&value.meta).filter(|meta| !meta.is_empty()),
            expires_at: sibling.expires_at.map(rfc3339),
        })
    }
}
