//! Checks that every member runs a release that knows a setting or a request.

use std::time::Duration;

use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::{Layout, Member, Release};
use crate::protocol::types::Bucket;

/// Linearizable, counter, set and map buckets, and change feeds.
pub(super) const SPECIAL_MODES: Release = Release(0, 3);
pub(super) const TRANSACTIONS: Release = Release(0, 4);
pub(super) const GROUPS: Release = Release(0, 5);
pub(super) const EXCLUDED_REGIONS: Release = Release(0, 5);
pub(super) const GUARD_RAILS: Release = Release(0, 5);
/// Write fences, and gaining an empty bucket's partitions while down.
pub(super) const EMPTY_BUCKET_MOVES: Release = Release(0, 6);

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Checks that `bucket` may get the mode and change feed that `spec` asks for.
pub(super) async fn check_special_mode(
    node: &NodeState,
    bucket: &Bucket,
    spec: &BucketSpec,
    layout: &Layout,
    timeout: Duration,
) -> Result<(), Error> {
    let current = layout.settings(bucket);
    let Some(setting) = spec.newer_setting(current)? else { return Ok(()) };
    if let Some(mode) = spec.kind(current)?.special_mode()
        && !current.is_configured()
        && let Some(cache) = node.cache.cache_of(bucket)
    {
        let detail = format!("{bucket} cannot have mode={mode}, because it is the backing bucket of {cache}");
        return Err(Error::bad_parameter(detail));
    }

    wait_for_support(node, &setting, SPECIAL_MODES, layout, timeout / 2).await
}

/// Waits until the release of every member is known, and checks it.
pub(super) async fn wait_for_support(
    node: &NodeState,
    setting: &str,
    first: Release,
    layout: &Layout,
    timeout: Duration,
) -> Result<(), Error> {
    let check = || check_members_support(node, setting, first, layout);
    // A node that has just started has not heard from its peers yet.
    let is_known = || !check().is_err_and(|error| error.code == ErrorCode::QuorumUnavailable);
    node.env.deadline_in(timeout).wait_until(RETRY_DELAY, is_known).await;
    check()
}

/// Checks the release of each member. An older node cannot decode a layout with such a bucket.
pub(super) fn check_members_support(
    node: &NodeState,
    setting: &str,
    first: Release,
    layout: &Layout,
) -> Result<(), Error> {
    for member in layout.members() {
        let name = &member.name;
        let Some(release) = node.layout_manager.releases().of(layout, member.store) else {
            let detail = format!("cannot check that {name} supports {setting}; retry when it is up");
            return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
        };
        if release < first {
            return Err(older_release_error(member, setting));
        }
    }
    Ok(())
}

/// Checks that no member has reported a release before `first`. A request cannot wait for a member that is down, so one
/// that has never reported to this node passes.
pub(in crate::node) fn check_no_member_is_older(node: &NodeState, request: &str, first: Release) -> Result<(), Error> {
    let Some(layout) = node.layout_manager.newest() else { return Ok(()) };
    let releases = node.layout_manager.releases();
    let is_older =
        |member: &&Member| releases.has_reported(member.store) && releases.of(&layout, member.store) < Some(first);
    layout.members().iter().find(is_older).map_or(Ok(()), |member| Err(older_release_error(member, request)))
}

fn older_release_error(member: &Member, feature: &str) -> Error {
    let detail = format!("{} runs a release without {feature}; upgrade every member first", member.name);
    Error::refused(ErrorCode::LayoutRefused, detail)
}
