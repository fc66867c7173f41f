//! The members that move data between two layouts.
//!
//! A *gainer* must fetch a partition, and a *departer* stops owning one. A gainer's *sources* are normally the departers,
//! whose acks it takes over, so that each write stays on as many replicas as before. All other members are *bystanders*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::change::has_same_placement;
use super::live::{LayoutReplicaSet, replicas_of, settings_of};
use super::sync::{must_resync, placements};
use crate::protocol::ring::settings::exclusion::has_nothing_to_move;
use crate::protocol::ring::{Chain, ChainView, Layout, LayoutHash};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// The members that a change waits for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Movers {
    pub(crate) gainers: BTreeSet<StoreId>,
    /// The gainers, departers, sources and leaving members.
    pub(crate) all: BTreeSet<StoreId>,
}

/// The movers to one layout, by the older layout and the members that have been removed since.
///
/// Finding them examines every partition, and several tasks ask for them at each step of a change.
#[derive(Clone, Default)]
pub(in crate::protocol::ring) struct KnownMovers(Arc<Mutex<BTreeMap<MoversKey, Movers>>>);

type MoversKey = (LayoutHash, Vec<StoreId>);

impl Movers {
    /// Returns the movers from `older` to `newer`. No data is copied from a `removed` store.
    pub(crate) fn between(older: &Layout, newer: &Layout, removed: &BTreeSet<StoreId>) -> Self {
        let mut movers = Self::default();
        movers.add(older, newer, removed);
        movers
    }

    fn add(&mut self, older: &Layout, newer: &Layout, removed: &BTreeSet<StoreId>) {
        // A leaving member may still have hints to deliver.
        self.all.extend(newer.leaving().map(|member| member.store));
        if has_same_placement(older, newer) {
            return;
        }

        let key = (older.hash(), newer.stores().filter(|store| removed.contains(store)).collect());
        let mut known = newer.known_movers.0.lock();
        let found = known.entry(key).or_insert_with(|| Self::find(older, newer, removed));
        self.gainers.extend(&found.gainers);
        self.all.extend(&found.all);
    }

    fn find(older: &Layout, newer: &Layout, removed: &BTreeSet<StoreId>) -> Self {
        let mut movers = Self::default();
        let is_usable = |store| !removed.contains(&store) && newer.has_store(store);
        for bucket in stored_placements(&[older.clone(), newer.clone()]) {
            let bucket = bucket.as_ref();
            if has_nothing_to_move(older, newer, bucket) {
                continue;
            }
            for partition in newer.grid().partitions() {
                if ordered_owners(older, partition, bucket).eq(ordered_owners(newer, partition, bucket)) {
                    continue;
                }

                let before = replicas_of(older, partition, bucket);
                let after = replicas_of(newer, partition, bucket);
                movers.all.extend(before.stores().filter(|store| !after.contains(*store)));
                for owner in after.stores() {
                    let Some(sources) = sources_of(&before, &after, owner, is_usable) else { continue };
                    movers.gainers.insert(owner);
                    movers.all.insert(owner);
                    movers.all.extend(sources);
                }
            }
        }
        movers
    }
}

/// Iterates over a partition's replicas and their regions, without allocating.
fn ordered_owners<'a>(
    layout: &'a Layout,
    partition: PartitionId,
    bucket: Option<&Bucket>,
) -> impl Iterator<Item = (&'a str, StoreId)> + use<'a> {
    let regions = layout.owners(partition, settings_of(layout, bucket));
    regions.flat_map(move |(region, owners)| owners.iter().map(move |owner| (region, layout.member(*owner).store)))
}

/// Like [`placements`], without those that only caches use in the last layout. A cache has nothing to move.
pub(crate) fn stored_placements(layouts: &[Layout]) -> Vec<Option<Bucket>> {
    let mut buckets = placements(layouts);
    buckets.retain(|bucket| layouts.last().is_some_and(|last| !settings_of(last, bucket.as_ref()).kind().is_cache()));
    buckets
}

/// Returns the stores that `owner` of `newer` must copy from, or `None` if it keeps its copy.
///
/// They are the departers of its region, if the regions only swap owners and all those departers are usable. Otherwise
/// any old owner may have a write that the gainer must take over.
pub(super) fn sources_of(
    older: &LayoutReplicaSet<'_>,
    newer: &LayoutReplicaSet<'_>,
    owner: StoreId,
    is_usable: impl Fn(StoreId) -> bool,
) -> Option<Vec<StoreId>> {
    if has_same_replicas(older, newer) || older.contains(owner) && !must_resync(older, newer, owner) {
        return None;
    }

    let regions = || older.regions.iter().zip(&newer.regions);
    let only_swaps = older.regions.len() == newer.regions.len()
        && regions().all(|(before, after)| {
            let stays_in_region = |store: &StoreId| before.owners.contains(store) || !older.contains(*store);
            before.region == after.region
                && before.owners.len() == after.owners.len()
                && after.owners.iter().all(stays_in_region)
        });

    let home = regions().filter(|(_, after)| after.owners.contains(&owner));
    let departers: Vec<StoreId> =
        home.flat_map(|(before, _)| &before.owners).copied().filter(|store| !newer.contains(*store)).collect();
    if only_swaps && departers.iter().all(|store| is_usable(*store)) {
        return Some(departers);
    }
    Some(older.stores().filter(|store| *store != owner).collect())
}

/// Returns whether the sets have the same stores in each region, in any order.
pub(super) fn has_same_replicas(one: &LayoutReplicaSet<'_>, other: &LayoutReplicaSet<'_>) -> bool {
    one.regions.len() == other.regions.len()
        && one.regions.iter().zip(&other.regions).all(|(one, other)| {
            one.region == other.region
                && one.owners.len() == other.owners.len()
                && one.owners.iter().all(|store| other.owners.contains(store))
        })
}

impl Chain {
    /// Returns the live layouts without those that have their parent's placement.
    pub(crate) fn distinct_live(&self) -> Vec<Layout> {
        let mut layouts = self.live().to_vec();
        layouts.dedup_by(|later, earlier| has_same_placement(earlier, later));
        layouts
    }

    /// Returns the oldest live version from which on all layouts have the same placement.
    pub(crate) fn placed_since(&self) -> u64 {
        self.distinct_live().last().map_or(0, Layout::version)
    }

    /// Returns whether a bucket's replicas in a partition are the same in all live layouts.
    pub(crate) fn keeps_replicas(&self, partition: PartitionId, bucket: Option<&Bucket>) -> bool {
        let newest = self.newest();
        let mut others = self.live().iter().filter(|layout| !has_same_placement(layout, newest));
        others.all(|layout| {
            has_same_replicas(&replicas_of(layout, partition, bucket), &replicas_of(newest, partition, bucket))
        })
    }

    /// Returns whether no stored bucket's replicas in the partition differ between the live layouts.
    pub(crate) fn is_stable(&self, partition: PartitionId) -> bool {
        let layouts = self.distinct_live();
        layouts.len() == 1
            || stored_placements(&layouts).iter().all(|bucket| self.keeps_replicas(partition, bucket.as_ref()))
    }
}

impl ChainView<'_> {
    /// Returns the movers to a live layout from every older one that is not fenced, since writes may use any of those
    /// alone.
    pub(crate) fn movers(&self, layout: &Layout) -> Movers {
        let mut movers = Movers::default();
        let mut previous: Option<&Layout> = None;
        for older in self.chain.live().iter().take_while(|older| older.version() < layout.version()) {
            if previous.is_some_and(|previous| has_same_placement(previous, older)) || self.is_fenced(older) {
                continue;
            }
            movers.add(older, layout, self.chain.removed_stores());
            previous = Some(older);
        }
        movers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ring::layout::tests::member;
    use crate::protocol::ring::{BucketSettings, Grid, planner};

    #[test]
    fn known_movers_equal_those_of_a_fresh_copy_of_the_layout() {
        let members = |count| (1..=count).map(|number| member(number, "home", "z", 1)).collect::<Vec<_>>();
        let first = planner::initial_layout("test", Grid::new(64).unwrap(), 5, BucketSettings::default(), members(12));
        let first = first.unwrap();
        let second = planner::plan(&first, members(13)).unwrap();
        let third = planner::plan(&second, members(14)).unwrap();

        let mut different = BTreeSet::new();
        for older in [&first, &second] {
            for removed in [BTreeSet::new(), third.stores().collect()] {
                let movers = Movers::between(older, &third, &removed);
                assert_eq!(movers, Movers::between(older, &Layout::decode(&third.encode()).unwrap(), &removed));
                different.insert((movers.gainers, movers.all));
            }
        }
        assert!(different.len() > 1, "the cases do not tell the keys apart");
    }
}
