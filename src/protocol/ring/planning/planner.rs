//! The planner, which assigns partitions to members.
//!
//! A bucket uses the first n entries of a partition's owner list, and the first owner coordinates. Load must therefore
//! be balanced *at every n*. The planner fills the lists position by position, meeting each member's target
//! (`RegionTopology::targets`) to within one partition:
//!
//! 1. Current owners keep the position if the constraints allow.
//! 2. Free slots go to members below their target.
//! 3. Members above their target pass partitions to those below, directly or along a shortest augmenting path.
//!
//! The option that moves the least data wins (`Placement::cost`). A fixed hash, weighted by deficit, breaks ties, so
//! any two members share few partitions and a dead member is rebuilt from many. A final pass (`minimize_moves`) undoes
//! moves that later positions made unnecessary.
//!
//! Hard constraints override targets: a list has no duplicate owner and uses distinct zones, or uses zones evenly if
//! there are too few. Slots are reserved for a member or zone that must own every partition. Leaving members (weight 0)
//! are ignored.
//!
//! The result is deterministic on every machine.

use std::collections::{BTreeMap, BTreeSet};

use super::placement::{FREE, Placement};
use super::targets::RegionTopology;
use crate::protocol::ring::{
    BucketSettings, Grid, Layout, LayoutError, LayoutHash, LayoutSpec, Member, MemberIndex, RegionOwners,
};
use crate::protocol::types::StoreId;

/// Plans layout 1 of a new cluster. `members` may be in any order.
pub fn initial_layout(
    cluster_name: &str,
    grid: Grid,
    replicas_max: u8,
    default_bucket: BucketSettings,
    members: Vec<Member>,
) -> Result<Layout, LayoutError> {
    let spec = LayoutSpec {
        version: 1,
        parent: LayoutHash::default(),
        cluster: None,
        cluster_name: cluster_name.into(),
        q: grid.q(),
        replicas_max,
        members: Vec::new(),
        regions: Vec::new(),
        default_bucket,
        buckets: BTreeMap::new(),
    };
    Layout::new(assign_owners(None, spec, members, &BTreeSet::new()))
}

/// Plans the successor of `current` with these members, in any order. A node with a new store inherits its old
/// partitions, and a member with weight 0 gives up all of them.
pub fn plan(current: &Layout, members: Vec<Member>) -> Result<Layout, LayoutError> {
    plan_without(current, members, &BTreeSet::new())
}

/// Like [`plan`], but the `down` members that await partitions get none.
pub(in crate::protocol::ring) fn plan_without(
    current: &Layout,
    members: Vec<Member>,
    down: &BTreeSet<StoreId>,
) -> Result<Layout, LayoutError> {
    let left_out = down.iter().copied().filter(|store| current.awaits_partitions(*store)).collect();
    current.with_spec(assign_owners(Some(current), current.next_spec(), members, &left_out))
}

fn assign_owners(
    current: Option<&Layout>,
    mut spec: LayoutSpec,
    mut members: Vec<Member>,
    left_out: &BTreeSet<StoreId>,
) -> LayoutSpec {
    members.sort_by_key(|member| member.node);
    let stay = |member: &&Member| member.weight > 0 && !left_out.contains(&member.store);
    let regions: BTreeSet<&str> = members.iter().filter(stay).map(|member| member.region.as_str()).collect();

    spec.regions = regions
        .into_iter()
        .map(|region| {
            let local: Vec<(MemberIndex, &Member)> =
                (0..).map(MemberIndex).zip(&members).filter(|(_, m)| m.region == region && stay(m)).collect();
            let shape = RegionTopology::new(spec.q as usize, local.iter().map(|(_, m)| (m.weight, m.zone.as_str())));
            let width = local.len().min(usize::from(spec.replicas_max));
            let old = old_owners(current, region, &local, width, spec.q as usize);
            let stores = local.iter().map(|(_, member)| member.store.bits()).collect();
            let lists = Placement::new(&shape, stores, width, old).run();
            RegionOwners {
                region: region.to_owned(),
                width: u8::try_from(width).unwrap_or(u8::MAX),
                owners: lists.into_iter().map(|owner| local[owner].0).collect(),
            }
        })
        .collect();
    spec.members = members;
    spec
}

/// Returns the owner lists of `current` as indexes into `local`, with [`FREE`] for vacant slots.
fn old_owners(
    current: Option<&Layout>,
    region: &str,
    local: &[(MemberIndex, &Member)],
    width: usize,
    q: usize,
) -> Vec<usize> {
    let mut old = vec![FREE; q * width];
    let Some(current) = current else { return old };

    let successor: Vec<usize> = current
        .members()
        .iter()
        .map(|gone| local.binary_search_by_key(&gone.node, |(_, member)| member.node).unwrap_or(FREE))
        .collect();

    for partition in current.grid().partitions() {
        let owners = current.owners_in(region, partition, u8::try_from(width).unwrap_or(u8::MAX));
        for (position, owner) in owners.iter().enumerate() {
            old[partition.0 as usize * width + position] = successor[owner.get()];
        }
    }
    old
}

#[cfg(test)]
mod tests;
