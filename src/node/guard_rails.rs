//! The checks before a bucket gets a limit, and before it is emptied.

use std::time::Duration;

use super::Node;
use super::buckets::settings_error;
use crate::kv::admin::{BucketAdmin, BucketSpec};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::protocol::ring::Layout;
use crate::protocol::types::Bucket;

/// The first release that enforces guard rails, as major and minor version.
const FIRST_RELEASE: (u64, u64) = (0, 5);

/// Checks that no member would ignore a guard rail that `spec` adds, or drop it with its next change of the bucket.
pub(super) fn check_members(node: &Node, bucket: &Bucket, spec: &BucketSpec, layout: &Layout) -> Result<(), Error> {
    let before = node.guard_rails(bucket);
    let added = before.with(spec).added_to(&before);
    added.map_or(Ok(()), |setting| node.check_members_support(setting, FIRST_RELEASE, layout))
}

/// Fails if the bucket is protected. It asks a majority, because this node may have missed the setting (I-PROTECT).
pub(super) async fn check_unprotected(node: &Node, bucket: &Bucket, timeout: Duration) -> Result<(), Error> {
    node.inner.buckets.read_from_majority(timeout).await.map_err(|unread| settings_error(&unread))?;
    check_known_unprotected(node, bucket)
}

/// Fails if this node knows the bucket to be protected.
pub(super) fn check_known_unprotected(node: &Node, bucket: &Bucket) -> Result<(), Error> {
    if node.guard_rails(bucket).protected {
        let detail = format!("bucket {bucket} has protected=true, so nothing was deleted; set protected=false first");
        return Err(Error::refused(ErrorCode::BadParameter, detail).with_reason(ErrorReason::Protected));
    }
    Ok(())
}
