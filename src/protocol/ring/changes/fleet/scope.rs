//! Finds the partitions of each bucket that may lack a quorum write once some members are removed.

use std::collections::{BTreeMap, BTreeSet};

use super::rules::{Report, Reports};
use crate::protocol::ring::changes::live::{LayoutReplicaSet, RegionReplicaSet, replicas_of, settings_of};
use crate::protocol::ring::changes::movers::{Movers, sources_of};
use crate::protocol::ring::changes::sync::FinishedTransfers;
use crate::protocol::ring::{Chain, ChainView, Grid, Layout};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// A set of partitions, as one bit for each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Partitions(pub(crate) Vec<u8>);

impl Partitions {
    pub(super) fn matching(grid: Grid, matches: &dyn Fn(PartitionId) -> bool) -> Self {
        let mut bytes = vec![0; grid.q().div_ceil(8) as usize];
        for PartitionId(number) in grid.partitions().filter(|partition| matches(*partition)) {
            bytes[number as usize / 8] |= 1 << (number % 8);
        }
        Self(bytes)
    }

    fn contains(&self, PartitionId(number): PartitionId) -> bool {
        self.0.get(number as usize / 8).is_some_and(|byte| byte & (1 << (number % 8)) != 0)
    }

    fn len(&self) -> u32 {
        self.0.iter().map(|byte| byte.count_ones()).sum()
    }
}

/// The parts of a fleet's stores that its unaccepted losses close.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LossScope {
    /// The fleet's count of losses when all stores were last open.
    pub(in crate::protocol::ring) since: u32,
    /// The closed partitions of every bucket that `buckets` does not list.
    pub(in crate::protocol::ring) default: Partitions,
    pub(in crate::protocol::ring) buckets: BTreeMap<Bucket, Partitions>,
}

impl LossScope {
    fn of(&self, bucket: &Bucket) -> &Partitions {
        self.buckets.get(bucket).or_else(|| self.buckets.get(&bucket.parent()?)).unwrap_or(&self.default)
    }

    pub(super) fn closes_nothing(&self) -> bool {
        self.default.len() == 0 && self.buckets.is_empty()
    }

    pub(super) fn closes_everything(&self, grid: Grid) -> bool {
        self.default.len() == grid.q() && self.buckets.is_empty()
    }

    /// Adds the parts that an earlier loss has closed.
    pub(super) fn union(&self, earlier: &Self) -> Self {
        let both =
            |one: &Partitions, other: &Partitions| Partitions(one.0.iter().zip(&other.0).map(|(a, b)| a | b).collect());
        let default = both(&self.default, &earlier.default);
        let mut buckets = BTreeMap::new();
        for bucket in self.buckets.keys().chain(earlier.buckets.keys()) {
            let closed = both(self.of(bucket), earlier.of(bucket));
            if closed != default {
                buckets.insert(bucket.clone(), closed);
            }
        }
        Self { since: earlier.since, default, buckets }
    }
}

impl Layout {
    /// Returns `None` if the stores are all open or all closed.
    pub(super) fn loss_scope(&self) -> Option<&LossScope> {
        self.trailer()?.loss_scope.as_ref()
    }

    pub(crate) fn closes_all_stores(&self) -> bool {
        self.fleet().is_some_and(|fleet| fleet.is_lost()) && self.loss_scope().is_none()
    }

    /// Returns the number of a store bucket's partitions that a loss has closed. `None` selects the unconfigured buckets.
    pub(crate) fn closed_partitions(&self, bucket: Option<&Bucket>) -> u32 {
        let Some(scope) = self.loss_scope() else { return if self.closes_all_stores() { self.grid().q() } else { 0 } };
        let closed = bucket.map_or(&scope.default, |bucket| scope.of(bucket)).len();
        // A key's transaction record, or the pages of its collection, can be in any partition.
        if closed > 0 && settings_of(self, bucket).has_transactions() { self.grid().q() } else { closed }
    }

    pub(crate) fn is_closed(&self, bucket: &Bucket, partition: PartitionId) -> bool {
        self.closed_partitions(Some(bucket)) == self.grid().q()
            || self.loss_scope().is_some_and(|scope| scope.of(bucket).contains(partition))
    }
}

/// A member's copy of all data that it shared with another, which has then stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RegionalCopy {
    pub(crate) holder: StoreId,
    pub(crate) source: StoreId,
    /// The source's newest layout, if some member of its region lacks its copy. Otherwise every later owner inherits the data.
    pub(crate) until_layout: Option<u64>,
}

impl RegionalCopy {
    /// Extends the copy to later layouts once each member of its region has it or has stopped too. No later owner can then
    /// get its data from a member that lacks the copy. `all` has the copies that any member has reported.
    pub(crate) fn extend(&mut self, newest: &Layout, all: &[Self]) {
        let has_stopped = |store| all.iter().any(|copy| copy.source == store);
        let has_copy = |store| all.iter().any(|copy| copy.source == self.source && copy.holder == store);
        let mut in_region = newest.stores().filter(|store| newest.region_of(*store) == newest.region_of(self.source));
        if self.until_layout == Some(newest.version()) && in_region.all(|store| has_stopped(store) || has_copy(store)) {
            self.until_layout = None;
        }
    }
}

/// The partitions that a member has copied from those that are leaving, in an unfinished change.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Transferred {
    /// The first layout with the placement that they were copied for.
    pub(crate) placed_since: u64,
    pub(crate) by_source: BTreeMap<StoreId, Partitions>,
}

impl Transferred {
    pub(crate) fn of(chain: &Chain, finished: &FinishedTransfers) -> Self {
        let newest = chain.newest();
        let placed_since = chain.placed_since();
        let mut sources: BTreeSet<StoreId> = finished.iter().map(|(_, source, _)| source).collect();
        sources.retain(|source| !newest.is_owner(*source));

        let copied_from = |source| {
            Partitions::matching(newest.grid(), &|partition| finished.acked(partition, source) >= placed_since)
        };
        Self { placed_since, by_source: sources.into_iter().map(|source| (source, copied_from(source))).collect() }
    }
}

/// The facts that decide which writes a removal may lose.
pub(super) struct Casualties<'a> {
    pub(super) view: ChainView<'a>,
    pub(super) removed: &'a BTreeSet<StoreId>,
    pub(super) unsynced: &'a BTreeSet<StoreId>,
    /// The survivors' reports, for the copies that they have.
    pub(super) reports: &'a Reports,
    /// Whether the removal is forced. Its members may then go on in another branch, which must not serve the same keys.
    pub(super) is_forced: bool,
}

impl Casualties<'_> {
    /// Returns the parts in which a write quorum, of one region or of all, may have had no survivor.
    pub(super) fn scope(&self) -> LossScope {
        let newest = self.view.chain.newest();
        let layouts = self.layouts_with_own_writes();
        let at_risk = |bucket: Option<&Bucket>| {
            let is_stored = |layout: &&&Layout| !settings_of(layout, bucket).kind().is_cache();
            Partitions::matching(newest.grid(), &|partition| {
                layouts.iter().filter(is_stored).any(|layout| self.is_at_risk(layout, partition, bucket))
            })
        };

        let default = at_risk(None);
        let mut buckets = BTreeMap::new();
        let with_own_counts = layouts.iter().flat_map(|layout| layout.buckets_with_own_counts());
        for bucket in with_own_counts.filter(|bucket| !newest.settings(bucket).kind().is_cache()) {
            let closed = at_risk(Some(bucket));
            if closed != default {
                buckets.insert(bucket.clone(), closed);
            }
        }
        LossScope { since: newest.fleet().map_or(0, |fleet| fleet.losses), default, buckets }
    }

    /// Returns the layouts in which a write may have been acknowledged without a quorum in an earlier one. No write uses a
    /// layout alone until each member that moves data for it has switched its reads, which this node does not once it has
    /// proposed the removal.
    fn layouts_with_own_writes(&self) -> Vec<&Layout> {
        let me = self.view.me;
        let mut layouts: Vec<&Layout> = Vec::new();
        for layout in self.view.since_complete() {
            let awaits_me = |older: &&Layout| Movers::between(older, layout, &BTreeSet::new()).all.contains(&me);
            let can_hold_back = !self.is_forced && self.survives(me) && self.view.own().sync_ack < layout.version();
            if layouts.is_empty() || !(can_hold_back && layouts.iter().all(awaits_me)) {
                layouts.push(layout);
            }
        }
        layouts
    }

    fn is_at_risk(&self, layout: &Layout, partition: PartitionId, bucket: Option<&Bucket>) -> bool {
        let replicas = replicas_of(layout, partition, bucket);
        let is_short = |region| {
            self.is_short(region, |owner| self.is_evacuated(layout, region, owner))
                && !self.is_handed_over(&replicas, region, partition, bucket)
        };

        // If no region has lost a majority, then neither have all together.
        replicas.regions.iter().any(is_short) || self.is_forced && replicas.regions.is_empty()
    }

    /// Returns whether a write quorum of the region may consist of owners that are lost and were not copied.
    fn is_short(&self, region: &RegionReplicaSet<'_>, is_copied: impl Fn(StoreId) -> bool) -> bool {
        let lost = region.owners.iter().filter(|owner| !self.survives(**owner) && !is_copied(**owner)).count();
        2 * lost + usize::from(self.is_forced) > region.owners.len()
    }

    /// Returns whether `source` has left its data with a surviving owner before it stopped during a cut.
    fn is_evacuated(&self, layout: &Layout, region: &RegionReplicaSet<'_>, source: StoreId) -> bool {
        let is_usable = |copy: &RegionalCopy| {
            let has_copy =
                |owner| copy.until_layout.is_none_or(|last| layout.version() <= last && owner == copy.holder);
            copy.source == source && region.owners.iter().any(|owner| self.survives(*owner) && has_copy(*owner))
        };
        self.reports.values().flat_map(|report| &report.copies).any(is_usable)
    }

    /// Returns whether each new owner in the region has copied enough old ones to get every quorum write. One would not do,
    /// because the write must end up on a majority.
    fn is_handed_over(
        &self,
        old: &LayoutReplicaSet<'_>,
        region: &RegionReplicaSet<'_>,
        partition: PartitionId,
        bucket: Option<&Bucket>,
    ) -> bool {
        let newest = self.view.chain.newest();
        // The removal of an owner would choose other new owners.
        if self.removed.iter().any(|store| newest.is_owner(*store)) {
            return false;
        }

        let new = replicas_of(newest, partition, bucket);
        let owners = new.regions.iter().filter(|it| it.region == region.region).flat_map(|it| &it.owners).copied();
        let gainers: Vec<StoreId> = owners.filter(|owner| sources_of(old, &new, *owner, |_| true).is_some()).collect();
        let placed_since = self.view.chain.placed_since();
        let has_all_writes = |gainer: &StoreId| {
            let Some(Report { transferred, .. }) = self.reports.get(gainer) else { return false };
            let has_copied = |source| transferred.by_source.get(&source).is_some_and(|it| it.contains(partition));
            self.survives(*gainer) && transferred.placed_since == placed_since && !self.is_short(region, has_copied)
        };
        !gainers.is_empty() && gainers.iter().all(has_all_writes)
    }

    fn survives(&self, store: StoreId) -> bool {
        [self.removed, self.unsynced, self.view.chain.removed_stores()].iter().all(|stores| !stores.contains(&store))
    }
}
