//! Serves the pages, digests and quorum barriers that partition transfer, recovery and cleanup need.

use bytes::Bytes;

use super::DataService;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::state::Inner;
use crate::dynamo::peers::{Caller, target_of};
use crate::dynamo::replica::{Inventory, ReplicaError, name_of};
use crate::platform::transport::messages::layouts::{Digests, ListDigests, WireKeyDigest};
use crate::platform::transport::messages::{BarrierReply, BarrierRequest, Fetch, Page, PageEntry, RefusalReply};
use crate::protocol::gc::GcStateTransfer;
use crate::protocol::ring::holders::partition_owners;
use crate::protocol::types::{Digest, PartitionId};

const MAX_PAGE_BYTES: u32 = 4 << 20;

const MAX_DIGESTS_PER_PAGE: u32 = 10_000;

impl DataService {
    /// Waits for this node's open quorums on a partition, so that a replica that took part in them can start recovery.
    pub(super) async fn serve_quorum_barrier(
        self,
        caller: Caller,
        settle: BarrierRequest,
    ) -> Result<BarrierReply, RefusalReply> {
        self.coordinator.accept_caller(&caller).await?;
        let env = &self.node().env;
        let in_flight = self.node().layout_manager.in_flight();
        let partition = PartitionId(settle.partition);
        let until = if settle.until == 0 { in_flight.latest_sequence(partition) } else { settle.until };

        // Leave time for the reply to reach the caller.
        let counted = env.timeout(caller.budget / 2, in_flight.wait_for_quorums(partition, until)).await;

        Ok(BarrierReply { counting: counted.is_err(), until })
    }

    /// Returns a page of a partition for transfer or recovery, whether or not this node owns it.
    pub(super) async fn serve_fetch(self, caller: Caller, fetch: Fetch) -> Result<Page, RefusalReply> {
        let snapshot = self.coordinator.accept_caller(&caller).await?;
        if caller.newest_layout < snapshot.newest().version() {
            return Err(self.coordinator.layout_refusal(snapshot.view().reject_outdated()));
        }

        // Take the acknowledged layout before reading the page: later writes also go to that layout's owners.
        let acked = snapshot.view().own().ack;
        let max = fetch.max_bytes.min(MAX_PAGE_BYTES) as usize;
        let inventory = Inventory::decode(&fetch.held).map_err(RefusalReply::malformed)?;
        if fetch.partition >= snapshot.newest().grid().q() {
            return Err(RefusalReply::malformed("the request names a partition that does not exist"));
        }
        let partition = PartitionId(fetch.partition);
        let replica = &self.node().replica;

        // Take the epoch and GC state before reading the page, so that a concurrent seal causes the page to be
        // rejected.
        let epoch = replica.gc().epoch(partition).0;
        let gc_state = if fetch.after.is_empty() { self.gc_state_to_send(&snapshot, partition) } else { None };
        let lesson = gc_state.map(|transfer| transfer.encode());
        let was_synced = replica.gc().counts_toward_quorum(partition);

        let page = replica.recovery().page(partition, fetch.after, max, inventory).await?;

        let sealed = replica.gc().sealed(partition).0;
        // A gainer may have no other source, so it must wait until this copy has every write that it acknowledged.
        let acked = if was_synced && replica.gc().counts_toward_quorum(partition) { acked } else { 0 };

        let target = |stored: &Bytes| name_of(stored).map(|(id, generation)| target_of(&id, generation));
        let entries = page
            .entries
            .iter()
            .filter_map(|(stored, record)| Some(PageEntry { target: target(stored)?, record: record.clone() }));
        Ok(Page {
            entries: entries.collect(),
            next: page.next,
            epoch,
            unreadable: page.unreadable.iter().filter_map(target).collect(),
            acked,
            sealed,
            lesson,
        })
    }

    /// Returns a partition's GC state. A sealed round is finished first, unless that needs an owner that is down.
    fn gc_state_to_send(&self, snapshot: &LayoutSnapshot, partition: PartitionId) -> Option<GcStateTransfer> {
        let Inner { peers, replica, .. } = self.node();
        let up = peers.up();
        let is_down = |store| store != snapshot.me && !up.is_up(store) && !snapshot.is_removed(store);
        let is_blocked = || partition_owners(&snapshot.chain.live()[0], partition).into_iter().any(is_down);

        match replica.gc().export_gc_state(partition) {
            None if is_blocked() => replica.gc().export_unfinished_gc_state(partition),
            state => state,
        }
    }

    pub(super) async fn serve_digests(self, caller: Caller, list: ListDigests) -> Result<Digests, RefusalReply> {
        self.coordinator.accept_caller(&caller).await?;
        let max = list.most.clamp(1, MAX_DIGESTS_PER_PAGE) as usize;
        let partition = PartitionId(list.partition);
        let listed = self.node().replica.upkeep().digests(partition, list.after, list.to, max).await;

        // A copy that needs recovery must not confirm the caller's data: the caller could delete the last good copy.
        let health = self.node().replica.health();
        if !health.is_synced(partition) {
            return Err(ReplicaError::Syncing.into());
        }

        let mut page = listed?;
        page.entries.retain(|(stored, _)| !health.is_quarantined(stored));
        let to_wire =
            |(stored, digest): (Bytes, Digest)| WireKeyDigest { stored, digest: Bytes::copy_from_slice(&digest.0) };
        Ok(Digests { entries: page.entries.into_iter().map(to_wire).collect(), next: page.next })
    }
}
