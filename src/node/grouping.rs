//! The checks before a bucket gets `group_by`: see [`crate::protocol::ring::grouping`].

use std::time::Duration;

use super::Node;
use super::exclusion::FIRST_RELEASE;
use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode};
use crate::protocol::quorum::Level;
use crate::protocol::ring::Layout;
use crate::protocol::ring::grouping::with_delimiter;
use crate::protocol::types::Bucket;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Refuses a new delimiter for a bucket that has keys, which it would hide.
pub(super) async fn check_empty(
    node: &Node,
    bucket: &Bucket,
    spec: &BucketSpec,
    timeout: Duration,
) -> Result<(), Error> {
    let clock = &node.inner.env.clock;
    let deadline = clock.now() + timeout / 2;
    let has_keys =
        format!("{bucket} has keys, which group_by would hide; create another bucket, or purge this one first");
    loop {
        let layout = node.newest_layout()?;
        let current = layout.settings(bucket);
        if spec.delimiter(current)? == current.delimiter() {
            return Ok(());
        }
        let check = async |level| {
            node.check_members_support("group_by", FIRST_RELEASE, &layout)?;
            node.check_no_stored_data(bucket, &has_keys, level, timeout / 4).await
        };
        // A write at `one` may be on any replica, but no node may be required.
        let checked = match check(Level::All).await {
            Err(error) if error.code != ErrorCode::BadParameter => check(Level::Quorum).await,
            checked => checked,
        };
        match checked {
            // A concurrent request created the bucket. The precondition decides whether this one may change it.
            Err(_) if node.newest_layout()?.settings(bucket).is_configured() => return Ok(()),
            // A node that has just started has not heard from its peers yet.
            Err(error) if error.code == ErrorCode::QuorumUnavailable && clock.now() < deadline => {
                clock.sleep(RETRY_DELAY).await;
            }
            checked => return checked,
        }
    }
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
