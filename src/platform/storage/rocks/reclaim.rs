//! Estimates the size of deletions, and chooses the compaction steps that are worth their cost.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::properties::{self, PropName};
use rocksdb::{LiveFile, Range};

use super::garbage::DeletedRange;
use super::maintenance::steps;
use super::{RocksStorage, successor, write_error};
use crate::platform::storage::{Batch, Change, CompactionPlan, Keyspace, Storage, StorageError, Urgency, Usage};

/// The keyspaces in which the deletions of single keys count.
const SAMPLED_KEYSPACES: [Keyspace; 3] = [Keyspace::Objects, Keyspace::Index, Keyspace::Hints];
/// Keys of a batch that stand for all of its deletions in a keyspace.
const SAMPLES_PER_BATCH: usize = 8;
/// The typical size of an index entry on disk.
const INDEX_ENTRY_BYTES: usize = 40;

/// The deletions of a commit, indexed by keyspace.
type Deletions = [Vec<DeletedRange>; Keyspace::ALL.len()];

#[derive(Default)]
struct EntryCounts {
    /// Deletion markers.
    deletions: u64,
    /// Bytes per stored value, including overwritten ones.
    mean_size: u64,
}

impl RocksStorage {
    /// Estimates the deletions of a commit. Call before committing it.
    pub(super) fn measure_deletions(&self, ranges: &[(Keyspace, Bytes, Bytes)], batch: &Batch) -> Deletions {
        let mut deletions = Deletions::default();
        for keyspace in SAMPLED_KEYSPACES {
            deletions[keyspace as usize] = self.sample_deleted_keys(keyspace, batch);
        }
        for (keyspace, from, to) in ranges {
            // Even a range that is only in the buffers must change the total, which the worker watches.
            let bytes = self.size_in_tables(*keyspace, from, to).max(1);
            deletions[*keyspace as usize].push(DeletedRange { from: from.to_vec(), to: to.to_vec(), bytes, keys: 0 });
        }
        deletions
    }

    /// Takes the size of the first deleted value as typical.
    fn sample_deleted_keys(&self, keyspace: Keyspace, batch: &Batch) -> Vec<DeletedRange> {
        let keys = batch.changes().iter().filter_map(|change| match change {
            Change::Delete(changed, key) if *changed == keyspace => Some(key),
            _ => None,
        });
        let keys: Vec<&Bytes> = keys.collect();
        let Some(first) = keys.first() else { return Vec::new() };
        let value_size = || Some(self.db.get_pinned_cf(self.family(keyspace).ok()?, first).ok()??.len());
        let size =
            if keyspace == Keyspace::Index { INDEX_ENTRY_BYTES } else { first.len() + value_size().unwrap_or(0) };
        keys.chunks(keys.len().div_ceil(SAMPLES_PER_BATCH))
            .map(|chunk| DeletedRange {
                from: chunk[0].to_vec(),
                to: successor(chunk[0]),
                bytes: (size * chunk.len()) as u64,
                keys: chunk.len() as u64,
            })
            .collect()
    }

    pub(super) fn record_deletions(&self, deletions: Deletions) {
        for (garbage, deleted) in self.garbage.iter().zip(deletions).filter(|(_, deleted)| !deleted.is_empty()) {
            garbage.lock().record(deleted);
        }
    }

    /// Returns the estimated size of all deleted data.
    pub(super) fn garbage_bytes(&self) -> u64 {
        for keyspace in SAMPLED_KEYSPACES {
            let garbage = &self.garbage[keyspace as usize];
            if std::mem::take(&mut garbage.lock().is_incomplete) {
                let counts = self.count_entries(keyspace);
                let bytes = counts.mean_size.saturating_mul(counts.deletions).saturating_sub(garbage.lock().bytes());
                let everywhere = DeletedRange { from: Vec::new(), to: vec![u8::MAX; 16], bytes, keys: 0 };
                garbage.lock().record(Vec::from_iter((bytes > 0).then_some(everywhere)));
            }
        }
        self.garbage.iter().fold(0, |total, garbage| total.saturating_add(garbage.lock().bytes()))
    }

    /// Counts a keyspace's entries. Reads from every table file that is not open.
    fn count_entries(&self, keyspace: Keyspace) -> EntryCounts {
        let Ok(family) = self.family(keyspace) else { return EntryCounts::default() };
        let tables = self.db.property_value_cf(family, properties::AGGREGATED_TABLE_PROPERTIES).ok().flatten();
        let count = |label: &str| -> Option<u64> {
            tables.as_ref()?.split(';').find_map(|field| field.trim().strip_prefix(label)?.parse().ok())
        };
        let property = |name: &PropName| self.property(keyspace, name);
        let deletions = count("# deletions=").unwrap_or(0) + property(properties::NUM_DELETES_ACTIVE_MEM_TABLE);
        let entries = count("# entries=").unwrap_or(0) + property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
        let size = property(properties::LIVE_SST_FILES_SIZE) + property(properties::CUR_SIZE_ACTIVE_MEM_TABLE);
        EntryCounts { deletions, mean_size: size / entries.saturating_sub(deletions).max(1) }
    }

    pub(super) fn plan(&self, urgency: Urgency) -> Result<Option<CompactionPlan>, StorageError> {
        let files = self.db.live_files().map_err(|error| write_error(&error))?;
        let mut plan = CompactionPlan::default();
        for part in Keyspace::ALL.map(|keyspace| self.plan_keyspace(keyspace, &files, urgency)) {
            if part.usage.is_worth_compacting(urgency) {
                plan.steps.extend(part.steps);
                plan.usage.total += part.usage.total;
                plan.usage.garbage += part.usage.garbage;
            }
        }
        // A deleted range may cover any part of the buffers, and so of the log. A plan without steps frees that.
        let stats = self.figures().unwrap_or_default();
        let buffers = Usage { total: stats.tables + stats.buffers, garbage: stats.buffers };
        let needs_flush =
            self.has_buffered_range_deletes.load(Ordering::Relaxed) && buffers.is_worth_compacting(urgency);
        Ok((needs_flush || !plan.steps.is_empty()).then_some(plan))
    }

    fn plan_keyspace(&self, keyspace: Keyspace, files: &[LiveFile], urgency: Urgency) -> CompactionPlan {
        let steps = steps(keyspace, files);
        let mut usages = vec![Usage::default(); steps.len()];
        let ranges: Vec<_> = self.garbage[keyspace as usize].lock().ranges().cloned().collect();
        // A collected tombstone is small, but the value that it replaced may still be in a file.
        let has_keys = keyspace == Keyspace::Objects && ranges.iter().any(|range| range.keys > 0);
        let mean_size = if has_keys { self.count_entries(keyspace).mean_size } else { 0 };
        for range in ranges {
            let bytes = range.bytes.max(range.keys.saturating_mul(mean_size));
            let first = steps.partition_point(|step| range.starts_after(step));
            let end = steps.partition_point(|step| !range.ends_before(step));
            for usage in &mut usages[first..end] {
                usage.garbage = usage.garbage.saturating_add(bytes / (end - first) as u64);
            }
        }
        let base_level = self.property(keyspace, properties::BASE_LEVEL);
        // The buffers and the top levels span all keys, so any step may rewrite them. A small store has no others.
        let mut overlapping = self.property(keyspace, properties::SIZE_ALL_MEM_TABLES);
        for file in files.iter().filter(|file| file.column_family_name == keyspace.name()) {
            if file.level as u64 <= base_level {
                overlapping += file.size as u64;
            } else {
                let step = steps.partition_point(|step| step.last.is_some() && step.last < file.start_key);
                usages[step].total += file.size as u64;
            }
        }
        let mut plan = CompactionPlan { steps: Vec::new(), usage: Usage { total: overlapping, garbage: 0 } };
        for (step, usage) in steps.into_iter().zip(usages).filter(|(_, usage)| usage.has_enough_garbage(urgency)) {
            plan.steps.push(step);
            plan.usage.total += usage.total;
            plan.usage.garbage = plan.usage.garbage.saturating_add(usage.garbage).min(plan.usage.total);
        }
        plan
    }

    pub(super) fn size_in_tables(&self, keyspace: Keyspace, from: &[u8], to: &[u8]) -> u64 {
        self.family(keyspace).map_or(0, |family| self.db.get_approximate_sizes_cf(family, &[Range::new(from, to)])[0])
    }

    pub(super) fn property(&self, keyspace: Keyspace, name: &PropName) -> u64 {
        self.family(keyspace).ok().and_then(|family| self.db.property_int_value_cf(family, name).ok()?).unwrap_or(0)
    }
}
