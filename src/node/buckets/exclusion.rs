//! A bucket change that excludes a region, or otherwise changes replica counts: see [`crate::protocol::ring::exclusion`].

use std::collections::BTreeSet;
use std::time::Duration;

use crate::dynamo::cluster::LayoutSnapshot;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::Layout;
use crate::protocol::ring::change::has_same_owners;
use crate::protocol::ring::exclusion::only_excludes;
use crate::protocol::types::{Bucket, Mono, StoreId};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest wait for the members to stop writing to an excluded region.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The way in which a change of replica counts can proceed if the bucket is empty.
pub(super) enum Shortcut {
    /// The change copies as usual.
    None,
    Mark,
    /// The mark is possible once an earlier change is complete.
    MarkLater,
    /// The change would make a running move of partitions wait for an unavailable member, even with the mark.
    Blocked(Error),
}

impl Shortcut {
    /// Prefers the usual change, because the mark starts a layout format. It is used only to exclude a region at once, or
    /// to pass an unavailable member.
    pub(super) fn of(node: &NodeState, snapshot: &LayoutSnapshot, next: &Layout, bucket: &Bucket) -> Self {
        let newest = snapshot.newest();
        let before = newest.settings(bucket);
        let after = next.settings(bucket);
        if after.kind().is_cache() || after.has_same_counts(before) {
            return Self::None;
        }

        let excludes = only_excludes(newest, next, bucket);
        let awaited = unavailable_movers(node, snapshot, next);
        if awaited.is_empty() && !excludes {
            return Self::None;
        }

        let is_stuck = !unavailable_movers(node, snapshot, newest).is_empty();
        let keeps_owners = snapshot.chain.live().iter().all(|layout| has_same_owners(layout, next));
        if !keeps_owners && !awaited.is_empty() && !is_stuck {
            return Self::Blocked(blocked_error(snapshot, bucket, &awaited));
        }

        let starts_generation = after.generation > before.generation;
        // Only plain writes are checked against the mark when they are acknowledged.
        if !starts_generation && after.kind().special_mode().is_some() {
            return Self::None;
        }

        let is_at_rest = if starts_generation {
            keeps_owners
        } else {
            newest.grid().partitions().all(|partition| snapshot.chain.keeps_replicas(partition, Some(bucket)))
        };
        if is_at_rest {
            Self::Mark
        } else if is_stuck {
            Self::None
        } else {
            Self::MarkLater
        }
    }
}

/// Returns the members that the change to `layout` needs, and that are down or cannot store it.
fn unavailable_movers(node: &NodeState, snapshot: &LayoutSnapshot, layout: &Layout) -> BTreeSet<StoreId> {
    let up = node.peers.up();
    let is_available = |store| store == snapshot.me || up.has_working_disk(store) && up.accepts_writes(store, false);
    let members = layout.members().iter().map(|member| member.store);
    let unavailable: BTreeSet<StoreId> = members.filter(|store| !is_available(*store)).collect();
    if unavailable.is_empty() { unavailable } else { &unavailable & &snapshot.view().movers(layout).all }
}

fn blocked_error(snapshot: &LayoutSnapshot, bucket: &Bucket, awaited: &BTreeSet<StoreId>) -> Error {
    let mut names: Vec<String> = awaited.iter().map(|store| snapshot.chain.name(*store)).collect();
    names.sort_unstable();
    let detail = format!(
        "cannot change the replica counts of {bucket} while partitions are moving, because the move would then wait for \
         members that are down or cannot store data: {}; retry when `quorate layout show` reports it complete",
        names.join(", ")
    );
    Error::refused(ErrorCode::LayoutRefused, detail)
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
        let view = snapshot.view();
        let up = node.peers.up();
        // That can take hours. The bucket's placement lists the regions that are written meanwhile.
        if !view.movers(layout).all.is_empty() {
            return Vec::new();
        }

        let is_behind = |store| match view.confirmations_of(store) {
            _ if store == snapshot.me => snapshot.chain.live_from() < layout.version(),
            Some(member) => up.has_working_disk(store) && member.live_from < layout.version(),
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
