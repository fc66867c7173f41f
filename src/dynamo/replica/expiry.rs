//! Removal of objects past their maximum expiry time (horizon). Every value ever written to such a key has expired on
//! every node's clock, so no coordination is needed (model: `tests/models/expiry.rs`).
//!
//! An object is kept for a further `max_clock_drift` or the idempotency window, whichever is longer, because it holds
//! the request IDs. In an `lww` bucket it also waits for a comparison (see `expiry_holds`).
//!
//! Removal works in whole hours. Merkle leaves are grouped by expiry hour and anti-entropy ignores past hours, so
//! replicas that remove at different times do not appear to differ. An hour's leaves show whether there is work, and
//! are deleted with its last object. If an index entry and its record disagree about expiry, the object is kept (see
//! `replica::scrub`).

use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use bytes::Bytes;

use super::delete::ScanCursor;
use super::expiry_holds::ExpiryHolds;
use super::index::index_digest;
use super::place::{bucket_name_of, leaf_key, range_of};
use super::shard::Shard;
use super::{Replica, ReplicaError};
use crate::platform::env::bugs;
use crate::platform::storage::{Batch, Durability, Keyspace};
use crate::protocol::causality::{RecordHead, decode_head};
use crate::protocol::merkle::{first_retained_hour, hour_of};
use crate::protocol::types::{PartitionId, Stamp};

/// Maximum index entries scanned per storage job.
const CHUNK: usize = 1024;
/// Record bytes after which a job yields the storage thread.
const MAX_BYTES_PER_JOB: usize = 4 << 20;

impl Replica {
    /// Durably removes one chunk of expired objects after key `after`. Returns the number removed and the key to resume
    /// after. Does nothing while this node's clock is unconfirmed.
    pub async fn expire(&self, partition: PartitionId, after: Bytes) -> Result<(u64, Option<Bytes>), ReplicaError> {
        if !self.inner.identity.is_clock_confirmed() {
            return Ok((0, None));
        }
        let now = self.now();
        let grace = self.inner.expiry_grace;
        let kept = first_retained_hour(now, grace);
        let holds = Arc::clone(&self.inner.expiry_holds);
        if after.is_empty() && holds.is_held(partition, kept) {
            return Ok((0, None));
        }
        let is_held = move |stored: &[u8], hour: u32| {
            let time = holds.expiry_time(partition, bucket_name_of(stored).unwrap_or_default(), now);
            let is_held = hour >= first_retained_hour(time, grace);
            if is_held {
                holds.hold(partition, kept);
            }
            is_held
        };
        self.run(partition, move |shard| shard.expire(partition, kept, &after, is_held)).await?
    }

    pub(crate) fn expiry_holds(&self) -> &ExpiryHolds {
        &self.inner.expiry_holds
    }
}

impl Shard {
    /// Removes one chunk of objects that expired before hour `kept`, unless `is_held` is true for their storage key and
    /// hour. Skips the partition if its Merkle leaves show none.
    fn expire(
        &self,
        partition: PartitionId,
        kept: u32,
        after: &Bytes,
        is_held: impl Fn(&[u8], u32) -> bool,
    ) -> Result<(u64, Option<Bytes>), ReplicaError> {
        if after.is_empty() && self.leaves_before(partition, kept)?.is_empty() {
            return Ok((0, None));
        }
        let (first, end) = range_of(partition);
        let from = if after.is_empty() { Included(&first[..]) } else { Excluded(&after[..]) };
        let end = end.as_ref().map_or(std::ops::Bound::Unbounded, |end| Excluded(&end[..]));
        let (mut keys, mut floor, mut scanned, mut bytes) = (Vec::new(), Stamp::default(), ScanCursor::default(), 0);
        let has_passed = |hour: u32| (1..kept).contains(&hour);
        // Leave keys listed in a GC round to that round.
        let gc_state = self.gc_states.of(partition);
        for entry in self.storage.scan(Keyspace::Index, from, end).take(CHUNK) {
            let (stored, entry) = entry.map_err(ReplicaError::from)?;
            if index_digest(&entry).is_some_and(|(_, hour)| has_passed(hour) && !is_held(&stored, hour))
                && !gc_state.as_ref().is_some_and(|gc_state| gc_state.is_pending_candidate(&stored))
                && let Some((head, size)) = self.head(&stored)
            {
                bytes += size;
                if has_passed(hour_of(head.horizon))
                    && let Some(greatest) = head.context.greatest_stamp()
                {
                    floor = floor.max(greatest);
                    keys.push(stored.clone());
                }
            }
            scanned.record_key(stored);
            if bytes >= MAX_BYTES_PER_JOB {
                break;
            }
        }
        let dropped = self.delete_expired(partition, &keys, floor)?;
        let next = scanned.next(if bytes < MAX_BYTES_PER_JOB { CHUNK } else { 0 });
        if next.is_none() {
            self.clear_leaves(partition, kept)?;
        }
        Ok((dropped, next))
    }

    /// Deletes objects and raises the partition's GC watermark to `floor`, their highest timestamp. New dots stay above
    /// the watermark, and a missing local dot below it does not indicate a rollback (I-MINT).
    fn delete_expired(&self, partition: PartitionId, keys: &[Bytes], floor: Stamp) -> Result<u64, ReplicaError> {
        let mut extra = Batch::new();
        let floor = if self.env.buggify.breaks(bugs::DROP_KEEPS_WATERMARK) { Stamp::default() } else { floor };
        if let Some((key, value)) = self.identity.gc_watermark_entry(partition, floor) {
            extra.put(Keyspace::Meta, key, value);
        }
        let dropped = self.delete_with_batch(partition, keys, extra, &self.metrics.replica.expired)?;
        if dropped > 0 {
            self.identity.raise_gc_watermark(partition, floor);
        }
        Ok(dropped)
    }

    /// Returns a record's metadata and size, or `None` if it is unreadable and must be kept until recovered.
    fn head(&self, stored: &Bytes) -> Option<(RecordHead, usize)> {
        if self.health.is_quarantined(stored) {
            return None;
        }
        let record = self.storage.get(Keyspace::Objects, stored).ok()??;
        Some((decode_head(&record).ok()?, record.len()))
    }

    /// Returns the key and sum of each Merkle leaf for expiry hours before `kept`.
    fn leaves_before(&self, partition: PartitionId, kept: u32) -> Result<Vec<(Bytes, Bytes)>, ReplicaError> {
        let mut leaves = Vec::new();
        for class in self.classes.in_partition(partition) {
            let (from, to) = (leaf_key(partition, class, 1, 0), leaf_key(partition, class, kept, 0));
            for leaf in self.storage.scan(Keyspace::Merkle, Included(&from[..]), Excluded(&to[..])) {
                leaves.push(leaf.map_err(ReplicaError::from)?);
            }
        }
        Ok(leaves)
    }

    /// Deletes the empty Merkle leaves of past hours. A non-zero leaf stays and triggers another pass.
    fn clear_leaves(&self, partition: PartitionId, kept: u32) -> Result<(), ReplicaError> {
        let mut batch = Batch::new();
        for (leaf, sum) in self.leaves_before(partition, kept)? {
            if sum.iter().all(|byte| *byte == 0) {
                batch.delete(Keyspace::Merkle, leaf);
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.storage.commit(batch, Durability::Os).map(|_| ()).map_err(|error| {
            self.enter_read_only(&error);
            ReplicaError::ReadOnly(error.to_string())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::{TestReplica, disk, lose_index_and_leaf, place, start_replica};
    use super::*;
    use crate::protocol::types::Wall;

    fn keys_in_one_partition(count: usize) -> Vec<String> {
        let partition = place("k0").partition;
        (0..).map(|n| format!("k{n}")).filter(|key| place(key).partition == partition).take(count).collect()
    }

    /// Writes a value that expired long ago.
    async fn put_expired(node: &TestReplica, key: &str, value: &str) {
        let mut request = node.request(key, value);
        request.write.payload.expires_at = Some(Wall(36_000_000));
        assert_eq!(node.mint(request).await.unwrap().1, Ok(true));
    }

    fn confirm_clock(node: &TestReplica) {
        node.replica.identity().confirm_clock(Some(Duration::from_millis(250)));
    }

    #[tokio::test]
    async fn unexpired_record_survives_a_stale_index_entry() {
        let node = start_replica(&disk());
        let keys = keys_in_one_partition(2);
        let (stays, removed) = (&keys[0], &keys[1]);
        put_expired(&node, stays, "old").await;
        put_expired(&node, removed, "old").await;
        lose_index_and_leaf(&node, stays, "new").await;
        let written = node.object(stays).await;
        assert!(written.is_some());
        confirm_clock(&node);
        assert_eq!(node.replica.expire(place(stays).partition, Bytes::new()).await, Ok((1, None)));
        assert_eq!(node.replica.storage().get(Keyspace::Objects, &place(removed).stored).unwrap(), None);
        assert_eq!(node.object(stays).await, written, "it was acknowledged, and never expires");
    }

    #[tokio::test]
    async fn large_records_are_read_a_few_megabytes_at_a_time() {
        let node = start_replica(&disk());
        let (keys, value) = (keys_in_one_partition(6), "v".repeat(1 << 20));
        for key in &keys {
            put_expired(&node, key, &value).await;
        }
        confirm_clock(&node);
        let partition = place(&keys[0]).partition;
        let (dropped, next) = node.replica.expire(partition, Bytes::new()).await.unwrap();
        assert_eq!(dropped, 4);
        assert_eq!(node.replica.expire(partition, next.unwrap()).await, Ok((2, None)));
    }
}
