//! Deliberate bugs in how write acks are counted during layout changes and in sloppy quorums.
//!
//! Network and disk faults cannot break these rules, because they concern how the coordinator interprets replies.
//! Simulation tests enable one bug at a time ([`Buggify::injects`]) to show that each rule is needed. Otherwise every
//! function here returns `None`.

use super::object_route::ObjectRoute;
use crate::platform::env::{Bug, Buggify};
use crate::protocol::quorum::{OwnersIn, PutCore};
use crate::protocol::types::StoreId;

/// Returns the wrong replica sets to count a write in, if such a bug is enabled.
pub(super) fn wrong_replica_sets(buggify: &Buggify, located: &ObjectRoute) -> Option<Vec<OwnersIn>> {
    let live = &located.route.live;
    let newest = live.first()?;
    let oldest = live.last()?;
    match () {
        () if buggify.injects(Bug::WriteIgnoresNewestLayout) => Some(vec![oldest.clone()]),
        () if buggify.injects(Bug::WriteIgnoresOlderLayouts) => Some(vec![newest.clone()]),
        () if buggify.injects(Bug::QuorumUsesOldestN) => {
            let n_of = |region: &str| oldest.regions.iter().find(|older| &*older.region == region).map(|older| older.n);
            let mut counted = live.clone();
            let regions = counted.iter_mut().flat_map(|owners| &mut owners.regions);
            regions.for_each(|owners| owners.n = n_of(&owners.region).unwrap_or(owners.n));
            Some(counted)
        }
        () if buggify.injects(Bug::WriteSkipsUnsyncedOwners) => {
            let mut counted = live.clone();
            for newer in counted.iter_mut().filter(|owners| owners.layout > oldest.layout) {
                let synced = |owner: &StoreId| located.snapshot.trackers.of(*owner).synced.contains(&newer.layout);
                newer.regions.iter_mut().for_each(|region| region.owners.retain(synced));
            }
            counted.retain(|owners| owners.n() > 0);
            Some(counted)
        }
        () => None,
    }
}

/// Returns the new owner and layout to which a former owner's ack is wrongly credited, if that bug is enabled.
pub(super) fn wrongly_credited_owner(
    buggify: &Buggify,
    located: &ObjectRoute,
    from: StoreId,
) -> Option<(StoreId, u64)> {
    if !buggify.injects(Bug::FormerOwnerAckCounts) {
        return None;
    }
    let [newest, .., oldest] = &located.route.live[..] else { return None };
    let owners = |owners: &OwnersIn| -> Vec<StoreId> {
        owners.regions.iter().flat_map(|region| region.owners.iter().take(region.n).copied()).collect()
    };
    let before = owners(oldest);
    let after = owners(newest);
    let gone: Vec<StoreId> = before.iter().filter(|owner| !after.contains(owner)).copied().collect();
    let mut added = after.iter().filter(|owner| !before.contains(owner));
    let index = gone.iter().position(|owner| *owner == from)?;
    added.nth(index).map(|successor| (*successor, newest.layout))
}

/// Returns a second owner to which a fallback's hint is wrongly credited, if that bug is enabled.
pub(super) fn double_counted_owner(buggify: &Buggify, core: &PutCore, from: StoreId) -> Option<StoreId> {
    if !buggify.injects(Bug::FallbackCountsTwice) {
        return None;
    }
    let owner = core.owner_replaced_by(from)?;
    core.missed().find(|missed| *missed != owner)
}
