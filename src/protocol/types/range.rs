//! The bounds and the direction of a key listing.
//!
//! Merges, pages and peer messages order keys by *position*, which always rises. Going forward it is the key itself. In
//! reverse it is an encoding with the opposite order, so the same code serves both directions.

use bytes::Bytes;

use super::IndexQuery;

/// Follows `0xFF` in a reversed key, to stand for a zero byte or for the key's end. The end sorts last, because a
/// shorter key comes after its extensions.
const ZERO: u8 = 0;
const END: u8 = 1;

/// Returns the smallest key above all that start with `prefix`, if there is one.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// The bounds and the direction of a listing. The default is every key, in ascending byte order.
///
/// The bounds mean the same in both directions: `start` is the lower one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ListRange {
    /// The inclusive lower bound. Empty for none.
    pub start: Bytes,
    /// The exclusive upper bound.
    pub end: Option<Bytes>,
    /// Whether the highest key comes first.
    pub reverse: bool,
    /// The query of a secondary index, which selects and orders the keys in place of `start` and `end`.
    pub index: Option<Box<IndexQuery>>,
    /// The text that ends the name of a folder; see [`with_delimiter`](Self::with_delimiter).
    pub delimiter: Option<Bytes>,
    /// Whether the node reads, and so repairs, each key that only some replicas have deleted.
    pub(crate) repairs_deletes: bool,
    pub(crate) page_size: PageSize,
}

/// The memory that a caller has set aside for a page of a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum PageSize {
    /// The node tries a small first page, and then a large one.
    #[default]
    Any,
    Small,
    Large,
}

impl ListRange {
    /// Leaves out the keys below `start`.
    #[must_use]
    pub fn with_start(self, start: impl Into<Bytes>) -> Self {
        Self { start: start.into(), ..self }
    }

    /// Leaves out `end` and the keys above it.
    #[must_use]
    pub fn with_end(self, end: impl Into<Bytes>) -> Self {
        Self { end: Some(end.into()), ..self }
    }

    /// Lists the highest key first.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self { reverse: true, ..self }
    }

    /// Lists the rows of a secondary index, ordered by its fields and then by key.
    #[must_use]
    pub fn with_index(self, query: IndexQuery) -> Self {
        Self { index: Some(Box::new(query)), ..self }
    }

    /// Lists one folder in place of the keys that agree up to the first `delimiter` after the prefix. A folder counts
    /// toward the limit like a key.
    #[must_use]
    pub fn with_delimiter(self, delimiter: impl Into<Bytes>) -> Self {
        Self { delimiter: Some(delimiter.into()), ..self }
    }

    /// Returns the range of the keys that start with `prefix`.
    pub(crate) fn of_prefix(prefix: &[u8]) -> Self {
        Self { start: Bytes::copy_from_slice(prefix), end: prefix_end(prefix).map(Bytes::from), ..Self::default() }
    }

    /// Returns whether this is the default.
    pub(crate) fn is_plain(&self) -> bool {
        self.start.is_empty() && self.end.is_none() && !self.reverse && self.index.is_none() && self.delimiter.is_none()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    pub(crate) fn position_of(&self, key: Bytes) -> Bytes {
        if !self.reverse || key.is_empty() {
            return key;
        }
        let mut position = Vec::with_capacity(key.len() + 2);
        for run in key.split_inclusive(|byte| *byte == 0) {
            position.extend(run.iter().map(|byte| !byte));
            if run.ends_with(&[0]) {
                position.push(ZERO);
            }
        }
        position.extend([u8::MAX, END]);
        position.into()
    }

    /// Inverts [`Self::position_of`]. The empty position, which precedes all keys, stays empty.
    pub(crate) fn key_at(&self, position: Bytes) -> Bytes {
        if !self.reverse {
            return position;
        }

        // Spare capacity would cost `Bytes` a second allocation.
        let mut key = Vec::with_capacity(position.len().saturating_sub(2));
        let mut bytes = position.into_iter();
        while let Some(byte) = bytes.next() {
            if byte == u8::MAX && bytes.next() != Some(ZERO) {
                break;
            }
            key.push(!byte);
        }
        key.into()
    }

    /// Returns the start of every key with `prefix` in this range, up to and including the first `delimiter`, if they
    /// all have the same.
    pub(crate) fn common_group<'a>(&'a self, prefix: &'a [u8], delimiter: u8) -> Option<&'a [u8]> {
        let group_of = |key: &'a [u8]| key.iter().position(|byte| *byte == delimiter).map(|at| &key[..=at]);
        group_of(prefix).or_else(|| {
            let group = group_of(&self.start)?;
            let next_group = [&group[..group.len() - 1], &[delimiter.checked_add(1)?]].concat();
            (**self.end.as_ref()? <= *next_group).then_some(group)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(&[0, 1, b'/', b'0', 0xFE, 0xFF][..]), 1..5).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn reversed_positions_have_the_opposite_order(one in key(), other in key()) {
            let range = ListRange::default().reversed();
            let [first, second] = [&one, &other].map(|key| range.position_of(key.clone()));
            prop_assert_eq!(first.cmp(&second), other.cmp(&one));
            prop_assert_eq!(range.key_at(first), one);
        }

        #[test]
        fn every_key_of_a_range_starts_with_its_common_group(start in key(), end in key(), key in key()) {
            let range = ListRange::default().with_start(start).with_end(end);
            if let Some(group) = range.common_group(b"", b'/') {
                prop_assert!(!range.contains(&key) || key.starts_with(group));
            }
        }
    }

    #[test]
    fn a_prefix_or_two_bounds_select_a_group() {
        let between = |start: &'static str, end: &'static str| ListRange::default().with_start(start).with_end(end);
        let group = |range: ListRange, prefix: &str| range.common_group(prefix.as_bytes(), b'/').map(<[u8]>::to_vec);
        assert_eq!(group(ListRange::default(), "a/b/c"), Some(b"a/".to_vec()));
        assert_eq!(group(between("a/1", "a/9"), ""), Some(b"a/".to_vec()));
        assert_eq!(group(between("a/", "a0"), ""), Some(b"a/".to_vec()));
        assert_eq!(group(between("a/", "a00"), ""), None);
        assert_eq!(group(between("a", "a/9"), "a"), None);
        assert_eq!(group(ListRange::default().with_start("a/1"), ""), None);
    }
}
