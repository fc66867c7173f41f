//! Iterates over a range of RocksDB in either direction.

use std::ops::Bound;

use bytes::Bytes;
use rocksdb::{DBRawIterator, Direction, ErrorKind, ReadOptions, Snapshot};

use super::{RocksStorage, read_error};
use crate::platform::storage::{CompactionStep, Entry, Keyspace, ScanEntries, is_empty_range, meta_keys};

/// Number of consecutive deleted entries of a secondary index that is worth a compaction. Skipping them takes about 1 ms.
const LONG_RUN: u64 = 8192;
/// Maximum runs that wait for their compaction. A later scan finds any others again.
const MAX_RUNS: usize = 16;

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
    has_begun: bool,
    ended: bool,
    /// The inclusive and exclusive bound of the unread keys, while the iterator stops at a [`LONG_RUN`].
    watched: Option<(Vec<u8>, Vec<u8>)>,
    /// The state that a watched scan reads, also after it has replaced its iterator.
    snapshot: Option<Snapshot<'a>>,
}

impl<'a> Scan<'a> {
    pub(super) fn open(
        store: &'a RocksStorage,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        direction: Direction,
        caching: Caching,
    ) -> ScanEntries<'a> {
        if is_empty_range(from, to) {
            return Box::new(std::iter::empty());
        }
        let lower = match from {
            Bound::Included(key) => Some(key.to_vec()),
            Bound::Excluded(key) => Some(successor(key)),
            Bound::Unbounded => None,
        };
        let upper = match to {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(key.to_vec()),
            Bound::Unbounded => None,
        };
        let first_entry =
            lower.as_ref().filter(|lower| keyspace == Keyspace::Meta && lower.starts_with(meta_keys::INDEX_ENTRIES));
        let watched = first_entry.and_then(|lower| Some((lower.clone(), upper.clone()?)));
        let mut options = read_options(lower, upper, caching);
        options.set_max_skippable_internal_keys(if watched.is_some() { LONG_RUN } else { 0 });
        // Any other iterator reads an implicit snapshot.
        let snapshot = watched.is_some().then(|| store.db.snapshot());
        snapshot.iter().for_each(|snapshot| options.set_snapshot(snapshot));
        match store.family(keyspace).map(|family| store.db.raw_iterator_cf_opt(family, options)) {
            Ok(iterator) => Box::new(Self {
                store,
                iterator,
                keyspace,
                direction,
                has_begun: false,
                ended: false,
                watched,
                snapshot,
            }),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    /// Continues past a run of deleted entries, and has it compacted. Otherwise each query of a busy range, such as that of
    /// the open orders, would skip all that have left it.
    fn pass_long_run(&mut self, lower: Vec<u8>, upper: Vec<u8>) -> Option<Entry> {
        let mut options = read_options(Some(lower.clone()), Some(upper.clone()), Caching::Fill);
        self.snapshot.iter().for_each(|snapshot| options.set_snapshot(snapshot));
        self.iterator = match self.store.family(self.keyspace) {
            Ok(family) => self.store.db.raw_iterator_cf_opt(family, options),
            Err(error) => return Some(Err(error)),
        };
        self.has_begun = false;
        let next = self.next();
        let mut run = CompactionStep { keyspace: self.keyspace, first: Some(lower), last: Some(upper) };
        match (&next, self.direction) {
            (Some(Ok((key, _))), Direction::Forward) => run.last = Some(key.to_vec()),
            (Some(Ok((key, _))), Direction::Reverse) => run.first = Some(key.to_vec()),
            _ => {}
        }
        let mut runs = self.store.deleted_runs.lock();
        runs.retain(|other| other.last < run.first || other.first > run.last);
        if runs.len() < MAX_RUNS {
            runs.push(run);
        }
        next
    }
}

fn read_options(lower: Option<Vec<u8>>, upper: Option<Vec<u8>>, caching: Caching) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    options.fill_cache(caching == Caching::Fill);
    if let Some(lower) = lower {
        options.set_iterate_lower_bound(lower);
    }
    if let Some(upper) = upper {
        options.set_iterate_upper_bound(upper);
    }
    options
}

impl Iterator for Scan<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        if self.ended {
            return None;
        }
        // The iterator moves only on demand, because many deleted keys may follow the last one that the caller wants.
        match (std::mem::replace(&mut self.has_begun, true), self.direction) {
            (false, Direction::Forward) => self.iterator.seek_to_first(),
            (false, Direction::Reverse) => self.iterator.seek_to_last(),
            (true, Direction::Forward) => self.iterator.next(),
            (true, Direction::Reverse) => self.iterator.prev(),
        }
        if let Some((key, value)) = self.iterator.item() {
            match (&mut self.watched, self.direction) {
                (Some((lower, _)), Direction::Forward) => *lower = successor(key),
                (Some((_, upper)), Direction::Reverse) => key.clone_into(upper),
                (None, _) => {}
            }
            return Some(Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
        }
        match (self.iterator.status(), self.watched.take()) {
            (Err(error), Some((lower, upper))) if error.kind() == ErrorKind::Incomplete => {
                self.pass_long_run(lower, upper)
            }
            (status, _) => {
                self.ended = true;
                status.err().map(|error| Err(read_error(self.keyspace, self.store.observe(&error))))
            }
        }
    }
}

/// Returns the smallest key greater than `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}
