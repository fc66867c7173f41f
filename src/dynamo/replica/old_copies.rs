//! Removes the copy that a node still has of a partition that it regains.
//!
//! The node cannot adopt the layout before that, so the time must not depend on the number of keys. A bucket with more than
//! a few is deleted as one range. Background workers then recompute the partition's Merkle leaves and delete the surplus
//! entries of secondary indexes. No read depends on either.

use std::sync::Arc;

use bytes::Bytes;

use super::class::bucket_prefix_of;
use super::delete::DeleteStep;
use super::derived::{Changes, MIN_RANGE_KEYS};
use super::place::bucket_of;
use super::scan::{Limit, Span};
use super::shard::Shard;
use super::{BucketFn, Replica, ReplicaError};
use crate::platform::storage::{Batch, Durability, Keyspace};
use crate::protocol::types::PartitionId;

/// The records from which a bucket is deleted as a range.
const FEW_RECORDS: Limit = Limit { keys: MIN_RANGE_KEYS, bytes: 64 << 10 };

/// Deletes a partition's objects in the buckets that `is_old` selects. The caller must flush afterwards.
pub(crate) async fn remove_old_copies(
    replica: &Replica,
    partition: PartitionId,
    is_old: BucketFn<bool>,
) -> Result<(), ReplicaError> {
    let mut next = Some(Bytes::new());
    while let Some(after) = next
        && let Some(start) = replica.skip_to_bucket(partition, after, &is_old).await?
    {
        let rest = Span::of(partition).after(&start);
        let span = rest.clone();
        let filter = Arc::clone(&is_old);
        next = replica.run(partition, move |shard| delete_large_bucket(shard, &span, &filter)).await??;
        if next.is_none() {
            let step = DeleteStep { limit: FEW_RECORDS, durability: Durability::Os };
            (_, next) = replica.delete_chunk(rest, step, Arc::clone(&is_old), |_| true).await?;
        }
    }
    Ok(())
}

/// Deletes the first bucket of a span as a range, if it is old and has more than a few records. Then returns its end.
fn delete_large_bucket(shard: &Shard, span: &Span, is_old: &BucketFn<bool>) -> Result<Option<Bytes>, ReplicaError> {
    let storage = &*shard.storage;
    let Some((first, _)) = span.scan(storage, Keyspace::Index).next().transpose()? else { return Ok(None) };
    let bucket = Span::of_prefix(span.partition, bucket_prefix_of(&first));
    let is_small = || bucket.read(storage, Keyspace::Objects, FEW_RECORDS).is_ok_and(|chunk| chunk.next.is_none());
    if !bucket_of(&first).is_some_and(|name| is_old(&name)) || is_small() {
        return Ok(None);
    }
    let keys = shard.census.count_keys(&bucket);
    let mut changes = Changes::new(shard, Batch::new());
    changes.delete_objects(&bucket.after, &bucket.end);
    changes.uncount_generations(&bucket);
    changes.doubt_leaves(bucket.partition, &first);
    changes.commit(Durability::Os)?;
    shard.indexes.load().expect_surplus(&first);
    shard.metrics.replica.forgotten.inc_by(keys);
    let quarantined = shard.health.quarantined().into_iter().map(|(_, stored)| stored);
    let deleted: Vec<Bytes> = quarantined.filter(|stored| bucket.contains(stored)).collect();
    if !deleted.is_empty() {
        shard.health.release(&deleted);
    }
    Ok(Some(bucket.end))
}
