//! The checks before a bucket gets `group_by`: see [`crate::protocol::ring::grouping`].

use std::time::Duration;

use super::releases::{self, check_members_support, wait_for_support};
use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::Layout;
use crate::protocol::ring::grouping::with_delimiter;
use crate::protocol::types::Bucket;

/// Checks that every member supports groups, if `spec` adds them.
pub(super) async fn check_members(
    node: &NodeState,
    bucket: &Bucket,
    spec: &BucketSpec,
    layout: &Layout,
    timeout: Duration,
) -> Result<(), Error> {
    let current = layout.settings(bucket);
    if spec.delimiter(current)? == current.delimiter() {
        return Ok(());
    }
    wait_for_support(node, "group_by", releases::GROUPS, layout, timeout / 2).await
}

/// Gives the bucket its delimiter in `next`, the successor of `newest`.
pub(super) fn apply(
    node: &NodeState,
    bucket: &Bucket,
    spec: &BucketSpec,
    newest: &Layout,
    next: Layout,
) -> Result<Layout, Error> {
    let current = newest.settings(bucket);
    let delimiter = spec.delimiter(current)?;
    if delimiter != current.delimiter() {
        // A node may have joined since the first check.
        check_members_support(node, "group_by", releases::GROUPS, newest)?;
    }
    with_delimiter(next, bucket, delimiter).map_err(|error| Error::refused(ErrorCode::Internal, error.to_string()))
}
