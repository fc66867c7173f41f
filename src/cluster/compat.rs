//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::cluster::{
    AdoptChainError as Untaken, AutoLayout as Steward, BootstrapOptions as FoundingOptions,
    BucketSettingsManager as BucketKeeper, DirectoryContents as Directory, GossipSnapshot as Heard,
    InFlightGuard as Guard, InFlightOps as Held, JoinState as Standing, LayoutHead as Head,
    LayoutManager as LayoutKeeper, LayoutSnapshot as Known, NodeMetadata as Said, ProposalOutcome as Proposed,
    QuorumGuard as Counting, RestoreStoreError as NotRestored, SettingsUpdateError as Unset,
    VersionedMetadata as About,
};

#[doc(hidden)]
impl crate::cluster::ClusterService {
    pub async fn found(&self) -> Option<crate::ring::Layout> {
        self.bootstrap_or_join().await
    }
}

#[doc(hidden)]
impl crate::cluster::DiskState {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::cluster::Gossiper {
    pub fn heard(&self) -> std::sync::Arc<crate::cluster::GossipSnapshot> {
        self.snapshot()
    }
}

#[doc(hidden)]
impl crate::cluster::InFlightOps {
    pub fn last_begun(&self, partition: crate::types::PartitionId) -> u64 {
        self.latest_sequence(partition)
    }
    pub fn counting(&self, partition: crate::types::PartitionId) -> crate::cluster::QuorumGuard {
        self.begin_quorum(partition)
    }
    pub async fn counted(&self, partition: crate::types::PartitionId, until: u64) {
        self.wait_for_quorums(partition, until).await
    }
}

#[doc(hidden)]
impl crate::cluster::LayoutSnapshot {
    pub fn agreed(&self, named: crate::ring::validation::RequestLayouts<'_>) -> Option<&crate::ring::Layout> {
        self.agreed_layout(named)
    }
    pub fn coordinates(&self, partition: crate::types::PartitionId, bucket: &crate::types::Bucket) -> bool {
        self.can_coordinate(partition, bucket)
    }
    pub fn judge_write(
        &self,
        named: crate::ring::validation::RequestLayouts<'_>,
        partition: crate::types::PartitionId,
        bucket: &crate::Bucket,
    ) -> Result<Vec<u64>, crate::ring::validation::LayoutRejection> {
        self.validate_write(named, partition, bucket)
    }
    pub fn judge_hint(
        &self,
        named: crate::ring::validation::RequestLayouts<'_>,
        partition: crate::types::PartitionId,
        bucket: &crate::Bucket,
        owner: crate::types::StoreId,
    ) -> Result<Vec<u64>, crate::ring::validation::LayoutRejection> {
        self.validate_hint(named, partition, bucket, owner)
    }
    pub fn judge_read(
        &self,
        named: crate::ring::validation::RequestLayouts<'_>,
        partition: crate::types::PartitionId,
        bucket: &crate::Bucket,
    ) -> Result<u64, crate::ring::validation::LayoutRejection> {
        self.validate_read(named, partition, bucket)
    }
}

#[doc(hidden)]
impl crate::cluster::LayoutManager {
    pub async fn learn(&self, other: &crate::ring::Chain) -> Result<bool, crate::cluster::AdoptChainError> {
        self.merge_chain(other).await
    }
    pub async fn pledge(&self) -> Result<(crate::types::StoreId, u64), crate::replica::ReplicaError> {
        self.fence_sync_acks().await
    }
    pub fn pledged(&self) -> u64 {
        self.sync_ack_fence()
    }
    pub fn known(&self) -> Option<std::sync::Arc<crate::cluster::LayoutSnapshot>> {
        self.snapshot()
    }
    pub fn look(&self) -> arc_swap::Guard<Option<std::sync::Arc<crate::cluster::LayoutSnapshot>>> {
        self.borrow_snapshot()
    }
    pub fn held(&self) -> &crate::cluster::InFlightOps {
        self.in_flight()
    }
    pub fn stand(&self, standing: crate::cluster::JoinState) {
        self.set_join_state(standing)
    }
    pub fn standing(&self) -> crate::cluster::JoinState {
        self.join_state()
    }
    pub async fn hear(&self, said: impl IntoIterator<Item = (crate::types::StoreId, crate::ring::Tracker)>) {
        self.merge_trackers(said).await
    }
    pub async fn merged(
        &self,
        pairs: &[(crate::types::PartitionId, crate::types::StoreId)],
        layout: u64,
    ) -> Result<bool, crate::replica::ReplicaError> {
        self.record_transfers(pairs, layout).await
    }
    pub fn tell(&self, since: u64) -> crate::transport::messages::layouts::LayoutsReply {
        self.layouts_since(since)
    }
    pub async fn level_with(&self, from: &crate::transport::Hello, head: u64) {
        self.catch_up_with_sender(from, head).await
    }
    pub fn is_silent(&self) -> bool {
        self.is_voting_suspended()
    }
}

#[doc(hidden)]
impl crate::cluster::AutoLayout {
    pub fn declined(&self) -> Vec<crate::ring::auto::JoinDeclined> {
        self.declined_joins()
    }
}

#[doc(hidden)]
impl crate::cluster::BucketSettingsManager {
    pub async fn gather(&self, timeout: std::time::Duration) -> Result<(), crate::cluster::SettingsUpdateError> {
        self.read_from_majority(timeout).await
    }
    pub fn follow(
        &self,
        gossip: impl Fn() -> std::sync::Arc<crate::cluster::GossipSnapshot> + Send + 'static,
        news: tokio::sync::watch::Receiver<u64>,
    ) {
        self.start_sync(gossip, news)
    }
}
