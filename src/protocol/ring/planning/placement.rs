//! Fills one region's owner lists, position by position. `planner` describes the algorithm.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use super::targets::RegionTopology;
use crate::protocol::ring::layout::REPLICAS_LIMIT;
use crate::protocol::ring::preference::rendezvous_hash;
use crate::protocol::types::PartitionId;

mod minimize_moves;

/// Marker for an unassigned slot in an owner list.
pub(super) const FREE: usize = usize::MAX;

/// Working state for placing one region's replicas.
pub(in crate::protocol::ring) struct Placement<'a> {
    shape: &'a RegionTopology,
    stores: Vec<u128>,
    width: usize,
    /// Per n: the maximum number of a partition's owners in one zone.
    zone_caps: Vec<usize>,
    /// Per n: the members or zones whose target is one replica of every partition.
    required_groups: Vec<Vec<BTreeSet<usize>>>,
    /// Per n and member: the minimum and maximum load over the first n positions.
    bounds: Vec<Vec<(usize, usize)>>,
    /// Per n and member: the current load in `lists`.
    loads: Vec<Vec<usize>>,
    /// The previous layout's owner lists.
    old: Vec<usize>,
    /// The owner lists being built. Slots before `position` are assigned; later ones still have the old owners.
    lists: Vec<usize>,
    position: usize,
    /// Per member: the partitions it has at this position.
    at_position: Vec<Vec<usize>>,
    /// Per partition: the only members that may take this position, where that is restricted.
    restricted: Vec<Option<BTreeSet<usize>>>,
}

/// The load bound to compare against.
#[derive(Clone, Copy)]
enum LoadBound {
    Min,
    Max,
}

impl<'a> Placement<'a> {
    pub(in crate::protocol::ring) fn new(
        shape: &'a RegionTopology,
        stores: Vec<u128>,
        width: usize,
        old: Vec<usize>,
    ) -> Self {
        let targets = shape.targets(width);
        let bounds = (1..=width).map(|n| shape.bounds(&targets[n - 1], n).loads).collect();
        let required_groups = (1..=width).map(|n| groups_owning_all_partitions(shape, &targets[n - 1], n)).collect();

        let mut loads = vec![vec![0; shape.len()]; width];
        for (index, owner) in old.iter().enumerate().filter(|(_, owner)| **owner != FREE) {
            loads[index % width..].iter_mut().for_each(|load| load[*owner] += 1);
        }

        let zone_caps = (1..=width).map(|n| shape.zone_cap(n)).collect();
        let at_position = vec![Vec::new(); shape.len()];
        let lists = old.clone();
        Self {
            shape,
            stores,
            width,
            zone_caps,
            required_groups,
            bounds,
            loads,
            old,
            lists,
            position: 0,
            at_position,
            restricted: Vec::new(),
        }
    }

    /// Computes the placement and returns the concatenated owner lists.
    pub(in crate::protocol::ring) fn run(mut self) -> Vec<usize> {
        for position in 0..self.width {
            self.position = position;
            self.reserve_required_slots();
            self.keep_eligible_owners();
            self.fill_free_slots();
            self.rebalance();
        }
        self.minimize_moves();
        self.lists
    }

    /// Reserves the current position for members or zones that must own every partition, in lists that would otherwise
    /// run out of slots for them.
    fn reserve_required_slots(&mut self) {
        let restricted = |partition: usize| {
            let listed = self.earlier_owners(partition);
            // Up to the n at `open`, `open + 1` positions are to be filled.
            self.required_groups[self.position..].iter().enumerate().find_map(|(open, units)| {
                let missing = units.iter().filter(|unit| !listed.iter().any(|owner| unit.contains(owner)));
                let missing: Vec<_> = missing.collect();
                (missing.len() > open).then(|| missing.into_iter().flatten().copied().collect())
            })
        };
        self.restricted = (0..self.shape.q).map(restricted).collect();
    }

    /// Returns a partition's owners before the current position.
    fn earlier_owners(&self, partition: usize) -> &[usize] {
        &self.lists[partition * self.width..][..self.position]
    }

    /// Returns a partition's provisional owners after the current position.
    fn later_owners(&self, partition: usize) -> &[usize] {
        &self.lists[partition * self.width..][self.position + 1..self.width]
    }

    fn owner(&self, partition: usize) -> usize {
        self.lists[partition * self.width + self.position]
    }

    /// Returns whether the hard constraints allow `member` at the current position of `partition`.
    fn is_eligible(&self, partition: usize, member: usize) -> bool {
        let listed = self.earlier_owners(partition);
        let zone = self.shape.zones[member];
        let in_zone = listed.iter().filter(|owner| self.shape.zones[**owner] == zone).count();
        in_zone < self.zone_caps[self.position]
            && !listed.contains(&member)
            && self.restricted[partition].as_ref().is_none_or(|only| only.contains(&member))
    }

    /// Returns a member's load up to and including the current position.
    fn load(&self, member: usize) -> usize {
        self.loads[self.position][member]
    }

    fn bound(&self, member: usize, bound: LoadBound) -> usize {
        let (min, max) = self.bounds[self.position][member];
        match bound {
            LoadBound::Min => min,
            LoadBound::Max => max,
        }
    }

    fn is_above(&self, member: usize, bound: LoadBound) -> bool {
        self.load(member) > self.bound(member, bound) && !self.at_position[member].is_empty()
    }

    fn members_below(&self, bound: LoadBound) -> Vec<usize> {
        (0..self.shape.len()).filter(|member| self.is_below(*member, bound)).collect()
    }

    fn is_below(&self, member: usize, bound: LoadBound) -> bool {
        self.load(member) < self.bound(member, bound)
    }

    /// Sets one slot of an owner list and updates the loads.
    fn set_slot(&mut self, partition: usize, position: usize, member: usize) {
        let place = &mut self.lists[partition * self.width + position];
        let before = std::mem::replace(place, member);
        for loads in &mut self.loads[position..] {
            if before != FREE {
                loads[before] -= 1;
            }
            if member != FREE {
                loads[member] += 1;
            }
        }
    }

    /// Assigns the current position of `partition` to `member`, freeing any later slot it had in that list.
    fn assign(&mut self, partition: usize, member: usize) {
        if let Some(later) = self.later_owners(partition).iter().position(|owner| *owner == member) {
            self.set_slot(partition, self.position + 1 + later, FREE);
        }
        let before = self.owner(partition);
        if before != FREE {
            self.at_position[before].retain(|owned| *owned != partition);
        }
        self.set_slot(partition, self.position, member);
        self.at_position[member].push(partition);
    }

    fn keep_eligible_owners(&mut self) {
        self.at_position.iter_mut().for_each(Vec::clear);
        for partition in 0..self.shape.q {
            let before = self.owner(partition);
            if before == FREE {
                continue;
            }
            if self.is_eligible(partition, before) {
                self.at_position[before].push(partition);
            } else {
                self.set_slot(partition, self.position, FREE);
            }
        }
    }

    /// Assigns every free slot at the current position.
    fn fill_free_slots(&mut self) {
        // Prefer a member displaced from an earlier position, since it has the data. Rebalancing fixes any overload.
        for partition in 0..self.shape.q {
            let previous = &self.old[partition * self.width..][..=self.position];
            if self.owner(partition) == FREE
                && let Some(member) =
                    previous.iter().copied().find(|member| *member != FREE && self.is_eligible(partition, *member))
            {
                self.assign(partition, member);
            }
        }

        for bound in [LoadBound::Min, LoadBound::Max] {
            for partition in 0..self.shape.q {
                if self.owner(partition) == FREE
                    && let Some(member) = self.pick_underloaded(partition, bound)
                {
                    self.assign(partition, member);
                }
            }
        }

        // If only full members are eligible, use the cheapest and rebalance later.
        for partition in 0..self.shape.q {
            if self.owner(partition) != FREE {
                continue;
            }
            let cheapest = |this: &Self| {
                let members = (0..this.shape.len()).filter(|member| this.is_eligible(partition, *member));
                members.min_by_key(|m| (this.cost(partition, *m), this.rank(partition, *m), *m))
            };
            let member = cheapest(self).or_else(|| {
                // Without the reservation some member is always eligible, because a list is no longer than the region
                // has members.
                self.restricted[partition] = None;
                cheapest(self)
            });
            if let Some(member) = member {
                self.assign(partition, member);
            }
        }
    }

    /// Picks an underloaded member for a free slot: lowest cost first, then pseudo-randomly in proportion to its
    /// deficit.
    fn pick_underloaded(&self, partition: usize, bound: LoadBound) -> Option<usize> {
        // In a list with no old or later owners, all candidates cost the same.
        let list = partition * self.width..(partition + 1) * self.width;
        let behind = list.start + self.position..list.end;
        let blank = self.lists[behind].iter().chain(&self.old[list]).all(|owner| *owner == FREE);
        (0..self.shape.len())
            .filter(|member| self.is_below(*member, bound) && self.is_eligible(partition, *member))
            .min_by_key(|member| {
                let deficit = (self.bound(*member, bound) - self.load(*member)) as u64;
                let cost = if blank { 0 } else { self.cost(partition, *member) };
                (cost, self.rank(partition, *member) / deficit, *member)
            })
    }

    fn rank(&self, partition: usize, member: usize) -> u64 {
        let salted = partition * self.width + self.position;
        rendezvous_hash(PartitionId(u32::try_from(salted).unwrap_or(u32::MAX)), self.stores[member]) >> 8
    }

    /// Estimates the cost of assigning the current position to `member`: the added replica moves and load bound
    /// violations at this and every larger n.
    ///
    /// A later slot that this frees, through a duplicate or a zone conflict, goes to the displaced owner. The cost is
    /// doubled to leave room for a tie-break that favours promotion within the list, which frees a later slot for the
    /// most underloaded member.
    fn cost(&self, partition: usize, member: usize) -> i64 {
        let first = partition * self.width;
        let old = &self.old[first..][..self.width];
        let current = &self.lists[first..][..self.width];
        let mut previous = [FREE; REPLICAS_LIMIT];
        let previous = &mut previous[..self.width];
        previous[..self.position].copy_from_slice(&current[..self.position]);
        previous[self.position] = member;

        for at in self.position + 1..self.width {
            let stays = |owner: usize, listed: &[usize]| {
                let in_zone = |other: &&usize| **other != FREE && self.shape.zones[**other] == self.shape.zones[owner];
                !listed.contains(&owner) && listed.iter().filter(in_zone).count() < self.zone_caps[at]
            };
            let settled = &previous[..at];
            let candidates = [current[at], current[self.position]];
            previous[at] = candidates.into_iter().find(|o| *o != FREE && stays(*o, settled)).unwrap_or(FREE);
        }

        let mut cost = 0;
        for index in self.position..self.width {
            let gains =
                |list: &[usize]| list[..=index].iter().filter(|o| **o == FREE || !old[..=index].contains(o)).count();
            cost += gains(previous) as i64 - gains(current) as i64;
            if index == self.position {
                continue; // The caller balances the loads at this n.
            }

            let added = previous[..=index].iter().filter(|o| !current[..=index].contains(o)).map(|owner| (*owner, 1));
            let left = current[..=index].iter().filter(|o| !previous[..=index].contains(o)).map(|owner| (*owner, -1));
            for (owner, change) in added.chain(left).filter(|(owner, _)| *owner != FREE) {
                let (min, max) = self.bounds[index][owner];
                let outside = |load: i64| (min as i64 - load).max(load - max as i64).max(0);
                let load = self.loads[index][owner] as i64;
                cost += outside(load + change) - outside(load);
            }
        }
        2 * cost - i64::from(current[self.position + 1..].contains(&member))
    }

    fn rebalance(&mut self) {
        for (from, to) in
            [(LoadBound::Max, LoadBound::Min), (LoadBound::Max, LoadBound::Max), (LoadBound::Min, LoadBound::Min)]
        {
            self.move_directly(from, to);
            loop {
                let donors = (0..self.shape.len()).filter(|member| self.is_above(*member, from)).collect();
                if !self.move_along_path(donors, to) {
                    break;
                }
            }
        }
    }

    /// Moves partitions directly from overloaded to underloaded members, cheapest first.
    fn move_directly(&mut self, from: LoadBound, to: LoadBound) {
        let recipients = self.members_below(to);
        let mut ways = BinaryHeap::new();
        for donor in (0..self.shape.len()).filter(|member| self.is_above(*member, from)) {
            for partition in &self.at_position[donor] {
                for recipient in recipients.iter().filter(|recipient| self.is_eligible(*partition, **recipient)) {
                    ways.push(Reverse((
                        self.cost(*partition, *recipient),
                        self.rank(*partition, *recipient),
                        donor,
                        *partition,
                        *recipient,
                    )));
                }
            }
        }

        while let Some(Reverse((cost, rank, donor, partition, recipient))) = ways.pop() {
            if !self.is_above(donor, from) || !self.is_below(recipient, to) || self.owner(partition) != donor {
                continue;
            }
            let current_cost = self.cost(partition, recipient);
            if current_cost > cost {
                ways.push(Reverse((current_cost, rank, donor, partition, recipient)));
            } else {
                self.assign(partition, recipient);
            }
        }
    }

    /// Shifts one unit of load from `donors` to an underloaded member along a shortest augmenting path. Returns `false`
    /// if there is none.
    fn move_along_path(&mut self, donors: Vec<usize>, to: LoadBound) -> bool {
        let recipients = self.members_below(to);
        if recipients.is_empty() {
            return false;
        }

        let mut reached_by: Vec<Option<usize>> = vec![None; self.shape.len()];
        let mut unreached: Vec<usize> = (0..self.shape.len()).filter(|member| !donors.contains(member)).collect();
        let mut queue: VecDeque<Vec<usize>> = donors.into_iter().map(|donor| self.at_position[donor].clone()).collect();
        while let Some(given) = queue.pop_front() {
            for partition in given {
                // Reaching a taker ends the search, so none has been visited yet.
                if let Some(recipient) = recipients.iter().copied().find(|member| self.is_eligible(partition, *member))
                {
                    reached_by[recipient] = Some(partition);
                    self.apply_path(recipient, &reached_by);
                    return true;
                }

                for member in unreached.extract_if(.., |member| self.is_eligible(partition, *member)) {
                    reached_by[member] = Some(partition);
                    queue.push_back(self.at_position[member].clone());
                }
            }
        }
        false
    }

    fn apply_path(&mut self, mut recipient: usize, reached_by: &[Option<usize>]) {
        while let Some(partition) = reached_by[recipient] {
            let donor = self.owner(partition);
            self.assign(partition, recipient);
            recipient = donor;
        }
    }
}

/// Returns the members whose target at `n` is a replica of every partition, grouped by zone if there are at least `n`
/// zones.
fn groups_owning_all_partitions(shape: &RegionTopology, targets: &[f64], n: usize) -> Vec<BTreeSet<usize>> {
    let zones_suffice = shape.zone_cap(n) == 1;
    let mut groups = BTreeMap::<usize, (f64, BTreeSet<usize>)>::new();
    for (member, target) in targets.iter().enumerate() {
        let group = groups.entry(if zones_suffice { shape.zones[member] } else { member }).or_default();
        group.0 += target;
        group.1.insert(member);
    }
    let full = shape.q as f64 - 0.5;
    groups.into_values().filter(|(sum, _)| *sum > full).map(|(_, members)| members).collect()
}
