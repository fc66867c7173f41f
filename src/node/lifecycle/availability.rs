//! A node's ability to serve requests, for the Redis listener. No method blocks or contacts another node.

use super::margin::owners_in_placement;
use crate::node::Node;
use crate::protocol::quorum::{Level, requirement};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

impl Node {
    /// Returns whether the node is drained or shutting down. Cheap enough to call for each request.
    pub(crate) fn is_draining(&self) -> bool {
        self.services().state.is_draining()
    }

    /// Returns the ID of this node's store.
    pub(crate) fn store(&self) -> StoreId {
        self.services().state.store()
    }

    /// Returns whether this node considers a member to be up.
    pub(crate) fn is_up(&self, store: StoreId) -> bool {
        self.services().state.peers.up().is_up(store)
    }

    /// Returns whether enough replicas are up to meet `level` in at least half of a store bucket's partitions.
    ///
    /// A stricter rule would take every node out of service when a few partitions lose their quorum. While a member is
    /// down, this visits each partition.
    pub(crate) fn can_meet_level(&self, bucket: &Bucket, level: Level, sloppy: bool) -> bool {
        let node = &self.services().state;
        let Some(snapshot) = node.layout_manager.snapshot() else { return false };
        let layout = snapshot.view().read_layout();
        let up = node.peers.up();
        let members_up = layout.members().iter().filter(|member| up.is_up(member.store)).count();
        if members_up == layout.members().len() || level == Level::Any {
            return true;
        }

        let home = snapshot.region();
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
