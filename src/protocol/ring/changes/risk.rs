//! Risk analysis of a plan: partitions without a live quorum, and writes that only skipped stores may have.
//!
//! No data is copied from a skipped store. A write acknowledged by a majority survives if fewer than a majority of its
//! owners have been skipped *since the last complete layout*, counting unsynced owners as skipped. This must hold in
//! that layout and in every later one that may have replaced it on some node, since writes may then have bypassed the
//! older one.
//!
//! Caches are never at risk: they store no primary data, and need no quorum.

use std::collections::BTreeSet;
use std::fmt;

use super::change::has_same_placement;
use super::live::{RegionReplicaSet, replicas_of};
use super::movers::{Movers, stored_placements};
use crate::protocol::ring::{Chain, Layout};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// The partitions of one layout, region and bucket placement that have too few replicas left.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaShortfall {
    /// The layout version.
    pub version: u64,
    /// The region, or `None` for the count across all regions.
    pub region: Option<String>,
    /// An example bucket with this placement, or `None` for unconfigured buckets.
    pub bucket: Option<Bucket>,
    /// The first affected partition.
    pub partition: PartitionId,
    /// Total number of affected partitions.
    pub partitions: usize,
    /// Number of replicas left in the first affected partition.
    pub left: usize,
    /// The effective N.
    pub n: usize,
    /// Number of replicas in a majority quorum.
    pub quorum: usize,
}

impl fmt::Display for ReplicaShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, region, bucket, partition, partitions, left, n, quorum } = self;
        if let (0, Some(bucket)) = (n, bucket) {
            return write!(
                f,
                "layout {version}: no region holds bucket {bucket} or others with the same replica counts; add \
                 one with `quorate bucket set {bucket} regions.NAME=N`"
            );
        }

        write!(f, "layout {version}: partition {partition}")?;
        if *partitions > 1 {
            write!(f, " and {} more", partitions - 1)?;
        }
        region.iter().try_for_each(|region| write!(f, " in region {region}"))?;
        bucket.iter().try_for_each(|bucket| write!(f, ", bucket {bucket} and others with the same replica counts"))?;
        write!(f, ": {left} of {n} replicas would be left, a quorum needs {quorum}")
    }
}

/// Returns the partitions in which fewer than a majority of owners are up, so that quorum writes would fail. Used to
/// check plans and by `status`.
#[must_use]
pub(crate) fn unavailable_partitions(plan: &Layout, is_alive: impl Fn(StoreId) -> bool) -> Vec<ReplicaShortfall> {
    find_shortfalls(plan, |left, n| left < n / 2 + 1, &is_alive)
}

/// A store and its `sync_ack` version when it accepted a layout. It promises not to `sync_ack` anything older than that
/// layout afterwards.
pub type Pledge = (StoreId, u64);

/// Returns the partitions that may lose majority-acknowledged writes if `skipped` are removed. A non-empty result
/// requires `--accept-data-loss`.
///
/// Stores removed since the last complete layout also count as lost. A layout is ignored if a surviving member that moves
/// data for it has an older entry in `pledges`, the `sync_ack` version that it reported when it set its fence. No write
/// can then have used only that layout.
#[must_use]
pub fn data_loss_risks(
    chain: &Chain,
    skipped: &BTreeSet<StoreId>,
    unsynced: &BTreeSet<StoreId>,
    pledges: &[Pledge],
) -> Vec<ReplicaShortfall> {
    let gone = |store: StoreId| skipped.contains(&store) || chain.removed_stores().contains(&store);
    let mut layouts: Vec<&Layout> = Vec::new();
    for layout in chain.live() {
        let mut blockers: BTreeSet<StoreId> = pledges
            .iter()
            .filter(|(store, sync_ack)| !gone(*store) && *sync_ack < layout.version())
            .map(|p| p.0)
            .collect();
        for older in &layouts {
            if !blockers.is_empty() {
                blockers = &blockers & &Movers::between(older, layout, &BTreeSet::new()).all;
            }
        }
        let is_repeat = layouts.last().is_some_and(|last| has_same_placement(last, layout));
        if layouts.is_empty() || blockers.is_empty() && !is_repeat {
            layouts.push(layout);
        }
    }

    let has_data = |store: StoreId| !gone(store) && !unsynced.contains(&store);
    let lost = |left: usize, n: usize| n - left > n / 2;
    layouts.into_iter().flat_map(|layout| find_shortfalls(layout, lost, &has_data)).collect()
}

/// Finds the partitions whose surviving owner count satisfies `short`, per region and across regions.
fn find_shortfalls(
    layout: &Layout,
    short: impl Fn(usize, usize) -> bool,
    left: &impl Fn(StoreId) -> bool,
) -> Vec<ReplicaShortfall> {
    let mut found: Vec<ReplicaShortfall> = Vec::new();
    for bucket in stored_placements(std::slice::from_ref(layout)) {
        for partition in layout.grid().partitions() {
            let lists = replicas_of(layout, partition, bucket.as_ref());
            let count = |sets: &[&RegionReplicaSet<'_>]| {
                let all = sets.iter().flat_map(|region| &region.owners);
                (all.clone().filter(|owner| left(**owner)).count(), all.count())
            };
            let each = lists.regions.iter().map(|region| (Some(region.region.to_owned()), count(&[region])));
            let over_all = (None, count(&lists.regions.iter().collect::<Vec<_>>()));
            // Includes a bucket stored in no region, reported as 0 of 0.
            let over_all = (lists.regions.len() != 1).then_some(over_all);

            for (region, (left, n)) in each.chain(over_all).filter(|(_, (left, n))| short(*left, *n)) {
                match found.iter_mut().find(|candidate| candidate.region == region && candidate.bucket == bucket) {
                    Some(known) => known.partitions += 1,
                    None => found.push(ReplicaShortfall {
                        version: layout.version(),
                        region,
                        bucket: bucket.clone(),
                        partition,
                        partitions: 1,
                        left,
                        n,
                        quorum: n / 2 + 1,
                    }),
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests;
