//! A bucket's guard rails, and the check before it is emptied.

use std::time::Duration;

use super::changes::settings_error;
use crate::kv::admin::GuardRails;
use crate::kv::{Error, ErrorReason};
use crate::node::state::NodeState;
use crate::protocol::types::Bucket;

/// Returns the guard rails of a bucket, as this node knows them.
pub(crate) fn of(node: &NodeState, bucket: &Bucket) -> GuardRails {
    let id = node.layout_manager.newest().map(|layout| layout.settings(bucket).gossip_id());
    id.map(|id| node.buckets.guard_rails(bucket, id)).unwrap_or_default()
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
