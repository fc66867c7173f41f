//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::dynamo::cluster::{
    AdoptChainError as Untaken, AutoLayout as Steward, BootstrapOptions as FoundingOptions,
    BucketSettingsManager as BucketKeeper, DirectoryContents as Directory, GossipSnapshot as Heard,
    InFlightGuard as Guard, InFlightOps as Held, JoinState as Standing, LayoutHead as Head,
    LayoutManager as LayoutKeeper, LayoutSnapshot as Known, NodeMetadata as Said, ProposalOutcome as Proposed,
    QuorumGuard as Counting, RestoreStoreError as NotRestored, SettingsUpdateError as Unset,
    VersionedMetadata as About,
};

#[doc(hidden)]
impl crate::dynamo::cluster::ClusterService {
    pub async fn found(&self) -> Option<crate::protocol::ring::Layout> {
        self.bootstrap_or_join().await
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::DiskState {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::Gossiper {
    pub fn heard(&self) -> std::sync::Arc<crate::dynamo::cluster::GossipSnapshot> {
        self.snapshot()
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::InFlightOps {
    pub fn last_begun(&self, partition: crate::protocol::types::PartitionId) -> u64 {
        self.latest_sequence(partition)
    }
    pub fn counting(&self, partition: crate::protocol::types::PartitionId) -> crate::dynamo::cluster::QuorumGuard {
        self.begin_quorum(partition)
    }
    pub async fn counted(&self, partition: crate::protocol::types::PartitionId, until: u64) {
        self.wait_for_quorums(partition, until).await
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::LayoutSnapshot {
    pub fn agreed(
        &self,
        named: crate::protocol::ring::validation::RequestLayouts<'_>,
    ) -> Option<&crate::protocol::ring::Layout> {
        self.agreed_layout(named)
    }
    pub fn coordinates(
        &self,
        partition: crate::protocol::types::PartitionId,
        bucket: &crate::protocol::types::Bucket,
    ) -> bool {
        self.can_coordinate(partition, bucket)
    }
    pub fn judge_write(
        &self,
        named: crate::protocol::ring::validation::RequestLayouts<'_>,
        partition: crate::protocol::types::PartitionId,
        bucket: &crate::Bucket,
    ) -> Result<Vec<u64>, crate::protocol::ring::validation::LayoutRejection> {
        self.validate_write(named, partition, bucket)
    }
    pub fn judge_hint(
        &self,
        named: crate::protocol::ring::validation::RequestLayouts<'_>,
        partition: crate::protocol::types::PartitionId,
        bucket: &crate::Bucket,
        owner: crate::protocol::types::StoreId,
    ) -> Result<Vec<u64>, crate::protocol::ring::validation::LayoutRejection> {
        self.validate_hint(named, partition, bucket, owner)
    }
    pub fn judge_read(
        &self,
        named: crate::protocol::ring::validation::RequestLayouts<'_>,
        partition: crate::protocol::types::PartitionId,
        bucket: &crate::Bucket,
    ) -> Result<u64, crate::protocol::ring::validation::LayoutRejection> {
        self.validate_read(named, partition, bucket)
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::LayoutManager {
    pub async fn learn(
        &self,
        other: &crate::protocol::ring::Chain,
    ) -> Result<bool, crate::dynamo::cluster::AdoptChainError> {
        self.merge_chain(other).await
    }
    pub async fn pledge(&self) -> Result<(crate::protocol::types::StoreId, u64), crate::dynamo::replica::ReplicaError> {
        self.fence_sync_acks().await
    }
    pub fn pledged(&self) -> u64 {
        self.sync_ack_fence()
    }
    pub fn known(&self) -> Option<std::sync::Arc<crate::dynamo::cluster::LayoutSnapshot>> {
        self.snapshot()
    }
    pub fn look(&self) -> arc_swap::Guard<Option<std::sync::Arc<crate::dynamo::cluster::LayoutSnapshot>>> {
        self.borrow_snapshot()
    }
    pub fn held(&self) -> &crate::dynamo::cluster::InFlightOps {
        self.in_flight()
    }
    pub fn stand(&self, standing: crate::dynamo::cluster::JoinState) {
        self.set_join_state(standing)
    }
    pub fn standing(&self) -> crate::dynamo::cluster::JoinState {
        self.join_state()
    }
    pub async fn hear(
        &self,
        said: impl IntoIterator<Item = (crate::protocol::types::StoreId, crate::protocol::ring::Tracker)>,
    ) {
        self.merge_trackers(said).await
    }
    pub async fn merged(
        &self,
        pairs: &[(crate::protocol::types::PartitionId, crate::protocol::types::StoreId)],
        layout: u64,
    ) -> Result<bool, crate::dynamo::replica::ReplicaError> {
        self.record_transfers(pairs, layout).await
    }
    pub fn tell(&self, since: u64) -> crate::platform::transport::messages::layouts::LayoutsReply {
        self.layouts_since(since)
    }
    pub async fn level_with(&self, from: &crate::platform::transport::Hello, head: u64) {
        self.catch_up_with_sender(from, head).await
    }
    pub fn is_silent(&self) -> bool {
        self.is_voting_suspended()
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::AutoLayout {
    pub fn declined(&self) -> Vec<crate::protocol::ring::auto::JoinDeclined> {
        self.declined_joins()
    }
}

#[doc(hidden)]
impl crate::dynamo::cluster::BucketSettingsManager {
    pub async fn gather(
        &self,
        timeout: std::time::Duration,
    ) -> Result<(), crate::dynamo::cluster::SettingsUpdateError> {
        self.read_from_majority(timeout).await
    }
    pub fn follow(
        &self,
        gossip: impl Fn() -> std::sync::Arc<crate::dynamo::cluster::GossipSnapshot> + Send + 'static,
        news: tokio::sync::watch::Receiver<u64>,
    ) {
        self.start_sync(gossip, news)
    }
}
