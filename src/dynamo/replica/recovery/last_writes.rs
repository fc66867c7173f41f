//! Remembers the keys that a shard wrote last, which anti-entropy compares before it scans (see `merkle::candidates`).

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::protocol::merkle::LeafSet;
use crate::protocol::types::PartitionId;

/// The size of each of the two logs.
const LOG_BYTES: usize = 1 << 20;
const TRAILER_BYTES: usize = 3;

/// Two logs of written keys. Once the current one is full, it replaces the previous one.
///
/// An entry is read from its end: storage key | its length (u16) | leaf (u8).
#[derive(Debug, Default)]
pub(in crate::dynamo::replica) struct LastWrites {
    current: Vec<u8>,
    previous: Vec<u8>,
}

impl LastWrites {
    pub(in crate::dynamo::replica) fn record(&mut self, stored: &[u8], leaf: u8) {
        let Ok(len) = u16::try_from(stored.len()) else { return };
        if self.current.len() + stored.len() + TRAILER_BYTES > self.current.capacity() {
            std::mem::swap(&mut self.current, &mut self.previous);
            self.current.clear();
            self.current.reserve_exact(LOG_BYTES);
        }

        let [high, low] = len.to_be_bytes();
        self.current.extend_from_slice(stored);
        self.current.extend_from_slice(&[high, low, leaf]);
    }

    /// Returns the last written keys under some leaves, until they have `max_bytes`.
    pub(super) fn under(&self, partition: PartitionId, leaves: LeafSet, max_bytes: usize) -> BTreeSet<Bytes> {
        let prefix = partition.0.to_be_bytes();
        let mut keys = BTreeSet::<Bytes>::new();
        let mut bytes = 0;
        for (stored, leaf) in newest_first(&self.current).chain(newest_first(&self.previous)) {
            if bytes >= max_bytes {
                break;
            }
            if leaves.contains(leaf) && stored.starts_with(&prefix) && !keys.contains(stored) {
                bytes += stored.len();
                keys.insert(Bytes::copy_from_slice(stored));
            }
        }
        keys
    }
}

/// Iterates over the storage keys in a log, with their leaves.
fn newest_first(mut log: &[u8]) -> impl Iterator<Item = (&[u8], u8)> {
    std::iter::from_fn(move || {
        let (rest, &[high, low, leaf]) = log.split_last_chunk::<TRAILER_BYTES>()?;
        let (earlier, stored) = rest.split_at(rest.len() - usize::from(u16::from_be_bytes([high, low])));
        log = earlier;
        Some((stored, leaf))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: u32, number: u32) -> Bytes {
        [partition.to_be_bytes(), number.to_be_bytes()].concat().into()
    }

    fn under_leaf_one(writes: &LastWrites, max_bytes: usize) -> Vec<Bytes> {
        let mut leaves = LeafSet::default();
        leaves.insert(1);
        writes.under(PartitionId(7), leaves, max_bytes).into_iter().collect()
    }

    #[test]
    fn newest_keys_of_the_leaves_count_once_each() {
        let mut writes = LastWrites::default();
        for (partition, number, leaf) in [(7, 0, 1), (7, 1, 1), (7, 2, 1), (7, 2, 1), (7, 3, 2), (8, 4, 1)] {
            writes.record(&key(partition, number), leaf);
        }
        assert_eq!(under_leaf_one(&writes, 9), [key(7, 1), key(7, 2)]);
    }

    #[test]
    fn oldest_keys_are_forgotten_at_the_memory_limit() {
        let per_log = (LOG_BYTES / (8 + TRAILER_BYTES)) as u32;
        let mut writes = LastWrites::default();
        for number in 0..=3 * per_log {
            writes.record(&key(7, number), u8::from(number % per_log == 0));
        }
        assert_eq!(under_leaf_one(&writes, usize::MAX), [key(7, 2 * per_log), key(7, 3 * per_log)]);
        assert_eq!(writes.current.capacity() + writes.previous.capacity(), 2 * LOG_BYTES);
    }
}
