//! Tracks local data that must not count toward quorums: unsynced partitions and quarantined keys.
//!
//! Reads of either fail rather than report "not found", until `repair::recovery` has merged the data of every other
//! replica. Unsynced flags are persisted. Quarantine is not, because the next read finds the damage again. Scrub finds
//! a missing record by its index entry, and a pass that left damage unrepaired starts over after a restart.
//!
//! Only a record that cannot be read or decoded is quarantined. One that decodes is served even if its index entry
//! disagrees (see `replica::scrub`), and recovery merges into it rather than replacing it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::watch;

use super::disk_space::{DiskSpaceTracker, Reserve};
use super::identity::partition_key;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::pacing::CommitLatency;
use crate::protocol::types::PartitionId;
use crate::protocol::types::sync::Mutex;

/// Stored flag value of an unsynced partition.
const FLAG_UNSYNCED: u8 = 1;
/// Stored flag value of a rolled-back partition, which has also lost its GC promises to other nodes.
const FLAG_ROLLED_BACK: u8 = 2;

/// Returns the metadata entry that flags a partition as unsynced.
pub(super) fn unsynced_entry(partition: PartitionId) -> (Vec<u8>, Vec<u8>) {
    (partition_key(meta_keys::UNSYNCED, partition), vec![FLAG_UNSYNCED])
}

/// Health of the local store: unsynced partitions, quarantined keys, read-only state and disk space.
#[derive(Debug)]
pub struct Health {
    problems: Mutex<HealthProblems>,
    /// Number of unsynced partitions plus quarantined keys. Lets the healthy case skip the lock.
    count: AtomicUsize,
    /// Serializes changes to the unsynced flags, keeping disk and memory consistent.
    marking: Mutex<()>,
    read_only: AtomicBool,
    /// Number of commits that wait for free disk space.
    pub(super) space_waiters: Arc<AtomicUsize>,
    disk_space: DiskSpaceTracker,
    pub(crate) commit_latency: Mutex<CommitLatency>,
    changes: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct HealthProblems {
    /// Unsynced partitions, each with the sequence number of its latest flagging.
    unsynced: BTreeMap<PartitionId, u64>,
    /// The unsynced partitions that were rolled back.
    rolled_back: BTreeSet<PartitionId>,
    marks: u64,
    quarantined: BTreeMap<Bytes, PartitionId>,
}

impl Health {
    /// Loads the unsynced flags and measures free disk space.
    pub(super) fn open(storage: &dyn Storage, reserve: Reserve) -> Result<Self, StorageError> {
        let mut unsynced = BTreeMap::new();
        let mut rolled_back = BTreeSet::new();
        for entry in meta_keys::scan(storage, meta_keys::UNSYNCED) {
            let (key, value) = entry?;
            if let Ok(partition) = key[meta_keys::UNSYNCED.len()..].try_into() {
                let partition = PartitionId(u32::from_be_bytes(partition));
                unsynced.insert(partition, 0);
                if value.first() == Some(&FLAG_ROLLED_BACK) {
                    rolled_back.insert(partition);
                }
            }
        }

        Ok(Self {
            count: AtomicUsize::new(unsynced.len()),
            problems: Mutex::new(HealthProblems { unsynced, rolled_back, ..HealthProblems::default() }),
            marking: Mutex::new(()),
            read_only: AtomicBool::new(false),
            space_waiters: Arc::default(),
            disk_space: DiskSpaceTracker::open(storage, reserve),
            commit_latency: Mutex::default(),
            changes: watch::channel(0).0,
        })
    }

    /// Returns whether no partition is unsynced and no key is quarantined. Takes no lock.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Whether the partition has been completely synced.
    #[must_use]
    pub fn is_synced(&self, partition: PartitionId) -> bool {
        self.is_healthy() || !self.problems.lock().unsynced.contains_key(&partition)
    }

    /// Whether the key is quarantined.
    #[must_use]
    pub(crate) fn is_quarantined(&self, stored: &Bytes) -> bool {
        !self.is_healthy() && self.problems.lock().quarantined.contains_key(stored)
    }

    /// Whether any key of the partition is quarantined.
    #[must_use]
    pub fn is_damaged(&self, partition: PartitionId) -> bool {
        !self.is_healthy() && self.problems.lock().quarantined.values().any(|at| *at == partition)
    }

    /// Returns whether the node is read-only: until restart after a failed commit, or while its disk is completely full.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.read_only.load(Ordering::Acquire) || self.waits_for_space()
    }

    /// Returns whether a commit waits for free disk space.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.space_waiters.load(Ordering::Acquire) > 0
    }

    /// Returns the disk space tracker.
    #[must_use]
    pub fn disk_space(&self) -> &DiskSpaceTracker {
        &self.disk_space
    }

    /// Returns the partitions that await a resync.
    #[must_use]
    pub fn unsynced(&self) -> Vec<PartitionId> {
        self.problems.lock().unsynced.keys().copied().collect()
    }

    /// Returns a token that changes each time the partition is flagged unsynced, or `None` if it is synced.
    #[must_use]
    pub(crate) fn resync_token(&self, partition: PartitionId) -> Option<u64> {
        self.problems.lock().unsynced.get(&partition).copied()
    }

    /// Returns whether the partition was rolled back and has not yet recovered. It may have lost its promise to reject
    /// data read before a tombstone GC round.
    #[must_use]
    pub fn is_rolled_back(&self, partition: PartitionId) -> bool {
        !self.is_healthy() && self.problems.lock().rolled_back.contains(&partition)
    }

    /// Returns the quarantined keys with their partitions.
    #[must_use]
    pub fn quarantined(&self) -> Vec<(PartitionId, Bytes)> {
        self.problems.lock().quarantined.iter().map(|(stored, partition)| (*partition, stored.clone())).collect()
    }

    /// Subscribes to changes of the unsynced and quarantined sets.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn latch_read_only(&self) -> bool {
        !self.read_only.swap(true, Ordering::AcqRel)
    }

    /// Durably marks partitions as unsynced, and stores `extra` in the same batch.
    pub(super) fn mark_unsynced(
        &self,
        storage: &dyn Storage,
        partitions: &[PartitionId],
        extra: Batch,
    ) -> Result<(), StorageError> {
        self.mark(storage, partitions, extra, false)
    }

    /// Durably marks partitions as unsynced and rolled back, in one batch with `extra`.
    pub(super) fn mark_rolled_back(
        &self,
        storage: &dyn Storage,
        partitions: &[PartitionId],
        extra: Batch,
    ) -> Result<(), StorageError> {
        self.mark(storage, partitions, extra, true)
    }

    fn mark(
        &self,
        storage: &dyn Storage,
        partitions: &[PartitionId],
        mut extra: Batch,
        rolled_back: bool,
    ) -> Result<(), StorageError> {
        let _marking = self.marking.lock();
        // Update memory first, so that the partitions stop serving even if the commit fails.
        self.change(|problems| {
            problems.marks += 1;
            problems.unsynced.extend(partitions.iter().map(|partition| (*partition, problems.marks)));
            if rolled_back {
                problems.rolled_back.extend(partitions);
            }
        });

        for partition in partitions {
            extra.put(Keyspace::Meta, partition_key(meta_keys::UNSYNCED, *partition), vec![self.flag(*partition)]);
        }
        storage.commit(extra, Durability::Flush).map(|_| ())
    }

    /// Flushes the merged data and durably marks a partition as synced. Returns false if it was flagged again after the
    /// token `resync_token` was taken, because the resync may then be incomplete.
    pub(super) fn mark_synced(
        &self,
        storage: &dyn Storage,
        partition: PartitionId,
        resync_token: u64,
    ) -> Result<bool, StorageError> {
        let _marking = self.marking.lock();
        if self.resync_token(partition).is_some_and(|last| last != resync_token) {
            return Ok(false);
        }

        let mut batch = Batch::new();
        batch.delete(Keyspace::Meta, partition_key(meta_keys::UNSYNCED, partition));
        storage.flush()?;
        storage.commit(batch, Durability::Flush)?;

        self.change(|problems| {
            problems.unsynced.remove(&partition);
            problems.rolled_back.remove(&partition);
        });
        Ok(true)
    }

    /// Returns the progress that [`Self::save_resync_progress`] has stored since the partition was last flagged.
    pub(super) fn resync_progress(&self, storage: &dyn Storage, partition: PartitionId) -> Bytes {
        // A new token is visible before its flag is stored.
        let _marking = self.marking.lock();
        let flag = storage
            .get(Keyspace::Meta, &partition_key(meta_keys::UNSYNCED, partition))
            .ok()
            .flatten()
            .unwrap_or_default();
        flag.slice(flag.len().min(1)..)
    }

    /// Stores a resync's progress behind the partition's flag, unless it was flagged again after `resync_token` was taken.
    /// Every release erases it when it sets or clears the flag. It needs no flush, because the log has the data first.
    pub(super) fn save_resync_progress(
        &self,
        storage: &dyn Storage,
        partition: PartitionId,
        resync_token: u64,
        progress: &[u8],
    ) -> Result<(), StorageError> {
        let _marking = self.marking.lock();
        if self.resync_token(partition) != Some(resync_token) {
            return Ok(());
        }

        let mut batch = Batch::new();
        batch.put(
            Keyspace::Meta,
            partition_key(meta_keys::UNSYNCED, partition),
            [&[self.flag(partition)], progress].concat(),
        );
        storage.commit(batch, Durability::Os).map(drop)
    }

    fn flag(&self, partition: PartitionId) -> u8 {
        if self.is_rolled_back(partition) { FLAG_ROLLED_BACK } else { FLAG_UNSYNCED }
    }

    /// Quarantines a key. Returns false if it was already quarantined.
    pub(super) fn quarantine(&self, partition: PartitionId, stored: Bytes) -> bool {
        self.change(|problems| problems.quarantined.insert(stored, partition).is_none())
    }

    /// Ends the quarantine of keys that have been recovered or deleted.
    pub(super) fn release(&self, stored: &[Bytes]) {
        self.change(|problems| problems.quarantined.retain(|local, _| !stored.contains(local)));
    }

    fn change<T>(&self, change: impl FnOnce(&mut HealthProblems) -> T) -> T {
        let mut problems = self.problems.lock();
        let result = change(&mut problems);
        self.count.store(problems.unsynced.len() + problems.quarantined.len(), Ordering::Release);
        drop(problems);
        self.changes.send_modify(|count| *count += 1);
        result
    }
}
