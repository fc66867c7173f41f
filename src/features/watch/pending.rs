//! The reported keys that wait for the reports of their other owners, so that a near cache gets a write once.
//!
//! A report is only delayed, never dropped: the key is released after it. A near cache that read a lagging replica is
//! therefore still invalidated when that replica catches up.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use super::log::KEY_OVERHEAD;
use crate::protocol::types::{Mono, StoreId};

/// A member's report of a changed key.
pub(super) struct Report {
    pub(super) key: Bytes,
    pub(super) from: StoreId,
    /// The members that are expected to report the same write, including `from`.
    pub(super) group: Vec<StoreId>,
    /// The time at which the key is released without them.
    pub(super) due: Mono,
}

struct Waiting {
    missing: Vec<StoreId>,
    due: Mono,
}

/// The waiting keys, each with the first member of its group.
#[derive(Default)]
pub(super) struct PendingKeys {
    keys: BTreeMap<(Bytes, Option<StoreId>), Waiting>,
    bytes: usize,
}

fn size_of_entry(key: &[u8]) -> usize {
    3 * KEY_OVERHEAD + key.len()
}

impl PendingKeys {
    /// Records a report. Returns the key if the group is now complete, or if keeping it would exceed `max_bytes`.
    pub(super) fn add(&mut self, Report { key, from, group, due }: Report, max_bytes: usize) -> Option<Bytes> {
        let size = size_of_entry(&key);
        // A slice would keep its whole network buffer alive.
        let mut entry = match self.keys.entry((Bytes::copy_from_slice(&key), group.first().copied())) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(_) if self.bytes + size > max_bytes => return Some(key),
            Entry::Vacant(entry) => {
                self.bytes += size;
                entry.insert_entry(Waiting { missing: group, due })
            }
        };
        entry.get_mut().missing.retain(|member| *member != from);
        if !entry.get().missing.is_empty() {
            return None;
        }
        entry.remove();
        self.bytes -= size;
        Some(key)
    }

    /// Removes and returns the keys that are due.
    pub(super) fn take_due(&mut self, now: Mono) -> Vec<Bytes> {
        let mut due = Vec::new();
        self.keys.retain(|(key, _), waiting| {
            due.extend((waiting.due <= now).then(|| key.clone()));
            waiting.due > now
        });
        self.bytes -= due.iter().map(|key| size_of_entry(key)).sum::<usize>();
        due
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(from: u32, due: u64) -> Report {
        let group = [0, 1, 2].map(StoreId::from_bits).to_vec();
        Report { key: "k".into(), from: StoreId::from_bits(from.into()), group, due: Mono(due) }
    }

    #[test]
    fn every_report_is_followed_by_a_release_within_its_delay() {
        const DELAY: u64 = 3;
        for schedule in 0..4u32.pow(7) {
            let mut pending = PendingKeys::default();
            let mut unreleased_since = None;
            for now in 0..7 + DELAY {
                let from = Some(schedule / 4u32.pow(now as u32) % 4).filter(|from| *from < 3 && now < 7);
                unreleased_since = unreleased_since.or(from.map(|_| now));
                let completed = from.and_then(|from| pending.add(report(from, now + DELAY), usize::MAX));
                if completed.is_some() || !pending.take_due(Mono(now)).is_empty() {
                    unreleased_since = None;
                }
                assert!(unreleased_since.is_none_or(|since| now < since + DELAY), "{schedule}");
            }
            assert!(pending.is_empty() && pending.bytes == 0);
        }
    }

    #[test]
    fn key_is_released_by_its_last_report_or_at_the_size_limit() {
        let mut pending = PendingKeys::default();
        assert_eq!([2, 0, 0, 1].map(|from| pending.add(report(from, 9), 1000).is_some()), [false, false, false, true]);
        assert!(pending.add(report(0, 9), 100).is_some() && pending.is_empty());
    }
}
