//! Copies a stopping member's data to the other replicas in its region, when a cut keeps the layout from changing.
//!
//! The member first stops acknowledging writes. Each receiver reports its complete copy, so that the member's later
//! removal counts as no loss.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::warn;

use super::Fleet;
use crate::dynamo::cluster::{LayoutSnapshot, NodeContext};
use crate::dynamo::peers::target_of;
use crate::dynamo::replica::{Inventory, ReplicaError, name_of};
use crate::platform::env::join::join_all;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::fleet::ConfirmCopy;
use crate::platform::transport::messages::{MAX_WRITES_PER_REQUEST, Write, WriteOutcome, Writes};
use crate::protocol::ring::Member;
use crate::protocol::ring::movers::stored_placements;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

const PAGE_BYTES: usize = 256 << 10;
const MAX_ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Read(#[from] ReplicaError),
    #[error(transparent)]
    Call(RpcError),
    #[error("the member refused a write: {0}")]
    Refused(String),
}

impl From<RpcError> for CopyError {
    fn from(error: RpcError) -> Self {
        if let RpcError::Refused(refusal) = error { Self::Refused(refusal.detail) } else { Self::Call(error) }
    }
}

pub(crate) struct Evacuation<'a> {
    fleet: &'a Fleet,
    node: &'a NodeContext,
    snapshot: Arc<LayoutSnapshot>,
    /// The members of this region that answer and stay.
    receivers: Vec<StoreId>,
}

impl<'a> Evacuation<'a> {
    pub(crate) fn plan(fleet: &'a Fleet) -> Option<Self> {
        let node = &fleet.inner.node;
        let snapshot = node.layout_manager.member_snapshot()?;
        let mut receivers = fleet.answering_in_region(&snapshot);
        receivers.retain(|store| !fleet.is_leaving(*store));
        Some(Self { fleet, node, snapshot, receivers })
    }

    /// Returns whether every write on this node has a receiver.
    pub(crate) fn is_complete(&self) -> bool {
        let live = self.snapshot.chain.live();
        let is_covered = |partition, bucket: &Option<Bucket>| {
            let sets = self.snapshot.live_replicas(partition, bucket.as_ref());
            sets.filter(|set| set.contains(self.snapshot.me))
                .all(|set| set.stores().any(|store| self.receivers.contains(&store)))
        };
        let partitions = || self.snapshot.newest().grid().partitions();
        self.node.replica.hints().quorum_counted() == 0
            && stored_placements(live).iter().all(|bucket| partitions().all(|partition| is_covered(partition, bucket)))
    }

    /// Copies the data, and returns whether all of it has reached a receiver. This node must accept no more writes.
    pub(crate) async fn run(mut self) -> bool {
        let copies: Vec<_> = self.receivers.iter().map(|receiver| self.copy_to(*receiver)).collect();
        let results = join_all(copies).await;
        for (receiver, result) in std::mem::take(&mut self.receivers).into_iter().zip(results) {
            match result {
                Ok(()) => self.receivers.push(receiver),
                Err(error) => {
                    warn!(member = self.snapshot.chain.name(receiver), %error, "cannot copy this node's data to a member")
                }
            }
        }

        let newest = self.snapshot.newest();
        let lacks_copy = |member: &Member| {
            member.region == self.snapshot.region()
                && member.store != self.snapshot.me
                && !self.receivers.contains(&member.store)
                && !self.fleet.is_gone(member.store)
        };

        let confirmation =
            ConfirmCopy { until_layout: newest.members().iter().any(lacks_copy).then(|| newest.version()) };
        let confirm = |receiver: &StoreId| self.node.peers.call(*receiver, &confirmation, RPC_TIMEOUT);
        let replies = join_all(self.receivers.iter().map(confirm).collect::<Vec<_>>()).await;
        replies.iter().all(Result::is_ok) && self.is_complete()
    }

    async fn copy_to(&self, receiver: StoreId) -> Result<(), CopyError> {
        let replica = &self.node.replica;
        let buckets = stored_placements(self.snapshot.chain.live());
        for partition in self.snapshot.newest().grid().partitions() {
            if !buckets.iter().any(|bucket| self.shares(receiver, partition, bucket.as_ref())) {
                continue;
            }

            let mut next = Some(Bytes::new());
            while let Some(after) = next {
                let epoch = replica.gc().epoch(partition).0;
                let page = replica.recovery().page(partition, after, PAGE_BYTES, Inventory::default()).await?;

                let mut writes = Vec::new();
                for (stored, record) in page.entries {
                    if let Some((id, generation)) = name_of(&stored)
                        && generation == self.snapshot.newest().settings(&id.bucket).generation
                        && self.shares(receiver, partition, Some(&id.bucket))
                    {
                        writes.push(Write {
                            target: target_of(&id, generation),
                            record,
                            epoch,
                            flush: false,
                            repair: true,
                        });
                    }
                }

                for batch in writes.chunks(MAX_WRITES_PER_REQUEST) {
                    self.send(receiver, batch.to_vec()).await?;
                }
                next = page.next;
            }
        }
        Ok(())
    }

    fn shares(&self, receiver: StoreId, partition: PartitionId, bucket: Option<&Bucket>) -> bool {
        self.snapshot
            .live_replicas(partition, bucket)
            .any(|set| set.contains(self.snapshot.me) && set.contains(receiver))
    }

    /// Sends a batch, and repeats the writes that the receiver refuses, as it does when it is overloaded.
    async fn send(&self, receiver: StoreId, mut writes: Vec<Write>) -> Result<(), CopyError> {
        let mut last_refusal = String::new();
        for _ in 0..MAX_ATTEMPTS {
            let older = self.snapshot.live().into_iter().rev().skip(1).collect();
            let request = Writes { writes: writes.clone() };
            let call = self.node.peers.call_in(receiver, request, self.snapshot.newest().version(), older, RPC_TIMEOUT);
            // A missing outcome fails the copy, as an unreadable one does.
            let outcomes = call.await?.each.into_iter().chain(std::iter::repeat(WriteOutcome::default()));
            for (write, outcome) in std::mem::take(&mut writes).into_iter().zip(outcomes) {
                match outcome.into_result() {
                    Ok(_) => {}
                    Err(RpcError::Refused(refusal)) => {
                        last_refusal = refusal.detail;
                        writes.push(write);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            if writes.is_empty() {
                return Ok(());
            }
            self.node.env.clock.sleep(RETRY_DELAY).await;
        }
        Err(CopyError::Refused(last_refusal))
    }
}
