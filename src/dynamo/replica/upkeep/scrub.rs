//! Local scrub: verifies records, index entries and Merkle leaves in chunks, bypassing the record cache.
//!
//! A record that cannot be read or decoded is quarantined and recovered from the other replicas. An unreadable or
//! missing index entry is rebuilt from its record.
//!
//! If a valid record and its index entry disagree, **the record wins.** A hole in the write-ahead log can lose recent
//! index and leaf updates whose records already reached an SST file, so trusting the index could delete an acknowledged
//! write. The record might also be the stale one. Scrub therefore recomputes the leaf, assigns a new ownership
//! ID (dots may be lost) and marks the partition for anti-entropy.
//!
//! A reader thread checks each chunk. Only if it finds a difference, which a concurrent write can also cause, does the
//! storage thread check that chunk again and act on it.
//!
//! Leaf sums are accumulated across chunks, so most mismatches come from concurrent writes. A second scan, of the index
//! alone, decides (see `leaves`). A readable but wrong leaf implies undetected loss, and also causes a new ownership ID
//! and an anti-entropy mark.
//!
//! The scan follows the index, so a damaged record hides no other key. After an unreadable part of the index, the next
//! key comes from the objects or the quarantine list. If the objects are unreadable too, the partition is marked
//! unsynced and resynced from all other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tracing::{error, warn};

use super::class::{Classes, bucket_prefix_of};
use super::leaves::{Element, LeafSums, Suspects, no_rest};
use super::open_promises::OpenPromises;
use super::scan::{Limit, Span};
use crate::dynamo::replica::health::Health;
use crate::dynamo::replica::index::{index_digest, index_entry};
use crate::dynamo::replica::place::{Place, leaf_key, leaf_of_key, name_of};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::env::Bug;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::ring::Grid;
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
pub(in crate::dynamo::replica) enum Entry {
    /// The object's digest and expiry hour.
    Valid(Digest, u32),
    Unreadable,
    Missing,
}

impl Entry {
    pub(super) const fn valid(self) -> Option<(Digest, u32)> {
        match self {
            Self::Valid(digest, hour) => Some((digest, hour)),
            Self::Unreadable | Self::Missing => None,
        }
    }

    fn of(entry: &[u8]) -> Self {
        index_digest(entry).map_or(Self::Unreadable, |(digest, hour)| Self::Valid(digest, hour))
    }
}

/// A chunk of the index, read past any unreadable entries.
#[derive(Default)]
pub(in crate::dynamo::replica) struct IndexChunk {
    pub(in crate::dynamo::replica) entries: BTreeMap<Bytes, Entry>,
    /// Whether it has a range in which even the keys are unreadable.
    pub(in crate::dynamo::replica) gap: bool,
    pub(in crate::dynamo::replica) next: Option<Bytes>,
}

impl IndexChunk {
    /// Reads up to `max` index entries, continuing past unreadable ones.
    pub(in crate::dynamo::replica) fn read(storage: &dyn Storage, health: &Health, span: &Span, max: usize) -> Self {
        let mut chunk = Self::default();
        let mut rest = span.clone();
        let mut entries = rest.scan(storage, Keyspace::Index);
        while let Some(entry) = entries.next() {
            let (stored, entry) = match entry {
                Ok((stored, entry)) => (stored, Entry::of(&entry)),
                Err(_) => {
                    let Some(stored) = chunk.find_key(storage, health, &rest) else { break };
                    entries = rest.after(&stored).scan(storage, Keyspace::Index);
                    let entry = match storage.get(Keyspace::Index, &stored) {
                        Ok(Some(entry)) => Entry::of(&entry),
                        Ok(None) => Entry::Missing,
                        Err(_) => Entry::Unreadable,
                    };
                    (stored, entry)
                }
            };
            rest.after = stored.clone();
            chunk.entries.insert(stored, entry);
            if chunk.entries.len() >= max {
                chunk.next = Some(rest.after);
                break;
            }
        }
        chunk
    }

    /// Finds the first key of a span in the objects or the quarantine list.
    fn find_key(&mut self, storage: &dyn Storage, health: &Health, span: &Span) -> Option<Bytes> {
        let quarantined = health.quarantined().into_iter().map(|(_, key)| key).filter(|key| span.contains(key)).min();
        let before = Span { end: quarantined.clone().unwrap_or_else(|| span.end.clone()), ..span.clone() };
        let first = before.scan(storage, Keyspace::Objects).next();
        self.gap |= matches!(first, Some(Err(_)));
        first.and_then(Result::ok).map(|(stored, _)| stored).or(quarantined)
    }
}

impl Upkeep<'_> {
    /// Verifies one chunk of a partition after key `after`, and quarantines damaged keys.
    pub async fn scrub(self, partition: PartitionId, after: Bytes) -> Result<Scrubbed, ReplicaError> {
        let span = Span::of(partition).after(&after);
        if !self.replica.inner.health.is_read_only() {
            let classes = Arc::clone(&self.replica.recovery().key_facts(partition).classes);
            let grid = self.replica.inner.grid;
            let span = span.clone();
            let promises = Arc::clone(&self.replica.inner.open_promises);
            let check = move |storage: &dyn Storage| scrub_if_intact(storage, grid, &classes, &promises, &span);
            if let Some(done) = self.replica.run_read(partition, check).await? {
                return Ok(done);
            }
        }

        let (mut done, doubtful) = self.replica.run(partition, move |shard| shard.scrub(&span)).await??;
        if !doubtful.is_empty() {
            done.leaves_mended = self.correct_leaves(partition, Suspects::Damaged(&doubtful), no_rest).await?;
        }
        Ok(done)
    }
}

/// Verifies a chunk without changing anything. Returns `None` unless its records and index entries agree.
fn scrub_if_intact(
    storage: &dyn Storage,
    grid: Grid,
    classes: &Classes,
    promises: &OpenPromises,
    span: &Span,
) -> Option<Scrubbed> {
    let mut entries = span.scan(storage, Keyspace::Index);
    let records = span.read(storage, Keyspace::Objects, Limit { keys: KEYS, bytes: BYTES }).ok()?;
    let mut done = Scrubbed { keys: records.items.len() as u64, next: records.next, ..Scrubbed::default() };
    let mut sums = LeafSums::default();

    for (stored, record) in records.items {
        let (indexed, entry) = entries.next()?.ok()?;
        done.bytes += record.len() as u64;
        let digest = digest_of_record(&record);
        let object = decode_object(record).ok()?;
        if object.has_promise() {
            promises.add(&stored);
        }

        let hour = hour_of(object.horizon());
        if indexed != stored || Entry::of(&entry) != Entry::Valid(digest, hour) {
            return None;
        }
        sums.add(&stored, Element::new(&stored, leaf_of_key(grid, &stored)?, &digest, hour));
    }

    done.leaves = sums.to_leaves(span.partition, |prefix| classes.of(prefix));
    (done.next.is_some() || entries.next().is_none()).then_some(done)
}

fn add(leaves: &mut Leaves, leaf: Bytes, element: u128) {
    let sum = leaves.entry(leaf).or_default();
    *sum = sum.wrapping_add(element);
}

impl Shard {
    /// Verifies and repairs a chunk. Also returns the leaves that mismatched index entries may have left wrong.
    fn scrub(&self, span: &Span) -> Result<(Scrubbed, BTreeSet<Bytes>), ReplicaError> {
        let partition = span.partition;
        self.check_writable()?;
        let mut listed = IndexChunk::read(&*self.storage, &self.health, span, KEYS);
        let mut done = Scrubbed { gap: listed.gap, next: listed.next.take(), ..Scrubbed::default() };
        let mut records = self.read_scrub_records(span, &mut done);
        if let Some(last) = &done.next {
            listed.entries.retain(|stored, _| stored <= last);
        }
        for stored in records.keys() {
            listed.entries.entry(stored.clone()).or_insert(Entry::Missing);
        }

        if done.gap && !self.env.buggify.injects(Bug::ScrubIgnoresDamage) {
            error!(%partition, "scrub found a range whose keys are unreadable; resyncing the partition from the other replicas");
            self.health
                .mark_unsynced(&*self.storage, &[partition], Batch::new())
                .map_err(|failed| self.commit_failed(&failed))?;
        }

        let mut batch = Batch::new();
        let mut alone = 0;
        let mut doubtful = BTreeSet::new();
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
                        self.spoil_scans(&place.stored);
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
                    if let Some(reason) = reason
                        && !self.env.buggify.injects(Bug::ScrubIgnoresDamage)
                    {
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
            self.commit_now(batch, Durability::Flush)?;
        }
        done.bytes += alone as u64;
        Ok((done, doubtful))
    }

    /// Reads a chunk's records up to the first error. Shortens the chunk if a size limit is reached.
    fn read_scrub_records(&self, span: &Span, done: &mut Scrubbed) -> BTreeMap<Bytes, Bytes> {
        let mut records = BTreeMap::new();
        let mut bytes = 0;
        let mut cut = None;
        for entry in span.through(done.next.as_ref()).scan(&*self.storage, Keyspace::Objects) {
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

    /// Assigns a new ownership ID, because dots may be lost (I-MINT), and has the partition compared and recounted,
    /// and the secondary indexes rebuilt.
    pub(super) fn handle_possible_loss(&self, partition: PartitionId, batch: &mut Batch) -> Result<(), ReplicaError> {
        self.identity.renew_ownership_id(partition).map_err(|failed| self.commit_failed(&failed))?;
        self.indexes.load().rebuild(&*self.storage).map_err(|failed| self.commit_failed(&failed))?;
        self.mark_for_comparison(partition, batch);
        self.recount(partition)
    }
}
