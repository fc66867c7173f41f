//! Listings with bounds, in either direction, whose values come with their contexts.

use bytes::Bytes;

use super::{
    ContextToken, Error, ErrorCode, ErrorReason, KeyGap, KeyPage, KeyView, ListCursor, ListOptions, MAX_PREFIX_BYTES,
};
use crate::protocol::types::{Bucket, Key, ListRange, PageSize};

/// A page of up to this many keys of one group or index can end at [`SMALL_PAGE_BYTES`], so it needs no more memory than a read.
pub(crate) const FEW_KEYS: usize = 100;
pub(crate) const SMALL_PAGE_BYTES: usize = 256 << 10;

/// A key in a [`RangePage`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RangeKey {
    /// The key, and its values if they were requested.
    pub view: KeyView,
    /// The context with which a write replaces those values. A linearizable key has one only if a majority has confirmed
    /// its version.
    pub context: Option<ContextToken>,
    /// In a query of a secondary index, the value of each indexed field.
    pub term: Option<Vec<serde_json::Value>>,
}

impl RangeKey {
    /// Returns the bytes of the key, its values and its term.
    pub(crate) fn bytes(&self) -> usize {
        let term = self.term.iter().flatten().map(|field| field.as_str().map_or(size_of::<f64>(), str::len));
        self.view.key.as_bytes().len() + self.value_bytes() + term.sum::<usize>()
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.view.values.iter().flatten().filter_map(|sibling| Some(sibling.value.as_ref()?.bytes.len())).sum()
    }
}

/// One page of [`Kv::list_range`](super::Kv::list_range).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct RangePage {
    /// The keys, in the range's order.
    pub keys: Vec<RangeKey>,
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

impl RangePage {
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

impl From<KeyPage> for RangePage {
    fn from(KeyPage { keys, cursor, gaps, layout }: KeyPage) -> Self {
        Self {
            keys: keys.into_iter().map(|view| RangeKey { view, context: None, term: None }).collect(),
            folders: Vec::new(),
            cursor,
            gaps,
            layout,
        }
    }
}

impl From<RangePage> for KeyPage {
    fn from(RangePage { keys, cursor, gaps, layout, .. }: RangePage) -> Self {
        Self { keys: keys.into_iter().map(|key| key.view).collect(), cursor, gaps, layout }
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

    /// Returns whether the keys are all in one group, given the bucket's `group_by`.
    pub(crate) fn is_in_one_group(&self, options: &ListOptions, group_by: Option<char>) -> bool {
        group_by.and_then(|delimiter| self.common_group(&options.prefix, delimiter.try_into().ok()?)).is_some()
    }

    pub(crate) fn has_small_pages(&self, options: &ListOptions, group_by: Option<char>) -> bool {
        // The first page of a query may be large, because only a result of one page is exact.
        let is_read =
            if self.index.is_some() { options.cursor.is_some() } else { self.is_in_one_group(options, group_by) };
        self.page_size == PageSize::Small || options.limit <= FEW_KEYS && is_read
    }

    /// Validates a request, and returns the position after which its page starts.
    pub(crate) fn resume_after(&self, bucket: &Bucket, options: &ListOptions) -> Result<Bytes, Error> {
        options.check()?;
        self.check()?;
        let key = options.cursor.as_ref().map(|cursor| cursor.start_after(bucket, &self.cursor_scope(&options.prefix)));
        Ok(self.position_of(key.transpose()?.unwrap_or_default()))
    }

    pub(crate) fn cursor_after(&self, bucket: &Bucket, prefix: &[u8], position: Bytes) -> ListCursor {
        ListCursor::after(bucket, &self.cursor_scope(prefix), &self.key_at(position))
    }

    /// Returns what a cursor is bound to. Used in the other direction, it would repeat the keys that it has passed.
    pub(super) fn cursor_scope(&self, prefix: &[u8]) -> Vec<u8> {
        [prefix, if self.reverse { b"\xFFreverse" } else { b"" }].concat()
    }
}
