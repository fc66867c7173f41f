//! Finds what uses up the cluster's margin for a stopped node: members that do not count fully toward quorums, and
//! buckets whose requests need every replica. `readiness` and `drain` both report them.

use std::fmt;

use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::peers::UpSet;
use crate::kv::admin::BucketRules;
use crate::node::buckets::catalog::Catalog;
use crate::node::state::NodeState;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::quorum::{Group, Level, OwnersIn, RegionOwners, requirement};
use crate::protocol::ring::live::{replicas_of, settings_of};
use crate::protocol::ring::{BucketKind, Layout, Member};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// The reason that requests cannot rely on a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Impairment {
    Removed,
    Down,
    LacksLayout,
    DiskFailed,
    DiskFull,
    Draining,
    /// Heartbeats do not say which partitions, so it counts for none.
    Syncing,
    /// Heartbeats do not say why. If its clock is wrong, it can outvote a correct one once another node has stopped.
    CannotCoordinate,
    Degraded(Cause),
}

impl Impairment {
    /// Returns the most serious impairment of another member.
    pub(super) fn of(store: StoreId, snapshot: &LayoutSnapshot, up: &UpSet) -> Option<Self> {
        if snapshot.chain.removed_stores().contains(&store) {
            return Some(Self::Removed);
        }
        let Some(flags) = up.get(store).filter(|peer| peer.up).map(|peer| peer.flags) else {
            return Some(Self::Down);
        };

        let flagged = [
            (flags.read_only, Self::DiskFailed),
            (flags.deletes_only, Self::DiskFull),
            (up.lacks_layout(store), Self::LacksLayout),
            (flags.draining, Self::Draining),
            (flags.needs_recovery, Self::Syncing),
            (flags.blocks_writes, Self::CannotCoordinate),
        ];
        let degraded = || up.degradation(store).map(Self::Degraded);
        flagged.into_iter().find_map(|(is_set, impairment)| is_set.then_some(impairment)).or_else(degraded)
    }
}

/// Another member that requests cannot rely on.
pub(super) struct ImpairedMember<'a> {
    member: &'a Member,
    pub(super) impairment: Impairment,
}

impl fmt::Display for ImpairedMember<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.member.name;
        match self.impairment {
            Impairment::Removed => {
                write!(f, "a removed copy of {name} counts in quorums until the layout change is complete")
            }
            Impairment::Down => write!(f, "{name} is down"),
            Impairment::LacksLayout => write!(f, "{name} serves no requests until it has fetched the newest layout"),
            Impairment::DiskFailed => write!(f, "{name} stores no writes, because its disk is full or has failed"),
            Impairment::DiskFull => write!(f, "{name} stores no new values, because its disk is full"),
            Impairment::Draining => write!(f, "{name} is drained or shutting down"),
            Impairment::Syncing => write!(f, "{name} serves no reads for partitions that are still syncing"),
            Impairment::CannotCoordinate => {
                write!(f, "{name} cannot coordinate writes; its clock may be wrong, or it may be starting")
            }
            Impairment::Degraded(cause) => write!(f, "{name} is degraded: {cause}"),
        }
    }
}

/// Lists the impaired members of all live layouts, except this node.
pub(super) fn impaired_members<'a>(snapshot: &'a LayoutSnapshot, up: &UpSet) -> Vec<ImpairedMember<'a>> {
    let mut impaired: Vec<ImpairedMember<'a>> = Vec::new();
    for member in snapshot.chain.live().iter().rev().flat_map(Layout::members) {
        let is_listed = member.store == snapshot.me || impaired.iter().any(|known| known.member.store == member.store);
        if !is_listed && let Some(impairment) = Impairment::of(member.store, snapshot, up) {
            impaired.push(ImpairedMember { member, impairment });
        }
    }
    impaired
}

/// The node whose stop is considered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stopping {
    AnyNode,
    ThisNode,
}

/// Returns a partition's owners for a bucket, or for the buckets with default settings.
pub(super) fn owners_in_placement(layout: &Layout, partition: PartitionId, bucket: Option<&Bucket>) -> OwnersIn {
    let sets = replicas_of(layout, partition, bucket).regions.into_iter();
    let regions = sets.map(|set| RegionOwners { region: set.region.into(), n: set.n.into(), owners: set.owners });
    OwnersIn { layout: layout.version(), regions: regions.collect() }
}

/// Describes the buckets whose default R or W leaves no replica to spare, if there are any.
pub(super) fn describe_buckets_without_margin(
    node: &NodeState,
    catalog: &Catalog,
    layout: &Layout,
    stopping: Stopping,
) -> Option<String> {
    // Nobody expects a single node to serve while it is stopped.
    if layout.members().len() == 1 {
        return None;
    }

    let configured = layout.spec().buckets.iter().filter(|(_, settings)| settings.is_configured());
    let buckets = std::iter::once(None).chain(configured.map(|(bucket, _)| Some(bucket)));
    let mut found =
        buckets.filter_map(|bucket| Some((bucket, level_without_margin(node, catalog, layout, bucket, stopping)?)));
    let (bucket, (name, level)) = found.next()?;

    let subject = bucket.map_or("a bucket with default settings".to_owned(), |bucket| format!("bucket {bucket}"));
    let others = match found.count() {
        0 => String::new(),
        count => format!("; {count} more buckets have no replica to spare"),
    };
    Some(format!("{subject} has no replica to spare at {name}={level}{others}"))
}

/// Returns the name and value of a bucket's default level that fails if a replica stops.
fn level_without_margin(
    node: &NodeState,
    catalog: &Catalog,
    layout: &Layout,
    bucket: Option<&Bucket>,
    stopping: Stopping,
) -> Option<(&'static str, Level)> {
    let home = layout.region_of(node.store()).unwrap_or_default();
    let settings = settings_of(layout, bucket);
    let BucketRules { r, w, sloppy, .. } =
        bucket.map_or_else(|| catalog.default_rules(), |bucket| catalog.rules_of(bucket));
    // Other nodes stand in for the owners of these.
    let has_fallbacks = sloppy && settings.effective_n(layout) < layout.members().len();
    if has_fallbacks || settings.kind() == BucketKind::Cache {
        return None;
    }

    // All partitions have the same number of replicas.
    let owners = [owners_in_placement(layout, PartitionId(0), bucket)];
    let is_exposed = |group: &Group| match stopping {
        Stopping::AnyNode => true,
        Stopping::ThisNode => settings.n_in(home) > 0 && group.region.as_deref().is_none_or(|region| region == home),
    };
    let is_alone_in_region = layout.members().iter().filter(|member| member.region == home).count() == 1;
    [("r", r), ("w", w)].into_iter().find(|(_, level)| match level {
        Level::Any => false,
        // The node of another region answers such requests from its own replicas.
        Level::LocalOne | Level::LocalQuorum if is_alone_in_region => false,
        _ => requirement(*level, &owners, home).is_ok_and(|needed| {
            needed.groups().iter().any(|group| group.need >= group.members.len() && is_exposed(group))
        }),
    })
}
