//! Summary of a plan for operators: member changes, data movement, and the load per member and zone.

use std::collections::{BTreeMap, BTreeSet};

use super::placement_reports;
use crate::protocol::ring::planning::report::PlacementStatsAtN;
use crate::protocol::ring::{BucketSettings, Layout, Member, RegionOwners};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// A change to one member between two layouts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberTransition {
    /// The node becomes a member.
    Joins,
    /// The node joins in place of the named member.
    Replaces(String),
    /// The member starts handing over all its partitions.
    Leaves,
    /// The member's leave is cancelled.
    Stays,
    /// The member has finished leaving and is dropped from the layout.
    LeftOut,
    /// The member is removed as permanently lost while it still owns partitions.
    Removed,
    /// The member is removed and the named node takes its partitions.
    ReplacedBy(String),
    /// The member's weight changes.
    Weight {
        /// The old weight.
        from: u32,
        /// The new weight.
        to: u32,
    },
    /// The member's zone changes.
    Zone {
        /// The old zone.
        from: String,
        /// The new zone.
        to: String,
    },
    /// The member's region changes.
    Region {
        /// The old region.
        from: String,
        /// The new region.
        to: String,
    },
}

/// A change to one bucket between two layouts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BucketChange {
    /// The bucket gets its own settings.
    Configured,
    /// The bucket's replica counts change.
    Replicas {
        /// The old counts, formatted for display.
        from: String,
        /// The new counts, formatted for display.
        to: String,
    },
    /// The bucket is purged.
    Emptied,
    /// The bucket is purged and reverts to the cluster defaults.
    Deleted,
}

/// A plan's effect on one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberRow {
    /// The member's entry in the new layout, or in the old one if it is removed.
    pub member: Member,
    /// Changes to the member's entry; usually empty.
    pub changes: Vec<MemberTransition>,
    /// Number of partitions owned before the change.
    pub before: usize,
    /// Number of partitions owned after the change.
    pub after: usize,
    /// Number of partitions to copy to the member.
    pub gains: usize,
    /// Approximate bytes to copy to the member, if known.
    pub bytes: Option<u64>,
}

/// Partitions that pass from one member to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionMoves {
    /// The previous owner; `None` if the replica count grows.
    pub from: Option<StoreId>,
    /// The new owner.
    pub to: StoreId,
    /// Number of partitions moved.
    pub partitions: usize,
}

/// A plan's effect on one zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZoneRow {
    /// The zone's region.
    pub region: String,
    /// The zone's label.
    pub zone: String,
    /// Number of non-leaving members after the change.
    pub members: usize,
    /// Number of replicas before the change.
    pub before: usize,
    /// Number of replicas after the change.
    pub after: usize,
}

/// Summary of a plan's effects, computed for the highest replica count of any bucket.
#[derive(Clone, PartialEq, Debug)]
pub struct PlanImpact {
    /// The highest replica count of any bucket in any region.
    pub n: u8,
    /// All old and new members, sorted by name.
    pub members: Vec<MemberRow>,
    /// Partition moves per pair of members.
    pub moved: Vec<PartitionMoves>,
    /// The effect on each zone.
    pub zones: Vec<ZoneRow>,
    /// Number of partition replicas to copy.
    pub copied: usize,
    /// Approximate bytes to copy, if known.
    pub bytes: Option<u64>,
    /// Placement quality before the change.
    pub before: Option<PlacementStatsAtN>,
    /// Placement quality after the change.
    pub after: Option<PlacementStatsAtN>,
    /// A lower bound of `copied`; none where there will be fewer owners than `n`.
    pub least_copied: Option<usize>,
}

impl PlanImpact {
    /// Computes the effects of changing from `newest` to `next`.
    pub(super) fn between(
        newest: &Layout,
        next: &Layout,
        replaced: &BTreeMap<StoreId, StoreId>,
        bytes: &dyn Fn(PartitionId) -> Option<u64>,
    ) -> Self {
        let mut before = BTreeMap::<StoreId, usize>::new();
        let mut after = before.clone();
        let mut gains = BTreeMap::<StoreId, (usize, Option<u64>)>::new();
        let mut moved = BTreeMap::<(Option<StoreId>, StoreId), usize>::new();
        for partition in next.grid().partitions() {
            let old = owners(newest, partition);
            let new = owners(next, partition);
            old.iter().for_each(|store| *before.entry(*store).or_default() += 1);
            new.iter().for_each(|store| *after.entry(*store).or_default() += 1);
            let mut lost = old.iter().filter(|store| !new.contains(store)).copied();
            for to in new.iter().filter(|store| !old.contains(store)) {
                *moved.entry((lost.next(), *to)).or_default() += 1;
                let gained = gains.entry(*to).or_insert((0, Some(0)));
                *gained = (gained.0 + 1, gained.1.zip(bytes(partition)).map(|(sum, more)| sum + more));
            }
        }

        let n = next.regions().chain(newest.regions()).map(|region| max_replicas_in(next, region)).max().unwrap_or(0);
        let (figures_before, figures_after) = placement_reports(newest, next);
        let copied = gains.values().map(|(count, _)| count).sum();
        let total = gains.values().try_fold(0u64, |sum, (_, bytes)| Some(sum + (*bytes)?));

        let mut members: Vec<MemberRow> = old_and_new_members(newest, next)
            .map(|member| {
                let count = |counts: &BTreeMap<StoreId, usize>| counts.get(&member.store).copied().unwrap_or(0);
                let (gained, bytes) = gains.get(&member.store).copied().unwrap_or((0, Some(0)));
                MemberRow {
                    member: member.clone(),
                    changes: transitions_of(newest, next, replaced, member.store),
                    before: count(&before),
                    after: count(&after),
                    gains: gained,
                    bytes,
                }
            })
            .collect();
        members.sort_by(|one, other| (&one.member.name, one.after).cmp(&(&other.member.name, other.after)));

        let moved = moved.into_iter().map(|((from, to), partitions)| PartitionMoves { from, to, partitions });
        Self {
            n,
            zones: zone_rows(newest, next, &before, &after),
            members,
            moved: moved.collect(),
            copied,
            bytes: total,
            before: figures_before.at(n).copied(),
            after: figures_after.at(n).copied(),
            least_copied: figures_after.at(n).filter(|at| at.n == n).map(|at| at.least_moves),
        }
    }

    /// Iterates over the members whose entry changes.
    pub fn changed(&self) -> impl Iterator<Item = &MemberRow> {
        self.members.iter().filter(|row| !row.changes.is_empty())
    }
}

/// Lists the member changes between two layouts, sorted by name.
#[must_use]
pub(crate) fn member_changes(before: &Layout, after: &Layout) -> Vec<(String, MemberTransition)> {
    let none = BTreeMap::new();
    let row_for = |member: &Member| {
        let changes = transitions_of(before, after, &none, member.store);
        changes.into_iter().map(|change| (member.name.clone(), change)).collect::<Vec<_>>()
    };
    let mut all: Vec<_> = old_and_new_members(before, after).flat_map(row_for).collect();
    all.sort_by(|one, other| one.0.cmp(&other.0));
    all
}

/// Lists the bucket changes between two layouts, sorted by name.
#[must_use]
pub fn bucket_changes(before: &Layout, after: &Layout) -> Vec<(Bucket, BucketChange)> {
    let change_for = |(bucket, now): (&Bucket, &BucketSettings)| {
        let previous = before.settings(bucket);
        let mut changes = Vec::new();
        if now.generation > previous.generation {
            let deleted = previous.is_configured() && !now.is_configured();
            changes.push(if deleted { BucketChange::Deleted } else { BucketChange::Emptied });
        }
        if now.is_configured() && !previous.is_configured() {
            changes.push(BucketChange::Configured);
        }

        let from = format_replica_counts(previous);
        let to = format_replica_counts(now);
        if from != to {
            changes.push(BucketChange::Replicas { from, to });
        }
        changes.into_iter().map(|change| (bucket.clone(), change)).collect::<Vec<_>>()
    };
    after.spec().buckets.iter().flat_map(change_for).collect()
}

/// Returns whether any partition's owners or their order differ between the layouts.
#[must_use]
pub(crate) fn owners_change(before: &Layout, after: &Layout) -> bool {
    let lists = |layout: &Layout| -> BTreeMap<String, (u8, Vec<StoreId>)> {
        let stores = |table: &RegionOwners| table.owners.iter().map(|owner| layout.member(*owner).store).collect();
        layout.spec().regions.iter().map(|table| (table.region.clone(), (table.width, stores(table)))).collect()
    };
    lists(before) != lists(after)
}

/// Formats a bucket's replica count with its per-region overrides, for example `3 (us 1)`.
fn format_replica_counts(settings: &BucketSettings) -> String {
    let mut words = settings.n.to_string();
    if !settings.n_in_region.is_empty() {
        let by_region: Vec<String> = settings.n_in_region.iter().map(|(region, n)| format!("{region} {n}")).collect();
        words += &format!(" ({})", by_region.join(", "));
    }
    words
}

/// Iterates over the members of `next`, then those it removes.
fn old_and_new_members<'a>(newest: &'a Layout, next: &'a Layout) -> impl Iterator<Item = &'a Member> {
    let gone = newest.members().iter().filter(|member| !next.has_store(member.store));
    next.members().iter().chain(gone)
}

/// Returns the highest replica count of any bucket in a region.
fn max_replicas_in(layout: &Layout, region: &str) -> u8 {
    let all = layout.spec().buckets.values().chain([&layout.spec().default_bucket]);
    all.map(|settings| settings.n_in(region)).max().unwrap_or(0)
}

/// Returns a partition's owners at the highest replica count, region by region.
fn owners(layout: &Layout, partition: PartitionId) -> Vec<StoreId> {
    let owners_in =
        |table: &RegionOwners| table.first_owners(partition, max_replicas_in(layout, &table.region)).to_vec();
    layout.spec().regions.iter().flat_map(owners_in).map(|owner| layout.member(owner).store).collect()
}

fn transitions_of(
    newest: &Layout,
    next: &Layout,
    replaced: &BTreeMap<StoreId, StoreId>,
    store: StoreId,
) -> Vec<MemberTransition> {
    let find = |layout: &Layout, store| layout.member_with(store).cloned();
    let (old, new) = match (find(newest, store), find(next, store)) {
        (Some(old), Some(new)) => (old, new),
        (None, Some(new)) => {
            let successor = newest.member_by_node(new.node).map(|index| newest.member(index).store);
            let named = replaced.iter().find(|(_, by)| **by == store).map(|(old, _)| *old);
            let old = named.or(successor).and_then(|old| find(newest, old));
            return vec![old.map_or(MemberTransition::Joins, |old| MemberTransition::Replaces(old.name))];
        }
        (Some(old), None) => {
            let successor = next.member_by_node(old.node).map(|index| next.member(index).store);
            let replacement =
                replaced.get(&store).copied().or(successor).and_then(|replacement| find(next, replacement));
            return vec![match replacement {
                Some(replacement) => MemberTransition::ReplacedBy(replacement.name),
                None if old.weight == 0 => MemberTransition::LeftOut,
                None => MemberTransition::Removed,
            }];
        }
        (None, None) => return Vec::new(),
    };

    let mut changes = Vec::new();
    match (old.weight, new.weight) {
        (from, to) if from == to => {}
        (_, 0) => changes.push(MemberTransition::Leaves),
        (0, _) => changes.push(MemberTransition::Stays),
        (from, to) => changes.push(MemberTransition::Weight { from, to }),
    }
    if old.zone != new.zone {
        changes.push(MemberTransition::Zone { from: old.zone, to: new.zone });
    }
    if old.region != new.region {
        changes.push(MemberTransition::Region { from: old.region, to: new.region });
    }
    changes
}

fn zone_rows(
    newest: &Layout,
    next: &Layout,
    before: &BTreeMap<StoreId, usize>,
    after: &BTreeMap<StoreId, usize>,
) -> Vec<ZoneRow> {
    let place = |member: &Member| (member.region.clone(), member.zone.clone());
    let places: BTreeSet<_> = newest.members().iter().chain(next.members()).map(place).collect();
    let sum = |layout: &Layout, at: &(String, String), counts: &BTreeMap<StoreId, usize>| -> usize {
        let colocated = layout.members().iter().filter(|member| place(member) == *at);
        colocated.filter_map(|member| counts.get(&member.store)).sum()
    };

    let row = |at: (String, String)| ZoneRow {
        members: next.members().iter().filter(|member| place(member) == at && member.weight > 0).count(),
        before: sum(newest, &at, before),
        after: sum(next, &at, after),
        region: at.0,
        zone: at.1,
    };
    places.into_iter().map(row).collect()
}
