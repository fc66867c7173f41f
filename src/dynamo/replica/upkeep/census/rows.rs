//! The stored form of the census.
//!
//! Its rows follow the leaves in [`Keyspace::Merkle`], where earlier releases never read. A key is `0xff`, the letter of
//! its [`Table`], and the rest. Numbers in keys are big endian.

use bytes::Bytes;

use super::super::scan::{Span, end_of};
use crate::dynamo::replica::place::{generation_and_key_of, range_of};
use crate::platform::storage::{Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::types::PartitionId;

/// The start of every row. No partition has such a high number.
pub(in crate::dynamo::replica) const ROWS: &[u8] = &[0xff];

/// A row that shows that the others exist. A salvage keeps the node's metadata, but not these rows.
pub(super) const PRESENT: &[u8] = b"\xffv1";

#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Table {
    /// Partition → the last storage key counted. Absent once all are.
    Cursors = b'c',
    /// Generation prefix | task (u8) | time (u64) | key → nothing.
    Due = b'd',
    /// Generation prefix | time (u64) | key → the part of [`Table::Sizes`] that expires then.
    Expiring = b'e',
    /// Partition → nothing. Present while its Merkle leaves have to be recomputed.
    DoubtedLeaves = b'l',
    /// Generation prefix → a sum, with the keys in its high half and their bytes in the low one.
    Sizes = b's',
}

impl Table {
    /// The bytes of a row before the partition.
    pub(super) const PREFIX_LEN: usize = 2;
    /// The tables whose rows start with a generation prefix.
    pub(super) const BY_GENERATION: [Self; 3] = [Self::Sizes, Self::Due, Self::Expiring];

    pub(super) fn row(self, rest: &[u8]) -> Bytes {
        [ROWS, &[self as u8], rest].concat().into()
    }

    pub(super) fn row_of(self, partition: PartitionId) -> Bytes {
        self.row(&range_of(partition).0)
    }

    /// Returns the span of the rows about a span of whole bucket generations.
    pub(super) fn span(self, keys: &Span) -> Span {
        Span { partition: keys.partition, after: self.row(&keys.after), end: self.row(&keys.end) }
    }

    /// Returns the span of the whole table.
    pub(super) fn all(self) -> Span {
        Span::of_prefix(PartitionId(0), self.row(&[]))
    }
}

/// Returns the partition of a row.
pub(super) fn partition_of(row: &[u8]) -> Option<PartitionId> {
    Some(PartitionId(u32::from_be_bytes(*row.get(Table::PREFIX_LEN..)?.first_chunk()?)))
}

/// Returns the partition, bucket and generation at the start of a storage key.
pub(in crate::dynamo::replica) fn generation_prefix(stored: &[u8]) -> &[u8] {
    &stored[..stored.len() - generation_and_key_of(stored).map_or(0, |(_, key)| key.len())]
}

/// Returns the range of all rows.
pub(super) fn whole_range() -> (Keyspace, Bytes, Bytes) {
    (Keyspace::Merkle, Bytes::from_static(ROWS), end_of(PRESENT))
}

/// Returns whether the rows are current for the process with this boot ID.
pub(super) fn are_current(storage: &dyn Storage, boot: &[u8]) -> Result<bool, StorageError> {
    let is_kept = storage.get(Keyspace::Meta, meta_keys::CENSUS_RUN)?.is_some_and(|last| last == boot);
    Ok(is_kept && storage.get(Keyspace::Merkle, PRESENT)?.is_some())
}
