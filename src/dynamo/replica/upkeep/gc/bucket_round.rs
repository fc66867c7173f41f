//! The replica side of a GC round for one bucket (see `repair::gc::bucket_round`).
//!
//! Only an in-memory store takes part, so the bucket's epochs need no record in the store.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::dynamo::replica::upkeep::class::bucket_prefix_of;
use crate::dynamo::replica::{BucketFn, Gc, ReplicaError, bucket_prefix, end_of_bucket};
use crate::platform::storage::Keyspace;
use crate::protocol::gc::{Epoch, GcCandidate, GcMarkError, GcRound};
use crate::protocol::types::sync::RwLock;
use crate::protocol::types::{Bucket, PartitionId};

/// The oldest epochs from which one bucket's hints and objects are accepted in a partition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BucketEpochs {
    pub(super) drained: Epoch,
    pub(super) sealed: Epoch,
}

/// The epochs of the buckets that have had a round of their own, by storage key prefix.
#[derive(Debug, Default)]
pub(super) struct BucketRounds {
    /// Saves each read and write the lock, in a cluster that has never needed such a round.
    any: AtomicBool,
    epochs: RwLock<BTreeMap<Bytes, BucketEpochs>>,
}

impl BucketRounds {
    /// Returns the epochs for a storage key, or for a bucket's prefix.
    pub(super) fn of(&self, stored: &Bytes) -> BucketEpochs {
        if !self.any.load(Ordering::Acquire) {
            return BucketEpochs::default();
        }
        self.epochs.read().get(&bucket_prefix_of(stored)).copied().unwrap_or_default()
    }

    fn raise(&self, prefix: Bytes, to: BucketEpochs) {
        let mut all = self.epochs.write();
        let epochs = all.entry(prefix).or_default();
        *epochs = BucketEpochs { drained: epochs.drained.max(to.drained), sealed: epochs.sealed.max(to.sealed) };
        self.any.store(true, Ordering::Release);
    }
}

impl Gc<'_> {
    /// Like [`Self::sealed`], but includes the rounds of one bucket. `stored` is a storage key, or the bucket's prefix.
    pub(crate) fn sealed_for(self, partition: PartitionId, stored: &Bytes) -> Epoch {
        self.sealed(partition).max(self.states.bucket_rounds.of(stored).sealed)
    }

    pub(crate) fn stores_bucket(self, partition: PartitionId, bucket: &Bucket) -> Result<bool, ReplicaError> {
        let prefix = bucket_prefix(partition, bucket);
        let end = end_of_bucket(&prefix);
        let first = self.replica.inner.storage.scan(Keyspace::Index, Included(&prefix[..]), Excluded(&end[..])).next();
        Ok(first.transpose()?.is_some())
    }

    /// Like [`Self::mark`], but only raises the epoch. The other owners of the partition never see the round.
    pub(crate) async fn mark_bucket(
        self,
        partition: PartitionId,
        round: GcRound,
        live: Option<u64>,
    ) -> Result<Result<(), GcMarkError>, ReplicaError> {
        if !self.replica.can_serve_partition(partition) {
            return Err(ReplicaError::Syncing);
        }
        self.update_gc_state(partition, move |shard, gc_state| {
            let closed = shard.gc_states.closed.load(Ordering::Acquire);
            let live = live.filter(|live| *live >= closed);
            gc_state.raise_epoch(&round, live, |listed| shard.matches_gc_entry(partition, listed, &owns_all()))
        })
        .await
    }

    /// Like [`Self::drain`], but keeps accepting the hints of other buckets.
    pub(crate) async fn drain_bucket(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        epoch: Epoch,
    ) -> Result<bool, ReplicaError> {
        let drained = BucketEpochs { drained: epoch, ..BucketEpochs::default() };
        self.states.bucket_rounds.raise(bucket_prefix(partition, bucket), drained);
        self.replica.run(partition, move |shard| shard.has_no_hints_before(partition, epoch)).await?
    }

    /// Starts rejecting the bucket's objects that were read before `epoch`.
    pub(crate) async fn seal_bucket(
        self,
        partition: PartitionId,
        bucket: &Bucket,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        let prefix = bucket_prefix(partition, bucket);
        let sealed = BucketEpochs { drained: epoch, sealed: epoch };
        self.replica.run(partition, move |shard| shard.gc_states.bucket_rounds.raise(prefix, sealed)).await
    }

    /// Removes those of a sealed round's objects that have not changed since its mark.
    pub(crate) async fn drop_unchanged(self, partition: PartitionId, round: GcRound) -> Result<(), ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                shard.check_writable()?;
                let owns = owns_all();
                let is_unchanged = |listed: &&GcCandidate| shard.matches_gc_entry(partition, listed, &owns);
                let unchanged = round.candidates().iter().filter(is_unchanged);
                let listed = unchanged.map(|listed| (listed.stored.clone(), listed.dots.clone())).collect();
                let gc_state = shard.gc_states.of(partition).unwrap_or_default();
                shard.remove_dots(partition, &listed, (*gc_state).clone()).map(drop)
            })
            .await?
    }
}

fn owns_all() -> BucketFn<bool> {
    std::sync::Arc::new(|_| true)
}
