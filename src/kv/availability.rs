//! The questions that a protocol's health check asks a node.

use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, StoreId};

/// A node's ability to serve requests. No method blocks or contacts another node.
pub(crate) trait Availability: Send + Sync {
    /// Returns whether the node is drained or shutting down. Cheap enough to call for each request.
    fn is_draining(&self) -> bool;

    /// Returns the ID of this node's store.
    fn store(&self) -> StoreId;

    /// Returns whether this node considers a member to be up.
    fn is_up(&self, store: StoreId) -> bool;

    /// Returns whether enough replicas are up to meet `level` in at least half of a store bucket's partitions.
    ///
    /// A stricter rule would take every node out of service when a few partitions lose their quorum. While a member is
    /// down, this visits each partition.
    fn can_meet_level(&self, bucket: &Bucket, level: Level, sloppy: bool) -> bool;
}
