//! A few ranges of IDs that cover a consumer's pending entries, so that a search skips those of other consumers.

use bytes::{Buf, BufMut};

/// Maximum number of spans.
const MAX_SPANS: usize = 8;
/// Number of other consumers' entries that are cheaper to pass than to skip.
const SMALL_GAP: usize = 64;

/// The first and last ID of each span, in order. An empty list means that they are unknown.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Spans(Vec<(u128, u128)>);

impl Spans {
    pub(super) fn decode(mut from: &[u8]) -> Self {
        Self(std::iter::from_fn(|| Some((from.try_get_u128().ok()?, from.try_get_u128().ok()?))).collect())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.0.iter().flat_map(|(first, last)| [first, last]).for_each(|id| out.put_u128(*id));
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an ID. `count` returns the number of the group's pending entries from one ID to another.
    pub(super) fn cover(&mut self, id: u128, count: impl Fn(u128, u128) -> usize) {
        let index = self.0.partition_point(|(first, _)| *first <= id);
        if let Some((_, last)) = self.0[..index].last_mut()
            && (id <= *last || count(*last, id) <= SMALL_GAP)
        {
            *last = id.max(*last);
            return;
        }
        self.0.insert(index, (id, id));
        if self.0.len() > MAX_SPANS
            && let Some(closest) = (1..self.0.len()).min_by_key(|index| count(self.0[index - 1].1, self.0[*index].0))
        {
            self.0[closest - 1].1 = self.0.remove(closest).1;
        }
    }

    /// Returns the parts of the spans that lie from `from` to `to`.
    pub(super) fn within(mut self, from: u128, to: u128) -> impl Iterator<Item = (u128, u128)> {
        if self.is_empty() {
            self.0.push((from, to));
        }
        self.0
            .into_iter()
            .map(move |(first, last)| (first.max(from), last.min(to)))
            .filter(|(first, last)| first <= last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn covering(ids: &[u128]) -> Spans {
        let mut spans = Spans::default();
        ids.iter().for_each(|id| spans.cover(*id, |first, last| (last - first) as usize));
        spans
    }

    #[test]
    fn largest_gap_stays_uncovered() {
        let ids = Vec::from_iter((0..50).flat_map(|step| [step * 1000, 1_000_000 + step * 1000]));
        assert_eq!(covering(&ids).within(49_001, 999_999).count(), 0);
    }

    #[test]
    fn every_id_is_in_exactly_one_span() {
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let check = |ids: Vec<u128>| {
            let mut stored = Vec::new();
            covering(&ids).encode(&mut stored);
            prop_assert!(stored.len() <= MAX_SPANS * 32);
            prop_assert!(ids.iter().all(|id| Spans::decode(&stored).within(*id, *id).count() == 1));
            Ok(())
        };
        runner.run(&prop::collection::vec(0..5000_u128, 1..60), check).unwrap();
    }
}
