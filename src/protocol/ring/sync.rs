//! Rules for which data a node must fetch before it is synced to a layout.
//!
//! A node is synced to version v once, for each partition it gains, it has merged the full state of *every* non-removed
//! owner in the older live layouts. One source is not enough, since a write may be on any W of them. Each source must
//! be read after it acked v: earlier writes are then in the copy, and later ones also go to v's owners.
//!
//! An existing owner must also merge in two cases ([`must_resync`]). If the replica set shrinks, a write on a majority
//! of the old set may be on a minority of the new one. If the owner changes region, it may lack writes acknowledged by
//! that region's local quorum.
//!
//! Any other owner that was synced in the previous layout fetches nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::live::{ChainView, LayoutReplicaSet, replicas_of};
use super::{Chain, Layout};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

pub use crate::protocol::ring::compat::sync_aliases::*;

/// Finished transfers: per partition and source, the layout version the source had acked when the transfer began.
/// Transferred data must be flushed before the node reports `synced`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct FinishedTransfers(BTreeMap<(PartitionId, StoreId), u64>);

impl FinishedTransfers {
    /// Records a full transfer of `partition` from `source`, begun after the source acked version `acked`.
    pub fn record(&mut self, partition: PartitionId, source: StoreId, acked: u64) {
        let known = self.0.entry((partition, source)).or_default();
        *known = acked.max(*known);
    }

    /// Drops the records for completed layouts and for `deleted` partitions.
    pub fn prune(&mut self, chain: &Chain, deleted: &BTreeSet<PartitionId>) {
        self.0.retain(|(partition, _), acked| *acked > chain.live_from() && !deleted.contains(partition));
    }

    /// Iterates over (partition, source, acked version) records.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, StoreId, u64)> {
        self.0.iter().map(|((partition, source), acked)| (*partition, *source, *acked))
    }

    /// Returns the version `source` had acked at the last transfer of `partition`, or 0 if there was none.
    #[must_use]
    pub fn acked(&self, partition: PartitionId, source: StoreId) -> u64 {
        self.0.get(&(partition, source)).copied().unwrap_or(0)
    }
}

/// A partition that this node must fetch before it is synced.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PendingTransfer {
    /// The partition.
    pub partition: PartitionId,
    /// The sources still to fetch from. Each can be read as soon as it has acked the layout.
    pub sources: BTreeSet<StoreId>,
}

/// Returns whether an owner in both layouts must still fetch the partition. It must if it changed region, since
/// `local_` writes there did not need it, or if the replica set shrank overall or in its region. Otherwise the share of
/// owners that have a write cannot fall.
#[must_use]
pub fn must_resync(older: &LayoutReplicaSet<'_>, newer: &LayoutReplicaSet<'_>, owner: StoreId) -> bool {
    let fewer = |before: &BTreeSet<StoreId>, after: &BTreeSet<StoreId>| {
        after.difference(before).count() < before.difference(after).count()
    };
    let owners_in = |at: &LayoutReplicaSet<'_>, region: &str| -> BTreeSet<StoreId> {
        at.regions.iter().filter(|r| r.region == region).flat_map(|r| r.owners.iter().copied()).collect()
    };
    let home = newer.regions.iter().find(|region| region.owners.contains(&owner)).map(|region| region.region);
    fewer(&older.stores().collect(), &newer.stores().collect())
        || home.is_some_and(|home| {
            let before = owners_in(older, home);
            !before.contains(&owner) || fewer(&before, &owners_in(newer, home))
        })
}

/// Returns one representative bucket for each distinct placement in the live layouts. `None` represents unconfigured
/// buckets.
#[must_use]
pub fn placements(live: &[Layout]) -> Vec<Option<Bucket>> {
    let mut seen = BTreeSet::new();
    let configured: BTreeSet<&Bucket> = live.iter().flat_map(|layout| layout.spec().buckets.keys()).collect();
    let all = std::iter::once(None).chain(configured.into_iter().cloned().map(Some));
    all.filter(|bucket| {
        let n = |layout: &Layout| -> Vec<u8> {
            let settings = super::live::settings_of(layout, bucket.as_ref());
            layout.regions().map(|region| settings.n_in(region)).collect()
        };
        seen.insert(live.iter().map(n).collect::<Vec<_>>())
    })
    .collect()
}

/// Returns whether `me` gains the partition after version `known` without owning it in an earlier live layout. It must
/// then take a new ownership ID and delete any leftover data, which is stale. An existing owner never deletes, because
/// it may store acknowledged writes.
///
/// Delete before flushing the history, so that the result is the same after a crash in between.
#[must_use]
pub fn must_clear_partition(
    chain: &Chain,
    known: u64,
    me: StoreId,
    partition: PartitionId,
    bucket: Option<&Bucket>,
) -> bool {
    let owned = |layout: &Layout| replicas_of(layout, partition, bucket).contains(me);
    let (older, newer): (Vec<_>, Vec<_>) = chain.live().iter().partition(|layout| layout.version() <= known);
    newer.into_iter().any(owned) && !older.into_iter().any(owned)
}

impl ChainView<'_> {
    /// Returns whether this node owns the partition's objects in no live layout. It may then delete them, once a final
    /// comparison shows that the newest layout's owners have every key.
    #[must_use]
    pub fn may_delete(&self, partition: PartitionId, bucket: Option<&Bucket>) -> bool {
        !self.chain.live().iter().any(|layout| replicas_of(layout, partition, bucket).contains(self.me))
    }

    /// Returns the transfers still needed for the newest layout. Those only needed by an aborted layout are omitted.
    #[must_use]
    pub fn pending_transfers(&self, merged: &FinishedTransfers) -> Vec<PendingTransfer> {
        let placements = placements(self.chain.live());
        let newest = self.chain.live().len() - 1;
        let gain = |partition| {
            let missing =
                placements.iter().flat_map(|bucket| self.missing_sources(merged, partition, bucket.as_ref(), newest));
            PendingTransfer { partition, sources: missing.collect() }
        };
        let gains = self.chain.newest().grid().partitions().map(gain);
        gains.filter(|gain| !gain.sources.is_empty()).collect()
    }

    /// Returns the live versions that this member has acked and synced to but not yet reported as `synced`. Flush the
    /// transferred data before reporting, regardless of `durability`.
    #[must_use]
    pub fn newly_synced_versions(&self, merged: &FinishedTransfers) -> BTreeSet<u64> {
        let (live, own) = (self.chain.live(), self.own());
        let placements = placements(live);
        let claimable = |index: &usize| {
            let layout = &live[*index];
            let version = layout.version();
            own.ack >= version
                && !own.synced.contains(&version)
                && layout.member_by_store(self.me).is_some()
                && layout.grid().partitions().all(|partition| {
                    placements
                        .iter()
                        .all(|bucket| self.missing_sources(merged, partition, bucket.as_ref(), *index).is_empty())
                })
        };
        (0..live.len()).filter(claimable).map(|index| live[index].version()).collect()
    }

    /// Returns whether this node is a synced owner of the partition in a live layout, and so can serve its reads.
    #[must_use]
    pub fn is_synced_owner(
        &self,
        merged: &FinishedTransfers,
        version: u64,
        partition: PartitionId,
        bucket: Option<&Bucket>,
    ) -> bool {
        let Some(index) = self.chain.live().iter().position(|layout| layout.version() == version) else { return false };
        replicas_of(&self.chain.live()[index], partition, bucket).contains(self.me)
            && self.missing_sources(merged, partition, bucket, index).is_empty()
    }

    /// Returns the sources this node must still fetch a partition from to sync to the live layout at index `upto`.
    fn missing_sources(
        &self,
        merged: &FinishedTransfers,
        partition: PartitionId,
        bucket: Option<&Bucket>,
        upto: usize,
    ) -> BTreeSet<StoreId> {
        let live = &self.chain.live()[..=upto];
        let lists: Vec<LayoutReplicaSet<'_>> =
            live.iter().map(|layout| replicas_of(layout, partition, bucket)).collect();
        let mut missing = BTreeSet::new();
        // The oldest live layout is complete and needs no transfers.
        for (index, list) in lists.iter().enumerate().skip(1) {
            let version = list.version;
            let before = &lists[index - 1];
            let retains = || before.contains(self.me) && !must_resync(before, list, self.me) && missing.is_empty();
            if !list.contains(self.me) || self.own().synced.contains(&version) || retains() {
                missing.clear();
                continue;
            }
            let is_missing = |source: &StoreId| {
                *source != self.me
                    && !self.chain.removed_stores().contains(source)
                    && merged.acked(partition, *source) < version
            };
            missing = lists[..index].iter().flat_map(LayoutReplicaSet::stores).filter(is_missing).collect();
        }
        missing
    }
}

#[cfg(test)]
mod tests;
