//! Finds the tombstones and version-vector entries for a GC round in the due index (see `census`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::super::census::{DueKey, DueKeys, Task, first_expiry_row, is_expiry_row};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{BucketFn, Gc, ReplicaError};
use crate::platform::storage::Keyspace;
use crate::protocol::causality::{Dot, Object, decode_object};
use crate::protocol::gc::GcCandidate;
use crate::protocol::types::{PartitionId, Wall};

/// Maximum records read per storage job.
const MAX_RECORDS_PER_JOB: usize = 64;
/// Maximum version-vector entries pruned from one object per round.
const MAX_PRUNED_ENTRIES: usize = 64;
/// Record bytes after which a job yields the storage thread.
const MAX_BYTES_PER_JOB: usize = 4 << 20;
/// Time by which GC under memory pressure follows the replicas' own expiry, which needs no round.
const EXPIRY_HEAD_START: Duration = Duration::from_secs(3);

/// One page of a scan for tombstone GC candidates.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct GcCandidates {
    /// Objects eligible for GC.
    pub(crate) ripe: Vec<GcCandidate>,
    /// Estimated number of tombstones still within the GC grace period.
    pub(crate) young: u64,
    /// Whether other candidates may need a later scan: those of skipped buckets, or recent version-vector entries.
    pub(crate) others: bool,
    /// Total record size of the eligible objects. Each replica reads all of them in one job, several times per round.
    pub(crate) bytes: u64,
    /// Cursor to resume after, or `None` at the end of the partition.
    pub(crate) next: Option<Bytes>,
}

impl Gc<'_> {
    /// Returns one page of the GC candidates that the census has reached, in the buckets selected by `includes_bucket`.
    /// `after` is empty or the last page's cursor. A tombstone is eligible if its last write and expiry are no later than
    /// `before`. If `few` is set, also lists entries to prune from version vectors with more than that many unused entries.
    pub(crate) async fn deletions(
        self,
        partition: PartitionId,
        after: Bytes,
        before: Wall,
        few: Option<usize>,
        includes_bucket: BucketFn<bool>,
    ) -> Result<GcCandidates, ReplicaError> {
        let includes = Arc::clone(&includes_bucket);
        let holds = Arc::clone(&self.replica.inner.expiry_holds);
        let is_due = move |key: &DueKey| {
            let is_wanted = match key.due.task {
                Task::Expire => false,
                // Each replica removes most expired keys by itself, but not one whose TTL was shortened.
                Task::Collect => {
                    !is_expiry_row(&key.row)
                        || holds.applies_to(&key.bucket)
                        || Wall(key.due.time) + EXPIRY_HEAD_START <= before
                }
                Task::Prune(unused) => few.is_some_and(|few| unused == u8::MAX || usize::from(unused) > few),
            };
            is_wanted && key.due.time <= before.0 && includes(&key.bucket)
        };

        let due = self.replica.upkeep().due_keys(partition, &after, MAX_RECORDS_PER_JOB, is_due).await?;
        let DueKeys { selected, skipped } = due.items;
        let mut found = if selected.is_empty() {
            GcCandidates::default()
        } else {
            self.replica.run(partition, move |shard| shard.check_candidates(selected, before, few)).await?
        };
        found.next = found.next.or(due.next);

        if is_expiry_row(&after) {
            return Ok(found);
        }
        for key in skipped {
            match key.due.task {
                Task::Expire => {}
                Task::Collect if includes_bucket(&key.bucket) => found.young += 1,
                Task::Collect | Task::Prune(_) => found.others = true,
            }
        }

        if found.young > 0 && found.next.is_none() {
            let count = self.replica.upkeep().count_tombstones(partition, before, &*includes_bucket);
            found.young = found.young.max(count.total - count.ripe);
        }
        if self.replica.health().disk_space().pressure().collects_early() {
            found.next.get_or_insert_with(|| first_expiry_row(partition));
        }
        Ok(found)
    }
}

impl Shard {
    /// Reads the objects of due rows, and lists those that are eligible.
    fn check_candidates(&self, due: Vec<DueKey>, before: Wall, few: Option<usize>) -> GcCandidates {
        let mut found = GcCandidates::default();
        let mut bytes = 0;
        for DueKey { row, stored, due, .. } in due {
            // Skip unreadable records; a read or scrub will quarantine them.
            let record = self.storage.get(Keyspace::Objects, &stored).ok().flatten();
            let Some(record) = (if self.health.is_quarantined(&stored) { None } else { record }) else {
                found.others = true;
                continue;
            };

            let tombstone = self.gc_entry(stored.clone(), &record);
            let candidate = match (due.task, tombstone) {
                (Task::Collect, Some((candidate, since))) if since <= before => Some(candidate),
                (Task::Collect, _) => {
                    found.young += 1;
                    None
                }
                // The whole object awaits removal.
                (_, Some(_)) => None,
                (_, None) => {
                    found.others = true;
                    let is_crowded = |object: &Object| few.is_some_and(|few| object.unused_entries().count() > few);
                    let object = decode_object(record.clone()).ok().filter(is_crowded);
                    let dots = object.map(|object| prunable_entries(&object, before)).unwrap_or_default();
                    (!dots.is_empty()).then_some(GcCandidate { stored, digest: None, dots })
                }
            };

            if let Some(candidate) = candidate {
                found.bytes += record.len() as u64;
                found.ripe.push(candidate);
            }
            bytes += record.len();
            if bytes >= MAX_BYTES_PER_JOB {
                found.next = Some(row);
                break;
            }
        }
        found
    }
}

/// Returns the unused version-vector entries superseded before `before`. Excludes the last write before that time:
/// it may have been current until recently, so clients may still refer to it.
fn prunable_entries(object: &Object, before: Wall) -> Vec<Dot> {
    let old = |entry: &Dot| entry.stamp.wall() <= before;
    let last = object.context().iter().filter(old).map(|entry| entry.stamp).max();
    object.unused_entries().filter(|entry| Some(entry.stamp) < last).take(MAX_PRUNED_ENTRIES).collect()
}
