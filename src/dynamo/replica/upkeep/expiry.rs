//! Removal of objects past their maximum expiry time (horizon). Every value ever written to such a key has expired on
//! every node's clock, so no coordination is needed (model: `tests/models/expiry.rs`).
//!
//! An object is kept for a further `max_clock_drift` or the idempotency window, whichever is longer, because it holds
//! the request IDs. It also waits for a comparison (see `expiry_holds`).
//!
//! Removal works in whole hours. Merkle leaves are grouped by expiry hour and anti-entropy ignores past hours, so
//! replicas that remove at different times do not appear to differ. An hour's leaves show whether there is work, and
//! are deleted after its last object. The due index names the objects (see `census`), and each one's record decides.
//!
//! A store under memory pressure asks the other owners about each key instead; see [`expire_early`].

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::census::{Contribution, DueKey, Task, first_expiry_row};
use super::class::Classes;
use super::delete::Deletion;
use super::expiry_holds::ExpiryHolds;
use super::leaves::decode_sum;
use crate::dynamo::replica::place::leaf_key;
use crate::dynamo::replica::secondary::ENTRIES_PER_JOB;
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{Replica, ReplicaError, Upkeep, short_grace};
use crate::platform::env::Bug;
use crate::platform::storage::{Durability, Entry, Keyspace, Storage};
use crate::protocol::causality::{Horizon, decode_object};
use crate::protocol::merkle::{first_retained_hour, hour_of};
use crate::protocol::types::{PartitionId, Stamp, Wall, whole_millis};

/// Maximum objects per storage job.
const KEYS_PER_JOB: usize = 256;
/// Record bytes after which a job yields the storage thread.
const MAX_BYTES_PER_JOB: usize = 4 << 20;
/// Maximum empty leaves deleted per pass.
const MAX_CLEARED_LEAVES: usize = 2048;

impl<'a> Upkeep<'a> {
    /// Durably removes one chunk of the expired objects that the census has reached. Returns the number removed and the
    /// cursor to pass as `after` next, which is empty at first. Does nothing while this node's clock is unconfirmed.
    pub(crate) async fn expire(
        self,
        partition: PartitionId,
        after: Bytes,
    ) -> Result<(u64, Option<Bytes>), ReplicaError> {
        if !self.replica.inner.identity.is_clock_confirmed() {
            return Ok((0, None));
        }

        let now = self.replica.now();
        let grace = self.replica.inner.expiry_grace;
        let kept = first_retained_hour(now, grace);
        let holds = Arc::clone(&self.replica.inner.expiry_holds);
        if after.is_empty() {
            let classes = Arc::clone(&self.replica.recovery().key_facts(partition).classes);
            let has_none =
                move |storage: &dyn Storage| leaves_before(storage, &classes, partition, kept).next().is_none();
            if holds.is_held(partition, kept) || self.replica.run_read(partition, has_none).await? {
                return Ok((0, None));
            }
        }

        let has_passed = |key: &DueKey, kept: u32| key.due.task == Task::Expire && key.due.time < kept.into();
        let is_due = move |key: &DueKey| {
            let time = holds.removal_time(partition, &key.bucket, now);
            let is_due = has_passed(key, first_retained_hour(time, grace));
            if !is_due && has_passed(key, kept) {
                holds.hold(partition, kept);
            }
            is_due
        };
        let due = self.due_keys(partition, &after, KEYS_PER_JOB, is_due).await?;

        let is_in_hour = |horizon, hour| u64::from(hour_of(horizon)) == hour;
        let (removed, yielded_at) = self
            .replica
            .run(partition, move |shard| shard.expire(partition, due.items.selected, &is_in_hour))
            .await??;
        let next = yielded_at.or(due.next);
        if next.is_none() {
            self.clear_leaves(partition, kept).await?;
        }
        Ok((removed, next))
    }

    /// Deletes the empty Merkle leaves of past hours. Any other leaf stays and triggers another pass.
    async fn clear_leaves(self, partition: PartitionId, kept: u32) -> Result<(), ReplicaError> {
        let classes = Arc::clone(&self.replica.recovery().key_facts(partition).classes);
        let find_empty = move |storage: &dyn Storage| {
            let is_empty = |leaf: &Entry| !leaf.as_ref().is_ok_and(|(_, sum)| decode_sum(sum) != 0);
            let empty = leaves_before(storage, &classes, partition, kept).filter(is_empty);
            empty.take(MAX_CLEARED_LEAVES).collect::<Result<Vec<_>, _>>()
        };
        let empty = self.replica.run_read(partition, find_empty).await??;

        self.replica
            .run(partition, move |shard| {
                let mut changes = shard.changes();
                for (leaf, zero) in empty {
                    if shard.storage.get(Keyspace::Merkle, &leaf)? == Some(zero) {
                        changes.batch.delete(Keyspace::Merkle, leaf);
                    }
                }
                changes.commit(Durability::Os)
            })
            .await?
    }

    pub(crate) fn expiry_holds(self) -> &'a ExpiryHolds {
        &self.replica.inner.expiry_holds
    }
}

/// Removes one chunk of the objects that expired over [`short_grace`] ago. Returns the cursor to pass as `after` next, which
/// is empty at first. The objects of `lww` buckets are left to a GC round.
///
/// `confirm` gets storage keys and a time, and returns those keys that no touch has extended beyond it (I-TOUCH).
pub(crate) async fn expire_early<F: Future<Output = BTreeSet<Bytes>>>(
    replica: &Replica,
    partition: PartitionId,
    after: Bytes,
    confirm: impl FnOnce(Vec<Bytes>, Wall) -> F,
) -> Result<Option<Bytes>, ReplicaError> {
    let time = replica.inner.identity.clock().time();
    // The verdict outlasts a cut, so a side without a majority frees the keys that only it stores.
    if !time.is_right() {
        return Ok(None);
    }

    let grace = short_grace(replica.max_clock_drift());
    let expired_by = Wall(time.earliest().0.saturating_sub(whole_millis(grace)));
    let is_past = move |horizon: Horizon| horizon.is_past(expired_by, Duration::ZERO);
    let holds = Arc::clone(&replica.inner.expiry_holds);
    let is_due = move |key: &DueKey| is_past(Horizon(key.due.time)) && !holds.applies_to(&key.bucket);
    let due =
        replica.upkeep().due_keys(partition, &after.max(first_expiry_row(partition)), KEYS_PER_JOB, is_due).await?;
    let mut selected = due.items.selected;
    let confirmed = confirm(selected.iter().map(|key| key.stored.clone()).collect(), expired_by).await;
    selected.retain(|key| confirmed.contains(&key.stored));
    if selected.is_empty() {
        return Ok(due.next);
    }

    let expire = move |shard: &Shard| shard.expire(partition, selected, &|horizon, _| is_past(horizon));
    let (_, yielded_at) = replica.run(partition, expire).await??;
    Ok(yielded_at.or(due.next))
}

/// Iterates over the Merkle leaves of the expiry hours before `kept`.
fn leaves_before(
    storage: &dyn Storage,
    classes: &Classes,
    partition: PartitionId,
    kept: u32,
) -> impl Iterator<Item = Entry> {
    classes.in_partition(partition).into_iter().flat_map(move |class| {
        let start_of = |hour| leaf_key(partition, class, hour, 0);
        storage.scan(Keyspace::Merkle, Included(&start_of(1)), Excluded(&start_of(kept)))
    })
}

impl Shard {
    /// Removes the objects for whose horizon and row time `is_due` holds. Returns their number, and the last row handled
    /// if the job has yielded early.
    fn expire(
        &self,
        partition: PartitionId,
        due: Vec<DueKey>,
        is_due: &dyn Fn(Horizon, u64) -> bool,
    ) -> Result<(u64, Option<Bytes>), ReplicaError> {
        let gc_state = self.gc_states.of(partition).unwrap_or_default();
        // A value can be written with a past expiry time. Removing it at once would make quick retries of any key fail.
        let is_too_recent = |written: Stamp| {
            self.health.disk_space().is_memory() && written.wall() + short_grace(self.drift) > self.env.clock.wall()
        };

        let mut expired = Vec::new();
        let mut floor = Stamp::default();
        let mut bytes = 0;
        let indexes = self.indexes.load();
        let mut entries = 0;
        let mut yielded_at = None;

        for DueKey { row, stored, due, .. } in due {
            // Leave a key to the GC round that lists it, and an unreadable one to recovery.
            if gc_state.is_pending_candidate(&stored) || self.health.is_quarantined(&stored) {
                continue;
            }
            let Ok(Some(record)) = self.storage.get(Keyspace::Objects, &stored) else { continue };
            bytes += record.len();
            entries += indexes.estimate_entries(&stored, &record);
            if let Ok(object) = decode_object(record.clone())
                && is_due(object.horizon(), due.time)
                && let Some(greatest) = object.context().greatest_stamp()
                && !is_too_recent(greatest)
            {
                floor = floor.max(greatest);
                let entry = self.storage.get(Keyspace::Index, &stored).ok().flatten();
                let counted = Some(Contribution::of(&stored, &object));
                expired.push(
                    Deletion::new(&*self.storage, self.grid(), stored, entry.as_deref(), counted)
                        .with_record(Some(record)),
                );
            }
            if bytes >= MAX_BYTES_PER_JOB || entries >= ENTRIES_PER_JOB {
                yielded_at = Some(row);
                break;
            }
        }
        Ok((self.delete_expired(partition, &expired, floor)?, yielded_at))
    }

    /// Deletes objects and raises the partition's GC watermark to `floor`, their highest timestamp. New dots stay above
    /// the watermark, and a missing local dot below it does not indicate a rollback (I-MINT).
    fn delete_expired(&self, partition: PartitionId, expired: &[Deletion], floor: Stamp) -> Result<u64, ReplicaError> {
        let mut changes = self.changes();
        let floor = if self.env.buggify.injects(Bug::DropKeepsWatermark) { Stamp::default() } else { floor };
        if let Some((key, value)) = self.identity.gc_watermark_entry(partition, floor) {
            changes.batch.put(Keyspace::Meta, key, value);
        }

        self.forget_requests(floor);
        let dropped = self.delete(partition, &expired.chunks(1).collect::<Vec<_>>(), changes)?;
        if dropped > 0 {
            self.metrics.replica.expired.inc_by(dropped);
            self.identity.raise_gc_watermark(partition, floor);
        }
        Ok(dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::replica::tests::{TestReplica, disk, lose_index_and_leaf, place, start_replica};

    fn keys_in_one_partition(count: usize) -> Vec<String> {
        let partition = place("k0").partition;
        (0..).map(|n| format!("k{n}")).filter(|key| place(key).partition == partition).take(count).collect()
    }

    /// Writes a value that expired long ago.
    async fn put_expired(node: &TestReplica, key: &str, value: &str) {
        let mut request = node.request(key, value);
        request.change.payload.expires_at = Some(Wall(36_000_000));
        assert_eq!(node.mint(request).await.unwrap().1, Ok(true));
    }

    fn confirm_clock(node: &TestReplica) {
        node.replica.identity().confirm_clock(Some(Duration::from_millis(250)));
    }

    #[tokio::test]
    async fn unexpired_record_survives_a_stale_index_entry() {
        let node = start_replica(&disk());
        let keys = keys_in_one_partition(2);
        let stays = &keys[0];
        let removed = &keys[1];
        put_expired(&node, stays, "old").await;
        put_expired(&node, removed, "old").await;
        lose_index_and_leaf(&node, stays, "new").await;
        let written = node.object(stays).await;
        assert!(written.is_some());
        confirm_clock(&node);
        assert_eq!(node.replica.upkeep().expire(place(stays).partition, Bytes::new()).await, Ok((1, None)));
        assert_eq!(node.replica.storage().get(Keyspace::Objects, &place(removed).stored).unwrap(), None);
        assert_eq!(node.object(stays).await, written, "it was acknowledged, and never expires");
    }

    #[tokio::test]
    async fn large_records_are_read_a_few_megabytes_at_a_time() {
        let node = start_replica(&disk());
        let keys = keys_in_one_partition(6);
        let value = "v".repeat(1 << 20);
        for key in &keys {
            put_expired(&node, key, &value).await;
        }
        confirm_clock(&node);
        let partition = place(&keys[0]).partition;
        let (dropped, next) = node.replica.upkeep().expire(partition, Bytes::new()).await.unwrap();
        assert_eq!(dropped, 4);
        assert_eq!(node.replica.upkeep().expire(partition, next.unwrap()).await, Ok((2, None)));
    }
}
