//! Preference lists and fallbacks.
//!
//! Both depend only on the layout and partition, so all nodes agree on owners, coordinator and fallbacks without
//! communicating. The caller filters by liveness.

use std::collections::BTreeMap;

use super::{BucketSettings, Chain, Layout, MemberIndex};
use crate::protocol::types::{PartitionId, StoreId, invariant};

impl Layout {
    /// Returns a partition's owners for a bucket, those in region `home` first. The first that is up and synced
    /// coordinates.
    ///
    /// # Panics
    /// If the grid has no such partition.
    #[must_use]
    pub(crate) fn preference_list(
        &self,
        home: &str,
        partition: PartitionId,
        settings: &BucketSettings,
    ) -> Vec<MemberIndex> {
        let (near, far): (Vec<_>, Vec<_>) = self.owners(partition, settings).partition(|(region, _)| *region == home);
        near.into_iter().chain(far).flat_map(|(_, owners)| owners).copied().collect()
    }

    /// Returns up to `n` fallbacks for the first `n` owners of `partition` in `region`.
    ///
    /// The rest of the owner list comes first, then the region's other non-leaving members. Those are ranked by fewest
    /// fallbacks in their zone, then fewest owners in their zone, then rendezvous hash, so a zone failure affects few
    /// fallbacks.
    ///
    /// May hash every member of the region, so call it only when owners are down. [`Chain::fallbacks`] accounts for
    /// layout changes.
    ///
    /// # Panics
    /// If the grid has no such partition.
    #[must_use]
    pub fn fallbacks(&self, region: &str, partition: PartitionId, n: u8) -> Vec<MemberIndex> {
        self.fallbacks_among(region, partition, n, |_| true)
    }

    fn fallbacks_among(
        &self,
        region: &str,
        partition: PartitionId,
        n: u8,
        is_eligible: impl Fn(StoreId) -> bool,
    ) -> Vec<MemberIndex> {
        let listed = self.owners_in(region, partition, u8::MAX);
        let wanted = usize::from(n);
        let is_eligible = |index: MemberIndex| is_eligible(self.member(index).store);
        let behind = listed.iter().copied().skip(wanted);
        let mut order: Vec<MemberIndex> = behind.filter(|index| is_eligible(*index)).take(wanted).collect();
        if order.len() >= wanted {
            return order;
        }

        let mut others: Vec<_> = (0..)
            .map(MemberIndex)
            .zip(self.members())
            .filter(|(index, m)| m.region == region && m.weight > 0 && !listed.contains(index) && is_eligible(*index))
            .map(|(index, member)| (rendezvous_hash(partition, member.store.bits()), index))
            .collect();
        others.sort_unstable();

        // Per zone: the number of fallbacks and of listed owners.
        let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        listed.iter().for_each(|index| zones.entry(&self.member(*index).zone).or_default().1 += 1);
        order.iter().for_each(|index| zones.entry(&self.member(*index).zone).or_default().0 += 1);

        while order.len() < wanted && !others.is_empty() {
            let used = |index: MemberIndex| zones.get(&*self.member(index).zone).copied().unwrap_or_default();
            // Ties go to the first in rendezvous order.
            let next = (0..others.len()).min_by_key(|index| used(others[*index].1)).unwrap_or_default();
            let (_, index) = others.remove(next);
            zones.entry(&self.member(index).zone).or_default().0 += 1;
            // An owner or a repeated fallback would count twice toward W.
            invariant!("I-ACK", !order.contains(&index) && !listed.contains(&index));
            order.push(index);
        }
        order
    }
}

impl Chain {
    /// Returns the newest layout's [`Layout::fallbacks`] among the members of every live layout. A joiner is excluded
    /// because it may be removed, with its hints, before the change completes.
    ///
    /// # Panics
    /// If the grid has no such partition.
    #[must_use]
    pub fn fallbacks(&self, region: &str, partition: PartitionId, n: u8) -> Vec<MemberIndex> {
        let stays = |store| self.live().iter().all(|layout| layout.has_store(store));
        let newest = self.newest();
        let mut fallbacks = newest.fallbacks_among(region, partition, n, stays);
        if !newest.members().iter().all(|member| stays(member.store)) {
            // Tombstone GC looks for hints only on the fallbacks of single layouts.
            let holders = super::changes::holders::holders(self.live(), partition);
            fallbacks.retain(|index| holders.contains(&newest.member(*index).store));
        }
        fallbacks
    }

    /// Iterates over a partition's fallbacks for a bucket as (region, store) pairs.
    ///
    /// # Panics
    /// If the grid has no such partition.
    pub(crate) fn fallback_stores<'a>(
        &'a self,
        partition: PartitionId,
        settings: &'a BucketSettings,
    ) -> impl Iterator<Item = (&'a str, StoreId)> + 'a {
        let newest = self.newest();
        newest.regions().flat_map(move |region| {
            let fallbacks = self.fallbacks(region, partition, settings.n_in(region)).into_iter();
            fallbacks.map(move |index| (region, newest.member(index).store))
        })
    }
}

/// Ranks a store for a partition. This function must never change, because it determines where hints are stored.
pub(super) fn rendezvous_hash(partition: PartitionId, store: u128) -> u64 {
    let mut hash = 0u64;
    for part in [u64::from(partition.0), store as u64, (store >> 64) as u64] {
        // The finalizer of splitmix64.
        hash = (hash ^ part).wrapping_add(0x9e37_79b9_7f4a_7c15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^= hash >> 31;
    }
    hash
}
