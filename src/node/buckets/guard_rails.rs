//! The checks before a bucket gets a limit, and before it is emptied.

use std::time::Duration;

use super::changes::settings_error;
use super::releases::{self, wait_for_support};
use crate::kv::admin::{BucketSpec, GuardRails};
use crate::kv::{Error, ErrorReason};
use crate::node::state::NodeState;
use crate::protocol::ring::Layout;
use crate::protocol::types::Bucket;

/// Returns the guard rails of a bucket, as this node knows them.
pub(crate) fn of(node: &NodeState, bucket: &Bucket) -> GuardRails {
    let id = node.layout_manager.newest().map(|layout| layout.settings(bucket).gossip_id());
    id.map(|id| node.buckets.guard_rails(bucket, id)).unwrap_or_default()
}

/// Checks that no member would ignore a guard rail that `spec` adds, or drop it with its next change of the bucket.
pub(super) async fn check_members(
    node: &NodeState,
    bucket: &Bucket,
    spec: &BucketSpec,
    layout: &Layout,
    timeout: Duration,
) -> Result<(), Error> {
    let before = of(node, bucket);
    let Some(setting) = before.with(spec).added_to(&before) else { return Ok(()) };
    wait_for_support(node, setting, releases::GUARD_RAILS, layout, timeout / 2).await
}

/// Fails if the bucket is protected. It asks a majority, because this node may have missed the setting (I-PROTECT).
pub(crate) async fn check_unprotected(node: &NodeState, bucket: &Bucket, timeout: Duration) -> Result<(), Error> {
    node.buckets.read_from_majority(timeout).await.map_err(|unread| settings_error(&unread))?;
    check_known_unprotected(node, bucket)
}

/// Fails if this node knows the bucket to be protected.
pub(super) fn check_known_unprotected(node: &NodeState, bucket: &Bucket) -> Result<(), Error> {
    if of(node, bucket).protected {
        let detail = format!("bucket {bucket} has protected=true, so nothing was deleted; set protected=false first");
        return Err(Error::bad_parameter(detail).with_reason(ErrorReason::Protected));
    }
    Ok(())
}
