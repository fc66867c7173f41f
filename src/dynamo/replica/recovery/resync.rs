//! The start, progress and end of a partition's resync.

use bytes::Bytes;

use crate::dynamo::replica::{Recovery, Renewal, ReplicaError};
use crate::protocol::types::PartitionId;

impl Recovery<'_> {
    /// Returns the stored progress of a partition's resync, which is empty at first. Take the resync token before.
    pub(crate) async fn resync_progress(self, partition: PartitionId) -> Result<Bytes, ReplicaError> {
        self.replica.run(partition, move |shard| shard.health.resync_progress(&*shard.storage, partition)).await
    }

    /// Stores the progress of the resync with this token.
    pub(crate) async fn save_resync_progress(
        self,
        partition: PartitionId,
        resync_token: u64,
        progress: Vec<u8>,
    ) -> Result<(), ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                let saved = shard.health.save_resync_progress(&*shard.storage, partition, resync_token, &progress);
                saved.map_err(|error| shard.commit_failed(&error))
            })
            .await?
    }

    /// Marks a partition as synced. The caller must have merged every other replica's data, all read after it obtained
    /// the token `resync_token` (`Health::resync_token`). Returns false if the partition was marked unsynced again since.
    pub(crate) async fn mark_synced(self, partition: PartitionId, resync_token: u64) -> Result<bool, ReplicaError> {
        self.replica
            .run(partition, move |shard| {
                shard
                    .health
                    .mark_synced(&*shard.storage, partition, resync_token)
                    .map_err(|error| ReplicaError::ReadOnly(error.to_string()))
            })
            .await?
    }

    /// Handles a peer's proof that this data directory was rolled back or cloned: marks all partitions unsynced and
    /// starts a new incarnation.
    pub async fn roll_back(self) -> Result<(), ReplicaError> {
        self.replica.inner.metrics.replica.rollback_proofs.inc();
        self.replica
            .run(PartitionId(0), |shard| {
                shard.roll_back().map_err(|failed| {
                    // Go read-only: writing under the old incarnation could reuse dots.
                    shard.commit_failed(&failed)
                })
            })
            .await?
    }

    /// Starts a new incarnation. Runs on a storage thread, because a hung disk must not block the runtime.
    pub(crate) async fn renew_incarnation(self, reason: Renewal) -> Result<(), ReplicaError> {
        Ok(self.replica.run(PartitionId(0), move |shard| shard.identity.renew(reason)).await??)
    }
}
