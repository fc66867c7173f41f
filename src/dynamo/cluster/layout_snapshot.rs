//! Immutable snapshot of this node's layout state.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::dynamo::peers::UpSet;
use crate::protocol::ring::live::{LayoutReplicaSet, replicas_of};
use crate::protocol::ring::sync::FinishedTransfers;
use crate::protocol::ring::validation::{LayoutRejection, LayoutRejectionReason, RequestLayouts};
use crate::protocol::ring::{BucketSettings, Chain, ChainView, Layout, Member, Trackers};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// Immutable snapshot of this node's layout state, published after flushing. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LayoutSnapshot {
    /// The layout history.
    pub chain: Arc<Chain>,
    /// The last known layout progress of each member.
    pub trackers: Arc<Trackers>,
    /// Transfers this node has finished for incomplete layouts.
    pub merged: Arc<FinishedTransfers>,
    /// This node's store.
    pub me: StoreId,
    /// The layout that reads use.
    read: u64,
    /// This node's region, if it has begun as the guest of a fleet.
    pub(super) guest_region: Option<Arc<str>>,
}

impl LayoutSnapshot {
    pub(super) fn new(chain: Arc<Chain>, trackers: Arc<Trackers>, merged: Arc<FinishedTransfers>, me: StoreId) -> Self {
        let read = ChainView { chain: &chain, trackers: &trackers, me }.read_layout().version();
        Self { chain, trackers, merged, me, read, guest_region: None }
    }

    /// Borrows the snapshot as a view for evaluating layout change rules.
    #[must_use]
    pub fn view(&self) -> ChainView<'_> {
        ChainView { chain: &self.chain, trackers: &self.trackers, me: self.me }
    }

    /// Returns the newest layout.
    #[must_use]
    pub fn newest(&self) -> &Layout {
        self.chain.newest()
    }

    /// Returns this node's region, or an empty name once no live layout lists the node.
    ///
    /// It is that of the newest layout, so it changes when a move or its abort is committed. That is safe before any data
    /// has moved: a `local_` level counts the owners that each live layout has in the region, on any coordinator.
    pub(crate) fn region(&self) -> &str {
        self.chain.member(self.me).map_or_else(|| self.guest_region.as_deref().unwrap_or(""), |member| &member.region)
    }

    /// Returns the version of the layout that reads use.
    #[must_use]
    pub(crate) const fn read_version(&self) -> u64 {
        self.read
    }

    /// Returns whether `other` routes requests identically: it has the same live layouts and read layout.
    #[must_use]
    pub(crate) fn routes_like(&self, other: &Self) -> bool {
        let span = |snapshot: &Self| (snapshot.chain.live_from(), snapshot.newest().version(), snapshot.read);
        span(self) == span(other)
    }

    /// Returns whether this node's store is a member of the newest layout.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.newest().member_by_store(self.me).is_some()
    }

    /// Returns whether this node serves through the members of a fleet that has not admitted it yet.
    pub(crate) fn is_guest(&self) -> bool {
        self.guest_region.is_some() && !self.is_member() && !self.is_removed(self.me)
    }

    /// Returns whether the cluster has permanently removed a store.
    pub(crate) fn is_removed(&self, store: StoreId) -> bool {
        self.chain.removed_stores().contains(&store)
    }

    /// Returns the stores of the newest layout's members.
    pub(crate) fn member_stores(&self) -> impl Iterator<Item = StoreId> + Clone {
        self.newest().members().iter().map(|member| member.store)
    }

    /// Returns the newest layout's members, except this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.newest().members().iter().filter(|member| member.store != self.me)
    }

    /// Returns a partition's replicas in each live layout, oldest first.
    pub(crate) fn live_replicas(
        &self,
        partition: PartitionId,
        bucket: Option<&Bucket>,
    ) -> impl Iterator<Item = LayoutReplicaSet<'_>> {
        self.chain.live().iter().map(move |layout| replicas_of(layout, partition, bucket))
    }

    /// Returns the stores that are a partition's replicas in any live layout.
    pub(crate) fn live_owners(&self, partition: PartitionId, bucket: Option<&Bucket>) -> BTreeSet<StoreId> {
        self.live_replicas(partition, bucket).flat_map(|set| set.stores().collect::<Vec<_>>()).collect()
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.chain.voters().iter().any(|(_, store)| *store == self.me)
    }

    /// Returns whether a majority of voters is up, counting this node.
    pub(crate) fn reaches_majority(&self, up: &UpSet) -> bool {
        let voters = self.chain.voters();
        2 * voters.iter().filter(|(_, store)| *store == self.me || up.is_up(*store)).count() > voters.len()
    }

    /// Returns the only live layout if the request uses just that one and comes from a member. This is the fast path of
    /// request validation.
    #[must_use]
    pub(crate) fn agreed_layout(&self, named: RequestLayouts<'_>) -> Option<&Layout> {
        let newest = self.newest();
        let alone = self.chain.live_from() == newest.version()
            && named.newest == newest.version()
            && named.counted == [newest.version()]
            && newest.member_by_store(named.sender).is_some();
        alone.then_some(newest)
    }

    fn owns(&self, layout: &Layout, partition: PartitionId, settings: &BucketSettings) -> bool {
        layout.member_by_store(self.me).is_some_and(|me| layout.owns(me, partition, settings))
    }

    /// Validates a replica write and returns the layout versions in which its ack counts.
    pub fn validate_write(
        &self,
        named: RequestLayouts<'_>,
        partition: PartitionId,
        bucket: &Bucket,
    ) -> Result<Vec<u64>, LayoutRejection> {
        match self.agreed_layout(named) {
            Some(layout) if self.owns(layout, partition, layout.settings(bucket)) => Ok(vec![layout.version()]),
            _ => self.view().validate_write(named, partition, Some(bucket)),
        }
    }

    /// Validates a hint for `owner` and returns the layout versions in which it counts as that owner's ack.
    pub(crate) fn validate_hint(
        &self,
        named: RequestLayouts<'_>,
        partition: PartitionId,
        bucket: &Bucket,
        owner: StoreId,
    ) -> Result<Vec<u64>, LayoutRejection> {
        self.view().validate_hint(named, partition, Some(bucket), owner)
    }

    /// Validates a replica read and returns the layout version in which it counts.
    pub fn validate_read(
        &self,
        named: RequestLayouts<'_>,
        partition: PartitionId,
        bucket: &Bucket,
    ) -> Result<u64, LayoutRejection> {
        match self.agreed_layout(named) {
            Some(layout) if self.owns(layout, partition, layout.settings(bucket)) => Ok(layout.version()),
            _ if named.counted.len() != 1 => {
                Err(LayoutRejection { why: LayoutRejectionReason::NotLive, live: self.live() })
            }
            _ => self.view().validate_read(named, &self.merged, partition, Some(bucket)),
        }
    }

    /// Returns whether this node can coordinate requests for the partition: it is a synced owner in some live layout.
    #[must_use]
    pub(crate) fn can_coordinate(&self, partition: PartitionId, bucket: &Bucket) -> bool {
        let live = self.chain.live();
        if let [only] = live {
            return self.owns(only, partition, only.settings(bucket));
        }
        let has_data =
            |layout: &Layout| self.view().is_synced_owner(&self.merged, layout.version(), partition, Some(bucket));
        self.is_member() && live.iter().any(has_data)
    }

    /// Returns the versions of the live layouts, oldest first.
    #[must_use]
    pub fn live(&self) -> Vec<u64> {
        self.chain.live().iter().map(Layout::version).collect()
    }
}
