//! The JSON forms of change feeds and invalidations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{EnvelopeSibling, date, to_base64};
use crate::kv::{Change, ChangeCursor, ChangePage, Coverage, Invalidations};

/// The state of a key after one or more changes.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ChangeDocument {
    /// The key, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key in base64url.
    key_b64: String,
    /// Whether the key has no live value: it was deleted, or has expired.
    deleted: bool,
    /// Entity tag, without quotes. Null if the key is deleted.
    etag: Option<String>,
    /// Number of live values.
    siblings: u32,
    /// Time at which the last live value expires (RFC 3339). No change is reported at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// Live values, newest first, if they were requested and the key is not deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    values: Option<Vec<EnvelopeSibling>>,
    /// With `complete`, the time of a deleted key's last write or delete (RFC 3339), if that is still known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_at: Option<String>,
}

impl From<&Change> for ChangeDocument {
    fn from(change: &Change) -> Self {
        let key = change.key.as_bytes();
        Self {
            key: std::str::from_utf8(key).ok().map(str::to_owned),
            key_b64: to_base64(key),
            deleted: change.deleted,
            etag: change.etag.map(|etag| etag.to_string()),
            siblings: change.siblings,
            expires_at: change.expires_at.map(date::rfc3339),
            deleted_at: change.deleted_at.map(date::rfc3339),
            values: change.values.as_ref().map(|values| values.iter().map(EnvelopeSibling::from).collect()),
        }
    }
}

/// A page of a change feed.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ChangePageDocument {
    /// The bucket.
    bucket: String,
    /// The changes, to be applied in this order.
    changes: Vec<ChangeDocument>,
    /// Cursor for the next page. Keep it even if the page is empty, because older cursors expire sooner.
    cursor: ChangeCursor,
    /// Whether more changes may be ready now. If not, the consumer has caught up.
    more: bool,
    #[serde(flatten)]
    coverage: Option<Coverage>,
}

/// The line or event that follows each page of a stream.
#[cfg(feature = "http")]
#[derive(Serialize, JsonSchema)]
pub(crate) struct CursorLine<'a> {
    /// Cursor from which to resume once the changes before this line are applied.
    cursor: &'a ChangeCursor,
    /// Whether more changes may be ready now. If not, the consumer has caught up.
    more: bool,
    #[serde(flatten)]
    coverage: Option<Coverage>,
}

#[cfg(feature = "http")]
impl<'a> From<&'a ChangePage> for CursorLine<'a> {
    fn from(page: &'a ChangePage) -> Self {
        Self { cursor: &page.cursor, more: page.more, coverage: page.coverage.clone() }
    }
}

/// The keys of a bucket that may have changed since a cursor.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct InvalidationsDocument {
    /// The keys in base64url.
    keys_b64: Vec<String>,
    /// Whether any key may have changed. Always true without a cursor.
    reset: bool,
    /// Cursor for the next request, which must follow within ten seconds.
    cursor: String,
}

#[cfg(feature = "http")]
impl ChangePageDocument {
    pub(crate) fn new(bucket: &crate::protocol::types::Bucket, page: &ChangePage) -> Self {
        let changes = page.changes.iter().map(ChangeDocument::from).collect();
        Self {
            bucket: bucket.to_string(),
            changes,
            cursor: page.cursor.clone(),
            more: page.more,
            coverage: page.coverage.clone(),
        }
    }
}

impl From<Invalidations> for InvalidationsDocument {
    fn from(Invalidations { keys, reset, cursor }: Invalidations) -> Self {
        Self { keys_b64: keys.iter().map(|key| to_base64(key.as_bytes())).collect(), reset, cursor }
    }
}

/// Each function returns `None` if a field is malformed.
#[cfg(feature = "client")]
mod decode {
    use super::{Change, ChangeDocument, ChangePage, ChangePageDocument, EnvelopeSibling, InvalidationsDocument, date};
    use crate::kv::Invalidations;
    use crate::kv::wire::{from_base64, parse_etag};
    use crate::protocol::types::Key;

    fn key(base64: &str) -> Option<Key> {
        Key::new(from_base64(base64)?).ok()
    }

    fn optional<T, U>(field: Option<T>, decode: impl FnOnce(T) -> Option<U>) -> Option<Option<U>> {
        field.map_or(Some(None), |field| decode(field).map(Some))
    }

    impl ChangeDocument {
        fn decode(self) -> Option<Change> {
            Some(Change {
                key: key(&self.key_b64)?,
                deleted: self.deleted,
                etag: optional(self.etag.as_deref(), parse_etag)?,
                siblings: self.siblings,
                deleted_at: optional(self.deleted_at.as_deref(), date::parse_rfc3339)?,
                expires_at: optional(self.expires_at.as_deref(), date::parse_rfc3339)?,
                values: optional(self.values, |values| values.into_iter().map(EnvelopeSibling::view).collect())?,
            })
        }
    }

    impl ChangePageDocument {
        pub(crate) fn decode(self) -> Option<ChangePage> {
            let changes = self.changes.into_iter().map(ChangeDocument::decode).collect::<Option<_>>()?;
            Some(ChangePage { coverage: self.coverage, ..ChangePage::new(changes, self.cursor, self.more) })
        }
    }

    impl InvalidationsDocument {
        pub(crate) fn decode(self) -> Option<Invalidations> {
            let keys = self.keys_b64.iter().map(|text| key(text)).collect::<Option<_>>()?;
            Some(Invalidations { keys, reset: self.reset, cursor: self.cursor })
        }
    }
}
