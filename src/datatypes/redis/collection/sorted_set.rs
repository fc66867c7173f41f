//! A sorted set, as one sequence ordered by member and one by score.

use std::ops::{Deref, Range};

use bytes::Bytes;

use super::by_key;
use crate::datatypes::btree::{Item, Sequence};

const SCORE_BYTES: usize = 8;
const SIGN: u64 = 1 << 63;

#[derive(Clone, Default)]
pub(in crate::datatypes::redis) struct SortedSet {
    /// A key is a member, and its value the score.
    pub(super) by_member: Sequence,
    /// A key is a score followed by the member.
    pub(super) by_score: Sequence,
}

impl Deref for SortedSet {
    type Target = Sequence;

    fn deref(&self) -> &Sequence {
        &self.by_score
    }
}

/// Returns an integer that has the order of the score, which is not NaN.
pub(in crate::datatypes::redis) fn score_key(score: f64) -> u64 {
    // Adding zero turns negative zero into zero.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// Reads the score at the start of `bytes`. An item of a missing page has none.
fn score_of(bytes: &[u8]) -> f64 {
    let key = bytes.first_chunk().map_or(SIGN, |key| u64::from_be_bytes(*key));
    f64::from_bits(if key & SIGN == 0 { !key } else { key ^ SIGN })
}

/// Returns a member's items in the sequence by member, and in that by score.
fn items_of(member: &[u8], score: f64) -> [Item; 2] {
    let key = Bytes::from([&score_key(score).to_be_bytes(), member].concat());
    [Item { key: key.slice(SCORE_BYTES..), value: key.slice(..SCORE_BYTES) }, Item { key, value: Bytes::new() }]
}

impl SortedSet {
    /// Converts an item of the sequence by score.
    pub(in crate::datatypes::redis) fn pair(Item { key, .. }: Item) -> (Bytes, f64) {
        let (member, score) = Self::split(&key);
        (key.slice_ref(member), score)
    }

    /// Returns the member and the score in a key of the sequence by score.
    pub(super) fn split(key: &[u8]) -> (&[u8], f64) {
        (key.get(SCORE_BYTES..).unwrap_or_default(), score_of(key))
    }

    pub(in crate::datatypes::redis) fn pair_by_member(Item { key, value }: Item) -> (Bytes, f64) {
        (key, score_of(&value))
    }

    pub(in crate::datatypes::redis) const fn by_member(&self) -> &Sequence {
        &self.by_member
    }

    pub(in crate::datatypes::redis) fn score(&self, member: &[u8]) -> Option<f64> {
        self.by_member.get(member).map(|item| score_of(&item.value))
    }

    /// Returns the number of members that precede `member`.
    pub(in crate::datatypes::redis) fn rank_of(&self, member: &[u8]) -> Option<usize> {
        let [_, by_score] = items_of(member, self.score(member)?);
        self.by_score.search(&by_score.key).ok()
    }

    pub(in crate::datatypes::redis) fn add(&mut self, member: &[u8], score: f64) {
        self.discard(member);
        let [by_member, by_score] = items_of(member, score);
        self.by_member.put(by_member);
        self.by_score.put(by_score);
    }

    /// Removes a member, and returns whether there was one.
    pub(in crate::datatypes::redis) fn discard(&mut self, member: &[u8]) -> bool {
        let Some([_, by_score]) = self.score(member).map(|score| items_of(member, score)) else { return false };
        self.by_score.delete(&by_score.key);
        self.by_member.delete(member)
    }

    /// Removes a range of ranks. Returns the number of members that it visited, which are those removed or those kept.
    pub(in crate::datatypes::redis) fn remove(&mut self, ranks: Range<usize>) -> usize {
        let kept = self.len() - ranks.len();
        if kept < ranks.len() / 16 {
            let pairs = self.range(0..ranks.start).chain(self.range(ranks.end..self.len())).map(Self::pair);
            *self = pairs.collect();
            return kept;
        }
        let position = |item| self.by_member.search(&Self::pair(item).0).ok();
        let mut positions: Vec<_> = self.range(ranks.clone()).filter_map(position).collect();
        positions.sort_unstable();
        positions.dedup();
        match positions[..] {
            [only] => self.by_member.remove(only..only + 1),
            _ => self.by_member.remove_each(positions),
        }
        self.by_score.remove(ranks.clone());
        ranks.len()
    }
}

impl FromIterator<(Bytes, f64)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (Bytes, f64)>>(pairs: I) -> Self {
        let item = |(key, score)| Item { key, value: Bytes::copy_from_slice(&score_key(score).to_be_bytes()) };
        let by_member = by_key(pairs.into_iter().map(item));
        let reverse = |item: &Item| Item { key: [&item.value[..], &item.key].concat().into(), value: Bytes::new() };
        Self { by_score: by_key(by_member.buffered().map(reverse)), by_member }
    }
}
