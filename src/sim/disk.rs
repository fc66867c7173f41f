//! Disk of a simulated machine.
//!
//! Maps scheduled faults onto `storage::memory`, decides which writes survive a crash, and keeps backups. A power cut
//! changes the kernel boot ID ([`SimDisk::machine_boot`]); killing the process does not.

use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::net::CrashKind;
use crate::platform::env::Entropy;
use crate::platform::storage::memory::{DiskImage, Faults, MemoryDisk, MemoryStorage};
use crate::platform::storage::{Keyspace, Storage, StorageError};

/// One machine's disk.
#[derive(Debug)]
pub struct SimDisk {
    disk: MemoryDisk,
    entropy: Arc<Entropy>,
    boots: u64,
    copy: Option<DiskImage>,
}

impl SimDisk {
    /// Creates an empty disk whose faults are determined by `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let entropy = Arc::new(Entropy::seeded(seed));
        Self { disk: MemoryDisk::new(Arc::clone(&entropy)), entropy, boots: 1, copy: None }
    }

    /// Opens the directory for a new process.
    ///
    /// # Errors
    /// While another process has it open.
    pub fn open(&self) -> Result<MemoryStorage, StorageError> {
        self.disk.open()
    }

    /// Returns the simulated kernel boot ID.
    #[must_use]
    pub fn machine_boot(&self) -> String {
        format!("boot-{}", self.boots)
    }

    /// Applies a process kill, which loses nothing, or a power cut, which may lose unflushed writes.
    pub fn die(&mut self, death: CrashKind) {
        match death {
            CrashKind::Killed => self.disk.kill(),
            CrashKind::PowerCut => {
                self.disk.crash(&self.entropy);
                self.boots += 1;
            }
        }
    }

    /// Makes the next write fail, either before it is applied or with an unknown outcome.
    pub fn fail(&self) {
        let faults = self.disk.faults();
        let in_doubt = self.entropy.chance(0.5);
        let (commit_error, flush_error) = if in_doubt { (0.0, 1.0) } else { (1.0, 0.0) };
        self.disk.set_faults(Faults { commit_error, flush_error, ..faults });
    }

    /// Returns the number of flushes so far.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub fn flushes(&self) -> u64 {
        self.disk.flushes()
    }

    /// Makes the disk full.
    pub fn fill(&self) {
        self.disk.set_faults(Faults { capacity: Some(0), ..self.disk.faults() });
    }

    /// Sets the capacity in bytes, or removes the limit.
    pub fn limit(&self, capacity: Option<u64>) {
        self.disk.set_faults(Faults { capacity, ..self.disk.faults() });
    }

    /// Delays each flush by up to `stall`. Zero removes the delay.
    pub fn slow(&self, stall: Duration) {
        let flush_stall = (!stall.is_zero()).then_some((stall / 2, stall));
        self.disk.set_faults(Faults { flush_stall, ..self.disk.faults() });
    }

    /// Makes every read miss the disk's cache and take `time`. Zero removes the delay.
    #[cfg(feature = "unstable")]
    pub fn slow_reads(&self, time: Duration) {
        self.disk.set_read_time(time);
        self.disk.set_faults(Faults { uncached: if time.is_zero() { 0.0 } else { 1.0 }, ..self.disk.faults() });
    }

    /// Clears all disk faults.
    pub fn heal(&self) {
        self.disk.set_faults(Faults::default());
    }

    /// Corrupts one of the objects in `reader`, selected by `pick`, and returns its stored key.
    pub fn damage(&self, reader: &dyn Storage, pick: u64) -> Option<Bytes> {
        let keys: Vec<Bytes> = reader
            .scan(Keyspace::Objects, Unbounded, Unbounded)
            .filter_map(|entry| entry.ok().map(|(key, _)| key))
            .collect();
        let at = usize::try_from(pick % u64::try_from(keys.len()).ok()?.max(1)).ok()?;
        let key = keys.get(at)?.clone();
        self.disk.damage(Keyspace::Objects, &key).then_some(key)
    }

    /// Corrupts the given entry. Returns whether it existed.
    pub fn damage_entry(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        self.disk.damage(keyspace, key)
    }

    /// As [`SimDisk::damage`], while no process has the directory open.
    pub fn damage_closed(&self, pick: u64) -> Option<Bytes> {
        let reader = self.disk.open().ok()?;
        self.damage(&reader, pick)
    }

    /// Erases the data directory.
    pub fn wipe(&self) {
        self.disk.wipe();
    }

    /// Returns an image of the data directory.
    #[must_use]
    pub fn snapshot(&self) -> DiskImage {
        self.disk.save_image()
    }

    /// Takes a backup for [`SimDisk::roll_back`].
    pub fn keep_copy(&mut self) {
        self.copy = Some(self.snapshot());
    }

    /// Returns the backup, if one was taken.
    #[must_use]
    pub const fn copy(&self) -> Option<&DiskImage> {
        self.copy.as_ref()
    }

    /// Returns the node's copy for the named snapshot, with its manifest if the snapshot is complete.
    #[must_use]
    pub fn copy_made(&self, name: &str) -> Option<(DiskImage, Option<Bytes>)> {
        self.disk.copy_made(name)
    }

    /// Restores the backup, if one was taken.
    pub fn roll_back(&self) {
        if let Some(copy) = &self.copy {
            self.disk.restore_image(copy);
        }
    }

    /// Replaces the data directory with the given image.
    pub fn become_copy(&self, image: &DiskImage) {
        self.disk.restore_image(image);
    }

    /// Returns the number of batches that a power cut may lose.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.disk.unsynced()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::storage::{Batch, Durability};

    fn put(storage: &MemoryStorage, key: &'static [u8], durability: Durability) {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, key, b"v".to_vec());
        storage.commit(batch, durability).unwrap();
    }

    #[test]
    fn kill_keeps_data_and_power_cut_changes_boot_id() {
        let mut disk = SimDisk::new(1);
        let storage = disk.open().unwrap();
        put(&storage, b"a", Durability::Os);
        let boot = disk.machine_boot();
        disk.die(CrashKind::Killed);
        assert!(storage.get(Keyspace::Objects, b"a").is_err(), "the dead process reads nothing");
        let storage = disk.open().unwrap();
        assert!(storage.get(Keyspace::Objects, b"a").unwrap().is_some());
        assert_eq!(disk.machine_boot(), boot);
        disk.die(CrashKind::PowerCut);
        assert_ne!(disk.machine_boot(), boot);
    }

    #[test]
    fn reading_damaged_object_fails() {
        let disk = SimDisk::new(1);
        let storage = disk.open().unwrap();
        assert_eq!(disk.damage(&storage, 7), None, "there is nothing to damage");
        put(&storage, b"a", Durability::Flush);
        assert_eq!(disk.damage(&storage, 7).as_deref(), Some(&b"a"[..]));
        assert!(storage.get(Keyspace::Objects, b"a").is_err());
    }

    #[test]
    fn roll_back_restores_backup() {
        let mut disk = SimDisk::new(1);
        let storage = disk.open().unwrap();
        disk.keep_copy();
        put(&storage, b"a", Durability::Flush);
        disk.die(CrashKind::Killed);
        disk.roll_back();
        assert!(disk.open().unwrap().get(Keyspace::Objects, b"a").unwrap().is_none());
    }
}
