//! Defers the additions to Merkle sums, so that a batch needs one memtable insert for them instead of one per key.
//!
//! A commit writes its deltas as one *log entry*, in the same atomic batch as its objects. A *fold* later adds the deltas
//! of many entries to the sums in key order, and deletes those entries in the same batch. So after any crash, and in any
//! snapshot, **a sum is its stored value plus its deltas in the stored entries**. Reads add the two and write nothing,
//! so they also work on a read-only store.
//!
//! Entries are in the Merkle keyspace under `PREFIX | ID (u64)`. The value repeats `key length (u8) | key | delta (u128)`.
//! Numbers are big endian. See `docs/decisions/0034-log-merkle-deltas.md`.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::{Bound, RangeBounds};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::{BufMut, Bytes};
use rocksdb::{DB, Direction, IteratorMode, WriteBatch};
use tracing::warn;

use super::RocksStorage;
use crate::storage::{Batch, Change, Entry, Keyspace, StorageError, sum};

/// Sorts after every leaf, whose key starts with a partition number.
const PREFIX: &[u8] = b"\xff\xff\xff\xffdeltas/";
/// With fewer deltas, writing and deleting an entry costs more than it saves.
const MIN_DELTAS: usize = 6;
/// Number of logged deltas that starts a fold, which delays one commit by a few milliseconds.
const FOLD_AT: usize = 4096;

/// The entries that are not folded yet. An entry is listed before its commit, and counts once it is stored.
pub(super) struct DeltaLog(Mutex<Unfolded>);

#[derive(Default)]
struct Unfolded {
    entries: Vec<LogEntry>,
    deltas: usize,
    next_id: u64,
}

#[derive(Clone)]
pub(super) struct LogEntry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

impl LogEntry {
    fn deltas(&self) -> impl Iterator<Item = (&[u8], u128)> {
        let mut rest = &self.value[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first()?;
            let (key, after) = after.split_at_checked(usize::from(*length))?;
            let (delta, after) = after.split_first_chunk()?;
            rest = after;
            Some((key, u128::from_be_bytes(*delta)))
        })
    }
}

impl Unfolded {
    fn push(&mut self, entry: LogEntry) {
        self.deltas += entry.deltas().count();
        self.entries.push(entry);
    }
}

impl DeltaLog {
    /// Loads the entries that a crash or a snapshot left behind.
    pub(super) fn load(db: &DB) -> Self {
        let mut log = Unfolded::default();
        let start = IteratorMode::From(PREFIX, Direction::Forward);
        for stored in db.cf_handle(Keyspace::Merkle.name()).into_iter().flat_map(|sums| db.iterator_cf(sums, start)) {
            match stored {
                Ok((key, value)) => {
                    let Some(id) = entry_id(&key) else { continue };
                    log.next_id = id.saturating_add(1);
                    log.push(LogEntry { key: key.into(), value: value.into() });
                }
                Err(error) => warn!(%error, "cannot read recent Merkle deltas; a scrub will correct the Merkle trees"),
            }
        }
        // Skip the IDs of earlier runs, so that a new entry sorts after their deletion markers.
        log.next_id = log.next_id.max(db.latest_sequence_number());
        Self(Mutex::new(log))
    }

    fn lock(&self) -> MutexGuard<'_, Unfolded> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RocksStorage {
    /// Returns the entry that `batch` must write in place of its Merkle deltas, or `None` if it writes them itself.
    pub(super) fn log_deltas(&self, batch: &Batch) -> Result<Option<LogEntry>, StorageError> {
        let (mut value, mut deltas, mut can_log) = (Vec::new(), 0, true);
        for change in batch.changes() {
            match change {
                // Earlier deltas must not be added to the new value.
                Change::Put(Keyspace::Merkle, ..) | Change::Delete(Keyspace::Merkle, _) => {
                    return self.fold_deltas().map(|()| None);
                }
                Change::Add(Keyspace::Merkle, key, delta) => {
                    can_log &= u8::try_from(key.len()).map(|length| value.put_u8(length)).is_ok();
                    value.put_slice(key);
                    value.put_u128(*delta);
                    deltas += 1;
                }
                _ => {}
            }
        }
        if deltas < MIN_DELTAS || !can_log {
            return Ok(None);
        }
        let mut log = self.delta_log.lock();
        if log.deltas >= FOLD_AT {
            self.fold(&mut log)?;
        }
        let entry = LogEntry { key: [PREFIX, &log.next_id.to_be_bytes()].concat().into(), value: value.into() };
        log.next_id += 1;
        log.push(entry.clone());
        Ok(Some(entry))
    }

    /// Moves the deltas of all finished commits into the stored sums.
    pub(super) fn fold_deltas(&self) -> Result<(), StorageError> {
        self.fold(&mut self.delta_log.lock())
    }

    fn fold(&self, log: &mut Unfolded) -> Result<(), StorageError> {
        let sums = self.family(Keyspace::Merkle)?;
        let (stored, in_flight): (Vec<_>, Vec<_>) =
            log.entries.iter().cloned().partition(|entry| self.is_stored(entry));
        if stored.is_empty() {
            return Ok(());
        }
        let mut deltas: Vec<_> = stored.iter().flat_map(LogEntry::deltas).collect();
        deltas.sort_unstable_by_key(|(key, _)| *key);
        // The fold needs no sync: a crash that loses it also restores the entries.
        self.write_with_stall_retry(&self.write, || {
            let mut record = WriteBatch::default();
            for leaf in deltas.chunk_by(|a, b| a.0 == b.0) {
                let total = leaf.iter().fold(0_u128, |total, (_, delta)| total.wrapping_add(*delta));
                record.merge_cf(sums, leaf[0].0, total.to_le_bytes());
            }
            stored.iter().for_each(|entry| record.delete_cf(sums, &entry.key));
            Ok(record)
        })?;
        *log = Unfolded { next_id: log.next_id, ..Unfolded::default() };
        in_flight.into_iter().for_each(|entry| log.push(entry));
        Ok(())
    }

    /// Returns whether an entry's commit is readable. A failed lookup counts as stored, because it reached a table
    /// file. If that is wrong, a scrub corrects the sums.
    fn is_stored(&self, entry: &LogEntry) -> bool {
        let Ok(sums) = self.family(Keyspace::Merkle) else { return false };
        !matches!(self.db.get_pinned_cf(sums, &entry.key), Ok(None))
    }

    /// Runs `read` between two folds, and returns its result with the logged deltas of the keys in `range`.
    fn with_deltas<T>(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        read: impl FnOnce() -> T,
    ) -> (T, BTreeMap<Bytes, u128>) {
        let (log, mut totals) = (self.delta_log.lock(), BTreeMap::<Bytes, u128>::new());
        // Read first, so that every commit that it sees has its predecessors in the log.
        let result = read();
        for entry in &log.entries {
            let mut deltas = entry.deltas().filter(|(key, _)| RangeBounds::<[u8]>::contains(&range, *key)).peekable();
            if deltas.peek().is_some() && self.is_stored(entry) {
                for (key, delta) in deltas {
                    let total = totals.entry(entry.value.slice_ref(key)).or_default();
                    *total = total.wrapping_add(delta);
                }
            }
        }
        (result, totals)
    }

    pub(super) fn get_sum(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let only = Bound::Included(key);
        let (stored, deltas) = self.with_deltas((only, only), || self.get_stored(Keyspace::Merkle, key));
        stored.map(|stored| deltas.get(key).map(|delta| added(stored.as_deref(), *delta)).or(stored))
    }

    pub(super) fn scan_sums(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = Entry> + '_> {
        let (stored, deltas) = self.with_deltas((from, to), || self.scan_stored(Keyspace::Merkle, from, to));
        let stored = stored.filter(|entry| !matches!(entry, Ok((key, _)) if entry_id(key).is_some()));
        Box::new(Sums { stored: stored.peekable(), deltas })
    }
}

/// A scan of stored sums, merged with logged deltas.
struct Sums<I: Iterator> {
    stored: Peekable<I>,
    deltas: BTreeMap<Bytes, u128>,
}

impl<I: Iterator<Item = Entry>> Iterator for Sums<I> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let Some((key, delta)) = self.deltas.first_key_value() else { return self.stored.next() };
        let stored = match self.stored.next_if(|entry| !matches!(entry, Ok((stored, _)) if stored > key)) {
            Some(Ok((stored, value))) if stored == key => Some(value),
            Some(Ok(earlier)) => return Some(Ok(earlier)),
            Some(Err(error)) => {
                self.deltas.clear();
                return Some(Err(error));
            }
            None => None,
        };
        let value = added(stored.as_deref(), *delta);
        self.deltas.pop_first().map(|(key, _)| Ok((key, value)))
    }
}

fn added(stored: Option<&[u8]>, delta: u128) -> Bytes {
    Bytes::copy_from_slice(&sum(stored).wrapping_add(delta).to_le_bytes())
}

fn entry_id(key: &[u8]) -> Option<u64> {
    key.strip_prefix(PREFIX)?.try_into().ok().map(u64::from_be_bytes)
}

#[cfg(test)]
mod tests;
