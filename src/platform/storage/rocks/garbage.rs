//! Remembers where a keyspace has deleted data, and about how much. RocksDB knows neither.
//!
//! Each deletion is appended to a file before it is committed. The file is rewritten when its ranges are merged or
//! compacted. `reclaim` syncs it often enough that a power cut leaves little space to RocksDB's own compactions.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use tracing::debug;

use super::successor;
use crate::platform::storage::directories::write_durably;
use crate::platform::storage::{CompactionStep, Keyspace};

const MAX_RANGES: usize = 4096;

/// A half-open key range with deleted data. It may contain live data too.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct DeletedRange {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) from: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) to: Vec<u8>,
    /// The estimated size of the deleted data.
    #[prost(uint64, tag = "3")]
    pub(super) bytes: u64,
}

impl DeletedRange {
    /// Extends this range over one that does not start before it.
    fn absorb(&mut self, next: &Self) {
        if next.to > self.to {
            self.to.clone_from(&next.to);
        }
        self.bytes = self.bytes.saturating_add(next.bytes);
    }

    pub(super) fn starts_after(&self, step: &CompactionStep) -> bool {
        step.last.as_ref().is_some_and(|last| self.from > *last)
    }

    pub(super) fn ends_before(&self, step: &CompactionStep) -> bool {
        step.first.as_ref().is_some_and(|first| self.to <= *first)
    }

    /// Returns the parts outside an overlapping step. They share the bytes according to their `size` on disk.
    pub(super) fn outside(&self, step: &CompactionStep, size: impl Fn(&[u8], &[u8]) -> u64) -> Vec<Self> {
        let before = step.first.clone().map(|first| (self.from.clone(), first));
        let after = step.last.as_ref().map(|last| (successor(last), self.to.clone()));
        let parts = before.into_iter().chain(after).filter(|(from, to)| from < to).map(|(from, to)| {
            let share = size(&from, &to) as f64 / size(&self.from, &self.to).max(1) as f64;
            Self { from, to, bytes: (self.bytes as f64 * share.min(1.0)) as u64 }
        });
        parts.filter(|part| part.bytes > 0).collect()
    }
}

/// The deleted data of one keyspace.
pub(super) struct Garbage {
    store: PathBuf,
    file_name: String,
    /// Open from the first append until the next rewrite.
    file: Option<Arc<File>>,
    /// Whether the file ends in a torn entry, which would hide any that are appended.
    is_torn: bool,
    /// The size of the deletions that were appended since the last sync.
    unsynced_bytes: u64,
    /// May overlap, and are in no order.
    ranges: Vec<DeletedRange>,
    /// The ranges of the running compaction step, kept apart from later deletions.
    compacting: Vec<DeletedRange>,
    /// Whether the store had no file, as after an upgrade or a restore, so that earlier deletions are missing.
    pub(super) is_incomplete: bool,
}

impl Garbage {
    pub(super) fn load(store: &Path, keyspace: Keyspace) -> Self {
        let file_name = format!("DELETED-{}", keyspace.name());
        let contents = fs::read(store.join(&file_name));
        let stored = contents.as_deref().unwrap_or_default();
        let mut rest = stored;
        let decoded = std::iter::from_fn(|| DeletedRange::decode_length_delimited(&mut rest).ok());
        let ranges: Vec<_> = decoded.filter(|range| range.from < range.to).collect();
        Self {
            store: store.to_owned(),
            file_name,
            file: None,
            is_torn: encode(ranges.iter()) != stored,
            unsynced_bytes: 0,
            ranges,
            compacting: Vec::new(),
            is_incomplete: contents.is_err(),
        }
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = &DeletedRange> {
        self.ranges.iter().chain(&self.compacting)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.ranges().fold(0, |total, range| total.saturating_add(range.bytes))
    }

    pub(super) fn record(&mut self, deleted: Vec<DeletedRange>) {
        let encoded = encode(deleted.iter());
        self.unsynced_bytes = deleted.iter().fold(self.unsynced_bytes, |sum, range| sum.saturating_add(range.bytes));
        self.ranges.extend(deleted);
        if self.ranges.len() > MAX_RANGES {
            self.coalesce_and_save();
        } else if !self.is_torn {
            let appended = self.append(&encoded);
            self.is_torn = appended.is_err();
            log_failure(appended);
        }
    }

    fn append(&mut self, entries: &[u8]) -> std::io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => Arc::new(OpenOptions::new().append(true).create(true).open(self.store.join(&self.file_name))?),
        };
        (&**self.file.insert(file)).write_all(entries)
    }

    /// Returns the file if the caller must sync it, because it has unsynced deletions of at least `bytes`. Rewrites a
    /// torn file instead.
    pub(super) fn take_unsynced(&mut self, bytes: u64) -> Option<Arc<File>> {
        if self.unsynced_bytes < bytes {
            return None;
        }
        self.unsynced_bytes = 0;
        if self.is_torn {
            self.coalesce_and_save();
        }
        self.file.clone()
    }

    /// Sets the ranges that overlap `step` aside, and returns them. Those of a failed step count as before.
    pub(super) fn begin_step(&mut self, step: &CompactionStep) -> Vec<DeletedRange> {
        self.ranges.append(&mut self.compacting);
        self.compacting =
            self.ranges.extract_if(.., |range| !range.starts_after(step) && !range.ends_before(step)).collect();
        self.compacting.clone()
    }

    /// Replaces the ranges of the step by their parts that it has not compacted.
    pub(super) fn finish_step(&mut self, remaining: Vec<DeletedRange>) {
        if !std::mem::take(&mut self.compacting).is_empty() {
            self.ranges.extend(remaining);
            self.coalesce_and_save();
        }
    }

    fn coalesce_and_save(&mut self) {
        self.ranges.sort();
        // Ranges that merely overlap stay apart, or a wide one with few deletions would blur a purge inside it.
        self.merge_neighbours(|range, next| range.to == next.from);
        while self.ranges.len() > MAX_RANGES / 2 {
            // Merging the smallest misplaces the least data.
            let combined = |range: &DeletedRange, next: &DeletedRange| range.bytes.saturating_add(next.bytes);
            let mut sizes: Vec<u64> = self.ranges.windows(2).map(|pair| combined(&pair[0], &pair[1])).collect();
            let median = *sizes.select_nth_unstable(self.ranges.len() / 2).1;
            self.merge_neighbours(|range, next| combined(range, next) <= median);
        }
        self.file = None;
        let saved = write_durably(&self.store, &self.file_name, &encode(self.ranges()));
        self.is_torn = saved.is_err();
        log_failure(saved);
    }

    fn merge_neighbours(&mut self, should_merge: impl Fn(&DeletedRange, &DeletedRange) -> bool) {
        self.ranges.dedup_by(|next, range| {
            let merges = should_merge(range, next);
            if merges {
                range.absorb(next);
            }
            merges
        });
    }
}

fn encode<'a>(ranges: impl Iterator<Item = &'a DeletedRange>) -> Vec<u8> {
    ranges.flat_map(Message::encode_length_delimited_to_vec).collect()
}

pub(super) fn log_failure(written: Result<(), impl std::error::Error>) {
    if let Err(error) = written {
        debug!(%error, "cannot record deleted ranges; after a restart, their disk space may return later");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(from: u32, to: u32, bytes: u64) -> DeletedRange {
        DeletedRange { from: from.to_be_bytes().into(), to: to.to_be_bytes().into(), bytes }
    }

    #[test]
    fn scattered_deletions_stay_bounded_and_do_not_blur_a_purge() {
        let dir = tempfile::tempdir().unwrap();
        let mut garbage = Garbage::load(dir.path(), Keyspace::Objects);
        garbage.record((0..5000).map(|n| range(50_000 + n, 50_001 + n, 1000)).collect());
        for n in 0..20_000 {
            garbage.record(vec![range(n * 10 + 1, n * 10 + 2, 1)]);
        }
        let reloaded = Garbage::load(dir.path(), Keyspace::Objects);
        assert!(reloaded.ranges().count() <= MAX_RANGES);
        assert_eq!(reloaded.bytes(), 5_020_000);
        assert!(reloaded.ranges().any(|found| *found == range(50_000, 55_000, 5_000_000)));
    }

    #[test]
    fn torn_entry_hides_no_later_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let entries = encode([range(1, 2, 100), range(3, 4, 20)].iter());
        fs::write(dir.path().join("DELETED-objects"), &entries[..entries.len() - 3]).unwrap();
        let mut garbage = Garbage::load(dir.path(), Keyspace::Objects);
        garbage.record(vec![range(5, 6, 3)]);
        assert!(garbage.take_unsynced(1).is_none());
        assert_eq!(Garbage::load(dir.path(), Keyspace::Objects).bytes(), 103);
    }

    #[test]
    fn step_forgets_only_what_was_deleted_before_it_began() {
        let dir = tempfile::tempdir().unwrap();
        let step = CompactionStep { keyspace: Keyspace::Objects, first: None, last: None };
        let mut garbage = Garbage::load(dir.path(), step.keyspace);
        garbage.record(vec![range(1, 2, 100)]);
        garbage.begin_step(&step);
        garbage.record(vec![range(2, 3, 7)]);
        assert_eq!(Garbage::load(dir.path(), step.keyspace).bytes(), 107);
        garbage.finish_step(Vec::new());
        assert_eq!(Garbage::load(dir.path(), step.keyspace).bytes(), 7);
    }
}
