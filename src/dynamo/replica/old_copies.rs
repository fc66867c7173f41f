//! Removes the copy that a node still has of a partition that it regains.
//!
//! The node cannot adopt the layout before that, so the time must not depend on the number of keys. A bucket's first keys are
//! deleted as usual, and the rest as one range without being read. Background workers then recompute the partition's Merkle
//! leaves and delete the surplus entries of secondary indexes. No read depends on either.

use std::sync::Arc;

use bytes::Bytes;

use super::class::bucket_prefix_of;
use super::derived::{Changes, MIN_RANGE_KEYS};
use super::place::bucket_of;
use super::scan::{Limit, Span, end_of_bucket};
use super::shard::Shard;
use super::{BucketFn, Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, Keyspace};
use crate::protocol::types::PartitionId;

/// The objects that are read before a range is deleted.
const FIRST_KEYS: Limit = Limit { keys: MIN_RANGE_KEYS, bytes: 64 << 10 };

/// Durably deletes a partition's objects in the buckets that `is_old` selects.
pub(crate) async fn remove_old_copies(
    replica: &Replica,
    partition: PartitionId,
    is_old: BucketFn<bool>,
) -> Result<(), ReplicaError> {
    let mut after = Bytes::new();
    while let Some(start) = replica.skip_to_bucket(partition, after, &is_old).await? {
        let rest = Span::of(partition).after(&start);
        let (_, Some(last)) = replica.delete_chunk(rest, FIRST_KEYS, Arc::clone(&is_old), |_| true).await? else {
            break;
        };
        after = end_of_bucket(&last);
        if bucket_of(&last).is_some_and(|bucket| is_old(&bucket)) {
            let bucket = Span::of_prefix(partition, bucket_prefix_of(&last));
            replica.run(partition, move |shard| delete_bucket(shard, &bucket)).await??;
        }
    }
    Ok(())
}

fn delete_bucket(shard: &Shard, bucket: &Span) -> Result<(), ReplicaError> {
    let Some((first, _)) = bucket.scan(&*shard.storage, Keyspace::Index).next().transpose()? else { return Ok(()) };
    let keys = shard.census.count_keys(bucket);
    let mut changes = Changes::new(shard, Batch::new());
    changes.delete_objects(&bucket.after, &bucket.end);
    changes.uncount_generations(bucket);
    changes.doubt_leaves(bucket.partition, &first);
    changes.commit(Durability::Flush)?;
    shard.indexes.load().expect_surplus(&first);
    shard.metrics.replica.forgotten.inc_by(keys);
    let quarantined = shard.health.quarantined().into_iter().map(|(_, stored)| stored);
    let deleted: Vec<Bytes> = quarantined.filter(|stored| bucket.contains(stored)).collect();
    if !deleted.is_empty() {
        shard.health.release(&deleted);
    }
    Ok(())
}
