//! Cleanup of data that this node no longer owns in any live layout.
//!
//! Before deleting, the node compares keys and digests with the current replicas. An object is safe to delete if one
//! replica has the same version, or once it has been sent to all and a majority has merged it. The node then takes a
//! new ownership ID, because it is about to lose its own dots (I-MINT). It deletes only the compared objects, and only
//! if they are unchanged and still not owned.
//!
//! Cleanup skips the partitions that are moving, and handles one partition and `LIST` keys at a time, with a rest after
//! each page (see `pacer`). It runs every few seconds while data remains, and otherwise once a minute, in the
//! partitions that were written since. It skips the buckets that the node still owns with one seek each.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, info, warn};

use super::error::RepairError;
use super::pacer::Priority;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot, NodeContext};
use crate::dynamo::peers::{Peers, target_of};
use crate::dynamo::replica::{BucketFn, Place, Replica, StrandedKeys, name_of};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::storage::Keyspace;
use crate::platform::transport::messages::layouts::ListDigests;
use crate::platform::transport::messages::{RefusalCode, Write};
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::sync::placements;
use crate::protocol::types::{Bucket, Digest, PartitionId, StoreId};

const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of keys compared per page.
const LIST: usize = 500;
/// Interval between rounds while data awaits cleanup.
const ROUND: Duration = Duration::from_secs(2);
/// Interval between rounds when no data awaits cleanup.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The partitions in which a search found nothing to delete, with the live layouts and the change count before it.
type CleanPartitions = BTreeMap<PartitionId, (RangeInclusive<u64>, u64)>;

struct CleanupWorker {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    worker: Worker,
}

/// Starts the worker that deletes data this node no longer owns.
pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry) {
    let NodeContext { env, replica, peers, layout_manager, .. } = context.clone();
    let description = "Deletes data this node no longer owns, once the current replicas have it.";
    let worker = registry.register("leftovers", description, None);
    let leftovers = CleanupWorker { env, replica, peers, layout_manager, worker };
    context.env.tasks.spawn(leftovers.run());
}

impl CleanupWorker {
    async fn run(self) {
        let mut changes = self.layout_manager.changes();
        let mut signal = self.worker.run_signal();
        let mut cleared = None;
        let mut clean = CleanPartitions::new();
        let mut last_scan = self.env.clock.now();
        loop {
            self.worker.wait_if_paused().await;
            changes.mark_unchanged();
            if self.env.clock.now().since(last_scan) >= IDLE_INTERVAL {
                // Rescan periodically, in case data arrived late.
                cleared = None;
            }

            let snapshot =
                self.layout_manager.member_snapshot().filter(|snapshot| Some(live_range(snapshot)) != cleared);
            let mut left = false;
            if let Some(snapshot) = snapshot {
                last_scan = self.env.clock.now();
                let _run = self.worker.begin();
                match self.round(&snapshot, &mut clean).await {
                    Ok(()) => cleared = Some(live_range(&snapshot)),
                    Err(reason) => {
                        debug!(why = %reason, "cleanup is incomplete; will retry");
                        self.worker.record_error(reason.to_string());
                        left = true;
                    }
                }
            }

            let rescan = self.env.clock.sleep(if left { ROUND } else { IDLE_INTERVAL });
            tokio::select! {
                biased;
                () = rescan => {}
                () = signal.triggered() => {
                    cleared = None;
                    clean.clear();
                }
                changed = changes.changed(), if !left => if changed.is_err() { return },
            }
        }
    }

    /// Cleans up all partitions with data that is no longer owned. Fails if any must be retried. Stops at a newer
    /// layout, which gets its own round.
    async fn round(&self, snapshot: &Arc<LayoutSnapshot>, clean: &mut CleanPartitions) -> Result<(), RepairError> {
        if self.replica.recovery().snapshot_in_progress() {
            return Err(RepairError::SnapshotInProgress);
        }

        let classes = placements(snapshot.chain.live());
        let view = snapshot.view();
        let mut kept = None;
        let mut partitions = 0_u32;
        let mut objects = 0;
        let grid = snapshot.newest().grid();

        for partition in grid.partitions() {
            self.worker.progress(u64::from(partition.0), u64::from(grid.q()));
            self.worker.wait_if_paused().await;
            if self.is_superseded(snapshot) {
                break;
            }

            let state = (live_range(snapshot), self.replica.upkeep().change_count(partition));
            if clean.get(&partition) != Some(&state)
                && classes.iter().any(|bucket| view.may_delete(partition, bucket.as_ref()))
                && snapshot.chain.is_stable(partition)
            {
                match self.clean_partition(snapshot, partition).await {
                    Ok(None) => drop(clean.insert(partition, state)),
                    Ok(Some(0)) => {}
                    Ok(Some(deleted)) => (partitions, objects) = (partitions + 1, objects + deleted),
                    Err(reason) => kept = Some(reason),
                }
            }
        }

        if objects > 0 {
            info!(partitions, objects, "deleted data this node no longer owns");
        }
        kept.map_or(Ok(()), Err)
    }

    fn is_superseded(&self, snapshot: &LayoutSnapshot) -> bool {
        self.layout_manager.newest_version() != snapshot.newest().version()
    }

    /// Returns the number of objects deleted, or `None` if the partition has none that this node does not own.
    async fn clean_partition(
        &self,
        snapshot: &Arc<LayoutSnapshot>,
        partition: PartitionId,
    ) -> Result<Option<u64>, RepairError> {
        let layouts = Arc::clone(snapshot);
        let is_unowned: BucketFn<bool> = Arc::new(move |bucket| layouts.view().may_delete(partition, Some(bucket)));
        let mut next = self.replica.upkeep().skip_to_bucket(partition, Bytes::new(), &is_unowned).await?;
        if next.is_none() {
            return Ok(None);
        }

        let mut deleted = 0;
        let mut started = false;
        let mut changed = false;
        while let Some(after) = next {
            let began = self.env.clock.now();
            let page = self.replica.upkeep().digests(partition, after.clone(), Bytes::new(), LIST).await?;
            let is_empty = page.entries.is_empty();
            let left = unowned_entries(snapshot, partition, page.entries);
            if !left.is_empty() {
                let covered = self.ensure_replicated(snapshot, partition, &after, left).await?;
                let sure = covered.len() as u64;
                if !started {
                    self.replica.upkeep().renew_ownership_ids(vec![partition]).await?;
                    started = true;
                }

                let layout_manager = self.layout_manager.clone();
                let replica = self.replica.clone();
                let spared = move |bucket: &Bucket| {
                    replica.recovery().snapshot_in_progress()
                        || layout_manager.snapshot().is_none_or(|now| {
                            let is_stable = now.is_member() && now.chain.keeps_replicas(partition, Some(bucket));
                            !is_stable || !now.view().may_delete(partition, Some(bucket))
                        })
                };
                let done = self.replica.upkeep().delete_if_unchanged(partition, covered, Arc::new(spared)).await?;
                changed |= done < sure;
                deleted += done;
            }

            if !is_empty {
                self.worker.rest(Priority::Low, self.env.clock.now().since(began)).await;
            }
            next = match page.next {
                Some(_) if self.is_superseded(snapshot) => return Ok(Some(deleted)),
                Some(last) => self.replica.upkeep().skip_to_bucket(partition, last, &is_unowned).await?,
                None => None,
            };
        }
        if changed { Err(RepairError::ChangedDuringCleanup) } else { Ok(Some(deleted)) }
    }

    /// Ensures that the current replicas have these objects, and returns those that are safe to delete. Unreadable
    /// objects are kept.
    async fn ensure_replicated(
        &self,
        snapshot: &LayoutSnapshot,
        partition: PartitionId,
        after: &Bytes,
        left: Vec<(Bytes, Digest)>,
    ) -> Result<Vec<(Bytes, Digest)>, RepairError> {
        let mut covered = Vec::with_capacity(left.len());
        let mut by_bucket: BTreeMap<Bucket, BTreeMap<Bytes, Digest>> = BTreeMap::new();
        for (stored, digest) in left {
            let Some((id, generation)) = name_of(&stored) else { continue };
            let settings = snapshot.newest().settings(&id.bucket);
            // The purge worker keeps the stranded keys among these, and then deletes them.
            if StrandedKeys(&self.replica).sources(&id.bucket, settings).iter().any(|it| it.generation == generation) {
                continue;
            }
            // Objects of a purged or deleted bucket need no handoff.
            if generation < settings.generation {
                covered.push((stored, digest));
            } else {
                by_bucket.entry(id.bucket).or_default().insert(stored, digest);
            }
        }

        // Buckets with the same replicas share their listings.
        let mut by_owners: BTreeMap<Vec<StoreId>, BTreeMap<Bytes, Digest>> = BTreeMap::new();
        for (bucket, objects) in by_bucket {
            let owners = replicas_of(snapshot.newest(), partition, Some(&bucket)).stores().collect();
            by_owners.entry(owners).or_default().extend(objects);
        }

        for (owners, mut unmatched) in by_owners {
            // One replica usually has every object, so the others need not be listed.
            let up = self.peers.up();
            let mut sources = owners.clone();
            sources.sort_by_key(|source| up.rank(*source));
            for source in sources {
                let Some(to) = unmatched.keys().next_back().cloned() else { break };
                let matched = self.matching_objects(source, partition, after, &to, &unmatched).await;
                for stored in matched.unwrap_or_default() {
                    covered.extend(unmatched.remove_entry(&stored));
                }
            }
            covered.extend(self.hand_off(snapshot, partition, &owners, unmatched).await?);
        }
        Ok(covered)
    }

    /// Sends objects to all their replicas, and returns those that are then safe to delete.
    async fn hand_off(
        &self,
        snapshot: &LayoutSnapshot,
        partition: PartitionId,
        owners: &[StoreId],
        objects: BTreeMap<Bytes, Digest>,
    ) -> Result<Vec<(Bytes, Digest)>, RepairError> {
        let mut covered = Vec::new();
        for (stored, digest) in objects {
            let Some((id, generation)) = name_of(&stored) else { continue };
            let place = Place::of(snapshot.newest().grid(), &id, generation);

            // Take the GC epoch before reading the record.
            let epoch = self.replica.gc().unowned_epoch(partition).0;
            let record = match self.replica.storage().get(Keyspace::Objects, &place.stored) {
                Ok(Some(record)) => record,
                Ok(None) => continue,
                Err(error) => {
                    warn!(%partition, failed = %error, "cleanup keeps an unreadable object whose version no current replica \
                        has");
                    continue;
                }
            };

            let write = Write { target: target_of(&id, generation), record, epoch, flush: true, repair: true };
            let version = snapshot.newest().version();
            let sent =
                owners.iter().map(|owner| self.peers.call_in(*owner, write.clone(), version, Vec::new(), RPC_TIMEOUT));
            let replies = join_all(sent).await;

            // GC waits for cleanup, so data older than a sealed epoch was already handed off and has reappeared through
            // a rollback.
            let is_sealed =
                replies.iter().any(|reply| matches!(reply, Err(error) if error.refusal() == Some(RefusalCode::Sealed)));
            let merged = replies.iter().flatten().filter(|ack| ack.layouts.contains(&version)).count();
            if merged <= owners.len() / 2 && !is_sealed {
                return Err(RepairError::NoMajority { merged, owners: owners.len() });
            }
            covered.push((stored, digest));
        }
        Ok(covered)
    }

    /// Returns the `wanted` keys in `(after, to]` that a replica has with the same digest, or `None` on failure.
    async fn matching_objects(
        &self,
        owner: StoreId,
        partition: PartitionId,
        after: &Bytes,
        to: &Bytes,
        wanted: &BTreeMap<Bytes, Digest>,
    ) -> Option<Vec<Bytes>> {
        let mut matched = Vec::new();
        let mut after = after.clone();
        loop {
            let list = ListDigests { partition: partition.0, after, to: to.clone(), most: 2 * LIST as u32 };
            let digests = self.peers.call(owner, &list, RPC_TIMEOUT).await.ok()?;
            for item in digests.entries {
                if Digest::from_slice(&item.digest).is_some_and(|digest| wanted.get(&item.stored) == Some(&digest)) {
                    matched.push(item.stored);
                }
            }
            match digests.next {
                Some(next) => after = next,
                None => return Some(matched),
            }
        }
    }
}

/// Keeps the entries of the buckets that this node no longer owns in a partition.
fn unowned_entries(
    snapshot: &LayoutSnapshot,
    partition: PartitionId,
    mut entries: Vec<(Bytes, Digest)>,
) -> Vec<(Bytes, Digest)> {
    let mut unowned: BTreeMap<Bucket, bool> = BTreeMap::new();
    entries.retain(|(stored, _)| {
        name_of(stored).is_some_and(|(id, _)| {
            *unowned.entry(id.bucket).or_insert_with_key(|bucket| snapshot.view().may_delete(partition, Some(bucket)))
        })
    });
    entries
}

fn live_range(snapshot: &LayoutSnapshot) -> RangeInclusive<u64> {
    snapshot.chain.live_from()..=snapshot.newest().version()
}
