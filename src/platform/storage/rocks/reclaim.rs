//! Estimates the size of deletions, and chooses the compaction steps that are worth their cost.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::properties::{self, PropName};
use rocksdb::{LiveFile, Range};

use super::garbage::{DeletedRange, Garbage, log_failure};
use super::maintenance::steps;
use super::{RocksStorage, successor, write_error};
use crate::platform::storage::{Batch, Change, CompactionPlan, Keyspace, Storage, StorageError, Urgency, Usage};
use crate::protocol::types::sync::Mutex;

/// The keyspaces in which the deletions of single keys count.
const SAMPLED_KEYSPACES: [Keyspace; 3] = [Keyspace::Objects, Keyspace::Index, Keyspace::Hints];
/// Keys of a batch that stand for all of its deletions in a keyspace.
const SAMPLES_PER_BATCH: usize = 8;
/// The typical size of an index entry on disk.
const INDEX_ENTRY_BYTES: usize = 40;
/// The size of the deletions that a power cut can make a keyspace forget.
const MAX_UNSYNCED_BYTES: u64 = 4 << 20;

/// Represents keys, each with a deleted size, by the first of each of a few groups.
fn sample<T>(keys: &[T], key_and_size: impl Fn(&T) -> (&Bytes, u64)) -> Vec<DeletedRange> {
    let range = |group: &[T]| {
        let (first, _) = key_and_size(&group[0]);
        let bytes = group.iter().map(|key| key_and_size(key).1).sum();
        DeletedRange { from: first.to_vec(), to: successor(first), bytes }
    };
    keys.chunks(keys.len().div_ceil(SAMPLES_PER_BATCH).max(1)).map(range).collect()
}

/// Syncs the record of deletions if it has at least `bytes` of unsynced ones. Other commits do not wait for that.
fn sync(garbage: &Mutex<Garbage>, bytes: u64) {
    let unsynced = garbage.lock().take_unsynced(bytes);
    log_failure(unsynced.map_or(Ok(()), |file| file.sync_data()));
}

impl RocksStorage {
    /// Records the deletions of a commit. Call before committing it.
    pub(super) fn record_deletions(&self, ranges: &[(Keyspace, Bytes, Bytes)], batch: &Batch) {
        let mut deletions: [Vec<DeletedRange>; Keyspace::ALL.len()] = Default::default();
        for keyspace in SAMPLED_KEYSPACES {
            deletions[keyspace as usize] = if keyspace == Keyspace::Objects && !batch.garbage.is_empty() {
                sample(&batch.garbage, |(key, bytes)| (key, *bytes))
            } else {
                self.estimate_deleted_keys(keyspace, batch)
            };
        }
        for (keyspace, from, to) in ranges {
            // Even a range that is only in the buffers must change the total, which the worker watches.
            let bytes = self.size_in_tables(*keyspace, from, to).max(1);
            deletions[*keyspace as usize].push(DeletedRange { from: from.to_vec(), to: to.to_vec(), bytes });
        }
        for (garbage, deleted) in self.garbage.iter().zip(deletions).filter(|(_, deleted)| !deleted.is_empty()) {
            garbage.lock().record(deleted);
            sync(garbage, MAX_UNSYNCED_BYTES);
        }
    }

    /// Takes the size of the first deleted value as typical.
    fn estimate_deleted_keys(&self, keyspace: Keyspace, batch: &Batch) -> Vec<DeletedRange> {
        let keys = batch.changes().iter().filter_map(|change| match change {
            Change::Delete(changed, key) if *changed == keyspace => Some(key),
            _ => None,
        });
        let keys: Vec<&Bytes> = keys.collect();
        let Some(first) = keys.first() else { return Vec::new() };
        let value_size = || Some(self.db.get_pinned_cf(self.family(keyspace).ok()?, first).ok()??.len());
        let size =
            if keyspace == Keyspace::Index { INDEX_ENTRY_BYTES } else { first.len() + value_size().unwrap_or(0) };
        sample(&keys, |key| (*key, size as u64))
    }

    pub(super) fn sync_deletions(&self) {
        self.garbage.iter().for_each(|garbage| sync(garbage, 1));
    }

    /// Returns the estimated size of all deleted data.
    pub(super) fn garbage_bytes(&self) -> u64 {
        self.garbage.iter().fold(0, |total, garbage| total.saturating_add(garbage.lock().bytes()))
    }

    /// Estimates the deletions in a store that has no record of them. Call it only while opening the store: RocksDB reads
    /// from every table file for this, and holds the mutex that all writes need.
    pub(super) fn record_earlier_deletions(&self) {
        for keyspace in SAMPLED_KEYSPACES {
            let mut garbage = self.garbage[keyspace as usize].lock();
            if !garbage.is_incomplete {
                continue;
            }

            let Ok(family) = self.family(keyspace) else { continue };
            let tables = self.db.property_value_cf(family, properties::AGGREGATED_TABLE_PROPERTIES).ok().flatten();
            let count = |label: &str| -> Option<u64> {
                tables.as_ref()?.split(';').find_map(|field| field.trim().strip_prefix(label)?.parse().ok())
            };
            let deletions = count("# deletions=").unwrap_or(0);
            let values = count("# entries=").unwrap_or(0).saturating_sub(deletions);
            let mean_size = self.property(keyspace, properties::LIVE_SST_FILES_SIZE) / values.max(1);
            let bytes = mean_size.saturating_mul(deletions);
            let everywhere = DeletedRange { from: Vec::new(), to: vec![u8::MAX; 16], bytes };
            garbage.record(Vec::from_iter((bytes > 0).then_some(everywhere)));
        }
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
        for range in ranges {
            let first = steps.partition_point(|step| range.starts_after(step));
            let end = steps.partition_point(|step| !range.ends_before(step));
            for usage in &mut usages[first..end] {
                usage.garbage = usage.garbage.saturating_add(range.bytes / (end - first) as u64);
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
