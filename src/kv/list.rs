//! Paginated key listing.
//!
//! Keys are returned in byte order, unless the range is reversed or queries an index. If too few replicas of a partition respond, the page fails, unless it has
//! [`ListOptions::allow_gaps`]. A [`ListCursor`] holds only a position in key order, so it is valid on any node and
//! across layout changes and restarts.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ContextToken, ETag, Error, ErrorCode, ErrorReason, Kv, ReplicaReport, SiblingView, Value};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key, ListRange, PageSize, Trace};

/// Maximum number of keys per page.
pub(crate) const MAX_PAGE_KEYS: usize = 10_000;
/// Size of keys and values, in bytes, at which a page is considered full.
pub(crate) const LIST_BYTES: usize = 4 << 20;
/// A page of up to this many keys of one group or index can end at [`SMALL_PAGE_BYTES`], so it needs no more memory than a read.
pub(crate) const FEW_KEYS: usize = 100;
pub(crate) const SMALL_PAGE_BYTES: usize = 256 << 10;
/// Maximum prefix length in bytes, equal to the maximum key length.
pub(crate) const MAX_PREFIX_BYTES: usize = 1024;
/// Cursor format version.
const VERSION: u8 = 1;
const CHECKSUM_LEN: usize = 8;

/// Options for [`Kv::list`].
#[derive(Clone, PartialEq, Debug)]
pub struct ListOptions {
    /// Key prefix to match. Empty matches all keys.
    pub prefix: Bytes,
    /// The bounds, direction, secondary index or folders. A range within one group of a bucket with `group_by` reads only
    /// that group's replicas, and has no gaps.
    pub range: ListRange,
    /// Maximum keys per page, from 1 to 10,000. A page can be short or empty and still have a cursor.
    pub limit: usize,
    /// Cursor from the previous page, or `None` to start at the first key.
    pub cursor: Option<ListCursor>,
    /// Whether to include the values of live siblings, and their contexts.
    pub values: bool,
    /// Read consistency level for each partition, by default `quorum`. The replicas' results are merged.
    pub r: Level,
    /// Whether to omit a partition that has too few replicas, and report it in [`KeyPage::gaps`], instead of failing.
    pub allow_gaps: bool,
    /// Time limit per page.
    pub timeout: Duration,
    /// Trace context; see [`super::ReadOptions::trace`].
    pub trace: Option<Trace>,
}

impl Default for ListOptions {
    fn default() -> Self {
        Self {
            prefix: Bytes::new(),
            range: ListRange::default(),
            limit: 1000,
            cursor: None,
            values: false,
            r: Level::Quorum,
            allow_gaps: false,
            timeout: Duration::from_secs(5),
            trace: None,
        }
    }
}

impl ListOptions {
    /// Validates the limit and the prefix length.
    pub fn check(&self) -> Result<(), Error> {
        let refused = |detail: String| Err(Error::bad_parameter(detail));
        if !(1..=MAX_PAGE_KEYS).contains(&self.limit) {
            return refused(format!("limit must be 1 to {MAX_PAGE_KEYS} keys per page, got {}", self.limit));
        }
        if self.prefix.len() > MAX_PREFIX_BYTES {
            return refused(format!("prefix must be at most {MAX_PREFIX_BYTES} bytes, got {}", self.prefix.len()));
        }
        Ok(())
    }

    /// Validates the request, and returns the position after which its page starts.
    pub(crate) fn resume_after(&self, bucket: &Bucket) -> Result<Bytes, Error> {
        self.check()?;
        self.range.check()?;
        let key = self.cursor.as_ref().map(|cursor| cursor.start_after(bucket, &self.range.cursor_scope(&self.prefix)));
        Ok(self.range.position_of(key.transpose()?.unwrap_or_default()))
    }

    /// Returns whether all keys of the range are in one group, given the bucket's `group_by`.
    pub(crate) fn is_in_one_group(&self, group_by: Option<char>) -> bool {
        group_by.and_then(|delimiter| self.range.common_group(&self.prefix, delimiter.try_into().ok()?)).is_some()
    }

    /// Returns whether a page ends at [`SMALL_PAGE_BYTES`], given the bucket's `group_by`.
    pub(crate) fn has_small_pages(&self, group_by: Option<char>) -> bool {
        // The first page of a query may be large, because only a result of one page is exact.
        let is_read = if self.range.index.is_some() { self.cursor.is_some() } else { self.is_in_one_group(group_by) };
        self.range.page_size == PageSize::Small || self.limit <= FEW_KEYS && is_read
    }
}

impl ListRange {
    /// Validates the bounds and the delimiter.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let refused = |detail: String| Err(Error::bad_parameter(detail));
        for (name, bound) in
            [("start", Some(&self.start)), ("end", self.end.as_ref()), ("delimiter", self.delimiter.as_ref())]
        {
            if let Some(bound) = bound.filter(|bound| bound.len() > MAX_PREFIX_BYTES) {
                return refused(format!("{name} must be at most {MAX_PREFIX_BYTES} bytes, got {}", bound.len()));
            }
        }
        if self.delimiter.as_ref().is_some_and(Bytes::is_empty) {
            return refused("delimiter is empty; omit it to list all keys".to_owned());
        }
        if self.delimiter.is_some() && self.index.is_some() {
            return refused("the rows of an index have no folders; remove delimiter or index".to_owned());
        }

        match &self.end {
            Some(end) if *end < self.start => refused(format!(
                "start \"{}\" is above end \"{}\"; start is the lower bound, also with reverse",
                self.start.escape_ascii(),
                end.escape_ascii()
            )),
            _ => Ok(()),
        }
    }

    pub(crate) fn cursor_after(&self, bucket: &Bucket, prefix: &[u8], position: Bytes) -> ListCursor {
        ListCursor::after(bucket, &self.cursor_scope(prefix), &self.key_at(position))
    }

    /// Returns what a cursor is bound to. Used in the other direction, it would repeat the keys that it has passed.
    pub(super) fn cursor_scope(&self, prefix: &[u8]) -> Vec<u8> {
        [prefix, if self.reverse { b"\xFFreverse" } else { b"" }].concat()
    }
}

/// Opaque position in a key listing, bound to a bucket and prefix.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ListCursor(pub String);

impl fmt::Debug for ListCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ListCursor({})", self.0)
    }
}

impl ListCursor {
    /// Creates a cursor that resumes after `key`.
    ///
    /// The format is unpadded base64url of a version byte, an 8-byte checksum of bucket, prefix and key, and the key.
    /// It is not signed, because any client may start listing at any position.
    #[must_use]
    pub fn after(bucket: &Bucket, prefix: &[u8], key: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(1 + CHECKSUM_LEN + key.len());
        bytes.push(VERSION);
        bytes.extend_from_slice(&checksum(bucket, prefix, key));
        bytes.extend_from_slice(key);
        Self(URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Returns the key to resume after. Fails if the cursor is malformed or for another bucket or prefix.
    pub fn start_after(&self, bucket: &Bucket, prefix: &[u8]) -> Result<Bytes, Error> {
        self.open(bucket, prefix, MAX_PREFIX_BYTES)
    }

    /// Like [`Self::start_after`], for a position of up to `max_bytes`.
    pub(super) fn open(&self, bucket: &Bucket, prefix: &[u8], max_bytes: usize) -> Result<Bytes, Error> {
        let damaged = || Error::bad_parameter("invalid cursor; send the cursor from the previous page unchanged");
        let bytes = URL_SAFE_NO_PAD.decode(&self.0).map(Bytes::from).map_err(|_| damaged())?;
        match bytes.first() {
            Some(&VERSION) if bytes.len() > 1 + CHECKSUM_LEN && bytes.len() <= 1 + CHECKSUM_LEN + max_bytes => {}
            Some(&version) if version > VERSION => {
                return Err(Error::bad_parameter(
                    "this cursor comes from a newer release; send it to the node that issued it",
                ));
            }
            _ => return Err(damaged()),
        }
        let key = bytes.slice(1 + CHECKSUM_LEN..);
        if bytes[1..=CHECKSUM_LEN] != checksum(bucket, prefix, &key) {
            return Err(Error::bad_parameter(
                "this cursor is for another bucket, prefix, delimiter or direction; use the same ones as for the \
                 previous page",
            ));
        }
        Ok(key)
    }
}

fn checksum(bucket: &Bucket, prefix: &[u8], key: &[u8]) -> [u8; CHECKSUM_LEN] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026-11 list cursor");
    for part in [bucket.as_str().as_bytes(), prefix, key] {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    let mut sum = [0; CHECKSUM_LEN];
    sum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_LEN]);
    sum
}

/// A key in a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyView {
    /// The key.
    pub key: Key,
    /// Entity tag of the object.
    pub etag: ETag,
    /// Number of siblings a read would return, at least one.
    pub siblings: u32,
    /// Live siblings, newest first, if values were requested.
    pub values: Option<Vec<SiblingView>>,
    /// The context with which a write replaces those values. A linearizable key has one only if a majority has confirmed
    /// its version.
    pub context: Option<ContextToken>,
    /// In a query of a secondary index, the value of each indexed field.
    pub term: Option<Vec<serde_json::Value>>,
}

impl KeyView {
    /// Returns the bytes of the key, its values and its term.
    pub(crate) fn bytes(&self) -> usize {
        let term = self.term.iter().flatten().map(|field| field.as_str().map_or(size_of::<f64>(), str::len));
        self.key.as_bytes().len() + self.value_bytes() + term.sum::<usize>()
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.values.iter().flatten().filter_map(|sibling| Some(sibling.value.as_ref()?.bytes.len())).sum()
    }
}

/// Partitions omitted from a listing because too few replicas responded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeyGap {
    /// The partitions, in order.
    pub partitions: Vec<u32>,
    /// The replicas that did not answer for them, and why: down, syncing, timeout, error, refused.
    pub replicas: Vec<ReplicaReport>,
}

/// Gaps accumulated over several pages, with each partition listed once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct GapsSeen {
    gaps: Vec<KeyGap>,
    partitions: BTreeSet<u32>,
}

impl GapsSeen {
    /// Adds the gaps of one page.
    pub(crate) fn add(&mut self, gaps: &[KeyGap]) {
        for gap in gaps {
            let partitions: Vec<u32> =
                gap.partitions.iter().copied().filter(|partition| self.partitions.insert(*partition)).collect();
            if !partitions.is_empty() {
                self.gaps.push(KeyGap { partitions, replicas: gap.replicas.clone() });
            }
        }
    }

    /// Returns the number of distinct missing partitions.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.partitions.len()
    }

    /// Returns the accumulated gaps.
    #[must_use]
    pub(crate) fn gaps(&self) -> &[KeyGap] {
        &self.gaps
    }
}

/// One page of a key listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyPage {
    /// The keys, in the range's order.
    pub keys: Vec<KeyView>,
    /// With a [delimiter](ListRange::with_delimiter), the folders, in the same order. Each ends with the delimiter.
    pub folders: Vec<Key>,
    /// Cursor for the next page, or `None` on the last. A page can be short or empty and still have one.
    pub cursor: Option<ListCursor>,
    /// With [`ListOptions::allow_gaps`], the partitions that could not be read. A query or a range within one group
    /// fails anyway.
    pub gaps: Vec<KeyGap>,
    /// Layout version used for the read.
    pub layout: u64,
}

impl KeyPage {
    /// Fails if the page omits a partition.
    pub(crate) fn without_gaps(self, bucket: &Bucket) -> Result<Self, Error> {
        let Some(gap) = self.gaps.first() else { return Ok(self) };
        Err(Error { replicas: gap.replicas.clone().into(), ..Error::incomplete_listing(bucket) })
    }

    /// Fails if the page omits a partition, unless `options` allow that.
    pub(crate) fn check_gaps(self, bucket: &Bucket, options: &ListOptions) -> Result<Self, Error> {
        if options.allow_gaps { Ok(self) } else { self.without_gaps(bucket) }
    }
}

impl Error {
    pub(crate) fn incomplete_listing(bucket: &Bucket) -> Self {
        let detail = format!("too few replicas of {bucket} responded to list all its keys; retry");
        Self::refused(ErrorCode::QuorumUnavailable, detail).with_reason(ErrorReason::IncompleteListing)
    }
}

/// Some consecutive elements of a Redis hash, list, set or sorted set.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ElementPage {
    /// The elements, as a collection of the same type in JSON, with that type's content type.
    pub value: Value,
    /// The number of elements.
    pub count: u64,
    /// The cursor of the next page, or `None` on the last.
    pub cursor: Option<String>,
}

/// Asynchronous iterator over the pages of a key listing.
///
/// ```
/// # use quorate::listing::{ListOptions, Pages};
/// # use quorate::options::WriteOptions;
/// # use quorate::{Bucket, Key, Kv, MockKv, ObjectId};
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// # let kv = MockKv::default();
/// # let bucket = Bucket::new("carts").unwrap();
/// # for key in ["a/1", "b/1", "b/2"] {
/// #     let id = ObjectId::new(bucket.clone(), Key::new(key.as_bytes().to_vec()).unwrap());
/// #     kv.put(id, "x".to_owned().into(), WriteOptions::default()).await.unwrap();
/// # }
/// // `kv` is a node in this process, or a client of one elsewhere.
/// let options = ListOptions { prefix: "b/".into(), limit: 1, ..ListOptions::default() };
/// let mut pages = Pages::new(&kv, bucket, options);
/// let mut keys = Vec::new();
/// while let Some(page) = pages.next().await {
///     keys.extend(page.unwrap().keys.into_iter().map(|key| key.key));
/// }
/// assert_eq!(keys.len(), 2);
/// # });
/// ```
pub struct Pages<'a> {
    kv: &'a dyn Kv,
    bucket: Bucket,
    options: ListOptions,
    is_done: bool,
}

impl fmt::Debug for Pages<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("bucket", &self.bucket).field("options", &self.options).finish_non_exhaustive()
    }
}

impl<'a> Pages<'a> {
    /// Starts a listing at the cursor in `options`.
    #[must_use]
    pub fn new(kv: &'a dyn Kv, bucket: Bucket, options: ListOptions) -> Self {
        Self { kv, bucket, options, is_done: false }
    }

    /// Fetches the next page, which may be empty. Returns `None` after the last. After an error, calling again retries
    /// the same page.
    pub async fn next(&mut self) -> Option<Result<KeyPage, Error>> {
        if self.is_done {
            return None;
        }
        let page = self.kv.list(self.bucket.clone(), self.options.clone()).await;
        if let Ok(page) = &page {
            self.is_done = page.cursor.is_none();
            self.options.cursor.clone_from(&page.cursor);
        }
        Some(page)
    }

    /// Returns the cursor of the next page, or `None` at the start or end of the listing.
    #[must_use]
    pub fn cursor(&self) -> Option<&ListCursor> {
        self.options.cursor.as_ref()
    }

    /// Sets the maximum number of keys for subsequent pages.
    pub fn limit(&mut self, limit: usize) {
        self.options.limit = limit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bucket(name: &str) -> Bucket {
        Bucket::new(name).unwrap()
    }

    proptest! {
        #[test]
        fn cursor_is_valid_only_for_its_bucket_and_prefix(
            key in prop::collection::vec(any::<u8>(), 1..1024),
            prefix in prop::collection::vec(any::<u8>(), 0..8),
            flipped in any::<prop::sample::Index>(),
        ) {
            let cursor = ListCursor::after(&bucket("b"), &prefix, &key);
            prop_assert_eq!(cursor.start_after(&bucket("b"), &prefix).unwrap(), &key[..]);
            prop_assert!(cursor.start_after(&bucket("c"), &prefix).is_err());
            prop_assert!(cursor.start_after(&bucket("b"), &[&prefix[..], b"x"].concat()).is_err());
            let mut bytes = URL_SAFE_NO_PAD.decode(&cursor.0).unwrap();
            bytes[flipped.index(key.len() + 9)] ^= 1;
            prop_assert!(ListCursor(URL_SAFE_NO_PAD.encode(bytes)).start_after(&bucket("b"), &prefix).is_err());
        }

        #[test]
        fn random_text_is_rejected_as_a_cursor(text in "[A-Za-z0-9_=+-]{0,40}") {
            prop_assert!(ListCursor(text).start_after(&bucket("b"), b"").is_err());
        }
    }

    #[test]
    fn cursor_format_is_stable() {
        assert_eq!(ListCursor::after(&bucket("b"), b"p", b"p1").0, GOLDEN);
    }
    const GOLDEN: &str = "AZOc72oKDOq5cDE";

    #[test]
    fn limits_and_prefixes_have_bounds() {
        let check = |limit, prefix: usize| {
            ListOptions { limit, prefix: vec![0; prefix].into(), ..ListOptions::default() }.check().is_ok()
        };
        assert!(check(1, 0) && check(10_000, 1024));
        assert!(!check(0, 0) && !check(10_001, 0) && !check(1, 1025));
    }
}
