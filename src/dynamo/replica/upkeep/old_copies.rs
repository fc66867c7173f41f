//! Removes the copies that a node still has of partitions that it regains.
//!
//! The node cannot adopt the layout before that, so the time must not depend on the number of keys. It deletes whole buckets
//! as ranges. Background workers then recompute the Merkle leaves and delete the surplus entries of secondary indexes. No
//! read depends on either.

use bytes::Bytes;

use super::class::bucket_prefix_of;
use super::scan::Span;
use crate::dynamo::replica::place::bucket_of;
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{BucketFn, Replica, ReplicaError};
use crate::platform::env::join::join_all;
use crate::platform::storage::{Durability, Keyspace, StorageError};
use crate::protocol::types::PartitionId;

/// Seeks after which a job commits. Commits must be few, because RocksDB sorts all its recent range deletions after each.
const SEEKS_PER_JOB: usize = 128;
/// Keys after which a job ends on a store in memory, which deletes a range key by key.
const KEYS_PER_JOB_IN_MEMORY: u64 = 4096;

/// The part of a partition that is still to be searched, and the filter that selects its old buckets.
type Search = (Span, BucketFn<bool>);

/// The keys of one bucket in one partition.
struct OldBucket {
    keys: Span,
    first: Bytes,
    /// Whether no other key lies between the previous old bucket and this one.
    follows_previous: bool,
}

/// Deletes each partition's objects in the buckets that its filter selects. The caller must flush afterwards.
pub(crate) async fn remove_old_copies(
    replica: &Replica,
    partitions: Vec<(PartitionId, BucketFn<bool>)>,
) -> Result<(), ReplicaError> {
    let mut by_thread = vec![Vec::new(); replica.storage_threads()];
    for (partition, is_old) in partitions {
        by_thread[partition.0 as usize % replica.storage_threads()].push((Span::of(partition), is_old));
    }
    join_all(by_thread.into_iter().map(|searches| remove_on_thread(replica, searches))).await.into_iter().collect()
}

async fn remove_on_thread(replica: &Replica, mut searches: Vec<Search>) -> Result<(), ReplicaError> {
    while let Some(partition) = searches.last().map(|(rest, _)| rest.partition) {
        let job = move |shard: &Shard| delete_buckets(shard, &find_buckets(shard, &mut searches)?).map(|()| searches);
        searches = replica.run(partition, job).await??;
    }
    Ok(())
}

/// Returns the old buckets for one job, and advances the searches past them.
fn find_buckets(shard: &Shard, searches: &mut Vec<Search>) -> Result<Vec<OldBucket>, StorageError> {
    let mut found: Vec<OldBucket> = Vec::new();
    let mut key_count = 0;
    for _ in 0..SEEKS_PER_JOB {
        let Some((rest, is_old)) = searches.last_mut() else { break };
        let Some((first, _)) = rest.scan(&*shard.storage, Keyspace::Index).next().transpose()? else {
            searches.pop();
            continue;
        };

        let keys = Span::of_prefix(rest.partition, bucket_prefix_of(&first));
        let follows_previous = found.last().is_some_and(|previous| previous.keys.end == rest.after);
        rest.after = keys.end.clone();
        if bucket_of(&first).is_some_and(|name| is_old(&name)) {
            key_count += shard.census.count_keys(&keys);
            found.push(OldBucket { keys, first, follows_previous });
        }
        if key_count >= KEYS_PER_JOB_IN_MEMORY && shard.storage.maintenance().is_none() {
            break;
        }
    }
    Ok(found)
}

fn delete_buckets(shard: &Shard, buckets: &[OldBucket]) -> Result<(), ReplicaError> {
    let indexes = shard.indexes.load();
    let mut changes = shard.changes();
    for run in buckets.chunk_by(|_, next| next.follows_previous) {
        changes.delete_objects(&run[0].keys.after, &run[run.len() - 1].keys.end);
    }
    for OldBucket { keys, first, .. } in buckets {
        shard.metrics.replica.forgotten.inc_by(shard.census.count_keys(keys));
        changes.uncount_generations(keys);
        changes.doubt_leaves(keys.partition, first);
        indexes.uncount_bucket(keys.partition, first, &mut changes.batch);
    }

    changes.commit(Durability::Os)?;
    buckets.iter().for_each(|bucket| indexes.expect_surplus(&bucket.first));

    let quarantined = shard.health.quarantined().into_iter().map(|(_, stored)| stored);
    let deleted: Vec<Bytes> =
        quarantined.filter(|stored| buckets.iter().any(|bucket| bucket.keys.contains(stored))).collect();
    if !deleted.is_empty() {
        shard.health.release(&deleted);
    }
    Ok(())
}
