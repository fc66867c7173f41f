//! The order in which a read asks an object's replicas, and the time after which it asks one more.

use std::sync::Arc;
use std::time::Duration;

use super::object_route::ObjectRoute;
use super::state::Coordinator;
use crate::dynamo::peers::{Peers, Rank, Silence, UpSet};
use crate::protocol::membership::degradation::Cause;
use crate::protocol::membership::proximity::{Distance, Distances, Neighbourhood};
use crate::protocol::quorum::{Group, Requirement};
use crate::protocol::types::{PartitionId, StoreId};

const MIN_HEDGE_DELAY: Duration = Duration::from_millis(1);
/// A read is overdue after this multiple of the time within which the quickest replica usually answers.
const OVERDUE_FACTOR: u32 = 4;
const MIN_OVERDUE: Duration = Duration::from_millis(20);

/// The waiting times after which a read asks one more replica.
#[derive(Clone, Copy)]
pub(super) struct HedgeDelays {
    /// The read hedges if the hedge budget allows it.
    pub(super) early: Duration,
    /// The read hedges in any case. Overload raises every replica's latency, and this time with it.
    pub(super) overdue: Duration,
}

/// A replica as one node sees it. The fields are in order of precedence, and the lowest candidate is asked first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Candidate {
    rank: Rank,
    /// Number of quorum groups in which the replica does not count, during a layout change.
    missing_groups: usize,
    distance: Distance,
    /// Orders the equally near owners of other regions differently for each partition, because they do not choose this
    /// node in return.
    spread: u32,
    /// The store ID, wrapping around from this node's. A node therefore prefers the same neighbour, which batches its
    /// requests into fewer socket writes and wakeups. Load stays even, because each owner is the first choice of one
    /// other owner.
    offset: u128,
    store: StoreId,
}

impl Candidate {
    fn new(me: StoreId, store: StoreId, partition: PartitionId, rank: Rank, distance: Distance) -> Self {
        let spread = match distance.neighbourhood {
            Neighbourhood::OtherRegion => (store.bits() as u32 ^ partition.0).wrapping_mul(0x9e37_79b9),
            Neighbourhood::SameZone | Neighbourhood::SameRegion => 0,
        };
        Self { rank, missing_groups: 0, distance, spread, offset: store.bits().wrapping_sub(me.bits()), store }
    }
}

/// An object's replicas, by health and then nearest first.
pub(super) struct Ranking {
    me: StoreId,
    candidates: Vec<Candidate>,
    up: Arc<UpSet>,
    distances: Arc<Distances>,
}

impl Ranking {
    /// Ranks the replicas for a read whose result `hold` must store.
    pub(super) fn new(coordinator: &Coordinator, located: &ObjectRoute, hold: &Requirement) -> Self {
        let me = coordinator.inner.me;
        let peers = &coordinator.inner.peers;
        let up = peers.up();
        let distances = peers.distances();
        let candidate = |store| Candidate::new(me, store, located.place.partition, up.rank(store), distances.of(store));
        let mut candidates: Vec<Candidate> = located.stores().map(candidate).collect();
        if located.route.live.len() > 1 {
            for candidate in &mut candidates {
                let lacks = |group: &&Group| !group.members.contains(&candidate.store);
                candidate.missing_groups = hold.groups().iter().filter(lacks).count();
            }
        }
        candidates.sort_unstable();
        Self { me, candidates, up, distances }
    }

    pub(super) fn stores(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.candidates.iter().map(|candidate| candidate.store)
    }

    /// Returns this node, whose replica is read first, unless its disk is slow and so may lack recent writes.
    pub(super) fn local(&self) -> Option<StoreId> {
        Some(self.me).filter(|me| self.up.degradation(*me) != Some(Cause::SlowDisk))
    }

    /// Returns the rank and distance tier of a replica, or of a fallback.
    fn rank_and_tier(&self, store: StoreId) -> (Rank, u16) {
        match self.candidates.iter().find(|candidate| candidate.store == store) {
            Some(candidate) => (candidate.rank, candidate.distance.tier),
            None => (self.up.rank(store), self.distances.of(store).tier),
        }
    }

    /// Derives the delays from the p95 latencies of the healthy owners that are as far away as the read must go.
    pub(super) fn hedge_delays(&self, peers: &Peers, quorum: &Requirement, timeout: Duration) -> HedgeDelays {
        let others = quorum.members().iter().filter(|store| **store != self.me).filter_map(|store| {
            let (rank, tier) = self.rank_and_tier(*store);
            (rank != Rank::Degraded).then_some((*store, tier))
        });
        // A distant owner that the read does not need must not delay its hedge.
        let nearest_other = others.clone().map(|(_, tier)| tier).min().unwrap_or(0);
        let farthest = if others.clone().all(|(_, tier)| tier == nearest_other) {
            nearest_other
        } else {
            self.tier_of_nearest_quorum(quorum).max(nearest_other)
        };
        let near = others.filter(|(_, tier)| *tier <= farthest);
        let last_tier = near.clone().map(|(_, tier)| tier).max();
        let slowest = near.filter(|(_, tier)| Some(*tier) == last_tier).map(|(store, _)| store);
        let Some((lowest, highest)) = peers.p95_range(slowest.clone()) else {
            let silence = slowest.map(|store| Silence(peers).limit(store)).min();
            let delay = silence.unwrap_or(timeout).min(timeout / 2).max(MIN_HEDGE_DELAY);
            return HedgeDelays { early: delay, overdue: delay };
        };
        let overdue = (lowest * OVERDUE_FACTOR).max(MIN_OVERDUE);
        HedgeDelays { early: highest.clamp(MIN_HEDGE_DELAY, overdue), overdue }
    }

    /// Returns the farthest tier that a quorum of healthy members needs.
    fn tier_of_nearest_quorum(&self, quorum: &Requirement) -> u16 {
        let of_group = |group: &Group| {
            let members = group.members.iter().map(|store| self.rank_and_tier(*store));
            let mut tiers: Vec<u16> =
                members.filter(|(rank, _)| *rank == Rank::Healthy).map(|(_, tier)| tier).collect();
            tiers.sort_unstable();
            tiers.get(group.need.saturating_sub(1)).copied().unwrap_or(u16::MAX)
        };
        quorum.groups().iter().map(of_group).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the order in which node `me` asks `stores`.
    fn order(me: u128, stores: &[u128], rank: impl Fn(u128) -> Rank, tier: impl Fn(u128) -> u16) -> Vec<u128> {
        let candidate = |store: &u128| {
            let distance = Distance { tier: tier(*store), ..Distance::default() };
            Candidate::new(StoreId::from_bits(me), StoreId::from_bits(*store), PartitionId(0), rank(*store), distance)
        };
        let mut candidates: Vec<_> = stores.iter().map(candidate).collect();
        candidates.sort_unstable();
        candidates.iter().map(|candidate| candidate.store.bits()).collect()
    }

    fn down_if(is_down: bool) -> Rank {
        if is_down { Rank::Down } else { Rank::Healthy }
    }

    #[test]
    fn each_owner_is_the_first_read_choice_of_another_owner() {
        for owners in [[7, 40, 900], [900, 7, 40], [40, 900, 7]] {
            let mut first = owners.map(|me| order(me, &owners, |other| down_if(other == me), |_| 0)[0]);
            first.sort_unstable();
            assert_eq!(first, [7, 40, 900], "{owners:?}");
        }
    }

    #[test]
    fn read_candidates_are_ordered_by_rank_then_distance() {
        let owners = [5, 1, 4, 2];
        let rank = |store| down_if([4, 1].contains(&store));
        let tier = |store| u16::from(![2, 1].contains(&store));
        assert_eq!(order(3, &owners, rank, |_| 0), [5, 2, 4, 1]);
        assert_eq!(order(3, &owners, rank, tier), [2, 5, 1, 4]);
        let degraded = |store| if store == 2 { Rank::Degraded } else { rank(store) };
        assert_eq!(order(3, &owners, degraded, tier), [5, 2, 1, 4]);
    }
}
