//! Adopts a newer layout history: prepares the partitions that it assigns to this node, and then stores it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tracing::{error, info, warn};

use super::JoinState;
use super::checkpoints::{Checkpoint, load_checkpoints};
use super::layout_manager::LayoutManager;
use super::layout_snapshot::LayoutSnapshot;
use crate::dynamo::replica::{BucketFn, Replica, ReplicaError, remove_old_copies};
use crate::platform::env::Bug;
use crate::platform::env::join::join_all;
use crate::platform::storage::meta_keys;
use crate::protocol::ring::fleet::is_foreign_removal;
use crate::protocol::ring::sync::{must_clear_partition, placements};
use crate::protocol::ring::{Chain, ChainError, Layout};
use crate::protocol::types::{Bucket, PartitionId};

/// Number of new partitions whose GC state is reset at once.
const CONCURRENT_PARTITIONS: usize = 128;

/// Error from fetching or adopting a peer's layout history.
#[derive(Debug, thiserror::Error)]
pub enum AdoptChainError {
    /// The history does not extend the local one.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The history could not be flushed.
    #[error("cannot store the layout history: {0}")]
    Fault(#[from] ReplicaError),
    /// The peer did not return its history.
    #[error("{0}")]
    Unheard(String),
}

impl LayoutManager {
    /// Adopts a layout history that extends the local one. The caller holds the progress lock.
    ///
    /// Newly assigned partitions get new ownership IDs and their stale data is deleted before the history is flushed,
    /// so a crash in between repeats the work. Data that this node owns according to its local history is kept, even if
    /// that history is outdated.
    pub(super) async fn adopt_chain(&self, snapshot: &LayoutSnapshot, chain: Chain) -> Result<(), ReplicaError> {
        let inner = &self.inner;
        let version = chain.newest().version();
        let is_newer = version > snapshot.newest().version();
        let member = chain.newest().member_by_store(inner.me).is_some();
        if member && has_missed_transfers(snapshot, &chain) {
            error!("data directory rollback detected: this node lacks data that it copied for a completed layout");
            inner.replica.recovery().roll_back().await?;
        }

        let fresh: BTreeSet<PartitionId> = if is_newer {
            let classes = placements(chain.live());
            let given = |partition: &PartitionId| {
                classes.iter().any(|bucket| is_newly_assigned(snapshot, &chain, *partition, bucket.as_ref()))
            };
            chain.newest().grid().partitions().filter(given).collect()
        } else {
            BTreeSet::new()
        };

        let mut obsolete = Vec::new();
        if !fresh.is_empty() || chain.live_from() != snapshot.chain.live_from() {
            // Discard checkpoints of completed layouts and of partitions about to be cleared.
            let is_past = |point: &Checkpoint| point.layout <= chain.live_from() || fresh.contains(&point.partition);
            for prefix in [meta_keys::FINISHED_TRANSFERS, meta_keys::TRANSFER_POSITIONS] {
                let points = load_checkpoints(&**inner.replica.storage(), prefix)?;
                obsolete.extend(points.into_iter().filter(is_past).map(|point| point.key));
            }
        }
        inner.replica.upkeep().delete_meta(obsolete).await?;

        if is_newer {
            inner.replica.gc().close_rounds(version).await?;
        }
        if !fresh.is_empty() {
            prepare_partitions(&inner.replica, snapshot, &chain, &fresh).await?;
        }

        // This also flushes the changes to all those partitions.
        inner.replica.persist_meta(vec![(Bytes::from_static(meta_keys::LAYOUT_CHAIN), chain.encode())]).await?;
        let hash = chain.newest().hash();
        if is_newer {
            info!(version, members = chain.newest().members().len(), %hash, "adopted a newer layout");
        }

        self.update_snapshot(|snapshot| {
            let mut trackers = (*snapshot.trackers).clone();
            let mut merged = (*snapshot.merged).clone();
            trackers.prune(&chain);
            merged.prune(&chain, &fresh);
            (Some(chain), Some(trackers), Some(merged))
        });
        if !member && !self.snapshot().is_some_and(|current| current.is_guest()) {
            self.refuse_as_removed(version);
        }
        Ok(())
    }

    /// Stops serving because the data directory predates changes in which this node took part. They cannot be replayed,
    /// so the node must rejoin with an empty directory.
    fn refuse_as_outdated(&self, newest: u64, live_from: u64) {
        self.refuse_to_serve(format!(
            "this node's data directory is outdated: its newest layout is {newest}, and the cluster has dropped \
             all layouts before {live_from}. Stop the node, move the directory away and start it with an empty \
             one; it then rejoins under the same name and gets its data from the other replicas"
        ));
    }

    fn refuse_as_removed(&self, version: u64) {
        let reason = format!("this node was removed from the cluster in layout {version} or earlier");
        if self.is_fleet() {
            // The node has left, or warns of the reason when it rejoins.
            return self.set_join_state(JoinState::Refused(reason));
        }
        self.refuse_to_serve(format!("{reason}; stop it. To rejoin as a new node, start it with an empty directory"));
    }

    fn refuse_to_serve(&self, reason: String) {
        if !matches!(self.join_state(), JoinState::Refused(_)) {
            warn!(why = reason, "this node refuses to serve requests");
        }
        self.set_join_state(JoinState::Refused(reason));
    }

    /// Merges a peer's layout history into the local one. Returns whether anything changed.
    pub(crate) async fn merge_chain(&self, other: &Chain) -> Result<bool, AdoptChainError> {
        let _progress = self.inner.progress.lock().await;
        let Some(snapshot) = self.snapshot() else { return Ok(false) };
        if is_foreign_removal(snapshot.view(), other) && !self.inner.env.buggify.injects(Bug::AdoptForeignRemoval) {
            return Err(ChainError::Fork { version: other.newest().version() }.into());
        }

        let mut chain = (*snapshot.chain).clone();
        match chain.merge(other) {
            Ok(false) => Ok(false),
            Ok(true) => {
                self.adopt_chain(&snapshot, chain).await?;
                Ok(true)
            }
            Err(error) => {
                if matches!(error, ChainError::Fork { .. }) {
                    error!(bad = %error, "rejected a conflicting layout history; find out which nodes have the wrong \
                        layouts before making any other change");
                }

                let ours = other.newest().cluster() == snapshot.newest().cluster();
                let gap = matches!(error, ChainError::Gap { .. }) && other.live_from() > snapshot.newest().version();
                if ours && other.removed_stores().contains(&self.inner.me) {
                    self.refuse_as_removed(other.newest().version());
                } else if ours && gap && (snapshot.is_guest() || was_bystander(&snapshot, other)) {
                    info!(
                        from = snapshot.newest().version(),
                        "catching up with layouts that moved none of this node's data"
                    );
                    self.adopt_chain(&snapshot, other.clone()).await?;
                    return Ok(true);
                } else if ours && gap {
                    self.refuse_as_outdated(snapshot.newest().version(), other.live_from());
                }
                Err(error.into())
            }
        }
    }
}

/// Gives the partitions that `chain` newly assigns to this node new ownership IDs, and removes their old copies and GC
/// rounds. The caller must flush afterwards.
async fn prepare_partitions(
    replica: &Replica,
    snapshot: &LayoutSnapshot,
    chain: &Chain,
    partitions: &BTreeSet<PartitionId>,
) -> Result<(), ReplicaError> {
    replica.upkeep().renew_ownership_ids(partitions.iter().copied().collect()).await?;
    let histories = Arc::new((snapshot.clone(), chain.clone()));
    let with_filter = |&partition: &PartitionId| {
        let histories = Arc::clone(&histories);
        let is_rolled_back = replica.health().is_rolled_back(partition);
        let is_old: BucketFn<bool> = Arc::new(move |bucket| {
            let (previous, next) = &*histories;
            is_newly_assigned(previous, next, partition, Some(bucket))
                && (is_rolled_back || !may_have_only_copy(next.newest(), bucket))
                && !majority_of_owners_removed(previous, next, partition, bucket)
        });
        (partition, is_old)
    };
    remove_old_copies(replica, partitions.iter().map(with_filter).collect()).await?;

    let classes = placements(snapshot.chain.live());
    let was_unowned = |at: &PartitionId| classes.iter().all(|bucket| snapshot.view().may_delete(*at, bucket.as_ref()));
    let unowned: Vec<PartitionId> = partitions.iter().copied().filter(was_unowned).collect();
    for chunk in unowned.chunks(CONCURRENT_PARTITIONS) {
        let prepared = join_all(chunk.iter().map(|at| replica.gc().begin_ownership(*at, chain.newest().version())));
        prepared.await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// Returns whether the cluster has completed a layout, unknown to this node, that waited for it to copy data.
fn has_missed_transfers(snapshot: &LayoutSnapshot, chain: &Chain) -> bool {
    chain.live_from() > snapshot.newest().version()
        && snapshot.view().has_missed_transfers(&snapshot.merged, &chain.live()[0])
}

/// Returns whether this node may adopt `later` without the layouts in between, because it had no part in them.
fn was_bystander(snapshot: &LayoutSnapshot, later: &Chain) -> bool {
    let is_member = later.newest().member_by_store(snapshot.me).is_some();
    let has_lost_layouts = snapshot.view().own().ack > snapshot.newest().version();
    is_member && !has_lost_layouts && !has_missed_transfers(snapshot, later)
}

/// Returns whether `chain` assigns this node a partition that it did not own before, in either `chain` or the local
/// history.
fn is_newly_assigned(
    snapshot: &LayoutSnapshot,
    chain: &Chain,
    partition: PartitionId,
    bucket: Option<&Bucket>,
) -> bool {
    must_clear_partition(chain, snapshot.newest().version(), snapshot.me, partition, bucket)
        && !snapshot.live_replicas(partition, bucket).any(|set| set.contains(snapshot.me))
}

/// Returns whether a former owner may have writes to the bucket that no transfer has copied. A bucket change can pass
/// over an owner that is cut off. Keeping its copy resurrects nothing, because GC waits for former owners.
fn may_have_only_copy(layout: &Layout, bucket: &Bucket) -> bool {
    layout.spec().buckets.contains_key(bucket)
}

/// Returns whether a majority of the partition's owners in some live layout were permanently removed. An operator has
/// then accepted data loss. A former owner's copy may be the last one, so it must not be deleted.
fn majority_of_owners_removed(
    snapshot: &LayoutSnapshot,
    chain: &Chain,
    partition: PartitionId,
    bucket: &Bucket,
) -> bool {
    snapshot.live_replicas(partition, Some(bucket)).any(|set| {
        2 * set.stores().filter(|owner| chain.removed_stores().contains(owner)).count() > set.stores().count()
    })
}
