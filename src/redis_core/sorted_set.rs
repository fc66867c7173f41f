//! The decoded form of a sorted set.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Members with scores, ordered by score and then by their bytes.
#[derive(Default)]
pub(super) struct SortedSet {
    scores: BTreeMap<Bytes, f64>,
    order: BTreeSet<(Score, Bytes)>,
}

/// A score that is neither NaN nor negative zero.
#[derive(Clone, Copy, PartialEq)]
struct Score(f64);

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl SortedSet {
    pub(super) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, f64)> + ExactSizeIterator + Clone {
        self.order.iter().map(|(score, member)| (member, score.0))
    }

    pub(super) fn score(&self, member: &Bytes) -> Option<f64> {
        self.scores.get(member).copied()
    }

    /// Returns the members in byte order.
    pub(super) fn members(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.scores.keys()
    }

    /// Returns the number of members that precede `member`.
    pub(super) fn rank(&self, member: &Bytes) -> Option<usize> {
        Some(self.order.range(..(Score(self.score(member)?), member.clone())).count())
    }

    /// Returns the number of members that follow `member`.
    pub(super) fn reverse_rank(&self, member: &Bytes) -> Option<usize> {
        Some(self.order.range((Score(self.score(member)?), member.clone())..).count() - 1)
    }

    pub(super) fn pop_first(&mut self) -> Option<(Bytes, f64)> {
        self.order.pop_first().and_then(|(_, member)| self.scores.remove_entry(&member))
    }

    pub(super) fn pop_last(&mut self) -> Option<(Bytes, f64)> {
        self.order.pop_last().and_then(|(_, member)| self.scores.remove_entry(&member))
    }

    pub(super) fn insert(&mut self, member: Bytes, score: f64) {
        // Adding zero turns negative zero into zero.
        let score = score + 0.0;
        self.remove(&member);
        self.scores.insert(member.clone(), score);
        self.order.insert((Score(score), member));
    }

    pub(super) fn remove(&mut self, member: &Bytes) -> bool {
        self.scores.remove_entry(member).is_some_and(|(member, score)| self.order.remove(&(Score(score), member)))
    }
}

impl FromIterator<(Bytes, f64)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (Bytes, f64)>>(pairs: I) -> Self {
        let scores: BTreeMap<_, _> = pairs.into_iter().map(|(member, score)| (member, score + 0.0)).collect();
        Self { order: scores.iter().map(|(member, score)| (Score(*score), member.clone())).collect(), scores }
    }
}
