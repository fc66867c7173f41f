//! The checks before a bucket gets `group_by`: see [`crate::protocol::ring::grouping`].

use std::time::Duration;

use super::Node;
use super::exclusion::FIRST_RELEASE;
use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode};
use crate::protocol::ring::Layout;
use crate::protocol::ring::grouping::with_delimiter;
use crate::protocol::types::Bucket;

/// Checks that every member supports groups, if `spec` adds them.
pub(super) async fn check_members(
    node: &Node,
    bucket: &Bucket,
    spec: &BucketSpec,
    layout: &Layout,
    timeout: Duration,
) -> Result<(), Error> {
    let current = layout.settings(bucket);
    if spec.delimiter(current)? == current.delimiter() {
        return Ok(());
    }
    node.wait_for_support("group_by", FIRST_RELEASE, layout, timeout / 2).await
}

/// Gives the bucket its delimiter in `next`, the successor of `newest`.
pub(super) fn apply(
    node: &Node,
    bucket: &Bucket,
    spec: &BucketSpec,
    newest: &Layout,
    next: Layout,
) -> Result<Layout, Error> {
    let current = newest.settings(bucket);
    let delimiter = spec.delimiter(current)?;
    if delimiter != current.delimiter() {
        // A node may have joined since the first check.
        node.check_members_support("group_by", FIRST_RELEASE, newest)?;
    }
    with_delimiter(next, bucket, delimiter).map_err(|error| Error::refused(ErrorCode::Internal, error.to_string()))
}
