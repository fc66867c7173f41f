//! Converts a consistency level into groups of replicas, each with a required number of responses.
//!
//! A write needs W acks in each live layout, computed from that layout's N. A read uses one layout
//! ([`Requirement::in_layout`]). A numeric level is validated against the newest layout and capped at N in older ones.
//! Named levels are computed from the effective N, min(n, number of owners), either globally or per region.

use std::collections::BTreeSet;
use std::sync::Arc;

use thiserror::Error;

use super::{Level, LevelError};
use crate::protocol::types::StoreId;

/// The owners of one object in one region of one layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionOwners {
    /// The region's label.
    pub region: Arc<str>,
    /// The bucket's replication factor in this region.
    pub n: usize,
    /// The partition's owners in preference order. The first `n` store the object.
    pub owners: Vec<StoreId>,
}

impl RegionOwners {
    /// Returns the first `n` owners, or all of them if there are fewer.
    fn replicas(&self) -> &[StoreId] {
        &self.owners[..self.n.min(self.owners.len())]
    }
}

/// The owners of one object in one layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnersIn {
    /// The layout's version.
    pub layout: u64,
    /// The owners, by region. No store is listed twice.
    pub regions: Vec<RegionOwners>,
}

impl OwnersIn {
    /// Returns the effective N over all regions.
    #[must_use]
    pub fn n(&self) -> usize {
        self.regions.iter().map(|region| region.replicas().len()).sum()
    }
}

/// A set of replicas in one layout, of which at least `need` must respond.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Group {
    /// The layout version.
    pub layout: u64,
    /// The region, or `None` if the group spans all regions.
    pub region: Option<Arc<str>>,
    /// The replicas that count; their number is the effective N.
    pub members: Vec<StoreId>,
    /// Number of responses required, from 1 to the number of members.
    pub need: usize,
}

/// The responses that an operation needs: a quorum in every group. Cheap to clone, so that all operations on a
/// partition can share one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Requirement {
    groups: Arc<[Group]>,
    members: Arc<[StoreId]>,
}

impl Requirement {
    fn new(groups: Vec<Group>) -> Self {
        let mut members = Vec::with_capacity(groups.first().map_or(0, |group| group.members.len()));
        for &member in groups.iter().flat_map(|group| &group.members) {
            if !members.contains(&member) {
                members.push(member);
            }
        }
        Self { groups: groups.into(), members: members.into() }
    }

    /// Returns the groups, newest layout first.
    #[must_use]
    pub(crate) fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// Returns the newest layout version in the requirement.
    #[must_use]
    pub fn layout(&self) -> u64 {
        self.groups.first().map_or(0, |group| group.layout)
    }

    /// Restricts the requirement to one layout, as for a read. Returns `None` if it has no group in that layout.
    #[must_use]
    pub(crate) fn in_layout(&self, layout: u64) -> Option<Self> {
        let groups: Vec<_> = self.groups.iter().filter(|group| group.layout == layout).cloned().collect();
        (!groups.is_empty()).then(|| Self::new(groups))
    }

    /// Returns the distinct members of all groups, newest layout first.
    #[must_use]
    pub fn members(&self) -> &[StoreId] {
        &self.members
    }

    /// Returns the layouts in which `member` counts.
    #[must_use]
    pub(crate) fn layouts_of(&self, member: StoreId) -> Vec<u64> {
        let mut layouts: Vec<_> =
            self.groups.iter().filter(|group| group.members.contains(&member)).map(|group| group.layout).collect();
        layouts.dedup();
        layouts
    }

    /// Replaces owners with fallbacks for a sloppy read. Takes `(owner, fallback)` pairs in which no store appears
    /// twice.
    #[must_use]
    pub(crate) fn with_fallbacks(&self, assignments: &[(StoreId, StoreId)]) -> Self {
        let instead =
            |member: &StoreId| assignments.iter().find(|(owner, _)| owner == member).map_or(*member, |(_, by)| *by);
        let convert = |group: &Group| Group { members: group.members.iter().map(instead).collect(), ..group.clone() };
        Self::new(self.groups.iter().map(convert).collect())
    }

    /// Also requires a response from each of `stores` that is a member.
    pub(crate) fn including(self, stores: &[StoreId]) -> Self {
        let members: Vec<StoreId> = stores.iter().copied().filter(|store| self.members.contains(store)).collect();
        if members.is_empty() {
            return self;
        }

        let group = Group { layout: self.layout(), region: None, need: members.len(), members };
        Self::new([group].into_iter().chain(self.groups.iter().cloned()).collect())
    }

    /// Checks that `durable` does not exceed W in the newest layout.
    pub(crate) fn check_durable(&self, durable: usize) -> Result<(), LevelError> {
        let needed = self.groups.iter().filter(|group| group.layout == self.layout()).map(|group| group.need).sum();
        if durable > needed { Err(LevelError::TooDurable { durable, needed }) } else { Ok(()) }
    }

    /// Checks that enough members are up. Called before sending, so that a request can fail with 503
    /// `quorum_unavailable` and no effect.
    pub(crate) fn feasible(&self, up: impl Fn(StoreId) -> bool) -> Result<(), Unavailable> {
        let live = |group: &Group| group.members.iter().filter(|member| up(**member)).count();
        if self.groups.iter().all(|group| live(group) >= group.need) {
            return Ok(());
        }

        let convert = |group: &Group| GroupUp {
            layout: group.layout,
            region: group.region.clone(),
            required: group.need,
            live: live(group),
            n: group.members.len(),
        };
        let groups: Vec<GroupUp> = self.groups.iter().map(convert).collect();
        match groups.iter().find(|group| group.live < group.required) {
            // A member came up between the two counts.
            None => Ok(()),
            Some(&GroupUp { required, live, n, .. }) => Err(Unavailable { required, live, n, groups }),
        }
    }
}

/// The availability of one quorum group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupUp {
    /// The layout version.
    pub layout: u64,
    /// The region, or `None` if the group spans all regions.
    pub region: Option<Arc<str>>,
    /// Number of responses required.
    pub required: usize,
    /// Number of members that are up.
    pub live: usize,
    /// Number of members.
    pub n: usize,
}

/// An error for too few live replicas. `required`, `live` and `n` describe the first group that lacks a quorum.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{required} of {n} replicas are needed, {live} can be reached")]
pub struct Unavailable {
    /// Number of responses required.
    pub required: usize,
    /// Number of members that are up.
    pub live: usize,
    /// Number of members.
    pub n: usize,
    /// The availability of every group.
    pub groups: Vec<GroupUp>,
}

impl Unavailable {
    /// Returns the newest layout in which too few replicas are up.
    #[must_use]
    pub fn layout(&self) -> u64 {
        self.groups.iter().find(|group| group.live < group.required).map_or(0, |group| group.layout)
    }
}

/// Computes the responses that `level` requires in every layout of `live`, which may be in any order.
///
/// # Errors
/// Returns a `LevelError` if the level is invalid for this object's replicas.
pub fn requirement(level: Level, live: &[OwnersIn], local_region: &str) -> Result<Requirement, LevelError> {
    let mut layouts: Vec<&OwnersIn> = live.iter().collect();
    layouts.sort_by_key(|owners| std::cmp::Reverse(owners.layout));
    let newest = layouts.first().map_or(0, |owners| owners.n());
    if newest == 0 {
        return Err(LevelError::NoOwners);
    }

    match level.number() {
        Some(0) => return Err(LevelError::Zero),
        Some(asked) if asked > newest => return Err(LevelError::TooMany { asked, n: newest }),
        _ => {}
    }

    let mut groups = Vec::with_capacity(layouts.len());
    for (age, owners) in layouts.into_iter().enumerate() {
        let before = groups.len();
        add_groups(&mut groups, level, owners, local_region);

        let over_all = match level {
            Level::LocalOne => Level::One,
            Level::LocalQuorum => Level::Quorum,
            _ => continue,
        };
        if groups.len() == before {
            if age == 0 {
                return Err(LevelError::NoneInRegion(local_region.into()));
            }
            // The older layout has no replicas in this region, so count over all of its regions.
            add_groups(&mut groups, over_all, owners, local_region);
        }
    }
    Ok(Requirement::new(groups))
}

/// Appends the groups that `level` requires in one layout, omitting empty ones.
fn add_groups(groups: &mut Vec<Group>, level: Level, owners: &OwnersIn, local_region: &str) {
    let majority = |n: usize| n / 2 + 1;
    let by_region = matches!(level, Level::LocalOne | Level::LocalQuorum | Level::EachQuorum);
    if by_region {
        let wanted = |region: &&RegionOwners| level == Level::EachQuorum || &*region.region == local_region;
        for region in owners.regions.iter().filter(wanted) {
            let members = distinct(region.replicas());
            if !members.is_empty() {
                let need = if level == Level::LocalOne { 1 } else { majority(members.len()) };
                groups.push(Group { layout: owners.layout, region: Some(region.region.clone()), members, need });
            }
        }
        return;
    }

    let mut members = Vec::with_capacity(owners.n());
    owners.regions.iter().for_each(|region| members.extend_from_slice(region.replicas()));
    let members = distinct(&members);
    if !members.is_empty() {
        let n = members.len();
        let need = match level.number() {
            Some(number) => number.min(n),
            None if level == Level::All => n,
            None => majority(n),
        };
        groups.push(Group { layout: owners.layout, region: None, members, need });
    }
}

/// Copies `members`, asserting that it has no duplicates. The ring guarantees this, but a store counted twice would
/// break every quorum.
fn distinct(members: &[StoreId]) -> Vec<StoreId> {
    let set: BTreeSet<_> = members.iter().collect();
    assert_eq!(set.len(), members.len(), "a store is listed twice among the owners of one layout");
    members.to_vec()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ids(bits: impl IntoIterator<Item = u128>) -> Vec<StoreId> {
        bits.into_iter().map(StoreId::from_bits).collect()
    }

    fn owners(layout: u64, regions: &[(&str, usize, std::ops::Range<u128>)]) -> OwnersIn {
        let regions = regions
            .iter()
            .map(|(region, n, range)| RegionOwners { region: (*region).into(), n: *n, owners: ids(range.clone()) })
            .collect();
        OwnersIn { layout, regions }
    }

    fn needs(level: Level, live: &[OwnersIn]) -> Vec<(u64, usize, usize)> {
        let requirement = requirement(level, live, "eu").unwrap();
        requirement.groups().iter().map(|group| (group.layout, group.need, group.members.len())).collect()
    }

    #[test]
    fn numeric_level_is_validated_in_newest_layout_and_capped_in_older() {
        let live = [owners(1, &[("eu", 1, 0..5)]), owners(2, &[("eu", 3, 0..5)])];
        assert_eq!(needs(Level::Count(3), &live), [(2, 3, 3), (1, 1, 1)]);
        assert_eq!(needs(Level::Quorum, &live), [(2, 2, 3), (1, 1, 1)]);
        let error = requirement(Level::Count(4), &live, "eu").unwrap_err();
        assert_eq!(error, LevelError::TooMany { asked: 4, n: 3 });
        assert_eq!(
            error.to_string(),
            "the consistency level requires 4 replicas, but the key has 3; use a number from 1 to 3, quorum or \
             all"
        );
        let shrunk = [owners(1, &[("eu", 3, 0..5)]), owners(2, &[("eu", 1, 0..5)])];
        assert!(
            requirement(Level::Two, &shrunk, "eu").is_err(),
            "a larger N in an older layout must not make the level valid"
        );
    }

    #[test]
    fn invalid_levels_are_rejected() {
        let live = [owners(1, &[("eu", 3, 0..3)])];
        assert_eq!(requirement(Level::Count(0), &live, "eu"), Err(LevelError::Zero));
        assert_eq!(
            requirement(Level::Any, &live, "eu"),
            requirement(Level::One, &live, "eu"),
            "fallbacks are not part of the requirement"
        );
        assert_eq!(requirement(Level::LocalOne, &live, "us"), Err(LevelError::NoneInRegion("us".into())));
        assert_eq!(requirement(Level::One, &[], "eu"), Err(LevelError::NoOwners));
        assert_eq!(requirement(Level::One, &[owners(1, &[("eu", 3, 0..0)])], "eu"), Err(LevelError::NoOwners));
        let two = requirement(Level::Two, &live, "eu").unwrap();
        assert_eq!(two.check_durable(2), Ok(()));
        assert_eq!(two.check_durable(3), Err(LevelError::TooDurable { durable: 3, needed: 2 }));
    }

    #[test]
    #[should_panic(expected = "listed twice")]
    fn a_store_counts_once_in_a_layout() {
        let twice = RegionOwners { region: "eu".into(), n: 2, owners: ids([1, 1]) };
        let _ = requirement(Level::Quorum, &[OwnersIn { layout: 1, regions: vec![twice] }], "eu");
    }

    #[test]
    fn availability_check_reports_the_group_without_a_quorum() {
        let live = [owners(1, &[("eu", 3, 0..3)]), owners(2, &[("eu", 3, 2..5)])];
        let quorum = requirement(Level::Quorum, &live, "eu").unwrap();
        assert_eq!(quorum.feasible(|_| true), Ok(()));
        let error = quorum.feasible(|id| id.bits() >= 2).unwrap_err();
        assert_eq!((error.required, error.live, error.n), (2, 1, 3), "the older layout is the short one");
        assert_eq!(error.groups.len(), 2);
        assert_eq!(error.groups[0].live, 3);
        assert_eq!(error.to_string(), "2 of 3 replicas are needed, 1 can be reached");
        assert_eq!(quorum.members(), ids([2, 3, 4, 0, 1]));
        assert_eq!(quorum.layouts_of(StoreId::from_bits(2)), [2, 1]);
        assert_eq!(quorum.in_layout(1).unwrap().members(), ids([0, 1, 2]));
        assert_eq!(quorum.in_layout(3), None);
    }

    /// Returns whether two groups have the same members and R + W > N, so that their quorums must intersect
    /// (I-OVERLAP).
    fn must_overlap(read: &Group, write: &Group) -> bool {
        read.members == write.members && read.need + write.need > read.members.len()
    }

    fn any_level() -> impl Strategy<Value = Level> {
        prop_oneof![proptest::sample::select(Level::NAMED.to_vec()), (1u8..8).prop_map(Level::Count)]
    }

    proptest! {
        #[test]
        fn every_group_needs_between_one_and_all_members(
            level in any_level(), n in 1usize..6, listed in 1u128..6, us in 0u128..4, older in 1u128..6,
        ) {
            let live = [
                owners(7, &[("eu", n, 0..listed), ("us", n, 100..100 + us)]),
                owners(6, &[("eu", n, 0..older)]),
            ];
            let Ok(requirement) = requirement(level, &live, "eu") else { return Ok(()) };
            for group in requirement.groups() {
                prop_assert!(1 <= group.need && group.need <= group.members.len());
            }
            for layout in [7, 6] {
                prop_assert!(requirement.in_layout(layout).is_some(), "each live layout counts");
            }
        }

        #[test]
        fn counts_alike_matches_equality_of_requirements(level in any_level(), n in 1usize..6, us in 1u128..6) {
            let live = [owners(2, &[("eu", n, 0..5), ("us", n, 100..100 + us)]), owners(1, &[("eu", n, 0..5)])];
            let same = requirement(level, &live, "eu") == requirement(level, &live, "us");
            prop_assert_eq!(level.selects_same_replicas("eu", "us"), same, "{}", level);
            prop_assert!(level.selects_same_replicas("eu", "eu"));
        }

        #[test]
        fn quorums_of_more_than_n_in_sum_intersect(r in any_level(), w in any_level(), n in 1usize..6, us in 0u128..4) {
            let live = [owners(1, &[("eu", n, 0..5), ("us", n, 100..100 + us)])];
            let (Ok(read), Ok(write)) = (requirement(r, &live, "eu"), requirement(w, &live, "eu")) else { return Ok(()) };
            for (a, b) in read.groups().iter().flat_map(|a| write.groups().iter().map(move |b| (a, b))) {
                if must_overlap(a, b) {
                    // The worst case takes one quorum from each end of the list.
                    let first: BTreeSet<_> = a.members.iter().take(a.need).collect();
                    prop_assert!(b.members.iter().rev().take(b.need).any(|member| first.contains(member)));
                }
            }
            let strong = [Level::Quorum, Level::All];
            if strong.contains(&r) && strong.contains(&w) || (r, w) == (Level::One, Level::All) || (r, w) == (Level::All, Level::One) {
                prop_assert!(must_overlap(&read.groups()[0], &write.groups()[0]), "{r} and {w}");
            }
            let regional = [Level::LocalQuorum, Level::EachQuorum];
            if regional.contains(&r) && regional.contains(&w) {
                let local = |requirement: &Requirement| {
                    requirement.groups().iter().find(|group| group.region.as_deref() == Some("eu")).cloned()
                };
                prop_assert!(must_overlap(&local(&read).unwrap(), &local(&write).unwrap()), "{r} and {w}");
            }
        }
    }
}
