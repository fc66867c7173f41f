//! Builds a batch that keeps the Merkle leaves, the census and running scans in step with changes to objects.

use bytes::Bytes;

use super::census::{Contribution, SizeChange};
use super::class::bucket_prefix_of;
use super::leaves::Element;
use super::scan::{Limit, Span};
use crate::dynamo::replica::ReplicaError;
use crate::dynamo::replica::place::leaf_key;
use crate::dynamo::replica::shard::Shard;
use crate::platform::storage::{Batch, Durability, Keyspace};
use crate::protocol::types::PartitionId;

/// Number of consecutive keys from which they are deleted as a range. Many short ranges would slow reads down.
pub(super) const MIN_RANGE_KEYS: usize = 64;

/// The changes of one commit on a storage thread. Each leaf and each bucket's size changes once, however many of its
/// objects do.
pub(in crate::dynamo::replica) struct Changes<'a> {
    pub(in crate::dynamo::replica) shard: &'a Shard,
    pub(in crate::dynamo::replica) batch: Batch,
    /// Half-open ranges to delete before the batch. Only [`Self::commit`] applies them.
    pub(in crate::dynamo::replica) ranges: Vec<(Keyspace, Bytes, Bytes)>,
    /// Additions by partition, placement class, expiry hour and leaf.
    leaves: Vec<((PartitionId, u16, u32, u8), u128)>,
    /// The bucket prefix of the last object, and its placement class.
    class: Option<(Bytes, u16)>,
    pub(in crate::dynamo::replica) size: Option<SizeChange>,
}

impl Shard {
    pub(in crate::dynamo::replica) const fn changes(&self) -> Changes<'_> {
        Changes::new(self, Batch::new())
    }
}

impl<'a> Changes<'a> {
    pub(in crate::dynamo::replica) const fn new(shard: &'a Shard, batch: Batch) -> Self {
        Self { shard, batch, ranges: Vec::new(), leaves: Vec::new(), class: None, size: None }
    }

    /// Adds an object's element to its Merkle leaf. A negated element removes the object.
    pub(in crate::dynamo::replica) fn add_to_leaf(&mut self, partition: PartitionId, stored: &Bytes, element: Element) {
        self.class.take_if(|(prefix, _)| !stored.starts_with(prefix));
        let (_, class) = self.class.get_or_insert_with(|| {
            let prefix = bucket_prefix_of(stored);
            let class = self.shard.classes.of(&prefix);
            (prefix, class)
        });
        self.leaves.push(((partition, *class, element.hour, element.leaf), element.value));
        self.shard.leaf_scans.for_each(|scan| scan.follow_write(stored, element));
    }

    /// Records that an object changes, with its old and new contributions to the census.
    pub(in crate::dynamo::replica) fn replace(
        &mut self,
        partition: PartitionId,
        stored: &Bytes,
        old: Contribution,
        new: Contribution,
    ) {
        self.shard.chunk_reads.invalidate_key(stored);
        self.count(partition, stored, old, new);
    }

    /// Deletes the records and index entries of a half-open range. The caller must adjust the derived rows.
    pub(super) fn delete_objects(&mut self, from: &Bytes, to: &Bytes) {
        self.ranges.extend([Keyspace::Index, Keyspace::Objects].map(|keyspace| (keyspace, from.clone(), to.clone())));
    }

    /// Deletes all of a span's rows in the Merkle keyspace, readable or not.
    pub(super) fn delete_rows(&mut self, span: Span) {
        self.shard.chunk_reads.invalidate_partition(span.partition);
        match span.read(&*self.shard.storage, Keyspace::Merkle, Limit::keys(MIN_RANGE_KEYS)) {
            Ok(few) if few.next.is_none() => {
                few.items.into_iter().for_each(|(row, _)| self.batch.delete(Keyspace::Merkle, row));
            }
            _ => self.ranges.push((Keyspace::Merkle, span.after, span.end)),
        }
    }

    pub(in crate::dynamo::replica) fn into_batch(mut self) -> Batch {
        self.write_size();
        self.leaves.sort_unstable_by_key(|(leaf, _)| *leaf);
        for same in self.leaves.chunk_by(|(one, _), (other, _)| one == other) {
            let (partition, class, hour, leaf) = same[0].0;
            let sum = same.iter().fold(0, |sum, (_, value)| value.wrapping_add(sum));
            self.batch.add(Keyspace::Merkle, leaf_key(partition, class, hour, leaf), sum);
        }
        self.batch
    }

    /// Commits the changes, if there are any.
    pub(in crate::dynamo::replica) fn commit(mut self, durability: Durability) -> Result<(), ReplicaError> {
        let shard = self.shard;
        let ranges = std::mem::take(&mut self.ranges);
        let batch = self.into_batch();
        let result = match (ranges.is_empty(), batch.is_empty()) {
            (true, true) => return Ok(()),
            (true, false) => shard.storage.commit(batch, durability),
            (false, _) => shard.storage.commit_with_range_deletes(&ranges, batch, durability),
        };
        result.map(drop).map_err(|error| shard.commit_failed(&error))
    }
}
