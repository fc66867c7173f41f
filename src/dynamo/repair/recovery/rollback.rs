//! Recovery of a data directory that was rolled back to before a tombstone GC round: detection, GC state transfer and
//! deletion of the stale copy.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tracing::error;

use super::{PeerCopy, RPC_TIMEOUT, RecoveryWorker};
use crate::dynamo::repair::error::RepairError;
use crate::platform::env::join::join_all;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::gc::{GcReply, GcRequest};
use crate::protocol::gc::{Epoch, GcStateTransfer};
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::movers::stored_placements;
use crate::protocol::ring::sync::placements;
use crate::protocol::types::{Bucket, PartitionId, StoreId};

impl RecoveryWorker {
    /// Relearns the GC epochs of a partition that this node does not own, before it acts as a fallback again. A
    /// rollback loses the drained epoch, but the replicas marked every drained epoch first, so a majority of them
    /// bounds it.
    pub(super) async fn relearn_fallback_epochs(&self, partition: PartitionId) -> Result<(), RepairError> {
        let Some(snapshot) = self.layout_manager.snapshot() else { return Err(RepairError::NotInCluster) };
        let mut groups: Vec<Vec<StoreId>> = Vec::new();
        for bucket in placements(snapshot.chain.live()) {
            groups.extend(snapshot.live_replicas(partition, bucket.as_ref()).map(|set| set.stores().collect()));
        }
        if groups.iter().any(|owners| owners.contains(&snapshot.me)) {
            // A replica has already recovered its GC state through the resync.
            return Ok(());
        }

        let up = self.peers.up();
        let all: BTreeSet<StoreId> = groups.iter().flatten().copied().filter(|store| up.is_up(*store)).collect();
        let mut answered = BTreeSet::new();
        let mut sealed = Epoch::FIRST;
        let mut epoch = Epoch(u64::MAX);

        // The second pass sends the highest sealed epoch, so that rolled-back replicas identify themselves.
        for _ in 0..2 {
            // All replicas marked any drained epoch, so their minimum is an upper bound on it.
            answered = BTreeSet::new();
            epoch = Epoch(u64::MAX);
            let query = GcRequest::status_query(partition.0, sealed);
            let response = all.iter().map(|store| self.peers.call(*store, &query, RPC_TIMEOUT));
            for (store, response) in all.iter().zip(join_all(response).await) {
                if let Ok(response) = response {
                    sealed = sealed.max(Epoch(response.sealed));
                    if !response.syncing && !response.behind {
                        epoch = epoch.min(Epoch(response.epoch));
                        answered.insert(*store);
                    }
                }
            }
        }

        let has_majority =
            |owners: &Vec<StoreId>| owners.iter().filter(|store| answered.contains(store)).count() > owners.len() / 2;
        if !groups.iter().all(has_majority) {
            return Err(RepairError::GcEpochsUnknown);
        }
        Ok(self.replica.gc().record_peer_epochs(partition, sealed, epoch).await?)
    }

    /// Requests each replica's GC status. The request carries `sealed`, which lets a replica detect its own rollback.
    async fn fetch_gc_statuses(
        &self,
        partition: PartitionId,
        owners: &[StoreId],
        sealed: Epoch,
    ) -> Result<Vec<(StoreId, GcReply)>, RepairError> {
        let version = self.newest()?.version();
        let query = GcRequest::status_query(partition.0, sealed);
        let response =
            join_all(owners.iter().map(|store| self.peers.call_for_answer(*store, &query, RPC_TIMEOUT))).await;

        let mut statuses = Vec::new();
        for (&store, answer) in owners.iter().zip(response) {
            let failed = |error: RpcError| self.peer_error(store, error.into());
            let answer = answer.map_err(|error| failed(error.into()))?;
            let status = answer.reply.map_err(failed)?;
            if answer.newest_layout < version {
                return Err(self.peer_error(store, RepairError::SourceLacksLayout(version)));
            }
            statuses.push((store, status));
        }
        Ok(statuses)
    }

    /// Adopts the highest sealed GC epoch of the other replicas before a resync. Each must know the newest layout, so
    /// none seals an older round afterwards.
    ///
    /// If this node missed that epoch, instead returns the replicas to request the GC state from, best candidate first.
    pub(super) async fn adopt_sealed_epoch(
        &self,
        partition: PartitionId,
        others: &[StoreId],
    ) -> Result<Vec<StoreId>, RepairError> {
        let mut sealed = self.replica.gc().sealed(partition);
        let mut response = Vec::new();
        // The second pass sends the highest sealed epoch, so that other rolled-back replicas notice.
        for _ in 0..2 {
            response = self.fetch_gc_statuses(partition, others, sealed).await?;
            sealed = response.iter().map(|(_, response)| Epoch(response.sealed)).fold(sealed, Epoch::max);
        }

        if self.replica.gc().missed_sealed_epoch(partition, sealed) {
            let max = response.iter().map(|(_, response)| response.sealed).max();
            response.retain(|(_, response)| Some(response.sealed) == max);
            // A replica that is only unsynced can still provide GC state; a rolled-back one cannot.
            response.sort_by_key(|(_, response)| (response.behind, response.syncing));
            return Ok(response.into_iter().map(|(store, _)| store).collect());
        }
        self.replica.gc().refuse_before(partition, sealed).await?;
        Ok(Vec::new())
    }

    /// Requests the partition's GC state from each replica in order and decodes the first one received. If none
    /// provides it, the error lists each replica's reason.
    async fn fetch_gc_state(
        &self,
        partition: PartitionId,
        gc_sources: &[StoreId],
    ) -> Result<GcStateTransfer, RepairError> {
        let mut failed = Vec::new();
        for from in gc_sources {
            // Fetch a full page, so that the source discovers and reports any damage in it.
            match self.page(partition, *from, Bytes::new()).await.map(|page| page.lesson.map(GcStateTransfer::decode)) {
                Ok(Some(Ok(transfer))) => return Ok(transfer),
                // The state is missing, or has an unfinished round.
                Ok(_) => failed.push(self.peer_error(*from, RepairError::GcStateUnavailable)),
                Err(reason) => failed.push(reason),
            }
        }
        Err(RepairError::Multiple(failed))
    }

    /// Deletes the rolled-back copy of a partition, except buckets with no other replica. If a majority of replicas is
    /// rolled back, unsynced or damaged, this could lose acknowledged writes and needs an operator's permission.
    pub(super) async fn discard_rolled_back_copy(
        &self,
        partition: PartitionId,
        gc_sources: &[StoreId],
    ) -> Result<(), RepairError> {
        // Register as in flight, which delays acknowledging newer layouts.
        let _guard = self.layout_manager.in_flight().take();
        let transfer = self.fetch_gc_state(partition, gc_sources).await?;
        let snapshot = self.layout_manager.snapshot().ok_or(RepairError::NotInCluster)?;
        let others = self.other_replicas(partition);

        let mut needs_resync = BTreeSet::from([snapshot.me]);
        let mut sealed = transfer.sealed();
        for (store, response) in self.fetch_gc_statuses(partition, &others, sealed).await? {
            sealed = sealed.max(Epoch(response.sealed));
            if response.syncing || response.behind || response.damaged {
                needs_resync.insert(store);
            }
        }

        let majority_affected = stored_placements(snapshot.chain.live()).into_iter().any(|bucket| {
            snapshot.live_replicas(partition, bucket.as_ref()).any(|list| {
                // Also check each region with several replicas: a local quorum alone may have acknowledged a write.
                let regions = list.regions.iter().map(|region| region.owners.clone()).filter(|owners| owners.len() > 1);
                let mut groups: Vec<Vec<StoreId>> = regions.chain([list.stores().collect()]).collect();
                groups.retain(|owners| owners.contains(&snapshot.me) && list.stores().count() > 1);
                let in_doubt =
                    |owners: &Vec<StoreId>| owners.iter().filter(|owner| needs_resync.contains(owner)).count();
                groups.iter().any(|owners| in_doubt(owners) > owners.len() / 2)
            })
        });

        if majority_affected && !self.done.accepts_loss(partition) {
            let names: Vec<String> = needs_resync.iter().map(|store| self.layout_manager.name(*store)).collect();
            return Err(RepairError::MajorityNeedsRecovery { partition, names: names.join(", ") });
        }

        let layout_manager = self.layout_manager.clone();
        let shared = move |bucket: &Bucket| {
            layout_manager.snapshot().is_some_and(|snapshot| {
                let oldest = replicas_of(&snapshot.chain.live()[0], partition, Some(bucket));
                oldest.stores().any(|store| store != snapshot.me && !snapshot.is_removed(store))
            })
        };

        let deleted = self.replica.gc().reset_partition(partition, transfer, sealed, Arc::new(shared)).await?;
        // The data copied so far was deleted too.
        self.copied().completed_sources.remove(&partition);
        error!(%partition, deleted, "this data directory was rolled back to before a tombstone GC round; deleted the partition to resync it \
         from the other replicas");
        Ok(())
    }

    /// Returns the replicas whose copies predate `sealed` because of a rollback, rather than because they were read
    /// just before the round.
    pub(super) async fn rolled_back_replicas(
        &self,
        partition: PartitionId,
        others: &[StoreId],
        copies: &[PeerCopy],
        sealed: Epoch,
    ) -> Result<BTreeSet<StoreId>, RepairError> {
        let is_old = |theirs: &PeerCopy| theirs.epochs().is_some_and(|[epoch, _]| epoch < sealed);
        let old = others.iter().zip(copies).filter(|(_, theirs)| is_old(theirs));
        let old: Vec<StoreId> = old.map(|(store, _)| *store).collect();
        let response = self.fetch_gc_statuses(partition, &old, sealed).await?;
        Ok(response.into_iter().filter(|(_, response)| response.behind).map(|(store, _)| store).collect())
    }
}
