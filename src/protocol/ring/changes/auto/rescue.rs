//! Automatic layouts that keep a change from failing requests, or from waiting for a member that it can do without.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::{AutoChangeInputs, GIVE_UP_AFTER};
use crate::protocol::ring::changes::change::{self, has_same_owners};
use crate::protocol::ring::changes::hold::{hold_positions, imbalance};
use crate::protocol::ring::changes::live::{LayoutReplicaSet, RegionReplicaSet, replicas_with, settings_of};
use crate::protocol::ring::changes::movers::{Movers, stored_placements};
use crate::protocol::ring::{ChainView, Layout, LayoutSpec};
use crate::protocol::types::StoreId;

/// Downtime after which a member no longer counts toward the quorums that a change must preserve.
pub(crate) const ABORT_AFTER: Duration = Duration::from_secs(2);

/// The reason for one of this module's layouts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Rescue {
    /// Some partition has a quorum of its old owners, but not of its new ones.
    NoQuorum,
    /// These joiners are up, but copy nothing.
    Stalled(Vec<String>),
    /// The change continues without the moves that involve these members.
    Replan(Vec<String>),
    /// Members have returned whose positions an earlier change kept.
    Rebalance,
}

impl fmt::Display for Rescue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoQuorum => write!(f, "aborting the change, because too few of the new owners are available"),
            Self::Stalled(names) => {
                write!(f, "aborting the change, because no data is being copied by {}", names.join(", "))
            }
            Self::Replan(names) => write!(f, "continuing the change without {}", names.join(", ")),
            Self::Rebalance => write!(f, "evening out the load after a member has returned"),
        }
    }
}

/// Returns the abort of a change that fails requests, or whose joiners are `stalled`.
pub(crate) fn abort_if_harmful(
    view: ChainView<'_>,
    seen: &AutoChangeInputs<'_>,
    stalled: &BTreeSet<StoreId>,
) -> Option<(Rescue, Layout)> {
    let base = &view.chain.live()[0];
    let newest = view.chain.newest();
    if has_same_owners(base, newest) || view.all_synced(newest) || view.is_complete() {
        return None;
    }

    let down = seen.down_for_at_least(newest, ABORT_AFTER);
    let is_available = |store| newest.has_store(store) && !down.contains(&store);
    let reason = if !down.is_empty() && loses_quorum(base, newest, is_available) {
        Rescue::NoQuorum
    } else if !stalled.is_empty() && view.movers(newest).all.is_disjoint(&down) {
        Rescue::Stalled(stalled.iter().map(|store| view.chain.name(*store)).collect())
    } else {
        return None;
    };

    // In a layout without a trailer, joiners that stay members become voters.
    let leaves_majority = 2 * down.len() < newest.members().len();
    let is_joiner = |store: &StoreId| !base.has_store(*store) && !newest.is_non_voter(*store);
    let removed = down.iter().copied().filter(|store| !leaves_majority && is_joiner(store)).collect();
    let layout = restore_owners(view, seen, &removed)?;

    let helps = reason != Rescue::NoQuorum || !loses_quorum(base, &layout, is_available);
    (helps && !has_same_owners(newest, &layout)).then_some((reason, layout))
}

/// Builds an abort that keeps the buckets' replica counts, which clients may have set during the change.
pub(super) fn restore_owners(
    view: ChainView<'_>,
    seen: &AutoChangeInputs<'_>,
    removed: &BTreeSet<StoreId>,
) -> Option<Layout> {
    let newest = view.chain.newest();
    let abort = change::abort(view.chain, removed).ok()?;
    let layout = abort.with_spec(LayoutSpec { buckets: newest.spec().buckets.clone(), ..abort.spec().clone() }).ok()?;
    hold_positions(&view.chain.live()[0], layout, &seen.down_for_at_least(newest, Duration::ZERO)).ok()
}

/// Returns whether some partition has a majority of available owners in `before`, but not in `after`, overall or in a
/// region. Both are counted with the replica counts of `after`.
pub(super) fn loses_quorum(before: &Layout, after: &Layout, is_available: impl Fn(StoreId) -> bool) -> bool {
    let has_majority = |regions: &[RegionReplicaSet<'_>]| {
        let owners = || regions.iter().flat_map(|region| &region.owners);
        2 * owners().filter(|owner| is_available(**owner)).count() > owners().count()
    };
    let is_worse = |old: LayoutReplicaSet<'_>, new: LayoutReplicaSet<'_>| {
        let mut regions = old.regions.chunks(1).flat_map(|old| {
            new.regions.chunks(1).filter(|new| new[0].region == old[0].region).map(move |new| (old, new))
        });
        has_majority(&old.regions) && !has_majority(&new.regions)
            || regions.any(|(old, new)| has_majority(old) && !has_majority(new))
    };

    stored_placements(std::slice::from_ref(after)).iter().any(|bucket| {
        let settings = settings_of(after, bucket.as_ref());
        after.grid().partitions().any(|partition| {
            is_worse(replicas_with(before, partition, settings), replicas_with(after, partition, settings))
        })
    })
}

/// Returns a layout that continues the running change without the members that have been down for long. The transfers
/// that are finished still count.
pub(crate) fn replan(view: ChainView<'_>, seen: &AutoChangeInputs<'_>) -> Option<(Rescue, Layout)> {
    let base = &view.chain.live()[0];
    let newest = view.chain.newest();
    let down = seen.down_for_at_least(newest, GIVE_UP_AFTER);
    if down.is_empty() || has_same_owners(base, newest) || view.all_synced(newest) {
        return None;
    }

    let awaited = &view.movers(newest).all & &down;
    if awaited.is_empty() {
        return None;
    }

    let layout = hold_positions(base, change::repeat_newest(view.chain).ok()?, &down).ok()?;
    let freed = &awaited - &Movers::between(base, &layout, view.chain.removed_stores()).all;
    let names: Vec<String> = freed.iter().map(|store| view.chain.name(*store)).collect();
    (!names.is_empty() && !has_same_owners(newest, &layout)).then_some((Rescue::Replan(names), layout))
}

/// Returns a layout that is better balanced than the newest, which must be complete.
pub(crate) fn rebalance(view: ChainView<'_>, seen: &AutoChangeInputs<'_>) -> Option<(Rescue, Layout)> {
    let newest = view.chain.newest();
    let tolerated = newest.grid().q() as usize / 128;
    let excess = imbalance(newest).checked_sub(tolerated).filter(|excess| *excess > 0)?;
    let planned = seen.plan(view, newest.members().to_vec()).ok()?;
    let layout = seen.without_down_members(view, planned).ok()?;
    (imbalance(&layout) < excess).then_some((Rescue::Rebalance, layout))
}

#[cfg(test)]
mod tests;
