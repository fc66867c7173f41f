//! Placement quality: load balance, replica moves and zone violations. `examples/placement.rs` also measures planning
//! time.

use std::collections::BTreeSet;
use std::fmt;

use super::targets::RegionTopology;
use crate::protocol::ring::{Layout, Member, RegionOwners};
use crate::protocol::types::{PartitionId, StoreId};

/// Placement statistics for one replica count.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PlacementStatsAtN {
    /// The replica count: how many owners of each list are used.
    pub n: u8,
    /// The greatest load relative to the member's share by weight: max/mean where weights are equal.
    pub max_over_mean: f64,
    /// Lower bound of `max_over_mean`, given whole partitions, distinct owners and zone constraints.
    pub least_max_over_mean: f64,
    /// Number of replicas assigned to a member that did not have them before.
    pub moves: usize,
    /// Lower bound of `moves` for a balanced placement: the larger of the vacant slots over all partitions and the
    /// deficits over all members. It may be unreachable, because it ignores other values of n and zone conflicts.
    pub least_moves: usize,
    /// Number of partitions with more replicas in one zone than necessary.
    pub zone_violations: usize,
}

/// Quality statistics of a layout's placement.
#[derive(Clone, PartialEq, Debug)]
pub struct PlacementReport {
    /// Statistics for each n from 1 to the longest owner list.
    pub figures: Vec<PlacementStatsAtN>,
}

impl PlacementReport {
    /// Measures `layout`, counting moves relative to `before`.
    #[must_use]
    pub fn of(before: Option<&Layout>, layout: &Layout) -> Self {
        let longest = layout.spec().regions.iter().map(|table| table.width).max().unwrap_or(0);
        let mut figures: Vec<PlacementStatsAtN> = (1..=longest)
            .map(|n| PlacementStatsAtN {
                n,
                max_over_mean: 0.0,
                least_max_over_mean: 0.0,
                moves: 0,
                least_moves: 0,
                zone_violations: 0,
            })
            .collect();

        for table in &layout.spec().regions {
            add_region_stats(before, layout, table, &mut figures);
        }
        Self { figures }
    }

    /// Returns the statistics for `n`, capped at the longest owner list.
    #[must_use]
    pub fn at(&self, n: u8) -> Option<&PlacementStatsAtN> {
        self.figures.iter().rfind(|stats| stats.n <= n)
    }
}

impl fmt::Display for PlacementReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  n  max/mean  (least)  moves  (least)  zone violations")?;
        for at in &self.figures {
            let PlacementStatsAtN { n, max_over_mean, least_max_over_mean, moves, least_moves, zone_violations } = at;
            writeln!(
                f,
                "{n:>3} {max_over_mean:>9.3} {least_max_over_mean:>8.3} {moves:>6} {least_moves:>8} {zone_violations:>16}"
            )?;
        }
        Ok(())
    }
}

fn add_region_stats(before: Option<&Layout>, layout: &Layout, table: &RegionOwners, stats: &mut [PlacementStatsAtN]) {
    let members: Vec<(usize, &Member)> =
        layout.members().iter().enumerate().filter(|(_, m)| m.region == table.region && m.weight > 0).collect();
    let mut local = vec![usize::MAX; layout.members().len()];
    members.iter().enumerate().for_each(|(at, (global, _))| local[*global] = at);

    let shape = RegionTopology::new(
        layout.grid().q() as usize,
        members.iter().map(|(_, member)| (member.weight, member.zone.as_str())),
    );
    let targets = shape.targets(usize::from(table.width));

    for at in stats {
        let n = at.n.min(table.width);
        let wanted = shape.bounds(&targets[usize::from(n) - 1], usize::from(n));
        let mut load = vec![0usize; members.len()];
        let mut load_before = vec![0usize; members.len()];
        let mut must_gain = 0;
        for partition in layout.grid().partitions() {
            let owners = table.first_owners(partition, n);
            let stores_before = owner_stores(before, &table.region, partition, at.n);
            let stays = |store: &StoreId| layout.member_with(*store).is_some_and(|member| member.weight > 0);
            let kept: BTreeSet<StoreId> = stores_before.iter().copied().filter(stays).collect();
            must_gain += usize::from(n).saturating_sub(kept.len());
            for store in &kept {
                let index = layout.member_by_store(*store).map_or(usize::MAX, |index| local[index.get()]);
                if let Some(load) = load_before.get_mut(index) {
                    *load += 1;
                }
            }

            for owner in owners {
                load[local[owner.get()]] += 1;
                at.moves += usize::from(!stores_before.contains(&layout.member(*owner).store));
            }

            let zones: Vec<usize> = owners.iter().map(|owner| shape.zones[local[owner.get()]]).collect();
            let max = zones.iter().map(|zone| zones.iter().filter(|other| *other == zone).count()).max().unwrap_or(0);
            at.zone_violations += usize::from(max > shape.zone_cap(usize::from(n)));
        }

        let shares = (0..members.len()).map(|member| shape.share(member, usize::from(n)));
        for (member, share) in shares.enumerate() {
            at.max_over_mean = at.max_over_mean.max(load[member] as f64 / share);
        }
        at.least_max_over_mean = at.least_max_over_mean.max(wanted.ratio);

        let by_load: usize =
            wanted.loads.iter().zip(&load_before).map(|((low, _), previous)| low.saturating_sub(*previous)).sum();
        at.least_moves += by_load.max(must_gain);
    }
}

fn owner_stores(layout: Option<&Layout>, region: &str, partition: PartitionId, n: u8) -> Vec<StoreId> {
    let Some(layout) = layout else { return Vec::new() };
    layout.owners_in(region, partition, n).iter().map(|owner| layout.member(*owner).store).collect()
}
