//! Snapshot-isolated scans of the in-memory store.
//!
//! A scan copies a few entries at a time. Each commit first saves the values it overwrites in every open scan, so the
//! cost is proportional to the concurrent changes, and zero when no scan is open.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;

use bytes::Bytes;

use super::image::Image;
use super::{Batch, Entry, Keyspace, MemoryStorage, StorageError};
use crate::platform::storage::{Change, is_empty_range};

/// Entries in a scan's first chunk. Small to keep short scans cheap; doubles up to `CHUNK`.
const FIRST_CHUNK: usize = 8;
const CHUNK: usize = 64;

/// Values at the start of a scan for keys changed since. `None` if the key did not exist.
type OldValues = BTreeMap<Bytes, Result<Option<Bytes>, StorageError>>;

/// The open scans.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    next: u64,
    open: BTreeMap<u64, (Keyspace, OldValues)>,
}

impl Snapshots {
    fn open(&mut self, keyspace: Keyspace) -> u64 {
        self.next += 1;
        self.open.insert(self.next, (keyspace, OldValues::new()));
        self.next
    }

    /// Closes all scans. Their IDs are not reused.
    pub(super) fn end(&mut self) {
        self.open.clear();
    }

    /// Saves in every open scan the values that `batch` is about to overwrite.
    pub(super) fn save_old_values(&mut self, batch: &Batch, live: &Image) {
        if self.open.is_empty() {
            return;
        }
        for change in batch.changes() {
            let (Change::Put(keyspace, key, _) | Change::Delete(keyspace, key) | Change::Add(keyspace, key, _)) =
                change;
            for (scanned, before) in self.open.values_mut().filter(|(scanned, _)| scanned == keyspace) {
                before.entry(key.clone()).or_insert_with(|| live.read(*scanned, key));
            }
        }
    }
}

/// A running scan.
#[derive(Debug)]
pub(super) struct MemoryScan<'a> {
    storage: &'a MemoryStorage,
    snapshot: u64,
    keyspace: Keyspace,
    from: Bound<Bytes>,
    to: Bound<Bytes>,
    is_reversed: bool,
    chunk: std::vec::IntoIter<Entry>,
    chunk_len: usize,
    /// Entries left before a simulated read error.
    fails_after: Option<u64>,
    ended: bool,
}

impl<'a> MemoryScan<'a> {
    pub(super) fn new(storage: &'a MemoryStorage, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Self {
        let drive = &storage.drive;
        let mut state = drive.write();
        let fails_after = if drive.chance(state.faults.read_error) { Some(drive.entropy.below(8)) } else { None };
        Self {
            storage,
            snapshot: state.snapshots.open(keyspace),
            keyspace,
            from: from.map(Bytes::copy_from_slice),
            to: to.map(Bytes::copy_from_slice),
            is_reversed: false,
            chunk: Vec::new().into_iter(),
            chunk_len: FIRST_CHUNK,
            fails_after,
            ended: is_empty_range(from, to),
        }
    }

    pub(super) const fn reversed(mut self) -> Self {
        self.is_reversed = true;
        self
    }

    /// Loads the next chunk, using the saved values of keys changed since the scan began.
    fn refill(&mut self) -> Result<(), StorageError> {
        let state = self.storage.drive.read();
        self.storage.is_open(&state)?;
        let Some((_, before)) = state.snapshots.open.get(&self.snapshot) else {
            return Err(StorageError::Io("the scan ended when its process died".to_owned()));
        };
        let range = || (self.from.as_ref(), self.to.as_ref());
        let mut now = directed(state.live.entries(self.keyspace).range::<Bytes, _>(range()), self.is_reversed);
        let mut previous = directed(before.range::<Bytes, _>(range()), self.is_reversed);
        let precedes = |key: &Bytes, other: &Bytes| if self.is_reversed { key > other } else { key < other };
        let mut chunk = Vec::new();
        let mut last = None;
        while chunk.len() < self.chunk_len {
            let (key, entry) = match (now.peek(), previous.peek()) {
                (None, None) => break,
                (Some((key, _)), Some((changed, _))) if precedes(key, changed) => {
                    entry(&state.live, self.keyspace, now.next())
                }
                (Some(_), None) => entry(&state.live, self.keyspace, now.next()),
                (live, Some((changed, value))) => {
                    let changed = *changed;
                    let value = *value;
                    if live.is_some_and(|(key, _)| *key == changed) {
                        now.next();
                    }
                    previous.next();
                    let entry = value.clone().transpose().map(|value| value.map(|value| (changed.clone(), value)));
                    (Some(changed.clone()), entry)
                }
            };
            last = key;
            chunk.extend(entry);
        }
        let has_more = now.peek().is_some() || previous.peek().is_some();
        drop((now, previous));
        match last {
            Some(key) if has_more && self.is_reversed => self.to = Bound::Excluded(key),
            Some(key) if has_more => self.from = Bound::Excluded(key),
            _ => self.ended = true,
        }
        self.chunk = chunk.into_iter();
        self.chunk_len = CHUNK.min(2 * self.chunk_len);
        Ok(())
    }
}

fn directed<I: DoubleEndedIterator>(mut entries: I, is_reversed: bool) -> Peekable<impl Iterator<Item = I::Item>> {
    std::iter::from_fn(move || if is_reversed { entries.next_back() } else { entries.next() }).peekable()
}

fn entry(live: &Image, keyspace: Keyspace, next: Option<(&Bytes, &Bytes)>) -> (Option<Bytes>, Option<Entry>) {
    let Some((key, value)) = next else { return (None, None) };
    let entry = live.checked(keyspace, key, value).map(|value| (key.clone(), value));
    (Some(key.clone()), Some(entry))
}

impl Iterator for MemoryScan<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let entry = match self.fails_after.as_mut() {
            Some(0) => Some(Err(StorageError::Io("simulated read error".to_owned()))),
            Some(left) => {
                *left -= 1;
                self.advance()
            }
            None => self.advance(),
        };
        if let None | Some(Err(_)) = entry {
            self.ended = true;
            self.chunk = Vec::new().into_iter();
            self.fails_after = None;
        }
        entry
    }
}

impl MemoryScan<'_> {
    fn advance(&mut self) -> Option<Entry> {
        loop {
            if let Some(entry) = self.chunk.next() {
                return Some(entry);
            }
            if self.ended {
                return None;
            }
            if let Err(error) = self.refill() {
                return Some(Err(error));
            }
        }
    }
}

impl Drop for MemoryScan<'_> {
    fn drop(&mut self) {
        self.storage.drive.write().snapshots.open.remove(&self.snapshot);
    }
}
