//! The state of an index in each partition: the keys that it has counted, their totals, and the progress of expiry.
//!
//! Only the partition's storage thread changes a tally, in the same batch as the entries. A row is [`meta_keys::INDEX_TALLIES`] | index ID |
//! partition. A partition without a valid row has counted nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, BufMut as _, Bytes};

use super::RecordCursor;
use crate::dynamo::replica::upkeep::census::ExpiryPosition;
use crate::dynamo::replica::upkeep::scan::Span;
use crate::platform::storage::{Batch, Keyspace, Storage, meta_keys};
use crate::protocol::causality::Object;
use crate::protocol::index::IndexId;
use crate::protocol::ring::Grid;
use crate::protocol::types::{PartitionId, Wall};

/// The effect of some values on an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Totals {
    /// The size of their entries.
    pub(crate) bytes: u64,
    pub(crate) not_indexed: u64,
    pub(crate) truncated: u64,
}

impl Totals {
    pub(super) const fn replace(&mut self, old: Self, new: Self) {
        self.bytes = self.bytes.saturating_add(new.bytes).saturating_sub(old.bytes);
        self.not_indexed = self.not_indexed.saturating_add(new.not_indexed).saturating_sub(old.not_indexed);
        self.truncated = self.truncated.saturating_add(new.truncated).saturating_sub(old.truncated);
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Tally {
    /// The build of the index in which this tally is valid.
    build: u64,
    /// The last storage key that `totals` covers, or `None` if it covers all.
    pub(super) counted_through: Option<Bytes>,
    pub(super) totals: Totals,
    /// The last object that counts as expired. Writes compare with this and not with a clock, so they know which entries exist.
    pub(super) expired_through: ExpiryPosition,
    /// A lower bound of the expiry times after `expired_through`. It is not stored.
    pub(super) next_expiry: Wall,
}

impl Tally {
    pub(super) fn has_counted(&self, stored: &Bytes) -> bool {
        self.counted_through.as_ref().is_none_or(|last| stored <= last)
    }

    pub(super) fn has_expired(&self, stored: &Bytes, object: &Object) -> bool {
        ExpiryPosition::of(stored, object).is_some_and(|expiry| expiry <= self.expired_through)
    }

    /// Encodes build | totals | expiry time | length, expired key | and, while it is counting, 1 | counted key.
    fn encode(&self) -> Vec<u8> {
        let Totals { bytes, not_indexed, truncated } = self.totals;
        let ExpiryPosition { at, stored } = &self.expired_through;
        let mut row = Vec::with_capacity(64 + stored.len());
        [self.build, bytes, not_indexed, truncated, at.0].into_iter().for_each(|number| row.put_u64(number));
        row.put_u32(stored.len() as u32);
        row.put_slice(stored);
        if let Some(last) = &self.counted_through {
            row.put_u8(1);
            row.put_slice(last);
        }
        row
    }

    fn decode(mut row: Bytes) -> Option<Self> {
        let mut number = || row.try_get_u64().ok();
        let build = number()?;
        let totals = Totals { bytes: number()?, not_indexed: number()?, truncated: number()? };
        let at = Wall(number()?);
        let len = row.try_get_u32().ok().filter(|len| *len as usize <= row.len())?;
        let expired_through = ExpiryPosition { at, stored: row.split_to(len as usize) };
        let counted_through = row.try_get_u8().ok().map(|_| row);
        Some(Self { build, counted_through, totals, expired_through, next_expiry: Wall(0) })
    }
}

/// The tallies of one build of an index.
pub(super) struct Tallies {
    id: IndexId,
    pub(super) build: u64,
    by_partition: BTreeMap<PartitionId, Tally>,
    /// The partitions that are counted and have no truncated value.
    complete: BTreeSet<PartitionId>,
    /// An upper bound of the times in `expired_through`, which also holds for the entries on disk.
    pub(super) expired_until: Wall,
}

impl Tallies {
    pub(super) const fn new(id: IndexId, build: u64) -> Self {
        Self { id, build, by_partition: BTreeMap::new(), complete: BTreeSet::new(), expired_until: Wall(0) }
    }

    pub(super) fn rows(&self) -> Span {
        Span::of_prefix(PartitionId(0), [meta_keys::INDEX_TALLIES, &self.id.0.to_be_bytes()].concat().into())
    }

    /// Loads the stored tallies, and returns whether all of them were readable.
    pub(super) fn load(&mut self, storage: &dyn Storage) -> bool {
        let decode =
            |(row, tally): (Bytes, Bytes)| Some((u32::from_be_bytes(*row.last_chunk()?), Tally::decode(tally)?));

        for entry in self.rows().scan(storage, Keyspace::Meta) {
            let Some((partition, tally)) = entry.ok().and_then(decode) else { return false };
            self.insert(PartitionId(partition), tally);
        }
        true
    }

    pub(super) fn get(&self, partition: PartitionId) -> Tally {
        self.by_partition.get(&partition).cloned().unwrap_or_else(|| Tally {
            build: self.build,
            counted_through: Some(Bytes::new()),
            totals: Totals::default(),
            expired_through: ExpiryPosition::default(),
            next_expiry: Wall(0),
        })
    }

    /// Replaces a tally, and adds its row to `batch` if that has changed.
    pub(super) fn set(&mut self, partition: PartitionId, tally: Tally, batch: &mut Batch) {
        if tally != (Tally { next_expiry: tally.next_expiry, ..self.get(partition) }) {
            let row = [meta_keys::INDEX_TALLIES, &self.id.0.to_be_bytes(), &partition.0.to_be_bytes()].concat();
            batch.put(Keyspace::Meta, row, tally.encode());
        }
        self.insert(partition, tally);
    }

    /// Resets the tallies whose totals are doubted, and adds their rows to `batch`.
    pub(super) fn recount(&mut self, is_doubted: impl Fn(Totals) -> bool, batch: &mut Batch) {
        for (partition, tally) in self.by_partition.clone().into_iter().filter(|(_, tally)| is_doubted(tally.totals)) {
            self.set(
                partition,
                Tally { counted_through: Some(Bytes::new()), totals: Totals::default(), ..tally },
                batch,
            );
        }
    }

    /// Ignores the tally of an earlier build. Another thread can start a new build while a batch is being prepared.
    fn insert(&mut self, partition: PartitionId, tally: Tally) {
        if tally.build == self.build {
            self.expired_until = self.expired_until.max(tally.expired_through.at);
            if tally.counted_through.is_none() && tally.totals.truncated == 0 {
                self.complete.insert(partition);
            } else {
                self.complete.remove(&partition);
            }
            self.by_partition.insert(partition, tally);
        }
    }

    /// Returns those of `partitions` in which a value has array elements without entries, or may have because it is
    /// not counted yet.
    pub(super) fn maybe_truncated(&self, grid: Grid, partitions: &[PartitionId]) -> Vec<PartitionId> {
        if self.complete.len() == grid.q() as usize {
            return Vec::new();
        }
        partitions.iter().copied().filter(|partition| !self.complete.contains(partition)).collect()
    }

    /// Returns the position at which counting continues, unless it has ended.
    pub(super) fn first_uncounted(&self, grid: Grid) -> Option<RecordCursor> {
        let cursor =
            |at: PartitionId| Some(RecordCursor { partition: at.0, after: self.get(at).counted_through?.into() });
        grid.partitions().find_map(cursor)
    }

    /// Lowers `expired_until` to the cursors. Their batches must have been committed.
    pub(super) fn follow_rewind(&mut self) {
        self.expired_until = self.by_partition.values().map(|tally| tally.expired_through.at).max().unwrap_or_default();
    }

    /// Returns the counted partitions that `is_due` selects, in the order of their next expiry.
    pub(super) fn due(&self, is_due: impl Fn(&Tally) -> bool) -> Vec<PartitionId> {
        let mut due = Vec::from_iter(&self.by_partition);
        due.retain(|(_, tally)| tally.counted_through.is_none() && is_due(tally));
        due.sort_by_key(|(_, tally)| tally.next_expiry);
        due.into_iter().map(|(partition, _)| *partition).collect()
    }

    pub(super) fn sum(&self) -> Totals {
        let mut sum = Totals::default();
        self.by_partition.values().for_each(|tally| sum.replace(Totals::default(), tally.totals));
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_format_is_stable() {
        let counted = [&[1, 2, 3, 4, 5].map(u64::to_be_bytes).concat(), &b"\0\0\0\x01e"[..]].concat();
        for (end, counted_through) in [("", None), ("\x01", Some("")), ("\x01k", Some("k"))] {
            let tally = Tally {
                build: 1,
                counted_through: counted_through.map(Bytes::from),
                totals: Totals { bytes: 2, not_indexed: 3, truncated: 4 },
                expired_through: ExpiryPosition { at: Wall(5), stored: "e".into() },
                next_expiry: Wall(0),
            };
            assert_eq!(tally.encode(), [&counted, end.as_bytes()].concat());
            assert_eq!(Tally::decode(tally.encode().into()), Some(tally));
        }
        assert!((0..counted.len()).all(|len| Tally::decode(counted[..len].to_vec().into()).is_none()));
    }
}
