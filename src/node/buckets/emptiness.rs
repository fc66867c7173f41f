//! The check that a bucket has no keys, before it gets a setting that would hide them.

use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::coordinator::ListPlan;
use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode, LIST_BYTES, Outcome};
use crate::node::state::NodeState;
use crate::protocol::quorum::Level;
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::Bucket;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A setting under which a bucket's earlier keys cannot be read.
#[derive(Clone, Copy)]
enum HidingSetting {
    Cache,
    Mode(&'static str),
    GroupBy,
}

impl HidingSetting {
    fn added_by(spec: &BucketSpec, current: &BucketSettings) -> Result<Option<Self>, Error> {
        let kind = spec.kind(current)?;
        let adds_groups = spec.delimiter(current)? != current.delimiter();
        // The kind of a configured bucket is fixed, which the layout change reports.
        let is_new = !current.is_configured();
        Ok(match kind.special_mode() {
            Some(mode) if is_new => Some(Self::Mode(mode)),
            None if is_new && kind.is_cache() => Some(Self::Cache),
            _ => adds_groups.then_some(Self::GroupBy),
        })
    }

    fn refusal(self, bucket: &Bucket) -> Error {
        let detail = match self {
            Self::Cache => format!(
                "{bucket} has stored data, which a cache of that name would hide; purge it first, or give the cache \
                 another name and backing={bucket}"
            ),
            Self::Mode(mode) => {
                format!("{bucket} has stored data, and only an empty bucket can get mode={mode}; purge it first")
            }
            Self::GroupBy => {
                format!("{bucket} has keys, which group_by would hide; create another bucket, or purge this one first")
            }
        };
        Error::refused(ErrorCode::BadParameter, detail)
    }
}

/// Fails if `spec` would hide keys of the bucket, or if too few replicas respond to rule that out.
pub(super) async fn check(
    node: &NodeState,
    bucket: &Bucket,
    spec: &BucketSpec,
    timeout: Duration,
) -> Result<(), Error> {
    let clock = &node.env.clock;
    let deadline = clock.now() + timeout / 2;
    loop {
        let layout = node.newest_layout()?;
        let current = layout.settings(bucket);
        let Some(setting) = HidingSetting::added_by(spec, current)? else { return Ok(()) };
        // A write at `one` may be on any replica, but no node may be required.
        let found = match has_keys(node, bucket, Level::All, timeout / 4).await {
            Err(_) => has_keys(node, bucket, level_overlapping_quorums(&layout, current), timeout / 4).await,
            found => found,
        };
        match found {
            Ok(false) => return Ok(()),
            // A concurrent request created the bucket. The precondition decides whether this one may change it.
            _ if node.newest_layout()?.settings(bucket).is_configured() => return Ok(()),
            Ok(true) => return Err(setting.refusal(bucket)),
            // A node that has just started has not heard from its peers yet.
            Err(_) if clock.now() < deadline => clock.sleep(RETRY_DELAY).await,
            Err(error) => {
                let detail = format!("cannot check that {bucket} has no stored data: {}", error.detail);
                return Err(Error { outcome: Outcome::NotApplied, detail, ..error });
            }
        }
    }
}

/// Returns a level that finds every quorum write, and that one member's failure does not put out of reach.
fn level_overlapping_quorums(layout: &Layout, settings: &BucketSettings) -> Level {
    // Both of two replicas have each quorum write.
    if settings.effective_n(layout) == 2 && layout.regions().count() == 1 { Level::One } else { Level::Quorum }
}

async fn has_keys(node: &NodeState, bucket: &Bucket, r: Level, timeout: Duration) -> Result<bool, Error> {
    let mut plan = ListPlan {
        bucket: bucket.clone(),
        prefix: Bytes::new(),
        after: Bytes::new(),
        keys: 1,
        bytes: LIST_BYTES,
        values: false,
        r,
        timeout,
        trace: None,
        now: node.peers.corrected_wall_time(),
    };
    loop {
        let page = node.coordinator.list(&plan).await?;
        if !page.keys.is_empty() {
            return Ok(true);
        }
        if !page.gaps.is_empty() {
            let detail = "too few of its replicas responded; retry when more nodes are up";
            return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
        }
        let Some(after) = page.upto else { return Ok(false) };
        plan.after = after;
    }
}
