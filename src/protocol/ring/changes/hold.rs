//! Keeps the members that are down out of a layout change.
//!
//! A member whose positions in the owner lists stay the same gains and gives up nothing at any n, so the change does not
//! wait for it. The other members take its part of the moves, and a later layout evens out the load.

use std::collections::BTreeSet;

use crate::protocol::ring::planning::targets::RegionTopology;
use crate::protocol::ring::preference::rendezvous_hash;
use crate::protocol::ring::{Layout, LayoutError, LayoutSpec, Member, MemberIndex, RegionOwners};
use crate::protocol::types::{PartitionId, StoreId};

/// Returns `planned` with each `down` member in the positions that it has in `current`. A list is left as planned if
/// the zones or the number of members allow no other.
pub(crate) fn hold_positions(
    current: &Layout,
    planned: Layout,
    down: &BTreeSet<StoreId>,
) -> Result<Layout, LayoutError> {
    if down.is_empty() {
        return Ok(planned);
    }
    let hold = |table: &RegionOwners| Region::new(&planned, table, down).hold(current, table);
    let regions = planned.spec().regions.iter().map(hold).collect();
    planned.with_spec(LayoutSpec { regions, ..planned.spec().clone() })
}

/// Returns the number of partitions by which the members' loads miss their targets, summed over every n.
pub(super) fn imbalance(layout: &Layout) -> usize {
    let mut imbalance = 0;
    for table in &layout.spec().regions {
        let region = Region::new(layout, table, &BTreeSet::new());
        let mut loads = vec![0_usize; layout.members().len()];
        for (position, targets) in region.topology.targets(table.width.into()).iter().enumerate() {
            loads.iter_mut().zip(&region.loads[position]).for_each(|(load, more)| *load += more);
            let bounds = region.topology.bounds(targets, position + 1).loads;
            for (member, (min, max)) in region.members.iter().zip(bounds) {
                let load = loads[member.get()];
                imbalance += min.saturating_sub(load) + load.saturating_sub(max);
            }
        }
    }
    imbalance
}

/// One region of a planned layout.
struct Region<'a> {
    planned: &'a Layout,
    /// The members that can own partitions.
    members: Vec<MemberIndex>,
    held: BTreeSet<MemberIndex>,
    topology: RegionTopology,
    /// The number of partitions by position and member.
    loads: Vec<Vec<usize>>,
}

impl<'a> Region<'a> {
    fn new(planned: &'a Layout, table: &RegionOwners, down: &BTreeSet<StoreId>) -> Self {
        let can_own = |member: &Member| {
            member.region == table.region && member.weight > 0 && !planned.awaits_partitions(member.store)
        };
        let all = (0..).map(MemberIndex).take(planned.members().len());
        let members: Vec<MemberIndex> = all.filter(|index| can_own(planned.member(*index))).collect();
        let held = members.iter().copied().filter(|index| down.contains(&planned.member(*index).store)).collect();
        let labels = members.iter().map(|index| planned.member(*index)).map(|member| (member.weight, &*member.zone));
        let topology = RegionTopology::new(planned.grid().q() as usize, labels);

        let width = usize::from(table.width);
        let mut loads = vec![vec![0; planned.members().len()]; width];
        for (slot, owner) in table.owners.iter().enumerate() {
            loads[slot % width][owner.get()] += 1;
        }
        Self { planned, members, held, topology, loads }
    }

    fn hold(mut self, current: &Layout, table: &RegionOwners) -> RegionOwners {
        let mut table = table.clone();
        for (partition, list) in current.grid().partitions().zip(table.owners.chunks_mut(table.width.into())) {
            let successor = |owner: &MemberIndex| {
                let index = self.planned.member_by_store(current.member(*owner).store);
                index.filter(|index| self.members.contains(index))
            };
            let mut old: Vec<_> =
                current.owners_in(&table.region, partition, table.width).iter().map(successor).collect();
            old.resize(list.len(), None);

            let held_only = |owner: Option<MemberIndex>| owner.filter(|owner| self.held.contains(owner));
            let fixed: Vec<_> = old.iter().map(|owner| held_only(*owner)).collect();
            if list.iter().map(|owner| held_only(Some(*owner))).eq(fixed.iter().copied()) {
                continue;
            }

            let Some(filled) = self.fill(partition, fixed, list, &old) else { continue };
            for (position, owner) in filled.into_iter().enumerate() {
                self.loads[position][list[position].get()] -= 1;
                self.loads[position][owner.get()] += 1;
                list[position] = owner;
            }
        }
        table
    }

    /// Gives each free slot to its planned owner, its old owner or the least loaded member, whichever fits first.
    fn fill(
        &self,
        partition: PartitionId,
        mut slots: Vec<Option<MemberIndex>>,
        planned: &[MemberIndex],
        old: &[Option<MemberIndex>],
    ) -> Option<Vec<MemberIndex>> {
        for position in 0..slots.len() {
            if slots[position].is_some() {
                continue;
            }
            let preference = |index: &MemberIndex| {
                let member = self.planned.member(*index);
                let load = (self.loads[position][index.get()] as u64) << 32;
                (
                    self.held.contains(index),
                    *index != planned[position],
                    Some(*index) != old[position],
                    load / u64::from(member.weight),
                    rendezvous_hash(partition, member.store.bits()),
                )
            };

            let fitting = self.members.iter().copied().filter(|member| self.fits(&slots, position, *member));
            slots[position] = Some(fitting.min_by_key(preference)?);
        }
        slots.into_iter().collect()
    }

    /// Returns whether the list stays free of duplicates, and spread over the zones at every n.
    fn fits(&self, slots: &[Option<MemberIndex>], position: usize, member: MemberIndex) -> bool {
        let zone = |index: MemberIndex| &self.planned.member(index).zone;
        let in_zone = |n: usize| slots[..n].iter().flatten().filter(|owner| zone(**owner) == zone(member)).count();
        !slots.contains(&Some(member)) && (position + 1..=slots.len()).all(|n| in_zone(n) < self.topology.zone_cap(n))
    }
}

#[cfg(test)]
mod tests;
