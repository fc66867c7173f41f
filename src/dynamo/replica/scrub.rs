//! Local scrub: verifies records, index entries and Merkle leaves in chunks, bypassing the record cache.
//!
//! A record that cannot be read or decoded is quarantined and recovered from the other replicas. An unreadable or
//! missing index entry is rebuilt from its record.
//!
//! If a valid record and its index entry disagree, **the record wins.** A hole in the write-ahead log can lose recent
//! index and leaf updates whose records already reached an SST file, so trusting the index could delete an acknowledged
//! write. The record might also be the stale one. The same job therefore recomputes the leaf, assigns a new ownership
//! ID (dots may be lost) and marks the partition for anti-entropy.
//!
//! Leaf sums are accumulated across chunks, so most mismatches come from concurrent writes. The storage thread decides
//! by recomputing each such leaf from the index in one job. A readable but wrong leaf implies undetected loss, and also
//! causes a new ownership ID and an anti-entropy mark.
//!
//! The scan follows the index, so a damaged record hides no other key. After an unreadable part of the index, the next
//! key comes from the objects or the quarantine list. If the objects are unreadable too, the partition is marked
//! unsynced and resynced from all other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use tracing::{error, warn};

use super::census::is_flagged;
use super::class::bucket_prefix_of;
use super::index::{index_digest, index_entry};
use super::place::{Place, leaf_key, name_of, range_of};
use super::shard::Shard;
use super::{Replica, ReplicaError};
use crate::platform::env::bugs;
use crate::platform::storage::{Batch, Durability, Keyspace, StorageError};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::types::{Digest, PartitionId};

/// Maximum keys per chunk.
const KEYS: usize = 256;
/// Bytes of records after which a chunk ends.
const BYTES: usize = 256 << 10;

/// Non-zero Merkle leaf sums, by leaf key.
pub type Leaves = BTreeMap<Bytes, u128>;

/// The result of scrubbing one chunk of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scrubbed {
    /// Number of keys checked.
    pub keys: u64,
    /// Bytes of records read.
    pub bytes: u64,
    /// Keys that were put into quarantine.
    pub damaged: Vec<Bytes>,
    /// Number of unreadable or missing index entries rebuilt.
    pub index_mended: u64,
    /// Number of index entries rebuilt because they did not match their records.
    pub disagreed: u64,
    /// Number of Merkle leaves corrected because of mismatched index entries.
    pub leaves_mended: u64,
    /// Whether the chunk has a range in which even the keys are unreadable.
    pub gap: bool,
    /// The chunk's contribution to each Merkle leaf.
    pub leaves: Leaves,
    /// Leaf numbers that cannot be verified because an object's digest is unknown.
    pub unknown: BTreeSet<u8>,
    /// Key to resume after, or `None` at the end of the partition.
    pub next: Option<Bytes>,
}

/// The result of reading an index entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Entry {
    /// The object's digest and expiry hour.
    Valid(Digest, u32),
    Unreadable,
    Missing,
}

impl Entry {
    fn of(entry: &[u8]) -> Self {
        index_digest(entry).map_or(Self::Unreadable, |(digest, hour)| Self::Valid(digest, hour))
    }
}

/// A chunk of the index, read past any unreadable entries.
#[derive(Default)]
struct IndexChunk {
    entries: BTreeMap<Bytes, Entry>,
    gap: bool,
    /// Whether no key could be found after the last unreadable range.
    cut: bool,
    next: Option<Bytes>,
}

/// A partition's expected Merkle leaves, computed from the index.
struct ExpectedLeaves {
    leaves: Leaves,
    /// Leaf numbers that cover an object with an unknown digest.
    unknown: BTreeSet<u8>,
    /// Whether no key could be found after an unreadable range.
    cut: bool,
}

/// Pending corrections of Merkle leaves.
struct Recomputed {
    batch: Batch,
    /// Leaves that were not the sum of their objects.
    mismatched: u64,
    /// Number of wrong leaves that were readable.
    readable: u64,
}

impl Replica {
    /// Verifies one chunk of a partition after key `after`, and quarantines damaged keys.
    pub async fn scrub(&self, partition: PartitionId, after: Bytes) -> Result<Scrubbed, ReplicaError> {
        self.run(partition, move |shard| shard.scrub(partition, &after)).await?
    }

    /// Returns a partition's stored Merkle leaves.
    pub async fn leaves(&self, partition: PartitionId) -> Result<Leaves, ReplicaError> {
        self.run(partition, move |shard| shard.leaves(partition)).await
    }

    /// Recomputes Merkle leaves from the index and returns how many were wrong. Skips leaves that cover an unknown
    /// digest. If a wrong leaf was readable, assigns the partition a new ownership ID and marks it for anti-entropy.
    pub async fn recompute(&self, partition: PartitionId, leaves: BTreeSet<Bytes>) -> Result<u64, ReplicaError> {
        self.run(partition, move |shard| shard.recompute(partition, &leaves)).await?
    }
}

fn add(leaves: &mut Leaves, leaf: Bytes, element: u128) {
    let sum = leaves.entry(leaf).or_default();
    *sum = sum.wrapping_add(element);
}

impl Shard {
    fn scrub(&self, partition: PartitionId, after: &Bytes) -> Result<Scrubbed, ReplicaError> {
        self.check_writable()?;
        let mut listed = self.read_index_chunk(partition, after, KEYS);
        let mut done = Scrubbed { gap: listed.gap, next: listed.next.take(), ..Scrubbed::default() };
        let mut records = self.read_scrub_records(partition, after, &mut done);
        if let Some(last) = &done.next {
            listed.entries.retain(|stored, _| stored <= last);
        }
        for stored in records.keys() {
            listed.entries.entry(stored.clone()).or_insert(Entry::Missing);
        }
        if done.gap && !self.env.buggify.breaks(bugs::SCRUB_IGNORES_DAMAGE) {
            error!(%partition, "scrub found a range whose keys are unreadable; resyncing the partition from the other replicas");
            self.health
                .mark_unsynced(&*self.storage, &[partition], Batch::new())
                .map_err(|failed| self.commit_failed(&failed))?;
        }
        let (mut batch, mut alone, mut doubtful) = (Batch::new(), 0, BTreeSet::new());
        let mut isolated = false;
        for (stored, entry) in listed.entries {
            let Some((id, generation)) = name_of(&stored) else { continue };
            let place = Place { stored, ..Place::of(self.grid(), &id, generation) };
            let leaf_at =
                |hour| leaf_key(partition, self.classes.of(&bucket_prefix_of(&place.stored)), hour, place.leaf);
            done.keys += 1;
            let record = match records.remove(&place.stored) {
                Some(record) => Ok(Some(record)),
                None if self.health.is_quarantined(&place.stored) => Ok(None),
                // `multi_get` bypasses the record cache.
                None => {
                    let read = self.storage.multi_get(Keyspace::Objects, std::slice::from_ref(&place.stored)).pop();
                    let read = read.unwrap_or(Ok(None));
                    alone += read.as_ref().map_or(0, |read| read.as_ref().map_or(0, Bytes::len));
                    read
                }
            };
            match self.verify_record(&place, entry, record) {
                Ok((digest, hour, rewritten)) => {
                    if let Some(rewritten) = rewritten {
                        self.next_keys.forget(place.partition, &place.stored);
                        if is_flagged(&rewritten) {
                            self.census.restart(partition);
                        }
                        batch.put(Keyspace::Index, place.stored.clone(), rewritten);
                        if let Entry::Valid(_, found) = entry {
                            done.disagreed += 1;
                            doubtful.extend([leaf_at(found), leaf_at(hour)]);
                        } else {
                            done.index_mended += 1;
                        }
                    }
                    add(&mut done.leaves, leaf_at(hour), leaf_element(&place.stored, &digest));
                }
                Err(reason) => {
                    match entry {
                        Entry::Valid(digest, hour) => {
                            add(&mut done.leaves, leaf_at(hour), leaf_element(&place.stored, &digest));
                        }
                        Entry::Unreadable | Entry::Missing => drop(done.unknown.insert(place.leaf)),
                    }
                    if let Some(reason) = reason.filter(|_| !self.env.buggify.breaks(bugs::SCRUB_IGNORES_DAMAGE)) {
                        isolated |= self.add_to_quarantine(&place, &reason);
                        done.damaged.push(place.stored.clone());
                    }
                }
            }
            if alone >= BYTES {
                done.next = Some(place.stored);
                break;
            }
        }
        // No write can run during this job, so one new ownership ID covers all quarantined keys.
        if isolated && done.disagreed == 0 {
            self.renew_ownership_id(partition);
        }
        if done.disagreed > 0 {
            let entries = done.disagreed;
            error!(%partition, entries, "scrub found index entries that do not match their records; keeping the records and scheduling \
             anti-entropy");
            self.handle_possible_loss(partition, &mut batch)?;
        }
        if !batch.is_empty() {
            warn!(%partition, entries = done.index_mended + done.disagreed, "rebuilding index entries from their records");
            self.storage.commit(batch, Durability::Flush).map_err(|failed| self.commit_failed(&failed))?;
        }
        if !doubtful.is_empty() {
            // Use the corrected index. The partition is already marked for anti-entropy.
            let Recomputed { batch, mismatched, .. } = self.leaf_corrections(partition, &doubtful);
            if mismatched > 0 {
                self.storage.commit(batch, Durability::Flush).map_err(|failed| self.commit_failed(&failed))?;
            }
            done.leaves_mended = mismatched;
        }
        done.bytes += alone as u64;
        Ok(done)
    }

    fn commit_failed(&self, failed: &StorageError) -> ReplicaError {
        self.enter_read_only(failed);
        ReplicaError::ReadOnly(failed.to_string())
    }

    /// Reads a chunk's records up to the first error. Shortens the chunk if a size limit is reached.
    fn read_scrub_records(&self, partition: PartitionId, after: &Bytes, done: &mut Scrubbed) -> BTreeMap<Bytes, Bytes> {
        let (first, end) = range_of(partition);
        let from = if after.is_empty() { Included(&first[..]) } else { Excluded(&after[..]) };
        let to = match (&done.next, &end) {
            (Some(last), _) => Included(&last[..]),
            (None, Some(end)) => Excluded(&end[..]),
            (None, None) => Unbounded,
        };
        let (mut records, mut bytes, mut cut) = (BTreeMap::new(), 0, None);
        for entry in self.storage.scan(Keyspace::Objects, from, to) {
            // The caller reads the remaining records individually.
            let Ok((stored, record)) = entry else { break };
            bytes += record.len();
            records.insert(stored.clone(), record);
            if bytes >= BYTES || records.len() >= KEYS {
                cut = Some(stored);
                break;
            }
        }
        done.bytes += bytes as u64;
        done.next = cut.or(done.next.take());
        records
    }

    /// Verifies a record and returns its digest, its expiry hour and, if needed, a corrected index entry. The error is
    /// the reason to quarantine the key, or `None` if it is already quarantined.
    fn verify_record(
        &self,
        place: &Place,
        entry: Entry,
        record: Result<Option<Bytes>, StorageError>,
    ) -> Result<(Digest, u32, Option<Bytes>), Option<String>> {
        if self.health.is_quarantined(&place.stored) {
            return Err(None);
        }
        let record = match record {
            Ok(Some(record)) => record,
            Ok(None) => return Err(Some("the key has an index entry but no record".to_owned())),
            Err(error) => return Err(Some(error.to_string())),
        };
        let digest = digest_of_record(&record);
        let object = decode_object(record).map_err(|error| Some(format!("the record cannot be decoded: {error}")))?;
        let hour = hour_of(object.horizon());
        if entry == Entry::Valid(digest, hour) {
            return Ok((digest, hour, None));
        }
        Ok((digest, hour, Some(index_entry(&digest, &object))))
    }

    /// Reads up to `max` index entries after key `after`, continuing past unreadable ones.
    fn read_index_chunk(&self, partition: PartitionId, after: &Bytes, max: usize) -> IndexChunk {
        let (first, end) = range_of(partition);
        let to = end.as_ref().map_or(Unbounded, |end| Excluded(&end[..]));
        let (mut listed, mut at) = (IndexChunk::default(), after.clone());
        loop {
            let from = |at: &Bytes| if at.is_empty() { Included(first.clone()) } else { Excluded(at.clone()) };
            let (bound, mut broke) = (from(&at), false);
            for entry in self.storage.scan(Keyspace::Index, bound.as_ref().map(|key| &key[..]), to) {
                let Ok((stored, entry)) = entry else {
                    broke = true;
                    break;
                };
                at = stored.clone();
                listed.entries.insert(stored, Entry::of(&entry));
                if listed.entries.len() >= max {
                    listed.next = Some(at);
                    return listed;
                }
            }
            if !broke {
                return listed;
            }
            // Find the next key in the objects or the quarantine list.
            let named = self.next_quarantined_key(partition, &at);
            let upper = named.as_ref().map_or(to, |named| Excluded(&named[..]));
            let bound = from(&at);
            let behind = match self.storage.scan(Keyspace::Objects, bound.as_ref().map(|key| &key[..]), upper).next() {
                Some(Ok((stored, _))) => Some(stored),
                Some(Err(_)) => {
                    listed.gap = true;
                    None
                }
                None => None,
            };
            let Some(stored) = behind.or(named) else {
                listed.cut = listed.gap;
                return listed;
            };
            let entry = match self.storage.get(Keyspace::Index, &stored) {
                Ok(Some(entry)) => Entry::of(&entry),
                Ok(None) => Entry::Missing,
                Err(_) => Entry::Unreadable,
            };
            at = stored.clone();
            listed.entries.insert(stored, entry);
            if listed.entries.len() >= max {
                listed.next = Some(at);
                return listed;
            }
        }
    }

    /// Returns the partition's first quarantined key after `at`.
    fn next_quarantined_key(&self, partition: PartitionId, at: &Bytes) -> Option<Bytes> {
        let named =
            self.health.quarantined().into_iter().filter(|(candidate, stored)| *candidate == partition && stored > at);
        named.map(|(_, stored)| stored).min()
    }

    /// Reads a partition's Merkle leaves. Unreadable ones are omitted, so they show up as mismatches.
    fn leaves(&self, partition: PartitionId) -> Leaves {
        let (from, end) = range_of(partition);
        let to = end.as_ref().map_or(Unbounded, |end| Excluded(&end[..]));
        let leaves = self.storage.scan(Keyspace::Merkle, Included(&from[..]), to).filter_map(Result::ok);
        let sums = leaves.map(|(leaf, sum)| (leaf, sum.as_ref().try_into().map_or(0, u128::from_le_bytes)));
        sums.filter(|(_, sum)| *sum != 0).collect()
    }

    /// Computes a partition's Merkle leaves from the index, excluding the keys in `without`.
    fn expected_leaves(&self, partition: PartitionId, without: &BTreeSet<Bytes>) -> ExpectedLeaves {
        let (mut leaves, mut unknown, mut after) = (Leaves::new(), BTreeSet::new(), Bytes::new());
        loop {
            let listed = self.read_index_chunk(partition, &after, KEYS);
            if listed.gap {
                unknown.extend(0..=u8::MAX);
            }
            for (stored, entry) in listed.entries.iter().filter(|(stored, _)| !without.contains(*stored)) {
                let Some((id, generation)) = name_of(stored) else { continue };
                let leaf = Place::of(self.grid(), &id, generation).leaf;
                match entry {
                    Entry::Valid(digest, hour) => {
                        let at = leaf_key(partition, self.classes.of(&bucket_prefix_of(stored)), *hour, leaf);
                        add(&mut leaves, at, leaf_element(stored, digest));
                    }
                    Entry::Unreadable | Entry::Missing => drop(unknown.insert(leaf)),
                }
            }
            match listed.next {
                Some(next) => after = next,
                None => return ExpectedLeaves { leaves, unknown, cut: listed.cut },
            }
        }
    }

    fn recompute(&self, partition: PartitionId, leaves: &BTreeSet<Bytes>) -> Result<u64, ReplicaError> {
        self.check_writable()?;
        let Recomputed { mut batch, mismatched, readable } = self.leaf_corrections(partition, leaves);
        if readable > 0 {
            error!(%partition, wrong = readable, "Merkle leaves did not match their objects and were recomputed; \
                check the disk for lost writes");
            self.handle_possible_loss(partition, &mut batch)?;
        }
        if mismatched > 0 {
            warn!(%partition, wrong = mismatched, "rewriting Merkle leaves");
            self.storage.commit(batch, Durability::Flush).map_err(|failed| self.commit_failed(&failed))?;
        }
        Ok(mismatched)
    }

    /// Builds the writes that make these Merkle leaves match the index.
    fn leaf_corrections(&self, partition: PartitionId, leaves: &BTreeSet<Bytes>) -> Recomputed {
        let ExpectedLeaves { leaves: sums, unknown, .. } = self.expected_leaves(partition, &BTreeSet::new());
        let mut done = Recomputed { batch: Batch::new(), mismatched: 0, readable: 0 };
        for leaf in leaves.iter().filter(|leaf| leaf.last().is_none_or(|number| !unknown.contains(number))) {
            let sum = sums.get(leaf).copied().unwrap_or_default();
            let stored = self
                .storage
                .get(Keyspace::Merkle, leaf)
                .map(|stored| stored.map_or(0, |stored| stored.as_ref().try_into().map_or(0, u128::from_le_bytes)));
            if stored != Ok(sum) {
                done.batch.put(Keyspace::Merkle, leaf.clone(), sum.to_le_bytes().to_vec());
                done.mismatched += 1;
                done.readable += u64::from(stored.is_ok());
            }
        }
        done
    }

    /// Assigns a new ownership ID, because dots may be lost (I-MINT), and marks the partition for anti-entropy.
    fn handle_possible_loss(&self, partition: PartitionId, batch: &mut Batch) -> Result<(), ReplicaError> {
        self.identity.renew_ownership_id(partition).map_err(|failed| self.commit_failed(&failed))?;
        self.mark_for_comparison(partition, batch);
        Ok(())
    }

    /// Rewrites the Merkle leaves of `keys` without them, for keys whose old contribution is unreadable. Must precede
    /// other changes to those leaves in `batch`. Does nothing if the partition's keys cannot be enumerated.
    pub(super) fn rebuild_leaves_without(&self, partition: PartitionId, keys: &BTreeSet<Bytes>, batch: &mut Batch) {
        let names = keys.iter().filter_map(name_of);
        let numbers: BTreeSet<u8> =
            names.map(|(id, generation)| Place::of(self.grid(), &id, generation).leaf).collect();
        let ExpectedLeaves { leaves: sums, cut, .. } = self.expected_leaves(partition, keys);
        if cut {
            return;
        }
        let stored = self.leaves(partition);
        let all: BTreeSet<&Bytes> = stored.keys().chain(sums.keys()).collect();
        for leaf in all.into_iter().filter(|leaf| leaf.last().is_some_and(|number| numbers.contains(number))) {
            let sum = sums.get(leaf).copied().unwrap_or_default();
            batch.put(Keyspace::Merkle, leaf.clone(), sum.to_le_bytes().to_vec());
        }
    }
}
