//! Deletes the entries of expired values, long before their objects can be removed, so that queries need not pass over them.
//!
//! Each partition's tally has a cursor in the census's order of expiry. It advances only on a confirmed clock. If the members'
//! clocks are later set back, the values behind it are live again, so the node refuses queries and builds the index again.

use std::sync::Arc;

use super::super::derived::Changes;
use super::super::shard::Shard;
use super::super::{Place, ReplicaError};
use super::upkeep::{PARTITIONS_PER_STEP, STEP, decode_or_quarantine, read_record, weight_of};
use super::{LocalIndex, LocalIndexes};
use crate::platform::storage::{Batch, Durability};
use crate::protocol::types::{PartitionId, Wall};

/// The least weight of a record. The storage thread looks up each one, so a job handles fewer than a scan.
const MIN_WEIGHT: usize = STEP.bytes / 256;

impl LocalIndex {
    /// Returns whether a value that is live at `now` may count as expired.
    pub(super) fn has_expired_beyond(&self, now: Wall) -> bool {
        now < self.tallies.lock().expired_until
    }

    /// Advances a partition's cursor toward `time`, until the records have used up `budget`.
    fn expire(
        &self,
        shard: &Shard,
        partition: PartitionId,
        time: Wall,
        budget: &mut usize,
    ) -> Result<(), ReplicaError> {
        let storage = &*shard.storage;
        let mut tally = self.tally(partition);
        if *budget == 0 || tally.counted_through.is_some() || !shard.census.is_counted(partition) {
            return Ok(());
        }
        let mut changes = Changes::new(shard, Batch::new());
        tally.next_expiry = Wall(u64::MAX);
        for position in tally.expired_through.successors(storage, &self.keys_in(partition)) {
            let position = position?;
            if position.at > time || *budget == 0 {
                tally.next_expiry = position.at;
                break;
            }
            let place = Place { partition, leaf: 0, stored: position.stored.clone() };
            let record = read_record(storage, &place);
            *budget = budget.saturating_sub(record.iter().flatten().map(weight_of).fold(MIN_WEIGHT, usize::max));
            let object = decode_or_quarantine(shard, &place, record)?;
            let live = self.derive(&tally, &place.stored, &object);
            tally.expired_through = position;
            let expired = self.derive(&tally, &place.stored, &object);
            tally.totals.replace(live.totals, expired.totals);
            self.write_difference(&mut changes, &live, &expired);
        }
        self.tallies.lock().set(partition, tally, &mut changes.batch);
        changes.commit(Durability::Os)
    }
}

impl LocalIndexes<'_> {
    pub(super) fn needs_expiry(self, index: &LocalIndex) -> bool {
        self.is_clock_set_back(index) || !self.due_partitions(index).is_empty()
    }

    pub(super) async fn expire(self, index: &Arc<LocalIndex>) -> Result<(), ReplicaError> {
        if self.is_clock_set_back(index) {
            return self.change_state(index, LocalIndex::rebuild).await;
        }
        let job = |index: &LocalIndex, shard: &Shard, due: Vec<_>| {
            let mut budget = STEP.bytes;
            let mut result = Ok(());
            for (partition, time) in due {
                // A damaged key holds up only its own partition.
                result = index.expire(shard, partition, time, &mut budget).and(result);
            }
            result
        };
        self.on_storage_threads(index, self.due_partitions(index), job).await.map(drop)
    }

    fn is_clock_set_back(self, index: &LocalIndex) -> bool {
        self.0.inner.identity.clock().time().known().is_some_and(|now| index.has_expired_beyond(now))
    }

    /// Returns the partitions for one step, each with a time that has passed on the clocks of all members.
    fn due_partitions(self, index: &LocalIndex) -> Vec<(PartitionId, Wall)> {
        let now = self.0.inner.identity.clock().time();
        if !now.is_right() {
            return Vec::new();
        }
        let time = Wall(now.earliest().0.saturating_sub(2 * self.0.max_clock_drift().as_millis() as u64));
        let due = index.tallies.lock().due(time);
        let counted = due.into_iter().filter(|partition| self.0.inner.census.is_counted(*partition));
        counted.take(PARTITIONS_PER_STEP).map(|partition| (partition, time)).collect()
    }
}
