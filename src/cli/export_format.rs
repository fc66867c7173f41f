//! The file format of `quorate export`: one JSON object per key, or per part of a large collection. It has no
//! causal history, which is meaningful only in the cluster that created it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::kv::admin::{BucketDetails, BucketView};
use crate::kv::wire::{date, from_base64, to_base64};
use crate::kv::{IndexSpec, SiblingView, Value};
use crate::node::Config;
use crate::protocol::index::MAX_PER_BUCKET;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{InvalidKey, Key, Wall};

/// The last line of a failed export, so that the file cannot be mistaken for a complete one.
pub(crate) const INCOMPLETE_MARKER: &str = r#"{"error":"this export is incomplete"}"#;

/// A bucket's indexes, by name.
pub(crate) type IndexDefinitions = BTreeMap<String, IndexSpec>;

/// One line of an export.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExportedKey {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    /// Newest first.
    pub(crate) siblings: Vec<ExportedSibling>,
    /// If the value is one part of a large collection, the number of elements in the parts before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) offset: Option<u64>,
    #[serde(default, skip_serializing_if = "ExportedBucket::is_empty")]
    pub(crate) bucket: ExportedBucket,
}

/// The `bucket` field of a line: the bucket's settings, and the mark of an export's first or last line.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ExportedBucket {
    /// Every line has them, so that any of an export's keys can be imported alone.
    #[serde(flatten)]
    pub(crate) settings: ExportedSettings,
    #[serde(rename = "export", skip_serializing_if = "Option::is_none")]
    pub(crate) boundary: Option<Boundary>,
}

impl ExportedBucket {
    fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.boundary.is_none()
    }
}

/// The mark on the first or last line of an export that has several lines.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Boundary {
    First,
    Last { lines: u64 },
}

/// A check that a file has all lines of its exports. It only counts, so they may be concatenated or sorted.
#[derive(Default)]
pub(crate) struct LineTally {
    firsts: u64,
    lasts: u64,
    expected: u64,
    found: u64,
}

impl LineTally {
    pub(crate) fn add_line(&mut self, boundary: Option<Boundary>) {
        self.found += 1;
        match boundary {
            Some(Boundary::First) => self.firsts += 1,
            Some(Boundary::Last { lines }) => {
                self.lasts += 1;
                self.expected = self.expected.saturating_add(lines);
            }
            None => {}
        }
    }

    pub(crate) const fn is_incomplete(&self) -> bool {
        self.firsts != self.lasts || self.found < self.expected
    }
}

/// The settings that decide how a bucket treats its data, where they differ from the defaults, and its indexes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ExportedSettings {
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) order_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_value: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_object: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_siblings: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blind_writes: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    protected: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) indexes: IndexDefinitions,
}

impl ExportedSettings {
    pub(crate) fn of(details: &BucketDetails, indexes: IndexDefinitions) -> Self {
        let bucket = &details.view;
        let usual = Config::default().node;
        let is_large = bucket.max_value > usual.max_value as u64 || bucket.max_object > usual.max_object as u64;
        let inherits_blind_writes = bucket.defaults.iter().any(|name| name == "blind_writes");
        Self {
            mode: (bucket.kind() != Some(BucketKind::Siblings)).then(|| bucket.mode.clone()),
            group_by: details.group_by.clone(),
            order_by: details.order_by.clone(),
            max_value: is_large.then_some(bucket.max_value),
            max_object: is_large.then_some(bucket.max_object),
            max_siblings: Some(bucket.max_siblings).filter(|max| *max > usual.max_siblings),
            ttl: bucket.ttl.clone(),
            blind_writes: (!inherits_blind_writes).then(|| bucket.blind_writes.clone()),
            protected: details.protected,
            indexes,
        }
    }

    /// Returns these settings without those that would change how a bucket treats the keys and clients that it already has.
    pub(crate) fn for_used_bucket(&self) -> Self {
        Self { group_by: None, ttl: None, blind_writes: None, ..self.clone() }
    }

    /// Returns the arguments of `bucket set` that would give a bucket this lifetime, blind writes and protection.
    pub(crate) fn missing_from(&self, bucket: &BucketDetails) -> Vec<String> {
        let ttl = self.ttl.iter().filter(|ttl| bucket.view.ttl.as_ref() != Some(ttl));
        let blind_writes = self.blind_writes.iter().filter(|policy| bucket.view.blind_writes != **policy);
        let protected = (self.protected && !bucket.protected).then(|| "protected=true".to_owned());
        let ttl = ttl.map(|ttl| format!("ttl={ttl}"));
        ttl.chain(blind_writes.map(|policy| format!("blind_writes={policy}"))).chain(protected).collect()
    }

    /// Changes a view as creating the bucket with these settings would.
    pub(crate) fn apply_to(&self, bucket: &mut BucketView) {
        self.mode.iter().for_each(|mode| bucket.mode.clone_from(mode));
        bucket.max_value = self.max_value.unwrap_or(bucket.max_value);
        bucket.max_object = self.max_object.unwrap_or(bucket.max_object);
        bucket.max_siblings = self.max_siblings.unwrap_or(bucket.max_siblings);
    }

    /// Returns all limits of a bucket.
    #[cfg(feature = "backup")]
    pub(crate) fn limits_of(bucket: &BucketView) -> Self {
        let BucketView { max_value, max_object, max_siblings, .. } = *bucket;
        Self {
            max_value: Some(max_value),
            max_object: Some(max_object),
            max_siblings: Some(max_siblings),
            ..Self::default()
        }
    }

    /// Returns whether these limits are at least those of the exported bucket.
    pub(crate) fn are_within(&self, max_value: u64, max_object: u64, max_siblings: u32) -> bool {
        let usual = Config::default().node;
        self.max_value.unwrap_or(usual.max_value as u64) <= max_value
            && self.max_object.unwrap_or(usual.max_object as u64) <= max_object
            && self.max_siblings.unwrap_or(usual.max_siblings) <= max_siblings
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ExportedSibling {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
}

/// An invalid field in an export.
#[derive(Debug, Error)]
pub(crate) enum FieldError {
    #[error("exactly one of {0} and {0}_b64 must be set")]
    NotExactlyOne(&'static str),
    #[error("{0}_b64 is not base64")]
    Base64(&'static str),
    #[error("expires_at must be a time such as 2030-01-01T00:00:00Z")]
    Expiry,
    #[error("siblings must contain a value")]
    NoValue,
    #[error("a bucket can have at most {MAX_PER_BUCKET} indexes")]
    TooManyIndexes,
    #[error(transparent)]
    Key(#[from] InvalidKey),
}

impl ExportedKey {
    pub(crate) fn new(key: &Key, siblings: Vec<SiblingView>, settings: ExportedSettings) -> Self {
        let bucket = ExportedBucket { settings, boundary: None };
        let (key, key_b64) = encode(key.as_bytes());
        Self { key, key_b64, siblings: siblings.into_iter().map(ExportedSibling::new).collect(), offset: None, bucket }
    }

    pub(crate) fn key(&self) -> Result<Key, FieldError> {
        Ok(Key::new(decode("key", self.key.clone(), self.key_b64.as_deref())?)?)
    }
}

impl ExportedSibling {
    fn new(sibling: SiblingView) -> Self {
        let Some(Value { bytes, content_type, meta }) = sibling.value else {
            return Self { deleted: true, ..Self::default() };
        };
        let (value, value_b64) = encode(&bytes);
        Self { value, value_b64, content_type, meta, expires_at: sibling.expires_at.map(date::rfc3339), deleted: false }
    }

    pub(crate) fn expires_at(&self) -> Result<Option<Wall>, FieldError> {
        self.expires_at.as_deref().map(|text| date::parse_rfc3339(text).ok_or(FieldError::Expiry)).transpose()
    }

    /// Returns the value, or `None` for a tombstone.
    pub(crate) fn into_value(self) -> Result<Option<Value>, FieldError> {
        if self.deleted {
            return Ok(None);
        }
        let bytes = decode("value", self.value, self.value_b64.as_deref())?;
        Ok(Some(Value { bytes, content_type: self.content_type, meta: self.meta }))
    }
}

/// Returns printable text as it is, and anything else as base64url in the second position.
fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace()) => (Some(text.into()), None),
        _ => (None, Some(to_base64(bytes))),
    }
}

fn decode(field: &'static str, text: Option<String>, base64: Option<&str>) -> Result<Bytes, FieldError> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => from_base64(base64).ok_or(FieldError::Base64(field)),
        _ => Err(FieldError::NotExactlyOne(field)),
    }
}
