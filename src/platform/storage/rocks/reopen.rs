//! Decides whether reopening the store ends a failure. RocksDB stops all writes until then after an exceeded quota, and
//! after a compaction has read a corrupt block.

use std::fs::{self, File};
use std::io::{self, Read};

use rocksdb::ErrorKind;
use tracing::warn;

use super::open::open_and_read;
use super::{RocksOptions, RocksStorage};
use crate::platform::storage::{COMPACTION_INPUT, Keyspace, Maintenance, Storage, meta_keys};

const OVER_QUOTA: &str = "Disk quota exceeded";
/// The file that measures the room within the quota, which no portable system call reports.
const PROBE_FILE: &str = "QUOTA_PROBE";
/// Room for a new log and manifest.
const SPARE_BYTES: u64 = 4 << 20;

impl RocksStorage {
    /// Returns whether writes have stopped for a cause that the reopened store would not meet again.
    pub(super) fn has_passing_failure(&self) -> bool {
        let stopped = self.probe().err();
        if stopped.as_ref().is_some_and(|error| self.observe(error).kind() == ErrorKind::Corruption) {
            // A damaged store opens with compaction off.
            return true;
        }
        let mut causes = stopped.iter().map(ToString::to_string).chain(self.failed.get().cloned());
        causes.any(|cause| cause.contains(OVER_QUOTA)) && self.has_room_within_quota()
    }

    /// Returns whether the store would open, and have every commit, including those that were not flushed.
    pub(super) fn has_all_commits_on_disk(&self) -> bool {
        let committed = self.db.latest_sequence_number();
        open_and_read(&self.path, &RocksOptions::default(), committed, &[Keyspace::Meta], Some(meta_keys::CHANGE_LOGS))
            .is_ok()
    }

    /// Returns whether the write buffers and one compaction fit.
    fn has_room_within_quota(&self) -> bool {
        let stats = self.figures().unwrap_or_default();
        let compaction = COMPACTION_INPUT.max(self.overlapping_bytes()).min(stats.tables);
        let needed_bytes = stats.buffers + compaction + SPARE_BYTES;
        // A file system that compresses would not count zeros.
        let mut filler = blake3::Hasher::new().finalize_xof().take(needed_bytes);
        let path = self.path.join(PROBE_FILE);
        let written = File::create(&path).and_then(|mut file| {
            // A crash then leaves nothing behind.
            fs::remove_file(&path)?;
            io::copy(&mut filler, &mut file)?;
            file.sync_all()
        });
        written
            .inspect_err(
                |error| warn!(needed_bytes, %error, "the disk quota is still exceeded; raise it or free space"),
            )
            .is_ok()
    }
}
