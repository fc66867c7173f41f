//! Deletes the entries of expired values, long before their objects can be removed, so that queries need not pass over them.
//!
//! Each partition's tally has a cursor in the census's order of expiry. It advances only on a confirmed clock. If the members'
//! clocks are later set back, some values behind it are live again. The node then refuses queries until it has rewound the
//! cursor and restored their entries.

use std::sync::Arc;

use bytes::Bytes;

use super::super::shard::Shard;
use super::super::{Place, ReplicaError};
use super::tally::Tally;
use super::upkeep::{PARTITIONS_PER_STEP, STEP, decode_or_quarantine, read_record, weight_of};
use super::{LocalIndex, LocalIndexes};
use crate::dynamo::replica::upkeep::census::ExpiryPosition;
use crate::dynamo::replica::upkeep::derived::Changes;
use crate::platform::storage::Durability;
use crate::protocol::types::{PartitionId, Wall};

/// The least weight of a record. The storage thread looks up each one, so a job handles fewer than a scan.
const MIN_WEIGHT: usize = STEP.bytes / 256;

/// A move of one partition's cursor, in one commit.
struct CursorMove<'a> {
    index: &'a LocalIndex,
    partition: PartitionId,
    tally: Tally,
    changes: Changes<'a>,
    /// The weight of the records that the job may still read.
    budget: &'a mut usize,
}

impl CursorMove<'_> {
    fn toward(mut self, time: Wall) -> Result<(), ReplicaError> {
        let is_counted = self.tally.counted_through.is_none() && self.changes.shard.census.is_counted(self.partition);
        if *self.budget == 0 || !is_counted {
            return Ok(());
        }

        if self.tally.expired_through.at > time { self.rewind(time) } else { self.advance(time) }?;
        self.index.tallies.lock().set(self.partition, self.tally, &mut self.changes.batch);
        self.changes.commit(Durability::Os)
    }

    fn advance(&mut self, time: Wall) -> Result<(), ReplicaError> {
        let storage = &*self.changes.shard.storage;
        self.tally.next_expiry = Wall(u64::MAX);
        for position in self.tally.expired_through.successors(storage, &self.index.keys_in(self.partition)) {
            let position = position?;
            if position.at > time || *self.budget == 0 {
                self.tally.next_expiry = position.at;
                break;
            }
            self.pass(position.stored.clone(), position)?;
        }
        Ok(())
    }

    fn rewind(&mut self, time: Wall) -> Result<(), ReplicaError> {
        let storage = &*self.changes.shard.storage;
        let mut positions = self.tally.expired_through.predecessors(storage, &self.index.keys_in(self.partition));
        let mut previous = || positions.next().transpose().map(Option::unwrap_or_default);
        self.tally.next_expiry = Wall(0);
        // The object at the cursor may have been replaced.
        self.tally.expired_through = previous()?;
        while self.tally.expired_through.at > time && *self.budget > 0 {
            self.pass(self.tally.expired_through.stored.clone(), previous()?)?;
        }
        Ok(())
    }

    /// Moves the cursor over one key, and adds or deletes that key's entries.
    fn pass(&mut self, stored: Bytes, cursor: ExpiryPosition) -> Result<(), ReplicaError> {
        let shard = self.changes.shard;
        let place = Place { partition: self.partition, leaf: 0, stored };
        let record = read_record(&*shard.storage, &place);
        *self.budget = self.budget.saturating_sub(record.iter().flatten().map(weight_of).fold(MIN_WEIGHT, usize::max));
        let object = decode_or_quarantine(shard, &place, record)?;

        let before = self.index.derive(&self.tally, &place.stored, &object);
        self.tally.expired_through = cursor;
        let after = self.index.derive(&self.tally, &place.stored, &object);
        self.tally.totals.replace(before.totals, after.totals);
        self.index.write_difference(&mut self.changes, &before, &after);
        Ok(())
    }
}

impl LocalIndex {
    /// Returns whether a value that is live at `now` may count as expired.
    pub(super) fn has_expired_beyond(&self, now: Wall) -> bool {
        now < self.tallies.lock().expired_until
    }

    fn move_cursors(&self, shard: &Shard, due: Vec<(PartitionId, Wall)>) -> Result<(), ReplicaError> {
        let mut budget = STEP.bytes;
        let mut result = Ok(());
        for (partition, time) in due {
            let changes = shard.changes();
            let step =
                CursorMove { index: self, partition, tally: self.tally(partition), changes, budget: &mut budget };
            // A damaged key holds up only its own partition.
            result = step.toward(time).and(result);
        }
        result
    }
}

impl LocalIndexes<'_> {
    pub(super) fn needs_expiry(self, index: &LocalIndex) -> bool {
        !self.due_partitions(index).is_empty()
    }

    pub(super) async fn expire(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        let moved = self.on_storage_threads(index, self.due_partitions(index), LocalIndex::move_cursors).await;
        // After a failed commit, the cursors in memory differ from those on disk.
        if !self.0.inner.health.is_read_only() {
            index.tallies.lock().follow_rewind();
        }
        moved.map(drop)
    }

    /// Returns the partitions for one step, each with a time that has passed on the clocks of all members.
    fn due_partitions(self, index: &LocalIndex) -> Vec<(PartitionId, Wall)> {
        let clock = self.0.inner.identity.clock().time();
        let Some(now) = clock.known() else { return Vec::new() };
        let time = Wall(now.0.saturating_sub(2 * self.0.max_clock_drift().as_millis() as u64));
        let is_due = |tally: &Tally| tally.expired_through.at > now || clock.is_right() && tally.next_expiry <= time;
        let due = index.tallies.lock().due(is_due);
        let counted = due.into_iter().filter(|partition| self.0.inner.census.is_counted(*partition));
        counted.take(PARTITIONS_PER_STEP).map(|partition| (partition, time)).collect()
    }
}
