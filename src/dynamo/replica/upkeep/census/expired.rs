//! Deducts expired values from the bucket sizes, long before their objects can be removed.
//!
//! Each value that expires has a row with its time and size. A cursor in memory follows the clock through the rows of each
//! bucket generation and sums them. A write behind the cursor corrects that sum.

use std::collections::BTreeMap;
use std::ops::Bound::Included;

use bytes::Bytes;

use super::super::derived::Changes;
use super::super::leaves::decode_sum;
use super::super::scan::{Chunk, Span};
use super::rows::{Table, generation_prefix};
use super::sizes::{MAX_BUCKETS, Size};
use crate::dynamo::replica::place::bucket_of;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Entry, Keyspace, Storage, StorageError};
use crate::protocol::causality::Object;
use crate::protocol::types::{Bucket, PartitionId, Wall};

const ROWS_PER_STEP: usize = 2048;
const NEVER: Wall = Wall(u64::MAX);

/// The size of an object, and the time from which all its values have expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Expiring {
    /// Rounded up to a second, so that most writes to a hot key keep its row.
    at: Wall,
    pub(super) size: Size,
}

impl Expiring {
    pub(super) fn of(object: &Object, size: Size) -> Option<Self> {
        let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
        let mut values = payloads.filter(|payload| payload.value.is_some());
        let last = values.try_fold(0, |last, payload| Some(payload.expires_at?.0.max(last)))?;
        (size.keys > 0).then_some(Self { at: Wall(last.checked_next_multiple_of(1000)?), size })
    }

    pub(super) fn row(self, stored: &[u8]) -> Bytes {
        let (prefix, key) = stored.split_at(generation_prefix(stored).len());
        Table::Expiring.row(&[prefix, &self.at.0.to_be_bytes(), key].concat())
    }
}

/// An object's position in the order of expiry. The default precedes all objects.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(in crate::dynamo::replica) struct ExpiryPosition {
    /// The time from which all its values have expired.
    pub(in crate::dynamo::replica) at: Wall,
    pub(in crate::dynamo::replica) stored: Bytes,
}

impl ExpiryPosition {
    /// Returns `None` unless the object has values, and all of them expire.
    pub(in crate::dynamo::replica) fn of(stored: &Bytes, object: &Object) -> Option<Self> {
        Expiring::of(object, Size::of(stored, object)).map(|Expiring { at, .. }| Self { at, stored: stored.clone() })
    }

    /// Iterates over the later objects of a bucket generation. The census must have counted the partition.
    pub(in crate::dynamo::replica) fn successors<'a>(
        &self,
        storage: &'a dyn Storage,
        generation: &Span,
    ) -> impl Iterator<Item = Result<Self, StorageError>> + use<'a> {
        let rows = Table::Expiring.span(generation).after(&self.row());
        rows.scan(storage, Keyspace::Merkle).map(Self::of_row)
    }

    /// Like [`Self::successors`], but goes back from this position, which it includes.
    pub(in crate::dynamo::replica) fn predecessors<'a>(
        &self,
        storage: &'a dyn Storage,
        generation: &Span,
    ) -> impl Iterator<Item = Result<Self, StorageError>> + use<'a> {
        let first = Table::Expiring.row(&generation.after);
        storage.scan_reverse(Keyspace::Merkle, Included(&first), Included(&self.row())).map(Self::of_row)
    }

    fn row(&self) -> Bytes {
        if self.stored.is_empty() {
            Bytes::new()
        } else {
            Expiring { at: self.at, size: Size::default() }.row(&self.stored)
        }
    }

    fn of_row(entry: Entry) -> Result<Self, StorageError> {
        let (row, _) = entry?;
        let at = time_of(&row).ok_or_else(malformed)?;
        let rest = &row[Table::PREFIX_LEN..];
        let (prefix, time_and_key) = rest.split_at(generation_prefix(rest).len());
        Ok(Self { at, stored: [prefix, &time_and_key[size_of::<u64>()..]].concat().into() })
    }
}

fn malformed() -> StorageError {
    StorageError::Corrupt { keyspace: Keyspace::Merkle, detail: "an expiry row is malformed".into() }
}

fn time_of(row: &[u8]) -> Option<Wall> {
    let rest = row.get(Table::PREFIX_LEN..)?;
    Some(Wall(u64::from_be_bytes(*rest[generation_prefix(rest).len()..].first_chunk()?)))
}

#[derive(Debug, Default)]
struct Cursor {
    /// The last row that `sum` covers.
    through: Bytes,
    sum: u128,
    /// A lower bound of the times of the later rows.
    next: Wall,
}

/// The cursors of one partition, by generation prefix.
#[derive(Debug, Default)]
pub(super) struct Expired(BTreeMap<Bytes, Cursor>);

impl Expired {
    /// Creates the state of generations whose rows have not been read.
    pub(super) fn unread(prefixes: impl Iterator<Item = Bytes>) -> Self {
        Self(prefixes.map(|prefix| (prefix, Cursor::default())).collect())
    }

    pub(super) fn sum(&self, prefix: &[u8]) -> u128 {
        self.0.get(prefix).map_or(0, |cursor| cursor.sum)
    }

    pub(super) fn remove(&mut self, generations: &Span) {
        self.0.retain(|prefix, _| !generations.contains(prefix));
    }

    fn adjust(&mut self, prefix: &[u8], row: &Bytes, at: Wall, change: u128) {
        let has_room = self.0.len() < MAX_BUCKETS;
        match self.0.get_mut(prefix) {
            Some(cursor) if *row <= cursor.through => cursor.sum = cursor.sum.wrapping_add(change),
            Some(cursor) => cursor.next = cursor.next.min(at),
            None if has_room => {
                self.0.insert(Bytes::copy_from_slice(prefix), Cursor { next: at, ..Cursor::default() });
            }
            None => {}
        }
    }

    /// Returns the prefix and position of each cursor that is behind `now`, and drops those without rows.
    fn due(&mut self, now: Wall) -> Vec<(Bytes, Bytes)> {
        let mut due = Vec::new();
        self.0.retain(|prefix, cursor| {
            // The clock was set back.
            if time_of(&cursor.through).is_some_and(|at| at > now) {
                *cursor = Cursor::default();
            }
            due.extend((cursor.next <= now).then(|| (prefix.clone(), cursor.through.clone())));
            cursor.sum != 0 || cursor.next != NEVER
        });
        due
    }
}

impl Changes<'_> {
    pub(super) fn replace_expiring(
        &mut self,
        expired: &mut Expired,
        stored: &[u8],
        old: Option<Expiring>,
        new: Option<Expiring>,
    ) {
        let shard = self.shard;
        let mut row_of = |expiring: Expiring, change| {
            let row = expiring.row(stored);
            shard.chunk_reads.invalidate_key(&row);
            expired.adjust(generation_prefix(stored), &row, expiring.at, change);
            row
        };
        if let Some(old) = old {
            self.batch.delete(Keyspace::Merkle, row_of(old, old.size.to_sum().wrapping_neg()));
        }
        if let Some(new) = new {
            let sum = new.size.to_sum();
            self.batch.put(Keyspace::Merkle, row_of(new, sum), sum.to_le_bytes().to_vec());
        }
    }
}

/// Sums the first rows whose time has come.
fn read(storage: &dyn Storage, span: &Span, now: Wall) -> Result<Chunk<Cursor>, StorageError> {
    let mut items = Cursor { through: span.after.clone(), sum: 0, next: NEVER };
    for (count, entry) in span.scan(storage, Keyspace::Merkle).enumerate() {
        let (row, size) = entry?;
        let at = time_of(&row).ok_or_else(malformed)?;
        if at > now || count == ROWS_PER_STEP {
            return Ok(Chunk { items: Cursor { next: at, ..items }, next: Some(row) });
        }
        items.through = row;
        items.sum = items.sum.wrapping_add(decode_sum(&size));
    }
    Ok(Chunk { items, next: None })
}

impl Upkeep<'_> {
    /// Deducts the values that have expired by now from the sizes of the buckets that `includes` selects.
    pub(crate) async fn deduct_expired(
        self,
        partition: PartitionId,
        includes: impl Fn(&Bucket) -> bool,
    ) -> Result<(), ReplicaError> {
        let now = self.replica.now();
        let due = self.replica.inner.census.tally(partition).map(|mut tally| tally.expired.due(now));
        for (prefix, through) in due.unwrap_or_default() {
            let mut next = bucket_of(&prefix).filter(&includes).map(|_| through);
            while let Some(after) = next {
                next = self.deduct_chunk(partition, prefix.clone(), after, now).await?;
            }
        }
        Ok(())
    }

    /// Advances a cursor, unless another caller has. Returns its position if it is still behind `now`.
    async fn deduct_chunk(
        self,
        partition: PartitionId,
        prefix: Bytes,
        after: Bytes,
        now: Wall,
    ) -> Result<Option<Bytes>, ReplicaError> {
        let span = Span::of_prefix(partition, Table::Expiring.row(&prefix)).after(&after);
        let read = move |storage: &dyn Storage, span: &Span| read(storage, span, now);
        let step = self.scan_step(span, read, move |shard, chunk| {
            let read = shard.recount_if_corrupt(partition, chunk)?.items;
            let mut tally = shard.census.tally(partition);
            let cursor = tally.as_mut().and_then(|tally| tally.expired.0.get_mut(&prefix));
            let Some(cursor) = cursor.filter(|cursor| cursor.through == after) else { return Ok(None) };
            *cursor = Cursor { sum: cursor.sum.wrapping_add(read.sum), ..read };
            Ok((cursor.next <= now).then(|| cursor.through.clone()))
        });
        step.await
    }
}
