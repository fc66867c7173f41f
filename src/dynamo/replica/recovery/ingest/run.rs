//! One run: objects of one bucket generation, their table files, and what they add to the leaves and the census.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Included;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::intent::Intent;
use crate::dynamo::replica::index::index_entry;
use crate::dynamo::replica::place::{bucket_name_of, leaf_of_key};
use crate::dynamo::replica::shard::{Loaded, Shard};
use crate::dynamo::replica::upkeep::census::{Contribution, generation_prefix};
use crate::dynamo::replica::upkeep::class::bucket_prefix_of;
use crate::dynamo::replica::upkeep::derived::Changes;
use crate::dynamo::replica::upkeep::leaves::Element;
use crate::dynamo::replica::upkeep::scan::Limit;
use crate::dynamo::replica::{MergeRequest, Place, ReplicaError};
use crate::platform::storage::{Durability, Keyspace, Maintenance, StorageError, TableFile};
use crate::protocol::causality::{MergeRules, Object, decode_object, digest_of_record};
use crate::protocol::gc::{Epoch, GcState};
use crate::protocol::merkle::hour_of;
use crate::protocol::types::PartitionId;

pub(super) const KEYSPACES: [Keyspace; 2] = [Keyspace::Objects, Keyspace::Index];
/// Number of leaves and due keys at which a run ends, because one job commits them all.
const MAX_DERIVED_ROWS: usize = 2048;
/// Number of objects at which a run ends, because it keeps a fingerprint of each in memory.
const MAX_OBJECTS: usize = 1 << 19;
/// The records of this node in a run's range at which the run ends, because one job saves them all.
const FULL_OF_LOCAL_RECORDS: Limit = Limit::keys(4096);
/// The records at which that job refuses the run. The difference allows for writes that arrive while it is staged.
const MAX_LOCAL_RECORDS: Limit = Limit { keys: 8192, bytes: 16 << 20 };

/// A storage key with its value in each of the `KEYSPACES`.
pub(super) type Row = (Bytes, [Bytes; 2]);

/// Objects of a page, after their checks.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) rows: Vec<Row>,
    /// The objects whose keys this node already has.
    pub(super) to_merge: Vec<MergeRequest>,
}

/// A stored object, with its part of a Merkle leaf.
struct Version {
    object: Object,
    element: Element,
}

impl Version {
    fn decode(shard: &Shard, stored: &Bytes, record: &Bytes) -> Option<Self> {
        let object = decode_object(record.clone()).ok()?;
        let leaf = leaf_of_key(shard.grid(), stored)?;
        let element = Element::new(stored, leaf, &digest_of_record(record), hour_of(object.horizon()));
        Some(Self { object, element })
    }
}

/// A key that this node has stored while a file with another copy of it was staged.
struct Conflict {
    stored: Bytes,
    local: Version,
    ingested: Loaded,
}

/// Identifies a key together with its record.
const fn fingerprint(element: Element) -> u64 {
    element.value as u64
}

/// Returns this node's records from `first` to `last`, unless they reach `limit` or one is unreadable.
fn local_records(shard: &Shard, first: &Bytes, last: &Bytes, limit: Limit) -> Option<Vec<(Bytes, Bytes)>> {
    let scan = shard.storage.scan(Keyspace::Objects, Included(first), Included(last));
    limit.collect(scan, Bytes::len).ok().filter(|chunk| chunk.next.is_none()).map(|chunk| chunk.items)
}

/// The reason that a run was not ingested.
#[derive(Debug, Error)]
pub(super) enum Refusal {
    #[error("the state of the partition has changed, or a snapshot has begun")]
    Outdated,
    #[error("this node has too many records in the range, or cannot read one")]
    LocalRecords,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The state of a partition on which the checks of its incoming objects depend.
#[derive(PartialEq)]
struct CheckedState {
    gc: Option<Arc<GcState>>,
    epoch: Epoch,
    resync_token: Option<u64>,
}

impl CheckedState {
    fn of(shard: &Shard, partition: PartitionId) -> Self {
        Self {
            gc: shard.gc_states.of(partition),
            epoch: shard.epoch(partition),
            resync_token: shard.health.resync_token(partition),
        }
    }
}

pub(super) struct Run {
    partition: PartitionId,
    class: u16,
    rules: MergeRules,
    first: Bytes,
    last: Bytes,
    checked: CheckedState,
    /// One for each of the `KEYSPACES`, from the first page on.
    files: Vec<Box<dyn TableFile>>,
    bytes: usize,
    /// Sums by expiry hour and leaf.
    leaves: BTreeMap<(u32, u8), u128>,
    /// The contributions of the first key and the due keys. They include the sizes of all other keys.
    counted: Vec<(Bytes, Contribution)>,
    /// Of the objects in the files. Sorted once those are finished.
    fingerprints: Vec<u64>,
    /// The keys that were left out of the files, so that no conflict is possible.
    merged_keys: BTreeSet<Bytes>,
    /// The number and size of this node's records in the range, as each page found them.
    local_keys: usize,
    local_bytes: usize,
}

impl Run {
    pub(super) fn begin(shard: &Shard, first: &MergeRequest) -> Self {
        Self {
            partition: first.place.partition,
            class: first.class,
            rules: first.rules,
            first: first.place.stored.clone(),
            last: first.place.stored.clone(),
            checked: CheckedState::of(shard, first.place.partition),
            files: Vec::new(),
            bytes: 0,
            leaves: BTreeMap::new(),
            counted: Vec::new(),
            fingerprints: Vec::new(),
            merged_keys: BTreeSet::new(),
            local_keys: 0,
            local_bytes: 0,
        }
    }

    pub(super) const fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_full(&self, max_bytes: usize) -> bool {
        self.bytes >= max_bytes
            || self.leaves.len() + self.counted.len() >= MAX_DERIVED_ROWS
            || self.fingerprints.len() >= MAX_OBJECTS
            || self.local_keys.max(self.merged_keys.len()) >= FULL_OF_LOCAL_RECORDS.keys
            || self.local_bytes >= FULL_OF_LOCAL_RECORDS.bytes
    }

    /// Extends the run's range over a page, unless that breaks a rule or this node has a quarter as many keys there.
    pub(super) fn try_extend(&mut self, shard: &Shard, page: &[MergeRequest]) -> bool {
        let last = page.last().map(|last| &last.place.stored);
        let Some(last) = last.filter(|last| self.can_cover(shard, last)) else { return false };
        let Some(local) = local_records(shard, &self.last, last, Limit::keys(page.len() / 4 + 2)) else { return false };
        self.local_keys += local.len();
        self.local_bytes += local.iter().map(|(stored, record)| stored.len() + record.len()).sum::<usize>();
        self.last = last.clone();
        true
    }

    /// Returns whether ingesting the run, extended to the key `last`, would now have the same effect as merging it.
    fn can_cover(&self, shard: &Shard, last: &Bytes) -> bool {
        let is_watched = |bucket| shard.observers.any_observes(bucket) || shard.change_logs.has_log(bucket);
        last.starts_with(generation_prefix(&self.first))
            && !bucket_name_of(last).is_some_and(is_watched)
            && !shard.indexes.load().covers(last)
            && self.checked == CheckedState::of(shard, self.partition)
            && !shard.health.is_damaged(self.partition)
            && shard.census.is_counted(self.partition)
            // A copy of the store could have the files without the commit that follows them, or the reverse.
            && !shard.snapshotting.is_open()
    }

    /// Merges each request for a new key into an empty object, and returns the rows to write.
    pub(super) fn add(&mut self, shard: &Shard, requests: &[MergeRequest]) -> Result<Checked, ReplicaError> {
        let mut checked = Checked::default();
        let local = shard.load_neighbours(requests).unwrap_or_default();
        let mut loaded = BTreeMap::new();
        for request in requests {
            // An empty object would lack this node's own dots, which looks like a rollback.
            if local.get(&request.place.stored).is_none_or(|entry| !entry.object.is_empty()) {
                self.merged_keys.insert(request.place.stored.clone());
                checked.to_merge.push(request.clone());
                continue;
            }

            loaded.insert(request.place.stored.clone(), Loaded::default());
            shard.merge(&mut loaded, request)?;
            let Some((stored, entry)) = loaded.pop_first() else { continue };
            let Some((record, digest)) = entry.new_record() else { continue };

            let element = Element::new(&stored, request.place.leaf, digest, hour_of(entry.object.horizon()));
            let sum = self.leaves.entry((element.hour, element.leaf)).or_default();
            *sum = sum.wrapping_add(element.value);
            self.fingerprints.push(fingerprint(element));
            let contribution = Contribution::of(&stored, &entry.object);
            if !self.counted.last_mut().is_some_and(|(_, earlier)| earlier.absorb(contribution)) {
                self.counted.push((stored.clone(), contribution));
            }
            self.bytes += stored.len() + record.len();
            shard.metrics.replica.bytes_written.inc_by(record.len() as u64);
            checked.rows.push((stored, [record.clone(), index_entry(digest, &entry.object)]));
        }
        Ok(checked)
    }

    pub(super) fn write(&mut self, store: &dyn Maintenance, rows: &[Row]) -> Result<(), StorageError> {
        if self.files.is_empty() {
            self.files =
                KEYSPACES.into_iter().map(|keyspace| store.create_table(keyspace)).collect::<Result<_, _>>()?;
        }
        for (at, file) in self.files.iter_mut().enumerate() {
            rows.iter().try_for_each(|(stored, values)| file.put(stored, &values[at]))?;
        }
        Ok(())
    }

    pub(super) fn finish_files(&mut self, store: &dyn Maintenance) -> Result<(), StorageError> {
        self.files.iter_mut().try_for_each(|file| file.finish())?;
        self.fingerprints.sort_unstable();
        // The range must have no buffered key. This leaves little to flush while the storage thread waits.
        if self.local_keys > 0 { store.flush_buffers() } else { Ok(()) }
    }

    /// Adds the finished run to the store. It runs on the storage thread, which holds the range's writes meanwhile.
    pub(super) fn ingest(&self, shard: &Shard) -> Result<Result<(), Refusal>, ReplicaError> {
        shard.check_writable()?;
        let Some(store) = shard.storage.maintenance() else { return Ok(Err(Refusal::Outdated)) };
        if !self.can_cover(shard, &self.last) {
            return Ok(Err(Refusal::Outdated));
        }

        let records = local_records(shard, &self.first, &self.last, MAX_LOCAL_RECORDS)
            .filter(|records| records.iter().all(|(_, record)| decode_object(record.clone()).is_ok()));
        let Some(records) = records else { return Ok(Err(Refusal::LocalRecords)) };

        shard.identity.advance_progress().map_err(|error| shard.commit_failed(&error))?;
        let intent = Intent { first: self.first.clone(), last: self.last.clone(), records };
        let mut changes = shard.changes();
        shard.begin_move(self.partition, bucket_prefix_of(&self.first), self.class, &mut changes.batch);
        intent.store(&mut changes.batch);
        changes.commit(Durability::Flush)?;

        shard.chunk_reads.invalidate_partition(self.partition);
        shard.spoil_scans(&self.first);
        shard.next_keys.forget_all(self.partition);
        let mut files = KEYSPACES.into_iter().zip(&self.files);
        let ingested = files.try_for_each(|(keyspace, file)| store.ingest(keyspace, file.path()));
        match ingested.map_err(Refusal::from).and_then(|()| self.find_conflicts(shard, &intent)) {
            Ok(conflicts) => self.commit(shard, &intent, conflicts).map(Ok),
            Err(refusal) => {
                intent.undo(&*shard.storage).map_err(|error| shard.commit_failed(&error))?;
                Ok(Err(refusal))
            }
        }
    }

    /// Returns the saved records that the ingested files have replaced, even by equal ones.
    fn find_conflicts(&self, shard: &Shard, intent: &Intent) -> Result<Vec<Conflict>, Refusal> {
        let mut conflicts = Vec::new();
        for (stored, saved) in intent.records.iter().filter(|(stored, _)| !self.merged_keys.contains(stored)) {
            // `multi_get` bypasses the record cache, which knows nothing of the files.
            let found = shard.storage.multi_get(Keyspace::Objects, std::slice::from_ref(stored)).pop().transpose()?;
            let record = found.flatten().ok_or(Refusal::LocalRecords)?;
            let current = Version::decode(shard, stored, &record).ok_or(Refusal::LocalRecords)?;
            if self.fingerprints.binary_search(&fingerprint(current.element)).is_ok() {
                conflicts.push(Conflict {
                    stored: stored.clone(),
                    local: Version::decode(shard, stored, saved).ok_or(Refusal::LocalRecords)?,
                    ingested: Loaded::decode(stored, record).map_err(|_| Refusal::LocalRecords)?,
                });
            }
        }
        Ok(conflicts)
    }

    /// Counts the ingested objects in the leaves and the census, and merges the replaced records into them.
    fn commit(&self, shard: &Shard, intent: &Intent, conflicts: Vec<Conflict>) -> Result<(), ReplicaError> {
        let partition = self.partition;
        let mut changes = shard.changes();
        intent.remove(&mut changes.batch);
        shard.leads.restart();

        let mut merged = BTreeMap::new();
        // These leave the census first, because both copies of a key can have the same row.
        for Conflict { stored, local: Version { mut object, element }, mut ingested } in conflicts {
            changes.add_to_leaf(partition, &stored, element.negated());
            changes.replace(partition, &stored, Contribution::of(&stored, &object), Contribution::default());
            shard.conflicts.record(&stored, &object, &ingested.object, || shard.env.clock.now());
            shard.count_dot_collisions(partition, &object.merge(&ingested.object, &self.rules));
            ingested.put(object, &Place { partition, leaf: element.leaf, stored: stored.clone() }, self.class);
            merged.insert(stored, ingested);
        }

        for (&(hour, leaf), &value) in &self.leaves {
            changes.add_to_leaf(partition, &self.first, Element { hour, leaf, value });
        }
        for (stored, contribution) in &self.counted {
            changes.replace(partition, stored, Contribution::default(), *contribution);
        }

        Changes::new(shard, shard.batch_of(merged, changes.into_batch())).commit(Durability::Flush)?;
        shard.metrics.upkeep.ingested.inc_by(self.fingerprints.len() as u64);
        Ok(())
    }
}
