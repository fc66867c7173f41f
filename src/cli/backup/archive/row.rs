//! The row that a segment or a temporary store has for a key, and the state that it describes.

use serde::{Deserialize, Serialize};

use crate::cli::export_format::ExportedKey;
use crate::datatypes::redis::is_summary;
use crate::kv::{Change, Value};
use crate::platform::storage::{Keyspace, StorageError};
use crate::protocol::types::{Key, Wall};

/// A keyspace whose keys need no particular form.
pub(super) const ROWS: Keyspace = Keyspace::Meta;

/// One event of the feed. A delete has no siblings.
#[derive(Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) export: ExportedKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) etag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) written_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) assigned_ms: Option<u64>,
}

/// The state of a key at a point.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyState {
    pub(crate) key: Key,
    /// The live values with their expiry times, newest first.
    pub(crate) values: Vec<(Value, Option<Wall>)>,
    pub(crate) etag: Option<String>,
    /// The time of the last write, touch or delete, if it is known.
    pub(crate) written: Option<Wall>,
    /// The time of the newest value's write, whatever has touched it since. Only `siblings` and `lww` buckets keep it.
    pub(super) assigned: Option<Wall>,
}

impl KeyState {
    pub(super) const fn absent(key: Key) -> Self {
        Self { key, values: Vec::new(), etag: None, written: None, assigned: None }
    }

    pub(super) fn decode(line: &[u8]) -> Option<Self> {
        let Row { export, etag, written_ms, assigned_ms } = serde_json::from_slice(line).ok()?;
        let mut state = Self {
            key: export.key().ok()?,
            values: Vec::new(),
            etag,
            written: written_ms.map(Wall),
            assigned: assigned_ms.map(Wall),
        };
        for sibling in export.siblings {
            let expires_at = sibling.expires_at().ok()?;
            state.values.push((sibling.into_value().ok()??, expires_at));
        }
        Some(state)
    }

    /// Returns whether the key is a Redis collection above `max_value`, of which the feed has only a summary.
    pub(crate) fn is_omitted(&self) -> bool {
        self.values.iter().any(|(value, _)| is_summary(value.content_type.as_deref()))
    }

    /// Returns whether both states have the same values, whatever their expiry. Summaries of collections prove nothing.
    pub(super) fn has_contents_of(&self, other: &Self) -> bool {
        let is_same = self.values.iter().map(|(value, _)| value).eq(other.values.iter().map(|(value, _)| value));
        is_same && !self.values.is_empty() && !self.is_omitted()
    }

    pub(crate) fn remove_expired(&mut self, now: Wall) {
        self.values.retain(|(_, expires_at)| expires_at.is_none_or(|at| at > now));
    }
}

impl From<Change> for KeyState {
    fn from(change: Change) -> Self {
        let siblings = change.values.unwrap_or_default();
        Self {
            key: change.key,
            etag: change.etag.map(|etag| etag.to_string()),
            written: siblings.iter().map(|sibling| sibling.written_at).max(),
            assigned: None,
            values: siblings.into_iter().filter_map(|sibling| Some((sibling.value?, sibling.expires_at))).collect(),
        }
    }
}

pub(super) fn changed_row_error() -> StorageError {
    StorageError::Io("a row in the temporary directory has changed".to_owned())
}
