//! The contents of a simulated disk.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Batch, Entries, Keyspace, StorageError};
use crate::platform::storage::{Change, sum};

/// Memory that an entry takes besides its key and value: about 100 bytes of a B-tree node that is two thirds full, and
/// for both key and value a reference count and the allocator's header and padding.
const ENTRY_OVERHEAD: u64 = 200;

/// Bytes by which the key of a due row exceeds that of its object. Such a row is an empty entry beside the Merkle leaves.
const DUE_ROW_BYTES: u64 = 11;

/// An image of a simulated disk, used to roll it back or clone it.
#[derive(Clone, Debug)]
pub struct DiskImage(Image);

impl DiskImage {
    pub(super) const fn new(image: Image) -> Self {
        Self(image)
    }

    pub(super) const fn image(&self) -> &Image {
        &self.0
    }
}

/// A change to the simulated disk's contents.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Batch(Batch),
    Damage(Keyspace, Bytes),
}

/// The state of all keyspaces.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    keyspaces: [Entries; Keyspace::ALL.len()],
    damaged: BTreeSet<(Keyspace, Bytes)>,
    bytes: u64,
    /// Memory for one due row per object, less that of the existing rows.
    spare_for_due_rows: i64,
    /// See [`Image::compact`].
    is_compact: bool,
}

impl Image {
    /// Creates an image that uses no more memory than [`Image::memory`] reports, and none for deleted data. It copies
    /// keys and values, because a slice would keep its whole message buffer allocated, and it removes sums of zero.
    pub(super) fn compact() -> Self {
        Self { is_compact: true, ..Self::default() }
    }

    /// Estimates the memory that the entries take. Every object is charged for the row that its deletion adds, so that
    /// deleting a small value frees space too.
    pub(super) fn memory(&self) -> u64 {
        self.bytes
            + ENTRY_OVERHEAD * self.keyspaces.iter().map(|entries| entries.len() as u64).sum::<u64>()
            + u64::try_from(self.spare_for_due_rows).unwrap_or(0)
    }

    pub(super) const fn entries(&self, keyspace: Keyspace) -> &Entries {
        &self.keyspaces[keyspace as usize]
    }

    /// Returns the total size of all keys and values.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the stored value, ignoring injected corruption.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Bytes> {
        self.entries(keyspace).get(key)
    }

    /// Returns the stored value, or an error if it is marked corrupt.
    pub(super) fn read(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.entries(keyspace).get_key_value(key) {
            Some((key, value)) => self.checked(keyspace, key, value).map(Some),
            None => Ok(None),
        }
    }

    /// Returns `value`, or an error if `key` is marked corrupt.
    pub(super) fn checked(&self, keyspace: Keyspace, key: &Bytes, value: &Bytes) -> Result<Bytes, StorageError> {
        if !self.damaged.is_empty() && self.damaged.contains(&(keyspace, key.clone())) {
            return Err(StorageError::Corrupt { keyspace, detail: "simulated damage".to_owned() });
        }
        Ok(value.clone())
    }

    /// Returns a batch that deletes every key in the half-open `ranges`, including the corrupt ones.
    pub(super) fn deletions(&self, ranges: &[(Keyspace, Bytes, Bytes)]) -> Batch {
        let mut batch = Batch::new();
        for (keyspace, from, to) in ranges.iter().filter(|(_, from, to)| from < to) {
            for (key, _) in self.entries(*keyspace).range::<Bytes, _>(from..to) {
                batch.delete(*keyspace, key.clone());
            }
        }
        batch
    }

    pub(super) fn apply(&mut self, event: &Event) {
        match event {
            Event::Damage(keyspace, key) => {
                if self.get(*keyspace, key).is_some() {
                    self.damaged.insert((*keyspace, key.clone()));
                }
            }
            Event::Batch(batch) => batch.changes().iter().for_each(|change| self.change(change)),
        }
    }

    fn change(&mut self, change: &Change) {
        match change {
            Change::Put(keyspace, key, value) => {
                self.clear_corruption(*keyspace, key);
                self.store(*keyspace, key, Some(self.retain(value)));
            }
            Change::Delete(keyspace, key) => {
                self.clear_corruption(*keyspace, key);
                self.store(*keyspace, key, None);
            }
            Change::Add(keyspace, key, delta) => {
                let sum = sum(self.get(*keyspace, key).map(Bytes::as_ref)).wrapping_add(*delta);
                let is_kept = sum != 0 || !self.is_compact;
                self.store(*keyspace, key, is_kept.then(|| Bytes::copy_from_slice(&sum.to_le_bytes())));
            }
        }
    }

    fn retain(&self, bytes: &Bytes) -> Bytes {
        if self.is_compact { Bytes::copy_from_slice(bytes) } else { bytes.clone() }
    }

    fn clear_corruption(&mut self, keyspace: Keyspace, key: &Bytes) {
        if !self.damaged.is_empty() {
            self.damaged.remove(&(keyspace, key.clone()));
        }
    }

    fn store(&mut self, keyspace: Keyspace, key: &Bytes, value: Option<Bytes>) {
        let added = value.as_ref().map_or(0, |value| size(key, value));
        self.spare_for_due_rows += value.as_ref().map_or(0, |value| due_row_credit(keyspace, key, value));
        let replaced = match value {
            Some(value) => {
                let key = self.retain(key);
                self.keyspaces[keyspace as usize].insert(key, value)
            }
            None => self.keyspaces[keyspace as usize].remove(key),
        };
        self.spare_for_due_rows -= replaced.as_ref().map_or(0, |value| due_row_credit(keyspace, key, value));
        self.bytes = (self.bytes + added).saturating_sub(replaced.map_or(0, |value| size(key, &value)));
    }
}

fn due_row_credit(keyspace: Keyspace, key: &Bytes, value: &Bytes) -> i64 {
    let entry = ENTRY_OVERHEAD + key.len() as u64;
    match keyspace {
        Keyspace::Index => (entry + DUE_ROW_BYTES).cast_signed(),
        Keyspace::Merkle if value.is_empty() => -entry.cast_signed(),
        _ => 0,
    }
}

fn size(key: &Bytes, value: &Bytes) -> u64 {
    u64::try_from(key.len() + value.len()).unwrap_or(u64::MAX)
}

/// Returns the bytes a batch adds. As in a write-ahead log, overwritten data is not credited.
pub(super) fn growth(batch: &Batch) -> u64 {
    let bytes = |change: &Change| match change {
        Change::Put(_, key, value) => size(key, value),
        Change::Delete(..) => 0,
        Change::Add(_, key, _) => u64::try_from(key.len() + size_of::<u128>()).unwrap_or(u64::MAX),
    };
    batch.changes().iter().map(bytes).sum()
}
