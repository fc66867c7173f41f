//! The mark of a linearizable bucket that may hold locks and has a hidden bucket.
//!
//! The mark is part of the bucket's ID. It stays until the bucket is deleted.

use super::buckets::{BucketError, successor_with_bucket};
use crate::protocol::ring::{BucketKind, BucketSettings, Layout};
use crate::protocol::types::Bucket;

impl BucketSettings {
    pub(crate) const fn has_transactions(&self) -> bool {
        self.decoded_id().has_transactions
    }
}

impl Layout {
    pub(crate) fn buckets_with_transactions(&self) -> impl Iterator<Item = &Bucket> {
        self.spec().buckets.iter().filter(|(_, settings)| settings.has_transactions()).map(|(bucket, _)| bucket)
    }
}

/// Builds the successor layout that marks `bucket`. Returns `None` if it is marked already, or is not linearizable.
pub(crate) fn enable(newest: &Layout, bucket: &Bucket) -> Result<Option<Layout>, BucketError> {
    let before = newest.settings(bucket);
    if before.has_transactions() || before.kind() != BucketKind::Linearizable {
        return Ok(None);
    }
    let mut after = before.clone();
    after.update_id(|id| id.has_transactions = true);
    successor_with_bucket(newest, bucket, after).map(Some)
}
