//! Copies the readable data of a damaged store into an empty one.
//!
//! The copy may lack acknowledged writes, so it is marked as rolled back: the node writes under a new incarnation
//! (I-MINT) and resyncs each partition before it counts toward read quorums. The index and the Merkle leaves are rebuilt
//! from the records.
//!
//! A skipped part of the log may contain a delete and the GC of its tombstone, which leaves the value with nothing to
//! supersede it. So the copy gets the GC states from before the damage. Wherever a round has been sealed since, the node is
//! then rolled back past GC, and replaces its copy of the partition (`docs/decisions/0025`).

use std::collections::BTreeMap;
use std::ops::Bound::{self, Included, Unbounded};

use bytes::Bytes;

use super::restored::clear_meta;
use crate::dynamo::replica::disk_space::Reserve;
use crate::dynamo::replica::health::Health;
use crate::dynamo::replica::index::index_entry;
use crate::dynamo::replica::place::{Place, leaf_key, name_of};
use crate::dynamo::replica::secondary::IndexSet;
use crate::dynamo::replica::upkeep::class::{bucket_prefix_of, load_classes};
use crate::dynamo::replica::upkeep::delete::set_rollback_flag;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::ring::Grid;
use crate::protocol::types::PartitionId;

/// The amounts of data that a salvage copied and left behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SalvageCounts {
    pub(crate) objects: u64,
    /// Indexed objects whose records are unreadable.
    pub(crate) unreadable_objects: u64,
    /// Unreadable ranges of records whose objects may be missing from that count, because the index is damaged too.
    pub(crate) uncounted_ranges: u64,
    pub(crate) unreadable_hint_ranges: u64,
}

/// The stored GC states of a store's partitions.
pub(crate) struct GcStates(Vec<(Bytes, Bytes)>);

impl GcStates {
    pub(crate) fn of(storage: &dyn Storage) -> Result<Self, StorageError> {
        meta_keys::scan(storage, meta_keys::GC_STATES).collect::<Result<_, _>>().map(Self)
    }
}

/// Copies `from` into the empty store `to`, with other GC states. Fails if any node state is unreadable.
pub(crate) fn salvage(
    from: &dyn Storage,
    gc_states: GcStates,
    to: &dyn Storage,
    grid: Grid,
) -> Result<SalvageCounts, StorageError> {
    let copy = |keyspace, key: Bytes, value: Bytes| {
        let mut batch = Batch::new();
        batch.put(keyspace, key, value);
        to.commit(batch, Durability::Os).map(drop)
    };
    for entry in from.scan(Keyspace::Meta, Unbounded, Bound::Excluded(meta_keys::CHANGE_LOGS)) {
        let (key, value) = entry?;
        if !key.starts_with(meta_keys::GC_STATES) {
            copy(Keyspace::Meta, key, value)?;
        }
    }
    gc_states.0.into_iter().try_for_each(|(key, state)| copy(Keyspace::Meta, key, state))?;

    let mut counts = copy_objects(from, to, grid)?;
    counts.unreadable_hint_ranges = scan_readable(from, Keyspace::Hints, |key, hint| copy(Keyspace::Hints, key, hint))?;

    let mut batch = Batch::new();
    batch.delete(Keyspace::Meta, meta_keys::CLEAN_SHUTDOWN);
    // The entries of secondary indexes and the change logs were left behind.
    IndexSet::load(to)?.rebuild(to)?;
    batch.put(Keyspace::Meta, meta_keys::LOGS_SALVAGED, Bytes::new());
    // The last scrub report describes the old files, and the records of an unfinished ingestion are now indexed.
    clear_meta(to, &mut batch, &[meta_keys::ALL_SCRUB, meta_keys::INGEST_INTENTS, meta_keys::INGEST_SAVED])?;
    set_rollback_flag(&mut batch);
    let partitions: Vec<PartitionId> = grid.partitions().collect();
    Health::open(to, Reserve::Bytes(0))?.mark_rolled_back(to, &partitions, batch)?;
    Ok(counts)
}

fn copy_objects(from: &dyn Storage, to: &dyn Storage, grid: Grid) -> Result<SalvageCounts, StorageError> {
    let classes = load_classes(to)?;
    let mut counts = SalvageCounts::default();
    let mut copy = |batch| to.commit(batch, Durability::Os).map(|_| counts.objects += 1);
    let mut malformed = 0;
    let record_gaps = scan_readable(from, Keyspace::Objects, |stored, record| {
        let batch = object_batch(stored, record, grid, &classes);
        malformed += u64::from(batch.is_none());
        batch.map_or(Ok(()), &mut copy)
    })?;

    // The scan skips some intact records around a corrupt block. The index has their keys.
    let index_gaps = scan_readable(from, Keyspace::Index, |stored, _| {
        if to.get(Keyspace::Index, &stored)?.is_none() {
            let record = from.get(Keyspace::Objects, &stored).ok().flatten();
            match record.and_then(|record| object_batch(stored, record, grid, &classes)) {
                Some(batch) => copy(batch)?,
                None => counts.unreadable_objects += 1,
            }
        }
        Ok(())
    })?;

    if index_gaps > 0 {
        counts.uncounted_ranges = record_gaps + malformed;
    }
    Ok(counts)
}

/// Builds the batch that stores and indexes a record. Returns `None` if the key or record is malformed.
fn object_batch(stored: Bytes, record: Bytes, grid: Grid, classes: &BTreeMap<Bytes, u16>) -> Option<Batch> {
    let (id, generation) = name_of(&stored)?;
    let object = decode_object(record.clone()).ok()?;
    let place = Place::of(grid, &id, generation);
    let digest = digest_of_record(&record);
    let class = classes.get(&bucket_prefix_of(&stored)).copied().unwrap_or(0);
    let leaf = leaf_key(place.partition, class, hour_of(object.horizon()), place.leaf);
    let mut batch = Batch::new();
    batch.add(Keyspace::Merkle, leaf, leaf_element(&stored, &digest));
    batch.put(Keyspace::Index, stored.clone(), index_entry(&digest, &object));
    batch.put(Keyspace::Objects, stored, record);
    Some(batch)
}

/// Visits a keyspace's entries in order, skipping unreadable ranges. Returns the number of ranges skipped.
fn scan_readable(
    storage: &dyn Storage,
    keyspace: Keyspace,
    mut visit: impl FnMut(Bytes, Bytes) -> Result<(), StorageError>,
) -> Result<u64, StorageError> {
    let scan = |from: Bound<&[u8]>| storage.scan(keyspace, from, Unbounded);
    let mut entries = scan(Unbounded);
    let mut position = Bytes::new();
    let mut skipped = 0;
    while let Some(entry) = entries.next() {
        if let Ok((key, value)) = entry {
            position = key.clone();
            visit(key, value)?;
            continue;
        }

        skipped += 1;
        let is_readable = |key: &Vec<u8>| !matches!(scan(Included(key)).next(), Some(Err(_)));
        let Some(resume) = keys_beyond(&position).find(is_readable) else { break };
        entries = scan(Included(&resume));
        position = resume.into();
    }
    Ok(skipped)
}

/// Returns keys greater than `key` at doubling distances, treating keys as big-endian numbers.
fn keys_beyond(key: &[u8]) -> impl Iterator<Item = Vec<u8>> + use<> {
    let padded = [key, &[0; size_of::<PartitionId>()]].concat();
    (0..padded.len() * 8).rev().map_while(move |bit| {
        let mut next = padded[..=bit / 8].to_vec();
        let mut carry = 0x80_u8 >> (bit % 8);
        for byte in next.iter_mut().rev() {
            let (sum, overflowed) = byte.overflowing_add(carry);
            *byte = sum;
            carry = u8::from(overflowed);
        }
        (carry == 0).then_some(next)
    })
}
