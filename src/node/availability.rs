//! Implements [`Availability`] for a node.

use std::sync::atomic::Ordering;

use super::Node;
use crate::kv::availability::Availability;
use crate::protocol::quorum::{Level, OwnersIn, RegionOwners, requirement};
use crate::protocol::ring::Layout;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

impl Availability for Node {
    fn is_draining(&self) -> bool {
        self.inner.draining.load(Ordering::Acquire)
    }

    fn store(&self) -> StoreId {
        self.inner.replica.identity().store()
    }

    fn is_up(&self, store: StoreId) -> bool {
        self.inner.peers.up().is_up(store)
    }

    fn can_meet_level(&self, bucket: &Bucket, level: Level, sloppy: bool) -> bool {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else { return false };
        let (layout, up) = (snapshot.view().read_layout(), self.inner.peers.up());
        let members_up = layout.members().iter().filter(|member| up.is_up(member.store)).count();
        if members_up == layout.members().len() || level == Level::Any {
            return true;
        }
        let home = self.inner.config.node.region.as_str();
        let owners = |partition: &PartitionId| [owners_in_placement(layout, *partition, Some(bucket))];
        let is_met = |partition: &PartitionId| match requirement(level, &owners(partition), home) {
            // Any member can be a fallback.
            Ok(needed) if sloppy => needed.groups().iter().all(|group| group.need <= members_up),
            Ok(needed) => needed.feasible(|store| up.is_up(store)).is_ok(),
            // An invalid level is no fault of the node, and each request reports it.
            Err(_) => true,
        };
        2 * layout.grid().partitions().filter(is_met).count() >= layout.grid().partitions().len()
    }
}

/// Returns a partition's owners for a bucket, or for the buckets with default settings.
pub(super) fn owners_in_placement(layout: &Layout, partition: PartitionId, bucket: Option<&Bucket>) -> OwnersIn {
    let sets = replicas_of(layout, partition, bucket).regions.into_iter();
    let regions = sets.map(|set| RegionOwners { region: set.region.into(), n: set.n.into(), owners: set.owners });
    OwnersIn { layout: layout.version(), regions: regions.collect() }
}
