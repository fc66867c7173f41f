//! The part of a partition's index that a listing scans.

use bytes::Bytes;

use super::{LocalListEntry, LocalListQuery};
use crate::platform::transport::messages::lists::ListSavings;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{ListRange, prefix_end};

/// A query with bounds and a direction.
#[derive(Clone)]
pub(crate) struct RangeQuery {
    pub(crate) query: LocalListQuery,
    pub(crate) range: ListRange,
    pub(crate) savings: ListSavings,
    /// The bucket's kind, if known.
    pub(crate) kind: Option<BucketKind>,
}

impl std::ops::Deref for RangeQuery {
    type Target = LocalListQuery;

    fn deref(&self) -> &LocalListQuery {
        &self.query
    }
}

impl RangeQuery {
    /// Returns whether the listing needs the record of an expired key. Only that shows a lock.
    pub(super) fn reads_expired(&self) -> bool {
        self.records && (matches!(self.kind, None | Some(BucketKind::Linearizable)) || !self.savings.omits_expired)
    }

    pub(super) fn lacks_record(&self, entry: &LocalListEntry) -> bool {
        entry.record.is_none() && (self.reads_expired() || !entry.is_expired())
    }

    /// Returns how many of `keys` count toward the limit, if `dead` of them have no value.
    pub(super) fn counted(&self, keys: usize, dead: usize) -> usize {
        keys - dead.min(self.savings.spare_dead_keys as usize)
    }

    /// Returns the storage key of `key`, given that of the query's prefix.
    pub(super) fn stored_key(&self, stored_prefix: &[u8], key: &[u8]) -> Vec<u8> {
        [&stored_prefix[..stored_prefix.len() - self.prefix.len()], key].concat()
    }

    /// Returns the inclusive and the exclusive bound of the storage keys that follow the position `after`.
    pub(super) fn stored_bounds(&self, stored_prefix: &[u8], after: &Bytes) -> (Vec<u8>, Option<Vec<u8>>) {
        let stored = |key: &[u8]| self.stored_key(stored_prefix, key);
        let last = (!after.is_empty()).then(|| stored(&self.range.key_at(after.clone())));
        let (above_last, below_last) =
            if self.range.reverse { (None, last) } else { (last.map(|last| [&last[..], &[0]].concat()), None) };
        let from = stored((&self.prefix).max(&self.range.start)).max(above_last.unwrap_or_default());
        let ends = [prefix_end(stored_prefix), self.range.end.as_deref().map(stored), below_last];
        (from, ends.into_iter().flatten().min())
    }
}
