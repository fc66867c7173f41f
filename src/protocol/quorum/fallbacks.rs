//! Assigns fallback nodes to down owners for sloppy quorums.
//!
//! A fallback's hint counts as its owner's ack, in every group that contains the owner. Each owner counts once, and no
//! fallback replaces two owners, because one disk would then count twice towards W (I-ACK). A fallback replaces only
//! owners in its own region, which preserves the meaning of regional levels.
//!
//! `ring` determines a partition's fallbacks, and the caller filters them by liveness and capacity.

use super::Requirement;
use crate::protocol::types::StoreId;

/// An object's unassigned fallbacks, by region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Fallbacks {
    regions: Vec<RegionFallbacks>,
}

/// One region's owners and its unassigned fallbacks in preference order.
#[derive(Clone, PartialEq, Eq, Debug)]
struct RegionFallbacks {
    owners: Vec<StoreId>,
    free: Vec<StoreId>,
}

impl Fallbacks {
    /// Creates the set from one `(owners, ordered fallbacks)` pair per region. An owner in any live layout is never a
    /// fallback.
    #[must_use]
    pub(crate) fn new(regions: impl IntoIterator<Item = (Vec<StoreId>, Vec<StoreId>)>) -> Self {
        let convert = |(owners, free)| RegionFallbacks { owners, free };
        let mut regions: Vec<RegionFallbacks> = regions.into_iter().map(convert).collect();
        let mut seen: Vec<StoreId> = regions.iter().flat_map(|region| region.owners.clone()).collect();
        for region in &mut regions {
            region.free.retain(|store| {
                let new = !seen.contains(store);
                seen.push(*store);
                new
            });
        }
        Self { regions }
    }

    /// Keeps only the fallbacks that satisfy the predicate.
    #[must_use]
    pub(crate) fn only(mut self, accepts: impl Fn(StoreId) -> bool) -> Self {
        self.regions.iter_mut().for_each(|region| region.free.retain(|store| accepts(*store)));
        self
    }

    /// Returns the unassigned fallbacks in order.
    pub(crate) fn stores(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.regions.iter().flat_map(|region| region.free.iter().copied())
    }

    /// Returns whether no fallbacks are left.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.stores().next().is_none()
    }

    /// Removes and returns the next fallback in `owner`'s region.
    pub(crate) fn take_for(&mut self, owner: StoreId) -> Option<StoreId> {
        let region =
            self.regions.iter_mut().find(|region| region.owners.contains(&owner) && !region.free.is_empty())?;
        Some(region.free.remove(0))
    }

    /// Returns the first of `owners` that `fallback` may replace.
    pub(crate) fn owner_for(&self, fallback: StoreId, owners: impl IntoIterator<Item = StoreId>) -> Option<StoreId> {
        let region = self.regions.iter().find(|region| region.free.contains(&fallback))?;
        owners.into_iter().find(|owner| region.owners.contains(owner))
    }

    /// Assigns fallbacks to as many `owners` as possible and returns `(owner, fallback)` pairs. Owners that count in
    /// more layouts go first, because they contribute to more quorums.
    pub(crate) fn take_for_all(&mut self, requirement: &Requirement, owners: &[StoreId]) -> Vec<(StoreId, StoreId)> {
        let mut wanted: Vec<StoreId> =
            owners.iter().copied().filter(|owner| !requirement.layouts_of(*owner).is_empty()).collect();
        wanted.sort_by_key(|owner| std::cmp::Reverse(requirement.layouts_of(*owner).len()));
        wanted.into_iter().filter_map(|owner| Some((owner, self.take_for(owner)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::quorum::testing::{ids, one_layout, two_layouts};
    use crate::protocol::quorum::{Level, Tally};

    fn fallbacks(owners: std::ops::Range<u128>, free: impl IntoIterator<Item = u128>) -> Fallbacks {
        Fallbacks::new([(ids(owners), ids(free))])
    }

    fn id(bits: u128) -> StoreId {
        StoreId::from_bits(bits)
    }

    #[test]
    fn fallbacks_are_assigned_once_in_order_within_their_region() {
        let mut some = fallbacks(0..3, [7, 8]);
        assert_eq!(some.take_for(id(1)), Some(id(7)));
        assert_eq!(some.take_for(id(9)), None, "9 owns nothing");
        assert_eq!(some.take_for(id(0)), Some(id(8)));
        assert_eq!((some.take_for(id(2)), some.is_empty()), (None, true));
        let mut regions = Fallbacks::new([(ids(0..2), ids([7])), (ids(10..12), ids([17, 0, 7]))]);
        assert_eq!(regions.stores().collect::<Vec<_>>(), ids([7, 17]), "owners and duplicates must be excluded");
        assert_eq!((regions.owner_for(id(17), ids([0, 11])), regions.owner_for(id(9), ids([0]))), (Some(id(11)), None));
        assert_eq!((regions.take_for(id(10)), regions.take_for(id(11))), (Some(id(17)), None));
        assert!(fallbacks(0..3, [7, 8]).only(|store| store == id(8)).stores().eq(ids([8])));
    }

    #[test]
    fn owners_that_count_in_more_layouts_come_first() {
        // Stores 0, 1, 2 in layout 1; 1, 2, 3 in layout 2.
        let mut one = fallbacks(0..4, [7]);
        assert_eq!(one.take_for_all(&two_layouts(Level::Quorum), &ids([0, 3, 2])), [(id(2), id(7))]);
        let local = one_layout(Level::One, 2);
        let mut rest = fallbacks(0..4, [7, 8]);
        assert_eq!(rest.take_for_all(&local, &ids([3, 0])), [(id(0), id(7))], "3 does not count");
    }

    proptest! {
        /// In any assignment, each counted ack comes from a different disk.
        #[test]
        fn each_counted_ack_comes_from_a_distinct_store(down in proptest::collection::btree_set(0u128..4, 0..4), free in 0u128..5, w in 1u8..4) {
            let requirement = two_layouts(Level::Count(w));
            let down = ids(down);
            let assignments = fallbacks(0..4, 10..10 + free).take_for_all(&requirement, &down);
            for (index, (owner, fallback)) in assignments.iter().enumerate() {
                prop_assert!(down.contains(owner));
                prop_assert!(assignments[..index].iter().all(|(other, taken)| other != owner && taken != fallback));
            }
            prop_assert!(assignments.len() == down.len() || assignments.len() as u128 == free, "as many fallbacks as possible must be assigned");
            let mut tally = Tally::new(requirement.clone());
            for group in requirement.groups() {
                let up = group.members.iter().filter(|member| !down.contains(member)).copied();
                let instead = assignments.iter().filter(|(owner, _)| group.members.contains(owner));
                let disks: Vec<StoreId> = up.chain(instead.map(|(_, fallback)| *fallback)).collect();
                let distinct: std::collections::BTreeSet<_> = disks.iter().collect();
                prop_assert_eq!(distinct.len(), disks.len());
            }
            let up = ids(0..4).into_iter().filter(|owner| !down.contains(owner));
            up.chain(assignments.iter().map(|(owner, _)| *owner)).for_each(|owner| tally.record_success(owner));
            let accepts = |owner| !down.contains(&owner) || assignments.iter().any(|(replaced, _)| *replaced == owner);
            prop_assert_eq!(tally.is_met(), requirement.feasible(accepts).is_ok());
        }
    }
}
