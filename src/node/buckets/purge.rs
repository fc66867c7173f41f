//! Purges and deletes buckets, without losing the writes of members that miss the change (I-PURGE).
//!
//! Such a member notices its isolation in `dynamo::peers::contact`, and records its writes in
//! `dynamo::replica::recovery::isolated_writes`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::changes::{BucketChanges, bucket_error, settings_error};
use super::emptiness::{EmptinessCheck, names_in_region};
use crate::dynamo::cluster::EarlierTwin;
use crate::dynamo::replica::ISOLATED_AFTER;
use crate::kv::admin::{BucketDetails, Precondition, PurgeOptions};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::node::state::NodeState;
use crate::platform::env::Bug;
use crate::protocol::ring::buckets::{delete, purge};
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Bucket, StoreId};

/// Allowance for monotonic clocks that run at different rates.
const CLOCK_MARGIN: Duration = Duration::from_millis(100);

pub(super) async fn run(
    changes: &BucketChanges,
    bucket: Bucket,
    options: PurgeOptions,
    guard: Precondition,
    timeout: Duration,
) -> Result<BucketDetails, Error> {
    let BucketChanges { node, catalog, leases, .. } = changes;
    node.ensure_serving()?;
    let deadline = node.env.clock.now() + timeout;
    let left = || deadline.since(node.env.clock.now());

    check_unprotected(node, &bucket, timeout).await?;
    let is_store = catalog.kind_of(&bucket) != Some(BucketKind::Cache);
    if is_store && !options.ignore_unreachable && !node.env.buggify.injects(Bug::PurgeDespiteCut) {
        check_no_quorum_is_missing(node, &bucket, left()).await?;
    }

    // A settings change with the same ETag must come wholly before or after this one.
    let mut lease = None;
    if guard.matches.as_deref().is_some_and(|tag| tag != "*") {
        lease = Some(leases.take(&node.newest_layout()?, &bucket, deadline).await?);
        check_unprotected(node, &bucket, left()).await?;
    }

    let change = if options.delete_settings { delete } else { purge };
    let make = |newest: &Layout| {
        // The change may have waited for another one.
        check_known_unprotected(node, &bucket)?;
        guard.check(&bucket, catalog.bucket_etag(&bucket, newest.settings(&bucket)).as_deref(), false)?;
        change(newest, &bucket).map(Some).map_err(|error| bucket_error(&error))
    };
    let emptiness = EmptinessCheck::new(node, &bucket, false, deadline);
    let decided = changes.propose_bucket_change(deadline, EarlierTwin::Conflicts, Some(&emptiness), make).await?;

    // The members that answer have stored the layout.
    node.buckets.read_from_majority(left()).await.map_err(|_| unfinished_error(&bucket))?;
    let others_isolated_at = node.env.clock.now() + ISOLATED_AFTER + CLOCK_MARGIN;
    changes.wait_for_layout_acks(deadline).await;
    drop(lease);

    if decided.is_some_and(|layout| is_store && !is_acknowledged_by_all(node, &layout)) {
        if others_isolated_at > deadline.max(node.env.clock.now()) {
            return Err(unfinished_error(&bucket));
        }
        node.env.clock.sleep(node.env.deadline(others_isolated_at).left()).await;
    }
    catalog.bucket_details(&bucket)
}

/// Fails if the bucket is protected. It asks a majority, because this node may have missed the setting (I-PROTECT).
pub(crate) async fn check_unprotected(node: &NodeState, bucket: &Bucket, timeout: Duration) -> Result<(), Error> {
    node.buckets.read_from_majority(timeout).await.map_err(|unread| settings_error(&unread))?;
    check_known_unprotected(node, bucket)
}

/// Fails if this node knows the bucket to be protected.
fn check_known_unprotected(node: &NodeState, bucket: &Bucket) -> Result<(), Error> {
    let id = node.layout_manager.newest().map(|layout| layout.settings(bucket).gossip_id());
    if id.is_some_and(|id| node.buckets.policy(bucket, id).protected) {
        let detail = format!("bucket {bucket} has protected=true, so nothing was deleted; set protected=false first");
        return Err(Error::bad_parameter(detail).with_reason(ErrorReason::Protected));
    }
    Ok(())
}

/// Fails if the members that do not answer could acknowledge a quorum write on their own.
async fn check_no_quorum_is_missing(node: &NodeState, bucket: &Bucket, timeout: Duration) -> Result<(), Error> {
    let snapshot = node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
    let is_quorum = |missing: &BTreeSet<StoreId>| snapshot.chain.region_with_quorum_of(missing, bucket).is_some();
    let missing = node.buckets.read_while(&is_quorum, timeout).await.map_err(|error| settings_error(&error))?;
    let Some(region) = snapshot.chain.region_with_quorum_of(&missing, bucket) else { return Ok(()) };

    let detail = format!(
        "{bucket} was not emptied: {} in region {region:?} did not answer, and could go on acknowledging quorum writes \
         alone; retry when they are up, or pass ignore_unreachable=true (--ignore-unreachable), which strands such writes",
        names_in_region(&snapshot, &missing, region)
    );
    Err(Error::refused(ErrorCode::QuorumUnavailable, detail))
}

fn is_acknowledged_by_all(node: &NodeState, layout: &Layout) -> bool {
    node.layout_manager.snapshot().is_some_and(|snapshot| {
        layout.members().iter().all(|member| snapshot.trackers.of(member.store).ack >= layout.version())
    })
}

fn unfinished_error(bucket: &Bucket) -> Error {
    let detail = format!(
        "{bucket} is being emptied, but the timeout was too short to confirm that; a member that is cut off may \
         discard the writes of the next seconds"
    );
    Error::new(ErrorCode::Undecided, Outcome::Unknown, detail)
}
