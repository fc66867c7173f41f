//! Iterates over a range of RocksDB in either direction.

use std::ops::Bound;

use bytes::Bytes;
use rocksdb::{DBRawIterator, Direction, ReadOptions};

use super::{RocksStorage, read_error};
use crate::platform::storage::{Entry, Keyspace, is_empty_range};

/// The effect of a scan on the block cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caching {
    Fill,
    Bypass,
}

impl Caching {
    /// Caching a long scan of values would evict the blocks that point reads need.
    pub(super) fn of_long_scan(keyspace: Keyspace) -> Self {
        if keyspace == Keyspace::Objects { Self::Bypass } else { Self::Fill }
    }
}

/// A running scan.
pub(super) struct Scan<'a> {
    store: &'a RocksStorage,
    iterator: DBRawIterator<'a>,
    keyspace: Keyspace,
    direction: Direction,
    ended: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn open(
        store: &'a RocksStorage,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        direction: Direction,
        caching: Caching,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        if is_empty_range(from, to) {
            return Box::new(std::iter::empty());
        }
        let family = match store.family(keyspace) {
            Ok(family) => family,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        options.fill_cache(caching == Caching::Fill);
        match from {
            Bound::Included(key) => options.set_iterate_lower_bound(key),
            Bound::Excluded(key) => options.set_iterate_lower_bound(successor(key)),
            Bound::Unbounded => {}
        }
        match to {
            Bound::Included(key) => options.set_iterate_upper_bound(successor(key)),
            Bound::Excluded(key) => options.set_iterate_upper_bound(key),
            Bound::Unbounded => {}
        }
        // The iterator reads an implicit snapshot, unaffected by later commits.
        let mut iterator = store.db.raw_iterator_cf_opt(family, options);
        match direction {
            Direction::Forward => iterator.seek_to_first(),
            Direction::Reverse => iterator.seek_to_last(),
        }
        Box::new(Self { store, iterator, keyspace, direction, ended: false })
    }
}

impl Iterator for Scan<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        if self.ended {
            return None;
        }
        if let Some((key, value)) = self.iterator.item() {
            let entry = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            match self.direction {
                Direction::Forward => self.iterator.next(),
                Direction::Reverse => self.iterator.prev(),
            }
            return Some(Ok(entry));
        }
        self.ended = true;
        self.iterator.status().err().map(|error| Err(read_error(self.keyspace, self.store.observe(&error))))
    }
}

/// Returns the smallest key greater than `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}
