//! Finds the buckets that have local values, with about one index seek per partition and bucket.

use std::ops::Bound::{Included, Unbounded};

use crate::dynamo::replica::index::{ListVisibility, index_visibility};
use crate::dynamo::replica::place::name_of;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::storage::{Keyspace, Storage};
use crate::protocol::types::{Bucket, PartitionId, prefix_end};

/// Maximum seeks per storage job.
const SEEKS_PER_JOB: usize = 64;
/// Maximum deleted keys skipped per seek.
const ENTRIES_PER_SEEK: usize = 64;

/// The result of one storage job.
pub(crate) struct BucketScan {
    /// Buckets with a value, and the generation it was written in. May contain duplicates.
    pub(crate) found: Vec<(Bucket, u64)>,
    /// The storage key to continue from, or `None` at the end of the index.
    pub(crate) next: Option<Vec<u8>>,
}

impl Replica {
    /// Scans part of the index from storage key `from`. Expired values count until they are removed.
    pub(crate) async fn scan_buckets(&self, from: Vec<u8>) -> Result<BucketScan, ReplicaError> {
        self.run_read(PartitionId(0), move |storage| {
            let mut scan = BucketScan { found: Vec::new(), next: Some(from) };
            for _ in 0..SEEKS_PER_JOB {
                let Some(from) = scan.next.take() else { break };
                seek_bucket(storage, &from, &mut scan)?;
            }
            Ok(scan)
        })
        .await?
    }
}

/// Records the bucket of the first value at or after `from`, and moves the scan past its other keys.
fn seek_bucket(storage: &dyn Storage, from: &[u8], scan: &mut BucketScan) -> Result<(), ReplicaError> {
    for (skipped, entry) in storage.scan(Keyspace::Index, Included(from), Unbounded).enumerate() {
        let (stored, entry) = entry?;
        if skipped == ENTRIES_PER_SEEK {
            scan.next = Some(stored.to_vec());
            break;
        }
        let is_deleted = matches!(index_visibility(&entry), Some((_, ListVisibility::Dead)));
        if !is_deleted && let Some((id, generation)) = name_of(&stored) {
            scan.next = prefix_end(&stored[..stored.len() - id.key.as_bytes().len()]);
            scan.found.push((id.bucket, generation));
            break;
        }
    }
    Ok(())
}
