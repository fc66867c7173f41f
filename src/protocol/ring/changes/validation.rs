//! Replica-side validation of the layout versions in a request.
//!
//! A request carries its sender's newest layout and the layouts its quorums use. A write must use the replica's newest
//! layout, or it could be acknowledged without reaching the next owners. A rejection does not count toward a quorum. It
//! lists the replica's live layouts, and the coordinator retries with the same dot.
//!
//! An ack counts only in layouts that the request listed *and* that were live on the replica. For a later layout the
//! coordinator must resend even to replicas that acked, since one may have lost the partition and regained it empty.

use super::live::{ChainView, replicas_of, settings_of};
use super::sync::FinishedTransfers;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// The layout versions that a request carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestLayouts<'a> {
    /// The sender's store.
    pub sender: StoreId,
    /// The newest layout the sender knows.
    pub newest: u64,
    /// The layouts in whose quorums the sender will count the reply.
    pub counted: &'a [u64],
}

/// The reason a request fails layout validation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LayoutRejectionReason {
    /// The sender's store was permanently removed.
    Ended,
    /// The request does not use this node's newest layout.
    Behind,
    /// None of the request's layouts is live here. If they are newer, this node must catch up.
    NotLive,
    /// This node owns the object in none of the layouts.
    NotOwner,
    /// This node is not a fallback for the object, so it cannot store a hint.
    NotFallback,
    /// This node is an owner but has not finished syncing the partition.
    Syncing,
    /// This node has sent `sync_ack` for a later layout, so writes may already bypass the requested one.
    Superseded,
}

/// A replica's rejection of a request because of its layout versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LayoutRejection {
    /// The reason for the rejection.
    pub why: LayoutRejectionReason,
    /// The replica's live layout versions.
    pub live: Vec<u64>,
}

impl ChainView<'_> {
    /// Validates a replica write and returns the layout versions in which its ack counts.
    pub fn validate_write(
        &self,
        named: RequestLayouts<'_>,
        partition: PartitionId,
        bucket: Option<&Bucket>,
    ) -> Result<Vec<u64>, LayoutRejection> {
        let mut live = self.validate_write_layouts(named)?;
        live.retain(|version| {
            let layout = self.chain.get(*version);
            layout.is_some_and(|layout| replicas_of(layout, partition, bucket).contains(self.me))
        });
        if live.is_empty() { Err(self.rejection(LayoutRejectionReason::NotOwner)) } else { Ok(live) }
    }

    /// Validates a hint and returns the layout versions in which it counts as `owner`'s ack. Like any write, it must
    /// use the newest layout. Only [`Chain::fallbacks`] store hints, so that they can be found; an owner in any live
    /// layout takes the write directly.
    ///
    /// [`Chain::fallbacks`]: crate::protocol::ring::Chain::fallbacks
    ///
    /// # Panics
    /// If the grid has no such partition.
    pub(crate) fn validate_hint(
        &self,
        named: RequestLayouts<'_>,
        partition: PartitionId,
        bucket: Option<&Bucket>,
        owner: StoreId,
    ) -> Result<Vec<u64>, LayoutRejection> {
        let mut live = self.validate_write_layouts(named)?;
        let settings = settings_of(self.chain.newest(), bucket);
        let is_fallback = self.chain.fallback_stores(partition, settings).any(|(_, store)| store == self.me);
        let owns = self.chain.live().iter().any(|layout| replicas_of(layout, partition, bucket).contains(self.me));
        if !is_fallback || owns {
            return Err(self.rejection(LayoutRejectionReason::NotFallback));
        }

        live.retain(|version| {
            let layout = self.chain.get(*version);
            layout.is_some_and(|layout| replicas_of(layout, partition, bucket).contains(owner))
        });
        if live.is_empty() { Err(self.rejection(LayoutRejectionReason::NotOwner)) } else { Ok(live) }
    }

    /// Validates a replica read and returns the layout version in which it counts.
    ///
    /// # Panics
    /// If the request does not use exactly one layout.
    pub fn validate_read(
        &self,
        named: RequestLayouts<'_>,
        merged: &FinishedTransfers,
        partition: PartitionId,
        bucket: Option<&Bucket>,
    ) -> Result<u64, LayoutRejection> {
        assert_eq!(named.counted.len(), 1, "a read is counted in one layout");
        let version = self.validate_sender(named)?[0];
        if version < self.own().sync_ack {
            return Err(self.rejection(LayoutRejectionReason::Superseded));
        }

        let owner =
            self.chain.get(version).is_some_and(|layout| replicas_of(layout, partition, bucket).contains(self.me));
        match (owner, self.is_synced_owner(merged, version, partition, bucket)) {
            (false, _) => Err(self.rejection(LayoutRejectionReason::NotOwner)),
            (true, false) => Err(self.rejection(LayoutRejectionReason::Syncing)),
            (true, true) => Ok(version),
        }
    }

    /// Rejects removed and outdated senders, and returns the request's layouts that are live here.
    fn validate_sender(&self, named: RequestLayouts<'_>) -> Result<Vec<u64>, LayoutRejection> {
        if self.chain.removed_stores().contains(&named.sender) {
            return Err(self.rejection(LayoutRejectionReason::Ended));
        }
        if named.newest < self.chain.newest().version() {
            return Err(self.rejection(LayoutRejectionReason::Behind));
        }
        let live: Vec<u64> = named.counted.iter().copied().filter(|version| self.chain.is_live(*version)).collect();
        if live.is_empty() { Err(self.rejection(LayoutRejectionReason::NotLive)) } else { Ok(live) }
    }

    /// Validates the sender and additionally requires that the write uses the newest layout.
    fn validate_write_layouts(&self, named: RequestLayouts<'_>) -> Result<Vec<u64>, LayoutRejection> {
        let live = self.validate_sender(named)?;
        if !named.counted.contains(&self.chain.newest().version()) {
            // The write started before the sender learned the newest layout.
            return Err(self.rejection(LayoutRejectionReason::Behind));
        }
        Ok(live)
    }

    /// Builds the rejection of a transfer based on outdated layouts, for which this node may have deleted the data.
    #[must_use]
    pub(crate) fn reject_outdated(&self) -> LayoutRejection {
        self.rejection(LayoutRejectionReason::Behind)
    }

    fn rejection(&self, why: LayoutRejectionReason) -> LayoutRejection {
        LayoutRejection { why, live: self.chain.live().iter().map(crate::protocol::ring::Layout::version).collect() }
    }
}

#[cfg(test)]
mod tests;
