//! Chooses the replicas to query for each partition of a key listing.

use std::collections::BTreeMap;

use crate::protocol::quorum::{Group, NoVote, Requirement};
use crate::protocol::types::{PartitionId, StoreId};

/// A partition that could not be listed because too few replicas responded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Gap {
    /// The missing partition.
    pub(crate) partition: PartitionId,
    /// The replicas that did not respond, each with the reason.
    pub(crate) silent: Vec<(StoreId, NoVote)>,
}

#[derive(Clone, Debug)]
struct PartitionCover {
    requirement: Requirement,
    queried: Vec<StoreId>,
    failed: Vec<(StoreId, NoVote)>,
    is_gap: bool,
}

impl PartitionCover {
    fn has_failed(&self, store: StoreId) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == store)
    }

    fn is_untried(&self, store: StoreId) -> bool {
        !self.queried.contains(&store) && !self.has_failed(store)
    }

    fn is_short(&self, group: &Group) -> bool {
        group.members.iter().filter(|member| self.queried.contains(member)).count() < group.need
    }

    /// Returns whether `store` is untried and belongs to a group that needs more replicas.
    fn needs_replica(&self, store: StoreId) -> bool {
        self.is_untried(store)
            && self.requirement.groups().iter().any(|group| group.members.contains(&store) && self.is_short(group))
    }

    fn is_met(&self) -> bool {
        !self.requirement.groups().iter().any(|group| self.is_short(group))
    }

    /// Fails the untried replicas that are down, and becomes a gap if too few are left.
    fn exclude_down(&mut self, up: impl Fn(StoreId) -> bool) {
        for &member in self.requirement.members() {
            if self.is_untried(member) && !up(member) {
                self.failed.push((member, NoVote::Unreachable));
            }
        }

        let left = |group: &Group| group.members.iter().filter(|member| !self.has_failed(**member)).count();
        self.is_gap |= self.requirement.groups().iter().any(|group| left(group) < group.need);
    }
}

/// A greedy assignment of partitions to as few replicas as possible, preferring the local node.
#[derive(Clone, Debug)]
pub(crate) struct Cover {
    me: StoreId,
    rows: Vec<PartitionCover>,
    /// The stores that get only the partitions that the others cannot cover.
    avoided: Vec<StoreId>,
    /// A store gets only the partitions that those of lower tiers cannot cover. The default is 0.
    tiers: BTreeMap<StoreId, u16>,
}

impl Cover {
    /// Creates an empty assignment. `requirements` has one entry per partition, in partition order.
    #[must_use]
    pub(crate) fn new(me: StoreId, requirements: impl IntoIterator<Item = Requirement>) -> Self {
        let row = |requirement| PartitionCover { requirement, queried: Vec::new(), failed: Vec::new(), is_gap: false };
        Self { me, rows: requirements.into_iter().map(row).collect(), avoided: Vec::new(), tiers: BTreeMap::new() }
    }

    /// Uses `stores`, which may include the local one, only for partitions that need them.
    pub(crate) fn avoiding(self, stores: impl IntoIterator<Item = StoreId>) -> Self {
        Self { avoided: stores.into_iter().collect(), ..self }
    }

    pub(crate) fn with_tiers(self, tiers: impl IntoIterator<Item = (StoreId, u16)>) -> Self {
        Self { tiers: tiers.into_iter().collect(), ..self }
    }

    /// Assigns more replicas to `partitions` until each has a quorum, and returns the new assignments. Only stores that
    /// are `up` are used, and the lowest `rank` breaks ties. A partition with too few replicas left becomes a gap and
    /// is not assigned again.
    ///
    /// # Panics
    /// If there is no such partition.
    pub(crate) fn assign<R: Ord>(
        &mut self,
        partitions: &[PartitionId],
        up: impl Fn(StoreId) -> bool,
        rank: impl Fn(StoreId) -> R,
    ) -> Vec<(StoreId, Vec<PartitionId>)> {
        let mut left: Vec<PartitionId> = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            let row = &mut self.rows[partition.0 as usize];
            row.exclude_down(&up);
            if !row.is_gap {
                left.push(partition);
            }
        }

        let mut queried: BTreeMap<StoreId, Vec<PartitionId>> = BTreeMap::new();
        let mut next = if self.avoided.contains(&self.me) { self.best_candidate(&left, &rank) } else { Some(self.me) };
        while let Some(store) = next {
            let wants = |partition: &&PartitionId| self.rows[partition.0 as usize].needs_replica(store);
            let group: Vec<PartitionId> = left.iter().filter(wants).copied().collect();
            group.iter().for_each(|partition| self.rows[partition.0 as usize].queried.push(store));
            if !group.is_empty() {
                queried.insert(store, group);
            }
            left.retain(|partition| !self.rows[partition.0 as usize].is_met());
            next = self.best_candidate(&left, &rank);
        }
        queried.into_iter().collect()
    }

    /// Returns the store of the nearest tier that can serve the most of the remaining partitions.
    fn best_candidate<R: Ord>(&self, left: &[PartitionId], rank: impl Fn(StoreId) -> R) -> Option<StoreId> {
        let mut wide: BTreeMap<StoreId, usize> = BTreeMap::new();
        for row in left.iter().map(|partition| &self.rows[partition.0 as usize]) {
            for &member in row.requirement.members().iter().filter(|member| row.needs_replica(**member)) {
                *wide.entry(member).or_default() += 1;
            }
        }

        let order = |&(store, count): &(StoreId, usize)| {
            let tier = self.tiers.get(&store).copied().unwrap_or(0);
            (self.avoided.contains(&store), tier, std::cmp::Reverse(count), rank(store), store)
        };
        wide.into_iter().min_by_key(order).map(|(store, _)| store)
    }

    /// Records that `store` failed to list a partition.
    ///
    /// # Panics
    /// If there is no such partition.
    pub(crate) fn fail(&mut self, partition: PartitionId, store: StoreId, reason: NoVote) {
        let row = &mut self.rows[partition.0 as usize];
        row.queried.retain(|queried| *queried != store);
        if !row.has_failed(store) {
            row.failed.push((store, reason));
        }
    }

    /// Returns whether too few replicas are left to list a partition.
    ///
    /// # Panics
    /// If there is no such partition.
    #[must_use]
    pub(crate) fn is_gap(&self, partition: PartitionId) -> bool {
        self.rows[partition.0 as usize].is_gap
    }

    /// Returns the partitions that cannot be listed.
    #[must_use]
    pub(crate) fn gaps(&self) -> Vec<Gap> {
        let gaps = self.rows.iter().zip(0..).filter(|(row, _)| row.is_gap);
        gaps.map(|(row, at)| Gap { partition: PartitionId(at), silent: row.failed.clone() }).collect()
    }
}
