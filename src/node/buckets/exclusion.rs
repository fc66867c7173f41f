//! A bucket change that excludes a region: see [`crate::protocol::ring::exclusion`].

use std::time::Duration;

use super::releases::{self, check_members_support};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::kv::Error;
use crate::node::state::NodeState;
use crate::protocol::ring::Layout;
use crate::protocol::ring::exclusion::only_excludes;
use crate::protocol::types::{Bucket, Mono};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest wait for the members to stop writing to an excluded region.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Checks that every member supports `only_listed_regions`, if `next` adds it.
pub(super) fn check_members(node: &NodeState, bucket: &Bucket, newest: &Layout, next: &Layout) -> Result<(), Error> {
    if next.settings(bucket).has_only_listed_regions() && !newest.settings(bucket).has_only_listed_regions() {
        check_members_support(node, "only_listed_regions=true", releases::EXCLUDED_REGIONS, newest)?;
    }
    Ok(())
}

/// Returns whether `next` excludes a region, and could do without copying if the bucket is empty.
pub(super) fn may_skip_copying(newest: &Layout, next: &Layout, bucket: &Bucket) -> bool {
    let kind = next.settings(bucket).kind();
    // A read that missed a racing write would break a linearizable bucket. A new one starts a generation, so has none.
    let tolerates_race = kind.special_mode().is_none() || !newest.settings(bucket).is_configured();
    !kind.is_cache() && tolerates_race && only_excludes(newest, next, bucket)
}

/// Returns whether no data of the bucket is moving, and every member knows the mark of an empty bucket.
pub(super) fn can_mark(node: &NodeState, snapshot: &LayoutSnapshot, bucket: &Bucket) -> bool {
    let newest = snapshot.newest();
    newest.grid().partitions().all(|partition| snapshot.chain.keeps_replicas(partition, Some(bucket)))
        && check_members_support(node, "", releases::EXCLUDED_REGIONS, newest).is_ok()
}

/// If the bucket excludes a region and no data has to move, waits until no member writes there. Returns the members
/// that are up and still would at the deadline.
pub(super) async fn wait_until_in_effect(
    node: &NodeState,
    bucket: &Bucket,
    layout: &Layout,
    deadline: Mono,
) -> Vec<String> {
    if layout.regions().all(|region| layout.settings(bucket).n_in(region) > 0) {
        return Vec::new();
    }
    let deadline = deadline.min(node.env.clock.now() + MAX_WAIT);
    loop {
        let Some(snapshot) = node.layout_manager.snapshot() else { return Vec::new() };
        let (view, up) = (snapshot.view(), node.peers.up());
        // That can take hours. The bucket's placement lists the regions that are written meanwhile.
        if !view.movers(layout).all.is_empty() {
            return Vec::new();
        }
        let is_behind = |store| match view.confirmations_of(store) {
            _ if store == snapshot.me => snapshot.chain.live_from() < layout.version(),
            Some(member) => up.has_working_disk(store) && !member.is_legacy && member.live_from < layout.version(),
            None => false,
        };
        let behind = layout.members().iter().filter(|member| is_behind(member.store));
        let behind: Vec<_> = behind.map(|member| member.name.clone()).collect();
        if behind.is_empty() || node.env.clock.now() >= deadline {
            return behind;
        }
        node.env.clock.sleep(POLL_INTERVAL).await;
    }
}
