//! Decides when a replica may forget an object that has expired by its own copy.
//!
//! The replica keeps the object until it has compared the partition with the bucket's other owners. That merges whatever
//! it has missed, which extends the horizon:
//!
//! - A touch. Without the object, the replica's next write of the key would replace the values that it had coordinated
//!   itself, unseen (I-TOUCH).
//! - In an `lww` bucket, a value that the object has replaced by its timestamp alone. Forgetting the object would bring
//!   that back, so the replica also serves it until then (I-EXPIRE).

use std::collections::BTreeMap;

use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId, Wall};

/// The comparisons that a replica has finished, and the partitions that wait for one. A restart forgets both.
#[derive(Debug, Default)]
pub(crate) struct ExpiryHolds(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    layout: Option<Layout>,
    /// The start of each partition's last complete comparison.
    compared_at: BTreeMap<PartitionId, Wall>,
    /// The same for a bucket whose own replicas were compared, while those of others were down.
    bucket_compared_at: BTreeMap<(PartitionId, Bucket), Wall>,
    /// The partitions with held objects, and the first retained hour of the scan that found them.
    held: BTreeMap<PartitionId, u32>,
}

impl ExpiryHolds {
    pub(crate) fn follow_layout(&self, layout: &Layout) {
        let mut state = self.0.lock();
        if state.layout.replace(layout.clone()).is_some_and(|old| old.version() != layout.version()) {
            state.bucket_compared_at.clear();
        }
    }

    /// Returns the time by which reads decide whether an object of this bucket is past its horizon.
    pub(in crate::dynamo::replica) fn expiry_time(&self, partition: PartitionId, bucket: &[u8], now: Wall) -> Wall {
        let bucket = std::str::from_utf8(bucket).ok().and_then(|name| Bucket::new(name).ok());
        bucket.filter(|bucket| self.applies_to(bucket)).map_or(now, |bucket| self.removal_time(partition, &bucket, now))
    }

    /// Returns the time by which the replica decides whether to remove an object of this bucket.
    pub(super) fn removal_time(&self, partition: PartitionId, bucket: &Bucket, now: Wall) -> Wall {
        let state = self.0.lock();
        if state.layout.is_none() {
            return now;
        }
        let own = state.bucket_compared_at.get(&(partition, bucket.clone()));
        now.min(state.compared_at.get(&partition).max(own).copied().unwrap_or_default())
    }

    /// Returns whether the expired objects of this bucket wait for a comparison even in reads, and under memory pressure.
    pub(super) fn applies_to(&self, bucket: &Bucket) -> bool {
        self.0.lock().layout.as_ref().is_none_or(|layout| layout.settings(bucket).kind() == BucketKind::LastWriteWins)
    }

    pub(super) fn hold(&self, partition: PartitionId, hour: u32) {
        self.0.lock().held.insert(partition, hour);
    }

    /// Returns whether a scan for `hour` would find only held objects.
    pub(super) fn is_held(&self, partition: PartitionId, hour: u32) -> bool {
        self.0.lock().held.get(&partition) == Some(&hour)
    }

    /// Returns the partitions that wait for a comparison.
    pub(crate) fn held_partitions(&self) -> Vec<PartitionId> {
        self.0.lock().held.keys().copied().collect()
    }

    /// Records a comparison with every other owner, which began at `compared_at`.
    pub(crate) fn release(&self, partition: PartitionId, compared_at: Wall) {
        let mut state = self.0.lock();
        state.held.remove(&partition);
        state.compared_at.insert(partition, compared_at);
    }

    /// Like [`Self::release`], for a comparison with the other owners of one bucket.
    pub(crate) fn release_bucket(&self, partition: PartitionId, bucket: Bucket, compared_at: Wall) {
        let mut state = self.0.lock();
        state.held.remove(&partition);
        state.bucket_compared_at.insert((partition, bucket), compared_at);
    }
}
