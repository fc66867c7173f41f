//! The members that may store data of a partition, which tombstone GC must hear from.
//!
//! Besides the owners and fallbacks, those are the former ones, until they have deleted their copies and delivered their
//! hints. Each owner keeps a list of them, so that GC need not ask every member.

use std::collections::{BTreeMap, BTreeSet};

use super::live::{replicas_of, settings_of};
use super::sync::placements;
use crate::protocol::ring::{Chain, Layout};
use crate::protocol::types::{PartitionId, StoreId};

/// Returns the replicas of a partition across all buckets.
pub(crate) fn partition_owners(layout: &Layout, partition: PartitionId) -> BTreeSet<StoreId> {
    let buckets = placements(std::slice::from_ref(layout));
    let replicas = |bucket: &Option<_>| replicas_of(layout, partition, bucket.as_ref()).stores().collect::<Vec<_>>();
    buckets.iter().flat_map(replicas).collect()
}

/// Returns the owners and fallbacks of a partition in any of `layouts`. They include all that [`Chain::fallbacks`]
/// returns for a history with these live layouts.
pub(crate) fn holders(layouts: &[Layout], partition: PartitionId) -> BTreeSet<StoreId> {
    let mut holders = BTreeSet::new();
    for layout in distinct(layouts) {
        holders.extend(partition_owners(layout, partition));
        for bucket in placements(std::slice::from_ref(layout)) {
            let settings = settings_of(layout, bucket.as_ref());
            let fallbacks =
                layout.regions().flat_map(|region| layout.fallbacks(region, partition, settings.n_in(region)));
            holders.extend(fallbacks.map(|index| layout.member(index).store));
        }
    }
    holders
}

/// Returns the layouts without those that have their parent's owners and fallbacks.
pub(in crate::protocol::ring) fn distinct(layouts: &[Layout]) -> Vec<&Layout> {
    let mut distinct: Vec<&Layout> = layouts.iter().collect();
    distinct.dedup_by(|later, earlier| {
        super::change::has_same_placement(earlier, later) && earlier.members() == later.members()
    });
    distinct
}

/// The former owners and fallbacks of one node's partitions that may still store their data.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct FormerHolders {
    /// The oldest live version. The lists cover all layouts before it.
    pub(crate) live_from: u64,
    /// For a partition without a list, any member may be a former holder.
    pub(crate) lists: BTreeMap<PartitionId, BTreeSet<StoreId>>,
}

impl FormerHolders {
    /// Brings the lists up to `chain`. `known` has the layouts that this node has seen, which should include those that
    /// were dropped since the last call.
    pub(crate) fn advance(&mut self, known: &BTreeMap<u64, Layout>, chain: &Chain, me: StoreId) {
        let live = chain.live();
        let owners = |layouts: &[Layout], partition| -> BTreeSet<StoreId> {
            distinct(layouts).into_iter().flat_map(|layout| partition_owners(layout, partition)).collect()
        };

        if chain.live_from() == 1 && self.live_from != 1 {
            let owned = live[0].partitions_of(me).into_iter();
            *self = Self { live_from: 1, lists: owned.map(|partition| (partition, BTreeSet::new())).collect() };
        }
        if self.live_from == chain.live_from() {
            return;
        }

        let dropped: Option<Vec<Layout>> =
            (self.live_from..chain.live_from()).map(|version| known.get(&version).cloned()).collect();
        self.live_from = chain.live_from();
        let Some(dropped) = dropped.filter(|dropped| !dropped.is_empty()) else { return self.lists.clear() };
        if distinct(&[&dropped[..], &live[..1]].concat()).len() == 1 {
            return;
        }

        self.lists.retain(|partition, list| {
            let current = owners(live, *partition);
            list.extend(&holders(&dropped, *partition) - &holders(live, *partition));
            list.extend(&owners(&dropped, *partition) - &current);
            list.retain(|store| chain.newest().has_store(*store));
            current.contains(&me)
        });
    }

    /// Returns the members of `newest`, other than the owners, that may have data from a dropped layout.
    pub(crate) fn of(&self, newest: &Layout, partition: PartitionId) -> BTreeSet<StoreId> {
        let list = self.lists.get(&partition);
        let listed: BTreeSet<StoreId> =
            newest.stores().filter(|store| list.is_none_or(|list| list.contains(store))).collect();
        &listed - &partition_owners(newest, partition)
    }
}

#[cfg(test)]
mod tests {
    use super::super::chain::tests::{chain, store};
    use super::*;

    const MEMBERS: [u128; 10] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10];

    fn known(chain: &Chain) -> BTreeMap<u64, Layout> {
        chain.layouts().iter().map(|layout| (layout.version(), layout.clone())).collect()
    }

    #[test]
    fn lists_name_exactly_the_members_that_stopped_holding_a_partition() {
        let mut chain = chain(&[&MEMBERS[..7], &MEMBERS]);
        let [old, new] = [1, 2].map(|version| chain.get(version).unwrap().clone());
        let known = known(&chain);
        let partition = new.grid().partitions().find(|at| partition_owners(&old, *at) != partition_owners(&new, *at));
        let partition = partition.unwrap();
        let me = *partition_owners(&old, partition).intersection(&partition_owners(&new, partition)).next().unwrap();
        let mut former = FormerHolders::default();
        former.advance(&known, &chain, me);
        assert_eq!(former.of(&new, partition), BTreeSet::new());
        chain.drop_before(2);
        former.advance(&known, &chain, me);
        let mut expected =
            &holders(std::slice::from_ref(&old), partition) - &holders(std::slice::from_ref(&new), partition);
        expected.extend(&partition_owners(&old, partition) - &partition_owners(&new, partition));
        assert!(!expected.is_empty());
        assert_eq!(former.of(&new, partition), expected);
    }

    #[test]
    fn any_member_may_hold_a_partition_after_unseen_layouts() {
        let mut chain = chain(&[&MEMBERS, &MEMBERS, &MEMBERS]);
        let mut known = known(&chain);
        let mut former = FormerHolders::default();
        former.advance(&known, &chain, store(1));
        let partition = chain.newest().grid().partitions().next().unwrap();
        former.lists.insert(partition, BTreeSet::new());
        known.remove(&2);
        chain.drop_before(3);
        former.advance(&known, &chain, store(1));
        assert_eq!(former.of(chain.newest(), partition).len(), MEMBERS.len() - 3);
    }
}
