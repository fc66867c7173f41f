//! Rules for which data a node must fetch before it is synced to a layout.
//!
//! A node is synced to version v once, for each partition it gains, it has merged the full state of its sources (see
//! `movers`) in every older live layout that is not fenced. Each source must be read after it acked the layout since which
//! the partition has had v's replicas: earlier writes are then in the copy, and later ones also go to those replicas. A
//! transfer therefore outlasts successors that leave its partition alone.
//!
//! An existing owner must also merge in two cases (`must_resync`). If the replica set shrinks, a write on a majority
//! of the old set may be on a minority of the new one. If the owner changes region, it may lack writes acknowledged by
//! that region's local quorum.

use std::collections::{BTreeMap, BTreeSet};

use super::change::has_same_placement;
use super::live::{ChainView, LayoutReplicaSet, replicas_of, settings_of};
use super::movers::{has_same_replicas, sources_of};
use crate::protocol::ring::settings::exclusion::has_nothing_to_move;
use crate::protocol::ring::{Chain, Layout};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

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
pub(crate) fn must_resync(older: &LayoutReplicaSet<'_>, newer: &LayoutReplicaSet<'_>, owner: StoreId) -> bool {
    let home = newer.regions.iter().find(|region| region.owners.contains(&owner));
    newer.stores().count() < older.stores().count()
        || home.is_some_and(|after| {
            let before = older.regions.iter().find(|before| before.region == after.region);
            before.is_none_or(|before| !before.owners.contains(&owner) || after.owners.len() < before.owners.len())
        })
}

/// Returns one representative bucket for each distinct placement in the live layouts. `None` represents unconfigured
/// buckets.
#[must_use]
pub(crate) fn placements(live: &[Layout]) -> Vec<Option<Bucket>> {
    let counts = |bucket: Option<&Bucket>| -> Vec<Vec<u8>> {
        let in_layout =
            |layout: &Layout| layout.regions().map(|region| settings_of(layout, bucket).n_in(region)).collect();
        live.iter().map(in_layout).collect()
    };

    let default = counts(None);
    let mut seen = BTreeSet::new();
    let configured: BTreeSet<&Bucket> = live.iter().flat_map(Layout::buckets_with_own_counts).collect();
    let distinct = configured.into_iter().filter(|bucket| {
        let counts = counts(Some(bucket));
        // A cache or an empty bucket moves no data, so it must not represent one that does.
        let is_exempt =
            |layout: &Layout| (layout.settings(bucket).kind().is_cache(), layout.settings(bucket).was_empty());
        counts != default && seen.insert((counts, live.iter().map(is_exempt).collect::<Vec<_>>()))
    });
    std::iter::once(None).chain(distinct.cloned().map(Some)).collect()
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
        let newest = self.chain.live().len() - 1;
        if newest == 0 || self.own().synced.contains(&self.chain.newest().version()) {
            return Vec::new();
        }

        let placements = placements(self.chain.live());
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
        let live = self.chain.live();
        let own = self.own();
        let placements = placements(live);
        let claimable = |index: &usize| {
            let layout = &live[*index];
            let version = layout.version();
            own.ack >= version
                && !own.synced.contains(&version)
                && layout.has_store(self.me)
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

    /// Returns whether this node lacks data that it owns in `complete`, a later layout that the cluster has completed.
    /// The change would have waited for this node, so its data directory was rolled back.
    ///
    /// A bucket whose settings have changed proves nothing. It may have got its replicas while it was empty, even if it no
    /// longer has the mark.
    pub(crate) fn has_missed_transfers(&self, merged: &FinishedTransfers, complete: &Layout) -> bool {
        let mut layouts = self.chain.distinct_live();
        layouts.push(complete.clone());
        let is_unchanged = |bucket: &Option<&Bucket>| {
            let settings = settings_of(complete, *bucket);
            bucket.is_none() || self.chain.live().iter().all(|layout| settings_of(layout, *bucket) == settings)
        };

        super::movers::stored_placements(&layouts).iter().map(Option::as_ref).filter(is_unchanged).any(|bucket| {
            complete.grid().partitions().any(|partition| {
                let has_data = |layout: &Layout| self.is_synced_owner(merged, layout.version(), partition, bucket);
                replicas_of(complete, partition, bucket).contains(self.me) && !self.chain.live().iter().any(has_data)
            })
        })
    }

    /// Returns the sources this node must still fetch a partition from to sync to the live layout at index `upto`.
    fn missing_sources(
        &self,
        merged: &FinishedTransfers,
        partition: PartitionId,
        bucket: Option<&Bucket>,
        upto: usize,
    ) -> BTreeSet<StoreId> {
        let mut missing = BTreeSet::new();
        let Some((layout, older)) = self.chain.live()[..=upto].split_last() else { return missing };
        if self.own().synced.contains(&layout.version()) || settings_of(layout, bucket).kind().is_cache() {
            return missing;
        }
        let replicas = replicas_of(layout, partition, bucket);
        if !replicas.contains(self.me) {
            return missing;
        }

        let is_removed = |store| self.chain.removed_stores().contains(&store);
        let is_usable =
            |store| !is_removed(store) && self.has_confirmations() && self.confirmations_of(store).is_some();
        let mut unchanged_since = None;
        let mut counted = layout;
        for older in older.iter().rev() {
            if has_same_placement(older, counted) {
                continue;
            }
            let before = replicas_of(older, partition, bucket);
            if has_same_replicas(&before, &replicas) || has_nothing_to_move(older, layout, bucket) {
                counted = older;
                continue;
            }

            let since = *unchanged_since.get_or_insert(older.version() + 1);
            let Some(sources) = sources_of(&before, &replicas, self.me, is_usable) else { continue };
            if !self.is_fenced(older) {
                let is_missing = |source: &StoreId| !is_removed(*source) && merged.acked(partition, *source) < since;
                missing.extend(sources.into_iter().filter(is_missing));
                counted = older;
            }
        }
        missing
    }
}

#[cfg(test)]
mod tests;
