//! The change feed of a store bucket with `changes=true`.
//!
//! A consumer that applies each [`Change`] in the order received, and resumes from the cursor of the last page that it
//! applied, converges on the bucket's contents (I-FEED). See `docs/internals/changes.md`.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ETag, Error, ErrorCode, ErrorReason, MAX_PAGE_KEYS, MAX_PREFIX_BYTES, ReadAnswer, SiblingView};
use crate::protocol::types::{Bucket, Key, Trace, Wall};

/// Longest time for which one request waits for a change.
pub(crate) const MAX_CHANGES_WAIT: Duration = Duration::from_secs(300);

/// Opaque position in a change feed, bound to a bucket and prefix. It is URL-safe text and valid on any node.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ChangeCursor(String);

impl ChangeCursor {
    const NOW: &str = "now";

    /// Wraps the text of a cursor. The node that receives it validates it.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the cursor that skips the existing keys and starts with the next change.
    #[must_use]
    pub fn now() -> Self {
        Self::new(Self::NOW)
    }

    /// Returns whether this is [`ChangeCursor::now`].
    #[must_use]
    pub fn is_now(&self) -> bool {
        self.0 == Self::NOW
    }

    /// Returns the text to store or to put in a URL.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for ChangeCursor {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self::new(text))
    }
}

/// Options for [`Kv::changes`](super::Kv::changes).
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ChangeOptions {
    /// Cursor from the previous page, [`ChangeCursor::now`], or `None` to start with the existing keys.
    pub cursor: Option<ChangeCursor>,
    /// Key prefix to match. Empty matches all keys.
    pub prefix: Bytes,
    /// Maximum changes per page, from 1 to 10,000.
    pub limit: usize,
    /// Whether to include the values of live siblings.
    pub values: bool,
    /// Time to wait for a change if there is none, at most five minutes.
    pub wait: Duration,
    /// Time limit for reading the page, in addition to `wait`.
    pub timeout: Duration,
    /// Trace context; see [`super::ReadOptions::trace`].
    pub trace: Option<Trace>,
    /// Whether to report the [`Coverage`] of the page. All pages since the start must have done so.
    pub(crate) complete: bool,
    /// With `complete`, whether the bucket's transactions wait while the page is read.
    pub(crate) pause: bool,
}

impl Default for ChangeOptions {
    fn default() -> Self {
        Self {
            cursor: None,
            prefix: Bytes::new(),
            limit: 1000,
            values: false,
            wait: Duration::ZERO,
            timeout: Duration::from_secs(5),
            trace: None,
            complete: false,
            pause: false,
        }
    }
}

impl ChangeOptions {
    /// Sets the position to resume from.
    #[must_use]
    pub fn with_cursor(self, cursor: impl Into<Option<ChangeCursor>>) -> Self {
        Self { cursor: cursor.into(), ..self }
    }

    /// Sets the key prefix.
    #[must_use]
    pub fn with_prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Sets the maximum number of changes per page.
    #[must_use]
    pub fn with_limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// Includes the values.
    #[must_use]
    pub fn with_values(self) -> Self {
        Self { values: true, ..self }
    }

    /// Sets the time to wait for a change.
    #[must_use]
    pub fn with_wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Validates the limit, the prefix length and the wait.
    pub fn check(&self) -> Result<(), Error> {
        let refused = |detail: String| Err(Error::bad_parameter(detail));
        if !(1..=MAX_PAGE_KEYS).contains(&self.limit) {
            return refused(format!("limit must be 1 to {MAX_PAGE_KEYS} changes per page, got {}", self.limit));
        }
        if self.prefix.len() > MAX_PREFIX_BYTES {
            return refused(format!("prefix must be at most {MAX_PREFIX_BYTES} bytes, got {}", self.prefix.len()));
        }
        if self.wait > MAX_CHANGES_WAIT {
            return refused(format!("wait must be at most {MAX_CHANGES_WAIT:?}, got {:?}", self.wait));
        }
        Ok(())
    }
}

/// The state of a key after one or more changes.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Key,
    /// Whether the key has no live value: it was deleted, or has expired.
    pub deleted: bool,
    /// The entity tag that a read returns. `None` if the key is deleted.
    pub etag: Option<ETag>,
    /// Number of live values.
    pub siblings: u32,
    /// Time at which the last live value expires, if all have a TTL. No change is reported at that time.
    pub expires_at: Option<Wall>,
    /// Live values, newest first, if they were requested and the key is not deleted.
    pub values: Option<Vec<SiblingView>>,
    /// For a deleted key in a page with [`Coverage`], the time of its last write or delete, if that is still known.
    pub(crate) deleted_at: Option<Wall>,
}

impl Change {
    /// Creates the change for a key without a live value.
    #[must_use]
    pub fn deleted(key: Key) -> Self {
        Self { key, deleted: true, etag: None, siblings: 0, expires_at: None, values: None, deleted_at: None }
    }

    /// Creates the change for a key with `siblings` live values, without the values or an expiry time.
    #[must_use]
    pub fn written(key: Key, etag: ETag, siblings: u32) -> Self {
        Self { key, deleted: false, etag: Some(etag), siblings, expires_at: None, values: None, deleted_at: None }
    }

    /// Creates the change that reports the result of a read.
    pub(crate) fn of_read(key: Key, read: ReadAnswer, with_values: bool) -> Self {
        Self::of_siblings(key, read.siblings, read.etag, with_values)
    }

    pub(crate) fn of_siblings(key: Key, siblings: Vec<SiblingView>, etag: Option<ETag>, with_values: bool) -> Self {
        let live: Vec<SiblingView> = siblings.into_iter().filter(|sibling| sibling.value.is_some()).collect();
        let (Some(etag), [_, ..]) = (etag, &live[..]) else { return Self::deleted(key) };
        let expires_at = live.iter().try_fold(Wall(0), |last, sibling| Some(last.max(sibling.expires_at?)));
        let written = Self::written(key, etag, u32::try_from(live.len()).unwrap_or(u32::MAX));
        Self { expires_at, values: with_values.then_some(live), ..written }
    }

    /// Returns the bytes that count against the size limit of a page.
    pub(crate) fn size(&self) -> usize {
        let size = |value: &super::Value| {
            value.bytes.len() + value.meta.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>()
        };
        let values = self.values.iter().flatten().filter_map(|sibling| sibling.value.as_ref());
        self.key.as_bytes().len() + values.map(size).sum::<usize>()
    }
}

/// The facts about a page from which an archive builds its restore points.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Coverage {
    /// Whether this page and the earlier ones report every write that a majority had stored when the request began.
    pub(crate) complete: bool,
    /// The cluster's ID.
    pub(crate) cluster: String,
    /// The cluster's time when the page was finished, in Unix milliseconds.
    pub(crate) time_ms: u64,
    /// The bucket's transactions in this page and the earlier ones. Release 0.8.0 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) transactions: Option<Transactions>,
}

/// The state of a bucket's transactions in a copy of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Transactions {
    /// The bucket has had none.
    #[default]
    None,
    /// The copy has all writes of each transaction, or none of them.
    Whole,
    /// It may have a part of one. A later page can complete it.
    Partial,
    /// It may have a part of one, and no later page can tell, because a release before 0.9.0 has served some page.
    #[serde(other)]
    Unchecked,
}

/// One page of a change feed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangePage {
    /// The changes, with each key at most once.
    pub changes: Vec<Change>,
    /// Cursor for the next page. Keep it even if the page is empty, because older cursors expire sooner.
    pub cursor: ChangeCursor,
    /// Whether more changes may be ready now. If not, the consumer has caught up.
    pub more: bool,
    /// Set if the options asked for it.
    pub(crate) coverage: Option<Coverage>,
}

impl ChangePage {
    /// Creates a page.
    #[must_use]
    pub fn new(changes: Vec<Change>, cursor: ChangeCursor, more: bool) -> Self {
        Self { changes, cursor, more, coverage: None }
    }
}

impl Error {
    pub(crate) fn changes_disabled(bucket: &Bucket) -> Self {
        let detail =
            format!("bucket {bucket} has no change feed; enable it with `quorate bucket set {bucket} changes=true`");
        Self::refused(ErrorCode::BadParameter, detail).with_reason(ErrorReason::ChangesDisabled)
    }
}
