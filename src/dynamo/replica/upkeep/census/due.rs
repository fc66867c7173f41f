//! The due index: the keys that await expiry, tombstone GC or pruning, by bucket and time.
//!
//! A row only points at an object. Expiry and GC decide from the object itself, so a wrong row removes nothing.

use bytes::Bytes;

use super::super::scan::{Chunk, Span, end_of};
use super::rows::{Table, generation_prefix};
use crate::dynamo::replica::index::{needs_pruning, needs_tombstone_gc};
use crate::dynamo::replica::place::bucket_of;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Keyspace, Storage, StorageError};
use crate::protocol::causality::Object;
use crate::protocol::merkle::{NO_EXPIRY_HOUR, hour_of};
use crate::protocol::types::{Bucket, PartitionId, Wall};

/// The work that an object awaits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::dynamo::replica) enum Task {
    /// Removal of the whole object. The time is its expiry hour.
    Expire,
    /// Tombstone GC. The time starts its grace period.
    Collect,
    /// Pruning of this many unused version-vector entries, or more at 255. The time starts the first one's grace period.
    Prune(u8),
}

impl Task {
    const fn encode(self) -> u8 {
        match self {
            Self::Expire => 0,
            Self::Collect => 1,
            Self::Prune(unused) => unused,
        }
    }

    const fn decode(byte: u8) -> Self {
        match byte {
            0 => Self::Expire,
            1 => Self::Collect,
            unused => Self::Prune(unused),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::dynamo::replica) struct Due {
    pub(in crate::dynamo::replica) task: Task,
    pub(in crate::dynamo::replica) time: u64,
}

impl Due {
    /// Returns an object's entry for each kind of task.
    pub(super) fn of(object: &Object) -> [Option<Self>; 3] {
        if object.is_empty() {
            return [None; 3];
        }
        let hour = hour_of(object.horizon());
        let expiry = (1..NO_EXPIRY_HOUR).contains(&hour).then_some(Self { task: Task::Expire, time: hour.into() });
        let tombstone = needs_tombstone_gc(object).then(|| Self { task: Task::Collect, time: grace_start(object).0 });
        [expiry, tombstone, Self::pruning(object)]
    }

    /// An entry can be pruned once a later one is older than the grace period.
    fn pruning(object: &Object) -> Option<Self> {
        if !needs_pruning(object) {
            return None;
        }

        let oldest = object.unused_entries().map(|entry| entry.stamp).min()?;
        let next = object.context().iter().map(|entry| entry.stamp).filter(|stamp| *stamp > oldest).min()?;
        let unused = u8::try_from(object.unused_entries().count()).unwrap_or(u8::MAX);
        Some(Self { task: Task::Prune(unused), time: next.wall().0 })
    }

    pub(super) fn row(self, stored: &[u8]) -> Bytes {
        let (prefix, key) = stored.split_at(generation_prefix(stored).len());
        Table::Due.row(&[prefix, &[self.task.encode()], &self.time.to_be_bytes(), key].concat())
    }
}

fn grace_start(object: &Object) -> Wall {
    let written = object.context().greatest_stamp().map(|stamp| stamp.wall() + object.extra_gc_grace());
    let values =
        object.siblings().iter().flat_map(|sibling| &sibling.payloads).filter(|payload| !payload.is_tombstone());
    values.filter_map(|payload| payload.expires_at).chain(written).max().unwrap_or_default()
}

/// A row of the due index.
pub(in crate::dynamo::replica) struct DueKey {
    pub(in crate::dynamo::replica) row: Bytes,
    pub(in crate::dynamo::replica) stored: Bytes,
    pub(in crate::dynamo::replica) bucket: Bucket,
    pub(in crate::dynamo::replica) due: Due,
}

impl DueKey {
    fn decode(row: Bytes) -> Option<Self> {
        let rest = row.get(Table::PREFIX_LEN..)?;
        let (prefix, rest) = rest.split_at(generation_prefix(rest).len());
        let (task, rest) = if is_expiry_row(&row) {
            (Task::Collect, rest)
        } else {
            rest.split_first().map(|(task, rest)| (Task::decode(*task), rest))?
        };
        let (time, key) = rest.split_first_chunk()?;
        let stored = Bytes::from([prefix, key].concat());
        let due = Due { task, time: u64::from_be_bytes(*time) };
        Some(Self { bucket: bucket_of(&stored)?, row, stored, due })
    }

    /// Returns the end of the rows of this generation and task.
    fn end_of_task(&self) -> Bytes {
        let task_len = usize::from(!is_expiry_row(&self.row));
        end_of(&self.row[..Table::PREFIX_LEN + generation_prefix(&self.stored).len() + task_len])
    }
}

/// Returns the cursor from which `Upkeep::due_keys` reads every value that has an expiry. Each is due for
/// [`Task::Collect`] at that time.
pub(in crate::dynamo::replica) fn first_expiry_row(partition: PartitionId) -> Bytes {
    Table::Expiring.span(&Span::of(partition)).after
}

pub(in crate::dynamo::replica) fn is_expiry_row(row: &[u8]) -> bool {
    row.get(Table::PREFIX_LEN - 1) == Some(&(Table::Expiring as u8))
}

#[derive(Default)]
pub(in crate::dynamo::replica) struct DueKeys {
    pub(in crate::dynamo::replica) selected: Vec<DueKey>,
    /// For each bucket generation and task, the first row that was not selected.
    pub(in crate::dynamo::replica) skipped: Vec<DueKey>,
}

/// Reads up to `max` rows. After a row that `select` refuses, skips the later times of its bucket and task.
pub(super) fn read(
    storage: &dyn Storage,
    span: &Span,
    max: usize,
    select: impl Fn(&DueKey) -> bool,
) -> Result<Chunk<DueKeys>, StorageError> {
    let malformed = || StorageError::Corrupt { keyspace: Keyspace::Merkle, detail: "a due row is malformed".into() };
    let mut items = DueKeys::default();
    let mut rows = span.scan(storage, Keyspace::Merkle);
    while let Some((mut after, _)) = rows.next().transpose()? {
        let key = DueKey::decode(after.clone()).ok_or_else(malformed)?;
        if select(&key) {
            items.selected.push(key);
        } else {
            after = key.end_of_task();
            rows = span.after(&after).scan(storage, Keyspace::Merkle);
            items.skipped.push(key);
        }
        if items.selected.len() + items.skipped.len() >= max {
            return Ok(Chunk { items, next: Some(after) });
        }
    }
    Ok(Chunk { items, next: None })
}

impl Upkeep<'_> {
    /// Reads a partition's due index after the row `after`, as [`read`] does. Has the index rebuilt if it is damaged.
    pub(in crate::dynamo::replica) async fn due_keys(
        self,
        partition: PartitionId,
        after: &Bytes,
        max: usize,
        select: impl Fn(&DueKey) -> bool + Send + 'static,
    ) -> Result<Chunk<DueKeys>, ReplicaError> {
        let table = if is_expiry_row(after) { Table::Expiring } else { Table::Due };
        let span = table.span(&Span::of(partition)).after(after);
        let read = move |storage: &dyn Storage, span: &Span| read(storage, span, max, &select);
        self.scan_step(span, read, move |shard, chunk| shard.recount_if_corrupt(partition, chunk)).await
    }
}
